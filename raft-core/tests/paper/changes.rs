//! Membership changes in progress: which quorums count, and how long the leader waits for new voters (§6, dissertation
//! §4.2.1).

use raft_core::{
    AppendOutcome, Body, ChangeRefusal, Configuration, DiskHealth, Index, Input, MemberChange,
    MembershipChange, NodeId, Options, Outcome, Rejection, RequestId, Restored, Session, Span,
};

use super::group::{Group, add_voter, remove};
use super::membership::{configuration_entry, of};
use super::outsiders::removing;
use super::subject::{Subject, append, bodies, empty, id, member, outcomes, session};

fn refused(refusal: ChangeRefusal) -> Outcome {
    Outcome::Rejected(Rejection::Change(refusal))
}

/// Returns node 1 as the leader of the voters 2 and 3 and the learners 4 and 5.
fn with_learners() -> Subject {
    let configuration = Configuration {
        learners: [4, 5].map(member).into(),
        ..of(&[1, 2, 3])
    };
    let restored = Restored {
        configuration: configuration.into(),
        ..empty(3)
    };
    let mut subject = Subject::from_store(5, restored, Options::default());
    subject.elect();
    subject
}

#[test]
fn learners_do_not_count_towards_commits() {
    let mut subject = with_learners();
    subject.matched(4, 1);
    subject.matched(5, 1);
    assert_eq!(subject.commit(), 0, "on three of five nodes");
    subject.matched(2, 1);
    assert_eq!(subject.commit(), 1);
}

/// A majority of the new voters may include only one of the old ones (§6).
#[test]
fn a_joint_configuration_needs_a_majority_of_the_old_voters() {
    let mut subject = with_learners();
    (2..=5).for_each(|peer| drop(subject.matched(peer, 1)));
    let promote = [4, 5].map(|node| MemberChange::Promote { node: NodeId(node) });
    let (request, change) = (RequestId(1), MembershipChange::new(promote));
    subject.settle(Input::ChangeMembership { request, change });
    subject.confirm(&[4, 5]);
    assert!(subject.node.status().configuration.is_joint());
    subject.matched(4, 3);
    subject.matched(5, 3);
    assert_eq!(subject.commit(), 1, "on three of five nodes");
    subject.matched(2, 3);
    assert!(subject.commit() >= 3);
}

#[test]
fn a_voter_being_removed_does_not_count_towards_commits() {
    let mut subject = removing();
    subject.matched(3, 3);
    assert_eq!(subject.commit(), 2);
    subject.matched(2, 3);
    assert_eq!(subject.commit(), 3);
}

// Rule S26.
#[test]
fn no_other_change_begins_while_a_new_voter_catches_up() {
    let mut group = Group::led(3);
    let first = group.changes(1, &[add_voter(4)]);
    let status = group.nodes[&1].status();
    assert!(status.commit_index >= status.configured.index);
    let second = group.changes(1, &[remove(3)]);
    let expected = refused(ChangeRefusal::InProgress);
    assert_eq!(group.outcome(second), Some(expected));
    assert_eq!(group.outcome(first), None);
}

/// Returns node 1 as the leader of nodes 2 and 3. Node 4 is to become a voter once it has caught up; the committed
/// entry 2 made it a learner. Entry 3 is a command.
fn catching_up(options: Options) -> Subject {
    let mut subject = Subject::with(3, options);
    subject.elect();
    subject.matched(2, 1);
    let (request, change) = (RequestId(7), MembershipChange::new([add_voter(4)]));
    subject.settle(Input::ChangeMembership { request, change });
    subject.matched(2, 2);
    subject.propose(1);
    assert_eq!((subject.last(), subject.commit()), (id(1, 3), 2));
    subject
}

/// Checks that the leader of [`catching_up`] has removed node 4 again, and refuses the change once that is committed.
#[track_caller]
fn assert_given_up(subject: &mut Subject) {
    assert!(!subject.node.status().configuration.contains(member(4)));
    let last = subject.last().index.0;
    let mut said = subject.matched(2, last);
    said.extend(subject.matched(3, last));
    let expected = refused(ChangeRefusal::NotCaughtUp(NodeId(4)));
    assert!(outcomes(&said).contains(&(7, expected)));
}

/// A round ends at the entry that was last when the round began. After a slow round, as much remains to be sent as
/// before.
#[test]
fn a_new_voter_is_given_up_after_too_many_slow_rounds() {
    let options = Options {
        catch_up_rounds: 2,
        ..Options::default()
    };
    let mut subject = catching_up(options);
    let slow = Span(options.election_timeout.0 + 1);
    subject.now = subject.now + slow;
    assert_eq!(outcomes(&subject.matched_since(4, 2, 2)), []);
    subject.matched(2, 3);
    subject.propose(2);
    subject.now = subject.now + slow;
    assert!(subject.node.status().configuration.contains(member(4)));
    assert_eq!(outcomes(&subject.matched_since(4, 2, 3)), []);
    assert_given_up(&mut subject);
}

/// Receiving a snapshot takes long, but leaves no more to send than any other round.
#[test]
fn a_snapshot_gives_a_new_voter_one_more_round() {
    let options = Options {
        catch_up_rounds: 1,
        ..Options::default()
    };
    let mut subject = catching_up(options);
    subject.take_snapshot();
    let added = Session {
        added: Index(2),
        ..session(1)
    };
    let blank = Body::AppendReply(AppendOutcome::Blank);
    let offered = bodies(&subject.receive(4, 1, added, blank));
    assert!(matches!(offered[..], [Body::InstallSnapshot { .. }]));
    subject.time_out();
    let slow = Span(options.election_timeout.0 + 1);
    subject.now = subject.now + slow;
    assert_eq!(outcomes(&subject.matched_since(4, 2, 2)), []);
    subject.matched(2, 3);
    subject.now = subject.now + slow;
    assert!(subject.node.status().configuration.contains(member(4)));
    assert_eq!(outcomes(&subject.matched_since(4, 2, 3)), []);
    assert_given_up(&mut subject);
}

/// Regression: after a new node was attached, it answered for some milliseconds that it was not a member.
#[test]
fn a_new_voter_has_caught_up_once_it_knows_its_configuration() {
    let mut subject = catching_up(Options::default());
    let before = subject.last();
    subject.matched_since(4, 2, 1);
    assert_eq!(subject.last(), before);
    subject.matched_since(4, 2, 2);
    subject.confirm(&[2]);
    subject.matched_since(4, 2, before.index.0 + 1);
    assert!(subject.node.status().configuration.is_joint());
}

#[test]
fn any_event_after_the_timeout_gives_up_a_silent_new_voter() {
    let options = Options::default();
    let mut subject = catching_up(options);
    subject.now = subject.now + options.catch_up_timeout;
    subject.step(Input::Propose {
        request: RequestId(2),
        command: raft_core::Bytes::from_static(b"x"),
    });
    assert_given_up(&mut subject);
}

/// Regression: the disk was too small for the snapshot. The new node asked for its first part again and again, which passed
/// for progress, and the change never ended.
#[test]
fn a_new_voter_whose_disk_stays_full_is_given_up() {
    let options = Options::default();
    let mut subject = catching_up(options);
    let reply = |subject: &mut Subject, disk| {
        let body = Body::HeartbeatReply {
            round: raft_core::Round(0),
            received: Index(0),
            matched: Index(0),
            promised: Span(0),
            disk,
        };
        let added = Session {
            added: Index(2),
            ..session(1)
        };
        outcomes(&subject.receive(4, 1, added, body))
    };
    let nearly = Span(options.catch_up_timeout.0 - 1);
    for disk in [DiskHealth::Full, DiskHealth::Healthy, DiskHealth::Full] {
        assert_eq!(reply(&mut subject, disk), []);
        subject.now = subject.now + nearly;
    }
    assert_eq!(reply(&mut subject, DiskHealth::Full), []);
    subject.now = subject.now + Span(1);
    assert!(subject.node.status().configuration.contains(member(4)));
    assert_eq!(reply(&mut subject, DiskHealth::Full), []);
    assert_given_up(&mut subject);
}

/// The joint configuration is known to be committed, but a later one may exist (S26, S28).
#[test]
fn a_new_leader_ends_a_joint_phase_after_its_first_commit() {
    let mut subject = Subject::new(3);
    let joint = of(&[1, 2, 3]).joint_with(&of(&[1, 2]));
    let entries = vec![configuration_entry(1, 1, joint.clone())];
    let appended = subject.envelope(2, 1, session(1), append(id(0, 0), 1, entries));
    subject.settle(Input::Receive(appended));
    assert_eq!(subject.commit(), 1);
    subject.elect();
    subject.matched_since(2, 1, 1);
    assert_eq!(subject.last(), id(2, 2));
    assert_eq!(subject.node.status().configuration, &joint);
    subject.matched_since(2, 1, 2);
    assert_eq!(subject.last(), id(2, 3));
    assert_eq!(subject.node.status().configuration, &of(&[1, 2]));
}

/// With a change, the target's log could not be complete.
#[test]
fn no_membership_change_begins_during_a_leadership_transfer() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    group.transfer(1, Some(2));
    let change = group.changes(1, &[remove(3)]);
    let busy = Rejection::Busy(raft_core::Quota::Leader);
    assert_eq!(group.outcome(change), Some(Outcome::Rejected(busy)));
}

/// A change that began earlier continues after the transfer.
#[test]
fn a_pending_change_appends_nothing_during_a_leadership_transfer() {
    let mut subject = catching_up(Options::default());
    let (request, to) = (RequestId(8), Some(NodeId(2)));
    subject.settle(Input::TransferLeadership { request, to });
    subject.matched_since(4, 2, 3);
    assert_eq!(subject.last(), id(1, 3), "the new voter has caught up");
    subject.now = subject.now + Options::default().election_timeout;
    subject.settle(Input::Tick);
    assert_eq!(subject.last(), id(1, 4));
    subject.confirm(&[2]);
    subject.matched_since(4, 2, 4);
    assert!(subject.node.status().configuration.is_voter(member(4)));
}
