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
//! | give it a command line | `Simulation::main`, with the feature `cli` |
//! | fuzz a state machine | [`Simulation::fuzz_machine`], [`Simulation::fuzz`] |
//! | control faults yourself | [`Cluster`], [`AdminCommand`] |
//! | test your own runtime, or a recorded history | [`conformance`], [`history`] |
//! | replay the recordings of production nodes in a test | [`incident`] |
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
//! | `draw.rs`, `hash.rs` | random numbers and hashes that are the same on every platform |
//! | `excerpts.rs`, `panics.rs` | the user's values and caught panics, as text for reports |
//! | `disk/` | [`MemoryDisk`], with its injected faults |
//! | [`history`] | linearizability checker for histories from any source |
//! | [`conformance`] | the test of runtimes that are written for `raft-core` |
//! | `workload/` | the user's state machine, its requests and their replies; the erasure of its type; coverage and hints for a fuzzer; [`upgrade`] |
//! | `events/` | a run as data: the steps of schedules, the commands of operators, and traces |
//! | `judge/` | the invariant checker; it observes every event and keeps its own record across crashes |
//! | `world/` | servers with their disks, links and clocks, and hosts of many groups; [`Cluster`] runs them in virtual time |
//! | `simulation/` | the plan of faults and requests for a seed, its execution, and the checks after faults end; `formation/` has clusters that form by themselves |
//! | `analysis/` | failures: shrinking, schedule files, stories and timelines; summaries of many runs |
//! | [`client`] | the user's client code in the simulation |
//! | `scenario/` | text scenarios, and the interactive cluster of `raft-sim play` |
//! | [`incident`] | replays of the recordings of production nodes |
//! | `checks/` | checks of `raft-core` itself: `explore/` tries every execution, `graphs/` keeps links cut, and `degradation/` has gray failures and overload |
//! | `cli/` | the subcommands that run seeds, for any workload |
//! | `bin/` | the command `raft-sim`, with the other subcommands |
//! | `guide/` | the pages of the manual, generated from `docs/` |
//!
//! `scenario/`, `checks/` and `cli/` serve the command, and are compiled only with the feature `cli`.
//! Of these, only `Simulation::main` is part of the API.
//!
//! # Out of scope
//!
//! Threads and sockets: `raft-threaded` is tested with real ones.

#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "cli"),
    allow(dead_code, unused_imports, reason = "the command uses these")
)]

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

mod analysis;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod checks;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
pub mod client;
pub mod conformance;
mod disk;
mod draw;
mod events;
mod excerpts;
mod hash;
pub mod history;
pub mod incident;
mod judge;
mod panics;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod scenario;
mod simulation;
mod workload;
mod world;

/// The version of `raft-core` whose types appear in this API.
#[doc(no_inline)]
pub use raft_core;

#[doc(inline)]
pub use self::workload::upgrade;

pub use self::analysis::schedule::{Schedule, ScheduleError};
pub use self::analysis::shrink::Shrunk;
pub use self::analysis::timeline::Timeline;
pub use self::disk::{MemoryDisk, MemoryFile};
pub use self::draw::Draw;
pub use self::events::order::{AdminCommand, AdminCommandError};
pub use self::events::trace::{Trace, TraceEvent};
pub use self::judge::{Invariant, Violation};
pub use self::simulation::{Plan, Profile, Report, Simulation, Verdict};
pub use self::workload::answers::Answers;
pub use self::workload::coverage::Coverage;
pub use self::workload::guidance::mutate_input;
pub use self::workload::machine::Machine;
pub use self::workload::registers::{RegisterCommand, RegisterQuery, RegisterWorkload, Registers};
#[doc(no_inline)]
pub use self::workload::upgrade::Upgrade;
pub use self::workload::{NodeContext, Request, Workload};
pub use self::world::{Cluster, Network};

// Not part of the API: only the command `raft-sim` and the tests of this crate use these.
#[doc(hidden)]
pub use self::{
    events::trace::{Fate, Happening},
    simulation::{Asked, Fault, FaultKind, Target},
    workload::machine::Methods,
};

#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
