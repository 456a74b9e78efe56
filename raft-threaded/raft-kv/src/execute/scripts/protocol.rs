//! The messages between a node and its script worker.
//!
//! Each is a length of four bytes in little-endian order, and an array in the encoding of `resp::binary`.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use raft_core::Span;
use raft_core::replica::Command;

use crate::resp::{Reply, binary};
use crate::store::excerpt::{Excerpt, KeyState, Pair};
use crate::store::{KvCommand, REPLY_BYTES_MAX};

/// The version of these messages, and of the commands that a worker predicts. Both sides need the same.
pub(super) const VERSION: u64 = 3;
/// The maximum length of a message: the longest reply, and room for what goes with it.
const MESSAGE_BYTES_MAX: u64 = REPLY_BYTES_MAX as u64 + (4 << 20);

/// The words of a command.
pub(super) type Words = Vec<Bytes>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The worker's first message: its version, and why it is not isolated, or an empty text.
    Ready(u64, Bytes),
    /// To the worker: compile a script. The answer is `Done`.
    Compile(Bytes),
    /// To the worker: run some scripts. The last answer for each is `Done` or `Aborted`.
    Run(Box<Series>),
    /// To the node: execute the commands whose replies the worker has predicted, and last the one that it waits for.
    Call(Vec<Words>),
    /// To the worker: the reply to a call, or none to end the script.
    Replied(Option<Reply>),
    /// To the node: a line for the log, with its level.
    Log(u64, Bytes),
    /// To the node: the predicted commands that it has not seen yet, and the script's reply.
    Done(Vec<Words>, Reply),
    /// To the node: the same commands, and the error for the limit that ended the script; none for that of time.
    Aborted(Vec<Words>, Option<Bytes>),
    /// To the node: the remaining scripts of the series do not run.
    Skipped,
}

/// Scripts with all that they usually need.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Series {
    /// The last one is a script.
    pub(super) tasks: Vec<Task>,
    /// The limit for each script.
    pub(super) processor_time: Span,
    /// The time after which no further script begins.
    pub(super) time: Span,
    /// The states of declared keys before the first task.
    pub(super) excerpt: Excerpt,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Task {
    Script(Invocation),
    /// A write that the node executes between two scripts.
    Write(KvCommand),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Invocation {
    pub(super) text: Bytes,
    pub(super) keys: Words,
    pub(super) arguments: Words,
    pub(super) may_write: bool,
}

impl Message {
    pub(super) fn write(self, to: &mut impl Write) -> io::Result<()> {
        let mut out = Vec::new();
        self.encode(&mut out);
        to.write_all(&out)
    }

    /// Appends the message with its length.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        binary::encode(&self.into_value(), out);
        let length = u32::try_from(out.len() - start - 4).unwrap_or(u32::MAX);
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    pub(super) fn read(from: &mut impl Read) -> io::Result<Self> {
        let invalid = || io::Error::new(ErrorKind::InvalidData, "it sent an invalid message");
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length);
        if u64::from(length) > MESSAGE_BYTES_MAX {
            return Err(invalid());
        }
        let mut bytes = vec![0; length as usize];
        from.read_exact(&mut bytes)?;
        let value = binary::decode(&bytes);
        value.and_then(Self::from_value).ok_or_else(invalid)
    }

    fn into_value(self) -> Reply {
        let list = |commands: Vec<Words>| {
            let commands = commands.iter().map(|words| Reply::of_words(words));
            Reply::Array(commands.collect())
        };
        let (kind, first, second) = match self {
            Self::Ready(version, why) => (0, Reply::of_unsigned(version), Reply::Bulk(why)),
            Self::Compile(text) => (1, Reply::Bulk(text), Reply::Null),
            Self::Run(series) => (2, series.into_value(), Reply::Null),
            Self::Call(commands) => (3, list(commands), Reply::Null),
            Self::Replied(reply) => (4, Reply::Array(Vec::from_iter(reply)), Reply::Null),
            Self::Log(level, text) => (5, Reply::of_unsigned(level), Reply::Bulk(text)),
            Self::Done(commands, reply) => (6, list(commands), reply),
            Self::Aborted(commands, error) => (7, list(commands), Reply::optional(error)),
            Self::Skipped => (8, Reply::Null, Reply::Null),
        };
        Reply::Array(vec![Reply::Integer(kind), first, second])
    }

    fn from_value(value: Reply) -> Option<Self> {
        let list = |value: Reply| -> Option<Vec<Words>> {
            let commands = value.into_array()?.into_iter();
            commands.map(Reply::into_words).collect()
        };
        let [kind, first, second] = value.into_parts()?;
        Some(match kind.unsigned()? {
            0 => Self::Ready(first.unsigned()?, second.into_bytes()?),
            1 => Self::Compile(first.into_bytes()?),
            2 => Self::Run(Box::new(Series::from_value(first)?)),
            3 => Self::Call(list(first)?),
            4 => Self::Replied(first.into_array()?.pop()),
            5 => Self::Log(first.unsigned()?, second.into_bytes()?),
            6 => Self::Done(list(first)?, second),
            7 => Self::Aborted(list(first)?, second.into_bytes()),
            8 => Self::Skipped,
            _ => return None,
        })
    }
}

impl Task {
    fn into_value(self) -> Reply {
        match self {
            Self::Write(command) => Reply::Bulk(command.encode()),
            Self::Script(script) => Reply::Array(vec![
                Reply::Bulk(script.text),
                Reply::of_words(&script.keys),
                Reply::of_words(&script.arguments),
                Reply::Integer(script.may_write.into()),
            ]),
        }
    }

    fn from_value(value: Reply) -> Option<Self> {
        if let Reply::Bulk(command) = &value {
            return KvCommand::decode(command).ok().map(Self::Write);
        }
        let [text, keys, arguments, may_write] = value.into_parts()?;
        Some(Self::Script(Invocation {
            text: text.into_bytes()?,
            keys: keys.into_words()?,
            arguments: arguments.into_words()?,
            may_write: may_write.unsigned()? != 0,
        }))
    }
}

impl Series {
    fn into_value(self) -> Reply {
        let states = self.excerpt.keys.into_iter().map(|(key, state)| {
            let value = Reply::optional(state.pair.as_ref().map(Pair::to_bytes));
            let left = state.left.map(|left| Reply::of_unsigned(left.0));
            Reply::Array(vec![Reply::Bulk(key), value, left.unwrap_or(Reply::Null)])
        });
        Reply::Array(vec![
            Reply::Array(self.tasks.into_iter().map(Task::into_value).collect()),
            Reply::of_unsigned(self.processor_time.0),
            Reply::of_unsigned(self.time.0),
            Reply::Integer(self.excerpt.agreed.into()),
            Reply::Array(states.collect()),
        ])
    }

    fn from_value(value: Reply) -> Option<Self> {
        let [tasks, processor_time, time, agreed, states] = value.into_parts()?;
        let tasks = tasks.into_array()?.into_iter().map(Task::from_value);
        // Plain reads and writes depend on nothing else of a key.
        let states = states.into_array()?.into_iter().map(|state| {
            let [key, value, left] = state.into_parts()?;
            let key = key.into_bytes()?;
            let value = value.into_bytes();
            let state = KeyState {
                pair: value.map(|value| Pair::new(&key, &[&value], &mut Vec::new())),
                left: left.unsigned().map(Span),
                ..KeyState::default()
            };
            Some((key, state))
        });
        Some(Self {
            tasks: tasks.collect::<Option<_>>()?,
            processor_time: Span(processor_time.unsigned()?),
            time: Span(time.unsigned()?),
            excerpt: Excerpt {
                keys: states.collect::<Option<_>>()?,
                agreed: agreed.unsigned()?.try_into().ok()?,
            },
        })
    }
}
