//! Administrative requests to a node ("orders"): membership, leadership and the store.

use std::thread;

use bytes::Bytes;
use raft_core::replica::{RequestError, SnapshotRefusal};
use raft_core::wal::{Chunk, SnapshotError};
use raft_core::{
    ChangeRefusal, ClusterId, Configuration, EntryId, Identity, IdentityRefusal, Input, Member,
    MemberChange, MembershipChange, NodeId, Outcome, Quota, Rejection, RequestId, RoleKind, Span,
    Status, StorageId, Versions,
};
use tracing::warn;

use crate::base::random::random;
use crate::runtime::front::Front;
use crate::runtime::group::attaching::joiner;
use crate::runtime::group::calls::Call;
use crate::runtime::group::creation::Checked;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::transport::identify::Move;
use crate::types::error::{ClientError, JoinerError};
use crate::types::membership::{Force, Joiner};
use crate::types::standing::Standing;

/// Maximum number of requests that wait for the identity of other nodes at a time. Each uses a thread.
const ASKING_MAX: usize = 8;

/// An administrative request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Members(MembersOrder),
    Leader(LeaderOrder),
    /// Let the members agree on a version of the commands.
    AgreeVersion(u32),
    Local(LocalOrder),
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembersOrder {
    /// Ask these nodes for the ids of their stores, then add them.
    Attach {
        joiners: Vec<Joiner>,
        expect: Option<EntryId>,
    },
    /// Check that a member answers at its new address, then change the address in the configuration.
    Move {
        to: Move,
        expect: Option<EntryId>,
        force: Force,
    },
    /// Change the membership.
    Change(MembershipChange),
}

/// A change of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaderOrder {
    /// Transfer leadership to the given voter, or to the most suitable one.
    Transfer(Option<NodeId>),
    /// Transfer leadership because this node, which leads, is stopping.
    Retire,
    /// Make the leader step down.
    StepDown,
    /// Make this node the leader.
    Campaign,
}

/// A request that this node carries out without others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalOrder {
    /// Create a cluster with this node as its only voter.
    Init {
        /// The node that was meant.
        node: NodeId,
        /// The address at which peers reach it.
        address: String,
    },
    /// Make this node a single-node cluster.
    Solo {
        /// The cluster that the node must belong to, or `None` for any.
        expect: Option<ClusterId>,
        force: Force,
    },
    /// Delete all data of this node.
    Reset(Force),
    /// Take a snapshot of the applied state.
    Snapshot,
    /// Read a snapshot from an offset on, for a backup.
    ReadSnapshot(EntryId, u64),
    /// Return the latest calls of the node.
    Record,
    /// Change a setting of this server.
    Set(Setting),
}

/// A setting that a program changes while the server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    /// Record the content of commands, too.
    WholeCommands,
    /// Compare the states of the members at this interval.
    CompareInterval(Span),
}

impl MembersOrder {
    /// Returns the entry that must have created the current configuration, if the request requires one.
    #[cfg(feature = "raft-kv")]
    pub(crate) const fn expected(&self) -> Option<EntryId> {
        match self {
            Self::Attach { expect, .. } | Self::Move { expect, .. } => *expect,
            Self::Change(change) => change.expect,
        }
    }

    /// Returns the new addresses of members.
    fn addresses_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Attach { joiners, .. } => joiners.iter_mut().map(|j| &mut j.address).collect(),
            Self::Move { to, .. } => vec![&mut to.address],
            Self::Change(change) => change.changes.iter_mut().filter_map(address_mut).collect(),
        }
    }

    /// Returns whether the request adds nodes to the cluster.
    fn adds_nodes(&self) -> bool {
        match self {
            Self::Attach { .. } => true,
            Self::Move { .. } => false,
            Self::Change(change) => change.changes.iter().any(|change| joiner(change).is_some()),
        }
    }
}

const fn address_mut(change: &mut MemberChange) -> Option<&mut String> {
    match change {
        MemberChange::AddVoter { address, .. }
        | MemberChange::AddLearner { address, .. }
        | MemberChange::SetAddress { address, .. } => Some(address),
        MemberChange::Promote { .. }
        | MemberChange::Demote { .. }
        | MemberChange::Remove { .. } => None,
    }
}

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Carried {
    /// The outcome that the node returned.
    Out(Outcome),
    /// The cluster that was to be created exists already, with this node as a member.
    Existed,
    /// The last entry in the snapshot, which is durable.
    Snapshot(EntryId),
    /// A part of a snapshot.
    Part(Result<Chunk, SnapshotError>),
    /// The pieces of a recording.
    Recorded(Vec<Bytes>),
    /// A setting of this server was changed.
    Set,
}

/// The result of asking nodes for their identity.
pub(crate) type Asked = Result<Certain, ClientError>;

/// A request that the identities of the nodes have confirmed.
#[derive(Debug)]
pub(crate) enum Certain {
    /// These changes of membership are right. The versions are those that new members know.
    Changes(Vec<(MemberChange, Versions)>),
    /// No other node answers at the address at which this one is to create a cluster.
    Place(Move),
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_order(&mut self, request: RequestId, order: Order) {
        self.note_order(request, &order);
        let begun = match order {
            Order::Members(order) => self.change_members(request, order),
            Order::Leader(order) => return self.change_leader(request, &order),
            Order::AgreeVersion(version) => return self.agree(request, version),
            Order::Local(order) => self.work_alone(request, order),
        };
        if let Err(error) = begun {
            self.answer_order(request, Err(error));
        }
    }

    fn change_members(
        &mut self,
        request: RequestId,
        mut order: MembersOrder,
    ) -> Result<(), ClientError> {
        for address in order.addresses_mut() {
            *address = self.parse_address(address)?;
        }
        self.check_leader_address(&order)?;
        match order {
            MembersOrder::Attach { joiners, expect } => {
                let own = self.transport.identity().cluster;
                let inquiry = self.transport.inquiry();
                self.ask_first(request, expect, move || {
                    let asked = joiners.iter().map(|joiner| joiner.ask(&*inquiry, own));
                    let changes = asked.collect::<Result<_, JoinerError>>()?;
                    Ok(Certain::Changes(changes))
                });
            }
            MembersOrder::Move { to, expect, force } => {
                self.set_address(request, to, expect, force)
            }
            MembersOrder::Change(change) => {
                self.hand_over(request, Input::ChangeMembership { request, change })
            }
        }
        Ok(())
    }

    fn change_leader(&mut self, request: RequestId, order: &LeaderOrder) {
        let status = self.replica.status();
        let (own, term) = (status.identity.member.node, status.term);
        let to = match (order, status.role == RoleKind::Leader) {
            (LeaderOrder::StepDown, _) => {
                return self.hand_over(request, Input::StepDown { request });
            }
            (LeaderOrder::Retire, false) | (LeaderOrder::Campaign, true) => {
                return self.answer_order(request, Ok(Carried::Out(Outcome::Transferred(term))));
            }
            (LeaderOrder::Retire, true) => {
                // Tell the other nodes that this one is stopping.
                self.state.leader_changes.is_stopping = true;
                self.transport.say_goodbye();
                None
            }
            (LeaderOrder::Campaign, false) => Some(own),
            (LeaderOrder::Transfer(to), _) => *to,
        };
        self.hand_over(request, Input::TransferLeadership { request, to });
    }

    fn work_alone(&mut self, request: RequestId, order: LocalOrder) -> Result<(), ClientError> {
        match order {
            LocalOrder::Init { node, address } => {
                let address = self.parse_address(&address)?;
                self.create_cluster(request, Move { node, address }, Checked::No);
            }
            LocalOrder::Solo { expect, force } => self.input(self.solo(request, expect, force)?),
            LocalOrder::Reset(force) => self.input(self.reset(request, force)?),
            LocalOrder::Snapshot => self.replica.snapshot(self.state.now, request),
            // The snapshot may have been taken before the verdict.
            LocalOrder::ReadSnapshot(..) if self.replica.is_wrong() => {
                return Err(SnapshotRefusal::WrongState.into());
            }
            LocalOrder::ReadSnapshot(id, offset) => self.copy_snapshot(request, id, offset),
            LocalOrder::Record => {
                let pieces = self.recording("an operator asked for it");
                self.answer_order(request, Ok(Carried::Recorded(pieces)));
            }
            LocalOrder::Set(setting) => {
                self.set(setting);
                self.answer_order(request, Ok(Carried::Set));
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
    fn check_leader_address(&self, order: &MembersOrder) -> Result<(), ClientError> {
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
                Ok(Certain::Changes(vec![(change, Versions::default())]))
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
            self.answer_order(request, Err(busy().into()));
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
                self.answer_order(request, Err(busy().into()));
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
            Ok(Certain::Place(place)) => self.create_cluster(request, place, Checked::Yes),
            Ok(Certain::Changes(changes)) => {
                for (change, versions) in &changes {
                    if let Some((member, _)) = joiner(change) {
                        self.replica.introduce(member, *versions);
                    }
                }
                let changes = changes.into_iter().map(|(change, _)| change);
                self.change(request, changes.collect(), expect);
            }
            Err(error) => self.answer_order(request, Err(error)),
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
