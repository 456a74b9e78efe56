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
//! | fuzz a state machine | [`Simulation::fuzz`] |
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
//! ```
//! use raft_core::Span;
//! use raft_core::replica::{Applied, Serde, StateMachine};
//! use raft_sim::{Draw, Request, Simulation, Workload};
//!
//! /// Accounts. Transfers keep the total unchanged.
//! #[derive(Default)]
//! struct Bank([u64; 4]);
//!
//! impl StateMachine for Bank {
//!     type Command = Serde<(u8, u8, u64)>;
//!     type Query = u8;
//!     type Reply = u64;
//!
//!     fn apply(&mut self, entry: Applied<Self::Command>) -> u64 {
//!         let Serde((from, to, amount)) = entry.command;
//!         let moved = amount.min(self.0[usize::from(from)]);
//!         self.0[usize::from(from)] -= moved;
//!         self.0[usize::from(to)] += moved;
//!         moved
//!     }
//!
//!     fn query(&self, account: &u8) -> u64 {
//!         self.0[usize::from(*account)]
//!     }
//!
//!     type Image = Serde<[u64; 4]>;
//!
//!     fn image(&self) -> Serde<[u64; 4]> {
//!         Serde(self.0)
//!     }
//!
//!     fn restore(&mut self, image: Serde<[u64; 4]>) {
//!         self.0 = image.0;
//!     }
//! }
//!
//! struct Transfers;
//!
//! impl Workload for Transfers {
//!     type Machine = Bank;
//!
//!     fn machine(&self) -> Bank {
//!         Bank([100; 4])
//!     }
//!
//!     fn request(&self, draw: &mut Draw) -> Request<Serde<(u8, u8, u64)>, u8> {
//!         let accounts = [0, 1, 2, 3];
//!         let (from, to) = (draw.pick(&accounts), draw.pick(&accounts));
//!         Request::Command(Serde((from, to, draw.below(50))))
//!     }
//!
//!     fn check(&self, bank: &Bank) -> Result<(), String> {
//!         let money: u64 = bank.0.iter().sum();
//!         if money == 400 { Ok(()) } else { Err(format!("{money} left of 400")) }
//!     }
//! }
//!
//! Simulation::new(Transfers).time(Span(5_000_000_000)).check(0..5);
//! ```
//!
//! The simulator detects a state machine that is not deterministic, and reports the first index at which
//! replicas diverge:
//!
//! ```
//! # use raft_core::replica::{Applied, Serde, StateMachine};
//! # use raft_sim::{Draw, Invariant, Profile, Request, Simulation, Workload};
//! # use std::sync::atomic::{AtomicU64, Ordering};
//! static LIVES: AtomicU64 = AtomicU64::new(0);
//!
//! /// Numbers its commands, starting from a value that is not in the log.
//! struct Numbering(u64);
//!
//! impl StateMachine for Numbering {
//!     // …
//! #     type Command = Serde<()>;
//! #     type Query = ();
//! #     type Reply = u64;
//! #
//!     fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! #
//! #     fn query(&self, (): &()) -> u64 {
//! #         self.0
//! #     }
//!
//!     type Image = Serde<u64>;
//!
//!     fn image(&self) -> Serde<u64> {
//!         Serde(self.0)
//!     }
//!
//!     fn restore(&mut self, image: Serde<u64>) {
//!         self.0 = image.0;
//!     }
//! }
//! # struct Numbers;
//! # impl Workload for Numbers {
//! #     type Machine = Numbering;
//! #     fn machine(&self) -> Numbering {
//! #         Numbering(LIVES.fetch_add(1, Ordering::Relaxed))
//! #     }
//! #     fn request(&self, _: &mut Draw) -> Request<Serde<()>, ()> {
//! #         Request::Command(Serde(()))
//! #     }
//! # }
//!
//! let report = Simulation::new(Numbers).profile(Profile::Quiet).nodes(3).run(0);
//! let violation = report.violation.expect("three machines count from different numbers");
//! assert_eq!(violation.invariant, Invariant::EqualLogsEqualStates);
//! assert!(violation.text.contains("diverge at entry 2"));
//! ```
//!
//! # Manual control
//!
//! [`Cluster`] is the same simulated world without random faults: a test decides when to kill nodes, cut links
//! and propose commands. The invariant checker runs here, too.
//!
//! ```
//! use raft_core::replica::Serde;
//! # use raft_core::replica::{Applied, StateMachine};
//! use raft_sim::{Cluster, Network};
//! # #[derive(Default)]
//! # struct Sum(u64);
//! # impl StateMachine for Sum {
//! #     type Command = Serde<u64>;
//! #     type Query = ();
//! #     type Reply = u64;
//! #     fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
//! #         self.0 += entry.command.0;
//! #         self.0
//! #     }
//! #     fn query(&self, (): &()) -> u64 {
//! #         self.0
//! #     }
//! #
//! #     type Image = Serde<u64>;
//! #
//! #     fn image(&self) -> Serde<u64> {
//! #         Serde(self.0)
//! #     }
//! #
//! #     fn restore(&mut self, image: Serde<u64>) {
//! #         self.0 = image.0;
//! #     }
//! # }
//!
//! let mut cluster = Cluster::<Sum>::new(3, 42, Network::bad());
//! let leader = cluster.elect();
//! let request = cluster.propose(leader, Serde(7));
//! cluster.lose_power(leader);
//! cluster.start(leader).expect("an intact log");
//! let leader = cluster.elect();
//! let request = cluster.propose(leader, Serde(1));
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
//! | `world/` | servers with their disks, links and clocks; [`Cluster`] runs them in virtual time |
//! | `judge/` | the invariant checker; it observes every event and keeps its own record across crashes |
//! | `simulation/` | the plan of faults and requests for a seed, its execution, and the checks after faults end |
//! | `workload` `answers` `machine` `registers` | client requests, their replies, and the state machines |
//! | `schedule` `schedule_line` `schedule_file` `shrink` | runs as lists of steps: replaying, saving and shrinking |
//! | `trace` `timeline/` `story` `check` | the events of a run, as text and as an HTML page; the reports of failures |
//! | [`client`] | the user's client code in the simulation |
//! | [`history`] | linearizability checker for histories from any source |
//! | [`scenario`] | text scenarios with expected states |
//! | [`conformance`] | the test of runtimes that are written for `raft-core` |
//! | [`incident`] | replays of recorded production nodes |
//! | [`explore`] | exhaustive exploration of small clusters within bounds |
//! | [`sweep`] | results of many runs: records, shards, summary |
//! | [`graphs`] | liveness with links that stay cut |
//!
//! # Out of scope
//!
//! Threads and sockets: `raft-threaded` is tested with real ones.

#![forbid(unsafe_code)]

mod answers;
mod check;
pub mod client;
pub mod conformance;
pub mod explore;
pub mod graphs;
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
mod timeline;
mod trace;
mod workload;
mod world;

pub use self::answers::Answers;
pub use self::judge::{Invariant, Violation};
pub use self::machine::Machine;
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
pub use self::workload::{Draw, Request, Workload};
pub use self::world::{Cluster, Death, MemoryDisk, MemoryFile, Network, Repeat};

/// The guide to testing of `raft-core`, whose examples are compiled and run as doc tests here.
#[cfg(doctest)]
#[doc = include_str!("../docs/testing.md")]
mod testing {}
