//! The versions of a host's groups: those that a new group begins with, and the pace of automatic
//! agreements in the others.
//!
//! Read first: `node/membership/upgrade.rs`. A group may move to any host, so all linked hosts
//! count, not only its members. Each pulse carries the versions that its sender offers.
//!
//! Invariant: while a linked host offers nothing, no group enables a version by itself that no
//! other group has enabled.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::groups::Groups;
use crate::groups::protocol::link::{HostVersions, Link, PeerVersion};
use crate::groups::replicas::slot::SlotIndex;
use crate::membership::versions::Versions;
use crate::primitives::{GroupId, Index, Time};
use crate::replica::{Replica, StateMachine};

/// The most groups of a host whose automatic agreements are in progress.
const RUNNING_MAX: usize = 8;
/// The most groups that are considered in one `pulse_interval`.
const CONSIDERED_MAX: usize = 64;
/// Link timeouts for which an attempt keeps its place, unless it succeeds or has appended its entry.
const ATTEMPT_TIMEOUTS: u64 = 4;

/// What a host knows about the versions of its groups.
#[derive(Debug, Default)]
pub(in crate::groups) struct Agreements {
    /// The latest version of commands that one of its replicas knows; `None` before the first one.
    /// Groups of other kinds may know less, which their own members state.
    known: Option<u32>,
    /// Whether a replica has `Options::holds_versions`, or the host itself.
    is_held: bool,
    /// Whether its start is over, in which it inserts the replicas of its stores.
    has_started: bool,
    /// The latest versions that any of its groups has enabled; `None` until one has begun.
    enabled: Option<Versions>,
    /// The groups that it leads, and that may lack an automatic agreement.
    behind: BTreeSet<GroupId>,
    /// The next one of them to consider.
    cursor: GroupId,
    /// The groups with an attempt in progress, and its end.
    running: Vec<(GroupId, Time)>,
}

impl Agreements {
    pub(super) fn for_pulses(&self) -> HostVersions {
        let matters = |enabled: &Versions| self.is_held || !Versions::COMMON.cover(*enabled);
        HostVersions {
            offer: self.offer(),
            enabled: self.enabled.filter(matters),
        }
    }

    /// Returns the versions that this host offers. Without a replica, it cannot know the version of
    /// its program, and so limits none.
    fn offer(&self) -> Option<Versions> {
        let commands = self.known.unwrap_or(u32::MAX);
        (!self.is_held).then_some(Versions::of_program(commands))
    }

    /// Takes the versions of a replica, after a full turn.
    pub(in crate::groups) fn observe<S: StateMachine>(&mut self, replica: &Replica<S>) {
        // The first entry of a new group has its members, and the second one its versions.
        if self.enabled.is_some() || replica.status().last_applied > Index(1) {
            let before = self.enabled.unwrap_or(Versions::COMMON);
            self.enabled = Some(before.raised_to(replica.agreed_versions()));
        }
        if replica.node().lacks_automatic_versions() {
            self.behind.insert(replica.identity().group);
        }
    }

    /// Returns the next group that may lack an agreement, in a circle.
    fn next_behind(&mut self) -> Option<GroupId> {
        let from_cursor = self.behind.range(self.cursor..);
        let group = *from_cursor.chain(&self.behind).next()?;
        self.cursor = GroupId(group.0.wrapping_add(1));
        Some(group)
    }
}

impl<S: StateMachine> Groups<S> {
    /// Keeps all linked hosts from enabling new versions, also in new groups. A replica with
    /// [`Options::holds_versions`](crate::Options::holds_versions) has the same effect, so only a
    /// host that may have no replica needs the call.
    pub const fn hold_versions(&mut self) {
        self.agreements.is_held = true;
    }

    /// Returns the latest versions with which a new group may begin: those that all linked hosts
    /// know. One that holds its versions allows what its own groups have enabled. If it has none, or
    /// runs the last release, it allows what any group has.
    #[must_use]
    pub fn versions_for_new_groups(&self) -> Versions {
        let heard = |link: &&Link| link.peer_version != PeerVersion::Unknown;
        let others = self.links.values().filter(heard).map(|link| link.versions);
        let hosts = others.chain([self.agreements.for_pulses()]);
        let enabled = hosts.clone().filter_map(|host| host.enabled);
        let enabled_anywhere = enabled.fold(Versions::COMMON, Versions::raised_to);
        let allowed = hosts.map(|host| host.offer.or(host.enabled).unwrap_or(enabled_anywhere));
        allowed.fold(Versions::of_program(u32::MAX), Versions::shared_with)
    }

    /// Takes the versions of a new replica.
    pub(in crate::groups) fn note_versions_of(&mut self, replica: &Replica<S>) {
        let agreements = &mut self.agreements;
        let before = agreements.offer();
        let known = replica.known_versions().commands;
        agreements.known = agreements.known.max(Some(known));
        agreements.is_held |= replica.node().options().holds_versions;
        // The other founders of this group should know before they begin.
        if agreements.offer() != before {
            self.pulse_due = self.now;
            self.links_due = self.now;
        }
    }

    /// Limits the versions with which a new replica begins, if its group was restored or imported.
    /// It is the only member, so no ballot tells it of other hosts.
    pub(in crate::groups) fn limit_first_agreement(&self, replica: &mut Replica<S>) {
        // During a start, any host may turn out to hold its versions.
        let allowed = if self.agreements.has_started {
            self.versions_for_new_groups()
        } else {
            Versions::COMMON
        };
        replica.limit_first_agreement(allowed);
    }

    /// Begins automatic agreements for a few groups. It is called once in each `pulse_interval`.
    pub(super) fn advance_agreements(&mut self) {
        self.agreements.has_started = true;
        if self.agreements.behind.is_empty() || !self.may_agree_unasked() {
            return;
        }
        let mut running = core::mem::take(&mut self.agreements.running);
        running.retain(|(group, until)| self.is_agreeing(*group, *until));

        for _ in 0..self.agreements.behind.len().min(CONSIDERED_MAX) {
            if running.len() >= RUNNING_MAX {
                break;
            }
            let Some(group) = self.agreements.next_behind() else {
                break;
            };
            let Some(slot_index) = self.slot_without_agreement(group) else {
                self.agreements.behind.remove(&group);
                continue;
            };
            let is_running = running.iter().any(|(other, _)| *other == group);
            if !is_running
                && self.slots[slot_index]
                    .replica
                    .node()
                    .can_agree_unasked(self.now)
            {
                self.admit(slot_index);
                self.slots[slot_index].replica.agree_if_due(self.now);
                let until = self.now + self.options.link_timeout.times(ATTEMPT_TIMEOUTS);
                running.push((group, until));
            }
        }
        self.agreements.running = running;
    }

    /// Returns whether all linked hosts are heard, and offer all versions that this one knows.
    fn may_agree_unasked(&self) -> bool {
        self.agreements.offer().is_some_and(|own| {
            let agrees = |link: &Link| link.versions.offer.is_some_and(|offer| offer.cover(own));
            self.links.values().all(|link| link.is_up() && agrees(link))
        })
    }

    /// Returns the slot of a group that this host leads, and that lacks an automatic agreement.
    fn slot_without_agreement(&self, group: GroupId) -> Option<SlotIndex> {
        let slot_index = self.slots.of_group(group)?;
        let node = self.slots[slot_index].replica.node();
        node.lacks_automatic_versions().then_some(slot_index)
    }

    /// Returns whether an attempt that has time until `until` is still in progress.
    fn is_agreeing(&self, group: GroupId, until: Time) -> bool {
        self.slots.of_group(group).is_some_and(|slot_index| {
            let node = self.slots[slot_index].replica.node();
            node.has_pending_agreement() || (node.lacks_automatic_versions() && self.now < until)
        })
    }
}
