//! The replies of one connection that are not encoded yet, in the order of their commands.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::Time;

use super::logged_reads::{self, Effect, Read};
use super::output::shared_bytes;
use super::slowlog::Notes;
use crate::port::notes::{self, Event, Subject};
use crate::resp::Reply;

/// The position of a reply on its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot(u64);

/// One entry for each command.
#[derive(Debug, Default)]
pub(super) struct Replies {
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    first: u64,
    /// All entries before this number have their replies.
    finished: u64,
    /// The memory of the finished replies.
    bytes: usize,
    /// The part of it that is sent without a copy.
    pub(super) shared_bytes: usize,
    /// The number of reads that failed and are to be repeated.
    failed: usize,
    /// The words of the commands in `entries`, and of the next one.
    notes: Notes,
    next: Arrival,
    /// The events for the history, until the port collects them.
    pub(super) events: Vec<Event>,
}

/// The arrival of a command.
#[derive(Clone, Copy, Debug, Default)]
struct Arrival {
    /// None if its duration does not matter.
    at: Option<Time>,
    /// The number of bytes in the notes.
    noted: usize,
    subject: Subject,
}

#[derive(Debug, Default)]
struct Entry {
    reply: Option<Reply>,
    /// Whether the command may have changed the store.
    wrote: bool,
    /// Whether it is a repeatable read that has succeeded.
    has_read: bool,
    /// Whether it is a write that runs as the only step of a transaction.
    is_wrapped: bool,
    read: Option<Box<RepeatableRead>>,
    arrival: Arrival,
}

/// A read that may have to be repeated.
#[derive(Debug)]
struct RepeatableRead {
    read: Read,
    /// Whether it travels through the log. Otherwise it may end before an earlier read.
    is_logged: bool,
    /// The error, if it failed.
    error: Option<Reply>,
}

/// The failure of a read that has ended before an earlier one.
const EARLY: &str = "BUSY the command overtook an earlier one";
/// The number of entries for which memory is kept.
const KEPT_ENTRIES: usize = 64;

impl Replies {
    /// Returns the memory of the finished replies, and of what is stored about every command.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.notes.bytes() + self.entries.len() * size_of::<Entry>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether there are reads to repeat.
    pub(super) const fn has_failed(&self) -> bool {
        self.failed > 0
    }

    /// Notes the arrival of the next command.
    pub(crate) fn begin(&mut self, words: &[Bytes], now: Time) {
        let noted = self.notes.push(words);
        self.next = Arrival {
            at: Some(now),
            noted,
            subject: Subject::Other,
        };
    }

    /// Notes that the duration of the next command does not matter.
    pub(crate) const fn exempt_from_slowlog(&mut self) {
        self.next.at = None;
    }

    /// Notes the kind of the next command.
    pub(super) const fn set_subject(&mut self, subject: Subject) {
        self.next.subject = subject;
    }

    /// Adds a finished reply.
    pub(crate) fn push(&mut self, reply: Reply) {
        self.bytes += reply.bytes();
        self.shared_bytes += shared_bytes(&reply);
        self.entries.push_back(Entry {
            reply: Some(reply),
            arrival: core::mem::take(&mut self.next),
            ..Entry::default()
        });
    }

    /// Forgets the next command, whose reply needs no entry.
    pub(super) fn skip(&mut self) {
        debug_assert!(self.is_empty(), "no reply overtakes an earlier one");
        self.notes.forget(core::mem::take(&mut self.next).noted);
    }

    pub(super) fn set_failed(&mut self, slot: Slot) {
        if let Some(entry) = self.entry(slot) {
            entry.arrival.subject = Subject::Other;
        }
    }

    /// Whether a reply has left for the output.
    pub(super) const fn is_encoded(&self, slot: Slot) -> bool {
        slot.0 < self.first
    }

    /// Whether a command without a reply is one that may write.
    pub(super) fn may_write(&mut self, slot: Slot) -> bool {
        self.entry(slot).is_some_and(|entry| entry.wrote)
    }

    /// Adds an entry for a reply that will follow.
    pub(crate) fn reserve(&mut self, writes: bool) -> Slot {
        self.entries.push_back(Entry {
            wrote: writes,
            arrival: core::mem::take(&mut self.next),
            ..Entry::default()
        });
        Slot(self.first + self.entries.len() as u64 - 1)
    }

    /// Notes that a request is a read that travels through the log.
    pub(crate) fn log(&mut self, slot: Slot, read: Read) {
        if let Some(entry) = self.entry(slot) {
            entry.wrote = false;
            entry.read = Some(Box::new(RepeatableRead {
                read,
                is_logged: true,
                error: None,
            }));
        }
    }

    /// Notes that a request is a read that has to be repeated if it ends before an earlier one.
    pub(super) fn keep_behind(&mut self, slot: Slot, read: Read) {
        if let Some(entry) = self.entry(slot) {
            entry.read = Some(Box::new(RepeatableRead {
                read,
                is_logged: false,
                error: None,
            }));
        }
    }

    /// Whether all commands before one have their replies.
    fn is_next(&mut self, slot: Slot) -> bool {
        self.finished = self.finished.max(self.first);
        while let Some(entry) = self.entry(Slot(self.finished))
            && entry.reply.is_some()
        {
            self.finished += 1;
        }
        self.finished == slot.0
    }

    /// Notes that a request is a write that runs as the only step of a transaction.
    pub(super) fn wrap_write(&mut self, slot: Slot) {
        if let Some(entry) = self.entry(slot) {
            entry.is_wrapped = true;
        }
    }

    /// Returns the entries without a reply.
    pub(super) fn awaited(&self) -> Vec<Slot> {
        let entries = self.entries.iter().zip(self.first..);
        let awaited = entries.filter(|(entry, _)| entry.reply.is_none());
        awaited.map(|(_, slot)| Slot(slot)).collect()
    }

    fn entry(&mut self, slot: Slot) -> Option<&mut Entry> {
        let index = slot.0.checked_sub(self.first)?;
        self.entries.get_mut(usize::try_from(index).ok()?)
    }

    /// Stores a reply, unless its entry was discarded. Returns when the command arrived, if it is complete.
    pub(super) fn fill(&mut self, slot: Slot, mut reply: Reply, effect: Effect) -> Option<Time> {
        let is_early = self.entry(slot)?.read.is_some() && !self.is_next(slot);
        let entry = self.entry(slot)?;
        entry.wrote &= effect != Effect::None;
        if let Some(repeatable) = &mut entry.read {
            let result = if repeatable.is_logged {
                repeatable.read.unpack(reply, effect)
            } else if is_early && effect == Effect::Done {
                // The earlier read will see a newer state.
                Err(Reply::Error(EARLY.to_string()))
            } else {
                Ok(reply)
            };
            match result {
                Ok(unpacked) => {
                    reply = unpacked;
                    entry.has_read = effect == Effect::Done;
                }
                Err(error) => {
                    repeatable.error = Some(error);
                    self.failed += 1;
                    return None;
                }
            }
        } else if entry.is_wrapped {
            reply = logged_reads::only_reply(reply);
        }
        let bytes = reply.bytes();
        let shared = shared_bytes(&reply);
        let arrived = entry.arrival.at;
        entry.reply = Some(reply);
        self.bytes += bytes;
        self.shared_bytes += shared;
        arrived
    }

    /// Returns the shortened words of a command.
    pub(crate) fn words(&self, slot: Slot) -> Vec<Bytes> {
        let before = usize::try_from(slot.0 - self.first).unwrap_or(usize::MAX);
        let noted = |entry: &Entry| entry.arrival.noted;
        let start = self.entries.iter().take(before).map(noted).sum();
        self.notes
            .words(start, self.entries.get(before).map_or(0, noted))
    }

    /// Returns the next failed reads that can be repeated without the log, because no later command has changed or read the
    /// store. They are of one kind, so that they keep their order. The rest waits for the next call.
    ///
    /// Call this when all requests have ended.
    pub(crate) fn repeat(&mut self) -> Vec<(Slot, Read)> {
        self.give_up_overtaken_reads();
        let mut repeated: Vec<(Slot, Read)> = Vec::new();
        for (entry, number) in self.entries.iter_mut().zip(self.first..) {
            let Some(repeatable) = entry.read.take_if(|repeatable| repeatable.error.is_some())
            else {
                continue;
            };
            if let Some((_, first)) = repeated.first()
                && first.kind() != repeatable.read.kind()
            {
                entry.read = Some(repeatable);
                break;
            }
            self.failed -= 1;
            repeated.push((Slot(number), repeatable.read));
        }
        repeated
    }

    /// Gives the failed reads their errors as replies, if a later command has changed or read the
    /// store. A repetition would see a newer state than that command.
    fn give_up_overtaken_reads(&mut self) {
        let has_used_store = |entry: &Entry| entry.wrote || entry.has_read;
        let last_use = self.entries.iter().rposition(has_used_store);
        for entry in self.entries.iter_mut().take(last_use.unwrap_or(0)) {
            let failed = entry.read.take_if(|repeatable| repeatable.error.is_some());
            if let Some(error) = failed.and_then(|repeatable| repeatable.error) {
                let error = logged_reads::lost(error);
                self.failed -= 1;
                self.bytes += error.bytes();
                self.shared_bytes += shared_bytes(&error);
                entry.reply = Some(error);
            }
        }
    }

    /// Removes the first reply, if it is finished.
    pub(crate) fn pop(&mut self) -> Option<Reply> {
        let reply = self.entries.front_mut()?.reply.take()?;
        self.bytes -= reply.bytes();
        self.shared_bytes -= shared_bytes(&reply);
        let arrival = self.entries.pop_front()?.arrival;
        self.notes.forget(arrival.noted);
        // Every reply passes here, and only the last attempt of a repeated read.
        if let Reply::Error(error) = &reply {
            self.events.extend(notes::of_error(error, arrival.subject));
        }
        self.first += 1;
        if self.entries.is_empty() {
            self.entries.shrink_to(KEPT_ENTRIES);
            self.notes.shrink();
        }
        Some(reply)
    }

    /// Discards everything. Replies that follow later have no entry.
    pub(crate) fn clear(&mut self) {
        self.first += self.entries.len() as u64;
        self.entries = VecDeque::new();
        self.bytes = 0;
        self.shared_bytes = 0;
        self.failed = 0;
        self.notes = Notes::default();
        self.next = Arrival::default();
    }
}
