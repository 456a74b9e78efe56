//! The members of a cluster: joining, joint consensus, and the versions on which they agree.
//!
//! Read first: `changes.rs`.
//!
//! | keeps the state, and decides | carries out |
//! | --- | --- |
//! | `catch_up.rs`, `voter_probe.rs`, `inquiry.rs` | `changes.rs` |
//! | `departures.rs` | `removal.rs` |
//! | `upgrade.rs` | `agreement.rs`, `founding.rs` |
//! | `joining.rs`, `guards.rs` | `identity.rs` |

mod agreement;
mod catch_up;
pub(super) mod changes;
pub(super) mod departures;
mod founding;
pub(super) mod guards;
pub(super) mod identity;
pub(super) mod inquiry;
pub(super) mod joining;
mod removal;
pub(super) mod upgrade;
mod voter_probe;
