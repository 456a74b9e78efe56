//! A state that is known to be wrong reaches nobody.

use raft_core::replica::{Output, Serde, Setting, SnapshotDone, SnapshotJob};
use raft_core::{
    Action, Body, Boot, Bytes, ClusterId, Configuration, Entry, Index, Input, Options, Payload,
    RequestId, Session, Span, StorageId, Term,
};

use super::comparisons::{follower, receive};
use super::journal::Journal;
use super::subject::{FETCHES, LEADS, Subject, append, deferring, id, member, sent, taken};

const SECOND: Span = Span(1_000_000_000);

/// Compares the states after an entry. The hashes of the nodes from 2 on differ from the subject's by these numbers.
pub(super) fn compare<const PEERS: usize>(
    subject: &mut Subject<Journal>,
    index: u64,
    differences: [u64; PEERS],
) -> Vec<Output<Journal>> {
    let index = Index(index);
    subject.receive(2, Session::default(), Body::CompareStates { index });
    let own = subject.frozen.take().unwrap().hash();
    let said = sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own))));
    let own = said.iter().find_map(|(.., body)| match body {
        Body::StateHash { hash, .. } => Some(*hash),
        _ => None,
    });
    let mut outputs = Vec::new();
    for (from, difference) in (2..).zip(differences) {
        let (encoding, hash) = (1, own.unwrap() ^ difference);
        let body = Body::StateHash {
            index,
            encoding,
            hash,
        };
        outputs.extend(subject.receive(from, Session::default(), body));
    }
    outputs
}

#[test]
fn a_snapshot_of_a_wrong_state_that_is_finished_late_is_not_served() {
    let mut subject = follower();
    receive(&mut subject, 5);
    let snapshot = taken(&subject.act(|replica, at| replica.snapshot(at, RequestId(1)))).remove(0);
    compare(&mut subject, 5, [1, 1]);
    assert!(subject.replica.is_wrong());
    receive(&mut subject, 9);
    compare(&mut subject, 9, [0, 0]);
    assert!(!subject.replica.is_wrong());
    subject.tell(Input::SnapshotTaken { snapshot });
    let question = Body::FetchSnapshot {
        id: None,
        at_least: Index(1),
        offset: 0,
    };
    let outputs = subject.receive(3, FETCHES, question);
    let served = outputs.iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Read(read)) => Some(read.id),
        _ => None,
    });
    assert_ne!(served, Some(id(1, 5)), "the state after entry 5 was wrong");
}

#[test]
fn no_snapshot_is_fetched_from_a_node_that_is_known_to_be_wrong() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5, [0, 1]);
    assert_eq!(
        subject.replica.diagnostics().divergence.unwrap().differ,
        [member(3)]
    );
    let (id, source) = (id(1, 9), member(3));
    let said = sent(&subject.receive(2, LEADS, Body::InstallSnapshot { id, source }));
    let mut requests = said
        .iter()
        .filter(|(.., body)| matches!(body, Body::FetchSnapshot { .. }));
    let (_, session, _) = requests.next().unwrap();
    // Node 3 has restarted, and does not know of the verdict.
    let part = Body::SnapshotChunk {
        id,
        offset: 0,
        total: 4,
        bytes: Bytes::from_static(b"part"),
    };
    subject.receive_of(Boot(2), 3, *session, part);
    let outputs =
        subject.act(|replica, at| replica.complete(at, SnapshotDone::ReceiveBegun(id, 4, Ok(0))));
    let writes = |output: &Output<Journal>| matches!(output, Output::Job(SnapshotJob::Receive(..)));
    assert!(
        !outputs.iter().any(writes),
        "the snapshot of node 3 is stored"
    );
}

/// The others sent reminders to a removed member until the next comparison, and a cluster of one never compares.
#[test]
fn a_wrong_member_is_reminded_until_it_is_removed() {
    let reminds = |subject: &mut Subject<Journal>| {
        let said = sent(&subject.follow_for(Span(5 * SECOND.0)));
        said.iter()
            .any(|(to, _, body)| *to == 3 && matches!(body, Body::StateWrong { .. }))
    };
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5, [0, 1]);
    assert!(reminds(&mut subject));
    let others = Configuration::of_voters([1, 2].map(member));
    let removal = Entry {
        id: id(1, 6),
        payload: Payload::Configuration(others.into()),
    };
    subject.receive(2, LEADS, append(id(1, 5), 6, vec![removal]));
    assert!(!reminds(&mut subject));
}

#[test]
fn a_verdict_outlasts_solo() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5, [1, 1]);
    assert!(subject.replica.is_wrong());
    let outputs = subject.tell(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(9),
        term_min: Term(0),
    });
    let is_done = outputs
        .iter()
        .any(|output| matches!(output, Output::Done { .. }));
    assert!(
        !is_done || subject.replica.is_wrong(),
        "solo succeeds, and the same state is no longer wrong; token {:?}",
        subject.replica.leadership(subject.now).token
    );
}

#[test]
fn a_held_command_that_was_computed_from_a_wrong_state_is_not_appended() {
    let mut subject = Subject::leader(deferring(true, Options::default()), Journal::default());
    subject.set(Setting::CompareInterval(SECOND));
    subject.write(3);
    let done = subject.task.take().unwrap().run();
    subject.act(|replica, at| replica.propose_in_term(at, RequestId(4), Term(1), &Serde(4)));
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(1) });
    assert!(subject.replica.is_wrong());
    let last = subject.replica.status().last;
    subject.act(|replica, at| replica.complete(at, done));
    assert_eq!(
        subject.replica.status().last,
        last,
        "appended after the verdict"
    );
}

#[test]
fn a_reminder_counts_after_a_comparison_without_a_majority() {
    let mut subject = follower();
    receive(&mut subject, 9);
    compare(&mut subject, 9, [1, 2]);
    assert!(!subject.replica.is_wrong());
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(5) });
    assert!(subject.replica.is_wrong(), "the reminder is ignored");
}

/// Regression: only the leader reminded a node that had restarted, and the leader may have restarted, too.
#[test]
fn a_follower_reminds_a_wrong_member_that_sends_it_nothing() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5, [0, 1]);
    let reminder = (3, Session::default(), Body::StateWrong { index: Index(5) });
    assert!(!sent(&subject.tell(Input::Tick)).contains(&reminder));
    subject.now = subject.now + Options::default().election_timeout;
    assert!(sent(&subject.tell(Input::Tick)).contains(&reminder));
}

/// Regression: a reminder overtook the last hash, and the alert named only one node of the majority.
#[test]
fn a_comparison_after_a_reminder_raises_an_alert() {
    let mut subject = follower();
    receive(&mut subject, 5);
    subject.receive(2, Session::default(), Body::StateWrong { index: Index(5) });
    let outputs = compare(&mut subject, 5, [1, 1]);
    let is_alert = |output: &Output<Journal>| matches!(output, Output::Action(Action::Alert(_)));
    assert!(outputs.iter().any(is_alert));
    assert!(!compare(&mut subject, 5, [1, 1]).iter().any(is_alert));
}

#[test]
fn a_divergence_names_all_members_that_differ_from_the_majority() {
    let mut subject = follower();
    receive(&mut subject, 5);
    let configuration = Configuration {
        learners: [member(4)].into(),
        ..Configuration::of_voters([1, 2, 3].map(member))
    };
    let addition = Entry {
        id: id(1, 6),
        payload: Payload::Configuration(configuration.into()),
    };
    subject.receive(2, LEADS, append(id(1, 5), 6, vec![addition]));
    compare(&mut subject, 6, [0, 1, 2]);
    assert_eq!(
        subject
            .replica
            .diagnostics()
            .divergence
            .unwrap()
            .to_string(),
        "after entry 6, the states of nodes 3 and 4 differ from that of nodes 1 and 2"
    );
}

/// Node 3 never answers. A replica waits for it for half of the interval between comparisons.
#[test]
fn a_later_comparison_has_its_own_wait_for_missing_hashes() {
    let mut subject = follower();
    receive(&mut subject, 5);
    compare(&mut subject, 5, [1]);
    subject.follow_for(Span::from_millis(300));
    receive(&mut subject, 9);
    compare(&mut subject, 9, [1]);
    subject.follow_for(Span::from_millis(499));
    assert_eq!(subject.replica.diagnostics().divergence, None);
    subject.follow_for(Span::from_millis(1));
    assert_eq!(
        subject.replica.diagnostics().divergence.unwrap().index,
        Index(9)
    );
}
