//! JSON for scripts, as lua-cjson reads and writes it: strings are bytes, and numbers are those of C's `strtod`.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::convert::{VALUE_INSTRUCTIONS, decimal};
use super::library::{add, append, array_length};
use super::spend;

/// The maximum depth of nested values, whatever the options say. It protects the stack.
const DEPTH_MAX: usize = 200;
/// The letters of escape sequences, and the bytes for which they stand.
const ESCAPES: (&[u8], &[u8]) = (b"\"\\/btnfr", b"\"\\/\x08\t\n\x0c\r");

/// Returns the library `cjson`. The prelude keeps its `options`, and adds the functions that set them.
pub(super) fn library(lua: &Lua, options: &Table) -> Result<Table> {
    let cjson = lua.create_table_from([("null", Value::NULL)])?;
    let encoding = options.clone();
    let decoding = options.clone();
    add(lua, &cjson, "encode", move |lua, value: Value| {
        let mut encoder = Encoder {
            lua,
            options: &encoding,
            depth_max: DEPTH_MAX.min(encoding.get("encode_max_depth")?),
            digits: usize::clamp(encoding.get("encode_number_precision")?, 1, 14),
            out: Vec::new(),
        };
        encoder.value(&value, 0)?;
        lua.create_string(encoder.out)
    })?;
    add(lua, &cjson, "decode", move |lua, text: LuaString| {
        let text = &*text.as_bytes();
        let place = 0;
        let mut decoder = Decoder { lua, text, place };
        let value = decoder.value(DEPTH_MAX.min(decoding.get("decode_max_depth")?))?;
        let rest = decoder.peek();
        rest.map_or(Ok(value), |_| Err(decoder.expected("the end")))
    })?;
    Ok(cjson)
}

struct Encoder<'a> {
    lua: &'a Lua,
    options: &'a Table,
    depth_max: usize,
    digits: usize,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        spend(self.lua, VALUE_INSTRUCTIONS)?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            Value::Boolean(is_true) => self.put(if *is_true { b"true" } else { b"false" }),
            Value::Integer(_) | Value::Number(_) => self.put(self.number(value)?.as_bytes()),
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Table(table) => self.table(table, depth + 1),
            _ => Err(refusal(value, "type not supported")),
        }
    }

    fn number(&self, value: &Value) -> Result<String> {
        let number: f64 = self.lua.convert(value)?;
        if !number.is_finite() && !self.options.get::<bool>("encode_invalid_numbers")? {
            return Err(refusal(value, "must not be NaN or Inf"));
        }
        Ok(decimal(number, self.digits))
    }

    fn text(&mut self, text: &[u8]) -> Result<()> {
        self.put(b"\"")?;
        for byte in text {
            match ESCAPES.1.iter().position(|escaped| escaped == byte) {
                Some(place) => self.put(&[b'\\', ESCAPES.0[place]])?,
                None if byte.is_ascii_control() => self.put(format!("\\u{byte:04x}").as_bytes())?,
                None => self.put(&[*byte])?,
            }
        }
        self.put(b"\"")
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > self.depth_max {
            let error = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Error::runtime(error));
        }
        // An empty table is an object.
        if let Some((length @ 1.., count)) = array_length(table)? {
            if length == count || !self.is_sparse(length, count)? {
                for place in 1..=length {
                    self.put(if place == 1 { b"[" } else { b"," })?;
                    self.value(&table.raw_get(place)?, depth)?;
                }
                return self.put(b"]");
            } else if !self.options.get::<bool>("sparse_convert")? {
                let error = "Cannot serialise table: excessively sparse array";
                return Err(Error::runtime(error));
            }
        }
        self.put(b"{")?;
        for (place, pair) in table.pairs().enumerate() {
            let (key, value) = pair?;
            self.put(if place == 0 { b"" } else { b"," })?;
            match &key {
                Value::String(text) => self.text(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => self.text(self.number(&key)?.as_bytes())?,
                _ => return Err(refusal(&key, "table key must be a number or string")),
            }
            self.put(b":")?;
            self.value(&value, depth)?;
        }
        self.put(b"}")
    }

    fn is_sparse(&self, length: usize, count: usize) -> Result<bool> {
        let dense = count.saturating_mul(self.options.get("sparse_ratio")?);
        Ok(dense > 0 && length > dense.max(self.options.get("sparse_safe")?))
    }

    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        append(self.lua, &mut self.out, bytes)
    }
}

fn refusal(value: &Value, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {}: {reason}", value.type_name()))
}

struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    place: usize,
}

impl<'a> Decoder<'a> {
    /// Reads a value with up to `depth` levels.
    fn value(&mut self, depth: usize) -> Result<Value> {
        spend(self.lua, VALUE_INSTRUCTIONS)?;
        match self.peek() {
            Some(b'"') => self.string().map(Value::String),
            Some(b'[' | b'{') if depth == 0 => {
                Err(Error::runtime("Found too many nested data structures"))
            }
            Some(b'[') => self.table(b']', depth - 1).map(Value::Table),
            Some(b'{') => self.table(b'}', depth - 1).map(Value::Table),
            _ => self.word(),
        }
    }

    fn word(&mut self) -> Result<Value> {
        let mut words = self.text[self.place..]
            .split(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte));
        let word = words.next().unwrap_or_default();
        let value = match word {
            b"null" => Some(Value::NULL),
            b"true" | b"false" => Some(Value::Boolean(word == b"true")),
            _ => {
                let word = Value::String(self.lua.create_string(word)?);
                self.lua.coerce_number(word)?.map(Value::Number)
            }
        };
        let value = value.ok_or_else(|| self.expected("value"))?;
        self.place += word.len();
        Ok(value)
    }

    /// Reads an array or an object, which ends with `end`.
    fn table(&mut self, end: u8, depth: usize) -> Result<Table> {
        self.place += 1;
        let table = self.lua.create_table()?;
        let mut count = 0;
        while !self.skip(end) {
            if count > 0 && !self.skip(b',') {
                return Err(self.expected("comma or end"));
            }
            count += 1;
            if end == b']' {
                table.raw_seti(count, self.value(depth)?)?;
                continue;
            }
            let key = self.string()?;
            if !self.skip(b':') {
                return Err(self.expected("colon"));
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(table)
    }

    fn string(&mut self) -> Result<LuaString> {
        if !self.skip(b'"') {
            return Err(self.expected("object key string"));
        }
        let mut out = Vec::new();
        loop {
            match self.take(1) {
                Some(b"\"") => return self.lua.create_string(out),
                Some(b"\\") => {
                    let escaped = self.escaped().ok_or_else(|| self.expected("escape code"))?;
                    out.extend_from_slice(escaped.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Some(byte) => out.push(byte[0]),
                None => return Err(self.expected("the end of the string")),
            }
        }
    }

    /// Reads what follows a backslash.
    fn escaped(&mut self) -> Option<char> {
        let letter = self.take(1)?[0];
        if letter != b'u' {
            let place = ESCAPES.0.iter().position(|known| *known == letter)?;
            return Some(ESCAPES.1[place].into());
        }
        let unit = |digits| u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let first = unit(self.take(4)?)?;
        char::from_u32(first.into()).or_else(|| {
            let second = unit(self.take(6)?.strip_prefix(b"\\u")?)?;
            char::decode_utf16([first, second]).next()?.ok()
        })
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let rest = self.text[self.place..].trim_ascii_start();
        self.place = self.text.len() - rest.len();
        rest.first().copied()
    }

    /// Skips a byte if it is the next one.
    fn skip(&mut self, byte: u8) -> bool {
        self.peek() == Some(byte) && self.take(1).is_some()
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.text.get(self.place..self.place + count)?;
        self.place += count;
        Some(taken)
    }

    fn expected(&self, wanted: &str) -> Error {
        Error::runtime(format!("Expected {wanted} at character {}", self.place + 1))
    }
}
