//! Membership changes: the requests of callers, and the resulting configurations.
//!
//! Read first: §6, and chapter 4 of the dissertation.
//!
//! Invariant: a change is validated as a whole before any part of it is in force, and the two configurations of a
//! joint phase differ only by the requested changes.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::membership::configuration::Configuration;
use crate::membership::members::Members;
use crate::primitives::{EntryId, Member, NodeId};

/// A membership change. It is atomic.
///
/// New voters join as learners and are promoted once they have caught up (dissertation §4.2.1). If one does not catch
/// up, the change fails and they are removed again. It also fails unless the new voters, and a majority of all resulting
/// ones, answer the leader and can store entries right before they take over.
///
/// ```
/// use raft_core::{Member, MemberChange, MembershipChange, NodeId, StorageId};
///
/// // Replaces a broken node in one step.
/// let new = Member { node: NodeId(4), store: StorageId(0xa4) };
/// let change = MembershipChange::new([
///     MemberChange::Remove { node: NodeId(3) },
///     MemberChange::AddVoter { member: new, address: "db4:7100".into() },
/// ]);
/// ```
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The entry that must have made the configuration in force; otherwise the change is refused (compare and set).
    /// `None` applies the change to any configuration.
    pub expect: Option<EntryId>,
    /// The transition from the old configuration to the new one.
    #[doc(hidden)]
    pub way: ChangeWay,
    /// The changes, in order.
    pub changes: Vec<MemberChange>,
}

/// The transition between two configurations.
#[derive(Clone, Copy, Debug, Hash, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeWay {
    /// A joint phase in which both configurations decide (§6). Suitable for every change.
    #[default]
    Joint,
    /// A single step, which is safe only if at most one voter differs (dissertation §4.1). Other changes are refused.
    Single,
}

/// A change of one member. An empty address keeps the known one, if there is any.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Add a voter, or promote a learner.
    AddVoter {
        /// The node and its store. The node reports the id of its store.
        member: Member,
        /// The address of the node.
        address: String,
    },
    /// Add a learner, which receives the log and does not count.
    AddLearner {
        /// The node and its store.
        member: Member,
        /// The address of the node.
        address: String,
    },
    /// Promote a learner to voter.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Demote a voter to learner.
    Demote {
        /// The voter.
        node: NodeId,
    },
    /// Remove a member. An interrupted replacement leaves a node with two stores. Both are removed,
    /// unless a later step of the change adds or promotes the node.
    Remove {
        /// The member.
        node: NodeId,
    },
    /// Change the address of a member.
    SetAddress {
        /// The member.
        node: NodeId,
        /// The new address.
        address: String,
    },
    /// Let the commands of clients wait until the cluster has this many voters for the first time.
    /// With 0, they no longer wait, and an acknowledged write may have a single copy.
    AwaitVoters {
        /// The number of voters.
        voters: u32,
    },
}

/// The reason why a membership change, or an agreement of the members on a version, was refused or failed.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeRefusal {
    /// Another change is in progress. Only one is allowed at a time (dissertation §4.1).
    #[error("another membership change is in progress; try again when it is done")]
    InProgress,
    /// The leader has not committed an entry of its own term yet (S26).
    #[error("the leader is too new to know what is committed; ask again in a moment")]
    TooEarly,
    /// The configuration in force is not the expected one.
    #[error(
        "the configuration in force is {}.{}, which is not the expected one; check the members and try again",
        found.term, found.index
    )]
    Stale {
        /// The entry that made the configuration in force.
        found: EntryId,
    },
    /// The node is not a member.
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    /// The node is a member already, with this store or another one.
    #[error(
        "node {0} is a member already; to give it another store, replace it, or remove it first or in the same change"
    )]
    AlreadyAMember(NodeId),
    /// The member is not a learner.
    #[error("node {0} is not a learner")]
    NotALearner(NodeId),
    /// The member is not a voter.
    #[error("node {0} is not a voter")]
    NotAVoter(NodeId),
    /// The configuration would have no voters.
    #[error("the change would leave no voter; a single node leaves its cluster by a reset")]
    NoVoters,
    /// The configuration would have more than [`MEMBERS_MAX`] members.
    #[error("the change would make more than {MEMBERS_MAX} members")]
    TooManyMembers,
    /// An address is longer than [`ADDRESS_BYTES_MAX`].
    #[error("an address is longer than {ADDRESS_BYTES_MAX} bytes")]
    AddressTooLong,
    /// The change needs a joint phase, because more than one voter differs.
    #[error("{voters} voters would change at once, which needs a joint phase")]
    NotSingle {
        /// The number of voters that differ.
        voters: u64,
    },
    /// A new voter did not catch up with the leader or load its state in time; or the change needs
    /// a voter for its majority that does not answer, cannot store entries or [cannot
    /// serve](crate::Status::can_serve). New members were removed again.
    #[error("node {0} did not catch up with the leader; nothing was changed")]
    NotCaughtUp(NodeId),
    /// The new address of a member is the address of another one.
    #[error("the address for node {0} belongs to another member; use an address of its own")]
    AddressTaken(NodeId),
    /// The members cannot agree on a version of the commands, because some of them do not know it, hold
    /// their versions, or did not answer.
    #[error(
        "not all members know this version of the commands: {0} did not confirm it; upgrade and start all members first, \
         and end their holds on versions"
    )]
    MembersOutdated(Laggards),
    /// The members have agreed on a version of the commands, or of the log's records, that the program of a new member is not known
    /// to have.
    #[error(
        "the members have agreed on version {agreed} of the commands and on a version of the log's records, and node {node} is not \
         known to have both; run the program of the other nodes there"
    )]
    NewMemberOutdated {
        /// The new member.
        node: NodeId,
        /// The version on which the members have agreed.
        agreed: u32,
    },
}

/// A short list of nodes that lack something or differ: their number, and the first two. Errors can copy it.
#[doc(alias("NodeList"))]
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Laggards {
    count: u32,
    first: [NodeId; 2],
}

impl Laggards {
    /// Returns `None` if there are no nodes.
    pub(crate) fn new(nodes: &[NodeId]) -> Option<Self> {
        let first = *nodes.first()?;
        Some(Self {
            count: u32::try_from(nodes.len()).unwrap_or(u32::MAX),
            first: [first, nodes.get(1).copied().unwrap_or(first)],
        })
    }

    /// Returns the number of nodes.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns the first nodes, at most two.
    #[must_use]
    pub fn first(&self) -> &[NodeId] {
        let known = if self.count > 1 { 2 } else { 1 };
        &self.first[..known]
    }
}

impl fmt::Display for Laggards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = self.first;
        match self.count {
            0 | 1 => write!(f, "node {first}"),
            2 => write!(f, "nodes {first} and {second}"),
            3 => write!(f, "nodes {first}, {second} and another one"),
            count => write!(f, "nodes {first}, {second} and {} others", count - 2),
        }
    }
}

/// The largest number of members in a configuration, including learners.
pub const MEMBERS_MAX: usize = 256;
/// The largest length of an address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 1_024;

impl MemberChange {
    /// Returns the member that this change adds, as a voter or as a learner.
    #[must_use]
    pub const fn added(&self) -> Option<Member> {
        match self {
            Self::AddVoter { member, .. } | Self::AddLearner { member, .. } => Some(*member),
            Self::Promote { .. }
            | Self::Demote { .. }
            | Self::Remove { .. }
            | Self::SetAddress { .. }
            | Self::AwaitVoters { .. } => None,
        }
    }
}

impl MembershipChange {
    /// Creates a change with a joint phase, for any configuration in force.
    pub fn new(changes: impl IntoIterator<Item = MemberChange>) -> Self {
        Self {
            expect: None,
            way: ChangeWay::Joint,
            changes: changes.into_iter().collect(),
        }
    }

    /// Returns whether the change adds this member.
    pub(crate) fn adds(&self, member: Member) -> bool {
        self.changes
            .iter()
            .any(|change| change.added() == Some(member))
    }
}

impl Configuration {
    /// Returns the configuration that results from these changes. `self` must not be joint.
    ///
    /// # Errors
    ///
    /// Returns the first invalid change, or the problem of the resulting configuration.
    pub fn changed(&self, changes: &[MemberChange]) -> Result<Self, ChangeRefusal> {
        let mut new = self.clone();
        for change in changes {
            new.change(change)?;
            // Each step searches the members, so a long request must not add any number of them.
            if new.voters.len() + new.learners.len() > 2 * MEMBERS_MAX {
                return Err(ChangeRefusal::TooManyMembers);
            }
        }
        new.remove_other_stores(changes);
        new.end_fulfilled_wait();
        if new.voters.is_empty() {
            return Err(ChangeRefusal::NoVoters);
        }
        if new.members().len() > MEMBERS_MAX {
            return Err(ChangeRefusal::TooManyMembers);
        }
        if let Some(taken) = new.taken_address(self) {
            return Err(ChangeRefusal::AddressTaken(taken.node));
        }
        Ok(new)
    }

    fn change(&mut self, change: &MemberChange) -> Result<(), ChangeRefusal> {
        match change {
            MemberChange::AddVoter { member, address } => {
                if !self.learners.contains(member) {
                    self.check_new(*member)?;
                }
                self.learners.remove(member);
                self.voters.insert(*member);
                self.set_address(*member, address)?;
            }
            MemberChange::AddLearner { member, address } => {
                self.check_new(*member)?;
                self.learners.insert(*member);
                self.set_address(*member, address)?;
            }
            MemberChange::Promote { node } => {
                let member = self.known(*node)?;
                if !self.learners.remove(&member) {
                    return Err(ChangeRefusal::NotALearner(*node));
                }
                self.voters.insert(member);
            }
            MemberChange::Demote { node } => {
                let member = self.known(*node)?;
                if !self.voters.remove(&member) {
                    return Err(ChangeRefusal::NotAVoter(*node));
                }
                self.learners.insert(member);
            }
            MemberChange::Remove { node } => self.remove(self.known(*node)?),
            MemberChange::SetAddress { node, address } => {
                self.known(*node)?;
                // An interrupted replacement leaves a second store, which must not keep the old
                // address occupied.
                for member in self.stores_of(*node) {
                    self.set_address(member, address)?;
                }
            }
            MemberChange::AwaitVoters { voters } => self.awaited_voters = *voters,
        }
        Ok(())
    }

    fn remove(&mut self, member: Member) {
        self.voters.remove(&member);
        self.learners.remove(&member);
        self.addresses.remove(&member);
    }

    /// Removes the remaining stores of the nodes that these changes remove and do not bring back.
    /// Each `Remove` takes only one store, because callers repeat it for each store of a node.
    fn remove_other_stores(&mut self, changes: &[MemberChange]) {
        let mut removed = BTreeSet::new();
        for change in changes {
            match change {
                MemberChange::Remove { node } => {
                    removed.insert(*node);
                }
                MemberChange::AddVoter { member, .. } | MemberChange::AddLearner { member, .. } => {
                    removed.remove(&member.node);
                }
                MemberChange::Promote { node } => {
                    removed.remove(node);
                }
                MemberChange::Demote { .. }
                | MemberChange::SetAddress { .. }
                | MemberChange::AwaitVoters { .. } => {}
            }
        }
        for node in removed {
            for member in self.stores_of(node) {
                self.remove(member);
            }
        }
    }

    /// Returns the members with this node id. An interrupted replacement leaves a second one.
    pub(crate) fn stores_of(&self, node: NodeId) -> Vec<Member> {
        let members = self.members().into_iter();
        members.filter(|member| member.node == node).collect()
    }

    /// Returns a member whose new address belongs to another node.
    fn taken_address(&self, before: &Self) -> Option<Member> {
        let addresses = self.addresses.iter();
        let mut moved = addresses.filter(|(member, address)| {
            before.addresses.get(*member) != Some(*address) && !address.is_empty()
        });
        let taken = moved.find(|(member, address)| {
            let mut others = self.addresses.iter();
            others.any(|(other, theirs)| other.node != member.node && theirs == *address)
        });
        taken.map(|(member, _)| *member)
    }

    fn known(&self, node: NodeId) -> Result<Member, ChangeRefusal> {
        self.member_of(node).ok_or(ChangeRefusal::NotAMember(node))
    }

    /// Checks that the node is not a member yet. A node with two stores would have two votes.
    fn check_new(&self, member: Member) -> Result<(), ChangeRefusal> {
        match self.member_of(member.node) {
            Some(_) => Err(ChangeRefusal::AlreadyAMember(member.node)),
            None => Ok(()),
        }
    }

    fn set_address(&mut self, member: Member, address: &str) -> Result<(), ChangeRefusal> {
        if address.len() > ADDRESS_BYTES_MAX {
            return Err(ChangeRefusal::AddressTooLong);
        }
        // An empty address keeps the known one, for example if a learner is promoted.
        if !address.is_empty() {
            self.addresses.insert(member, String::from(address));
        }
        Ok(())
    }

    /// Returns the number of voters that differ between two configurations that are not joint.
    pub(crate) fn voters_changed(&self, new: &Self) -> u64 {
        let removed = self.voters.difference(&new.voters).count();
        (removed + new.voters.difference(&self.voters).count()) as u64
    }

    /// Returns the joint configuration between this one and `new`, in which both sets of voters decide.
    ///
    /// The learners are those of `new`. Some of them may still be outgoing voters.
    #[must_use]
    pub fn joint_with(&self, new: &Self) -> Self {
        let mut addresses = self.addresses.clone();
        addresses.extend(new.addresses.clone());
        Self {
            voters: new.voters.clone(),
            outgoing: self.voters.clone(),
            learners: new.learners.clone(),
            addresses,
            awaited_voters: new.awaited_voters,
        }
    }

    /// Returns whether this configuration is joint: two sets of voters decide.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns the configuration after the end of the joint phase.
    #[must_use]
    pub fn left(&self) -> Self {
        let mut left = Self {
            outgoing: Members::default(),
            ..self.clone()
        };
        let members = left.members();
        left.addresses.retain(|member, _| members.contains(member));
        left
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn learner(node: u64, address: &str) -> MemberChange {
        MemberChange::AddLearner {
            member: Member::of(node),
            address: address.into(),
        }
    }

    pub(crate) fn voter(node: u64) -> MemberChange {
        MemberChange::AddVoter {
            member: Member::of(node),
            address: String::new(),
        }
    }

    #[test]
    fn a_change_beyond_the_member_limit_is_refused() {
        let one = Configuration::of_voters([Member::of(1)]);
        let learners: Vec<_> = (2..=MEMBERS_MAX as u64 + 1)
            .map(|node| learner(node, ""))
            .collect();
        let full = one.changed(&learners[1..]);
        assert_eq!(full.map(|full| full.members().len()), Ok(MEMBERS_MAX));
        let refused = one.changed(&learners);
        assert_eq!(refused, Err(ChangeRefusal::TooManyMembers));
    }

    #[test]
    fn an_address_beyond_the_length_limit_is_refused() {
        let one = Configuration::of_voters([Member::of(1)]);
        let longest = "a".repeat(ADDRESS_BYTES_MAX);
        let changed = one.changed(&[learner(2, &longest)]);
        let address = changed.map(|changed| changed.addresses[&Member::of(2)].clone());
        assert_eq!(address, Ok(longest.clone()));
        let refused = one.changed(&[learner(2, &(longest + "a"))]);
        assert_eq!(refused, Err(ChangeRefusal::AddressTooLong));
    }

    #[test]
    fn adding_a_voter_promotes_a_learner_but_refuses_an_existing_voter() {
        let mut two = Configuration::of_voters([Member::of(1)]);
        two.learners.insert(Member::of(2));
        let promoted = Configuration::of_voters([1, 2].map(Member::of));
        assert_eq!(two.changed(&[voter(2)]), Ok(promoted));
        let refused = two.changed(&[voter(1)]);
        assert_eq!(refused, Err(ChangeRefusal::AlreadyAMember(NodeId(1))));
    }

    /// The nodes may be behind a proxy with a single address.
    #[test]
    fn only_existing_members_may_share_an_address() {
        let mut three = Configuration::of_voters([1, 2, 3].map(Member::of));
        let shared = [1, 2].map(|node| (Member::of(node), "proxy:7100".into()));
        three.addresses.extend(shared);
        let remove = MemberChange::Remove { node: NodeId(3) };
        let changed = three.changed(&[remove]);
        assert_eq!(changed.map(|changed| changed.voters.len()), Ok(2));
        let refused = three.changed(&[learner(4, "proxy:7100")]);
        assert_eq!(refused, Err(ChangeRefusal::AddressTaken(NodeId(4))));
    }
}
