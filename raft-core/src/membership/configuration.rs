//! Configurations: sets of voters, how a majority of them is counted, and those that the log contains.
//!
//! Read first: §6, and chapter 4 of the dissertation.
//!
//! Invariant: a configuration is in force from the time its entry is appended until the entry is truncated.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::collections::set_of;
use crate::membership::members::Members;
use crate::primitives::{EntryId, Index, Member, NodeId, StorageId};
use crate::quorum::{self, Tally};

/// The members of a cluster and their roles.
///
/// During a joint phase, `outgoing` holds the voters of the old configuration, and every decision needs a majority of
/// both sets (§6).
///
/// ```
/// use raft_core::{Configuration, Member, NodeId, StorageId};
///
/// let members = [1, 2, 3].map(|n| Member { node: NodeId(n), store: StorageId(n.into()) });
/// let configuration = Configuration::of_voters(members);
/// assert!(configuration.is_voter(members[0]));
/// assert_eq!(configuration.to_string(), "voters=1,2,3");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Configuration {
    /// The voters.
    pub voters: Members,
    /// The voters of the old configuration, which also count until the joint phase ends. Otherwise empty.
    pub outgoing: Members,
    /// The members that receive the log and do not count. During a joint phase this includes outgoing voters that
    /// become learners when it ends; they count until then.
    pub learners: Members,
    /// The addresses of the members, in a format that the transport understands.
    pub addresses: BTreeMap<Member, String>,
    /// The number of voters that the commands of clients wait for, after an import or a restore.
    /// It is 0 once a change has reached that number, or if nothing waits.
    pub awaited_voters: u32,
}

/// The form of a configuration in logs and messages. It has no room for further fields, so
/// `awaited_voters` is the address of [`WAIT_HOLDER`], in decimal, unless it is 0.
#[derive(Serialize, Deserialize)]
struct Encoded {
    voters: Members,
    outgoing: Members,
    learners: Members,
    addresses: BTreeMap<Member, String>,
}

/// No store has this id, because those of real stores are random.
const WAIT_HOLDER: Member = Member {
    node: NodeId(0),
    store: StorageId(u128::from_le_bytes(*b"raft: awaits for")),
};

impl From<Configuration> for Encoded {
    fn from(configuration: Configuration) -> Self {
        let mut addresses = configuration.addresses;
        if configuration.awaited_voters > 0 {
            addresses.insert(WAIT_HOLDER, configuration.awaited_voters.to_string());
        }
        Self {
            voters: configuration.voters,
            outgoing: configuration.outgoing,
            learners: configuration.learners,
            addresses,
        }
    }
}

impl From<Encoded> for Configuration {
    fn from(mut encoded: Encoded) -> Self {
        let awaited = encoded.addresses.remove(&WAIT_HOLDER);
        let awaited = awaited.and_then(|number| number.parse().ok());
        let mut configuration = Self {
            voters: encoded.voters,
            outgoing: encoded.outgoing,
            learners: encoded.learners,
            addresses: encoded.addresses,
            awaited_voters: awaited.unwrap_or(0),
        };
        // A leader of 0.1.2 keeps the address while it adds voters.
        configuration.end_fulfilled_wait();
        configuration
    }
}

impl Configuration {
    /// Creates a configuration of voters without addresses.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = Member>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns whether the member is a voter, in either set of a joint configuration.
    #[must_use]
    pub fn is_voter(&self, member: Member) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Returns whether the configuration contains the member.
    #[must_use]
    pub fn contains(&self, member: Member) -> bool {
        self.is_voter(member) || self.learners.contains(&member)
    }

    /// Returns all members, each once, in order.
    #[must_use]
    pub fn members(&self) -> BTreeSet<Member> {
        let voters = self.voters.iter().chain(&self.outgoing);
        set_of(voters.chain(&self.learners).copied())
    }

    /// Returns the member with this node id. If the store of a node is being replaced, this is the new member.
    #[must_use]
    pub fn member_of(&self, node: NodeId) -> Option<Member> {
        [&self.voters, &self.learners, &self.outgoing]
            .into_iter()
            .flatten()
            .find(|member| member.node == node)
            .copied()
    }

    /// Counts the votes in every set of voters.
    pub fn tally(&self, ballot: impl Fn(Member) -> Option<bool>) -> Tally {
        let voters = quorum::tally(self.voters.iter().map(|m| ballot(*m)));
        if self.outgoing.is_empty() {
            return voters;
        }
        let outgoing = quorum::tally(self.outgoing.iter().map(|m| ballot(*m)));
        match (voters, outgoing) {
            (Tally::Won, Tally::Won) => Tally::Won,
            (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
            (Tally::Open, _) | (_, Tally::Open) => Tally::Open,
        }
    }

    /// Returns the largest value that a majority of every set of voters has reached, or `None` without voters.
    #[inline(always)]
    pub fn reached<T: Copy + Ord + Default>(&self, value: impl Fn(Member) -> T) -> Option<T> {
        let voters = quorum::reached(self.voters.iter().map(|m| value(*m)))?;
        match quorum::reached(self.outgoing.iter().map(|m| value(*m))) {
            Some(outgoing) => Some(voters.min(outgoing)),
            None => Some(voters),
        }
    }

    /// Returns an upper bound of the size in memory and in messages, for the quotas.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let members = self.voters.len() + self.outgoing.len() + self.learners.len();
        let addresses: usize = self.addresses.values().map(|a| a.len() + 64).sum();
        (members * 64 + addresses) as u64
    }

    /// Ends the wait for voters, if there are enough of them.
    pub(super) fn end_fulfilled_wait(&mut self) {
        if self.voters.len() >= self.awaited_voters as usize {
            self.awaited_voters = 0;
        }
    }
}

/// Formats like `voters=1,2 outgoing=1,2,3 learners=4`, without empty parts.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("voters", &self.voters),
            ("outgoing", &self.outgoing),
            ("learners", &self.learners),
        ];
        let mut space = "";
        for (name, members) in parts.into_iter().filter(|(_, some)| !some.is_empty()) {
            let nodes: Vec<String> = members
                .iter()
                .map(|member| member.node.to_string())
                .collect();
            write!(f, "{space}{name}={}", nodes.join(","))?;
            space = " ";
        }
        Ok(())
    }
}

/// A configuration with the entry that made it.
type Later = (EntryId, Arc<Configuration>);

/// The configurations of the log, oldest first, from the one in force at the beginning of the log.
///
/// One truncation may remove several uncommitted configurations (S25), so all of them are kept.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configurations {
    base: (EntryId, Arc<Configuration>),
    later: Option<Box<[Later]>>,
}

impl Configurations {
    /// Returns the configuration in force before the first entry of the log, with the entry that made it.
    #[must_use]
    pub const fn new(made_by: EntryId, configuration: Arc<Configuration>) -> Self {
        Self {
            base: (made_by, configuration),
            later: None,
        }
    }

    /// Returns the latest configuration, which is in force, committed or not.
    #[must_use]
    pub fn latest(&self) -> &Arc<Configuration> {
        &self.last().1
    }

    /// Returns the entry that made the latest configuration.
    #[must_use]
    pub fn latest_id(&self) -> EntryId {
        self.last().0
    }

    /// Returns the index of the entry that made the latest configuration.
    #[must_use]
    pub fn latest_index(&self) -> Index {
        self.last().0.index
    }

    fn last(&self) -> &(EntryId, Arc<Configuration>) {
        match self.later.as_deref() {
            Some([.., last]) => last,
            Some([]) | None => &self.base,
        }
    }

    /// Returns the configuration in force at `index`, with the entry that made it. `index` must not lie before the
    /// beginning of the log.
    #[must_use]
    pub fn at(&self, index: Index) -> (EntryId, &Arc<Configuration>) {
        let place = self.later().partition_point(|(id, _)| id.index <= index);
        let (id, configuration) = self.later()[..place].last().unwrap_or(&self.base);
        (*id, configuration)
    }

    /// Returns the configuration in force at `index` and all later ones. If no entry after `index` is known to be
    /// committed, any of them may turn out to be the one in force.
    pub(crate) fn since(&self, index: Index) -> impl Iterator<Item = &Arc<Configuration>> {
        let later = self.later().iter().filter(move |(id, _)| id.index > index);
        let later = later.map(|(_, configuration)| configuration);
        core::iter::once(self.at(index).1).chain(later)
    }

    /// Adds the configuration of an appended entry.
    ///
    /// # Panics
    ///
    /// If the entry does not lie after the one of the latest configuration.
    pub fn append(&mut self, id: EntryId, configuration: Arc<Configuration>) {
        assert!(
            id.index > self.latest_index(),
            "a configuration is appended above the latest"
        );
        self.change_later(|later| later.push((id, configuration)));
    }

    /// Removes the configurations of truncated entries, which are those from `from` on. Returns whether the latest one
    /// changed.
    pub fn truncate(&mut self, from: Index) -> bool {
        let before = self.later().len();
        self.change_later(|later| later.retain(|(id, _)| id.index < from));
        self.later().len() != before
    }

    /// Removes the configurations before the one in force at `base`, the new beginning of the log.
    pub fn compact(&mut self, base: Index) {
        let (id, configuration) = self.at(base);
        self.base = (id, configuration.clone());
        self.change_later(|later| later.retain(|(id, _)| id.index > base));
    }

    fn later(&self) -> &[Later] {
        self.later.as_deref().unwrap_or_default()
    }

    /// Changes the list, and shrinks its memory to the few elements it has.
    fn change_later(&mut self, change: impl FnOnce(&mut Vec<Later>)) {
        let mut later = self.later.take().unwrap_or_default().into_vec();
        change(&mut later);
        self.later = (!later.is_empty()).then(|| later.into_boxed_slice());
    }

    /// Returns all configurations, oldest first, with the entries that made them.
    pub fn iter(&self) -> impl Iterator<Item = (EntryId, &Arc<Configuration>)> {
        core::iter::once(&self.base)
            .chain(self.later())
            .map(|(id, configuration)| (*id, configuration))
    }
}
