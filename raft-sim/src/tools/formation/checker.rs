//! The rules that must hold at every moment, and the story of a run.

use std::collections::BTreeSet;
use std::fmt::Display;

use raft_core::{ClusterId, Configuration, EntryId, Member, NodeId, PeerList, Time};

use super::Rule;

/// Observes a run, and keeps its first broken rule.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The first cluster that any node has belonged to.
    pub(super) cluster: Option<ClusterId>,
    /// The first voters of that cluster.
    pub(super) first_voters: Vec<Member>,
    /// The largest number of voters that a configuration has had.
    voters_max: usize,
    /// The number of voters that writes have to wait for.
    pub(super) awaited_voters: usize,
    /// Each node, with the nodes of each list that it was given.
    lists: BTreeSet<(NodeId, Vec<NodeId>)>,
    /// The node that an operator has detached, and the entry that did it.
    pub(super) detached: Option<(NodeId, EntryId)>,
    pub(super) acknowledged: BTreeSet<u64>,
    story: Vec<String>,
    failure: Option<(Rule, String)>,
}

impl Checker {
    pub(super) fn tell(&mut self, now: Time, node: NodeId, event: impl Display) {
        if self.failure.is_none() {
            let millis = now.0 / 1_000_000;
            self.story
                .push(format!("{millis:>7} ms  node {node}: {event}"));
        }
    }

    pub(super) fn fail(&mut self, rule: Rule, text: String) {
        self.failure.get_or_insert((rule, text));
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) fn into_failure(self) -> Option<(Rule, String)> {
        let (rule, text) = self.failure?;
        Some((rule, format!("{text}\n{}", self.story.join("\n"))))
    }

    pub(super) fn note_list(&mut self, node: NodeId, list: &PeerList) {
        let nodes = list.iter().map(|(listed, _)| listed);
        self.lists.insert((node, nodes.collect()));
    }

    pub(super) fn check_cluster(&mut self, node: NodeId, found: ClusterId) {
        if found == ClusterId::NONE {
            return;
        }
        let first = *self.cluster.get_or_insert(found);
        if found != first {
            let text = format!("expected cluster {first}, found node {node} in cluster {found}");
            self.fail(Rule::OneCluster, text);
        }
    }

    pub(super) fn check_first_voters(&mut self, voters: &[Member]) {
        self.first_voters = voters.to_vec();
        let nodes: Vec<NodeId> = voters.iter().map(|voter| voter.node).collect();
        for node in &nodes {
            if !self.lists.contains(&(*node, nodes.clone())) {
                let text = format!("node {node} never had the list {nodes:?}");
                self.fail(Rule::AgreedList, text);
            }
        }
    }

    pub(super) fn check_acknowledged(&mut self, number: u64) {
        self.acknowledged.insert(number);
        if self.voters_max < self.awaited_voters {
            let text = format!("write {number} is acknowledged by too few voters");
            self.fail(Rule::WritesWait, text);
        }
    }

    pub(super) fn check_configuration(&mut self, id: EntryId, configuration: &Configuration) {
        self.voters_max = self.voters_max.max(configuration.voters.len());
        if let Some((node, detached_by)) = self.detached
            && id.term >= detached_by.term
            && id.index > detached_by.index
            && configuration.member_of(node).is_some()
        {
            let text = format!("node {node} is a member again: {configuration}");
            self.fail(Rule::DetachedStays, text);
        }
    }
}
