//! Refuses writes that add data before the memory or the disks are full, so that reads and deletions can go on.
//!
//! A full log accepts no deletion either, and needs room for another snapshot to get smaller. So the data has a limit for the
//! disk, too. Only a node that receives a write checks it: entries are applied, replayed and restored at any size. A node
//! without room tells its peers, which refuse such writes too if the remaining voters are no majority.

use std::collections::BTreeMap;

use raft_core::quorum::Tally;
use raft_core::{Member, RequestId, Span, Status, Time};
use tracing::warn;

use super::{GetStatus, Requests};
use crate::base::log_limit::LogLimit;
use crate::runtime::front::Peers;
use crate::runtime::request::Request;

const MIB: u64 = 1 << 20;
/// The room above which writes in flight do not matter, because the replica limits them to much less.
const AMPLE_BYTES: u64 = 512 * MIB;
/// The interval at which limits are measured, and at which a node without room tells its peers.
const INTERVAL: Span = Span::from_millis(500);

/// The first byte of a message about room. If the sender has a [`Shortage`], the second is its place in [`SHORTAGES`].
pub(super) const MESSAGE: u8 = b'q';

/// The error for writes that add data.
type Shortage = &'static str;

const MEMORY: Shortage = "OOM command not allowed when used memory > 'maxmemory'. Delete keys, or raise serve --quota-mib";
const DISK: Shortage = "MISCONF the data has reached what the disks can hold: remove other files, enlarge the disks, or delete keys";
const SHORTAGES: [Shortage; 2] = [MEMORY, DISK];
const BURST: &str =
    "BUSY too many large writes are in flight for the room that is left: send it again";

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// The configured quota.
    setting: Option<u64>,
    segment_bytes: u64,
    /// The size of the data, and its limits by memory and by disk.
    bytes: u64,
    limits: [u64; 2],
    /// The space for log and snapshots at the previous measurement, which may have missed a file that was being replaced.
    usable_bytes: u64,
    pub(super) measure_at: Time,
    /// The growth by the writes that were let through and are not answered, while room is scarce.
    in_flight: BTreeMap<RequestId, u64>,
    in_flight_bytes: u64,
    /// The writes that were taken out of the requests, with their errors.
    pub(super) refused: Vec<(RequestId, &'static str)>,
    /// The errors that clients received, until the history counts them.
    pub(super) failed: Vec<&'static str>,
    /// The peers without room, and until when that counts.
    peers: BTreeMap<Member, (Shortage, Time)>,
    /// The shortage that leaves no majority of voters with room.
    of_cluster: Option<Shortage>,
    /// When to tell the peers again that this node has no room.
    tell_at: Option<Time>,
    warnings: LogLimit,
}

/// Returns the quota for a memory limit. A node holds its data twice while it installs a snapshot, and has buffers.
fn of_memory(limit: u64) -> u64 {
    (limit / 2).saturating_sub(128 * MIB).max(limit / 8)
}

/// Returns the data that a disk can hold: it needs two snapshots, two segments, and a margin for writes in flight. With
/// less than a quarter of a segment, something else fills the disk, and deletions would not help.
fn of_disk(usable: u64, segment: u64) -> u64 {
    let margin = (usable / 8).min(128 * MIB);
    (usable / 2)
        .saturating_sub(segment + margin)
        .max(segment / 4)
}

impl Quota {
    pub(super) fn new(setting: Option<u64>, segment_bytes: u64) -> Self {
        Self {
            setting,
            segment_bytes,
            limits: [u64::MAX; 2],
            ..Self::default()
        }
    }

    /// Returns the size of the data, and the lower of its limits.
    pub(super) fn usage(&self) -> [u64; 2] {
        [self.bytes, self.limits[0].min(self.limits[1])]
    }

    /// Returns the quota for memory, or 0 if there is none, as `maxmemory` in Redis.
    pub(super) const fn max_memory(&self) -> u64 {
        let [quota, _] = self.limits;
        if quota == u64::MAX { 0 } else { quota }
    }

    /// Returns the error for writes that add data, if they are refused.
    pub(super) fn shortage(&self) -> Option<Shortage> {
        self.own_shortage(self.bytes).or(self.of_cluster)
    }

    fn own_shortage(&self, bytes: u64) -> Option<Shortage> {
        let place = self.limits.iter().position(|limit| bytes >= *limit)?;
        Some(SHORTAGES[place])
    }

    fn room(&self) -> u64 {
        self.usage()[1].saturating_sub(self.bytes)
    }

    /// Whether pipelines have to wait for their replies, so that their further writes are not refused.
    pub(super) fn is_congested(&self) -> bool {
        self.in_flight_bytes > self.room() / 8
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.tell_at
    }

    /// Takes the writes for which there is no room out of the requests of a turn.
    pub(super) fn admit(&mut self, requests: &mut Requests, status: GetStatus<'_>, now: Time) {
        if now >= self.measure_at {
            self.measure(status, now);
        }
        let room = self.room();
        if room >= AMPLE_BYTES && self.of_cluster.is_none() {
            return;
        }
        requests.retain(|(id, request)| {
            let (Request::Propose(command) | Request::ProposeIn(_, command)) = request else {
                return true;
            };
            let growth = command.growth() as u64;
            // Other nodes let writes through at the same time.
            let burst = (self.in_flight_bytes > room / 4 + 8 * MIB).then_some(BURST);
            let own = self.own_shortage(self.bytes + self.in_flight_bytes);
            let error = own.or(self.of_cluster).or(burst);
            if let Some(error) = error.filter(|_| growth > 0) {
                self.refused.push((*id, error));
                return false;
            }
            self.in_flight.insert(*id, growth);
            self.in_flight_bytes += growth;
            true
        });
    }

    fn measure(&mut self, status: GetStatus<'_>, now: Time) {
        self.measure_at = now + INTERVAL;
        let status = status();
        let space = status.space.filter(|_| self.setting != Some(u64::MAX));
        let usable = space.map(|space| space.free_bytes + space.log_bytes + space.snapshot_bytes);
        let usable =
            usable.map(|usable| usable.max(core::mem::replace(&mut self.usable_bytes, usable)));
        let limits = [
            self.setting.or(status.memory_limit_bytes.map(of_memory)),
            usable.map(|usable| of_disk(usable, self.segment_bytes)),
        ];
        self.limits = limits.map(|limit| limit.unwrap_or(u64::MAX));
    }

    /// Notes the answer to a request. Its data counts as stored until the size is known again.
    pub(super) fn answered(&mut self, request: RequestId) {
        let growth = self.in_flight.remove(&request).unwrap_or(0);
        (self.bytes, self.in_flight_bytes) = (self.bytes + growth, self.in_flight_bytes - growth);
    }

    pub(super) fn receive(&mut self, from: Member, message: &[u8], now: Time) {
        let until = now + Span(4 * INTERVAL.0);
        let place = message.get(1).copied().map(usize::from);
        match place.and_then(|place| SHORTAGES.get(place)) {
            Some(shortage) => self.peers.insert(from, (shortage, until)),
            None => self.peers.remove(&from),
        };
    }

    /// Follows the size of the data, and tells the peers whether there is room.
    pub(super) fn settled(
        &mut self,
        bytes: u64,
        status: &Status<'_>,
        peers: &mut dyn Peers,
        now: Time,
    ) {
        self.bytes = bytes;
        let own = self.own_shortage(bytes);
        if own.is_none() && self.tell_at.is_none() && self.peers.is_empty() {
            self.of_cluster = None;
            return;
        }
        self.peers.retain(|_, (_, until)| now < *until);
        let has_room = |member| Some(!self.peers.contains_key(&member));
        let tally = status.configuration.tally(has_room);
        let first = self.peers.values().next().map(|(shortage, _)| *shortage);
        self.of_cluster = first.filter(|_| tally == Tally::Lost);
        let is_due = |due| own.is_none() || due <= now;
        if self.tell_at.map_or(own.is_some(), is_due) {
            self.tell_at = own.map(|_| now + INTERVAL);
            let mut message = vec![MESSAGE];
            message.extend(own.map(|shortage| u8::from(shortage == DISK)));
            for member in status.configuration.members() {
                peers.send(member, &message);
            }
            if let Some(error) = own
                && self.warnings.allows(None, error.to_string(), now)
            {
                let [_, limit] = self.usage();
                warn!(bytes, limit, "refusing writes that add data: {error}");
            }
        }
    }
}
