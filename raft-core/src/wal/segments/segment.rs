//! Segments: the header, and the summary of the entries in a segment.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Buf;

use crate::codec::CODEC_ID;
use crate::entry::{Entry, Payload};
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::primitives::{
    ClusterId, EntryId, GroupId, Identity, Index, Member, NodeId, StorageId, Term,
};

use super::chain::Segment;
use super::error::{RecoveryError, damaged};
use super::record::{Footer, NewRecord, append_pad, append_record, padded};

pub(crate) const HEADER_BYTES: usize = 128;
pub(crate) type HeaderBytes = [u8; HEADER_BYTES];
const MAGIC: [u8; 8] = *b"raft-wal";
/// Version of the segment format. A new kind of record increments it.
pub(crate) const VERSION: u16 = 1;
/// Version of the format of a shared log.
pub(crate) const SHARED_VERSION: u16 = 2;
/// Offset of the header's checksum, which covers everything before it.
const CHECKSUM_AT: usize = 124;

/// Reference to the end of the previous segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Number of the previous segment, 0 for none.
    pub(crate) previous: u64,
    /// Offset at which its records end.
    pub(crate) end: u64,
    /// Checksum of its last record.
    pub(crate) chain: u32,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Version of the format: that of one store, or that of a shared log.
    pub(crate) version: u16,
    pub(crate) number: u64,
    pub(crate) identity: Identity,
    /// Store id of the segment written before this one; it differs only after a change of the store id.
    pub(crate) former: StorageId,
    pub(crate) link: Link,
    /// Everything before this offset was synced before the file was renamed.
    pub(crate) begun: u64,
    /// Length of the file at that time; it never becomes shorter.
    pub(crate) allocated: u64,
}

impl Header {
    /// Returns a header that [`Beginning::new`] completes with the lengths.
    pub(crate) const fn new(
        number: u64,
        identity: Identity,
        former: StorageId,
        link: Link,
    ) -> Self {
        Self {
            version: VERSION,
            number,
            identity,
            former,
            link,
            begun: 0,
            allocated: 0,
        }
    }

    /// Returns whether an older segment belongs to this store or to its former one.
    pub(crate) fn may_follow(&self, older: &Self) -> bool {
        let own = self.identity;
        let other = older.identity;
        let node = own.group == other.group && own.member.node == other.member.node;
        let joined = other.cluster == own.cluster || other.cluster == ClusterId::NONE;
        let store = if own.member.store == other.member.store {
            joined
        } else {
            other.member.store == self.former
        };
        older.number < self.number && node && store
    }

    /// Returns the header's bytes and its checksum, which the first record refers to as its predecessor.
    fn encode(&self) -> (Vec<u8>, u32) {
        let mut fields = Vec::with_capacity(HEADER_BYTES);
        fields.extend_from_slice(&MAGIC);
        fields.extend_from_slice(&self.version.to_le_bytes());
        fields.push(CODEC_ID);
        fields.extend_from_slice(&[0; 5]);
        fields.extend_from_slice(&self.number.to_le_bytes());
        fields.extend_from_slice(&self.identity.group.0.to_le_bytes());
        fields.extend_from_slice(&self.identity.cluster.0.to_le_bytes());
        fields.extend_from_slice(&self.identity.member.store.0.to_le_bytes());
        fields.extend_from_slice(&self.identity.member.node.0.to_le_bytes());
        fields.extend_from_slice(&self.link.previous.to_le_bytes());
        fields.extend_from_slice(&self.link.end.to_le_bytes());
        fields.extend_from_slice(&self.link.chain.to_le_bytes());
        fields.extend_from_slice(&self.begun.to_le_bytes());
        fields.extend_from_slice(&self.allocated.to_le_bytes());
        fields.extend_from_slice(&self.former.0.to_le_bytes());
        fields.resize(CHECKSUM_AT, 0);
        let crc = crc32fast::hash(&fields);
        fields.extend_from_slice(&crc.to_le_bytes());
        (fields, crc)
    }

    /// Reads a header and its checksum.
    ///
    /// The checksum is verified before any other field: a flipped bit could make the file look like one of another
    /// program or of a later version. Its position and the bytes that it covers are the same in every version.
    pub(crate) fn decode(
        number: u64,
        bytes: &HeaderBytes,
        wanted: u16,
    ) -> Result<(Self, u32), RecoveryError> {
        let expected = crc32fast::hash(&bytes[..CHECKSUM_AT]);
        let found = (&bytes[CHECKSUM_AT..]).get_u32_le();
        if expected != found {
            let expected = format!("header crc {expected:#010x}");
            return Err(damaged(number, 0, expected, format!("{found:#010x}")));
        }
        if bytes[..8] != MAGIC {
            let file = segment_name(number);
            return Err(RecoveryError::NotALog { file });
        }
        let mut fields = &bytes[8..];
        let version = fields.get_u16_le();
        let codec = fields.get_u8();
        if version != wanted || codec != CODEC_ID {
            return Err(RecoveryError::Version {
                file: segment_name(number),
                version,
                codec,
            });
        }
        fields.advance(5);
        let number = fields.get_u64_le();
        let group = GroupId(fields.get_u64_le());
        let cluster = ClusterId(fields.get_u128_le());
        let store = StorageId(fields.get_u128_le());
        let node = NodeId(fields.get_u64_le());
        let link = Link {
            previous: fields.get_u64_le(),
            end: fields.get_u64_le(),
            chain: fields.get_u32_le(),
        };
        let begun = fields.get_u64_le();
        let allocated = fields.get_u64_le();
        let former = StorageId(fields.get_u128_le());
        let member = Member { node, store };
        let identity = Identity {
            group,
            cluster,
            member,
        };
        let mut header = Self::new(number, identity, former, link);
        header.version = version;
        header.begun = begun;
        header.allocated = allocated;
        Ok((header, found))
    }
}

/// The start of a segment: the completed header and the first records.
pub(crate) struct Beginning {
    pub(crate) segment: Segment,
    pub(crate) bytes: Vec<u8>,
    /// The checksum of the last record.
    pub(crate) chain: u32,
}

impl Beginning {
    /// Returns where records with these payloads end, without padding.
    fn end(records: &[NewRecord]) -> u64 {
        let sizes = records.iter().map(NewRecord::size);
        HEADER_BYTES as u64 + sizes.sum::<u64>()
    }

    /// Returns the padded size of a segment's start with these records.
    pub(crate) fn size(records: &[NewRecord], block: u64) -> u64 {
        padded(Self::end(records), block)
    }

    /// Builds the start of a segment for a file of this length and a disk with this block size.
    pub(crate) fn new(
        mut header: Header,
        allocated: u64,
        block: u64,
        records: &[NewRecord],
    ) -> Self {
        let end = Self::end(records);
        header.begun = padded(end, block);
        header.allocated = allocated.max(header.begun);
        let (mut bytes, mut chain) = header.encode();
        let segment = Segment::new(header, chain);
        for NewRecord { kind, payload } in records {
            chain = append_record(segment.seed, chain, *kind, &mut bytes, |out| {
                out.extend_from_slice(payload);
            });
        }
        chain = append_pad(segment.seed, chain, end, block, &mut bytes);
        assert!(
            bytes.len() as u64 == header.begun,
            "the start of a segment is as long as its header says"
        );
        Self {
            segment,
            bytes,
            chain,
        }
    }
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(number: u64) -> String {
    format!("{number:020}.wal")
}

/// Returns the segment number in a file name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    parse_number(name.strip_suffix(".wal")?)
}

/// Parses a number as written in file names: twenty digits, with leading zeros.
pub(crate) fn parse_number(digits: &str) -> Option<u64> {
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Returns the position before an entry. Its term is zero, because it is unknown.
pub(crate) fn before(first: Index) -> EntryId {
    let term = Term(0);
    let index = first.previous();
    EntryId { term, index }
}

/// Entry bytes between two positions from which the log can be read.
const POINT_BYTES: u64 = 64 << 10;

/// Summary of the entries in a segment, without those that later records of the segment replaced.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    /// Terms of the entries; the base is the position before the first one.
    terms: Option<TermRuns>,
    pub(crate) configurations: Vec<(Index, Arc<Configuration>)>,
    pub(crate) points: Vec<(Index, u64)>,
    since_point: u64,
}

impl Summary {
    /// Returns the index of the first entry in the segment.
    pub(crate) fn first(&self) -> Option<Index> {
        self.terms.as_ref().map(|terms| terms.base().index.next())
    }

    /// Returns the terms of the entries.
    pub(crate) const fn terms(&self) -> Option<&TermRuns> {
        self.terms.as_ref()
    }

    /// Forgets everything, because an installed snapshot voided the log.
    pub(crate) fn restart(&mut self) {
        *self = Self::default();
    }

    /// Adds the entries of the record at `offset`. Returns false if they do not fit the entries before them.
    pub(crate) fn add(&mut self, offset: u64, entries: &[Entry]) -> bool {
        let Some(first) = entries.first().map(|entry| entry.id.index) else {
            return true;
        };
        let before = before(first);
        if first == Index(0) || crate::entry::check_run(before, entries, Term(u64::MAX)).is_err() {
            return false;
        }
        let terms = self.terms.get_or_insert_with(|| TermRuns::new(before));
        if first > terms.last().index.next() {
            return false;
        }
        let rewinds = first <= terms.last().index;
        if first <= terms.base().index {
            *terms = TermRuns::new(before);
        } else if rewinds {
            terms.truncate(first);
        }
        if entries[0].id.term < terms.last().term {
            return false;
        }
        if rewinds {
            self.configurations.retain(|(at, _)| *at < first);
            self.points.retain(|(at, _)| *at < first);
        }
        // A reader starts at a point and takes entries in the order of the records, so every record that replaces
        // entries needs a point of its own.
        if rewinds || self.points.is_empty() || self.since_point >= POINT_BYTES {
            self.points.push((first, offset));
            self.since_point = 0;
        }
        for entry in entries {
            terms.append(entry.id);
            self.since_point += entry.memory_bytes();
            if let Payload::Configuration(configuration) = &entry.payload {
                self.configurations
                    .push((entry.id.index, configuration.clone()));
            }
        }
        true
    }

    pub(crate) fn footer(&self) -> Footer {
        let terms = self.terms();
        Footer {
            first: self.first(),
            runs: terms.map_or_else(Vec::new, |terms| terms.runs().to_vec()),
            last: terms.map_or(Index(0), |terms| terms.last().index),
            configurations: self.configurations.clone(),
            points: self.points.clone(),
        }
    }

    /// Returns the summary in a footer, or `None` if the footer is inconsistent.
    pub(crate) fn from_footer(footer: &Footer) -> Option<Self> {
        let mut summary = Self::default();
        if let Some(first) = footer.first {
            let mut terms = TermRuns::new(before(first));
            if !terms.splice(first, &footer.runs, footer.last) {
                return None;
            }
            summary.terms = Some(terms);
        }
        summary.configurations.clone_from(&footer.configurations);
        summary.points.clone_from(&footer.points);
        Some(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::{Summary, segment_name, segment_number};
    use crate::entry::{Entry, Payload};
    use crate::primitives::EntryId;

    #[test]
    fn only_a_number_with_all_its_digits_names_a_segment() {
        assert_eq!(segment_number(&segment_name(7)), Some(7));
        for other in [
            "7.wal",
            "+0000000000000000007.wal",
            "0000000000000000000x.wal",
            "000000000000000000007.wal",
            "00000000000000000007",
        ] {
            assert_eq!(segment_number(other), None, "{other}");
        }
    }

    /// Invalid data from a disk must be refused, and must not reach an assertion.
    #[test]
    fn invalid_entry_sequences_are_not_summarized() {
        for run in [[(1, 0), (1, 1)], [(1, 1), (1, 3)], [(2, 1), (1, 2)]] {
            let entries = run.map(|(term, index)| Entry {
                id: EntryId::of(term, index),
                payload: Payload::Noop,
            });
            assert!(!Summary::default().add(0, &entries), "{run:?}");
        }
    }
}
