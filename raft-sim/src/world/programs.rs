//! The programs on simulated servers, which know the commands up to some version.
//!
//! Invariant: only an operator changes the program of a server, and each change is recorded with its time.

use std::collections::BTreeSet;

use raft_core::collections::VecMap;
use raft_core::replica::ReplicaInput;
use raft_core::{
    Body, Index, Input, NodeId, Payload, Persist, RequestId, RoleKind, Term, Time, Versions,
};

use super::cluster::Cluster;
use super::state::World;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The node that keeps the way back open, in runs whose members agree by themselves.
const HOLDING_NODE: NodeId = NodeId(2);

/// The program on a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Installation {
    /// The latest version of commands that it knows; `None` if the state machine decides that.
    pub(crate) version: Option<u32>,
    /// The time of its installation.
    pub(super) since: Time,
    /// Whether it runs with `Options::holds_versions`.
    pub(crate) holds_versions: bool,
}

/// The agreements that leaders wrote to their logs: the time of the first one for each version.
pub(super) type Agreements = VecMap<u32, Time>;

/// The answers that the candidates of a new cluster have received from its founders.
#[derive(Debug, Default)]
pub(super) struct Founding {
    /// For each candidate, the founders that have answered it, with the term of the campaign.
    ballots: VecMap<NodeId, BTreeSet<(Term, NodeId)>>,
    /// For the version of a first agreement, the founders that had not answered its leader.
    unheard: VecMap<u32, Vec<NodeId>>,
}

impl<S: Machine> World<S> {
    /// Stops a server, and installs a program that knows the commands up to a version.
    pub(super) fn install(&mut self, node: NodeId, version: u32) {
        self.end(
            node,
            match self.setup.old_version {
                Some(old) if old == version => "stopped for the old program",
                Some(_) => "stopped for the new program",
                None => "stopped for another program",
            },
        );
        let since = self.now;
        let may_hold = self.group.has_versions && self.setup.agrees_unasked && node == HOLDING_NODE;
        let server = self.server_mut(node);
        server.halted = None;
        let version = Some(version);
        // The hold comes with an upgrade, and the next installation ends it.
        let holds_versions = may_hold && version > server.program.version;
        server.program = Installation {
            version,
            since,
            holds_versions,
        };
    }

    pub(crate) fn runs_old_program(&self, node: NodeId) -> bool {
        self.server(node).runs_old_program(&self.setup)
    }

    /// Asks for an agreement on a version, like an operator.
    pub(super) fn agree(
        &mut self,
        at: Time,
        node: NodeId,
        request: RequestId,
        order: AdminCommand,
    ) {
        if let AdminCommand::Agree { version } = order
            && let Some(replica) = self.given(node)
        {
            replica.agree_version(at, request, version);
        }
    }

    /// Returns the versions that the program on a server knows.
    pub(super) fn versions_of(&self, node: NodeId) -> Versions {
        let installed = self.server(node).program.version;
        let version =
            installed.filter(|_| self.setup.old_version.is_none() || self.runs_old_program(node));
        Versions::of_program(version.unwrap_or_else(|| self.group.hooks.fresh().commands_version()))
    }

    /// Tells a node which versions the program of a new member knows.
    pub(super) fn introduce(&mut self, node: NodeId, joiner: NodeId) {
        let input = ReplicaInput::Introduced(self.server(joiner).member, self.versions_of(joiner));
        if let Some(replica) = self.given(node) {
            replica.report(Time(0), input);
        }
    }

    /// Records a reply to a candidate of a new cluster, before the candidate handles it. Hosts are
    /// left out: they know the versions of each other without a vote.
    pub(super) fn note_ballot(&mut self, node: NodeId, input: &Input) {
        if self.group.judge.commit_index() > Index(0) || self.is_hosted() {
            return;
        }
        let role = self.status(node).map(|status| status.role);
        let ballots = self.group.founding.ballots.get_or_default(node);
        if role == Some(RoleKind::Follower) {
            // The answers end with their campaign.
            ballots.clear();
        } else if role != Some(RoleKind::Leader)
            && let Input::Receive(envelope) = input
            && let Body::PreVoteReply { .. } | Body::VoteReply { .. } = envelope.body
        {
            ballots.insert((envelope.session.term, envelope.from.member.node));
        }
    }

    /// Records which founders had not answered the campaign of a leader that writes an agreement.
    fn note_unheard_founders(&mut self, node: NodeId, index: Index, version: u32) {
        let status = self.status(node);
        let Some(leader) = status.filter(|status| status.role == RoleKind::Leader) else {
            return;
        };
        let mut unheard = Vec::new();
        // Any later agreement needs the answers of all members.
        if index == Index(1)
            && let Some(ballots) = self.group.founding.ballots.get(&node)
        {
            unheard.extend(leader.configuration.voters.iter().map(|voter| voter.node));
            unheard.retain(|voter| *voter != node && !ballots.contains(&(leader.term, *voter)));
        }
        self.group.founding.unheard.insert(version, unheard);
    }

    /// Records the agreements that a node writes to its log.
    pub(super) fn note_agreements(&mut self, node: NodeId, persist: &Persist) {
        for entry in persist.entries.iter() {
            if let Payload::Command(command) = &entry.payload
                && let Some(versions) = Versions::of_command(command)
            {
                self.group
                    .agreements
                    .get_or_insert(versions.commands, self.now);
                self.note_unheard_founders(node, entry.id.index, versions.commands);
            }
        }
    }

    /// Returns whether an operator caused that a node's program does not know an agreement: the program was installed
    /// after the members had confirmed the version, or too late for the leader to notice it. Or the operator founded
    /// the cluster with an old program on a node that did not answer the campaign of the first leader.
    pub(crate) fn is_outdated_by_operator(&self, node: NodeId, agreed: u32) -> bool {
        let program = self.server(node).program;
        // The leader relies on answers of the last two election timeouts. Clocks differ, and answers take time.
        let notice = self.setup.options.election_timeout.0 * 10;
        let known = program.version.is_some_and(|version| version >= agreed);
        let written = self.group.agreements.get(&agreed);
        let is_late = written.is_some_and(|written| program.since.0 + notice >= written.0);
        let unheard = self.group.founding.unheard.get(&agreed);
        let is_unheard_founder = unheard.is_some_and(|unheard| unheard.contains(&node));
        !known && (is_late || is_unheard_founder)
    }

    /// Checks that a node has adopted the agreement that is in force at its last applied entry.
    pub(super) fn check_agreed(&mut self, node: NodeId) {
        let Some(replica) = self.replica(node) else {
            return;
        };
        // A machine with its own store starts with a later state than its node. One that is being called may be ahead.
        if self.setup.keeps_state
            || replica.is_calling()
            || replica.unchecked_machine().opened.is_some()
        {
            return;
        }
        let applied = replica.status().last_applied;
        let found = replica.agreed_versions().commands;
        let machine = replica.unchecked_machine().agreed;
        let Some(expected) = self.group.judge.agreed_at(node, applied) else {
            return;
        };
        if found != expected || machine != expected {
            let text = format!(
                "uses version {found} of the commands, and its state machine version {machine}, after entry {applied}; \
                 the members have agreed on version {expected}"
            );
            self.report(node, Invariant::EqualLogsEqualStates, text);
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Stops a host, and installs a program for all of its groups.
    pub(crate) fn install_on_host(&mut self, node: NodeId, version: u32) {
        for group in self.groups() {
            self.in_group(group, |cluster| cluster.world.install(node, version));
        }
        self.kill(node);
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{HaltReason, Span};

    use super::*;
    use crate::{Network, Registers};

    /// Regression: the documented halt of such a founder was reported as one without a fault.
    #[test]
    fn only_an_old_founder_that_did_not_answer_the_first_leader_may_halt() {
        let mut cluster = Cluster::<Registers>::new(3, 1, Network::default());
        let old = NodeId(2);
        let upgraded = [NodeId(1), NodeId(3)];
        for node in upgraded {
            cluster.order(node, AdminCommand::Install { version: 1 });
        }
        // The old program is no recent installation by the time of the agreement.
        cluster.run_for(Span::from_secs(5));
        cluster.partition(&[old], &upgraded);
        for node in upgraded {
            cluster.start(node).expect("the log is whole");
        }
        cluster.elect();
        cluster.heal();
        cluster.run_until(|cluster| cluster.halted(old).is_some());

        let reason = cluster.halted(old);
        assert!(matches!(reason, Some(HaltReason::ProgramOutdated { .. })));
        assert!(cluster.world.is_outdated_by_operator(old, 1));
        assert_eq!(
            cluster.world.group.founding.unheard.get(&1),
            Some(&vec![old])
        );
    }
}
