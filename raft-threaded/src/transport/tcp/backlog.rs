//! Shares the connection to another host among pulses, other messages of the host, and groups.
//!
//! Read first: [`Queue`], in which nothing can overtake. It is kept short, and everything else waits here. Whenever it is
//! empty, it gets the pulse, and then messages of the host, small messages of groups and large ones in turn.
//!
//! Invariant: the messages of one group keep their order. A heartbeat that overtook entries would make its leader send
//! them again.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};
use raft_core::GroupId;

use super::fragments::{Header, SLOTS};
use super::send_queue::Queue;
use crate::net::frame::{Encoded, FRAME_HEADER_BYTES};

/// The length up to which the queue is filled, which is enough for an efficient write.
const QUEUED_BYTES: u64 = 64 << 10;
/// Maximum length of the data in a fragment.
const FRAGMENT_BYTES_MAX: usize = 32 << 10;
/// The turn of one kind of messages ends once it has queued this much.
const TURN_BYTES: u64 = 16 << 10;
/// Maximum length of a small message: a vote, a heartbeat, a reply or a short command.
const SMALL_BYTES_MAX: u64 = 2 << 10;

/// The messages that wait for room in the queue.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The latest pulse. It repeats all that earlier ones said and the peer has not echoed.
    pulse: Option<Bytes>,
    of_host: VecDeque<Bytes>,
    host_bytes: u64,
    /// The groups with messages. Each is in exactly one of `small`, `large` and `without_slot`, by its first message.
    lanes: BTreeMap<GroupId, Lane>,
    group_bytes: u64,
    small: VecDeque<GroupId>,
    large: VecDeque<GroupId>,
    without_slot: VecDeque<GroupId>,
    slots_in_use: [bool; SLOTS as usize],
}

/// The waiting messages of one group.
#[derive(Debug, Default)]
struct Lane {
    messages: VecDeque<Message>,
    bytes: u64,
}

#[derive(Debug)]
struct Message {
    /// The unsent rest of the frame, in two parts.
    head: Bytes,
    bulk: Bytes,
    /// The length of the whole frame, which stays in memory until its end is sent.
    bytes: u64,
    form: Form,
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Whole,
    /// It will be sent in fragments, once it has a slot.
    NeedsSlot,
    /// Its next fragment has this header.
    Fragments(Header),
}

impl Backlog {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.pulse.is_none() && self.of_host.is_empty() && self.lanes.is_empty()
    }

    /// Returns whether a frame of this length can go straight into the queue.
    #[inline]
    pub(super) fn lets_pass(&self, queue: &Queue, bytes: u64) -> bool {
        self.is_empty() && queue.bytes() + bytes <= QUEUED_BYTES
    }

    /// Adds a pulse, which replaces one that still waits. No limit applies to it.
    pub(super) fn push_pulse(&mut self, queue: &mut Queue, frame: Bytes) {
        if self.lets_pass(queue, frame.len() as u64) {
            queue.push_frame(frame);
        } else {
            self.pulse = Some(frame);
        }
    }

    /// Adds another message of the host, or drops it. These have a quarter of `bytes_max`, apart from the groups.
    pub(super) fn push_of_host(&mut self, queue: &mut Queue, frame: Bytes, bytes_max: u64) {
        let bytes = frame.len() as u64;
        if self.lets_pass(queue, bytes) {
            queue.push_parts(&[], frame);
        } else if self.host_bytes + bytes <= bytes_max / 4 {
            self.host_bytes += bytes;
            self.of_host.push_back(frame);
        }
    }

    /// Adds a message of a group. Returns false if it was dropped because the group has used up its share of `bytes_max`.
    pub(super) fn push_of_group(
        &mut self,
        queue: &mut Queue,
        group: GroupId,
        frame: Encoded<'_>,
        bytes_max: u64,
    ) -> bool {
        let bytes = frame.len();
        if self.lets_pass(queue, bytes) {
            queue.push(frame);
            return true;
        }
        if !self.has_room(group, bytes, bytes_max) {
            return false;
        }
        let lane = self.lanes.entry(group).or_default();
        lane.messages.push_back(Message::new(frame));
        lane.bytes += bytes;
        self.group_bytes += bytes;
        if lane.messages.len() == 1 {
            self.schedule(group);
        }
        true
    }

    /// Moves the next frames into an empty queue.
    pub(super) fn refill(&mut self, queue: &mut Queue) {
        if let Some(pulse) = self.pulse.take() {
            queue.push_frame(pulse);
        }
        // The pulse does not count, so that long pulses cannot take the whole link.
        let full = queue.bytes() + QUEUED_BYTES;
        while queue.bytes() < full && !self.is_empty() {
            let end = queue.bytes() + TURN_BYTES;
            while queue.bytes() < end
                && let Some(frame) = self.of_host.pop_front()
            {
                self.host_bytes -= frame.len() as u64;
                queue.push_parts(&[], frame);
            }
            let end = queue.bytes() + TURN_BYTES;
            while queue.bytes() < end
                && let Some(group) = self.small.pop_front()
            {
                self.queue_next(group, queue);
            }
            let end = queue.bytes() + TURN_BYTES;
            while queue.bytes() < end
                && let Some(group) = self.large.pop_front()
            {
                self.queue_next(group, queue);
            }
        }
    }

    /// A group may hold no more than is still free, so a single one gets about half. Small messages have a reserve, for
    /// when many groups fill the rest together.
    fn has_room(&self, group: GroupId, bytes: u64, bytes_max: u64) -> bool {
        let reserve = if bytes <= SMALL_BYTES_MAX {
            bytes_max / 4
        } else {
            0
        };
        let free = (bytes_max + reserve).saturating_sub(self.group_bytes);
        let held = self.lanes.get(&group).map_or(0, |lane| lane.bytes);
        held + bytes <= free
    }

    /// Lets a group wait for its next turn, or removes its lane if that is empty.
    fn schedule(&mut self, group: GroupId) {
        let lane = self.lanes.get_mut(&group);
        let Some(message) = lane.and_then(|lane| lane.messages.front_mut()) else {
            self.lanes.remove(&group);
            return;
        };
        match message.form {
            Form::Whole if message.bytes <= SMALL_BYTES_MAX => self.small.push_back(group),
            Form::Whole | Form::Fragments(_) => self.large.push_back(group),
            Form::NeedsSlot => match (0..SLOTS).find(|slot| !self.slots_in_use[usize::from(*slot)])
            {
                Some(slot) => {
                    self.slots_in_use[usize::from(slot)] = true;
                    message.begin_fragments(slot);
                    self.large.push_back(group);
                }
                None => self.without_slot.push_back(group),
            },
        }
    }

    /// Queues one message or fragment of a group.
    fn queue_next(&mut self, group: GroupId, queue: &mut Queue) {
        let lane = self
            .lanes
            .get_mut(&group)
            .expect("a scheduled group has a lane");
        let message = lane.messages.front_mut().expect("a lane has a message");
        message.queue_next(queue);
        if message.head.is_empty() && message.bulk.is_empty() {
            let form = message.form;
            lane.bytes -= message.bytes;
            self.group_bytes -= message.bytes;
            lane.messages.pop_front();
            if let Form::Fragments(header) = form {
                self.release(header.slot);
            }
        }
        self.schedule(group);
    }

    /// Passes a slot to the group that has waited longest.
    fn release(&mut self, slot: u8) {
        self.slots_in_use[usize::from(slot)] = false;
        if let Some(group) = self.without_slot.pop_front() {
            self.schedule(group);
        }
    }
}

impl Message {
    fn new(frame: Encoded<'_>) -> Self {
        let needs_fragments = frame.len() > (FRAME_HEADER_BYTES + FRAGMENT_BYTES_MAX) as u64;
        let mut head = BytesMut::with_capacity(frame.head_len());
        frame.put_head(&mut head);
        Self {
            head: head.freeze(),
            bytes: frame.len(),
            bulk: frame.bulk,
            form: if needs_fragments {
                Form::NeedsSlot
            } else {
                Form::Whole
            },
        }
    }

    fn begin_fragments(&mut self, slot: u8) {
        // Fragments have their own lengths and checksums.
        self.head.advance(FRAME_HEADER_BYTES);
        self.form = Form::Fragments(Header {
            slot,
            total: self.head.len() + self.bulk.len(),
            offset: 0,
        });
    }

    fn queue_next(&mut self, queue: &mut Queue) {
        match &mut self.form {
            Form::Whole => {
                queue.push_parts(&self.head, core::mem::take(&mut self.bulk));
                self.head.clear();
            }
            Form::Fragments(header) => {
                let head = self.head.split_to(self.head.len().min(FRAGMENT_BYTES_MAX));
                let room = FRAGMENT_BYTES_MAX - head.len();
                let bulk = self.bulk.split_to(self.bulk.len().min(room));
                let mut control = header.encode();
                control.extend_from_slice(&head);
                header.offset += head.len() + bulk.len();
                queue.push(Encoded::new(&control, bulk));
            }
            Form::NeedsSlot => unreachable!("a message without a slot gets no turn"),
        }
    }
}

#[cfg(test)]
#[path = "backlog_tests.rs"]
mod tests;
