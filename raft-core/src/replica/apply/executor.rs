//! The state machine with the replicated state beside it, which only committed entries and snapshots change.
//!
//! The node is not part of it, so a driver can call a slow state machine while the node goes on: see
//! [`Task`](crate::replica::Task).
//!
//! Invariant: entries are applied once and in order.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::entry::{Entry, Payload};
use crate::membership::versions::Versions;
use crate::primitives::{EntryId, Index, RequestId, Span, Time};
use crate::snapshot::SnapshotMeta;
use crate::state::replica_image::{ReplicaImage, ReplicaPart};
use crate::state::sessions::table::Sessions;

use super::agreed_version::tell_restored;
use super::durable::{Opened, Store};
use super::failure::Failures;
use super::frozen::Freezer;
use super::origin::Origins;
use super::replicated_clock::Elapsed;
use super::session_records::SessionRecords;
use super::stopwatch::{Method, Stopwatch};
use super::unclaimed::Unclaimed;
use super::{export, members};
use crate::replica::machine::outbox::take_events;
use crate::replica::machine::panics::{Caught, contain, named};
use crate::replica::requests::encoding::commands_of;
use crate::replica::requests::sessions::Executed;
use crate::replica::requests::waiting::Waiting;
use crate::replica::{CancelToken, Cancellable, Output, RequestError, StateMachine};

/// Number of entries passed to [`StateMachine::prepare`] together. The data that they use has to stay in a small cache
/// until they are applied.
const PREPARED_MAX: usize = 32;

/// Calls the state machine.
#[derive(Debug)]
// The fields that every batch of entries uses come first, so that they share few cache lines.
#[repr(C)]
pub(crate) struct Executor<S: StateMachine> {
    pub(crate) machine: S,
    /// The time of the replica when the present calls began.
    pub(crate) now: Time,
    /// Index of the last entry applied to the state machine.
    pub(crate) applied: Index,
    /// The versions on which the members have agreed.
    pub(crate) agreed: Versions,
    pub(crate) durable: Store,
    pub(super) unclaimed: Option<Box<Unclaimed<S>>>,
    /// The cluster that the machine's own store has to name, if it has one.
    pub(crate) origins: Option<Box<Origins>>,
    /// The result of [`StateMachine::next_deadline`] in the present state.
    pub(crate) deadline: Option<Span>,
    pub(crate) freezer: Freezer<S>,
    pub(crate) failures: Failures,
    pub(crate) stopwatch: Stopwatch,
    /// Client sessions: replicated state beside the state machine.
    pub(crate) sessions: Sessions,
    /// `None` unless the machine's own store has a record for each session.
    pub(super) records: Option<Box<SessionRecords>>,
    /// Versions in the next entry that this program does not know.
    pub(super) outdated: Option<Versions>,
    pub(crate) elapsed: Elapsed,
    /// The result of `Replica::export`, until it is taken.
    pub(crate) exported: Option<Box<export::Frozen<S>>>,
    /// The keys and values of the events that the replica has not taken yet, by entry.
    pub(crate) emitted: Vec<(Index, Vec<(Bytes, Bytes)>)>,
}

/// A snapshot whose image was read.
pub(crate) struct Loaded<I> {
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) image: ReplicaImage<I>,
}

/// The effects of calls of the state machine that concern the node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// Bytes of the entries that were applied.
    pub(crate) bytes: u64,
    /// Index of the next entry, if this program cannot apply it.
    pub(crate) unknown: Option<Index>,
    /// The agreement in that entry, if it is one.
    pub(super) outdated: Option<Versions>,
    /// The last entry that was applied, until it is settled.
    last: Option<EntryId>,
}

impl<S: StateMachine> Executor<S> {
    pub(crate) fn new(now: Time, machine: S, opened: Opened) -> Self {
        let deadline = named("StateMachine::next_deadline", None, || {
            machine.next_deadline()
        });
        Self {
            machine,
            now,
            applied: Index(0),
            sessions: opened.sessions,
            records: opened.records,
            agreed: opened.agreed,
            outdated: None,
            elapsed: Elapsed::new(now),
            durable: opened.store,
            unclaimed: None,
            origins: opened.origins,
            stopwatch: Stopwatch::default(),
            deadline,
            exported: None,
            freezer: Freezer {
                after: None,
                frozen: None,
            },
            failures: Failures::default(),
            emitted: Vec::new(),
        }
    }

    /// Applies the next entries, and answers the requests that wait for them. Those after
    /// `unanswered_after` may belong to requests that do not wait yet.
    pub(crate) fn apply(
        &mut self,
        entries: &[Entry],
        unanswered_after: Option<Index>,
        waiting: &mut Waiting<S>,
        outputs: &mut Vec<Output<S>>,
    ) -> Progress {
        self.stopwatch.start();
        let mut progress = Progress::default();
        self.change(|this| {
            if unanswered_after.is_some() || this.unclaimed.is_some() {
                this.prepare_unclaimed(entries, unanswered_after);
            }
            this.apply_and_settle(entries, &mut progress, waiting, outputs);
        });
        progress
    }

    pub(crate) const fn has_unclaimed(&self) -> bool {
        self.unclaimed.is_some()
    }

    /// Drops the results that no request can claim any more.
    #[cold]
    pub(crate) fn drop_unclaimed(&mut self) {
        self.change(|this| this.prepare_unclaimed(&[], None));
    }

    /// Keeps the results of the entries after an index, and drops all others.
    fn prepare_unclaimed(&mut self, entries: &[Entry], after: Option<Index>) {
        let last = entries.last().map_or(self.applied, |entry| entry.id.index);
        named("Reply::drop", Some(self.applied), || {
            match after.filter(|after| *after < last) {
                Some(after) => self.unclaimed.get_or_insert_default().advance(after),
                None => self.unclaimed = None,
            }
        });
    }

    fn apply_and_settle(
        &mut self,
        entries: &[Entry],
        progress: &mut Progress,
        waiting: &mut Waiting<S>,
        outputs: &mut Vec<Output<S>>,
    ) {
        let mut rest = entries;
        while !rest.is_empty() && progress.unknown.is_none() {
            let (now, later) = rest.split_at(self.freeze(rest.len()));
            self.apply_all(now, progress, waiting, outputs);
            rest = later;
            // Also before the state is frozen for a comparison: an image may lack what is not settled.
            self.stopwatch.ended(Method::Apply, self.applied);
            if !self.is_sound_after("StateMachine::apply") {
                return;
            }
            if let Some(last) = progress.last.take() {
                self.settle(last);
            }
        }
        self.freeze(0);
        self.look_at_deadline(self.applied);
    }

    /// Applies entries up to one that this program does not know.
    fn apply_all(
        &mut self,
        entries: &[Entry],
        progress: &mut Progress,
        waiting: &mut Waiting<S>,
        outputs: &mut Vec<Output<S>>,
    ) {
        for entries in entries.chunks(PREPARED_MAX) {
            let prepare = || self.machine.prepare(commands_of(entries));
            named("StateMachine::prepare", Some(self.applied.next()), prepare);
            for entry in entries {
                assert!(
                    entry.id.index == self.applied.next(),
                    "entries are applied once and in order"
                );
                let Some(result) = self.execute_entry(entry) else {
                    // The failure of the machine halts the node with its own cause.
                    let is_unknown = self.failures.fatal.is_none();
                    progress.unknown = is_unknown.then_some(entry.id.index);
                    progress.outdated = self.outdated.take();
                    return;
                };
                self.applied = entry.id.index;
                self.collect_events();
                progress.last = Some(entry.id);
                progress.bytes = progress.bytes.saturating_add(entry.memory_bytes());
                self.answer_applied(Some((entry.id, result)), waiting, outputs);
            }
        }
    }

    fn execute_entry(&mut self, entry: &Entry) -> Option<Executed<S::Reply>> {
        match &entry.payload {
            // A machine with its own store may have the entry, and its part of the sessions, since an earlier boot.
            Payload::Command(command) if entry.id.index > self.durable.holds() => {
                self.execute(entry.id, command)
            }
            Payload::Command(command) if !self.check_skipped(entry.id, command) => None,
            Payload::Configuration(configuration) if entry.id.index > self.durable.holds() => {
                members::tell(&mut self.machine, entry.id, configuration);
                Some(Err(RequestError::ReplyLost(entry.id)))
            }
            Payload::Command(_) | Payload::Noop | Payload::Configuration(_) => {
                Some(Err(RequestError::ReplyLost(entry.id)))
            }
        }
    }

    /// Replaces the state by that of a snapshot, or keeps it if it already contains the snapshot's entries.
    pub(crate) fn restore(&mut self, id: EntryId, loaded: Option<Loaded<S::Image>>) {
        self.applied = id.index;
        if let Some(loaded) = loaded {
            self.change(|this| this.replace(loaded));
        }
    }

    fn replace(&mut self, Loaded { snapshot, image }: Loaded<S::Image>) {
        let id = snapshot.id;
        self.stopwatch.start();
        self.stopwatch.count(Method::Restore);
        named("StateMachine::restore", Some(id.index), || {
            self.machine.restore(image.machine);
        });
        self.stopwatch.ended(Method::Restore, id.index);
        // The state from which they came may have been wrong.
        named("Reply::drop", Some(id.index), || self.unclaimed = None);
        if let Some(records) = &mut self.records {
            records.note_replaced(&self.sessions);
        }
        self.sessions = image.replica.sessions;
        self.agreed = image.replica.agreed;
        members::tell(
            &mut self.machine,
            snapshot.configured,
            &snapshot.configuration,
        );
        tell_restored(&mut self.machine, id, image.replica.agreed);
        // Events of a restore belong to no entry.
        take_events(&mut self.machine, Some(id.index));
        self.elapsed.restored(self.now);
        if self.is_sound_after("StateMachine::restore") {
            self.settle(id);
            self.look_at_deadline(self.applied);
        }
    }

    /// Freezes the state for a snapshot. Returns `None` if the state machine panics or has failed.
    pub(crate) fn image(&mut self) -> Option<ReplicaImage<S::Image>> {
        if self.failures.fatal.is_some() {
            return None;
        }
        self.stopwatch.start();
        self.stopwatch.count(Method::Image);
        let image = || {
            let entry = Some(self.applied);
            let ask = || self.machine.image_context();
            let context = named("StateMachine::image_context", entry, ask);
            let image = named("StateMachine::image", entry, || self.machine.image());
            (image, context)
        };
        let image = contain(self.failures.contains, image);
        self.stopwatch.ended(Method::Image, self.applied);
        let image = image.map_err(|failure| self.failures.image = Some(failure));
        let is_sound = self.is_sound_after("StateMachine::image");
        let (machine, context) = image.ok().filter(|_| is_sound)?;
        let replica = Box::new(ReplicaPart {
            agreed: self.agreed,
            sessions: self.sessions.clone(),
            context,
        });
        Some(ReplicaImage { replica, machine })
    }

    /// Answers requests whose entry has been applied.
    ///
    /// `own` is the result of the entry that was just applied; it answers one request only. For entries contained in a
    /// restored snapshot, only the sessions may know the answer.
    #[inline(always)]
    pub(crate) fn answer_applied(
        &mut self,
        mut own: Option<(EntryId, Executed<S::Reply>)>,
        waiting: &mut Waiting<S>,
        outputs: &mut Vec<Output<S>>,
    ) {
        while let Some(committed) = waiting.next_committed(self.applied) {
            let result = match own.take_if(|(at, _)| *at == committed.id) {
                Some((_, result)) => result,
                None => self.late_answer(committed.id, committed.known),
            };
            outputs.push(Output::of(committed.request, result));
        }
        named("Reply::drop", Some(self.applied), || {
            if let (Some(unclaimed), Some((id, result))) = (&mut self.unclaimed, own) {
                unclaimed.offer(id, result);
            }
        });
        if waiting.has_query(self.applied) {
            self.is_sound_after("StateMachine::apply");
            self.stopwatch.ended(Method::Apply, self.applied);
            self.answer_queries(waiting, outputs);
        }
    }

    /// Answers the queries whose index the state machine has reached.
    fn answer_queries(&mut self, waiting: &mut Waiting<S>, outputs: &mut Vec<Output<S>>) {
        while let Some(queries) = waiting.next_queries(self.applied) {
            for (request, query, _) in queries {
                let result = self.answer_request(request, query);
                outputs.push(Output::Reply { request, result });
                waiting.answered.push((request, self.applied));
            }
        }
        self.stopwatch.ended(Method::Query, self.applied);
    }

    /// Answers the query of a request.
    pub(crate) fn answer_request(
        &mut self,
        request: RequestId,
        Cancellable { query, token, .. }: Cancellable<S::Query>,
    ) -> Result<S::Reply, RequestError> {
        let _running = token.as_ref().map(CancelToken::run).transpose()?;
        self.try_answer(query)
            .map_err(|failure| match self.failures.fatal {
                Some(_) => RequestError::Unknown,
                None => self.failures.of(request, failure),
            })
    }

    /// Answers a query, unless it panics or the state machine has failed.
    pub(super) fn try_answer(&mut self, query: S::Query) -> Caught<S::Reply> {
        if let Some(failure) = &self.failures.fatal {
            return Err(failure.clone());
        }
        let reply = contain(self.failures.contains, || {
            let reply = named("StateMachine::query", None, || self.answer(&query));
            named("Query::drop", None, || drop(query));
            reply
        });
        self.is_sound_after("StateMachine::query");
        self.failures.fatal.clone().map_or(reply, Err)
    }

    /// Answers a query from the current state.
    pub(crate) fn answer(&mut self, query: &S::Query) -> S::Reply {
        self.stopwatch.count(Method::Query);
        self.machine.query_at(query, self.clock(self.now))
    }

    /// Measures the answer to a query that follows no other call.
    #[inline]
    pub(crate) fn measure_query<T>(&mut self, answer: impl FnOnce(&mut Self) -> T) -> T {
        self.stopwatch.start();
        let reply = answer(self);
        self.stopwatch.ended(Method::Query, self.applied);
        reply
    }

    /// Returns the replicated clock, as [`Replica::clock`](crate::replica::Replica::clock).
    pub(crate) fn clock(&self, at: Time) -> Span {
        let since = self.elapsed.since(self.now.max(at));
        Span(self.sessions.clock().0.saturating_add(since.0))
    }

    /// Lets a leader check whether `elapsed` has moved the deadline. Later commands of the batch may rightly make it due again.
    pub(crate) fn check_overdue(&mut self, index: Index) {
        if self.elapsed.is_measuring() {
            if self.deadline.is_some() {
                self.look_at_deadline(index);
            }
            self.elapsed
                .note_deadline(index, self.sessions.clock(), self.deadline);
        }
    }

    /// Asks a changed state machine for its next deadline.
    fn look_at_deadline(&mut self, applied: Index) {
        self.stopwatch.count(Method::NextDeadline);
        let ask = || self.machine.next_deadline();
        self.deadline = named("StateMachine::next_deadline", Some(applied), ask);
        self.stopwatch.ended(Method::NextDeadline, applied);
    }

    /// Collects the events of the entry that was just applied.
    #[inline]
    fn collect_events(&mut self) {
        let events = take_events(&mut self.machine, Some(self.applied));
        if let Some(events) = events.filter(|events| !events.is_empty()) {
            self.emitted.push((self.applied, events));
        }
    }
}
