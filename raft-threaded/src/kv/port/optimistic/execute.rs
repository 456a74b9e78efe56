//! One run of a program on an overlay.

use crate::kv::compute::overlay::{Overlay, Stop, not_counted};
use crate::kv::lua::Scripts;
use crate::kv::parse::{Batch, Item, Program};
use crate::kv::resp::Reply;
use crate::kv::store::{KvQuery, REPLY_BYTES_MAX, Step, replies_too_large};

pub(super) fn execute(
    scripts: &mut Scripts,
    program: &Program,
    state: &mut Overlay<'_>,
) -> Result<Reply, Stop> {
    match program {
        Program::Computed(computed) => computed.run(state),
        Program::Stale(program) => execute(scripts, program, state),
        Program::Batch(batch) => execute_batch(scripts, batch, state),
        Program::Script(script) => scripts.run(script, state),
    }
}

fn execute_batch(
    scripts: &mut Scripts,
    batch: &Batch,
    state: &mut Overlay<'_>,
) -> Result<Reply, Stop> {
    for (key, version) in &batch.watched.0 {
        if !state.is_unchanged(key, *version)? {
            return Ok(Reply::NullArray);
        }
    }
    let (mut replies, mut bytes) = (Vec::with_capacity(batch.items.len()), 0);
    // The places of replies that depend on all keys.
    let mut counts = Vec::new();
    for item in &batch.items {
        let mut reply = match item {
            Item::Step(Step::Read(_)) | Item::Scan(_) if bytes > REPLY_BYTES_MAX => {
                replies_too_large()
            }
            Item::Step(Step::Read(KvQuery::DbSize)) => {
                state.log_size(replies.len());
                Reply::Null
            }
            Item::Step(Step::Write(command)) => state.execute(command.clone())?,
            Item::Step(Step::Read(query)) | Item::Scan(query) => state.answer(query)?,
            Item::Program(program) => execute(scripts, program, state)?,
            Item::Known(reply) => reply.clone(),
            Item::Local(_) => unreachable!("local commands are answered before"),
        };
        bytes += reply.bytes();
        if bytes > REPLY_BYTES_MAX {
            // The command is executed, as in a transaction that is not computed.
            reply = replies_too_large();
        }
        if state.take_counted() {
            counts.push(replies.len());
        }
        replies.push(reply);
    }
    if state.has_written() {
        for place in counts {
            replies[place] = not_counted();
        }
    } else {
        // There will be no entry that gives these replies.
        for place in state.unlog() {
            replies[place] = state.answer(&KvQuery::DbSize)?;
        }
    }
    Ok(Reply::Array(replies))
}
