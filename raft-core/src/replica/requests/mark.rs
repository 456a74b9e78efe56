//! Ids of sessions that no other cluster has.
//!
//! Clusters that were created alike, or restored from one backup, have entries with the same ids. A client that outlives
//! its cluster would use the session of another client. So the id of a session has a mark of its cluster added to its term.
//!
//! Invariant: the mark is in the entry that begins the session. The cluster's own id changes with `Input::Solo`, and the log
//! has to give the same sessions afterwards.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::primitives::{EntryId, Identity, Term};
use crate::state::sessions::client::SessionId;

use super::encoding::ReplicatedRequest;

/// The first byte of the entry, before the mark and the request to register. `requests::encoding` has the other kinds.
const MARKED: u8 = 6;

/// Set in the term of every marked id, and in no term of an entry.
const MARKED_BIT: u64 = 1 << 63;

/// A number that stands for a group of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(u64);

impl Mark {
    /// Returns the mark of a node's cluster. Drivers may number their clusters, so similar ids get unrelated marks.
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    pub(super) fn of(identity: Identity) -> Self {
        let cluster = identity.cluster.0;
        let words = [(cluster >> 64) as u64, cluster as u64, identity.group.0];
        Self(words.into_iter().fold(0, |mark, word| mix(mark ^ word)))
    }

    /// Returns the contents of the entry that carries out a request to register with this mark.
    pub(super) fn to_command(self, register: &ReplicatedRequest) -> Bytes {
        let mut out = Vec::from([MARKED]);
        out.put_u64_le(self.0);
        out.put_slice(&register.encode());
        Bytes::from(out)
    }
}

/// The output function of the generator `SplitMix64`.
const fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

impl SessionId {
    /// Returns the id of the session that an entry begins.
    pub(crate) const fn begun_by(entry: EntryId, mark: Option<Mark>) -> Self {
        let Some(Mark(mark)) = mark else {
            return Self(entry);
        };
        let term = Term(MARKED_BIT | entry.term.0.wrapping_add(mark));
        Self(EntryId { term, ..entry })
    }

    /// Returns the session that a command entry begins, and its [`ReplicatedRequest::Register`]; `None` if it contains
    /// something else. Unlike [`ReplicatedRequest::decode`], it also reads the entries with the mark of a cluster,
    /// which replicas write.
    #[doc(hidden)]
    pub fn of_beginning(entry: EntryId, command: &Bytes) -> Option<(Self, ReplicatedRequest)> {
        let mut rest = command.clone();
        let mut mark = None;
        if rest.first() == Some(&MARKED) {
            rest.advance(1);
            mark = Some(Mark(rest.try_get_u64_le().ok()?));
        }
        let request = ReplicatedRequest::decode(&rest).ok()?;
        let begins = matches!(request, ReplicatedRequest::Register { .. });
        begins.then_some((Self::begun_by(entry, mark), request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGISTER: ReplicatedRequest = ReplicatedRequest::Register {
        sessions_max: 8,
        reply_bytes_max: 9,
    };

    #[test]
    fn the_bytes_of_a_marked_beginning_and_the_id_of_its_session_stay() {
        let command = Mark(0x0102).to_command(&REGISTER);
        let entry = EntryId::of(3, 7);
        assert_eq!(
            command[..],
            [6, 2, 1, 0, 0, 0, 0, 0, 0, 2, 8, 0, 0, 0, 9, 0, 0, 0]
        );
        let marked = SessionId(EntryId::of(0x8000_0000_0000_0105, 7));
        assert_eq!(
            SessionId::of_beginning(entry, &command),
            Some((marked, REGISTER))
        );
        let plain = SessionId::of_beginning(entry, &REGISTER.encode());
        assert_eq!(plain, Some((SessionId(entry), REGISTER)));
    }

    #[test]
    fn other_bytes_begin_no_session() {
        let command = Mark(1).to_command(&REGISTER);
        let cut = (0..command.len()).map(|end| command.slice(..end));
        let other = Mark(1).to_command(&ReplicatedRequest::Plain(Bytes::new()));
        for bytes in cut.chain([other]) {
            assert_eq!(
                SessionId::of_beginning(EntryId::ZERO, &bytes),
                None,
                "{bytes:?}"
            );
        }
    }
}
