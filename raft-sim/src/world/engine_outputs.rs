//! The drain of a server's engine.
//!
//! Invariant: the checker sees all outputs of the replica before the engine does.

use std::mem::take;

use raft_core::engine::{AdminError, LogJob, LogWork, Notice, Output, PeerOutput};
use raft_core::replica::{self, RequestError};
use raft_core::wal::LogTask;
use raft_core::{Action, NodeId, Outcome, RequestId};

use super::forming::Sign;
use super::state::World;
use crate::workload::machine::{Machine, Watched};

impl<S: Machine> World<S> {
    /// Checks and executes all pending work of a node. A host drains its replicas itself.
    pub(crate) fn drain(&mut self, node: NodeId) {
        if self.is_hosted() {
            return;
        }
        self.drain_engine(node);
        // The answers to its questions are inputs.
        while self.process(node).is_some_and(|process| process.inputs > 0) {
            self.drain_engine(node);
        }
        self.serve_due();
    }

    fn drain_engine(&mut self, node: NodeId) {
        let mut drained = take(&mut self.outputs);
        if let Some(replica) = self.replica_mut(node) {
            replica.drain(&mut drained);
        }
        self.follow_formation(node);
        self.judge_outputs(node, &drained);
        for output in &drained {
            if let replica::Output::Job(job) = output {
                self.check_job(node, job);
            }
        }

        let mut outputs = take(&mut self.routed);
        if let Some(engine) = self.engine_mut(node) {
            engine.route(&mut drained, &mut outputs);
        }
        if let Some(process) = self.process_mut(node) {
            process.inputs = 0;
        }
        for output in outputs.drain(..) {
            if self.ends_before(node, &output) || !self.execute(node, output) {
                break;
            }
        }
        self.outputs = drained;
        self.routed = outputs;
        if let Some(process) = self.process_mut(node) {
            process.joiners.clear();
        }
    }

    /// Counts an output towards a scheduled crash, and returns whether that happens now. Outputs
    /// that change nothing outside of the process do not count.
    fn ends_before(&mut self, node: NodeId, output: &Output<Watched<S>>) -> bool {
        let is_internal = matches!(
            output,
            Output::Call(_) | Output::Peer(PeerOutput::Introduce(..) | PeerOutput::Addresses(_))
        );
        !is_internal && self.is_time_to_die(node)
    }

    /// Executes one output. Returns false if the process ended.
    fn execute(&mut self, node: NodeId, output: Output<Watched<S>>) -> bool {
        let of_replica = match output {
            Output::Reply { request, result } => replica::Output::Reply { request, result },
            Output::Replica(output) => *output,
            Output::Halt(reason) => replica::Output::Action(Action::Halt(reason)),
            Output::Peer(output) => {
                self.send(node, output);
                return true;
            }
            Output::Log(job) => {
                self.push_log_job(node, job);
                return true;
            }
            Output::Admin { request, result } => {
                self.end_administration(node, request, result);
                return true;
            }
            Output::Notice(notice) => {
                self.on_notice(node, *notice);
                return true;
            }
            Output::Job(job) => {
                if let Some(process) = self.process_mut(node) {
                    process.snapshots.push(job);
                }
                return true;
            }
            Output::Call(task) => {
                if let Some(process) = self.process_mut(node) {
                    process.call = Some(task);
                }
                return true;
            }
        };
        self.carry_out(node, of_replica)
    }

    fn send(&mut self, node: NodeId, output: PeerOutput) {
        if let PeerOutput::Send(envelope) = &output {
            self.count_message(node, envelope);
        }
        if self.setup.forms_cluster {
            return self.send_to_address(node, output);
        }
        match output {
            PeerOutput::Send(envelope) => self.group.effects.sent.push(envelope),
            PeerOutput::Ask { question, .. } => self.answer_for_joiner(node, question),
            // Messages find their nodes without addresses.
            PeerOutput::Introduce(..) | PeerOutput::Addresses(_) => {}
        }
    }

    fn push_log_job(&mut self, node: NodeId, job: LogJob) {
        match &job.work {
            LogWork::Change(LogTask::Persist(persist)) => self.note_write(node, persist),
            LogWork::Read(read) => self.check_read(node, read),
            LogWork::Change(_)
            | LogWork::Wipe(..)
            | LogWork::Verdict(..)
            | LogWork::Formation(_) => {}
        }
        if let Some(process) = self.process_mut(node) {
            process.log.push(job);
        }
    }

    fn end_administration(
        &mut self,
        node: NodeId,
        request: RequestId,
        result: Result<Outcome, Box<AdminError>>,
    ) {
        if self.setup.forms_cluster {
            return self.sign(node, || Sign::Answered(request));
        }
        let result = result.map_err(|error| -> RequestError {
            let AdminError::Request(error) = *error else {
                unreachable!("a simulated joiner always answers: {error}");
            };
            error
        });
        self.finished(request, result);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are for a log")]
    fn on_notice(&mut self, node: NodeId, notice: Notice) {
        let action = match notice {
            Notice::Observed(observation) => Action::Observed(observation),
            Notice::Alert(alert) => Action::Alert(alert),
            Notice::Changing(_, change) => return self.note_change(node, change),
            _ => return,
        };
        self.carry_out(node, replica::Output::Action(action));
    }
}
