//! The programs on simulated servers, which know the commands up to some version.
//!
//! Invariant: only an operator changes the program of a server, and each change is recorded with its time.

use raft_core::collections::VecMap;
use raft_core::{NodeId, Payload, Persist, RequestId, Time, Versions};

use super::cluster::Cluster;
use super::state::World;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The node that keeps the way back open, in runs whose members agree by themselves.
const HOLDING_NODE: NodeId = NodeId(2);

/// The program on a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Program {
    /// The latest version of commands that it knows; `None` if the state machine decides that.
    pub(crate) version: Option<u32>,
    /// The time of its installation.
    pub(super) since: Time,
    /// Whether it runs with `Options::holds_versions`.
    pub(crate) holds_versions: bool,
}

/// The agreements that leaders wrote to their logs: the time of the first one for each version.
pub(super) type Agreements = VecMap<u32, Time>;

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
        let may_hold = self.has_versions && self.setup.agrees_unasked && node == HOLDING_NODE;
        let server = self.server_mut(node);
        server.halted = None;
        let version = Some(version);
        // The hold comes with an upgrade, and the next installation ends it.
        let holds_versions = may_hold && version > server.program.version;
        server.program = Program {
            version,
            since,
            holds_versions,
        };
    }

    pub(crate) fn runs_old_program(&self, node: NodeId) -> bool {
        self.setup.old_version.is_some()
            && self.server(node).program.version == self.setup.old_version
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

    /// Tells a node which versions the program of a new member knows.
    pub(super) fn introduce(&mut self, node: NodeId, joiner: NodeId) {
        let server = self.server(joiner);
        let version = server
            .program
            .version
            .filter(|_| self.setup.old_version.is_none() || self.runs_old_program(joiner));
        let version = version.unwrap_or_else(|| self.setup.hooks.fresh().commands_version());
        let member = server.member;
        if let Some(replica) = self.given(node) {
            replica.introduce(member, Versions::of_program(version));
        }
    }

    /// Records the agreements that a node writes to its log.
    pub(super) fn note_agreements(&mut self, persist: &Persist) {
        for entry in persist.entries.iter() {
            if let Payload::Command(command) = &entry.payload
                && let Some(versions) = Versions::of_command(command)
            {
                self.agreements.get_or_insert(versions.commands, self.now);
            }
        }
    }

    /// Returns whether an operator caused that a node's program does not know an agreement: the program was installed
    /// after the members had confirmed the version, or too late for the leader to notice it.
    pub(crate) fn is_outdated_by_operator(&self, node: NodeId, agreed: u32) -> bool {
        let program = self.server(node).program;
        // The leader relies on answers of the last two election timeouts. Clocks differ, and answers take time.
        let notice = self.setup.options.election_timeout.0 * 10;
        let known = program.version.is_some_and(|version| version >= agreed);
        let written = self.agreements.get(&agreed);
        !known && written.is_some_and(|written| program.since.0 + notice >= written.0)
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
        let found = replica.agreed_version();
        let machine = replica.unchecked_machine().agreed;
        let Some(expected) = self.judge.agreed_at(node, applied) else {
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
