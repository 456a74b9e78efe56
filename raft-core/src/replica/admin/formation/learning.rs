//! Updates a formation's record from the log and from reports, and derives the guards from it.
//!
//! Invariant: a node that has left the list is forgotten, and only a later configuration or the
//! report of a member makes it a past voter again.

use crate::membership::guards::Guards;
use crate::node::Status;
use crate::primitives::{ClusterId, NodeId, Term};

use super::format::{self, Record, Report, Seats};
use super::wait::FormationWait;
use super::{Formation, is_blank};

impl Formation {
    /// Learns from the committed configurations of the log. Call it after each
    /// `Observation::Configuration`, because the log may be compacted before the next poll.
    pub fn observe(&mut self, status: &Status<'_>) {
        let own = status.identity.member;
        if self.record.store != own.store {
            self.record = Record::empty(own.store);
            self.in_other_clusters.clear();
        }
        self.record.is_new |= is_blank(status);
        // Only a member can have raised the term.
        self.record.has_seen_cluster |= is_blank(status) && status.term > Term(0);
        self.record.is_solo |= has_gone_solo(status);
        self.learn_past_voters(status);
        if status.configured.index <= status.commit_index {
            if !status.is_alone_after_import() {
                self.awaited_voters = 0;
            }
            for (member, address) in &status.configuration.addresses {
                let is_current = status.configuration.member_of(member.node) == Some(*member);
                if is_current && self.list.address(member.node) == Some(address) {
                    self.unconfirmed.remove(&member.node);
                }
            }
        }
        self.update_guards(status);
    }

    /// Records that this blank store has found a cluster, which began with these seats if known.
    pub(super) fn note_cluster(&mut self, status: &Status<'_>, seats: Option<Seats>) {
        let own = status.identity.member;
        let record = &mut self.record;
        let is_bound = record.seats.iter().flatten().any(|seat| *seat == own);
        // A witness keeps its seats only while theirs is the one cluster that it has seen.
        let is_only_cluster = !record.has_seen_cluster || record.seats == seats;
        if !is_bound {
            record.seats = seats.filter(|seats| is_only_cluster && !seats.contains(&own));
        }
        record.has_seen_cluster = true;
    }

    /// Notes whether a member has the same list. While lists change, one such member is enough.
    pub(super) fn compare_lists(&mut self, reports: &[(NodeId, Report)]) {
        let own_list = format::hash(&self.list.nodes);
        for (_, report) in reports.iter().filter(|(_, report)| !report.is_blank()) {
            self.shares_list = self.shares_list.max(Some(report.list == own_list));
        }
    }

    /// Learns from the reports that a member of a cluster has received.
    pub(super) fn learn_from_members(&mut self, status: &Status<'_>, reports: &[(NodeId, Report)]) {
        // A restart is the way to forget a cluster whose nodes are gone.
        if self.last_answers.is_none() {
            self.in_other_clusters.clear();
        }
        for (node, report) in reports {
            let is_of_own_cluster = report.cluster == status.identity.cluster;
            self.record.is_solo |= is_of_own_cluster && report.is_solo();
            // A detached store that was kept would bring back the nodes that all have forgotten.
            if is_of_own_cluster && status.configuration.contains(report.member) {
                let voters = report.past_voters.iter().copied();
                let listed = voters.filter(|node| self.list.address(*node).is_some());
                self.record.past_voters.extend(listed);
            }
            // Another node at a listed address tells nothing about the listed one.
            if report.member.node == *node {
                self.in_other_clusters.retain(|known| known != node);
                if !is_of_own_cluster && !report.is_blank() {
                    self.in_other_clusters.push(*node);
                }
            }
        }
        self.in_other_clusters.sort_unstable();
    }

    pub(super) fn update_guards(&mut self, status: &Status<'_>) {
        let own = status.identity.member;
        // A past voter that is a learner now was demoted, and stays so.
        let will_be_promoted =
            self.shares_list != Some(false) && !self.record.past_voters.contains(&own.node);
        let is_to_vote = status.configuration.is_voter(own) || will_be_promoted;
        let wait = self.waiting_for(status);
        let goes_on = wait.is_some_and(|wait| !wait.advises_init());
        let found_cluster = wait.and_then(FormationWait::cluster);
        self.record.rival = self.rival(status);
        self.guards = Guards {
            is_bound: goes_on && self.record.seats.is_some(),
            is_unasked: is_blank(status) && self.last_answers.is_none(),
            found_cluster: found_cluster.unwrap_or(ClusterId::NONE),
            seeks_vote: self.list.forms_cluster && self.record.is_new && is_to_vote,
            awaited_voters: self.awaited_voters,
            rival: self.record.rival,
        };
    }

    fn learn_past_voters(&mut self, status: &Status<'_>) {
        let own = status.identity.member;
        let record = &mut self.record;
        // Earlier ones may be those of another cluster, after `Solo` or the restore of a backup.
        let committed = status.committed_configurations();
        let of_own_cluster = committed.skip_while(|(_, earlier)| !earlier.contains(own));
        for (index, configuration) in of_own_cluster {
            if index > record.learned_until || index == status.configured.index {
                let voters = configuration.voters.iter().chain(&configuration.outgoing);
                record.past_voters.extend(voters.map(|voter| voter.node));
                record.learned_until = record.learned_until.max(index);
            }
            record.is_new &= configuration.is_joint() || !configuration.is_voter(own);
        }
        let list = &self.list;
        record
            .past_voters
            .retain(|node| list.address(*node).is_some());
    }

    /// Returns a listed node whose cluster may take writes, so that this one must not.
    fn rival(&self, status: &Status<'_>) -> Option<NodeId> {
        let rival = *self.in_other_clusters.first()?;
        let voters = status.configuration.voters.iter();
        let listed = voters.filter(|voter| self.list.address(voter.node).is_some());
        let has_majority = listed.count() >= self.list.majority() as usize;
        // With `Solo`, an operator has chosen this cluster.
        (!has_majority && !self.record.is_solo).then_some(rival)
    }
}

/// Returns whether the log shows that this store became the only voter without having been a member.
fn has_gone_solo(status: &Status<'_>) -> bool {
    let own = status.identity.member;
    let mut configurations = status.committed_configurations().map(|(_, known)| known);
    // `Init` follows a configuration without voters, and an import follows none.
    let follows_cluster = configurations
        .find(|earlier| !earlier.voters.is_empty())
        .is_some_and(|first| !first.contains(own));
    let first_with_own = configurations.find(|later| later.contains(own));
    follows_cluster && first_with_own.is_some_and(|first| first.voters.iter().eq([&own]))
}
