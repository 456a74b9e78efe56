//! Optimisation: inputs that need no turn wait until their replica has one for another reason.
//!
//! Without it, a command in a busy host takes 11 % more CPU time: see "Optimisations" in the
//! benchmarks of hosts.
//!
//! Of the eight inputs for a command in a group of three, four are such: the three completed writes, and the second
//! acknowledgement. A follower builds its reply together with its write, and the host sends it when the write is durable.
//!
//! Read first: `node/hosting/forecast.rs`.
//!
//! Invariant: a prepared reply is sent only if its replica has had no input since it was built. So a new term, a truncation or a
//! halt discards it. A replica gets the inputs that wait before any other, and before its timers run.

use alloc::boxed::Box;

use crate::event::Input;
use crate::groups::{Groups, GroupsInput, GroupsOutput, Packet};
use crate::message::{AppendOutcome, Body, Envelope};
use crate::node::Forecast;
use crate::primitives::{Boot, Index, PersistId, ReplicaId, StorageId, Time};
use crate::replica::StateMachine;

use super::slot::SlotIndex;

/// The size limit for a write whose completion may wait. Until the next turn, it still counts as undurable.
const WRITE_BYTES_MAX: u64 = 16 << 10;
/// Completions wait only while the host uses at most `undurable_bytes_max` divided by this. They still count for that budget,
/// and must not use it up.
const BUDGET_DIVISOR: u64 = 4;

/// The inputs that wait for one replica, and the facts that tell which others may wait.
///
/// It fills one cache line and is stored apart from the replica, so that holding an input back does not load the replica. It is
/// *open* from the end of a turn until the next input or turn. A closed mailbox is empty, and accepts nothing.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(in crate::groups) struct Mailbox {
    /// The store and the boot of the replica. Inputs for a predecessor name other ones.
    store: StorageId,
    boot: Boot,
    write: Write,
    /// An acknowledgement below this index may wait, because it commits nothing. At 0, none may.
    first_uncommitted: Index,
    /// The acknowledgement that waits. There is room for one.
    acknowledgement: Option<Box<Envelope>>,
}

/// The write whose completion needs no turn.
#[derive(Debug, Default)]
enum Write {
    /// There is no such write.
    #[default]
    None,
    /// The write is under way.
    Pending {
        id: PersistId,
        /// The acknowledgement that a follower sends once the write is durable.
        reply: Option<Box<Envelope>>,
    },
    /// The write has completed, and the replica does not know that yet.
    Durable(PersistId),
}

impl Mailbox {
    /// Loads the mailbox and its acknowledgement into the cache. The result has no meaning: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(in crate::groups) fn prefetch(&self) -> u64 {
        self.acknowledgement
            .as_ref()
            .map_or(0, |envelope| envelope.prefetch())
    }
}

impl<S: StateMachine> Groups<S> {
    /// Takes an input that needs no turn of its replica, and returns any other one. No driver has to call this.
    ///
    /// These inputs are most completed writes, and acknowledgements of committed entries. The next drain returns the reply for such
    /// a write. The status of the replica and the counters of the host show the input only after the replica's next turn, which
    /// comes within `link_timeout`. Pass the inputs from the log in their order, whichever method gets them.
    #[inline(always)]
    #[must_use = "pass it to `Groups::handle`"]
    pub fn hold_back(&mut self, input: GroupsInput<S>) -> Option<GroupsInput<S>> {
        self.uses_mailboxes = true;

        if let GroupsInput::Receive(Packet::Group(envelope)) = input {
            let envelope = self.hold_acknowledgement(envelope)?;
            return Some(GroupsInput::Receive(Packet::Group(envelope)));
        }

        // A completion that names another store or boot is of a write of a predecessor.
        if let GroupsInput::Replica(replica, Input::Persisted { store, boot, id }) = input
            && store == replica.store
            && boot == replica.boot
            && self.hold_completion(replica, id)
        {
            // It owns no memory, but the compiler would call the code that drops any input.
            core::mem::forget(input);
            return None;
        }
        Some(input)
    }

    /// Keeps a message if it acknowledges only committed entries, and the mailbox of its replica has room. Returns any other one.
    #[inline]
    fn hold_acknowledgement(&mut self, envelope: Box<Envelope>) -> Option<Box<Envelope>> {
        let Body::AppendReply(AppendOutcome::Matched(index)) = envelope.body else {
            return Some(envelope);
        };
        let Some(slot_index) = self.slots.of_group(envelope.from.group) else {
            return Some(envelope);
        };

        let mailbox = &mut self.mailboxes[slot_index];
        if index >= mailbox.first_uncommitted || mailbox.acknowledgement.is_some() {
            return Some(envelope);
        }
        // `Groups::handle` drops and counts a message for another member.
        if envelope.to.store != mailbox.store || envelope.to.node != self.node {
            return Some(envelope);
        }

        mailbox.acknowledgement = Some(envelope);
        None
    }

    /// Keeps the completion of the write that the mailbox expects, and queues the prepared reply for the next drain. Returns
    /// whether it has kept the completion.
    #[inline]
    fn hold_completion(&mut self, replica: ReplicaId, completed: PersistId) -> bool {
        let Some(slot_index) = self.slots.of_group(replica.group) else {
            return false;
        };
        let mailbox = &mut self.mailboxes[slot_index];
        let Write::Pending { id, reply } = &mut mailbox.write else {
            return false;
        };

        let is_awaited =
            *id == completed && replica.store == mailbox.store && replica.boot == mailbox.boot;
        // Everything that changes a replica queues it for a turn. The prepared reply of a queued replica may be out of date.
        if !is_awaited || self.schedule.is_ready(slot_index) {
            return false;
        }

        if let Some(reply) = reply.take() {
            self.prepared_replies.push(reply);
        }
        mailbox.write = Write::Durable(completed);
        true
    }

    /// Adds the replies for the completed writes to the outputs, in each drain before the turns.
    pub(in crate::groups) fn send_prepared_replies(&mut self) {
        // Load all replies into the cache together, before the driver encodes them one by one. `black_box` keeps the reads.
        let mut sum = 0;
        for reply in &self.prepared_replies {
            sum ^= reply.prefetch();
        }
        core::hint::black_box(sum);

        let replies = self.prepared_replies.drain(..);
        self.outbox
            .extend(replies.map(|reply| GroupsOutput::Send(Packet::Group(reply))));
    }

    /// Notes which inputs may wait, at the end of a turn after which the host has no work for the replica.
    #[inline(always)]
    pub(in crate::groups) fn open_mailbox(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let node = slot.replica.recorded_node();
        // A recording has to show all messages, so a recorded node sends its replies itself. And without `idle_at`, no timer
        // guarantees the turn that delivers the inputs.
        if node.is_recorded() || slot.idle_at == Time::NEVER {
            return;
        }
        if node.options().check_invariants {
            node.check_forecast();
        }

        // The forecast names the inputs for which the node would do nothing, or only reply.
        let forecast = Forecast::of(node);
        let mailbox = &mut self.mailboxes[slot_index];
        mailbox.store = node.identity().member.store;
        mailbox.boot = slot.id.boot;
        mailbox.first_uncommitted = forecast.acknowledged.map_or(Index(0), Index::next);

        let fits_budget = slot.usage.undurable_bytes <= WRITE_BYTES_MAX
            && self.usage.undurable_bytes <= self.options.undurable_bytes_max / BUDGET_DIVISOR;
        if let Some(id) = forecast.write
            && fits_budget
        {
            let reply = forecast.reply.map(|reply| node.envelope_of(reply));
            mailbox.write = Write::Pending { id, reply };
        }
        slot.has_open_mailbox = true;
    }

    /// Gives a replica the inputs that wait, and lets no others wait. It is called before any other input of the replica, and
    /// at the start of its turn.
    #[inline(never)]
    pub(in crate::groups) fn close_mailbox(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let mailbox = &mut self.mailboxes[slot_index];
        slot.has_open_mailbox = false;
        mailbox.first_uncommitted = Index(0);

        // A write that is still pending is forgotten with its prepared reply. The replica answers its completion itself.
        if let Write::Durable(id) = core::mem::take(&mut mailbox.write) {
            let input = Input::Persisted {
                store: mailbox.store,
                boot: mailbox.boot,
                id,
            };
            slot.replica.handle_usual(self.now, input);
            // The host has sent the prepared reply, so the node need not send another one.
            slot.replica.recorded_node().note_acknowledged();
        }
        if let Some(envelope) = mailbox.acknowledgement.take() {
            slot.replica
                .handle_usual(self.now, Input::Receive(envelope));
        }
    }
}
