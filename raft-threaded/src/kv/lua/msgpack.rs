//! MessagePack for scripts (`cmsgpack`).

use mlua::{Lua, LuaString, MultiValue, Table, Value};
use rmpv::Value as Packed;

use super::interpreter::Limits;
use super::library::{VALUE_INSTRUCTIONS, array_length, message};
use crate::kv::store::VALUE_BYTES_MAX;

/// The maximum depth of nested tables; deeper ones become nil, as in Redis.
const DEPTH_MAX: usize = 16;
/// The maximum depth of nested values that are unpacked.
const UNPACKED_DEPTH_MAX: usize = 100;

/// Packs values one after the other.
pub(super) fn pack(lua: &Lua, values: &MultiValue, limits: &Limits) -> Result<LuaString, String> {
    if values.is_empty() {
        return Err("MessagePack pack needs input.".to_string());
    }
    let mut out = Vec::new();
    for value in values {
        let packed = packed(value, DEPTH_MAX, limits)?;
        rmpv::encode::write_value(&mut out, &packed).map_err(|error| error.to_string())?;
    }
    lua.create_string(out).map_err(|error| message(&error))
}

/// Unpacks up to `limit` values from an offset; returns the offset of the next value, or -1 at the end, and the values.
pub(super) fn unpack(
    lua: &Lua,
    (text, limit, offset): (LuaString, usize, usize),
    limits: &Limits,
) -> Result<MultiValue, String> {
    let text = text.as_bytes();
    let rest = text.get(offset..);
    let mut rest = rest.ok_or("Start offset greater than input length.")?;
    let mut values = MultiValue::new();
    while !rest.is_empty() && values.len() < limit {
        let packed = rmpv::decode::read_value_with_max_depth(&mut rest, UNPACKED_DEPTH_MAX);
        let packed = packed.map_err(|_| "Bad data format in input.")?;
        values.push_back(unpacked(lua, &packed, limits)?);
    }
    let next = i64::try_from(text.len() - rest.len()).unwrap_or(-1);
    values.push_front(Value::Integer(if rest.is_empty() { -1 } else { next }));
    Ok(values)
}

fn packed(value: &Value, depth: usize, limits: &Limits) -> Result<Packed, String> {
    limits.take(VALUE_INSTRUCTIONS)?;
    Ok(match value {
        Value::Boolean(is_true) => Packed::Boolean(*is_true),
        Value::Integer(number) => Packed::from(*number),
        Value::Number(number) => Packed::F64(*number),
        Value::String(text) => {
            let text = text.as_bytes();
            if text.len() > VALUE_BYTES_MAX {
                return Err("a text is too long to be packed".to_string());
            }
            limits.spend_on(text.len());
            core::str::from_utf8(&text).map_or_else(|_| Packed::from(&text[..]), Packed::from)
        }
        Value::Table(table) if depth > 0 => packed_table(table, depth - 1, limits)?,
        Value::Nil
        | Value::Table(_)
        | Value::LightUserData(_)
        | Value::Function(_)
        | Value::Thread(_)
        | Value::UserData(_)
        | Value::Error(_)
        | Value::Other(_) => Packed::Nil,
    })
}

fn packed_table(table: &Table, depth: usize, limits: &Limits) -> Result<Packed, String> {
    if let Some((length, count)) = array_length(table)?
        && length == count
    {
        let values = (1..=count).map(|place| {
            let value: Value = table.raw_get(place).map_err(|error| message(&error))?;
            packed(&value, depth, limits)
        });
        return values.collect::<Result<Vec<_>, _>>().map(Packed::Array);
    }
    let pairs = table.pairs().map(|pair| {
        let (key, value): (Value, Value) = pair.map_err(|error| message(&error))?;
        let key = packed(&key, depth, limits)?;
        Ok((key, packed(&value, depth, limits)?))
    });
    pairs.collect::<Result<Vec<_>, String>>().map(Packed::Map)
}

fn unpacked(lua: &Lua, packed: &Packed, limits: &Limits) -> Result<Value, String> {
    limits.take(VALUE_INSTRUCTIONS)?;
    let failed = |error: mlua::Error| message(&error);
    Ok(match packed {
        Packed::Boolean(is_true) => Value::Boolean(*is_true),
        Packed::Integer(_) | Packed::F32(_) | Packed::F64(_) => {
            Value::Number(packed.as_f64().unwrap_or(f64::NAN))
        }
        Packed::String(text) => Value::String(lua.create_string(text.as_bytes()).map_err(failed)?),
        Packed::Binary(bytes) => Value::String(lua.create_string(bytes).map_err(failed)?),
        Packed::Array(values) => {
            let table = lua.create_table().map_err(failed)?;
            for (place, value) in values.iter().enumerate() {
                let value = unpacked(lua, value, limits)?;
                table.raw_set(place + 1, value).map_err(failed)?;
            }
            Value::Table(table)
        }
        Packed::Map(pairs) => {
            let table = lua.create_table().map_err(failed)?;
            for (key, value) in pairs {
                let (key, value) = (unpacked(lua, key, limits)?, unpacked(lua, value, limits)?);
                table.raw_set(key, value).map_err(failed)?;
            }
            Value::Table(table)
        }
        Packed::Nil | Packed::Ext(..) => Value::Nil,
    })
}
