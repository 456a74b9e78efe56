#![no_main]
#![expect(missing_docs, reason = "it is a program for a fuzzer")]

// A state machine with a bug, and its workload.
#[path = "../../raft-sim/examples/queue/queue.rs"]
mod queue;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| raft_sim::Simulation::new(queue::Workers).fuzz(bytes));
