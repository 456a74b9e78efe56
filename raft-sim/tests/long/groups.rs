//! Runs with many groups on hosts.

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{Span, Time};
use raft_sim::{
    Draw, Happening, Invariant, Profile, RegisterWorkload, Request, Simulation, Verdict, Workload,
};

fn on_hosts<W: Workload + Send + Sync + 'static>(workload: W) -> Simulation<W> {
    Simulation::new(workload)
        .groups(2..=5)
        .time(Span::from_millis(6_000))
}

#[test]
fn groups_are_created_moved_deleted_and_recreated_under_faults() {
    let mut hits = std::collections::BTreeSet::new();
    for (profile, seeds) in [(Profile::Tolerated, 0..6), (Profile::Detected, 6..9)] {
        for seed in seeds {
            let report = on_hosts(RegisterWorkload).profile(profile).run(seed);
            assert_eq!(report.verdict, Verdict::Clean, "{report}");
            assert!((2..=5).contains(&report.hits["group"]));
            assert!((3..=7).contains(&report.nodes));
            hits.extend(report.hits.into_keys());
        }
    }
    for expected in [
        "membership",
        "reset",
        "recreated",
        "isolate",
        "stuck-replica",
    ] {
        assert!(hits.contains(expected), "{expected}: {hits:?}");
    }
}

#[test]
fn a_shared_log_is_cleaned_and_recovered_under_faults() {
    let mut hits = std::collections::BTreeSet::new();
    let simulation = Simulation::new(RegisterWorkload)
        .groups(2..=30)
        .shared_log()
        .profile(Profile::Detected)
        .time(Span::from_millis(10_000));
    // Short runs that together have all of the events below.
    for seed in [28, 70, 89] {
        let report = simulation.run(seed);
        assert_eq!(report.verdict, Verdict::Clean, "{report}");
        assert_eq!(report.hits["shared-log"], report.nodes);
        hits.extend(report.hits.into_keys());
    }
    for expected in [
        "log-copy",
        "make-room",
        "deleted-store",
        "recovered-store",
        "interrupted-copy",
        "power-loss",
        "full-disk",
        "failed-sync",
    ] {
        assert!(hits.contains(expected), "{expected}: {hits:?}");
    }
}

/// Regression: the checks blamed correct hosts in these runs of the long sweeps.
#[test]
fn rare_moments_of_correct_hosts_are_no_violations() {
    let hosts = || {
        Simulation::new(RegisterWorkload)
            .groups(2..=30)
            .time(Span::from_millis(20_000))
    };
    let operated = || hosts().procedures().profile(Profile::Detected);
    let runs = [
        // An attachment succeeds in the turn that first commits the configuration.
        (hosts(), 2_401),
        // A single voter appends an entry just before the look at its memory.
        (hosts(), 2_817),
        // An operator deletes a blank store between two attempts of a creation, which then overlap.
        (hosts(), 335),
        // A leader has lost its majority just before the faults end.
        (hosts().profile(Profile::Detected), 6_818),
        // The same with a new leader, whose wait for a majority has grown.
        (hosts().profile(Profile::Detected), 765),
        // A paused host ends a creation after one of its stores was wiped.
        (hosts().profile(Profile::Detected), 7_502),
        // A file of the reserve becomes a segment, and is three times as large as one.
        (hosts().shared_log(), 1_604),
        // A procedure begins while a twin is being deleted.
        (operated(), 2_115),
        // An old order changes the members while a host fails.
        (operated().shared_log(), 3_451),
        // A voter that a change needs still receives a slow snapshot.
        (hosts().procedures().time(Span::from_millis(2_000)), 892),
    ];
    for (simulation, seed) in runs {
        let report = simulation.run(seed);
        assert_eq!(report.verdict, Verdict::Clean, "{report}");
    }
}

/// Regression: a node dropped an entry without space, and its disk got space in the same step. The checks missed the drop, and
/// reported that the node replaced its own entry as the next leader.
#[test]
fn a_drop_just_before_the_disk_has_space_is_no_violation() {
    let simulation = Simulation::new(RegisterWorkload)
        .groups(2..=30)
        .time(Span::from_millis(20_000))
        .profile(Profile::Outside);
    let report = simulation.run(6_672);
    assert!(report.violation.is_none(), "{report}");
}

#[test]
#[should_panic(expected = "a shared log needs hosts")]
fn a_shared_log_without_hosts_is_refused() {
    let _ = Simulation::new(RegisterWorkload).shared_log();
}

#[test]
fn a_seed_determines_its_run_with_and_without_a_trace() {
    let simulation = on_hosts(RegisterWorkload).nodes(3);
    let (report, trace) = simulation.trace(1);
    assert_eq!(report, simulation.run(1));
    let is_role = |what: &Happening| matches!(what, Happening::Role { .. });
    let mut events = trace.events.iter();
    assert!(events.any(|event| event.at > Time(0) && is_role(&event.what)));
}

/// A sum that must stay below a limit, which nothing enforces.
struct Sum(u64);

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 += entry.command;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

struct Additions {
    limit: u64,
}

impl Workload for Additions {
    type Machine = Simple<Sum>;

    fn machine(&self) -> Simple<Sum> {
        Simple(Sum(0))
    }

    fn request(&self, _: &mut Draw) -> Request<Described<u64>, Described<()>> {
        Request::Command(Described(1))
    }

    fn check(&self, machine: &Simple<Sum>) -> Result<(), String> {
        let is_within = machine.0.0 < self.limit;
        is_within.then_some(()).ok_or("the sum is too large".into())
    }
}

#[test]
fn a_users_workload_runs_in_every_group_and_its_failure_shrinks() {
    on_hosts(Additions { limit: u64::MAX }).check(0..2);
    let simulation = on_hosts(Additions { limit: 3 });
    let violation = simulation.run(0).violation.expect("a violation");
    assert_eq!(violation.invariant, Invariant::Own);
    assert!(violation.text.starts_with("group "), "{violation}");
    let shrunk = simulation.shrink(0).expect("a smaller run");
    assert_eq!(shrunk.plan.requests.len(), 3);
    assert!(simulation.story(&shrunk).contains("the sum is too large"));
}

#[test]
#[should_panic(expected = "expected a range within 1..=100 groups, found 0..=3")]
fn a_run_without_groups_is_refused() {
    let _ = Simulation::new(RegisterWorkload).groups(0..=3);
}
