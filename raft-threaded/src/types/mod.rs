//! Errors, the status, addresses and the rules for retries. Data only: no sockets, files or threads.

pub(crate) mod address;
pub(crate) mod admin_error;
pub(crate) mod error;
pub(crate) mod host_error;
pub(crate) mod host_status;
pub(crate) mod log_stats;
pub(crate) mod membership;
pub(crate) mod peers_error;
pub(crate) mod remote_error;
pub(crate) mod retry;
pub(crate) mod standing;
pub(crate) mod status;
pub(crate) mod trouble;
