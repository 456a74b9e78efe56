//! The first frame on a connection between nodes: their identities and format versions.

use raft_core::codec::greeting::{self, GreetingError, MAGIC};
pub(crate) use raft_core::engine::{Hello, Introduction};
use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, StorageId};
use serde::{Deserialize, Serialize};

use crate::error::advice::Advised;

/// The start of the body of a frame with an opaque message. Like [`MAGIC`], it is too high for the length of an envelope.
pub(super) const OPAQUE: [u8; 8] = *b"raft-opq";

/// The error for a dialer that speaks another protocol.
pub(super) const NOT_A_PEER: HelloError = HelloError::Greeting(GreetingError::NotAPeer);

/// The group in the hello of a host with many groups. Servers and hosts therefore refuse each other.
pub(super) const HOSTS: GroupId = GroupId(u64::MAX);

/// Returns the name of a host as a peer. It stands for all stores on that host.
pub(crate) const fn host_member(node: NodeId) -> Member {
    let store = StorageId(0);
    Member { node, store }
}

/// Returns the identity with which a host connects to others.
pub(crate) const fn host_identity(node: NodeId, cluster: ClusterId) -> Identity {
    let group = HOSTS;
    let member = host_member(node);
    Identity {
        group,
        cluster,
        member,
    }
}

/// Returns the peer whose connections carry the messages of a member, for a process with this identity.
pub(super) fn peer_of(own: &Identity, member: Member) -> Member {
    match own.group {
        HOSTS => host_member(member.node),
        _ => member,
    }
}

/// The first frame from a dialer. A peer sends it again when its own address changes, or when it is stopping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Opening {
    /// The dialer is a peer; its messages follow.
    Peer(Hello),
    /// The dialer asks for the identity of the node. The answer is an [`Introduction`].
    WhoAreYou,
}

/// The situation of a dialer, which follows its opening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Situation {
    /// The port on which it listens for peers.
    pub(crate) port: u16,
    /// Whether it is stopping.
    pub(crate) is_stopping: bool,
    /// Whether it takes opaque messages.
    pub(crate) takes_opaque: bool,
}

/// Reasons why a connection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    /// The first words cannot be read.
    #[error(transparent)]
    Greeting(#[from] GreetingError),
    /// The dialer uses TLS, but this node does not.
    #[error(
        "expected a plain connection, received a TLS handshake: start all nodes with the same secret, or with {}, or none",
        Advised::Encrypt
    )]
    Encrypted,
    /// The hello names no cluster.
    #[error("the hello names no cluster")]
    NoCluster,
    /// The dialer belongs to another cluster.
    #[error(
        "the connecting node belongs to {}, the other one to {}",
        name_of(*found),
        name_of(*expected)
    )]
    Cluster {
        /// The group and the cluster of this node.
        expected: (GroupId, ClusterId),
        /// The group and the cluster of the dialer.
        found: (GroupId, ClusterId),
    },
    /// The dialer wants to reach another node, or an earlier store of this one.
    #[error("{}", misaddressed(*wanted, *found))]
    Misaddressed {
        /// The member that the dialer wanted to reach.
        wanted: Member,
        /// The member that it reached.
        found: Member,
    },
}

/// Describes a dialer's mistake. The reached node is often the expected one, but has lost its data.
fn misaddressed(wanted: Member, found: Member) -> String {
    let node = found.node;
    let store = found.store;
    if wanted.node != node {
        return format!("expected node {}, reached node {node}", wanted.node);
    }
    format!(
        "node {node} has other data than before (store {store}, expected {}): check that its disk is mounted; if the data is \
         lost, use {}",
        wanted.store,
        Advised::Replace
    )
}

/// Returns the name of a group in a cluster. Most clusters have one group.
fn name_of((group, cluster): (GroupId, ClusterId)) -> String {
    match group {
        GroupId(0) => format!("cluster {cluster}"),
        HOSTS => format!("the hosts of cluster {cluster}"),
        GroupId(_) => format!("group {group} of cluster {cluster}"),
    }
}

impl Opening {
    /// Encodes the opening.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_with(Situation::default())
    }

    /// Encodes the opening of a dialer in this situation.
    pub(crate) fn encode_with(&self, situation: Situation) -> Vec<u8> {
        greeting::encode(&(self, situation))
    }

    /// Decodes an opening and the situation of the dialer.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Situation), HelloError> {
        Ok(greeting::decode(bytes)?)
    }

    /// Returns whether a frame's body is an opening. Messages never start with the magic number: as a length it would
    /// exceed every limit.
    pub(crate) fn is_one(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }
}

/// Checks whether the dialer may send messages to this node. A node that waits to be attached accepts any
/// cluster, and its consensus layer decides which messages to trust.
pub(crate) fn check_hello(hello: &Hello, own: Identity) -> Result<(), HelloError> {
    let from = hello.from;
    if from.cluster == ClusterId::NONE {
        return Err(HelloError::NoCluster);
    }
    let foreign = from.cluster != own.cluster && own.cluster != ClusterId::NONE;
    if foreign || from.group != own.group {
        return Err(HelloError::Cluster {
            expected: (own.group, own.cluster),
            found: (from.group, from.cluster),
        });
    }
    if hello.to != own.member {
        return Err(HelloError::Misaddressed {
            wanted: hello.to,
            found: own.member,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quickcheck::{Arbitrary, Gen};
    use raft_core::codec::greeting::is_of_later_version;
    use raft_core::codec::{FORMAT_MINOR, FORMAT_VERSION, UPGRADE_ADVICE};
    use raft_core::{Boot, Versions};

    use super::*;
    use crate::fixtures::assert_matches;
    use crate::transport::fixtures::{self, identity_with};

    const NODE: Member = identity_with(4, 0xa4, 7).member;

    fn hello(cluster: u128, to: Member) -> Hello {
        let from = identity_with(0, 0, cluster);
        fixtures::hello(from, to, "db1:7101")
    }

    fn introduction(versions: Versions) -> Introduction {
        Introduction {
            identity: identity_with(4, 0xa4, 7),
            boot: Boot(3),
            versions,
        }
    }

    /// Regression: the status of the leader gave two ids, and not that the member had lost its data.
    #[test]
    fn a_member_without_its_data_is_described() {
        let store = StorageId(0xb4);
        let wanted = NODE;
        let described = |found| HelloError::Misaddressed { wanted, found }.to_string();
        let emptied = described(Member { store, ..NODE });
        assert!(emptied.starts_with("node 4 has other data"), "{emptied}");
        let node = NodeId(5);
        let other = described(Member { node, ..NODE });
        assert_eq!(other, "expected node 4, reached node 5");
    }

    #[test]
    fn openings_and_introductions_decode_to_themselves() {
        for opening in [Opening::WhoAreYou, Opening::Peer(hello(7, NODE))] {
            let bytes = opening.encode();
            assert_eq!(Opening::decode(&bytes), Ok((opening, Situation::default())));
        }
        let opening = Opening::Peer(hello(7, NODE));
        let situation = Situation {
            port: 7_101,
            is_stopping: true,
            takes_opaque: true,
        };
        let bytes = opening.encode_with(situation);
        assert_eq!(Opening::decode(&bytes), Ok((opening, situation)));
        let introduction = introduction(Versions::of_program(2));
        let bytes = greeting::encode(&introduction);
        assert_eq!(greeting::decode::<Introduction>(&bytes), Ok(introduction));
    }

    #[test]
    fn greetings_of_an_outdated_format_are_refused_with_advice() {
        let mut opening = Opening::Peer(hello(7, NODE)).encode();
        let mut introduction = greeting::encode(&introduction(Versions::default()));
        for minor in 0..6 {
            opening[10] = minor;
            introduction[10] = minor;
            let refusal = Opening::decode(&opening).unwrap_err();
            assert_eq!(
                HelloError::from(greeting::decode::<Introduction>(&introduction).unwrap_err()),
                refusal
            );
            let expected = format!("format 1.{minor}, expected at least 1.6: {UPGRADE_ADVICE}");
            assert_eq!(refusal.to_string(), expected);
        }
    }

    #[test]
    fn truncated_and_overlong_openings_are_refused() {
        let mut bytes = Opening::Peer(hello(7, NODE)).encode();
        for end in 0..bytes.len() {
            assert!(Opening::decode(&bytes[..end]).is_err(), "of {end} bytes");
        }
        bytes.push(0);
        assert_matches!(
            Opening::decode(&bytes),
            Err(HelloError::Greeting(GreetingError::Malformed(_)))
        );
    }

    #[test]
    fn altered_greetings_are_refused_or_survive_encoding() {
        let introduction = introduction(Versions::of_program(2));
        let valid = [
            Opening::Peer(hello(7, NODE)).encode(),
            greeting::encode(&introduction),
        ];
        for seed in 0..500 {
            let choices = &mut Gen::from_size_and_seed(12, seed);
            for valid in &valid {
                let kept = 13 + usize::arbitrary(choices) % (valid.len() - 12);
                let mut bytes = valid[..kept].to_vec();
                bytes.extend(Vec::<u8>::arbitrary(choices));
                bytes.extend(valid.get(bytes.len()..).unwrap_or_default());
                if let Ok((opening, situation)) = Opening::decode(&bytes) {
                    let again = opening.encode_with(situation);
                    assert_eq!(Opening::decode(&again), Ok((opening, situation)), "{seed}");
                }
                if let Ok(found) = greeting::decode::<Introduction>(&bytes) {
                    assert_eq!(
                        greeting::decode::<Introduction>(&greeting::encode(&found)),
                        Ok(found),
                        "{seed}"
                    );
                }
            }
        }
    }

    /// Nodes are upgraded one at a time.
    #[test]
    fn later_minor_versions_are_accepted_and_other_formats_refused() {
        let opening = Opening::Peer(hello(7, NODE));
        let mut bytes = opening.encode();
        assert!(!is_of_later_version(&bytes));
        bytes[10] += 1;
        bytes.extend_from_slice(b"more");
        assert!(is_of_later_version(&bytes));
        assert_eq!(Opening::decode(&bytes), Ok((opening, Situation::default())));
        bytes[8] = 9;
        let refused = Opening::decode(&bytes).unwrap_err().to_string();
        let expected = format!("expected format {FORMAT_VERSION}.{FORMAT_MINOR} with codec 1");
        let later = FORMAT_MINOR + 1;
        assert_eq!(
            refused,
            format!("format 9.{later} with codec 1, {expected}")
        );
    }

    /// A node accepts only its own cluster, or any if it has none (P6).
    #[test]
    fn members_accept_only_their_cluster_and_blank_nodes_any() {
        let blank = identity_with(4, 0xa4, 0);
        let member = identity_with(4, 0xa4, 7);
        assert_eq!(check_hello(&hello(7, NODE), blank), Ok(()));
        assert_eq!(check_hello(&hello(8, NODE), blank), Ok(()));
        assert_eq!(check_hello(&hello(7, NODE), member), Ok(()));
        let foreign = check_hello(&hello(8, NODE), member);
        assert_matches!(foreign, Err(HelloError::Cluster { .. }));
        assert_eq!(
            check_hello(&hello(0, NODE), member),
            Err(HelloError::NoCluster)
        );
        assert_eq!(
            check_hello(&hello(0, NODE), blank),
            Err(HelloError::NoCluster)
        );
    }

    /// A node that was created again is another member than its earlier store (P6).
    #[test]
    fn a_dialer_that_expects_another_store_is_refused() {
        let earlier = identity_with(4, 0xa3, 7).member;
        let checked = check_hello(&hello(7, earlier), identity_with(4, 0xa4, 7));
        assert_matches!(checked, Err(HelloError::Misaddressed { .. }));
    }
}
