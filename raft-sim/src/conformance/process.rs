//! The process of one runtime under test: its starts, steps and losses of power, and the checks
//! after each. The tests of single nodes and of hosts differ in their [`Subject`].
//!
//! Invariant: every call of the runtime is recorded first, so that a panic or a mistake can be
//! attributed to it.

use std::cell::Cell;
use std::rc::Rc;

use raft_core::{Bytes, GroupId, HaltReason, NodeId, RequestId, Status, Time};

use super::advice;
use super::ledger::{APART, Ledger, of_store};
use super::stores::Stores;
use crate::disk::{DiskFaults, Operation};

/// The node and the method of the latest call of a runtime. A panic or a mistake belongs to that
/// node. `None` stands for a mistake of an unknown node.
pub(super) type LastCall = Rc<Cell<(Option<NodeId>, &'static str)>>;

/// A runtime under test, with the checks that only its kind needs.
pub(super) trait Subject {
    type Message: Clone;
    /// The groups of a run.
    const GROUPS: &[GroupId];

    /// Returns the status of the replica of a group, if there is one.
    fn status(&self, group: GroupId) -> Option<Status<'_>>;
    fn applied(&self, group: GroupId) -> Option<&[Bytes]>;
    /// Returns the time of the next tick, or the largest time.
    fn next_deadline(&self, now: Time, is_idle: bool) -> Result<Time, String>;
    fn start(&mut self, at: Time, seed: u128) -> Result<(), String>;
    /// Checks a runtime that has started, before its stores are compared.
    fn check_start(&mut self, at: Time, stores: &mut Stores) -> Result<(), String>;
    fn step(&mut self, at: Time, ledger: &mut Ledger) -> Result<Step<Self::Message>, String>;
    fn tick(&mut self, at: Time);
    fn receive(&mut self, at: Time, message: Self::Message);
    fn propose(&mut self, at: Time, group: GroupId, request: RequestId, command: Bytes);
    fn read(&mut self, at: Time, group: GroupId, request: RequestId);
    fn lose_power(&mut self, pattern: u64);

    /// Describes a reason for a lack of progress that only this kind of runtime can have.
    fn obstacle(&self) -> Option<String> {
        None
    }
}

/// The result of a step.
pub(super) struct Step<M> {
    pub(super) has_worked: bool,
    /// The messages, each with its recipient.
    pub(super) sent: Vec<(NodeId, M)>,
}

pub(super) struct Process<S> {
    pub(super) node: NodeId,
    pub(super) subject: S,
    pub(super) last_call: LastCall,
    pub(super) stores: Stores,
    /// The time at which it starts again; `None` while it runs.
    pub(super) down_until: Option<Time>,
    pub(super) starts: usize,
    /// The number of steps since it was idle, plus one; 0 while it is idle.
    pub(super) busy: u64,
    /// The number of steps after which the power fails.
    pub(super) power_loss_in: Option<u64>,
    pub(super) disk: DiskFaults,
    /// The time at which its full disk has space again.
    pub(super) full_until: Option<Time>,
    /// The number of messages that it has sent.
    pub(super) sent: usize,
}

impl<S: Subject> Process<S> {
    pub(super) fn new(node: NodeId, subject: S, disk: DiskFaults, last_call: LastCall) -> Self {
        Self {
            node,
            subject,
            last_call,
            stores: Stores::default(),
            down_until: Some(Time(1)),
            starts: 0,
            busy: 0,
            power_loss_in: None,
            disk,
            full_until: None,
            sent: 0,
        }
    }

    pub(super) const fn runs(&self) -> bool {
        self.down_until.is_none()
    }

    /// Returns the runtime for a call that only reads, and attributes the next mistake to it.
    pub(super) fn ask(&self, method: &'static str) -> &S {
        self.last_call.set((Some(self.node), method));
        &self.subject
    }

    /// Makes a call that may cause work, if the process runs.
    pub(super) fn tell(&mut self, method: &'static str, call: impl FnOnce(&mut S)) {
        if self.runs() {
            self.ask(method);
            self.busy = self.busy.max(1);
            call(&mut self.subject);
        }
    }

    /// Returns the status of the replica of a group, if it runs.
    pub(super) fn status(&self, group: GroupId) -> Option<Status<'_>> {
        self.runs().then(|| self.ask("status").status(group))?
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = Status<'_>> {
        S::GROUPS.iter().filter_map(|group| self.status(*group))
    }

    /// Starts the runtime, and compares its replicas with what it must have stored.
    pub(super) fn start(
        &mut self,
        at: Time,
        seed: u128,
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        self.ask("start");
        if let Err(error) = self.subject.start(at, seed) {
            let text = advice::failed_start(&error, self.starts > 0);
            let text = text + &self.stores.interruptions();
            return Err(match S::GROUPS {
                [_] => text,
                _ => format!("{text}. {APART}"),
            });
        }
        self.down_until = None;
        self.starts += 1;
        self.busy = 1;
        self.subject.check_start(at, &mut self.stores)?;
        let found = S::GROUPS.iter().filter_map(|id| self.subject.status(*id));
        self.stores.start(&found.collect::<Vec<_>>(), ledger)
    }

    /// Does one step, and returns the messages to send.
    pub(super) fn step(
        &mut self,
        at: Time,
        ledger: &mut Ledger,
    ) -> Result<Step<S::Message>, String> {
        self.ask("step");
        let step = self.subject.step(at, ledger)?;
        self.busy = if step.has_worked { self.busy + 1 } else { 0 };
        self.sent += step.sent.len();
        Ok(step)
    }

    /// Checks the effects of a step. Returns the chance, in percent, with which the power should fail
    /// in the next steps.
    pub(super) fn observe(&mut self, ledger: &mut Ledger) -> Result<u64, String> {
        let mut chance = 0;
        for status in S::GROUPS.iter().filter_map(|id| self.subject.status(*id)) {
            let group = status.identity.group;
            if let Some(reason) = status.halted {
                if !is_expected(reason, self.disk.state().failed) {
                    return Err(of_store(group, &advice::halted(reason)));
                }
                self.power_loss_in = Some(0);
            }
            let applied = self.subject.applied(group);
            let observed = self.stores.observe(&status, applied, ledger);
            chance = chance.max(observed.map_err(|text| of_store(group, &text))?);
        }
        Ok(chance)
    }

    pub(super) fn lose_power(&mut self, pattern: u64, until: Time) {
        if !self.runs() {
            return;
        }
        self.disk.state().planned = None;
        let was_full = self.full_until.take().is_some();
        for status in S::GROUPS.iter().filter_map(|id| self.subject.status(*id)) {
            self.stores.lose_power(&status, was_full);
        }
        self.tell("lose_power", |subject| subject.lose_power(pattern));
        self.down_until = Some(until);
        self.busy = 0;
        self.power_loss_in = None;
    }
}

/// Returns whether a reset or the failed operation of a disk explains a halt.
fn is_expected(reason: HaltReason, failed: Option<Operation>) -> bool {
    if let HaltReason::LogDamaged { .. } | HaltReason::SnapshotDamaged { .. } = reason {
        matches!(failed, Some(Operation::ReadLog | Operation::ReadSnapshot))
    } else if reason == HaltReason::StorageFailed {
        failed.is_some_and(|failed| failed != Operation::GrowLog)
    } else {
        reason == HaltReason::Emptied
    }
}
