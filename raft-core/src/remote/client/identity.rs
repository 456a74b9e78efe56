//! Keeps a client with one cluster of hosts, whichever program answers at their addresses.
//!
//! The cluster of a group cannot do that: it changes with a restore, and is unknown for a group
//! that the client has not used. The cluster of hosts is chosen by the operator, and stays.
//!
//! Invariant: the welcomes of all links to hosts name the same cluster. A link carries no request,
//! and teaches no address, before its welcome has passed this check.

use alloc::format;

use super::Client;
use super::error::Failed;
use crate::ClusterId;

impl Client {
    /// Checks the cluster in the welcome of a host. The first one binds the client for good. After
    /// an error the host counts as unreachable: the right one may return.
    pub(super) fn bind_host(&mut self, found: Option<ClusterId>) -> Result<(), Failed> {
        let Some(found) = found else {
            let why = "the host names no cluster: its port needs `PortOptions::host_cluster`";
            return Err(Failed::broken(why.into()));
        };
        let expected = *self.host_cluster.get_or_insert(found);
        if found != expected {
            return Err(Failed::broken(format!(
                "expected a host of cluster {expected}, found one of cluster {found}: correct the \
                 address, or create a new client for that cluster"
            )));
        }
        Ok(())
    }
}
