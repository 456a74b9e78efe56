//! A call of a remote client, and the bytes by which the checks recognize its request and its reply.

use std::fmt;
use std::task::Waker;

use raft_core::remote::{Backup, Subscriber, Task, TaskError};
use raft_core::replica::{
    Batch, Filter, Position, StateMachine, WatchRefusal, decode_reply, encode_reply,
};
use raft_core::{Bytes, Consistency, EntryId, GroupId, Index, NodeId, Span, Time};
use serde::ser::{Serialize, SerializeTuple, Serializer};

use crate::client::conversions::ClientQuery;
use crate::client::fault::RemoteFault;
use crate::client::story::ToldCall;
use crate::excerpts::shortened;
use crate::workload::erased::{ErasedMachine, ErasedQuery, ErasedReply};
use crate::workload::events::events_text;
use crate::workload::machine::{OpId, Watched, Witnessed, command_text, header_bytes, padded_op};
use crate::workload::{Hooks, RemoteMachine};

/// The least padding of a command.
const PADDING_BYTES: u64 = 2;

pub(super) enum Kind {
    /// An encoded command.
    Command(Bytes),
    Query(Read, ClientQuery),
    Position,
    Events(Position, Filter),
    /// A backup of a node, with its state once it has a position.
    Backup(NodeId, Option<(Position, Backup)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    Linearizable,
    WithPosition,
    Stale,
}

/// The result of a call.
#[derive(Clone)]
pub(super) enum Value {
    Reply(Witnessed<ErasedReply>, Option<Position>),
    /// The reply to a stale query, and the age of the state.
    Stale(Witnessed<ErasedReply>, Option<Span>),
    Position(Position),
    Events(Result<Batch, WatchRefusal>),
    Snapshot(EntryId),
}

pub(super) type Outcome = Result<Value, TaskError>;

pub(super) struct Call {
    pub(super) number: usize,
    pub(super) client: usize,
    pub(super) group: Option<GroupId>,
    pub(super) kind: Kind,
    pub(super) began: Time,
    pub(super) timeout: Span,
    pub(super) fault: Option<RemoteFault>,
    /// The end of the outage that has begun with it.
    pub(super) disturbs_until: Option<Time>,
    /// Whether its client has crashed before its result.
    pub(super) is_abandoned: bool,
    /// The last entry that a reply of the present cluster had shown when the call began.
    pub(super) floor: Index,
    /// The entry of a command, in any cluster.
    pub(super) applied: Option<Index>,
    /// The last time at which it had a reason to make no progress.
    pub(super) hindered: Time,
    pub(super) waker: Option<Waker>,
    pub(super) outcome: Option<(Time, Outcome)>,
}

/// The encoding of queries, which only a [`RemoteMachine`] has. A query travels with the number of
/// its call.
pub(super) struct QueryCodec {
    task: fn(Read, usize, &ErasedQuery) -> Task,
    decode: fn(&Bytes) -> Option<ReceivedQuery>,
}

/// A query that a port has decoded.
pub(super) struct ReceivedQuery {
    /// The number of its call.
    pub(super) call: usize,
    pub(super) query: ErasedQuery,
}

/// The number of a call, followed by the bytes of its query. Both are encoded on their own, because a `Described` query
/// cannot be read inside a tuple.
struct Numbered(Vec<u8>);

impl Numbered {
    fn new(number: usize, query: &[u8]) -> Self {
        Self([&encode_reply(&number), query].concat())
    }

    fn split(bytes: &Bytes) -> Option<(usize, Bytes)> {
        (1..=bytes.len())
            .find_map(|end| Some((decode_reply(&bytes.slice(..end))?, bytes.slice(end..))))
    }
}

impl Serialize for Numbered {
    /// Writes the bytes as they are: a tuple has no length before it.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(self.0.len())?;
        for byte in &self.0 {
            tuple.serialize_element(byte)?;
        }
        tuple.end()
    }
}

impl QueryCodec {
    pub(super) fn of<S: RemoteMachine>() -> Self {
        Self {
            task: |read, number, query| {
                let numbered = Numbered::new(number, &encode_reply(query.typed::<S::Query>()));
                match read {
                    Read::Linearizable => Task::query(Consistency::Linearizable, &numbered),
                    Read::WithPosition => Task::query_with_position(&numbered),
                    Read::Stale => Task::query_stale(&numbered),
                }
            },
            decode: |bytes| {
                let (call, query) = Numbered::split(bytes)?;
                let query = ErasedQuery::new(decode_reply::<S::Query>(&query)?);
                Some(ReceivedQuery { call, query })
            },
        }
    }

    pub(super) fn decode(&self, bytes: &Bytes) -> Option<ReceivedQuery> {
        (self.decode)(bytes)
    }
}

impl Call {
    /// Returns its id for the invariant checker.
    pub(super) const fn op(&self) -> OpId {
        let padding = if let Some(RemoteFault::LargeCommand(bytes)) = self.fault {
            bytes
        } else {
            PADDING_BYTES
        };
        padded_op(self.number as u64, padding)
    }

    /// Returns the bytes of a command as the client sends them. Decoding ignores the padding and encoding fills it with zeros, so
    /// the log shows whether a node has encoded the command again.
    pub(super) fn command_bytes(&self) -> Bytes {
        let mut bytes = self.op().to_le_bytes().to_vec();
        bytes.resize(header_bytes(self.op()), u8::MAX);
        if let Kind::Command(command) = &self.kind {
            bytes.extend_from_slice(command);
        }
        bytes.into()
    }

    /// Returns its next request.
    pub(super) fn task(&self, queries: &QueryCodec) -> Task {
        match &self.kind {
            Kind::Command(_) => Task::command(&self.command_bytes()),
            Kind::Query(read, query) => (queries.task)(*read, self.number, &query.query),
            Kind::Position | Kind::Backup(_, None) => Task::position(),
            Kind::Events(after, filter) => Subscriber::new(*after, filter.clone()).poll(),
            Kind::Backup(_, Some((_, backup))) => backup.task(),
        }
    }

    /// Returns its part of a story. `is_named` says whether a violation names it.
    pub(super) fn story(&self, hooks: &Hooks<ErasedMachine>, is_named: bool) -> ToldCall {
        let result = self.outcome.as_ref().map(|(_, result)| match result {
            Ok(value) => value.text(hooks),
            Err(error) => format!("an error: {error}"),
        });
        let outcome = match (&self.outcome, &result) {
            (Some((at, _)), Some(result)) => {
                let millis = (*at - self.began).0 / 1_000_000;
                format!("after {millis} ms, {}", shortened(result))
            }
            _ => "no result".into(),
        };
        let applied = self
            .applied
            .map_or(String::new(), |index| format!("applied as entry {index}; "));
        let disturbs_until = match &self.fault {
            Some(RemoteFault::Disturbance { lasts, .. } | RemoteFault::SlowQuery(lasts)) => {
                Some(self.began + *lasts)
            }
            Some(RemoteFault::Outage { .. } | RemoteFault::Overdue(_)) => {
                self.disturbs_until.or(Some(self.began))
            }
            Some(RemoteFault::LargeCommand(_) | RemoteFault::Expiry) => Some(self.began),
            None => is_named.then_some(self.began),
        };
        ToldCall {
            at: self.began,
            client: self.client,
            summary: format!("{} {result:?}", self.request_text()),
            disturbs_until,
            line: format!("{self}: {applied}{outcome}"),
        }
    }

    fn request_text(&self) -> String {
        let text = match &self.kind {
            Kind::Command(command) => command_text::<ErasedMachine>(command),
            Kind::Query(Read::Stale, query) => format!("the stale query {:?}", query.query),
            Kind::Query(_, query) => format!("the query {:?}", query.query),
            Kind::Position => "the position".into(),
            Kind::Events(after, _) => format!("the events after entry {}", after.index),
            Kind::Backup(node, _) => format!("a backup of node {node}"),
        };
        let group = self
            .group
            .map_or(String::new(), |group| format!(" in group {group}"));
        shortened(&text) + &group
    }
}

impl Value {
    fn text(&self, hooks: &Hooks<ErasedMachine>) -> String {
        match self {
            Self::Reply(witnessed, None) | Self::Stale(witnessed, _) => {
                format!("{:?}", witnessed.reply)
            }
            Self::Reply(witnessed, Some(position)) => {
                format!("{:?} at entry {}", witnessed.reply, position.index)
            }
            Self::Position(position) => format!("entry {}", position.index),
            Self::Snapshot(last) => format!("a snapshot of entry {}", last.index),
            Self::Events(Ok(batch)) => {
                let events = batch.events.iter();
                let events =
                    Vec::from_iter(events.map(|event| (event.key.clone(), event.value.clone())));
                format!(
                    "{} up to entry {}",
                    events_text(hooks, &events),
                    batch.end.index
                )
            }
            Self::Events(Err(gap)) => gap.to_string(),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = self.client + 1;
        write!(
            f,
            "call {} of client {client} ({})",
            self.number,
            self.request_text()
        )
    }
}

/// Encodes a reply with the clock at which it was given, after some padding.
pub(super) fn encode_padded(reply: &Witnessed<ErasedReply>, padding_bytes: usize) -> Option<Bytes> {
    let header = [reply.clock.0, padding_bytes as u64].map(u64::to_le_bytes);
    Some(
        [
            header.as_flattened(),
            &vec![0; padding_bytes],
            &Watched::<ErasedMachine>::encode_reply(reply)?,
        ]
        .concat()
        .into(),
    )
}

pub(super) fn decode_padded(bytes: &Bytes) -> Option<Witnessed<ErasedReply>> {
    let (clock, rest) = bytes.split_first_chunk()?;
    let (padding_bytes, rest) = rest.split_first_chunk()?;
    let reply = rest.get(usize::try_from(u64::from_le_bytes(*padding_bytes)).ok()?..)?;
    Some(Witnessed {
        clock: Span(u64::from_le_bytes(*clock)),
        ..Watched::<ErasedMachine>::decode_reply(&bytes.slice_ref(reply))?
    })
}
