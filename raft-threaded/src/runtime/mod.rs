//! The threads that drive a replica. The first page of the crate lists them.
//!
//! [`host`] owns what a server has once, [`group`] what belongs to its replica, and [`report`] only reports. Only a group is
//! generic over the state machine. [`front`] and [`request`] are the extension point for client protocols.

pub(crate) mod front;
pub(crate) mod group;
pub(crate) mod host;
pub(crate) mod leadership;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod resources;
