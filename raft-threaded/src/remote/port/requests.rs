//! Turns the requests of remote clients into calls of the server, or into polls.

use std::sync::Arc;

use bytes::Bytes;
use mio::Token;
use raft_core::replica::{
    Command, Filter, MachineFailure, Stale, StateMachine, WatchRefusal, decode_reply,
};
use raft_core::{ClusterId, Consistency, Span};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::info;

use super::connection::{Connection, NO_ENCODING, Outcome};
use super::event_loop::{Port, SERVER};
use super::orders;
use super::polls::{Poll, Wanted};
use crate::remote::calls::{self, FILTER_BYTES_MAX, Order, encode};
use crate::remote::protocol::{Answer, Request, VERSION};
use crate::runtime::group::calls::Call;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::request::Request::{
    Admin, EndSession, Position, ProposeBytesIn, Query, QueryStale, Register,
};
use crate::types::error::ClientError;
use crate::types::retry::Failure;

/// The connection of a request, its id, and its size.
type Asked = (Token, u64, usize);

impl<S> Port<S>
where
    S: StateMachine<Command: Send, Reply: Send> + Send + 'static,
    S::Query: Serialize + DeserializeOwned + Send,
{
    /// Passes a request on to the server, or answers it if that is impossible.
    pub(super) fn pass_on(
        &mut self,
        token: Token,
        connection: &mut Connection,
        id: u64,
        request: Request,
    ) {
        let bytes = match &request {
            Request::Command(_, bytes) | Request::Query(_, bytes) | Request::Call(bytes) => {
                bytes.len()
            }
            Request::Register | Request::End(_) | Request::Other(_) => 0,
        };
        let call = self.call((token, id, bytes), connection, request);
        let Some(call) = call.transpose() else {
            return;
        };
        self.counts.asked();
        let call = call.map(|call| bound_to(connection.cluster, call));
        // A call that was not accepted has no effect.
        let not_done = |error: ClientError| Answer::Failed(Failure::NotDone, error.to_string());
        let client = &self.targets[&connection.target].client;
        match call.and_then(|call| client.put(call).map_err(not_done)) {
            Ok(()) => {
                self.to_wake.get_or_insert_with(|| client.clone());
                connection.asked(bytes);
            }
            Err(answer) => connection.answer(id, &answer),
        }
    }

    /// Returns the call of the server for a request, or its refusal; `None` for a poll.
    fn call(
        &mut self,
        asked: Asked,
        connection: &mut Connection,
        request: Request,
    ) -> Result<Option<Call<S>>, Answer> {
        let (request, waiter) = match request {
            Request::Register => {
                let registered = |session| Outcome::Other(Answer::Registered(session));
                let done = self.completion(asked, registered);
                (Register, Waiter::Session(done))
            }
            Request::End(session) => {
                let ended = |_| Outcome::Other(Answer::Reply(Bytes::new()));
                let done = self.completion(asked, ended);
                (EndSession(session), Waiter::Session(done))
            }
            Request::Command(..) if self.encodes == Some(false) => {
                return Err(refused(NO_ENCODING));
            }
            Request::Command(serial, bytes) => {
                // The replica checks the bytes too, but its error cannot name the cause.
                let decode = || S::Command::decode(&bytes).map(drop);
                let decoded = MachineFailure::catch("Command::decode", decode).map_err(refused)?;
                decoded.map_err(|error| unreadable("command", error))?;
                let done = self.completion(asked, Outcome::Executed);
                (ProposeBytesIn(serial, bytes), Waiter::Reply(done))
            }
            Request::Query(consistency, bytes) => {
                let answered = |reply| Outcome::Answered(Bytes::new(), reply);
                let query = Query(consistency, query::<S>(&bytes)?);
                (query, Waiter::Reply(self.completion(asked, answered)))
            }
            Request::Call(bytes) => return self.later_call(asked, connection, bytes),
            Request::Other(kind) => {
                return Err(refused(unknown(format!("request of kind {kind}"))));
            }
        };
        Ok(Some(Call::Request(request, waiter)))
    }

    /// The same for the requests of [`calls`].
    fn later_call(
        &mut self,
        asked: Asked,
        connection: &mut Connection,
        mut bytes: Bytes,
    ) -> Result<Option<Call<S>>, Answer> {
        let no_call = || Answer::Failed(Failure::NotHere, unknown("such call"));
        let (request, waiter) = match calls::take(&mut bytes).ok_or_else(no_call)? {
            calls::Call::Stale => {
                let answered = |Stale { reply, age }| Outcome::Answered(encode(&age, &[]), reply);
                let query = QueryStale(query::<S>(&bytes)?);
                (query, Waiter::Stale(self.completion(asked, answered)))
            }
            calls::Call::Read => {
                let answered = |(reply, position)| Outcome::Answered(encode(&position, &[]), reply);
                let query = Query(Consistency::Linearizable, query::<S>(&bytes)?);
                (query, Waiter::Read(self.completion(asked, answered)))
            }
            calls::Call::Position => (Position, self.admin_waiter(asked)),
            calls::Call::Events { .. } if bytes.len() > FILTER_BYTES_MAX => {
                let length = bytes.len();
                return Err(refused(format!(
                    "a filter of {length} bytes exceeds the limit of {FILTER_BYTES_MAX}"
                )));
            }
            calls::Call::Events {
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
                return self.keep(asked, connection, Wanted::Events(after, filter), wait);
            }
            calls::Call::Roster { known, wait } => {
                return self.keep(asked, connection, Wanted::Roster(known), wait);
            }
            calls::Call::Order(_, order) => return self.order(asked, connection, order).map(Some),
        };
        Ok(Some(Call::Request(request, waiter)))
    }

    /// Keeps a poll until there is news, if there is memory for it.
    fn keep(
        &mut self,
        (token, id, _): Asked,
        connection: &mut Connection,
        wanted: Wanted,
        wait: Span,
    ) -> Result<Option<Call<S>>, Answer> {
        let limit = self.options.waiting_bytes_max.min(connection.share / 2);
        if connection.poll_bytes > limit {
            let why = format!(
                "the subscribers of this client exceed its {limit} bytes of memory at the server"
            );
            return Err(Answer::Failed(Failure::NotDone, why));
        }
        let poll = Poll::new(token, id, wanted, wait, self.now);
        connection.poll_bytes += poll.bytes();
        if let Some(target) = self.targets.get_mut(&connection.target) {
            target.polls.fresh.push(poll);
        }
        Ok(None)
    }

    fn order(
        &self,
        asked: Asked,
        connection: &Connection,
        order: Order,
    ) -> Result<Call<S>, Answer> {
        let password = connection.admin_password.as_ref();
        if !password.is_some_and(|password| self.options.is_admin(password)) {
            self.counts.refused();
            let why = match self.options.admin_password {
                Some(_) => "the password is not the one for administration",
                None => {
                    "remote administration is off: the server needs a `ClientPort::admin_password`"
                }
            };
            return Err(Answer::Failed(Failure::NotHere, why.to_string()));
        }
        let roster = &self.targets[&connection.target].polls.roster;
        // The rosters of a host name no members.
        if order == Order::Members && connection.target == SERVER && roster.members.is_empty() {
            let why = ClientError::NoCluster { node: self.node }.to_string();
            return Err(Answer::Failed(Failure::NotDone, why));
        }
        if order == Order::Members && !roster.is_current {
            let why = WatchRefusal::CutOff.to_string();
            return Err(Answer::Failed(Failure::NotDone, why));
        }
        if order.has_effect() || matches!(order, Order::Snapshot | Order::Record(None)) {
            info!(client = %connection.from, ?order, "a remote administrator gave an order");
        }
        if let Some(op) = orders::operation(order) {
            return Ok(Call::Request(Admin(op), self.admin_waiter(asked)));
        }
        let counts = Arc::clone(&self.counts);
        let counted = move |status| Outcome::Status(counts.added_to(status).into());
        Ok(Call::Status(self.completion(asked, counted)))
    }

    fn admin_waiter(&self, asked: Asked) -> Waiter<S::Reply> {
        Waiter::Admin(self.completion(asked, Outcome::Ordered))
    }

    /// Returns a completion that passes a result to the thread of this port.
    fn completion<T: 'static>(
        &self,
        (token, id, bytes): Asked,
        outcome: impl FnOnce(T) -> Outcome<S::Reply> + Send + 'static,
    ) -> Completion<T> {
        let (results, wakeup) = (self.to_results.clone(), Arc::clone(&self.wakeup));
        Completion::call(move |result: Result<T, ClientError>| {
            // The port may be closed.
            let _ = results.send((token, id, bytes, result.map(outcome)));
            wakeup.notify();
        })
    }
}

/// Returns a call that only this cluster carries out, if the client was told one.
fn bound_to<S: StateMachine>(cluster: ClusterId, call: Call<S>) -> Call<S> {
    if cluster != ClusterId::NONE
        && let Call::Request(request, waiter) = call
    {
        return Call::InCluster(cluster, request, waiter);
    }
    call
}

fn query<S: StateMachine<Query: Serialize + DeserializeOwned>>(
    bytes: &Bytes,
) -> Result<S::Query, Answer> {
    let query = MachineFailure::catch("Query::deserialize", || decode_reply(bytes));
    let why = "it is of another type, or does not survive its encoding";
    query
        .map_err(refused)?
        .ok_or_else(|| unreadable("query", why))
}

fn refused(why: impl ToString) -> Answer {
    Answer::Failed(Failure::Refused, why.to_string())
}

fn unreadable(what: &str, error: impl std::fmt::Display) -> Answer {
    refused(format!(
        "the server's program cannot read the {what}: {error}; run the same version on clients and servers"
    ))
}

fn unknown(what: impl std::fmt::Display) -> String {
    let (major, minor) = VERSION;
    format!("the server has format client {major}.{minor}, which has no {what}")
}
