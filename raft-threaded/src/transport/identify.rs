//! Checks which node answers at an address, before it is attached or moved there.

use std::time::Duration;

use raft_core::{ClusterId, Identity, Member, MemberChange, NodeId, Versions};

use crate::base::clock;
use crate::transport::tcp::who_is::AskError;
use crate::transport::{Inquiry, Introduction};
use crate::types::error::JoinerError;
use crate::types::membership::{Joiner, MemberRole, Move, MoveError};

/// Time limit for a node's answer to the question for its identity.
pub(crate) const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before the question is repeated.
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit for the answer of a node to itself.
const SELF_TIMEOUT: Duration = Duration::from_secs(1);

impl Move {
    /// Checks that `member` answers at the new address. Blocks while it waits for the answer.
    pub(crate) fn ask(&self, inquiry: &dyn Inquiry, member: Identity) -> Result<(), MoveError> {
        self.check(member, inquiry.who_is(&self.address, IDENTIFY_TIMEOUT))
    }

    /// Checks that nobody else answers at the address of the node itself, which has the identity `own`. The node need not
    /// reach itself there: an address may lead to it only from outside, and only peers check certificates.
    pub(crate) fn ask_itself(&self, inquiry: &dyn Inquiry, own: Identity) -> Result<(), MoveError> {
        match inquiry.who_is(&self.address, SELF_TIMEOUT) {
            Err(AskError::Io(_) | AskError::Untrusted(_)) => Ok(()),
            answer => self.check(own, answer),
        }
    }

    fn check(
        &self,
        expected: Identity,
        answer: Result<Introduction, AskError>,
    ) -> Result<(), MoveError> {
        let node = self.node;
        let address = self.address.clone();
        Err(match answer.map(|introduction| introduction.identity) {
            Ok(found) if found.member.node != node => MoveError::OtherNode {
                node,
                address,
                found: found.member.node,
            },
            Ok(found) if found == expected => return Ok(()),
            Ok(found) => MoveError::OtherStore {
                node,
                address,
                expected: (expected.member.store, expected.cluster),
                found: (found.member.store, found.cluster),
            },
            Err(AskError::Io(error)) => MoveError::Silent {
                node,
                address,
                error: error.to_string(),
            },
            Err(AskError::Strange(error) | AskError::Untrusted(error)) => MoveError::NotAPeer {
                node,
                address,
                error,
            },
        })
    }
}

/// Asks a node that is to become a member of the cluster `own` for its identity. Blocks while it
/// waits for the answer.
pub(crate) fn ask_newcomer(
    inquiry: &dyn Inquiry,
    node: NodeId,
    address: &str,
    own: ClusterId,
) -> Result<Introduction, JoinerError> {
    let address = address.to_string();
    let until = clock::after(IDENTIFY_TIMEOUT);
    let mut answer = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
    // The node may have been started a moment ago.
    while matches!(answer, Err(AskError::Io(_))) && clock::now() < until {
        clock::sleep(PAUSE);
        answer = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
    }
    Err(match answer {
        Ok(found) if found.identity.member.node != node => JoinerError::OtherNode {
            node,
            address,
            found: found.identity.member.node,
        },
        // A node of this cluster may be a former or a current member: the leader checks that.
        Ok(found) if [ClusterId::NONE, own].contains(&found.identity.cluster) => {
            return Ok(found);
        }
        Ok(found) => JoinerError::Occupied {
            node,
            address,
            cluster: found.identity.cluster,
        },
        Err(AskError::Io(error)) => JoinerError::Silent {
            node,
            address,
            error: error.to_string(),
        },
        Err(AskError::Strange(error) | AskError::Untrusted(error)) => JoinerError::NotAPeer {
            node,
            address,
            error,
        },
    })
}

impl Joiner {
    /// Asks the node for its identity, and returns the change that adds it, with the versions that it knows. Blocks
    /// while it waits for the answer.
    pub(crate) fn ask(
        &self,
        inquiry: &dyn Inquiry,
        own: ClusterId,
    ) -> Result<(MemberChange, Versions), JoinerError> {
        let found = ask_newcomer(inquiry, self.node, &self.address, own)?;
        Ok((self.change(found.identity.member), found.versions))
    }

    fn change(&self, member: Member) -> MemberChange {
        let address = self.address.clone();
        match self.part {
            MemberRole::Voter => MemberChange::AddVoter { member, address },
            MemberRole::Learner => MemberChange::AddLearner { member, address },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::fixtures::assert_contains;
    use crate::transport::fixtures::{identity_with, introduction};

    /// A node that answers at every address.
    impl Inquiry for Introduction {
        fn who_is(&self, _address: &str, _timeout: Duration) -> Result<Self, AskError> {
            Ok(*self)
        }

        fn report_of(
            &self,
            _address: &str,
            _timeout: Duration,
        ) -> Result<Option<Vec<u8>>, AskError> {
            Ok(None)
        }
    }

    #[test]
    fn a_move_requires_the_exact_identity_of_the_member() {
        let moved = Move {
            node: NodeId(3),
            address: "db7:7103".to_string(),
        };
        let expected = identity_with(3, 0xa3, 7);
        let says = |found| match moved.ask(&introduction(found), expected) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        assert_eq!(says(expected), "");
        let other = says(identity_with(2, 0xa2, 7));
        assert!(other.contains("found node 2;"), "{other}");
        // A node that was reset, one of another cluster, and a copy that was made a single-node cluster.
        for found in [
            identity_with(3, 0xb3, 0),
            identity_with(3, 0xb3, 8),
            identity_with(3, 0xb3, 7),
        ] {
            let other = says(found);
            assert_contains(&other, "b3 of cluster");
            assert_contains(&other, "a3 of cluster");
        }
    }
}
