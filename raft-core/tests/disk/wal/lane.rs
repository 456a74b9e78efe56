//! The events of a log lane on a disk that fails or is full.

use raft_core::wal::{DiskError, LaneEvent, LogLane, LogTask};

use super::model::{entries, new_store, open, persist};

#[test]
fn a_lane_returns_the_error_of_a_sync_and_reports_no_write_as_durable() {
    let disk = new_store();
    let mut lane = LogLane::new(open(&disk).0);
    lane.push(LogTask::Persist(persist(1, entries(1, 1..=1, 100))));
    disk.fail_next_sync();
    let mut events = Vec::new();
    let synced = lane.sync(&mut events);
    assert!(
        matches!(synced, Err(DiskError::Failed { .. })),
        "{synced:?}"
    );
    assert!(events.is_empty(), "{events:?}");
}

/// The replica would otherwise accept commands, and might be full again a moment later.
#[test]
fn a_full_lane_reports_space_only_once_it_has_another_segment() {
    let disk = new_store();
    let mut lane = LogLane::new(open(&disk).0);
    disk.set_capacity(Some(disk.used()));
    // This command extends the current segment.
    let mut large = persist(1, entries(1, 1..=1, 20_000));
    large.hard_state = None;
    lane.push(LogTask::Persist(large));
    let mut events = Vec::new();
    lane.sync(&mut events).unwrap();
    assert!(matches!(events[..], [LaneEvent::Full(_)]), "{events:?}");

    disk.set_capacity(None);
    events.clear();
    lane.sync(&mut events).unwrap();
    assert!(matches!(events[..], [LaneEvent::Input(_)]), "{events:?}");
    assert!(lane.is_full());

    events.clear();
    while !lane.is_prepared() {
        lane.maintain(&mut events).unwrap();
    }
    assert!(matches!(events[..], [LaneEvent::Available]), "{events:?}");
}
