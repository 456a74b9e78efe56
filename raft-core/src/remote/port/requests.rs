//! Checks the requests of a client, and turns them into work or polls.
//!
//! Work goes to a replica through the driver. A poll waits at the port for events or members. An order is an administrator's request. A
//! client takes a request to the next server after `NotDone` (may pass) and `NotHere` (lasts at this server), but not after `Refused`.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Display;

use bytes::Bytes;

use super::Shared;
use super::connection::{Connection, SMALL_BYTES};
use super::interface::{Access, Backend, PortOutput};
use super::polls::{Poll, Wanted};
use super::replies::Target;
use super::work::{NO_ENCODING, Operation, Read};
use crate::remote::format::calls::{self, AdminRequest, Call, FILTER_BYTES_MAX};
use crate::remote::format::messages::{Answer, MAJOR, MINOR, Refusal, Request};
use crate::remote::retry::Failure;
use crate::replica::{Filter, WatchRefusal};
use crate::{ClusterId, Span};

/// A valid request.
enum Parsed {
    Work(Operation),
    /// A poll, and the time for which it may wait for news.
    Poll(Wanted, Span),
}

impl Connection {
    /// Handles a request for which there is memory: begins it, or answers it at once if it is a withdrawal or is refused. An error ends
    /// the connection: the client violates the format, or the node has left the cluster of the connection.
    pub(super) fn take_request(
        &mut self,
        id: u64,
        mut request: Request,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<(), Refusal> {
        let mut target = Target {
            group: self.group,
            cluster: self.cluster,
            is_named: false,
        };
        if let Request::Withdraw(age) = request {
            let withdrawal = self.withdraw(id, age, shared);
            self.answer(id, &Answer::Withdrawn(withdrawal));
            return Ok(());
        }
        if let Request::InGroup(group, cluster, inner) = request {
            if !shared.options.is_host() {
                return Err(Refusal::NoHost);
            }
            target = Target {
                group: Some(group),
                cluster,
                is_named: true,
            };
            request = *inner;
        }
        // The answers to two requests with the same id could not be told apart.
        if self.pending.contains_key(&id) {
            return Err(Refusal::Malformed);
        }

        let bytes = request.bytes();
        let parsed = parse(request);
        if !matches!(parsed, Ok(Parsed::Poll(..))) {
            shared.requests += 1;
        }
        let checked = parsed.and_then(|parsed| {
            self.check(&parsed, target, shared, backend)?;
            Ok(parsed)
        });
        match checked {
            Ok(Parsed::Work(operation)) => self.begin(id, target, operation, bytes, shared),
            Ok(Parsed::Poll(wanted, wait)) => {
                let poll = Poll::new(self.link, id, target.group, wanted, wait, shared.now);
                self.poll_bytes += poll.bytes();
                self.resume_poll(poll, shared, backend);
            }
            // The whole connection is bound to the former cluster. The client connects again, and learns the new one.
            Err(Answer::OtherCluster) if !target.is_named => return Err(Refusal::LeftCluster),
            Err(answer) => self.answer(id, &answer),
        }
        Ok(())
    }

    /// Checks that the port serves a valid request now. An error is the answer to it.
    fn check(
        &self,
        parsed: &Parsed,
        target: Target,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) -> Result<(), Answer> {
        let group = target.group;
        match parsed {
            Parsed::Poll(..) => self.check_poll_memory(shared),
            // The command would take effect, and then fail for lack of an encoding of its reply.
            Parsed::Work(Operation::Command(..)) if shared.encoding.refuses(group, shared.now) => {
                Err(refused(NO_ENCODING))
            }
            Parsed::Work(Operation::Order(order)) => {
                self.check_administrator(shared, backend)?;
                if matches!(order, AdminRequest::Members) {
                    check_members(target, shared, backend)?;
                }
                Ok(())
            }
            Parsed::Work(_) => Ok(()),
        }
    }

    /// Checks that the client may have another poll. Polls do not count among its pending requests, so they have their own limit:
    /// `waiting_bytes_max`, or half of the free memory if that is less. [`SMALL_BYTES`] are always allowed.
    fn check_poll_memory(&self, shared: &Shared) -> Result<(), Answer> {
        // A connection may occupy as much as is free. The other half remains for its requests and answers.
        let half_free = shared.budget.share() / 2;
        let limit = shared
            .options
            .waiting_bytes_max
            .min(half_free)
            .max(SMALL_BYTES);
        if self.poll_bytes <= limit {
            return Ok(());
        }
        let why = format!(
            "the subscribers of this client exceed its {limit} bytes of memory at the server"
        );
        Err(Answer::Failed(Failure::NotDone, why))
    }

    /// Checks that the client's password allows orders at present. Tells the driver of a refusal, for its log.
    fn check_administrator(
        &self,
        shared: &mut Shared,
        backend: &impl Backend,
    ) -> Result<(), Answer> {
        if backend.access(&self.password) == Access::Admin {
            return Ok(());
        }
        let why = if shared.options.has_administration {
            "the password is not the one for administration"
        } else {
            "remote administration is off: the server needs a `ClientPort::admin_password`"
        };
        shared
            .outputs
            .push(PortOutput::OrderRefused(self.link, why.to_string()));
        Err(Answer::Failed(Failure::NotHere, why.to_string()))
    }
}

/// Checks that a node knows the present members, which it does while it has contact with a leader. An error is the answer to the order.
fn check_members(
    target: Target,
    shared: &mut Shared,
    backend: &mut impl Backend,
) -> Result<(), Answer> {
    let Target { group, cluster, .. } = target;
    let node = shared.options.node;
    let why = match &shared.topic(group, backend).roster {
        Err(absence) => return Err(Answer::Failed(absence.failure(), absence.to_string())),
        // The rosters of a host name no members.
        Ok(Some(roster)) if group.is_none() && roster.members.is_empty() => {
            format!(
                "node {node} is in no cluster yet: with a list of peers, its status says what it \
                 waits for; otherwise it waits to be attached, and `init` creates a new cluster"
            )
        }
        Ok(Some(roster)) if roster.is_current => {
            // The driver answers this order with its status, so no replica checks the cluster.
            if cluster != ClusterId::NONE && cluster != roster.cluster {
                return Err(Answer::OtherCluster);
            }
            return Ok(());
        }
        Ok(_) => WatchRefusal::CutOff.to_string(),
    };
    Err(Answer::Failed(Failure::NotDone, why))
}

/// Turns a request into work or a poll. An error is the answer to one that this port cannot serve.
fn parse(request: Request) -> Result<Parsed, Answer> {
    let operation = match request {
        Request::Register => Operation::Register,
        Request::End(session) => Operation::End(session),
        Request::Command(serial, bytes) => Operation::Command(serial, bytes),
        Request::Query(consistency, bytes) => Operation::Query(Read::Plain(consistency), bytes),
        Request::Call(bytes) => return parse_call(bytes),
        Request::Withdraw(_) | Request::InGroup(..) => {
            let why = "a request to a group cannot contain this kind of request";
            return Err(refused(why));
        }
        Request::Other(kind) => {
            let why = unknown(format_args!("request of kind {kind}"));
            return Err(refused(why));
        }
    };
    Ok(Parsed::Work(operation))
}

/// Decodes a call and the bytes after it into work or a poll. An error is the answer to an unknown call, or to a filter that is too long.
fn parse_call(mut bytes: Bytes) -> Result<Parsed, Answer> {
    let Some(call) = calls::take(&mut bytes) else {
        // A server with a later release may know the call.
        return Err(Answer::Failed(Failure::NotHere, unknown("such call")));
    };
    Ok(match call {
        Call::Stale => Parsed::Work(Operation::Query(Read::Stale, bytes)),
        Call::Read => Parsed::Work(Operation::Query(Read::WithPosition, bytes)),
        Call::Position => Parsed::Work(Operation::Position),
        Call::Order(_, AdminRequest::Host(_)) => {
            Parsed::Work(Operation::Order(AdminRequest::Host(bytes)))
        }
        Call::Order(_, order) => Parsed::Work(Operation::Order(order)),
        Call::Roster { known, wait } => Parsed::Poll(Wanted::Roster(known), wait),
        Call::Events { .. } if bytes.len() > FILTER_BYTES_MAX => {
            let length = bytes.len();
            return Err(refused(format_args!(
                "a filter of {length} bytes exceeds the limit of {FILTER_BYTES_MAX}"
            )));
        }
        Call::Events {
            after,
            is_prefix,
            wait,
        } => {
            // A copy, which does not keep the whole input in memory.
            let filter = if is_prefix {
                Filter::prefix(bytes)
            } else {
                Filter::key(bytes)
            };
            Parsed::Poll(Wanted::Events(after, filter), wait)
        }
    })
}

/// Returns the answer to a request that no other server would serve either.
fn refused(why: impl Display) -> Answer {
    Answer::Failed(Failure::Refused, why.to_string())
}

/// Returns the text for a kind of request or a call that the server's version lacks.
fn unknown(what: impl Display) -> String {
    format!("the server has format client {MAJOR}.{MINOR}, which has no {what}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::format::calls::MemberList;
    use crate::remote::port::Port;
    use crate::remote::port::interface::{Absence, PortInput, PortOptions};
    use crate::remote::port::work::{Content, Response};
    use crate::replica::{EventLog, Sequence, Serial, SessionId};
    use crate::{Consistency, EntryId, GroupId, Index, NodeId, Term, Time};

    struct Open;

    impl Backend for Open {
        fn access(&self, _: &[u8]) -> Access {
            Access::Open
        }

        fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
            Ok(None)
        }

        fn with_events<T>(
            &self,
            _: Option<GroupId>,
            _: impl FnOnce(&EventLog) -> T,
        ) -> Result<T, WatchRefusal> {
            Err(WatchRefusal::CutOff)
        }
    }

    fn command() -> Request {
        let entry = EntryId {
            term: Term(1),
            index: Index(1),
        };
        let serial = Serial {
            session: SessionId(entry),
            sequence: Sequence(0),
            lowest: Sequence(0),
        };
        Request::Command(serial, Bytes::new())
    }

    /// Returns whether the port passes on the request of a new client. Its reply then has no encoding.
    fn passes(port: &mut Port, seconds: u64, group: u64, request: Request) -> bool {
        let now = Time(0) + Span::from_millis(seconds * 1_000);
        let is_command = matches!(request, Request::Command(..));
        let loss = if is_command {
            Failure::ReplyLost
        } else {
            Failure::Refused
        };
        let link = port.accept(now);
        port.change(link, |connection, shared| {
            connection.group = Some(GroupId(group));
            assert!(
                connection
                    .take_request(1, request, shared, &mut Open)
                    .is_ok()
            );
            connection.take_turns(shared, &mut Open);
        });
        let Some(PortOutput::Work(work)) = port.shared.outputs.pop() else {
            return false;
        };
        port.handle(
            now,
            PortInput::Done(work.id(), Response(Content::NoEncoding(loss))),
        );
        true
    }

    /// After one such reply, a port refused the commands of all groups until a query succeeded or the server restarted.
    #[test]
    fn a_reply_without_an_encoding_stops_the_commands_of_one_group_for_a_limited_time() {
        let port = &mut Port::new(PortOptions::new(NodeId(1)));
        let query = Request::Query(Consistency::Linearizable, Bytes::new());
        assert!(passes(port, 0, 0, query));
        assert!(passes(port, 0, 0, command()));
        assert!(!passes(port, 9, 0, command()));
        assert!(passes(port, 9, 1, command()));
        assert!(passes(port, 10, 0, command()));
    }
}
