//! Checks which node answers at an address, before it is attached or moved there.

use std::time::Duration;

use raft_core::{ClusterId, Identity, Member, MemberChange, Versions};

use crate::base::clock;
use crate::transport::Inquiry;
use crate::transport::tcp::who_is::AskError;
use crate::types::error::JoinerError;
use crate::types::membership::{Joiner, Move, MoveError, Part};

/// Time limit for a node's answer to the question for its identity.
pub(crate) const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before the question is repeated.
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit for the answer of a node to itself.
const SELF_TIMEOUT: Duration = Duration::from_secs(1);

impl Move {
    /// Checks that `member` answers at the new address. Blocks while it waits for the answer.
    pub(crate) fn ask(
        &self,
        inquiry: &dyn Inquiry,
        member: Identity,
    ) -> Result<MemberChange, MoveError> {
        let (node, address) = (self.node, self.address.clone());
        match inquiry.who_is(&address, IDENTIFY_TIMEOUT) {
            Ok(introduction) => self.compare(member, introduction.identity),
            Err(AskError::Io(error)) => {
                let error = error.to_string();
                Err(MoveError::Silent {
                    node,
                    address,
                    error,
                })
            }
            Err(AskError::Strange(error) | AskError::Untrusted(error)) => {
                Err(MoveError::NotAPeer {
                    node,
                    address,
                    error,
                })
            }
        }
    }

    /// Checks that nobody else answers at the address of the node itself, which has the identity `own`. The node need not
    /// reach itself there: an address may lead to it only from outside, and only peers check certificates.
    pub(crate) fn ask_itself(&self, inquiry: &dyn Inquiry, own: Identity) -> Result<(), MoveError> {
        match inquiry.who_is(&self.address, SELF_TIMEOUT) {
            Ok(introduction) => self.compare(own, introduction.identity).map(drop),
            Err(AskError::Strange(error)) => Err(MoveError::NotAPeer {
                node: self.node,
                address: self.address.clone(),
                error,
            }),
            Err(AskError::Io(_) | AskError::Untrusted(_)) => Ok(()),
        }
    }

    fn compare(&self, expected: Identity, found: Identity) -> Result<MemberChange, MoveError> {
        if found == expected {
            return Ok(self.change());
        }
        let (node, address) = (self.node, self.address.clone());
        if found.member.node != node {
            let found = found.member.node;
            return Err(MoveError::OtherNode {
                node,
                address,
                found,
            });
        }
        Err(MoveError::OtherStore {
            node,
            address,
            expected: (expected.member.store, expected.cluster),
            found: (found.member.store, found.cluster),
        })
    }
}

impl Joiner {
    /// Asks the node for its identity, and returns the change that adds it, with the versions that it knows. Blocks while it waits for the answer.
    pub(crate) fn ask(
        &self,
        inquiry: &dyn Inquiry,
        own: ClusterId,
    ) -> Result<(MemberChange, Versions), JoinerError> {
        let (node, address) = (self.node, self.address.clone());
        let until = clock::after(IDENTIFY_TIMEOUT);
        let mut answer = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
        // The node may have been started a moment ago.
        while matches!(answer, Err(AskError::Io(_))) && clock::now() < until {
            let _ = crossbeam_channel::after(PAUSE).recv();
            answer = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
        }
        let introduction = match answer {
            Ok(introduction) => introduction,
            Err(AskError::Io(error)) => {
                let error = error.to_string();
                return Err(JoinerError::Silent {
                    node,
                    address,
                    error,
                });
            }
            Err(AskError::Strange(error) | AskError::Untrusted(error)) => {
                return Err(JoinerError::NotAPeer {
                    node,
                    address,
                    error,
                });
            }
        };
        let found = introduction.identity;
        if found.member.node != node {
            let found = found.member.node;
            return Err(JoinerError::OtherNode {
                node,
                address,
                found,
            });
        }
        // A node of this cluster may be a former or a current member: the leader checks that.
        if found.cluster != ClusterId::NONE && found.cluster != own {
            let cluster = found.cluster;
            return Err(JoinerError::Occupied {
                node,
                address,
                cluster,
            });
        }
        Ok((self.change(found.member), introduction.versions))
    }

    fn change(&self, member: Member) -> MemberChange {
        let address = self.address.clone();
        match self.part {
            Part::Voter => MemberChange::AddVoter { member, address },
            Part::Learner => MemberChange::AddLearner { member, address },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{GroupId, NodeId, StorageId};

    fn identity(node: u64, store: u128, cluster: u128) -> Identity {
        Identity {
            group: GroupId(0),
            cluster: ClusterId(cluster),
            member: Member {
                node: NodeId(node),
                store: StorageId(store),
            },
        }
    }

    #[test]
    fn a_move_requires_the_exact_identity_of_the_member() {
        let moved = Move {
            node: NodeId(3),
            address: "db7:7103".to_string(),
        };
        let expected = identity(3, 0xa3, 7);
        let says = |found| match moved.compare(expected, found) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        };
        assert_eq!(says(expected), "");
        let other = says(identity(2, 0xa2, 7));
        assert!(other.contains("found node 2;"), "{other}");
        // A node that was reset, one of another cluster, and a copy that was made a single-node cluster.
        for found in [
            identity(3, 0xb3, 0),
            identity(3, 0xb3, 8),
            identity(3, 0xb3, 7),
        ] {
            let other = says(found);
            assert!(
                other.contains("b3 of cluster") && other.contains("a3 of cluster"),
                "{other}"
            );
        }
    }
}
