//! Fault injection into clusters of real processes. Clients may only notice delays.
//!
//! Takes 10 seconds by default, and half an hour with `RAFT_TORTURE_SECONDS=1800 cargo test --release -p raft-kv
//! --test faults torture:: -- --nocapture`. The history of the clients is checked for linearizability. If the check fails,
//! the history is saved for `raft-sim check`.

mod faults;
mod rolled_back;

use std::fmt::Write;
use std::time::Duration;

use crate::clients::{Clients, Seen};
use faults::{Fault, Stage};

/// Returns the time for which each cluster suffers faults.
fn duration() -> Duration {
    let seconds = std::env::var("RAFT_TORTURE_SECONDS").ok();
    Duration::from_secs(seconds.map_or(10, |seconds| seconds.parse().expect("a number of seconds")))
}

/// Summarizes the number of operations, and the longest time without a reply for each kind of fault.
fn summary(seen: &Seen, faults: &[(Fault, Duration)]) -> String {
    let mut served: Vec<u64> = seen.operations.iter().filter_map(|o| o.returned).collect();
    served.sort_unstable();
    let mut text = format!(
        "{} operations, {} attempts made again, {} faults",
        seen.operations.len(),
        seen.retries,
        faults.len()
    );
    let begun = |place: usize| {
        let fault = faults.get(place);
        fault.map_or(u64::MAX, |(_, at)| u64::try_from(at.as_micros()).unwrap())
    };
    for kind in Fault::ALL {
        let of_kind = (0..faults.len()).filter(|place| faults[*place].0 == *kind);
        let gaps = of_kind.map(|place| {
            let during = served
                .partition_point(|at| *at < begun(place))
                .saturating_sub(1)
                ..served.partition_point(|at| *at < begun(place + 1));
            let gaps = served[during].windows(2).map(|pair| pair[1] - pair[0]);
            gaps.max().unwrap_or(0) / 1_000
        });
        let mut gaps: Vec<u64> = gaps.collect();
        gaps.sort_unstable();
        if let Some(longest) = gaps.last() {
            let (times, median) = (gaps.len(), gaps[gaps.len() / 2]);
            write!(
                text,
                "\n  {kind:?}: {times} times; no replies for {median} ms (median), at most {longest} ms"
            )
            .unwrap();
        }
    }
    text
}

fn inject_faults(nodes: usize) {
    let mut stage = Stage::new(nodes as u64);
    let clients = Clients::start(&stage.client_addresses());
    let mut faults = Vec::new();
    let end = clients.now() + duration();
    // In a short run, the clusters get different faults.
    let possible = Fault::ALL.iter().filter(|fault| stage.can_suffer(**fault));
    let possible: Vec<Fault> = possible.copied().collect();
    for fault in possible.iter().cycle().skip(nodes) {
        let begun = clients.now();
        if begun >= end {
            break;
        }
        stage.inflict(*fault);
        clients.wait_for_progress();
        faults.push((*fault, begun));
    }
    let seen = clients.stop();
    println!("{nodes} nodes: {}", summary(&seen, &faults));
    seen.judge();
}

#[test]
fn three_nodes_lose_no_data_when_their_processes_fail() {
    let _processor = crate::processor::share();
    inject_faults(3);
}

#[test]
fn five_nodes_lose_no_data_when_their_processes_fail() {
    let _processor = crate::processor::share();
    inject_faults(5);
}
