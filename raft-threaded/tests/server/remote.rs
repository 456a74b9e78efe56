//! Clients in other processes: `Server::serve_clients` and `RemoteClient`.

#![cfg(feature = "tls")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use raft_core::remote::{ClusterClient, TaskError};
use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, GroupId, NodeId};
use raft_threaded::{
    ClientPort, InitialMember, Password, RemoteClient, RemoteError, RemoteOptions, Retry, Server,
    TlsOptions, init,
};

use crate::support::{
    Authority, Counter, add, elect, eventually, free_port, leader, server_options, sum,
};

/// Three nodes with the addresses of their client ports.
struct Nodes {
    seats: Vec<InitialMember>,
    clients: Vec<SocketAddr>,
    tls: Vec<Option<TlsOptions>>,
}

impl Nodes {
    fn new(folder: &Path, authority: Option<&Authority>) -> Self {
        let seat = |node| InitialMember {
            node: NodeId(node),
            data: folder.join(format!("node-{node}")),
            address: format!("127.0.0.1:{}", free_port()),
        };
        let seats: Vec<InitialMember> = (1..=3).map(seat).collect();
        init(&seats).unwrap();
        let certify = |seat: &InitialMember| {
            let name = format!("raft-node-{}", seat.node);
            authority.map(|authority| authority.certify(&seat.data, &[&name, "127.0.0.1"]))
        };
        Self {
            clients: seats.iter().map(|_| local(free_port())).collect(),
            tls: seats.iter().map(certify).collect(),
            seats,
        }
    }

    fn start(&self, place: usize, change: impl Fn(&mut ClientPort)) -> Server<Counter> {
        let seat = &self.seats[place];
        let mut options = server_options(&seat.data, seat.address.parse().unwrap());
        options.tls.clone_from(&self.tls[place]);
        let server = Server::start(options, Counter::default()).unwrap();
        let mut port = ClientPort::new(self.clients[place]);
        change(&mut port);
        server.serve_clients(port).unwrap();
        server
    }

    fn start_all(&self, change: impl Fn(&mut ClientPort)) -> Vec<Server<Counter>> {
        let servers = Vec::from_iter((0..3).map(|place| self.start(place, &change)));
        elect(&servers[0]);
        servers
    }

    fn options(&self) -> RemoteOptions {
        let mut options = RemoteOptions::new(self.clients.iter().map(ToString::to_string));
        options.timeout = Duration::from_secs(60);
        options
    }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn client(options: RemoteOptions) -> RemoteClient<Counter> {
    RemoteClient::new(options).unwrap()
}

#[test]
fn servers_have_only_group_zero() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = Nodes::new(folder.path(), None);
    let _servers = nodes.start_all(|_| {});
    let missing = client(nodes.options()).to_async().group(GroupId(1));
    let refused = ClusterClient::propose(&missing, &Serde(1)).wait();
    assert!(matches!(refused, Err(TaskError::Refused(_))), "{refused:?}");
    let first = missing.group(GroupId(0));
    assert_eq!(ClusterClient::propose(&first, &Serde(2)).wait(), Ok((2, 1)));
}

#[test]
fn each_command_takes_effect_once_despite_leader_restarts() {
    const THREADS: u64 = 4;
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path(), "authority");
    let nodes = Nodes::new(folder.path(), Some(&authority));
    let protect =
        |port: &mut ClientPort| port.password = Some(Password::from_secret("sesame").unwrap());
    let mut servers = nodes.start_all(protect);
    let mut options = nodes.options();
    options.password = Some(Password::from_secret("sesame").unwrap());
    options.tls_ca = Some(authority.file);
    let client = client(options);
    let (stop, stopped) = crossbeam_channel::bounded::<()>(0);
    let (done, counts) = mpsc::channel();
    let acknowledged: u64 = thread::scope(|scope| {
        let work = |_| {
            let (client, stopped, done) = (client.clone(), stopped.clone(), done.clone());
            scope.spawn(move || {
                let mut count = 0;
                while stopped.try_recv() != Err(crossbeam_channel::TryRecvError::Disconnected) {
                    client.propose(&Serde(1)).unwrap();
                    count += 1;
                    let _ = done.send(());
                }
                count
            })
        };
        let workers: Vec<_> = (0..THREADS).map(work).collect();
        for _ in 0..3 {
            let leader = leader(&servers);
            // Some commands are in flight when it ends.
            counts.try_iter().for_each(drop);
            counts.iter().take(50).for_each(drop);
            drop(servers.remove(leader));
            servers.insert(leader, nodes.start(leader, protect));
        }
        drop(stop);
        workers
            .into_iter()
            .map(|worker| worker.join().unwrap())
            .sum()
    });
    assert!(client.retries() > 0, "no command was sent again");
    assert_eq!(client.query(&()).unwrap(), (acknowledged, acknowledged));
    assert_eq!(
        sum(&servers[0].client()),
        (acknowledged, acknowledged),
        "through the server itself"
    );
}

#[test]
fn one_thread_can_have_thousands_of_requests_in_flight() {
    const COMMANDS: u64 = 3_000;
    let folder = tempfile::tempdir().unwrap();
    let nodes = Nodes::new(folder.path(), None);
    let few = |port: &mut ClientPort| {
        port.requests_max = 100;
        port.waiting_bytes_max = 200;
        port.request_bytes_max = 2;
    };
    let servers = nodes.start_all(few);
    let client = client(nodes.options());
    let (replies, replied) = mpsc::channel();
    for _ in 0..COMMANDS {
        let replies = replies.clone();
        client
            .submit(&Serde(1), move |reply| replies.send(reply).unwrap())
            .unwrap();
    }
    for _ in 0..COMMANDS {
        let replies = replies.clone();
        // Its encoding takes three bytes.
        let done = move |reply| replies.send(reply).unwrap();
        client.submit(&Serde(999), done).unwrap();
    }
    // The replies still arrive.
    drop((client, replies));
    let (done, refused): (Vec<_>, Vec<_>) = replied.iter().partition(Result::is_ok);
    assert_eq!(refused.len() as u64, COMMANDS);
    let limit = "a request of 3 bytes exceeds the server's limit of 2";
    for error in refused.into_iter().filter_map(Result::err) {
        assert!(error.to_string().contains(limit), "{error}");
    }
    let mut sums: Vec<u64> = done.into_iter().flatten().map(|(sum, _)| sum).collect();
    sums.sort_unstable();
    assert_eq!(sums, (1..=COMMANDS).collect::<Vec<_>>());
    let status = servers.iter().map(|server| server.status().unwrap());
    assert!(status.map(|status| status.commands).sum::<u64>() >= COMMANDS);
}

/// Returns the error of a command at a single server.
fn refusal(options: RemoteOptions) -> String {
    match client(options).propose(&Serde(1)) {
        Err(error @ RemoteError::Refused(_)) => {
            assert_eq!(error.retry(), Retry::Never);
            error.to_string()
        }
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn a_refused_client_gets_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = Nodes::new(folder.path(), None);
    let protect = |port: &mut ClientPort| {
        port.password = Some(Password::from_secret("sesame").unwrap());
        port.clients_max = 1;
        port.request_bytes_max = 100;
    };
    let servers = nodes.start_all(protect);
    let at = |port: SocketAddr, password: &str| {
        let mut options = RemoteOptions::new([port.to_string()]);
        options.password = Password::from_secret(password.to_string()).ok();
        options.timeout = Duration::from_secs(60);
        options
    };
    let [first, ..] = nodes.clients[..] else {
        unreachable!("there are three");
    };
    let peers = nodes.seats[0].address.parse().unwrap();
    let authority = Authority::new(folder.path(), "authority");
    let mut encrypted = at(first, "sesame");
    encrypted.tls_ca = Some(authority.file);
    for (options, expected) in [
        (at(first, "opensesame"), "the password is wrong"),
        (at(first, ""), "a password is required"),
        (at(peers, "sesame"), "this port is for raft peers"),
        (encrypted, "the server does not use TLS"),
    ] {
        let said = refusal(options);
        assert!(said.contains(expected), "{said}");
    }
    for (sent, expected) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], "received an HTTP request"),
        (b"*1\r\n$4\r\nPING\r\n", "this port is for `RemoteClient`"),
        // A hello with a wrong checksum.
        (
            b"\x0e\0\0\0????raft-cli\x01\0\0\0\0\0",
            "a frame has crc 0x3f3f3f3f",
        ),
    ] {
        let mut stream = TcpStream::connect(first).unwrap();
        stream.write_all(sent).unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.contains(expected), "{answer}");
    }
    let refused = || servers[0].status().unwrap().refused_clients;
    assert_eq!(refused(), Some(6));

    // The first server is full, so the second client finds another one.
    let mut staying = at(first, "sesame");
    staying.follows_members = false;
    let one = client(staying);
    one.propose(&Serde(1)).unwrap();
    let mut options = nodes.options();
    options.password = Some(Password::from_secret("sesame").unwrap());
    client(options).propose(&Serde(1)).unwrap();
    assert!(refused() > Some(6), "the full server was not asked");
    let mut options = at(first, "sesame");
    options.timeout = Duration::from_millis(100);
    let full = eventually("a refusal within the timeout", || {
        let error = client(options.clone()).propose(&Serde(1)).unwrap_err();
        error
            .to_string()
            .contains("the server is full")
            .then_some(error)
    });
    assert_eq!(full.retry(), Retry::Safe);
}

/// A program with other types under the same name, for example of another version.
struct Other;

impl StateMachine for Other {
    type Command = Serde<String>;
    type Query = String;
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, _entry: Applied<Serde<String>>) {}

    fn query(&self, _query: &String) {}

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _image: Serde<()>) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

#[test]
fn a_refused_request_does_not_close_the_connection() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = Nodes::new(folder.path(), None);
    let servers = nodes.start_all(|_| ());
    add(&servers[0].client(), 1);
    let mut options = nodes.options();
    options.nodes.truncate(1);
    let other = RemoteClient::<Other>::new(options).unwrap();
    let text = "no number".to_string();
    let command = other.propose(&Serde(text.clone())).unwrap_err().to_string();
    assert!(command.contains("cannot read the command"), "{command}");
    let query = other.query(&text).unwrap_err().to_string();
    assert!(query.contains("cannot read the query"), "{query}");
    let status = servers[0].status().unwrap();
    assert_eq!((status.clients, status.refused_clients), (1, Some(0)));
    drop(other);
    eventually("the client to be gone", || {
        (servers[0].status().unwrap().clients == 0).then_some(())
    });
}

#[test]
fn requests_without_a_cluster_fail_at_their_deadline() {
    let mut options = RemoteOptions::new([local(free_port()).to_string()]);
    options.timeout = Duration::from_millis(50);
    let client = client(options);
    let error = client.propose(&Serde(1)).unwrap_err();
    assert!(matches!(error, RemoteError::NotDone { .. }), "{error}");
    let error = client.query(&()).unwrap_err();
    assert!(matches!(error, RemoteError::NotDone { .. }), "{error}");
}
