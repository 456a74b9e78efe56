//! Deterministic simulation of clusters of real `raft-core` replicas.
//!
//! The replicas and their logs are the code that runs in production. Time, networks, disks and clocks are
//! simulated, and fail in many ways. An invariant checker verifies the rules of Raft after every event. A run is
//! determined by its seed, on every platform, so each failure can be replayed, shrunk and displayed.
//!
//! | task | items to start with |
//! | --- | --- |
//! | test a state machine under random faults | [`Simulation`], [`Workload`], [`Request`], [`Draw`], [`Profile`], [`Invariant`] |
//! | test your client code, with its timeouts and retries | [`client`] |
//! | test its store, and its upgrade | [`guide::programs`], [`NodeContext`], [`Upgrade`] |
//! | test it in many groups on shared hosts | [`Simulation::groups`] |
//! | check what sick nodes and overload cost with your options | [`degradation`] |
//! | fuzz a state machine | [`Simulation::fuzz_machine`], [`Simulation::fuzz`] |
//! | control faults yourself | [`Cluster`], [`Order`], [`scenario`] |
//! | test your own runtime, or a recorded history | [`conformance`], [`history`] |
//!
//! # Your state machine
//!
//! [`Simulation`] runs any [`StateMachine`](raft_core::replica::StateMachine) under a [`Workload`], which
//! defines the requests of clients and the invariants of the state. The simulator compares every reply with that
//! of a machine that never crashes (a second instance of yours, or a simpler one from [`Workload::model`]). It
//! also checks that reads are linearizable, that no command takes effect twice, and that
//! a machine that has restored an image behaves like the original.
//!
//! The [`guide`] has a complete example, and shows how failures are reported.
//!
//! # Manual control
//!
//! [`Cluster`] is the same simulated world without random faults: a test decides when to kill nodes, cut links
//! and propose commands. The invariant checker runs here, too.
//!
//! ```
//! use raft_sim::{Cluster, Network, Registers};
//!
//! let mut cluster = Cluster::<Registers>::new(3, 42, Network::bad());
//! let leader = cluster.elect();
//! cluster.propose(leader, "a=7".parse().unwrap());
//! cluster.lose_power(leader);
//! cluster.start(leader).expect("an intact log");
//! let leader = cluster.elect();
//! let request = cluster.propose(leader, "a+=1".parse().unwrap());
//! cluster.run_until(|cluster| cluster.reply(request).is_some());
//! ```
//!
//! # When an invariant is violated
//!
//! The report names the invariant ([`Invariant`]), the node and the seed. [`Simulation::shrink`] reduces the
//! run, and [`Simulation::story`] tells it. [`Simulation::trace`] records all events, and [`Timeline`] draws them:
//!
//! ```
//! use raft_core::Span;
//! use raft_sim::{RegisterWorkload, Simulation, Timeline};
//!
//! let seed = 7;
//! let (report, trace) = Simulation::new(RegisterWorkload).time(Span::from_millis(2_000)).trace(seed);
//! let page = Timeline {
//!     title: "seed 7",
//!     subtitle: "",
//!     nodes: report.nodes,
//!     trace: &trace,
//!     violation: report.violation.as_ref(),
//! };
//! assert!(page.html().contains("seed 7"));
//! ```
//!
//! The command `raft-sim` offers all of this for a built-in workload of registers: `run`, `merge`, `replay`,
//! `view`, `shrink`, `check` and `scenario`. `graphs` tests liveness with broken links, `explore` checks every
//! possible execution of a small cluster, and `play` is an interactive cluster. `docs/planted-bugs.md` lists
//! planted bugs and the invariants that detect them.
//!
//! # Code map
//!
//! | module | contents |
//! | --- | --- |
//! | `world/` | servers with their disks, links and clocks, and hosts of many groups; [`Cluster`] runs them in virtual time |
//! | `judge/` | the invariant checker; it observes every event and keeps its own record across crashes |
//! | `simulation/` | the plan of faults and requests for a seed, its execution, and the checks after faults end |
//! | `workload` `answers` `machine` `registers` | client requests, their replies, and the state machines |
//! | `schedule` `schedule_line` `schedule_file` `shrink` | runs as lists of steps: replaying, saving and shrinking |
//! | `trace` `timeline/` `story` `check` | the events of a run, as text and as an HTML page; the reports of failures |
//! | `coverage` `guidance` [`upgrade`] | what runs have left untested; hints for a fuzzer; two programs in one cluster |
//! | [`client`] | the user's client code in the simulation |
//! | [`history`] | linearizability checker for histories from any source |
//! | [`scenario`] | text scenarios with expected states |
//! | [`conformance`] | the test of runtimes that are written for `raft-core` |
//! | [`incident`] | replays of recorded production nodes |
//! | [`explore`] | exhaustive exploration of small clusters within bounds |
//! | [`sweep`] | results of many runs: records, shards, summary |
//! | [`graphs`] | liveness with links that stay cut |
//! | [`degradation`] | sick nodes against dead ones, and the end of overload |
//!
//! # Out of scope
//!
//! Threads and sockets: `raft-threaded` is tested with real ones.

#![forbid(unsafe_code)]

mod answers;
mod check;
pub mod client;
pub mod conformance;
mod coverage;
pub mod degradation;
pub mod explore;
pub mod graphs;
mod guidance;
pub mod history;
pub mod incident;
mod judge;
mod machine;
mod order;
mod panics;
mod registers;
pub mod scenario;
mod schedule;
mod schedule_file;
mod schedule_line;
mod shrink;
mod simulation;
mod story;
pub mod sweep;
mod text;
mod timeline;
mod trace;
pub mod upgrade;
mod workload;
mod world;

pub use self::answers::Answers;
pub use self::coverage::Coverage;
pub use self::guidance::mutate_input;
pub use self::judge::{Invariant, Violation};
pub use self::machine::{Machine, Methods};
pub use self::order::{Order, OrderError};
pub use self::registers::{
    RegisterCommand, RegisterQuery, RegisterReply, RegisterWorkload, Registers,
};
pub use self::schedule::Play;
pub use self::schedule_file::{Schedule, ScheduleError};
pub use self::schedule_line::{Line, LineError, Sent, Step, Trouble};
pub use self::shrink::Shrunk;
pub use self::simulation::{
    Asked, Fault, FaultKind, Plan, Profile, Report, Scope, Simulation, Target, Verdict,
};
pub use self::timeline::Timeline;
pub use self::trace::{Clock, Fate, Happening, Trace, TraceEvent};
pub use self::upgrade::Upgrade;
pub use self::workload::{Draw, NodeContext, Request, Workload};
pub use self::world::{Cluster, Death, MemoryDisk, MemoryFile, Network, Repeat};

#[doc = include_str!("../docs/testing.md")]
pub mod guide {
    #[doc = include_str!("../docs/programs.md")]
    pub mod programs {}
}
