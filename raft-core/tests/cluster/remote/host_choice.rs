//! The choice of a host for a request or a job, while hosts are silent, cut off or just started.

use raft_core::remote::internal::{JobFollower, JobState, JobStep};
use raft_core::remote::{Absence, Task, TaskError};
use raft_core::{Bytes, GroupId, NodeId, RequestId, Span};

use super::network::query;
use super::script::{Kind, NOT_DONE, NOT_HERE, REPLY, Script, TIMEOUT};

const HOSTS: &[u64] = &[1, 2, 3];
const PATIENCE: Span = Span::from_millis(2_000);
const RUNNING: JobState = JobState::Running { received: 0 };

impl Script {
    /// Answers the only request at a host, a query, with the report that it lacks the group.
    fn deny(&mut self, node: u64) {
        let attempt = self.receive(node, Kind::Query);
        let text = Absence::NoReplica(GroupId(0)).to_string();
        self.answer(node, attempt, NOT_HERE, text.as_bytes());
    }

    /// Answers the only request at a host, and returns the step that a job takes after that.
    #[track_caller]
    fn step_at(
        &mut self,
        node: u64,
        request: RequestId,
        job: &mut JobFollower,
        state: JobState,
    ) -> JobStep {
        let attempt = self.receive(node, Kind::Order);
        self.answer(node, attempt, REPLY, &[]);
        job.next(self.results[&request].as_ref().unwrap(), state)
    }

    fn poll(&mut self, job: &JobFollower) -> RequestId {
        self.ask(Some(0), job.task(Bytes::new()))
    }

    /// Connects to a host through a job for it, and lets it report its links.
    fn meet(&mut self, node: u64, hosts: &[u64], unreached: &[u64]) {
        let mut job = JobFollower::new(Some(NodeId(node)));
        let request = self.poll(&job);
        let unnamed = Vec::from_iter(
            hosts
                .iter()
                .copied()
                .filter(|host| *host > 3 || unreached.contains(host)),
        );
        self.welcome_with_links(node, hosts, unreached, &unnamed);
        self.step_at(node, request, &mut job, RUNNING);
    }

    /// Returns a client of three healthy hosts, and a job that the first one has accepted.
    fn with_job() -> (Self, JobFollower) {
        let mut script = Self::new(3);
        let mut job = JobFollower::new(None);
        let request = script.poll(&job);
        script.welcome_with_links(1, HOSTS, &[], &[]);
        script.step_at(1, request, &mut job, RUNNING);
        (script, job)
    }
}

/// Each group waited 2 s for a silent host that had none of them.
#[test]
fn a_silent_host_comes_last_for_all_groups_until_a_probe_has_reached_it() {
    let mut script = Script::new(3);
    script.ask(Some(0), query(1));
    script.welcome_with_links(1, HOSTS, &[], &[]);
    script.deny(1);
    script.pass(PATIENCE);
    script.welcome_with_links(3, HOSTS, &[], &[]);
    let attempt = script.receive(3, Kind::Query);
    script.answer(3, attempt, REPLY, &[]);

    let mut goes_on_to = |group, node| {
        script.ask(Some(group), query(1));
        script.deny(1);
        let attempt = script.receive(node, Kind::Query);
        script.answer(node, attempt, REPLY, &[]);
        script.pass(Span::from_millis(4_000));
    };
    (1..=20).for_each(|group| goes_on_to(group, 3));
    assert!(
        script
            .dialed
            .iter()
            .filter(|address| *address == "db2")
            .count()
            > 2
    );

    script.pass(TIMEOUT);
    script.ask(Some(0), query(1));
    script.welcome_with_links(2, HOSTS, &[], &[]);
    script.ask(Some(99), query(1));
    script.deny(1);
    script.receive(2, Kind::Query);
}

#[test]
fn a_first_request_avoids_a_host_that_others_do_not_reach() {
    let mut script = Script::new(3);
    script.ask(Some(0), query(1));
    script.welcome_with_links(1, HOSTS, &[2], &[]);
    script.deny(1);
    assert_eq!(script.dialed, ["db1", "db3"]);
}

#[test]
fn calls_and_first_requests_leave_a_host_that_says_that_it_is_cut_off() {
    let job = JobFollower::new(None).task(Bytes::new());
    for (task, kind) in [(query(1), Kind::Query), (job, Kind::Order)] {
        let mut script = Script::new(1);
        script.ask(Some(0), task);
        script.welcome_with_links(1, HOSTS, &[2, 3], &[]);
        assert!(script.requests(1).is_empty());
        script.welcome_with_links(2, HOSTS, &[1], &[]);
        script.receive(2, kind);
    }
}

#[test]
fn the_last_host_gets_the_calls_although_it_is_cut_off() {
    let mut script = Script::new(1);
    script.poll(&JobFollower::new(None));
    script.welcome_with_links(1, HOSTS, &[2, 3], &[]);
    script.fail(3);
    script.fail(2);
    script.receive(1, Kind::Order);
}

#[test]
fn a_group_that_is_served_stays_with_a_host_that_reaches_few_others() {
    let mut script = Script::new(3);
    script.ask(Some(0), query(1));
    script.welcome_with_links(1, HOSTS, &[], &[]);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, REPLY, &[]);
    script.report_links(1, HOSTS, &[2, 3], &[]);
    script.ask(Some(0), query(1));
    script.receive(1, Kind::Query);
}

#[test]
fn a_call_goes_to_the_host_that_reaches_most_others() {
    let mut script = Script::new(3);
    script.poll(&JobFollower::new(None));
    script.welcome_with_links(1, HOSTS, &[2], &[]);
    script.welcome_with_links(3, HOSTS, &[], &[]);
    script.receive(3, Kind::Order);
}

/// A look at the status of another host sent the polls of a drain there, until the drain failed.
#[test]
fn a_job_stays_with_its_host_while_other_jobs_go_elsewhere() {
    let (mut script, mut job) = Script::with_job();
    let mut status = JobFollower::new(Some(NodeId(3)));
    let request = script.poll(&status);
    script.welcome_with_links(3, HOSTS, &[], &[]);
    script.step_at(3, request, &mut status, RUNNING);
    assert_eq!(script.dialed, ["db1", "db3"]);

    let request = script.poll(&job);
    assert!(matches!(
        script.step_at(1, request, &mut job, RUNNING),
        JobStep::Poll { .. }
    ));
}

#[test]
fn a_job_returns_to_its_host_after_a_broken_connection() {
    let (mut script, mut job) = Script::with_job();
    let request = script.poll(&job);
    script.fail(1);
    script.welcome_with_links(2, HOSTS, &[], &[]);
    let step = script.step_at(2, request, &mut job, JobState::Unknown);
    assert!(matches!(step, JobStep::Poll { .. }));

    // The host has restarted.
    let request = script.poll(&job);
    script.welcome_with_links(1, HOSTS, &[], &[]);
    assert_eq!(
        script.step_at(1, request, &mut job, JobState::Unknown),
        JobStep::Announce
    );
}

#[test]
fn a_job_that_has_failed_begins_again_only_if_its_host_was_cut_off() {
    for (unreached, may_depend_on_host, expected) in [
        (&[2, 3][..], true, JobStep::Announce),
        (&[2, 3], false, JobStep::Finish),
        (&[2], true, JobStep::Finish),
    ] {
        let (mut script, mut job) = Script::with_job();
        script.report_links(1, HOSTS, unreached, &[]);
        let request = script.poll(&job);
        let ended = JobState::Ended { may_depend_on_host };
        assert_eq!(script.step_at(1, request, &mut job, ended), expected);
    }
}

#[test]
fn the_refusal_of_a_request_for_one_host_does_not_wait_for_a_dead_other_one() {
    let mut script = Script::new(2);
    let task = Task::order(Some(NodeId(1)), raft_core::remote::AdminRequest::Status);
    let request = script.ask(Some(0), task);
    script.welcome_with_links(1, &[1, 2], &[2], &[]);
    for _ in 0..2 {
        let attempt = script.receive(1, Kind::Order);
        script.answer(1, attempt, NOT_HERE, b"no");
        if !script.results.contains_key(&request) {
            script.fail(2);
            script.pass(Span::from_millis(500));
        }
    }
    assert!(matches!(
        script.results[&request],
        Err(TaskError::Refused(_))
    ));
}

/// A host that had just started denied a healthy group for good.
#[test]
fn a_group_is_denied_only_once_the_ports_of_all_hosts_are_known() {
    let mut script = Script::new(1);
    let request = script.ask(Some(0), query(1));
    script.welcome_with_links(1, &[1, 2], &[], &[2]);
    script.deny(1);
    assert!(!script.results.contains_key(&request));

    // Host 2 has no client port.
    script.report_links(1, &[1], &[], &[]);
    script.pass(Span::from_millis(500));
    script.deny(1);
    assert!(matches!(
        script.results[&request],
        Err(TaskError::Refused(_))
    ));
}

#[test]
fn a_job_for_a_host_that_has_just_started_waits_for_its_port() {
    let mut script = Script::new(1);
    script.poll(&JobFollower::new(Some(NodeId(2))));
    script.welcome_with_links(1, &[1, 2], &[], &[2]);
    script.report_links(1, &[1, 2], &[], &[]);
    for _ in 0..2 {
        script.pass(Span::from_millis(500));
    }
    script.welcome_with_links(2, &[1, 2], &[], &[]);
    script.receive(2, Kind::Order);
}

#[test]
fn a_call_avoids_a_host_whose_list_lacks_the_others() {
    let mut script = Script::new(2);
    script.meet(1, &[1], &[]);
    script.meet(2, &[2, 4, 5], &[5]);
    script.poll(&JobFollower::new(None));
    script.receive(2, Kind::Order);
}

#[test]
fn a_group_in_an_election_waits_only_once_for_a_silent_host() {
    let mut script = Script::new(2);
    script.ask(Some(0), query(1));
    script.welcome_with_links(1, &[1, 2], &[2], &[]);
    for pauses in [
        [PATIENCE, Span::from_millis(300)],
        [Span::from_millis(300); 2],
    ] {
        let attempt = script.receive(1, Kind::Query);
        script.answer(1, attempt, NOT_DONE, b"no leader");
        pauses.into_iter().for_each(|pause| script.pass(pause));
    }
    script.receive(1, Kind::Query);
    assert_eq!(
        script.dialed,
        ["db1", "db2", "db2"],
        "a probe replaces the attempt"
    );
}

/// The other host would report a success without the groups of the silent one.
#[test]
fn a_call_that_misses_a_silent_host_is_not_repeated_where_that_host_is_unknown() {
    let (mut script, mut job) = Script::with_job();
    script.meet(2, HOSTS, &[]);
    script.report_links(1, &[1, 2, 3, 4], &[4], &[4]);
    let request = script.poll(&job);
    let ended = JobState::Ended {
        may_depend_on_host: true,
    };
    assert_eq!(script.step_at(1, request, &mut job, ended), JobStep::Finish);
}

#[test]
fn a_stale_list_does_not_send_calls_to_a_host_without_a_report() {
    let mut script = Script::new(3);
    script.meet(1, HOSTS, &[]);
    script.meet(2, &[1, 2, 3, 9], &[9]);
    script.poll(&JobFollower::new(None));
    assert_eq!(script.dialed, ["db1", "db2"]);
}

#[test]
fn no_host_is_skipped_while_all_count_as_silent() {
    let mut script = Script::new(2);
    script.ask(Some(0), query(1));
    script.fail(1);
    script.fail(2);
    script.pass(Span::from_millis(500));
    script.fail(1);
    script.welcome_with_links(2, &[1, 2], &[1], &[]);
    script.receive(2, Kind::Query);
}
