//! Creating a cluster with a node that waits for one.
//!
//! Invariant: a repeated request creates no second cluster.

use raft_core::replica::RequestError;
use raft_core::{ClusterId, Input, Rejection, RequestId, Status, StorageId};

use crate::runtime::front::Front;
use crate::runtime::group::admin::{Verified, draw};
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::AdminOutcome;
use crate::types::address::is_one_place;
use crate::types::error::ClientError;
use crate::types::membership::Move;
use crate::types::standing::Standing;

/// Whether it was checked that no other node answers at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checked {
    No,
    Yes,
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Creates a cluster with this node as its only voter, at the address of `place`.
    pub(super) fn create_cluster(&mut self, request: RequestId, place: Move, checked: Checked) {
        let status = self.replica.status();
        let identity = status.identity;
        let input = match is_created(&status, &place) {
            Ok(true) => {
                self.answer_admin(request, Ok(AdminOutcome::Existed));
                return;
            }
            Ok(false) if self.transport.is_wanted(self.state.now) => {
                Err(ClientError::Wanted { node: place.node })
            }
            Ok(false) if checked == Checked::No => {
                let inquiry = self.transport.inquiry();
                self.ask_first(request, None, move || {
                    place.ask_itself(&*inquiry, identity)?;
                    Ok(Verified::Place(place))
                });
                return;
            }
            Ok(false) => init(request, place.address),
            Err(error) => Err(error),
        };
        match input {
            Ok(input) => self.input(input),
            Err(error) => self.answer_admin(request, Err(error)),
        }
    }
}

fn init(request: RequestId, address: String) -> Result<Input, ClientError> {
    Ok(Input::Init {
        request,
        cluster: ClusterId(draw()?),
        store: StorageId(draw()?),
        address,
    })
}

/// Returns whether an earlier request created the cluster: the node is a member at this address. Fails while there is
/// no leader, because that request may not be durable yet.
fn is_created(status: &Status<'_>, place: &Move) -> Result<bool, ClientError> {
    let (own, cluster) = (status.identity.member, status.identity.cluster);
    let node = place.node;
    if own.node != node {
        let found = own.node;
        return Err(ClientError::OtherNode { node, found });
    }
    let standing = Standing::of(status);
    if standing == Standing::Waiting {
        return Ok(false);
    }
    if let Some(refusal) = standing.refusal(status) {
        return Err(refusal);
    }
    let known = status.configuration.addresses.get(&own);
    let known = known.map_or("", String::as_str);
    if !is_one_place(known, &place.address) {
        return Err(ClientError::Occupied {
            node,
            cluster,
            address: known.to_string(),
        });
    }
    if status.leader.is_none() {
        return Err(RequestError::Rejected(Rejection::NotLeader { leader: None }).into());
    }
    Ok(true)
}
