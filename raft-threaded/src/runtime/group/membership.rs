//! Creating a cluster and changing its members: the checks that need the transport. The engine of a
//! server does the rest.
//!
//! Invariant: a repeated request creates no second cluster.

use raft_core::engine::AdminRequest;
use raft_core::replica::RequestError;
use raft_core::{Input, MembershipChange, Outcome, Rejection, RequestId, Status, Time};

use super::admin::parse_address;
use super::{Group, SendMachine};
use crate::address::is_one_place;
use crate::error::ClientError;
use crate::membership::{Force, Move};
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::member_state;
use crate::runtime::request::{AdminOutcome, MemberOp};

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    pub(super) fn change_members(
        &mut self,
        io: &Io,
        request: RequestId,
        mut op: MemberOp,
    ) -> Result<(), ClientError> {
        let addresses = op.addresses_mut();
        if addresses.is_empty() {
            let change = match op {
                MemberOp::Change(change) => change,
                // An attachment of nobody, which the leader refuses.
                MemberOp::Attach { .. } | MemberOp::Move { .. } | MemberOp::Replace { .. } => {
                    MembershipChange::new([])
                }
            };
            self.ask_leader(io, request, Input::ChangeMembership { request, change });
            return Ok(());
        }
        for address in addresses {
            *address = parse_address(io, address)?;
        }
        let waits_for_leader = matches!(op, MemberOp::Attach { expect: None, .. });
        if !waits_for_leader && let Some(rejection) = self.out_of_reach(io) {
            return Err(rejection.into());
        }
        self.state.order = Some(Box::new((request, request_of(op))));
        Ok(())
    }

    /// Answers a request that has ended without a reply of the state machine.
    pub(crate) fn finished(
        &mut self,
        io: &Io,
        request: RequestId,
        result: Result<Outcome, RequestError>,
    ) {
        let result = result.map(AdminOutcome::Node).map_err(ClientError::from);
        self.answer_admin(io, request, result);
    }

    /// Creates a cluster with this node as its only voter, unless an earlier request has done so.
    pub(super) fn create_cluster(
        &mut self,
        io: &Io,
        request: RequestId,
        place: Move,
    ) -> Result<(), ClientError> {
        if is_created(&self.replica.status(), &place, io.now)? {
            self.answer_admin(io, request, Ok(AdminOutcome::Existed));
        } else {
            let address = place.address;
            self.state.order = Some(Box::new((request, AdminRequest::Init { address })));
        }
        Ok(())
    }
}

fn request_of(op: MemberOp) -> AdminRequest {
    match op {
        MemberOp::Attach { joiners, expect } => AdminRequest::Attach { joiners, expect },
        MemberOp::Replace { place, expect } => AdminRequest::Replace {
            node: place.node,
            address: place.address,
            expect,
        },
        MemberOp::Move {
            to,
            expect,
            force: Force::Yes,
        } => {
            let mut change = MembershipChange::new([to.change()]);
            change.expect = expect;
            AdminRequest::Change(change)
        }
        MemberOp::Move { to, expect, .. } => AdminRequest::Move {
            node: to.node,
            address: to.address,
            expect,
        },
        MemberOp::Change(change) => AdminRequest::Change(change),
    }
}

/// Returns whether an earlier request created the cluster: the node is a member at this address. Fails while there is
/// no leader, because that request may not be durable yet.
fn is_created(status: &Status<'_>, place: &Move, now: Time) -> Result<bool, ClientError> {
    let own = status.identity.member;
    let cluster = status.identity.cluster;
    let node = place.node;
    if own.node != node {
        let found = own.node;
        return Err(ClientError::OtherNode { node, found });
    }
    match member_state::refusal(status, now) {
        Some(ClientError::NoCluster { .. }) => return Ok(false),
        Some(refusal) => return Err(refusal),
        None => {}
    }
    let known = status.configuration.addresses.get(&own);
    let known = known.map_or("", String::as_str);
    if !is_one_place(known, &place.address) {
        return Err(ClientError::Occupied {
            node,
            cluster,
            address: known.to_string(),
        });
    }
    if status.leader.is_none() {
        return Err(Rejection::NotLeader { leader: None }.into());
    }
    Ok(true)
}
