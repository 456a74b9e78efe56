//! Requests to hosts, which are repeated as the guide says: after an error, and after a start of their host.

use std::ops::Range;

use raft_core::groups::{GroupsError, GroupsInput};
use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, GroupId, NodeId, Rejection, RequestId, Time};

use super::Runtime;
use super::host::Host;
use crate::conformance::cluster::{Cluster, NODES, PATIENCE};
use crate::conformance::process::Subject;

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
    pub(super) power_loss_steps: Range<u64>,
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
            power_loss_steps: 0..0,
        }
    }

    /// Describes the success of the request, and the duties of the driver for it.
    fn goal(&self) -> String {
        let Self { group, change, .. } = self;
        let duty = match change {
            Change::Create | Change::Attach(_) => {
                "answer `CreateStore` with an empty store and `Groups::insert`, and "
            }
            Change::Detach(_) => "",
            Change::Delete => "answer `DeleteStore` with `StoreDeleted` and the same id, and ",
        };
        let host = NODES[self.place];
        let goal = format!(
            "`{change:?}` of group {group} to succeed at host {host}: {duty}pass every `Done` to `Out::done`"
        );
        match self.last_error {
            Some(error) => format!("{goal}. The last error was: {error}"),
            None => goal,
        }
    }
}

impl<R: Runtime> Cluster<Host<R>> {
    /// Makes all requests at once, under faults, and repeats each until it succeeds.
    pub(super) fn complete(&mut self, requests: impl Into<Vec<Request>>) -> Result<(), String> {
        let mut open = requests.into();
        let end = self.after(PATIENCE);
        self.allow_faults();
        while let Some(request) = open.first() {
            if self.now >= end && self.is_idle() {
                return Err(self.diagnose(&request.goal())?);
            }
            self.happen()?;
            open.retain_mut(|request| !self.pursue(request));
        }
        Ok(())
    }

    /// Makes the next attempt if it is due. Returns whether the request has succeeded.
    fn pursue(&mut self, open: &mut Request) -> bool {
        let host = &mut self.servers[open.place];
        // A loss of power may complete a deletion without a report.
        if open.change == Change::Delete && !host.stores.known.contains_key(&open.group) {
            return true;
        }
        let Some(attempt) = &open.attempt else {
            if self.now >= open.again {
                open.attempt = self.attempt(open);
            }
            return false;
        };
        match host.subject.done.remove(&attempt.request) {
            Some(Ok(())) if open.change == Change::Delete => host.stores.end_deletion(open.group),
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
        let host = &mut self.servers[place];
        let id = host
            .runs()
            .then(|| host.subject.runtime.groups())?
            .id(group);
        let request = self.ledger.new_request();
        let input = match open.change {
            Change::Create => GroupsInput::Create {
                request,
                group,
                hosts: NODES.to_vec(),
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
        if open.change == Change::Delete {
            host.stores.begin_deletion(&host.subject.status(group)?);
        }
        host.tell("handle", |host| host.runtime.handle(self.now, input));
        match open.power_loss_steps.next() {
            Some(steps) => self.servers[place].power_loss_in = Some(steps),
            None => self.plan_power_loss(place, 10),
        }
        let starts = self.servers[place].starts;
        Some(Attempt { request, starts })
    }
}

fn has_succeeded_before(change: Change, error: GroupsError) -> bool {
    let Change::Detach(host) = change else {
        return false;
    };
    error == RequestError::Rejected(Rejection::Change(ChangeRefusal::NotAMember(host))).into()
}
