//! Conversions between Lua's values and commands or replies, as in Redis.
//!
//! Invariant: a string is counted before it is copied, because a table can contain it any number of times.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::{Run, exceed, spend};
use crate::resp::{Reply, ReplyType};
use crate::store::REPLY_BYTES_MAX;

/// The maximum size of the words of a command. Lua itself limits their number to 8,000.
const COMMAND_BYTES_MAX: usize = 16 << 20;
/// The maximum number of values in a reply.
const VALUES_MAX: usize = 1_000_000;
/// The maximum depth of nested tables in a reply.
const DEPTH_MAX: usize = 100;
/// The number of instructions that take as long as the conversion of a value.
pub(super) const VALUE_INSTRUCTIONS: u32 = 50;

/// Converts the arguments of a command; returns none unless all are strings or numbers.
pub(super) fn words(lua: &Lua, values: impl Iterator<Item = Value>) -> Result<Option<Vec<Bytes>>> {
    let word = |value: &Value| match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        // Zero may have a sign.
        Value::Number(0.0) => Some("0".into()),
        _ => value.as_number().map(|number| decimal(number, 17).into()),
    };
    let mut bytes = 0;
    let words = values.map(|value| {
        bytes += value.as_string().map_or(0, |text| text.as_bytes().len());
        if bytes > COMMAND_BYTES_MAX {
            let subject = "a command of the script";
            return Err(exceed(lua, subject, COMMAND_BYTES_MAX, "bytes"));
        }
        Ok(word(&value))
    });
    words.collect()
}

/// Formats a number like `%g` in C, but with no more digits than identify it.
pub(super) fn decimal(number: f64, digits: usize) -> String {
    let rounded = format!("{number:.*e}", digits - 1);
    let rounded: f64 = rounded.parse().unwrap_or(number);
    let text = format!("{rounded:e}").to_ascii_lowercase();
    let Some((mantissa, exponent)) = text.split_once('e') else {
        return text;
    };
    let exponent: isize = exponent.parse().unwrap_or(0);
    if (-4..digits.cast_signed()).contains(&exponent) {
        return rounded.to_string();
    }
    format!("{mantissa}e{exponent:+03}")
}

/// Converts items to an array.
pub(super) fn list<T, V: IntoLua>(
    lua: &Lua,
    items: &[T],
    convert: impl Fn(&T) -> Result<V>,
) -> Result<Table> {
    let table = lua.create_table_with_capacity(items.len(), 0)?;
    for (place, item) in items.iter().enumerate() {
        table.raw_seti(place + 1, convert(item)?)?;
    }
    Ok(table)
}

/// Converts a reply to a value. In version 3 of the protocol, null is nil instead of false.
pub(super) fn value(lua: &Lua, reply: &Reply, is_resp3: bool) -> Result<Value> {
    let inner = |reply: &Reply| value(lua, reply, is_resp3);
    match reply {
        Reply::Simple(status) => lua.create_table_from([("ok", *status)])?.into_lua(lua),
        Reply::Error(error) => lua.create_table_from([("err", &**error)])?.into_lua(lua),
        Reply::Integer(number) => Ok(Value::Integer(*number)),
        Reply::Bulk(text) => lua.create_string(text).map(Value::String),
        Reply::Null | Reply::NullArray if is_resp3 => Ok(Value::Nil),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(replies) => list(lua, replies, inner).map(Value::Table),
        Reply::Map(pairs) => {
            let replies: Vec<_> = pairs.iter().flat_map(|(key, value)| [key, value]).collect();
            list(lua, &replies, |reply| inner(reply)).map(Value::Table)
        }
        Reply::Typed(ReplyType::Verbatim(format), text) if is_resp3 => {
            let format = Value::String(lua.create_string(format)?);
            let verbatim = lua.create_table_from([("format", format), ("string", inner(text)?)])?;
            lua.create_table_from([("verbatim_string", verbatim)])?
                .into_lua(lua)
        }
        // No command of a script returns another type.
        Reply::Typed(_, contents) => inner(contents),
    }
}

/// Converts the result of a script to its reply.
pub(super) fn reply(lua: &Lua, value: &Value) -> Result<Reply> {
    let bytes = 0;
    let values = 0;
    Conversion { lua, bytes, values }.value(value, 0)
}

/// The size of a reply so far.
struct Conversion<'a> {
    lua: &'a Lua,
    bytes: usize,
    values: usize,
}

impl Conversion<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.count(1, Reply::Null.bytes())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(text)?),
            Value::Integer(number) => Reply::Integer(*number),
            #[expect(clippy::cast_possible_truncation, reason = "as in Redis")]
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Boolean(truth) if Run::of(self.lua).is_resp3 => {
                Reply::Integer(i64::from(*truth)).typed(ReplyType::Boolean)
            }
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    /// Converts a table, whose fields may name a type of the protocol.
    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        if depth > DEPTH_MAX {
            return Err(self.exceed(DEPTH_MAX, "levels"));
        }
        spend(self.lua, VALUE_INSTRUCTIONS)?;
        if let Value::String(error) = table.raw_get("err")? {
            let raw = self.copy(&error)?;
            let error = String::from_utf8_lossy(&raw).into_owned();
            self.count(0, error.len() - raw.len())?;
            return Ok(Reply::Error(error));
        }
        if let Value::String(status) = table.raw_get("ok")? {
            return self.copy(&status).map(Reply::status);
        }
        if let number @ (Value::Integer(_) | Value::Number(_)) = table.raw_get("double")? {
            let text = decimal(self.lua.unpack(number)?, 17);
            self.count(0, text.len())?;
            return Ok(Reply::text(text).typed(ReplyType::Double));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::Bulk(self.copy(&digits)?).typed(ReplyType::BigNumber));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let format = format.as_bytes();
            let format = [0, 1, 2].map(|place| format.get(place).copied().unwrap_or(b' '));
            return Ok(Reply::Bulk(self.copy(&text)?).typed(ReplyType::Verbatim(format)));
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs().map(|pair| {
                let (key, value) = pair?;
                Ok((self.value(&key, depth)?, self.value(&value, depth)?))
            });
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let pairs = set.pairs::<Value, Value>();
            let members = pairs.map(|pair| self.value(&pair?.0, depth));
            return Ok(Reply::Array(members.collect::<Result<_>>()?).typed(ReplyType::Set));
        }
        // The first nil ends the array.
        let values = table.sequence_values();
        let replies = values.map(|value| self.value(&value?, depth));
        replies.collect::<Result<_>>().map(Reply::Array)
    }

    fn copy(&mut self, text: &LuaString) -> Result<Bytes> {
        let text = text.as_bytes();
        self.count(0, text.len())?;
        Ok(Bytes::copy_from_slice(&text))
    }

    fn count(&mut self, values: usize, bytes: usize) -> Result<()> {
        self.values += values;
        self.bytes += bytes;
        if self.values > VALUES_MAX {
            Err(self.exceed(VALUES_MAX, "values"))
        } else if self.bytes > REPLY_BYTES_MAX {
            Err(self.exceed(REPLY_BYTES_MAX, "bytes"))
        } else {
            Ok(())
        }
    }

    fn exceed(&self, limit: usize, unit: &str) -> mlua::Error {
        exceed(self.lua, "the reply of the script", limit, unit)
    }
}
