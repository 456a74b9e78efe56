//! The interpreter, and how it runs a script.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};
use rustix::time::{ClockId, clock_gettime};

use super::{convert, library};
use crate::kv::compute::commands;
use crate::kv::compute::overlay::{Overlay, Stop};
use crate::kv::parse::table;
use crate::kv::parse::{Local, Parsed, Program};
use crate::kv::resp::Reply;

/// The limits of a script, or of all scripts of a transaction together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Allowance {
    /// On the replica's thread, which does nothing else meanwhile.
    #[default]
    Turn,
    /// On a thread of its own.
    Long,
}

impl Allowance {
    const fn instructions(self) -> u64 {
        match self {
            Self::Turn => 10_000_000,
            // Tests of endless scripts should end soon.
            Self::Long if cfg!(test) => 11_000_000,
            Self::Long => 500_000_000,
        }
    }

    /// Returns the maximum memory of the interpreter.
    const fn memory(self) -> usize {
        match self {
            Self::Turn => 32 << 20,
            Self::Long => 128 << 20,
        }
    }
}

/// The time on the processor that counts as an instruction. Few instructions can take long if they copy large strings.
/// Tests must not depend on it.
const NANOS_PER_INSTRUCTION: u64 = if cfg!(test) { 1_000 } else { 10 };
/// The number of bytes that are copied or hashed in the time of an instruction, roughly.
const BYTES_PER_INSTRUCTION: u64 = 64;
/// The number of instructions between two checks of the limits.
const INSTRUCTIONS_PER_CHECK: u32 = 100;
/// The memory above which garbage is collected after a script.
const MEMORY_KEPT: usize = 4 << 20;

/// The error of Lua for a script that exceeds the limit of memory.
const NO_MEMORY: &str = "not enough memory";
/// The error inside a script that exceeds a limit. Clients receive another one.
const OVER: &str = "the script is over";

/// An interpreter with the functions that scripts may use.
#[derive(Debug)]
pub(super) struct Interpreter {
    lua: Lua,
    /// Runs a script with its keys and arguments.
    runner: Function,
    /// The compiled scripts by their digest, and whether they may write.
    compiled: BTreeMap<Bytes, (Function, bool)>,
    limits: Arc<Limits>,
    allowance: Allowance,
}

/// The remaining instructions and time of the running script.
#[derive(Debug, Default)]
pub(super) struct Limits {
    allowance: Allowance,
    /// The number of instructions; 0 if the script is over.
    left: AtomicU64,
    /// The time of the processor at which the script is over.
    end: AtomicU64,
}

impl Limits {
    /// Begins a script after others of the same transaction, which have used this many instructions.
    fn begin(&self, used: u64) {
        let left = self.allowance.instructions().saturating_sub(used);
        let end = processor_time() + left * NANOS_PER_INSTRUCTION;
        self.left.store(left, Ordering::Relaxed);
        self.end.store(end, Ordering::Relaxed);
    }

    /// Returns what this script and those before it have used: of each script, its instructions or its time, whichever is
    /// more.
    fn used(&self) -> u64 {
        let time = self.end.load(Ordering::Relaxed);
        let time = time.saturating_sub(processor_time()) / NANOS_PER_INSTRUCTION;
        self.allowance.instructions() - time.min(self.left())
    }

    /// Ends the script: it fails at its next instructions, even if it catches errors.
    fn end(&self) {
        self.left.store(0, Ordering::Relaxed);
    }

    pub(super) fn left(&self) -> u64 {
        self.left.load(Ordering::Relaxed)
    }

    pub(super) fn is_over(&self) -> bool {
        self.left() == 0
    }

    /// Counts instructions, or steps of a function that take as long.
    pub(super) fn spend(&self, count: u64) {
        let is_late = || processor_time() >= self.end.load(Ordering::Relaxed);
        let left = self.left().saturating_sub(count);
        let is_over = count >= INSTRUCTIONS_PER_CHECK.into() && is_late();
        self.left
            .store(if is_over { 0 } else { left }, Ordering::Relaxed);
    }

    /// Counts steps before they are executed; fails if they are too many.
    pub(super) fn take(&self, count: u64) -> Result<(), &'static str> {
        self.spend(count);
        let is_over = self.is_over();
        if is_over { Err(OVER) } else { Ok(()) }
    }

    /// Counts the processing of a text.
    pub(super) fn spend_on(&self, bytes: usize) {
        self.spend(bytes as u64 / BYTES_PER_INSTRUCTION);
    }
}

/// Returns the time that this thread has used. Time in which other processes run does not count.
fn processor_time() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

impl Interpreter {
    /// Whether the last script, which has used this much, could have run on the replica's thread.
    pub(super) fn was_short(&self, used: u64) -> bool {
        let limits = Allowance::Turn;
        used < limits.instructions() && self.lua.used_memory() < limits.memory()
    }

    pub(super) fn new(allowance: Allowance) -> Self {
        let new = Self::try_new(allowance);
        new.unwrap_or_else(|error| unreachable!("the prelude is valid: {error}"))
    }

    fn try_new(allowance: Allowance) -> mlua::Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let limits = Arc::new(Limits {
            allowance,
            ..Limits::default()
        });
        let checked = Arc::clone(&limits);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        let native = library::native(&lua, &limits)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let runner = prelude.call(native)?;
        lua.set_global_hook(triggers, move |_, _| {
            checked.spend(INSTRUCTIONS_PER_CHECK.into());
            if checked.is_over() {
                return Err(mlua::Error::runtime(OVER));
            }
            Ok(VmState::Continue)
        })?;
        lua.set_memory_limit(allowance.memory())?;
        Ok(Self {
            lua,
            runner,
            compiled: BTreeMap::new(),
            limits,
            allowance,
        })
    }

    /// Whether memory remains in use, so that a new interpreter is cheaper than this one.
    pub(super) fn is_used_up(&self) -> bool {
        if self.lua.used_memory() <= MEMORY_KEPT {
            return false;
        }
        self.lua.gc_collect().is_err() || self.lua.used_memory() > self.allowance.memory() / 4
    }

    /// Compiles a script.
    pub(super) fn compile(&mut self, digest: &Bytes, text: &Bytes) -> Result<(), String> {
        self.limits.begin(0);
        let (text, may_write) = split_shebang(text)?;
        let compiled = self.lua.load(text).set_name("@user_script");
        let compiled = compiled
            .set_mode(mlua::chunk::ChunkMode::Text)
            .into_function();
        let compiled = compiled.map_err(|error| {
            let error = library::message(&error);
            format!("ERR Error compiling script (new function): {error}")
        })?;
        self.compiled.insert(digest.clone(), (compiled, may_write));
        Ok(())
    }

    pub(super) fn forget(&mut self, digest: &Bytes) {
        self.compiled.remove(digest);
    }

    /// Runs a script.
    pub(super) fn run(
        &mut self,
        (digest, text): (&Bytes, &Bytes),
        keys: &[Bytes],
        arguments: &[Bytes],
        may_write: bool,
        state: &mut Overlay<'_>,
    ) -> Result<Reply, Stop> {
        if !self.compiled.contains_key(digest)
            && let Err(error) = self.compile(digest, text)
        {
            return Ok(Reply::Error(error));
        }
        let Some((script, says_may_write)) = self.compiled.get(digest) else {
            unreachable!("it is compiled");
        };
        self.limits.begin(state.script_work());
        let mut stop = None;
        let result = state.run_part(may_write && *says_may_write, |state| {
            self.call(script, keys, arguments, state, &mut stop)
        });
        let is_over = self.limits.is_over();
        state.set_script_work(self.limits.used());
        // Conversions after the script need no limit.
        self.limits.begin(0);
        if let Some(stop) = stop {
            return Err(stop);
        }
        let has_more = self.allowance == Allowance::Turn;
        if is_over {
            if has_more {
                return Err(Stop::Long);
            }
            let instructions = self.allowance.instructions();
            return Err(Stop::Refused(format!(
                "ERR the script, or all scripts of the transaction, exceed the limit of {instructions} instructions or {} \
                 ms; it had no effect",
                instructions * NANOS_PER_INSTRUCTION / 1_000_000
            )));
        }
        let failed = |error: &str| {
            if has_more && error.contains(NO_MEMORY) {
                return Stop::Long;
            }
            Stop::Refused(format!("ERR the script failed, and had no effect: {error}"))
        };
        match result.map_err(|error| failed(&library::message(&error)))? {
            (true, value) => convert::reply(&value).map_err(Stop::Refused),
            (false, Value::Table(error)) => Ok(convert::failure(&error, digest)),
            // The interpreter itself failed, because there was not enough memory or stack.
            (false, error) => Err(failed(&error.to_string().unwrap_or_default())),
        }
    }

    /// Calls the compiled script; returns whether it succeeded, and its result or error.
    fn call(
        &self,
        script: &Function,
        keys: &[Bytes],
        arguments: &[Bytes],
        state: &mut Overlay<'_>,
        stop: &mut Option<Stop>,
    ) -> mlua::Result<(bool, Value)> {
        let list = |words: &[Bytes]| -> mlua::Result<Table> {
            let table = self.lua.create_table_with_capacity(words.len(), 0)?;
            for (place, word) in words.iter().enumerate() {
                table.raw_set(place + 1, self.lua.create_string(word)?)?;
            }
            Ok(table)
        };
        let (keys, arguments) = (list(keys)?, list(arguments)?);
        self.lua.scope(|scope| {
            let command = |lua: &Lua, (words, count, is_third): (Table, usize, bool)| {
                let words = (1..=count).map(|place| convert::word(&words.raw_get(place).ok()?));
                let reply = execute(words.collect(), state).unwrap_or_else(|reason| {
                    stop.get_or_insert(reason);
                    self.limits.end();
                    Reply::Null
                });
                self.limits.spend_on(reply.bytes());
                convert::value(lua, &reply, is_third)
            };
            let command = scope.create_function_mut(command)?;
            self.runner.call((script, keys, arguments, command))
        })
    }
}

/// Separates the line that names the language and its options (`#!lua flags=no-writes`) from the script; returns whether
/// the script may write.
fn split_shebang(text: &Bytes) -> Result<(&[u8], bool), String> {
    if !text.starts_with(b"#!") {
        return Ok((text, true));
    }
    let end = text.iter().position(|byte| *byte == b'\n');
    let (first, rest) = text.split_at(end.unwrap_or(text.len()));
    let first = String::from_utf8_lossy(&first[2..]);
    let mut words = first.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut may_write = true;
    for option in words {
        let Some(flags) = option.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {option}"));
        };
        for flag in flags.split(',') {
            match flag {
                "no-writes" => may_write = false,
                // About limits and clusters that Redis has.
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok((rest, may_write))
}

/// Executes a command of a script; none of its words may be missing.
fn execute(words: Option<Vec<Bytes>>, state: &mut Overlay<'_>) -> Result<Reply, Stop> {
    let reply = match words {
        None => Err("ERR Lua redis lib command arguments must be strings or integers".to_string()),
        Some(words) if words.is_empty() => {
            Err("ERR Please specify at least one argument for this redis.call() call".to_string())
        }
        Some(mut words) => table::parse(&mut words).map_err(|error| in_a_script(&error)),
    };
    Ok(match reply {
        Err(error) => Reply::Error(error),
        Ok(Parsed::Write(command)) => state.execute(command)?,
        Ok(Parsed::Read(query)) => state.answer(&query)?,
        Ok(Parsed::Program(Program::Computed(computed))) => computed.run(state)?,
        Ok(Parsed::Local(Local::Ping(None))) => Reply::Simple("PONG"),
        Ok(Parsed::Local(Local::Ping(Some(text)) | Local::Echo(text))) => Reply::Bulk(text),
        Ok(Parsed::Local(Local::Time)) => commands::time(),
        Ok(Parsed::Local(Local::Select(0))) => Reply::OK,
        Ok(Parsed::Local(Local::Select(_))) => {
            Reply::Error("ERR DB index is out of range".to_string())
        }
        Ok(
            Parsed::Session
            | Parsed::Once(..)
            | Parsed::StaleRead(_)
            | Parsed::Watch(_)
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Program(_)
            | Parsed::Local(_),
        ) => Reply::Error("ERR This Redis command is not allowed from script".to_string()),
    })
}

/// Returns the error for a malformed command, as Redis words it for scripts.
fn in_a_script(error: &str) -> String {
    if error.starts_with("ERR unknown command") {
        "ERR Unknown Redis command called from script"
    } else if error.starts_with("ERR wrong number of arguments") {
        "ERR Wrong number of args calling Redis command from script"
    } else {
        error
    }
    .to_string()
}
