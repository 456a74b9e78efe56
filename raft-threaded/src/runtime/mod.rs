//! The threads that drive a replica, its log and its snapshots. The first page of the crate lists them.

pub(crate) mod front;
pub(crate) mod group;
pub(crate) mod host;
pub(crate) mod leadership;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod resources;
