//! Leaders and candidates whose disk stalls (`Options::disk_stall_timeout`) or is full.

use raft_core::{
    Action, Alert, Body, DiskHealth, ForwardOutcome, HandOverReason, Input, Member, NodeId,
    Observation, Options, Outcome, Rejection, RoleKind, Span, Time, TransferRefusal,
};

use super::subject::{
    Subject, append, bodies, id, latest_round, log, member, pre_vote_reply, request_vote, round_of,
    session,
};

/// Chosen so that it does not end together with a heartbeat interval.
const STALL: Span = Span::from_millis(1_010);

fn subject(voters: u64) -> Subject {
    let options = Options {
        disk_stall_timeout: STALL,
        ..Options::default()
    };
    Subject::with(voters, options)
}

fn handed_over(actions: &[Action]) -> Option<(Member, HandOverReason)> {
    actions.iter().find_map(|action| match action {
        Action::Observed(Observation::HandsOver { to, reason }) => Some((*to, *reason)),
        _ => None,
    })
}

fn alerts(actions: &[Action]) -> usize {
    let stalls = actions
        .iter()
        .filter(|action| **action == Action::Alert(Alert::DiskStalled));
    stalls.count()
}

/// Returns the leader of `voters` nodes with an unfinished write of a proposal, and that write.
fn stalling(voters: u64, able: &[u64]) -> (Subject, Vec<Action>) {
    let mut subject = subject(voters);
    subject.elect();
    for peer in able {
        subject.matched(*peer, 1);
    }
    let command = raft_core::Bytes::from_static(b"x");
    let request = raft_core::RequestId(1);
    let written = subject.step(Input::Propose { request, command });
    (subject, written)
}

/// Advances the time while these peers reply with healthy disks; returns all actions.
fn pass(subject: &mut Subject, time: Span, answering: &[u64]) -> Vec<Action> {
    let healthy: Vec<_> = answering
        .iter()
        .map(|peer| (*peer, DiskHealth::Healthy))
        .collect();
    pass_with(subject, time, &healthy)
}

fn beat_reply(round: u64, got: u64, disk: DiskHealth) -> Body {
    Body::HeartbeatReply {
        round: raft_core::Round(round),
        received: raft_core::Index(got),
        matched: raft_core::Index(got),
        promised: Span(0),
        disk,
    }
}

/// The same with the given state of each peer's disk.
fn pass_with(subject: &mut Subject, time: Span, answering: &[(u64, DiskHealth)]) -> Vec<Action> {
    let mut all = Vec::new();
    let until = subject.now + time;
    while subject.node.next_deadline().unwrap() <= until {
        let ticked = subject.time_out();
        let beat = bodies(&ticked)
            .iter()
            .any(|body| matches!(body, Body::Heartbeat { .. }));
        if beat {
            for (peer, disk) in answering {
                let got = subject.last().index.0;
                let body = beat_reply(round_of(&ticked), got, *disk);
                let term = subject.term();
                all.extend(subject.receive(*peer, term, session(term), body));
            }
        }
        all.extend(ticked);
    }
    subject.now = until;
    all
}

#[test]
fn each_stalled_write_raises_one_alert() {
    let (mut subject, written) = stalling(3, &[2]);
    let since = subject.now;
    let before = pass(&mut subject, Span(STALL.0 - 1), &[2, 3]);
    assert_eq!(alerts(&before), 0);
    assert_eq!(subject.node.next_deadline(), Some(since + STALL));
    assert_eq!(alerts(&pass(&mut subject, STALL, &[2, 3])), 1);
    // A later stall raises another alert.
    subject.persisted(&written);
    let again = subject.step(Input::Propose {
        request: raft_core::RequestId(2),
        command: raft_core::Bytes::from_static(b"y"),
    });
    assert_eq!(alerts(&again), 0);
    assert_eq!(alerts(&pass(&mut subject, STALL, &[2, 3])), 1);
}

#[test]
fn a_stalled_leader_hands_over_once_a_healthy_majority_replies() {
    let (mut subject, _) = stalling(3, &[2, 3]);
    subject.matched(3, 2);
    let said = pass(&mut subject, STALL, &[3]);
    // Node 2 did not reply, and nodes 1 and 3 would still need both disks for a majority.
    assert_eq!(handed_over(&said), None);
    let said = pass(&mut subject, Span::from_millis(100), &[2, 3]);
    let (to, reason) = handed_over(&said).unwrap();
    assert!([member(2), member(3)].contains(&to));
    assert_eq!(reason, HandOverReason::DiskStalled);
    assert_eq!(
        subject.role(),
        RoleKind::Leader,
        "until another node is leader"
    );
}

/// Regression: the leader and a follower stalled in the same moment. The follower still called its disk healthy, so the
/// leader gave up its leadership, and there was no leader until the disks recovered.
#[test]
fn a_stalled_leader_keeps_leading_if_a_follower_lacks_its_last_entry() {
    let (mut subject, _) = stalling(3, &[2, 3]);
    subject.matched(3, 2);
    let until = subject.now + Span(STALL.0 * 2);
    while subject.now < until {
        let mut said = subject.time_out();
        for (peer, got) in [(2, 1), (3, 2)] {
            if let Some(round) = latest_round(&said) {
                let (term, reply) = (subject.term(), beat_reply(round, got, DiskHealth::Healthy));
                said.extend(subject.receive(peer, term, session(term), reply));
            }
        }
        assert_eq!(handed_over(&said), None);
    }
    let said = pass(&mut subject, Span::from_millis(100), &[2, 3]);
    assert!(handed_over(&said).is_some());
}

/// Any other leader would wait for the same disk.
#[test]
fn a_leader_needed_for_the_majority_does_not_hand_over() {
    for (voters, answering) in [(2, &[2][..]), (3, &[2]), (4, &[2, 3])] {
        let (mut subject, _) = stalling(voters, answering);
        let said = pass(&mut subject, Span(STALL.0 * 5), answering);
        assert_eq!(handed_over(&said), None);
        assert_eq!(subject.role(), RoleKind::Leader);
        assert_eq!(alerts(&said), 1);
    }
}

#[test]
fn a_single_node_keeps_leading_while_its_disk_stalls() {
    let mut subject = subject(1);
    subject.settle(Input::Campaign);
    let command = raft_core::Bytes::from_static(b"x");
    let request = raft_core::RequestId(1);
    let written = subject.step(Input::Propose { request, command });
    let said = pass(&mut subject, Span(STALL.0 * 5), &[]);
    assert_eq!(subject.role(), RoleKind::Leader);
    assert_eq!((alerts(&said), handed_over(&said)), (1, None));
    subject.persisted(&written);
    assert_eq!(subject.commit(), 2);
}

/// The leader waits until the first transfer can no longer succeed.
#[test]
fn a_failed_hand_over_is_tried_again_after_a_pause() {
    let (mut subject, _) = stalling(3, &[2, 3]);
    let said = pass(&mut subject, Span::from_millis(1_900), &[2, 3]);
    let tries = |said: &[Action]| {
        let observed = said
            .iter()
            .filter(|a| matches!(a, Action::Observed(Observation::HandsOver { .. })));
        observed.count()
    };
    assert_eq!(tries(&said), 1);
    let said = pass(&mut subject, Span::from_millis(1_000), &[2, 3]);
    assert_eq!(tries(&said), 1);
}

/// The first write made only the term durable.
#[test]
fn a_follower_with_a_stalled_disk_does_not_campaign() {
    let mut subject = subject(3);
    let term = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(term));
    let written = subject.receive(2, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    let until = subject.now + STALL;
    subject.now = until;
    let said = subject.step(Input::Tick);
    assert_eq!((bodies(&said), alerts(&said)), (vec![], 1));
    for _ in 0..5 {
        assert_eq!(bodies(&subject.time_out()), []);
    }
    assert_eq!(bodies(&subject.settle(Input::Campaign)), []);
    subject.persisted(&written);
    let asked = bodies(&subject.time_out());
    assert!(matches!(asked[..], [Body::RequestPreVote { .. }, ..]));
    assert!(subject.now > Time(until.0));
}

/// Returns the leader of three nodes with a full disk, and the actions after it reported that.
fn full() -> (Subject, Vec<Action>) {
    let mut subject = subject(3);
    subject.elect();
    subject.matched(2, 1);
    let said = subject.step(Input::StorageFull);
    (subject, said)
}

#[test]
fn a_leader_without_disk_space_hands_over_once_others_have_space() {
    let (mut subject, said) = full();
    // The leader does not know the state of the other disks yet.
    assert_eq!(handed_over(&said), None);
    let peers = [(2, DiskHealth::Full), (3, DiskHealth::Healthy)];
    let said = pass_with(&mut subject, Span::from_millis(100), &peers);
    assert_eq!(handed_over(&said), None, "nodes 1 and 3 need another disk");
    let said = pass(&mut subject, Span::from_millis(100), &[2, 3]);
    assert_eq!(handed_over(&said).unwrap().1, HandOverReason::DiskFull);
}

#[test]
fn a_leader_hands_over_at_once_when_its_disk_is_full() {
    let mut subject = subject(3);
    subject.elect();
    subject.matched(2, 1);
    pass(&mut subject, Span::from_millis(100), &[2, 3]);
    let said = subject.step(Input::StorageFull);
    assert_eq!(handed_over(&said).unwrap().1, HandOverReason::DiskFull);
    let request = raft_core::RequestId(1);
    let command = raft_core::Bytes::from_static(b"x");
    let said = subject.step(Input::Propose { request, command });
    let outcome = Outcome::Rejected(Rejection::Transferring);
    assert!(said.contains(&Action::Resolve { request, outcome }));
}

/// All writes would wait until the transfer times out.
#[test]
fn a_transfer_to_a_node_with_an_unhealthy_disk_is_refused() {
    for (disk, refusal) in [
        (DiskHealth::Full, TransferRefusal::DiskFull(NodeId(2))),
        (DiskHealth::Stalled, TransferRefusal::DiskStalls(NodeId(2))),
    ] {
        let mut subject = subject(3);
        subject.elect();
        subject.matched(2, 1);
        let peers = [(2, disk), (3, DiskHealth::Healthy)];
        pass_with(&mut subject, Span::from_millis(100), &peers);
        let request = raft_core::RequestId(1);
        let to = Some(NodeId(2));
        let said = subject.step(Input::TransferLeadership { request, to });
        let refused = Outcome::Rejected(Rejection::Transfer(refusal));
        assert_eq!(super::subject::outcomes(&said), [(1, refused)]);
    }
}

/// Leadership would move between them without any benefit.
#[test]
fn a_leader_does_not_hand_over_if_all_disks_are_unhealthy() {
    for disk in [DiskHealth::Full, DiskHealth::Stalled] {
        let (mut subject, _) = full();
        let said = pass_with(&mut subject, Span(STALL.0 * 5), &[(2, disk), (3, disk)]);
        assert_eq!(handed_over(&said), None);
        assert_eq!(subject.role(), RoleKind::Leader);
    }
}

#[test]
fn a_follower_reports_the_state_of_its_disk_in_heartbeat_replies() {
    let mut subject = subject(3);
    let said = |subject: &mut Subject| {
        let beat = Body::Heartbeat {
            commit: raft_core::Index(0),
            read_index: raft_core::Index(0),
            round: raft_core::Round(1),
            promise: Span(0),
            priority: 0,
        };
        let said = bodies(&subject.receive(2, 1, session(1), beat));
        said.into_iter().find_map(|body| match body {
            Body::HeartbeatReply { disk, .. } => Some(disk),
            _ => None,
        })
    };
    subject.settle(Input::Tick);
    let term = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(term));
    assert_eq!(said(&mut subject), Some(DiskHealth::Healthy));
    subject.step(Input::StorageFull);
    assert_eq!(said(&mut subject), Some(DiskHealth::Full));
    assert_eq!(subject.node.status().disk, DiskHealth::Full);
    subject.step(Input::StorageAvailable);
    assert_eq!(said(&mut subject), Some(DiskHealth::Healthy));
}

#[test]
fn an_untargeted_transfer_prefers_a_healthy_disk_to_a_longer_log() {
    let mut subject = subject(3);
    subject.elect();
    subject.matched(2, 1);
    let peers = [(2, DiskHealth::Full), (3, DiskHealth::Healthy)];
    pass_with(&mut subject, Span::from_millis(100), &peers);
    let command = raft_core::Bytes::from_static(b"x");
    let request = raft_core::RequestId(1);
    subject.settle(Input::Propose { request, command });
    subject.matched(2, 2);
    let to = None;
    let request = raft_core::RequestId(2);
    let mut said = subject.settle(Input::TransferLeadership { request, to });
    said.extend(subject.matched(3, 2));
    let told = said.iter().find_map(|action| match action {
        Action::Send(envelope) if matches!(envelope.body, Body::TimeoutNow { .. }) => {
            Some(envelope.to)
        }
        _ => None,
    });
    assert_eq!(told, Some(member(3)));
}

/// This peer has the whole log but cannot append to it.
#[test]
fn a_leader_does_not_hand_over_to_a_full_disk() {
    let mut subject = subject(5);
    subject.elect();
    (2..=5).for_each(|peer| drop(subject.matched(peer, 1)));
    let healthy = [2, 3, 4].map(|peer| (peer, DiskHealth::Healthy));
    let peers = [&healthy[..], &[(5, DiskHealth::Full)]].concat();
    pass_with(&mut subject, Span::from_millis(100), &peers);
    let (to, _) = handed_over(&subject.step(Input::StorageFull)).unwrap();
    assert_ne!(to, member(5));
}

#[test]
fn a_leader_does_not_hand_over_to_silent_voters() {
    let mut subject = subject(3);
    subject.elect();
    subject.matched(2, 1);
    pass(&mut subject, Span::from_millis(100), &[2, 3]);
    let timeout = Options::default().election_timeout;
    for (silent, expected) in [(Span(timeout.0 - 1), true), (timeout, false)] {
        let mut subject = subject.clone();
        subject.now = subject.now + silent;
        let said = subject.step(Input::StorageFull);
        assert_eq!(handed_over(&said).is_some(), expected);
    }
}

/// Returns whether node 2 gets a pre-vote for `term`.
fn grants_pre_vote(subject: &mut Subject, term: u64) -> bool {
    let asked = Body::RequestPreVote { last: id(0, 0) };
    let said = bodies(&subject.receive(2, 0, session(term), asked));
    said.contains(&pre_vote_reply(true))
}

/// Regression: two of three disks were full. The third node won each pre-vote and no election, so terms rose without end.
#[test]
fn a_voter_whose_last_term_waits_for_space_grants_no_pre_vote() {
    let mut subject = subject(3);
    subject.settle(Input::Tick);
    subject.step(Input::StorageFull);
    assert!(grants_pre_vote(&mut subject, 1), "nothing waits yet");
    let adopted = subject.receive(2, 1, session(1), Body::StaleTerm);
    assert!(!grants_pre_vote(&mut subject, 2));
    subject.step(Input::StorageAvailable);
    assert!(grants_pre_vote(&mut subject, 2), "the write may be quick");
    subject.step(Input::StorageFull);
    assert!(!grants_pre_vote(&mut subject, 2));
    subject.persisted(&adopted);
    assert!(grants_pre_vote(&mut subject, 2), "there was space for it");
}

/// Regression: a candidate's next term discarded each vote of a slow disk before it was sent.
#[test]
fn a_voter_grants_no_pre_vote_until_its_last_vote_is_durable() {
    let mut subject = subject(3);
    let voted = subject.receive(2, 1, session(1), request_vote(id(0, 0)));
    assert!(!grants_pre_vote(&mut subject, 2));
    subject.step(Input::StorageFull);
    assert!(!grants_pre_vote(&mut subject, 2));
    subject.persisted(&voted);
    assert!(grants_pre_vote(&mut subject, 2));
}

/// The others may have space. If they have not, the cluster still gets a leader, for reads.
#[test]
fn a_node_with_a_full_disk_campaigns_only_if_no_other_does() {
    let mut subject = subject(3);
    subject.step(Input::StorageFull);
    let (begun, timeout) = (subject.now, Options::default().election_timeout);
    let campaigns = |said: &[Body]| {
        let mut said = said.iter();
        said.any(|body| matches!(body, Body::RequestPreVote { .. }))
    };
    while !campaigns(&bodies(&subject.time_out())) {}
    // It leaves three elections to the others. Each timeout is up to twice as long as the shortest one.
    let waited = subject.now - begun;
    assert!((4..8).contains(&(waited.0 / timeout.0)), "{waited:?}");
}

/// Regression: a follower was ready although the leader refused every write.
#[test]
fn a_follower_reports_a_full_leader_disk_until_the_next_append() {
    let mut subject = subject(3);
    let heard = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(heard));
    let request = raft_core::RequestId(1);
    let command = raft_core::Bytes::from_static(b"x");
    let said = subject.settle(Input::Propose { request, command });
    let asked = said.iter().find_map(|action| match action {
        Action::Send(envelope) => {
            let forwards = matches!(envelope.body, Body::ForwardProposals { .. });
            forwards.then_some(envelope.session)
        }
        _ => None,
    });
    let outcomes = vec![ForwardOutcome::StorageFull];
    let refused = Body::ForwardProposalsReply { outcomes };
    assert!(!subject.node.status().leader_full);
    subject.receive(2, 1, asked.unwrap(), refused);
    assert!(subject.node.status().leader_full);
    let mut later = subject.clone();
    subject.receive(2, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    assert!(!subject.node.status().leader_full, "it has space again");
    later.now = later.now + Span::from_millis(10_000);
    later.step(Input::Tick);
    assert!(
        !later.node.status().leader_full,
        "the state is unknown again"
    );
}

/// Returns the reply of the leader to a new proposal, if it has one at once.
fn proposed(subject: &mut Subject, request: u64) -> Option<Outcome> {
    let command = raft_core::Bytes::from_static(b"x");
    let request = raft_core::RequestId(request);
    let said = subject.step(Input::Propose { request, command });
    super::subject::outcomes(&said)
        .pop()
        .map(|(_, outcome)| outcome)
}

/// Regression: while the disks of two of three nodes were full, writes were accepted, and timed out.
#[test]
fn writes_are_refused_while_too_few_voters_have_disk_space() {
    let (full, healthy) = (DiskHealth::Full, DiskHealth::Healthy);
    let mut subject = subject(3);
    subject.elect();
    subject.matched(2, 1);
    let beat = Span::from_millis(100);
    pass_with(&mut subject, beat, &[(2, full), (3, healthy)]);
    assert_eq!(proposed(&mut subject, 1), None, "nodes 1 and 3 have space");
    pass_with(&mut subject, beat, &[(2, full), (3, full)]);
    let refused = Outcome::Rejected(Rejection::StorageFull);
    assert_eq!(proposed(&mut subject, 2), Some(refused));
    let found: Vec<Member> = subject.node.status().full_disks().collect();
    assert_eq!(found, [member(2), member(3)]);
    pass_with(&mut subject, beat, &[(2, healthy), (3, full)]);
    assert_eq!(proposed(&mut subject, 3), None);
}

/// Regression: after the loss of a leader, no node reported which disks were full.
#[test]
fn a_member_reports_a_full_disk_to_all_others() {
    let mut subject = subject(3);
    let told = |said: &[Action]| {
        let told = said.iter().filter_map(|action| match action {
            Action::Send(envelope) => match envelope.body {
                Body::DiskReport { disk } => Some((envelope.to, disk)),
                _ => None,
            },
            _ => None,
        });
        told.collect::<Vec<_>>()
    };
    let full = [2, 3].map(|peer| (member(peer), DiskHealth::Full));
    assert_eq!(told(&subject.step(Input::StorageFull)), full);
    assert_eq!(told(&subject.step(Input::Tick)), []);
    let again = subject.now + Options::default().election_timeout;
    assert!(subject.node.next_deadline().unwrap() <= again);
    subject.now = again;
    assert_eq!(told(&subject.step(Input::Tick)), full);
    let healthy = [2, 3].map(|peer| (member(peer), DiskHealth::Healthy));
    assert_eq!(told(&subject.step(Input::StorageAvailable)), healthy);
}

#[test]
fn a_node_names_the_full_disks_reported_to_it() {
    let mut subject = subject(3);
    let tell = |subject: &mut Subject, disk| {
        let body = Body::DiskReport { disk };
        subject.receive(2, 0, raft_core::Session::default(), body);
        subject.node.status().full_disks().collect::<Vec<_>>()
    };
    assert_eq!(tell(&mut subject, DiskHealth::Full), [member(2)]);
    assert_eq!(tell(&mut subject, DiskHealth::Healthy), []);
    assert_eq!(tell(&mut subject, DiskHealth::Full), [member(2)]);
    let later = Span(Options::default().election_timeout.0 * 5);
    subject.now = subject.now + later;
    subject.step(Input::Tick);
    assert_eq!(
        subject.node.status().full_disks().count(),
        0,
        "it is silent"
    );
}
