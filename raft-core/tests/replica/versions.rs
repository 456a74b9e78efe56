//! Agreements on versions: whose answers count, and what the leader learns about new members.

use raft_core::replica::{Output, ReplicaInput, RequestError};
use raft_core::{
    Action, AppendOutcome, Body, ChangeRefusal, Control, Index, Input, MemberChange,
    MembershipChange, NodeId, Options, Payload, Rejection, RequestId, Versions,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, member, replies, sent};

/// Returns a leader that has asked the nodes 2 and 3 for their versions.
fn asking() -> Subject<Journal> {
    let mut subject = Subject::leader_without_agreement(Journal::default());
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

#[test]
fn a_forwarded_change_has_the_versions_of_only_the_members_that_it_adds() {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    let versions = subject.replica.known_versions();
    for node in [4, 5] {
        subject.replica.report(
            subject.now,
            ReplicaInput::Introduced(member(node), versions),
        );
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

/// Returns the agreements that are written to the log.
fn agreements(outputs: &[Output<Journal>]) -> Vec<Versions> {
    let mut found = Vec::new();
    for output in outputs {
        if let Output::Action(Action::Persist(write)) = output {
            for entry in write.entries.iter() {
                if let Payload::Command(command) = &entry.payload {
                    found.extend(Versions::of_command(command));
                }
            }
        }
    }
    found
}

/// Lets the leader hear a member, and returns whether it then asks for versions.
fn asks_after_hearing(subject: &mut Subject<Journal>, node: u64) -> bool {
    let reply = Body::AppendReply(AppendOutcome::Matched(Index(2)));
    let sent = sent(&subject.receive(node, LEADS, reply));
    sent.iter().any(|(_, _, body)| *body == Body::AskVersions)
}

/// Returns a leader that has asked for versions by itself, and has the answer of node 2.
fn agreeing_by_itself() -> Subject<Journal> {
    let mut subject = Subject::leader_without_agreement(Journal::default());
    assert!(!asks_after_hearing(&mut subject, 2), "node 3 is silent");
    assert!(asks_after_hearing(&mut subject, 3));
    assert_eq!(agreements(&answer(&mut subject, 2)), []);
    subject
}

#[test]
fn a_leader_agrees_by_itself_once_it_hears_all_members() {
    let mut subject = agreeing_by_itself();
    let known = subject.replica.known_versions();
    assert_eq!(agreements(&answer(&mut subject, 3)), [known]);
    assert_eq!(subject.replica.agreed_versions(), known);
}

#[test]
fn an_automatic_agreement_yields_to_a_change_of_members() {
    let mut subject = agreeing_by_itself();
    let change = MembershipChange::new([MemberChange::AddLearner {
        member: member(4),
        address: "host4:1".into(),
    }]);
    let request = RequestId(1);
    let outputs = subject.tell(Input::ChangeMembership { request, change });
    assert_eq!(replies(&outputs), [], "the change is not refused");
    assert!(subject.replica.status().configuration.contains(member(4)));
    // The new member has not answered.
    assert_eq!(agreements(&answer(&mut subject, 3)), []);
}
