//! An idle cluster does not accumulate memory, and each idle node uses little.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test may panic, and handles only the cases that it checks"
)]

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{
    Action, AppendOutcome, Body, Boot, Bytes, ClusterId, Configuration, Consistency, Envelope,
    Event, GroupId, Identity, Index, Input, Member, Node, NodeId, Options, RequestId, Restored,
    RoleKind, Session, StorageId, Term, Time,
};

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// A group whose messages, disks and state machines take no time. The first node is leader.
struct Group {
    nodes: Vec<Node>,
    now: Time,
    queue: VecDeque<Box<Envelope>>,
    actions: Vec<Action>,
    outcomes: usize,
}

impl Group {
    fn elected(voters: u64, options: &Arc<Options>) -> Self {
        let node = |id| {
            let restored = Restored::new(
                Identity {
                    group: GroupId(0),
                    cluster: ClusterId(1),
                    member: member(id),
                },
                Configuration::of_voters((1..=voters).map(member)),
            );
            Node::new(Time(1), options.clone(), restored, 0).unwrap()
        };
        let mut group = Self {
            nodes: (1..=voters).map(node).collect(),
            now: Time(1),
            queue: VecDeque::new(),
            actions: Vec::new(),
            outcomes: 0,
        };
        group.step(0, Input::Campaign);
        assert_eq!(group.nodes[0].status().role, RoleKind::Leader);
        group
    }

    /// Passes an input to a node and runs the group until it is idle.
    fn step(&mut self, node: usize, input: Input) {
        self.handle(node, input);
        self.settle();
    }

    fn handle(&mut self, node: usize, input: Input) {
        let at = self.now;
        self.nodes[node].handle(Event { at, input });
    }

    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for node in 0..self.nodes.len() {
                let mut actions = std::mem::take(&mut self.actions);
                self.nodes[node].drain(&mut actions);
                quiet &= actions.is_empty();
                for action in actions.drain(..) {
                    self.carry_out(node, action);
                }
                self.actions = actions;
            }
            if quiet && self.queue.is_empty() {
                return;
            }
            while let Some(envelope) = self.queue.pop_front() {
                let to = usize::try_from(envelope.to.node.0).unwrap() - 1;
                self.handle(to, Input::Receive(envelope));
            }
        }
    }

    fn carry_out(&mut self, node: usize, action: Action) {
        let input = match action {
            Action::Send(envelope) => {
                self.queue.push_back(envelope);
                return;
            }
            Action::Persist(persist) => Input::Persisted {
                store: persist.store,
                boot: persist.boot,
                id: persist.id,
            },
            Action::Apply { entries } => Input::Applied {
                index: entries.last().unwrap().id.index,
            },
            Action::Resolve { .. } => {
                self.outcomes += 1;
                return;
            }
            _ => return,
        };
        self.handle(node, input);
    }

    /// Lets the leader send this many rounds of heartbeats.
    fn beat(&mut self, times: u64) {
        for _ in 0..times {
            self.now = self.nodes[0].next_deadline().unwrap();
            self.step(0, Input::Tick);
        }
    }
}

#[test]
fn heartbeats_and_replies_allocate_no_lasting_memory() {
    let mut group = Group::elected(5, &Arc::new(Options::default()));
    group.beat(8);
    let measured = allocation_counter::measure(|| group.beat(100));
    assert_eq!(measured.bytes_current, 0, "{measured:?}");
    // Eight messages per round, and for each of the five nodes the list of the messages it sends.
    assert!(measured.count_total <= 100 * (8 + 5), "{measured:?}");
    assert_eq!(group.nodes[4].status().commit_index, Index(1));
}

/// Returns the bytes that a node of a group of three frees when it is dropped, without the options that groups share.
/// The first node is leader. Memory shared with the other nodes of its group is included.
fn kept(node: usize, lived: impl Fn(&mut Group)) -> u64 {
    let options = Arc::new(Options::default());
    let mut group = Group::elected(3, &options);
    // This campaign fails, but afterwards all nodes have exchanged messages.
    group.step(1, Input::Campaign);
    lived(&mut group);
    // Longer than any election timeout.
    group.beat(8);
    let node = Box::new(group.nodes.swap_remove(node));
    drop(group);
    let measured = allocation_counter::measure(|| drop(node));
    measured.bytes_current.unsigned_abs()
}

#[test]
fn a_follower_of_an_idle_group_uses_at_most_1024_bytes() {
    for node in [1, 2] {
        let bytes = kept(node, |_| {});
        assert!(bytes <= 1_024, "node {node}: {bytes}");
    }
}

#[test]
fn a_leader_of_an_idle_group_uses_at_most_2000_bytes() {
    let bytes = kept(0, |_| {});
    assert!(bytes <= 2_000, "{bytes}");
}

/// Reads this many times at a node, and checks that each read is answered.
fn read(group: &mut Group, node: usize, count: u64) {
    for request in 0..count {
        let consistency = Consistency::Linearizable;
        let request = RequestId(request);
        group.handle(
            node,
            Input::Read {
                request,
                consistency,
            },
        );
    }
    group.settle();
    assert_eq!(group.outcomes, usize::try_from(count).unwrap());
}

/// Only the counters remain, which the follower needs for later requests.
#[test]
fn a_follower_frees_the_memory_of_completed_requests() {
    let before = kept(2, |_| {});
    let after = kept(2, |group| {
        read(group, 2, 100);
    });
    assert!(after <= before + 128, "{before} before, {after} after");
}

#[test]
fn a_leader_frees_the_memory_of_answered_reads() {
    let reads = |count| kept(0, |group| read(group, 0, count));
    let (none, many) = (reads(0), reads(100));
    assert!(many <= none, "{none} before, {many} after");
}

#[test]
fn a_leader_keeps_no_memory_for_received_replies() {
    let mut group = Group::elected(3, &Arc::new(Options::default()));
    let identity = |id| Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: member(id),
    };
    let answer = Envelope {
        from: identity(2),
        boot: Boot(1),
        to: member(1),
        term: Term(1),
        session: Session {
            term: Term(1),
            ..Session::default()
        },
        body: Body::AppendReply(AppendOutcome::Matched(Index(1))),
    };
    let measured = allocation_counter::measure(|| {
        for _ in 0..1_000 {
            group.handle(0, Input::Receive(Box::new(answer.clone())));
        }
    });
    assert_eq!(measured.bytes_current, 0, "{measured:?}");
}

/// After a burst, only the log remains.
#[test]
fn the_memory_of_a_burst_of_proposals_is_freed() {
    let commands = |count: u64| {
        move |group: &mut Group| {
            for request in 0..count {
                let command = Bytes::from_static(b"x");
                let request = RequestId(request);
                group.handle(0, Input::Propose { request, command });
            }
            group.settle();
            assert_eq!(group.outcomes, usize::try_from(count).unwrap());
        }
    };
    for node in 0..3 {
        let (few, many) = (kept(node, commands(1)), kept(node, commands(1_000)));
        let log = 999 * size_of::<raft_core::Entry>() as u64;
        // The log also keeps one size per kilobyte, in a list that grows by doubling.
        let sizes = 128 * 16;
        assert!(many <= few + log + sizes, "node {node}: {few} and {many}");
    }
}
