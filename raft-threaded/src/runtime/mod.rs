//! The threads that drive replicas. The first page of the crate lists them.
//!
//! [`main_loop`] owns what a process has once. It drives either the [`single`] replica of a server, or the [`hosted`] ones of
//! a host. [`group`] has what belongs to each replica in both cases, and [`report`] only reports. [`front`] and [`request`]
//! are the extension point for client protocols.
//!
//! Each folder imports only those before it: `report`, `main_loop`, `group`, and then `single` or `hosted`.

pub(crate) mod front;
pub(crate) mod group;
pub(crate) mod hosted;
pub(crate) mod leadership;
pub(crate) mod main_loop;
pub(crate) mod member_state;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod request_map;
pub(crate) mod resources;
pub(crate) mod single;
