//! Identity checks of messages (P6).

use raft_core::{
    Action, Alert, AppendOutcome, Body, Boot, ClusterId, Envelope, GroupId, Index, Input, Refusal,
    Refused, RoleKind, Session, StorageId,
};

use super::membership::{configuration_entry, of};
use super::subject::{Subject, append, heartbeat, id, log, member, pre_vote_reply, sent, session};

fn heard(subject: &Subject) -> Envelope {
    *subject.envelope(2, 1, session(1), heartbeat(0, 1))
}

fn alerts(actions: &[Action]) -> Vec<Alert> {
    let alerts = actions.iter().filter_map(|action| match action {
        Action::Alert(alert) => Some(*alert),
        _ => None,
    });
    alerts.collect()
}

/// Checks that such messages are refused, counted and not answered, and that only the first raises an alert.
fn refused(change: impl Fn(&mut Envelope), refusal: Refusal) {
    let mut subject = Subject::new(3);
    for repetition in 0..3 {
        let mut envelope = heard(&subject);
        change(&mut envelope);
        let from = envelope.from.member;
        let actions = subject.step(Input::Receive(Box::new(envelope)));
        let expected = (repetition == 0).then_some(Alert::Refused { from, refusal });
        assert_eq!(alerts(&actions), expected.into_iter().collect::<Vec<_>>());
        assert_eq!(actions.len(), usize::from(repetition == 0));
    }
    assert_eq!(subject.term(), 0);
}

#[test]
fn a_message_of_another_cluster_or_group_is_refused() {
    refused(
        |envelope| envelope.from.cluster = ClusterId(2),
        Refusal::Foreign,
    );
    refused(
        |envelope| envelope.from.group = GroupId(2),
        Refusal::Foreign,
    );
}

#[test]
fn a_message_for_another_node_or_another_store_is_refused() {
    refused(|envelope| envelope.to = member(3), Refusal::Misaddressed);
    refused(
        |envelope| envelope.to.store = StorageId(9),
        Refusal::Misaddressed,
    );
    refused(
        |envelope| envelope.from.member = member(1),
        Refusal::Misaddressed,
    );
}

#[test]
fn a_message_from_an_earlier_boot_is_refused() {
    let mut subject = Subject::new(3);
    let mut newer = heard(&subject);
    newer.boot = Boot(5);
    subject.step(Input::Receive(Box::new(newer)));
    let older = heard(&subject);
    let actions = subject.step(Input::Receive(Box::new(older)));
    assert!(
        actions
            .iter()
            .all(|action| !matches!(action, Action::Send(_)))
    );
    assert_eq!(subject.node.status().refused.earlier_boot, 1);
}

/// A node that lost its disk has a new store ID and is another voter (M16).
#[test]
fn a_vote_of_another_store_of_the_same_node_does_not_count() {
    let mut subject = Subject::new(3);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    let mut reply = subject.envelope(2, 0, question, pre_vote_reply(true));
    reply.from.member.store = StorageId(999);
    subject.settle(Input::Receive(reply));
    assert_eq!(subject.role(), RoleKind::PreCandidate);
}

/// Two leaders in one term prove that some node broke a promise, for example after its disk was cloned.
#[test]
fn a_second_leader_in_one_term_is_reported_and_not_followed() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    let actions = subject.receive(3, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    assert!(matches!(alerts(&actions)[..], [Alert::TwoLeaders { .. }]));
    assert_eq!(subject.node.status().leader, Some(member(2)));
}

/// Returns a leader whose peer 2 has acknowledged entry 2 and then reported that it lacks it, and the session in which the
/// leader asks again.
fn suspicious_leader() -> (Subject, Session) {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    subject.matched(2, 2);
    subject.step(Input::PeerUnreachable { peer: member(2) });
    let suspected = subject.receive(2, 1, session(1), lacks_all());
    assert_eq!(alerts(&suspected), [], "the reply may be late");
    assert_eq!(sent(&suspected).count(), 0);
    let asked = subject.time_out();
    let question = sent(&asked).find(|envelope| envelope.to == member(2));
    let again = question.unwrap().session;
    (subject, again)
}

fn lacks_all() -> Body {
    Body::AppendReply(AppendOutcome::Conflict {
        previous: Index(2),
        hint: id(0, 0),
    })
}

/// The follower's disk was probably rolled back.
#[test]
fn a_follower_that_lost_acknowledged_entries_raises_an_alert() {
    let (mut subject, again) = suspicious_leader();
    let proven = subject.receive(2, 1, again, lacks_all());
    // The follower itself reports the same entry: the first one that it lacks.
    let alert = Alert::Forgot {
        peer: member(2),
        acknowledged: Index(2),
        lacks: Index(1),
    };
    assert_eq!(alerts(&proven), [alert]);
    let repeated = subject.receive(2, 1, again, lacks_all());
    assert_eq!(alerts(&repeated), [], "only the first raises an alert");
}

/// An acknowledgement overtook an earlier refusal, and the leader reported lost data. The operator was advised to replace a
/// healthy disk.
#[test]
fn a_refusal_that_an_acknowledgement_has_overtaken_raises_no_alert() {
    let (mut subject, again) = suspicious_leader();
    let has_all = Body::AppendReply(AppendOutcome::Matched(Index(2)));
    assert_eq!(alerts(&subject.receive(2, 1, again, has_all)), []);
    assert_eq!(alerts(&subject.time_out()), []);
}

/// An answer sent before the peer had the entry does not prove that its disk lost data.
#[test]
fn a_late_reply_does_not_count_as_data_loss() {
    let mut subject = Subject::new(3);
    subject.elect();
    for request in 1..=3 {
        subject.propose(request);
    }
    subject.matched(2, 4);
    let lacking = AppendOutcome::Conflict {
        previous: Index(2),
        hint: id(0, 0),
    };
    let late = subject.receive(2, 1, session(1), Body::AppendReply(lacking));
    assert_eq!(alerts(&late), []);
}

/// A member may have restarted before or after the membership change.
#[test]
fn known_boots_of_members_survive_a_membership_change() {
    let mut subject = Subject::new(3);
    let entries = vec![configuration_entry(1, 1, of(&[1, 2, 3, 4]))];
    let mut newer = subject.envelope(2, 1, session(1), append(id(0, 0), 0, entries));
    newer.boot = Boot(5);
    subject.step(Input::Receive(newer));
    assert_eq!(subject.last(), id(1, 1));
    let older = heard(&subject);
    subject.step(Input::Receive(Box::new(older)));
    assert_eq!(subject.node.status().refused.earlier_boot, 1);
}

#[test]
fn only_refusals_that_need_attention_count_as_unexpected() {
    let refused = Refused {
        foreign: 1,
        misaddressed: 2,
        malformed: 4,
        second_leader: 8,
        earlier_boot: 16,
        stale_session: 32,
        undurable: 64,
        stale_completions: 128,
        outdated: 256,
    };
    assert_eq!(refused.unexpected(), 15 + 256);
}
