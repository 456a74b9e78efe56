//! The messages with which a follower has its routines run at the leader.
//!
//! Each is an array in the encoding of `resp::binary`: the connection's token and the number of the message at the
//! follower, a kind, and the fields of [`Content`]. Commands travel as their words, so versions need not share types.
//!
//! | routine | array |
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

use crate::parse::{Batch, Code, Item, Parsed, Routine, Script, table};
use crate::resp::{Reply, binary};
use crate::store::{Step, Watched};

#[derive(Debug)]
pub(super) enum Content {
    /// Kind 0: run these routines in their order, within this time.
    Run {
        time: Span,
        /// Whether the answers may contain a [`Reply::Typed`].
        takes_types: bool,
        routines: Vec<Reply>,
    },
    /// Kind 1: the reply to the routine at this place, and an entry that includes its writes.
    Answer(u64, Index, Reply),
    /// Kind 2: the routines from this place on had no effect, and will have none.
    Declined(u64),
}

impl Content {
    pub(super) fn encode(self, token: u64, number: u64) -> Vec<u8> {
        let (numbers, rest) = match self {
            Self::Run {
                time,
                takes_types,
                routines,
            } => ([0, time.0, takes_types.into()], Reply::Array(routines)),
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
                routines: rest.into_array()?,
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

/// Returns the form of a routine in a message, if it has one.
pub(super) fn of_routine(routine: &Routine) -> Option<Reply> {
    Some(match routine {
        Routine::Command(words) => tagged(0, Reply::of_words(words)),
        Routine::Script(Script::Run {
            code: Code::Text(text),
            keys,
            arguments,
            may_write,
        }) => {
            let name = if *may_write { "EVAL" } else { "EVAL_RO" };
            let start = [name.into(), text.clone(), keys.len().to_string().into()];
            tagged(1, Reply::of_words(&[&start[..], keys, arguments].concat()))
        }
        Routine::Script(Script::Load(text)) => tagged(
            1,
            Reply::of_words(&["SCRIPT".into(), "LOAD".into(), text.clone()]),
        ),
        Routine::Batch(batch) => {
            let items = batch.items.iter().map(|item| match item {
                Item::Routine(routine) => of_routine(routine),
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
        Routine::Script(_) | Routine::Computed(_) | Routine::Stale(_) => return None,
    })
}

/// Returns the routine in a message, unless this node does not know or allow a part of it.
pub(super) fn to_routine(value: Reply, has_scripts: bool) -> Option<Routine> {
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
            _ => to_command(&tag, value, has_scripts).map(Item::Routine),
        }
    });
    Some(Routine::Batch(Batch {
        watched: Watched::decode(&watched.into_bytes()?).ok()?,
        items: items.collect::<Option<_>>()?,
        ..Batch::default()
    }))
}

fn to_command(tag: &Reply, words: Reply, has_scripts: bool) -> Option<Routine> {
    let words = words.into_words().filter(|words| !words.is_empty())?;
    let parsed = table::parse(&mut words.clone()).ok()?;
    match (tag.unsigned()?, parsed) {
        (0, Parsed::Read(_) | Parsed::Routine(Routine::Computed(_))) => {
            Some(Routine::Command(words))
        }
        (1, Parsed::Routine(Routine::Script(script))) if script.text().is_some() => {
            has_scripts.then_some(Routine::Script(script))
        }
        _ => None,
    }
}
