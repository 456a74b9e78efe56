//! Basic values: terms, indexes, identities and times.
//!
//! Each is a newtype, so that the compiler finds arguments in the wrong order.

use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::{Add, Sub};
use core::str::FromStr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// A text is not the id of a cluster or store. Its author has to correct it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected an id of 32 hexadecimal digits, found {found} characters{}",
    if *found == 32 { ", not all of them hexadecimal digits" } else { "" }
)]
pub struct IdentityError {
    /// The number of characters in the text.
    pub found: usize,
}

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next value. The largest value stays the same instead of wrapping.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// A term (§5.1). 0 is the term before the first election.
    #[derive(Hash)]
    Term
}

counter! {
    /// A position in the log, from 1. 0 is the position before the first entry.
    #[derive(Hash)]
    Index
}

counter! {
    /// The id of a server in the cluster, for operators and addresses.
    ///
    /// A server that lost its disk may use its id again. Votes and quorums therefore count [`Member`]s.
    #[derive(Hash)]
    NodeId
}

counter! {
    /// The id of a consensus group among those that share a transport. 0 if there is only one.
    #[derive(Hash)]
    GroupId
}

counter! {
    /// The number of times that a store has been opened. Every message carries it, so that messages and completions of
    /// an earlier boot are recognized.
    #[derive(Hash)]
    Boot
}

counter! {
    /// The caller's id for a request. Exactly one `Action::Resolve` returns it.
    #[derive(Hash)]
    RequestId
}

counter! {
    /// A round of heartbeats, numbered by the leader. A majority that answers a round confirms linearizable reads.
    #[derive(Hash)]
    Round
}

counter! {
    /// The id of a write in the log lane. Completions are cumulative.
    PersistId
}

counter! {
    /// The id of a request for entries from the log on disk.
    #[derive(Hash)]
    ReadTicket
}

counter! {
    /// The id of a request for another node's snapshot.
    #[derive(Hash)]
    SnapshotTicket
}

/// Hashes as `i64`, a type that no other field has: the order of writes matters, but not their number.
impl Hash for PersistId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_i64(self.0.cast_signed());
    }
}

impl Boot {
    /// Returns the first number for counters of this boot. It leaves room for 2^63 numbers, of which the first 2^32 are
    /// below those of the next boot.
    pub(crate) const fn first_number(self) -> u64 {
        (self.0 % (1 << 31)) << 32
    }
}

impl Index {
    /// Returns the previous index. 0 stays 0.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

macro_rules! identity {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        // Aligned to 8 bytes like `NodeId`. Otherwise every `Member` would have 8 bytes of padding, and a node of an
        // idle group has a dozen of them.
        #[repr(Rust, packed(8))]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", { self.0 })
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:032x})"), { self.0 })
            }
        }

        impl FromStr for $name {
            type Err = IdentityError;

            /// Parses the output of `Display`. A prefix of an id is not accepted.
            fn from_str(text: &str) -> Result<Self, IdentityError> {
                let found = text.chars().count();
                let whole = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
                let id = whole.then(|| u128::from_str_radix(text, 16).ok()).flatten();
                id.map(Self).ok_or(IdentityError { found })
            }
        }
    };
}

identity! {
    /// The id of a store: a disk with all votes and acknowledgements that a node gave under this id.
    ///
    /// A store that was erased, restored from a backup or salvaged may have lost some of them. It needs a new id,
    /// which the driver draws from the operating system's randomness.
    StorageId
}

identity! {
    /// The id of a cluster. Messages of other clusters are refused.
    ClusterId
}

impl ClusterId {
    /// No cluster: the store waits until it is attached to one.
    pub const NONE: Self = Self(0);
}

/// A member of a cluster: a node together with the store that holds its votes and acknowledgements.
///
/// A node that is added again with a new store is a new member (S35).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Member {
    /// The id of the server.
    pub node: NodeId,
    /// The id of its store.
    pub store: StorageId,
}

/// The id of a log entry.
///
/// Ids are ordered by term, then by index: the paper's "at least as up-to-date" (§5.4.1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position in the log, from 1.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry of every log.
    pub const ZERO: Self = Self {
        term: Term(0),
        index: Index(0),
    };
}

/// Formats the id as `term.index`.
impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// The identity of a store: its group, its cluster and its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// The consensus group.
    pub group: GroupId,
    /// The cluster.
    pub cluster: ClusterId,
    /// This node and its store.
    pub member: Member,
}

/// The state that must survive a crash besides the log (Figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term known to this store.
    pub term: Term,
    /// The member that this store voted for in that term. While the store recovers from a loss of entries, only its `node`
    /// names the candidate, and its `store` describes the loss. So restore both as they were written.
    pub voted_for: Option<Member>,
    /// The longest lease promise ever given, in the driver's unit. After a restart, the voter refuses to vote for that
    /// long (dissertation §6.4.1).
    pub promised: Span,
    /// The commit index at the time of the write, which may be out of date. An index above the last entry means that the
    /// store has lost acknowledged entries, so restore it as it was written.
    pub commit: Index,
}

/// A time on the driver's monotonic clock, in the unit of the timeouts in `Options`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(pub u64);

impl Time {
    /// A deadline that never comes.
    pub(crate) const NEVER: Self = Self(u64::MAX);
}

/// A duration, in the driver's unit. The adapters use nanoseconds.
///
/// The conversions from and to [`Duration`] also assume nanoseconds.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Span(pub u64);

impl Span {
    /// Returns a span of this many seconds, for drivers whose unit is the nanosecond.
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000_000))
    }

    /// Returns a span of this many milliseconds, for drivers whose unit is the nanosecond.
    ///
    /// ```
    /// # use raft_core::Span;
    /// assert_eq!(Span::from_millis(2), Span(2_000_000));
    /// ```
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000_000))
    }

    /// Returns a span that is `factor` times as long.
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
}

impl From<Duration> for Span {
    /// Converts a duration to nanoseconds. The result saturates at about 584 years.
    #[inline]
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl From<Span> for Duration {
    /// Converts a span of nanoseconds.
    #[inline]
    fn from(span: Span) -> Self {
        Self::from_nanos(span.0)
    }
}

impl Add<Span> for Time {
    type Output = Self;

    /// Adds a span. The result saturates: the largest time is a deadline that never comes.
    fn add(self, span: Span) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub for Time {
    type Output = Span;

    /// Returns the span since an earlier time, or zero if that time is later.
    fn sub(self, earlier: Self) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

/// One opening of a store. Jobs and their completions carry it, so that none reaches a later replica of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The group.
    pub group: GroupId,
    /// The id that the store had when it was opened.
    pub store: StorageId,
    /// The number of that opening.
    pub boot: Boot,
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use super::{ClusterId, EntryId, Index, Member, NodeId, StorageId, Term};

    impl EntryId {
        pub(crate) const fn of(term: u64, index: u64) -> Self {
            Self {
                term: Term(term),
                index: Index(index),
            }
        }
    }

    impl Member {
        /// Returns a member whose store has the id of its node.
        pub(crate) fn of(node: u64) -> Self {
            Self {
                node: NodeId(node),
                store: StorageId(node.into()),
            }
        }
    }

    #[test]
    fn an_id_parses_only_in_its_printed_form() {
        let id = ClusterId(0xc1);
        let printed = id.to_string();
        assert_eq!(printed.parse(), Ok(id));
        for other in [
            "c1",
            "",
            "-0000000000000000000000000000000c1",
            &printed[1..],
        ] {
            assert!(other.parse::<ClusterId>().is_err(), "{other}");
        }
        let said = |text: &str| text.parse::<ClusterId>().map_err(|error| error.to_string());
        let expected = "expected an id of 32 hexadecimal digits, found ";
        assert_eq!(said("c1"), Err(format!("{expected}2 characters")));
        assert_eq!(
            said("+0000000000000000000000000000000"),
            Err(format!(
                "{expected}32 characters, not all of them hexadecimal digits"
            ))
        );
    }
}
