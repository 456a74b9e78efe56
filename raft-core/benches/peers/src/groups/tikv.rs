//! A host with many nodes of tikv's `raft`, which has no such layer itself.
//!
//! Where there is a choice, it takes the one that is faster for that core: groups are positions in an array,
//! appends are batched, and a node is asked for a `Ready` only after it received input.

use std::collections::VecDeque;
use std::hint::black_box;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use raft_core::{Bytes, Span, Time};
use slog::{Discard, Logger, o};

use crate::hosts::{Host, Hosts, Inboxes};
use crate::store::Store;
use crate::{GROUPS, Loaded, leader};

/// The heartbeat interval, as in our core.
const TICK: Span = Span::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Mode {
    /// Whether followers learn of a commit with the next append, as in our core, instead of immediately.
    pub(crate) skip_bcast_commit: bool,
    pub(crate) proposing: Proposing,
}

/// The way in which commands reach the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposing {
    /// With `RawNode::propose`. Each command is copied into its entry, as in our core.
    Copied,
    /// In messages that the driver builds, with so many commands each. All entries share the same bytes.
    Shared(u64),
}

struct Group {
    node: RawNode<Store>,
    is_ready: bool,
    /// The terms and indexes of the proposals without a reply.
    proposals: VecDeque<(u64, u64)>,
    applied: u64,
    /// The state machine.
    bytes: u64,
}

pub(crate) struct Tikv {
    mode: Mode,
    groups: Vec<Group>,
    ready: VecDeque<usize>,
    next_tick: Time,
    replied: u64,
}

impl Tikv {
    fn new(id: u64, mode: Mode) -> Self {
        let config = Config {
            heartbeat_tick: 1,
            // Prevents elections other than the requested one.
            election_tick: 1 << 30,
            max_size_per_msg: u64::MAX,
            max_inflight_msgs: 256,
            batch_append: true,
            skip_bcast_commit: mode.skip_bcast_commit,
            ..Config::new(id)
        };
        let logger = Logger::root(Discard, o!());
        let group = |_| Group {
            node: RawNode::new(&config, Store::new(3), &logger).expect("a new node"),
            is_ready: false,
            proposals: VecDeque::new(),
            applied: 0,
            bytes: 0,
        };
        Self {
            mode,
            groups: (0..GROUPS).map(group).collect(),
            ready: VecDeque::new(),
            next_tick: Time(0) + TICK,
            replied: 0,
        }
    }

    /// Returns hosts whose groups have leaders.
    pub(crate) fn elected(mode: Mode) -> Hosts<Self> {
        let mut hosts = Hosts::new(|id| Self::new(id, mode));
        for group in 0..GROUPS {
            let node = &mut hosts.hosts[leader(group)].wake(group).node;
            node.campaign().expect("a voter may campaign");
        }
        hosts.settle();
        hosts
    }

    fn wake(&mut self, place: usize) -> &mut Group {
        let group = &mut self.groups[place];
        if !std::mem::replace(&mut group.is_ready, true) {
            self.ready.push_back(place);
        }
        group
    }
}

impl Group {
    /// Handles one `Ready`. Returns the sum of the replies.
    fn drain(&mut self, mut send: impl FnMut(Vec<Message>)) -> u64 {
        let mut ready = self.node.ready();
        send(ready.take_messages());
        let replied = self.apply(ready.take_committed_entries());
        self.node.mut_store().append(ready.take_entries());
        send(ready.take_persisted_messages());
        // The commit index need not be durable.
        let mut light = self.node.advance(ready);
        send(light.take_messages());
        let replied = replied + self.apply(light.take_committed_entries());
        self.node.advance_apply();
        replied
    }

    fn apply(&mut self, entries: Vec<Entry>) -> u64 {
        let mut replied = 0;
        for entry in entries {
            let reply = entry.data.len() as u64;
            (self.applied, self.bytes) = (entry.index, black_box(self.bytes + reply));
            if self.proposals.front() == Some(&(entry.term, entry.index)) {
                self.proposals.pop_front();
                replied += reply;
            }
        }
        replied
    }

    /// Drops the entries that are applied and that every peer has, as our replicas on hosts do.
    fn compact(&mut self) {
        let raft = &self.node.raft;
        let mut unneeded = self.applied;
        if raft.state == StateRole::Leader {
            let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
            unneeded = matched.fold(unneeded, u64::min);
        }
        self.node.mut_store().compact(unneeded);
    }
}

impl Host for Tikv {
    type Packet = (usize, Message);

    fn receive(&mut self, _: Time, (group, message): Self::Packet) {
        let node = &mut self.wake(group).node;
        node.step(message).expect("a message of a peer");
    }

    fn work(&mut self, now: Time, inboxes: &mut Inboxes<Self::Packet>) {
        if self.next_tick <= now {
            self.next_tick = now + TICK;
            for place in 0..GROUPS {
                if self.groups[place].node.tick() {
                    self.wake(place);
                }
            }
        }
        while let Some(place) = self.ready.pop_front() {
            let group = &mut self.groups[place];
            group.is_ready = false;
            while group.node.has_ready() {
                self.replied += group.drain(|messages| {
                    for message in messages {
                        let to = usize::try_from(message.to - 1).expect("three hosts");
                        inboxes[to].push((place, message));
                    }
                });
            }
            group.compact();
        }
    }
}

impl Loaded for Tikv {
    fn propose(&mut self, _: Time, group: usize, count: u64, command: &Bytes) {
        let proposing = self.mode.proposing;
        let group = self.wake(group);
        let raft = &group.node.raft;
        let (from, term, last) = (raft.id, raft.term, raft.raft_log.last_index());
        let indexes = (1..=count).map(|n| (term, last + n));
        group.proposals.extend(indexes);
        let Proposing::Shared(together) = proposing else {
            for _ in 0..count {
                let proposed = group.node.propose(Vec::new(), command.to_vec());
                proposed.expect("a proposal to the leader");
            }
            return;
        };
        let entry = |_| Entry {
            data: command.clone(),
            ..Entry::default()
        };
        for _ in 0..count / together {
            let mut message = Message {
                from,
                entries: (0..together).map(entry).collect(),
                ..Message::default()
            };
            message.set_msg_type(MessageType::MsgPropose);
            group.node.step(message).expect("a proposal to the leader");
        }
    }

    fn replied(&self) -> u64 {
        self.replied
    }
}
