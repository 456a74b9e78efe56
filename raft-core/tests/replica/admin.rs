//! Requests of operators at a follower, which take several steps.

use raft_core::replica::{Admin, AdminStep, LeaveRefusal, RequestError};
use raft_core::{
    Body, ChangeRefusal, Configuration, Entry, EntryId, MemberChange, MembershipChange, NodeId,
    Options, Outcome, Payload, Rejection, RequestId, Span,
};

use super::journal::Journal;
use super::subject::{LEADS, Subject, append, id, member};

const REQUEST: RequestId = RequestId(1);
const TIMEOUT: Span = Span::from_millis(30_000);
const NO_LEADER: RequestError = RequestError::Rejected(Rejection::NotLeader { leader: None });

/// A follower with its administration.
struct Follower(Subject<Journal>, Admin);

impl Follower {
    fn new() -> Self {
        let options = Options::default();
        Self(
            Subject::follower(options, Journal::default()),
            Admin::new(&options, TIMEOUT),
        )
    }

    /// Begins to attach node 4.
    fn attaching() -> Self {
        let mut this = Self::new();
        let step = (this.1).attach(
            this.0.now,
            &this.0.replica.status(),
            REQUEST,
            addition(None),
        );
        assert_eq!(step, AdminStep::Change(addition(None)));
        this
    }

    /// Begins to move node 3.
    fn moving(expect: Option<EntryId>) -> (Self, AdminStep) {
        let (mut this, to) = (Self::new(), (NodeId(3), "new".to_string()));
        let step = (this.1).move_member(this.0.now, &this.0.replica.status(), REQUEST, to, expect);
        (this, step)
    }

    fn fail(&mut self, error: RequestError) -> Option<AdminStep> {
        (self.1).finished(self.0.now, &self.0.replica.status(), REQUEST, Err(error))
    }

    /// Receives a committed configuration as the next entry.
    fn configure(&mut self, configuration: Configuration) {
        let previous = self.0.replica.status().last;
        let id = id(1, previous.index.0 + 1);
        self.1.configured(id, &configuration);
        let payload = Payload::Configuration(configuration.into());
        (self.0).receive(
            2,
            LEADS,
            append(previous, id.index.0, vec![Entry { id, payload }]),
        );
    }

    fn poll(&mut self) -> Option<AdminStep> {
        self.0
            .follow_for(self.1.next_deadline().unwrap() - self.0.now);
        Some(self.1.poll(self.0.now, &self.0.replica.status())?.1)
    }
}

fn addition(expect: Option<EntryId>) -> MembershipChange {
    let (member, address) = (member(4), String::new());
    let mut change = MembershipChange::new([MemberChange::AddVoter { member, address }]);
    change.expect = expect;
    change
}

fn configuration(voters: &[u64], learners: &[u64]) -> Configuration {
    Configuration {
        learners: learners.iter().copied().map(member).collect(),
        ..Configuration::of_voters(voters.iter().copied().map(member))
    }
}

fn stale(found: EntryId) -> RequestError {
    Rejection::Change(ChangeRefusal::Stale { found }).into()
}

/// The request failed at once if the leader had ended before its first step.
#[test]
fn an_attachment_waits_for_its_first_leader_and_then_fails_without_effect() {
    let mut follower = Follower::attaching();
    let start = follower.0.now;
    let answer = loop {
        match follower.fail(NO_LEADER) {
            None => assert!(matches!(follower.poll(), Some(AdminStep::Change(_)))),
            Some(step) => break step,
        }
    };
    assert_eq!(answer, AdminStep::Answer(Err(NO_LEADER)));
    assert_eq!(follower.0.now - start, TIMEOUT);
    assert_eq!(follower.1.next_deadline(), None);
}

/// A leader that hands over is busy, and so is a node with many requests.
#[test]
fn an_attachment_waits_for_a_busy_node() {
    let busy = Rejection::Busy(raft_core::Quota::Leader).into();
    assert_eq!(Follower::attaching().fail(busy), None);
}

#[test]
fn an_attachment_does_not_wait_for_another_change() {
    let busy = Rejection::Change(ChangeRefusal::InProgress).into();
    assert_eq!(
        Follower::attaching().fail(busy),
        Some(AdminStep::Answer(Err(busy)))
    );
}

#[test]
fn an_interrupted_attachment_continues_on_the_configuration_that_it_has_checked() {
    let mut follower = Follower::attaching();
    follower.configure(configuration(&[1, 2, 3], &[4]));
    assert_eq!(follower.fail(RequestError::Unknown), None);
    assert_eq!(
        follower.poll(),
        Some(AdminStep::Change(addition(Some(id(1, 1)))))
    );
    follower.configure(configuration(&[1, 2, 3, 4], &[]));
    assert_eq!(follower.fail(RequestError::Unknown), None);
    assert_eq!(
        follower.poll(),
        Some(AdminStep::Answer(Ok(Outcome::Changed(id(1, 2)))))
    );
}

#[test]
fn a_move_continues_with_the_configuration_of_the_leader() {
    let (mut follower, first) = Follower::moving(None);
    assert!(matches!(first, AdminStep::Verify { member: found, .. } if found.member == member(3)));
    assert_eq!(follower.fail(stale(id(1, 1))), None);
    assert_eq!(follower.poll(), None);
    follower.configure(configuration(&[1, 2, 3], &[4]));
    let next = follower.poll();
    assert!(
        matches!(next, Some(AdminStep::Verify { change, .. }) if change.expect == Some(id(1, 1)))
    );
}

#[test]
fn a_move_does_not_revert_another_one() {
    let (mut follower, _) = Follower::moving(None);
    assert_eq!(follower.fail(stale(id(1, 1))), None);
    let mut moved = configuration(&[1, 2, 3], &[]);
    moved.addresses.insert(member(3), "other".to_string());
    follower.configure(moved);
    assert_eq!(
        follower.poll(),
        Some(AdminStep::Answer(Err(stale(id(1, 1)))))
    );
    let (_, refused) = Follower::moving(Some(id(1, 7)));
    assert_eq!(refused, AdminStep::Answer(Err(stale(EntryId::ZERO))));
}

#[test]
fn a_node_may_leave_only_after_its_removal() {
    let mut follower = Follower::new();
    let status = follower.0.replica.status();
    assert_eq!(
        Admin::check_solo(&status),
        Err(LeaveRefusal::OtherVoters(2))
    );
    assert_eq!(
        Admin::check_reset(&status),
        Err(LeaveRefusal::StillAMember(NodeId(1)))
    );
    follower.configure(configuration(&[2, 3], &[]));
    assert_eq!(Admin::check_reset(&follower.0.replica.status()), Ok(()));
}

/// A voter could be reset as soon as it had stored its removal. If the leader failed before the commit, the others could need
/// its vote for an election, and stayed without a leader.
#[test]
fn a_voter_may_leave_only_once_its_removal_is_committed() {
    let removal = id(1, 1);
    let commit = append(removal, 1, Vec::new());
    let report = Body::NotAMember {
        configured: removal,
    };
    for news in [commit, report] {
        let Follower(mut subject, _) = Follower::new();
        let entry = Entry {
            id: removal,
            payload: Payload::Configuration(configuration(&[2, 3], &[]).into()),
        };
        subject.receive(2, LEADS, append(EntryId::ZERO, 0, vec![entry]));
        assert_eq!(subject.replica.status().configured, removal);
        assert_eq!(
            Admin::check_reset(&subject.replica.status()),
            Err(LeaveRefusal::StillAMember(NodeId(1)))
        );
        subject.receive(2, LEADS, news);
        assert_eq!(Admin::check_reset(&subject.replica.status()), Ok(()));
    }
}

/// The wait for the first leader must not count against the wait for the next one.
#[test]
fn an_attachment_waits_the_whole_timeout_for_its_second_leader() {
    let mut follower = Follower::attaching();
    assert_eq!(follower.fail(NO_LEADER), None);
    follower.0.follow_for(Span::from_millis(10_000));
    let again = (follower.1).poll(follower.0.now, &follower.0.replica.status());
    assert_eq!(
        again,
        Some((REQUEST, AdminStep::Change(addition(Some(EntryId::ZERO)))))
    );
    // The node catches up as a learner, until the leader fails.
    follower.configure(configuration(&[1, 2, 3], &[4]));
    follower.0.follow_for(Span::from_millis(21_000));
    assert_eq!(follower.fail(RequestError::Unknown), None);
}

/// A server refuses new requests at a removed node, which may never hear of a leader again.
#[test]
fn an_attachment_without_effect_ends_when_its_node_is_removed() {
    let mut follower = Follower::attaching();
    assert_eq!(follower.fail(NO_LEADER), None);
    follower.configure(configuration(&[2, 3], &[]));
    let step = follower.poll();
    assert!(matches!(step, Some(AdminStep::Answer(Err(_)))), "{step:?}");
}

/// An operator gave up on the first command, attached the node with a second one, and then detached it.
#[test]
fn a_waiting_attachment_does_not_revert_a_removal() {
    let mut follower = Follower::attaching();
    assert_eq!(follower.fail(NO_LEADER), None);
    follower.configure(configuration(&[1, 2, 3], &[4]));
    follower.configure(configuration(&[1, 2, 3, 4], &[]));
    follower.configure(configuration(&[1, 2, 3], &[]));
    assert_eq!(
        follower.poll(),
        Some(AdminStep::Answer(Err(stale(id(1, 3)))))
    );
}

/// The request was reported as done, although the node was a member at another address.
#[test]
fn a_waiting_attachment_of_a_member_is_checked_like_any_other() {
    let mut follower = Follower::attaching();
    assert_eq!(follower.fail(NO_LEADER), None);
    let mut elsewhere = configuration(&[1, 2, 3, 4], &[]);
    elsewhere.addresses.insert(member(4), "other".to_string());
    follower.configure(elsewhere);
    assert_eq!(
        follower.poll(),
        Some(AdminStep::Change(addition(Some(id(1, 1)))))
    );
    let refused = Rejection::Change(ChangeRefusal::AlreadyAMember(NodeId(4))).into();
    assert_eq!(
        follower.fail(refused),
        Some(AdminStep::Answer(Err(refused)))
    );
}

#[test]
fn the_number_of_attachments_is_bounded() {
    let Follower(subject, mut admin) = Follower::new();
    let status = subject.replica.status();
    let steps =
        (0..100).map(|id| admin.attach(subject.now, &status, RequestId(id), addition(None)));
    assert_eq!(
        steps
            .filter(|step| matches!(step, AdminStep::Change(_)))
            .count(),
        64
    );
}

#[test]
fn an_attachment_waits_for_an_uncommitted_configuration_only_until_its_timeout() {
    let mut follower = Follower::attaching();
    assert_eq!(follower.fail(NO_LEADER), None);
    let Follower(mut subject, mut admin) = follower;
    let uncommitted = configuration(&[1, 2, 3], &[5]);
    admin.configured(id(1, 1), &uncommitted);
    let entry = Entry {
        id: id(1, 1),
        payload: Payload::Configuration(uncommitted.into()),
    };
    subject.receive(2, LEADS, append(EntryId::ZERO, 0, vec![entry]));

    let status = subject.replica.status();
    let last_wait = Span(TIMEOUT.0 - Options::default().heartbeat_interval.0);
    assert_eq!(admin.poll(subject.now + last_wait, &status), None);
    assert_eq!(
        admin.poll(subject.now + TIMEOUT, &status),
        Some((REQUEST, AdminStep::Answer(Err(NO_LEADER))))
    );
}

#[test]
fn a_move_that_is_refused_at_its_timeout_fails_at_once() {
    let (mut follower, _) = Follower::moving(None);
    follower.0.now = follower.0.now + Options::default().request_timeout;
    let refusal = stale(id(1, 1));
    assert_eq!(
        follower.fail(refusal),
        Some(AdminStep::Answer(Err(refusal)))
    );
    assert_eq!(follower.1.next_deadline(), None);
}
