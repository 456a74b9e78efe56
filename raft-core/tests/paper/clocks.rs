//! Leases and promises on two clocks whose drift is the maximum allowed. Covers every schedule of one heartbeat round
//! on a small time scale.

use raft_core::{Action, Body, Index, Input, Options, Outcome, Round, Span, Time};

use super::subject::{
    Subject, append, bodies, id, lease_read_of, outcomes, persists, request_vote, round_of, session,
};

/// Units of true time per unit of each clock: the voter's clock is a quarter faster.
const LEADER_UNIT: u64 = 5;
const VOTER_UNIT: u64 = 4;
const DRIFT: u32 = 250;

/// True time at which a run ends; everything is over before.
const END: u64 = 220;

#[derive(Clone, Copy, Debug)]
struct Schedule {
    /// Part of the current unit that each clock has already counted.
    leader_phase: u64,
    voter_phase: u64,
    /// Delays of the heartbeat and of its answer, in true time.
    way: u64,
    back: u64,
    /// Time from the answer to a restart of the voter, whose clock then starts at any value.
    restart: Option<u64>,
}

fn options(drift: u32) -> Options {
    Options {
        heartbeat_interval: Span(10),
        election_timeout: Span(20),
        request_timeout: Span(1_000),
        lease_promise: Span(20),
        clock_drift_per_mille: drift,
        disk_stall_timeout: Span(1_000),
        ..Options::default()
    }
}

fn clock(at: u64, phase: u64, unit: u64) -> Time {
    Time(1_000_000_000 + (at + phase) / unit)
}

fn heartbeat(round: u64) -> Body {
    Body::Heartbeat {
        commit: Index(0),
        read_index: Index(0),
        round: Round(round),
        promise: Span(20),
        priority: 1,
    }
}

/// Returns whether the voter would vote for another node or campaign at this time.
fn helps(voter: &Subject) -> bool {
    let mut asked = voter.clone();
    let ask = asked.envelope(3, 10, session(10), request_vote(id(9, 9)));
    let granted = bodies(&asked.settle(Input::Receive(ask)))
        .iter()
        .any(|body| matches!(body, Body::VoteReply { granted: true, .. }));
    let campaigns = bodies(&voter.clone().settle(Input::Campaign))
        .iter()
        .any(|body| matches!(body, Body::RequestPreVote { .. }));
    granted || campaigns
}

fn answers(leader: &Subject) -> bool {
    let said = leader.clone().step(lease_read_of(1));
    outcomes(&said) == [(1, Outcome::ReadReady(Index(1)))]
}

/// Lets the voter receive a heartbeat, and then a later term from another node; returns its promise and its writes.
fn promising(voter: &mut Subject, round: u64) -> (Span, Vec<Action>) {
    let heard = voter.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    voter.settle(Input::Receive(heard));
    let beat = voter.envelope(2, 1, session(1), heartbeat(round));
    let written = voter.settle(Input::Receive(beat.clone()));
    // The first reply does not include the promise, which is not durable yet. The second does.
    let said = bodies(&voter.step(Input::Receive(beat)));
    let promised = said.into_iter().find_map(|body| match body {
        Body::HeartbeatReply { promised, .. } => Some(promised),
        _ => None,
    });
    voter.receive(3, 5, session(1), Body::StaleTerm);
    (promised.unwrap(), written)
}

/// Returns the last true time at which the lease answers a read, and the first at which the voter helps another node.
fn run(schedule: Schedule, drift: u32) -> (Option<u64>, u64) {
    let Schedule {
        leader_phase,
        voter_phase,
        way,
        back,
        restart,
    } = schedule;
    let mut leader = Subject::with(3, options(drift));
    leader.elect();
    leader.matched(2, 1);
    let due = leader.node.next_deadline().unwrap();
    let begun = (0..END).find(|at| clock(*at, leader_phase, LEADER_UNIT) >= due);
    let begun = begun.unwrap();
    leader.now = clock(begun, leader_phase, LEADER_UNIT);
    let round = round_of(&leader.step(Input::Tick));

    let received = begun + way;
    let mut voter = Subject::with(3, options(drift));
    voter.now = clock(received, voter_phase, VOTER_UNIT);
    let (promised, written) = promising(&mut voter, round);

    let answered = received + back;
    leader.now = clock(answered, leader_phase, LEADER_UNIT);
    leader.promised(2, round, 1, promised);

    let (mut last_answer, mut first_help) = (None, None);
    for at in received..END {
        if restart.is_some_and(|after| at == received + after) {
            let state = persists(&written)
                .filter_map(|p| p.hard_state.as_deref().copied())
                .last();
            let now = clock(at, voter_phase, VOTER_UNIT);
            voter = Subject::restarted(3, state.unwrap(), options(drift), now);
        }
        voter.now = clock(at, voter_phase, VOTER_UNIT);
        leader.now = clock(at, leader_phase, LEADER_UNIT);
        if at >= answered && answers(&leader) {
            last_answer = Some(at);
        }
        if first_help.is_none() && helps(&voter) {
            first_help = Some(at);
        }
    }
    (last_answer, first_help.unwrap())
}

/// Returns the delays of a message to the voter, and of its reply.
fn delays() -> &'static [(u64, u64)] {
    crate::sizes::sized(&[(0, 0)], &[(0, 0), (1, 0), (0, 3), (6, 2)])
}

/// Returns the number of schedules that `count` tries.
fn schedules() -> u32 {
    crate::sizes::sized(80, 320)
}

/// Returns the number of schedules, of those with a lease read, and of those with a lease read after the voter could
/// already help another node.
fn count(drift: u32) -> (u32, u32, u32) {
    let (mut all, mut leased, mut broken) = (0, 0, 0);
    for leader_phase in 0..LEADER_UNIT {
        for voter_phase in 0..VOTER_UNIT {
            for &(way, back) in delays() {
                for restart in [None, Some(0), Some(3), Some(30)] {
                    let schedule = Schedule {
                        leader_phase,
                        voter_phase,
                        way,
                        back,
                        restart,
                    };
                    let (last_answer, first_help) = run(schedule, drift);
                    all += 1;
                    leased += u32::from(last_answer.is_some());
                    broken += u32::from(last_answer.is_some_and(|last| first_help <= last));
                }
            }
        }
    }
    (all, leased, broken)
}

/// No other leader can be elected, and so commit entries, while the lease is valid (S39, S43).
#[test]
fn lease_reads_end_before_voters_can_elect_another_leader() {
    assert_eq!(count(DRIFT), (schedules(), schedules(), 0));
}

/// Proves that the test above detects a violation: the full bound on clock drift is necessary.
#[test]
fn leases_break_with_less_than_the_full_drift_bound() {
    for drift in crate::sizes::sized(&[DRIFT / 2][..], &[0, DRIFT / 2]) {
        let (all, leased, broken) = count(*drift);
        assert_eq!((all, leased), (schedules(), schedules()));
        assert!(broken > 0);
    }
}
