//! Snapshots that a leader offers to peers whose next entry was compacted (§7).

use std::collections::BTreeSet;

use raft_core::{
    Action, AppendOutcome, Body, Configuration, EntryId, HardState, Index, Input, LogReadOutcome,
    Options, ProgressState, ReadTicket, Restored, SnapshotMeta, Term, TermRuns,
};

use super::subject::{
    Subject, append, bodies, command, empty, id, log, member, restores, sent, session, snapshot,
};

/// Returns the snapshots offered to a peer: their last entry and the node that has the file.
fn offers(actions: &[Action], to: u64) -> Vec<(EntryId, u64)> {
    let to_peer = sent(actions).filter(|envelope| envelope.to == member(to));
    let offers = to_peer.filter_map(|envelope| match envelope.body {
        Body::InstallSnapshot { id, source } => Some((id, source.node.0)),
        _ => None,
    });
    offers.collect()
}

/// Returns a log of one entry after a snapshot up to entry 7.
fn compacted(nodes: u64) -> Restored {
    let mut terms = TermRuns::new(id(1, 7));
    terms.append(id(1, 8));
    Restored {
        hard_state: HardState {
            term: Term(1),
            ..HardState::default()
        },
        terms,
        snapshot: Some(SnapshotMeta {
            configuration: empty(nodes).configuration,
            ..snapshot(1, 7)
        }),
        ..empty(nodes)
    }
}

fn appends(actions: &[Action], to: u64) -> Vec<u64> {
    let to_peer = sent(actions).filter(|envelope| envelope.to == member(to));
    let appends = to_peer.filter_map(|envelope| match &envelope.body {
        Body::AppendEntries { previous, .. } => Some(previous.index.0),
        _ => None,
    });
    appends.collect()
}

fn state(subject: &Subject, peer: u64) -> Option<ProgressState> {
    let mut states = subject.node.status().replication();
    let found = states.find(|(other, _)| *other == member(peer));
    found.map(|(_, state)| state)
}

/// Returns the leader of term 2, whose log begins after entry 7 of term 1 and ends with its own entry 9.
fn leader() -> Subject {
    let mut subject = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    subject.settle(Input::Tick);
    subject.elect();
    assert_eq!(subject.last(), id(2, 9));
    subject
}

fn lacks(subject: &mut Subject, peer: u64, previous: u64, hint: EntryId) -> Vec<Action> {
    let previous = Index(previous);
    let conflict = AppendOutcome::Conflict { previous, hint };
    let reply = subject.envelope(peer, 2, session(2), Body::AppendReply(conflict));
    subject.settle(Input::Receive(reply))
}

/// Otherwise the peer would never receive anything (openraft afd6508, S54, S06).
#[test]
fn a_peer_behind_the_log_start_is_offered_a_snapshot() {
    for hint in [id(0, 0), id(1, 3)] {
        let mut subject = leader();
        let actions = lacks(&mut subject, 2, 8, hint);
        assert_eq!(offers(&actions, 2), [(id(1, 7), 1)]);
        assert_eq!(appends(&actions, 2), [0; 0]);
        assert_eq!(state(&subject, 2), Some(ProgressState::Snapshot));
    }
}

// Rule S54.
#[test]
fn a_peer_that_reaches_the_start_of_the_log_gets_entries() {
    let mut subject = leader();
    let actions = lacks(&mut subject, 2, 8, id(1, 7));
    assert_eq!(
        (offers(&actions, 2), appends(&actions, 2)),
        (vec![], vec![7])
    );
}

#[test]
fn a_snapshot_offer_is_repeated_with_heartbeats_until_it_is_acknowledged() {
    let mut subject = leader();
    lacks(&mut subject, 2, 8, id(0, 0));
    assert_eq!(offers(&subject.propose(1), 2), [], "not with every event");
    subject.matched(3, 9);
    for source in [3, 1, 3] {
        let beat = subject.time_out();
        assert_eq!(offers(&beat, 2), [(id(1, 7), source)]);
        let heard = subject.heartbeat_reply(2, 1, 0);
        assert_eq!((offers(&heard, 2), appends(&heard, 2)), (vec![], vec![]));
    }
    let less = subject.matched(2, 5);
    assert_eq!((offers(&less, 2), appends(&less, 2)), (vec![], vec![]));
    let done = subject.matched(2, 7);
    assert_eq!(appends(&done, 2), [7]);
    assert_eq!(state(&subject, 2), Some(ProgressState::Replicate));
}

/// The acknowledgement of the snapshot was lost (S51).
#[test]
fn a_heartbeat_reply_also_acknowledges_a_snapshot() {
    let mut subject = leader();
    lacks(&mut subject, 2, 8, id(0, 0));
    subject.time_out();
    assert_eq!(appends(&subject.heartbeat_reply(2, 1, 7), 2), [7]);
}

// Rule S50.
#[test]
fn a_late_append_reply_does_not_end_a_snapshot_offer() {
    let mut subject = leader();
    lacks(&mut subject, 2, 8, id(0, 0));
    let late = lacks(&mut subject, 2, 8, id(1, 7));
    assert_eq!(appends(&late, 2), [0; 0]);
    assert_eq!(state(&subject, 2), Some(ProgressState::Snapshot));
}

/// See raft-rs #416 (S64).
#[test]
fn an_outgoing_voter_is_also_offered_a_snapshot() {
    let configuration = Configuration {
        outgoing: (1..=3).map(member).collect(),
        ..Configuration::of_voters((1..=2).map(member))
    };
    let mut restored = compacted(3);
    restored.configuration = configuration.into();
    restored.snapshot.as_mut().unwrap().configuration = restored.configuration.clone();
    let mut subject = Subject::from_store(3, restored, Options::default());
    assert_eq!(restores(&subject.settle(Input::Tick)), [id(1, 7)]);
    subject.elect();
    assert_eq!(
        offers(&lacks(&mut subject, 3, 8, id(0, 0)), 3),
        [(id(1, 7), 1)]
    );
}

/// A blank store has no configuration, so it cannot even append the first entry.
#[test]
fn a_blank_peer_triggers_a_snapshot_if_there_is_none() {
    let mut subject = Subject::new(3);
    subject.elect();
    let blank = |subject: &mut Subject| {
        let reply = Body::AppendReply(AppendOutcome::Blank);
        subject.settle(Input::Receive(subject.envelope(2, 1, session(1), reply)))
    };
    let wanted = |actions: &[Action]| {
        let wanted = actions.iter();
        wanted.filter(|a| matches!(a, Action::TakeSnapshot)).count()
    };
    assert_eq!(wanted(&blank(&mut subject)), 0, "nothing is applied yet");
    assert_eq!(wanted(&subject.matched(3, 1)), 1);
    assert_eq!(wanted(&blank(&mut subject)), 0, "requested once");
    let snapshot = subject.node.snapshot_meta(Index(1)).unwrap();
    let taken = subject.step(Input::SnapshotTaken { snapshot });
    assert_eq!(offers(&taken, 2), [], "not durable yet");
    assert_eq!(offers(&subject.persisted(&taken), 2), [(id(1, 1), 1)]);
    assert_eq!(offers(&blank(&mut subject), 2), []);
    subject.propose(1);
    assert_eq!(appends(&subject.matched(2, 1), 2), [1]);
    blank(&mut subject);
    assert_eq!(state(&subject, 2), Some(ProgressState::Replicate), "late");
}

/// The leader does not know the log of a restarted peer, which may already have everything.
#[test]
fn a_follower_that_has_the_offered_entries_fetches_nothing() {
    let mut follower = Subject::new(3);
    let ids: Vec<(u64, u64)> = (1..=9).map(|index| (1, index)).collect();
    let body = append(id(0, 0), 0, log(&ids));
    follower.settle(Input::Receive(follower.envelope(2, 1, session(1), body)));
    let offer = Body::InstallSnapshot {
        id: id(1, 7),
        source: member(2),
    };
    let actions = follower.receive(2, 2, session(2), offer);
    let done = follower.persisted(&actions);
    let reply = Body::AppendReply(AppendOutcome::Matched(Index(7)));
    assert_eq!(bodies(&done), [reply]);
    assert!(
        done.iter()
            .all(|action| matches!(action, Action::Send(_) | Action::Apply { .. }))
    );
}

/// Returns a leader without entries in memory that must send a peer everything from entry 1 on, and the ticket of its
/// log read.
fn reading() -> (Subject, ReadTicket) {
    let options = Options {
        compact_keep_bytes: 0,
        compact_wait_bytes_max: 0,
        tail_bytes_max: 0,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, HardState::default(), vec![], options);
    subject.elect();
    (1..=5).for_each(|request| drop(subject.propose(request)));
    subject.matched(3, 6);
    // The probe was lost; the reply to the heartbeat shows it.
    subject.time_out();
    let actions = subject.heartbeat_reply(2, 1, 0);
    let ticket = actions.iter().find_map(|action| match action {
        Action::ReadLog(read) => Some(read.ticket),
        _ => None,
    });
    (subject, ticket.expect("entry 1 is not in memory"))
}

#[test]
fn a_log_read_is_ignored_after_its_entries_are_compacted() {
    for outcome in [
        LogReadOutcome::Compacted,
        LogReadOutcome::Entries(log(&[(1, 1)])),
    ] {
        let (mut subject, ticket) = reading();
        assert_eq!(offers(&subject.take_snapshot(), 2), [(id(1, 6), 1)]);
        assert_eq!(subject.node.status().first, Index(7));
        assert_eq!(subject.step(Input::LogRead { ticket, outcome }), []);
        assert_eq!(state(&subject, 2), Some(ProgressState::Snapshot));
    }
}

/// Regression: a log read waited for a full disk. Meanwhile the peer acknowledged the entries and the log was
/// compacted, so the leader could not check the terms of the entries it read. It reported its own log as damaged and
/// halted (S62).
#[test]
fn a_log_read_is_ignored_after_the_peer_has_moved_on() {
    let (mut subject, ticket) = reading();
    subject.matched(2, 6);
    subject.take_snapshot();
    assert_eq!(subject.node.status().first, Index(7));
    let outcome = LogReadOutcome::Entries(log(&[(1, 1), (1, 2)]));
    let actions = subject.step(Input::LogRead { ticket, outcome });
    assert_eq!(actions, []);
    assert_eq!(appends(&subject.propose(6), 2), [6]);
}

#[test]
fn a_peer_needs_a_snapshot_after_a_read_of_compacted_entries() {
    let (mut subject, ticket) = reading();
    let outcome = LogReadOutcome::Compacted;
    let actions = subject.step(Input::LogRead { ticket, outcome });
    assert!(actions.contains(&Action::TakeSnapshot), "{actions:?}");
    assert_eq!(state(&subject, 2), Some(ProgressState::Snapshot));
}

/// Half of the offers name the leader. The others name each peer that has the snapshot in turn, but never the
/// receiver.
#[test]
fn snapshot_offers_name_all_possible_sources_in_turn() {
    let mut subject = Subject::from_store(5, compacted(5), Options::default());
    subject.settle(Input::Tick);
    subject.elect();
    subject.matched(3, 8);
    subject.matched(4, 8);
    let mut sources = offers(&lacks(&mut subject, 2, 8, id(0, 0)), 2);
    for round in 1..=7 {
        sources.extend(offers(&subject.time_out(), 2));
        for peer in [3, 4] {
            subject.heartbeat_reply(peer, round, 8);
        }
    }
    let sources: Vec<u64> = sources.into_iter().map(|(_, source)| source).collect();
    assert_eq!(sources, [1, 4, 1, 3, 1, 4, 1, 3]);
}

/// Regression: only the leader had the snapshot, and a round trip took longer than a heartbeat. Each offer of the
/// leader's own snapshot arrived while the follower was asking one of two other nodes, so it never caught up.
#[test]
fn a_peer_that_is_ready_at_regular_intervals_is_offered_every_source() {
    for holders in [&[3, 4][..], &[3, 4, 5]] {
        let restored = Restored {
            // A leader that cannot apply its log would hand over.
            tail: vec![command(1, 8)],
            ..compacted(5)
        };
        let mut subject = Subject::from_store(5, restored, Options::default());
        subject.settle(Input::Tick);
        subject.elect();
        for &peer in holders {
            subject.matched(peer, 9);
        }
        let mut offered = offers(&lacks(&mut subject, 2, 8, id(0, 0)), 2);
        for _ in 0..600 {
            let actions = subject.time_out();
            offered.extend(offers(&actions, 2));
            for envelope in sent(&actions) {
                let peer = envelope.to.node.0;
                if let Body::Heartbeat { round, .. } = envelope.body {
                    let received = if holders.contains(&peer) { 9 } else { 0 };
                    subject.heartbeat_reply(peer, round.0, received);
                }
            }
        }
        assert!(offered.len() >= 500, "{} offers", offered.len());
        for interval in 1..=12 {
            for first in 0..interval {
                let seen = offered.iter().skip(first).step_by(interval);
                let sources: BTreeSet<_> = seen.map(|(_, source)| source).collect();
                let context = format!("every {interval} offers from {first}: {sources:?}");
                assert_eq!(sources.len(), holders.len() + 1, "{context}");
            }
        }
    }
}
