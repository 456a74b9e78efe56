//! Client sessions: the results of each client's latest commands, so that a command that is sent again takes effect
//! once.
//!
//! Read first: dissertation §6.3. Sessions are replicated state: only applied entries change them, using only the
//! contents of those entries, and snapshots include them.
//!
//! Time is replicated, too: a leader appends entries that contain the time that has passed. A session without a
//! command for longer than a timeout ends. Each such entry leaves a mark, and a session's inactivity is measured from
//! the first mark after its last command, so that time before that command never counts.
//!
//! Invariant: sessions are ordered by their last entry, which no two sessions share. A session keeps fewer replies
//! than the window allows, none of them below the lowest sequence that its client waits for.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::collections::VecMap;
use crate::primitives::{EntryId, Index, Span};

use super::client::{SESSION_WINDOW, Sequence, Serial, SessionId};

/// Limit for the number of marks. If there are more, inactivity is measured from a later mark. A leader makes about
/// eight per timeout, so this happens only if leaders have very different timeouts.
pub(super) const MARKS_MAX: usize = 64;

/// Limit for the bytes of replies that a session keeps, even if it was registered with more.
pub(super) const REPLY_BYTES_MAX: u32 = 1 << 20;

/// The memory of a session: its places in both maps, and room for its first answers.
const SESSION_BYTES: u64 = 896;
/// The memory of an answer besides its reply.
const ANSWER_BYTES: u64 = 128;

/// The client sessions of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// The replicated clock: the time that has passed according to the leaders.
    pub(crate) clock: Span,
    /// Entries with time that has passed, each with the clock after it.
    pub(super) marks: VecDeque<(Index, Span)>,
    /// Sessions by id; each is shared with images until it changes.
    pub(crate) sessions: BTreeMap<SessionId, Arc<Session>>,
    /// Sessions by last entry: the longest inactive one is the first.
    pub(super) by_last: BTreeMap<Index, SessionId>,
    /// The memory of all answers.
    pub(super) answer_bytes: u64,
}

/// The session of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    /// The client's latest entry.
    pub(crate) last: Index,
    /// The client needs no replies to lower sequences.
    pub(crate) lowest: Sequence,
    /// Limit for the bytes of replies that are kept.
    pub(crate) reply_bytes_max: u32,
    pub(super) answers: VecMap<Sequence, Answer>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The entry as which the command took effect.
    pub(crate) id: EntryId,
    /// The reply; `None` if it was too large to be kept.
    pub(crate) reply: Option<Bytes>,
}

/// How to handle a command in a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Execute it, because it is new.
    First,
    /// Return the result of the earlier attempt.
    Again(Answer),
}

/// Reason why a command in a session is neither executed nor answered with an earlier result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SerialRefusal {
    /// The session has ended, or never existed.
    SessionExpired,
    /// The client has declared that it needs no results below `lowest`.
    SequencePassed { lowest: Sequence },
}

/// Returns the bytes with which to register a session, so that it keeps a reply of this size for
/// each command in flight. The entry has only this sum, which all releases apply alike.
pub(crate) fn room_for_window(reply_bytes: u32) -> u32 {
    let bytes = u64::from(reply_bytes) * SESSION_WINDOW;
    u32::try_from(bytes).unwrap_or(REPLY_BYTES_MAX)
}

impl Answer {
    fn reply_bytes(&self) -> u64 {
        self.reply.as_ref().map_or(0, Bytes::len) as u64
    }

    fn memory_bytes(&self) -> u64 {
        // An encoder leaves a buffer that is up to twice as long as its contents.
        ANSWER_BYTES + 2 * self.reply_bytes()
    }
}

impl Session {
    pub(super) fn answer_bytes(&self) -> u64 {
        self.answers.values().map(Answer::memory_bytes).sum()
    }

    /// Returns the bytes of replies to which each command in flight is entitled.
    fn share(&self) -> u64 {
        u64::from(self.reply_bytes_max) / SESSION_WINDOW
    }

    /// Returns the bytes that are left for further replies.
    fn room(&self) -> u64 {
        let kept = self.answers.values().map(Answer::reply_bytes).sum();
        u64::from(self.reply_bytes_max).saturating_sub(kept)
    }

    /// Makes room for one share. If less is left, the largest reply exceeds its own share.
    fn drop_largest_reply(&mut self) {
        let answers = self.answers.values_mut();
        if let Some(largest) = answers.max_by_key(|answer| answer.reply_bytes()) {
            largest.reply = None;
        }
    }
}

impl Sessions {
    /// Returns an estimate of the memory that the sessions and their replies take, which is rather too high than too low.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.sessions.len() as u64 * SESSION_BYTES + self.answer_bytes
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns whether a session exists and has not ended.
    #[must_use]
    pub fn contains(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Returns the encoded reply to a command that was executed in a session, if it is kept.
    #[must_use]
    pub fn reply(&self, serial: Serial) -> Option<&Bytes> {
        self.answer(serial)?.reply.as_ref()
    }

    /// Returns an empty list of sessions whose clock shows this time.
    pub(crate) fn starting_at(clock: Span) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// Returns the replicated clock: the time that has passed according to the leaders.
    #[must_use]
    pub const fn clock(&self) -> Span {
        self.clock
    }

    /// Begins a session, whose id has the index of its entry. If there are too many, the longest inactive ones end,
    /// and are returned.
    pub(crate) fn register(
        &mut self,
        id: EntryId,
        sessions_max: u32,
        reply_bytes_max: u32,
    ) -> Vec<SessionId> {
        let last = self.by_last.keys().next_back();
        assert!(last < Some(&id.index), "entries are applied in order");
        let mut ended = Vec::new();
        while self.sessions.len() >= sessions_max.max(1) as usize {
            ended.extend(self.end_first());
        }
        let session = Session {
            last: id.index,
            lowest: Sequence(0),
            reply_bytes_max: reply_bytes_max.min(REPLY_BYTES_MAX),
            answers: VecMap::new(),
        };
        self.by_last.insert(id.index, SessionId(id));
        self.sessions.insert(SessionId(id), Arc::new(session));
        ended
    }

    /// Ends a session, unless it has ended already.
    pub(crate) fn end(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            self.by_last.remove(&session.last);
            self.answer_bytes -= session.answer_bytes();
            self.drop_marks();
        }
    }

    /// Decides how to handle a client's command, which is the entry at `index`.
    pub(crate) fn turn(&mut self, index: Index, serial: Serial) -> Result<Turn, SerialRefusal> {
        let Some(session) = self.sessions.get_mut(&serial.session) else {
            return Err(SerialRefusal::SessionExpired);
        };
        let session = Arc::make_mut(session);
        self.by_last.remove(&session.last);
        self.by_last.insert(index, serial.session);
        session.last = index;
        if serial.lowest > session.lowest {
            session.lowest = serial.lowest;
            session.answers.retain(|sequence, answer| {
                let is_needed = *sequence >= serial.lowest;
                if !is_needed {
                    self.answer_bytes -= answer.memory_bytes();
                }
                is_needed
            });
        }
        let lowest = session.lowest;
        if serial.sequence < lowest {
            return Err(SerialRefusal::SequencePassed { lowest });
        }
        match session.answers.get(&serial.sequence) {
            Some(answer) => Ok(Turn::Again(answer.clone())),
            None => Ok(Turn::First),
        }
    }

    /// Stores the result of a command that was just executed. A reply within its share of the room
    /// is always kept, if necessary in place of a larger one.
    ///
    /// That needs no agreement with releases that keep the larger one: kept replies decide only
    /// what a retry gets, never whether it is executed.
    pub(crate) fn keep(&mut self, serial: Serial, id: EntryId, reply: Option<Bytes>) {
        let Some(session) = self.sessions.get_mut(&serial.session) else {
            return;
        };
        let session = Arc::make_mut(session);
        let bytes = reply.as_ref().map_or(0, Bytes::len) as u64;
        let mut room = session.room();
        if room < bytes && bytes <= session.share() {
            self.answer_bytes -= session.answer_bytes();
            session.drop_largest_reply();
            self.answer_bytes += session.answer_bytes();
            room = session.room();
        }
        let reply = reply.filter(|_| bytes <= room);
        let answer = Answer { id, reply };
        self.answer_bytes += answer.memory_bytes();
        session.answers.insert(serial.sequence, answer);
        assert!(
            session.answers.len() as u64 <= SESSION_WINDOW,
            "a session keeps a window of answers"
        );
    }

    /// Returns the result of an earlier command, if it is still stored.
    pub(crate) fn answer(&self, serial: Serial) -> Option<&Answer> {
        let session = self.sessions.get(&serial.session)?;
        session.answers.get(&serial.sequence)
    }

    /// Advances the clock without ending sessions.
    pub(crate) fn pass(&mut self, span: Span) {
        self.clock = Span(self.clock.0.saturating_add(span.0));
    }

    /// Advances the clock by the entry at `index`, and ends the sessions that were inactive for too long. Returns those.
    pub(crate) fn elapse(
        &mut self,
        index: Index,
        span: Span,
        session_timeout: Span,
    ) -> Vec<SessionId> {
        self.pass(span);
        let mut silent_before = Index(0);
        while let Some((mark, clock)) = self.marks.front().copied()
            && self.clock.0 - clock.0 >= session_timeout.0
        {
            self.marks.pop_front();
            silent_before = mark;
        }
        let mut ended = Vec::new();
        while let Some((last, _)) = self.by_last.first_key_value()
            && *last < silent_before
        {
            ended.extend(self.end_first());
        }
        self.marks.push_back((index, self.clock));
        self.drop_marks();
        ended
    }

    /// Removes marks that no session needs, and those above the limit.
    fn drop_marks(&mut self) {
        let Some((&oldest, _)) = self.by_last.first_key_value() else {
            self.marks.clear();
            return;
        };
        while let Some((mark, _)) = self.marks.front()
            && *mark < oldest
        {
            self.marks.pop_front();
        }
        if self.marks.len() > MARKS_MAX {
            self.marks.remove(MARKS_MAX - 1);
        }
    }

    fn end_first(&mut self) -> Option<SessionId> {
        let (_, id) = self.by_last.pop_first()?;
        self.answer_bytes -= self.sessions.remove(&id)?.answer_bytes();
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::image::Image;

    /// Returns one session, begun by entry 1.
    fn sessions() -> (Sessions, SessionId) {
        let mut sessions = Sessions::default();
        let id = EntryId::of(1, 1);
        sessions.register(id, 8, 100);
        (sessions, SessionId(id))
    }

    fn marks(sessions: &Sessions) -> Vec<u64> {
        sessions.marks.iter().map(|(index, _)| index.0).collect()
    }

    #[test]
    fn marks_older_than_every_last_command_are_dropped() {
        let (mut sessions, session) = sessions();
        sessions.elapse(Index(2), Span(1), Span(100));
        sessions.elapse(Index(3), Span(1), Span(100));
        assert_eq!(marks(&sessions), [2, 3]);
        let sequence = Sequence(1);
        let lowest = Sequence(1);
        let serial = Serial {
            session,
            sequence,
            lowest,
        };
        sessions.turn(Index(4), serial).unwrap();
        sessions.elapse(Index(5), Span(1), Span(100));
        assert_eq!(marks(&sessions), [5]);
    }

    /// The oldest marks end inactive sessions in time, and the latest one is for sessions in use.
    #[test]
    fn excess_marks_are_dropped_except_the_oldest_and_the_latest() {
        let (mut sessions, _) = sessions();
        for index in 2..=100 {
            sessions.elapse(Index(index), Span(1), Span(1_000));
        }
        let mut expected: Vec<u64> = (2..=MARKS_MAX as u64).collect();
        expected.push(100);
        assert_eq!(marks(&sessions), expected);
    }

    properties! {
        /// Regression: one large reply took the room of all later ones, whose retries then failed.
        fn a_reply_within_its_share_is_kept_beside_any_others(sizes: Vec<(bool, u8)>) -> bool {
            const SHARE: u8 = 10;
            let mut sessions = Sessions::default();
            let session = SessionId(EntryId::of(1, 1));
            sessions.register(session.0, 1, room_for_window(SHARE.into()));
            let mut small = Vec::new();
            (2..).zip(sizes).all(|(index, (is_large, size))| {
                let lowest = Sequence(u64::saturating_sub(index + 1, SESSION_WINDOW));
                let serial = Serial { session, sequence: Sequence(index), lowest };
                let size = if is_large { size } else { SHARE };
                assert_eq!(sessions.turn(Index(index), serial), Ok(Turn::First));
                sessions.keep(serial, EntryId::of(1, index), Some(alloc::vec![0; size.into()].into()));
                if size <= SHARE {
                    small.push(serial);
                }
                small.retain(|serial| serial.sequence >= lowest);
                let mut image = Vec::new();
                sessions.write(&mut image).unwrap();
                assert_eq!(Sessions::read(&mut &image[..]).unwrap(), sessions);
                small.iter().all(|serial| sessions.reply(*serial).is_some())
            })
        }

        fn the_memory_of_sessions_equals_that_of_their_restored_image(steps: Vec<(u8, u8)>) -> bool {
            let mut sessions = Sessions::default();
            for (index, (kind, size)) in (1..).zip(steps) {
                let id = EntryId::of(1, index);
                let chosen = sessions.sessions.keys().nth(usize::from(size % 2)).copied();
                match chosen {
                    Some(session) if kind % 8 == 0 => sessions.end(session),
                    Some(session) if kind % 8 > 1 => {
                        let lowest = Sequence(index.saturating_sub(u64::from(kind) % SESSION_WINDOW));
                        let serial = Serial { session, sequence: Sequence(index), lowest };
                        if sessions.turn(id.index, serial) == Ok(Turn::First) {
                            sessions.keep(serial, id, Some(alloc::vec![0; size.into()].into()));
                        }
                    }
                    Some(_) | None => drop(sessions.register(id, 3, 500)),
                }
            }
            let mut image = Vec::new();
            sessions.write(&mut image).unwrap();
            Sessions::read(&mut &image[..]).unwrap().memory_bytes() == sessions.memory_bytes()
        }
    }
}
