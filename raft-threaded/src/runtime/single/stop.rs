//! The transfer of leadership before a planned stop.

use raft_core::{Rejection, RoleKind, TransferRefusal};
use tracing::info;

use super::Single;
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::main_loop::io::{HandOver, Io};
use crate::runtime::request::{AdminOp, LeaderOp, Request};
use crate::threads::channel::Sender;

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    /// Transfers leadership if this node has it, so that clients need not wait for an election.
    pub(super) fn retire(&mut self, io: &mut Io, done: Sender<HandOver>) {
        let status = self.engine.replica().status();
        if status.role != RoleKind::Leader || status.configuration.voters.len() < 2 {
            let _ = done.try_send(HandOver::Nothing);
            return;
        }
        info!("this server is stopping and leads, so it transfers leadership first");
        let report = move |result: Result<_, ClientError>| {
            let outcome = match result {
                Ok(_) => {
                    info!("transferred leadership");
                    HandOver::Done
                }
                Err(error) => {
                    info!(%error, "leadership was not transferred");
                    if error == Rejection::Transfer(TransferRefusal::NobodyElse).into() {
                        HandOver::NoFollower
                    } else {
                        HandOver::Nothing
                    }
                }
            };
            let _ = done.try_send(outcome);
        };
        let mut group = self.group();
        let id = group.wait_for(Waiter::Admin(Completion::call(report)));
        group.on_request(io, id, Request::Admin(AdminOp::Leader(LeaderOp::Retire)));
    }
}
