//! The hosts that a host knows: how it learns of them, forgets them, and tells the others.
//!
//! Read first: `protocol/roster.rs`. A host has a link to each host that it knows, and inventories
//! and surveys ask all of them. Each message has the digest of its sender's roster, and the roster
//! itself while the two ends differ.
//!
//! Invariant: a host learns of all hosts that another one knows before it handles an answer of that
//! one. So a group is not overlooked because its host was added while this one was down.

use rand_core::Rng;

use crate::groups::protocol::link::Link;
use crate::groups::protocol::packet::Content;
use crate::groups::protocol::roster::{Roster, RosterNote};
use crate::groups::{Groups, GroupsOutput};
use crate::primitives::{NodeId, Time};
use crate::replica::StateMachine;

/// The roster of a host.
#[derive(Debug)]
pub(in crate::groups) struct KnownHosts {
    roster: Roster,
    digest: u32,
    /// Whether the driver stores the roster. Otherwise it may not know the output for a change.
    is_stored: bool,
}

impl KnownHosts {
    /// Returns the roster of a host that knows only itself.
    pub(in crate::groups) fn new(own: NodeId) -> Self {
        let mut roster = Roster::default();
        roster.add(own);
        Self {
            digest: roster.digest(),
            roster,
            is_stored: false,
        }
    }

    /// Returns the note for a message over a link, if the other host can decode one.
    pub(in crate::groups) fn note_for(&self, link: &Link, content: &Content) -> Option<RosterNote> {
        // A link goes down when its host restarts, perhaps with an earlier release. Only a plain
        // pulse can bring it up again then.
        let has_to_be_plain = matches!(content, Content::Pulse(_)) && !link.is_up();
        if !link.knows_rosters || has_to_be_plain {
            return None;
        }
        let differs = link.roster_digest != Some(self.digest);
        Some(RosterNote {
            digest: self.digest,
            roster: differs.then(|| self.roster.clone()),
        })
    }
}

impl<S: StateMachine> Groups<S> {
    /// Gives a host that starts its stored [roster](Groups::roster), and the hosts in the
    /// configuration of its program. Call it before the first packet. From now on,
    /// [`GroupsOutput::RosterChanged`] reports each change of the roster.
    ///
    /// `listed` only adds hosts, and none that is forgotten: it may be older than the roster.
    pub fn restore_hosts(&mut self, stored: &Roster, listed: &[NodeId]) {
        self.known_hosts.is_stored = true;
        self.change_roster(|roster| {
            roster.merge(stored);
            listed.iter().for_each(|host| roster.add(*host));
        });
    }

    /// Replaces the list of all hosts, which may include this one. Each known host that it lacks is
    /// forgotten: creations and procedures no longer wait for it, and it gets no new replicas. The
    /// other hosts learn of the change, also those that are down now.
    ///
    /// A forgotten host keeps its link while it runs, so that it can be drained. Only a call on
    /// another host lists it again. Groups on two hosts without a link keep their heartbeats.
    pub fn set_hosts(&mut self, hosts: &[NodeId]) {
        let own = self.node;
        self.change_roster(|roster| roster.replace(hosts, own));
    }

    /// Returns the hosts that this one knows from its lists and from other hosts, and those that
    /// were forgotten.
    #[must_use]
    pub const fn roster(&self) -> &Roster {
        &self.known_hosts.roster
    }

    /// Adds a host that lists this one, unless it is forgotten.
    pub(super) fn meet_host(&mut self, host: NodeId) {
        self.change_roster(|roster| roster.add(host));
    }

    /// Handles the note on a message of a linked host, before the message itself.
    pub(in crate::groups) fn on_roster_note(&mut self, host: NodeId, note: RosterNote) {
        let Some(link) = self.links.get_mut(&host) else {
            return;
        };
        link.knows_rosters = true;
        link.roster_digest = Some(note.digest);

        // A forgotten host may be given any list, for example an empty one, and must not pass that on.
        // This host may have missed that it was forgotten.
        if let Some(theirs) = note.roster
            && !self.roster().has_forgotten(host)
            && !theirs.has_forgotten(host)
        {
            self.change_roster(|roster| roster.merge(&theirs));
        }
    }

    /// Applies a change to the roster. If it has an effect, updates the links and tells the driver.
    fn change_roster(&mut self, change: impl FnOnce(&mut Roster)) {
        let mut roster = self.known_hosts.roster.clone();
        change(&mut roster);
        if roster == self.known_hosts.roster {
            return;
        }
        self.follow_roster(&roster);
        self.known_hosts.digest = roster.digest();
        self.known_hosts.roster = roster;
        if self.known_hosts.is_stored {
            self.outbox.push(GroupsOutput::RosterChanged);
        }
    }

    /// Gives each known host a link, and lets the links of forgotten hosts end.
    fn follow_roster(&mut self, roster: &Roster) {
        // Such a link ends after a timeout, unless the pulses of its host say that it lists this one.
        for (host, link) in &mut self.links {
            if roster.has_forgotten(*host) {
                link.ends = link.ends.min(self.now + self.options.link_timeout);
            }
        }

        let own = self.node;
        for host in roster.known().filter(|host| *host != own) {
            if let Some(link) = self.links.get_mut(&host) {
                // An existing link keeps its state, but no longer ends.
                link.ends = Time::NEVER;
            } else {
                // A new link is down. Leaders have to learn that, or they would send heartbeats until the host appears.
                self.link_changed(host);
                let link = Link::new(self.now, self.random.next_u64(), Time::NEVER);
                self.links.insert(host, link);
            }
        }
    }
}
