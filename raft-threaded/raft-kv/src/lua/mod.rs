//! The interpreter of scripts: Lua 5.1 with the libraries of Redis 7. It knows the server only as a [`Host`].
//!
//! Read first: `prelude.lua`, which defines what scripts see.
//!
//! Invariants: no script affects a later one, and none continues after it has exceeded a limit. The limits do not interrupt
//! a function of Lua's own library, such as the search for a pattern; only the end of the process does that.

#![expect(clippy::wildcard_enum_match_arm, reason = "the enums of mlua are open")]

mod convert;
mod json;
mod library;
mod msgpack;

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};
use raft_core::{Span, Time};
use raft_threaded::os::clock;
use rustix::time::{ClockId, clock_gettime};

use crate::resp::Reply;

/// The beginning of the error for a script that cannot be compiled.
pub(crate) const NOT_COMPILED: &str = "ERR Error compiling script";

/// The maximum number of instructions of a script.
const INSTRUCTIONS_MAX: u64 = 500_000_000;
/// The number of instructions between two checks of the limits.
const INSTRUCTIONS_PER_CHECK: u32 = 10_000;
/// The most processor time that a script can get beyond its limit.
const READING_AGE_MAX: Span = Span::from_millis(1);
/// The maximum memory of Lua.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The memory above which garbage is collected after a script. Lua is replaced if half as much remains in use.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// The maximum number of compiled scripts.
const COMPILED_MAX: usize = 1_000;
/// The maximum size of the texts of compiled scripts, apart from the latest.
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// The server, as a script sees it.
pub(crate) trait Host {
    /// Executes a command, which has at least one word. Returns none if the run has to end; the script cannot catch that,
    /// and the host is not called again.
    fn call(&mut self, words: Vec<Bytes>) -> Option<Reply>;

    /// Receives a message of `redis.log`, with a level from 0 to 3. The host escapes and limits the text.
    fn log(&mut self, level: u8, text: &[u8]);
}

/// Why a script was ended. Its writes are discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Aborted {
    /// Its time has passed, or the host returned none.
    Time,
    /// It exceeded a limit of instructions, memory or size. This is the whole text of the error.
    Limit(String),
}

/// Runs scripts, one after the other.
#[derive(Debug)]
pub(crate) struct Interpreter {
    lua: Lua,
    /// The global variables of scripts.
    environment: Table,
    /// The function of the prelude that runs a script.
    runner: Function,
    /// The compiled scripts by their text.
    compiled: BTreeMap<Bytes, RegistryKey>,
    /// The total size of their texts.
    compiled_bytes: usize,
    instructions_max: u64,
    /// The last reading of the processor time.
    reading: Reading,
}

/// The processor time of the thread at a time of the clock.
///
/// Reading it is a system call, which would take a fifth of a short script. It runs no faster than
/// the clock, so the clock tells how far it can have got.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at: Time,
    processor: Time,
}

/// The state of the running script.
#[derive(Debug, Default)]
struct Run {
    instructions: u64,
    instructions_max: u64,
    /// The processor time of the thread at which the script is over.
    until: Time,
    /// The time of the clock before which it cannot be over.
    safe_until: Time,
    aborted: Option<Aborted>,
    /// Whether the script has chosen version 3 of the protocol.
    is_resp3: bool,
    /// The state of `math.random`, once it has a seed.
    random: Option<u64>,
}

/// Returns the digest by which clients name a script.
pub(crate) fn sha1(text: &[u8]) -> Bytes {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let mut hex = String::new();
    for byte in digest.as_ref() {
        let _ = write!(hex, "{byte:02x}");
    }
    hex.into()
}

impl Default for Interpreter {
    fn default() -> Self {
        Self::new().unwrap_or_else(|error| unreachable!("the prelude is valid: {error}"))
    }
}

impl Interpreter {
    /// Compiles a script. The error is the whole text, and begins with [`NOT_COMPILED`].
    pub(crate) fn compile(&mut self, text: &Bytes) -> Result<(), String> {
        self.free_memory();
        let script = self.load(text).map(drop);
        script.map_err(|error| self.not_compiled(&error))
    }

    /// Runs a script for at most this much processor time. Its errors, also those of its compilation, are replies.
    pub(crate) fn run(
        &mut self,
        text: &Bytes,
        keys: &[Bytes],
        arguments: &[Bytes],
        time: Span,
        host: &mut dyn Host,
    ) -> Result<Reply, Aborted> {
        let script = match self.load(text) {
            Ok(script) => script,
            Err(error) => return Ok(Reply::Error(self.not_compiled(&error))),
        };
        let now = clock::now();
        if now - self.reading.at > READING_AGE_MAX {
            self.reading = Reading {
                at: now,
                processor: processor_time(),
            };
        }
        *Run::of(&self.lua) = Run {
            instructions_max: self.instructions_max,
            until: self.reading.processor + (now - self.reading.at) + time,
            safe_until: now + time,
            ..Run::default()
        };
        let reply = self.call((text, script), keys, arguments, host);
        let reply = reply.map_err(|error| library::message(&self.lua, &error));
        let aborted = Run::of(&self.lua).aborted.take();
        self.free_memory();
        let failed = |error| format!("ERR the script failed ({error}); it had no effect");
        aborted.map_or_else(|| reply.map_err(failed).map_err(Aborted::Limit), Err)
    }

    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        lua.set_app_data(Run::default());
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (environment, runner) = prelude.call(library::native(&lua)?)?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, |lua, _| {
            spend(lua, INSTRUCTIONS_PER_CHECK).map(|()| VmState::Continue)
        })?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self {
            lua,
            environment,
            runner,
            compiled: BTreeMap::new(),
            compiled_bytes: 0,
            instructions_max: INSTRUCTIONS_MAX,
            reading: Reading::default(),
        })
    }

    /// Collects garbage, which would count against the limit of the next script.
    fn free_memory(&mut self) {
        if self.lua.used_memory() > KEPT_BYTES_MAX
            && (self.lua.gc_collect().is_err() || self.lua.used_memory() > KEPT_BYTES_MAX / 2)
        {
            *self = Self::default();
        }
    }

    fn not_compiled(&self, error: &mlua::Error) -> String {
        let error = library::message(&self.lua, error);
        format!("{NOT_COMPILED} (new function): {error}")
    }

    /// Returns a script as a function, from the cache if possible.
    fn load(&mut self, text: &Bytes) -> mlua::Result<Function> {
        if let Some(script) = self.compiled.get(text) {
            return self.lua.registry_value(script);
        }
        if self.compiled.len() >= COMPILED_MAX || self.compiled_bytes > COMPILED_BYTES_MAX {
            self.compiled.clear();
            self.compiled_bytes = 0;
            self.lua.expire_registry_values();
        }
        // The end of the line remains, so that the other lines keep their numbers.
        let first_line = text.iter().take_while(|byte| **byte != b'\n');
        let skipped = text.starts_with(b"#!").then(|| first_line.count());
        let chunk = self.lua.load(&text[skipped.unwrap_or(0)..]);
        let chunk = chunk.set_name("@user_script").set_mode(ChunkMode::Text);
        let script = chunk.into_function()?;
        script.set_environment(self.environment.clone())?;
        let key = self.lua.create_registry_value(&script)?;
        // A copy, because the text may share the memory of a larger request.
        self.compiled.insert(Bytes::copy_from_slice(text), key);
        self.compiled_bytes += text.len();
        Ok(script)
    }

    fn call(
        &self,
        (text, script): (&Bytes, Function),
        keys: &[Bytes],
        arguments: &[Bytes],
        host: &mut dyn Host,
    ) -> mlua::Result<Reply> {
        let lua = &self.lua;
        let list = |words: &[Bytes]| convert::list(lua, words, |word| lua.create_string(word));
        let (result, line): (Value, Option<usize>) = lua.scope(|scope| {
            let call = scope.create_function_mut(|lua, words| library::call(lua, &words, host))?;
            let unpacks = text.windows(6).any(|word| word == b"unpack");
            let inputs = (script, list(keys)?, list(arguments)?, call, unpacks);
            self.runner.call(inputs)
        })?;
        let mut reply = convert::reply(lua, &result)?;
        if let (Reply::Error(error), Some(line)) = (&mut reply, line) {
            let digest = sha1(text);
            let digest = digest.escape_ascii();
            let _ = write!(error, " script: {digest}, on @user_script:{line}.");
        }
        Ok(reply)
    }
}

impl Run {
    fn of(lua: &Lua) -> mlua::AppDataRefMut<'_, Self> {
        let run = lua.app_data_mut();
        run.unwrap_or_else(|| unreachable!("every state of Lua has a run"))
    }
}

/// Returns the time that this thread has used. Time in which it waits does not count.
fn processor_time() -> Time {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Time((time.tv_sec * 1_000_000_000 + time.tv_nsec).cast_unsigned())
}

/// Ends the script; returns the error that unwinds it. The first reason counts.
fn abort(lua: &Lua, reason: Aborted) -> mlua::Error {
    Run::of(lua).aborted.get_or_insert(reason);
    mlua::Error::runtime("the script is over")
}

/// Ends the script, because `subject` exceeds a limit.
fn exceed(lua: &Lua, subject: &str, limit: impl std::fmt::Display, unit: &str) -> mlua::Error {
    let error = format!("ERR {subject} exceeds the limit of {limit} {unit}; it had no effect");
    abort(lua, Aborted::Limit(error))
}

/// Counts instructions, or work that takes as long; fails if the script is over.
fn spend(lua: &Lua, instructions: u32) -> mlua::Result<()> {
    let mut run = Run::of(lua);
    run.instructions += u64::from(instructions);
    let used = run.instructions;
    let limit = run.instructions_max;
    let is_late = clock::now() >= run.safe_until && processor_time() >= run.until;
    let is_over = run.aborted.is_some() || is_late;
    drop(run);
    if is_over {
        Err(abort(lua, Aborted::Time))
    } else if used > limit {
        Err(exceed(lua, "the script", limit, "instructions"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
