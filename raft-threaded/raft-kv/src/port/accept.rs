//! Accepts the connections of clients.

use mio::{Registry, Token};
use raft_core::{Span, Time};
use raft_threaded::Standing;
use raft_threaded::net::Listener;
use tracing::warn;

use super::GetStatus;
use super::clients::Clients;

pub(super) const LISTENER: Token = Token(0);
/// The maximum number of clients accepted in a call. Clients that reconnect at once could keep it going forever.
const ACCEPTS_MAX: usize = 256;
/// The maximum time after the start during which clients wait for the node to find a leader. Otherwise they would
/// receive errors as if the whole cluster were down. A single node elects itself within half a second.
const LEADER_WAIT_MAX: Span = Span::from_millis(1_000);

/// The listener, and when it accepts.
#[derive(Debug)]
pub(super) struct Listening {
    pub(super) listener: Listener,
    /// The end of the initial wait for a leader.
    pub(super) leader_wait_until: Option<Time>,
    /// Clients may be waiting to be accepted: the last attempt ended early, or clients were held back after the start.
    accept_again: bool,
    /// Whether the failure is logged already.
    accept_failed: bool,
}

impl Listening {
    pub(super) fn new(listener: Listener, now: Time) -> Self {
        Self {
            listener,
            leader_wait_until: Some(now + LEADER_WAIT_MAX),
            accept_again: false,
            accept_failed: false,
        }
    }

    pub(super) fn on_ready(&mut self, clients: &mut Clients, registry: &Registry) {
        if self.leader_wait_until.is_none() {
            self.accept(clients, registry);
        }
    }

    /// Lets clients in once the node has a leader, has none to wait for, or has waited long enough.
    pub(super) fn end_wait_for_leader(&mut self, now: Time, status: GetStatus<'_>) {
        let can_serve = || {
            let status = status();
            status.leader.is_some() || status.standing != Standing::Member
        };
        let is_over = |until| now >= until || can_serve();
        if self.leader_wait_until.is_some_and(is_over) {
            self.leader_wait_until = None;
            self.accept_again = true;
        }
    }

    /// Accepts the clients that the poller does not report again.
    pub(super) fn accept_remaining(&mut self, clients: &mut Clients, registry: &Registry) {
        if self.accept_again {
            self.accept(clients, registry);
        }
    }

    fn accept(&mut self, clients: &mut Clients, registry: &Registry) {
        self.accept_again = true;
        for _ in 0..ACCEPTS_MAX {
            if clients.is_crowded() {
                return;
            }
            match self.listener.accept() {
                Ok(Some((stream, from))) => {
                    self.accept_failed = false;
                    clients.add(stream, from, registry);
                }
                Ok(None) => {
                    self.accept_again = false;
                    return;
                }
                Err(error) => {
                    if !core::mem::replace(&mut self.accept_failed, true) {
                        warn!(%error, "cannot accept a client connection; trying again");
                        clients.note_unserved(&error);
                    }
                    return;
                }
            }
        }
    }
}
