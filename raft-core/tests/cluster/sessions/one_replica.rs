//! Rules of sessions, on a single replica.

use raft_core::replica::{RequestError, SESSION_WINDOW, Sequence, encode_reply};
use raft_core::{EntryId, HaltReason, Index, Options, Payload, Span};

use super::alone::{Alone, Answer, serial};

#[test]
fn a_repeated_command_takes_effect_once_and_gets_the_same_reply() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    let first = alone.propose_in(serial(session, 1, 1), 7);
    assert_eq!(first, Some(Answer::Reply(vec![1, 7, 7])));
    assert_eq!(alone.propose(9), Some(Answer::Reply(vec![2, 9, 9, 9, 9])));
    assert_eq!(alone.propose_in(serial(session, 1, 1), 7), first);
    alone.restart();
    assert_eq!(alone.propose_in(serial(session, 1, 1), 7), first);
    assert_eq!(alone.replica.unchecked_machine().0, [7, 9]);
}

#[test]
fn a_command_without_a_session_is_executed_each_time() {
    let mut alone = Alone::new(Options::default());
    alone.propose(7);
    alone.propose(7);
    assert_eq!(alone.replica.unchecked_machine().0, [7, 7]);
}

#[test]
fn a_session_is_named_after_its_registration_entry() {
    let mut alone = Alone::new(Options::default());
    let (one, other) = (alone.register(), alone.register());
    assert_ne!(one, other);
    assert_eq!(alone.log.last().unwrap().id.index, other.0.index);
    // Each session has its own sequence numbers.
    alone.propose_in(serial(one, 1, 1), 5);
    alone.propose_in(serial(other, 1, 1), 6);
    assert_eq!(alone.replica.unchecked_machine().0, [5, 6]);
}

#[test]
fn commands_of_a_session_may_arrive_in_any_order() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    for sequence in (1..=SESSION_WINDOW).rev() {
        assert!(
            alone
                .propose_in(serial(session, sequence, 1), sequence)
                .is_some()
        );
    }
    for sequence in 1..=SESSION_WINDOW {
        let place = 1 + SESSION_WINDOW - sequence;
        let Some(Answer::Reply(reply)) = alone.propose_in(serial(session, sequence, 1), sequence)
        else {
            panic!("{sequence} has an answer");
        };
        assert_eq!(reply[0], place);
    }
    let lowest = Sequence(1);
    assert_eq!(
        alone.propose_in(serial(session, 1 + SESSION_WINDOW, 1), 0),
        Some(Answer::Error(RequestError::WindowFull { lowest }))
    );
    assert_eq!(
        alone.replica.unchecked_machine().0.len() as u64,
        SESSION_WINDOW
    );
}

#[test]
fn an_acknowledged_command_is_refused_and_not_executed_again() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    alone.propose_in(serial(session, 1, 1), 5);
    alone.propose_in(serial(session, 3, 2), 6);
    let lowest = Sequence(2);
    let passed = Some(Answer::Error(RequestError::SequencePassed { lowest }));
    assert_eq!(alone.propose_in(serial(session, 1, 1), 5), passed);
    // The request contradicts itself.
    assert_eq!(alone.propose_in(serial(session, 1, 2), 5), passed);
    assert_eq!(alone.replica.unchecked_machine().0, [5, 6]);
    // A late command that was not given up is executed.
    alone.propose_in(serial(session, 2, 2), 7);
    assert_eq!(alone.replica.unchecked_machine().0, [5, 6, 7]);
}

#[test]
fn a_command_of_an_unknown_or_expired_session_has_no_effect() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    let expired = Some(Answer::Error(RequestError::SessionExpired));
    let mut never = session;
    never.0.index = never.0.index.next();
    assert_eq!(alone.propose_in(serial(never, 1, 1), 5), expired);
    alone.elapse(10, 100);
    alone.elapse(99, 100);
    assert_eq!(
        alone.propose_in(serial(session, 1, 1), 5),
        Some(Answer::Reply(vec![1]))
    );
    alone.elapse(1, 100);
    alone.elapse(100, 100);
    assert_eq!(alone.propose_in(serial(session, 1, 1), 5), expired);
    assert_eq!(alone.replica.unchecked_machine().0, [5]);
    assert!(alone.replica.sessions().is_empty());
}

/// Time that passed before a session's last command does not count as inactivity, even if it is recorded afterwards.
#[test]
fn time_before_a_sessions_last_command_does_not_count() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    alone.elapse(1_000, 100);
    assert!(alone.replica.sessions().contains(session));
    alone.elapse(99, 100);
    assert!(alone.replica.sessions().contains(session));
    alone.elapse(1, 100);
    assert!(!alone.replica.sessions().contains(session));
}

/// If leaders have very different timeouts, some marks are dropped. Inactivity then counts from a later mark, so a
/// session may end late but never early.
#[test]
fn frequent_clock_entries_end_no_session_early() {
    let mut alone = Alone::new(Options::default());
    let session = alone.register();
    for told in 1..=1_000 {
        assert!(alone.replica.sessions().contains(session), "{told}");
        alone.elapse(1, 1_001);
    }
    alone.elapse(1_001, 1_001);
    assert!(!alone.replica.sessions().contains(session));
}

#[test]
fn a_session_beyond_the_limit_ends_the_longest_inactive_one() {
    let options = Options {
        sessions_max: 2,
        ..Options::default()
    };
    let mut alone = Alone::new(options);
    let (first, second) = (alone.register(), alone.register());
    alone.propose_in(serial(first, 1, 1), 5);
    let third = alone.register();
    let alive = [first, second, third].map(|id| alone.replica.sessions().contains(id));
    assert_eq!(alive, [true, false, true]);
}

/// A command with a reply of more than 16 bytes.
const LARGE: u64 = u64::MAX - 2;

/// Returns the reply to [`LARGE`] at a position of the journal.
fn large_reply(position: u64) -> Vec<u64> {
    vec![position, LARGE, LARGE, LARGE]
}

#[test]
fn a_command_without_a_stored_reply_still_takes_effect_once() {
    let options = Options {
        session_reply_bytes_max: 1,
        ..Options::default()
    };
    let mut alone = Alone::new(options);
    let session = alone.register();
    assert_eq!(
        alone.propose_in(serial(session, 1, 1), LARGE),
        Some(Answer::Reply(large_reply(1)))
    );
    let index = alone.log.last().map(|entry| entry.id.index).unwrap();
    let lost = alone.propose_in(serial(session, 1, 1), LARGE);
    let is_first = |id: EntryId| id.index == index;
    assert!(
        matches!(lost, Some(Answer::Error(RequestError::ReplyLost(id))) if is_first(id)),
        "{lost:?}"
    );
    // Acknowledged replies free space.
    let small = alone.propose_in(serial(session, 2, 2), 5);
    assert_eq!(alone.propose_in(serial(session, 2, 2), 5), small);
    assert_eq!(alone.replica.unchecked_machine().0, [LARGE, 5]);
}

/// Commands in flight shared the room of one reply, so their retries ended as `ReplyLost`.
#[test]
fn each_command_of_a_full_window_keeps_a_reply_of_the_largest_size() {
    let reply_bytes = encode_reply(&large_reply(1)).len();
    let options = Options {
        session_reply_bytes_max: reply_bytes.try_into().unwrap(),
        ..Options::default()
    };
    let mut alone = Alone::new(options);
    let session = alone.register();
    // The window is full from its first round on, and moves by one command at a time.
    for next in 1..=3 * SESSION_WINDOW {
        let lowest = next.saturating_sub(SESSION_WINDOW) + 1;
        for sequence in (lowest..=next).rev() {
            let answer = alone.propose_in(serial(session, sequence, lowest), LARGE);
            assert_eq!(answer, Some(Answer::Reply(large_reply(sequence))));
        }
    }
}

/// Internal requests are entries of the log, but are not passed to the state machine.
#[test]
fn internal_requests_do_not_reach_the_state_machine() {
    let mut alone = Alone::new(Options::default());
    alone.register();
    alone.elapse(5, 10);
    alone.propose(4);
    assert_eq!(alone.replica.unchecked_machine().0, [4]);
    let status = alone.replica.status();
    assert_eq!(status.last_applied, status.commit_index);
    assert_eq!(status.last_applied, Index(alone.log.len() as u64));
}

/// Regression: two of three nodes were upgraded and committed a command of the new version. The third node skipped it,
/// and its state differed when it became leader. It must halt before the command, and continue there after its upgrade.
#[test]
fn a_replica_halts_before_a_committed_command_it_does_not_know() {
    for bytes in [&[][..], &[9], &[1, 2, 3], &[2], &[3, 0], &[0, 251]] {
        // Entries are applied one by one also after the restart.
        let mut alone = Alone::new(Options {
            apply_bytes_max: 1,
            ..Options::default()
        });
        alone.propose(4);
        let before = alone.replica.status().last_applied;
        let bytes = raft_core::Bytes::copy_from_slice(bytes);
        let answer = alone.ask_raw(bytes.clone());
        assert_eq!(answer, Some(Answer::Error(RequestError::Unreadable)));

        // Only a later program appends such an entry.
        alone.propose(5);
        alone.log.last_mut().unwrap().payload = Payload::Command(bytes);
        alone.restart();
        assert_eq!(alone.replica.unchecked_machine().0, [4]);
        let (status, index) = (alone.replica.status(), before.next());
        assert_eq!(status.last_applied, before);
        assert_eq!(status.halted, Some(HaltReason::CommandUnknown { index }));
    }
}

fn commands(alone: &Alone) -> usize {
    let commands = alone.log.iter();
    commands
        .filter(|entry| matches!(entry.payload, Payload::Command(_)))
        .count()
}

/// Returns options with a short timeout.
fn short() -> Options {
    Options {
        session_timeout: Options::default().request_timeout,
        ..Options::default()
    }
}

#[test]
fn an_idle_leader_without_sessions_writes_nothing() {
    let mut alone = Alone::new(short());
    alone.run_for(Span::from_millis(600_000));
    assert_eq!(commands(&alone), 1, "the first agreement");
}

#[test]
fn a_leader_with_sessions_records_the_time_eight_times_per_timeout() {
    let timeout = short().session_timeout;
    let mut alone = Alone::new(short());
    alone.run_for(timeout);
    let session = alone.register();
    alone.run_for(timeout);
    assert!(alone.replica.sessions().contains(session));
    assert_eq!(commands(&alone), 2 + 8);
    assert_eq!(alone.replica.sessions().clock(), timeout);
    // Inactivity counts from the first entry after the session's last.
    alone.run_for(Span(timeout.0 / 4));
    assert!(!alone.replica.sessions().contains(session));
    assert_eq!(commands(&alone), 2 + 9);
    alone.run_for(Span(timeout.0 * 4));
    assert_eq!(commands(&alone), 2 + 9);
}

#[test]
fn elapsed_time_is_not_recorded_twice() {
    let timeout = short().session_timeout;
    let mut alone = Alone::new(short());
    let session = alone.register();
    alone.stall();
    alone.run_for(Span(timeout.0 / 2));
    alone.resume();
    assert_eq!(alone.replica.sessions().clock(), Span(timeout.0 / 8));
    // The remaining time is recorded later.
    alone.run_for(Span(timeout.0 / 8));
    assert_eq!(alone.replica.sessions().clock(), Span(timeout.0 / 8 * 5));
    assert!(alone.replica.sessions().contains(session));
}

#[test]
fn an_active_session_does_not_expire() {
    let timeout = short().session_timeout;
    let mut alone = Alone::new(short());
    let session = alone.register();
    for sequence in 1..=10 {
        alone.run_for(Span(timeout.0 - 1));
        let answer = alone.propose_in(serial(session, sequence, sequence), 5);
        assert_eq!(answer, Some(Answer::Reply(vec![sequence])));
    }
}

/// Time without a leader does not count, whether or not clocks were running.
#[test]
fn time_without_a_leader_does_not_count() {
    let timeout = short().session_timeout;
    let mut alone = Alone::new(short());
    let session = alone.register();
    for _ in 0..20 {
        alone.now = alone.now + timeout;
        alone.restart();
        alone.run_for(Span(timeout.0 / 16));
    }
    assert!(alone.replica.sessions().contains(session));
    assert_eq!(alone.replica.sessions().clock(), Span(0));
}
