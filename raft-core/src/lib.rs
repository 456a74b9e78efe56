//! A Raft consensus library without I/O: the caller supplies clock, network and disk.
//!
//! [`Node`] is a deterministic state machine: [`Node::step`] takes an [`Event`] (an input and its time) and returns
//! [`Action`]s (the work to do). [`replica::Replica`] adds a replicated state machine to it, and [`wal::Wal`] is a
//! write-ahead log over a small [`wal::Disk`] trait. This crate reads no clock, opens no sockets or files, starts no
//! threads, and does not need `std`.
//!
//! The [`guide`] has a page for each topic, such as membership, reads or snapshots.
//!
//! | task | items to start with |
//! | --- | --- |
//! | write a state machine | [`replica::StateMachine`], and its helpers in [`replica`](replica#items-by-task) |
//! | run a complete member in your own runtime | [`engine::Engine`], [`guide::engine`] |
//! | create a node | [`Options`], [`Configuration`], [`Restored`] |
//! | drive it | [`Node`], [`Input`], [`Action`], [`Outcome`] |
//! | drive it with a state machine and files | [`replica::Replica`], [`replica::Output`], [`wal::Wal`] |
//! | carry its messages | [`wire::Envelope`], [`codec`] |
//! | run thousands of groups in one process | [`groups::Groups`], [`guide::many_groups`] |
//! | serve clients in other processes, or be one | [`remote::Port`], [`remote::Client`] |
//! | keep log and snapshots in a database | [`engine::LogTable`], [`replica::SnapshotTable`] |
//!
//! # The driving loop
//!
//! This example drives a cluster of one. With more members, `Action::Send` carries messages to the other nodes, and
//! `Input::Receive` delivers theirs.
//!
//! ```
//! use std::hash::{BuildHasher, RandomState};
//!
//! use raft_core::{
//!     Action, Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, Node, NodeId,
//!     Options, Outcome, RequestId, Restored, StorageId, Time,
//! };
//!
//! let member = Member { node: NodeId(1), store: StorageId(0xa1) };
//! let identity = Identity { group: GroupId(0), cluster: ClusterId(0xc1), member };
//! let restored = Restored::new(identity, Configuration::of_voters([member]));
//! let seed = RandomState::new().hash_one(()).into(); // a new random number at each start
//! let mut node = Node::new(Time(0), Options::default(), restored, seed)?;
//!
//! let mut inputs = std::collections::VecDeque::from([Input::Campaign]);
//! let mut proposed = false;
//! let mut committed = None;
//! while let Some(input) = inputs.pop_front() {
//!     for action in node.step(Event { at: Time(0), input }) {
//!         match action {
//!             // Write and sync here, and report it afterwards.
//!             Action::Persist(persist) => inputs.push_back(Input::Persisted {
//!                 store: persist.store,
//!                 boot: persist.boot,
//!                 id: persist.id,
//!             }),
//!             // Apply the commands to the state machine here.
//!             Action::Apply { entries } => {
//!                 let index = entries.last().expect("an Apply is never empty").id.index;
//!                 inputs.push_back(Input::Applied { index });
//!             }
//!             Action::Resolve { outcome, .. } => committed = Some(outcome),
//!             _ => {}
//!         }
//!     }
//!     if !proposed && node.status().leader == Some(member) {
//!         proposed = true;
//!         let command = Bytes::from_static(b"x = 1");
//!         inputs.push_back(Input::Propose { request: RequestId(1), command });
//!     }
//! }
//! assert!(matches!(committed, Some(Outcome::Committed(_))));
//! # Ok::<(), raft_core::RestoreError>(())
//! ```
//!
//! `examples/custom_runtime.rs` drives three nodes over UDP, `examples/many_groups.rs` 10,000 groups on three
//! hosts. Most runtimes [run an engine](guide::engine) instead, which keeps the contract below by itself. The crate
//! `raft-threaded` runs servers on threads, files and TCP.
//!
//! Test your own runtime with `raft_sim::conformance`: it reports violations of the contract below.
//!
//! # The contract
//!
//! - **Two lanes are ordered.** All other actions may be executed at any time, late, or never, and a message may arrive
//!   twice.
//!   - The log lane consists of `Persist`, `CompactLog` and `Wipe`. Execute them in order. Sync the writes, then
//!     report `Persisted` with the id of the last one: one sync may cover many writes. Report `Wiped` after a `Wipe`,
//!     and nothing after a `CompactLog`.
//!   - The state lane consists of `Apply` (report `Applied`), `RestoreSnapshot` (report `SnapshotRestored`) and
//!     `TakeSnapshot` (report `SnapshotTaken`).
//! - **Keep a snapshot** until the mark of a newer one is durable. `SnapshotTaken` and `SnapshotReceived` mean that the
//!   file is verified and synced, including its directory entry.
//! - **Every action may be executed immediately.** The node withholds votes, acknowledgements and commits until the
//!   data that they depend on is durable.
//! - **Failures.** After a failed write or sync, report `StorageFailed` and execute nothing more in the log lane. If
//!   the disk is full, report `StorageFull`, and `StorageAvailable` once there is space.
//! - **Time** comes from any monotonic clock in the unit of the timeouts in [`Options`]. Read the clock after you have
//!   the input. Send a `Tick` at [`Node::next_deadline`].
//! - **Batching.** Call [`Node::handle`] for every input that has arrived, then [`Node::drain`] once. Many proposals
//!   then become one write, and one append for each peer.
//! - **One outcome.** Every request ends in exactly one `Resolve`. "Rejected" means that the request never takes
//!   effect, "unknown" that the node does not know whether it did or will.
//!
//! # Features
//!
//! All but `test-hooks` are on by default.
//!
//! | feature | effect |
//! | --- | --- |
//! | `std` | faster dependencies, and replicas can catch panics; the API is the same |
//! | `described` | adds `SimpleMachine` and `Described`, for serde types that may change; needs `std` |
//! | `processors` | adds `Processors`, a state machine of named handlers with JSON parameters |
//! | `test-hooks` | adds checks for the fuzz targets of this repository; no part of the API |
//!
//! # Glossary
//!
//! A *node* takes part in consensus; a *peer* is another node. A *replica* is a node with its state machine. A
//! *server* is the process. A *member* is a node together with the store that holds its votes. The *configuration* is
//! the set of members; tunables are *options*. The [glossary](guide::glossary) has more terms.
//!
//! # Code map
//!
//! | module | contents |
//! | --- | --- |
//! | `primitives` `entry` `message` `snapshot` | terms, indexes, ids and times; log entries; the messages between nodes; the metadata of snapshots |
//! | `membership/` `quorum` | configurations and their changes, and the versions on which the members agree; majorities |
//! | `event` `action` `options` `error` | inputs, outputs, tunables, errors |
//! | `node/` `log/` | consensus: Figure 2 in `step`, `election`, `replication` and `follower`, and a folder for each further concern; the log in memory |
//! | `state/` | the contents of snapshots: images of state machines, and the sessions of clients |
//! | `replica/` | the host of a `StateMachine`: requests, sessions, applying, snapshots, comparison of states, administration |
//! | `engine/` | a replica with its wiring: its storage, jobs, formation, administration, and messages as bytes |
//! | `groups/` | many replicas in one process: scheduling, pulses between hosts, budgets, creation and deletion |
//! | `remote/` | clients in other processes and their port: format, retries, sessions, limits |
//! | `wal/` | the log of one store (`single/`) and of many (`shared/`), their segments and disk space; snapshot files; inspection, salvage and backups |
//! | `store` | the state of a store besides its entries, for a log in a database |
//! | `record/` | recordings of a node, and their replay |
//! | `codec/` | the encoding of messages and records |
//! | `collections/` | maps, queues and boxes that take little code or memory |
//! | `connectivity` | which hosts reach each other: `groups/` finds it out, and `remote/` tells the clients |
//! | `recovery_term` | the term with which a restored or forced cluster continues an earlier one |
//! | `guide/` | the manual as documentation; generated from `docs/` |
//!
//! Comments cite rules of Raft by a letter and a number, such as S44. `docs/rules.md` lists them.
//!
//! # Omitted on purpose
//!
//! - Consensus has no storage trait. It requests entries that are no longer in memory with [`Action::ReadLog`].
//! - Commands are opaque [`Bytes`]. Only [`replica`] has typed commands.
//! - There is no logger and no async code.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(feature = "std")]
extern crate std;

#[cfg(test)]
#[macro_use]
#[path = "../tests/seeded/mod.rs"]
mod seeded;

mod action;
pub mod codec;
pub mod engine;
mod entry;
mod error;
mod event;
pub mod groups;
#[cfg(any(doc, doctest))]
#[rustfmt::skip]
pub mod guide;
#[doc(hidden)]
pub mod collections;
mod connectivity;
mod log;
mod membership;
mod message;
mod node;
mod options;
mod primitives;
pub mod quorum;
pub mod record;
mod recovery_term;
pub mod remote;
pub mod replica;
mod snapshot;
mod state;
mod store;
pub mod wal;

/// The messages between nodes.
///
/// A driver needs only [`Envelope`]: it encodes those of [`Action::Send`] with [`codec`], and
/// passes those of peers to [`Input::Receive`]. The other types are its contents, which only a
/// driver that transfers snapshots itself has to read. The
/// [peer protocol](crate::guide::peer_protocol) lists all messages.
pub mod wire {
    pub use crate::message::{Body, DiskHealth, Envelope, Session};
}

#[doc(no_inline)]
pub use bytes::Bytes;

pub use self::action::{
    Action, Alert, CompactLog, HaltReason, IdentityRefusal, Lag, Observation, Outcome, Persist,
    Quota, ReadLog, Refusal, Rejection, RoleKind, TransferRefusal,
};
pub use self::connectivity::Connectivity;
pub use self::entry::{Entry, Payload, RunError};
pub use self::error::{OptionsError, RestoreError};
pub use self::event::{Consistency, Event, Input, LogReadOutcome};
pub use self::log::TermRuns;
pub use self::membership::change::{
    ADDRESS_BYTES_MAX, ChangeRefusal, Laggards, MEMBERS_MAX, MemberChange, MembershipChange,
};
pub use self::membership::configuration::Configuration;
pub use self::membership::members::Members;
pub use self::membership::peer_list::{PeerList, PeerListError};
pub use self::membership::versions::Versions;
pub use self::node::{Leadership, Node, PendingAction, Restored, Status};
pub use self::options::Options;
pub use self::primitives::{
    Boot, ClusterId, EntryId, GroupId, HardState, Identity, IdentityError, Index, Member, NodeId,
    PersistId, ReadTicket, RequestId, SnapshotTicket, Span, StorageId, Term, Time,
};
pub use self::snapshot::{SnapshotMark, SnapshotMeta};
pub use self::store::StoreState;
#[doc(no_inline)]
pub use self::wire::{Body, DiskHealth, Envelope, Session};

// For the other crates of this project, and for tests.
#[doc(hidden)]
pub use self::{
    action::HandOverReason,
    codec::extension::{Extension, Readiness},
    event::LinkState,
    membership::{change::ChangeWay, configuration::Configurations, guards::Guards},
    message::{
        AppendOutcome, Cause, Control, ControlOutcome, ForwardOutcome, LeaderRound,
        StateFingerprint,
    },
    node::peers::{Inflight, ProgressState},
    node::{LeaderChange, LeaderChangeReason, Refused, TransferCause},
    primitives::Round,
};
