//! The command line of `raft-sim` for the workload of the example `queue`.
//!
//! `cargo run -p raft-sim --example queue_commands -- run --seeds 0..20`

#[path = "queue/queue.rs"]
mod queue;

fn main() -> std::process::ExitCode {
    raft_sim::Simulation::new(queue::Workers).main()
}
