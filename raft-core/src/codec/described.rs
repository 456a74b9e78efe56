//! The self-describing encoding of users' types: a marker, then MessagePack with the names of fields and variants.
//!
//! Invariant: lengths and nesting are checked before serde sees the bytes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use rmp_serde::{Deserializer, Serializer};
use serde::{Serialize, de::DeserializeOwned};

use super::fingerprint::check_unchanged;
use super::typed::{MARKER, REFUSED, refusal_in};

/// The deepest nesting of lists, structs, maps and variants.
const DEPTH_MAX: usize = 128;
/// The most names that [`unknown_field`] tests, because each test decodes the value again.
const PROBES_MAX: usize = 32;
/// Most values fit into a buffer of this size, which then need not grow.
const SMALL_BYTES: usize = 128;
/// An extension value, which no field accepts.
const POISON: &[u8] = &[0xd4, 0, 0];

/// Appends a value. Types write their text form, because serde expects it in tagged enums and flattened structs.
pub(crate) fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), String> {
    out.extend_from_slice(MARKER);
    let mut to = Serializer::new(out).with_struct_map().with_human_readable();
    value.serialize(&mut to).map_err(|error| error.to_string())
}

/// Encodes a value. If that fails or changes the value, returns bytes that every decoder refuses with the cause.
pub(crate) fn encode_or_refusal<T: Serialize + DeserializeOwned>(value: &T) -> Bytes {
    let mut out = Vec::with_capacity(SMALL_BYTES);
    let read = encode(value, &mut out).and_then(|()| decode_leniently::<T>(&out));
    match read.and_then(|read| check_unchanged(value, &read)) {
        // A buffer of the exact size needs no further allocation until it is shared.
        Ok(()) if out.len() <= SMALL_BYTES => Bytes::copy_from_slice(&out),
        Ok(()) => out.into(),
        Err(cause) => [MARKER, &[REFUSED], cause.as_bytes()].concat().into(),
    }
}

/// Decodes a value and ignores unknown fields.
pub(crate) fn decode_leniently<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    fields(bytes, &mut |_, _| ())?;
    parse(bytes)
}

/// Decodes a value that has no unknown fields.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let names = |bytes: &[u8]| {
        let mut sum = 0_u64;
        fields(bytes, &mut |name, _| {
            sum += u64::from(crc32fast::hash(name))
        })
        .map(|()| sum)
    };
    let found = names(bytes)?;
    let value = parse(bytes)?;
    let mut again = Vec::new();
    encode(&value, &mut again)?;
    // A field that serde has ignored is missing when the value is encoded again.
    if names(&again)? != found
        && let Some(name) = unknown_field(bytes, &value, &again)
    {
        return Err(format!("unknown field `{name}`"));
    }
    Ok(value)
}

/// Returns the name of the variant in the encoding of an enum: a string, or the key of a map with one entry.
pub(crate) fn variant_name(bytes: &[u8]) -> Option<&str> {
    const MAP_OF_ONE: u8 = 0x81;
    let value = bytes.strip_prefix(MARKER)?;
    rmp_serde::from_slice(value.strip_prefix(&[MAP_OF_ONE]).unwrap_or(value)).ok()
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut from = Deserializer::from_read_ref(&bytes[MARKER.len()..]).with_human_readable();
    T::deserialize(&mut from).map_err(|error| error.to_string())
}

/// Returns a field of `bytes` that `T` ignores. `again` is the encoding of the decoded value.
fn unknown_field<T>(bytes: &[u8], value: &T, again: &[u8]) -> Option<String>
where
    T: Serialize + DeserializeOwned,
{
    let mut from = Deserializer::from_read_ref(&bytes[MARKER.len()..]).with_human_readable();
    let mut ignored = None;
    let _: Result<T, _> = serde_ignored::deserialize(&mut from, |path| {
        ignored.get_or_insert_with(|| path.to_string());
    });
    // That misses fields in tagged enums, beside `flatten`, and behind a map whose keys are tuples. So test the first
    // and the last field of each name that got lost: it may be an alias, or skipped. If any value will do, it is ignored.
    ignored.or_else(|| {
        let mut lost = BTreeMap::new();
        let counted = fields(bytes, &mut |name, at| {
            let (count, places) = lost.entry(name).or_insert((0_i64, [at; 2]));
            *count += 1;
            places[1] = at;
        });
        let kept = fields(again, &mut |name, _| {
            _ = lost.entry(name).and_modify(|(count, _)| *count -= 1)
        });
        counted.and(kept).ok()?;
        let is_ignored = |(start, end): &(usize, usize)| {
            let probe = parse::<T>(&[&bytes[..*start], POISON, &bytes[*end..]].concat());
            probe.is_ok_and(|probe| check_unchanged(value, &probe).is_ok())
        };
        let mut lost = lost
            .iter()
            .filter(|(_, (count, _))| *count > 0)
            .take(PROBES_MAX);
        let (name, _) = lost.find(|(_, (_, places))| places.iter().any(is_ignored))?;
        rmp_serde::from_slice(name).ok()
    })
}

/// Receives the encoded name of a field, and the start and the end of its value.
type Visit<'a, 'b> = &'b mut dyn FnMut(&'a [u8], (usize, usize));

/// Checks that the bytes are the marker and one value, and visits its fields at all depths.
fn fields<'a>(bytes: &'a [u8], visit: Visit<'a, '_>) -> Result<(), String> {
    if !bytes.starts_with(MARKER) {
        return Err("expected `Described`, found another encoding, such as `Serde`".into());
    }
    if let Some(cause) = refusal_in(bytes) {
        return Err(format!("its sender could not encode it: {cause}"));
    }
    match skip(bytes, MARKER.len(), DEPTH_MAX, visit) {
        Some(end) if end == bytes.len() => Ok(()),
        _ => Err(format!("expected one value of at most {DEPTH_MAX} levels")),
    }
}

/// Returns the end of the MessagePack value that begins at `start`.
fn skip<'a>(bytes: &'a [u8], start: usize, depth: usize, visit: Visit<'a, '_>) -> Option<usize> {
    let kind = *bytes.get(start)?;
    let mut at = start + 1;
    let mut length = |width: usize| {
        at += width;
        let digits = bytes.get(at - width..at)?.iter();
        Some(digits.fold(0, |sum, digit| sum << 8 | usize::from(*digit)))
    };
    let (size, items, entries) = match kind {
        0x00..=0x7f | 0xc0 | 0xc2 | 0xc3 | 0xe0..=0xff => (0, 0, 0),
        0x80..=0x8f => (0, 0, usize::from(kind & 15)),
        0x90..=0x9f => (0, usize::from(kind & 15), 0),
        0xa0..=0xbf => (usize::from(kind & 31), 0, 0),
        0xc4..=0xc6 => (length(1 << (kind - 0xc4))?, 0, 0),
        0xca..=0xd3 => (1 << (kind & 3), 0, 0),
        0xd9..=0xdb => (length(1 << (kind - 0xd9))?, 0, 0),
        0xdc | 0xdd => (0, length(2 << (kind & 1))?, 0),
        0xde | 0xdf => (0, 0, length(2 << (kind & 1))?),
        0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => return None,
    };
    for _ in 0..items {
        at = skip(bytes, at, depth.checked_sub(1)?, visit)?;
    }
    for _ in 0..entries {
        let value = skip(bytes, at, depth.checked_sub(1)?, visit)?;
        let end = skip(bytes, value, depth - 1, visit)?;
        if let 0xa0..=0xbf | 0xd9..=0xdb = bytes[at] {
            visit(&bytes[at..value], (value, end));
        }
        at = end;
    }
    at.checked_add(size).filter(|end| *end <= bytes.len())
}
