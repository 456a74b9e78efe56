//! The encoding of client sessions in a snapshot, and in a machine's own store.
//!
//! Little-endian integers in a fixed layout: the clock, the marks, the number of sessions, and each
//! session with its id and results.
//!
//! A store can keep each session as a record of its own. The rest is then a summary: `SUMMARY`,
//! the clock, the marks, the number of sessions, and the last entry of any session.
//!
//! Invariant: equal sessions have equal bytes. Decoded sessions satisfy every rule of `Sessions`. A wrong count or
//! length allocates no memory before its bytes are read.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::codec::put_length;
use crate::collections::VecMap;
use crate::primitives::{EntryId, Index, Span, Term};
use crate::state::image::{Image, ImageError, Sink, Source, read_exact};

use super::client::{SESSION_WINDOW, Sequence, SessionId};
use super::table::{Answer, MARKS_MAX, REPLY_BYTES_MAX, Session, Sessions};

const LOST: u8 = 0;
const KEPT: u8 = 1;
/// Begins a summary. Read as the other layout, it has too many marks, so a program that knows no
/// records refuses the store instead of losing its sessions.
const SUMMARY: &[u8] = b"records1\xff\xff\xff\xff";

impl Sessions {
    /// Writes the sessions as if no reply had been kept. Another version of the program may word its replies differently.
    pub(crate) fn write_without_replies(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.write_with(|_| None, sink)
    }

    fn write_with(
        &self,
        reply: fn(&Answer) -> Option<&Bytes>,
        sink: &mut dyn Sink,
    ) -> Result<(), ImageError> {
        let mut out = Vec::new();
        self.put_head(&mut out);
        for (id, session) in &self.sessions {
            put_entry_id(&mut out, id.0);
            put_session(&mut out, session, reply);
            sink.write(&out)?;
            out.clear();
        }
        sink.write(&out)
    }

    fn put_head(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.clock.0);
        put_length(self.marks.len(), out);
        for (index, clock) in &self.marks {
            out.put_u64_le(index.0);
            out.put_u64_le(clock.0);
        }
        put_length(self.sessions.len(), out);
    }

    /// Appends all but the sessions themselves.
    pub(crate) fn put_summary(&self, out: &mut Vec<u8>) {
        out.put_slice(SUMMARY);
        self.put_head(out);
        out.put_u64_le(self.last_change().0);
    }

    /// Returns the key and the record of each session that has changed after an entry.
    pub(crate) fn records_after(&self, index: Index) -> impl Iterator<Item = (u64, Vec<u8>)> {
        self.by_last.range(index.next()..).map(|(_, id)| {
            let mut record = Vec::new();
            put_entry_id(&mut record, id.0);
            put_session(&mut record, &self.sessions[id], |answer| {
                answer.reply.as_ref()
            });
            (id.key(), record)
        })
    }

    /// Returns whether the bytes of a store begin with a summary.
    pub(crate) fn is_summary(bytes: &[u8]) -> bool {
        bytes.starts_with(SUMMARY)
    }

    /// Takes a summary from the bytes, and adds the records that it counts.
    pub(crate) fn from_records(
        bytes: &mut &[u8],
        records: &[(u64, Vec<u8>)],
    ) -> Result<Self, ImageError> {
        take::<{ SUMMARY.len() }>(bytes)?;
        let (mut sessions, count) = read_head(bytes)?;
        let last_change = Index(take::<8>(bytes)?.get_u64_le());
        for (key, record) in records {
            let mut rest = &record[..];
            let id = SessionId(get_entry_id(&mut take::<16>(&mut rest)?));
            sessions.add(id, read_session(&mut rest, id)?)?;
            if id.key() != *key || !rest.is_empty() {
                return malformed("a record is the session with its key");
            }
        }
        let is_complete = sessions.len() == records.len() && records.len() == count as usize;
        if !is_complete || sessions.last_change() != last_change {
            return malformed("the records were stored together with their summary");
        }
        Ok(sessions)
    }

    fn last_change(&self) -> Index {
        self.by_last.keys().next_back().copied().unwrap_or_default()
    }

    /// Adds a session that was decoded.
    fn add(&mut self, id: SessionId, session: Session) -> Result<(), ImageError> {
        if self.by_last.insert(session.last, id).is_some() {
            return malformed("two sessions have the same last entry");
        }
        self.answer_bytes += session.answer_bytes();
        self.sessions.insert(id, Arc::new(session));
        Ok(())
    }
}

/// Reads the clock and the marks. Also returns the number of sessions.
fn read_head(source: &mut dyn Source) -> Result<(Sessions, u32), ImageError> {
    let mut head = take::<12>(source)?;
    let mut sessions = Sessions::starting_at(Span(head.get_u64_le()));
    sessions.marks = read_marks(source, head.get_u32_le(), sessions.clock)?;
    let count = take::<4>(source)?.get_u32_le();
    if count == 0 && !sessions.marks.is_empty() {
        return malformed("there are marks, but no session");
    }
    Ok((sessions, count))
}

impl Image for Sessions {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.write_with(|answer| answer.reply.as_ref(), sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let (mut sessions, count) = read_head(source)?;
        for _ in 0..count {
            let id = SessionId(get_entry_id(&mut take::<16>(source)?));
            let session = read_session(source, id)?;
            let last = sessions.sessions.last_key_value();
            if last.is_some_and(|(last, _)| *last >= id) {
                return malformed("sessions are in the order of their names");
            }
            sessions.add(id, session)?;
        }
        Ok(sessions)
    }
}

fn put_session(out: &mut Vec<u8>, session: &Session, reply: fn(&Answer) -> Option<&Bytes>) {
    out.put_u64_le(session.last.0);
    out.put_u64_le(session.lowest.0);
    out.put_u32_le(session.reply_bytes_max);
    put_length(session.answers.len(), out);
    for (sequence, answer) in &session.answers {
        out.put_u64_le(sequence.0);
        put_entry_id(out, answer.id);
        match reply(answer) {
            None => out.put_u8(LOST),
            Some(reply) => {
                out.put_u8(KEPT);
                put_length(reply.len(), out);
                out.put_slice(reply);
            }
        }
    }
}

/// Appends an id in the layout that snapshots and replicated requests share.
#[inline]
pub(crate) fn put_entry_id(out: &mut Vec<u8>, id: EntryId) {
    out.put_u64_le(id.term.0);
    out.put_u64_le(id.index.0);
}

/// Takes an id from bytes that are long enough.
pub(crate) fn get_entry_id(bytes: &mut impl Buf) -> EntryId {
    let term = Term(bytes.get_u64_le());
    let index = Index(bytes.get_u64_le());
    EntryId { term, index }
}

fn malformed<T>(what: &str) -> Result<T, ImageError> {
    Err(ImageError::Malformed(what.to_string()))
}

/// Reads a fixed number of bytes.
fn take<const BYTES: usize>(source: &mut dyn Source) -> Result<Bytes, ImageError> {
    let mut buffer = [0; BYTES];
    read_exact(source, &mut buffer)?;
    Ok(Bytes::copy_from_slice(&buffer))
}

fn read_marks(
    source: &mut dyn Source,
    count: u32,
    now: Span,
) -> Result<VecDeque<(Index, Span)>, ImageError> {
    if count as usize > MARKS_MAX {
        return malformed("there are too many marks");
    }
    let mut marks = VecDeque::new();
    for _ in 0..count {
        let mut bytes = take::<16>(source)?;
        let index = Index(bytes.get_u64_le());
        let clock = Span(bytes.get_u64_le());
        let (before, since) = marks.back().copied().unwrap_or_default();
        if index <= before || clock < since || clock > now {
            return malformed("marks are in the order in which time passed");
        }
        marks.push_back((index, clock));
    }
    Ok(marks)
}

fn read_session(source: &mut dyn Source, id: SessionId) -> Result<Session, ImageError> {
    let mut bytes = take::<24>(source)?;
    let mut session = Session {
        last: Index(bytes.get_u64_le()),
        lowest: Sequence(bytes.get_u64_le()),
        reply_bytes_max: bytes.get_u32_le(),
        answers: VecMap::new(),
    };
    if session.reply_bytes_max > REPLY_BYTES_MAX {
        return malformed("a session keeps more bytes than any may");
    }
    if session.last < id.0.index {
        return malformed("a session's last entry is not before its first");
    }
    let count = bytes.get_u32_le();
    let mut room = session.reply_bytes_max;
    for _ in 0..count {
        let sequence = Sequence(take::<8>(source)?.get_u64_le());
        let above = sequence.0.checked_sub(session.lowest.0);
        let last = session.answers.iter().next_back();
        if above.is_none_or(|above| above >= SESSION_WINDOW)
            || last.is_some_and(|(last, _)| *last >= sequence)
        {
            return malformed("answers are in order, and within a window");
        }
        let id = get_entry_id(&mut take::<16>(source)?);
        let reply = match take::<1>(source)?.get_u8() {
            LOST => None,
            KEPT => {
                let length = take::<4>(source)?.get_u32_le();
                let Some(left) = room.checked_sub(length) else {
                    return malformed("a session's replies are longer than it may keep");
                };
                room = left;
                let mut reply = vec![0; length as usize];
                read_exact(source, &mut reply)?;
                Some(Bytes::from(reply))
            }
            _ => return malformed("a reply is kept or lost"),
        };
        session.answers.insert(sequence, Answer { id, reply });
    }
    Ok(session)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one session, and the maximum number of marks.
    fn sessions() -> Sessions {
        let mut sessions = Sessions::default();
        sessions.register(EntryId::of(1, 1), 8, u32::MAX);
        for index in (2..=100).map(Index) {
            sessions.elapse(index, Span(1), Span(1_000));
        }
        assert_eq!(sessions.marks.len(), MARKS_MAX);
        sessions
    }

    fn read_again(sessions: &Sessions) -> Result<Sessions, ImageError> {
        let mut bytes = Vec::new();
        sessions.write(&mut bytes).unwrap();
        Image::read(&mut bytes.as_slice())
    }

    #[test]
    fn sessions_at_their_limits_round_trip() {
        let sessions = sessions();
        assert_eq!(read_again(&sessions), Ok(sessions));
    }

    #[test]
    fn sessions_beyond_their_limits_are_refused() {
        let mut marked = sessions();
        marked.marks.push_back((Index(200), marked.clock));
        assert!(read_again(&marked).is_err());
        let mut wordy = sessions();
        for session in wordy.sessions.values_mut() {
            Arc::make_mut(session).reply_bytes_max += 1;
        }
        assert!(read_again(&wordy).is_err());
    }

    #[test]
    fn marks_must_increase_in_index_and_not_decrease_in_time() {
        for (marks, fits) in [
            ([(5, 1), (6, 1)], true),
            ([(5, 1), (6, 10)], true),
            ([(5, 1), (5, 2)], false),
            ([(5, 2), (6, 1)], false),
            ([(5, 1), (6, 11)], false),
        ] {
            let mut sessions = sessions();
            sessions.clock = Span(10);
            sessions.marks = marks
                .map(|(index, clock)| (Index(index), Span(clock)))
                .into();
            assert_eq!(read_again(&sessions).is_ok(), fits, "{marks:?}");
        }
    }
}
