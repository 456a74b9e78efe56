//! A custom runtime: three nodes, each with its own thread, clock and UDP socket, using only std.
//!
//! `cargo run -p raft-core --example custom_runtime`
//!
//! UDP may lose, delay and reorder datagrams; Raft tolerates all of that. This example writes nothing to disk, so a
//! node that stops must not restart. See `raft-core/docs/engine.md` for a log and
//! snapshots.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "actions may be added; a driver of three healthy nodes needs only some"
)]
#![expect(
    clippy::disallowed_methods,
    reason = "a runtime needs a clock and threads, unlike the crate itself"
)]

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use raft_core::{
    Action, Bytes, ClusterId, Configuration, Envelope, Event, GroupId, Identity, Input, Member,
    Node, NodeId, Observation, Options, Outcome, Payload, RequestId, Restored, Span, StorageId,
    Time, codec,
};

/// Largest payload of a UDP datagram over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// Returns a new node. With a disk, `raft_core::wal::Wal::recover` returns the `Restored` state.
fn new_node(node: u64) -> Node {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc0ffee),
        member: member(node),
    };
    let restored = Restored::new(identity, Configuration::of_voters((1..=3).map(member)));
    let seed = RandomState::new().hash_one(()).into(); // a new random number at each start
    let options = Options {
        append_bytes_max: 32 << 10,
        command_bytes_max: 32 << 10,
        ..Options::default()
    };
    Node::new(Time(0), options, restored, seed).expect("the restored state is consistent")
}

struct Runtime {
    node: Node,
    socket: UdpSocket,
    /// Addresses of the nodes 1, 2 and 3.
    places: Vec<SocketAddr>,
    begun: Instant,
    /// Whether this node still has to propose its command.
    asks: bool,
    /// Receives each applied command, with the node that applied it.
    applied: Sender<(NodeId, String)>,
}

impl Runtime {
    fn now(&self) -> Time {
        Time(0) + Span::from(self.begun.elapsed())
    }

    fn run(mut self) {
        loop {
            let input = self.wait();
            let at = self.now();
            self.node.handle(Event { at, input });
            if self.asks && self.node.status().leader.is_some() {
                self.asks = false;
                let id = self.node.status().identity.member.node;
                // Any node accepts proposals: a follower forwards them to its leader.
                let input = Input::Propose {
                    request: RequestId(1),
                    command: Bytes::from(format!("greetings from node {id}")),
                };
                self.node.handle(Event { at, input });
            }
            let mut actions = Vec::new();
            loop {
                self.node.drain(&mut actions);
                if actions.is_empty() {
                    break;
                }
                for action in actions.drain(..) {
                    self.carry_out(action);
                }
            }
        }
    }

    /// Waits for the next input: a message, or a tick at the node's deadline.
    fn wait(&self) -> Input {
        let deadline = self.node.next_deadline();
        let patience = deadline.expect("the node has not halted") - self.now();
        if patience.0 == 0 {
            return Input::Tick;
        }
        let patience = Duration::from(patience);
        let set = self.socket.set_read_timeout(Some(patience));
        set.expect("the timeout is not zero");
        let mut datagram = [0; DATAGRAM_BYTES_MAX];
        let Ok(length) = self.socket.recv(&mut datagram) else {
            return Input::Tick;
        };
        let datagram = Bytes::copy_from_slice(&datagram[..length]);
        match codec::decode_envelope(&datagram) {
            Ok(envelope) => Input::Receive(Box::new(envelope)),
            // Any program can send to this port.
            Err(error) => {
                eprintln!("not a message: {error}");
                Input::Tick
            }
        }
    }

    fn send(&self, envelope: &Envelope) {
        let mut datagram = Vec::new();
        codec::encode_control(envelope, &mut datagram);
        codec::encode_bulk(&envelope.body, &mut datagram);
        let place = usize::try_from(envelope.to.node.0 - 1).expect("three nodes");
        // Raft resends lost messages where necessary.
        let _ = self.socket.send_to(&datagram, self.places[place]);
    }

    fn carry_out(&mut self, action: Action) {
        let input = match action {
            Action::Send(envelope) => return self.send(&envelope),
            // A durable runtime writes `persist.hard_state` and `persist.entries` to disk and syncs first.
            Action::Persist(persist) => Input::Persisted {
                store: persist.store,
                boot: persist.boot,
                id: persist.id,
            },
            // Apply the entries to the state machine, then report the last index.
            Action::Apply { entries } => {
                let id = self.node.status().identity.member.node;
                for entry in entries.iter() {
                    if let Payload::Command(command) = &entry.payload {
                        let command = String::from_utf8_lossy(command).into_owned();
                        // Fails only after `main` has stopped listening.
                        let _ = self.applied.send((id, command));
                    }
                }
                let index = entries[entries.len() - 1].id.index;
                Input::Applied { index }
            }
            Action::Resolve { outcome, .. } => {
                // Propose again unless the command was committed. If the outcome is unknown, the command may be applied
                // twice; a replica with sessions (`raft_core::replica`) prevents that.
                self.asks = !matches!(outcome, Outcome::Committed(_));
                return;
            }
            Action::Observed(Observation::Role { term, role }) => {
                let id = self.node.status().identity.member.node;
                return println!("node {id} is {} in term {term}", role.as_str());
            }
            Action::Halt(reason) => panic!("{reason}"),
            // `ReadLog` does not occur: the log of so short a run stays in memory.
            _ => return,
        };
        let at = self.now();
        self.node.handle(Event { at, input });
    }
}

fn main() -> std::io::Result<()> {
    let sockets: Vec<UdpSocket> = (1..=3)
        .map(|_| UdpSocket::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let places: Vec<SocketAddr> = sockets
        .iter()
        .map(UdpSocket::local_addr)
        .collect::<Result<_, _>>()?;
    let (applied, lines) = channel();
    for (socket, node) in sockets.into_iter().zip(1..) {
        let runtime = Runtime {
            node: new_node(node),
            socket,
            places: places.clone(),
            begun: Instant::now(),
            asks: true,
            applied: applied.clone(),
        };
        thread::spawn(move || runtime.run());
    }
    // Each of the three nodes applies the same three commands in the same order.
    let mut seen = BTreeSet::new();
    while seen.len() < 9 {
        let (node, command) = lines.recv().expect("the nodes keep running");
        println!("node {node} applies: {command}");
        seen.insert((node, command));
    }
    Ok(())
}
