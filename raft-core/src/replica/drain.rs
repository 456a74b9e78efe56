//! The drain of a replica: it executes the actions of the node, and does the replica's own work.
//!
//! Most of that work is rare: snapshots, comparisons, addresses and refusals. A host with many replicas cannot afford to look for
//! it in every drain. So the flag `may_have_rare_work` announces it. Every access from outside sets the flag, except for the
//! usual inputs of replication, and so does every unusual action. A drain clears it if it finds no such work.
//!
//! Invariant: the steps that a drain skips would have done nothing. With `Options::check_invariants`, each drain checks that.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::requests::waiting::Committed;
use super::{Output, Replica, RequestError, StateMachine};
use crate::action::{Action, Observation, Outcome, Persist, Rejection};
use crate::entry::Entry;
use crate::event::Input;
use crate::message::Envelope;
use crate::node::unanswered_after;
use crate::primitives::{ClusterId, RequestId, Time};

/// The receiver of the frequent actions for the driver.
pub(crate) trait PassOn<S: StateMachine> {
    fn send(&mut self, envelope: Box<Envelope>, outputs: &mut Vec<Output<S>>);
    fn persist(&mut self, persist: Persist, outputs: &mut Vec<Output<S>>);
}

/// Leaves them among the other outputs.
struct InOrder;

impl<S: StateMachine> PassOn<S> for InOrder {
    fn send(&mut self, envelope: Box<Envelope>, outputs: &mut Vec<Output<S>>) {
        outputs.push(Output::Action(Action::Send(envelope)));
    }

    fn persist(&mut self, persist: Persist, outputs: &mut Vec<Output<S>>) {
        outputs.push(Output::Action(Action::Persist(persist)));
    }
}

impl<S: StateMachine> Replica<S> {
    /// Applies committed entries, then appends all pending work for the driver to `outputs`.
    pub fn drain(&mut self, outputs: &mut Vec<Output<S>>) {
        self.drain_without_calls(outputs);
        if self.has_calls() {
            outputs.extend(self.take_task().map(Output::Call));
        }
    }

    pub(super) fn drain_without_calls(&mut self, outputs: &mut Vec<Output<S>>) {
        let mut actions = core::mem::take(&mut self.actions);
        self.expect_rare_work();
        // A host has its own turns, and paces the agreements of all its groups.
        self.agree_if_due(self.now);
        self.drain_with(&mut actions, outputs, &mut InOrder);
        // The driver may call any method next.
        self.expect_rare_work();
        self.actions = actions;
    }

    /// Lets the next drain look for rare work.
    pub(crate) const fn expect_rare_work(&mut self) {
        self.may_have_rare_work = true;
    }

    pub(crate) const fn may_have_rare_work(&self) -> bool {
        self.may_have_rare_work
    }

    /// Drains with the caller's memory for the actions of the node, which is empty before and after. While there is no rare
    /// work, messages and writes go to `driver`, so that a host need not copy them from `outputs`.
    #[inline]
    pub(crate) fn drain_with(
        &mut self,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output<S>>,
        driver: &mut impl PassOn<S>,
    ) {
        let first = outputs.len();
        if self.may_have_rare_work {
            self.requests.arena.end_batch();
            self.may_have_rare_work = !self.is_at_rest();
        }
        if self.may_have_rare_work {
            self.begin_rare_work(outputs);
        } else if !self.results.is_empty() {
            outputs.append(&mut self.results);
        }
        self.answer_applied(outputs);
        if self.uses_clock {
            self.tell_time();
        }
        self.drain_node(actions, outputs, driver);
        if self.uses_clock {
            self.observe_time();
        }
        if self.may_have_rare_work {
            self.expire_held(outputs);
        }
        self.expire_waiting(outputs);
        self.expire_unclaimed();
        self.reads.end_drain();
        if self.may_have_rare_work {
            self.end_rare_work(outputs, first);
        }
        if self.may_have_rare_work || !self.defers {
            self.withhold_if_failed(outputs, first);
            if self.has_reports() {
                self.push_reports(outputs, first);
                self.expect_rare_work();
            }
        }
        if !self.requests.pending_ids.is_empty() {
            self.release_ids(&outputs[first..]);
        }
        if self.options.check_invariants {
            self.check_skipped_work();
        }
    }

    /// Drops the results that were kept for forwarded proposals, once none can claim them.
    #[inline]
    fn expire_unclaimed(&mut self) {
        if let Some(executor) = &mut self.executor
            && executor.has_unclaimed()
            && unanswered_after(&self.node).is_none()
            && !self.waiting.is_due(executor.applied)
        {
            executor.drop_unclaimed();
            // A reply may have panicked when it was dropped.
            self.expect_rare_work();
        }
    }

    /// Returns the earliest deadline apart from those of rare work; `None` after a halt.
    #[inline]
    pub(crate) fn usual_deadline(&self) -> Option<Time> {
        let of_machine = match &self.executor {
            Some(executor) if self.uses_clock => {
                let needed = executor.time_needed(self.options.election_timeout);
                executor.elapsed.next_deadline(needed)
            }
            Some(_) => None,
            None => self.watchdog.next_deadline(),
        };
        let of_requests = self
            .deadlines
            .front()
            .map_or(Time::NEVER, |(deadline, _)| *deadline);
        let own = of_requests.min(of_machine.unwrap_or(Time::NEVER));
        Some(self.node.next_deadline()?.min(own))
    }

    pub(super) fn rare_deadline(&self) -> Time {
        let mut next = Time::NEVER;
        let mut sooner = |deadline: Option<Time>| next = next.min(deadline.unwrap_or(next));
        let durable = self.node.snapshots().durable();
        sooner(
            self.transfer
                .next_deadline(self.now, durable, &self.options),
        );
        if let Some(comparison) = &self.comparison {
            sooner(comparison.next_deadline(self.node.leads().is_some()));
            sooner(comparison.next_reminder(self.node.identity().member));
        }
        sooner(self.snapshots.retry);
        sooner(self.backoff_deadline());
        sooner(self.snapshots.restore_retry_at());
        sooner(self.held.next_deadline());
        sooner(
            self.directory
                .as_ref()
                .and_then(|directory| directory.ask_at),
        );
        next
    }

    fn backoff_deadline(&self) -> Option<Time> {
        self.backoff.as_ref()?.next_deadline()
    }

    /// Returns whether there is no rare work, and none becomes due with time.
    fn is_at_rest(&self) -> bool {
        let has_requests = !self.requests.refused.is_empty()
            || !self.held.is_empty()
            || !self.agreed.requests.is_empty();
        // Even an append changes the cluster for which a blank store speaks.
        let is_blank = self.node.identity().cluster == ClusterId::NONE;
        !self.has_failed()
            && !has_requests
            && !self.has_reports()
            && self.backoff_deadline().is_none()
            && self.requests.barriers.is_none()
            && !is_blank
            && !self.initial.is_unconfirmed()
            && !self.is_wrong
            && !self.has_foreign_events()
            && self.begun.is_empty()
            && self.comparison.is_none()
            && self
                .directory
                .as_ref()
                .is_none_or(|directory| directory.ask_at.is_none())
            && self.transfer.is_at_rest(self.now, &self.node)
            && self
                .snapshots
                .is_at_rest(self.snapshot_distance(), self.node.snapshots().durable())
    }

    #[inline(never)]
    fn begin_rare_work(&mut self, outputs: &mut Vec<Output<S>>) {
        self.follow_cluster();
        self.append_initial_mark();
        self.drive_comparison();
        self.ask_for_addresses();
        self.resume_restore(outputs);
        for pending in [
            &mut self.requests.refused,
            &mut self.results,
            &mut self.begun,
        ] {
            if !pending.is_empty() {
                outputs.append(pending);
            }
        }
    }

    /// The outputs of this drain begin at `first`.
    #[inline(never)]
    fn end_rare_work(&mut self, outputs: &mut Vec<Output<S>>, first: usize) {
        self.answer_agreed(outputs);
        self.answer_barriers(outputs);
        self.confirm_initial_state();
        self.begin_snapshot(outputs);
        self.settle_snapshots(outputs);
        if self.is_wrong {
            Self::withhold_replies(&mut outputs[first..]);
        }
    }

    /// Does the steps that a drain has skipped.
    ///
    /// # Panics
    ///
    /// If they had any work.
    #[cold]
    fn check_skipped_work(&mut self) {
        if let Some(executor) = self.executor.as_ref().filter(|_| !self.uses_clock) {
            assert!(
                !executor.needs_clock() && !executor.elapsed.is_measuring(),
                "a need for the replicated clock is announced"
            );
        }
        if self.may_have_rare_work {
            return;
        }
        assert!(self.is_at_rest(), "rare work is announced");
        let mut outputs = Vec::new();
        self.begin_rare_work(&mut outputs);
        self.drive_fetch(&mut outputs);
        self.end_rare_work(&mut outputs, 0);
        let has_done_nothing = outputs.is_empty() && self.node.is_drained() && self.is_at_rest();
        assert!(
            has_done_nothing && self.rare_deadline() == Time::NEVER,
            "a replica at rest has no rare work"
        );
    }

    /// Executes the actions of the node, until their results cause no further ones.
    #[inline(always)]
    fn drain_node(
        &mut self,
        actions: &mut Vec<Action>,
        outputs: &mut Vec<Output<S>>,
        driver: &mut impl PassOn<S>,
    ) {
        loop {
            let mut ticket = None;
            if self.may_have_rare_work {
                self.drive_fetch(outputs);
                ticket = self.transfer.ticket();
            }
            self.node.drain(actions);
            let applied = self.applied;
            if !actions.is_empty() {
                for action in actions.drain(..) {
                    #[expect(
                        clippy::wildcard_enum_match_arm,
                        reason = "`execute` names all actions"
                    )]
                    match action {
                        Action::Send(envelope) if self.initial.withholds(&envelope) => {
                            self.withhold_message(envelope, outputs)
                        }
                        Action::Send(envelope) if !self.may_have_rare_work => {
                            driver.send(envelope, outputs)
                        }
                        Action::Persist(persist) if !self.may_have_rare_work => {
                            driver.persist(persist, outputs)
                        }
                        Action::Apply { entries } => self.apply(entries, outputs),
                        Action::Resolve { request, outcome } => {
                            self.resolve(request, outcome, outputs)
                        }
                        other => self.execute(other, outputs),
                    }
                }
            }
            if let Some(index) = self.unknown.take() {
                self.tell(Input::CommandUnknown { index });
                continue;
            }
            let has_new_fetch = self.may_have_rare_work && self.transfer.ticket() != ticket;
            let has_released = self.may_have_rare_work && self.release_if_due(outputs);
            if self.may_have_rare_work && self.node.is_halted() && !self.node.is_drained() {
                continue;
            }
            if self.applied == applied && !has_new_fetch && !has_released {
                return;
            }
            self.tell(Input::Applied {
                index: self.applied,
            });
        }
    }

    /// Executes any action, and announces the rare work that it may cause.
    #[inline(never)]
    fn execute(&mut self, action: Action, outputs: &mut Vec<Output<S>>) {
        match action {
            Action::Apply { entries } => self.apply(entries, outputs),
            Action::Resolve { request, outcome } => self.resolve(request, outcome, outputs),
            Action::Observed(Observation::Configuration { .. }) => {
                self.update_directory();
                outputs.push(Output::Action(action));
            }
            Action::Send(_)
            | Action::Persist(_)
            | Action::ReadLog(_)
            | Action::CompactLog(_)
            | Action::Wipe { .. }
            | Action::Observed(_)
            | Action::Alert(_) => outputs.push(Output::Action(action)),
            Action::TakeSnapshot => self.snapshots.wanted = true,
            Action::RestoreSnapshot { snapshot } => {
                self.note_origin_of_snapshot(&snapshot);
                self.begin_restore(snapshot, outputs);
            }
            Action::ReceiveSnapshot {
                ticket,
                at_least,
                source,
            } => self.begin_fetch(ticket, at_least, source),
            Action::Halt(_) => {
                self.fail_all(outputs);
                self.snapshots.halted();
                self.end_transfers();
                outputs.push(Output::Action(action));
            }
        }
        self.expect_rare_work();
    }

    fn apply(&mut self, entries: Arc<[Entry]>, outputs: &mut Vec<Output<S>>) {
        if !self.fits_initial_mark(&entries) {
            return self.expect_rare_work();
        }
        self.note_origin_of_entries(&entries);
        match &mut self.executor {
            Some(executor) if !self.defers => {
                let after = unanswered_after(&self.node);
                let progress = executor.apply(&entries, after, &mut self.waiting, outputs);
                let applied = executor.applied;
                self.progressed(applied, progress);
                self.note_answered();
            }
            Some(_) | None => self.calls.entries = Some(entries),
        }
    }

    /// Answers requests whose entry has been applied, for example in a restored snapshot.
    #[inline(always)]
    pub(super) fn answer_applied(&mut self, outputs: &mut Vec<Output<S>>) {
        if let Some(executor) = &mut self.executor
            && !self.defers
        {
            executor.now = self.now;
            if self.waiting.is_due(executor.applied) {
                executor.stopwatch.start();
                executor.answer_applied(None, &mut self.waiting, outputs);
            }
            self.note_answered();
        }
    }

    fn resolve(&mut self, request: RequestId, outcome: Outcome, outputs: &mut Vec<Output<S>>) {
        let error = match outcome {
            Outcome::Committed(id) => {
                let known = self.requests.in_sessions.remove(&request);
                if id.index <= self.applied
                    && let Some(executor) = self.at_hand()
                {
                    outputs.push(Output::of(request, executor.late_answer(id, known)));
                } else {
                    let deadline = self.wait_for(id.index);
                    self.waiting.add_committed(Committed {
                        id,
                        request,
                        deadline,
                        known,
                    });
                }
                return;
            }
            Outcome::ReadReady(index) if self.has_no_room_for(index) => {
                RequestError::Rejected(Rejection::OwnStorageFull)
            }
            Outcome::ReadReady(index) => {
                if let Some(query) = self.requests.asked.remove(&request) {
                    self.answer_from(index, request, query, outputs);
                } else if !self.waits_at_barrier(request, index) {
                    outputs.push(Output::Done { request, outcome });
                }
                return;
            }
            Outcome::Changed(id) if self.waits_for_agreement(request, id) => return,
            Outcome::Changed(_)
            | Outcome::Transferred(_)
            | Outcome::Alone { .. }
            | Outcome::Emptied => {
                outputs.push(Output::Done { request, outcome });
                return;
            }
            Outcome::Rejected(rejection) => RequestError::Rejected(rejection),
            Outcome::Superseded(id) => RequestError::Superseded(id),
            Outcome::Unknown => RequestError::Unknown,
        };
        if let Some(query) = self.requests.asked.remove(&request) {
            self.requests.keep_if_lent(request, query);
            self.requests.queries -= 1;
        } else if self.take_asked_barrier(request) {
            self.requests.queries -= 1;
        }
        self.requests.in_sessions.remove(&request);
        self.agreed.requests.remove(&request);
        outputs.push(Output::failed(request, error));
    }

    /// Fails all waiting requests, because the node has halted.
    pub(super) fn fail_all(&mut self, outputs: &mut Vec<Output<S>>) {
        self.requests.in_sessions.clear();
        self.deadlines.clear();
        self.requests.queries -= self.waiting.fail(outputs);
        self.note_answered();
        self.fail_held(outputs);
        self.answer_barriers(outputs);
    }
}
