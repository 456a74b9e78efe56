//! Commands of clients as requests to the replica, and the results as replies.

use std::time::Duration;

use mio::Token;
use raft_core::record::Kind;
use raft_core::replica::{Replica, Serial, Stale, StateMachine};
use raft_core::{Consistency, EntryId, Time};
use raft_threaded::ClientError;
use raft_threaded::front::{AdminOp, Answer, LocalOp, Request};
use tracing::info;

use super::commands::consistency;
use super::connection::access::Database;
use super::connection::place::Place;
use super::connection::transaction::unshared;
use super::connection::{Connection, Slot, Waiting, logged_reads};
use super::errors::{explain_in_session, refuse, session_reply, too_long};
use super::notes::Subject;
use crate::parse::{Local, Parsed, Reads, admin, table};
use crate::resp::{Reply, Request as Words};
use crate::store::{KvCommand, KvQuery, KvReply, KvStore, Step};

/// The origin of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(crate) token: Token,
    pub(super) slot: Slot,
    pub(super) about: About,
}

/// The context that determines the final reply.
#[derive(Clone, Copy, Debug)]
pub(super) enum About {
    Nothing,
    /// An administrative request other than those below.
    Admin,
    /// A command in a session, with its digest.
    Session(Serial, u32),
    /// An administrative request that expects this configuration.
    Expecting(EntryId),
    /// A request to create a cluster.
    Init,
    /// A request to enable all features.
    Agreement,
    /// The query of a `WATCH`.
    Watched,
    /// A stale read, with the maximum age of the state.
    Stale(Option<Duration>),
    /// A stale read whose reply includes the age.
    StaleTold,
}

impl About {
    pub(super) const fn subject(self) -> Subject {
        match self {
            Self::Admin | Self::Expecting(_) | Self::Init | Self::Agreement => Subject::Admin,
            Self::Nothing
            | Self::Session(..)
            | Self::Watched
            | Self::Stale(_)
            | Self::StaleTold => Subject::Request,
        }
    }

    /// Returns the reply for the result of a request.
    pub(crate) fn reply(self, result: Result<Answer<KvReply>, ClientError>) -> Reply {
        match (self, result) {
            (Self::Session(serial, digest), Ok(Answer::Reply(found))) => {
                session_reply(found, serial, digest)
            }
            (_, Ok(Answer::Reply(found))) => found.reply,
            (_, Ok(Answer::Stale(Stale { reply, age }))) => {
                let reply = reply.reply;
                if let Self::Stale(age_max) = self {
                    consistency::within(age_max, Stale { reply, age })
                } else {
                    consistency::told(Stale { reply, age })
                }
            }
            (_, Ok(Answer::Session(session))) => Reply::text(session.to_string()),
            (Self::Init, Ok(Answer::Admin(carried))) => admin::created(carried),
            (_, Ok(Answer::Admin(carried))) => admin::outcome(carried),
            (_, Err(error)) => self.refusal(&error),
        }
    }

    /// Returns the reply to an earlier attempt of a command in a session, if this node has applied one.
    pub(super) fn earlier_reply(self, replica: &Replica<KvStore>) -> Option<Reply> {
        let (Self::Session(serial, digest), false) = (self, replica.is_wrong()) else {
            return None;
        };
        let found = KvStore::decode_reply(replica.sessions().reply(serial)?)?;
        Some(session_reply(found, serial, digest))
    }

    fn refusal(self, error: &ClientError) -> Reply {
        let explained = match (self, error) {
            (Self::Session(serial, _), ClientError::Request(error)) => {
                explain_in_session(error, serial)
            }
            (Self::Expecting(expected), ClientError::Request(error)) => {
                admin::explain(error, expected)
            }
            _ => None,
        };
        explained.map_or_else(|| refuse(error), Reply::Error)
    }
}

/// Returns the reply to `RAFT.AGREE` after its success. The members agree on what all of them know, which may be less than
/// this node knows.
pub(super) fn agreement_reply(replica: &Replica<KvStore>, success: Reply) -> Reply {
    if replica.agreed_versions().cover(replica.known_versions()) {
        return success;
    }
    let text = "ERR not all features are enabled, because a member runs an earlier release or has --hold-versions: \
                `raft-kv status` shows the version of a node; upgrade all of them and end the holds, then try again";
    Reply::Error(text.to_string())
}

/// Returns the next command to execute, or its immediate reply; none if no complete command has arrived.
// A call from another codegen unit would copy the large result. The same holds for `send`.
#[inline]
pub(crate) fn next(
    connection: &mut Connection,
    commands: &mut u64,
    now: Time,
) -> Option<Result<Parsed, Reply>> {
    if let Some(held) = connection.held.take() {
        return Some(Ok(held));
    }
    let parsed = match connection.next_request()? {
        Words::TooLong { bytes, limit } => Err(too_long(bytes, limit)),
        Words::Command(mut arguments) => {
            *commands += 1;
            connection.begin(&arguments, now);
            let spec = table::find(&arguments);
            let is_queued = connection.transaction.is_open();
            if is_queued {
                for word in &mut arguments {
                    *word = unshared(word);
                }
            }
            let parsed = spec.and_then(|spec| match spec.parse(&mut arguments) {
                // As in Redis, the other commands are executed, and `EXEC` returns the error.
                Err(error) if is_queued => Ok(Parsed::Local(Local::Invalid(error))),
                Ok(parsed @ (Parsed::Routine(_) | Parsed::Read(KvQuery::Scan { .. }))) => {
                    Ok(parsed.with_words(&arguments, is_queued))
                }
                parsed => parsed,
            });
            connection.give_back(arguments);
            parsed.map_err(|error| match connection.place {
                Place::Regular | Place::Operator => Reply::Error(error),
                Place::Stranger(_) => Reply::Error(connection.turn_away()),
            })
        }
    };
    let allowed = |parsed: Parsed| {
        let checked = connection.check(&parsed);
        let checked = checked.and_then(|()| connection.database.check(&parsed));
        let checked = if connection.transaction.takes(&parsed) {
            checked.and_then(|()| Database::check_queued(&parsed))
        } else {
            checked
        };
        checked.map(|()| parsed).map_err(Reply::Error)
    };
    let is_watch = matches!(parsed, Ok(Parsed::Watch(_)));
    Some(match parsed.and_then(allowed) {
        Ok(parsed) if connection.transaction.takes(&parsed) => Err(connection
            .transaction
            .queue(parsed, connection.last_overhead)),
        Ok(parsed) => Ok(connection.transaction.compile(parsed)),
        Err(reply) => {
            connection.transaction.fail();
            if is_watch {
                connection.transaction.fail_watch();
            }
            Err(reply)
        }
    })
}

/// Returns the request to the replica with the position and the context of its reply, or an immediate reply.
#[inline]
pub(crate) fn send(
    parsed: Parsed,
    connection: &mut Connection,
) -> Result<(Slot, About, Request<KvStore>), Reply> {
    if connection.goes_through_log(&parsed)
        && let Parsed::Read(query) = parsed
    {
        let request = Request::Propose(logged_reads::logged(query.clone()));
        connection.set_subject(Subject::Request);
        return Ok((connection.asked_log(query), About::Nothing, request));
    }
    if let Parsed::Read(query) | Parsed::StaleRead(query) = &parsed
        && let KvQuery::Scan { .. } = query
    {
        connection.expect_page();
    }
    let kind = Waiting::of(&parsed);
    let (about, request) = request(parsed, connection)?;
    let kind = kind.unwrap_or_else(|| unreachable!("requests to the replica have a kind"));
    connection.set_subject(about.subject());
    Ok((connection.asked(kind), about, request))
}

/// Logs who wants all keys removed. Each node logs the removal itself, but only this one knows the client.
#[cold]
pub(super) fn log_flush(connection: &mut Connection) {
    let client = connection.client();
    info!(by = client, "ordered: FLUSHALL or FLUSHDB");
    let text = format!("{client} ordered: FLUSHALL or FLUSHDB");
    connection.events().push((Kind::Erased, text));
}

/// Returns the request to the replica with its context, or an immediate reply.
#[inline]
fn request(
    parsed: Parsed,
    connection: &mut Connection,
) -> Result<(About, Request<KvStore>), Reply> {
    if let Parsed::Write(KvCommand::FlushAll) | Parsed::Once(_, KvCommand::FlushAll) = parsed {
        log_flush(connection);
    }
    Ok(match parsed {
        Parsed::Write(command) => (About::Nothing, Request::Propose(command)),
        Parsed::Exec => {
            let (watched, steps) = connection.transaction.exec().map_err(Reply::Error)?;
            if steps.contains(&Step::Write(KvCommand::FlushAll)) {
                log_flush(connection);
            }
            let all = KvCommand::All { watched, steps };
            (About::Nothing, Request::Propose(all))
        }
        Parsed::Watch(keys) => {
            let query = connection.transaction.ask(keys)?;
            let consistency = Consistency::Linearizable;
            (About::Watched, Request::Query(consistency, query))
        }
        Parsed::Session => (About::Nothing, Request::Register),
        Parsed::Once(serial, command) => {
            let about = About::Session(serial, command.digest());
            (about, Request::ProposeIn(serial, command))
        }
        Parsed::Read(query) => match connection.reads {
            Reads::Fresh(consistency) => (About::Nothing, Request::Query(consistency, query)),
            Reads::Stale(age_max) => (About::Stale(age_max), Request::QueryStale(query)),
        },
        Parsed::StaleRead(query) => (About::StaleTold, Request::QueryStale(query)),
        Parsed::Admin(operation) => {
            // The log of the node has its start and its end.
            connection.exempt_from_slowlog();
            let about = match &operation {
                AdminOp::Local(LocalOp::Init { .. }) => About::Init,
                AdminOp::Members(operation) => {
                    operation.expected().map_or(About::Admin, About::Expecting)
                }
                AdminOp::AgreeVersion(_) => About::Agreement,
                AdminOp::Leader(_) | AdminOp::Local(_) => About::Admin,
            };
            (about, Request::Admin(operation))
        }
        Parsed::Local(_) | Parsed::Wait(_) | Parsed::Routine(_) => {
            unreachable!("the replica does not receive local commands")
        }
    })
}
