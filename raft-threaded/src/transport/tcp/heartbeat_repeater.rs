//! Keeps a leader and its followers in contact while commands fill a slow link.
//!
//! Heartbeats wait behind a long append, and their replies behind forwarded commands. That can take longer than the election
//! timeout. So the receiver passes on the connection's latest heartbeat or reply again while such data arrives. The core sees a
//! duplicate, which any network may deliver: it counts as contact, but its round is old, so it confirms no read and renews no
//! lease of the leader.
//!
//! The receiver cannot tell whether the sender still leads, so it misses a former leader only after its queue has arrived. That
//! leader must not drop the queue instead: if no other node can win, it would begin the same command again in each term.

use raft_core::{Body, Envelope, Options, Span, Time};

/// The times of consensus that apply to the connections of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    heartbeat_interval: Span,
    election_timeout: Span,
}

impl Timing {
    pub(crate) const fn of(options: &Options) -> Self {
        Self {
            heartbeat_interval: options.heartbeat_interval,
            election_timeout: options.election_timeout,
        }
    }
}

/// The message that an incoming connection would repeat.
#[derive(Debug, Default)]
pub(super) struct HeartbeatRepeater {
    latest: Option<Envelope>,
    /// When the core last got a message that counts as contact.
    contact: Time,
}

impl HeartbeatRepeater {
    /// Forgets the message after an election timeout without contact. A follower then forgets the leader's round, so it would take
    /// the repetition for a new heartbeat, and its state for fresh.
    pub(super) fn expire(&mut self, now: Time, timing: Timing) {
        if now >= self.contact + timing.election_timeout {
            self.latest = None;
        }
    }

    /// Records a message that has arrived.
    pub(super) fn note(&mut self, envelope: &Envelope, now: Time) {
        let body = &envelope.body;
        // A node that asks for pre-votes neither leads nor follows, although its term is the same.
        let campaigns = matches!(body, Body::RequestPreVote { .. });
        self.latest
            .take_if(|latest| campaigns || latest.term != envelope.term);

        let is_heartbeat = matches!(body, Body::Heartbeat { .. } | Body::HeartbeatReply { .. });
        let is_append = matches!(body, Body::AppendEntries { .. } | Body::AppendReply(_));
        if is_heartbeat || is_append {
            self.contact = now;
        }
        // A session may have a long append before its first heartbeat. Until then, its first append or reply serves instead.
        let session = self.latest.as_ref().map(|latest| latest.session);
        if is_heartbeat || (is_append && session != Some(envelope.session)) {
            self.latest = Some(envelope.clone());
        }
    }

    /// Returns the message to pass on after data has arrived that holds up heartbeats, at most once in their interval.
    pub(super) fn repeat(&mut self, now: Time, timing: Timing) -> Option<Box<Envelope>> {
        if now < self.contact + timing.heartbeat_interval {
            return None;
        }
        self.contact = now;
        self.latest.clone().map(Box::new)
    }
}
