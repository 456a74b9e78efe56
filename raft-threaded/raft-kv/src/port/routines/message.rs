//! The messages with which a follower has its programs run at the leader.
//!
//! Each is an array in the encoding of `resp::binary`: the connection's token and the number of the message at the
//! follower, a kind, and the fields of [`Content`]. Commands travel as their words, so versions need not share types.
//!
//! | program | array |
//! | --- | --- |
//! | a command | 0, its words |
//! | a script, always with its text | 1, the words of `EVAL`, `EVAL_RO` or `SCRIPT LOAD` |
//! | a transaction | 2, an array of the watched keys as in the log and of its items |
//! | an item that the log knows | 3, the step as in the log |
//! | an item that is answered | 4, the reply |
//!
//! Release 0.1.2 ignores a message that contains a [`Reply::Typed`]. So only answers contain one,
//! and only if the request allows it.

use raft_core::{Index, Span};

use crate::kv::parse::{Batch, Code, Item, Parsed, Program, Script, table};
use crate::kv::resp::{Reply, binary};
use crate::kv::store::{Step, Watched};

#[derive(Debug)]
pub(super) enum Content {
    /// Kind 0: run these programs in their order, within this time.
    Run {
        time: Span,
        /// Whether the answers may contain a [`Reply::Typed`].
        takes_types: bool,
        programs: Vec<Reply>,
    },
    /// Kind 1: the reply to the program at this place, and an entry that includes its writes.
    Answer(u64, Index, Reply),
    /// Kind 2: the programs from this place on had no effect, and will have none.
    Declined(u64),
}

impl Content {
    pub(super) fn encode(self, token: u64, number: u64) -> Vec<u8> {
        let (numbers, rest) = match self {
            Self::Run {
                time,
                takes_types,
                programs,
            } => ([0, time.0, takes_types.into()], Reply::Array(programs)),
            Self::Answer(place, index, reply) => ([1, place, index.0], reply),
            Self::Declined(place) => ([2, place, 0], Reply::Null),
        };
        let numbers = [token, number].into_iter().chain(numbers);
        let fields = numbers.map(Reply::of_unsigned).chain([rest]);
        let mut out = Vec::new();
        binary::encode(&Reply::Array(fields.collect()), &mut out);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<(u64, u64, Self)> {
        let [token, number, kind, first, second, rest] = binary::decode(bytes)?.into_parts()?;
        let first = first.unsigned()?;
        let second = second.unsigned()?;
        let content = match kind.unsigned()? {
            0 => Self::Run {
                time: Span(first),
                takes_types: second != 0,
                programs: rest.into_array()?,
            },
            1 => Self::Answer(first, Index(second), rest),
            2 => Self::Declined(first),
            _ => return None,
        };
        Some((token.unsigned()?, number.unsigned()?, content))
    }
}

fn tagged(tag: i64, value: Reply) -> Reply {
    Reply::Array(vec![Reply::Integer(tag), value])
}

/// Returns the form of a program in a message, if it has one.
pub(super) fn of_program(program: &Program) -> Option<Reply> {
    Some(match program {
        Program::Command(words) => tagged(0, Reply::of_words(words)),
        Program::Script(Script::Run {
            code: Code::Text(text),
            keys,
            arguments,
            may_write,
        }) => {
            let name = if *may_write { "EVAL" } else { "EVAL_RO" };
            let start = [name.into(), text.clone(), keys.len().to_string().into()];
            tagged(1, Reply::of_words(&[&start[..], keys, arguments].concat()))
        }
        Program::Script(Script::Load(text)) => tagged(
            1,
            Reply::of_words(&["SCRIPT".into(), "LOAD".into(), text.clone()]),
        ),
        Program::Batch(batch) => {
            let items = batch.items.iter().map(|item| match item {
                Item::Program(program) => of_program(program),
                Item::Step(step) => Some(tagged(3, Reply::Bulk(step.encode().into()))),
                Item::Known(reply) => {
                    let untyped = reply.clone().untyped();
                    (untyped == *reply).then(|| tagged(4, untyped))
                }
                Item::Local(_) => None,
            });
            let watched = Reply::Bulk(batch.watched.encode().into());
            let items = Reply::Array(items.collect::<Option<_>>()?);
            tagged(2, Reply::Array(vec![watched, items]))
        }
        Program::Script(_) | Program::Computed(_) | Program::Stale(_) => return None,
    })
}

/// Returns the program in a message, unless this node does not know or allow a part of it.
pub(super) fn to_program(value: Reply, has_scripts: bool) -> Option<Program> {
    let [tag, value] = value.into_parts()?;
    if tag != Reply::Integer(2) {
        return to_command(&tag, value, has_scripts);
    }
    let [watched, items] = value.into_parts()?;
    let items = items.into_array()?.into_iter().map(|item| {
        let [tag, value] = item.into_parts()?;
        match tag.unsigned()? {
            3 => Step::decode(&value.into_bytes()?).ok().map(Item::Step),
            4 => Some(Item::Known(value)),
            _ => to_command(&tag, value, has_scripts).map(Item::Program),
        }
    });
    Some(Program::Batch(Batch {
        watched: Watched::decode(&watched.into_bytes()?).ok()?,
        items: items.collect::<Option<_>>()?,
        ..Batch::default()
    }))
}

fn to_command(tag: &Reply, words: Reply, has_scripts: bool) -> Option<Program> {
    let words = words.into_words().filter(|words| !words.is_empty())?;
    let parsed = table::parse(&mut words.clone()).ok()?;
    match (tag.unsigned()?, parsed) {
        (0, Parsed::Read(_) | Parsed::Program(Program::Computed(_))) => {
            Some(Program::Command(words))
        }
        (1, Parsed::Program(Program::Script(script))) if script.text().is_some() => {
            has_scripts.then_some(Program::Script(script))
        }
        _ => None,
    }
}
