//! Execution of a node's actions. `engine_outputs` has those that only a server has.
//!
//! Invariant: all actions of one drain are checked before any of them has an effect.

use raft_core::engine::{LogJob, LogWork};
use raft_core::replica::{Output, RequestError, SnapshotJob};
use raft_core::wal::{LogTask, SharedTask};
use raft_core::{
    Action, Alert, ChangeRefusal, ClusterId, Envelope, HaltReason, NodeId, Observation, Persist,
    ReadLog, Rejection, RoleKind,
};

use super::forming::Sign;
use super::group::ORDERS;
use super::state::World;
use crate::events::trace::Happening;
use crate::hash::mix;
use crate::judge::{Answer, Invariant};
use crate::workload::machine::{Machine, OpId, Watched, place};

impl<S: Machine> World<S> {
    /// Handles the outputs of a replica on a host that no crash can interrupt, and leaves the others. Returns whether the
    /// replica can compact its log, if that has changed.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "`carry_out` names all outputs"
    )]
    pub(super) fn take_side_outputs(
        &mut self,
        node: NodeId,
        outputs: &mut Vec<Output<Watched<S>>>,
    ) -> Option<bool> {
        let is_side_output = |output: &mut Output<_>| {
            matches!(
                output,
                Output::Job(SnapshotJob::Hash(_) | SnapshotJob::StoreVerdict(..))
                    | Output::Call(_)
                    | Output::CanCompact(_)
                    | Output::Exported(_)
                    | Output::Notice(_)
            )
        };
        let mut can_compact = None;
        for output in outputs.extract_if(.., is_side_output) {
            match output {
                Output::Job(job) => self.add_job(node, job),
                Output::Call(task) => {
                    if let Some(process) = self.process_mut(node) {
                        process.call = Some(task);
                    }
                }
                Output::CanCompact(can) => can_compact = Some(can),
                _ => {}
            }
        }
        can_compact
    }

    /// Executes the checked actions of a replica on a host, until the process ends.
    pub(super) fn carry_out_all(&mut self, node: NodeId, mut outputs: Vec<Output<Watched<S>>>) {
        match self.process_mut(node) {
            Some(process) => process.inputs = 0,
            None => outputs.clear(),
        }
        for output in outputs {
            if self.is_time_to_die(node) {
                break;
            }
            // Messages are large and by far the most frequent outputs, so they are handled here without being moved.
            if let Output::Action(Action::Send(envelope)) = output {
                self.count_message(node, &envelope);
                self.group.effects.sent.push(envelope);
            } else if !self.carry_out(node, output) {
                break;
            }
        }
        self.serve_due();
    }

    pub(super) fn count_message(&mut self, node: NodeId, envelope: &Envelope) {
        self.group.judge.sending(node, envelope);
        self.counts.sent += 1;
        self.server_mut(node).sent += 1;
    }

    pub(super) fn judge_outputs(&mut self, node: NodeId, outputs: &[Output<Watched<S>>]) {
        let place = place(node);
        let group = &mut *self.group;
        let computer = &self.computers[place];
        let process = &computer.server(group.id).process;
        let (Some(process), Some(replica)) = (process, computer.replica(group.id)) else {
            return;
        };
        let status = replica.status();
        let judge = &mut group.judge;
        let mut leaving = group.leaving.get_mut(&node);
        let cluster = status.identity.cluster;
        if group.cluster == ClusterId::NONE && leaving.is_none() {
            // Hosts and formations choose the id of a new cluster.
            group.cluster = cluster;
        }
        if cluster != ClusterId::NONE && cluster != group.cluster && leaving.is_none() {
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
        group.effects.state = mix(status.term.0, indexes);
        if !replica.is_calling() {
            for execution in replica.unchecked_machine().executions.take() {
                judge.executed(node, &execution);
            }
        }
        if let Some(trace) = &mut group.trace {
            trace.observe(self.now, node, &status);
            self.note_applied();
        }
        self.check_agreed(node);
    }

    /// Executes one action. Returns false if the process ended.
    pub(super) fn carry_out(&mut self, node: NodeId, output: Output<Watched<S>>) -> bool {
        if let Some((request, receipt)) = self.take_receipt(&output) {
            self.end_work(node, request, receipt, output);
            return true;
        }
        match output {
            Output::Reply { request, result } if request.0 > ORDERS => {
                let refused = result.err().unwrap_or(RequestError::Unknown);
                self.finished(request, Err(refused));
            }
            Output::Reply { request, result } => self.answer(node, request.0, result),
            Output::Done { request, outcome } => self.finished(request, Ok(outcome)),
            Output::Registered { request, session } => {
                // A session ID from another cluster could belong to a different client here.
                if !self.group.judge.is_stranger(node) {
                    self.group.effects.registered.push((request.0, session));
                }
            }
            Output::Action(Action::Persist(persist)) => {
                self.note_write(node, &persist);
                self.push_at_host(node, SharedTask::Persist(persist));
            }
            Output::Action(Action::ReadLog(request)) => {
                self.check_read(node, &request);
                self.push_at_host(node, SharedTask::Read(request));
            }
            Output::Action(Action::Observed(observation)) => self.observed(node, &observation),
            Output::Action(Action::Alert(alert)) => {
                self.counts.alerts += 1;
                if let Alert::Removed { .. } = alert {
                    self.group.removed.insert(node);
                }
                let differs = matches!(alert, Alert::StatesDiffer { .. });
                self.counts.differences += u64::from(differs);
                self.note(|| Happening::alert(node, &alert));
                // Keep a limited number of alerts. The counter has the total.
                if self.group.alerts.len() < 1_000 {
                    self.group.alerts.push((node, alert));
                }
            }
            Output::Action(Action::Halt(reason)) => {
                self.halt(node, reason);
                return false;
            }
            Output::Snapshot { request, result } => {
                self.group.effects.snapshots.push((request, result))
            }
            Output::Action(Action::CompactLog(log)) => {
                self.push_at_host(node, SharedTask::Compact(log))
            }
            Output::Action(_) => unreachable!("the simulator does not handle this action"),
            Output::Job(job) => self.add_job(node, job),
            Output::Call(_) | Output::CanCompact(_) | Output::Exported(_) | Output::Notice(_) => {
                unreachable!("`take_side_outputs` has taken these")
            }
        }
        true
    }

    pub(super) fn is_time_to_die(&mut self, node: NodeId) -> bool {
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
        self.group.judge.answered(node, op, &result);
        if let Ok(witnessed) = &result {
            self.subscribe(node, op, witnessed.at);
        }
        self.note(|| Happening::answer(node, op, &result));
        let result = result.map(|witnessed| witnessed.reply);
        if let Ok(reply) = &result {
            self.group.requester.answered(op, reply);
        }
        self.group.effects.replies.push((op, result));
    }

    pub(super) fn note_write(&mut self, node: NodeId, persist: &Persist) {
        self.check_alone(node, persist);
        self.note(|| Happening::log(node, persist));
        self.note_agreements(node, persist);
    }

    /// Passes a task of a replica on a host to the shared log, or to its own.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the others need a shared log"
    )]
    fn push_at_host(&mut self, node: NodeId, task: SharedTask) {
        if self.shared_options().is_some() {
            return self.push_shared(node, task);
        }
        let work = match task {
            SharedTask::Persist(persist) => LogTask::Persist(persist).into(),
            SharedTask::Compact(log) => LogTask::Compact(log).into(),
            SharedTask::Read(read) => LogWork::Read(read),
            _ => unreachable!("a replica has no such action"),
        };
        if let Some(process) = self.process_mut(node) {
            process.log.push(LogJob::unnumbered(work));
        }
    }

    /// Checks that a node reads only durable entries. Beyond them, its disk may have replaced ones.
    pub(super) fn check_read(&mut self, node: NodeId, read: &ReadLog) {
        let durable = self.status(node).map(|status| status.durable);
        if let Some(durable) = durable.filter(|durable| read.to > *durable) {
            let last = read.to;
            let text = format!("it reads its log up to {last}, but only {durable} is durable");
            self.group
                .judge
                .report(Some(node), Invariant::CountedIsDurable, text);
        }
    }

    fn observed(&mut self, node: NodeId, observation: &Observation) {
        if let Observation::Role { term, role } = *observation {
            self.counts.elections += u64::from(role == RoleKind::Leader);
            self.note(|| Happening::Role { node, role, term });
        } else if let Observation::Configuration { id, configuration } = observation
            && !self.is_leaving(node)
        {
            self.sign(node, || Sign::Configured(*id, configuration.clone()));
        }
    }

    pub(super) fn halt(&mut self, node: NodeId, reason: HaltReason) {
        if self.group.judge.machines.is_thorough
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
