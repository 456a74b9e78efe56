//! A client's connection to one server, with a channel for each group that uses it.
//!
//! The client sends a hello, and the server answers with a welcome, whose `Terms` have its limits. An attempt is one transmission of a
//! request. A poll is a request for events or members, which the server keeps until it has news.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

use bytes::{Bytes, BytesMut};

use super::task::Question;
use crate::remote::format::frame::put_frame;
use crate::remote::format::messages::{Answer, PING, Request, Terms};
use crate::remote::format::send_buffer::SendBuffer;
use crate::{ClusterId, GroupId, RequestId, Span, Time};

/// Unsent output from which no more requests are added to it.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// A connection to one server, from the moment at which the driver is asked to open it.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) address: String,
    /// The index of its server.
    pub(super) server: usize,
    /// The group in the hello; `None` if the link leads to a server.
    pub(super) group: Option<GroupId>,
    /// Whether it may ask for the cluster before it sends the password.
    pub(super) may_ask_cluster: bool,
    /// The password, while the answer to that question is awaited.
    pub(super) withheld: Option<Bytes>,
    /// `None` before the welcome.
    pub(super) terms: Option<Terms>,
    /// The cluster that a server has last named on this link: in its welcome, a roster or a position. The client has accepted it.
    /// Unlike the cluster of a channel, it binds no request.
    pub(super) named_cluster: ClusterId,
    /// The deadline for the connection, and then for the welcome.
    pub(super) opens_by: Time,
    pub(super) input: BytesMut,
    pub(super) output: SendBuffer,
    /// Whether the driver knows that there is output.
    pub(super) is_writing: bool,
    /// The channel of each group; under `None` that of a cluster of servers.
    pub(super) channels: BTreeMap<Option<GroupId>, Channel>,
    /// The channels that may have a request to send. Each sends one in its turn.
    pub(super) turns: VecDeque<Option<GroupId>>,
    /// The attempts without an answer, by their numbers.
    pub(super) attempts: BTreeMap<u64, Attempt>,
    /// When anything was last received.
    pub(super) heard: Time,
    /// When the connection last took a part of more output than it could take at once.
    pub(super) uploaded: Time,
    /// The first ping since anything was received.
    pub(super) pinged: Option<Time>,
}

/// The requests of one group on a link.
#[derive(Debug, Default)]
pub(super) struct Channel {
    /// The cluster of the group at this server, once it has named one. The server refuses the requests if that changes.
    pub(super) cluster: ClusterId,
    /// Requests that wait for the connection, or for the answers to others.
    pub(super) queue: BTreeSet<RequestId>,
    /// Whether it is in the `turns` of its link.
    pub(super) has_turn: bool,
    /// The number of attempts without an answer.
    pub(super) attempts: usize,
    /// The number of those that count for the server's limits: all but polls.
    pub(super) requests: u32,
    /// The size of these.
    pub(super) bytes: u64,
    /// When the last of these succeeded. Failures also free places, but are no reason to stay in the queue.
    pub(super) served: Time,
}

/// An attempt without an answer. Its request may have ended, or gone on to another server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) request: RequestId,
    pub(super) group: Option<GroupId>,
    /// The cluster of its channel when it was sent.
    pub(super) cluster: ClusterId,
    /// Its size; `None` for a poll, which does not count for the server's limits.
    pub(super) bytes: Option<u64>,
    /// Set if it only asks the server for its cluster, and does not carry the request.
    pub(super) question: Option<Question>,
}

impl Channel {
    /// Returns whether the limits in the server's welcome allow another request of this group.
    pub(super) const fn has_room(&self, terms: &Terms) -> bool {
        self.requests < terms.requests_max && self.bytes <= terms.waiting_bytes_max
    }
}

impl Link {
    /// Returns whether the link is open, and no request waits for it or for an answer on it.
    pub(super) fn is_unused(&self) -> bool {
        self.terms.is_some()
            && self.attempts.is_empty()
            && self
                .channels
                .values()
                .all(|channel| channel.queue.is_empty())
    }

    /// Puts a channel at the end of the turns, unless it has no queued request or is there already.
    pub(super) fn give_turn(&mut self, group: Option<GroupId>) {
        if let Some(channel) = self.channels.get_mut(&group)
            && !channel.queue.is_empty()
            && !channel.has_turn
        {
            channel.has_turn = true;
            self.turns.push_back(group);
        }
    }

    /// Removes the next request that may be sent now, for the caller to send or fail. The channels take turns, with one request each.
    pub(super) fn next_request(&mut self) -> Option<RequestId> {
        let terms = self.terms.as_ref()?;
        if self.output.len() >= OUTPUT_BYTES_MAX {
            return None;
        }
        while let Some(group) = self.turns.pop_front() {
            let Some(channel) = self.channels.get_mut(&group) else {
                continue;
            };
            // A channel at the server's limits loses its turn. It gets another one with its next answer.
            channel.has_turn = false;
            if channel.has_room(terms)
                && let Some(request) = channel.queue.pop_first()
            {
                self.give_turn(group);
                return Some(request);
            }
        }
        None
    }

    /// Appends a request to the output.
    pub(super) fn put(&mut self, id: u64, request: &Request) {
        put_frame(&mut self.output.bytes, |out| request.put(id, out));
    }

    /// Appends an attempt to the output, and counts it until its answer arrives. `number` is its id on the wire.
    pub(super) fn begin_attempt(&mut self, number: u64, attempt: Attempt, mut request: Request) {
        if let Some(group) = attempt.group {
            request = Request::InGroup(group, attempt.cluster, request.into());
        }
        self.put(number, &request);
        self.attempts.insert(number, attempt);

        let channel = self.channels.entry(attempt.group).or_default();
        channel.attempts += 1;
        if let Some(bytes) = attempt.bytes {
            channel.requests += 1;
            channel.bytes += bytes;
        }
    }

    /// Removes the attempt that an answer ends, and frees its place in the server's limits. Returns `None` for an unknown number, such
    /// as that of a ping.
    pub(super) fn end_attempt(
        &mut self,
        number: u64,
        answer: &Answer,
        now: Time,
    ) -> Option<Attempt> {
        let attempt = self.attempts.remove(&number)?;
        let channel = self.channels.get_mut(&attempt.group)?;
        channel.attempts -= 1;
        if let Some(bytes) = attempt.bytes {
            channel.requests -= 1;
            channel.bytes -= bytes;
            if matches!(answer, Answer::Reply(_) | Answer::Registered(_)) {
                channel.served = now;
            }
            self.give_turn(attempt.group);
        }
        Some(attempt)
    }

    /// Asks for a sign of life, unless anything was received within this time, a ping is under way, or the welcome has not arrived.
    pub(super) fn ping(&mut self, within: Span, now: Time) {
        if self.terms.is_some() && self.pinged.is_none() && self.heard + within <= now {
            self.pinged = Some(now);
            // The port answers this by itself.
            self.put(PING, &Request::Withdraw(Span(0)));
        }
    }

    /// Returns whether a ping has had no answer for `span`.
    /// Any received bytes count as the answer.
    pub(super) fn is_silent(&self, span: Span, now: Time) -> bool {
        let Some(pinged) = self.pinged else {
            return false;
        };
        // A ping cannot have an answer while it waits behind an upload. So its time begins only `span` after the last progress of one.
        let counts_from = pinged.max(self.uploaded + span);
        counts_from + span <= now
    }

    /// Returns whether a large message is on its way, in either direction, and has made progress within this time.
    pub(super) fn is_moving(&self, within: Span, now: Time) -> bool {
        let uploads = !self.output.is_empty() && now < self.uploaded + within;
        let downloads = !self.input.is_empty() && now < self.heard + within;
        uploads || downloads
    }
}
