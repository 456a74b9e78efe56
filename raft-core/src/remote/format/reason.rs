//! Decodes the text with which a server explains a failure.
//!
//! The format has a code for the consequence of a failure, but none for its reason. So the words
//! below are part of the format: released servers send them, and released clients look for them.

use alloc::string::{String, ToString};

/// The first words of a host that does not have the group.
pub(crate) const NO_REPLICA: &str = "this host has no replica of group";
/// The first words of a server that does not know whether a request took effect.
const OUTCOME_UNKNOWN: &str = "the outcome is not known: ";

/// The reason that a server has given, with its text for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The server is a host that does not have the group.
    NoReplica(String),
    Other(String),
}

impl Reason {
    /// Decodes the text of a failed request, and drops its words on the outcome. The reason may
    /// explain another request, whose outcome is known.
    pub(crate) fn of_failure(text: &str) -> Self {
        let text = text.trim_start_matches(OUTCOME_UNKNOWN).to_string();
        if text.starts_with(NO_REPLICA) {
            Self::NoReplica(text)
        } else {
            Self::Other(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::remote::Absence;
    use crate::replica::RequestError;

    #[test]
    fn a_missing_replica_is_told_from_other_reasons() {
        let missing = Absence::NoReplica(GroupId(7)).to_string();
        let expected = Reason::NoReplica(missing.clone());
        assert_eq!(Reason::of_failure(&missing), expected);

        let halted = Absence::Halted.to_string();
        assert_eq!(Reason::of_failure(&halted), Reason::Other(halted));
    }

    #[test]
    fn the_reason_of_a_failure_says_nothing_about_the_outcome() {
        let reason = Reason::of_failure(&RequestError::Unknown.to_string());
        assert_eq!(reason, Reason::Other("no answer came in time".to_string()));
    }
}
