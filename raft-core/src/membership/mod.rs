//! The members of a cluster, and changes to them.

pub(crate) mod change;
pub(crate) mod configuration;
pub(crate) mod guards;
pub(crate) mod hashing;
pub(crate) mod members;
pub(crate) mod peer_list;
pub(crate) mod versions;
