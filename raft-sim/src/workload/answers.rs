//! The requests of clients during a run, with their replies.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use raft_core::Bytes;
use raft_core::collections::{IdMap, map_of};
use raft_core::replica::{Command, StateMachine};

use super::Request;
use super::machine::{Machine, OpId};

/// The number of replies that clients remember.
const REPLIES_MAX: usize = 100;

/// A request to a state machine.
pub(crate) type RequestOf<S> = Request<<S as StateMachine>::Command, <S as StateMachine>::Query>;

/// The latest answered requests of a run, with their replies. See [`Workload::request_after`].
///
/// [`Workload::request_after`]: crate::Workload::request_after
pub struct Answers<S: StateMachine> {
    /// All requests. Commands are encoded, because they cannot be cloned.
    asked: IdMap<OpId, Request<Bytes, S::Query>>,
    replies: VecDeque<(OpId, S::Reply)>,
}

impl<S: StateMachine> Default for Answers<S> {
    fn default() -> Self {
        Self {
            asked: IdMap::new(),
            replies: VecDeque::new(),
        }
    }
}

impl<S: Machine> fmt::Debug for Answers<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.latest()).finish()
    }
}

impl<S: Machine> Answers<S> {
    /// Returns the latest 100 answered requests with their replies, the last reply first.
    pub fn latest(&self) -> impl Iterator<Item = (RequestOf<S>, &S::Reply)> {
        let replies = self.replies.iter().rev();
        replies.filter_map(|(op, reply)| Some((self.request(*op)?, reply)))
    }

    /// Returns a request that was sent.
    pub(crate) fn request(&self, op: OpId) -> Option<RequestOf<S>> {
        match self.asked.get(&op)? {
            Request::Command(bytes) => S::Command::decode(bytes).ok().map(Request::Command),
            Request::Query(query) => Some(Request::Query(query.clone())),
        }
    }

    /// Returns the answered requests that another program can read.
    pub(crate) fn converted<T: Machine>(
        &self,
        command: impl Fn(&Bytes) -> Bytes,
        query: impl Fn(&S::Query) -> Option<T::Query>,
        reply: impl Fn(&S::Reply) -> Option<T::Reply>,
    ) -> Answers<T> {
        let converted = self.replies.iter().filter_map(|(op, answer)| {
            let request = match self.asked.get(op)? {
                Request::Command(bytes) => Request::Command(command(bytes)),
                Request::Query(own) => Request::Query(query(own)?),
            };
            Some(((*op, request), (*op, reply(answer)?)))
        });
        let (asked, replies) = converted.unzip();
        Answers { asked, replies }
    }

    /// Returns all requests in words.
    pub(crate) fn texts(&self) -> BTreeMap<OpId, String> {
        let requests = self.asked.keys().filter_map(|op| {
            Some(match self.request(*op)? {
                Request::Command(command) => (*op, format!("{command:?}")),
                Request::Query(query) => (*op, format!("{query:?}")),
            })
        });
        map_of(requests)
    }

    pub(crate) fn proposed(&mut self, op: OpId, encoded: &Bytes) {
        self.asked.insert(op, Request::Command(encoded.clone()));
    }

    pub(crate) fn queried(&mut self, op: OpId, query: &S::Query) {
        self.asked.insert(op, Request::Query(query.clone()));
    }

    pub(crate) fn answered(&mut self, op: OpId, reply: &S::Reply) {
        if self.replies.len() == REPLIES_MAX {
            self.replies.pop_front();
        }
        self.replies.push_back((op, reply.clone()));
    }
}
