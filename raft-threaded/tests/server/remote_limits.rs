//! Limits and preconditions of remote clients, and the end of their sessions.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Durable, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::{Bytes, NodeId};
use raft_threaded::{
    ClientPort, InitialMember, Password, RemoteClient, RemoteError, RemoteOptions, Server,
    ServerOptions, init,
};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::support::{eventually, free_port};

/// Counts commands, and replies with as many bytes as they say.
#[derive(Default)]
struct Padding<const ENCODES: bool> {
    commands: usize,
    /// `apply` waits until this is closed.
    gate: Option<mpsc::Receiver<()>>,
    session_bytes: Arc<AtomicUsize>,
}

impl<const ENCODES: bool> StateMachine for Padding<ENCODES> {
    type Command = Serde<usize>;
    type Query = ();
    type Reply = Vec<u8>;
    type Image = Serde<usize>;

    fn apply(&mut self, entry: Applied<Serde<usize>>) -> Vec<u8> {
        self.gate.iter().flatten().for_each(drop);
        self.commands += 1;
        vec![0; entry.command.0]
    }

    fn query(&self, (): &()) -> Vec<u8> {
        vec![0; self.commands]
    }

    fn encode_reply(reply: &Vec<u8>) -> Option<Bytes> {
        ENCODES.then(|| encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Vec<u8>> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<usize> {
        Serde(self.commands)
    }

    fn restore(&mut self, image: Serde<usize>) {
        self.commands = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        Some(Durable::default())
    }

    fn settle(&mut self, durable: &Durable) {
        let bytes = durable.sessions.len();
        self.session_bytes.store(bytes, Ordering::SeqCst);
    }
}

const LONG: Duration = Duration::from_secs(60);

fn port() -> ClientPort {
    ClientPort::new(SocketAddr::from(([127, 0, 0, 1], 0)))
}

/// Starts a cluster of one with two client ports. Returns the options of its clients, too.
fn serve<const ENCODES: bool>(
    machine: Padding<ENCODES>,
) -> (TempDir, Server<Padding<ENCODES>>, RemoteOptions) {
    let folder = tempfile::tempdir().unwrap();
    let (node, data) = (NodeId(1), folder.path().join("1"));
    let address = format!("127.0.0.1:{}", free_port());
    let mut options = ServerOptions::new(&data, address.parse().unwrap());
    options.node.request_timeout = raft_core::Span::from_millis(60_000);
    init(&[InitialMember {
        node,
        data,
        address,
    }])
    .unwrap();
    let server = Server::start(options, machine).unwrap();
    let ports = [(); 2].map(|()| server.serve_clients(port()).unwrap().to_string());
    let mut options = RemoteOptions::new(ports);
    options.timeout = LONG;
    (folder, server, options)
}

fn client(options: &RemoteOptions) -> RemoteClient<Padding<true>> {
    RemoteClient::new(options.clone()).unwrap()
}

/// A slow command with a reply that no session keeps ended as "reply is lost" on a healthy cluster.
#[test]
fn a_late_reply_to_an_earlier_attempt_is_used() {
    let (open, gate) = mpsc::sync_channel(0);
    let gate = Some(gate);
    let (_folder, server, mut options) = serve(Padding::<true> {
        gate,
        ..Padding::default()
    });
    options.patience = Duration::from_millis(100);
    options.follows_members = false;
    let client = client(&options);
    let reply = client.to_async().propose(&Serde(70_000));
    // This returns when `apply` has the command.
    open.send(()).unwrap();
    let before = client.retries();
    eventually("later attempts at both ports", || {
        (client.retries() >= before + 2).then_some(())
    });
    drop(open);
    assert_eq!(reply.wait().map(|reply| reply.len()), Ok(70_000));
    assert_eq!(client.query(&()).unwrap().len(), 1);
    eventually("at most one connection to each port", || {
        (server.status().unwrap().clients <= 2).then_some(())
    });
}

/// Passes bytes between a client and a server. Drops those of the server while `drops` is set.
#[expect(
    clippy::disallowed_methods,
    reason = "scoped threads would keep a failed test from ending"
)]
fn relay(listener: &TcpListener, server: &str, drops: &Arc<AtomicBool>) -> TcpStream {
    let (mut near, _) = listener.accept().unwrap();
    let mut far = TcpStream::connect(server).unwrap();
    let connection = near.try_clone().unwrap();
    let mut requests = near.try_clone().unwrap();
    let mut to_server = far.try_clone().unwrap();
    thread::spawn(move || io::copy(&mut requests, &mut to_server));
    let drops = Arc::clone(drops);
    thread::spawn(move || {
        let mut bytes = [0; 4_096];
        while let Ok(count @ 1..) = far.read(&mut bytes) {
            if !drops.load(Ordering::SeqCst) && near.write_all(&bytes[..count]).is_err() {
                return;
            }
        }
    });
    connection
}

/// One broken connection turned 8 of 12 replies of 1,000 bytes into `ReplyLost`.
#[test]
fn the_replies_of_concurrent_commands_survive_a_broken_connection() {
    const COMMANDS: usize = 40;
    const BYTES: usize = 4_090;
    let (_folder, server, mut options) = serve(Padding::<true>::default());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let front = listener.local_addr().unwrap().to_string();
    let behind = std::mem::replace(&mut options.nodes[0], front);
    options.patience = LONG;
    options.follows_members = false;
    let client = client(&options).to_async();
    let drops = Arc::new(AtomicBool::new(false));
    let first = client.propose(&Serde(0));
    let connection = relay(&listener, &behind, &drops);
    first.wait().unwrap();

    drops.store(true, Ordering::SeqCst);
    let pending = [(); COMMANDS].map(|()| client.propose(&Serde(BYTES)));
    // The other commands wait for another session, whose reply is dropped, too.
    eventually("the commands of the first session", || {
        let applied = server.client().query(()).ok()?.len();
        (applied as u64 > raft_core::replica::SESSION_WINDOW).then_some(())
    });
    connection.shutdown(Shutdown::Both).unwrap();
    for reply in pending {
        assert_eq!(reply.wait().map(|reply| reply.len()), Ok(BYTES));
    }
    assert_eq!(server.client().query(()).unwrap().len(), 1 + COMMANDS);
}

#[test]
fn a_reply_that_is_not_kept_names_the_limit() {
    let (_folder, server, _) = serve(Padding::<true>::default());
    let client = server.client();
    let session = eventually("a session", || client.register().ok());
    let serial = raft_core::replica::ClientSession::new(session)
        .begin()
        .unwrap();
    client.propose_in(serial, Serde(70_000)).unwrap();
    let lost = client
        .propose_in(serial, Serde(70_000))
        .unwrap_err()
        .to_string();
    assert!(lost.contains("session_reply_bytes_max"), "{lost}");
}

/// Every remote command took effect, and then failed.
#[test]
fn without_encode_reply_only_the_first_command_takes_effect() {
    let (_folder, server, mut options) = serve(Padding::<false>::default());
    options.patience = LONG;
    server.client().with_timeout(LONG).query(()).unwrap();
    let (first, second) = (client(&options), client(&options));
    let errors = [&first, &first, &second].map(|client| client.propose(&Serde(1)).unwrap_err());
    for error in &errors {
        assert!(error.to_string().contains("encode_reply"), "{error}");
    }
    use RemoteError::{Refused, ReplyLost};
    assert!(matches!(errors, [ReplyLost(_), Refused(_), Refused(_)]));
    assert_eq!(server.client().query(()).unwrap().len(), 1);
}

/// A patience below one second failed with "Invalid argument".
#[test]
fn options_work_or_are_refused_at_once() {
    let (_folder, server, options) = serve(Padding::<true>::default());
    let with = |change: &dyn Fn(&mut RemoteOptions)| {
        let mut options = options.clone();
        change(&mut options);
        RemoteClient::<Padding<true>>::new(options)
    };
    for patience in [Duration::from_millis(500), Duration::MAX] {
        let client = with(&|options| options.patience = patience).unwrap();
        client.propose(&Serde(1)).unwrap();
    }
    for (refused, name) in [
        (
            with(&|options| options.patience = Duration::ZERO),
            "patience",
        ),
        (with(&|options| options.requests_max = 0), "requests_max"),
        #[cfg(feature = "tls")]
        (
            with(&|options| options.tls_ca = Some("missing.pem".into())),
            "tls_ca",
        ),
    ] {
        let said = refused.unwrap_err().to_string();
        assert!(said.contains(name), "{said}");
    }
    let mut port = port();
    port.clients_max = 0;
    let said = server.serve_clients(port).unwrap_err().to_string();
    assert!(said.contains("clients_max"), "{said}");
}

#[test]
fn a_wrong_password_is_reported_before_a_server_that_is_down() {
    let (_folder, server, _) = serve(Padding::<true>::default());
    let mut port = port();
    port.password = Some(Password::from_secret("sesame").unwrap());
    let up = server.serve_clients(port).unwrap().to_string();
    // It does not listen, and keeps other tests from taking its port.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    let down = socket.local_addr().unwrap().as_socket().unwrap();
    let mut options = RemoteOptions::new([up, down.to_string()]);
    // Otherwise a slow refusal counts as silence, which replaces it as the server's latest error.
    options.patience = LONG;
    let client = client(&options);
    let hasty = client.with_timeout(Duration::from_millis(50));
    let names_it = |error: RemoteError| error.to_string().contains("a password is required");
    eventually("a refusal", || {
        names_it(hasty.query(&()).unwrap_err()).then_some(())
    });
    for _ in 0..3 {
        assert!(names_it(hasty.propose(&Serde(1)).unwrap_err()));
    }
}

/// The sessions of dropped clients stayed for an hour, in every write of a durable store.
#[test]
fn dropped_clients_end_their_sessions() {
    let machine = Padding::<true>::default();
    let bytes = Arc::clone(&machine.session_bytes);
    let (_folder, server, mut options) = serve(machine);
    options.patience = LONG;
    let local = server.client();
    let settled = || {
        // The second command is applied after the first is settled.
        local.propose(Serde(0)).unwrap();
        local.propose(Serde(0)).unwrap();
        bytes.load(Ordering::SeqCst)
    };
    eventually("a leader", || local.propose(Serde(0)).ok());
    let before = settled();
    for _ in 0..3 {
        client(&options).propose(&Serde(1)).unwrap();
        local.with_timeout(LONG).propose(Serde(1)).unwrap();
    }
    // This one is dropped before its reply.
    let pending = client(&options).to_async().propose(&Serde(1));
    pending.wait().unwrap();
    eventually("the sessions to end", || {
        (settled() == before).then_some(())
    });

    let orphan = client(&options);
    orphan.propose(&Serde(1)).unwrap();
    drop(server);
    drop(orphan);
}
