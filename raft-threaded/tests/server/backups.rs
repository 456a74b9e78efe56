//! Backups of a node that is behind, or that restarts or is replaced during the call.

use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{EntryId, NodeId, Span};
use raft_threaded::{
    ClientPort, InitialMember, Password, RemoteAdmin, RemoteOptions, Server, ServerOptions,
    StorageError, init, load_backup,
};
use tempfile::TempDir;

use crate::support::{copy, eventually, free_port};

const PATIENCE: Duration = Duration::from_secs(60);

/// Keeps numbers. The images of two or more numbers, and all commands, can be held up.
#[derive(Default)]
struct Held {
    numbers: Vec<u64>,
    /// Gets two messages for an image: when it has begun, and before it ends.
    images: Option<Sender<()>>,
    /// Commands wait until it is closed.
    commands: Option<Receiver<()>>,
}

impl SimpleMachine for Held {
    type Command = u64;
    type Query = ();
    type Reply = ();
    type Image = Vec<u64>;

    fn apply(&mut self, Applied { command, .. }: Applied<u64>) {
        if let Some(commands) = &self.commands {
            commands.recv().unwrap_err();
        }
        self.numbers.push(command);
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> Vec<u64> {
        if let Some(images) = self.images.as_ref().filter(|_| self.numbers.len() > 1) {
            let _ = images.send(()).and_then(|()| images.send(()));
        }
        self.numbers.clone()
    }

    fn restore(&mut self, image: Vec<u64>) {
        self.numbers = image;
    }
}

/// Creates the data folder of a cluster with one node.
fn create(data: PathBuf) -> InitialMember {
    let seat = InitialMember {
        node: NodeId(1),
        data,
        address: format!("127.0.0.1:{}", free_port()),
    };
    init(std::slice::from_ref(&seat)).unwrap();
    seat
}

fn start(seat: &InitialMember, machine: Held) -> Server<Simple<Held>> {
    let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
    // A stopping server waits this long for its state machine.
    options.node.request_timeout = Span::from_millis(1_000);
    Server::start(options, Simple(machine)).unwrap()
}

fn write(server: &Server<Simple<Held>>, numbers: impl IntoIterator<Item = u64>) {
    let client = server.client().with_timeout(PATIENCE);
    for number in numbers {
        client.propose(Described(number)).unwrap();
    }
}

/// A backup whose node has stopped while it took the snapshot. Its disk has an older snapshot, without the number 2.
struct Interrupted {
    seat: InitialMember,
    port: ClientPort,
    call: JoinHandle<Result<EntryId, StorageError>>,
    file: PathBuf,
    folder: TempDir,
}

fn interrupted() -> Interrupted {
    let folder = tempfile::tempdir().unwrap();
    let seat = create(folder.path().join("node"));
    let (images, begun) = bounded(0);
    let machine = Held {
        images: Some(images),
        ..Held::default()
    };
    let server = start(&seat, machine);
    write(&server, [1]);
    server.client().snapshot().unwrap();
    write(&server, [2]);

    let mut port = ClientPort::new(([127, 0, 0, 1], free_port()).into());
    port.admin_password = Some(Password::from_secret("admin").unwrap());
    let address = server.serve_clients(port.clone()).unwrap();
    let mut options = RemoteOptions::new([address.to_string()]);
    (options.password, options.timeout) = (Some(Password::from_secret("admin").unwrap()), PATIENCE);
    let (admin, file) = (
        RemoteAdmin::new(options).unwrap(),
        folder.path().join("backup"),
    );
    let to = file.clone();
    let call = thread::Builder::new().spawn(move || admin.backup(NodeId(1), &to));
    begun.recv_timeout(PATIENCE).unwrap();
    drop(server);
    Interrupted {
        seat,
        port,
        call: call.unwrap(),
        file,
        folder,
    }
}

/// The order was repeated before the node had applied its log again. The backup succeeded, without acknowledged writes.
#[test]
fn a_backup_waits_for_a_node_that_restarts_during_the_call() {
    let backup = interrupted();
    let (release, commands) = unbounded();
    let machine = Held {
        commands: Some(commands),
        ..Held::default()
    };
    // The call that hangs keeps the folder locked.
    let data = backup.folder.path().join("copy");
    copy(&backup.seat.data, &data);
    let server = start(
        &InitialMember {
            data,
            ..backup.seat
        },
        machine,
    );
    server.serve_clients(backup.port).unwrap();
    eventually("more requests than one backup needs", || {
        let is_waiting = server.status().unwrap().commands > 10;
        (is_waiting || backup.call.is_finished()).then_some(())
    });
    drop(release);
    backup.call.join().unwrap().unwrap();
    let (_, image) = load_backup::<Described<Vec<u64>>>(&backup.file).unwrap();
    assert_eq!(image.machine().0, [1, 2]);
}

/// The backup succeeded with the state of the other cluster, whose log was long enough.
#[test]
fn a_backup_fails_if_the_cluster_is_replaced_during_the_call() {
    let backup = interrupted();
    let other = start(&create(backup.folder.path().join("other")), Held::default());
    write(&other, 10..30);
    other.serve_clients(backup.port).unwrap();
    let error = backup.call.join().unwrap().unwrap_err().to_string();
    assert!(error.contains("found one of cluster"), "{error}");
    assert!(!backup.file.exists());
}

/// Regression: the backup of a node that was behind succeeded, and lacked acknowledged writes.
#[test]
fn a_local_backup_has_all_acknowledged_writes_or_fails() {
    let folder = tempfile::tempdir().unwrap();
    let members = [1, 2, 3].map(|node| InitialMember {
        node: NodeId(node),
        data: folder.path().join(format!("node-{node}")),
        address: format!("127.0.0.1:{}", free_port()),
    });
    init(&members).unwrap();
    let [first, second, third] = members.each_ref().map(|seat| start(seat, Held::default()));
    write(&third, [1]);
    eventually("a snapshot", || third.client().snapshot().ok());
    third.shutdown().unwrap();
    write(&first, [2]);
    let written = eventually("a position", || first.client().position().ok());
    drop((first, second));

    let third = start(&members[2], Held::default());
    let [file, stale] = ["backup", "stale"].map(|name| folder.path().join(name));
    let last = eventually("a stale backup", || {
        third.client().backup_stale(&stale).ok()
    });
    assert!(last.index < written.index);
    third.client().backup(&file).unwrap_err();
    assert!(!file.exists());

    let _first = start(&members[0], Held::default());
    let last = eventually("a backup", || third.client().backup(&file).ok());
    assert!(last.index >= written.index);
}
