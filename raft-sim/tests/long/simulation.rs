//! Simulated runs from seeds: determinism, profiles, bugs in state machines, memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Options, Span};
use raft_sim::{
    AdminCommand, Answers, Cluster, Draw, Happening, Invariant, Network, Profile, RegisterWorkload,
    Registers, Request, Simulation, Verdict, Workload,
};

const SECOND: u64 = 1_000_000_000;
/// Debug builds are slow, so they run fewer seeds.
const SEEDS: u64 = if cfg!(debug_assertions) { 20 } else { 60 };

fn registers(profile: Profile) -> Simulation<RegisterWorkload> {
    Simulation::new(RegisterWorkload)
        .time(Span(10 * SECOND))
        .profile(profile)
}

/// A seed takes the same course in debug and release builds, and on every machine (P4). Changes of the simulator or
/// the protocol change these hashes; check that the change was intended.
#[test]
fn a_seed_gives_the_same_run_everywhere() {
    let course = |profile, seed| registers(profile).run(seed).hash;
    assert_eq!(course(Profile::Tolerated, 3), course(Profile::Tolerated, 3));
    assert_ne!(course(Profile::Tolerated, 3), course(Profile::Tolerated, 4));
    let found = Profile::ALL.map(|profile| {
        let hashes = (0..4).map(|seed| course(profile, seed));
        let hash = hashes.fold(0_u64, |sum, hash| sum.rotate_left(1) ^ hash);
        format!("{profile} {hash:016x}")
    });
    assert_eq!(found, COURSES);
}

const COURSES: [&str; 5] = [
    "quiet 1159ccffaa632136",
    "tolerated c406d77babfb7f1e",
    "detected e71b0a131b1bc36f",
    "outside 9a8c78f61638c6ab",
    "reference 8796fbf263dc0044",
];

#[test]
fn tolerated_faults_break_no_invariant() {
    registers(Profile::Tolerated).check(0..SEEDS);
}

#[test]
fn detected_faults_break_no_invariant_and_quarantine_stores() {
    let simulation = registers(Profile::Detected);
    let mut hits = BTreeSet::new();
    for seed in 0..SEEDS {
        let report = simulation.run(seed);
        report.assert_clean();
        hits.extend(report.hits.into_keys());
    }
    assert!(hits.contains("quarantined"), "no store was ever damaged");
    assert!(hits.contains("read-only"), "no disk became read-only");
}

/// With disks that lie, only two things are required: nodes do not panic, and they raise alerts where they can
/// detect it.
#[test]
fn lying_disks_cause_alerts_and_no_panic() {
    let simulation = registers(Profile::Outside);
    let (mut excused, mut alerted) = (0, 0);
    for seed in 0..SEEDS {
        let report = simulation.run(seed);
        report.assert_clean();
        if report.excused.is_some() {
            excused += 1;
            alerted += u64::from(report.alerts > 0);
        }
    }
    assert!(excused > 0, "no disk ever lied");
    assert!(
        2 * alerted > excused,
        "{alerted} of {excused} runs raised an alert"
    );
}

#[test]
fn a_run_without_commits_is_reported_as_hollow() {
    let report = registers(Profile::Reference).time(Span(1)).run(0);
    assert_eq!(report.committed, 0, "{report}");
    assert_eq!(report.verdict, Verdict::Hollow);
}

/// Adds numbers, starting from a value that is not in the log.
struct Forgetful(u64);

static LIVES: AtomicU64 = AtomicU64::new(0);

impl StateMachine for Forgetful {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    type Image = Serde<u64>;

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

struct Adding;

impl Workload for Adding {
    type Machine = Forgetful;

    /// Starts each instance with another value, as if it came from a clock or a hash map.
    fn machine(&self) -> Forgetful {
        Forgetful(LIVES.fetch_add(1, Ordering::Relaxed) % 3)
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<u64>, ()> {
        Request::Command(Serde(draw.below(100)))
    }
}

#[test]
fn a_nondeterministic_state_machine_is_reported_with_the_diverging_index() {
    let simulation = Simulation::new(Adding).nodes(3).profile(Profile::Quiet);
    let report = simulation.run(1);
    let violation = report.violation.unwrap();
    assert_eq!(violation.invariant, Invariant::EqualLogsEqualStates);
    assert!(
        violation
            .text
            .starts_with("the state machines diverge at entry 2:"),
        "{violation}"
    );
}

/// A machine that loses every tenth addition; its model does not.
struct Lossy(u64, u64);

impl StateMachine for Lossy {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.1 += 1;
        if !self.1.is_multiple_of(10) {
            self.0 += entry.command.0;
        }
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    type Image = Serde<(u64, u64)>;

    fn image(&self) -> Serde<(u64, u64)> {
        Serde((self.0, self.1))
    }

    fn restore(&mut self, image: Serde<(u64, u64)>) {
        (self.0, self.1) = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

struct AgainstAModel;

impl Workload for AgainstAModel {
    type Machine = Lossy;

    fn machine(&self) -> Lossy {
        Lossy(0, 0)
    }

    fn model(&self) -> Box<dyn StateMachine<Command = Serde<u64>, Query = (), Reply = u64>> {
        Box::new(Forgetful(0))
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<u64>, ()> {
        Request::Command(Serde(1))
    }
}

#[test]
fn a_machine_that_differs_from_its_model_is_reported() {
    let report = Simulation::new(AgainstAModel)
        .profile(Profile::Quiet)
        .run(2);
    let violation = report.violation.unwrap();
    assert!(violation.text.contains("entry 11:"), "{violation}");
}

/// Panics at its fifth command.
struct Panicking(u64);

impl StateMachine for Panicking {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _: Applied<Serde<u64>>) {
        self.0 += 1;
        assert!(self.0 < 5, "five is too much");
    }

    fn query(&self, (): &()) {}

    type Image = Serde<u64>;

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

struct FiveTimes;

impl Workload for FiveTimes {
    type Machine = Panicking;

    fn machine(&self) -> Panicking {
        Panicking(0)
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<u64>, ()> {
        Request::Command(Serde(1))
    }

    fn check(&self, machine: &Panicking) -> Result<(), String> {
        if machine.0 == 4 {
            Err("four is enough".to_string())
        } else {
            Ok(())
        }
    }
}

#[test]
fn a_failed_check_of_the_workload_is_a_violation() {
    let report = Simulation::new(FiveTimes)
        .nodes(1)
        .profile(Profile::Quiet)
        .run(0);
    let violation = report.violation.unwrap();
    assert_eq!(violation.invariant, Invariant::Own);
    assert_eq!(violation.text, "four is enough");
}

#[test]
fn a_shrunk_run_shows_the_necessary_commands() {
    let simulation = Simulation::new(FiveTimes).nodes(1).profile(Profile::Quiet);
    let shrunk = simulation.shrink(0).unwrap();
    let story = simulation.story(&shrunk);
    let (title, requests) = story.split_once('\n').unwrap();
    assert!(title.ends_with("four is enough"), "{story}");
    assert_eq!(requests.lines().count(), 4, "{story}");
    let shows = |line: &str| line.ends_with(": Serde(1) -> ()");
    assert!(requests.lines().all(shows), "{story}");
}

/// Hands out numbered tickets for command 0, and fails if a ticket is returned.
struct Tickets(u64);

impl StateMachine for Tickets {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        let ticket = entry.command.0;
        assert!(ticket == 0, "ticket {ticket} was returned");
        self.0 += 1;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    type Image = Serde<u64>;

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// Returns ticket 3 as soon as a client knows that it has it.
struct Visitors;

impl Workload for Visitors {
    type Machine = Tickets;

    fn machine(&self) -> Tickets {
        Tickets(0)
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<u64>, ()> {
        Request::Command(Serde(0))
    }

    fn request_after(
        &self,
        draw: &mut Draw,
        answers: &Answers<Tickets>,
    ) -> Request<Serde<u64>, ()> {
        let mut tickets = answers.latest().filter_map(|(request, ticket)| {
            matches!(request, Request::Command(Serde(0))).then_some(*ticket)
        });
        if tickets.any(|ticket| ticket == 3) {
            return Request::Command(Serde(3));
        }
        self.request(draw)
    }
}

#[test]
fn clients_know_earlier_replies_in_a_shrunk_run() {
    let simulation = Simulation::new(Visitors).nodes(1).profile(Profile::Quiet);
    let shrunk = simulation.shrink(0).unwrap();
    assert!(shrunk.violation.text.contains("ticket 3 was returned"));
    let story = simulation.story(&shrunk);
    let asked = |command: &str| story.lines().filter(|line| line.contains(command)).count();
    assert_eq!(asked(": Serde(0)"), 3, "{story}");
    assert_eq!(asked(": Serde(3)"), 1, "{story}");
}

/// Starts each instance with a value that no other instance had, as a clock would.
struct Timed;

impl Workload for Timed {
    type Machine = Forgetful;

    fn machine(&self) -> Forgetful {
        Forgetful(LIVES.fetch_add(1, Ordering::Relaxed) + 3)
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<u64>, ()> {
        Request::Command(Serde(1))
    }
}

#[test]
#[should_panic(expected = "depends on something outside the log")]
fn an_unrepeatable_finding_points_to_the_state_machine() {
    Simulation::new(Timed)
        .nodes(3)
        .profile(Profile::Quiet)
        .check(0..1);
}

/// The checker's memory is bounded by the state that nodes can still reach, not by the length of a run.
#[test]
fn the_checkers_memory_does_not_grow_with_the_run() {
    let remembered = |minutes: u64| {
        let simulation = Simulation::new(RegisterWorkload)
            .profile(Profile::Reference)
            .time(Span(minutes * 60 * SECOND));
        simulation.run(5).remembered
    };
    // Debug builds are slow, so their runs are shorter.
    let minutes = if cfg!(debug_assertions) { 4 } else { 10 };
    let (short, long) = (remembered(minutes), remembered(2 * minutes));
    assert!(
        long < short + short / 5,
        "{short} facts after {minutes} minutes, {long} after twice as long"
    );
}

/// Regression: once the checker had forgotten its index, it took a truncated configuration for the latest one (I10).
#[test]
fn the_checker_forgets_a_configuration_that_was_truncated() {
    let options = Options {
        snapshot_log_bytes: 4_096,
        ..Options::default()
    };
    let mut cluster: Cluster<Registers> = Cluster::with_options(3, 0, Network::default(), options);
    let old = cluster.elect();
    cluster.run_for(Span(SECOND));
    let mut others = cluster.nodes();
    others.retain(|node| *node != old);
    let probe = cluster.status(old).last.index.next();
    cluster.order(old, AdminCommand::RemoveAtOnce { node: others[0] });
    cluster.run_until(|cluster| cluster.status(others[1]).last.index == probe);
    others.iter().for_each(|node| cluster.cut(old, *node));
    cluster.run_until(|cluster| cluster.status(old).configuration.voters.len() == 2);
    cluster.run_for(Span(2 * SECOND));
    cluster.heal();
    let leader = cluster.elect();
    for _ in 0..2_000 {
        let request = cluster.propose(leader, "a+=1".parse().unwrap());
        cluster.run_until(|cluster| cluster.reply(request).is_some());
    }
    assert_eq!(cluster.status(old).configuration.voters.len(), 3);
    assert_eq!(cluster.violation(), None);
}

#[test]
fn a_trace_contains_leaders_and_requests() {
    let (report, trace) = registers(Profile::Tolerated).trace(7);
    assert_eq!(
        report.hash,
        registers(Profile::Tolerated).run(7).hash,
        "tracing must not change the run"
    );
    let kinds = [
        "role", "log", "commit", "durable", "message", "ask", "answer", "applied", "up",
    ];
    for kind in kinds {
        assert!(
            trace.events.iter().any(|event| event.what.kind() == kind),
            "{kind}"
        );
    }
    assert!(trace.events.is_sorted_by_key(|event| event.at));
    let led = trace.events.iter().filter(
        |event| matches!(&event.what, Happening::Role { role, .. } if role.as_str() == "leader"),
    );
    assert_eq!(led.count() as u64, report.elections);
}

#[test]
fn all_combinations_of_optional_methods_occur() {
    let simulation = registers(Profile::Tolerated).time(Span(0));
    let combinations = (0..1_792).filter_map(|seed| simulation.plan(seed).methods());
    assert_eq!(combinations.collect::<BTreeSet<_>>().len(), 256);
}

/// With a durable store and comparisons, `image` was called before `settle`, and all nodes panicked.
#[test]
fn combinations_of_optional_methods_break_no_invariant() {
    let simulation = registers(Profile::Tolerated).time(Span(2 * SECOND));
    let runs = if cfg!(debug_assertions) { 12 } else { 256 };
    let mut hits = BTreeSet::new();
    for seed in (6..).step_by(7).take(runs) {
        let report = simulation.run(seed);
        report.assert_clean();
        hits.extend(report.hits.into_keys());
    }
    assert!(hits.contains("hashed-state") && hits.contains("slow-call"));
}

/// Regression: the check before a removal waited for a stalled disk for longer than the request timeout.
#[test]
fn a_removal_beside_a_stalled_disk_has_its_outcome_in_time() {
    assert!(
        Simulation::new(RegisterWorkload)
            .profile(Profile::Tolerated)
            .time(Span::from_millis(60_000))
            .run(2_014)
            .violation
            .is_none()
    );
}

/// Sweeps have found these moments, each in one of 20,000 runs.
#[test]
fn rare_moments_of_clusters_are_no_violations() {
    let seeds = [
        // A member still lags after a full disk when the state of the leader is due to be damaged.
        (Profile::Detected, 12_178),
        // Only the leader has the snapshot that two members need, and a round trip takes longer than a heartbeat.
        (Profile::Detected, 18_163),
        // A leader that loses messages copies thousands of entries of an earlier term, one in each message.
        (Profile::Tolerated, 19_043),
        // Hundreds of sessions make a snapshot large, and its transfer is slow. The 780,000 events are too many for a debug build.
        #[cfg(not(debug_assertions))]
        (Profile::Tolerated, 18_143),
    ];
    for (profile, seed) in seeds {
        let simulation = Simulation::new(RegisterWorkload).profile(profile);
        let report = simulation.run(seed);
        assert_eq!(report.verdict, Verdict::Clean, "{report}");
    }
}

/// Regression: a leader that lost messages committed each new proposal, but only after its timeout.
#[test]
fn late_commits_of_a_lossy_leader_are_no_violation() {
    let simulation = Simulation::new(RegisterWorkload).time(Span::from_millis(10_000));
    let report = simulation.run(2_339);
    assert_eq!(report.verdict, Verdict::Clean, "{report}");
}

/// Regression: the disk of the only node returned to before a `solo`, and the run still required it to catch up.
#[test]
fn a_rollback_that_undoes_a_solo_is_no_violation() {
    let simulation = Simulation::new(RegisterWorkload).profile(Profile::Outside);
    let report = simulation.run(11_226);
    assert!(report.violation.is_none(), "{report}");
}
