//! Regression tests for bugs that the simulator found, each as the smallest schedule that shows it.
//!
//! A test is added when its bug is fixed. It says what happened, what the user lost, what is guaranteed, and which
//! invariant detected it. Bugs of the simulator itself have their tests next to the code that was wrong.

use raft_sim::Schedule;

/// Found with the profile `detected`, by invariant D1.
///
/// Node 1 had synced its first entry and acknowledged it. Then its process crashed, and a bit of this last write
/// flipped on the disk. At the restart, the node took the damage for a torn tail, which is never acknowledged, and
/// truncated it. It would then have voted as if it had never had the entry: an acknowledged entry was silently lost
/// on one node. An idle log therefore records after its last write that everything is synced. Recovery then detects
/// such damage, and the store does not vote again.
#[test]
fn damage_to_the_last_synced_write_is_no_torn_tail() {
    let schedule = Schedule::parse(
        "
        nodes 4
        option seed 31
        segment_bytes 4096
        start 1
        start 3
        start 4
        timeout 3
        deliver 3>1 RequestPreVote term=1 last=0@0
        deliver 3>4 RequestPreVote term=1 last=0@0
        deliver 1>3 PreVoteReply term=1 granted=true
        deliver 4>3 PreVoteReply term=1 granted=true
        disk 3
        deliver 3>1 RequestVote term=1 last=0@0
        deliver 3>4 RequestVote term=1 last=0@0
        disk 1
        deliver 1>3 VoteReply term=1 granted=true
        disk 4
        deliver 4>3 VoteReply term=1 granted=true
        deliver 3>1 AppendEntries term=1 previous=0@0 last=1@1 commit=0
        disk 1
        kill 1
        flip 1 00000000000000000002.wal 8352
        start 1
        ",
    );
    let schedule = schedule.unwrap();
    schedule.assert_clean();
    let trace = schedule.trace();
    let acknowledged = trace
        .events
        .iter()
        .any(|event| event.to_string().contains("1: durable up to 1"));
    assert!(acknowledged, "the entry was durable before it was damaged");
}
