//! The replicated state as snapshots contain it: the image of the state machine, and the sessions of clients.
//!
//! The replica keeps this state. The files of `wal` store it, and a restore from a backup rewrites it. So it is below both.

pub(crate) mod context;
pub(crate) mod image;
pub(crate) mod replica_image;
pub(crate) mod sessions;
