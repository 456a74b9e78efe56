//! Liveness on every static graph of network links (V5): links are cut permanently, in single directions, and a
//! fully connected majority must continue to commit.
//!
//! ```
//! use raft_core::NodeId;
//! use raft_sim::checks::graphs::{Course, Digraph};
//!
//! // Nodes 1 and 3 receive from node 2, but it receives nothing: it has to step down.
//! let graph = Digraph::parse(3, "1-3 2>1 2>3")?;
//! let course = Course { graph, leader: NodeId(2), round: 0 };
//! let outcome = course.run();
//! assert_eq!((outcome.violation, outcome.elections), (None, 1));
//! # Ok::<(), raft_sim::checks::graphs::LinksError>(())
//! ```
//!
//! `docs/link-graphs.md` describes the results; `raft-sim graphs` prints its tables.
//!
//! Invariant: the graph, the leader and the round determine a run completely.

mod course;
mod digraph;
mod record;
mod survey;
mod table;

pub use self::course::{BOUND, Course, Outcome, election_timeout, timeouts};
pub use self::digraph::{Digraph, LinksError, NODES_MAX};
pub use self::survey::{GraphReport, Survey};
