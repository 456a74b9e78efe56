//! The functions that the prelude receives, and their errors.
//!
//! An error that begins in Rust is a userdata in Lua. The prelude converts it with `describe` before a script sees it.

use mlua::{
    Error, FromLuaMulti, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value, Variadic,
};

use super::{
    Aborted, Host, INSTRUCTIONS_PER_CHECK, MEMORY_BYTES_MAX, Run, abort, convert, exceed, json,
    msgpack, sha1, spend,
};
use crate::resp::{REDIS_VERSION, Reply};

/// The maximum number of levels between an error and the line that caused it.
const LEVELS_MAX: usize = 10;
/// The maximum size of a text that `cjson` or `cmsgpack` builds. Lua needs as much again for its copy.
const ENCODED_BYTES_MAX: usize = MEMORY_BYTES_MAX / 2;

/// The error of a command, which scripts see as `{err = text}`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// Returns the functions for the prelude.
pub(super) fn native(lua: &Lua) -> Result<Table> {
    let native = lua.create_table()?;
    native.raw_set("version", REDIS_VERSION)?;
    native.raw_set("bit", bit(lua)?)?;
    let options = lua.create_table()?;
    native.raw_set("cjson", json::library(lua, &options)?)?;
    native.raw_set("json_options", options)?;
    native.raw_set("cmsgpack", msgpack::library(lua)?)?;
    add(lua, &native, "line", |lua, ()| {
        Ok((1..LEVELS_MAX).find_map(|level| line(lua, level)))
    })?;
    add(lua, &native, "describe", describe)?;
    add(lua, &native, "charge", |lua, ()| {
        spend(lua, INSTRUCTIONS_PER_CHECK)
    })?;
    add(lua, &native, "setresp", |lua, version: u8| {
        Run::of(lua).is_resp3 = version == 3;
        Ok(())
    })?;
    add(lua, &native, "sha1hex", |lua, text: LuaString| {
        lua.create_string(sha1(&text.as_bytes()))
    })?;
    // The generator of Redis is `lrand48`.
    add(lua, &native, "randomseed", |lua, seed: f64| {
        Run::of(lua).random = Some(u64::from(bits(seed).cast_unsigned()) << 16 | 0x330e);
        Ok(())
    })?;
    add(lua, &native, "random", |lua, ()| {
        let mut run = Run::of(lua);
        let seed = || getrandom::u64().unwrap_or(run.until.0);
        let state = run.random.unwrap_or_else(seed);
        let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
        run.random = Some(state);
        Ok(state >> 17)
    })?;
    Ok(native)
}

/// Adds a function whose errors name the line of its caller, like those of Lua's own functions.
pub(super) fn add<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    table: &Table,
    name: &'static str,
    function: impl Fn(&Lua, A) -> Result<R> + Send + 'static,
) -> Result<()> {
    let function = lua.create_function(move |lua, arguments: MultiValue| {
        let arguments = A::from_lua_multi(arguments, lua).map_err(|_| wrong_arguments(name));
        let result = arguments.and_then(|arguments| function(lua, arguments));
        result.map_err(|error| match line(lua, 1) {
            Some(line) => Error::runtime(format!("user_script:{line}: {}", message(lua, &error))),
            None => error,
        })
    })?;
    table.raw_set(name, function)
}

/// Implements `redis.call`. The prelude also passes messages of `redis.log` and tables of words, after a null, so that a run needs only one
/// function that borrows the host.
pub(super) fn call(lua: &Lua, values: &MultiValue, host: &mut dyn Host) -> Result<Value> {
    spend(lua, convert::VALUE_INSTRUCTIONS)?;
    if let (Some(Value::LightUserData(_)), Some(Value::Integer(level @ 0..=3)), 3) =
        (values.front(), values.get(1), values.len())
        && let Value::String(text) = &values[2]
    {
        host.log(u8::try_from(*level).unwrap_or(0), &text.as_bytes());
        return Ok(Value::Nil);
    }
    let refuse = |error: &str| Err(Error::external(Refusal(error.to_string())));
    let words = match (values.front(), values.get(1), values.get(2)) {
        (Some(Value::LightUserData(_)), Some(Value::Table(words)), Some(Value::Integer(count))) => {
            let word = |place| words.raw_get(place).unwrap_or(Value::Nil);
            convert::words(lua, (1..=*count).map(word))
        }
        _ => convert::words(lua, values.iter().cloned()),
    };
    let Some(words) = words? else {
        return refuse("ERR Lua redis lib command arguments must be strings or integers");
    };
    if words.is_empty() {
        return refuse("ERR Please specify at least one argument for this redis lib call");
    }
    let reply = host.call(words).ok_or_else(|| abort(lua, Aborted::Time))?;
    if let Reply::Error(error) = &reply {
        return refuse(error);
    }
    let is_resp3 = Run::of(lua).is_resp3;
    convert::value(lua, &reply, is_resp3)
}

/// Returns the text of an error, without a traceback. A lack of memory ends the script.
pub(super) fn message(lua: &Lua, error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(lua, cause),
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => {
            text.lines().next().unwrap_or_default().to_string()
        }
        Error::MemoryError(text) => {
            out_of_memory(lua);
            text.clone()
        }
        _ => error.to_string(),
    }
}

/// Converts an error to what Redis raises, and says whether the script is over.
fn describe(lua: &Lua, mut raised: Value) -> Result<(Value, bool)> {
    if let Value::Error(error) = &raised {
        let text = Value::String(lua.create_string(message(lua, error))?);
        raised = match error.downcast_ref() {
            Some(Refusal(_)) => Value::Table(lua.create_table_from([("err", text)])?),
            None => text,
        };
    } else if matches!(&raised, Value::String(text) if *text == "not enough memory") {
        out_of_memory(lua);
    }
    Ok((raised, Run::of(lua).aborted.is_some()))
}

fn wrong_arguments(function: &str) -> Error {
    Error::runtime(format!("bad argument to '{function}'"))
}

fn out_of_memory(lua: &Lua) -> Error {
    exceed(lua, "the script", MEMORY_BYTES_MAX, "bytes of memory")
}

/// Returns the line that is being executed at a level of the stack, if it belongs to the script.
fn line(lua: &Lua, level: usize) -> Option<usize> {
    lua.inspect_stack(level, |debug| {
        let is_script = debug.source().short_src.as_deref() == Some("user_script");
        debug.current_line().filter(|_| is_script)
    })?
}

/// Appends to an encoded text. It needs a limit, because a table can contain a value any number of times.
pub(super) fn append(lua: &Lua, out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    if out.len() + bytes.len() > ENCODED_BYTES_MAX {
        return Err(out_of_memory(lua));
    }
    out.extend_from_slice(bytes);
    Ok(())
}

/// Returns the highest key and the number of keys of a table, if all keys are positive whole numbers.
pub(super) fn array_length(table: &Table) -> Result<Option<(usize, usize)>> {
    let mut length = 0;
    let mut count = 0;
    for pair in table.pairs::<Value, Value>() {
        let Some(place @ 1..) = pair?.0.as_usize() else {
            return Ok(None);
        };
        length = length.max(place);
        count += 1;
    }
    Ok(Some((length, count)))
}

/// Returns the library `bit`. The prelude adds `tohex`.
fn bit(lua: &Lua) -> Result<Table> {
    let bit = lua.create_table()?;
    let fold = |name, fold: fn(i32, i32) -> i32| {
        add(lua, &bit, name, move |_, numbers: Variadic<f64>| {
            let folded = numbers.iter().copied().map(bits).reduce(fold);
            folded.ok_or_else(|| wrong_arguments(name))
        })
    };
    fold("tobit", |one, _| one)?;
    fold("band", |one, other| one & other)?;
    fold("bor", |one, other| one | other)?;
    fold("bxor", |one, other| one ^ other)?;
    let shift = |name, shift: fn(i32, u32) -> i32| {
        add(lua, &bit, name, move |_, (number, by)| {
            Ok(shift(bits(number), bits(by).cast_unsigned() & 31))
        })
    };
    shift("lshift", |number, by| number << by)?;
    shift("rshift", |number, by| {
        (number.cast_unsigned() >> by).cast_signed()
    })?;
    shift("arshift", |number, by| number >> by)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    add(lua, &bit, "bnot", |_, number| Ok(!bits(number)))?;
    add(lua, &bit, "bswap", |_, word| Ok(bits(word).swap_bytes()))?;
    Ok(bit)
}

/// Returns the lowest 32 bits of a number, as the BitOp library does.
#[expect(clippy::cast_possible_truncation, reason = "only these bits count")]
fn bits(number: f64) -> i32 {
    number.round_ties_even() as i64 as i32
}
