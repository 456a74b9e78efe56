//! The histories of all groups, and the outcomes of requests.
//!
//! Invariant: a history belongs to a cluster, so a new group with the id of a deleted one begins with none.

use raft_core::collections::{IdMap, VecMap};
use raft_core::{Bytes, ClusterId, GroupId, Identity, NodeId, RequestId};

use super::advice::UNCHANGED;
use super::observations::{Observations, brief};
use super::reads::Read;

/// The group in the test of single nodes. No host has it.
pub(super) const SINGLE: GroupId = GroupId(0);

pub(super) const APART: &str = "Also keep the stores apart: name entries and snapshots by the whole group id and the store id, \
    and let no truncation, compaction or deletion reach beyond its store";

#[derive(Default)]
pub(super) struct Ledger {
    observations: VecMap<ClusterId, Observations>,
    /// The number of requests so far.
    requests: u64,
    /// The commands that were not acknowledged, each with the replica that got it.
    pub(super) commands: IdMap<RequestId, (Identity, Bytes)>,
    /// The commands that were acknowledged since the latest check.
    acknowledged: Vec<(Identity, Bytes)>,
    /// The reads that were not answered.
    pub(super) reads: IdMap<RequestId, Read>,
    /// The latest command or read that has succeeded in each group.
    pub(super) succeeded: VecMap<GroupId, RequestId>,
}

impl Ledger {
    pub(super) fn observations(&mut self, cluster: ClusterId) -> &mut Observations {
        self.observations.get_or_default(cluster)
    }

    /// Returns all commands that a node of a cluster has applied, in order.
    pub(super) fn journal(&self, cluster: ClusterId) -> &[Bytes] {
        let observed = self.observations.get(&cluster);
        observed.map_or(&[], |observed| &observed.journal)
    }

    pub(super) const fn new_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    pub(super) fn new_command(&mut self, replica: Identity, command: Bytes) -> RequestId {
        let request = self.new_request();
        let observed = self.observations(replica.cluster);
        observed.proposed.push(command.clone());
        self.commands.insert(request, (replica, command));
        request
    }

    pub(super) fn new_read(&mut self, replica: Identity, is_cut_off: bool) -> RequestId {
        let request = self.new_request();
        let read = Read {
            replica,
            applied: self.journal(replica.cluster).len(),
            is_cut_off,
        };
        self.reads.insert(request, read);
        request
    }

    /// Records and checks the acknowledgements and answers of a step.
    pub(super) fn record(
        &mut self,
        acknowledged: &[RequestId],
        answered: &[(RequestId, usize)],
    ) -> Result<(), String> {
        for &request in acknowledged {
            if let Some((replica, command)) = self.commands.remove(&request) {
                self.acknowledged.push((replica, command));
                self.succeed(replica.group, request);
            }
        }
        for &(request, found) in answered {
            let Some(read) = self.reads.remove(&request) else {
                let advice = "call `Out::answer` once for a read, and only for a read";
                return Err(format!("answers the unknown {request:?}: {advice}"));
            };
            let proposed = self.observations(read.replica.cluster).proposed.len();
            let checked = read.check(found, proposed);
            checked.map_err(|text| in_group(read.replica.group, &text))?;
            self.succeed(read.replica.group, request);
        }
        Ok(())
    }

    /// Checks that all acknowledged commands were applied by their groups. An error has the node
    /// that has acknowledged a lost one.
    pub(super) fn find_acknowledged(&mut self) -> Result<(), (NodeId, String)> {
        for (replica, command) in std::mem::take(&mut self.acknowledged) {
            if !self.journal(replica.cluster).contains(&command) {
                let advice = "acknowledge only `Outcome::Committed`, or an `Output::Reply` whose result is `Ok`";
                let lost = brief(&command);
                let text =
                    format!("has acknowledged {lost}, and no node has it: {advice}; {UNCHANGED}");
                return Err((replica.member.node, in_group(replica.group, &text)));
            }
        }
        Ok(())
    }

    fn succeed(&mut self, group: GroupId, request: RequestId) {
        let latest = self.succeeded.get_or_insert(group, request);
        *latest = request.max(*latest);
    }
}

/// Adds the group to the description of a mistake of a host.
pub(super) fn in_group(group: GroupId, text: &str) -> String {
    match group {
        SINGLE => text.to_string(),
        _ => format!("in group {group} {text}"),
    }
}

/// Describes a store with wrong contents. On a host, the work of another store can be the cause.
pub(super) fn of_store(group: GroupId, text: &str) -> String {
    match group {
        SINGLE => text.to_string(),
        _ => format!("in group {group} {text}. {APART}"),
    }
}
