//! The replicated clock: how much time is lost with a leader.

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Input, Options, RequestId, Span};

use super::journal::Journal;
use super::subject::Subject;

/// Has a deadline in the distant future.
struct Waiting;

impl StateMachine for Waiting {
    type Command = Serde<()>;
    type Query = ();
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<Serde<()>>) {}
    fn query(&self, (): &()) {}
    fn image(&self) -> Serde<()> {
        Serde(())
    }
    fn restore(&mut self, _: Serde<()>) {}
    fn next_deadline(&self) -> Option<Span> {
        Some(Span::from_millis(86_400_000))
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

fn options(election_millis: u64) -> Options {
    let timeout = Span::from_millis(election_millis);
    Options {
        heartbeat_interval: Span(timeout.0 / 2),
        election_timeout: timeout,
        request_timeout: timeout,
        disk_stall_timeout: timeout,
        catch_up_timeout: timeout,
        session_timeout: Span::from_millis(80_000),
        ..Options::default()
    }
}

/// Runs a leader for a minute, and returns the most time that its log lacked at any moment. A new
/// leader goes on from the time in the log.
fn longest_loss<S: StateMachine>(mut subject: Subject<S>) -> Span {
    let start = subject.now;
    let mut longest = Span(0);
    while subject.now < start + Span::from_millis(60_000) {
        subject.now = subject.replica.next_deadline().unwrap();
        longest = longest.max(subject.now - (start + subject.replica.sessions().clock()));
        subject.tell(Input::Tick);
        assert!(
            start + subject.replica.sessions().clock() <= subject.now,
            "the clock is never ahead"
        );
    }
    longest
}

/// Regression: with an election timeout of 2 s, each new leader prolonged locks by up to 20 s.
#[test]
fn a_new_leader_delays_a_deadline_by_at_most_2500_ms_with_any_election_timeout() {
    for (election_millis, lost_millis) in [
        (100, 1_000),
        (250, 2_500),
        (251, 2_500),
        (2_000, 2_500),
        (60_000, 2_500),
    ] {
        let subject = Subject::leader(options(election_millis), Waiting);
        assert_eq!(longest_loss(subject), Span::from_millis(lost_millis));
    }
}

#[test]
fn a_new_leader_prolongs_a_session_by_at_most_an_eighth_of_its_timeout() {
    for election_millis in [100, 2_000, 60_000] {
        let mut subject = Subject::leader(options(election_millis), Journal::default());
        subject.act(|replica, at| replica.register(at, RequestId(1)));
        assert_eq!(longest_loss(subject), Span::from_millis(10_000));
    }
}
