//! The part of a host that a procedure uses: its time, its links and its way to send.
//!
//! A *procedure* is an operation on the groups of all hosts, such as moving or balancing them. It has no timers: each time that
//! it is continued, it has to schedule its next deadline again.

use alloc::boxed::Box;
use alloc::vec::Vec;

use rand_chacha::ChaCha8Rng;
use rand_core::Rng;

use crate::collections::VecMap;
use crate::groups::interface::procedures::ProcedureError;
use crate::groups::options::GroupsOptions;
use crate::groups::protocol::link::{Link, PeerVersion};
use crate::groups::protocol::messages::Order;
use crate::groups::protocol::packet::Content;
use crate::primitives::{GroupId, NodeId, Span, Time};

/// Lent to the procedures while they are continued. It collects their messages, and the time at which they have to go on.
pub(super) struct Context<'a> {
    pub(super) node: NodeId,
    pub(super) now: Time,
    /// When the procedure that is being continued has begun.
    pub(super) begun: Time,
    /// The host that this procedure replaces, and that need not answer.
    pub(super) lost: Option<NodeId>,
    pub(super) options: &'a GroupsOptions,
    pub(super) links: &'a VecMap<NodeId, Link>,
    pub(super) random: &'a mut ChaCha8Rng,
    /// The messages that the host sends afterwards, in this order.
    pub(super) sent: Vec<Message>,
    /// The earliest time at which a procedure has to go on without a message.
    pub(super) due: Time,
}

/// A message to a host, which may be this one.
pub(super) struct Message {
    pub(super) to: NodeId,
    pub(super) content: Content,
}

impl Context<'_> {
    /// Returns this host and all linked ones.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.links.keys().copied().chain([self.node])
    }

    /// Returns whether a host is gone for good: the operator has taken it off the list, and it does not answer.
    pub(super) fn has_left(&self, host: NodeId) -> bool {
        if host == self.node {
            return false;
        }
        self.links.get(&host).is_none_or(Link::has_left)
    }

    /// Returns whether these hosts are no majority of all. Hosts that have left or are lost do not
    /// count, because nobody expects their answers.
    pub(super) fn is_minority(&self, is_among: impl Fn(NodeId) -> bool) -> bool {
        let counts = |host: &NodeId| !self.has_left(*host) && Some(*host) != self.lost;
        let all = self.hosts().filter(counts).count();
        let among = self.hosts().filter(counts).filter(|host| is_among(*host));
        2 * among.count() <= all
    }

    /// Returns whether a host is this one, or its link is up.
    pub(super) fn reaches(&self, host: NodeId) -> bool {
        host == self.node || self.links.get(&host).is_some_and(Link::is_up)
    }

    /// Returns whether a host is this one, or has sent a pulse. An earlier order would lack the note
    /// of the roster, so its answer might not name the hosts that this one has missed.
    pub(super) fn knows_version_of(&self, host: NodeId) -> bool {
        let link = self.links.get(&host);
        link.is_none_or(|link| link.peer_version != PeerVersion::Unknown)
    }

    /// Fails unless a host is this one, or has a link to it. The link may be down.
    pub(super) fn check_known(&self, host: NodeId) -> Result<(), ProcedureError> {
        if host == self.node || self.links.contains_key(&host) {
            Ok(())
        } else {
            Err(ProcedureError::UnknownHost(host))
        }
    }

    /// Returns the length of `count` link timeouts.
    pub(super) const fn link_timeouts(&self, count: u64) -> Span {
        self.options.link_timeout.times(count)
    }

    /// Draws the number that connects orders with their answers.
    pub(super) fn new_call(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Sends an order, which may be lost.
    pub(super) fn send(&mut self, to: NodeId, order: Order) {
        let content = Content::Order(Box::new(order));
        self.sent.push(Message { to, content });
    }

    /// Asks a host to create a blank store for a group.
    pub(super) fn ask_for_store(&mut self, to: NodeId, call: u64, group: GroupId) {
        let content = Content::Prepare { call, group };
        self.sent.push(Message { to, content });
    }

    /// Has the procedures continued at `time` at the latest, if that is in the future.
    pub(super) fn schedule(&mut self, time: Time) {
        if self.now < time {
            self.due = self.due.min(time);
        }
    }

    /// Returns whether `time` has come. If not, the procedures are continued then.
    pub(super) fn is_due_or_schedule(&mut self, time: Time) -> bool {
        self.schedule(time);
        self.now >= time
    }
}
