//! The pending requests of a connection: which commands may join them, and where their replies go.

use raft_core::RequestId;
use raft_threaded::front::Request;

use super::logged_reads::{self, Effect, Read};
use super::slowlog::SlowLog;
use super::{Connection, Slot, Waiting};
use crate::compute::commands::Computed;
use crate::parse::{Local, Parsed, Reads, Routine};
use crate::resp::Reply;
use crate::store::{KvQuery, KvStore};

/// The memory of a full page of `SCAN`, with the overhead of its keys.
const PAGE_BYTES: usize = 2 << 20;

impl Connection {
    /// Whether a command may be executed now, rather than after the pending ones.
    pub(crate) fn may_take(&self, parsed: &Parsed) -> bool {
        match Waiting::of(parsed) {
            // A refused `EXEC` ends its transaction, whose `WATCH` may still be pending.
            Some(_) if self.refusal_of_next(parsed).is_some() => {
                !self.is_waiting_for(Waiting::SingleQuery)
            }
            Some(kind) => self.may_ask(kind) || self.goes_through_log(parsed),
            // These commands change the protocol or the state that earlier replies depend on. Reads
            // with a weaker consistency would overtake the pending ones.
            None => {
                use Local::{Discard, Hello, Quit, Reset, Unwatch};
                let waits = matches!(
                    parsed,
                    Parsed::Local(
                        Hello(_) | Local::Reads(Some(_)) | Discard | Unwatch | Quit | Reset
                    )
                );
                // Its reply goes straight to the output.
                let is_repeating =
                    matches!(parsed, Parsed::Local(local) if local.many_command_names().is_some());
                self.replies.is_empty() || !(waits || is_repeating)
            }
        }
    }

    /// Whether a request of this kind may be sent now.
    fn may_ask(&self, kind: Waiting) -> bool {
        let is_alone = self.pending == 0 && !self.replies.has_failed();
        // A routine first confirms its state by a query, which follows the pending ones.
        let follows_reads = kind == Waiting::ReadRoutines && self.is_waiting_for(Waiting::Reads);
        is_alone
            || follows_reads
            || self.is_waiting_for(kind) && !matches!(kind, Waiting::SingleQuery | Waiting::Admin)
    }

    pub(crate) fn is_waiting_for(&self, kind: Waiting) -> bool {
        self.pending > 0 && self.waiting == Some(kind) && !self.replies.has_failed()
    }

    /// Whether a command is a read that has to travel through the log, after the writes that are pending there.
    ///
    /// A read that may be stale waits instead, because it must also work without a leader.
    pub(crate) fn goes_through_log(&self, parsed: &Parsed) -> bool {
        let Parsed::Read(query) = parsed else {
            return false;
        };
        let is_fresh = matches!(self.reads, Reads::Fresh(_));
        self.is_waiting_for(Waiting::Writes) && is_fresh && logged_reads::fits(query)
    }

    /// Makes way for a write: converts the reads before it, which were not sent yet, so that all travel through the log.
    /// Returns false if other requests are pending, or these are not only such reads.
    pub(crate) fn let_write(&mut self, unsent: &mut [(RequestId, Request<KvStore>)]) -> bool {
        if !self.is_waiting_for(Waiting::Reads) || self.pending != unsent.len() {
            return false;
        }
        let slots = self.replies.awaited();
        let replies = &mut self.replies;
        let keep = |place: usize, query| replies.log(slots[place], Read::Query(query));
        let converted = logged_reads::convert(unsent, keep);
        if converted {
            self.waiting = Some(Waiting::Writes);
        }
        converted
    }

    /// Notes a request that was sent; returns the position of its reply.
    pub(crate) fn asked(&mut self, kind: Waiting) -> Slot {
        self.waiting = Some(kind);
        self.pending += 1;
        self.replies.reserve(kind.may_write())
    }

    /// Expects a full page of `SCAN`. Otherwise a whole pipeline of them would run before the first reply shows their size.
    pub(crate) fn expect_page(&mut self) {
        self.reply_bytes = self.reply_bytes.max(PAGE_BYTES);
    }

    /// Notes that the last command begins as a routine with this much memory; returns the position of its reply.
    pub(crate) fn asked_routine(&mut self, routine: &Routine, bytes: usize) -> Slot {
        if routine.lists_keys() {
            self.expect_page();
        }
        let slot = self.asked(Waiting::of_routine(routine));
        self.routines.add(slot, bytes);
        if self.pending > 1 && self.waiting == Some(Waiting::ReadRoutines) {
            self.keep_behind(slot, Read::Routine(routine.clone()));
        }
        if matches!(routine, Routine::Computed(Computed::Query(_))) {
            self.joined_in_a_row += 1;
        } else {
            self.joined_in_a_row = 0;
        }
        slot
    }

    /// Notes that a read confirms its state apart from the pending ones, so that it may end before
    /// them: their message may be lost, or they may lack a lease. It is then repeated.
    pub(crate) fn keep_behind(&mut self, slot: Slot, read: Read) {
        if let Reads::Fresh(_) = self.reads {
            self.replies.keep_behind(slot, read);
        }
    }

    /// Stores the reply to a routine or a wait.
    pub(crate) fn completed(
        &mut self,
        slot: Slot,
        reply: Reply,
        effect: Effect,
        slow: &mut SlowLog,
    ) {
        self.routines.release(slot);
        self.replied(slot, reply, effect, slow);
    }

    /// Notes a read that was sent through the log; returns the position of its reply.
    pub(crate) fn asked_log(&mut self, query: KvQuery) -> Slot {
        self.pending += 1;
        let slot = self.replies.reserve(false);
        self.replies.log(slot, Read::Query(query));
        slot
    }

    /// Stores the reply to a request.
    pub(crate) fn replied(&mut self, slot: Slot, reply: Reply, effect: Effect, slow: &mut SlowLog) {
        self.pending -= 1;
        // The next replies are probably similar. One large value is forgotten after a few small ones.
        let fading = self.reply_bytes - self.reply_bytes / 8;
        self.reply_bytes = reply.bytes().max(fading);
        if let Some(arrived) = self.replies.fill(slot, reply, effect)
            && slow.is_slow(arrived)
        {
            slow.add(
                arrived,
                || self.replies.words(slot),
                self.from,
                self.short_name(),
            );
        }
        self.encode();
    }

    /// Whether reads failed in the log or ended too early, and can now be repeated.
    pub(super) fn must_repeat(&self) -> bool {
        self.pending == 0 && self.replies.has_failed()
    }

    /// Returns the reads to send again, without the log. Until they have replies, no write is sent.
    pub(crate) fn repeat(&mut self) -> Vec<(Slot, Read)> {
        if !self.must_repeat() {
            return Vec::new();
        }
        let repeated = self.replies.repeat();
        for (slot, read) in &repeated {
            if let Read::Routine(routine) = read {
                self.routines.add(*slot, routine.bytes());
            }
        }
        self.pending = repeated.len();
        self.waiting = repeated.first().map(|(_, read)| read.kind());
        self.encode();
        repeated
    }
}
