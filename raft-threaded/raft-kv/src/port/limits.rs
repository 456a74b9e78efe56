//! The limits of the data that follow from the memory of the process and from the space on its disk.

use raft_core::{Span, Time};

const MIB: u64 = 1 << 20;
/// The memory beside data and clients: the recording, entries on their way, scripts, threads, and the first sessions.
const BUFFER_BYTES: u64 = 192 * MIB;
/// The part of [`BUFFER_BYTES`] that any load fills in time, above all with the recording.
const USUAL_BUFFER_BYTES: u64 = 64 * MIB;
/// The part of [`BUFFER_BYTES`] for sessions.
pub(super) const SESSION_BYTES: u64 = 16 * MIB;
/// The further memory for as many sessions as a replica keeps, each with a short reply. A new one then ends the oldest.
const ALL_SESSIONS_BYTES: u64 = 52 * MIB;
/// The memory that suffices for any writes in flight.
const MARGIN_BYTES_MAX: u64 = 128 * MIB;
/// A write that passes in a full process, such as the extension of a lock.
const SMALL_WRITE_BYTES: u64 = 1 << 10;
/// The room that a write needs, as a multiple of its size. It is copied into several buffers, and
/// others like it are on their way at each node.
const ROOM_PER_WRITTEN_BYTE: u64 = 64;
/// The time for which less space has to be measured before that counts.
const SHRINKS_AFTER: Span = Span::from_millis(10_000);

/// Returns the default memory for clients, in a process that may use so much.
pub(super) fn of_clients(memory_limit: Option<u64>) -> usize {
    // The largest command has to fit twice.
    let bytes = memory_limit
        .map_or(u64::MAX, |limit| limit / 8)
        .clamp(32 * MIB, 256 * MIB);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Returns by how much the data may exceed a limit: by the write that reaches it, and by new lifetimes.
pub(super) fn allowance(limit: u64) -> u64 {
    (limit / 16).clamp(8 * MIB, 64 * MIB)
}

/// Returns the data that a disk can hold: it needs two snapshots, two segments, and a margin for writes in flight. With
/// less than a quarter of a segment, something else fills the disk, and deletions would not help.
pub(super) fn of_disk(usable: u64, segment: u64) -> u64 {
    let margin = (usable / 8).min(128 * MIB);
    (usable / 2)
        .saturating_sub(segment + margin)
        .max(segment / 4)
}

/// Keeps the process within its memory limit, whatever the quota is.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryGuard {
    /// The resident memory from which the process must not grow.
    pub(super) resident_max: u64,
    /// The rest of the limit, which is for writes in flight.
    margin: u64,
    /// The further room that the largest writes need beside a small margin.
    for_large_writes: u64,
}

impl MemoryGuard {
    /// Returns the guard beside a configured quota. Its margin is small, because releases without a
    /// guard have run with almost all of the memory in use.
    pub(super) fn new(memory_limit: u64) -> Self {
        Self::with_margin(memory_limit, memory_limit / 6)
    }

    fn with_margin(memory_limit: u64, margin: u64) -> Self {
        let margin = margin.min(MARGIN_BYTES_MAX);
        Self {
            resident_max: memory_limit - margin,
            margin,
            for_large_writes: (memory_limit / 3).min(MARGIN_BYTES_MAX) - margin,
        }
    }

    /// Returns the limit of the data's memory, which is `data` now.
    ///
    /// Deleted values stay resident as holes, so these count as room. New values may have other
    /// sizes, so they count only for a part of the margin.
    pub(super) fn limit(self, data: u64, resident: u64, holes: u64) -> u64 {
        // A restarted node has to show its lack of room before the next one is restarted.
        let buffers = USUAL_BUFFER_BYTES.min(self.resident_max / 4);
        let unfilled = buffers.saturating_sub(resident.saturating_sub(data));
        (data + self.resident_max + holes.min(self.margin / 4)).saturating_sub(resident + unfilled)
    }

    /// Returns the size of the largest write for a process that may grow by `free`, whether or not the
    /// write adds data.
    pub(super) fn write_bytes_max(self, resident: u64, free: u64) -> u64 {
        if resident >= self.resident_max + self.margin / 3 {
            // The process has gone on growing after the data has stopped.
            0
        } else if free <= self.for_large_writes {
            (free / ROOM_PER_WRITTEN_BYTE).max(SMALL_WRITE_BYTES)
        } else {
            u64::MAX
        }
    }
}

/// The division of a memory limit. A node holds its data twice while it installs a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryPlan {
    /// The default quota.
    pub(super) quota: u64,
    pub(super) guard: MemoryGuard,
}

impl MemoryPlan {
    pub(super) fn new(memory_limit: u64, client_bytes: u64) -> Self {
        let copy = memory_limit
            .saturating_sub(BUFFER_BYTES)
            .saturating_sub(client_bytes)
            / 2;
        Self {
            quota: copy.saturating_sub(allowance(copy)).max(memory_limit / 8),
            guard: MemoryGuard::with_margin(memory_limit, memory_limit / 3),
        }
    }

    /// Returns the memory of sessions above which no new ones begin.
    pub(super) const fn sessions_max(self) -> u64 {
        self.quota - self.quota / 8
    }

    /// Returns the memory of sessions above which they keep no further values.
    pub(super) fn replies_max(self) -> u64 {
        (self.quota / 2)
            .max(ALL_SESSIONS_BYTES)
            .min(self.sessions_max())
    }

    /// Returns the limit of the data in a process that has `overhead` bytes in RAM beside it, of which up to `holes` lie
    /// between its keys.
    ///
    /// Other overhead, such as the old values in a snapshot that is being written, is gone before a snapshot is installed.
    /// Holes are not, so they take room from both copies.
    pub(super) fn limit(self, overhead: u64, holes: u64) -> u64 {
        let planned_overhead = self.guard.resident_max.saturating_sub(2 * self.quota);
        let wasted = holes.min(overhead.saturating_sub(planned_overhead));
        let for_two_copies = self.quota.saturating_sub(wasted / 2);
        for_two_copies.min(self.guard.resident_max.saturating_sub(overhead))
    }
}

/// The space that log and snapshots can use.
///
/// A file that is being deleted is no longer listed, but its space is not free yet. So a lower measurement counts only if it lasts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UsableSpace {
    bytes: u64,
    falling: Option<Falling>,
}

/// The measurements since the last one that was not lower.
#[derive(Clone, Copy, Debug)]
struct Falling {
    since: Time,
    highest_bytes: u64,
}

impl UsableSpace {
    /// Takes a measurement, and returns the space to rely on.
    pub(super) fn measured(&mut self, now: Time, bytes: u64) -> u64 {
        let falling = self.falling.get_or_insert(Falling {
            since: now,
            highest_bytes: bytes,
        });
        falling.highest_bytes = falling.highest_bytes.max(bytes);
        if bytes >= self.bytes || now >= falling.since + SHRINKS_AFTER {
            self.bytes = falling.highest_bytes;
            self.falling = None;
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(memory_limit: u64) -> MemoryPlan {
        MemoryPlan::new(memory_limit, of_clients(Some(memory_limit)) as u64)
    }

    #[test]
    fn two_copies_with_their_allowances_fit_beside_buffers_and_clients() {
        for limit in [384, 512, 1_024, 2_048, 65_536].map(|mebibytes| mebibytes * MIB) {
            let quota = plan(limit).quota;
            let clients = of_clients(Some(limit)) as u64;
            let all = 2 * (quota + allowance(quota)) + BUFFER_BYTES + clients;
            assert!((limit - limit / 32..=limit).contains(&all), "{limit}");
        }
        assert_eq!(plan(1_024 * MIB).quota, 330 * MIB);
    }

    #[test]
    fn only_real_holes_and_a_full_process_lower_the_quota() {
        let plan = plan(1_024 * MIB);
        let limit = |overhead, holes| plan.limit(overhead * MIB, holes * MIB) / MIB;
        // The former state, which the allocator has not returned yet.
        assert_eq!(limit(100 + 330, 0), 330);
        // Removed values whose pages were reused.
        assert_eq!(limit(100, 5_000), 330);
        assert_eq!(limit(436, 5_000), 230);
        assert_eq!(limit(436, 100), 280);
        assert_eq!(limit(800, 0), 96);
        assert_eq!(limit(1_000, 0), 0);
    }

    #[test]
    fn the_guard_follows_the_resident_memory_and_deletions_make_room() {
        let guard = MemoryGuard::new(1_024 * MIB);
        let limit =
            |data, resident, holes| guard.limit(data * MIB, resident * MIB, holes * MIB) / MIB;
        assert_eq!(limit(600, 700, 0), 796);
        // The estimate for the data is too high.
        assert_eq!(limit(900, 800, 0), 932);
        // The node has just started.
        assert_eq!(limit(850, 860, 0), 832);
        assert_eq!(limit(400, 896, 400), 432);
        // The new values did not fit into the holes.
        assert_eq!(limit(432, 928, 400), 432);
    }

    /// Regression: overwrites of large values aborted nodes that still had room for small ones.
    #[test]
    fn large_writes_stop_before_small_ones() {
        let guard = MemoryGuard::new(384 * MIB);
        let largest = |resident, free| guard.write_bytes_max(resident * MIB, free * MIB);
        assert_eq!(largest(255, 65), u64::MAX);
        assert_eq!(largest(288, 32), MIB / 2);
        assert_eq!(largest(341, 0), 1_024);
        assert_eq!(largest(342, 0), 0);
    }

    /// Regression: nodes that had run for good with 268 of 336 MiB refused writes after their upgrade.
    #[test]
    fn the_guard_leaves_a_small_node_most_of_its_memory() {
        assert_eq!(
            MemoryGuard::new(336 * MIB).limit(130 * MIB, 268 * MIB, 0),
            142 * MIB
        );
    }

    /// Regression: short-lived clients filled the share of sessions before any was evicted, and no new one could write for an hour.
    #[test]
    fn all_sessions_fit_with_short_replies() {
        let sessions = u64::from(raft_core::Options::default().sessions_max);
        let bytes = sessions * (1 << 10) + sessions * 48 - SESSION_BYTES;
        assert!(bytes < plan(384 * MIB).replies_max());
        let plan = plan(512 * MIB);
        assert_eq!(
            [plan.replies_max(), plan.sessions_max()],
            [60 * MIB, 105 * MIB]
        );
    }

    /// Regression: a measurement missed the snapshot that was being deleted, and writes failed at 89 % of the limit.
    #[test]
    fn the_usable_space_grows_at_once_and_shrinks_if_that_lasts() {
        let mut space = UsableSpace::default();
        let mut at =
            |second: u64, bytes| space.measured(Time(0) + Span::from_millis(1_000 * second), bytes);
        assert_eq!(at(0, 400), 400);
        // The history grows all the time, and the last measurement of the period misses a file.
        for second in 1..=10 {
            assert_eq!(at(second, 399), 400);
        }
        assert_eq!(at(11, 290), 399);
        assert_eq!(at(12, 200), 399);
        assert_eq!(at(22, 200), 200);
        assert_eq!(at(23, 500), 500);
    }
}
