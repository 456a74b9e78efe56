//! Freezing and hashing states for comparisons.

use core::sync::atomic::{AtomicU64, Ordering};

use raft_core::replica::{
    Applied, Durable, Replica, ReplicaOptions, Serde, Setting, SnapshotDone, StateHash,
    StateMachine,
};
use raft_core::{
    Body, Bytes, ClusterId, Configuration, Entry, Identity, Index, Input, Options, Payload,
    Rejection, Restored, Session, Span, Time,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, command, deferring, id, member, sent};

pub(super) fn follower() -> Subject<Journal> {
    follower_with(ReplicaOptions::default())
}

pub(super) fn follower_with(mut options: ReplicaOptions) -> Subject<Journal> {
    options.compare_interval = Span::from_secs(1);
    Subject::follower(options, Journal::default())
}

/// Receives committed entries up to `last` from the leader.
pub(super) fn receive(subject: &mut Subject<Journal>, last: u64) {
    let previous = subject.replica.status().last;
    let entries = (previous.index.0 + 1..=last).map(command).collect();
    subject.receive(2, LEADS, append(previous, last, entries));
    subject.run_tasks();
}

fn compare(subject: &mut Subject<Journal>, index: u64) {
    let index = id(1, index).index;
    subject.receive(2, Session::default(), Body::CompareStates { index });
}

fn hash(subject: &mut Subject<Journal>) -> Option<StateHash> {
    subject.frozen.take().map(|state| state.hash())
}

/// Otherwise, replicas that apply the same entries in other batches would seem to differ.
#[test]
fn a_state_is_compared_exactly_after_the_named_entry() {
    let mut single = follower();
    compare(&mut single, 4);
    receive(&mut single, 3);
    assert_eq!(hash(&mut single), None);
    receive(&mut single, 4);
    let expected = hash(&mut single);
    assert!(expected.is_some());
    for defers in [false, true] {
        for (before, last) in [(0, 4), (0, 9), (3, 9), (4, 9)] {
            let mut subject = follower_with(deferring(defers, Options::default()));
            if before > 0 {
                receive(&mut subject, before);
            }
            compare(&mut subject, 4);
            receive(&mut subject, last);
            assert_eq!(hash(&mut subject), expected, "{defers} {before} {last}");
            assert_eq!(subject.replica.unchecked_machine().0.len() as u64, last);
        }
    }
    let mut other = follower();
    compare(&mut other, 5);
    receive(&mut other, 9);
    assert_ne!(hash(&mut other), expected);
}

/// Regression: an idle node warned that `apply` took as long as the node had been idle.
#[test]
fn idle_time_before_a_comparison_does_not_count_as_a_call() {
    static NOW: AtomicU64 = AtomicU64::new(0);
    for defers in [false, true] {
        let mut subject = follower_with(ReplicaOptions {
            clock: Some(|| Time(NOW.load(Ordering::Relaxed))),
            ..deferring(defers, Options::default())
        });
        receive(&mut subject, 3);
        NOW.fetch_add(19_000, Ordering::Relaxed);
        compare(&mut subject, 3);
        subject.run_tasks();
        assert!(hash(&mut subject).is_some());
        let mut calls = subject.replica.diagnostics().machine_calls.iter();
        assert!(calls.all(|(_, calls)| calls.took == Span(0)), "{defers}");
    }
}

#[test]
fn a_replica_that_has_passed_the_entry_skips_the_comparison() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 4);
    receive(&mut subject, 9);
    assert_eq!(hash(&mut subject), None);
    // The next comparison includes it.
    compare(&mut subject, 9);
    assert!(hash(&mut subject).is_some());
}

#[test]
fn only_the_leader_requests_hashes_but_all_members_receive_them() {
    let mut subject = follower();
    receive(&mut subject, 5);
    let index = id(1, 5).index;
    subject.receive(3, Session::default(), Body::CompareStates { index });
    assert_eq!(hash(&mut subject), None);
    compare(&mut subject, 5);
    let own = hash(&mut subject).unwrap();
    let sent = sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own))));
    let hashes = sent.iter().filter_map(|(to, _, body)| match body {
        Body::StateHash { index, hash, .. } => Some((*to, *index, *hash)),
        _ => None,
    });
    let hashes: Vec<_> = hashes.collect();
    let [(2, first, one), (3, second, other)] = hashes[..] else {
        panic!("expected a hash for each other member, found {sent:?}");
    };
    assert_eq!((first, second, one), (index, index, other));
    assert_eq!(subject.replica.diagnostics().compared, None);
    let (encoding, hash) = (1, one);
    for (encoding, equal) in [(2, None), (encoding, Some(index))] {
        let body = Body::StateHash {
            index,
            encoding,
            hash,
        };
        subject.receive(3, Session::default(), body);
        assert_eq!(
            subject.replica.diagnostics().compared,
            equal,
            "encoding {encoding}"
        );
    }
    assert_eq!(subject.replica.diagnostics().divergence, None);
}

#[test]
fn a_leader_begins_a_comparison_after_each_interval() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.set(Setting::CompareInterval(Span(1_000_000_000)));
    let begun = subject.now;
    let mut asked = Vec::new();
    while asked.len() < 6 {
        subject.now = subject.replica.next_deadline().unwrap();
        let outputs = subject.tell(Input::Tick);
        let found = sent(&outputs)
            .into_iter()
            .filter_map(|(to, _, body)| match body {
                Body::CompareStates { .. } => Some((to, (subject.now - begun).0 / 1_000_000_000)),
                _ => None,
            });
        asked.extend(found);
        if let Some(own) = hash(&mut subject) {
            subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own)));
        }
    }
    assert_eq!(asked, [(2, 1), (3, 1), (2, 2), (3, 2), (2, 3), (3, 3)]);
}

/// Counts commands. As in a database, an image has only what was settled.
#[derive(Default)]
struct Transactions {
    open: u64,
    settled: u64,
}

impl StateMachine for Transactions {
    type Command = Bytes;
    type Query = ();
    type Reply = ();
    type Image = Serde<u64>;

    fn apply(&mut self, _entry: Applied<Bytes>) {
        self.open += 1;
    }

    fn query(&self, (): &()) {}

    fn durable(&self) -> Option<Durable> {
        Some(Durable::default())
    }

    fn settle(&mut self, _durable: &Durable) {
        self.settled = self.open;
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn image(&self) -> Serde<u64> {
        assert_eq!(
            self.settled, self.open,
            "an image is taken only after `settle`"
        );
        Serde(self.settled)
    }

    fn restore(&mut self, image: Serde<u64>) {
        (self.open, self.settled) = (image.0, image.0);
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

/// Regression: images lacked the open transaction, so equal states were reported to differ.
#[test]
fn a_state_is_settled_before_it_is_compared() {
    let mut subject = Subject::follower(Options::default(), Transactions::default());
    subject.set(Setting::CompareInterval(Span(1_000_000_000)));
    let index = id(1, 4).index;
    subject.receive(2, Session::default(), Body::CompareStates { index });
    let previous = subject.replica.status().last;
    let entries = (previous.index.0 + 1..=9).map(command).collect();
    subject.receive(2, LEADS, append(previous, 9, entries));
    assert!(subject.frozen.take().is_some());
}

/// A restart forgets the verdict, and may restore the wrong state from a snapshot.
#[test]
fn a_replica_that_is_reminded_of_a_verdict_is_wrong_until_it_is_found_equal() {
    let mut subject = follower();
    receive(&mut subject, 5);
    let index = id(1, 5).index;
    let said = sent(&subject.receive(3, Session::default(), Body::StateWrong { index }));
    assert!(subject.replica.is_wrong());
    assert!(matches!(said[..], [(2, _, Body::CompareStates { .. })]));
    compare(&mut subject, 5);
    let own = hash(&mut subject).unwrap();
    let (.., equal) =
        sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own)))).remove(0);
    assert!(subject.replica.is_wrong());
    subject.receive(2, Session::default(), equal);
    assert!(!subject.replica.is_wrong());
    subject.receive(3, Session::default(), Body::StateWrong { index });
    assert!(!subject.replica.is_wrong(), "the reminder is outdated");
}

/// Otherwise, attaching a node could raise an alert about messages of another cluster.
#[test]
fn a_new_member_ignores_hashes_that_arrive_before_it_hears_its_leader() {
    let mut subject = follower();
    let identity = Identity {
        cluster: ClusterId::NONE,
        ..subject.replica.status().identity
    };
    let blank = Restored::new(identity, Configuration::default());
    subject.replica = Replica::new(
        subject.now,
        Options::default(),
        blank,
        Journal::default(),
        0,
    )
    .unwrap();
    subject.set(Setting::CompareInterval(Span(1_000_000_000)));
    subject.tell(Input::Tick);
    let body = Body::StateHash {
        index: Index(5),
        encoding: 1,
        hash: 7,
    };
    let outputs = subject.receive(3, Session::default(), body);
    assert!(outputs.is_empty(), "{outputs:?}");
    assert_eq!(subject.replica.status().refused.unexpected(), 0);
}

#[test]
fn a_divergence_ends_when_the_member_with_the_other_state_is_removed() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5);
    let own = hash(&mut subject).unwrap();
    let (.., equal) =
        sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own)))).remove(0);
    subject.receive(2, Session::default(), equal);
    let other = Body::StateHash {
        index: Index(5),
        encoding: 1,
        hash: 7,
    };
    subject.receive(3, Session::default(), other);
    assert_eq!(
        subject.replica.diagnostics().divergence.unwrap().differ,
        [member(3)]
    );

    let removal = Entry {
        id: id(1, 6),
        payload: Payload::Configuration(Configuration::of_voters([1, 2].map(member)).into()),
    };
    subject.receive(2, LEADS, append(id(1, 5), 6, vec![removal]));
    assert_eq!(subject.replica.diagnostics().divergence, None);
}

/// A driver that did not ask `is_wrong` first passed on the answers of a diverged state.
#[test]
fn a_state_that_is_known_to_be_wrong_cannot_be_read() {
    let mut subject = follower();
    receive(&mut subject, 3);
    assert_eq!(subject.replica.machine().unwrap().0, [1, 2, 3]);

    subject.receive(2, Session::default(), Body::StateWrong { index: Index(3) });
    let wrong = Some(Rejection::WrongState);
    assert_eq!(subject.replica.machine().err(), wrong);
    assert_eq!(subject.replica.query_stale(subject.now, &()).err(), wrong);
    assert_eq!(subject.replica.unchecked_machine().0, [1, 2, 3]);
    let mut done = subject.replica.take_task().unwrap().run();
    assert_eq!(done.machine().err(), wrong);
    assert_eq!(done.answer(&()).err(), wrong);
    assert!(done.try_answer(()).is_err());
}
