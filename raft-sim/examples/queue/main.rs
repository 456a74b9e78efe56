//! The simulator finds the bug of a queue, shrinks the run that shows it, and tells its story.
//!
//! `cargo run -p raft-sim --example queue`

mod queue;

use raft_sim::Simulation;

fn main() {
    let simulation = Simulation::new(queue::Workers);
    // A test would call `simulation.check(0..20)`, which panics with the same story.
    let shrunk = (0..20).find_map(|seed| simulation.shrink(seed));
    let shrunk = shrunk.expect("at least one of the runs should reach an empty queue");
    println!(
        "seed {}, shrunk from {} events:",
        shrunk.plan.seed, shrunk.events_before
    );
    print!("{}", simulation.story(&shrunk));
}
