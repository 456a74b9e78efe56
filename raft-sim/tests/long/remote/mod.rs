//! The remote client and its port in the simulator. `planted_bugs.rs` runs more seeds, and proves each check.

mod load;

use raft_core::Span;
use raft_core::replica::Serde;
use raft_sim::client::{ClientSimulation, Environment};

use self::load::{Counters, mixed_load};

#[test]
fn clients_and_ports_pass_all_checks() {
    ClientSimulation::new(mixed_load).check(0..8);
}

/// Regression: the check expected an end of this backup. Its cluster was replaced, and one address
/// is silent, so the client cannot know that the cluster is gone.
#[test]
fn a_backup_waits_for_a_silent_address_that_may_have_its_cluster() {
    ClientSimulation::new(mixed_load).check(2_926..2_927);
}

#[test]
fn a_command_that_is_repeated_after_any_error_is_found_and_shrunk() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let client = environment
            .remote_cluster(Counters::default)
            .client()
            .with_timeout(Span::from_millis(500));
        for expected in 1..=20 {
            while client.propose(&Serde(0)).wait().is_err() {}
            let found = client.inspect(|counters| counters.counts[&0]);
            if found != expected {
                return Err(format!("{found} commands took effect, expected {expected}"));
            }
        }
        Ok(())
    });
    let failure = (0..50).find_map(|seed| simulation.shrink(seed)).unwrap();
    assert!(
        failure.violation.text.contains("commands took effect"),
        "{failure}"
    );
    assert!(
        failure.story.contains("the outcome is not known"),
        "{failure}"
    );
    assert!(failure.story.lines().count() <= 15, "{failure}");
}
