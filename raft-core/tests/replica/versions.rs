//! Agreements on versions: whose answers count, and what the leader learns about new members.

use raft_core::replica::{Output, RequestError};
use raft_core::{
    Action, Body, ChangeRefusal, Control, EntryId, Input, MemberChange, MembershipChange, NodeId,
    Options, Rejection, RequestId,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, command, member, replies, sent};

/// Returns a leader that has asked the nodes 2 and 3 for their versions.
fn asking() -> Subject<Journal> {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.act(|replica, at| replica.agree_version(at, RequestId(1), 0));
    subject
}

/// Receives the answer of a node that runs the same program.
fn answer(subject: &mut Subject<Journal>, node: u64) -> Vec<Output<Journal>> {
    let versions = subject.replica.known_versions();
    subject.receive(node, LEADS, Body::KnownVersions { versions })
}

/// Lets the time for answers pass, and checks that the agreement is refused because of these nodes.
fn check_refused(mut subject: Subject<Journal>, nodes: &[NodeId]) {
    subject.now = subject.now + Options::default().election_timeout.times(2);
    let replies = replies(&subject.tell(Input::Tick));
    let [(1, Err(RequestError::Rejected(Rejection::Change(refusal))))] = replies[..] else {
        panic!("expected a refusal, found {replies:?}");
    };
    let ChangeRefusal::MembersOutdated(laggards) = refusal else {
        panic!("expected outdated members, found {refusal:?}");
    };
    assert_eq!(laggards.first(), nodes);
    assert_eq!(usize::try_from(laggards.count()), Ok(nodes.len()));
}

#[test]
fn a_refused_agreement_counts_and_names_the_silent_members() {
    check_refused(asking(), &[NodeId(2), NodeId(3)]);
}

/// The member may return with an older program.
#[test]
fn the_answer_of_a_member_that_became_unreachable_does_not_count() {
    let mut subject = asking();
    answer(&mut subject, 2);
    subject.tell(Input::PeerUnreachable { peer: member(2) });
    answer(&mut subject, 3);
    check_refused(subject, &[NodeId(2)]);
}

/// Returns a follower that has applied an agreement.
fn agreed_follower() -> Subject<Journal> {
    let mut leader = asking();
    answer(&mut leader, 2);
    let mut entries = vec![command(1)];
    for output in answer(&mut leader, 3) {
        if let Output::Action(Action::Persist(write)) = output {
            entries.extend(write.entries.iter().cloned());
        }
    }
    let mut follower = Subject::follower(Options::default(), Journal::default());
    follower.receive(2, LEADS, append(EntryId::ZERO, 2, entries));
    follower
}

#[test]
fn a_forwarded_change_has_the_versions_of_only_the_members_that_it_adds() {
    let mut subject = agreed_follower();
    let versions = subject.replica.known_versions();
    for node in [4, 5] {
        subject.replica.introduce(member(node), versions);
    }
    let change = MembershipChange::new([MemberChange::AddLearner {
        member: member(5),
        address: "host5:1".into(),
    }]);
    let outputs = subject.tell(Input::ChangeMembership {
        request: RequestId(2),
        change: change.clone(),
    });
    let control = Control::AddMembers {
        change: Box::new(change),
        newcomers: vec![(member(5), versions)],
    };
    let bodies = Vec::from_iter(sent(&outputs).into_iter().map(|(_, _, body)| body));
    assert_eq!(bodies, [Body::ForwardControl { control }]);
}
