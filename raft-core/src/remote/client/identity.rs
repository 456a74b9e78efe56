//! Keeps a client with one cluster of hosts, whichever program answers at their addresses.
//!
//! The cluster of a group cannot do that: it changes with a restore, and is unknown for a group
//! that the client has not used. The cluster of hosts is chosen by the operator, and stays.
//!
//! Invariant: all links whose welcomes name a cluster of hosts name the same one. A link carries no
//! request, and teaches no address, before its welcome has passed this check.

use alloc::format;

use super::Client;
use super::error::Failed;
use crate::NodeId;
use crate::remote::format::messages::Introduction;

impl Client {
    /// Checks the welcome of the host with this index. The first cluster that is named binds the
    /// client for good. After an error the host counts as unreachable: the right one may return.
    pub(super) fn bind_host(&mut self, index: usize, host: &Introduction) -> Result<(), Failed> {
        match (self.host_cluster, host.host_cluster) {
            (Some(expected), Some(found)) if expected == found => Ok(()),
            (Some(expected), Some(found)) => Err(Failed::broken(format!(
                "expected a host of cluster {expected}, found one of cluster {found}: correct the \
                 address, or create a new client for that cluster"
            ))),
            (Some(expected), None) if self.options.host_cluster.is_some() => {
                Err(Failed::broken(format!(
                    "expected a host of cluster {expected}, found one that names no cluster: \
                     upgrade it, or unset `host_cluster`"
                )))
            }
            // A host before format 1.5, which may have been downgraded.
            (_, None) => self.check_learned_id(index, host.node),
            (None, Some(found)) => {
                self.check_learned_id(index, host.node)?;
                self.host_cluster = Some(found);
                Ok(())
            }
        }
    }

    /// Refuses a host at a learned address that was named only for other hosts. This weaker check
    /// is all that remains without two clusters to compare.
    fn check_learned_id(&self, index: usize, found: NodeId) -> Result<(), Failed> {
        let is_given = index < self.options.nodes.len();
        let ports = self.hosts.iter().flat_map(|host| &host.named);
        let mut named = ports
            .filter(|port| port.address == self.hosts[index].address)
            .peekable();
        if is_given || named.peek().is_none() || named.any(|port| port.node == found) {
            return Ok(());
        }
        Err(Failed::broken(format!(
            "host {found} answers there, but the other hosts name this address for another one"
        )))
    }
}
