//! Scripts in Lua 5.1: `EVAL`, `EVALSHA`, their read-only variants, and `SCRIPT`.
//!
//! Read first: `port/optimistic`. Only the node that receives a script runs it. Each node keeps the scripts that it has
//! seen, up to a limit, so `EVALSHA` may fail with `NOSCRIPT` at another one; clients then send `EVAL`.
//!
//! Invariant: a script ends soon, because nothing else runs in the meantime. It has a limit of instructions, of time on the
//! processor, and of memory, and functions that could take long without instructions are replaced. A script that exceeds a
//! limit runs again on a thread of its own, with higher ones.

mod convert;
mod interpreter;
mod library;
mod msgpack;
mod pattern;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::interpreter::{Allowance, Interpreter};
use crate::kv::compute::overlay::{Overlay, Stop};
use crate::kv::parse::{Code, Script};
use crate::kv::resp::Reply;

/// The maximum number of kept scripts.
const SCRIPTS_MAX: usize = 1_000;
/// The maximum size of kept scripts.
const SCRIPTS_BYTES_MAX: usize = 16 << 20;

/// The scripts that this node has seen, and the interpreter that runs them.
#[derive(Debug, Default)]
pub(crate) struct Scripts {
    /// The scripts by their digest.
    known: BTreeMap<Bytes, Known>,
    /// The total size of their texts.
    bytes: usize,
    /// The number of uses, which orders the scripts by their last use.
    runs: u64,
    interpreter: Option<Interpreter>,
    allowance: Allowance,
    /// Whether `SCRIPT FLUSH` has removed scripts.
    has_flushed: bool,
}

#[derive(Clone, Debug)]
struct Known {
    text: Bytes,
    used: u64,
    /// Whether it once exceeded the limits of the replica's thread, so that it should not block that again.
    is_long: bool,
}

impl Scripts {
    /// Returns the number of kept scripts.
    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// Returns the same scripts for a thread that blocks nothing else.
    pub(crate) fn for_long_runs(&self) -> Self {
        Self {
            known: self.known.clone(),
            bytes: self.bytes,
            runs: self.runs,
            interpreter: None,
            allowance: Allowance::Long,
            has_flushed: false,
        }
    }

    /// Returns the scripts after a long run, for [`Scripts::take_over`].
    pub(crate) fn after_long_run(self) -> Self {
        Self {
            interpreter: None,
            ..self
        }
    }

    /// Takes over what requests of a long run have changed.
    pub(crate) fn take_over(&mut self, changed: Self) {
        if changed.has_flushed {
            *self = Self::default();
        }
        for (digest, theirs) in changed.known {
            if let Some(known) = self.known.get_mut(&digest) {
                known.is_long &= theirs.is_long;
            } else {
                self.bytes += theirs.text.len();
                self.known.insert(digest.clone(), theirs);
                self.limit(&digest);
            }
        }
    }

    /// Executes a request.
    pub(crate) fn run(&mut self, script: &Script, state: &mut Overlay<'_>) -> Result<Reply, Stop> {
        match script {
            Script::Run {
                code,
                keys,
                arguments,
                may_write,
            } => {
                let digest = match code {
                    Code::Text(text) => self.keep(text),
                    Code::Digest(digest) => Ok(digest.clone()),
                };
                let digest = match digest {
                    Ok(digest) => digest,
                    Err(error) => return Ok(Reply::Error(error)),
                };
                self.runs += 1;
                let Some(known) = self.known.get_mut(&digest) else {
                    let unknown = "NOSCRIPT No matching script. Please use EVAL.";
                    return Ok(Reply::Error(unknown.to_string()));
                };
                known.used = self.runs;
                if known.is_long && self.allowance == Allowance::Turn {
                    return Err(Stop::Long);
                }
                let is_first = state.script_work() == 0;
                let new = || Interpreter::new(self.allowance);
                let interpreter = self.interpreter.get_or_insert_with(new);
                let script = (&digest, &known.text);
                let reply = interpreter.run(script, keys, arguments, *may_write, state);
                known.is_long |= is_first && reply == Err(Stop::Long);
                if self.allowance == Allowance::Long {
                    // Other arguments may have caused the earlier long run.
                    known.is_long = !interpreter.was_short(state.script_work());
                }
                if interpreter.is_used_up() {
                    self.interpreter = None;
                }
                reply
            }
            Script::Load(text) => Ok(self.keep(text).map_or_else(Reply::Error, Reply::Bulk)),
            Script::Exists(digests) => {
                let is_known = |digest: &Bytes| {
                    let digest = digest.to_ascii_lowercase();
                    Reply::Integer(i64::from(self.known.contains_key(&digest[..])))
                };
                Ok(Reply::Array(digests.iter().map(is_known).collect()))
            }
            Script::Flush => {
                *self = Self {
                    allowance: self.allowance,
                    has_flushed: true,
                    ..Self::default()
                };
                Ok(Reply::OK)
            }
        }
    }

    /// Keeps a script if it can be compiled; returns its digest.
    fn keep(&mut self, text: &Bytes) -> Result<Bytes, String> {
        let digest = library::sha1(text);
        if self.known.contains_key(&digest) {
            return Ok(digest);
        }
        let new = || Interpreter::new(self.allowance);
        let interpreter = self.interpreter.get_or_insert_with(new);
        interpreter.compile(&digest, text)?;
        self.bytes += text.len();
        self.runs += 1;
        let used = self.runs;
        // A copy, because the text may share the memory of a larger request.
        let text = Bytes::copy_from_slice(text);
        let known = Known {
            text,
            used,
            is_long: false,
        };
        self.known.insert(digest.clone(), known);
        self.limit(&digest);
        Ok(digest)
    }

    /// Removes old scripts while there are too many, but not this one.
    fn limit(&mut self, except: &Bytes) {
        while self.known.len() > SCRIPTS_MAX || self.bytes > SCRIPTS_BYTES_MAX {
            self.drop_oldest(except);
        }
    }

    /// Removes the script that was not used for the longest time, but not this one.
    fn drop_oldest(&mut self, except: &Bytes) {
        let others = self.known.iter().filter(|(digest, _)| *digest != except);
        let oldest = others.min_by_key(|(_, known)| known.used);
        let Some(digest) = oldest.map(|(digest, _)| digest.clone()) else {
            self.bytes = 0;
            return;
        };
        if let Some(known) = self.known.remove(&digest) {
            self.bytes -= known.text.len();
        }
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.forget(&digest);
        }
    }
}

#[cfg(test)]
mod tests;
