//! Execution of a node's actions.
//!
//! Invariant: all actions of one drain are checked before any of them has an effect.

use raft_core::replica::{Output, RequestError, SnapshotJob};
use raft_core::wal::{LogTask, SharedTask};
use raft_core::{
    Action, Alert, ChangeRefusal, ClusterId, HaltReason, NodeId, Observation, Persist, ReadLog,
    Rejection, RoleKind, Span,
};

use super::state::{ORDERS, World};
use super::status::replica_of;
use crate::base::hash::mix;
use crate::events::trace::Happening;
use crate::judge::{Answer, Invariant};
use crate::workload::machine::{Machine, OpId, Watched, place};

impl<S: Machine> World<S> {
    /// Checks and executes all pending actions of a node. A host drains its replicas itself.
    pub(crate) fn drain(&mut self, node: NodeId) {
        if self.is_hosted() {
            return;
        }
        let mut outputs = core::mem::take(&mut self.outputs);
        if let Some(replica) = self.replica_mut(node) {
            replica.drain(&mut outputs);
            if let Some(state) = replica.take_frozen() {
                self.add_job(node, SnapshotJob::Hash(state));
            }
            self.judge_outputs(node, &outputs);
            self.begin_call(node);
        }
        self.outputs = self.carry_out_all(node, outputs);
    }

    /// Executes checked actions until the process ends, and returns their memory.
    pub(super) fn carry_out_all(
        &mut self,
        node: NodeId,
        mut outputs: Vec<Output<Watched<S>>>,
    ) -> Vec<Output<Watched<S>>> {
        match self.process_mut(node) {
            Some(process) => process.inputs = 0,
            None => outputs.clear(),
        }
        for output in outputs.drain(..) {
            if self.is_time_to_die(node) {
                break;
            }
            // Messages are large and by far the most frequent outputs, so they are handled here without being moved.
            if let Output::Action(Action::Send(envelope)) = output {
                self.judge.sending(node, &envelope);
                self.counts.sent += 1;
                self.server_mut(node).sent += 1;
                self.effects.sent.push(envelope);
            } else if let Some((request, receipt)) = self.take_receipt(&output) {
                self.end_work(node, request, receipt, output);
            } else if !self.carry_out(node, output) {
                break;
            }
        }
        if self.setup.compare_interval > Span(0) {
            self.store_verdict(node);
        }
        self.serve_due();
        outputs
    }

    pub(super) fn judge_outputs(&mut self, node: NodeId, outputs: &[Output<Watched<S>>]) {
        let place = place(node);
        let Some(process) = &self.servers[place].process else {
            return;
        };
        let Some(replica) = replica_of(process, self.hosts[place].as_ref()) else {
            return;
        };
        let status = replica.status();
        let judge = &mut self.judge;
        let mut leaving = self.leaving.get_mut(&node);
        let cluster = status.identity.cluster;
        if self.cluster == ClusterId::NONE {
            // Hosts choose the id of a new cluster.
            self.cluster = cluster;
        }
        if cluster != ClusterId::NONE && cluster != self.cluster && leaving.is_none() {
            judge.estrange(node);
        }
        // A change of leadership must be known before the leader's writes are checked.
        for output in outputs {
            if let Output::Action(Action::Observed(Observation::Role { term, role })) = output
                && *role == RoleKind::Leader
            {
                judge.became_leader(node, *term, &status);
            } else if let Output::Action(Action::Observed(Observation::Configuration {
                id,
                configuration,
            })) = output
            {
                judge.check_voters(*id, configuration, &status);
            } else if let Output::Reply {
                result: Err(RequestError::Rejected(rejection)),
                ..
            } = output
                && let Rejection::Change(ChangeRefusal::NotCaughtUp(_)) = rejection
            {
                judge.check_undone(node, &status);
            }
        }
        for output in outputs {
            if let Output::Action(Action::Persist(persist)) = output
                && !leaving
                    .as_mut()
                    .is_some_and(|leaving| leaving.keeps(persist))
            {
                judge.persisting(node, persist, Some(&status));
            }
        }
        let actions = outputs
            .iter()
            .filter(|output| matches!(output, Output::Action(_)));
        if leaving.is_none() {
            judge.observe(node, &status, process.inputs, actions.count());
        }
        let indexes = status.commit_index.0 << 32 | status.last.index.0;
        self.effects.state = mix(status.term.0, indexes);
        if !replica.is_calling() {
            for execution in replica.unchecked_machine().executions.take() {
                judge.executed(node, &execution);
            }
        }
        if let Some(trace) = &mut self.trace {
            trace.observe(self.now, node, &status);
            self.note_applied();
        }
        self.check_agreed(node);
    }

    /// Executes one action. Returns false if the process ended.
    fn carry_out(&mut self, node: NodeId, output: Output<Watched<S>>) -> bool {
        match output {
            Output::Reply { request, result } if request.0 > ORDERS => {
                let refused = result.err().unwrap_or(RequestError::Unknown);
                self.finished(node, request, Err(refused));
            }
            Output::Reply { request, result } => self.answer(node, request.0, result),
            Output::Done { request, outcome } => self.finished(node, request, Ok(outcome)),
            Output::Registered { request, session } => {
                // A session ID from another cluster could belong to a different client here.
                if !self.judge.is_stranger(node) {
                    self.effects.registered.push((request.0, session));
                }
            }
            Output::Action(Action::Persist(persist)) => self.persist(node, persist),
            Output::Action(Action::ReadLog(request)) => {
                self.check_read(node, &request);
                if self.shared_options().is_some() {
                    self.push_shared(node, SharedTask::Read(request));
                } else if let Some(process) = self.process_mut(node) {
                    process.reads.push_back(request);
                }
            }
            Output::Action(Action::Observed(observation)) => self.observed(node, &observation),
            Output::Action(Action::Alert(alert)) => {
                self.counts.alerts += 1;
                if let Alert::Removed { .. } = alert {
                    self.removed.insert(node);
                }
                let differs = matches!(alert, Alert::StatesDiffer { .. });
                self.counts.differences += u64::from(differs);
                self.note(|| Happening::alert(node, &alert));
                // Keep a limited number of alerts. The counter has the total.
                if self.alerts.len() < 1_000 {
                    self.alerts.push((node, alert));
                }
            }
            Output::Action(Action::Halt(reason)) => {
                self.halt(node, reason);
                return false;
            }
            Output::Snapshot { request, result } => self.effects.snapshots.push((request, result)),
            Output::Action(Action::CompactLog(log)) => self.lane_push(node, LogTask::Compact(log)),
            Output::Action(Action::Wipe { store }) => self.lane_push(node, LogTask::Wipe(store)),
            Output::Action(_) => unreachable!("the simulator does not handle this action"),
            output @ (Output::TakeSnapshot { .. }
            | Output::RestoreSnapshot { .. }
            | Output::ReadChunk(_)
            | Output::BeginReceive { .. }
            | Output::WriteChunk { .. }
            | Output::FinishReceive { .. }
            | Output::RetainSnapshots { .. }) => {
                self.add_job(node, output.into_snapshot_job().expect("a snapshot job"));
            }
        }
        true
    }

    fn is_time_to_die(&mut self, node: NodeId) -> bool {
        let Some(death) = &mut self.server_mut(node).death else {
            return false;
        };
        if death.actions > 0 {
            death.actions -= 1;
            return false;
        }
        let power = death.power;
        self.counts.dooms += 1;
        match power {
            None => self.kill(node),
            Some(pattern) => self.lose_power(node, pattern),
        }
        true
    }

    fn answer(&mut self, node: NodeId, op: OpId, result: Answer<S>) {
        self.judge.answered(node, op, &result);
        if let Ok(witnessed) = &result {
            self.subscribe(node, op, witnessed.at);
        }
        self.note(|| Happening::answer(node, op, &result));
        let result = result.map(|witnessed| witnessed.reply);
        if let Ok(reply) = &result {
            self.requester.answered(op, reply);
        }
        self.effects.replies.push((op, result));
    }

    fn persist(&mut self, node: NodeId, persist: Persist) {
        self.check_alone(node, &persist);
        self.note(|| Happening::log(node, &persist));
        self.note_agreements(node, &persist);
        self.lane_push(node, LogTask::Persist(persist));
    }

    fn lane_push(&mut self, node: NodeId, task: LogTask) {
        if self.shared_options().is_some() {
            let task = match task {
                LogTask::Persist(persist) => SharedTask::Persist(persist),
                LogTask::Compact(log) => SharedTask::Compact(log),
                LogTask::Wipe(_) => unreachable!("a host deletes stores, and empties none"),
            };
            self.push_shared(node, task);
        } else if let Some(process) = self.process_mut(node) {
            process.lane_push(task);
        }
    }

    /// Checks that a node reads only durable entries. Beyond them, its disk may have replaced ones.
    fn check_read(&mut self, node: NodeId, read: &ReadLog) {
        let durable = self.status(node).map(|status| status.durable);
        if let Some(durable) = durable.filter(|durable| read.to > *durable) {
            let last = read.to;
            let text = format!("it reads its log up to {last}, but only {durable} is durable");
            self.judge
                .report(Some(node), Invariant::CountedIsDurable, text);
        }
    }

    fn observed(&mut self, node: NodeId, observation: &Observation) {
        if let Observation::Role { term, role } = *observation {
            self.counts.elections += u64::from(role == RoleKind::Leader);
            self.note(|| Happening::Role { node, role, term });
        } else if let Observation::Configuration { id, configuration } = observation
            && let Some(process) = self.process_mut(node)
        {
            process.admin.configured(*id, configuration);
        }
    }

    pub(super) fn halt(&mut self, node: NodeId, reason: HaltReason) {
        if self.judge.machines.is_thorough
            && let Some(failure) = self
                .replica(node)
                .and_then(|replica| replica.machine_failure())
        {
            let text = format!(
                "`fatal_error` returns \"{}\" after `{}`",
                failure.message, failure.method
            );
            self.report(node, Invariant::Own, text);
        }
        self.end(node, &format!("halted: {reason}"));
        self.server_mut(node).halted = Some(reason);
        self.counts.halts += 1;
    }
}
