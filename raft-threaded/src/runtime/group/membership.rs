//! Creating a cluster and changing its members. [`Admin`] decides, and threads ask other nodes for
//! their identity.
//!
//! Invariant: a repeated request creates no second cluster.

use raft_core::replica::{Admin, AdminStep, FormationWait, RequestError};
use raft_core::{
    ClusterId, EntryId, IdentityRefusal, Input, MembershipChange, Outcome, Quota, Rejection,
    RequestId, Status, StorageId, Time, Versions,
};
use tracing::warn;

use super::admin::{draw, parse_address};
use super::calls::Call;
use super::{Group, SendMachine};
use crate::base::threads::spawn;
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOutcome, MemberOp};
use crate::transport::identify::ask_newcomer;
use crate::transport::{Inquiry, Introduction};
use crate::types::address::is_one_place;
use crate::types::error::{ClientError, JoinerError};
use crate::types::membership::{Force, Move};
use crate::types::standing;

/// Maximum number of requests that wait for the identity of other nodes at a time. Each uses a thread.
const ASKING_MAX: usize = 8;

/// The result of asking nodes for their identity.
pub(crate) type Asked = Result<Verified, ClientError>;

/// A request that the identities of the nodes have confirmed.
#[derive(Debug)]
pub(crate) enum Verified {
    /// This change is right. The versions are those that its new members know, in order.
    Change(MembershipChange, Vec<Versions>),
    /// This store is to replace that of its node.
    Replacement {
        found: Introduction,
        address: String,
        expect: Option<EntryId>,
    },
    /// No other node answers at the address at which this one is to create a cluster.
    Init(Move),
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    pub(super) fn change_members(
        &mut self,
        io: &mut Io,
        request: RequestId,
        mut op: MemberOp,
    ) -> Result<(), ClientError> {
        for address in op.addresses_mut() {
            *address = parse_address(io, address)?;
        }
        let status = self.replica.status();
        if op.adds_nodes() {
            check_leader_address(io, &status)?;
        }
        let step = match op {
            MemberOp::Attach { joiners, expect } => {
                let own = status.identity.cluster;
                return self.ask_first(io, request, move |inquiry| {
                    let asked = joiners.iter().map(|joiner| joiner.ask(inquiry, own));
                    let (changes, versions): (Vec<_>, _) =
                        asked.collect::<Result<_, JoinerError>>()?;
                    let mut change = MembershipChange::new(changes);
                    change.expect = expect;
                    Ok(Verified::Change(change, versions))
                });
            }
            MemberOp::Replace { place, expect } => {
                let own = status.identity.cluster;
                return self.ask_first(io, request, move |inquiry| {
                    let found = ask_newcomer(inquiry, place.node, &place.address, own)?;
                    let address = place.address;
                    Ok(Verified::Replacement {
                        found,
                        address,
                        expect,
                    })
                });
            }
            MemberOp::Move {
                to,
                expect,
                force: Force::Yes,
            } => {
                let mut change = MembershipChange::new([to.change()]);
                change.expect = expect;
                AdminStep::Change(change)
            }
            MemberOp::Move { to, expect, .. } => (self.state.admin).move_member(
                io.now,
                &status,
                request,
                (to.node, to.address),
                expect,
            ),
            MemberOp::Change(change) => AdminStep::Change(change),
        };
        self.take_step(io, request, step);
        Ok(())
    }

    /// Continues after a request has ended without a reply of the state machine.
    pub(super) fn finished(
        &mut self,
        io: &mut Io,
        request: RequestId,
        result: Result<Outcome, RequestError>,
    ) {
        let status = self.replica.status();
        if let Some(step) = self.state.admin.finished(io.now, &status, request, result) {
            self.take_step(io, request, step);
        }
    }

    /// Continues with the requests that wait for a leader or for its configuration.
    pub(crate) fn poll_admin(&mut self, io: &mut Io) {
        while let Some((request, step)) = self.state.admin.poll(io.now, &self.replica.status()) {
            if let AdminStep::Change(change) = &step
                && change.changes.iter().any(|step| step.added().is_some())
            {
                // There may have been no leader at first.
                if let Err(error) = check_leader_address(io, &self.replica.status()) {
                    self.answer_admin(io, request, Err(error));
                    continue;
                }
                let index = change.expect.map(|id| id.index.0);
                (self.state.reporter.audit).note_resumed(request, index);
            }
            self.take_step(io, request, step);
        }
    }

    /// Continues after other nodes have answered. This node may have moved to another cluster in the meantime.
    pub(super) fn on_asked(
        &mut self,
        io: &mut Io,
        request: RequestId,
        expected: ClusterId,
        asked: Asked,
    ) {
        self.state.asking -= 1;
        let found = self.replica.identity().cluster;
        let continued = asked.and_then(|verified| match verified {
            _ if found != expected => {
                Err(Rejection::Identity(IdentityRefusal::OtherCluster { expected, found }).into())
            }
            Verified::Init(place) => self.create_cluster(io, request, place, true),
            Verified::Replacement {
                found,
                address,
                expect,
            } => {
                let member = found.identity.member;
                let change = Admin::replacement(&self.replica.status(), member, address);
                let mut change = change.map_err(Rejection::Change)?;
                change.expect = expect.or(change.expect);
                self.replica.introduce(member, found.versions);
                self.take_step(io, request, AdminStep::Change(change));
                Ok(())
            }
            Verified::Change(change, versions) => {
                let joiners = change.changes.iter().filter_map(|step| step.added());
                for (member, versions) in joiners.zip(versions) {
                    self.replica.introduce(member, versions);
                }
                let step =
                    (self.state.admin).attach(io.now, &self.replica.status(), request, change);
                self.take_step(io, request, step);
                Ok(())
            }
        });
        if let Err(error) = continued {
            self.answer_admin(io, request, Err(error));
        }
    }

    /// Creates a cluster with this node as its only voter, after it was verified that no other node answers at its address.
    pub(super) fn create_cluster(
        &mut self,
        io: &Io,
        request: RequestId,
        place: Move,
        is_verified: bool,
    ) -> Result<(), ClientError> {
        let identity = self.replica.identity();
        let wait = self.state.reporter.waiting_for.as_deref();
        if is_created(&self.replica.status(), &place, io.now)? {
            self.answer_admin(io, request, Ok(AdminOutcome::Existed));
        } else if io.transport.is_wanted(io.now) {
            return Err(ClientError::Wanted { node: place.node });
        } else if let Some(found) = wait.and_then(FormationWait::cluster) {
            return Err(Rejection::Identity(IdentityRefusal::Occupied { found }).into());
        } else if is_verified {
            let input = Input::Init {
                request,
                cluster: ClusterId(draw()?),
                store: StorageId(draw()?),
                address: place.address,
            };
            self.input(io.now, input);
        } else {
            self.ask_first(io, request, move |inquiry| {
                place.ask_itself(inquiry, identity)?;
                Ok(Verified::Init(place))
            })?;
        }
        Ok(())
    }

    fn take_step(&mut self, io: &mut Io, request: RequestId, step: AdminStep) {
        match step {
            AdminStep::Change(change) => {
                self.ask_leader(io, request, Input::ChangeMembership { request, change })
            }
            AdminStep::Verify {
                member,
                address,
                change,
            } => {
                let node = member.member.node;
                let asking = self.ask_first(io, request, move |inquiry| {
                    Move { node, address }.ask(inquiry, member)?;
                    Ok(Verified::Change(change, Vec::new()))
                });
                if let Err(error) = asking {
                    self.answer_admin(io, request, Err(error));
                }
            }
            AdminStep::Answer(result) => {
                let result = result.map(AdminOutcome::Node);
                self.answer_admin(io, request, result.map_err(ClientError::from));
            }
        }
    }

    /// Asks other nodes on a separate thread, because they may answer late or never.
    fn ask_first(
        &mut self,
        io: &Io,
        request: RequestId,
        ask: impl FnOnce(&dyn Inquiry) -> Asked + Send + 'static,
    ) -> Result<(), ClientError> {
        const BUSY: Rejection = Rejection::Busy(Quota::Requests);
        if self.state.asking >= ASKING_MAX {
            return Err(BUSY.into());
        }
        let outlet = self.state.outlet.clone();
        let inquiry = io.transport.inquiry();
        let cluster = io.transport.identity().cluster;
        let spawned = spawn("raft-asking", move || {
            outlet.send(Call::Asked(request, cluster, ask(&*inquiry)));
        });
        if let Err(error) = spawned {
            warn!(%error, "cannot start a thread to ask other nodes for their identity");
            return Err(BUSY.into());
        }
        self.state.asking += 1;
        Ok(())
    }
}

/// Refuses to add nodes if the transport needs the leader's address and the configuration has none: the new nodes
/// could not reply to the leader.
fn check_leader_address(io: &Io, status: &Status<'_>) -> Result<(), ClientError> {
    let Some(leader) = status.leader else {
        return Ok(());
    };
    let address = status.configuration.addresses.get(&leader);
    let address = address.map_or("", String::as_str);
    if address.is_empty() && io.transport.parse_address(address).is_err() {
        return Err(ClientError::NoAddress { node: leader.node });
    }
    Ok(())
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
    match standing::refusal(status, now) {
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
