//! The sessions of a client in this process, which its commands share.
//!
//! A session has a window of commands in flight. Another one is opened only if all windows are
//! full, and one at a time. The server's thread completes an opening, so it depends on no task.
//!
//! Invariant: a sequence number stays open exactly as long as its [`Place`] exists.

use std::sync::{Arc, Mutex};

use raft_core::replica::{ClientSession, Serial, SessionId, StateMachine};

use crate::client::futures::AsyncClient;
use crate::client::pending::Pending;
use crate::error::ClientError;
use crate::mutex::lock;
use crate::runtime::group::calls::Call;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::request::Request;

#[derive(Clone, Default)]
pub(super) struct SessionPool(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The most recently used session comes first. The cluster ends them from the last to the first.
    open: Vec<ClientSession>,
    /// The number of sessions that were opened so far.
    opened: u64,
    /// The commands that wait for the session that is being opened.
    waiting: Vec<Completion<()>>,
}

/// The place of a command in a session. Dropping it declares that the command is not sent again.
pub(super) struct Place<'a> {
    pool: &'a SessionPool,
    serial: Serial,
}

impl SessionPool {
    /// Takes a place in the first session with room. If there is none, returns the opening of
    /// another session, after which the caller has to ask again.
    pub(super) fn enter<S: StateMachine>(
        &self,
        client: &AsyncClient<S>,
    ) -> Result<Place<'_>, Pending<()>> {
        let mut state = lock(&self.0);
        if let Some(serial) = state.open.iter_mut().find_map(ClientSession::begin) {
            return Ok(Place { pool: self, serial });
        }
        let opened = state.opened;
        drop(state);
        Err(client.send_with(|done| {
            self.open_after(opened, client, done);
            Ok(())
        }))
    }

    /// Returns the ids of the open sessions.
    pub(super) fn ids(&self) -> Vec<SessionId> {
        lock(&self.0).open.iter().map(ClientSession::id).collect()
    }

    /// Completes `done` once more than `opened` sessions were opened, or an opening has failed.
    fn open_after<S: StateMachine>(
        &self,
        opened: u64,
        client: &AsyncClient<S>,
        done: Completion<()>,
    ) {
        let mut state = lock(&self.0);
        if state.opened > opened {
            drop(state);
            return done.end(Ok(()));
        }
        state.waiting.push(done);
        let is_first = state.waiting.len() == 1;
        drop(state);
        if is_first {
            let pool = self.clone();
            let waiter = Waiter::Session(Completion::call(move |result| pool.end_opening(result)));
            if let Err(error) = client.put(Call::Request(Request::Register, waiter)) {
                self.end_opening(Err(error));
            }
        }
    }

    fn end_opening(&self, result: Result<SessionId, ClientError>) {
        let mut state = lock(&self.0);
        if let Ok(id) = result {
            state.open.insert(0, ClientSession::new(id));
            state.opened += 1;
        }
        let waiting = std::mem::take(&mut state.waiting);
        // Wakers are code of the executor.
        drop(state);
        for done in waiting {
            done.end(result.clone().map(drop));
        }
    }
}

impl State {
    fn session_mut(&mut self, id: SessionId) -> Option<&mut ClientSession> {
        self.open.iter_mut().find(|session| session.id() == id)
    }

    fn position_of(&self, id: SessionId) -> Option<usize> {
        self.open.iter().position(|session| session.id() == id)
    }
}

impl Place<'_> {
    /// Returns the serial number for an attempt. It tells the cluster which replies have arrived.
    pub(super) fn serial(&self) -> Serial {
        let mut state = lock(&self.pool.0);
        let session = state.session_mut(self.serial.session);
        let again = session.and_then(|session| session.again(self.serial.sequence));
        // The pool may have forgotten the session. The first serial number stays valid.
        again.unwrap_or(self.serial)
    }

    /// Removes the session of this place from the pool, because it has ended. So have those that
    /// were idle for longer, and each would cost a command another attempt and a pause.
    pub(super) fn forget_session(self) {
        let mut state = lock(&self.pool.0);
        if let Some(ended) = state.position_of(self.serial.session) {
            state.open.truncate(ended);
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.0);
        if let Some(used) = state.position_of(self.serial.session) {
            state.open[used].answered(self.serial.sequence);
            state.open[..=used].rotate_right(1);
        }
    }
}
