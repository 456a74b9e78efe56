//! The histories of all groups, and the outcomes of requests.
//!
//! Invariant: a history belongs to a cluster, so a new group with the id of a deleted one begins with none.

use raft_core::collections::{IdMap, VecMap};
use raft_core::groups::{GroupsError, Packet};
use raft_core::{Bytes, ClusterId, GroupId, Identity, RequestId};

use super::Out;
use crate::conformance::history::{History, brief, command_of};
use crate::conformance::reads;

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) histories: VecMap<ClusterId, History>,
    /// The number of requests so far.
    requests: u64,
    /// The replica that got each command and read.
    asked: IdMap<RequestId, Identity>,
    /// The results of the requests to hosts.
    pub(super) done: IdMap<RequestId, Result<(), GroupsError>>,
    /// The latest command that each group has acknowledged.
    pub(super) acknowledged: VecMap<GroupId, RequestId>,
    /// The latest read that each group has answered.
    pub(super) answered: VecMap<GroupId, RequestId>,
}

impl Ledger {
    pub(super) fn history(&mut self, identity: Identity) -> &mut History {
        self.histories.get_or_default(identity.cluster)
    }

    pub(super) const fn new_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    pub(super) fn new_command(&mut self, replica: Identity) -> (RequestId, Bytes) {
        let request = self.new_request();
        let command = command_of(request);
        self.asked.insert(request, replica);
        self.history(replica)
            .proposed
            .insert(request, command.clone());
        (request, command)
    }

    pub(super) fn new_read(&mut self, replica: Identity, is_cut_off: bool) -> RequestId {
        let request = self.new_request();
        self.asked.insert(request, replica);
        let history = self.history(replica);
        history
            .reads
            .begin(request, history.journal.len(), is_cut_off);
        request
    }

    /// Records and checks all that a step has sent. Returns the commands that it has acknowledged.
    pub(super) fn record(&mut self, out: &Out) -> Result<Vec<RequestId>, String> {
        for packet in &out.sent {
            if let Packet::Group(envelope) = packet {
                let sent = self.history(envelope.from).sent(&envelope.body);
                sent.map_err(|text| of_store(envelope.from.group, &text))?;
            }
        }
        for &(request, found) in &out.answered {
            let replica = *self
                .asked
                .get(&request)
                .ok_or_else(|| reads::unknown(request))?;
            let checked = self.history(replica).answered(request, found);
            checked.map_err(|text| in_group(replica.group, &text))?;
            let latest = self.answered.get_or_insert(replica.group, request);
            *latest = request.max(*latest);
        }
        self.done.extend(out.done.iter().copied());
        let mut commands = Vec::new();
        for &request in &out.acknowledged {
            if let Some(&replica) = self.asked.get(&request)
                && self.history(replica).proposed.contains_key(&request)
            {
                let latest = self.acknowledged.get_or_insert(replica.group, request);
                *latest = request.max(*latest);
                commands.push(request);
            }
        }
        Ok(commands)
    }

    /// Checks that an acknowledged command was applied by its group.
    pub(super) fn find_acknowledged(&self, request: RequestId) -> Result<(), String> {
        let replica = self.asked[&request];
        let command = command_of(request);
        if self.histories[&replica.cluster].journal.contains(&command) {
            return Ok(());
        }
        let advice = "acknowledge only an `Output::Reply` whose result is `Ok`";
        let text = format!(
            "has acknowledged {}, which no replica has applied: {advice}",
            brief(&command)
        );
        Err(in_group(replica.group, &text))
    }
}

/// Adds the group to the description of a mistake.
pub(super) fn in_group(group: GroupId, text: &str) -> String {
    format!("in group {group} {text}")
}

/// Describes a store with wrong contents. On a host, the work of another store can be the cause.
pub(super) fn of_store(group: GroupId, text: &str) -> String {
    format!("{}. {APART}", in_group(group, text))
}

pub(super) const APART: &str = "Also keep the stores apart: name entries and snapshots by the whole group id and the store id, \
    and let no truncation, compaction or deletion reach beyond its store";
