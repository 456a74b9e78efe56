//! Refuses commands while the state machine seems to encode no replies. Each would take effect, and then fail.
//!
//! Invariant: a refusal ends by itself, and affects one group. The machine may lack an encoding for only some replies.

use crate::collections::IdMap;
use crate::{GroupId, Span, Time};

/// The time after which commands are tried again.
const REFUSAL: Span = Span::from_millis(10_000);

/// The behavior of `encode_reply` in the replies so far.
#[derive(Debug)]
pub(super) enum Encoding {
    /// No reply was encoded yet. The commands of these groups are refused until these times.
    Unproven(IdMap<Option<GroupId>, Time>),
    /// Some reply was encoded, so no command is refused any more.
    Implemented,
}

impl Encoding {
    /// Notes that the reply to a command had no encoding. Unless any reply was encoded before, the commands of its group are refused for
    /// [`REFUSAL`]. Forgets the refusals that have ended.
    pub(super) fn note_missing(&mut self, group: Option<GroupId>, now: Time) {
        if let Self::Unproven(refused) = self {
            refused.retain(|_, until| now < *until);
            refused.insert(group, now + REFUSAL);
        }
    }

    /// Returns whether the commands of a group are refused now.
    pub(super) fn refuses(&self, group: Option<GroupId>, now: Time) -> bool {
        match self {
            Self::Unproven(refused) => refused.get(&group).is_some_and(|until| now < *until),
            Self::Implemented => false,
        }
    }
}
