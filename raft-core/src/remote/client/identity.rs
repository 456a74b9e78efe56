//! Keeps a client with the clusters that it has met first, whichever program answers at their
//! addresses later.
//!
//! The *home* of a cluster of servers, or of a group, is the first cluster id that a server names
//! for it. The cluster of hosts is checked separately, because it also protects the groups that the
//! client has not used yet, and the jobs of administrators.
//!
//! Invariant: a home never changes, and a request reaches another cluster only if it names that
//! one. The welcomes of all links to hosts name the same cluster. A link carries no request, and
//! teaches no address, before its welcome has passed this check.

use alloc::collections::BTreeMap;
use alloc::format;

use super::error::{Cause, Failed};
use super::{Ask, Client};
use crate::remote::retry::Failure;
use crate::{ClusterId, GroupId};

/// The home of each group; under `None` that of a cluster of servers. It stays when the rest of an
/// unused group is forgotten: the group may have been replaced in just that time.
#[derive(Debug)]
pub(super) struct Homes {
    clusters: BTreeMap<Option<GroupId>, ClusterId>,
    /// Whether the client may change its clusters, and therefore has no homes.
    follows_recovery: bool,
}

impl Homes {
    pub(super) const fn new(follows_recovery: bool) -> Self {
        Self {
            clusters: BTreeMap::new(),
            follows_recovery,
        }
    }

    /// Returns the home of a group; [`ClusterId::NONE`] if it has none.
    pub(super) fn of(&self, key: Option<GroupId>) -> ClusterId {
        self.clusters.get(&key).copied().unwrap_or(ClusterId::NONE)
    }

    /// Notes that a server has named a cluster for a group. The first one becomes its home.
    pub(super) fn meet(&mut self, key: Option<GroupId>, found: ClusterId) {
        if found != ClusterId::NONE && !self.follows_recovery {
            self.clusters.entry(key).or_insert(found);
        }
    }

    /// Checks that a server which names the cluster `found` does not belong to another one than the
    /// home. The failure lasts, so a request ends at once if all servers fail so.
    pub(super) fn check(&self, key: Option<GroupId>, found: ClusterId) -> Result<(), Failed> {
        let expected = self.of(key);
        if !are_different(expected, found) {
            return Ok(());
        }
        let why = format!(
            "expected a member of cluster {expected}, found one of cluster {found}: correct the \
             address; if the cluster or group was restored, created again or rescued with `solo`, \
             create a new client, or set `follows_recovery`"
        );
        Err(Failed::new(Failure::NotHere, Cause::Foreign(why)))
    }
}

impl Ask {
    /// Returns the only cluster that may get this request; [`ClusterId::NONE`] for any.
    pub(super) fn expected_cluster(&self, homes: &Homes) -> ClusterId {
        if self.cluster == ClusterId::NONE {
            homes.of(self.group)
        } else {
            self.cluster
        }
    }

    /// Checks that a server of the cluster `found` may serve this request. An error fails only the
    /// attempt, and the link stays open.
    pub(super) fn check_cluster(&self, homes: &Homes, found: ClusterId) -> Result<(), Failed> {
        let expected = self.expected_cluster(homes);
        if expected == homes.of(self.group) {
            return homes.check(self.group, found);
        }
        if !are_different(expected, found) {
            return Ok(());
        }
        // A command goes on in a new session, unless an earlier attempt may have taken effect.
        let failure = if self.kind.is_command() {
            Failure::SessionEnded
        } else {
            Failure::NotHere
        };
        let cause = Cause::OtherCluster { expected, found };
        Err(Failed::new(failure, cause))
    }
}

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
            let why = format!(
                "expected a host of cluster {expected}, found one of cluster {found}: correct the \
                 address, or create a new client for that cluster"
            );
            return Err(Failed::new(Failure::NotDone, Cause::Foreign(why)));
        }
        Ok(())
    }
}

/// Returns whether two clusters are both known, and not the same.
pub(super) fn are_different(first: ClusterId, second: ClusterId) -> bool {
    first != second && first != ClusterId::NONE && second != ClusterId::NONE
}
