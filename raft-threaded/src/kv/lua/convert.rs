//! Conversions between Lua's values and replies, as in Redis.

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use crate::kv::resp::Reply;
use crate::kv::store::REPLY_BYTES_MAX;

/// The maximum depth of nested tables in a reply.
const DEPTH_MAX: usize = 100;
/// The statuses that replies can contain. Others become strings, which clients treat alike.
const STATUSES: [&str; 6] = ["OK", "PONG", "QUEUED", "string", "none", "FULL"];

/// Converts an argument of a command; numbers are written in full.
pub(super) fn word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(decimal(*number).into()),
        Value::Nil
        | Value::Boolean(_)
        | Value::LightUserData(_)
        | Value::Table(_)
        | Value::Function(_)
        | Value::Thread(_)
        | Value::UserData(_)
        | Value::Error(_)
        | Value::Other(_) => None,
    }
}

/// Formats a number with the digits that identify it.
fn decimal(number: f64) -> String {
    if number.abs() < 1e17 && (number == 0.0 || number.abs() >= 1e-5) {
        // Zero may have a sign.
        return if number == 0.0 {
            "0".to_string()
        } else {
            number.to_string()
        };
    }
    let text = format!("{number:e}").to_ascii_lowercase();
    match text.split_once('e') {
        Some((digits, exponent)) if !exponent.starts_with('-') => format!("{digits}e+{exponent}"),
        _ => text,
    }
}

/// Converts a reply to a value. In version 3 of the protocol, null is nil instead of false.
pub(super) fn value(lua: &Lua, reply: &Reply, is_third: bool) -> mlua::Result<Value> {
    let field = |name: &str, text: &[u8]| -> mlua::Result<Value> {
        let table = lua.create_table()?;
        table.raw_set(name, lua.create_string(text)?)?;
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Simple(status) => field("ok", status.as_bytes()),
        Reply::Error(error) => field("err", error.as_bytes()),
        #[expect(clippy::cast_precision_loss, reason = "Lua 5.1 has no other numbers")]
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(text) => lua.create_string(text).map(Value::String),
        Reply::Null | Reply::NullArray if is_third => Ok(Value::Nil),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(replies) => {
            let table = lua.create_table_with_capacity(replies.len(), 0)?;
            for (place, reply) in replies.iter().enumerate() {
                table.raw_set(place + 1, value(lua, reply, is_third)?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Map(pairs) => {
            let pairs = pairs
                .iter()
                .flat_map(|(key, value)| [key.clone(), value.clone()]);
            value(lua, &Reply::Array(pairs.collect()), is_third)
        }
    }
}

/// Converts the result of a script to its reply.
pub(super) fn reply(value: &Value) -> Result<Reply, String> {
    let mut left = REPLY_BYTES_MAX;
    convert(value, DEPTH_MAX, &mut left)
}

fn convert(value: &Value, depth: usize, left: &mut usize) -> Result<Reply, String> {
    let reply = match value {
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(truncated(*number)),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => return convert_table(table, depth, left),
        Value::Nil
        | Value::Boolean(false)
        | Value::LightUserData(_)
        | Value::Function(_)
        | Value::Thread(_)
        | Value::UserData(_)
        | Value::Error(_)
        | Value::Other(_) => Reply::Null,
    };
    spend(left, reply.bytes())?;
    Ok(reply)
}

fn spend(left: &mut usize, bytes: usize) -> Result<(), String> {
    *left = left.checked_sub(bytes).ok_or_else(|| {
        format!(
            "ERR the reply of the script exceeds the limit of {REPLY_BYTES_MAX} bytes; it had no effect"
        )
    })?;
    Ok(())
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "numbers lose their decimals, as in Redis"
)]
const fn truncated(number: f64) -> i64 {
    number as i64
}

fn convert_table(table: &Table, depth: usize, left: &mut usize) -> Result<Reply, String> {
    let Some(depth) = depth.checked_sub(1) else {
        return Ok(Reply::Error("ERR reached lua stack limit".to_string()));
    };
    if let Some(error) = text(table, "err") {
        return Ok(Reply::Error(error));
    }
    if let Some(status) = text(table, "ok") {
        let known = STATUSES.iter().find(|known| **known == status);
        return Ok(known.map_or_else(|| Reply::text(status), |known| Reply::Simple(known)));
    }
    // Tables that contain others several times could become very large.
    spend(left, size_of::<Reply>())?;
    if let Some(reply) = convert_typed(table, depth, left)? {
        return Ok(reply);
    }
    let mut replies = Vec::new();
    // The first nil ends the array.
    for place in 1.. {
        match table.raw_get(place) {
            Ok(Value::Nil) | Err(_) => break,
            Ok(value) => replies.push(convert(&value, depth, left)?),
        }
    }
    Ok(Reply::Array(replies))
}

/// Converts a table that stands for a type of version 3 of the protocol. Those that [`Reply`] lacks become what clients of
/// version 2 receive.
fn convert_typed(table: &Table, depth: usize, left: &mut usize) -> Result<Option<Reply>, String> {
    let field = |name: &str| table.raw_get(name).unwrap_or(Value::Nil);
    let number = field("double");
    if number.is_integer() || number.is_number() {
        return Ok(word(&number).map(Reply::Bulk));
    }
    if let Value::Table(map) = field("map") {
        let mut pairs = Vec::new();
        for pair in map.pairs() {
            let (key, value): (Value, Value) = pair.map_err(|error| error.to_string())?;
            pairs.push((convert(&key, depth, left)?, convert(&value, depth, left)?));
        }
        return Ok(Some(Reply::Map(pairs)));
    }
    if let Value::Table(set) = field("set") {
        let mut members = Vec::new();
        for pair in set.pairs() {
            let (member, _): (Value, Value) = pair.map_err(|error| error.to_string())?;
            members.push(convert(&member, depth, left)?);
        }
        return Ok(Some(Reply::Array(members)));
    }
    if let Value::Table(verbatim) = field("verbatim_string")
        && let Some(text) = bytes(&verbatim, "string")
    {
        return Ok(Some(Reply::Bulk(text)));
    }
    Ok(bytes(table, "big_number").map(Reply::Bulk))
}

/// Returns a field of a table if it is a string.
fn bytes(table: &Table, field: &str) -> Option<Bytes> {
    match table.raw_get(field) {
        Ok(Value::String(text)) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        _ => None,
    }
}

/// Returns a field of a table as text if it is a string.
fn text(table: &Table, field: &str) -> Option<String> {
    match table.raw_get(field) {
        Ok(Value::String(text)) => Some(text.to_string_lossy()),
        _ => None,
    }
}

/// Returns the reply for an error that a script did not catch.
pub(super) fn failure(error: &Table, digest: &Bytes) -> Reply {
    let message = text(error, "err").unwrap_or_else(|| "ERR unknown error".to_string());
    let digest = String::from_utf8_lossy(digest);
    Reply::Error(match error.raw_get("line") {
        Ok(Some(line)) => {
            let line: i64 = line;
            format!("{message} script: {digest}, on @user_script:{line}.")
        }
        _ => message,
    })
}
