//! The invariants of a formation that must hold at every moment, and the story of a run.

use std::collections::BTreeSet;
use std::fmt::Display;

use raft_core::replica::HealthIssue;
use raft_core::{
    Configuration, EntryId, Index, Member, MembershipChange, NodeId, Outcome, Span, Status, Time,
};

use super::Formation;
use crate::judge::Invariant;

/// The silence after which a server takes an attachment for abandoned.
const ABANDONED_AFTER: Span = Span::from_secs(120);

/// The observations of a run so far.
#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The first voters of the cluster.
    pub(super) first_voters: Vec<Member>,
    /// The largest number of voters that a configuration has had.
    voters_max: usize,
    /// The number of voters that writes have to wait for.
    pub(super) awaited_voters: usize,
    /// Each node, with the nodes of each list that it was given.
    pub(super) lists: BTreeSet<(NodeId, Vec<NodeId>)>,
    /// The stores whose volumes were not mounted at some time.
    pub(super) absent_stores: BTreeSet<Member>,
    /// Whether a leader has replaced a voter by itself.
    pub(super) has_replaced: bool,
    story: Vec<(Time, String)>,
}

impl Formation {
    pub(super) fn tell(&mut self, node: NodeId, event: impl Display) {
        if !self.run.is_over() {
            let line = format!("node {node}: {event}");
            self.checker.story.push((self.run.cluster.now(), line));
        }
    }

    pub(super) fn fail(&mut self, invariant: Invariant, text: String) {
        self.run
            .cluster
            .world
            .group
            .judge
            .report(None, invariant, text);
    }

    /// Returns the events of the formation and the faults so far, in the order of their times.
    pub(super) fn story(&self) -> String {
        let now = self.run.cluster.now();
        let faults = self.run.plan.faults.iter().filter(|fault| fault.at <= now);
        let mut lines: Vec<_> = faults.map(|fault| (fault.at, fault.to_string())).collect();
        lines.extend(self.checker.story.iter().cloned());
        lines.sort_by_key(|(at, _)| *at);
        let line = |(at, text): (Time, String)| format!("{:>7} ms  {text}\n", at.0 / 1_000_000);
        lines.into_iter().map(line).collect()
    }

    pub(super) fn check_configuration(&mut self, id: EntryId, configuration: &Configuration) {
        self.checker.voters_max = self.checker.voters_max.max(configuration.voters.len());
        if self.checker.first_voters.is_empty() && id.index == Index(1) {
            self.check_first_voters(configuration);
        }
        if let Some((request, node)) = self.detaching
            && let Some(Ok(Outcome::Changed(detached_by))) = self.run.cluster.ordered(request)
            && id.term >= detached_by.term
            && id.index > detached_by.index
            && configuration.member_of(node).is_some()
        {
            let text = format!("node {node} is a member again: {configuration}");
            self.fail(Invariant::DetachedStays, text);
        }
    }

    /// Checks that an automatic change of a leader removes no voter whose disk exists.
    pub(super) fn check_removals(&mut self, old: &Configuration, change: &MembershipChange) {
        let Ok(new) = old.changed(&change.changes) else {
            return;
        };
        for removed in old.voters.difference(&new.voters) {
            self.checker.has_replaced = true;
            let exists = self.has_store(*removed);
            let was_absent = self.checker.absent_stores.contains(removed);
            // An operator has begun the replacement if the node has two stores.
            let is_begun = (old.learners.iter()).any(|learner| learner.node == removed.node);
            if (exists && !was_absent) || !(self.plan.replaces_lost || is_begun) {
                let text = format!(
                    "node {} is replaced; its disk exists: {exists}",
                    removed.node
                );
                self.fail(Invariant::OnlyLostDisks, text);
            }
        }
    }

    /// Checks that no write was acknowledged by too few voters.
    pub(super) fn check_writes_wait(&mut self) {
        let has_written = self.world().group.judge.requests.written > 0;
        if has_written && self.checker.voters_max < self.checker.awaited_voters {
            let text = "a write is acknowledged by too few voters".to_string();
            self.fail(Invariant::WritesWait, text);
        }
    }

    /// Checks the promise of readiness: if all nodes are ready, no vote belongs to a lost disk.
    pub(super) fn check_readiness(&mut self) {
        if self.lost_disks == 0 || !self.are_all_ready() {
            return;
        }
        let Some(latest) = self.statuses().max_by_key(|status| status.last) else {
            return;
        };
        let configuration = latest.configuration;
        let mut voters = configuration.voters.iter().chain(&configuration.outgoing);
        if let Some(lost) = voters.find(|voter| !self.has_store(**voter)) {
            let text = format!("all are ready, but a lost disk of node {} votes", lost.node);
            self.fail(Invariant::ReadyIsSafe, text);
        }
    }

    /// Returns whether there are at least three nodes, and all of them say that they are ready.
    pub(super) fn are_all_ready(&self) -> bool {
        // A learner whose list differs from the leader's expects no vote, so it is ready without one.
        let has_three_voters = |status: Status<'_>| status.configuration.voters.len() >= 3;
        self.list_length >= 3
            && self.detaching.is_none()
            && (!self.plan.has_different_lists || self.statuses().all(has_three_voters))
            && self.are_ready(self.list_length)
    }

    /// Returns whether probes find the first nodes ready. Each is up to date, as a read would prove.
    pub(super) fn are_ready(&self, count: usize) -> bool {
        let is_warning = |trouble: &HealthIssue| {
            matches!(
                trouble,
                HealthIssue::Lagging(_)
                    | HealthIssue::SnapshotsFail
                    | HealthIssue::SlowLinks
                    | HealthIssue::AwaitsVoters(_)
            )
        };
        self.plan.nodes().take(count).all(|node| {
            let now = self.run.cluster.local(node);
            let replica = self.world().replica(node);
            !self.run.cluster.is_paused(node)
                && replica.is_some_and(|replica| replica.staleness(now).is_some())
                && self.troubles(node).iter().all(is_warning)
        })
    }

    pub(super) fn troubles(&self, node: NodeId) -> Vec<HealthIssue> {
        let now = self.run.cluster.local(node);
        let replica = self.world().replica(node);
        replica.map_or_default(|replica| replica.troubles(now, ABANDONED_AFTER))
    }

    fn check_first_voters(&mut self, configuration: &Configuration) {
        self.checker.first_voters = configuration.voters.iter().copied().collect();
        let nodes: Vec<NodeId> = configuration
            .voters
            .iter()
            .map(|voter| voter.node)
            .collect();
        for node in &nodes {
            if !self.checker.lists.contains(&(*node, nodes.clone())) {
                let text = format!("node {node} never had the list {nodes:?}");
                self.fail(Invariant::AgreedList, text);
            }
        }
    }
}
