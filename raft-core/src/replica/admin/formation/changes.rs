//! The changes of the members that a leader derives from its list and the answers of the nodes.
//!
//! Invariant: a node that has been a voter is never added or promoted. So a node that an operator
//! has detached or demoted stays so, with any disk.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::change::MemberChange;
use crate::node::Status;
use crate::primitives::{Member, NodeId, Span};
use crate::replica::admin::Admin;
use crate::replica::admin::replace::removals;

use super::Round;
use super::format::Report;

/// Returns whether the leader has not heard from a member for this long.
pub(super) fn is_silent(status: &Status<'_>, member: Member, silence: Span) -> bool {
    let mut contacts = status.contacts();
    contacts.any(|(peer, heard, _)| peer == member && heard + silence <= status.at())
}

impl Round<'_> {
    /// Returns the changes that this leader may make, the most urgent first. The addresses of the
    /// nodes in `unconfirmed` take precedence over the configuration.
    pub(super) fn possible_changes(
        &self,
        status: &Status<'_>,
        unconfirmed: &BTreeSet<NodeId>,
        silence: Span,
    ) -> Vec<Vec<MemberChange>> {
        let mut changes = alloc::vec![self.new_addresses(status, unconfirmed)];
        // The list has become shorter while writes were waiting.
        let voters = self.list.majority();
        if status.configuration.awaited_voters > voters {
            changes.push(alloc::vec![MemberChange::AwaitVoters { voters }]);
        }
        // This leader may itself be a voter that was taken for lost.
        let reports = self.reports.values().chain([&self.own]);
        changes.extend(reports.filter_map(|report| self.replacement(status, report, silence)));
        let additions = self.additions(status);
        // One change takes a single voter to three, without a stage in which both of two are
        // needed. If that fails, one node must not keep out the others.
        if additions.len() > 1 {
            changes.push(additions.concat());
        }
        changes.extend(additions);
        changes.retain(|change| !change.is_empty());
        changes
    }

    /// Returns the change that writes listed addresses to the configuration.
    fn new_addresses(
        &self,
        status: &Status<'_>,
        unconfirmed: &BTreeSet<NodeId>,
    ) -> Vec<MemberChange> {
        let configuration = status.configuration;
        let mut moves = Vec::new();
        let mut is_due = false;
        for (node, listed) in self.list.iter() {
            let Some(member) = configuration.member_of(node) else {
                continue;
            };
            let configured = configuration.addresses.get(&member);
            if configured.is_some_and(|known| known == listed || !unconfirmed.contains(&node)) {
                continue;
            }
            // The list of this leader may be the outdated one, unless the node has the same address.
            let report = self.reports.get(&node);
            let is_certain = configured.is_none()
                || member == self.own.member
                || report.is_some_and(|report| report.address == listed);
            // Its old address must be free before another node can have it.
            let mut addresses = self.list.iter().map(|(_, address)| address);
            let is_displaced =
                configured.is_some_and(|known| addresses.any(|taken| taken == known));
            is_due |= is_certain;
            if is_certain || is_displaced {
                let address = String::from(listed);
                moves.push(MemberChange::SetAddress { node, address });
            }
        }
        if is_due { moves } else { Vec::new() }
    }

    /// Returns the change that makes the store that has answered the only one of its node. That
    /// replaces a lost store, and finishes or undoes a replacement that an earlier leader began.
    fn replacement(
        &self,
        status: &Status<'_>,
        report: &Report,
        silence: Span,
    ) -> Option<Vec<MemberChange>> {
        let configuration = status.configuration;
        let new = report.member;
        let stores = configuration.stores_of(new.node);
        if stores.iter().all(|store| *store == new) {
            return None;
        }
        let present = configuration.member_of(new.node)?;
        let address = configuration.addresses.get(&present)?;
        let is_lost = |store: &Member| *store == new || is_silent(status, *store, silence);
        // The address may have passed to a node of another deployment, which has another list.
        let is_in_its_place =
            self.list.address(new.node) == Some(address) && report.list == self.own.list;
        // A store of this cluster is the old one, if its volume came back after the replacement.
        let is_free = report.is_newcomer_to(self.own.cluster) || report.cluster == self.own.cluster;
        // With two stores, an operator or an earlier leader has ordered the replacement.
        let is_allowed = self.own.replaces_lost || stores.len() > 1;
        // The voter was taken for lost, and is back before it has lost its vote.
        let is_back = configuration.voters.contains(&new);
        let takes_over = is_back || (is_allowed && is_in_its_place && is_free);
        if !(takes_over && stores.iter().all(is_lost)) {
            return None;
        }
        let change = Admin::replacement(status, new, address.clone());
        change.ok().map(|change| change.changes)
    }

    /// Returns a change for each node that asks to become a voter for the first time.
    fn additions(&self, status: &Status<'_>) -> Vec<Vec<MemberChange>> {
        // A leader that has caught up by a snapshot may have missed the whole term of a voter.
        // A majority has not.
        let has_answered = |voter: Member| {
            let report = self.reports.get(&voter.node);
            voter == self.own.member || report.is_some_and(|report| report.member == voter)
        };
        if status.configuration.reached(has_answered) != Some(true) {
            return Vec::new();
        }
        let asks = |report: &&Report| {
            self.agrees(report)
                && report.is_newcomer_to(self.own.cluster)
                && !self.own.past_voters.contains(&report.member.node)
        };
        let addition = |report: &Report| {
            // An interrupted attempt has left a learner.
            let mut change = removals(status.configuration, report.member.node);
            change.push(MemberChange::AddVoter {
                member: report.member,
                address: report.address.clone(),
            });
            change
        };
        self.reports.values().filter(asks).map(addition).collect()
    }
}
