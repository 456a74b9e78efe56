//! A slow state machine delays commands and queries, and nothing else: the leader keeps its term and refuses nothing.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, EntryId, NodeId, Span};
use raft_threaded::{
    Client, ClientError, ClientPort, InitialMember, Server, ServerOptions, StartError, StopError,
    init,
};

use crate::support::{eventually, free_port, log};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets one method of one node's state machine wait.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    closed: Option<(u64, &'static str)>,
    /// Whether a call waits.
    waits: bool,
}

impl Gate {
    fn pass(&self, node: u64, method: &'static str) {
        let mut state = self.state.lock().unwrap();
        while state.closed == Some((node, method)) {
            state.waits = true;
            self.changed.notify_all();
            state = self.changed.wait(state).unwrap();
        }
    }

    fn close(&self, node: u64, method: &'static str) {
        self.state.lock().unwrap().closed = Some((node, method));
    }

    fn wait_for_call(&self) {
        let state = self.state.lock().unwrap();
        drop(
            self.changed
                .wait_while(state, |state| !state.waits)
                .unwrap(),
        );
    }

    fn open(&self) {
        self.state.lock().unwrap().closed = None;
        self.changed.notify_all();
    }
}

/// Counts commands, and needs the time whenever it has counted one.
struct Slow {
    node: u64,
    gate: Arc<Gate>,
    count: u64,
    needs_time: bool,
}

impl StateMachine for Slow {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<(u64, bool)>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.gate.pass(self.node, "apply");
        self.needs_time = true;
        self.count += entry.command.0;
        self.count
    }

    fn query(&self, (): &()) -> u64 {
        self.gate.pass(self.node, "query");
        self.count
    }

    fn next_deadline(&self) -> Option<Span> {
        self.gate.pass(self.node, "next_deadline");
        self.needs_time.then_some(Span(0))
    }

    fn elapsed(&mut self, _id: EntryId, _clock: Span) {
        self.gate.pass(self.node, "elapsed");
        self.needs_time = false;
    }

    fn image(&self) -> Self::Image {
        self.gate.pass(self.node, "image");
        Serde((self.count, self.needs_time))
    }

    fn restore(&mut self, image: Self::Image) {
        (self.count, self.needs_time) = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

fn start(
    gate: &Arc<Gate>,
    seat: &InitialMember,
    request_timeout: Span,
) -> Result<Server<Slow>, StartError> {
    let listen: SocketAddr = seat.address.parse().unwrap();
    let mut options = ServerOptions::new(&seat.data, listen);
    options.node.election_timeout = Span(u64::try_from(ELECTION_TIMEOUT.as_nanos()).unwrap());
    options.node.request_timeout = request_timeout;
    let machine = Slow {
        node: seat.node.0,
        gate: Arc::clone(gate),
        count: 0,
        needs_time: false,
    };
    Server::start(options, machine)
}

/// Creates a cluster.
fn seats<const N: usize>(folder: &Path, nodes: [u64; N]) -> [InitialMember; N] {
    let seats = nodes.map(|node| InitialMember {
        node: NodeId(node),
        data: folder.join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    });
    init(&seats).unwrap();
    seats
}

/// Starts three servers.
fn cluster(folder: &Path, gate: &Arc<Gate>, request_timeout: Span) -> [Server<Slow>; 3] {
    seats(folder, [1, 2, 3]).map(|seat| start(gate, &seat, request_timeout).unwrap())
}

/// Waits for a leader that has carried out a command and a query.
fn leader(servers: &[Server<Slow>; 3]) -> &Server<Slow> {
    let leads = |server: &&Server<Slow>| server.status().is_some_and(|status| status.is_leader());
    let leader = eventually("a leader", || servers.iter().find(leads));
    eventually("a first command", || leader.client().propose(Serde(1)).ok());
    // A query shows the leader that its state is up to date. Until it knows that, a slow call counts
    // as the replay after a start, and it hands over.
    eventually("a first query", || leader.client().query(()).ok());
    leader
}

/// Lets a method of the leader's state machine take several election timeouts.
fn check(method: &'static str, call: impl FnOnce(Client<Slow>) + Send) {
    log();
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let servers = cluster(folder.path(), &gate, Span::from_millis(60_000));
    let leader = leader(&servers);
    let term = leader.status().unwrap().term;
    gate.close(leader.identity().member.node.0, method);
    thread::scope(|scope| {
        scope.spawn(|| call(leader.client()));
        gate.wait_for_call();
        let (answers, answered) = channel();
        for _ in 0..2 {
            for server in &servers {
                let answers = answers.clone();
                let answer = move |result| answers.send(result).unwrap();
                server.client().submit(Serde(1), answer).unwrap();
            }
            thread::park_timeout(2 * ELECTION_TIMEOUT);
            let status = leader.status().unwrap();
            assert_eq!((status.term, status.is_leader()), (term, true), "{method}");
        }
        gate.open();
        for _ in 0..6 {
            assert!(answered.recv().unwrap().is_ok(), "{method}");
        }
    });
    assert_eq!(leader.status().unwrap().term, term, "{method}");
    let said = format!("`StateMachine::{method}` took ");
    eventually("a warning", || log().contains(&said).then_some(()));
}

#[test]
fn a_slow_image_does_not_depose_the_leader() {
    check("image", |client| {
        client.snapshot().unwrap();
    });
}

#[test]
fn a_slow_command_does_not_depose_the_leader() {
    check("apply", |client| {
        client.propose(Serde(1)).unwrap();
    });
}

#[test]
fn a_slow_query_does_not_depose_the_leader() {
    check("query", |client| {
        client.query(()).unwrap();
    });
}

#[test]
fn a_slow_elapsed_call_does_not_depose_the_leader() {
    check("elapsed", |client| {
        client.propose(Serde(1)).unwrap();
    });
}

#[test]
fn a_slow_next_deadline_call_does_not_depose_the_leader() {
    check("next_deadline", |client| {
        client.propose(Serde(1)).unwrap();
    });
}

/// Regression: the leader kept its leadership, and no node of the cluster accepted commands any more.
#[test]
fn a_leader_whose_state_machine_hangs_transfers_leadership() {
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let servers = cluster(folder.path(), &gate, Span::from_millis(3_000));
    let leader = leader(&servers);
    let hangs = leader.identity().member.node;
    gate.close(hangs.0, "apply");
    leader.client().submit(Serde(1), drop).unwrap();
    let others = servers.iter();
    let others: Vec<_> = others
        .filter(|one| one.identity().member.node != hangs)
        .collect();
    eventually("another leader that carries out commands", || {
        let leads = others
            .iter()
            .find(|one| one.status().is_some_and(|status| status.is_leader()));
        leads?.client().propose(Serde(1)).ok()
    });
    let reason = format!("a call of the state machine of node {hangs} did not return");
    eventually(&reason, || {
        (leader.status()?.leader_change?.reason == reason).then_some(())
    });
    gate.open();
}

/// Regression: `Server::shutdown` waited as long as the call. The state machine may have files in the folder, so no other
/// server uses it before the call returns.
#[test]
fn a_server_stops_despite_a_hanging_state_machine() {
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let [seat] = seats(folder.path(), [1]);
    let timeout = Span::from_millis(1_000);
    let server = start(&gate, &seat, timeout).unwrap();
    let patience = Duration::from_secs(60);
    let client = server.client().with_timeout(patience);
    assert_eq!(client.propose(Serde(1)), Ok(1));
    gate.close(1, "apply");
    let (answers, answered) = channel();
    let answer = move |result| answers.send(result).unwrap();
    server.client().submit(Serde(1), answer).unwrap();
    gate.wait_for_call();
    assert_eq!(server.shutdown(), Err(StopError::MachineHangs));
    assert_eq!(answered.recv().unwrap(), Err(ClientError::Stopped));

    let refused = start(&gate, &seat, timeout).err();
    assert!(
        matches!(refused, Some(StartError::InUse { .. })),
        "{refused:?}"
    );
    gate.open();
    let server = eventually("the end of the call", || start(&gate, &seat, timeout).ok());
    assert_eq!(server.client().with_timeout(patience).query(()), Ok(2));
    assert_eq!(server.shutdown(), Ok(()));
}

fn send_frame(stream: &mut TcpStream, parts: &[&[u8]]) {
    let body = parts.concat();
    let header = [u32::try_from(body.len()).unwrap(), crc32fast::hash(&body)].map(u32::to_le_bytes);
    stream.write_all(&[header.concat(), body].concat()).unwrap();
}

fn receive_frame(stream: &mut TcpStream) -> Vec<u8> {
    let mut header = [0; 8];
    stream.read_exact(&mut header).unwrap();
    let mut body = vec![0; u32::from_le_bytes(*header.first_chunk().unwrap()) as usize];
    stream.read_exact(&mut body).unwrap();
    body
}

/// A remote client could not tell a hanging query from a lost one. It sent it to one node after another, until all hung.
#[test]
fn the_port_tells_a_hanging_query_from_those_behind_it() {
    const QUERY: &[u8] = &[2, 0];
    const WITHDRAW: &[u8] = &[5, 0, 0, 0, 0, 0, 0, 0, 0];
    const RELEASED: &[u8] = &[9, 0];
    const EXECUTING: &[u8] = &[9, 1];
    let folder = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let [seat] = seats(folder.path(), [1]);
    let server = start(&gate, &seat, Span::from_millis(60_000)).unwrap();
    eventually("a leader", || server.client().query(()).ok());
    let address = server
        .serve_clients(ClientPort::new("127.0.0.1:0".parse().unwrap()))
        .unwrap();
    let id = 1_u64.to_le_bytes();
    gate.close(1, "query");
    let answers = [(); 2].map(|()| {
        let mut stream = TcpStream::connect(address).unwrap();
        send_frame(&mut stream, &[b"raft-cli\x01\0\x05\0\0\0\0"]);
        receive_frame(&mut stream);
        send_frame(&mut stream, &[&id, QUERY]);
        gate.wait_for_call();
        send_frame(&mut stream, &[&id, WITHDRAW]);
        // A released query may get its own answer first.
        let mut answers = std::iter::repeat_with(|| receive_frame(&mut stream).split_off(id.len()));
        answers.find(|answer| answer[0] == RELEASED[0]).unwrap()
    });
    gate.open();
    assert_eq!(answers, [EXECUTING, RELEASED]);
}
