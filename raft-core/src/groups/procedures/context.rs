//! The part of a host that a procedure uses: its time, its links and its way to send.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use rand_chacha::ChaCha8Rng;
use rand_core::Rng;

use crate::groups::link::Link;
use crate::groups::options::GroupsOptions;
use crate::groups::packet::Content;
use crate::types::{NodeId, Span, Time};

use super::interface::Obstacle;
use super::messages::Order;

pub(super) struct Context<'a> {
    pub(super) node: NodeId,
    pub(super) now: Time,
    /// When the procedure that is being continued has begun.
    pub(super) begun: Time,
    pub(super) options: &'a GroupsOptions,
    pub(super) links: &'a BTreeMap<NodeId, Link>,
    pub(super) random: &'a mut ChaCha8Rng,
    pub(super) sent: Vec<(NodeId, Content)>,
    /// The earliest time at which a procedure has to go on without a message.
    pub(super) due: Time,
}

impl Context<'_> {
    /// Returns this host and all linked ones.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.links.keys().copied().chain([self.node])
    }

    /// Returns whether a host is gone for good: the operator has taken it off the list, and it does not answer.
    pub(super) fn has_left(&self, host: NodeId) -> bool {
        let link = self.links.get(&host);
        host != self.node && link.is_none_or(|link| !link.is_listed() && !link.is_up())
    }

    pub(super) fn check_known(&self, host: NodeId) -> Result<(), Obstacle> {
        if host == self.node || self.links.contains_key(&host) {
            Ok(())
        } else {
            Err(Obstacle::UnknownHost(host))
        }
    }

    pub(super) fn check_version(&self, host: NodeId) -> Result<(), Obstacle> {
        match self.links.get(&host) {
            Some(link) if link.is_up() && !link.has_procedures() => Err(Obstacle::Outdated(host)),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) const fn timeouts(&self, count: u64) -> Span {
        self.options.link_timeout.times(count)
    }

    pub(super) fn new_call(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Sends an order, unless the host is not known to understand it. Orders may be lost anyway.
    pub(super) fn send(&mut self, host: NodeId, order: Order) {
        if host == self.node || self.links.get(&host).is_some_and(Link::has_procedures) {
            self.sent.push((host, Content::Order(Box::new(order))));
        }
    }

    /// Returns whether a time has come. If not, the procedure is continued then.
    pub(super) fn has_reached(&mut self, time: Time) -> bool {
        if self.now < time {
            self.due = self.due.min(time);
        }
        self.now >= time
    }
}
