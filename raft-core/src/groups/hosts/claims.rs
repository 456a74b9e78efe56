//! The links of a host, and the exchange of claims between them and its replicas.
//!
//! Read first: `protocol/link.rs`. A *claim* states that a store leads or follows another one in a term, and replaces the heartbeats of an
//! idle group. A *partner* of a replica is a member with which it exchanges claims: the leader, and for a leader also its peers.
//!
//! A replica is known by its index in the table of slots. To *queue* it is to have it drained soon, in its *turn*
//! (`turns/serve.rs`). `Partner::claims` tells whether the replica makes its own claim, and `Partner::link` is the state that it was
//! last given.
//!
//! Invariant: after each drain of a replica, its view of the links and its own claims are compared with the links. So no
//! change is missed, in whichever order messages and pulses arrive.

use alloc::vec::Vec;

use rand_core::Rng;

use crate::event::{Input, LinkState};
use crate::groups::protocol::link::{Claim, Link, Pulse};
use crate::groups::protocol::packet::{Content, HostMessage, Packet};
use crate::groups::replicas::slot::{Slot, SlotIndex};
use crate::groups::{Groups, GroupsOutput};
use crate::node::Partner;
use crate::primitives::{Identity, NodeId};
use crate::replica::StateMachine;

/// The number of links from which pulses of hosts that are not known are ignored. It bounds the memory that they can take.
const LINKS_MAX: usize = 1_024;

impl<S: StateMachine> Groups<S> {
    /// Returns the hosts with which this one exchanges pulses, and whether each link is up.
    pub fn links(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.links.iter().map(|(host, link)| (*host, link.is_up()))
    }

    /// Returns whether a host runs, and its pulses show a release that is too old. All of its packets
    /// are dropped, and creations and procedures fail meanwhile.
    #[must_use]
    #[inline]
    pub fn is_outdated(&self, host: NodeId) -> bool {
        self.has_met_outdated_host && self.links.get(&host).is_some_and(Link::is_outdated)
    }

    /// Takes down the links whose time is over, and appends pulses to `outputs` if they are due. A drain begins with this once
    /// `links_due` has come.
    pub(in crate::groups) fn tick_links(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        self.expire_links();

        if self.now >= self.pulse_due {
            self.pulse_due = self.now + self.options.pulse_interval;
            self.send_pulses(outputs);
            self.do_periodic_work();
        }

        self.links_due = self.pulse_due;
        for link in self.links.values() {
            self.links_due = self.links_due.min(link.deadline(self.options.link_timeout));
        }
    }

    /// Takes down the links without a recent echo, and removes those that neither host lists any more.
    fn expire_links(&mut self) {
        let mut expired = Vec::new();
        for (host, link) in &mut self.links {
            link.expire_version(self.now, self.options.link_timeout);
            if link.deadline(self.options.link_timeout) <= self.now {
                expired.push(*host);
            }
        }
        for host in expired {
            self.take_down(host);
        }

        let links_before = self.links.len();
        self.links.retain(|_, link| self.now < link.ends);
        // The address of a host is forgotten with its link.
        if self.links.len() < links_before {
            self.report_addresses();
        }
    }

    /// Appends a pulse for each link to `outputs`, whether the link is up or down.
    fn send_pulses(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        let versions = self.agreements.for_pulses();
        for (host, link) in &mut self.links {
            let content = Content::Pulse(link.next_pulse(versions));
            let message = HostMessage {
                from: self.node,
                to: *host,
                note: self.known_hosts.note_for(link, &content),
                content,
            };
            outputs.push(GroupsOutput::Send(Packet::Host(message.into())));
        }
    }

    /// Does the work that has no timer of its own, once in each `pulse_interval`.
    fn do_periodic_work(&mut self) {
        self.campaigns.granted_since_pulse = 0;
        self.campaigns.handovers_since_pulse = 0;
        self.tickets.retain(|_, ticket| self.now < ticket.until);
        self.look_for_twins();
        self.repeat_address();
        self.follow_connectivity();
        self.check_snapshot_sources();
        self.balance_if_due();
        self.advance_agreements();
    }

    /// Handles the pulse of a host, and queues the replicas that its claims or a change of its link concern.
    pub(in crate::groups) fn on_pulse(&mut self, host: NodeId, pulse: &Pulse) {
        // A host that lists this one becomes known. A forgotten one only gets a link, which each such pulse prolongs.
        let ends = self.now + self.options.link_timeout;
        let is_new = !self.links.contains_key(&host) && host != self.node;
        if is_new && pulse.is_listed && self.links.len() < LINKS_MAX {
            let link = Link::new(self.now, self.random.next_u64(), ends);
            self.links.insert(host, link);
            self.meet_host(host);
        }
        let Some(link) = self.links.get_mut(&host) else {
            return;
        };
        if pulse.is_listed {
            link.ends = link.ends.max(ends);
        }

        let was_up = link.is_up();
        let previous_version = link.peer_version;
        let next_session = || self.random.next_u64();
        let claim_changed = |group| {
            if let Some(slot_index) = self.slots.of_group(group) {
                self.slots[slot_index].has_link_changes = true;
                self.schedule.mark_ready(slot_index);
            }
        };
        link.receive(self.now, pulse, next_session, claim_changed);
        let is_up = link.is_up();
        let version = link.peer_version;
        self.has_met_outdated_host |= link.is_outdated();

        if is_up != was_up {
            self.link_changed(host);
        }
        // While the link was down, either host may have created a group with an id that the other one uses.
        if is_up && !was_up {
            self.compare_all_clusters(host);
        }
        // Some questions are sent only to hosts of a known version.
        if version != previous_version {
            self.repeat_calls_with(host);
            self.procedures.resume(self.now);
        }
    }

    /// Handles `GroupsInput::HostDown`, the driver's optional and possibly false report that a host's process has ended. The followers
    /// of its leaders get `PeerDown`, so they campaign without waiting for a whole election timeout.
    pub(in crate::groups) fn on_host_down(&mut self, host: NodeId) {
        if let Some(link) = self.links.get_mut(&host) {
            link.note_ended();
        }
        // A repeated report wakes nobody. Without a link that is up, no claim is in force, so the election timeouts already run.
        if !self.links.get(&host).is_some_and(Link::is_up) {
            return;
        }

        // This also queues the followers, and removes the empty slots from the index.
        self.take_down(host);
        for slot_index in self.by_host.slot_indexes(host) {
            let slot = &mut self.slots[slot_index];
            if let Some(leader) = slot.replica.node().leader()
                && leader.node == host
            {
                slot.give(self.now, Input::PeerDown { peer: leader });
            }
        }
    }

    /// Takes the link to a host down, which ends all claims on it, and queues the replicas that this concerns.
    fn take_down(&mut self, host: NodeId) {
        if let Some(link) = self.links.get_mut(&host) {
            link.reset(self.random.next_u64());
            self.link_changed(host);
        }
    }

    /// Queues the replicas that a change of the link to a host concerns. If the link has come up, it gets all of their claims.
    pub(super) fn link_changed(&mut self, host: NodeId) {
        let is_up = self.links.get(&host).is_some_and(Link::is_up);
        if is_up {
            self.campaigns.link_came_up();
        }

        // The index may name too many slots. So it is emptied, and only the replicas that the link still concerns return to it.
        for slot_index in self.by_host.remove(host) {
            let Some(slot) = self.slots.at_mut(slot_index) else {
                continue;
            };
            if slot.campaigner.is_active() {
                self.by_host.insert(host, slot_index);
                self.relink_campaign(slot_index, is_up);
            }

            let slot = &mut self.slots[slot_index];
            if slot.has_partner_or_leader_on(host) {
                slot.has_link_changes = true;
                self.by_host.insert(host, slot_index);
                self.schedule.mark_ready(slot_index);

                // A link comes up without claims. One that is down ignores them.
                let mut partners = slot.partners.clone();
                partners.retain(|partner| partner.member.node == host);
                self.make_claims(slot_index, &partners);
            }
        }
    }

    /// Tells a replica what has changed on the links, and the links what has changed in its claims. It is called at the end of
    /// each full turn. With `has_link_changes`, it is also called before the replica's next input or drain.
    #[inline]
    pub(in crate::groups) fn exchange_claims(&mut self, slot_index: SlotIndex) {
        let slot = &self.slots[slot_index];
        if slot.has_link_changes || !slot.are_partners_unchanged() {
            self.exchange_changed_claims(slot_index);
        }
    }

    /// The rare part of [`Groups::exchange_claims`].
    #[cold]
    fn exchange_changed_claims(&mut self, slot_index: SlotIndex) {
        // The replica is told first, because its own claims depend on those of its partners.
        self.report_link_states(slot_index);
        self.update_own_claims(slot_index);

        let slot = &mut self.slots[slot_index];
        slot.has_link_changes = false;
        slot.needs_full_turn = true;
    }

    /// Gives a replica an input for each partner whose link is in another state than the replica knows.
    fn report_link_states(&mut self, slot_index: SlotIndex) {
        let node = self.slots[slot_index].replica.node();
        let own = node.identity();
        for partner in Vec::from_iter(node.claims().partners()) {
            self.by_host.insert(partner.member.node, slot_index);
            if let Some(input) = self.link_update_for(own, partner) {
                self.slots[slot_index].give(self.now, input);
                self.schedule.mark_ready(slot_index);
            }
        }
    }

    /// Stores the present partners of a replica, and passes the differences from its previous claims to the links.
    fn update_own_claims(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let mut new = Vec::from_iter(slot.replica.node().claims().partners());
        let mut old = core::mem::replace(&mut slot.partners, new.clone());

        // A claim that is in both lists stays in force, and takes no room in a pulse.
        new.retain(|partner| !has_same_claim(&old, partner));
        old.retain(|partner| !has_same_claim(&slot.partners, partner));

        // A link keeps the latest change for each receiver. So a claim for a new term has to follow the withdrawal of the old one.
        self.withdraw_claims(slot_index, &old);
        self.make_claims(slot_index, &new);
    }

    /// Passes the claims that a replica makes on these partners to their links.
    fn make_claims(&mut self, slot_index: SlotIndex, partners: &[Partner]) {
        let slot = &self.slots[slot_index];
        for partner in partners.iter().filter(|partner| partner.claims) {
            if let Some(link) = self.links.get_mut(&partner.member.node) {
                let claim = Claim {
                    store: slot.member().store,
                    boot: slot.id.boot,
                    term: partner.term,
                };
                link.set_claim((slot.id.group, partner.member.store), Some(claim));
            }
        }
    }

    /// Withdraws the claims that a replica has made on these partners.
    pub(in crate::groups) fn withdraw_claims(
        &mut self,
        slot_index: SlotIndex,
        partners: &[Partner],
    ) {
        let group = self.slots[slot_index].id.group;
        for partner in partners.iter().filter(|partner| partner.claims) {
            if let Some(link) = self.links.get_mut(&partner.member.node) {
                link.set_claim((group, partner.member.store), None);
            }
        }
    }

    /// Returns the input for the replica `own` if its view of the link to a partner is out of date.
    fn link_update_for(&self, own: Identity, partner: Partner) -> Option<Input> {
        let peer = partner.member;
        let link = self.links.get(&peer.node);
        let claim = link.and_then(|link| link.claim_on((own.group, own.member.store)));
        let is_in_force = claim.is_some_and(|claim| is_claim_of(partner, claim));
        // A leader is among its own partners, and needs no link to itself.
        let is_itself = peer == own.member;
        // Another store on this host is one that was deleted. Nothing is known of a host without a link.
        let is_down = peer.node == self.node || link.is_some_and(|link| !link.is_up());
        // Only a leader tells a link that is down from one that is up, and only its peers have a `boot`.
        let is_peer_of_leader = partner.boot.is_some();

        let state = if is_in_force || is_itself {
            LinkState::Claimed
        } else if is_down && is_peer_of_leader {
            LinkState::Down
        } else {
            LinkState::Up
        };
        if state == partner.link {
            return None;
        }

        Some(Input::Link {
            peer,
            term: partner.term,
            state,
            heard: link.map_or(self.now, |link| link.heard),
        })
    }
}

impl<S: StateMachine> Slot<S> {
    /// Returns whether a partner or the leader of the replica is on a host. A group with leases has a leader, but no partners.
    fn has_partner_or_leader_on(&self, host: NodeId) -> bool {
        let leader = self.replica.node().leader();
        let partners = self.partners.iter().map(|partner| partner.member);
        partners.chain(leader).any(|member| member.node == host)
    }
}

/// Returns whether a received claim was made by this partner, in its term. If the replica relies on the state of one boot of the
/// partner, the claim has to come from that boot.
fn is_claim_of(partner: Partner, claim: Claim) -> bool {
    claim.store == partner.member.store
        && claim.term == partner.term
        && partner.boot.is_none_or(|boot| boot == claim.boot)
}

/// Returns whether a list has the same member as `partner` in the same term, and agrees on whether the replica makes a claim on it.
fn has_same_claim(list: &[Partner], partner: &Partner) -> bool {
    list.iter().any(|listed| {
        listed.member == partner.member
            && listed.term == partner.term
            && listed.claims == partner.claims
    })
}
