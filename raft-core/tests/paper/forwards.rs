//! Proposals that a follower forwards to its leader: how they are batched, what is kept, and which replies are valid.

use raft_core::{
    Action, Body, Bytes, Event, ForwardOutcome, Index, Input, NodeId, Options, Outcome, Payload,
    Rejection, RequestId, Session,
};

use super::subject::{
    Subject, append, bodies, id, log, outcomes, persists, proposals_session, sent, session,
};

/// Returns node 1 as a follower of node 2 in term 1.
fn following(options: Options) -> Subject {
    let mut subject = Subject::with(3, options);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    subject
}

/// Proposes commands of these sizes together, as requests from 1 on.
fn propose(subject: &mut Subject, sizes: &[usize]) -> Vec<Action> {
    for (request, size) in (1..).zip(sizes) {
        let input = Input::Propose {
            request: RequestId(request),
            command: Bytes::from(vec![7; *size]),
        };
        let at = subject.now;
        subject.node.handle(Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    actions
}

#[test]
fn forwarded_proposals_are_split_at_the_append_size_limit() {
    let mut subject = following(Options {
        append_bytes_max: 8,
        ..Options::default()
    });
    let said = bodies(&propose(&mut subject, &[4, 4, 4, 20, 4]));
    let messages = said.iter().filter_map(|body| match body {
        Body::ForwardProposals { commands } => Some(commands.iter().map(Bytes::len).collect()),
        _ => None,
    });
    let messages: Vec<Vec<usize>> = messages.collect();
    assert_eq!(messages, [vec![4, 4], vec![4], vec![20], vec![4]]);
}

/// Returned proposals would go to the next leader, but they count against the same limit as waiting ones.
#[test]
fn returned_proposals_beyond_the_limit_are_refused() {
    let leader = Some(NodeId(2));
    let refused = (2, Outcome::Rejected(Rejection::NotLeader { leader }));
    // Each takes 64 bytes in addition to its command.
    for (bytes, expected) in [(36, vec![]), (37, vec![refused])] {
        let mut subject = following(Options {
            uncommitted_bytes_max: 200,
            ..Options::default()
        });
        let questions = [1, 2].map(|request| {
            let said = subject.step(Input::Propose {
                request: RequestId(request),
                command: Bytes::from(vec![7; bytes]),
            });
            sent(&said).next().unwrap().session
        });
        let said = questions.map(|question| {
            let given_back = Body::ForwardProposalsReply {
                outcomes: vec![ForwardOutcome::NotLeader],
            };
            outcomes(&subject.receive(2, 1, question, given_back))
        });
        assert_eq!(said, [vec![], expected], "{bytes} bytes");
    }
}

/// Otherwise a caller could receive the entry of another command.
#[test]
fn a_reply_with_duplicate_or_missing_entries_is_refused() {
    let mut subject = following(Options::default());
    let said = propose(&mut subject, &[1, 1]);
    let question = sent(&said).next().unwrap().session;
    let answer = |indexes: &[u64]| Body::ForwardProposalsReply {
        outcomes: indexes
            .iter()
            .map(|index| ForwardOutcome::Appended(Index(*index)))
            .collect(),
    };
    for wrong in [&[1][..], &[2, 2], &[2, 1]] {
        subject.receive(2, 1, question, answer(wrong));
    }
    assert_eq!(subject.node.status().refused.stale_session, 3);
    subject.receive(2, 1, question, answer(&[1, 2]));
    let entries = log(&[(1, 1), (1, 2)]);
    let committed = subject.receive(2, 1, session(1), append(id(0, 0), 2, entries));
    let expected = [1, 2].map(|index| (index, Outcome::Committed(id(1, index))));
    assert_eq!(outcomes(&committed), expected);
}

/// A sender whose disk was rolled back may use a number again, for other proposals. With the kept
/// reply, their callers would receive the entries of the earlier ones.
#[test]
fn a_kept_reply_answers_repetitions_only_until_its_number_is_used_again() {
    let said = propose(&mut following(Options::default()), &[1]);
    let original = sent(&said).next().unwrap().session;
    // The lowest bit marks a repetition.
    let repeated = Session {
        added: Index(original.added.0 | 1),
        ..original
    };
    let mut leader = Subject::new(3);
    leader.elect();
    leader.matched(2, 1);
    let mut forward = |session, command: &'static [u8]| {
        let commands = vec![Bytes::from_static(command)];
        let message = leader.envelope(2, 1, session, Body::ForwardProposals { commands });
        let said = bodies(&leader.settle(Input::Receive(message)));
        let replies = said.into_iter().filter_map(|body| match body {
            Body::ForwardProposalsReply { outcomes } => Some(outcomes),
            _ => None,
        });
        Vec::from_iter(replies.flatten())
    };

    let appended = [ForwardOutcome::Appended(Index(2))];
    assert_eq!(forward(original, b"first"), appended);
    assert_eq!(forward(repeated, b"first"), appended);
    assert_eq!(forward(original, b"other"), []);
    assert_eq!(forward(repeated, b"other"), []);
    assert_eq!(leader.last(), id(1, 2));
}

/// During a transfer, a leader keeps forwarded proposals. If the transfer fails, it appends them.
#[test]
fn proposals_kept_during_a_transfer_are_appended_before_later_ones() {
    for requests_max in [1, 2] {
        keeps_order(requests_max);
    }
}

/// The leader keeps no more messages than this.
fn keeps_order(requests_max: u32) {
    let options = Options {
        requests_max,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.elect();
    subject.matched(2, 1);
    let transfer = Input::TransferLeadership {
        request: RequestId(1),
        to: Some(NodeId(2)),
    };
    subject.settle(transfer);
    let forwarded = |subject: &Subject, counter, command: &'static [u8]| {
        let numbered = proposals_session(counter);
        let commands = vec![Bytes::from_static(command)];
        Input::Receive(subject.envelope(3, 1, numbered, Body::ForwardProposals { commands }))
    };
    let first = forwarded(&subject, 1, b"first");
    assert_eq!(persists(&subject.step(first)).count(), 0);
    // More proposals arrive at the moment the transfer times out.
    let at = subject.now + Options::default().election_timeout;
    for input in [Input::Tick, forwarded(&subject, 2, b"second")] {
        subject.node.handle(Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    let written = persists(&actions).flat_map(|write| write.entries.iter());
    let commands = written.filter_map(|entry| match &entry.payload {
        Payload::Command(command) => Some(command.clone()),
        _ => None,
    });
    assert_eq!(commands.collect::<Vec<_>>(), ["first", "second"]);
}
