//! The reasons why a node has no room, and what it knows about the room of its peers.
//!
//! A message is [`MESSAGE`] alone if the sender has room. Otherwise three fields follow:
//!
//! | bytes | content |
//! | --- | --- |
//! | 1 | 1 if the disk is short, otherwise 0 |
//! | 8 | the memory of the data at which the sender's memory or disk is full |
//! | 1 | 1 if the memory is short, otherwise 0 |

use std::collections::BTreeMap;

use raft_core::quorum::Tally;
use raft_core::{Member, Span, Status, Time};

/// The first byte of a message about room.
pub(in crate::port) const MESSAGE: u8 = b'q';
/// The interval at which limits are measured, and at which a node without room tells its peers.
pub(super) const INTERVAL: Span = Span::from_millis(500);
/// How long a peer counts as full after its message. A few repetitions may be lost or late, but a
/// dead peer must not count.
const MESSAGE_LIFETIME: Span = Span(4 * INTERVAL.0);

/// The limit that the data has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::port) enum Shortage {
    Quota,
    Memory,
    Disk,
}

impl Shortage {
    pub(in crate::port) const ALL: [Self; 3] = [Self::Quota, Self::Memory, Self::Disk];

    /// Returns the error for writes that add data.
    pub(in crate::port) const fn error(self) -> &'static str {
        match self {
            Self::Quota => {
                "OOM command not allowed when used memory > 'maxmemory'. Delete keys, or raise serve --quota-mib"
            }
            // Clients recognize the first sentence, which is that of Redis.
            Self::Memory => {
                "OOM command not allowed when used memory > 'maxmemory'. The data has reached what the memory limit can hold: delete keys, or give the nodes more memory"
            }
            Self::Disk => {
                "MISCONF the data has reached what the disks can hold: remove other files, enlarge the disks, or delete keys"
            }
        }
    }
}

pub(super) fn message(shortage: Option<Shortage>, capacity: u64) -> Vec<u8> {
    let mut message = vec![MESSAGE];
    if let Some(shortage) = shortage {
        message.push(u8::from(shortage == Shortage::Disk));
        message.extend(capacity.to_le_bytes());
        message.push(u8::from(shortage == Shortage::Memory));
    }
    message
}

/// The report of a node without room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full {
    pub(super) shortage: Shortage,
    /// The memory of the data at which its memory or disk is full.
    pub(super) capacity: u64,
}

impl Full {
    fn decode(message: &[u8]) -> Option<Self> {
        let [MESSAGE, is_disk, capacity @ .., is_memory] = message.first_chunk::<11>()? else {
            return None;
        };
        let shortage = match (is_disk, is_memory) {
            (0, 0) => Shortage::Quota,
            (0, 1) => Shortage::Memory,
            (1, 0) => Shortage::Disk,
            _ => return None,
        };
        let capacity = u64::from_le_bytes(*capacity);
        Some(Self { shortage, capacity })
    }
}

/// The peers without room, each with the time until which its report counts.
#[derive(Debug, Default)]
pub(super) struct FullPeers(BTreeMap<Member, (Full, Time)>);

impl FullPeers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn receive(&mut self, from: Member, message: &[u8], now: Time) {
        match Full::decode(message) {
            Some(full) => self.0.insert(from, (full, now + MESSAGE_LIFETIME)),
            None => self.0.remove(&from),
        };
    }

    pub(super) fn forget_old(&mut self, now: Time) {
        self.0.retain(|_, (_, until)| now < *until);
    }

    /// Returns the report with the highest capacity, if the other voters are no majority.
    pub(super) fn of_cluster(&self, status: &Status<'_>) -> Option<Full> {
        let has_room = |member| Some(!self.0.contains_key(&member));
        if status.configuration.tally(has_room) != Tally::Lost {
            return None;
        }
        let reports = self.0.values().map(|(full, _)| *full);
        reports.max_by_key(|full| full.capacity)
    }

    /// Whether half of the voters have room, although this node has none. Silent voters count as
    /// having room, but those of a cluster that serves are fewer than half.
    pub(super) fn half_have_room(&self, status: &Status<'_>) -> bool {
        let is_full =
            |member| Some(member == status.identity.member || self.0.contains_key(&member));
        status.configuration.tally(is_full) == Tally::Lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_their_documented_bytes_and_decode_to_themselves() {
        let memory = message(Some(Shortage::Memory), 7);
        assert_eq!(memory, b"q\0\x07\0\0\0\0\0\0\0\x01");
        assert_eq!(Full::decode(&message(None, 7)), None);
        for shortage in Shortage::ALL {
            let decoded = Full::decode(&message(Some(shortage), 7));
            assert_eq!(
                decoded,
                Some(Full {
                    shortage,
                    capacity: 7
                })
            );
        }
    }
}
