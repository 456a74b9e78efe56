//! Administrative requests to a node: leadership, versions and its own store.

use bytes::Bytes;
use raft_core::replica::{Admin, SnapshotRefusal};
use raft_core::{ClusterId, Input, Outcome, RequestId, RoleKind, StorageId, Time};

use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::error::orders::leave_error;
use crate::membership::Move;
use crate::os::clock::since_1970;
use crate::os::random::random;
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::incidents::occasion;
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp};
use crate::storage::copies::BackupWork;
use crate::storage::export::is_export;

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    /// Adds an order to the log and the history.
    pub(crate) fn note_order(&mut self, io: &Io, request: RequestId, op: &AdminOp) {
        let view = io.view(self.replica.status());
        let client = self.state.front.client_of(request);
        let reporter = &mut self.state.reporter;
        let text = reporter.audit.note_order(&view, request, op, client);
        reporter.note_order(io.now, text);
    }

    pub(super) fn on_admin(&mut self, io: &mut Io, request: RequestId, op: AdminOp) {
        self.note_order(io, request, &op);
        let begun = match op {
            AdminOp::Members(op) => self.change_members(io, request, op),
            AdminOp::Leader(op) => return self.change_leader(io, request, &op),
            AdminOp::AgreeVersion(version) => match self.out_of_reach(io) {
                Some(rejection) => Err(rejection.into()),
                None => return self.replica.agree_version(io.now, request, version),
            },
            AdminOp::Local(op) => self.work_alone(io, request, op),
        };
        if let Err(error) = begun {
            self.answer_admin(io, request, Err(error));
        }
    }

    /// Passes a request for the leader to the node. It is rejected if the leader is known but not connected:
    /// its answer might not arrive for minutes, and the outcome would then be unknown.
    pub(super) fn ask_leader(&mut self, io: &Io, request: RequestId, input: Input) {
        match self.out_of_reach(io) {
            Some(rejection) => self.finished(io, request, Err(rejection.into())),
            None => self.input(io.now, input),
        }
    }

    /// Returns the latest calls of the node as the pieces of a file; none if there is no recording.
    fn recording(&self, reason: &str) -> Vec<Bytes> {
        let pieces = self.replica.recording(&occasion(reason), Time(0));
        let pieces = pieces.map(|(_, pieces)| pieces);
        pieces.unwrap_or_default()
    }

    fn change_leader(&mut self, io: &mut Io, request: RequestId, op: &LeaderOp) {
        let status = self.replica.status();
        let own = status.identity.member.node;
        let term = status.term;
        let to = match (op, status.role == RoleKind::Leader) {
            (LeaderOp::StepDown, _) => {
                return self.ask_leader(io, request, Input::StepDown { request });
            }
            (LeaderOp::Retire, false) | (LeaderOp::Campaign, true) => {
                return self.finished(io, request, Ok(Outcome::Transferred(term)));
            }
            (LeaderOp::Retire, true) => {
                // Tell the other nodes that this one is stopping.
                self.state.reporter.leader_changes.is_stopping = true;
                io.transport.say_goodbye();
                None
            }
            (LeaderOp::Campaign, false) => Some(own),
            (LeaderOp::Transfer(to), _) => *to,
        };
        self.ask_leader(io, request, Input::TransferLeadership { request, to });
    }

    fn work_alone(
        &mut self,
        io: &mut Io,
        request: RequestId,
        op: LocalOp,
    ) -> Result<(), ClientError> {
        let status = self.replica.status();
        match op {
            LocalOp::Init { node, address } => {
                let address = parse_address(io, &address)?;
                self.create_cluster(io, request, Move { node, address })?;
            }
            LocalOp::Solo { expect, force } => {
                force
                    .check(Admin::check_solo(&status))
                    .map_err(leave_error)?;
                let input = Input::Solo {
                    request,
                    expect: expect.unwrap_or(status.identity.cluster),
                    cluster: ClusterId(draw()?),
                    store: StorageId(draw()?),
                    term_min: status.term.after_recovery(since_1970()),
                };
                self.input(io.now, input);
            }
            LocalOp::Reset(force) => {
                force
                    .check(Admin::check_reset(&status))
                    .map_err(leave_error)?;
                let store = StorageId(draw()?);
                self.input(io.now, Input::Reset { request, store });
            }
            LocalOp::Snapshot => self.replica.snapshot(io.now, request),
            // The snapshot may have been taken before the verdict.
            LocalOp::ReadSnapshot(..) if self.replica.is_wrong() => {
                return Err(SnapshotRefusal::WrongState.into());
            }
            LocalOp::ReadSnapshot(id, offset) if is_export(id) => {
                self.read_export(io, request, id, offset)
            }
            LocalOp::ReadSnapshot(id, offset) => self
                .state
                .copies
                .push(BackupWork::Copy(request, id, offset)),
            LocalOp::Record => {
                let pieces = self.recording("an operator asked for it");
                self.answer_admin(io, request, Ok(AdminOutcome::Recorded(pieces)));
            }
            LocalOp::History(number) => self.read_history(io, request, number)?,
        }
        Ok(())
    }
}

/// Returns a new address in the form in which the cluster keeps it.
pub(super) fn parse_address(io: &Io, address: &str) -> Result<String, ClientError> {
    let parsed = io.transport.parse_address(address);
    parsed.map_err(|error| ClientError::address(address, error))
}

pub(crate) fn draw() -> Result<u128, ClientError> {
    random().map_err(|_| ClientError::NoRandomness)
}
