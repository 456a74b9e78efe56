//! The links of a host, and the exchange of claims between them and its replicas.
//!
//! Invariant: after each drain of a replica, its view of the links and its own claims are compared with the links. So no
//! change is missed, in whichever order messages and pulses arrive.

use alloc::vec::Vec;

use rand_core::Rng;

use crate::event::{Input, LinkState};
use crate::node::Partner;
use crate::replica::StateMachine;
use crate::types::{Identity, NodeId, Time};

use super::link::{Claim, Link, Peer, Pulse};
use super::packet::{Content, HostMessage};
use super::slot::Place;
use super::{Groups, GroupsOutput};

/// The number of links from which pulses of hosts that are not listed are ignored.
const LINKS_MAX: usize = 1_024;

impl<S: StateMachine> Groups<S> {
    /// Sets the hosts with which this one exchanges pulses. The list may include this host.
    ///
    /// Two hosts have a link if either lists the other. Groups on two hosts without one keep their heartbeats.
    pub fn set_hosts(&mut self, hosts: &[NodeId]) {
        for (host, link) in &mut self.links {
            if !hosts.contains(host) {
                link.ends = link.ends.min(self.now + self.options.link_timeout);
            }
        }
        let own = self.node;
        for &host in hosts.iter().filter(|host| **host != own) {
            if !self.links.contains_key(&host) {
                self.link_changed(host);
            }
            let link = Link::new(self.now, self.random.next_u64(), Time::NEVER);
            self.links.entry(host).or_insert(link).ends = Time::NEVER;
        }
    }

    /// Returns the hosts with which this one exchanges pulses, and whether each link is up.
    pub fn links(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.links.iter().map(|(host, link)| (*host, link.is_up()))
    }

    /// Takes down the links whose time is over, and sends pulses if they are due.
    pub(super) fn tick_links(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        let (now, timeout) = (self.now, self.options.link_timeout);
        let over = self.links.iter();
        let over = over.filter(|(_, link)| link.deadline(timeout) <= now);
        for host in over.map(|(host, _)| *host).collect::<Vec<_>>() {
            self.take_down(host);
        }
        let links = self.links.len();
        self.links.retain(|_, link| now < link.ends);
        if self.links.len() < links {
            self.report_addresses();
        }
        if now >= self.pulse_due {
            self.pulse_due = now + self.options.pulse_interval;
            self.campaigns.granted = 0;
            for (host, link) in &mut self.links {
                let (from, to, content) = (self.node, *host, Content::Pulse(link.next_pulse()));
                outputs.push(GroupsOutput::Send(HostMessage { from, to, content }.into()));
            }
            self.tickets.retain(|_, ticket| now < ticket.until);
            self.look_for_twins();
            self.repeat_address();
            self.balance_if_due();
        }
        let deadlines = self.links.values().map(|link| link.deadline(timeout));
        self.links_due = deadlines.fold(self.pulse_due, Time::min);
    }

    pub(super) fn on_pulse(&mut self, host: NodeId, pulse: &Pulse) {
        let ends = self.now + self.options.link_timeout;
        let is_new = !self.links.contains_key(&host) && host != self.node;
        if is_new && pulse.is_listed && self.links.len() < LINKS_MAX {
            let link = Link::new(self.now, self.random.next_u64(), ends);
            self.links.insert(host, link);
        }
        let Some(link) = self.links.get_mut(&host) else {
            return;
        };
        if pulse.is_listed {
            link.ends = link.ends.max(ends);
        }
        let was_up = link.is_up();
        let peer_before = link.peer;
        let changed = |group| {
            if let Some(place) = self.slots.of_group(group) {
                self.slots[place].has_news = true;
                self.schedule.mark_ready(place);
            }
        };
        link.receive(self.now, pulse, || self.random.next_u64(), changed);
        let is_up = link.is_up();
        let peer = link.peer;
        if is_up != was_up {
            self.link_changed(host);
        }
        if is_up && !was_up && peer == Peer::Current {
            self.compare_all_clusters(host);
        }
        if peer != peer_before {
            self.repeat_calls_with(host);
        }
    }

    /// Reports a failed process to the followers of its replicas. A repeated report wakes nobody.
    pub(super) fn on_host_down(&mut self, host: NodeId) {
        if !self.links.get(&host).is_some_and(Link::is_up) {
            return;
        }
        self.take_down(host);
        for place in self.by_host.places(host) {
            let slot = &mut self.slots[place];
            if let Some(peer) = slot.replica.node().leader().filter(|it| it.node == host) {
                slot.give(self.now, Input::PeerDown { peer });
            }
        }
    }

    fn take_down(&mut self, host: NodeId) {
        if let Some(link) = self.links.get_mut(&host) {
            link.reset(self.random.next_u64());
            self.link_changed(host);
        }
    }

    /// Wakes the replicas with a partner on a host. If the link has come up, it gets all of their claims.
    fn link_changed(&mut self, host: NodeId) {
        let is_up = self.links.get(&host).is_some_and(Link::is_up);
        if is_up {
            self.campaigns.link_came_up();
        }
        self.receiving
            .holders()
            .for_each(|place| self.schedule.mark_ready(place));
        for place in self.by_host.remove(host) {
            let Some(slot) = self.slots.at_mut(place) else {
                continue;
            };
            if slot.campaigner.is_active() {
                self.by_host.insert(host, place);
                self.relink_campaign(place, is_up);
            }
            let slot = &mut self.slots[place];
            let leader = slot.replica.node().leader();
            let partners = slot.partners.iter().map(|partner| partner.member);
            if partners.chain(leader).any(|member| member.node == host) {
                slot.has_news = true;
                self.by_host.insert(host, place);
                self.schedule.mark_ready(place);
                let mut partners = slot.partners.clone();
                partners.retain(|partner| partner.member.node == host);
                self.set_claims(place, &partners, true);
            }
        }
    }

    /// Tells a replica what has changed on the links, and the links what has changed in its claims.
    #[inline]
    pub(super) fn exchange_claims(&mut self, place: Place) {
        let slot = &self.slots[place];
        if slot.has_news || !slot.knows_partners() {
            self.exchange_changed_claims(place);
        }
    }

    #[cold]
    fn exchange_changed_claims(&mut self, place: Place) {
        let node = self.slots[place].replica.node();
        let (own, partners) = (node.identity(), Vec::from_iter(node.partners()));
        for partner in partners {
            self.by_host.insert(partner.member.node, place);
            if let Some(input) = self.news_for(own, partner) {
                self.slots[place].give(self.now, input);
                self.schedule.mark_ready(place);
            }
        }
        let slot = &mut self.slots[place];
        let mut new = Vec::from_iter(slot.replica.node().partners());
        let mut old = core::mem::replace(&mut slot.partners, new.clone());
        slot.has_news = false;
        slot.needs_full_turn = true;
        let claim = |it: &Partner| (it.member, it.term, it.claims);
        let same =
            |one: &Partner, others: &[Partner]| others.iter().any(|it| claim(it) == claim(one));
        new.retain(|partner| !same(partner, &old));
        old.retain(|partner| !same(partner, &slot.partners));
        self.set_claims(place, &old, false);
        self.set_claims(place, &new, true);
    }

    /// Makes or withdraws the claims of a replica on these partners.
    pub(super) fn set_claims(&mut self, place: Place, partners: &[Partner], is_made: bool) {
        let slot = &self.slots[place];
        let (store, boot) = (slot.member().store, slot.id.boot);
        for Partner { member, term, .. } in partners.iter().filter(|it| it.claims).copied() {
            if let Some(link) = self.links.get_mut(&member.node) {
                let claim = is_made.then_some(Claim { store, boot, term });
                link.set_claim((slot.id.group, member.store), claim);
            }
        }
    }

    /// Returns the input for a replica whose view of the link to a partner is out of date.
    fn news_for(&self, own: Identity, partner: Partner) -> Option<Input> {
        let (peer, term) = (partner.member, partner.term);
        let link = self.links.get(&peer.node);
        let claim = link.and_then(|link| link.claim_on((own.group, own.member.store)));
        let is_in_force = claim.is_some_and(|claim| {
            (claim.store, claim.term) == (peer.store, term)
                && partner.boot.is_none_or(|boot| boot == claim.boot)
        });
        // Another store on this host is one that was deleted. Only a leader tells a link that is down from one that is up.
        let is_down = peer.node == self.node || link.is_some_and(|link| !link.is_up());
        let state = if is_in_force || peer == own.member {
            LinkState::Claimed
        } else if is_down && partner.boot.is_some() {
            LinkState::Down
        } else {
            LinkState::Up
        };
        (state != partner.link).then(|| Input::Link {
            peer,
            term,
            state,
            heard: link.map_or(self.now, |link| link.heard),
        })
    }
}
