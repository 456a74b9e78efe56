//! Sockets, frames, name lookup, TLS, passwords and the memory of clients. Nothing here knows Raft.

pub(crate) mod certificate_expiry;
pub(crate) mod dial;
pub(crate) mod dns;
pub(crate) mod frame;
pub(crate) mod listener;
pub(crate) mod password;
pub(crate) mod resolver;
pub(crate) mod security;
pub(crate) mod socket_options;
pub(crate) mod stream;
#[cfg_attr(not(feature = "tls"), path = "tls/disabled.rs")]
pub(crate) mod tls;
