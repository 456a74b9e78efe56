//! Linearizability checker for histories that clients recorded.
//!
//! A history is a list of [`Operation`]s, recorded in code or read by [`parse`] from JSON lines or Jepsen's
//! `history.edn`. For each key, [`check`] looks for an order of its operations in which each takes effect at one
//! instant between invocation and return, and which explains every result. If there is none, a [`Counterexample`]
//! explains the violation in words, and [`picture`] draws it.
//!
//! ```
//! use raft_sim::history::{ModelKind, Verdict, check, parse};
//!
//! let history = r#"
//!     {"time":1,"process":0,"type":"invoke","f":"write","key":"x","value":1}
//!     {"time":2,"process":0,"type":"ok","f":"write","key":"x"}
//!     {"time":3,"process":0,"type":"invoke","f":"write","key":"x","value":2}
//!     {"time":4,"process":0,"type":"ok","f":"write","key":"x"}
//!     {"time":5,"process":1,"type":"invoke","f":"read","key":"x"}
//!     {"time":6,"process":1,"type":"ok","f":"read","key":"x","value":1}
//! "#;
//! let operations = parse(history.as_bytes(), ModelKind::Register)?;
//! let Verdict::NotLinearizable(found) = check(&operations, ModelKind::Register, || false) else {
//!     panic!("a stale read is not linearizable");
//! };
//! assert_eq!(
//!     found.to_string().lines().next(),
//!     Some(
//!         "key \"x\" is not linearizable: after write 1 (process 0, lines 2..3) and write 2 \
//!          (process 0, lines 4..5) the value is 2; read by process 1 (lines 6..7) returned 1, \
//!          which was overwritten before it began by write 2 (process 0, lines 4..5)"
//!     )
//! );
//! # Ok::<(), raft_sim::history::HistoryError>(())
//! ```
//!
//! # Format
//!
//! Each line is a JSON object or an EDN map. Blank lines and unknown fields are ignored.
//!
//! | Field | Value |
//! | --- | --- |
//! | `time` | an integer in any unit; lines may be in any order, and lines of equal times keep theirs |
//! | `process` | an integer that identifies the client, which has one open operation at a time |
//! | `type` | `invoke`, then `ok`, `fail` (no effect) or `info` (unknown outcome, as without a completion) |
//! | `f` | `read`, `write`, `cas` (compare and set), and in the model `kv` also `append` |
//! | `key` | a scalar; can be omitted if there is only one key |
//! | `value` | the value that `ok` read, the value to write, `[old, new]`, or the string to append |
//! | `error` | the reason of a `fail` |
//!
//! - **Values** are scalars. `1` and `"1"` are different, for keys too. A key that was never written has the value
//!   `null`, to which `append` adds as to an empty string. An `append` to a number or boolean cannot be `ok`.
//! - **A failed `cas`** may not have reached the server. It observed a value other than `old` only if `error`, or the
//!   first element of `error`, is `cas-failed`, `comparison-failed`, `did-not-succeed` or `precondition-failed`.
//! - **Unknown outcome**: the operation may take effect at any time after its invocation, or never, and its process may
//!   continue.
//! - **Jepsen's independent keys**: if an invocation has no `key`, and `[key, value]` as its value, so have its
//!   completions. For a `read` this is `[key, null]`.
//! - **Without any `time`**, the order of the lines counts.
//! - **Skipped lines**: those of the process `nemesis`, of failed operations, and of reads without a result.
//!   `raft-sim check` counts them. Another `f` of a client is an error, because it may have changed a value.
//!
//! An operation precedes another one if it returned at an earlier time than the other was invoked. At equal times
//! they are concurrent.
//!
//! # Limits
//!
//! If each observed value was written only once, time and memory are nearly proportional to the length of the history.
//! Otherwise there is a search, which can take exponential time if many operations overlap.
//!
//! Transactions and operations on several keys are not supported. Keys are checked one by one, which is exact only
//! without these (linearizability is local: Herlihy and Wing 1990, theorem 1).

mod budget;
mod check;
mod edn;
mod events;
mod explain;
mod format;
mod json;
mod local;
mod memory;
mod model;
#[cfg(test)]
mod naive;
mod operation;
mod pairing;
mod picture;
mod search;
mod shrink;
mod zones;

pub use self::check::{Verdict, check};
pub use self::explain::Counterexample;
pub use self::format::{HistoryError, parse, to_json_lines};
pub use self::model::{ModelKind, UnknownModel};
pub use self::operation::{Call, Lines, Operation, Value};
pub use self::picture::picture;

// Not part of the API: only the command `raft-sim` and the tests of this crate use these.
#[doc(hidden)]
pub use self::{
    explain::{Impossible, Shown},
    pairing::{Operations, Skipped},
};
