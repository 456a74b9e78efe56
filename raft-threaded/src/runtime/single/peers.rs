//! The front's access to its peers.

use raft_core::{Input, Member};

use super::Single;
use crate::runtime::front::{Front, Peers};
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::{Io, LocalReplicas};
use crate::transport::PeerTransport;

struct PeerAccess<'a> {
    transport: &'a mut dyn PeerTransport,
    has_sent: bool,
    awaiting_commit: Vec<Member>,
}

impl Peers for PeerAccess<'_> {
    fn send(&mut self, to: Member, message: &[u8]) -> bool {
        let is_sent = self.transport.send_opaque(to, message);
        self.has_sent |= is_sent;
        is_sent
    }

    fn reaches(&self, peer: Member) -> bool {
        self.transport.reaches(peer)
    }

    fn share_commit(&mut self, peer: Member) {
        if !self.awaiting_commit.contains(&peer) {
            self.awaiting_commit.push(peer);
        }
    }
}

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    /// Shows the replica to the front. Returns true if there are messages for another turn to send.
    pub(super) fn settle_front(&mut self, io: &mut Io) -> bool {
        let mut peers = PeerAccess {
            transport: &mut *io.transport,
            has_sent: false,
            awaiting_commit: Vec::new(),
        };
        self.state.front.settled(self.engine.replica(), &mut peers);
        let has_messages = peers.has_sent || !peers.awaiting_commit.is_empty();
        for peer in peers.awaiting_commit {
            self.input(io.now, Input::CommitAwaited { peer });
        }
        has_messages
    }

    /// Whether forwarded proposals wait although the front no longer asks for that.
    pub(super) fn may_release_held(&self) -> bool {
        !self.held.is_empty() && !self.state.front.holds_writes()
    }
}
