//! Checks of what remote clients are told, what the log gets, and what ports and nodes have to carry.
//!
//! Invariant: the expected values come from the invariant checker's log and from the links, never from a client's or a port's state.

use raft_core::remote::TaskError;
use raft_core::replica::{Batch, Command, EventLog, Filter, Position, RequestError};
use raft_core::{Bytes, GroupId, Index, NodeId, Span, Time};

use super::call::{Call, Kind, Read, Value};
use super::link::FarEnd;
use super::site::RemoteSite;
use crate::client::fault::RemoteFault;
use crate::judge::Invariant;
use crate::workload::Request;
use crate::workload::erased::ErasedCommand;
use crate::workload::machine::{number_of, place, tag_of};

/// The memory that a connection may take for short answers and the frames of replies.
const SHORT_ANSWERS_BYTES: usize = 32 << 10;
/// The time after a stall or a pause in which a client may still take a link for dead.
const SUSPICION: Span = Span::from_millis(2_000);

/// The past of a group of the present cluster.
#[derive(Default)]
pub(super) struct CommitProgress {
    /// The last entry that a linearizable reply has shown.
    acknowledged: Index,
    /// The commit index from each time on.
    pub(super) commits: Vec<(Time, Index)>,
}

impl RemoteSite {
    /// Tells the checker of the present cluster that a call is under way.
    pub(super) fn announce(&mut self, number: usize) {
        let now = self.now();
        let call = self
            .calls
            .get_mut(&number)
            .expect("calls are never removed");
        call.floor = self.commit_progress.get_or_default(call.group).acknowledged;
        let request = match &call.kind {
            Kind::Command(command) => ErasedCommand::decode(command).ok().map(Request::Command),
            Kind::Query(Read::Linearizable | Read::WithPosition, query) => {
                Some(Request::Query(query.query.clone()))
            }
            Kind::Query(Read::Stale, _) | Kind::Position | Kind::Events(..) | Kind::Backup(..) => {
                None
            }
        };
        if let Some(request) = request {
            self.run
                .cluster
                .in_group(call.group.unwrap_or(GroupId(0)), |cluster| {
                    cluster.world.group.judge.called(call.op(), now, request)
                });
        }
    }

    /// Checks the commands that have taken effect since the last look.
    pub(super) fn check_commits(&mut self) {
        let now = self.now();
        for group in self.run.cluster.groups() {
            let key = self.key(group);
            let commit = self.group(key).judge.commit_index();
            let commits = &mut self.commit_progress.get_or_default(key).commits;
            if commits.last().is_some_and(|(_, known)| *known == commit) {
                continue;
            }
            commits.push((now, commit));
            let mut commands = None;
            self.run.cluster.in_group(group, |cluster| {
                commands = cluster.world.group.judge.commands.replace(Vec::new())
            });
            for (index, command) in commands.into_iter().flatten() {
                if let Err((invariant, text)) = self.check_command(key, index, &command) {
                    self.report(invariant, text);
                }
            }
        }
    }

    pub(super) fn check_result(&mut self, number: usize, result: &Result<Value, TaskError>) {
        self.check_commits();
        // A gap has no data of the cluster.
        let is_served = !matches!(result, Err(_) | Ok(Value::Events(Err(_))));
        if is_served && let Err((invariant, text)) = self.check_home(number) {
            return self.report(invariant, text);
        }
        let call = &self.calls[&number];
        let checked = call.check_effect().and_then(|()| {
            result
                .as_ref()
                .map_or(Ok(()), |value| self.check_value(call, value))
        });
        if let Err((invariant, text)) = checked {
            return self.report(invariant, text);
        }
        let answer = if let Ok(Value::Reply(witnessed, _)) = result {
            Ok(witnessed.clone())
        } else {
            Err(RequestError::Unknown)
        };
        if let Ok(witnessed) = &answer {
            let progress = self.commit_progress.get_or_default(call.group);
            progress.acknowledged = progress.acknowledged.max(witnessed.at);
        }
        self.run
            .cluster
            .in_group(call.group.unwrap_or(GroupId(0)), |cluster| {
                cluster.world.group.judge.returned(call.op(), &answer);
                if let Ok(Value::Reply(witnessed, Some(position))) = result {
                    cluster.world.group.judge.positioned(
                        self.clients[call.client].node,
                        witnessed.at,
                        position.index,
                    );
                }
            });
    }

    /// Checks that a slow query which begins on a node keeps no other one busy that its client can reach.
    pub(super) fn check_execution(&mut self, node: NodeId, number: usize) {
        let call = &self.calls[&number];
        let executes = |other: &NodeId| {
            let mut queries = self.servers[place(*other)]
                .process
                .iter()
                .flat_map(|process| &process.slow_queries);
            let paused = self
                .run
                .cluster
                .paused_until(*other)
                .max(self.run.cluster.paused_until(node));
            let unreachable = self.clients[call.client].disconnected.max(paused);
            let was_reachable = unreachable == Time(0) || unreachable + SUSPICION < call.began;
            *other != node && was_reachable && queries.any(|query| query.job.query == Some(number))
        };
        if let Some(other) = self.run.cluster.nodes().into_iter().find(executes) {
            let text = format!(
                "{call} executes on node {node}, while node {other} is reachable and still executes it"
            );
            self.report(Invariant::QueryRunsOnOneNode, text);
        }
    }

    pub(super) fn check_memory(&mut self, node: NodeId) {
        let logs = self.run.cluster.groups().filter_map(|group| {
            self.run
                .cluster
                .replica_in(Some(group), node)?
                .event_log()
                .ok()
        });
        let batch_bytes_max = logs.map(EventLog::bytes).max().unwrap_or(0);
        let Some(process) = &mut self.servers[place(node)].process else {
            return;
        };
        let mut unsent = 0;
        let mut limit = process.port.options().memory_bytes_max + process.command_reply_bytes;
        for link in self.links.iter().filter(|link| link.node == node) {
            if let FarEnd::Open(far) = link.far
                && let bytes @ 1.. = process.port.unsent(far).len()
            {
                unsent += bytes;
                limit += process.reply_bytes_max.max(batch_bytes_max) + SHORT_ANSWERS_BYTES;
            }
        }
        let counted = process.port.memory_bytes();
        if unsent == 0 {
            process.command_reply_bytes = 0;
        } else if unsent > limit || counted < unsent as u64 {
            let text = format!(
                "the port of node {node} has {unsent} bytes of answers and counts {counted}, limit {limit}"
            );
            self.report(Invariant::PortKeepsBudget, text);
        }
    }

    fn check_command(
        &mut self,
        group: Option<GroupId>,
        index: Index,
        bytes: &Bytes,
    ) -> Result<(), (Invariant, String)> {
        let call = tag_of(bytes).and_then(|op| self.calls.get_mut(&number_of(op)));
        let Some(call) = call.filter(|call| call.group == group && call.command_bytes() == bytes)
        else {
            return Err((
                Invariant::LogHasClientBytes,
                format!("entry {index} has bytes that no client has sent there"),
            ));
        };
        if let Some(first) = call.applied.replace(index) {
            return Err((
                Invariant::ResultsAreTrue,
                format!("{call} is applied twice: as entries {first} and {index}"),
            ));
        }
        let checked = call.check_effect();
        let served = call.number;
        if let Call {
            number,
            fault: Some(RemoteFault::Expiry),
            outcome: None,
            ..
        } = *call
        {
            self.expire(number);
        }
        checked.and_then(|()| self.check_home(served))
    }

    /// Checks a call that the present cluster has served: no other one may have served its client
    /// and group before.
    fn check_home(&mut self, number: usize) -> Result<(), (Invariant, String)> {
        let call = &self.calls[&number];
        let present = self.group(call.group).cluster;
        let client = &mut self.clients[call.client];
        let former = client.homes.insert(call.group, present);
        match former {
            Some(former) if former != present && !client.follows_recovery => Err((
                Invariant::ClientKeepsCluster,
                format!("{call} is served by cluster {present}, but its client has used {former}"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn check_value(&self, call: &Call, value: &Value) -> Result<(), (Invariant, String)> {
        let cluster = self.group(call.group).cluster;
        let lacks = |index| {
            format!(
                "{call} ends at entry {index}, but entry {} was acknowledged before",
                call.floor
            )
        };
        match (&call.kind, value) {
            (Kind::Backup(_, Some((position, _))), _) if position.cluster != cluster => Err((
                Invariant::BackupsAreComplete,
                format!("{call} is of another cluster than the one in which it began"),
            )),
            (_, Value::Snapshot(last)) if last.index < call.floor => {
                Err((Invariant::BackupsAreComplete, lacks(last.index)))
            }
            (_, Value::Position(position)) if position.index < call.floor => {
                Err((Invariant::ResultsAreTrue, lacks(position.index)))
            }
            (Kind::Events(after, filter), Value::Events(Ok(batch)))
                if !self.is_in_log(call.group, *after, filter, batch) =>
            {
                Err((
                    Invariant::ResultsAreTrue,
                    format!(
                        "{call} gets other events than the log has up to entry {}",
                        batch.end.index
                    ),
                ))
            }
            _ => Ok(()),
        }
    }

    fn is_in_log(
        &self,
        group: Option<GroupId>,
        after: Position,
        filter: &Filter,
        batch: &Batch,
    ) -> bool {
        let group = self.group(group);
        let found = batch
            .events
            .iter()
            .map(|event| (event.position, &event.key, &event.value));
        let is_within = after.cluster == group.cluster
            && after <= batch.end
            && batch.end.index <= group.judge.commit_index();
        is_within
            && group.judge.events_after(after).is_none_or(|known| {
                known
                    .take_while(|(position, ..)| *position <= batch.end)
                    .filter(|(_, key, _)| filter.matches(key))
                    .eq(found)
            })
    }
}

impl Call {
    /// Compares the result of a command with its effect.
    fn check_effect(&self) -> Result<(), (Invariant, String)> {
        let Some((_, result)) = self
            .outcome
            .as_ref()
            .filter(|_| matches!(self.kind, Kind::Command(_)))
        else {
            return Ok(());
        };
        let text = match (result, self.applied) {
            (Ok(_) | Err(TaskError::ReplyLost(_)), None) => {
                format!("{self} is acknowledged, but was not applied")
            }
            (Err(error @ (TaskError::NotDone(_) | TaskError::Refused(_))), Some(index)) => {
                format!("{self} is applied as entry {index}, but its result is: {error}")
            }
            _ => return Ok(()),
        };
        Err((Invariant::ResultsAreTrue, text))
    }
}
