//! Carries out the outputs of a server's engine.

use raft_core::engine::{Notice, Output, PeerOutput};
use raft_core::{HaltReason, replica};
use tracing::{info, warn};

use super::Single;
use crate::error::StopError;
use crate::error::orders::order_error;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::alerts::report_halt;
use crate::runtime::report::{incidents, recorder};
use crate::runtime::request::{AdminOp, AdminOutcome, MemberOp};
use crate::storage::log::writer::LogJob;
use crate::storage::snapshots::Work;

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    #[inline]
    pub(super) fn on_output(&mut self, io: &mut Io, output: Output<S>) {
        match output {
            Output::Peer(PeerOutput::Send(envelope)) => {
                io.transport.send(envelope, &mut io.transport_events);
            }
            Output::Peer(output) => self.on_peer_output(io, output),
            Output::Log(job) => io.log_jobs.push(LogJob::Engine(job)),
            Output::Job(job) => self.queue_snapshot_work(io, Work::Job(job)),
            Output::Call(task) => self.task = Some(task),
            Output::Reply { request, result } => {
                let reply = replica::Output::Reply { request, result };
                self.group().end_request(io, reply);
            }
            Output::Admin { request, result } => {
                let result = result.map(AdminOutcome::Node);
                let result = result.map_err(|error| order_error(*error));
                self.group().answer_admin(io, request, result);
            }
            Output::Replica(output) => self.on_rare_result(io, *output),
            Output::Notice(notice) => self.on_notice(io, *notice),
            Output::Halt(reason) => self.on_halt(io, reason),
        }
    }

    #[inline(never)]
    fn on_rare_result(&mut self, io: &Io, output: replica::Output<S>) {
        if let replica::Output::Exported(export) = output {
            self.group().begin_export(io, export);
        } else {
            self.group().end_request(io, output);
        }
    }

    #[cold]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the threads of the log and the snapshots log their own results"
    )]
    fn on_notice(&mut self, io: &mut Io, notice: Notice) {
        let replica = self.engine.replica();
        let reporter = &mut self.state.reporter;
        match notice {
            Notice::Observed(observation) => {
                reporter.observe(&io.view(replica.status()), &observation);
                self.group().keep_history(io);
            }
            Notice::Alert(alert) => {
                let divergence = replica.diagnostics().divergence;
                reporter.alert(&io.view(replica.status()), &alert, divergence);
                self.group().record_alert(io, &alert);
            }
            Notice::Replica(notice) => self.group().on_notice(notice),
            Notice::Record(error)
                if self
                    .verdict_warnings
                    .allows(None, error.to_string(), io.now) =>
            {
                warn!(%error, "cannot store whether the state is wrong; trying again every second");
            }
            Notice::Wiping => {
                self.snapshots.abort();
                io.recorder.complete(recorder::Job::Erase);
            }
            Notice::Waiting(wait) => info!(%wait, "this node has no cluster yet"),
            Notice::OtherCluster(node) => {
                warn!(node = node.0, "a listed node belongs to another cluster");
            }
            Notice::Repeating(request, expect) => {
                (reporter.audit).note_resumed(request, expect.map(|id| id.index.0));
            }
            // The log and the history get the change and its result, as those of an operator.
            Notice::Changing(of_engine, change) => {
                let request = self.group().wait_for(Waiter::Admin(Completion::call(drop)));
                let order = AdminOp::Members(MemberOp::Change(change));
                self.group().note_order(io, request, &order);
                self.own_changes.push((of_engine, request));
            }
            Notice::Changed(of_engine, result) => {
                let mut ids = self.own_changes.iter();
                if let Some(place) = ids.position(|(id, _)| *id == of_engine) {
                    let (_, request) = self.own_changes.remove(place);
                    self.group().finished(io, request, result);
                }
            }
            _ => {}
        }
    }

    #[cold]
    fn on_halt(&mut self, io: &mut Io, reason: HaltReason) {
        report_halt(reason);
        if incidents::is_recorded(reason) {
            self.group()
                .record_now(io, &format!("the node halted: {reason}"));
        }
        io.stop(Err(StopError::Halted(reason)));
    }
}
