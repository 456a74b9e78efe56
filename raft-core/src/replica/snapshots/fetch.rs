//! Fetching a snapshot from another replica in parts: what to request, and how to handle the replies.
//!
//! The receiver requests each part, so it never gets more than it can handle, and the sender needs no state except the
//! file. Parts are written in order, and the whole file is verified at the end.
//!
//! Invariant: the number of parts that are requested, in memory or being written is limited. Only replies to open
//! requests are accepted.

use bytes::Bytes;

use crate::collections::VecMap;
use crate::message::{Body, Session};
use crate::options::Options;
use crate::primitives::{EntryId, Member, SnapshotTicket, Time};

use super::rate::{Arrival, Flow, Pace, longest_part};
use crate::replica::{Output, SnapshotJob, StateMachine};

/// How often a part is awaited in vain before its source is given up.
const SILENT_TIMEOUTS: u64 = 4;
/// Request timeouts after which a store that owes an answer counts as hanging. A disk that is only
/// busy must not reach that, or its host would start further transfers.
const STORE_TIMEOUTS: u64 = 3;
/// Limit for the length of a part; no node sends longer ones.
const PART_BYTES_MAX: u64 = 8 << 20;

/// Progress of a snapshot that this node is receiving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receiving {
    /// Last entry in the snapshot.
    pub id: EntryId,
    /// Number of bytes that the store has.
    pub written: u64,
    /// Length of the snapshot in bytes.
    pub total: u64,
}

/// A snapshot that is being fetched.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// The node's request for the snapshot; `None` after a failure, until the node requests it again.
    pub(super) ticket: Option<SnapshotTicket>,
    at_least: EntryId,
    pub(super) source: Member,
    /// When the source last sent a requested part, or when this node began to wait for one.
    heard: Time,
    flow: Flow,
    pace: Pace,
    /// Progress that was last reported to the leader, which need not be the source.
    reported: Option<(EntryId, u64)>,
    /// The oldest job that the store has not answered, and since when it is the oldest.
    store_job: Option<(StoreJob, Time)>,
    stage: Stage,
}

/// A job of the store for a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreJob {
    Begin,
    Write { offset: u64 },
    Finish,
}

#[derive(Clone, Debug)]
enum Stage {
    /// The first part is requested. It shows which snapshot the source has, and its length.
    Asking {
        /// When to send the request, or to repeat it.
        due: Time,
    },
    /// The store finds out which part of the snapshot it already has.
    Beginning(Parts),
    /// Parts are requested and written.
    Receiving(Parts),
    /// The store verifies the snapshot.
    Finishing { id: EntryId },
}

#[derive(Clone, Debug)]
struct Parts {
    id: EntryId,
    total: u64,
    /// The longest part that the source sends, once a reply was shorter than its request.
    source_limit: Option<u64>,
    /// The store has written everything before this offset.
    written: u64,
    /// Everything before this offset has been passed to the store.
    handed: u64,
    /// Nothing from this offset on has been requested.
    next: u64,
    /// The parts between `handed` and `next`, without gaps.
    open: VecMap<u64, Open>,
}

/// A part that was requested.
#[derive(Clone, Debug)]
enum Open {
    Asked {
        length: u64,
        since: Time,
        again: Time,
        /// Whether the window was the smallest then.
        is_alone: bool,
    },
    Here(Bytes),
}

/// Result of receiving a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// The part was requested and is used.
    Yes,
    /// It is the first part. Ask the store what it already has.
    Begins { id: EntryId, total: u64 },
    /// The part came late or twice, or belongs to a different file.
    No,
    /// No correct node sends such a part.
    Malformed,
}

impl Fetch {
    pub(crate) fn new(
        now: Time,
        ticket: SnapshotTicket,
        at_least: EntryId,
        source: Member,
    ) -> Self {
        Self {
            ticket: Some(ticket),
            at_least,
            source,
            heard: now,
            flow: Flow::new(),
            pace: Pace::default(),
            reported: None,
            store_job: None,
            stage: Stage::Asking { due: now },
        }
    }

    /// Replaces the ticket, and perhaps the source. The received part stays if the snapshot is new enough.
    pub(super) fn retarget(
        &mut self,
        now: Time,
        ticket: SnapshotTicket,
        at_least: EntryId,
        source: Member,
    ) {
        self.ticket = Some(ticket);
        self.at_least = at_least;
        self.heard = now;
        if self.source != source {
            // Its link may be slower.
            self.flow.window = 0;
        }
        if self.id().is_none_or(|id| id.index < at_least.index) {
            self.stage = Stage::Asking { due: now };
        } else if self.source != source
            && let Stage::Receiving(parts) = &mut self.stage
        {
            // The new source has not received any requests, and its parts may have a different length.
            parts.forget_open();
            parts.source_limit = None;
        }
        self.source = source;
    }

    /// Returns the id of the snapshot, once it is known.
    pub(crate) const fn id(&self) -> Option<EntryId> {
        match &self.stage {
            Stage::Asking { .. } => None,
            Stage::Beginning(parts) | Stage::Receiving(parts) => Some(parts.id),
            Stage::Finishing { id } => Some(*id),
        }
    }

    /// Returns whether the store is verifying this snapshot.
    pub(super) fn is_finishing(&self, snapshot: EntryId) -> bool {
        matches!(&self.stage, Stage::Finishing { id } if *id == snapshot)
    }

    /// Returns the progress while parts arrive.
    pub(super) fn receiving(&self) -> Option<Receiving> {
        let Stage::Receiving(parts) = &self.stage else {
            return None;
        };
        let id = parts.id;
        let written = parts.written;
        let total = parts.total;
        self.ticket.and(Some(Receiving { id, written, total }))
    }

    /// Ends the ticket without a snapshot. The written part is used if the node requests the snapshot again.
    pub(crate) fn fail(&mut self) -> Option<SnapshotTicket> {
        if let Stage::Receiving(parts) = &mut self.stage {
            parts.forget_open();
        }
        self.ticket.take()
    }

    /// Waits longer for the next source, because the link may be slow.
    pub(super) fn be_patient(&mut self, options: &Options) {
        self.flow.failed(options);
    }

    /// Handles the reply that the source does not have the snapshot. Returns whether to ask the source for another
    /// one.
    pub(crate) fn missing(&mut self, now: Time) -> bool {
        let known = matches!(self.stage, Stage::Receiving(_));
        if known {
            self.stage = Stage::Asking { due: now };
        }
        known
    }

    /// Returns the next request to send now, if any, and marks it as sent.
    pub(super) fn question(&mut self, now: Time, options: &Options) -> Option<(Session, Body)> {
        let ticket = self.ticket?;
        let again = now + self.flow.patience(options);
        if now < self.pace.next {
            return None;
        }
        let (id, offset, length) = match &mut self.stage {
            Stage::Asking { due } if *due <= now => {
                *due = again;
                (None, 0, first_length(options))
            }
            Stage::Receiving(parts) => {
                if !parts.waits() {
                    self.heard = now;
                }
                let (offset, length) = parts.question(now, again, &self.flow, options)?;
                (Some(parts.id), offset, length)
            }
            Stage::Asking { .. } | Stage::Beginning(_) | Stage::Finishing { .. } => {
                return None;
            }
        };
        self.pace.took(now, length, options);
        let at_least = self.at_least.index;
        let body = Body::FetchSnapshot {
            id,
            at_least,
            offset,
        };
        Some((Session::for_part(ticket, length), body))
    }

    /// Returns whether the request for this offset was replaced by one for another length. The
    /// reply to the first would not fit the present request.
    pub(super) fn has_asked_again(&self, offset: u64, earlier_length: u64) -> bool {
        let Stage::Receiving(parts) = &self.stage else {
            return false;
        };
        let open = parts.open.get(&offset);
        matches!(open, Some(Open::Asked { length, .. }) if *length != earlier_length)
    }

    /// Handles a part from the source in the current exchange.
    pub(crate) fn take(
        &mut self,
        (now, options): (Time, &Options),
        id: EntryId,
        offset: u64,
        total: u64,
        bytes: Bytes,
    ) -> Taken {
        let length = bytes.len() as u64;
        let end = offset.checked_add(length);
        if length == 0 || length > PART_BYTES_MAX || end.is_none_or(|end| end > total) {
            return Taken::Malformed;
        }
        match &mut self.stage {
            Stage::Asking { .. } if offset == 0 => {
                if id.index < self.at_least.index {
                    return Taken::Malformed;
                }
                let source_limit = (length < first_length(options)).then_some(length);
                let arrival = Arrival {
                    length,
                    took: now - self.heard,
                    was_alone: true,
                };
                let longest = source_limit.unwrap_or_else(|| longest_part(options));
                self.flow.arrived(arrival, longest, options);
                self.heard = now;
                self.stage = Stage::Beginning(Parts {
                    id,
                    total,
                    source_limit,
                    written: 0,
                    handed: 0,
                    next: length,
                    open: VecMap::from_iter([(0, Open::Here(bytes))]),
                });
                Taken::Begins { id, total }
            }
            Stage::Receiving(parts) if parts.id == id => {
                if parts.total != total {
                    // Two nodes may have different files of the same snapshot.
                    self.stage = Stage::Asking { due: now };
                    return Taken::No;
                }
                let Some(arrival) = parts.take(now, offset, bytes) else {
                    return Taken::No;
                };
                self.flow.arrived(arrival, parts.longest(options), options);
                // A prompt part shortens the patience. The timers have to follow, or the source
                // would be given up before a lost request is repeated.
                parts.repeat_by(now + self.flow.patience(options));
                self.heard = now;
                Taken::Yes
            }
            Stage::Asking { .. }
            | Stage::Beginning(_)
            | Stage::Receiving(_)
            | Stage::Finishing { .. } => Taken::No,
        }
    }

    /// Continues after `offset`: the store has everything before it from an earlier attempt.
    pub(crate) fn begun(&mut self, now: Time, id: EntryId, offset: u64) {
        if let Stage::Beginning(parts) = &mut self.stage
            && parts.id == id
        {
            if offset > 0 {
                parts.written = offset.min(parts.total);
                parts.handed = parts.written;
                parts.forget_open();
            }
            self.heard = now;
            self.stage = Stage::Receiving(parts.clone());
        }
    }

    /// Returns the next task for the store, if any, and marks it as passed.
    pub(crate) fn write<S: StateMachine>(&mut self) -> Option<Output<S>> {
        let Stage::Receiving(parts) = &mut self.stage else {
            return None;
        };
        let id = parts.id;
        if parts.written == parts.total {
            self.stage = Stage::Finishing { id };
            return Some(Output::Job(SnapshotJob::FinishReceive(id)));
        }
        let offset = parts.handed;
        let Open::Here(bytes) = parts.open.get(&offset)?.clone() else {
            return None;
        };
        parts.open.remove(&offset);
        parts.handed = offset + bytes.len() as u64;
        Some(Output::Job(SnapshotJob::Receive(id, offset, bytes)))
    }

    /// Returns a report of the progress, if it has increased since the last call.
    pub(super) fn progress_report(&mut self) -> Option<Body> {
        let Stage::Receiving(parts) = &self.stage else {
            return None;
        };
        let progress = Some((parts.id, parts.handed));
        let is_further = progress > self.reported;
        self.reported = self.reported.max(progress);
        is_further.then_some(Body::SnapshotProgress {
            id: parts.id,
            at_least: self.at_least.index,
            received_bytes: parts.handed,
        })
    }

    /// Records that the store has written everything before `end`.
    pub(crate) fn written(&mut self, id: EntryId, end: u64) {
        if let Stage::Receiving(parts) = &mut self.stage
            && parts.id == id
        {
            parts.written = parts.written.max(end.min(parts.handed));
        }
    }

    /// Notes for which job of the store the fetch waits. Each drain calls it after `write`.
    pub(super) fn follow_store(&mut self, now: Time) {
        let job = self.oldest_store_job();
        if job != self.store_job.map(|(known, _)| known) {
            self.store_job = job.map(|job| (job, now));
        }
    }

    fn oldest_store_job(&self) -> Option<StoreJob> {
        match &self.stage {
            Stage::Asking { .. } => None,
            Stage::Beginning(_) => Some(StoreJob::Begin),
            Stage::Receiving(parts) => {
                let offset = parts.written;
                (offset < parts.handed).then_some(StoreJob::Write { offset })
            }
            Stage::Finishing { .. } => Some(StoreJob::Finish),
        }
    }

    /// Returns from when the store counts as hanging, unless it answers.
    pub(super) fn store_due(&self, options: &Options) -> Option<Time> {
        let (_, since) = self.store_job?;
        Some(since + options.request_timeout.times(STORE_TIMEOUTS))
    }

    /// Returns whether the source has been silent for too long.
    pub(super) fn is_given_up(&self, now: Time, options: &Options) -> bool {
        self.silence_ends(options).is_some_and(|end| now >= end)
    }

    /// Returns whether a part from the source has to arrive before the fetch goes on.
    pub(super) fn waits(&self) -> bool {
        self.ticket.is_some()
            && match &self.stage {
                Stage::Asking { .. } => true,
                Stage::Receiving(parts) => parts.waits(),
                Stage::Beginning(_) | Stage::Finishing { .. } => false,
            }
    }

    fn silence_ends(&self, options: &Options) -> Option<Time> {
        // The rate limit may delay the repetition of a request.
        let turn = self.flow.patience(options).max(self.pace.apart);
        let patience = turn.times(SILENT_TIMEOUTS);
        self.waits().then(|| self.heard + patience)
    }

    /// Returns when to send the next request or to give up the source.
    pub(crate) fn next_deadline(&self, options: &Options) -> Option<Time> {
        self.ticket?;
        let due = match &self.stage {
            Stage::Asking { due } => Some(*due),
            Stage::Receiving(parts) => parts.due(&self.flow, options),
            Stage::Beginning(_) | Stage::Finishing { .. } => None,
        };
        let due = due.map(|due| due.max(self.pace.next));
        due.into_iter().chain(self.silence_ends(options)).min()
    }
}

/// Returns the length of the first part, which is requested before anything is known of the link.
fn first_length(options: &Options) -> u64 {
    Flow::new().part_bytes(longest_part(options))
}

impl Parts {
    /// Returns the length of the longest part to request.
    fn longest(&self, options: &Options) -> u64 {
        self.source_limit.unwrap_or_else(|| longest_part(options))
    }

    fn forget_open(&mut self) {
        self.open.clear();
        self.next = self.handed;
    }

    /// Returns the length of each part that has not arrived yet, and when to repeat its request.
    fn awaited(&self) -> impl Iterator<Item = (u64, Time)> {
        self.open.values().filter_map(|open| match open {
            Open::Asked { length, again, .. } => Some((*length, *again)),
            Open::Here(_) => None,
        })
    }

    /// Lets no open request wait for its repetition beyond `latest`.
    fn repeat_by(&mut self, latest: Time) {
        for open in self.open.values_mut() {
            if let Open::Asked { again, .. } = open {
                *again = latest.min(*again);
            }
        }
    }

    /// Returns whether a requested part has not arrived yet.
    fn waits(&self) -> bool {
        self.awaited().next().is_some()
    }

    /// Returns the length of the next part, if it may be requested. The window limits the parts on
    /// their way. Those that the store has not written yet have a limit, too.
    fn next_length(&self, flow: &Flow, options: &Options) -> Option<u64> {
        let longest = self.longest(options);
        let length = flow.part_bytes(longest).min(self.total - self.next);
        let awaited_bytes: u64 = self.awaited().map(|(length, _)| length).sum();
        let fits_window = awaited_bytes == 0 || awaited_bytes + length <= flow.window;

        let requests_max = options.snapshot_chunks_max as usize;
        let allowed_bytes = longest * requests_max as u64;
        let unwritten_max = flow.unwritten_bytes_max().min(allowed_bytes);
        let has_room =
            self.next - self.written < unwritten_max && self.awaited().count() < requests_max;
        (length > 0 && fits_window && has_room).then_some(length)
    }

    fn question(
        &mut self,
        now: Time,
        again: Time,
        flow: &Flow,
        options: &Options,
    ) -> Option<(u64, u64)> {
        // The others probably queue up behind the first one.
        let mut open = self.open.iter_mut();
        let first = open.find_map(|(offset, open)| match open {
            Open::Asked { length, again, .. } => Some((*offset, *length, again)),
            Open::Here(_) => None,
        });
        if let Some((offset, length, due)) = first
            && *due <= now
        {
            *due = again;
            return Some((offset, length));
        }

        let offset = self.next;
        let length = self.next_length(flow, options)?;
        let asked = Open::Asked {
            length,
            since: now,
            again,
            is_alone: flow.window == 0,
        };
        self.open.insert(offset, asked);
        self.next = offset + length;
        Some((offset, length))
    }

    fn due(&self, flow: &Flow, options: &Options) -> Option<Time> {
        if self.next_length(flow, options).is_some() {
            return Some(Time(0));
        }
        self.awaited().next().map(|(_, again)| again)
    }

    /// Takes a part, unless it was not requested.
    fn take(&mut self, now: Time, offset: u64, bytes: Bytes) -> Option<Arrival> {
        let &Open::Asked {
            length: wanted,
            since,
            is_alone,
            ..
        } = self.open.get(&offset)?
        else {
            return None;
        };
        let found = bytes.len() as u64;
        if found > wanted {
            return None;
        }
        if found < wanted {
            // The later requests leave gaps, so everything after this part is requested again.
            self.open.retain(|start, _| *start < offset);
            self.source_limit = Some(found);
            self.next = offset + found;
        }
        self.open.insert(offset, Open::Here(bytes));
        Some(Arrival {
            length: found,
            took: now - since,
            was_alone: is_alone,
        })
    }
}

#[cfg(test)]
#[path = "fetch_tests.rs"]
mod tests;
