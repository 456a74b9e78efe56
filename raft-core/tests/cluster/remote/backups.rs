//! The steps by which a backup gets a snapshot with all acknowledged commands.

use std::ops::ControlFlow::{Break, Continue};

use raft_core::remote::{AdminRequest, Backup, Reply, Task, TaskError};
use raft_core::{EntryId, Index, NodeId, Span, Term, Time};

use super::network::{position, query};
use super::script::{Kind, OWN, REPLY, Script, encode, roster};

const NODE: NodeId = NodeId(2);
const UNTIL: Time = Time(1_000);
const PAUSE: Span = Span::from_millis(20);

/// Returns a backup that needs entry 5. A status is one byte: the last applied entry.
fn backup() -> Backup {
    Backup::new(NODE, position(5), UNTIL, |status| {
        status.first().map(|applied| Index(u64::from(*applied)))
    })
}

/// Returns the reply that a client makes of these bytes.
fn reply(bytes: &[u8]) -> Reply {
    let mut script = Script::new(1);
    let request = script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, REPLY, bytes);
    let result = script.results.remove(&request);
    result.expect("the query has ended").expect("it succeeds")
}

fn status(applied: u8) -> Reply {
    reply(&encode(&(roster(OWN), applied)))
}

const fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(1),
        index: Index(index),
    }
}

fn snapshot(index: u64) -> Reply {
    reply(&encode(&id(index)))
}

/// Checks that the next task is this request, for the node and the cluster of the backup.
#[track_caller]
fn check_task(backup: &Backup, request: AdminRequest) {
    let expected = Task::order(Some(NODE), request).only_in(OWN);
    assert_eq!(format!("{:?}", backup.task()), format!("{expected:?}"));
}

#[test]
fn a_backup_asks_for_a_snapshot_once_the_node_has_caught_up() {
    for applied in [5, 6] {
        let mut backup = backup();
        check_task(&backup, AdminRequest::Status);
        assert_eq!(backup.advance(Time(0), status(4)), Ok(Continue(PAUSE)));
        check_task(&backup, AdminRequest::Status);

        // The time limit applies only to a node that is behind.
        assert_eq!(
            backup.advance(UNTIL, status(applied)),
            Ok(Continue(Span(0)))
        );
        check_task(&backup, AdminRequest::Snapshot);
        let last = u64::from(applied);
        assert_eq!(backup.advance(UNTIL, snapshot(last)), Ok(Break(id(last))));
    }
}

#[test]
fn a_backup_waits_again_if_a_restart_has_left_the_snapshot_behind() {
    let mut backup = backup();
    assert_eq!(backup.advance(Time(0), status(5)), Ok(Continue(Span(0))));
    assert_eq!(backup.advance(Time(0), snapshot(4)), Ok(Continue(PAUSE)));
    check_task(&backup, AdminRequest::Status);
}

#[test]
fn a_backup_fails_if_the_node_is_still_behind_at_the_time_limit() {
    let mut backup = backup();
    let before = Time(UNTIL.0 - 1);
    assert_eq!(backup.advance(before, status(4)), Ok(Continue(PAUSE)));
    let why = "node 2 has applied entry 4, expected 5: name another node";
    assert_eq!(
        backup.advance(UNTIL, status(4)),
        Err(TaskError::NotDone(why.into()))
    );
}

#[test]
fn a_backup_fails_if_it_cannot_read_the_status() {
    let result = backup().advance(Time(0), reply(&encode(&roster(OWN))));
    assert_eq!(
        result,
        Err(TaskError::Refused("cannot read the status".into()))
    );
}
