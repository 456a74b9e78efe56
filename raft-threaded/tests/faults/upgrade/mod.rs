//! Programs that embed the released version of the library, together with those of this version.
//!
//! `.ci/compat/upgrade` runs these tests with the folder of the last release in `RAFT_RELEASED`.
//! Without that variable, all programs have the current version.

mod embedded;
#[cfg(feature = "tls")]
mod remote;
mod versions;

use versions::{released, sequence};
