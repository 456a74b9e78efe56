//! Log compaction: which entries are removed, and when (§7, dissertation §5.1).

use raft_core::{
    Action, AppendOutcome, Body, Bytes, Configuration, DiskHealth, Entry, EntryId, HardState,
    Index, Input, Options, Payload, ProgressState, RequestId, Round, SnapshotMark, SnapshotMeta,
    Span, Term, Time,
};

use super::subject::{
    Subject, append, bodies, command, compactions, id, log, member, persists, round_of, sent,
    session,
};

/// Space that a command takes in the log.
const COMMAND_BYTES: u64 = 10_064;

/// Returns a leader of three nodes. After a snapshot it keeps `keep` commands in any case, and `wait` more for slow
/// peers.
fn leader(keep: u64, wait: u64) -> Subject {
    let options = Options {
        compact_keep_bytes: keep * COMMAND_BYTES,
        compact_wait_bytes_max: wait * COMMAND_BYTES,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, HardState::default(), vec![], options);
    subject.elect();
    subject
}

/// Proposes the entries up to `last` and commits them with node 2.
fn write(subject: &mut Subject, last: u64) {
    while subject.last().index < Index(last) {
        subject.settle(Input::Propose {
            request: RequestId(subject.last().index.0),
            command: Bytes::from(vec![7; 10_000]),
        });
    }
    subject.matched(2, last);
    assert_eq!(subject.node.status().last_applied, Index(last));
}

// Rule S62.
#[test]
fn the_log_is_compacted_only_after_the_snapshot_mark_is_durable() {
    let mut subject = leader(0, 0);
    write(&mut subject, 10);
    let snapshot = subject.node.snapshot_meta(Index(8)).unwrap();
    let taken = subject.step(Input::SnapshotTaken {
        snapshot: snapshot.clone(),
    });
    let persist = persists(&taken).next().unwrap();
    assert_eq!(
        persist.snapshot.as_deref(),
        Some(&SnapshotMark::Taken(snapshot))
    );
    assert_eq!(persist.entries.len(), 0);
    assert_eq!(compactions(&taken), []);
    let done = subject.persisted(&taken);
    assert_eq!(compactions(&done), [id(1, 8)]);
    assert_eq!(subject.node.status().first, Index(9));
    assert_eq!(subject.node.status().snapshot, Some(id(1, 8)));
}

/// One write contains both, so they become durable together.
#[test]
fn a_snapshot_mark_is_part_of_the_next_write() {
    let mut subject = leader(0, 0);
    write(&mut subject, 3);
    let snapshot = subject.node.snapshot_meta(Index(3)).unwrap();
    let at = subject.now;
    for input in [
        Input::Propose {
            request: RequestId(9),
            command: Bytes::from_static(b"x"),
        },
        Input::SnapshotTaken { snapshot },
    ] {
        subject.node.handle(raft_core::Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    let persist = persists(&actions).next().unwrap();
    assert_eq!(persist.entries.len(), 1);
    assert_eq!(
        persist.snapshot.as_ref().map(|mark| mark.meta().id),
        Some(id(1, 3))
    );
}

#[test]
fn entries_covered_by_a_snapshot_are_kept_for_short_absences() {
    let mut subject = leader(5, 5);
    subject.matched(3, 1);
    write(&mut subject, 20);
    subject.matched(3, 20);
    let compacted = compactions(&subject.take_snapshot());
    assert_eq!(compacted, [id(1, 15)]);
}

/// Regression: small writes filled the disk with entries that no node needed, because each sync takes a whole block.
#[test]
fn a_full_disk_compacts_all_entries_covered_by_the_snapshot() {
    let options = Options {
        compact_keep_bytes: 5 * COMMAND_BYTES,
        ..Options::default()
    };
    let mut subject = Subject::with_options(1, HardState::default(), vec![], options);
    subject.elect();
    let write = |subject: &mut Subject| {
        for request in 0..20 {
            let request = RequestId(subject.last().index.0 * 100 + request);
            let command = Bytes::from(vec![7; 10_000]);
            subject.settle(Input::Propose { request, command });
        }
    };
    write(&mut subject);
    assert_eq!(compactions(&subject.take_snapshot()), [id(1, 16)]);
    write(&mut subject);
    let full = subject.settle(Input::StorageFull);
    assert_eq!(compactions(&full), [id(1, 21)]);
    // This also holds for the snapshot that the replica takes for that reason, but not for later ones.
    assert_eq!(compactions(&subject.take_snapshot()), [id(1, 41)]);
    subject.settle(Input::StorageAvailable);
    // A full disk that finds nothing to compact has no effect on later snapshots either.
    subject.settle(Input::StorageFull);
    subject.settle(Input::StorageAvailable);
    write(&mut subject);
    assert_eq!(compactions(&subject.take_snapshot()), [id(1, 56)]);
}

/// A snapshot and a compacted log name the configuration at their last entry (hashicorp/raft `membership.md`, S61).
#[test]
fn snapshots_and_compacted_logs_name_the_configuration_at_their_end() {
    let change = |term, index, voters: u64| Entry {
        payload: Payload::Configuration(Configuration::of_voters((1..=voters).map(member)).into()),
        ..command(term, index)
    };
    let options = Options {
        compact_keep_bytes: 0,
        compact_wait_bytes_max: 0,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, HardState::default(), vec![], options);
    let entries = vec![
        command(1, 1),
        change(1, 2, 4),
        command(1, 3),
        change(1, 4, 5),
    ];
    let body = append(id(0, 0), 3, entries);
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    assert_eq!(subject.node.status().configuration.voters.len(), 5);
    assert_eq!(subject.node.snapshot_meta(Index(4)), None, "not committed");
    let snapshot = subject.node.snapshot_meta(Index(3)).unwrap();
    assert_eq!(snapshot.configured, id(1, 2));
    assert_eq!(snapshot.configuration.voters.len(), 4);
    let wrong = SnapshotMeta {
        configured: id(1, 4),
        ..snapshot.clone()
    };
    assert_eq!(subject.settle(Input::SnapshotTaken { snapshot: wrong }), []);
    let actions = subject.settle(Input::SnapshotTaken { snapshot });
    let compact = actions.iter().find_map(|action| match action {
        Action::CompactLog(compact) => Some(compact),
        _ => None,
    });
    let compact = compact.unwrap();
    assert_eq!((compact.base, compact.configured), (id(1, 3), id(1, 2)));
    assert_eq!(compact.configuration.voters.len(), 4);
    // The later configuration can still be reverted; then the earlier one applies again.
    subject.receive(3, 2, session(2), append(id(1, 3), 3, log(&[(2, 4)])));
    assert_eq!(subject.node.status().configuration.voters.len(), 4);
}

/// The leader waits for a slow follower up to a bound, but not for a dead one.
#[test]
fn slow_followers_delay_compaction_only_up_to_a_bound() {
    let mut subject = leader(0, 10);
    write(&mut subject, 5);
    subject.matched(3, 3);
    assert_eq!(compactions(&subject.take_snapshot()), [], "in small steps");
    subject.matched(3, 4);
    assert_eq!(compactions(&subject.matched(3, 5)), [id(1, 5)]);
    write(&mut subject, 30);
    assert_eq!(
        compactions(&subject.take_snapshot()),
        [id(1, 20)],
        "bounded"
    );
    assert_eq!(compactions(&subject.matched(3, 19)), []);
    let mut late = Vec::new();
    for round in 1..=25 {
        late.extend(subject.time_out());
        late.extend(subject.heartbeat_reply(2, round, 30));
    }
    assert_eq!(compactions(&late), [id(1, 30)], "node 3 is silent");
}

/// Any input, not only a timer, reveals that a peer has been silent for too long.
#[test]
fn a_proposal_after_a_peers_long_silence_triggers_compaction() {
    let mut subject = leader(0, 100);
    write(&mut subject, 5);
    subject.matched(3, 4);
    assert_eq!(compactions(&subject.take_snapshot()), [], "node 3 lacks 5");
    let patience = Span(4 * Options::default().election_timeout.0);
    let silent = subject.now + patience;
    subject.settle(Input::PeerUnreachable { peer: member(3) });
    let mut round = 0;
    while let Some(due) = subject.node.next_deadline().filter(|due| *due <= silent) {
        round += 1;
        assert_eq!(compactions(&subject.time_out()), [], "at {due:?}");
        subject.heartbeat_reply(2, round, 5);
    }
    subject.now = Time(silent.0 + 1);
    let actions = subject.settle(Input::Propose {
        request: RequestId(99),
        command: Bytes::from_static(b"late"),
    });
    assert_eq!(compactions(&actions), [id(1, 5)]);
    assert_eq!(
        offered(&actions),
        [id(1, 5)],
        "the entries it needs are compacted"
    );
}

#[test]
fn entries_after_a_pending_snapshot_are_kept_up_to_a_bound() {
    let mut subject = leader(0, 10);
    write(&mut subject, 5);
    let blank = Body::AppendReply(AppendOutcome::Blank);
    subject.settle(Input::Receive(subject.envelope(3, 1, session(1), blank)));
    assert_eq!(offered(&subject.take_snapshot()), [id(1, 5)]);
    write(&mut subject, 12);
    let beat = subject.time_out();
    assert_eq!(compactions(&subject.take_snapshot()), []);
    assert_eq!(offered(&beat), [id(1, 5)]);
    assert_eq!(subject.node.status().first, Index(6));
    let beat = subject.time_out();
    assert_eq!(
        offered(&beat),
        [id(1, 5)],
        "so that the transfer can continue"
    );
    // Beyond the bound, the snapshot in transfer is useless.
    write(&mut subject, 30);
    let actions = subject.take_snapshot();
    assert_eq!(compactions(&actions), [id(1, 20)]);
    assert_eq!(offered(&actions), [id(1, 30)]);
}

fn offered(actions: &[Action]) -> Vec<EntryId> {
    let offers = sent(actions).filter_map(|envelope| match envelope.body {
        Body::InstallSnapshot { id, .. } => Some(id),
        _ => None,
    });
    offers.collect()
}

#[test]
fn snapshots_of_older_or_unapplied_states_are_ignored() {
    let mut subject = leader(0, 0);
    write(&mut subject, 10);
    let older = subject.node.snapshot_meta(Index(5)).unwrap();
    subject.take_snapshot();
    assert_eq!(subject.node.snapshot_meta(Index(10)), None, "nothing new");
    for wrong in [
        older.clone(),
        SnapshotMeta {
            id: id(1, 11),
            ..older.clone()
        },
        SnapshotMeta {
            id: id(0, 9),
            ..older.clone()
        },
        SnapshotMeta {
            term: Term(9),
            ..older
        },
    ] {
        let actions = subject.settle(Input::SnapshotTaken { snapshot: wrong });
        assert_eq!(persists(&actions).count(), 0);
    }
}

#[test]
fn a_snapshot_of_committed_but_unapplied_entries_is_ignored() {
    let mut subject = Subject::new(3);
    let body = append(id(0, 0), 2, log(&[(1, 1), (1, 2)]));
    let written = subject.receive(2, 1, session(1), body);
    subject.persisted(&written);
    let status = subject.node.status();
    assert_eq!(
        (status.commit_index, status.last_applied),
        (Index(2), Index(0))
    );
    let snapshot = subject.node.snapshot_meta(Index(2)).unwrap();
    assert_eq!(subject.settle(Input::SnapshotTaken { snapshot }), []);
}

/// The consistency check of §5.3 continues at the beginning of the log.
#[test]
fn an_append_that_overlaps_the_compacted_log_is_accepted() {
    let mut subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    subject.settle(Input::Tick);
    let body = append(id(1, 5), 9, log(&[(1, 6), (1, 7), (1, 8), (2, 9)]));
    let actions = subject.settle(Input::Receive(subject.envelope(2, 2, session(2), body)));
    assert_eq!((subject.last(), subject.commit()), (id(2, 9), 9));
    let reply = Body::AppendReply(AppendOutcome::Matched(Index(9)));
    assert!(sent(&actions).any(|envelope| envelope.body == reply));
    let contradiction = append(id(1, 6), 9, log(&[(2, 7)]));
    let actions = subject.receive(2, 2, session(2), contradiction);
    assert!(super::subject::halted(&actions).is_some());
}

/// Regression: writes waited for space in a shared log, the snapshot that would free it waited for them, and the replica
/// stayed full for ever.
#[test]
fn on_a_full_disk_the_mark_of_a_snapshot_passes_the_limit_of_writes() {
    let options = Options {
        inflight_persists_max: 1,
        ..Options::default()
    };
    let mut subject = Subject::with(1, options);
    subject.elect();
    let (request, command) = (RequestId(1), Bytes::from("waits"));
    let proposed = subject.step(Input::Propose { request, command });
    assert_eq!(persists(&proposed).count(), 1);
    let snapshot = subject.node.snapshot_meta(Index(1)).unwrap();
    let taken = subject.step(Input::SnapshotTaken { snapshot });
    assert_eq!(persists(&taken).count(), 0);
    let full = subject.step(Input::StorageFull);
    let marks = Vec::from_iter(persists(&full).map(|write| write.snapshot.is_some()));
    assert_eq!(marks, [true]);
}

/// Regression: a probe went back to the last acknowledged entry, and the follower was offered a snapshot for ever.
#[test]
fn a_full_follower_with_the_compacted_entries_in_its_memory_needs_no_snapshot() {
    for (received, expected) in [(9, ProgressState::Snapshot), (10, ProgressState::Replicate)] {
        let mut subject = leader(0, 0);
        subject.matched(3, 1);
        write(&mut subject, 10);
        subject.take_snapshot();
        subject.step(Input::PeerUnreachable { peer: member(3) });
        let state = |subject: &Subject| subject.node.status().replication().last().unwrap().1;
        assert_eq!(state(&subject), ProgressState::Snapshot);
        let reply = Body::HeartbeatReply {
            round: Round(round_of(&subject.time_out())),
            received: Index(received),
            matched: Index(1),
            promised: Span(0),
            disk: DiskHealth::Full,
        };
        let replies = bodies(&subject.receive(3, 1, session(1), reply));
        assert_eq!(state(&subject), expected);
        let is_told_commit = replies.contains(&append(id(1, 10), 10, vec![]));
        assert_eq!(is_told_commit, received == 10);
    }
}

/// Takes a snapshot, and lets the disk fill up twice.
fn compact_urgently(subject: &mut Subject) {
    subject.take_snapshot();
    for input in [
        Input::StorageFull,
        Input::StorageAvailable,
        Input::StorageFull,
    ] {
        subject.settle(input);
    }
}

#[test]
fn a_new_leader_without_space_waits_four_timeouts_for_the_first_answer_of_a_peer() {
    let mut subject = leader(20, 20);
    let end = subject.now + Options::default().election_timeout.times(4);
    write(&mut subject, 10);
    compact_urgently(&mut subject);
    while subject.now <= end {
        assert_eq!(subject.node.status().first, Index(1));
        subject.time_out();
        subject.matched(2, 10);
    }
    assert_eq!(subject.node.status().first, Index(11));
}

/// Returns the state of a peer that lacked entries of the former leader, and has stored the first append.
fn after_first_append(count: u64, term: u64) -> ProgressState {
    let entries = (1..=count).map(|index| Entry {
        id: id(1, index),
        payload: Payload::Command(Bytes::from(vec![7; 10_000])),
    });
    let state = HardState {
        term: Term(term),
        commit: Index(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, entries.collect());
    subject.elect();
    let conflict = AppendOutcome::Conflict {
        previous: Index(count),
        hint: id(1, 1),
    };
    let sent = subject.receive(3, term + 1, session(term + 1), Body::AppendReply(conflict));
    let end = bodies(&sent).into_iter().find_map(|body| match body {
        Body::AppendEntries { entries, .. } => Some(entries.last()?.id.index.0),
        _ => None,
    });
    subject.matched(2, count + 1);
    compact_urgently(&mut subject);
    assert_eq!(subject.node.status().first, Index(1));
    subject.matched(3, end.unwrap());
    subject.node.status().replication().last().unwrap().1
}

#[test]
fn a_new_leader_keeps_its_log_for_a_peer_that_lacks_two_appends() {
    assert_eq!(after_first_append(150, 1), ProgressState::Replicate);
}

#[test]
fn a_new_leader_keeps_its_log_for_a_peer_that_lacks_30_kb_after_failed_terms() {
    assert_eq!(after_first_append(4, 4), ProgressState::Replicate);
}

#[test]
fn a_lost_commit_index_is_repeated_for_a_full_follower() {
    let mut subject = leader(20, 20);
    subject.matched(3, 1);
    write(&mut subject, 10);
    let mut told = 0;
    for _ in 0..40 {
        let mut actions = subject.time_out();
        let round = round_of(&actions);
        subject.heartbeat_reply(2, round, 10);
        let reply = Body::HeartbeatReply {
            round: Round(round),
            received: Index(10),
            matched: Index(1),
            promised: Span(0),
            disk: DiskHealth::Full,
        };
        actions.extend(subject.receive(3, 1, session(1), reply));
        told += sent(&actions)
            .filter(|envelope| {
                envelope.to == member(3)
                    && matches!(
                        envelope.body,
                        Body::AppendEntries {
                            commit: Index(10),
                            ..
                        } | Body::Heartbeat {
                            commit: Index(10),
                            ..
                        }
                    )
            })
            .count();
    }
    assert!(told > 1, "told {told} times");
}
