//! The way out of a full disk, on small file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use std::{env, fs, thread};

use raft_core::replica::{Applied, Described, RequestError, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId, Rejection, Span};
use raft_threaded::{
    Client, ClientError, ClientPort, Force, Host, HostOptions, InitialMember, Password,
    RemoteAdmin, RemoteOptions, Server, ServerOptions, init, init_host, load_backup,
};
use tempfile::TempDir;

use crate::support::{eventually, fill_file_system, free_port, mount_small_disk, own_file_system};

const PATIENCE: Duration = Duration::from_secs(60);
const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const MIB: u64 = 1 << 20;

/// Counts the bytes of its commands. If it `grows`, it keeps them.
struct Text {
    bytes: usize,
    text: String,
    grows: bool,
}

impl SimpleMachine for Text {
    type Command = String;
    type Query = ();
    type Reply = usize;
    type Image = (usize, String);

    fn apply(&mut self, entry: Applied<String>) -> usize {
        self.bytes += entry.command.len();
        if self.grows {
            self.text += &entry.command;
        }
        self.bytes
    }

    fn query(&self, (): &()) -> usize {
        self.bytes
    }

    fn image(&self) -> (usize, String) {
        (self.bytes, self.text.clone())
    }

    fn restore(&mut self, image: (usize, String)) {
        (self.bytes, self.text) = image;
    }
}

type Texts = Host<Simple<Text>>;
type TextClient = Client<Simple<Text>>;

const fn text(grows: bool) -> Simple<Text> {
    Simple(Text {
        bytes: 0,
        text: String::new(),
        grows,
    })
}

/// The data folders and options of hosts that know each other.
struct Hosts {
    options: BTreeMap<u64, HostOptions>,
    folder: TempDir,
}

impl Hosts {
    fn new(count: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let addresses: Vec<_> = (1..=count)
            .map(|id| (NodeId(id), format!("127.0.0.1:{}", free_port())))
            .collect();
        let options = addresses.iter().map(|(node, address)| {
            let data = folder.path().join(node.to_string());
            init_host(*node, ClusterId(7), &data).unwrap();
            let mut options = HostOptions::new(data, address.parse().unwrap(), addresses.clone());
            options.log.segment_bytes = MIB;
            options.node.request_timeout = Span::from_millis(2_000);
            (node.0, options)
        });
        Self {
            options: options.collect(),
            folder,
        }
    }

    /// Gives a host that has not started a disk of its own, below a mount point.
    fn give_disk(&mut self, id: u64, mounted: &Path, bytes: u64) -> std::path::PathBuf {
        let disk = mount_small_disk(&mounted.join(id.to_string()), bytes);
        init_host(NodeId(id), ClusterId(7), &disk.join("data")).unwrap();
        let options = self.options.get_mut(&id).unwrap();
        options.data = disk.join("data");
        options.log.log_bytes_max = 64 * MIB;
        disk
    }

    fn start_texts(&self, id: u64, grows: bool) -> Texts {
        Host::start(self.options[&id].clone(), move |_| Some(text(grows))).unwrap()
    }
}

fn create(host: &Texts, groups: std::ops::Range<u64>, hosts: &[NodeId]) {
    let all = groups.map(|group| (GroupId(group), hosts.to_vec()));
    host.create_all(all).unwrap();
}

fn client(host: &Texts, group: u64) -> TextClient {
    host.client(GroupId(group)).unwrap()
}

fn command(bytes: usize) -> Described<String> {
    Described("x".repeat(bytes))
}

fn write(client: &TextClient, bytes: usize) -> usize {
    client
        .with_timeout(PATIENCE)
        .propose(command(bytes))
        .unwrap()
}

fn read(client: &TextClient) -> usize {
    client.with_timeout(PATIENCE).query(Described(())).unwrap()
}

/// Reads a group at the first host, which has the committed entries in its memory if they had no space. If the others have
/// compacted entries that it lacks, it would need space for a snapshot, so they may answer instead.
fn read_at_first_host(hosts: &[Texts; 3], group: u64) -> usize {
    let replicas = hosts.each_ref().map(|host| client(host, group));
    eventually("an answer of a host that needs no snapshot", || {
        let next = replicas[0].status()?.last_index + 1;
        let mut statuses = replicas.iter().filter_map(TextClient::status);
        let needs_snapshot = statuses.any(|status| status.first_index > next);
        let asked = if needs_snapshot {
            &replicas[..]
        } else {
            &replicas[..1]
        };
        (asked.iter()).find_map(|replica| replica.without_retries().query(()).ok())
    })
}

fn is_refused_as_full(result: &Result<usize, ClientError>) -> bool {
    matches!(
        result,
        Err(ClientError::Request(RequestError::Rejected(
            Rejection::StorageFull | Rejection::OwnStorageFull
        )))
    )
}

/// Sends rounds of commands until `is_full` holds and all clients are refused with the cause. Returns the latest replies.
fn write_until_refused(
    clients: &[TextClient],
    bytes: impl Fn(usize) -> usize,
    is_full: impl Fn() -> bool,
) -> Vec<usize> {
    let mut acknowledged = vec![0; clients.len()];
    loop {
        let is_done = eventually("commands that are accepted, or refused as full", || {
            let pending = clients.iter().enumerate();
            let pending = pending.map(|(place, client)| {
                client
                    .to_async()
                    .without_retries()
                    .propose(command(bytes(place)))
            });
            let results = Vec::from_iter(pending)
                .into_iter()
                .map(|proposal| proposal.wait());
            let results = Vec::from_iter(results);
            for (latest, result) in acknowledged.iter_mut().zip(&results) {
                *latest = *result.as_ref().unwrap_or(latest);
            }
            let errors = results.iter().filter_map(|result| result.as_ref().err());
            let errors = BTreeSet::from_iter(errors.map(ToString::to_string));
            let is_full = is_full();
            eprintln!("full: {is_full}, errors: {errors:?}");
            let is_done = results.iter().all(is_refused_as_full) && is_full;
            (is_done || results.iter().any(Result::is_ok)).then_some(is_done)
        });
        if is_done {
            return acknowledged;
        }
    }
}

/// Writes a backup to a disk with space, and returns the bytes that its state has counted.
fn back_up(client: &TextClient) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    let last = client.backup(&file).unwrap();
    let (found, image) = load_backup::<Described<(usize, String)>>(&file).unwrap();
    assert_eq!(found, last);
    image.machine().0.0
}

/// Regression: snapshots and votes took the last block. Most groups could not be read, `delete` blocked, and the host did not
/// start again.
///
/// `RAFT_DEFAULT_SEGMENTS` runs it with the default options of the log, on larger disks.
#[test]
fn three_hosts_that_their_groups_have_filled_are_read_and_emptied() {
    const GROUPS: u64 = 100;
    let _processor = crate::processor::reserve();
    let Some(mounted) = own_file_system("-t tmpfs") else {
        return;
    };
    let is_large = env::var_os("RAFT_DEFAULT_SEGMENTS").is_some();
    let (disk_bytes, step) = if is_large {
        (448 * MIB, 8_000)
    } else {
        (16 * MIB, 800)
    };
    let mut hosts = Hosts::new(3);
    for id in 1..=3 {
        hosts.give_disk(id, &mounted, disk_bytes);
        let options = hosts.options.get_mut(&id).unwrap();
        options.log.log_bytes_max = 8 * MIB;
        if is_large {
            options.log = Default::default();
        }
    }
    let running = [1, 2, 3].map(|id| hosts.start_texts(id, true));
    create(&running[0], 0..GROUPS, &ALL);
    let clients = Vec::from_iter((0..GROUPS).map(|group| client(&running[0], group)));
    clients.iter().for_each(|client| _ = write(client, 1));
    let spread = (0..GROUPS).zip(running.iter().cycle());
    let spread = Vec::from_iter(spread.map(|(group, host)| client(host, group)));
    let is_full = |host: &Texts| host.status().unwrap().space.unwrap().almost_full;
    let acknowledged = write_until_refused(
        &spread,
        |group| step * (group + 1),
        || running.iter().all(is_full),
    );
    for (group, bytes) in (0..GROUPS).zip(&acknowledged) {
        assert!(read_at_first_host(&running, group) >= *bytes);
    }
    drop(running);

    let running = [1, 2, 3].map(|id| hosts.start_texts(id, true));
    for (group, bytes) in (0..GROUPS).zip(acknowledged) {
        let (client, found) = eventually("a host with all entries", || {
            let mut clients = running.iter().map(|host| client(host, group));
            clients
                .find_map(|client| Some((client.clone(), client.without_retries().query(()).ok()?)))
        });
        assert!(found >= bytes, "group {group}: {found} of {bytes} bytes");
        if group % 25 == 24 {
            assert!(back_up(&client) >= found);
        }
    }
    for group in (0..GROUPS).step_by(2) {
        for host in &running {
            host.delete(GroupId(group), Force::Yes).unwrap();
        }
    }
    for group in (1..GROUPS).step_by(2) {
        write(&client(&running[0], group), 1_000);
    }
}

/// Regression: each start and each election took free space, and snapshot marks carried commands into what was left.
#[test]
fn a_host_whose_disk_another_program_has_filled_starts_elects_backs_up_and_deletes() {
    const GROUPS: u64 = 50;
    let Some(mounted) = own_file_system("-t tmpfs") else {
        return;
    };
    let mut hosts = Hosts::new(1);
    let disk = hosts.give_disk(1, &mounted, 16 * MIB);
    let mut host = hosts.start_texts(1, true);
    create(&host, 0..GROUPS, &ALL[..1]);
    let clients = Vec::from_iter((0..GROUPS).map(|group| client(&host, group)));
    clients.iter().for_each(|client| _ = write(client, 1));
    let filler = fill_file_system(&disk);
    let acknowledged = write_until_refused(&clients, |_| 10_000, || true);
    // Far more starts than the reserve has files.
    for _ in 0..12 {
        host.shutdown().unwrap();
        host = hosts.start_texts(1, true);
        for (group, bytes) in (0..GROUPS).zip(&acknowledged) {
            assert!(read(&client(&host, group)) >= *bytes);
        }
    }
    assert_eq!(back_up(&client(&host, 7)), read(&client(&host, 7)));

    let port = ([127, 0, 0, 1], free_port()).into();
    let mut port = ClientPort::new(port);
    port.admin_password = Some(Password::from_secret("admin").unwrap());
    let mut options = RemoteOptions::new([host.serve_clients(port).unwrap().to_string()]);
    options.password = Some(Password::from_secret("admin").unwrap());
    (options.group, options.timeout) = (Some(GroupId(8)), PATIENCE);
    let file = hosts.folder.path().join("remote");
    let admin = RemoteAdmin::new(options).unwrap();
    let last = admin.backup(NodeId(1), &file).unwrap();
    assert_eq!(
        load_backup::<Described<(usize, String)>>(&file).unwrap().0,
        last
    );

    // One at a time, so that each has a sync of its own.
    for group in 1..GROUPS {
        host.delete(GroupId(group), Force::Yes).unwrap();
    }
    fs::remove_file(filler).unwrap();
    write(&client(&host, 0), 100_000);
}

/// Regression: the replica in the oldest segment was copied only if most of the log was garbage, and idle ones were never asked
/// to compact. All groups were refused, with 3 MiB free and 200 bytes in the way.
#[test]
fn a_replica_that_cannot_compact_blocks_no_other_while_its_entries_fit() {
    let Some(mounted) = own_file_system("-t tmpfs") else {
        return;
    };
    for (round, stuck_commands) in [(1, 0), (2, 40)] {
        let mut hosts = Hosts::new(2);
        hosts.give_disk(1, &mounted.join(round.to_string()), 24 * MIB);
        let running = [1, 2].map(|id| hosts.start_texts(id, false));
        create(&running[0], 0..1, &ALL[..2]);
        write(&client(&running[0], 0), 10);
        (0..stuck_commands).for_each(|_| _ = write(&client(&running[0], 0), 100_000));
        drop(running);
        // Group 0 has no majority from now on.
        let options = hosts.options.get_mut(&1).unwrap();
        options.groups.requires_all_answers = false;
        let host = hosts.start_texts(1, false);
        create(&host, 1..21, &ALL[..1]);
        (0..130).for_each(|round| _ = write(&client(&host, 2 + round % 19), 100_000));
        (0..200).for_each(|_| _ = write(&client(&host, 1), 100_000));
        assert!(host.status().unwrap().log_copied_bytes > 0);
    }
}

#[test]
fn a_server_whose_disk_another_program_has_filled_starts_elects_and_backs_up() {
    let Some(mounted) = own_file_system("-t tmpfs -o size=16m") else {
        return;
    };
    let seat = InitialMember {
        node: NodeId(1),
        data: mounted.join("data"),
        address: format!("127.0.0.1:{}", free_port()),
    };
    init(std::slice::from_ref(&seat)).unwrap();
    let start = || {
        let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
        options.log.segment_bytes = MIB;
        options.node.request_timeout = Span::from_millis(2_000);
        options.node.heartbeat_interval = Span::from_millis(10);
        options.node.election_timeout = Span::from_millis(50);
        Server::start(options, text(true)).unwrap()
    };
    let mut server = start();
    // The reserve is complete before a second segment begins. The state has several parts of a backup.
    (0..25).for_each(|_| _ = write(&server.client(), 100_000));
    let filler = fill_file_system(&mounted);
    let acknowledged = write_until_refused(&[server.client()], |_| 100_000, || true)[0];
    for _ in 0..12 {
        // The command that found no space is still in memory at first.
        server.client().step_down().unwrap();
        assert!(read(&server.client()) >= acknowledged);
        server.shutdown().unwrap();
        server = start();
        assert!(read(&server.client()) >= acknowledged);
    }
    let clients = [server.client(), server.client()];
    let backups = thread::scope(|scope| {
        let threads = clients
            .each_ref()
            .map(|client| scope.spawn(|| back_up(client)));
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(backups, [read(&server.client()); 2]);
    fs::remove_file(filler).unwrap();
    write(&server.client(), 100_000);
}
