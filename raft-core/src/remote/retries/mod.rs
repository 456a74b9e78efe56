//! The calls of the clients in a replica's own process, which are repeated until they have an
//! outcome or their deadline has passed. All their commands share a pool of sessions.
//!
//! The driver keeps each request in the call's data, makes the attempts, and reports their results.
//! [`Attempts`] has the rules for one call.
//!
//! Invariant: a command keeps its serial number for as long as an attempt may have taken effect.

mod slots;
#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use self::slots::{SLOTS, Slots};
use super::retry::{Attempts, Failure, Next};
use super::timers::Timers;
use crate::replica::{ClientSession, Serial, SessionId};
use crate::{Span, Time};

/// The most calls without an outcome.
const CALLS_MAX: usize = SLOTS;
/// The most sessions, which allow 1,024 commands in flight.
const SESSIONS_MAX: usize = 64;

/// Identifies a call among those of one [`Retries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallId(u64);

/// Work for the driver of [`Retries`].
#[derive(Debug)]
pub enum RetryStep<T> {
    /// Make an attempt, with this serial number if the call is a command. Report its result with
    /// [`Retries::succeeded`] or [`Retries::failed`].
    Attempt(CallId, Option<Serial>),
    /// Open a session. Report the result with [`Retries::opened`] or [`Retries::not_opened`].
    OpenSession,
    /// End an idle session. If that fails, the session expires.
    EndSession(SessionId),
    /// The call has failed. Unless it is in doubt, the error of its last attempt is true of it.
    GiveUp {
        /// The data of the call.
        data: T,
        /// Whether an attempt may have taken effect, or may still do so.
        is_in_doubt: bool,
    },
}

/// Calls that are repeated, each with data of the driver.
#[derive(Debug)]
pub struct Retries<T> {
    calls: Slots<Call<T>>,
    /// One for each call: the end of its pause, or else its deadline.
    timers: Timers<u64>,
    /// Calls whose next step is due. Here and in `unplaced`, a call may have ended meanwhile.
    ready: VecDeque<u64>,
    /// Commands that wait for a place in a session, the oldest first.
    unplaced: VecDeque<u64>,
    /// In the order of their ids.
    sessions: Vec<Pooled>,
    /// The sessions before this position have no room.
    first_with_room: usize,
    is_opening: bool,
    /// Whether the first of `unplaced` may get a place, or a session may have to be opened for it.
    may_place: bool,
    /// The time without a command after which a session is ended.
    idle_after: Span,
    /// When to look for idle sessions.
    sweep_at: Time,
    /// Whether all sessions are ended after the last call.
    is_closing: bool,
}

#[derive(Debug)]
struct Call<T> {
    data: T,
    attempts: Attempts,
    is_command: bool,
    serial: Option<Serial>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    SentAt(Time),
    PausedUntil(Time),
    Failed { is_in_doubt: bool },
}

#[derive(Debug)]
struct Pooled {
    session: ClientSession,
    /// The time from which it is ended, unless it has commands.
    idle_at: Time,
}

impl<T> Call<T> {
    /// Returns the time of its timer.
    fn due(&self) -> Time {
        match self.stage {
            Stage::PausedUntil(end) => end.min(self.attempts.until()),
            Stage::Queued | Stage::SentAt(_) | Stage::Failed { .. } => self.attempts.until(),
        }
    }

    const fn is_in_doubt(&self) -> bool {
        match self.stage {
            Stage::SentAt(_) => self.is_command,
            Stage::Failed { is_in_doubt } => is_in_doubt,
            Stage::Queued | Stage::PausedUntil(_) => self.attempts.is_in_doubt(),
        }
    }

    /// Returns whether the deadline would probably interrupt the next attempt at a command that has
    /// had no effect. A node holds a command for a while before it refuses it, and that refusal
    /// tells the caller more than an unknown outcome.
    fn would_end_in_doubt(&self, now: Time, pause: Span) -> bool {
        let Stage::SentAt(sent) = self.stage else {
            return false;
        };
        let longest_attempt = (now - sent).times(2);
        self.is_command
            && !self.attempts.is_in_doubt()
            && now + pause + longest_attempt >= self.attempts.until()
    }
}

impl<T> Retries<T> {
    /// Creates an empty table. It ends each session that had no command for `idle_after`.
    #[must_use]
    pub fn new(idle_after: Span) -> Self {
        Self {
            calls: Slots::new(),
            timers: Timers::default(),
            ready: VecDeque::new(),
            unplaced: VecDeque::new(),
            sessions: Vec::new(),
            first_with_room: 0,
            is_opening: false,
            may_place: false,
            idle_after,
            sweep_at: Time::NEVER,
            is_closing: false,
        }
    }

    /// Begins a call. A command needs a session; any other request must be harmless to repeat.
    ///
    /// # Errors
    ///
    /// Returns the data if too many calls have no outcome.
    pub fn begin(&mut self, data: T, is_command: bool, deadline: Time) -> Result<(), T> {
        if self.calls.len() >= CALLS_MAX {
            return Err(data);
        }
        let attempts = if is_command {
            Attempts::at_command(1, deadline)
        } else {
            Attempts::at_query(1, deadline)
        };
        let call = Call {
            data,
            attempts,
            is_command,
            serial: None,
            stage: Stage::Queued,
        };
        let id = self.calls.insert(call);
        self.timers.insert(deadline, id);
        self.queue(id, is_command);
        Ok(())
    }

    /// Returns the data of a call, unless it has ended.
    pub fn data_mut(&mut self, CallId(id): CallId) -> Option<&mut T> {
        Some(&mut self.calls.get_mut(id)?.data)
    }

    /// Ends a call whose attempt has succeeded. Returns its data, unless it has ended before.
    pub fn succeeded(&mut self, CallId(id): CallId) -> Option<T> {
        Some(self.end(id)?.data)
    }

    /// Notes that an attempt has failed. `random` varies the pause before the next one.
    pub fn failed(&mut self, now: Time, CallId(id): CallId, failure: Failure, random: u64) {
        let Some(call) = self.calls.get_mut(id) else {
            return;
        };
        self.timers.remove(call.due(), id);
        call.stage = match call.attempts.failed(failure, now, random) {
            Next::Again(pause)
                if failure == Failure::NotDone && call.would_end_in_doubt(now, pause) =>
            {
                Stage::Failed { is_in_doubt: false }
            }
            Next::Again(pause) => Stage::PausedUntil(now + pause),
            Next::Unknown => Stage::Failed { is_in_doubt: true },
            Next::Fail | Next::NotDone => Stage::Failed { is_in_doubt: false },
        };
        self.timers.insert(call.due(), id);
        if let Stage::Failed { .. } = call.stage {
            self.ready.push_back(id);
        }
        // A command in doubt has just failed, so only others go on in another session.
        if let Some(serial) = call.serial.take_if(|_| failure == Failure::SessionEnded) {
            self.forget_session(serial.session);
        }
    }

    /// Adds the session that [`RetryStep::OpenSession`] has asked for.
    pub fn opened(&mut self, now: Time, id: SessionId) {
        let idle_at = now + self.idle_after;
        let session = ClientSession::new(id);
        let position = self
            .sessions
            .partition_point(|pooled| pooled.session.id() < id);
        self.sessions.insert(position, Pooled { session, idle_at });
        self.first_with_room = 0;
        self.sweep_at = self.sweep_at.min(idle_at);
        self.is_opening = false;
        self.may_place = !self.unplaced.is_empty();
    }

    /// Notes that no session was opened. That counts as a failed attempt at each command without
    /// a place, whose data is passed to `note`.
    pub fn not_opened(
        &mut self,
        now: Time,
        failure: Failure,
        random: u64,
        mut note: impl FnMut(&mut T),
    ) {
        self.is_opening = false;
        // Only the opening can be in doubt, and a session without commands does no harm.
        let failure = match failure {
            Failure::NotDone | Failure::Unknown | Failure::ReplyLost | Failure::SessionEnded => {
                Failure::NotDone
            }
            Failure::NotHere | Failure::Stopped | Failure::Refused => Failure::Refused,
        };
        while let Some(id) = self.unplaced.pop_front() {
            if let Some(data) = self.data_mut(CallId(id)) {
                note(data);
                self.failed(now, CallId(id), failure, random);
            }
        }
    }

    /// Lets all calls end by `deadline`, and then ends the sessions, before the driver stops.
    pub fn close(&mut self, deadline: Time) {
        self.is_closing = true;
        for (id, call) in self.calls.iter_mut() {
            self.timers.remove(call.due(), *id);
            call.attempts.end_by(deadline);
            self.timers.insert(call.due(), *id);
        }
    }

    /// Returns the next work that is due. Call it until it returns `None`.
    pub fn next_step(&mut self, now: Time) -> Option<RetryStep<T>> {
        while let Some(id) = self.timers.first_due(now) {
            let call = self.calls.get_mut(id).expect("a timer has its call");
            if call.attempts.until() <= now {
                return self.give_up(id);
            }
            self.timers.remove(call.due(), id);
            call.stage = Stage::Queued;
            self.timers.insert(call.due(), id);
            let needs_place = call.is_command && call.serial.is_none();
            self.queue(id, needs_place);
        }
        if let Some(idle) = self.take_idle_session(now) {
            return Some(RetryStep::EndSession(idle));
        }
        while let Some(id) = self.ready.pop_front() {
            let Some(call) = self.calls.get_mut(id) else {
                continue;
            };
            if let Stage::Failed { .. } = call.stage {
                return self.give_up(id);
            }
            call.stage = Stage::SentAt(now);
            let serial = call.serial.map(|serial| self.refreshed(serial));
            return Some(RetryStep::Attempt(CallId(id), serial));
        }
        let step = self.place_first(now);
        self.may_place = step.is_some();
        step
    }

    /// Returns when [`Retries::next_step`] has work.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let ends_session = self.is_closed() && !self.sessions.is_empty();
        if self.may_place || !self.ready.is_empty() || ends_session {
            return Some(Time(0));
        }
        let sweep = (!self.sessions.is_empty()).then_some(self.sweep_at);
        self.timers.next_deadline().into_iter().chain(sweep).min()
    }

    /// Returns whether any call has no outcome yet.
    #[must_use]
    pub const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Returns whether there is neither a call nor a session, so that the table can be dropped.
    #[must_use]
    pub const fn is_unused(&self) -> bool {
        self.calls.is_empty() && self.sessions.is_empty() && !self.is_opening
    }

    const fn is_closed(&self) -> bool {
        self.is_closing && self.calls.is_empty()
    }

    fn queue(&mut self, id: u64, needs_place: bool) {
        if needs_place {
            self.unplaced.push_back(id);
            self.may_place = true;
        } else {
            self.ready.push_back(id);
        }
    }

    /// Gives the oldest command without a place one in the first session with room. So a light
    /// load uses one session, and the others become idle.
    fn place_first(&mut self, now: Time) -> Option<RetryStep<T>> {
        let id = *self.unplaced.front()?;
        let Some(call) = self.calls.get_mut(id) else {
            while self
                .unplaced
                .pop_front_if(|id| self.calls.get_mut(*id).is_none())
                .is_some()
            {}
            return self.place_first(now);
        };
        while let Some(pooled) = self.sessions.get_mut(self.first_with_room) {
            if let Some(serial) = pooled.session.begin() {
                pooled.idle_at = now + self.idle_after;
                self.unplaced.pop_front();
                call.serial = Some(serial);
                call.stage = Stage::SentAt(now);
                return Some(RetryStep::Attempt(CallId(id), Some(serial)));
            }
            self.first_with_room += 1;
        }
        if self.is_opening || self.sessions.len() >= SESSIONS_MAX {
            return None;
        }
        self.is_opening = true;
        Some(RetryStep::OpenSession)
    }

    fn give_up(&mut self, id: u64) -> Option<RetryStep<T>> {
        let call = self.end(id)?;
        Some(RetryStep::GiveUp {
            is_in_doubt: call.is_in_doubt(),
            data: call.data,
        })
    }

    /// Removes a call, and frees its place.
    fn end(&mut self, id: u64) -> Option<Call<T>> {
        let call = self.calls.remove(id)?;
        self.timers.remove(call.due(), id);
        if let Some(serial) = call.serial
            && let Some(position) = self.position_of(serial.session)
        {
            self.sessions[position].session.answered(serial.sequence);
            self.first_with_room = self.first_with_room.min(position);
            self.may_place = !self.unplaced.is_empty();
        }
        Some(call)
    }

    /// Returns the serial number for another attempt, which tells the replies that have arrived since.
    fn refreshed(&self, serial: Serial) -> Serial {
        let position = self.position_of(serial.session);
        let again = position.and_then(|at| self.sessions[at].session.again(serial.sequence));
        // The pool may have forgotten the session. The first serial number stays valid.
        again.unwrap_or(serial)
    }

    fn position_of(&self, id: SessionId) -> Option<usize> {
        let found = self
            .sessions
            .binary_search_by_key(&id, |pooled| pooled.session.id());
        found.ok()
    }

    /// Removes a session that has ended. Those without commands probably have, too, and each would
    /// cost a command another attempt and a pause. So they count as idle.
    fn forget_session(&mut self, id: SessionId) {
        let Some(position) = self.position_of(id) else {
            return;
        };
        self.remove_session(position);
        for pooled in &mut self.sessions {
            pooled.idle_at = Time(0);
        }
        self.sweep_at = Time(0);
        self.may_place = !self.unplaced.is_empty();
    }

    fn remove_session(&mut self, position: usize) -> SessionId {
        self.first_with_room = 0;
        self.sessions.remove(position).session.id()
    }

    fn take_idle_session(&mut self, now: Time) -> Option<SessionId> {
        if self.is_closed() {
            return Some(self.sessions.pop()?.session.id());
        }
        if now < self.sweep_at {
            return None;
        }
        let is_idle = |pooled: &Pooled| pooled.idle_at <= now && pooled.session.is_idle();
        if let Some(position) = self.sessions.iter().position(is_idle) {
            return Some(self.remove_session(position));
        }
        self.sweep_at = Time::NEVER;
        for pooled in &mut self.sessions {
            if pooled.idle_at <= now {
                pooled.idle_at = now + self.idle_after;
            }
            self.sweep_at = self.sweep_at.min(pooled.idle_at);
        }
        None
    }
}
