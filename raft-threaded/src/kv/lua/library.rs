//! The functions of the server that scripts use: digests, patterns, JSON, MessagePack, bits and logs.

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value, Variadic};
use serde_json::Value as Json;

use super::interpreter::Limits;
use super::msgpack;
use super::pattern::{self, Capture};
use crate::kv::resp::REDIS_VERSION;
use crate::kv::store::VALUE_BYTES_MAX;

/// The effort for a byte of JSON or of a digest, compared with that for copying a byte.
const EFFORT: usize = 16;
/// The number of instructions that take as long as the conversion of a value.
pub(super) const VALUE_INSTRUCTIONS: u64 = 50;
/// The maximum depth of nested values in JSON.
const DEPTH_MAX: usize = 100;
/// The maximum number of levels between an error and the line that caused it.
const LEVELS_MAX: usize = 10;

/// Returns the digest by which clients name a script.
pub(super) fn sha1(text: &[u8]) -> Bytes {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let mut hex = String::new();
    for byte in digest.as_ref() {
        let _ = write!(hex, "{byte:02x}");
    }
    hex.into()
}

/// Returns the first line of an error.
pub(super) fn message(error: &mlua::Error) -> String {
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    first.trim_start_matches("syntax error: ").to_string()
}

/// Adds a function that returns true and its result, or false and an error, which the prelude raises. An error that
/// began here would be no string.
fn add<A, R>(
    lua: &Lua,
    table: &Table,
    name: &str,
    function: impl Fn(&Lua, A) -> Result<R, String> + Send + 'static,
) -> mlua::Result<()>
where
    A: mlua::FromLuaMulti,
    R: IntoLuaMulti,
{
    let function = lua.create_function(move |lua, arguments: MultiValue| {
        let arguments = A::from_lua_multi(arguments, lua);
        let result = arguments.map_err(|_| "wrong number or type of arguments".to_string());
        match result.and_then(|arguments| function(lua, arguments)) {
            Ok(result) => {
                (true, Variadic::from_iter(result.into_lua_multi(lua)?)).into_lua_multi(lua)
            }
            Err(error) => (false, error).into_lua_multi(lua),
        }
    })?;
    table.raw_set(name, function)
}

/// Returns the functions for the prelude.
pub(super) fn native(lua: &Lua, limits: &Arc<Limits>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.raw_set("line", lua.create_function(|lua, ()| Ok(line(lua)))?)?;
    native.raw_set("expand", lua.create_function(expand)?)?;
    native.raw_set("null", Value::NULL)?;
    native.raw_set("version", REDIS_VERSION)?;
    // One byte for each part, as in Redis.
    let parts = REDIS_VERSION
        .split('.')
        .map(|part| part.parse().unwrap_or(0));
    let number = parts.fold(0, |number: u32, part: u32| number << 8 | part);
    native.raw_set("version_number", number)?;
    let own = Arc::clone(limits);
    let is_over = lua.create_function(move |_, ()| Ok(own.is_over()))?;
    native.raw_set("is_over", is_over)?;
    let own = Arc::clone(limits);
    add(lua, &native, "take", move |_, instructions: f64| {
        Ok(own.take(whole(instructions) as u64)?)
    })?;
    let own = Arc::clone(limits);
    add(lua, &native, "search", move |lua, wanted| {
        search(lua, wanted, &own)
    })?;
    let own = Arc::clone(limits);
    add(lua, &native, "sha1hex", move |lua, text: LuaString| {
        let text = text.as_bytes();
        own.spend_on(text.len() * EFFORT);
        lua.create_string(sha1(&text))
            .map_err(|error| message(&error))
    })?;
    add(lua, &native, "log", |_, (level, text): (i64, LuaString)| {
        let text = text.to_string_lossy();
        match level {
            0 | 1 => tracing::debug!("script: {text}"),
            2 => tracing::info!("script: {text}"),
            3 => tracing::warn!("script: {text}"),
            _ => return Err("Invalid debug level.".to_string()),
        }
        Ok(())
    })?;
    let own = Arc::clone(limits);
    add(
        lua,
        &native,
        "json_encode",
        move |lua, (value, depth, is_any_number)| {
            let value: Value = value;
            let within = Within {
                depth: whole(depth).min(DEPTH_MAX),
                is_any_number,
                limits: &own,
            };
            let mut out = Vec::new();
            encode(lua, &value, within, &mut out)?;
            own.spend_on(out.len() * EFFORT);
            lua.create_string(out).map_err(|error| message(&error))
        },
    )?;
    let own = Arc::clone(limits);
    add(lua, &native, "json_decode", move |lua, (text, depth)| {
        let (text, depth): (LuaString, f64) = (text, depth);
        own.spend_on(text.as_bytes().len() * EFFORT);
        let json = serde_json::from_slice(&text.as_bytes());
        let json: Json = json.map_err(|error| format!("invalid JSON: {error}"))?;
        decode(lua, &json, whole(depth), &own).map_err(|error| message(&error))
    })?;
    let own = Arc::clone(limits);
    add(lua, &native, "pack", move |lua, values| {
        msgpack::pack(lua, &values, &own)
    })?;
    let own = Arc::clone(limits);
    add(lua, &native, "unpack", move |lua, packed| {
        msgpack::unpack(lua, packed, &own)
    })?;
    add_bits(lua, &native)?;
    Ok(native)
}

/// Returns the line of the script that is being executed.
fn line(lua: &Lua) -> Option<usize> {
    (1..LEVELS_MAX).find_map(|level| {
        let found = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let is_script = source.short_src.as_deref() == Some("user_script");
            is_script.then(|| debug.current_line()).flatten()
        });
        found.flatten()
    })
}

/// Searches a text from a position for a pattern, or for a plain text; returns the first and the last position, and the
/// captures. `is_plain` is missing for functions that always take a pattern.
fn search(
    lua: &Lua,
    (text, pattern, init, is_plain): (LuaString, LuaString, i64, Option<bool>),
    limits: &Limits,
) -> Result<MultiValue, String> {
    let (text, pattern) = (&text.as_bytes()[..], &pattern.as_bytes()[..]);
    let length = i64::try_from(text.len()).unwrap_or(i64::MAX);
    let init = if init < 0 {
        (init + length).max(0)
    } else {
        (init - 1).max(0)
    };
    let init = usize::try_from(init.min(length)).unwrap_or(0);
    let is_plain = is_plain.is_some_and(|is_plain| is_plain || pattern::is_plain(pattern));
    let found = if is_plain {
        limits.spend_on(text.len() - init);
        let place = memchr::memmem::find(&text[init..], pattern);
        place.map(|place| pattern::Match {
            start: init + place,
            end: init + place + pattern.len(),
            captures: Vec::new(),
        })
    } else {
        let before = limits.left();
        let mut left = before;
        let found = pattern::find(text, pattern, init, &mut left);
        limits.spend(before - left);
        found?
    };
    let Some(found) = found else {
        return Ok(MultiValue::from_iter([Value::Nil]));
    };
    let number = |place: usize| Value::Integer(i64::try_from(place).unwrap_or(i64::MAX));
    let mut results = vec![number(found.start + 1), number(found.end)];
    for capture in found.captures {
        results.push(match capture {
            Capture::Part(from, to) => {
                let part = lua.create_string(&text[from..to]);
                Value::String(part.map_err(|error| message(&error))?)
            }
            Capture::Position(place) => number(place + 1),
        });
    }
    Ok(MultiValue::from_vec(results))
}

/// Replaces `%0` to `%9` in the replacement of `gsub`; returns none if there is no such capture.
fn expand(
    lua: &Lua,
    (replacement, whole, captures): (LuaString, LuaString, Variadic<Value>),
) -> mlua::Result<Option<LuaString>> {
    let mut out = Vec::new();
    let replacement = replacement.as_bytes();
    let mut bytes = replacement.iter();
    while let Some(byte) = bytes.next() {
        if *byte != b'%' {
            out.push(*byte);
            continue;
        }
        match bytes.next() {
            Some(b'0') => out.extend_from_slice(&whole.as_bytes()),
            Some(b'1') if captures.is_empty() => out.extend_from_slice(&whole.as_bytes()),
            Some(digit @ b'1'..=b'9') => {
                let Some(capture) = captures.get(usize::from(digit - b'1')) else {
                    return Ok(None);
                };
                if let Some(text) = lua.coerce_string(capture.clone())? {
                    out.extend_from_slice(&text.as_bytes());
                }
            }
            Some(literal) => out.push(*literal),
            None => {}
        }
    }
    lua.create_string(out).map(Some)
}

/// Returns the number without its decimals, or the closest one that is possible.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the closest number is wanted"
)]
const fn whole(number: f64) -> usize {
    number as usize
}

fn add_bits(lua: &Lua, native: &Table) -> mlua::Result<()> {
    let fold = |name, fold: fn(i32, i32) -> i32| {
        add(
            lua,
            native,
            name,
            move |_, (first, rest): (f64, Variadic<f64>)| {
                Ok(rest
                    .iter()
                    .fold(bits(first), |one, other| fold(one, bits(*other))))
            },
        )
    };
    fold("tobit", |one, _| one)?;
    fold("band", |one, other| one & other)?;
    fold("bor", |one, other| one | other)?;
    fold("bxor", |one, other| one ^ other)?;
    let shift = |name, shift: fn(i32, u32) -> i32| {
        add(lua, native, name, move |_, (number, by): (f64, f64)| {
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
    add(lua, native, "bnot", |_, number: f64| Ok(!bits(number)))?;
    add(lua, native, "bswap", |_, number: f64| {
        Ok(bits(number).swap_bytes())
    })?;
    add(
        lua,
        native,
        "tohex",
        |_, (number, digits): (f64, Option<i32>)| {
            let digits = digits.unwrap_or(8);
            let count = digits.unsigned_abs().min(8) as usize;
            let hex = format!("{:08x}", bits(number));
            let hex = &hex[8 - count..];
            Ok(if digits < 0 {
                hex.to_ascii_uppercase()
            } else {
                hex.to_string()
            })
        },
    )
}

/// Returns the lowest 32 bits of a number, as the BitOp library does.
#[expect(
    clippy::cast_possible_truncation,
    reason = "only the lowest bits count"
)]
fn bits(number: f64) -> i32 {
    number.round_ties_even() as i64 as i32
}

/// The options and limits of JSON.
#[derive(Clone, Copy, Debug)]
struct Within<'a> {
    /// The number of levels that may follow.
    depth: usize,
    /// Whether infinite numbers and those that are none are written.
    is_any_number: bool,
    limits: &'a Limits,
}

/// Appends a value as JSON, as lua-cjson writes it.
fn encode(lua: &Lua, value: &Value, within: Within<'_>, out: &mut Vec<u8>) -> Result<(), String> {
    within.limits.take(VALUE_INSTRUCTIONS)?;
    // Tables that contain others several times could become very long.
    if out.len() > VALUE_BYTES_MAX {
        return Err("Cannot serialise, the text is too long".to_string());
    }
    match value {
        Value::Nil | Value::LightUserData(_) => out.extend_from_slice(b"null"),
        Value::Boolean(is_true) => out.extend_from_slice(if *is_true { b"true" } else { b"false" }),
        Value::Integer(_) | Value::Number(_) => {
            if let Value::Number(number) = value
                && !number.is_finite()
                && !within.is_any_number
            {
                return Err("Cannot serialise number: must not be NaN or Inf".to_string());
            }
            let text = lua
                .coerce_string(value.clone())
                .map_err(|error| message(&error))?;
            out.extend_from_slice(&text.map_or_else(Vec::new, |text| text.as_bytes().to_vec()));
        }
        Value::String(text) => encode_text(&text.as_bytes(), out),
        Value::Table(table) => {
            let depth = within.depth.checked_sub(1);
            let depth = depth.ok_or("Cannot serialise, excessive depth")?;
            return encode_table(lua, table, Within { depth, ..within }, out);
        }
        Value::Function(_)
        | Value::Thread(_)
        | Value::UserData(_)
        | Value::Error(_)
        | Value::Other(_) => {
            let kind = value.type_name();
            return Err(format!("Cannot serialise {kind}: type not supported"));
        }
    }
    Ok(())
}

fn encode_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', *byte]),
            0x08 => out.extend_from_slice(b"\\b"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            0x0c => out.extend_from_slice(b"\\f"),
            b'\r' => out.extend_from_slice(b"\\r"),
            0..0x20 | 0x7f => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}

fn encode_table(
    lua: &Lua,
    table: &Table,
    within: Within<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    // An empty table is an object.
    if let Some((length @ 1.., count)) = array_length(table)? {
        if length > 10 && length > count * 2 {
            return Err("Cannot serialise table: excessively sparse array".to_string());
        }
        out.push(b'[');
        for place in 1..=length {
            if place > 1 {
                out.push(b',');
            }
            let value = table.raw_get(place).map_err(|error| message(&error))?;
            encode(lua, &value, within, out)?;
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    for (place, pair) in table.pairs().enumerate() {
        let (key, value): (Value, Value) = pair.map_err(|error| message(&error))?;
        if place > 0 {
            out.push(b',');
        }
        let is_name = key.is_string() || key.is_number() || key.is_integer();
        let key = if is_name {
            lua.coerce_string(key)
        } else {
            Ok(None)
        };
        let key = key.map_err(|error| message(&error))?;
        let key = key.ok_or("Cannot serialise table: table key must be a number or string")?;
        encode_text(&key.as_bytes(), out);
        out.push(b':');
        encode(lua, &value, within, out)?;
    }
    out.push(b'}');
    Ok(())
}

/// Returns the highest key and the number of keys of a table, if all keys are positive whole numbers.
pub(super) fn array_length(table: &Table) -> Result<Option<(usize, usize)>, String> {
    let (mut length, mut count) = (0, 0);
    // Values are not collected, because the interpreter can hand out only a few thousand at a time.
    for pair in table.pairs() {
        let (key, _): (Value, Value) = pair.map_err(|error| message(&error))?;
        let Some(place) = key.as_usize().filter(|place| *place > 0) else {
            return Ok(None);
        };
        (length, count) = (length.max(place), count + 1);
    }
    Ok(Some((length, count)))
}

fn decode(lua: &Lua, json: &Json, depth: usize, limits: &Limits) -> mlua::Result<Value> {
    let deeper = || {
        let error = || mlua::Error::runtime("Found too many nested data structures");
        depth.checked_sub(1).ok_or_else(error)
    };
    limits
        .take(VALUE_INSTRUCTIONS)
        .map_err(mlua::Error::runtime)?;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(is_true) => Value::Boolean(*is_true),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::INFINITY)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(values) => {
            let (depth, table) = (deeper()?, lua.create_table_with_capacity(values.len(), 0)?);
            for (place, value) in values.iter().enumerate() {
                table.raw_set(place + 1, decode(lua, value, depth, limits)?)?;
            }
            Value::Table(table)
        }
        Json::Object(pairs) => {
            let (depth, table) = (deeper()?, lua.create_table()?);
            for (key, value) in pairs {
                table.raw_set(key.as_str(), decode(lua, value, depth, limits)?)?;
            }
            Value::Table(table)
        }
    })
}
