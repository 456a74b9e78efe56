//! The enums of a status, and their words in JSON.

use std::fmt::{self, Display};

use raft_core::RoleKind;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The relation of a node to its cluster, as far as the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// It is a voter or a learner.
    Member,
    /// It belongs to no cluster yet.
    Waiting,
    /// It receives the log of its cluster, and has not seen the entry that adds it.
    Joining,
    /// It is not in the configuration of its cluster.
    Removed,
}

/// The part of a member in its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberKind {
    /// It votes.
    Voter,
    /// It only receives the log.
    Learner,
    /// It is a voter that is being removed or demoted.
    Outgoing,
}

impl Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Display for MemberKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Writes an enum of `raft-core` as its word in lower case, instead of the name of its variant.
pub(super) fn write_word<S: Serializer>(
    value: &impl Display,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// Reads a role that [`write_word`] has written.
pub(crate) fn read_role<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RoleKind, D::Error> {
    use RoleKind::{Candidate, Follower, Leader, PreCandidate};

    let word = String::deserialize(deserializer)?;
    let mut roles = [Follower, PreCandidate, Candidate, Leader].into_iter();
    let role = roles.find(|role| role.as_str() == word);
    role.ok_or_else(|| D::Error::custom(format_args!("expected a role, found '{word}'")))
}
