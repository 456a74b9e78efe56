//! Requests to hosts, which are repeated as the guide says: after an error, and after a start of their host.

use std::ops::Range;

use raft_core::groups::{GroupsError, GroupsInput};
use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, GroupId, NodeId, Rejection, RequestId, Time};

use super::Runtime;
use super::cluster::{Cluster, HOSTS};
use crate::conformance::cluster::PATIENCE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Create,
    Attach(NodeId),
    Detach(NodeId),
    Delete,
}

pub(super) struct Request {
    /// The host that gets it.
    place: usize,
    group: GroupId,
    change: Change,
    attempt: Option<Attempt>,
    /// The earliest time of the next attempt.
    again: Time,
    last_error: Option<GroupsError>,
    /// For each of the next attempts, the number of steps after which the power fails.
    pub(super) fuses: Range<u64>,
}

struct Attempt {
    request: RequestId,
    /// The number of starts that its host had.
    starts: usize,
}

impl Request {
    pub(super) const fn new(place: usize, group: GroupId, change: Change) -> Self {
        Self {
            place,
            group,
            change,
            attempt: None,
            again: Time(0),
            last_error: None,
            fuses: 0..0,
        }
    }

    /// Describes the success of the request, and the duties of the driver for it.
    fn goal(&self) -> String {
        let insert = "answer `CreateStore` with an empty store and `Groups::insert`, and ";
        let (name, duty) = match self.change {
            Change::Create => ("Create", insert),
            Change::Attach(_) => ("Attach", insert),
            Change::Detach(_) => ("Detach", ""),
            Change::Delete => (
                "Delete",
                "answer `DeleteStore` with `StoreDeleted` and the same id, and ",
            ),
        };
        let error = self.last_error.map_or_else(String::new, |error| {
            format!(". The last error was: {error}")
        });
        format!(
            "`{name}` of group {} to succeed at host {}: {duty}pass every `Done` to `Out::done`{error}",
            self.group, HOSTS[self.place]
        )
    }
}

impl<R: Runtime> Cluster<R> {
    /// Makes all requests at once, under faults, and repeats each until it succeeds.
    pub(super) fn complete(&mut self, requests: impl Into<Vec<Request>>) -> Result<(), String> {
        let mut open = requests.into();
        let end = self.after(PATIENCE);
        self.allow_faults();
        while let Some(request) = open.first() {
            if self.now >= end && self.is_idle() {
                return Err(self.stuck(&request.goal()));
            }
            self.happen()?;
            open.retain_mut(|request| !self.pursue(request));
        }
        Ok(())
    }

    /// Makes the next attempt if it is due. Returns whether the request has succeeded.
    fn pursue(&mut self, open: &mut Request) -> bool {
        let host = &self.hosts[open.place];
        // A loss of power may complete a deletion without a report.
        if open.change == Change::Delete && !host.stores.has(open.group) {
            return true;
        }
        let Some(attempt) = &open.attempt else {
            if self.now >= open.again {
                open.attempt = self.attempt(open);
            }
            return false;
        };
        match self.ledger.done.remove(&attempt.request) {
            Some(Ok(())) => return true,
            Some(Err(error)) if has_succeeded_before(open.change, error) => return true,
            Some(Err(error)) => open.last_error = Some(error),
            None if host.starts == attempt.starts => return false,
            None => {}
        }
        open.attempt = None;
        open.again = self.after(1);
        false
    }

    fn attempt(&mut self, open: &mut Request) -> Option<Attempt> {
        let Request { place, group, .. } = *open;
        let id = self.hosts[place].groups()?.id(group);
        let request = self.ledger.new_request();
        let input = match open.change {
            Change::Create => GroupsInput::Create {
                request,
                group,
                hosts: HOSTS.to_vec(),
            },
            Change::Attach(host) => GroupsInput::Attach {
                request,
                id: id?,
                host,
            },
            Change::Detach(host) => GroupsInput::Detach {
                request,
                id: id?,
                host,
            },
            // A replica that was down does not know of its removal.
            Change::Delete => GroupsInput::Delete {
                request,
                id: id?,
                force: true,
            },
        };
        self.hosts[place].hear(self.now, input);
        match open.fuses.next() {
            Some(steps) => self.hosts[place].fuse = Some(steps),
            None => self.light_fuse(place, 10),
        }
        let starts = self.hosts[place].starts;
        Some(Attempt { request, starts })
    }
}

fn has_succeeded_before(change: Change, error: GroupsError) -> bool {
    let Change::Detach(host) = change else {
        return false;
    };
    error == RequestError::Rejected(Rejection::Change(ChangeRefusal::NotAMember(host))).into()
}
