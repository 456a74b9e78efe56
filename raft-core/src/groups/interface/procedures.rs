//! The procedures that an operator can run, and their results.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;
use core::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::codec::UPGRADE_ADVICE;
use crate::collections::set_of;
use crate::membership::change::{ChangeRefusal, MEMBERS_MAX};
use crate::primitives::{ClusterId, GroupId, NodeId, Span};

/// The number of unfinished groups that the text of a report names.
const NAMED_MAX: usize = 3;

/// An operation on the groups of all linked hosts. Any host can run it, whether or not it has replicas of these groups.
///
/// No procedure keeps a state of its own on disk: each step follows from what the hosts have at that moment. So it can be repeated,
/// at any host, after a crash at any step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Procedure {
    /// Lists the groups with these ids in [`Report::groups`]. Ids with twins are also
    /// [`Report::unfinished`], because the list describes only one of the two groups.
    List(RangeInclusive<GroupId>),
    /// Gives each group these hosts, in one joint change. Lost stores on them are replaced, and stores on other hosts are deleted.
    SetHosts(BTreeMap<GroupId, GroupHosts>),
    /// Deletes all stores of these groups.
    Remove(BTreeSet<GroupId>),
    /// Moves all replicas off a host, and deletes its stores. That includes the replicas which the
    /// host gets meanwhile: it succeeds only if a last inventory finds the host empty.
    Drain {
        /// The host to empty.
        from: NodeId,
        /// The hosts that may take its replicas. A group takes the one that has the fewest,
        /// unless one is its learner, and the next one if that fails.
        to: Vec<NodeId>,
    },
    /// Gives a host the places of one whose disk is lost.
    Replace {
        /// The lost host, which need not answer.
        old: NodeId,
        /// Its successor, which may have the same id.
        new: NodeId,
        /// The hosts of groups that need others than the exchange gives them, for example because they have lost a voter before.
        wanted: BTreeMap<GroupId, GroupHosts>,
    },
    /// Transfers leadership until the numbers of leaders are as even as the placement and the priorities allow.
    Balance,
    /// Finds the groups that would lose their majority if this host stopped now. They are [`Report::unfinished`].
    CheckStop(NodeId),
    /// Transfers all leadership away from the host that runs it, for at most this time. Stop the host afterwards.
    HandOver(Span),
}

/// The hosts of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupHosts {
    /// The hosts of its voters.
    pub voters: Vec<NodeId>,
    /// The hosts of its learners.
    pub learners: Vec<NodeId>,
}

/// A group, as all hosts that answer know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupInfo {
    /// Its id.
    pub group: GroupId,
    /// Its cluster; [`ClusterId::NONE`] while it has only blank stores.
    pub cluster: ClusterId,
    /// Its members, according to the latest configuration.
    pub hosts: GroupHosts,
    /// The host of its leader, if one has answered.
    pub leader: Option<NodeId>,
    /// The hosts that have a store with this group id, whether or not it is a member.
    pub stores: Vec<NodeId>,
}

/// The progress or the result of a [`Procedure`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The number of groups that it works on; 0 until it has found them. It grows if it finds more.
    pub total: usize,
    /// The number of those that are done. It falls if one of them needs more work after all.
    pub finished: usize,
    /// The groups that it has given up, each with the reason.
    pub unfinished: Vec<(GroupId, ProcedureError)>,
    /// The linked hosts that did not answer. They may have further groups, or stores that should have been deleted.
    pub silent: BTreeSet<NodeId>,
    /// The hosts that have answered a [`Procedure::List`].
    pub answered: BTreeSet<NodeId>,
    /// The result of [`Procedure::List`].
    pub groups: Vec<GroupInfo>,
    /// The host that has run the procedure, if that is incomplete and the host reaches no majority
    /// of the hosts. The silent hosts may then be healthy.
    #[serde(default)]
    pub cut_off: Option<NodeId>,
}

/// The reason why a procedure, or its work on one group, has failed. It can be repeated once the cause is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ProcedureError {
    /// There is no link to a host.
    #[error("host {0} is not known here; pass it to `set_hosts` first")]
    UnknownHost(NodeId),
    /// A list of hosts is not valid.
    #[error("expected 1 to {MEMBERS_MAX} hosts, each once, and at least one voter")]
    InvalidHosts,
    /// A linked host runs a release that is too old, and is refused. Nothing was changed.
    #[error("host {0} runs a release that is too old: {UPGRADE_ADVICE}")]
    Outdated(NodeId),
    /// Too many procedures run at this host.
    #[error("too many procedures run at this host; try again when some have ended")]
    Busy,
    /// The driver has cancelled it.
    #[error("the procedure was cancelled")]
    Cancelled,
    /// A host that is needed does not answer.
    #[error("host {0} does not answer")]
    NoAnswer(NodeId),
    /// No host has the group.
    #[error("no host has a member of the group; create or restore it, or remove its blank stores")]
    NoGroup,
    /// Two hosts have different groups with this id.
    #[error(
        "hosts {0} and {1} have different groups with this id; both may have acknowledged writes, so compare them, and back one up before you delete its replicas"
    )]
    Twins(NodeId, NodeId),
    /// Too few voters run.
    #[error(
        "no majority of its voters answers; start their hosts, or, if their stores are lost for good, call `solo` at the replica with the highest last term, and among those the highest last index; keep the others until you have checked its data"
    )]
    NoMajority,
    /// The group has no leader, or one that commits nothing.
    #[error("the group has no leader that commits; look at the troubles of its replicas")]
    NoLeader,
    /// All hosts that may take a replica are members of the group.
    #[error(
        "each host that could take the replica is a member of the group; name another one, or give the group's hosts"
    )]
    NoSuccessor,
    /// A member that should stay has halted.
    #[error(
        "the replica on host {0} has halted; restart that host, or delete the replica with force and repeat the call"
    )]
    Halted(NodeId),
    /// The program on a host has refused a new store.
    #[error("the program on host {0} refused a store for the group")]
    Refused(NodeId),
    /// A host has reached `replicas_max`.
    #[error("host {0} has reached `replicas_max`; delete replicas there, or raise it")]
    Full(NodeId),
    /// A host has no space for a replica.
    #[error("the disk of host {0} is full, or its log has reached `log_bytes_max`")]
    NoSpace(NodeId),
    /// A host has not created, filled or deleted a store in time.
    #[error("host {0} did not create, fill or delete its store in time; check its disk")]
    Slow(NodeId),
    /// The leader has refused the change of members.
    #[error(transparent)]
    Change(ChangeRefusal),
    /// The members have changed again and again.
    #[error("the members keep changing; another call may want other hosts for the group")]
    Contended,
    /// A later procedure moves or removes the group, or empties one of its hosts.
    #[error("another call, which began later or at the same time, has taken the group over")]
    Superseded,
    /// The state machines of too many of the wanted voters hang or are wrong.
    #[error(
        "the state machine on host {0} hangs or is wrong, and the group would depend on it; delete that replica with force, or choose other hosts"
    )]
    Unsound(NodeId),
    /// The leadership could not be given to this host, or not be taken from it.
    #[error(
        "the leadership did not move as planned for host {0}; a replica may lag or be in trouble"
    )]
    NotTransferred(NodeId),
    /// The group would lose its majority without this host, and no single voter is to blame.
    #[error(
        "the group needs host {0}: it has too few other voters, they do not reach each other, or it has no leader"
    )]
    Needed(NodeId),
    /// The group would lose its majority in a stop, because it cannot count on its voter on this other host.
    #[error(
        "the voter on host {0} does not answer, lags, loads its state or is in trouble, so the group can spare no other; look at that host and its disk"
    )]
    Unfit(NodeId),
    /// The host that runs the procedure reaches too few hosts to judge the others.
    #[error(
        "host {0}, which ran the call, reaches no majority of the hosts, so the others may be healthy; check its network, and repeat the call at another host; hosts that are lost for good have to leave its list of hosts first"
    )]
    CutOff(NodeId),
    /// A host is [closed](crate::groups::Groups::set_closed) to new replicas.
    #[error(
        "host {0} is closed to new replicas; open it, pass it to `set_hosts` if it was forgotten, or choose another host"
    )]
    Closed(NodeId),
    /// The host that is to be emptied gets new replicas as fast as they are moved.
    #[error("host {0} keeps getting new replicas; close it, and repeat the call")]
    Refilled(NodeId),
}

impl ProcedureError {
    /// Returns whether the cause may be the links of the host that ran the procedure.
    #[doc(hidden)]
    pub const fn may_depend_on_host(self) -> bool {
        matches!(
            self,
            Self::NoAnswer(_)
                | Self::CutOff(_)
                | Self::NoMajority
                | Self::Unfit(_)
                | Self::Needed(_)
        )
    }
}

impl GroupHosts {
    /// Returns these hosts as voters, without learners.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            learners: Vec::new(),
        }
    }

    /// Returns the hosts of the voters, and then those of the learners.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Returns whether a group can have these hosts: at least one voter, not too many members, and no host twice.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let count = self.iter().count();
        let is_distinct = set_of(self.iter()).len() == count;
        !self.voters.is_empty() && count <= MEMBERS_MAX && is_distinct
    }
}

impl Report {
    /// Returns whether nothing is left to do, on any linked host.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.finished == self.total && self.unfinished.is_empty() && self.silent.is_empty()
    }

    /// Returns whether a host with better links may complete the procedure. One that was superseded
    /// must not be repeated unasked: it would take the work back from the later call.
    #[doc(hidden)]
    pub fn may_depend_on_host(&self) -> bool {
        let mut errors = self.unfinished.iter().map(|(_, error)| *error);
        let is_superseded = errors
            .clone()
            .any(|error| error == ProcedureError::Superseded);
        let lacks_answers =
            !self.silent.is_empty() || errors.any(ProcedureError::may_depend_on_host);
        lacks_answers && !is_superseded
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} groups are done", self.finished, self.total)?;
        if let Some(host) = self.cut_off {
            write!(f, "; {}", ProcedureError::CutOff(host))?;
        }
        for host in &self.silent {
            write!(f, "; host {host} did not answer")?;
            if self.cut_off.is_none() {
                f.write_str(": start it or mend its network, or forget it: give `set-hosts` the list without it")?;
            }
        }
        for (group, obstacle) in self.unfinished.iter().take(NAMED_MAX) {
            write!(f, "; group {group}: {obstacle}")?;
        }
        match self.unfinished.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}
