//! Reports that a driver takes from a replica for its log.

use raft_core::replica::{Applied, HealthIssue, Notice, Output, RequestError, Serde, StateMachine};
use raft_core::{
    AppendOutcome, Body, Bytes, EntryId, Index, Input, NodeId, Options, RequestId, Restored, Round,
    Span, Term,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, command, id, replies};

/// Panics in each query. A command sets a deadline, which it never handles.
#[derive(Debug, Default)]
pub(super) struct Faulty {
    deadline: Option<Span>,
    pub(super) panics_in_image: bool,
}

impl StateMachine for Faulty {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = usize;
    type Image = Serde<Option<Span>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> usize {
        self.deadline = Some(Span(entry.command.0));
        0
    }

    fn query(&self, (): &()) -> usize {
        panic!("no such key");
    }

    fn next_deadline(&self) -> Option<Span> {
        self.deadline
    }

    fn image(&self) -> Self::Image {
        assert!(!self.panics_in_image, "no image");
        Serde(self.deadline)
    }

    fn restore(&mut self, image: Self::Image) {
        self.deadline = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

#[test]
fn the_cause_of_a_panic_in_a_query_is_returned_once() {
    let mut subject = Subject::leader(Options::default(), Faulty::default());
    let outputs = subject.act(|replica, at| replica.query(at, RequestId(1), ()));
    assert_eq!(replies(&outputs), [(1, Err(RequestError::Panicked))]);
    subject.act(|_, _| {});
    let [Output::Notice(Notice::RequestPanicked(RequestId(1), failure))] = &subject.reports[..]
    else {
        panic!("expected one panic, found {:?}", subject.reports);
    };
    assert_eq!(failure.method, "StateMachine::query");
    assert!(failure.message.contains("no such key"), "{failure}");
}

fn overdue_calls<S: StateMachine>(subject: &mut Subject<S>) -> Option<u64> {
    subject.reports.drain(..).find_map(|report| match report {
        Output::Notice(Notice::OverdueCalls(calls)) => Some(calls),
        _ => None,
    })
}

#[test]
fn a_deadline_that_stays_due_is_reported_once_with_its_calls() {
    let mut subject = Subject::leader(Options::default(), Faulty::default());
    assert_eq!(overdue_calls(&mut subject), None);
    subject.act(|replica, at| replica.propose(at, RequestId(1), &Serde(0)));
    let reported = (0..200).find_map(|_| {
        subject.act(|_, _| {});
        overdue_calls(&mut subject)
    });
    assert_eq!(reported, Some(128));
    subject.act(|_, _| {});
    assert_eq!(overdue_calls(&mut subject), None);
}

/// The call of `elapsed` in which [`Creeping`] is level with the clock for the last time.
const LAST_LEVEL_CALL: u64 = 100;

/// Its deadline falls behind between two calls that set it to the clock, and then advances by a nanosecond in each call.
#[derive(Default)]
struct Creeping {
    calls: u64,
    deadline: Option<Span>,
}

impl StateMachine for Creeping {
    type Command = Serde<()>;
    type Query = ();
    type Reply = usize;
    type Image = Serde<(u64, Option<Span>)>;

    fn apply(&mut self, _: Applied<Serde<()>>) -> usize {
        self.deadline = Some(Span(0));
        0
    }

    fn query(&self, (): &()) -> usize {
        0
    }

    fn next_deadline(&self) -> Option<Span> {
        self.deadline
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        self.calls += 1;
        if self.calls == 1 || self.calls == LAST_LEVEL_CALL {
            self.deadline = Some(clock);
        } else if self.calls > LAST_LEVEL_CALL {
            self.deadline = self.deadline.map(|deadline| Span(deadline.0 + 1));
        }
    }

    fn image(&self) -> Self::Image {
        Serde((self.calls, self.deadline))
    }

    fn restore(&mut self, image: Self::Image) {
        (self.calls, self.deadline) = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

#[test]
fn the_calls_of_a_creeping_deadline_count_from_its_last_time_at_the_clock() {
    let mut subject = Subject::leader(Options::default(), Creeping::default());
    subject.act(|replica, at| replica.propose(at, RequestId(1), &Serde(())));
    let reported = (0..20_000).find_map(|_| {
        subject.now = subject.now + Span(1_000);
        subject.tell(Input::Tick);
        overdue_calls(&mut subject)
    });
    assert_eq!(reported, Some(10_000));
    assert_eq!(
        subject.replica.unchecked_machine().calls,
        LAST_LEVEL_CALL + 10_000
    );
}

#[test]
fn only_members_that_do_not_keep_up_are_reported_as_lagging() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    let matched = Body::AppendReply(AppendOutcome::Matched(Index(1)));
    subject.receive(2, LEADS, matched);
    let troubles = subject.replica.troubles(subject.now, Span(0));
    assert_eq!(troubles, [HealthIssue::Lagging(NodeId(3))]);
}

/// The contents of the state do not belong in a driver's log.
#[test]
fn an_export_is_printed_as_its_last_entry() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.write(7);
    subject.act(|replica, _| replica.export());
    let [Output::Exported(Ok(export))] = &subject.reports[..] else {
        panic!("expected an export, found {:?}", subject.reports);
    };
    assert_eq!(format!("{export:?}"), format!("Export({:?})", id(1, 2)));
}

/// Regression: a transport dropped a large entry each time, and its follower reported no trouble.
#[test]
fn a_follower_reports_an_entry_that_does_not_arrive_until_it_makes_progress() {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    let mut round = 1;
    let mut troubles_after = |subject: &mut Subject<Journal>, heartbeats| {
        for _ in 0..heartbeats {
            round += 1;
            subject.now = subject.now + Span::from_millis(100);
            let heartbeat = Body::Heartbeat {
                commit: Index(0),
                read_index: Index(2),
                round: Round(round),
                promise: Span(0),
                priority: 1,
            };
            subject.receive(2, LEADS, heartbeat);
        }
        subject
            .replica
            .troubles(subject.now, Span::from_millis(60_000))
    };
    for (previous, index) in [(EntryId::ZERO, 1), (id(1, 1), 2)] {
        assert_eq!(troubles_after(&mut subject, 10), []);
        assert_eq!(
            troubles_after(&mut subject, 1),
            [HealthIssue::MissingEntry(Index(index))]
        );
        subject.receive(2, LEADS, append(previous, 0, vec![command(index)]));
        assert_eq!(troubles_after(&mut subject, 0), []);
    }
    assert_eq!(troubles_after(&mut subject, 20), []);
}

/// Regression: the answers of a restarted follower did not reach its leader, so its log was never
/// confirmed. It reported that it was loading, for which the advice is to wait.
#[test]
fn a_follower_whose_log_is_never_confirmed_is_not_loading() {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    let identity = subject.replica.identity();
    let mut restored = Restored::new(identity, subject.replica.status().configuration.clone());
    restored.hard_state.term = Term(1);
    restored.terms.append(id(1, 1));
    restored.tail.push(command(1));
    subject = Subject::of_store(Options::default(), restored, Journal::default());
    for round in 1..=20 {
        subject.now = subject.now + Span::from_millis(100);
        let heartbeat = Body::Heartbeat {
            commit: Index(0),
            read_index: Index(1),
            round: Round(round),
            promise: Span(0),
            priority: 1,
        };
        subject.receive(2, LEADS, heartbeat);
    }
    let troubles = subject.replica.troubles(subject.now, Span::from_secs(60));
    assert_eq!(troubles, [HealthIssue::MissingEntry(Index(1))]);
}
