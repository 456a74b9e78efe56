//! The content of commands, which a recording has only on request. It follows the call with their stand-ins.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::entry::{Entry, Payload};
use crate::event::{Input, LogReadOutcome};
use crate::message::Body;

use super::call::Call;

/// Follows a call whose commands were recorded with their content. The kinds of calls have other numbers.
pub(super) const COMMANDS: u8 = 0xff;

/// Appends the contents of commands. Their lengths are those of the stand-ins in the call before.
pub(super) fn put_commands(commands: &[Bytes], out: &mut Vec<u8>) {
    out.push(COMMANDS);
    for command in commands {
        out.extend_from_slice(command);
    }
}

/// Replaces the stand-ins of a call by the commands, which follow each other.
pub(super) fn take_commands(call: &mut Call, rest: &mut &[u8]) -> Result<(), DecodeError> {
    let mut missing = 0;
    let mut take = |command: &mut Bytes| match rest.split_at_checked(command.len()) {
        Some((whole, after)) => {
            *command = Bytes::copy_from_slice(whole);
            *rest = after;
        }
        None => missing += command.len() as u64,
    };
    if let Call::Handle(event) = call {
        each_command(&mut event.input, &mut take);
    } else if let Call::Append { command, .. } = call {
        take(command);
    }
    match missing {
        0 => Ok(()),
        needed => Err(DecodeError::Truncated {
            what: "the commands of a call",
            needed,
            found: rest.len() as u64,
        }),
    }
}

/// Begins the stand-in of a proposal with the number of its request, so that tools can follow it
/// through a replay.
pub(super) fn mark_proposal(call: &mut Call) {
    if let Call::Handle(event) = call
        && let Input::Propose { request, command } = &mut event.input
    {
        let mut marked = vec![0; command.len()];
        for (byte, mark) in marked.iter_mut().zip(request.0.to_le_bytes()) {
            *byte = mark;
        }
        *command = marked.into();
    }
}

/// Returns the commands of an input, in the order of [`each_command`].
pub(super) fn commands_of(input: &Input) -> Vec<Bytes> {
    let mut all = Vec::new();
    each_command(&mut input.clone(), &mut |command| all.push(command.clone()));
    all
}

/// Calls `visit` for each command in an input.
fn each_command(input: &mut Input, visit: &mut dyn FnMut(&mut Bytes)) {
    if let Input::Propose { command, .. } | Input::ProposeInTerm { command, .. } = input {
        visit(command);
    } else if let Input::LogRead { outcome, .. } = input {
        if let LogReadOutcome::Entries(entries) = outcome {
            each_of(entries, visit);
        }
    } else if let Input::Receive(envelope) = input {
        if let Body::AppendEntries { entries, .. } = &mut envelope.body {
            each_of(Arc::make_mut(entries), visit);
        } else if let Body::ForwardProposals { commands } = &mut envelope.body {
            commands.iter_mut().for_each(visit);
        }
    }
}

/// Calls `visit` for the command of each entry that has one.
fn each_of(entries: &mut [Entry], visit: &mut dyn FnMut(&mut Bytes)) {
    for entry in entries {
        if let Payload::Command(command) = &mut entry.payload {
            visit(command);
        }
    }
}
