//! The work that the log announces to its driver, and its requests to compact.

use super::host_of;
use super::model::new_disk;

#[test]
fn a_written_compaction_is_work_until_it_is_synced() {
    let mut host = host_of(&new_disk(), 64, 1);
    host.append(0, 0, 1, 10);
    host.take_snapshot(0, 0);
    host.settle();

    // No event waits for the sync of a compaction.
    host.compact(0, 0);
    host.wal.write().unwrap();
    assert!(host.wal.has_work());
    host.sync().unwrap();
    assert!(!host.wal.has_work());
}

#[test]
fn idle_rounds_repeat_a_request_to_compact_only_while_a_replica_waits() {
    let mut host = host_of(&new_disk(), 8, 1);
    let is_asked = |_| {
        host.append(0, 0, 1, 1_000);
        host.settle();
        host.asked.contains(&0)
    };
    assert!((0..100).any(is_asked));
    assert!(!host.wal.is_full());
    host.asked.clear();
    host.round().unwrap();
    assert_eq!(host.asked, [].into());

    let fills = |_| {
        host.append(0, 0, 1, 1_000);
        host.settle();
        host.wal.is_full()
    };
    assert!((0..100).any(fills));
    for _ in 0..3 {
        host.asked.clear();
        host.round().unwrap();
        assert_eq!(host.asked, [0].into());
    }
}
