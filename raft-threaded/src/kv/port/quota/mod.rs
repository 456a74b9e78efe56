//! Refuses writes that add data before the memory or the disks are full, so that reads and deletions can go on.
//!
//! A full log accepts no deletion either, and needs room for another snapshot to get smaller. So the data has a limit for the
//! disk, too. Only a node that receives a write checks it: entries are applied, replayed and restored at any size. A node
//! without room tells its peers, which refuse such writes too if the remaining voters are no majority.
//!
//! Read first: [`limits`], and [`Size`] for how the data is counted.

use std::collections::BTreeMap;

use raft_core::quorum::Tally;
use raft_core::replica::Replica;
use raft_core::{Member, RequestId, Span, Status, Time};
use tracing::warn;

use super::limits::{self, MemoryPlan, UsableSpace};
use super::{GetStatus, Requests};
use crate::base::log_limit::LogLimit;
use crate::base::process::Resident;
use crate::kv::execute::Room;
use crate::kv::store::KvStore;
use crate::kv::store::size::{Growth, Size};
use crate::runtime::front::Peers;
use crate::runtime::request::Request;

const MIB: u64 = 1 << 20;
/// The room above which writes in flight do not matter, because the replica limits them to much less.
const AMPLE_BYTES: u64 = 512 * MIB;
/// The writes after which the memory of the process is measured again, while room is scarce.
const UNMEASURED_BYTES_MAX: u64 = 4 * MIB;
/// The most that a request adds to the sessions: a kept reply, in a buffer of twice its length.
const SESSION_GROWTH_BYTES: u64 = 9 << 10;
/// The interval at which limits are measured, and at which a node without room tells its peers.
const INTERVAL: Span = Span::from_millis(500);
/// How long a peer counts as full after its message. A few repetitions may be lost or late, but a dead peer must not count.
const MESSAGE_LIFETIME: Span = Span(4 * INTERVAL.0);

/// The first byte of a message about room. If the sender has a [`Shortage`], the second is its number.
/// Its limit follows in eight bytes, which older versions neither send nor read.
pub(super) const MESSAGE: u8 = b'q';

/// The resource whose limit the data has reached. The numbers are part of the [`MESSAGE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    Memory = 0,
    Disk = 1,
}

impl Shortage {
    pub(super) const ALL: [Self; 2] = [Self::Memory, Self::Disk];

    /// Returns the error for writes that add data.
    pub(super) const fn error(self) -> &'static str {
        match self {
            Self::Memory => {
                "OOM command not allowed when used memory > 'maxmemory'. Delete keys, or raise serve --quota-mib"
            }
            Self::Disk => {
                "MISCONF the data has reached what the disks can hold: remove other files, enlarge the disks, or delete keys"
            }
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|shortage| *shortage as u8 == number)
    }
}

const SESSIONS: &str = "OOM sessions and their replies take too much of the quota. Use fewer sessions, wait until unused ones have expired, or set serve --quota-mib";
const BURST: &str =
    "BUSY too many large writes are in flight for the room that is left: send it again";

/// A peer without room.
#[derive(Clone, Copy, Debug)]
struct FullPeer {
    shortage: Shortage,
    limit: Option<u64>,
    /// The time until which its message counts.
    until: Time,
}

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// The configured quota.
    setting: Option<u64>,
    /// The memory for clients.
    client_bytes: u64,
    segment_bytes: u64,
    /// The size of the data when the replica was last at hand.
    size: Size,
    /// Its memory, with the writes that were answered since.
    bytes: u64,
    /// The limit of `bytes` that the memory sets.
    limit_by_memory: u64,
    /// The limit of `bytes` that follows from `disk_limit`.
    limit_by_disk: u64,
    /// The basis of the default quota.
    plan: Option<MemoryPlan>,
    /// The holes between the keys, and whether they have to be counted again.
    hole_bytes: u64,
    are_holes_stale: bool,
    /// The part of `size` that sessions take.
    session_bytes: u64,
    /// The writes that were let through since the memory of the process was measured.
    unmeasured_bytes: u64,
    usable: UsableSpace,
    /// The limit of the data's size on the disk.
    disk_limit: Option<u64>,
    pub(super) measure_at: Time,
    /// The growth by the writes that were let through and are not answered, while room is scarce.
    in_flight: BTreeMap<RequestId, u64>,
    in_flight_bytes: u64,
    /// The writes that were taken out of the requests, with their errors.
    pub(super) refused: Vec<(RequestId, &'static str)>,
    peers: BTreeMap<Member, FullPeer>,
    /// The shortage that leaves no majority of voters with room.
    of_cluster: Option<Shortage>,
    /// The highest limit among the peers in that shortage.
    peers_limit: Option<u64>,
    /// When to tell the peers again that this node has no room.
    tell_at: Option<Time>,
    warnings: LogLimit,
}

fn resident_bytes() -> u64 {
    Resident::read().map_or(0, |resident| resident.anonymous_bytes)
}

/// Frees a block that has pages of its own. mimalloc returns unused pages to the system only when it frees another one. A node
/// that refuses writes frees none, so deleted data would count against it for ever.
fn let_allocator_purge() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
}

impl Quota {
    pub(super) fn new(setting: Option<u64>, client_bytes: u64, segment_bytes: u64) -> Self {
        Self {
            setting,
            client_bytes,
            segment_bytes,
            limit_by_memory: u64::MAX,
            limit_by_disk: u64::MAX,
            ..Self::default()
        }
    }

    /// Returns the size of the data, and the lower of its limits.
    pub(super) fn usage(&self) -> [u64; 2] {
        [self.bytes, self.own_limit()]
    }

    fn own_limit(&self) -> u64 {
        self.limit_by_memory.min(self.limit_by_disk)
    }

    /// Returns the quota for memory, or 0 if there is none, as `maxmemory` in Redis.
    pub(super) fn max_memory(&self) -> u64 {
        let quota = self.setting.or(self.plan.map(|plan| plan.quota));
        quota.filter(|quota| *quota < u64::MAX).unwrap_or(0)
    }

    /// Returns the error for writes that add data, if they are refused.
    pub(super) fn shortage(&self) -> Option<&'static str> {
        let shortage = self.own_shortage(self.bytes).or(self.of_cluster);
        shortage.map(Shortage::error)
    }

    fn own_shortage(&self, bytes: u64) -> Option<Shortage> {
        if bytes >= self.limit_by_memory {
            Some(Shortage::Memory)
        } else if bytes >= self.limit_by_disk {
            Some(Shortage::Disk)
        } else {
            None
        }
    }

    fn free_bytes(&self) -> u64 {
        self.own_limit().saturating_sub(self.bytes)
    }

    fn is_ample(&self) -> bool {
        self.free_bytes() >= AMPLE_BYTES
            && self.of_cluster.is_none()
            && !self.has_too_many_replies()
    }

    /// Returns the room beside the writes in flight, unless it is ample.
    pub(super) fn room(&self) -> Option<Room> {
        if self.is_ample() {
            return None;
        }
        let limit = self.own_limit().min(self.peers_limit.unwrap_or(u64::MAX));
        let scarcer = if self.limit_by_disk < self.limit_by_memory {
            Shortage::Disk
        } else {
            Shortage::Memory
        };
        let bytes = self.bytes + self.in_flight_bytes;
        let shortage = self.own_shortage(bytes).or(self.of_cluster);
        Some(Room {
            shortage: shortage.map(Shortage::error),
            bytes: limit
                .saturating_add(limits::allowance(limit))
                .saturating_sub(bytes),
            excess: self.of_cluster.unwrap_or(scarcer).error(),
        })
    }

    /// Whether pipelines have to wait for their replies, so that their further writes are not refused.
    pub(super) fn is_congested(&self) -> bool {
        self.in_flight_bytes > self.free_bytes() / 8
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.tell_at
    }

    /// Takes the writes for which there is no room out of the requests of a turn.
    pub(super) fn admit(&mut self, requests: &mut Requests, status: GetStatus<'_>, now: Time) {
        if now >= self.measure_at {
            self.measure(status, now);
        }
        if self.is_ample() {
            return;
        }
        if self.unmeasured_bytes >= UNMEASURED_BYTES_MAX {
            self.measure_memory();
        }
        requests.retain(|(id, request)| {
            let growth = self.growth_of(request);
            // Other nodes let writes through at the same time.
            let is_burst =
                growth.stores_value && self.in_flight_bytes > self.free_bytes() / 4 + 8 * MIB;
            let refusal = if self.overfills_sessions(request) {
                self.warn_of_sessions(now);
                Some(SESSIONS)
            } else {
                let for_room = self.room().and_then(|room| room.refusal(growth));
                for_room.or(is_burst.then_some(BURST))
            };
            match refusal {
                Some(error) => self.refused.push((*id, error)),
                None => self.count_in_flight(*id, growth),
            }
            refusal.is_none()
        });
    }

    /// Counts the transactions of programs, which were checked when they ran, among the writes in flight.
    pub(super) fn count_programs(&mut self, requests: &Requests) {
        if !self.is_ample() {
            for (id, request) in requests {
                if !self.in_flight.contains_key(id) {
                    self.count_in_flight(*id, self.growth_of(request));
                }
            }
        }
    }

    fn warn_of_sessions(&mut self, now: Time) {
        if self.warnings.allows(None, SESSIONS.to_string(), now) {
            let bytes = self.session_bytes;
            warn!(bytes, "refusing requests of sessions: {SESSIONS}");
        }
    }

    /// Returns whether a request would enlarge the sessions beyond their share. They end only by their timeout, so
    /// with a larger one, deleting keys would make no room.
    fn overfills_sessions(&self, request: &Request<KvStore>) -> bool {
        if let Request::ProposeIn(_, command) = request {
            self.has_too_many_replies() && command.returns_values()
        } else {
            let is_full = |plan: MemoryPlan| self.session_bytes > plan.sessions_max();
            matches!(request, Request::Register) && self.plan.is_some_and(is_full)
        }
    }

    /// Returns whether some requests of sessions are refused. Those for new sessions are the last of them.
    pub(super) fn has_too_many_replies(&self) -> bool {
        self.plan
            .is_some_and(|plan| self.session_bytes > plan.replies_max())
    }

    /// Returns whether so many more bytes would take the memory that a second copy of the data needs. With a configured quota, that is
    /// the operator's concern.
    pub(super) fn lacks_memory(&self, further_bytes: u64) -> bool {
        self.plan
            .is_some_and(|plan| resident_bytes() + further_bytes + self.bytes > plan.resident_max)
    }

    fn growth_of(&self, request: &Request<KvStore>) -> Growth {
        let of_session = Growth {
            bytes: if self.session_bytes > 0 {
                SESSION_GROWTH_BYTES
            } else {
                0
            },
            stores_value: false,
        };
        match request {
            Request::Propose(command) | Request::ProposeInTerm(_, command) => command.growth(),
            Request::ProposeIn(_, command) => command.growth() + of_session,
            Request::Register => of_session,
            Request::EndSession(_)
            | Request::Query(..)
            | Request::QueryStale(_)
            | Request::Position
            | Request::Admin(_) => Growth::default(),
        }
    }

    fn count_in_flight(&mut self, request: RequestId, growth: Growth) {
        if growth.bytes > 0 {
            self.in_flight.insert(request, growth.bytes);
            self.in_flight_bytes += growth.bytes;
            self.unmeasured_bytes += growth.bytes;
        }
    }

    fn measure(&mut self, status: GetStatus<'_>, now: Time) {
        self.measure_at = now + INTERVAL;
        let status = status();
        let memory_limit = status.memory_limit_bytes.filter(|_| self.setting.is_none());
        self.plan = memory_limit.map(|limit| MemoryPlan::new(limit, self.client_bytes));
        if self
            .plan
            .is_some_and(|plan| self.limit_by_memory < plan.quota)
        {
            let_allocator_purge();
        }
        self.measure_memory();
        let space = status.space.filter(|_| self.setting != Some(u64::MAX));
        self.disk_limit = space.map(|space| {
            let usable = space.free_bytes + space.log_bytes + space.snapshot_bytes;
            limits::of_disk(self.usable.measured(now, usable), self.segment_bytes)
        });
        self.convert_disk_limit();
    }

    fn measure_memory(&mut self) {
        self.unmeasured_bytes = 0;
        self.are_holes_stale = true;
        let of_plan = self
            .plan
            .map(|plan| plan.limit(resident_bytes().saturating_sub(self.bytes), self.hole_bytes));
        self.limit_by_memory = self.setting.or(of_plan).unwrap_or(u64::MAX);
    }

    /// Converts the limit of the disk to the memory that data like the present one takes when it reaches that limit.
    fn convert_disk_limit(&mut self) {
        let Size {
            memory_bytes,
            disk_bytes,
        } = self.size;
        self.limit_by_disk = self.disk_limit.map_or(u64::MAX, |limit| {
            let converted =
                (u128::from(limit) * u128::from(memory_bytes)).checked_div(disk_bytes.into());
            converted.map_or(limit, |converted| {
                u64::try_from(converted).unwrap_or(u64::MAX)
            })
        });
    }

    fn follow_size(&mut self, replica: &Replica<KvStore>) {
        let mut size = replica.machine().size();
        // A configured quota is one for the keys. Deleting them would not help against the sessions.
        let sessions = replica.sessions().memory_bytes();
        self.session_bytes = self
            .plan
            .map_or(0, |_| sessions.saturating_sub(limits::SESSION_BYTES));
        size.memory_bytes += self.session_bytes;
        size.disk_bytes += self.session_bytes;
        self.bytes = size.memory_bytes;
        if core::mem::replace(&mut self.size, size) != size {
            self.convert_disk_limit();
        }
        if core::mem::take(&mut self.are_holes_stale) {
            self.hole_bytes = replica.machine().hole_bytes();
        }
    }

    /// Notes the answer to a request. Its data counts as stored until the size is known again.
    pub(super) fn answered(&mut self, request: RequestId) {
        let growth = self.in_flight.remove(&request).unwrap_or(0);
        self.bytes += growth;
        self.in_flight_bytes -= growth;
    }

    pub(super) fn receive(&mut self, from: Member, message: &[u8], now: Time) {
        let until = now + MESSAGE_LIFETIME;
        let shortage = message.get(1).copied().and_then(Shortage::from_number);
        let limit = message.get(2..).and_then(<[u8]>::first_chunk);
        let limit = limit.copied().map(u64::from_le_bytes);
        match shortage {
            Some(shortage) => self.peers.insert(
                from,
                FullPeer {
                    shortage,
                    limit,
                    until,
                },
            ),
            None => self.peers.remove(&from),
        };
    }

    /// Follows the size of the data, and tells the peers whether there is room.
    pub(super) fn settled(
        &mut self,
        replica: &Replica<KvStore>,
        status: &Status<'_>,
        peers: &mut dyn Peers,
        now: Time,
    ) {
        self.follow_size(replica);
        let bytes = self.bytes;
        let own = self.own_shortage(bytes);
        if own.is_none() && self.tell_at.is_none() && self.peers.is_empty() {
            self.of_cluster = None;
            self.peers_limit = None;
            return;
        }
        self.peers.retain(|_, peer| now < peer.until);
        let has_room = |member| Some(!self.peers.contains_key(&member));
        let tally = status.configuration.tally(has_room);
        let first = self.peers.values().next().map(|peer| peer.shortage);
        self.of_cluster = first.filter(|_| tally == Tally::Lost);
        let highest = self.peers.values().filter_map(|peer| peer.limit).max();
        self.peers_limit = self.of_cluster.and(highest);
        let is_due = |due| own.is_none() || due <= now;
        if self.tell_at.map_or(own.is_some(), is_due) {
            self.tell_at = own.map(|_| now + INTERVAL);
            let mut message = vec![MESSAGE];
            let limit = self.own_limit();
            if let Some(shortage) = own {
                message.push(shortage as u8);
                message.extend(limit.to_le_bytes());
            }
            for member in status.configuration.members() {
                peers.send(member, &message);
            }
            if let Some(error) = own.map(Shortage::error)
                && self.warnings.allows(None, error.to_string(), now)
            {
                warn!(bytes, limit, "refusing writes that add data: {error}");
            }
        }
    }
}
