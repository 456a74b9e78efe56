//! Counters of the messages that a node has dropped.

use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::Refusal;

/// Counters of the messages of peers that were dropped, one for each [`Refusal`].
#[doc(alias("DroppedMessages"))]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// Messages of another cluster or group.
    pub foreign: u64,
    /// Messages to another member.
    pub misaddressed: u64,
    /// Messages from an earlier boot of the sender.
    pub earlier_boot: u64,
    /// Replies in a session that has ended. Some are normal after a change of leader.
    pub stale_session: u64,
    /// Messages that no correct peer sends.
    pub malformed: u64,
    /// Messages from a second leader of one term.
    pub second_leader: u64,
    /// Appends that arrived while too many bytes waited for the disk, or while it was full.
    pub undurable: u64,
    /// Messages of a release that is too old.
    pub outdated: u64,
    /// Completions of the log lane from another boot of this node.
    pub stale_completions: u64,
}

/// Not part of a node's hash, because only alerts depend on it.
impl Hash for Refused {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl Refused {
    /// Returns how many messages were refused for a reason that needs attention.
    ///
    /// The others are part of normal operation: messages of earlier boots and sessions arrive after
    /// a restart, a pause or a change of leader, and appends that the disk cannot take show in
    /// `Status::disk`.
    #[must_use]
    pub const fn unexpected(&self) -> u64 {
        self.foreign + self.misaddressed + self.malformed + self.second_leader + self.outdated
    }

    pub(super) const fn none() -> Self {
        Self {
            foreign: 0,
            misaddressed: 0,
            earlier_boot: 0,
            stale_session: 0,
            malformed: 0,
            second_leader: 0,
            undurable: 0,
            outdated: 0,
            stale_completions: 0,
        }
    }

    /// Counts one refusal, and returns how many of its kind there were.
    pub(super) fn count(&mut self, refusal: Refusal) -> u64 {
        let counter = match refusal {
            Refusal::Foreign => &mut self.foreign,
            Refusal::Misaddressed => &mut self.misaddressed,
            Refusal::EarlierBoot => &mut self.earlier_boot,
            Refusal::StaleSession => &mut self.stale_session,
            Refusal::Malformed => &mut self.malformed,
            Refusal::SecondLeader => &mut self.second_leader,
            Refusal::Undurable => &mut self.undurable,
            Refusal::Outdated => &mut self.outdated,
        };
        *counter += 1;
        *counter
    }
}
