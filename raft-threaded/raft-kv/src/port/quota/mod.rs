//! Refuses writes that add data at the quota, and before the memory or the disks are full.
//!
//! A full log accepts no deletion either, and needs room for another snapshot to get smaller. So
//! the data has a limit for the disk, too. Only a node that receives a write checks it: entries are
//! applied, replayed and restored at any size. A node without room tells its peers, which refuse
//! such writes too if the remaining voters are no majority.
//!
//! Read first: [`limits`], and [`Size`] for how the data is counted.
//!
//! Invariant: a configured quota refuses nothing that it admitted in a release. So it applies only
//! to [`Size::data_bytes`], and only to writes that store a value after it was reached.

mod in_flight;
mod shortage;

use raft_core::replica::Replica;
use raft_core::{Member, RequestId, Span, Status, Time};
use raft_threaded::front::{LogLimit, Peers, Request};
use raft_threaded::os::memory::{self, let_allocator_purge};
use tracing::warn;

use self::in_flight::{InFlight, Write};
use self::shortage::{Full, FullPeers, INTERVAL};
pub(super) use self::shortage::{MESSAGE, Shortage};
use super::limits::{self, MemoryGuard, MemoryPlan, UsableSpace};
use super::{GetStatus, Requests};
use crate::execute::Room;
use crate::store::freeing::is_freeing;
use crate::store::projection::Change;
use crate::store::size::{Growth, Size};
use crate::store::{KvCommand, KvStore};

const MIB: u64 = 1 << 20;
/// The room above which writes in flight do not matter, because the replica limits them to much less.
const AMPLE_BYTES: u64 = 512 * MIB;
/// The writes after which the memory of the process is measured again.
const UNMEASURED_BYTES_MAX: u64 = 4 * MIB;
/// The time after which scarce memory is measured again. Overwrites at other nodes take some, too.
const SCARCE_INTERVAL: Span = Span::from_millis(20);
/// The most that a request adds to the sessions if its reply has no values.
const SESSION_GROWTH_BYTES: u64 = 9 << 10;
/// The same if it has: a reply that takes all room of its session, in a buffer of twice its length.
const REPLY_GROWTH_BYTES: u64 = 129 << 10;

const SESSIONS: &str = "OOM sessions and their replies take too much of the quota. Use fewer sessions, wait until unused ones have expired, or set serve --quota-mib";
const BURST: &str =
    "BUSY too many large writes are in flight for the room that is left: send it again";

enum Decision {
    Admit,
    Refuse(&'static str),
    /// The decision needs the store, which is being called.
    Wait,
}

#[derive(Debug, Default)]
pub(super) struct Quota {
    /// The configured quota; `u64::MAX` turns all limits off.
    setting: Option<u64>,
    /// The memory for clients.
    client_bytes: u64,
    segment_bytes: u64,
    /// The size of the data when the replica was last at hand, with the writes that were answered
    /// since. Its memory includes `session_bytes`.
    size: Size,
    session_bytes: u64,
    /// The limit of the data's memory.
    memory_limit: u64,
    /// The memory of the process at the last measurement.
    resident_bytes: u64,
    /// Whether it included a state that was being freed.
    was_freeing: bool,
    /// When to measure it again, while memory is scarce.
    measure_memory_at: Time,
    guard: Option<MemoryGuard>,
    /// The basis of the default quota.
    plan: Option<MemoryPlan>,
    /// The holes between the keys.
    hole_bytes: u64,
    /// The memory of the data when that of the process was measured, and the writes that were let
    /// through since.
    measured_bytes: u64,
    unmeasured_bytes: u64,
    usable: UsableSpace,
    /// The limit that the disk sets for the size of the data.
    disk_limit: u64,
    pub(super) measure_at: Time,
    in_flight: InFlight,
    /// The requests that wait for the store or for freed memory, in their order.
    pub(super) waiting: Requests,
    /// The writes that were taken out of the requests, with their errors.
    pub(super) refused: Vec<(RequestId, &'static str)>,
    peers: FullPeers,
    /// The shortage that leaves no majority of voters with room.
    of_cluster: Option<Full>,
    /// The shortage of this node, if its quota or memory is lower than that of the others.
    lone_shortage: Option<Shortage>,
    /// When to tell the peers again that this node has no room.
    tell_at: Option<Time>,
    warnings: LogLimit,
}

fn resident_bytes() -> u64 {
    memory::anonymous_bytes().unwrap_or(0)
}

const fn command_of(request: &Request<KvStore>) -> Option<&KvCommand> {
    match request {
        Request::Propose(command)
        | Request::ProposeInTerm(_, command)
        | Request::ProposeIn(_, command) => Some(command),
        Request::Register
        | Request::EndSession(_)
        | Request::Query(..)
        | Request::QueryStale(_)
        | Request::Position
        | Request::ReadBarrier
        | Request::Admin(_) => None,
    }
}

fn growth_of(request: &Request<KvStore>, store: Option<&KvStore>) -> Growth {
    let stored = |key: &[u8]| store?.key_size(key);
    command_of(request).map_or_else(Growth::default, |command| command.growth(&stored))
}

impl Quota {
    pub(super) fn new(setting: Option<u64>, client_bytes: u64, segment_bytes: u64) -> Self {
        Self {
            setting,
            client_bytes,
            segment_bytes,
            memory_limit: u64::MAX,
            disk_limit: u64::MAX,
            ..Self::default()
        }
    }

    /// Returns the size of the data, and the size at which data like it reaches the first limit.
    pub(super) fn usage(&self) -> [u64; 2] {
        let mut limit = self.data_limit();
        if self.guard.is_some() {
            let keys = Size {
                memory_bytes: self.size.memory_bytes - self.session_bytes,
                ..self.size
            };
            let for_keys = self.memory_limit.saturating_sub(self.session_bytes);
            limit = limit.min(keys.data_bytes_at(for_keys));
        }
        [self.size.data_bytes, limit]
    }

    /// Returns the quota, or 0 if there is none, as `maxmemory` in Redis.
    pub(super) fn max_memory(&self) -> u64 {
        let quota = self.setting.or(self.plan.map(|plan| plan.quota));
        quota.filter(|quota| *quota < u64::MAX).unwrap_or(0)
    }

    /// Returns the error for writes that add data, if they are refused.
    pub(super) fn shortage(&self) -> Option<&'static str> {
        self.shortage_at(self.size).map(Shortage::error)
    }

    /// Returns that error if other nodes have room, so that no further one should get this limit.
    pub(super) fn lone_shortage(&self) -> Option<&'static str> {
        self.lone_shortage.map(Shortage::error)
    }

    /// Returns the room beside the writes in flight, unless it is ample.
    pub(super) fn room(&self) -> Option<Room> {
        (!self.is_ample()).then(|| self.scarce_room())
    }

    /// Whether pipelines have to wait for their replies, so that their further writes are not refused.
    pub(super) fn is_congested(&self) -> bool {
        let in_flight = self.in_flight.written();
        let free = self.free();
        in_flight.data_bytes > free.data_bytes / 8
            || in_flight.memory_bytes > free.memory_bytes / 8
            || self.has_waiting()
    }

    /// Whether requests wait for a call of [`Quota::admit`] with the store.
    pub(super) const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether some requests of sessions are refused. Those for new sessions are the last of them.
    pub(super) fn has_too_many_replies(&self) -> bool {
        self.plan
            .is_some_and(|plan| self.session_bytes > plan.replies_max())
    }

    /// Returns whether the process has no memory for so many more bytes. The default quota also
    /// keeps memory for a second copy of the data.
    pub(super) fn lacks_memory(&self, further_bytes: u64) -> bool {
        let second_copy = self.plan.map_or(0, |_| self.size.memory_bytes);
        self.guard.is_some_and(|guard| {
            resident_bytes() + further_bytes + second_copy > guard.resident_max
        })
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.tell_at
    }

    /// Takes the writes for which there is no room out of the requests of a turn.
    pub(super) fn admit(
        &mut self,
        requests: &mut Requests,
        store: Option<&KvStore>,
        status: GetStatus<'_>,
        now: Time,
    ) {
        if now >= self.measure_at {
            self.measure_limits(status, now);
            self.measure_memory(store);
        }
        if self.is_ample() && !self.has_waiting() {
            return;
        }
        if self.unmeasured_bytes >= UNMEASURED_BYTES_MAX || (self.was_freeing && !is_freeing()) {
            self.measure_memory(store);
        }
        let mut unchecked = core::mem::take(&mut self.waiting);
        unchecked.append(requests);
        for (id, request) in unchecked {
            match self.check(id, &request, store, now) {
                Decision::Admit => requests.push((id, request)),
                // The memory is about to come back, as after `FLUSHALL`.
                Decision::Refuse(error)
                    if self.was_freeing && error == Shortage::Memory.error() =>
                {
                    self.waiting.push((id, request));
                }
                Decision::Refuse(error) => self.refused.push((id, error)),
                Decision::Wait => self.waiting.push((id, request)),
            }
        }
    }

    /// Counts the transactions of routines, which were checked when they ran, among the writes in flight.
    pub(super) fn count_routines(&mut self, requests: &Requests, store: Option<&KvStore>) {
        if let Some(room) = self.room() {
            for (id, request) in requests {
                // Routines hold other writes back, and release them among their own.
                if self.in_flight.contains(*id) {
                    continue;
                }
                let growth = growth_of(request, store);
                let store = store.filter(|_| room.needs_prediction(growth));
                let change = self.predict(request, store);
                self.count_in_flight(*id, Write::new(growth, Growth::default(), change));
            }
        }
    }

    /// Notes the answer to a request. Its data counts as stored until the size is known again.
    pub(super) fn answered(&mut self, request: RequestId) {
        if let Some(growth) = self.in_flight.remove(request) {
            self.size = self.size + growth;
        }
    }

    pub(super) fn receive(&mut self, from: Member, message: &[u8], now: Time) {
        self.peers.receive(from, message, now);
    }

    /// Follows the size of the data, and tells the peers whether there is room.
    pub(super) fn settled(
        &mut self,
        replica: &Replica<KvStore>,
        status: &Status<'_>,
        peers: &mut dyn Peers,
        now: Time,
    ) {
        self.follow_size(replica, now);
        let own = self.own_shortage(self.size);
        if own.is_none() && self.tell_at.is_none() && self.peers.is_empty() {
            self.of_cluster = None;
            return;
        }
        self.peers.forget_old(now);
        self.of_cluster = self.peers.of_cluster(status);
        // Neither a version nor a flag changes the limit of the disk, so it need not stop a restart.
        self.lone_shortage =
            own.filter(|own| *own != Shortage::Disk && self.peers.half_have_room(status));
        let is_due = |due| own.is_none() || due <= now;
        if self.tell_at.map_or(own.is_some(), is_due) {
            self.tell_at = own.map(|_| now + INTERVAL);
            let (capacity, _) = self.capacity();
            let message = shortage::message(own, capacity);
            for member in status.configuration.members() {
                peers.send(member, &message);
            }
            if let Some(error) = own.map(Shortage::error)
                && self.warnings.allows(None, error.to_string(), now)
            {
                let [bytes, limit] = self.usage();
                warn!(bytes, limit, "refusing writes that add data: {error}");
            }
        }
    }

    fn data_limit(&self) -> u64 {
        self.disk_limit.min(self.setting.unwrap_or(u64::MAX))
    }

    fn free(&self) -> Size {
        Size {
            data_bytes: self.data_limit().saturating_sub(self.size.data_bytes),
            memory_bytes: self.memory_limit.saturating_sub(self.size.memory_bytes),
        }
    }

    fn is_ample(&self) -> bool {
        let free = self.free();
        free.data_bytes.min(free.memory_bytes) >= AMPLE_BYTES
            && self.of_cluster.is_none()
            && !self.has_too_many_replies()
    }

    fn own_shortage(&self, size: Size) -> Option<Shortage> {
        if size.memory_bytes >= self.memory_limit {
            Some(Shortage::Memory)
        } else if self.setting.is_some_and(|quota| size.data_bytes >= quota) {
            Some(Shortage::Quota)
        } else if size.data_bytes >= self.disk_limit {
            Some(Shortage::Disk)
        } else {
            None
        }
    }

    fn shortage_at(&self, size: Size) -> Option<Shortage> {
        let of_cluster = self.of_cluster.map(|full| full.shortage);
        self.own_shortage(size).or(of_cluster)
    }

    /// Returns the memory of the data at which the memory or the disk is full, and which of them.
    fn capacity(&self) -> (u64, Shortage) {
        let by_disk = self.size.memory_bytes_at(self.disk_limit);
        if by_disk < self.memory_limit {
            (by_disk, Shortage::Disk)
        } else {
            (self.memory_limit, Shortage::Memory)
        }
    }

    fn scarce_room(&self) -> Room {
        let (mut capacity, mut scarcest) = self.capacity();
        if let Some(peers) = self.of_cluster
            && peers.capacity < capacity
        {
            capacity = peers.capacity;
            scarcest = peers.shortage;
        }
        let size = self.size + self.in_flight.added();
        let shortage = self.shortage_at(size);
        let free = match self.plan {
            // The default quota leaves room for a second copy of each value.
            Some(plan) => plan.guard.resident_max.saturating_sub(self.resident_bytes),
            None if shortage == Some(Shortage::Memory) => 0,
            None => self.memory_limit.saturating_sub(size.memory_bytes),
        };
        Room {
            shortage: shortage.map(Shortage::error),
            write_bytes_max: self.guard.map_or(u64::MAX, |guard| {
                guard.write_bytes_max(self.resident_bytes, free)
            }),
            too_large: Shortage::Memory.error(),
            bytes: capacity
                .saturating_add(limits::allowance(capacity))
                .saturating_sub(size.memory_bytes),
            excess: scarcest.error(),
        }
    }

    /// Decides on a request, and counts it if it is admitted.
    fn check(
        &mut self,
        id: RequestId,
        request: &Request<KvStore>,
        store: Option<&KvStore>,
        now: Time,
    ) -> Decision {
        // The requests of a connection keep their order. An administrative one is always alone.
        if self.has_waiting() && !matches!(request, Request::Admin(_)) {
            return Decision::Wait;
        }
        if self.overfills_sessions(request) {
            self.warn_of_sessions(now);
            return Decision::Refuse(SESSIONS);
        }
        let room = self.scarce_room();
        let of_session = self.growth_of_sessions(request);
        if let Some(error) = room.refusal(of_session, None) {
            return Decision::Refuse(error);
        }

        let growth = growth_of(request, store);
        // Other nodes let writes through at the same time.
        let is_burst = |in_flight, free| growth.stores_value() && in_flight > free / 4 + 8 * MIB;
        let may_pass_limit = is_burst(self.in_flight.added().data_bytes, self.free().data_bytes);
        let free_disk = self.disk_limit.saturating_sub(self.size.data_bytes);
        let written = self.in_flight.written();
        let may_fill_node = is_burst(written.memory_bytes, self.free().memory_bytes)
            || is_burst(written.data_bytes, free_disk);
        let mut change = None;
        if command_of(request).is_some() && (room.needs_prediction(growth) || may_pass_limit) {
            if store.is_none() {
                return Decision::Wait;
            }
            change = self.predict(request, store);
        }
        if let Some(error) = room.refusal(growth, change.as_ref()) {
            return Decision::Refuse(error);
        }
        if may_fill_node || may_pass_limit && change.as_ref().is_none_or(Change::adds_data) {
            return Decision::Refuse(BURST);
        }
        self.count_in_flight(id, Write::new(growth, of_session, change));
        Decision::Admit
    }

    fn predict(&self, request: &Request<KvStore>, store: Option<&KvStore>) -> Option<Change> {
        let store = store?;
        let projection = self.in_flight.projection();
        projection.predict([command_of(request)?], &|key| store.key_size(key))
    }

    fn count_in_flight(&mut self, request: RequestId, write: Write) {
        self.unmeasured_bytes += write.memory_bytes();
        self.in_flight.add(request, write);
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

    fn growth_of_sessions(&self, request: &Request<KvStore>) -> Growth {
        let mut growth = Growth::default();
        if self.session_bytes > 0 && matches!(request, Request::ProposeIn(..) | Request::Register) {
            let has_values =
                matches!(request, Request::ProposeIn(_, command) if command.returns_values());
            growth.memory_bytes = if has_values {
                REPLY_GROWTH_BYTES
            } else {
                SESSION_GROWTH_BYTES
            };
        }
        growth
    }

    fn measure_limits(&mut self, status: GetStatus<'_>, now: Time) {
        self.measure_at = now + INTERVAL;
        if self.setting == Some(u64::MAX) {
            return;
        }
        let status = status();
        let for_default = status.memory_limit_bytes.filter(|_| self.setting.is_none());
        self.plan = for_default.map(|limit| MemoryPlan::new(limit, self.client_bytes));
        self.guard = match self.plan {
            Some(plan) => Some(plan.guard),
            None => status.memory_limit_bytes.map(MemoryGuard::new),
        };
        // Freed memory counts against the limit, so scarce memory cannot wait for the next prompt.
        if self.free().memory_bytes < AMPLE_BYTES {
            let_allocator_purge();
        }
        // Snapshots contain the sessions. Only the default quota keeps them from taking all room.
        let sessions = self.plan.map_or(0, |_| self.session_bytes);
        self.disk_limit = status.space.map_or(u64::MAX, |space| {
            let usable = space.free_bytes + space.log_bytes + space.snapshot_bytes;
            let usable = self.usable.measured(now, usable);
            limits::of_disk(usable, self.segment_bytes).saturating_sub(sessions)
        });
    }

    fn measure_memory(&mut self, store: Option<&KvStore>) {
        let data = self.size.memory_bytes;
        self.measured_bytes = data;
        self.unmeasured_bytes = 0;
        if core::mem::replace(&mut self.was_freeing, is_freeing()) {
            let_allocator_purge();
        }
        let Some(guard) = self.guard else {
            return;
        };
        if let Some(store) = store {
            self.hole_bytes = store.hole_bytes();
        }
        let resident = resident_bytes();
        self.resident_bytes = resident;
        self.memory_limit = match self.plan {
            Some(plan) => plan.limit(resident.saturating_sub(data), self.hole_bytes),
            None => guard.limit(data, resident, self.hole_bytes),
        };
    }

    fn follow_size(&mut self, replica: &Replica<KvStore>, now: Time) {
        let sessions = replica.sessions().memory_bytes();
        self.session_bytes = sessions.saturating_sub(limits::SESSION_BYTES);
        self.size = replica.unchecked_machine().size();
        self.size.memory_bytes += self.session_bytes;
        // A snapshot that was being loaded at the last measurement would count twice.
        let has_changed =
            self.size.memory_bytes.abs_diff(self.measured_bytes) >= UNMEASURED_BYTES_MAX;
        let is_due = self.free().memory_bytes < AMPLE_BYTES && now >= self.measure_memory_at;
        if has_changed || is_due {
            self.measure_memory_at = now + SCARCE_INTERVAL;
            self.measure_memory(Some(replica.unchecked_machine()));
        }
    }
}
