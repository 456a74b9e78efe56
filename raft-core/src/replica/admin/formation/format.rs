//! The formats of a formation: the durable record, and the report to other nodes.
//!
//! Both are a byte with the version, the encoded fields, and a CRC-32 of these. Version 2 of the
//! record adds the fields of a member. A blank store writes version 1, which 0.1.2 needs to start.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{decode_value, encode_value, value_bytes};
use crate::membership::versions::Versions;
use crate::primitives::{ClusterId, Index, Member, NodeId, StorageId};

const FIRST_VERSION: u8 = 1;
const RECORD_OF_MEMBER: u8 = 2;

/// The parameters of the hash function FNV-1a with 128 bits.
const FNV_OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = (1 << 88) + 0x13b;

/// The stores that are to become the first voters of a cluster, in the order of their nodes.
pub(super) type Seats = Vec<Member>;

/// The durable state of a formation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The store that it belongs to. A reset leaves the record of the earlier one behind.
    pub(super) store: StorageId,
    /// Whether the store was blank when it got a list, and has not been a voter since.
    pub(super) is_new: bool,
    /// The only cluster that this store may help to create. It never changes if it includes the
    /// store. Otherwise the store is a witness: the seat of its node is that of a lost disk.
    pub(super) seats: Option<Seats>,
    /// Whether the store has learned of a cluster while it was blank. It then creates none.
    pub(super) has_seen_cluster: bool,
    /// The listed nodes that are or have been voters of this store's cluster.
    pub(super) past_voters: BTreeSet<NodeId>,
    /// The last configuration whose voters were recorded. Nodes that have left the list since then
    /// must not be learned from the log again.
    #[serde(skip)]
    pub(super) learned_until: Index,
    /// Whether `Input::Solo` has made the cluster of this store.
    #[serde(skip)]
    pub(super) is_solo: bool,
    /// The node of another cluster beside which this one takes no writes. It counts after a restart
    /// until the first round has ended.
    #[serde(skip)]
    pub(super) rival: Option<NodeId>,
}

impl Record {
    pub(super) const fn empty(store: StorageId) -> Self {
        Self {
            store,
            is_new: false,
            seats: None,
            has_seen_cluster: false,
            past_voters: BTreeSet::new(),
            learned_until: Index(0),
            is_solo: false,
            rival: None,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let of_member = (self.learned_until, self.is_solo, self.rival);
        if of_member == (Index(0), false, None) {
            return encode(FIRST_VERSION, self);
        }
        encode(RECORD_OF_MEMBER, &(self, of_member))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let Some((record, (learned_until, is_solo, rival))) = decode(RECORD_OF_MEMBER, bytes)
        else {
            return decode(FIRST_VERSION, bytes);
        };
        Some(Self {
            learned_until,
            is_solo,
            rival,
            ..record
        })
    }
}

/// The answer of a node to the question of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) member: Member,
    pub(super) cluster: ClusterId,
    pub(super) versions: Versions,
    /// The hash of the nodes and addresses in its list.
    pub(super) list: u128,
    /// Its own address in that list.
    pub(super) address: String,
    pub(super) forms_cluster: bool,
    pub(super) replaces_lost: bool,
    /// As in its durable record.
    pub(super) is_new: bool,
    /// As in its durable record, while it has no cluster. Version 1 has no room for `is_solo`, so a
    /// member says that with an empty list here.
    pub(super) seats: Option<Seats>,
    pub(super) has_seen_cluster: bool,
    pub(super) past_voters: BTreeSet<NodeId>,
    /// The members of its latest configuration.
    pub(super) members: BTreeSet<Member>,
}

impl Report {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode(FIRST_VERSION, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(FIRST_VERSION, bytes)
    }

    /// Returns whether `Input::Solo` has made its cluster.
    pub(super) fn is_solo(&self) -> bool {
        self.seats.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns the seats to which the store is bound, unless it is only their witness.
    pub(super) fn binding(&self) -> Option<&Seats> {
        let seats = self.seats.as_ref();
        seats.filter(|seats| seats.contains(&self.member))
    }

    pub(super) fn is_blank(&self) -> bool {
        self.cluster == ClusterId::NONE
    }

    /// Returns whether the store is free to take a place in this cluster. It is not blank any more
    /// if an earlier attempt to add it was interrupted.
    ///
    /// A blank store must have found a cluster through its own list. Otherwise it may belong to
    /// another deployment with the same names, which the attempt would keep from forming.
    pub(super) fn is_newcomer_to(&self, cluster: ClusterId) -> bool {
        let has_found_cluster = self.is_blank() && self.has_seen_cluster;
        self.is_new && (has_found_cluster || self.cluster == cluster)
    }
}

fn encode(version: u8, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = alloc::vec![version];
    encode_value(value, &mut bytes);
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Returns `None` if the bytes are damaged, or have another version.
fn decode<T: Serialize + DeserializeOwned>(version: u8, bytes: &[u8]) -> Option<T> {
    let (checked, checksum) = bytes.split_last_chunk()?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    decode_value(checked.strip_prefix(&[version])?).ok()
}

/// Returns a hash that is the same on all platforms and in all releases.
pub(super) fn hash(value: &impl Serialize) -> u128 {
    let step = |hash: u128, byte| (hash ^ u128::from(byte)).wrapping_mul(FNV_PRIME);
    value_bytes(value).into_iter().fold(FNV_OFFSET_BASIS, step)
}

/// Returns the id of the cluster with these first voters. Store ids are random, so no other
/// cluster has it.
pub(super) fn cluster_of(seats: &Seats) -> ClusterId {
    // The lowest bit tells it from `ClusterId::NONE`.
    ClusterId(hash(seats) | 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record {
            store: StorageId(1),
            is_new: true,
            seats: Some([1, 2].map(Member::of).to_vec()),
            has_seen_cluster: false,
            past_voters: [NodeId(3)].into(),
            learned_until: Index(0),
            is_solo: false,
            rival: None,
        }
    }

    /// Nodes of different releases must read each other's records, and derive the same cluster.
    #[test]
    fn version_1_keeps_its_bytes_and_its_cluster_ids() {
        let bytes = record().encode();
        assert_eq!(
            bytes[..bytes.len() - 4],
            [1, 1, 1, 1, 2, 1, 1, 2, 2, 0, 1, 3]
        );
        assert_eq!(Record::decode(&bytes), Some(record()));
        let seats = record().seats.unwrap();
        assert_eq!(
            cluster_of(&seats),
            ClusterId(0xb38_01df_1a83_d94f_7080_3f0a_1f15_b94f)
        );
    }

    #[test]
    fn version_2_appends_the_fields_of_a_member() {
        let learned_until = Index(9);
        let record = Record {
            learned_until,
            ..record()
        };
        let bytes = record.encode();
        assert_eq!(
            bytes[..bytes.len() - 4],
            [2, 1, 1, 1, 2, 1, 1, 2, 2, 0, 1, 3, 9, 0, 0]
        );
        assert_eq!(Record::decode(&bytes), Some(record));
    }

    #[test]
    fn a_damaged_or_truncated_record_is_refused() {
        let bytes = record().encode();
        for place in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1;
            assert_eq!(Record::decode(&damaged), None);
            assert_eq!(Record::decode(&bytes[..place]), None);
        }
    }
}
