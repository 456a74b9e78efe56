//! One runtime under test: its starts, steps and losses of power, and the checks after each.
//!
//! Invariant: every call of the runtime is recorded first, so that a panic or a mistake can be attributed to it.

use std::cell::Cell;
use std::rc::Rc;

use raft_core::{
    Body, Bytes, ClusterId, Configuration, EntryId, Event, GroupId, HaltReason, HardState,
    Identity, Index, Input, Member, NodeId, PendingAction, Restored, Status, StorageId, Time,
};

use super::durable::{Crash, Durable};
use super::history::{History, brief};
use super::{Capability, Out, Runtime, advice};
use crate::base::draw::seed_of_start;

/// The cluster that the nodes form.
pub(super) const CLUSTER: ClusterId = ClusterId(1);
/// The chance, in percent, that the power fails during a wipe or the installation of a snapshot.
pub(super) const RARE_WRITE: u64 = 75;

/// The node and the method of the latest call of a runtime. A panic or a mistake belongs to that node.
pub(super) type LastCall = Rc<Cell<(NodeId, &'static str)>>;

pub(super) struct Seat<R> {
    runtime: R,
    last_call: LastCall,
    new: Restored,
    /// The time at which the node starts again; `None` while it runs.
    pub(super) down_until: Option<Time>,
    /// The number of steps since the node was idle, plus one; 0 while it is idle.
    pub(super) busy: u64,
    /// The number of steps after which the power fails.
    pub(super) fuse: Option<u64>,
    pub(super) durable: Durable,
    pub(super) crash: Option<Crash>,
    /// The id of the store after a requested wipe.
    pub(super) wiped_to: Option<StorageId>,
    /// The end of the lease promise that the latest start has restored.
    bound_until: Time,
    /// The base of the log, the hard state and the snapshot after the latest step.
    seen: (EntryId, HardState, Option<EntryId>),
    /// The base of the latest compaction.
    compacted: Option<EntryId>,
    /// The last applied entry and the number of commands, at the latest comparison.
    compared: Option<(Index, usize)>,
    /// The commands that the node has acknowledged.
    acknowledged: Vec<Bytes>,
}

impl<R: Runtime> Seat<R> {
    /// Creates a seat whose store has no cluster, unless the first configuration contains it.
    pub(super) fn new(runtime: R, member: Member, first: &Configuration, last: &LastCall) -> Self {
        let group = GroupId(0);
        let cluster = CLUSTER;
        let identity = Identity {
            group,
            cluster,
            member,
        };
        let mut new = Restored::new(identity, first.clone());
        if !first.contains(member) {
            new.identity.cluster = ClusterId::NONE;
            new.configuration = Default::default();
        }
        Self {
            runtime,
            last_call: last.clone(),
            durable: (new.identity, HardState::default()),
            new,
            down_until: Some(Time(1)),
            busy: 0,
            fuse: None,
            crash: None,
            wiped_to: None,
            bound_until: Time(0),
            seen: Default::default(),
            compacted: None,
            compared: None,
            acknowledged: Vec::new(),
        }
    }

    pub(super) const fn node(&self) -> NodeId {
        self.new.identity.member.node
    }

    /// Returns the runtime for a call that only reads.
    pub(super) fn ask(&self, method: &'static str) -> &R {
        self.last_call.set((self.node(), method));
        &self.runtime
    }

    /// Makes a call that may cause work, if the node runs.
    pub(super) fn tell(&mut self, method: &'static str, call: impl FnOnce(&mut R)) {
        if self.down_until.is_none() {
            self.ask(method);
            self.busy = self.busy.max(1);
            call(&mut self.runtime);
        }
    }

    pub(super) fn hear(&mut self, at: Time, input: Input) {
        self.tell("handle", |runtime| runtime.handle(Event { at, input }));
    }

    /// Returns the status of the node, if it runs.
    pub(super) fn status(&self) -> Option<Status<'_>> {
        let runs = self.down_until.is_none();
        runs.then(|| self.ask("status").status())
    }

    pub(super) fn lose_power(&mut self, pattern: u64, until: Time) {
        if self.down_until.is_none() {
            self.crash = self.status().as_ref().map(Crash::of);
            self.tell("lose_power", |runtime| runtime.lose_power(pattern));
            self.down_until = Some(until);
            self.busy = 0;
            self.fuse = None;
        }
    }

    /// Starts the node, and compares its state with what it must have stored.
    pub(super) fn start(&mut self, at: Time, history: &mut History) -> Result<(), String> {
        self.ask("start");
        // No two starts of a node have the same time.
        let seed = seed_of_start(0, at.0);
        let started = self.runtime.start(at, &self.new, seed);
        started.map_err(|error| advice::failed_start(&error, self.crash.is_some()))?;
        self.down_until = None;
        self.compared = None;
        self.busy = 1;
        self.ask("status");
        let status = self.runtime.status();
        let is_empty = (status.last, status.configuration.members().len()) == (EntryId::ZERO, 0);
        let has_new_id = self.wiped_to == Some(status.identity.member.store);
        if has_new_id && is_empty && status.identity.cluster == ClusterId::NONE {
            self.wiped_to = None;
            history.tested.insert(Capability::Wipe);
        } else if has_new_id || self.crash.as_ref().is_some_and(|crash| crash.is_wiped) {
            let text = "is not an empty store with the new id after a wipe";
            return Err(format!("{text}: {}", advice::IDENTITY));
        } else if let Some(crash) = &self.crash {
            crash.compare(self.durable, &status)?;
        }
        let is_member = status.identity.cluster == CLUSTER;
        if is_member {
            history.compare_log(&status)?;
        }
        self.durable = (status.identity, status.hard_state());
        self.seen = (status.terms().base(), status.hard_state(), status.snapshot);
        self.bound_until = at + status.hard_state().promised;
        let was_blank = self.new.identity.cluster == ClusterId::NONE;
        let has_entries = status.last != status.snapshot.unwrap_or_default();
        let reached = [
            (Capability::Snapshots, status.snapshot.is_some()),
            (Capability::Compaction, self.compacted == Some(self.seen.0)),
            (Capability::Membership, status.configured.index > Index(0)),
            (Capability::Joining, is_member && was_blank),
            (Capability::LogReads, has_entries && status.tail_bytes == 0),
            (Capability::LeasePromises, self.bound_until > at),
        ];
        let reached = reached.into_iter().filter(|(_, is_so)| *is_so);
        history.tested.extend(reached.map(|(part, _)| part));
        Ok(())
    }

    /// Does one step, and checks what it has sent.
    pub(super) fn step(&mut self, at: Time, history: &mut History) -> Result<Out, String> {
        let mut out = Out::default();
        self.ask("step");
        let has_worked = self.runtime.step(at, &mut out);
        self.busy = if has_worked { self.busy + 1 } else { 0 };
        for envelope in &out.sent {
            history.sent(&envelope.body)?;
            if matches!(envelope.body, Body::RequestPreVote { .. }) && at < self.bound_until {
                let text = "campaigns before its restored lease promise has ended";
                return Err(format!("{text}: create the node at the time of the start"));
            }
        }
        for request in &out.acknowledged {
            let command = history.proposed.get(request);
            self.acknowledged.extend(command.cloned());
            history.acknowledged = history.acknowledged.max(Some(*request));
        }
        for (request, found) in &out.answered {
            history.answered(*request, *found)?;
        }
        Ok(out)
    }

    /// Checks that the node has applied all commands that it has acknowledged.
    pub(super) fn find_acknowledged(&self) -> Result<(), String> {
        let applied = self.ask("applied").applied();
        let Some(lost) = self
            .acknowledged
            .iter()
            .find(|request| !applied.contains(request))
        else {
            return Ok(());
        };
        let advice = "acknowledge only `Outcome::Committed`, and apply every command";
        let text = format!("{} was acknowledged, and no node has it", brief(lost));
        Err(format!("is wrong: {text}: {advice}; {}", advice::UNCHANGED))
    }

    /// Records the effects of a step. Returns the chance, in percent, with which the power should fail in the next steps.
    pub(super) fn observe(&mut self, history: &mut History) -> Result<u64, String> {
        self.ask("status");
        let status = self.runtime.status();
        let applied = self.ask("applied").applied();
        let progress = Some((status.last_applied, applied.len()));
        // A cluster of one has a history of its own.
        if progress != self.compared && status.identity.cluster == CLUSTER {
            history.compare_applied(applied)?;
        }
        self.compared = progress;
        match status.halted {
            Some(HaltReason::Emptied) if self.wiped_to.is_some() => self.fuse = Some(0),
            Some(reason) => return Err(advice::halted(reason)),
            None => {}
        }
        if status.is_hard_state_durable() {
            self.durable = (status.identity, status.hard_state());
        }
        if status.waits_for(PendingAction::ReadLog) {
            history.tested.insert(Capability::LogReads);
        }
        let before = self.seen;
        let base = status.terms().base();
        self.seen = (base, status.hard_state(), status.snapshot);
        let installs = base != before.0 && status.restoring.is_some();
        if let Some(meta) = self.ask("reported_snapshot").reported_snapshot() {
            history.reported(meta, installs)?;
        }
        if installs {
            self.compacted = None;
            return history.compare_log(&status).map(|()| RARE_WRITE);
        } else if base != before.0 {
            self.compacted = Some(base);
        }
        Ok(if self.seen == before { 0 } else { 15 })
    }
}
