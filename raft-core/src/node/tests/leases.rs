//! Leases that are released, and promises that outlast them.

use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::action::{Action, Outcome, RoleKind};
use crate::event::{Consistency, Event, Input};
use crate::message::{AppendOutcome, Body, DiskHealth, Session};
use crate::node::tests::{first_of, from_node_2, heartbeat, identity, session_of};
use crate::options::Options;
use crate::primitives::{Index, RequestId, Term};

const PROMISE: Span = Span(200);

/// Node 1 of three, whose disk and state machine take no time.
#[derive(Clone)]
struct Subject {
    node: Node,
    now: Time,
}

impl Subject {
    fn new() -> Self {
        let options = Options {
            heartbeat_interval: Span(50),
            election_timeout: Span(250),
            lease_promise: PROMISE,
            clock_drift_per_mille: 0,
            ..Options::default()
        };

        let now = Time(1_000);
        let node = Node::new(now, options, first_of(3), 0).expect("the options are valid");
        Self { node, now }
    }

    /// Handles an input and the completions of the resulting writes. Returns all actions.
    fn step(&mut self, input: Input) -> Vec<Action> {
        let mut all = Vec::new();
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let at = self.now;
            let actions = self.node.step(Event { at, input });
            for action in &actions {
                if let Action::Persist(persist) = action {
                    inputs.push(Input::Persisted {
                        store: persist.store,
                        boot: persist.boot,
                        id: persist.id,
                    });
                }
            }
            all.extend(actions);
        }
        all
    }

    fn receive(&mut self, term: u64, session: Session, body: Body) -> Vec<Action> {
        self.step(Input::Receive(from_node_2(term, session, body)))
    }

    /// Returns the node as the leader, with the vote of node 2, which has acknowledged the first
    /// entry.
    fn leader() -> Self {
        let mut subject = Self::new();
        let granted = true;
        let asked = subject.step(Input::Campaign);
        let asked = subject.receive(
            0,
            sent(&asked)[0].session,
            Body::PreVoteReply {
                granted,
                versions: None,
            },
        );
        subject.receive(
            1,
            sent(&asked)[0].session,
            Body::VoteReply {
                granted,
                versions: None,
            },
        );
        subject.matched(1);
        assert_eq!(subject.node.status().role, RoleKind::Leader);
        subject
    }

    fn matched(&mut self, last: u64) {
        let reply = AppendOutcome::Matched(Index(last));
        self.receive(1, session_of(1), Body::AppendReply(reply));
        assert_eq!(self.node.status().commit_index, Index(last));
    }

    /// Advances to the next regular heartbeat. Returns its round and the promise that it asks for.
    fn beat(&mut self) -> (Round, Span) {
        self.now = self.node.next_deadline().expect("the node has not halted");
        let ticked = self.step(Input::Tick);
        let beats = sent(&ticked).into_iter().find_map(|envelope| {
            let Body::Heartbeat { round, promise, .. } = envelope.body else {
                return None;
            };
            Some((round, promise))
        });
        beats.expect("a leader sends heartbeats")
    }

    fn promised(&mut self, round: Round) {
        let body = Body::HeartbeatReply {
            round,
            received: Index(1),
            matched: Index(1),
            promised: PROMISE,
            disk: DiskHealth::Healthy,
        };
        self.receive(1, session_of(1), body);
    }

    fn has_lease(&self) -> bool {
        let said = self.clone().step(Input::Read {
            request: RequestId(1),
            consistency: Consistency::Lease,
        });
        let is_ready = |outcome: &Outcome| matches!(outcome, Outcome::ReadReady(_));
        said.iter()
            .any(|action| matches!(action, Action::Resolve { outcome, .. } if is_ready(outcome)))
    }

    fn propose(&mut self) {
        self.step(Input::Propose {
            request: RequestId(2),
            command: bytes::Bytes::from_static(b"x"),
        });
    }
}

fn sent(actions: &[Action]) -> Vec<&Envelope> {
    let mut sent = Vec::new();
    for action in actions {
        if let Action::Send(envelope) = action {
            sent.push(&**envelope);
        }
    }
    sent
}

fn back(leader: u64, round: Round) -> LeaderRound {
    LeaderRound {
        leader: identity(leader).member,
        term: Term(1),
        round,
    }
}

/// S40, S42: promises from before the release do not count any more, no matter when a reply reports
/// them.
#[test]
fn a_released_lease_needs_a_new_commit_and_a_later_round() {
    let mut subject = Subject::leader();
    let (first, wanted) = subject.beat();
    assert_eq!(wanted, PROMISE);
    subject.promised(first);
    assert!(subject.has_lease());
    let (second, _) = subject.beat();
    assert_eq!(subject.node.void_lease(), second);
    assert!(!subject.has_lease());
    subject.promised(second);
    assert!(!subject.has_lease());
    let (third, wanted) = subject.beat();
    assert_eq!(wanted, Span(0), "no promise is requested meanwhile");
    subject.promised(second);
    subject.propose();
    subject.matched(2);
    assert!(!subject.has_lease());
    let (fourth, wanted) = subject.beat();
    assert_eq!(wanted, PROMISE);
    assert!(fourth > third);
    subject.promised(second);
    assert!(!subject.has_lease());
    subject.promised(fourth);
    assert!(subject.has_lease());
}

/// S42: the leader's own vote is bound by a promise, too. It is released and restored with the
/// lease.
#[test]
fn a_leader_votes_for_a_successor_only_after_releasing_its_lease() {
    let ask = |subject: &mut Subject, round| {
        let last = subject.node.status().last;
        let cause = Cause::Transfer(back(1, round));
        subject.receive(2, session_of(2), Body::RequestVote { last, cause });
        subject.node.status().role
    };
    let mut subject = Subject::leader();
    let (round, _) = subject.beat();
    assert_eq!(ask(&mut subject, round), RoleKind::Leader, "not released");
    let round = subject.node.void_lease();
    let mut resumed = subject.clone();
    assert_eq!(ask(&mut subject, round), RoleKind::Follower);
    assert_eq!(subject.node.status().term, Term(2));
    resumed.propose();
    resumed.matched(2);
    assert_eq!(ask(&mut resumed, round), RoleKind::Leader);
}

/// S40, S41: the target is bound by its promises like any other node, and a late `TimeoutNow` has
/// no effect.
#[test]
fn a_transfer_target_campaigns_unless_it_made_a_later_promise() {
    let mut subject = Subject::new();
    subject.step(heartbeat(Round(5), Index(0), PROMISE));
    assert!(!subject.node.campaign_for_leader(back(2, Round(4))));
    assert!(!subject.node.campaign_for_leader(back(3, Round(9))));
    assert_eq!(subject.node.status().role, RoleKind::Follower);
    assert!(subject.node.campaign_for_leader(back(2, Round(5))));
    assert_eq!(subject.node.status().role, RoleKind::Candidate);
    let asked = subject.step(Input::Tick);
    let expected = Cause::Transfer(back(2, Round(5)));
    let votes = sent(&asked).into_iter();
    let votes = votes
        .filter(|vote| matches!(vote.body, Body::RequestVote { cause, .. } if cause == expected));
    assert_eq!(votes.count(), 2);
}

/// Programs that act only on the leader rely on its state, and on being the only ones.
#[test]
fn leadership_tokens_require_an_applied_entry_and_a_valid_lease() {
    let mut subject = Subject::leader();
    let (round, _) = subject.beat();
    subject.promised(round);
    assert_eq!(subject.node.leadership(subject.now).token, None);
    subject.step(Input::Applied { index: Index(1) });
    let last = subject.now + Span(PROMISE.0 - 2);
    assert_eq!(subject.node.leadership(last).token, Some(Term(1)));
    assert_eq!(subject.node.leadership(last + Span(1)).token, None);
    subject.node.void_lease();
    assert_eq!(subject.node.leadership(subject.now).token, None);
}
