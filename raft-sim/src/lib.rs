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
//! | give it a command line | `Simulation::main`, with the feature `cli` |
//! | fuzz a state machine | [`Simulation::fuzz_machine`], [`Simulation::fuzz`] |
//! | control faults yourself | [`Cluster`], [`AdminCommand`], [`scenario`] |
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
//! [`guide::testing`] has a complete example, and shows how failures are reported.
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
//! The layers, from the bottom up. Each imports only from layers that are listed before it.
//!
//! | folder | contents |
//! | --- | --- |
//! | `base/` | random numbers, hashes, the disk in memory, caught panics |
//! | [`history`] | linearizability checker for histories from any source |
//! | [`conformance`] | the test of runtimes that are written for `raft-core` |
//! | `workload/` | the user's state machine, its requests and their replies; the erasure of its type; coverage and hints for a fuzzer; [`upgrade`] |
//! | `events/` | a run as data: the steps of schedules, the commands of operators, and traces |
//! | `judge/` | the invariant checker; it observes every event and keeps its own record across crashes |
//! | `world/` | servers with their disks, links and clocks, and hosts of many groups; [`Cluster`] runs them in virtual time |
//! | `simulation/` | the plan of faults and requests for a seed, its execution, and the checks after faults end |
//! | `analysis/` | failures: shrinking, schedule files, stories and timelines; [`sweep`] summarizes many runs |
//! | [`client`] | the user's client code in the simulation |
//! | `tools/` | [`scenario`]: text scenarios; [`explore`]: exhaustive exploration; [`graphs`]: liveness with links that stay cut; [`degradation`]: sick nodes and overload; [`formation`]: clusters that form by themselves; [`incident`]: replays of recorded production nodes; `cli/`: the subcommands that run seeds, for any workload |
//! | `bin/` | the command `raft-sim`, with the other subcommands |
//!
//! # Out of scope
//!
//! Threads and sockets: `raft-threaded` is tested with real ones.

#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

mod analysis;
mod base;
pub mod client;
pub mod conformance;
mod events;
pub mod history;
mod judge;
mod simulation;
mod tools;
mod workload;
mod world;

/// The version of `raft-core` whose types appear in this API.
#[doc(no_inline)]
pub use raft_core;

#[doc(inline)]
pub use self::analysis::sweep;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use self::tools::cli;
#[doc(inline)]
pub use self::tools::{degradation, explore, formation, graphs, incident, scenario};
#[doc(inline)]
pub use self::workload::upgrade;

pub use self::analysis::schedule::{Schedule, ScheduleError};
pub use self::analysis::shrink::Shrunk;
pub use self::analysis::timeline::Timeline;
pub use self::base::disk::{MemoryDisk, MemoryFile};
pub use self::base::draw::Draw;
pub use self::events::order::{AdminCommand, AdminCommandError};
pub use self::events::step::{Death, Line, LineError, Repeat, Sent, Step, Trouble};
pub use self::events::trace::{Clock, Fate, Happening, Trace, TraceEvent};
pub use self::judge::{Invariant, Violation};
pub use self::simulation::{
    Asked, Fault, FaultKind, Plan, Profile, Report, Scope, Simulation, Target, Verdict,
};
pub use self::workload::answers::Answers;
pub use self::workload::coverage::Coverage;
pub use self::workload::guidance::mutate_input;
pub use self::workload::machine::{Machine, Methods};
pub use self::workload::registers::{
    RegisterCommand, RegisterQuery, RegisterReply, RegisterWorkload, Registers,
};
pub use self::workload::upgrade::Upgrade;
pub use self::workload::{NodeContext, Request, Workload};
pub use self::world::player::Play;
pub use self::world::{Cluster, Network};

#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
