//! Administrative requests to a node ("orders"): membership, leadership and the store.

use std::thread;

use raft_core::replica::{RequestError, SnapshotRefusal};
use raft_core::{
    ChangeRefusal, ClusterId, Configuration, EntryId, Identity, IdentityRefusal, Input, Member,
    MemberChange, MembershipChange, Outcome, Quota, Rejection, RequestId, RoleKind, Status,
    StorageId, Versions,
};
use tracing::warn;

use crate::base::random::random;
use crate::runtime::front::Front;
use crate::runtime::group::attaching::joiner;
use crate::runtime::group::calls::Call;
use crate::runtime::group::creation::Checked;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp, Setting};
use crate::types::error::{ClientError, JoinerError};
use crate::types::membership::Force;
use crate::types::membership::Move;
use crate::types::standing::Standing;

/// Maximum number of requests that wait for the identity of other nodes at a time. Each uses a thread.
const ASKING_MAX: usize = 8;

/// The result of asking nodes for their identity.
pub(crate) type Asked = Result<Verified, ClientError>;

/// A request that the identities of the nodes have confirmed.
#[derive(Debug)]
pub(crate) enum Verified {
    /// These changes of membership are right. The versions are those that new members know.
    Changes(Vec<(MemberChange, Versions)>),
    /// No other node answers at the address at which this one is to create a cluster.
    Place(Move),
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_admin(&mut self, request: RequestId, order: AdminOp) {
        self.note_order(request, &order);
        let begun = match order {
            AdminOp::Members(order) => self.change_members(request, order),
            AdminOp::Leader(order) => return self.change_leader(request, &order),
            AdminOp::AgreeVersion(version) => return self.agree(request, version),
            AdminOp::Local(order) => self.work_alone(request, order),
        };
        if let Err(error) = begun {
            self.answer_admin(request, Err(error));
        }
    }

    fn change_members(
        &mut self,
        request: RequestId,
        mut order: MemberOp,
    ) -> Result<(), ClientError> {
        for address in order.addresses_mut() {
            *address = self.parse_address(address)?;
        }
        self.check_leader_address(&order)?;
        match order {
            MemberOp::Attach { joiners, expect } => {
                let own = self.transport.identity().cluster;
                let inquiry = self.transport.inquiry();
                self.ask_first(request, expect, move || {
                    let asked = joiners.iter().map(|joiner| joiner.ask(&*inquiry, own));
                    let changes = asked.collect::<Result<_, JoinerError>>()?;
                    Ok(Verified::Changes(changes))
                });
            }
            MemberOp::Move { to, expect, force } => self.set_address(request, to, expect, force),
            MemberOp::Change(change) => {
                self.hand_over(request, Input::ChangeMembership { request, change })
            }
        }
        Ok(())
    }

    fn change_leader(&mut self, request: RequestId, order: &LeaderOp) {
        let status = self.replica.status();
        let (own, term) = (status.identity.member.node, status.term);
        let to = match (order, status.role == RoleKind::Leader) {
            (LeaderOp::StepDown, _) => {
                return self.hand_over(request, Input::StepDown { request });
            }
            (LeaderOp::Retire, false) | (LeaderOp::Campaign, true) => {
                return self
                    .answer_admin(request, Ok(AdminOutcome::Node(Outcome::Transferred(term))));
            }
            (LeaderOp::Retire, true) => {
                // Tell the other nodes that this one is stopping.
                self.state.leader_changes.is_stopping = true;
                self.transport.say_goodbye();
                None
            }
            (LeaderOp::Campaign, false) => Some(own),
            (LeaderOp::Transfer(to), _) => *to,
        };
        self.hand_over(request, Input::TransferLeadership { request, to });
    }

    fn work_alone(&mut self, request: RequestId, order: LocalOp) -> Result<(), ClientError> {
        match order {
            LocalOp::Init { node, address } => {
                let address = self.parse_address(&address)?;
                self.create_cluster(request, Move { node, address }, Checked::No);
            }
            LocalOp::Solo { expect, force } => self.input(self.solo(request, expect, force)?),
            LocalOp::Reset(force) => self.input(self.reset(request, force)?),
            LocalOp::Snapshot => self.replica.snapshot(self.state.now, request),
            // The snapshot may have been taken before the verdict.
            LocalOp::ReadSnapshot(..) if self.replica.is_wrong() => {
                return Err(SnapshotRefusal::WrongState.into());
            }
            LocalOp::ReadSnapshot(id, offset) => self.copy_snapshot(request, id, offset),
            LocalOp::Record => {
                let pieces = self.recording("an operator asked for it");
                self.answer_admin(request, Ok(AdminOutcome::Recorded(pieces)));
            }
            LocalOp::Set(setting) => {
                self.set(setting);
                self.answer_admin(request, Ok(AdminOutcome::Set));
            }
        }
        Ok(())
    }

    fn set(&mut self, setting: Setting) {
        match setting {
            Setting::WholeCommands => self.replica.record_commands(),
            Setting::CompareInterval(interval) => self.replica.compare_states(interval),
        }
    }

    fn agree(&mut self, request: RequestId, version: u32) {
        match self.out_of_reach() {
            Some(rejection) => self.failed(request, RequestError::Rejected(rejection)),
            None => self.replica.agree_version(self.state.now, request, version),
        }
    }

    /// Returns a new address in the form in which the cluster keeps it.
    fn parse_address(&self, address: &str) -> Result<String, ClientError> {
        let parsed = self.transport.parse_address(address);
        parsed.map_err(|error| ClientError::Address {
            address: address.to_string(),
            error,
        })
    }

    /// Refuses to add nodes if the transport needs the leader's address and the configuration has none: the new nodes
    /// could not reply to the leader.
    fn check_leader_address(&self, order: &MemberOp) -> Result<(), ClientError> {
        let status = self.replica.status();
        let Some(leader) = status.leader.filter(|_| order.adds_nodes()) else {
            return Ok(());
        };
        let address = status.configuration.addresses.get(&leader);
        let address = address.map_or("", String::as_str);
        if address.is_empty() && self.transport.parse_address(address).is_err() {
            return Err(ClientError::NoAddress { node: leader.node });
        }
        Ok(())
    }

    /// Passes a request for the leader to the node. It is rejected if the leader is known but not connected:
    /// its answer might not arrive for minutes, and the outcome would then be unknown.
    pub(super) fn hand_over(&mut self, request: RequestId, input: Input) {
        match self.out_of_reach() {
            Some(rejection) => self.failed(request, RequestError::Rejected(rejection)),
            None => self.input(input),
        }
    }

    /// Returns an error if the leader is known but not connected to this node. Another node may be connected to it.
    pub(super) fn out_of_reach(&self) -> Option<Rejection> {
        let status = self.replica.status();
        let (own, leader) = (status.identity.member, status.leader?);
        let reached = leader == own || self.transport.reaches(leader);
        (!reached).then_some(Rejection::NotLeader {
            leader: Some(leader.node),
        })
    }

    /// Changes a member's address. Without force, the member is first asked for its identity. The change then
    /// requires the configuration from which the member was taken, because the leader may have a newer one.
    pub(super) fn set_address(
        &mut self,
        request: RequestId,
        to: Move,
        expect: Option<EntryId>,
        force: Force,
    ) {
        if expect.is_none() && force == Force::No {
            self.note_address_change(request, &to);
        }
        let status = self.replica.status();
        let (identity, found) = (status.identity, status.configured);
        let member = status.configuration.member_of(to.node);
        if force == Force::Yes {
            self.change(request, vec![to.change()], expect);
        } else if expect.is_some_and(|expected| expected != found) {
            // The member would be looked up in one configuration, and the change applied to another.
            let stale = Rejection::Change(ChangeRefusal::Stale { found });
            self.failed(request, RequestError::Rejected(stale));
        } else if let Some(member) = member {
            let member = Identity { member, ..identity };
            let inquiry = self.transport.inquiry();
            self.ask_first(request, Some(found), move || {
                let change = to.ask(&*inquiry, member)?;
                Ok(Verified::Changes(vec![(change, Versions::default())]))
            });
        } else {
            self.change(request, vec![to.change()], Some(found));
        }
    }

    /// Asks other nodes on a separate thread, because they may answer late or never.
    pub(super) fn ask_first(
        &mut self,
        request: RequestId,
        expect: Option<EntryId>,
        ask: impl FnOnce() -> Asked + Send + 'static,
    ) {
        let busy = || RequestError::Rejected(Rejection::Busy(Quota::Requests));
        if self.state.asking >= ASKING_MAX {
            self.answer_admin(request, Err(busy().into()));
            return;
        }
        let (outlet, cluster) = (self.outlet.clone(), self.transport.identity().cluster);
        let asking = thread::Builder::new().name("raft-asking".to_string());
        let spawned = asking.spawn(move || {
            let asked = ask();
            outlet.send(Call::Asked {
                request,
                cluster,
                asked,
                expect,
            });
        });
        match spawned {
            Ok(_) => self.state.asking += 1,
            Err(error) => {
                warn!(%error, "cannot start a thread to ask other nodes for their identity");
                self.answer_admin(request, Err(busy().into()));
            }
        }
    }

    /// Continues after other nodes have answered. This node may have moved to another cluster in the meantime.
    pub(super) fn on_asked(
        &mut self,
        request: RequestId,
        cluster: ClusterId,
        asked: Asked,
        expect: Option<EntryId>,
    ) {
        self.state.asking -= 1;
        let found = self.replica.status().identity.cluster;
        match asked {
            Ok(_) if found != cluster => {
                let left = IdentityRefusal::OtherCluster {
                    expected: cluster,
                    found,
                };
                self.failed(request, RequestError::Rejected(Rejection::Identity(left)));
            }
            Ok(Verified::Place(place)) => self.create_cluster(request, place, Checked::Yes),
            Ok(Verified::Changes(changes)) => {
                for (change, versions) in &changes {
                    if let Some((member, _)) = joiner(change) {
                        self.replica.introduce(member, *versions);
                    }
                }
                let changes = changes.into_iter().map(|(change, _)| change);
                self.change(request, changes.collect(), expect);
            }
            Err(error) => self.answer_admin(request, Err(error)),
        }
    }

    fn change(&mut self, request: RequestId, changes: Vec<MemberChange>, expect: Option<EntryId>) {
        let change = MembershipChange {
            expect,
            ..MembershipChange::new(changes)
        };
        self.note_attachment(request, &change);
        self.hand_over(request, Input::ChangeMembership { request, change });
    }

    fn solo(
        &self,
        request: RequestId,
        expect: Option<ClusterId>,
        force: Force,
    ) -> Result<Input, ClientError> {
        let status = self.replica.status();
        check_solo(&status, force)?;
        Ok(Input::Solo {
            request,
            expect: expect.unwrap_or(status.identity.cluster),
            cluster: ClusterId(draw()?),
            store: StorageId(draw()?),
        })
    }

    fn reset(&self, request: RequestId, force: Force) -> Result<Input, ClientError> {
        check_reset(&self.replica.status(), force)?;
        Ok(Input::Reset {
            request,
            store: StorageId(draw()?),
        })
    }
}

pub(super) fn draw() -> Result<u128, ClientError> {
    random().map_err(|_| ClientError::NoRandomness)
}

/// Refuses to make a node a single-node cluster if there are other voters, unless forced: if they are still running,
/// two clusters would serve diverging histories, and only the operator can know.
pub(crate) fn check_solo(status: &Status<'_>, force: Force) -> Result<(), ClientError> {
    let others = other_voters(status.configuration, status.identity.member);
    if others > 0 && force == Force::No {
        return Err(ClientError::OtherVoters { others });
    }
    Ok(())
}

/// Refuses to reset a member, unless forced: the cluster would lose its vote and the entries it acknowledged. A node that
/// was removed while it was offline may learn that from the others.
pub(crate) fn check_reset(status: &Status<'_>, force: Force) -> Result<(), ClientError> {
    if Standing::of(status) == Standing::Member && force == Force::No {
        let node = status.identity.member.node;
        return Err(ClientError::StillAMember { node });
    }
    Ok(())
}

/// Counts the other voters, in both halves of a joint configuration.
fn other_voters(configuration: &Configuration, own: Member) -> u64 {
    let members = configuration.members().into_iter();
    let voters = members.filter(|member| configuration.is_voter(*member));
    voters.filter(|voter| *voter != own).count() as u64
}
