//! The replies of one connection that are not encoded yet, in the order of their commands.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::Time;

use super::logged_reads::{self, Effect};
use crate::kv::port::commands::slowlog::Notes;
use crate::kv::resp::Reply;
use crate::kv::store::KvQuery;

/// The position of a reply on its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slot(u64);

/// One place for each command.
#[derive(Debug, Default)]
pub(super) struct Replies {
    places: VecDeque<Place>,
    /// The number of the first place.
    first: u64,
    /// The memory of the finished replies.
    bytes: usize,
    /// The number of reads in the log that failed and are to be repeated.
    failed: usize,
    /// The words of the commands in `places`, and of the next one.
    notes: Notes,
    next: Arrival,
}

/// The arrival of a command.
#[derive(Clone, Copy, Debug, Default)]
struct Arrival {
    /// None if its duration does not matter.
    at: Option<Time>,
    /// The number of bytes in the notes.
    noted: usize,
}

#[derive(Debug, Default)]
struct Place {
    reply: Option<Reply>,
    /// Whether the command may have changed the store.
    wrote: bool,
    read: Option<Box<LoggedRead>>,
    arrival: Arrival,
}

/// A read that travels through the log.
#[derive(Debug)]
struct LoggedRead {
    query: KvQuery,
    /// The error, if it failed.
    error: Option<Reply>,
}

/// The number of places for which memory is kept.
const KEPT_PLACES: usize = 64;

impl Replies {
    /// Returns the memory of the finished replies, and of what is stored about every command.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.notes.bytes() + self.places.len() * size_of::<Place>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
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
        };
    }

    /// Notes that the duration of the next command does not matter.
    pub(crate) const fn take_your_time(&mut self) {
        self.next.at = None;
    }

    /// Adds a finished reply.
    pub(crate) fn push(&mut self, reply: Reply) {
        self.bytes += reply.bytes();
        self.places.push_back(Place {
            reply: Some(reply),
            arrival: core::mem::take(&mut self.next),
            ..Place::default()
        });
    }

    /// Adds a place for a reply that will follow.
    pub(crate) fn reserve(&mut self, writes: bool) -> Slot {
        self.places.push_back(Place {
            wrote: writes,
            arrival: core::mem::take(&mut self.next),
            ..Place::default()
        });
        Slot(self.first + self.places.len() as u64 - 1)
    }

    /// Notes that a request is a read that travels through the log.
    pub(crate) fn log(&mut self, slot: Slot, query: KvQuery) {
        if let Some(place) = self.place(slot) {
            let error = None;
            place.read = Some(Box::new(LoggedRead { query, error }));
        }
    }

    /// Returns the places without a reply.
    pub(super) fn awaited(&self) -> Vec<Slot> {
        let places = self.places.iter().zip(self.first..);
        let awaited = places.filter(|(place, _)| place.reply.is_none());
        awaited.map(|(_, slot)| Slot(slot)).collect()
    }

    fn place(&mut self, slot: Slot) -> Option<&mut Place> {
        let place = slot.0.checked_sub(self.first)?;
        self.places.get_mut(usize::try_from(place).ok()?)
    }

    /// Stores a reply, unless its place was discarded. Returns when the command arrived, if it is complete.
    pub(super) fn fill(&mut self, slot: Slot, mut reply: Reply, effect: Effect) -> Option<Time> {
        let place = self.place(slot)?;
        place.wrote &= effect != Effect::None;
        if let Some(read) = &mut place.read {
            let unpacked = match effect {
                Effect::Done => logged_reads::unpack(reply),
                Effect::None | Effect::Unknown => Err(reply),
            };
            match unpacked {
                Ok(unpacked) => reply = unpacked,
                Err(error) => {
                    read.error = Some(error);
                    self.failed += 1;
                    return None;
                }
            }
        }
        let bytes = reply.bytes();
        let arrived = place.arrival.at;
        place.reply = Some(reply);
        self.bytes += bytes;
        arrived
    }

    /// Returns the shortened words of a command.
    pub(crate) fn words(&self, slot: Slot) -> Vec<Bytes> {
        let before = usize::try_from(slot.0 - self.first).unwrap_or(usize::MAX);
        let noted = |place: &Place| place.arrival.noted;
        let start = self.places.iter().take(before).map(noted).sum();
        self.notes
            .words(start, self.places.get(before).map_or(0, noted))
    }

    /// Returns the failed reads that can be repeated without the log, because no later command has changed the store.
    /// The others get their error as the reply.
    ///
    /// Call this when all requests have ended.
    pub(crate) fn repeat(&mut self) -> Vec<(Slot, KvQuery)> {
        self.failed = 0;
        let mut repeated = Vec::new();
        let mut changed = false;
        for (number, place) in self.places.iter_mut().enumerate().rev() {
            changed |= place.wrote;
            let Some(read) = place.read.take_if(|read| read.error.is_some()) else {
                continue;
            };
            let LoggedRead { query, error } = *read;
            match error {
                Some(error) if changed => {
                    let error = logged_reads::lost(error);
                    self.bytes += error.bytes();
                    place.reply = Some(error);
                }
                Some(_) | None => repeated.push((Slot(self.first + number as u64), query)),
            }
        }
        repeated.reverse();
        repeated
    }

    /// Removes the first reply, if it is finished.
    pub(crate) fn pop(&mut self) -> Option<Reply> {
        let reply = self.places.front_mut()?.reply.take()?;
        self.bytes -= reply.bytes();
        let place = self.places.pop_front();
        self.notes
            .forget(place.map_or(0, |place| place.arrival.noted));
        self.first += 1;
        if self.places.is_empty() {
            self.places.shrink_to(KEPT_PLACES);
            self.notes.shrink();
        }
        Some(reply)
    }

    /// Discards everything. Replies that follow later have no place.
    pub(crate) fn clear(&mut self) {
        self.first += self.places.len() as u64;
        (self.places, self.bytes, self.failed) = (VecDeque::new(), 0, 0);
        (self.notes, self.next) = (Notes::default(), Arrival::default());
    }
}
