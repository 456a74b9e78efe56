//! Read barriers end only when the state machine's store has all acknowledged commands.

use raft_core::replica::{
    Applied, Durable, Output, ReplicaImage, RequestError, Serde, SnapshotDone, SnapshotJob,
    StateMachine,
};
use raft_core::{
    Body, Bytes, EntryId, Index, Input, Lag, Options, Outcome, Quota, Rejection, RequestId, Session,
};

use super::comparisons;
use super::containment::compare;
use super::restores::install;
use super::subject::{LEADS, Subject, append, asked, command, deferring, id};

/// Counts its commands. Readers see only those that are settled.
#[derive(Default)]
struct Store {
    count: u64,
    settled: u64,
    fails_to_settle: bool,
    error: Option<String>,
}

impl StateMachine for Store {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, _: Applied<Serde<u64>>) -> u64 {
        self.count += 1;
        self.count
    }

    fn query(&self, (): &()) -> u64 {
        self.count
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.count)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.count = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        Some(Durable::default())
    }

    fn settle(&mut self, _: &Durable) {
        if self.fails_to_settle {
            self.error = Some("the commit has failed".into());
        } else {
            self.settled = self.count;
        }
    }

    fn fatal_error(&self) -> Option<String> {
        self.error.clone()
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

type Ended = Vec<Result<u64, Rejection>>;

/// Returns the outcomes of barriers: their index, or the reason for their failure.
fn ended<S: StateMachine>(outputs: &[Output<S>]) -> Ended {
    let ended = outputs.iter().filter_map(|output| match output {
        Output::Done {
            outcome: Outcome::ReadReady(index),
            ..
        } => Some(Ok(index.0)),
        Output::Reply {
            result: Err(RequestError::Rejected(why)),
            ..
        } => Some(Err(*why)),
        Output::Done { .. } | Output::Reply { .. } => panic!("{output:?}"),
        _ => None,
    });
    ended.collect()
}

/// Begins a barrier at a follower. Returns the session of its request to the leader.
fn ask<S: StateMachine>(subject: &mut Subject<S>) -> Session {
    let outputs = subject.act(|replica, at| replica.read_barrier(at, RequestId(1)));
    assert_eq!(ended(&outputs), []);
    asked(&outputs, |body| matches!(body, Body::ForwardRead { .. }))
}

/// Makes a barrier at a follower, whose leader answers with this read index.
fn barrier<S: StateMachine>(subject: &mut Subject<S>, index: u64) -> Ended {
    let session = ask(subject);
    let index = Some(Index(index));
    ended(&subject.receive(2, session, Body::ForwardReadReply { index }))
}

fn receive(subject: &mut Subject<Store>, last: u64) -> Ended {
    let previous = subject.replica.status().last;
    let entries = (previous.index.0 + 1..=last).map(command).collect();
    ended(&subject.receive(2, LEADS, append(previous, last, entries)))
}

/// Returns a follower with room for one request, so a request that stays counted fails the next.
fn follower(store: Store) -> Subject<Store> {
    follower_that(false, store)
}

fn follower_that(defers: bool, store: Store) -> Subject<Store> {
    let options = Options {
        requests_max: 1,
        check_invariants: true,
        ..Options::default()
    };
    Subject::follower(deferring(defers, options), store)
}

/// Returns the image of a state with five commands.
fn image() -> ReplicaImage<Serde<u64>> {
    let mut other = follower(Store::default());
    receive(&mut other, 5);
    let outputs = other.act(|replica, at| replica.snapshot(at, RequestId(1)));
    let image = outputs.into_iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Take(_, image)) => Some(image),
        _ => None,
    });
    image.unwrap()
}

#[test]
fn a_barrier_waits_for_the_entries_up_to_its_read_index() {
    let mut subject = follower(Store::default());
    assert_eq!(barrier(&mut subject, 3), []);
    assert_eq!(receive(&mut subject, 2), []);
    assert_eq!(receive(&mut subject, 3), [Ok(3)]);
    assert_eq!(subject.replica.unchecked_machine().settled, 3);
    assert_eq!(barrier(&mut subject, 3), [Ok(3)]);
}

#[test]
fn a_barrier_waits_for_the_task_that_settles_its_entries_and_for_no_later_one() {
    let mut subject = follower_that(true, Store::default());
    receive(&mut subject, 3);
    let task = subject.task.take().unwrap();
    assert_eq!(barrier(&mut subject, 2), []);
    let outputs = subject.act(|replica, at| replica.complete(at, task.run()));
    assert_eq!(ended(&outputs), [Ok(2)]);

    receive(&mut subject, 4);
    let _later = subject.task.take().unwrap();
    assert_eq!(barrier(&mut subject, 3), [Ok(3)]);
}

#[test]
fn a_barrier_waits_until_a_snapshot_is_restored_and_settled() {
    let mut subject = follower_that(true, Store::default());
    install(&mut subject, id(1, 5));
    assert_eq!(barrier(&mut subject, 4), []);
    let outputs = subject
        .act(|replica, at| replica.complete(at, SnapshotDone::Restored(id(1, 5), Ok(image()))));
    assert_eq!(ended(&outputs), []);
    let done = subject.task.take().unwrap().run();
    let outputs = subject.act(|replica, at| replica.complete(at, done));
    assert_eq!(ended(&outputs), [Ok(4)]);
    assert_eq!(subject.replica.unchecked_machine().settled, 5);
}

#[test]
fn a_barrier_fails_if_its_entries_or_its_snapshot_could_not_be_settled() {
    for snapshot in [None::<EntryId>, Some(id(1, 5))] {
        let mut subject = follower(Store {
            fails_to_settle: true,
            ..Store::default()
        });
        assert_eq!(barrier(&mut subject, 5), []);
        let outcomes = match snapshot {
            None => receive(&mut subject, 5),
            Some(id) => {
                install(&mut subject, id);
                ended(&subject.act(|replica, at| {
                    replica.complete(at, SnapshotDone::Restored(id, Ok(image())))
                }))
            }
        };
        assert_eq!(outcomes, [Err(Rejection::Halted)], "{snapshot:?}");
    }
}

#[test]
fn a_halt_ends_waiting_barriers_and_refuses_new_ones() {
    let mut subject = follower(Store::default());
    barrier(&mut subject, 3);
    let halted = [Err(Rejection::Halted)];
    assert_eq!(ended(&subject.tell(Input::StorageFailed)), halted);
    for _ in 0..2 {
        let outputs = subject.act(|replica, at| replica.read_barrier(at, RequestId(2)));
        assert_eq!(ended(&outputs), halted);
    }
}

#[test]
fn a_barrier_ends_after_the_request_timeout_and_names_a_slow_machine() {
    let mut subject = follower_that(true, Store::default());
    receive(&mut subject, 3);
    let task = subject.task.take().unwrap();
    barrier(&mut subject, 3);
    let outputs = subject.act(|replica, at| replica.read_barrier(at, RequestId(2)));
    assert_eq!(ended(&outputs), [Err(Rejection::Busy(Quota::Requests))]);

    let outputs = subject.follow_for(Options::default().request_timeout);
    assert_eq!(ended(&outputs), [Err(Rejection::Busy(Quota::StateMachine))]);
    let outputs = subject.act(|replica, at| replica.complete(at, task.run()));
    assert_eq!(ended(&outputs), []);
    assert_eq!(barrier(&mut subject, 3), [Ok(3)]);
}

#[test]
fn no_barrier_succeeds_on_a_state_that_is_known_to_be_wrong() {
    let mut subject = comparisons::follower();
    comparisons::receive(&mut subject, 5);
    let session = ask(&mut subject);
    let mut outputs = compare(&mut subject, 5, [1, 1]);
    let index = Some(Index(5));
    outputs.extend(subject.receive(2, session, Body::ForwardReadReply { index }));
    outputs.extend(subject.act(|replica, at| replica.read_barrier(at, RequestId(2))));
    assert_eq!(ended(&outputs), [Err(Rejection::WrongState); 2]);
}

#[test]
fn a_barrier_behind_calls_that_return_names_the_backlog() {
    let options = Options {
        apply_bytes_max: 1,
        ..Options::default()
    };
    let mut subject = Subject::follower(deferring(true, options), Store::default());
    receive(&mut subject, 1_000);
    let mut results = barrier(&mut subject, 1_000);
    while results.is_empty() {
        let task = subject.task.take().unwrap();
        results.extend(ended(&subject.follow_for(options.heartbeat_interval)));
        results.extend(ended(
            &subject.act(|replica, at| replica.complete(at, task.run())),
        ));
    }
    assert_eq!(results, [Err(Rejection::Behind(Lag::Applying))]);
}
