//! MessagePack for scripts (`cmsgpack`). Values are converted without a copy in between, so Lua's limit of memory holds.

#![expect(clippy::big_endian_bytes, reason = "the byte order of MessagePack")]

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::convert::VALUE_INSTRUCTIONS;
use super::library::{add, append, array_length};
use super::spend;

/// The maximum depth of nested tables; deeper ones become nil, as in Redis.
const DEPTH_MAX: usize = 16;
/// The maximum depth of nested values that are unpacked.
const UNPACKED_DEPTH_MAX: usize = 100;
/// The maximum number of results of a function in Lua.
const RESULTS_MAX: usize = 8_000;

/// Returns the library `cmsgpack`.
pub(super) fn library(lua: &Lua) -> Result<Table> {
    let cmsgpack = lua.create_table()?;
    add(lua, &cmsgpack, "pack", |lua, values: MultiValue| {
        if values.is_empty() {
            return Err(Error::runtime("MessagePack pack needs input."));
        }
        let mut out = Vec::new();
        for value in values {
            pack(lua, &value, DEPTH_MAX, &mut out)?;
        }
        lua.create_string(out)
    })?;
    add(lua, &cmsgpack, "unpack", |lua, text| {
        Ok(unpack_limit(lua, (text, RESULTS_MAX, None))?.1)
    })?;
    add(lua, &cmsgpack, "unpack_one", |lua, (text, offset)| {
        unpack_limit(lua, (text, 1, offset))
    })?;
    add(lua, &cmsgpack, "unpack_limit", unpack_limit)?;
    Ok(cmsgpack)
}

fn pack(lua: &Lua, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    spend(lua, VALUE_INSTRUCTIONS)?;
    // Appends a marker and the lowest bytes of a number.
    let mut put = |marker: u8, number: u64, bytes: usize| {
        out.push(marker);
        append(lua, out, &number.to_be_bytes()[8 - bytes..])
    };
    match value {
        Value::Boolean(is_true) => put(0xc2 + u8::from(*is_true), 0, 0),
        Value::Integer(number @ -32..128) => put(number.to_be_bytes()[7], 0, 0),
        Value::Integer(number) => {
            let (marker, bits) = match number {
                0.. => (0xcc, 64 - number.leading_zeros()),
                _ => (0xd0, 65 - number.leading_ones()),
            };
            let size = (0..3).find(|size| bits <= 8 << size).unwrap_or(3);
            put(marker + size, number.cast_unsigned(), 1 << size)
        }
        #[expect(clippy::cast_possible_truncation, reason = "it is compared")]
        Value::Number(number) => match *number as f32 {
            short if f64::from(short) == *number => put(0xca, short.to_bits().into(), 4),
            _ => put(0xcb, number.to_bits(), 8),
        },
        Value::String(text) => {
            let text = text.as_bytes();
            match u8::try_from(text.len()) {
                Ok(length @ ..32) => put(0xa0 + length, 0, 0)?,
                Ok(length) => put(0xd9, length.into(), 1)?,
                Err(_) if text.len() < 1 << 16 => put(0xda, text.len() as u64, 2)?,
                Err(_) => put(0xdb, text.len() as u64, 4)?,
            }
            append(lua, out, &text)
        }
        Value::Table(table) if depth > 0 => {
            let is_array = array_length(table)?.is_some_and(|(length, count)| length == count);
            let count = table.pairs::<Value, Value>().count();
            let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
            match u8::try_from(count) {
                Ok(count @ ..16) => put(short + count, 0, 0)?,
                _ if count < 1 << 16 => put(long, count as u64, 2)?,
                _ => put(long + 1, count as u64, 4)?,
            }
            let mut inner = |value| pack(lua, &value, depth - 1, out);
            if is_array {
                return (1..=count).try_for_each(|place| inner(table.raw_get(place)?));
            }
            table.for_each(|key, value| [key, value].into_iter().try_for_each(&mut inner))
        }
        _ => put(0xc0, 0, 0),
    }
}

/// Unpacks up to `limit` values from an offset; returns the offset of the next value, or -1 at the end, and the values.
fn unpack_limit(
    lua: &Lua,
    (text, limit, offset): (LuaString, usize, Option<usize>),
) -> Result<(isize, MultiValue)> {
    let text = text.as_bytes();
    let mut rest = &*text;
    let mut values = MultiValue::new();
    take(&mut rest, offset.unwrap_or(0))?;
    // Lua refuses more results.
    while !rest.is_empty() && values.len() < limit.min(RESULTS_MAX) {
        values.push_back(unpack(lua, &mut rest, UNPACKED_DEPTH_MAX)?);
    }
    let next = (text.len() - rest.len()).cast_signed();
    Ok((if rest.is_empty() { -1 } else { next }, values))
}

fn unpack(lua: &Lua, rest: &mut &[u8], depth: usize) -> Result<Value> {
    spend(lua, VALUE_INSTRUCTIONS)?;
    let marker = take(rest, 1)?[0];
    // The value or length, which is part of the marker or follows it.
    let mut following = |bytes: usize| {
        let shift_in = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
        take(rest, bytes).map(|bytes| bytes.iter().fold(0, shift_in))
    };
    let number = match marker {
        0x80..=0x9f => u64::from(marker & 0x0f),
        0xa0..=0xbf => u64::from(marker & 0x1f),
        0xc4 | 0xcc | 0xd0 | 0xd9 => following(1)?,
        0xc5 | 0xcd | 0xd1 | 0xda | 0xdc | 0xde => following(2)?,
        0xc6 | 0xca | 0xce | 0xd2 | 0xdb | 0xdd | 0xdf => following(4)?,
        0xcb | 0xcf | 0xd3 => following(8)?,
        _ => 0,
    };
    #[expect(clippy::cast_possible_truncation, reason = "four bytes were read")]
    Ok(match marker {
        0x00..=0x7f | 0xe0..=0xff => Value::Integer(marker.cast_signed().into()),
        0xc0 => Value::Nil,
        0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
        0xca => Value::Number(f32::from_bits(number as u32).into()),
        0xcb => Value::Number(f64::from_bits(number)),
        0xcc..=0xcf => Value::Number(number as f64),
        0xd0..=0xd3 => {
            let unused = 64 - (8 << (marker - 0xd0));
            Value::Integer(number.cast_signed() << unused >> unused)
        }
        0xa0..=0xbf | 0xc4..=0xc6 | 0xd9..=0xdb => {
            Value::String(lua.create_string(take(rest, number as usize)?)?)
        }
        0x80..=0x9f | 0xdc..=0xdf if depth > 0 => {
            let table = lua.create_table()?;
            for place in 1..=number.cast_signed() {
                let key = match marker {
                    0x80..=0x8f | 0xde | 0xdf => unpack(lua, rest, depth - 1)?,
                    _ => Value::Integer(place),
                };
                table.raw_set(key, unpack(lua, rest, depth - 1)?)?;
            }
            Value::Table(table)
        }
        _ => return Err(Error::runtime("Bad data format in input.")),
    })
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    let taken = rest.split_off(..count);
    taken.ok_or_else(|| Error::runtime("Missing bytes in input."))
}
