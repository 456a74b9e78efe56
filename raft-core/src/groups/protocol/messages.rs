//! The messages of procedures. Each may be late or repeated, so each order names the state for which it was decided.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::membership::change::{ChangeRefusal, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::primitives::{ClusterId, EntryId, GroupId, Member, NodeId, Span, StorageId, Term};

/// A message from the host that runs a procedure. A `call` is a random number that the answer repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Asks for a [`Page`] of the stores of the groups from `first` to `last`.
    Inspect {
        call: u64,
        first: GroupId,
        last: GroupId,
        /// The claim of the procedure, and the time for which the procedure has run.
        claim: Option<(Claim, Span)>,
    },
    /// Asks a leader for a change. `expect` in it names the configuration.
    Reconfigure {
        call: u64,
        group: GroupId,
        /// The store that has to lead on the receiving host.
        leader: StorageId,
        change: MembershipChange,
        /// The versions of the members that the change adds. The leader refuses a member that may be unable to apply the log.
        newcomers: Vec<(Member, Versions)>,
    },
    /// Asks the leader of a term to transfer its leadership.
    Transfer {
        call: u64,
        group: GroupId,
        /// The store that has to lead on the receiving host.
        leader: StorageId,
        term: Term,
        /// `None` leaves the choice to the leader.
        to: Option<NodeId>,
    },
    /// Deletes a store if it is still in this state.
    Discard { group: GroupId, store: StoreState },
    /// Asks for an answer once a write has reached the disk.
    ProbeDisk { call: u64 },
}

/// The work that a procedure takes from older ones. It has nothing to do with the claims on links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Claim {
    /// All work on a group that it moves or removes.
    Group(GroupId),
    /// All work that may fill or empty a host that it drains or replaces.
    Host(NodeId),
}

/// The answer to an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The answer to [`Order::Inspect`].
    Page(Page),
    /// A change, a transfer or a probe has ended. Without a refusal, an error may pass by itself.
    Ended {
        call: u64,
        result: Result<(), Option<ChangeRefusal>>,
    },
    /// The answer to [`Order::Inspect`] of a host that is closed.
    PageOfClosedHost(Page),
}

/// Some of the stores of one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(in crate::groups) call: u64,
    /// Repeats `first` of the order, so that a late or repeated page is recognized.
    pub(in crate::groups) first: GroupId,
    pub(in crate::groups) views: Vec<(GroupId, View)>,
    /// The first group of the next page; `None` in the last one.
    pub(in crate::groups) next: Option<GroupId>,
    /// The hosts to which its links are up.
    pub(in crate::groups) linked: Vec<NodeId>,
    /// Whether its driver has reported a full disk.
    pub(in crate::groups) is_disk_full: bool,
    /// Whether it is closed to new replicas. The kind of the answer carries this.
    #[serde(skip)]
    pub(in crate::groups) is_closed: bool,
}

/// The state of one group on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View {
    /// `None` while a store is being created or deleted, or may still be created with a ticket.
    pub(in crate::groups) store: Option<StoreState>,
    pub(in crate::groups) configuration: Configuration,
    pub(in crate::groups) versions: Versions,
    /// The host of the leader that it knows.
    pub(in crate::groups) leader: Option<NodeId>,
    pub(in crate::groups) leading: Option<Leading>,
    pub(in crate::groups) priority: u32,
    /// Whether it could lead, as far as it knows itself: it runs, can serve and has a healthy disk,
    /// and its host is not about to stop.
    pub(in crate::groups) is_fit: bool,
    /// False if its state machine hangs, or its state is wrong.
    pub(in crate::groups) is_machine_sound: bool,
    pub(in crate::groups) is_disk_full: bool,
}

/// The state of a store that decides whether it may be deleted.
///
/// A store becomes a voter only after it has stored the configuration that made it a learner. So while this state is unchanged, a
/// store that was no member has not become a voter, however late the order to delete it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreState {
    pub(in crate::groups) id: StorageId,
    pub(in crate::groups) cluster: ClusterId,
    /// The entry with its latest configuration.
    pub(in crate::groups) configured: EntryId,
    /// False if its replica has halted, or could not be started.
    pub(in crate::groups) is_running: bool,
}

/// The state that only a leader has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leading {
    pub(in crate::groups) term: Term,
    pub(in crate::groups) members: Membership,
    /// The other voters that are healthy and up to date, each with its priority as far as the leader knows it.
    pub(in crate::groups) successors: Vec<(Member, u32)>,
}

/// The state of a leader's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Membership {
    /// It is final and committed, and was in force at this entry of the leader's term.
    Settled(EntryId),
    /// New voters catch up. The leader limits the time for that.
    CatchingUp,
    /// It waits for a commit, or for the leader to leave.
    Changing,
}

impl Leading {
    /// Returns whether a voter other than the leader is healthy and up to date.
    pub(in crate::groups) fn has_successor(&self, voter: Member) -> bool {
        self.successors.iter().any(|(member, _)| *member == voter)
    }
}

impl View {
    /// Returns the cluster of its store, unless that is blank.
    pub(in crate::groups) fn cluster(&self) -> Option<ClusterId> {
        let cluster = self.store?.cluster;
        (cluster != ClusterId::NONE).then_some(cluster)
    }

    /// Returns whether it has a store whose replica runs.
    pub(in crate::groups) fn is_running(&self) -> bool {
        self.store.is_some_and(|store| store.is_running)
    }

    /// Returns the entry with the latest configuration of its store; zero without a store.
    pub(in crate::groups) fn configured(&self) -> EntryId {
        self.store.map_or(EntryId::ZERO, |store| store.configured)
    }

    /// Returns its store as a member on this host.
    pub(in crate::groups) fn member(&self, node: NodeId) -> Option<Member> {
        let store = self.store?.id;
        Some(Member { node, store })
    }
}
