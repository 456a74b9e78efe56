//! Identities of new stores.

use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, StorageId};

use crate::error::StartError;
use crate::os::random::random;

/// Returns a member with a random store id.
pub(crate) fn new_member(node: NodeId) -> Result<Member, StartError> {
    let store = StorageId(random()?);
    Ok(Member { node, store })
}

/// Returns the identity of a member of the only group of a cluster.
pub(crate) const fn identity_in(cluster: ClusterId, member: Member) -> Identity {
    Identity {
        group: GroupId(0),
        cluster,
        member,
    }
}
