//! The first frame on a connection between nodes: their identities and format versions.

use bytes::Buf;
use raft_core::codec::{CODEC_ID, FORMAT_MINOR, FORMAT_VERSION, UPGRADE_ADVICE};
use raft_core::{Boot, ClusterId, GroupId, Identity, Member, NodeId, StorageId, Versions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::advice::Advised;

const MAGIC: [u8; 8] = *b"raft-tcp";
/// The start of the body of a frame with an opaque message. Like [`MAGIC`], it is too high for the length of an envelope.
pub(super) const OPAQUE: [u8; 8] = *b"raft-opq";
/// The lowest minor version of the format that a peer may have: that of the last release.
const MINOR_MIN: u16 = 6;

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
pub enum Opening {
    /// The dialer is a peer; its messages follow.
    Peer(Hello),
    /// The dialer asks for the identity of the node. The answer is an [`Introduction`].
    WhoAreYou,
}

/// The identities of both ends of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The identity of the dialer.
    pub from: Identity,
    /// The boot of the dialer.
    pub boot: Boot,
    /// The member that the dialer wants to reach.
    pub to: Member,
    /// The address of the dialer, for nodes without an up-to-date configuration: those being attached, or offline for
    /// long. Empty if the dialer does not know it.
    pub address: String,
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

/// The identity of a node: the answer to [`Opening::WhoAreYou`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The node, its store, and its cluster, if any.
    pub identity: Identity,
    /// The boot of the node.
    pub boot: Boot,
    /// The versions of commands that its program knows. They are encoded after the other words.
    #[serde(skip)]
    pub versions: Versions,
}

/// Reasons why a connection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The dialer is not a node.
    #[error("this port is for raft peers; clients connect to the client port")]
    NotAPeer,
    /// The dialer uses TLS, but this node does not.
    #[error(
        "expected a plain connection, received a TLS handshake: start all nodes with the same secret, or with {}, or none",
        Advised::Encrypt
    )]
    Encrypted,
    /// The dialer uses another format version.
    #[error(
        "format {version}.{minor} with codec {codec}, expected format {FORMAT_VERSION}.{FORMAT_MINOR} with codec {CODEC_ID}"
    )]
    Version {
        /// Its format version.
        version: u16,
        /// Its minor format version.
        minor: u16,
        /// The id of its codec.
        codec: u8,
    },
    /// The other node runs a release that is too old.
    #[error(
        "format {FORMAT_VERSION}.{minor}, expected at least {FORMAT_VERSION}.{MINOR_MIN}: {UPGRADE_ADVICE}"
    )]
    Outdated {
        /// Its minor format version.
        minor: u16,
    },
    /// The hello cannot be decoded.
    #[error("invalid hello: {0}")]
    Malformed(String),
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
        encode(&(self, situation))
    }

    /// Decodes an opening and the situation of the dialer.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Situation), HelloError> {
        decode(bytes)
    }

    /// Returns whether a frame's body is an opening. Messages never start with the magic number: as a length it would
    /// exceed every limit.
    pub(crate) fn is_one(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC)
    }
}

impl Introduction {
    /// Encodes the introduction.
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(&(self, self.versions))
    }

    /// Decodes an introduction.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        let (introduction, versions) = decode(bytes)?;
        Ok(Self {
            versions,
            ..introduction
        })
    }
}

pub(super) fn encode(words: &impl Serialize) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    out.extend_from_slice(&FORMAT_MINOR.to_le_bytes());
    out.push(CODEC_ID);
    let body = bincode::serde::encode_to_vec(words, bincode::config::standard());
    out.extend(body.unwrap_or_default());
    out
}

/// Checks the header. Returns the minor version of the sender and the remaining bytes.
fn open(bytes: &[u8]) -> Result<(u16, &[u8]), HelloError> {
    let Some(mut rest) = bytes.strip_prefix(&MAGIC) else {
        return Err(HelloError::NotAPeer);
    };
    if rest.len() < 5 {
        return Err(HelloError::Malformed("truncated".to_string()));
    }
    let version = rest.get_u16_le();
    let minor = rest.get_u16_le();
    let codec = rest.get_u8();
    if version != FORMAT_VERSION || codec != CODEC_ID {
        return Err(HelloError::Version {
            version,
            minor,
            codec,
        });
    }
    if minor < MINOR_MIN {
        return Err(HelloError::Outdated { minor });
    }
    Ok((minor, rest))
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, HelloError> {
    let (minor, rest) = open(bytes)?;
    let config = bincode::config::standard().with_limit::<4096>();
    match bincode::serde::decode_from_slice(rest, config) {
        // A later minor version may append fields that this version ignores.
        Ok((words, used)) if used == rest.len() || minor > FORMAT_MINOR => Ok(words),
        Ok((_, used)) => Err(HelloError::Malformed(format!(
            "{} unexpected bytes at the end",
            rest.len() - used
        ))),
        Err(error) => Err(HelloError::Malformed(error.to_string())),
    }
}

/// Returns whether the sender uses a later minor version, whose messages may be unknown here.
pub(super) fn is_of_later_version(bytes: &[u8]) -> bool {
    open(bytes).is_ok_and(|(minor, _)| minor > FORMAT_MINOR)
}

impl Hello {
    /// Checks whether the dialer may send messages to this node. A node that waits to be attached accepts any
    /// cluster, and its consensus layer decides which messages to trust.
    pub(crate) fn check(&self, own: Identity) -> Result<(), HelloError> {
        if self.from.cluster == ClusterId::NONE {
            return Err(HelloError::NoCluster);
        }
        let foreign = self.from.cluster != own.cluster && own.cluster != ClusterId::NONE;
        if foreign || self.from.group != own.group {
            return Err(HelloError::Cluster {
                expected: (own.group, own.cluster),
                found: (self.from.group, self.from.cluster),
            });
        }
        if self.to != own.member {
            return Err(HelloError::Misaddressed {
                wanted: self.to,
                found: own.member,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::{Arbitrary, Gen};
    use raft_core::{NodeId, StorageId};

    use super::*;
    use crate::base::fixtures::assert_matches;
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
        let bytes = introduction.encode();
        assert_eq!(Introduction::decode(&bytes), Ok(introduction));
    }

    #[test]
    fn greetings_of_an_outdated_format_are_refused_with_advice() {
        let mut opening = Opening::Peer(hello(7, NODE)).encode();
        let mut introduction = introduction(Versions::default()).encode();
        for minor in 0..6 {
            opening[10] = minor;
            introduction[10] = minor;
            let refusal = Opening::decode(&opening).unwrap_err();
            assert_eq!(Introduction::decode(&introduction).unwrap_err(), refusal);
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
        assert_matches!(Opening::decode(&bytes), Err(HelloError::Malformed(_)));
    }

    #[test]
    fn altered_greetings_are_refused_or_survive_encoding() {
        let introduction = introduction(Versions::of_program(2));
        let valid = [
            Opening::Peer(hello(7, NODE)).encode(),
            introduction.encode(),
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
                if let Ok(found) = Introduction::decode(&bytes) {
                    assert_eq!(Introduction::decode(&found.encode()), Ok(found), "{seed}");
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
        assert_eq!(hello(7, NODE).check(blank), Ok(()));
        assert_eq!(hello(8, NODE).check(blank), Ok(()));
        assert_eq!(hello(7, NODE).check(member), Ok(()));
        let foreign = hello(8, NODE).check(member);
        assert_matches!(foreign, Err(HelloError::Cluster { .. }));
        assert_eq!(hello(0, NODE).check(member), Err(HelloError::NoCluster));
        assert_eq!(hello(0, NODE).check(blank), Err(HelloError::NoCluster));
    }

    /// A node that was created again is another member than its earlier store (P6).
    #[test]
    fn a_dialer_that_expects_another_store_is_refused() {
        let earlier = identity_with(4, 0xa3, 7).member;
        let checked = hello(7, earlier).check(identity_with(4, 0xa4, 7));
        assert_matches!(checked, Err(HelloError::Misaddressed { .. }));
    }
}
