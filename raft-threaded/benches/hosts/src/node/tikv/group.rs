//! One `RawNode` with asynchronous readies.
//!
//! Invariant: a persisted message leaves only after all earlier writes of its group are durable.

use std::collections::VecDeque;
use std::mem;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, INVALID_ID, RawNode, StateRole};
use raft_core::Bytes;
use slog::{Discard, Logger, o};

use crate::Result;
use crate::node::Standing;
use crate::node::machine::Machine;
use crate::node::tikv::Callback;
use crate::node::tikv::link::Links;
use crate::node::tikv::log::Write;
use crate::node::tikv::store::Store;
use crate::orders::position;

/// The number of cached entries from which a group evicts those that nobody needs any more.
const CACHED_MAX: usize = 16;
/// The applied entries that a compaction keeps for followers that lag.
const KEPT: u64 = 1_024;

pub(super) struct Group {
    pub(super) is_ready: bool,
    node: RawNode<Store>,
    machine: Machine,
    /// The commands of this round, which are proposed together.
    proposed: Vec<Entry>,
    /// The callbacks of these commands.
    callbacks: Vec<Callback>,
    /// The terms and indexes of the commands without a reply.
    waiting: VecDeque<(u64, u64, Callback)>,
    /// For each write that is not durable yet, the last ready that waits for it, and the messages that do.
    unpersisted: VecDeque<(u64, Vec<Message>)>,
}

impl Group {
    pub(super) fn new(config: &Config, store: Store, machine: Machine) -> Result<Self> {
        Ok(Self {
            is_ready: false,
            node: RawNode::new(config, store, &Logger::root(Discard, o!()))?,
            machine,
            proposed: Vec::new(),
            callbacks: Vec::new(),
            waiting: VecDeque::new(),
            unpersisted: VecDeque::new(),
        })
    }

    pub(super) fn standing(&self) -> Standing {
        let raft = &self.node.raft;
        Standing {
            term: raft.term,
            leader: (raft.leader_id != INVALID_ID).then(|| position(raft.leader_id)),
        }
    }

    pub(super) fn step(&mut self, message: Message) -> Result<()> {
        Ok(self.node.step(message)?)
    }

    /// Returns whether the group needs a visit.
    pub(super) fn tick(&mut self) -> bool {
        self.node.tick()
    }

    pub(super) fn campaign(&mut self) -> Result<()> {
        let raft = &self.node.raft;
        if raft.leader_id != INVALID_ID {
            self.node.transfer_leader(raft.id);
        } else if raft.state != StateRole::Candidate {
            self.node.campaign()?;
        }
        Ok(())
    }

    pub(super) fn propose(&mut self, data: Bytes, done: Callback) {
        self.proposed.push(Entry {
            data,
            ..Entry::default()
        });
        self.callbacks.push(done);
    }

    /// Continues after the oldest write has become durable.
    pub(super) fn persisted(&mut self, links: &mut Links) -> Result<()> {
        let (number, messages) = self.unpersisted.pop_front().expect("a write is under way");
        self.node.on_persist_ready(number);
        links.send(self.node.store().group(), messages)
    }

    pub(super) fn compact(&mut self) -> Result<()> {
        let index = self.needless().saturating_sub(KEPT);
        self.node.mut_store().compact(index)
    }

    /// Handles one ready, and returns its write.
    pub(super) fn visit(&mut self, links: &mut Links) -> Result<Option<Write>> {
        self.append_proposed();
        if !self.node.has_ready() {
            return Ok(None);
        }
        let group = self.node.store().group();
        let mut ready = self.node.ready();
        links.send(group, ready.take_messages())?;
        self.apply(ready.take_committed_entries());

        let (number, messages) = (ready.number(), ready.take_persisted_messages());
        // A new commit index alone is not written.
        let write = ready.must_sync().then(|| {
            let (entries, state) = (ready.take_entries(), self.node.raft.hard_state());
            self.node.mut_store().append(entries, state)
        });
        self.node.advance_append_async(ready);
        self.node.advance_apply();
        if write.is_some() {
            self.unpersisted.push_back((number, messages));
        } else if let Some((last, held)) = self.unpersisted.back_mut() {
            *last = number;
            held.extend(messages);
        } else {
            self.node.on_persist_ready(number);
            links.send(group, messages)?;
        }

        if self.node.store().cached() > CACHED_MAX {
            let needless = self.needless();
            self.node.mut_store().evict(needless);
        }
        Ok(write)
    }

    /// Proposes the commands of this round in one message, so that they cause one append to each follower.
    fn append_proposed(&mut self) {
        if self.proposed.is_empty() {
            return;
        }
        let raft = &self.node.raft;
        let (term, next) = (raft.term, raft.raft_log.last_index() + 1);
        let message = Message {
            msg_type: MessageType::MsgPropose,
            from: raft.id,
            entries: mem::take(&mut self.proposed).into(),
            ..Message::default()
        };
        let is_appended = raft.state == StateRole::Leader && self.node.step(message).is_ok();
        for (index, done) in (next..).zip(self.callbacks.drain(..)) {
            if is_appended {
                self.waiting.push_back((term, index, done));
            } else {
                done(Err("the node does not lead".into()));
            }
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            // The first entry of a leader is empty.
            let reply = (!entry.data.is_empty()).then(|| self.machine.execute(&entry.data));
            while let Some(&(term, index, _)) = self.waiting.front()
                && (term < entry.term || index <= entry.index)
            {
                let (.., done) = self.waiting.pop_front().expect("it has a front");
                let reply = reply.filter(|_| (term, index) == (entry.term, entry.index));
                done(reply.ok_or_else(|| "another leader replaced the command".into()));
            }
        }
    }

    /// Returns the last index that is applied, and that this node need not send to anybody.
    fn needless(&self) -> u64 {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return raft.raft_log.applied;
        }
        let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
        matched.fold(raft.raft_log.applied, u64::min)
    }
}
