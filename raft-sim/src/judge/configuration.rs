//! Membership: the configuration in effect, and changes from one configuration to the next.
//!
//! Read first: chapter 4 of the dissertation.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::collections::map_of;
use raft_core::{Configuration, EntryId, Index, Input, Member, NodeId, RoleKind, Status, Time};

use super::Judge;
use super::commit::{is_majority, quorum_has};
use super::ghost::{Configured, Ghost};
use super::invariant::Invariant;
use crate::workload::machine::Machine;

/// The most members for which all combinations are tried.
const MEMBERS_TRIED: usize = 12;

impl Ghost {
    /// Records a configuration that was written to the log.
    pub(super) fn configured(&mut self, new: Configured) {
        self.configurations.retain(|known| known.index < new.index);
        self.configurations.push(new);
    }

    /// Returns the latest known configuration at or below an index.
    pub(super) fn configured_at(&self, index: Index) -> Option<Configured> {
        let mut known = self.configurations();
        known.find(|known| known.index <= index).cloned()
    }

    /// Whether the node is a voter in the latest configuration that it reported.
    pub(super) fn takes_part(&self) -> bool {
        let shown = self.shown_last();
        shown.is_some_and(|shown| shown.is_voter(self.member))
    }

    /// Whether a member is part of the latest configuration in the log, or of the last reported one.
    pub(super) fn knows(&self, member: Member) -> bool {
        let last = self
            .configurations()
            .next()
            .map(|known| &known.configuration);
        let mut known = self.shown_last().into_iter().chain(last);
        known.any(|known| known.contains(member))
    }

    /// Returns the latest configuration of the log with its index, or index 0 if it was never written to the log.
    fn believes(&self) -> Option<(Index, &Configuration)> {
        let last = self.configurations().next();
        let last = last.map(|known| (known.index, &*known.configuration));
        last.or_else(|| Some((Index(0), &**self.shown_last()?)))
    }

    /// Returns the last configuration that the node reported, in this boot or an earlier one.
    fn shown_last(&self) -> Option<&Arc<Configuration>> {
        self.shown.as_ref().or(self.shown_before.as_ref())
    }

    /// Returns the configurations that are still in the log, latest first.
    fn configurations(&self) -> impl Iterator<Item = &Configured> {
        let known = self.configurations.iter().rev();
        known.filter(|known| {
            let found = self.handed.get(known.index);
            // Forgotten entries were committed, so they are still in the log.
            found == Some(known.link) || (found.is_none() && known.index < self.handed.base())
        })
    }
}

impl<S: Machine> Judge<S> {
    /// Returns the latest configuration of a node, and its index in the log.
    pub(crate) fn configuration_of(&self, node: NodeId) -> Option<(Index, &Configuration)> {
        self.ghost(node).believes()
    }

    /// Records that a node has committed the configuration that removed it as a voter, and that this is durable.
    pub(crate) fn votes_no_more(&mut self, node: NodeId, since: Index) {
        self.ghost_mut(node).removed_at = Some(since);
    }

    /// Records the time of a node's latest input, on its clock.
    pub(crate) fn reads_clock(&mut self, node: NodeId, at: Time) {
        self.ghost_mut(node).clock = at;
    }

    /// Records an input of a node, at a time on its clock.
    pub(crate) fn given(&mut self, node: NodeId, at: Time, input: &Input) {
        let ghost = self.ghost_mut(node);
        if let Input::Receive(envelope) = input
            && ghost.leading.is_some()
        {
            ghost.answers.insert(envelope.from.member, at);
        }
    }

    /// Checks that a leader changes the voters only if the promoted ones, and a majority of all, have answered recently.
    pub(crate) fn check_voters(&mut self, id: EntryId, new: &Configuration, status: &Status<'_>) {
        let own = status.identity.member;
        let ghost = self.ghost(own.node);
        let recent = self.limits.recent;
        let leads =
            status.role == RoleKind::Leader && ghost.leading == Some(id.term) && !ghost.stranger;
        let shown = ghost.shown.as_ref().filter(|_| leads);
        let Some(old) = shown.filter(|old| old.voters != new.voters && old.contains(own)) else {
            return;
        };
        let is_recent = |at: &Time| ghost.clock - *at <= recent;
        let answers =
            |member: &Member| *member == own || ghost.answers.get(member).is_some_and(is_recent);
        let majority = is_majority(&new.voters, answers);
        if !majority || !new.voters.difference(&old.voters).all(answers) {
            let index = id.index;
            let text = format!("appends {new} as entry {index}, although some of them are silent");
            self.report(Some(own.node), Invariant::MembershipChanges, text);
        }
    }

    /// Checks that a leader which reports a change as failed has committed the configuration without it.
    pub(crate) fn check_undone(&mut self, node: NodeId, status: &Status<'_>) {
        if status.role == RoleKind::Leader && status.configured.index > status.commit_index {
            let text = "reports that a change has failed, before it is undone".to_string();
            self.report(Some(node), Invariant::RefusedHasNoEffect, text);
        }
    }

    /// Checks that the entry which a node reports for an attachment is committed, and makes the member a voter.
    pub(crate) fn check_attached(&mut self, node: NodeId, member: Member, id: EntryId) {
        let index = id.index;
        let joiner = member.node;
        let known = self.ghost(node).configured_at(index);
        let votes = known.is_none_or(|known| {
            known.index < index || known.configuration.voters.contains(&member)
        });
        if !self.is_stranger(node) && (index > self.commit_index() || !votes) {
            let text = format!("reports that entry {index} has attached node {joiner}");
            self.report(Some(node), Invariant::MembershipChanges, text);
        }
    }

    /// Returns the index of a node's latest configuration at or below an index, or 0 if it is not known.
    pub(crate) fn configured_at(&self, node: NodeId, index: Index) -> Index {
        let known = self.ghost(node).configured_at(index);
        known.map_or(Index(0), |known| known.index)
    }

    /// Whether a committed configuration from this index on has a voter on a host.
    pub(crate) fn has_made_a_voter(&self, host: NodeId, since: Index) -> bool {
        let mut known = self.ghosts.iter().flat_map(|ghost| &ghost.configurations);
        known.any(|known| {
            let votes = known
                .configuration
                .voters
                .iter()
                .any(|voter| voter.node == host);
            votes && (since..=self.commit_index()).contains(&known.index)
        })
    }

    /// Returns the committed configurations that are not forgotten, by their indexes.
    pub(crate) fn committed_configurations(&self) -> BTreeMap<Index, &Configuration> {
        map_of(self.state.configurations())
    }

    pub(crate) fn has_durable_entries(&self, node: NodeId) -> bool {
        self.ghost(node).durable.last_index() > Index(0)
    }

    /// Checks that a campaigning node is a voter in a configuration that may be in effect.
    pub(super) fn check_campaign(&mut self, node: NodeId) {
        if let Some(since) = self.ghost(node).removed_at {
            let text = format!("campaigns, although entry {since} removed it as a voter");
            self.report(Some(node), Invariant::MajoritiesMeet, text);
        }
    }

    /// Checks that a node's reported configuration is the latest one in its log.
    pub(super) fn check_configuration(&mut self, node: NodeId, status: &Status<'_>) {
        let ghost = self.ghost(node);
        let known = ghost.shown.as_deref() == Some(status.configuration);
        if self.has_handed_all(node, status) {
            let right = match ghost.configurations().next() {
                Some(last) => {
                    let shown = status.configuration;
                    // The node and its write share the configuration, unless it was read back from the disk.
                    let same = core::ptr::eq(&*last.configuration, shown);
                    last.index == status.configured.index && (same || *last.configuration == *shown)
                }
                None => status.configured.index <= ghost.handed.base(),
            };
            if !right {
                let text = format!(
                    "uses the configuration of entry {}, which is not the latest one in its log",
                    status.configured.index
                );
                self.report(Some(node), Invariant::MajoritiesMeet, text);
            }
        }
        if !known {
            self.checks += 1;
            let shown = Arc::new(status.configuration.clone());
            let votes = shown.is_voter(status.identity.member);
            let ghost = self.ghost_mut(node);
            ghost.shown = Some(shown);
            if votes && ghost.removed_at < Some(status.configured.index) {
                ghost.removed_at = None;
            }
        }
    }

    /// Checks a configuration that a leader appended: the previous one is committed, and their majorities overlap.
    pub(super) fn check_changes(&mut self, node: NodeId, first: Index, status: &Status<'_>) {
        let known: Vec<Configured> = self.ghost(node).configurations().take(2).cloned().collect();
        let [new, old] = known.as_slice() else {
            return;
        };
        if new.index < first {
            return;
        }
        self.checks += 1;
        if old.index > status.commit_index {
            let text = format!(
                "appends a configuration as entry {} while the one of entry {} is not committed",
                new.index, old.index
            );
            self.report(Some(node), Invariant::MajoritiesMeet, text);
        } else if let Some(apart) = apart(&old.configuration, &new.configuration) {
            let text = format!(
                "appends a configuration as entry {}, in which nodes {apart:?} are a majority while the other \
                 nodes are a majority of the previous one",
                new.index
            );
            self.report(Some(node), Invariant::MajoritiesMeet, text);
        }
    }
}

/// Returns members that form a majority of the new configuration while the others form a majority of the old one.
fn apart(old: &Configuration, new: &Configuration) -> Option<Vec<u64>> {
    let members: Vec<Member> = old.members().union(&new.members()).copied().collect();
    if members.len() > MEMBERS_TRIED {
        return None;
    }
    (0..1_u64 << members.len()).find_map(|set| {
        let chosen = |member: &Member| {
            let place = members.iter().position(|other| other == member);
            place.is_some_and(|place| set & (1 << place) != 0)
        };
        let decides = quorum_has(new, chosen) && quorum_has(old, |member| !chosen(member));
        let found = members.iter().filter(|member| chosen(member));
        decides.then(|| found.map(|member| member.node.0).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::apart;
    use raft_core::{Configuration, NodeId};

    use crate::events::order::member;

    fn of(nodes: &[u64]) -> Configuration {
        Configuration::of_voters(nodes.iter().map(|node| member(NodeId(*node), 0)))
    }

    #[test]
    fn majorities_overlap_if_one_voter_differs_or_in_joint_consensus() {
        let three = of(&[1, 2, 3]);
        let four = of(&[1, 2, 3, 4]);
        let five = of(&[1, 2, 3, 4, 5]);
        assert_eq!(apart(&three, &four), None);
        assert_eq!(apart(&four, &three), None);
        assert!(apart(&three, &five).is_some());
        assert!(apart(&three, &of(&[4, 5, 6])).is_some());
        let joint = three.joint_with(&of(&[4, 5, 6]));
        assert_eq!(apart(&three, &joint), None);
        assert_eq!(apart(&joint, &of(&[4, 5, 6])), None);
    }
}
