//! Simulations with the options of the user's program.

use raft_core::{Options, Span};
#[cfg(feature = "cli")]
use raft_sim::checks::degradation::Degradation;
use raft_sim::client::{ClientSimulation, Environment};
use raft_sim::{FaultKind, Simulation};

use super::hotel::guests::checkout;
use super::hotel::uses::{EVENTS, HOLDS, ONLY_NEW, VERSIONS};
use super::hotel::{Bug, Reception};
use super::{panic_of, seeds_to_pass};

/// Returns the default options, with all times in proportion to this election timeout.
fn options(election_millis: u64) -> Options {
    let usual = Options::default();
    let scaled =
        |span: Span| Span(span.0 / (usual.election_timeout.0 / 1_000_000) * election_millis);
    Options {
        election_timeout: scaled(usual.election_timeout),
        heartbeat_interval: scaled(usual.heartbeat_interval),
        request_timeout: scaled(usual.request_timeout),
        disk_stall_timeout: scaled(usual.disk_stall_timeout),
        catch_up_timeout: scaled(usual.catch_up_timeout),
        ..usual
    }
}

/// Returns fast, usual and slow options in turn, each with and without leases.
fn options_of(seed: u64) -> Options {
    let mut options = options([20, 250, 5_000][usize::try_from(seed % 3).unwrap()]);
    if seed % 2 == 1 {
        options.lease_promise = options.election_timeout;
        options.clock_drift_per_mille = 10;
    }
    options
}

fn simulation(options: Options) -> Simulation<Reception> {
    let hotel = Reception::new(EVENTS | HOLDS | VERSIONS, None);
    Simulation::new(hotel)
        .options(options)
        .time(options.election_timeout.times(50))
}

#[test]
fn servers_hosts_and_clients_pass_with_fast_and_slow_options() {
    for seed in seeds_to_pass(3) {
        let options = options_of(seed);
        simulation(options).run(seed).assert_clean();
        simulation(options).groups(2..=3).run(seed).assert_clean();
        let clients =
            ClientSimulation::new(|environment: &Environment| checkout(environment, None));
        let clients = clients.options(options).time(Span::from_millis(3_600_000));
        clients
            .run(seed)
            .unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn plans_have_the_options_and_faults_that_outlast_their_timeouts() {
    let options = options_of(5);
    let plans = Vec::from_iter((0..20).map(|seed| simulation(options).plan(seed)));
    assert!(plans.iter().any(|plan| plan.options == options));
    assert!(
        plans
            .iter()
            .any(|plan| plan.options.snapshot_log_bytes <= 20_000)
    );
    assert!(
        plans
            .iter()
            .all(|plan| plan.options.request_timeout == options.request_timeout)
    );
    let faults = || plans.iter().flat_map(|plan| &plan.faults);
    assert!(faults().any(|fault| fault.lasts > options.request_timeout));
    // These leases tolerate a drift of only 1 %.
    assert!(!faults().any(|fault| matches!(
        fault.kind,
        FaultKind::ClockRate { .. } | FaultKind::ClockJump { .. }
    )));
}

#[test]
fn the_clusters_of_clients_have_the_options() {
    let small = Options {
        command_bytes_max: 8,
        ..Options::default()
    };
    let clients = ClientSimulation::new(|environment: &Environment| checkout(environment, None));
    let failure = clients
        .options(small)
        .time(Span::from_millis(100))
        .run(0)
        .unwrap_err();
    assert!(failure.story.contains("limit"), "{failure}");
}

#[test]
fn options_out_of_range_are_refused() {
    let message = panic_of(|| drop(simulation(options(5))));
    assert!(
        message.contains("expected an `election_timeout` of at least"),
        "{message}"
    );
}

/// The members never agreed on the version. Its commands were refused, and the report blamed a dead node.
#[cfg(feature = "cli")]
#[test]
fn a_machine_with_versions_passes_the_checks_of_degradation() {
    for uses in [VERSIONS, ONLY_NEW] {
        let degradation = Degradation::new(Reception::new(uses, None), Options::default());
        let _ = degradation
            .only("sick leader: disk stalls, active, 3 ")
            .check(0..1);
    }
}

/// The checks of recovery waited only for elections, or overflowed.
#[test]
fn a_single_long_timeout_or_small_limit_is_no_violation() {
    let usual = Options::default();
    let cases = [
        Options {
            request_timeout: Span::from_millis(60_000),
            ..usual
        },
        Options {
            disk_stall_timeout: Span::from_millis(30_000),
            ..usual
        },
        Options {
            catch_up_timeout: Span(u64::MAX),
            ..usual
        },
        Options {
            command_bytes_max: 64,
            ..usual
        },
    ];
    // In the last two seeds, a change of members takes longer than some elections.
    for seed in seeds_to_pass(4).chain([100, 116]) {
        let options = cases[usize::try_from(seed % 4).unwrap()];
        let simulation = Simulation::new(Reception::new(0, None)).options(options);
        let simulation = simulation.time(Span::from_millis(3_000));
        simulation.run(seed).assert_clean();
        simulation.groups(2..=2).run(seed).assert_clean();
    }
}

#[test]
fn a_run_without_nodes_applies_no_command_above_the_limit() {
    let halts = Simulation::new(Reception::new(0, Some(Bug::HaltsAtThirdBooking))).without_nodes();
    assert!(halts.run(0).violation.is_some());
    let small = Options {
        command_bytes_max: 1,
        ..Options::default()
    };
    halts.options(small).run(0).assert_clean();
}
