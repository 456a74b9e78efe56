//! Checks that each planted bug breaks the invariant that `docs/planted-bugs.md` lists, after the listed number of
//! events. With `UPDATE_EXPECT=1` the test searches again for bugs whose row is wrong, and writes the page.
//!
//! Run it with `.ci/planted test`. Elsewhere the bugs are not compiled in, and this file is empty.

#![cfg(raft_planted)]
#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[path = "cluster/links.rs"]
mod links;
#[path = "long/remote/load.rs"]
mod load;
mod planted_page;

#[path = "../../raft-core/tests/cluster/groups"]
#[expect(
    dead_code,
    clippy::wildcard_enum_match_arm,
    reason = "the harness of other tests, of which the scenarios need a part"
)]
mod groups {
    mod host;
    pub(crate) mod scenarios;
    mod wire;
    mod world;
}

#[path = "../../raft-core/tests/disk/wal"]
#[expect(
    dead_code,
    reason = "the harness of other tests, of which the scenarios need a part"
)]
mod wal {
    mod model;
    pub(crate) mod scenarios;
}

use std::sync::{Mutex, PoisonError};

use raft_core::planted::{Bug, plant};
use raft_core::record::Recording;
use raft_core::{Bytes, NodeId, Options, Span};
use raft_sim::checks::degradation::Degradation;
use raft_sim::checks::formation;
use raft_sim::checks::graphs::{Course, Digraph};
use raft_sim::client::ClientSimulation;
use raft_sim::incident::Incident;
use raft_sim::scenario::{self, ScenarioError};
use raft_sim::{Invariant, Profile, RegisterWorkload, Report, Schedule, Simulation, Violation};

use self::planted_page::{TABLE, rows, table};

/// Held while a bug is switched on, because the switch is global to the process.
static SWITCH: Mutex<()> = Mutex::new(());

fn with<T>(bug: Bug, work: impl FnOnce() -> T) -> T {
    let _turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
    std::panic::set_hook(Box::new(|_| {}));
    plant(Some(bug));
    let result = work();
    plant(None);
    let _ = std::panic::take_hook();
    result
}

/// Takes the planted bug out while `work` runs.
fn without<T>(bug: Bug, work: impl FnOnce() -> T) -> T {
    plant(None);
    let result = work();
    plant(Some(bug));
    result
}

/// Returns the profile that can show a bug: some matter only if disks fail or return to an older image.
fn profile(bug: Bug) -> Profile {
    if matches!(
        bug,
        Bug::L24 | Bug::L25 | Bug::L26 | Bug::E26 | Bug::E27 | Bug::E30 | Bug::R28
    ) {
        return Profile::Outside;
    }
    if matches!(bug, Bug::E04 | Bug::D02 | Bug::D03 | Bug::D06) {
        return Profile::Detected;
    }
    Profile::Tolerated
}

fn simulation(bug: Bug) -> Simulation<RegisterWorkload> {
    let simulation = Simulation::new(RegisterWorkload).profile(profile(bug));
    if is_of_hosts(bug) {
        // These show only in a remote call on healed hosts, so long faults add nothing.
        let is_after_healing = matches!(
            bug,
            Bug::O11 | Bug::O12 | Bug::O13 | Bug::O14 | Bug::O15 | Bug::O16 | Bug::O17
        );
        let millis = if is_after_healing { 100 } else { 20_000 };
        let simulation = simulation.groups(2..=30).time(Span::from_millis(millis));
        if is_of_procedures(bug) {
            return simulation.procedures();
        }
        let is_shared = matches!(bug, Bug::H15 | Bug::H16 | Bug::H17 | Bug::H18);
        return if is_shared {
            simulation.shared_log()
        } else {
            simulation
        };
    }
    // These show only when the disks of a healed cluster fill up, so long faults add nothing.
    if matches!(bug, Bug::F06 | Bug::F07 | Bug::F08 | Bug::F09) {
        return simulation.time(Span::from_millis(1_000));
    }
    simulation
}

/// Whether a bug shows only on hosts with many groups.
fn is_of_hosts(bug: Bug) -> bool {
    bug.id().starts_with('H') || is_of_procedures(bug)
}

/// Whether a bug is in the procedures that operate hosts.
fn is_of_procedures(bug: Bug) -> bool {
    bug.id().starts_with('O')
}

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    id: String,
    /// The profile, or `scenario`.
    profile: String,
    rule: String,
    /// The seed, or the scenario's name.
    seed: String,
    /// Events until the violation.
    events: u64,
    /// Steps that are left after shrinking.
    steps: u64,
    /// `None` if the run was not shrunk.
    faults: Option<u64>,
}

const SEEDS_MAX: u64 = 4_000;

/// Number of seeds that run in one block. The first violation of a block counts.
const BLOCK: u64 = 8;

/// Returns the scenario that shows a bug which random runs rarely find.
fn scenario_for(bug: Bug) -> Option<&'static str> {
    let scenarios = [
        (Bug::E10, "election-restriction"),
        (Bug::E22, "joint-election"),
        (Bug::M01, "change-before-own-commit"),
        (Bug::R07, "one-answer-of-five"),
        (Bug::R27, "one-answer-of-five"),
        (Bug::M10, "candidate-unknown-to-a-voter"),
        (Bug::R16, "lease-given-back"),
        (Bug::R19, "lease-from-its-asking"),
        (Bug::R17, "promise-outlives-restart"),
        (Bug::R20, "change-that-never-commits"),
        (Bug::U04, "member-with-an-old-program"),
        (Bug::U06, "founder-with-an-old-program"),
        (Bug::H12, "pulse-across-a-restart"),
        (Bug::H13, "old-echoes"),
        (Bug::D16, "write-cut-short"),
        (Bug::H04, "follower-on-a-dead-host"),
        (Bug::H06, "transfer-that-never-completes"),
        (Bug::K17, "changes-of-one-link"),
        (Bug::K18, "many-creations"),
        (Bug::K19, "voters-without-stores"),
        (Bug::K20, "campaigns-after-a-stall"),
    ];
    let found = scenarios.into_iter().find(|(known, _)| *known == bug);
    found.map(|(_, name)| name)
}

/// The scenarios among the tests of `raft-core`. They run without the simulator's invariants.
const CORE_SCENARIOS: [(&str, links::Scenario); 7] = [
    ("write-cut-short", wal::scenarios::write_cut_short),
    (
        "follower-on-a-dead-host",
        groups::scenarios::follower_on_a_dead_host,
    ),
    (
        "transfer-that-never-completes",
        groups::scenarios::transfer_that_never_completes,
    ),
    (
        "changes-of-one-link",
        groups::scenarios::changes_of_one_link,
    ),
    ("many-creations", groups::scenarios::many_creations),
    (
        "voters-without-stores",
        groups::scenarios::voters_without_stores,
    ),
    (
        "campaigns-after-a-stall",
        groups::scenarios::campaigns_after_a_stall,
    ),
];

/// Returns the code of the invariant that a scenario breaks, or the symptom that it reports.
fn broken_by(name: &str) -> String {
    if let Some((_, scenario)) = CORE_SCENARIOS.iter().find(|(known, _)| *known == name) {
        return scenario().err().unwrap_or(MISSED).to_string();
    }
    if let Some((_, scenario)) = links::SCENARIOS.iter().find(|(known, _)| *known == name) {
        assert!(scenario().is_err(), "scenario {name} breaks no rule");
        // A link that is up by mistake keeps idle groups from waking.
        return Invariant::IdleGroupsWake.code().to_string();
    }
    let path = format!("{}/scenarios/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    match scenario::run(&std::fs::read_to_string(path).unwrap()) {
        Err(ScenarioError::Violation { violation, .. }) => violation.invariant.code().to_string(),
        // The checker reports forbidden states. The scenario's expected output shows the required ones.
        Err(ScenarioError::Differs { .. }) if name == "member-with-an-old-program" => {
            Invariant::DamageIsReported.code().to_string()
        }
        Err(ScenarioError::Differs { .. }) if name == "founder-with-an-old-program" => {
            Invariant::BeginsWithVersions.code().to_string()
        }
        Err(ScenarioError::Differs { .. }) if name == "change-that-never-commits" => {
            Invariant::OutcomesInTime.code().to_string()
        }
        Err(ScenarioError::Differs { .. }) => Invariant::ElectsLeader.code().to_string(),
        other => panic!("scenario {name} breaks no rule: {other:?}"),
    }
}

/// Returns the invariant that has to prove itself on a bug which other checks often notice first.
fn aim_of(bug: Bug) -> Option<Invariant> {
    let aims = [
        // A follower gets no snapshot.
        (Bug::H11, Invariant::G6),
        // The log refuses to start.
        (Bug::H16, Invariant::RecoversWhatWasSynced),
        (Bug::H17, Invariant::RecoversWhatWasSynced),
    ];
    let found = aims.into_iter().find(|(known, _)| *known == bug);
    found.map(|(_, aim)| aim)
}

/// Returns the case of `raft-sim degradation` that shows a bug.
fn case_for(bug: Bug) -> Option<&'static str> {
    let cases = [
        (Bug::F01, "limit: all disks stay full, 3 servers"),
        (Bug::F02, "limit: all disks stay full, 3 servers"),
        (Bug::F04, "limit: all disks stay full, 3 servers"),
        (Bug::H22, "limit: all disks stay full, 3 hosts"),
        (Bug::K01, "sick leader: receives only pulses, idle, 3 hosts"),
        (
            Bug::K02,
            "sick leader: sends no large packets, active, 3 servers",
        ),
        (
            Bug::K03,
            "sick leader: receives no large packets, active, 3 servers",
        ),
        (
            Bug::K04,
            "overload: a needed voter lacks every snapshot for 4 T, 3 hosts",
        ),
        (
            Bug::K05,
            "limit: bare majority with a stalled disk, 3 hosts",
        ),
        (
            Bug::K06,
            "sick leader: state machine hangs, active, 3 servers",
        ),
        (Bug::K07, "limit: images of other groups hang, 3 hosts"),
        (Bug::K08, "limit: bare majority with slow syncs, 3 servers"),
        (Bug::K09, "sick follower: slow link, active, 3 hosts"),
        (Bug::K10, "sick follower: disk full, active, 3 hosts"),
        (Bug::K11, "overload: network outage for 4 T, 3 hosts"),
        (Bug::K12, "overload: fivefold load for 4 T, 3 hosts"),
        (
            Bug::K13,
            "sick follower: state machine hangs, active, 3 hosts",
        ),
        (
            Bug::K14,
            "sick follower: receives no large packets, active, 3 servers",
        ),
        (Bug::K15, "sick leader: records unreadable, active, 3 hosts"),
        (Bug::K16, "overload: large commands for 40 T, 5 servers"),
    ];
    let found = cases.into_iter().find(|(known, _)| *known == bug);
    found.map(|(_, name)| name)
}

/// The most seeds that are tried for a case. Some bugs show in only one of twenty runs.
const CASE_SEEDS: u64 = 200;

fn fails(case: &str, seed: u64) -> bool {
    let checks = Degradation::new(RegisterWorkload, Options::default()).only(case);
    checks
        .run(seed)
        .iter()
        .any(|report| report.failure().is_some())
}

/// Returns the code of the invariant that a run of remote clients breaks.
fn remote_rule(seed: u64) -> &'static str {
    let failure = ClientSimulation::new(load::mixed_load).run(seed).err();
    failure.map_or(MISSED, |failure| failure.violation.invariant.code())
}

#[test]
fn remote_clients_pass_without_a_bug() {
    let _turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
    ClientSimulation::new(load::mixed_load).check(0..SEEDS_MAX);
}

/// Returns the code of the invariant that a run of `raft-sim formation` breaks.
fn formation_rule(seed: u64) -> &'static str {
    formation::run(seed).map_or_else(|failure| failure.violation.invariant.code(), |_| MISSED)
}

/// Runs of another kind than those of [`Simulation`].
struct OwnRuns {
    profile: &'static str,
    rule_of: fn(u64) -> &'static str,
}

/// Returns the runs for a bug in the remote client or its port, or in the formation of clusters.
fn own_runs(bug: Bug) -> Option<OwnRuns> {
    match bug.id().chars().next()? {
        'P' => Some(OwnRuns {
            profile: "remote",
            rule_of: remote_rule,
        }),
        'B' => Some(OwnRuns {
            profile: "formation",
            rule_of: formation_rule,
        }),
        _ => None,
    }
}

fn search(bug: Bug) -> Row {
    if let Some(runs) = own_runs(bug) {
        // The run may have found a real fault instead.
        let is_clean = |seed| without(bug, || (runs.rule_of)(seed) == MISSED);
        let seed = (0..SEEDS_MAX)
            .find(|seed| (runs.rule_of)(*seed) != MISSED && is_clean(*seed))
            .unwrap_or(0);
        return Row {
            id: bug.id().to_string(),
            profile: runs.profile.to_string(),
            rule: (runs.rule_of)(seed).to_string(),
            seed: seed.to_string(),
            events: 0,
            steps: 0,
            faults: None,
        };
    }
    if let Some(case) = case_for(bug) {
        let is_clean = |seed| without(bug, || !fails(case, seed));
        let seed = (0..CASE_SEEDS).find(|seed| fails(case, *seed) && is_clean(*seed));
        return Row {
            id: bug.id().to_string(),
            profile: "degradation".to_string(),
            rule: seed.map_or(MISSED, |_| case).to_string(),
            seed: seed.unwrap_or(0).to_string(),
            events: 0,
            steps: 0,
            faults: Some(1),
        };
    }
    if let Some(name) = scenario_for(bug) {
        return Row {
            id: bug.id().to_string(),
            profile: "scenario".to_string(),
            rule: broken_by(name),
            seed: name.to_string(),
            events: 0,
            steps: 0,
            faults: Some(0),
        };
    }
    let simulation = simulation(bug);
    for first in (0..SEEDS_MAX).step_by(usize::try_from(BLOCK).unwrap()) {
        for report in block(&simulation, first) {
            let counts =
                |violation: &Violation| aim_of(bug).is_none_or(|aim| aim == violation.invariant);
            let Some(violation) = report.violation.filter(counts) else {
                continue;
            };
            // The run may have found a real fault instead.
            let is_clean = without(bug, || simulation.run(report.seed).violation.is_none());
            if !is_clean && profile(bug) != Profile::Outside {
                continue;
            }
            let shrinks = std::env::var_os("RAFT_NO_SHRINKING").is_none();
            let shrunk = shrinks.then(|| simulation.shrink(report.seed).unwrap());
            return Row {
                id: bug.id().to_string(),
                profile: profile(bug).to_string(),
                rule: violation.invariant.code().to_string(),
                seed: report.seed.to_string(),
                events: report.events,
                steps: shrunk
                    .as_ref()
                    .map_or(0, |shrunk| Schedule::of(shrunk, None).step_count() as u64),
                faults: shrunk.map(|shrunk| shrunk.plan.faults.len() as u64),
            };
        }
    }
    Row {
        id: bug.id().to_string(),
        profile: profile(bug).to_string(),
        rule: MISSED.to_string(),
        seed: MISSED.to_string(),
        events: 0,
        steps: 0,
        faults: Some(0),
    }
}

/// The table's word for a bug that no run caught.
const MISSED: &str = "missed";

/// Runs a block of seeds on two threads, and returns the reports in order.
fn block(simulation: &Simulation<RegisterWorkload>, first: u64) -> Vec<Report> {
    let half = |from: u64| {
        let simulation = simulation.clone();
        move || {
            (from..from + BLOCK / 2)
                .map(|seed| simulation.run(seed))
                .collect::<Vec<_>>()
        }
    };
    let (one, other) = (half(first), half(first + BLOCK / 2));
    std::thread::scope(|scope| {
        let other = scope.spawn(other);
        let mut reports = one();
        reports.extend(other.join().unwrap());
        reports
    })
}

#[test]
fn every_planted_bug_is_caught_as_the_table_says() {
    let rows = rows();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        let rows = Bug::ALL.iter().map(|bug| {
            let before = rows.iter().find(|row| row.id == bug.id());
            // Most changes only shift the events of a run, and shrinking it again takes up to minutes.
            let still = before.and_then(|row| {
                let (rule, events) = with(*bug, || found_again(*bug, row));
                (rule == row.rule).then(|| Row {
                    events,
                    ..row.clone()
                })
            });
            still.unwrap_or_else(|| {
                let row = with(*bug, || search(*bug));
                eprintln!("{row:?}");
                row
            })
        });
        let rows: Vec<Row> = rows.collect();
        std::fs::write(TABLE, table(&rows)).unwrap();
        return;
    }
    assert_eq!(
        rows.len(),
        Bug::ALL.len(),
        "every bug has a row in the table"
    );
    let wrong = Bug::ALL.iter().zip(&rows).filter_map(|(bug, row)| {
        let (found, expected) = (with(*bug, || found_again(*bug, row)), said(row));
        (found != expected || bug.id() != row.id)
            .then(|| format!("{}: {found:?}, expected {expected:?}", bug.id()))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_scenarios_of_raft_core_fail_only_with_their_bugs() {
    for (name, scenario) in CORE_SCENARIOS {
        let turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(scenario(), Ok(()), "{name}");
        drop(turn);
        let bug = Bug::ALL
            .iter()
            .find(|bug| scenario_for(**bug) == Some(name));
        assert!(with(*bug.unwrap(), scenario).is_err(), "{name}");
    }
}

/// Returns the invariant and the number of events of a row.
fn said(row: &Row) -> (String, u64) {
    (row.rule.clone(), row.events)
}

/// Runs a row's seed or scenario, and returns the invariant that it breaks and the number of events.
fn found_again(bug: Bug, row: &Row) -> (String, u64) {
    if let Some(runs) = own_runs(bug) {
        // A row that says `missed` never holds.
        return (
            (runs.rule_of)(row.seed.parse().unwrap()).replace(MISSED, "passed"),
            0,
        );
    }
    if let Some(name) = scenario_for(bug) {
        return (broken_by(name), row.events);
    }
    if let Some(case) = case_for(bug) {
        let is_caught = row.seed.parse().is_ok_and(|seed| fails(case, seed));
        return (if is_caught { case } else { "passed" }.to_string(), 0);
    }
    if profile(bug).as_str() != row.profile {
        return (profile(bug).to_string(), 0);
    }
    if row.rule == MISSED {
        return (MISSED.to_string(), row.events);
    }
    let report = simulation(bug).run(row.seed.parse().unwrap());
    let rule = report.violation.map(|violation| violation.invariant.code());
    (rule.unwrap_or(MISSED).to_string(), report.events)
}

/// A shrunk schedule prints, parses, fails with its bug, and passes without it.
#[test]
fn a_shrunk_schedule_fails_only_with_its_bug() {
    for bug in [Bug::E02, Bug::E09, Bug::C04, Bug::R01] {
        let (schedule, violation) = with(bug, || {
            let simulation = simulation(bug);
            let seed = (0..1_000)
                .find(|seed| simulation.run(*seed).violation.is_some())
                .unwrap();
            let shrunk = simulation.shrink(seed).unwrap();
            let text = Schedule::of(&shrunk, Some(bug.id().to_string())).to_string();
            let schedule = Schedule::parse(&text).unwrap();
            assert!((1..shrunk.events_before).contains(&(schedule.step_count() as u64)));
            (schedule, shrunk.violation)
        });
        assert_eq!(
            with(bug, || schedule.violation()),
            Some(violation),
            "{}",
            bug.id()
        );
        let _turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(schedule.violation(), None, "{}", bug.id());
    }
}

/// The scenario of Figure 8 detects the bug that the figure explains (§5.4.2).
#[test]
fn figure_8_breaks_when_older_entries_commit_by_counting() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/figure-8.txt");
    let text = std::fs::read_to_string(path).unwrap();
    assert!(with(Bug::C01, || scenario::run(&text)).is_err());
}

/// V5 detects leaders that never step down and terms that keep increasing, on the smallest graphs where they
/// matter: a leader that can send to the others but receives nothing, next to a majority that is fully linked or
/// has one node linked to a majority; and a node that can send but receives nothing.
#[test]
fn v5_detects_a_linked_majority_without_progress() {
    for (bug, nodes, links, leader, says) in [
        (Bug::E16, 3, "1-3 2>1 2>3", 2, "steadily after: never"),
        (
            Bug::E16,
            4,
            "1-2 1-3 4>1 4>2 4>3",
            4,
            "node 1 has the longest log",
        ),
        (Bug::E15, 3, "1-2 3>1", 1, "steadily after: 0.00"),
    ] {
        let course = Course {
            graph: Digraph::parse(nodes, links).unwrap(),
            leader: NodeId(leader),
            round: 0,
        };
        let violation = with(bug, || course.run()).violation.unwrap();
        assert_eq!(
            violation.invariant,
            Invariant::LinkedMajorityGoesOn,
            "{}",
            bug.id()
        );
        assert!(violation.text.contains(says), "{violation}");
        let _turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(course.run().violation, None, "{}", bug.id());
    }
}

fn incident(files: &[(NodeId, Bytes)]) -> Incident {
    Incident::new(files.iter().map(|(node, file)| {
        let recording = Recording::read(file).unwrap();
        (format!("node {node}"), recording)
    }))
}

/// In production, no checker sees the disks. The recordings of the nodes are enough.
#[test]
fn recordings_name_the_promise_that_a_bug_broke() {
    for (bug, says) in [
        (
            Bug::E02,
            "it asked for votes in term 1 before its own vote was durable",
        ),
        (Bug::D01, "it acknowledged entry "),
    ] {
        let files = with(bug, || {
            let (report, files) = simulation(bug).nodes(3).recordings(0, 4 << 20);
            assert_eq!(
                report.violation.unwrap().invariant,
                Invariant::DurablePromises
            );
            let found = incident(&files);
            let broken = found.broken();
            assert!(broken.iter().any(|rule| rule.contains(says)), "{found}");
            assert!(!found.to_string().contains("the replay differs"), "{found}");
            // The simulator breaks the rule again, and needs few of the steps.
            let schedule = found.schedule().unwrap().schedule;
            let (violation, shrunk) = schedule.shrink_with(|_| {}).unwrap();
            assert_eq!(violation.invariant, Invariant::DurablePromises);
            assert!(shrunk.step_count() <= 12, "{shrunk}");
            files
        });
        // A node without the bug gets the same messages, and keeps its promises.
        let _turn = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
        let mended = incident(&files);
        assert!(mended.broken().is_empty(), "{mended}");
    }
}
