//! Tests of requests to a whole replica.

use alloc::vec;
use alloc::vec::Vec;

use crate::action::{Action, Rejection};
use crate::entry::{Entry, Payload};
use crate::event::{Consistency, Event, Input};
use crate::message::{Body, ForwardOutcome, Session};
use crate::node::tests::{first_of, from_node_2};
use crate::options::Options;
use crate::primitives::{EntryId, RequestId, Span, Term, Time};
use crate::replica::{Applied, Output, Replica, RequestError, Serde, StateMachine};

pub(crate) struct Counter(pub(crate) u64);

impl StateMachine for Counter {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<crate::Bytes> {
        None
    }

    fn decode_reply(_: &crate::Bytes) -> Option<u64> {
        None
    }
}

/// Drives node 1. Its disk is immediately durable if it is the only voter, and otherwise never completes a write.
struct Driver {
    replica: Replica<Counter>,
    is_alone: bool,
    now: Time,
    sent: Vec<(Session, Body)>,
}

/// The results of requests.
type Replies = Vec<(RequestId, Result<u64, RequestError>)>;

impl Driver {
    fn new(voters: u64, options: Options) -> Self {
        let replica = Replica::new(Time(1), options, first_of(voters), Counter(0), 0);
        Self {
            replica: replica.expect("the options are legal"),
            is_alone: voters == 1,
            now: Time(1),
            sent: Vec::new(),
        }
    }

    fn receive(&mut self, session: Session, body: Body) -> Replies {
        self.handle(Input::Receive(from_node_2(1, session, body)))
    }

    fn handle(&mut self, input: Input) -> Replies {
        let at = self.now;
        self.replica.handle(Event { at, input });
        self.drain()
    }

    fn drain(&mut self) -> Replies {
        let mut replies = Vec::new();
        let mut outputs = Vec::new();
        self.replica.drain(&mut outputs);
        for output in outputs {
            if let Output::Action(Action::Send(envelope)) = output {
                self.sent.push((envelope.session, envelope.body));
            } else if let Output::Reply { request, result } = output {
                replies.push((request, result));
            } else if let Output::Action(Action::Persist(persist)) = output
                && self.is_alone
            {
                let store = persist.store;
                let boot = persist.boot;
                let id = persist.id;
                replies.extend(self.handle(Input::Persisted { store, boot, id }));
            }
        }
        replies
    }

    /// Returns the session of the last message of this kind.
    fn asked(&self, is: impl Fn(&Body) -> bool) -> Session {
        let mut asked = self.sent.iter().rev();
        asked.find(|(_, body)| is(body)).expect("it was sent").0
    }
}

#[test]
fn a_stale_query_is_answered_at_once_with_its_age() {
    let options = Options {
        lease_promise: Span::from_millis(100),
        ..Options::default()
    };
    let mut driver = Driver::new(1, options);
    let now = driver.now;
    let unknown = driver.replica.query_stale(now, &()).unwrap();
    assert_eq!((unknown.reply, unknown.age), (0, None));

    assert_eq!(driver.handle(Input::Campaign), []);
    driver.replica.propose(now, RequestId(1), &Serde(5));
    assert_eq!(driver.drain(), [(RequestId(1), Ok(5))]);
    let lease = Consistency::Lease;
    driver.replica.query_with(now, RequestId(2), lease, ());
    assert_eq!(driver.drain(), [(RequestId(2), Ok(5))]);

    // A leader knows that it is up to date from one heartbeat to the next.
    driver.now = driver.replica.next_deadline().expect("it runs");
    assert_eq!(driver.handle(Input::Tick), []);
    let age = driver
        .replica
        .query_stale(driver.now + Span(7), &())
        .unwrap()
        .age;
    assert_eq!(age, Some(Span(7)));
}

#[test]
fn requests_waiting_for_one_entry_have_separate_deadlines() {
    let mut driver = Driver::new(3, Options::default());
    let leads = Session {
        term: Term(1),
        ..Session::default()
    };
    let append = |previous: EntryId, id: EntryId| Body::AppendEntries {
        previous,
        commit: id.index,
        entries: vec![Entry {
            id,
            payload: Payload::Noop,
        }]
        .into(),
    };
    let first = EntryId::of(1, 1);
    let id = EntryId::of(1, 2);
    assert_eq!(driver.receive(leads, append(EntryId::default(), first)), []);
    let timeout = Options::default().request_timeout;

    driver.replica.query(driver.now, RequestId(1), ());
    assert_eq!(driver.drain(), []);
    let asked = driver.asked(|body| matches!(body, Body::ForwardRead { .. }));
    let index = Some(id.index);
    assert_eq!(driver.receive(asked, Body::ForwardReadReply { index }), []);

    driver.now = driver.now + Span(timeout.0 - 1);
    driver.replica.propose(driver.now, RequestId(2), &Serde(7));
    assert_eq!(driver.drain(), []);
    let asked = driver.asked(|body| matches!(body, Body::ForwardProposals { .. }));
    let outcomes = vec![ForwardOutcome::Appended(id.index)];
    let reply = Body::ForwardProposalsReply { outcomes };
    assert_eq!(driver.receive(asked, reply), []);
    assert_eq!(driver.receive(leads, append(first, id)), []);

    driver.now = driver.now + Span(1);
    let late = Err(RequestError::Rejected(Rejection::Behind(
        crate::Lag::Storing,
    )));
    assert_eq!(driver.handle(Input::Tick), [(RequestId(1), late)]);
    driver.now = driver.now + timeout;
    let lost = Err(RequestError::ReplyLost(id));
    assert_eq!(driver.handle(Input::Tick), [(RequestId(2), lost)]);
}
