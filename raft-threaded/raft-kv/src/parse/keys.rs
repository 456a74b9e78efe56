//! The arguments of commands that a single node computes, and the times in them.
//!
//! Read first: [`Computed`].

use bytes::Bytes;
use raft_core::Span;

use super::table::{is, not_an_integer, syntax, wrong_arity};
use super::{Parsed, Routine};
use crate::compute::commands::{Computed, MILLISECOND, Only, SECOND, not_decimal, unix_millis};
use crate::compute::decimal::Decimal;
use crate::store::expiry::SPAN_MAX;
use crate::store::{Expiry, KvCommand, KvQuery, parse_number};

#[expect(clippy::unnecessary_wraps, reason = "the table's functions may fail")]
fn computed(computed: Computed) -> Result<Parsed, String> {
    Ok(Parsed::Routine(Routine::Computed(computed)))
}

fn wrong_time(command: &str) -> String {
    format!("ERR invalid expire time in '{command}' command")
}

/// Parses a lifetime, or a point in time if `is_absolute`. Without a result, the time is over.
fn lifetime(
    number: &Bytes,
    unit: Span,
    is_absolute: bool,
    command: &str,
) -> Result<Option<Span>, String> {
    let number = parse_number(number).ok_or_else(not_an_integer)?;
    let unit = i64::try_from(unit.0 / MILLISECOND.0).unwrap_or(1);
    let millis = number.checked_mul(unit);
    let millis = millis.ok_or_else(|| wrong_time(command))?;
    let millis = if is_absolute {
        millis.saturating_sub(unix_millis())
    } else if millis.checked_add(unix_millis()).is_some() {
        millis
    } else {
        return Err(wrong_time(command));
    };
    let millis = u64::try_from(millis).ok().filter(|millis| *millis > 0);
    // A lifetime that is too long is as good as the longest one.
    let span = |millis: u64| Span(millis.saturating_mul(MILLISECOND.0)).min(SPAN_MAX);
    Ok(millis.map(span))
}

/// Returns an absolute time in milliseconds since 1970; none for a lifetime.
pub(crate) fn time_of_day(number: &Bytes, (unit, is_absolute): (Span, bool)) -> Option<u64> {
    let number = parse_number(number).filter(|_| is_absolute)?;
    let number = u64::try_from(number).ok()?;
    number.checked_mul(unit.0 / MILLISECOND.0)
}

/// A time of `SET` or `GETEX`: the number, its unit, and whether it is absolute.
type Timed<'a> = (&'a Bytes, (Span, bool));

/// Parses an option that names a time. It replaces an earlier one of the same kind, as in Redis.
pub(super) fn timed<'a>(
    option: &[u8],
    number: Option<&'a Bytes>,
    earlier: Option<Timed<'_>>,
) -> Result<Timed<'a>, String> {
    let unit = match option.to_ascii_uppercase().as_slice() {
        b"EX" => (SECOND, false),
        b"PX" => (MILLISECOND, false),
        b"EXAT" => (SECOND, true),
        b"PXAT" => (MILLISECOND, true),
        _ => return Err(syntax()),
    };
    let number = number.filter(|_| earlier.is_none_or(|(_, kind)| kind == unit));
    Ok((number.ok_or_else(syntax)?, unit))
}

/// Parses the time of `SET` and `GETEX`, which must be positive. An absolute time that is over gives a lifetime of 0.
pub(crate) fn expiry(
    number: &Bytes,
    (unit, is_absolute): (Span, bool),
    command: &str,
) -> Result<Expiry, String> {
    if parse_number(number).is_some_and(|number| number <= 0) {
        return Err(wrong_time(command));
    }
    let span = lifetime(number, unit, is_absolute, command)?;
    Ok(Expiry::After(span.unwrap_or(Span(0))))
}

/// Parses `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(crate) fn expire(arguments: &[Bytes]) -> Result<Parsed, String> {
    let command = String::from_utf8_lossy(&arguments[0]).to_ascii_lowercase();
    let is_millis = command.starts_with('p');
    let unit = if is_millis { MILLISECOND } else { SECOND };
    let is_absolute = command.ends_with("at");
    let mut only = Only::default();
    for option in &arguments[3..] {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => only.new = true,
            b"XX" => only.old = true,
            b"GT" => only.later = true,
            b"LT" => only.earlier = true,
            _ => {
                let option = super::table::shown(option);
                return Err(format!("ERR Unsupported option {option}"));
            }
        }
    }
    if only.new && (only.old || only.later || only.earlier) {
        let error = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(error.to_string());
    }
    if only.later && only.earlier {
        return Err("ERR GT and LT options at the same time are not compatible".to_string());
    }
    let after = lifetime(&arguments[2], unit, is_absolute, &command)?;
    let key = arguments[1].clone();
    if only != Only::default() || is_absolute {
        let time_of_day = time_of_day(&arguments[2], (unit, is_absolute));
        return computed(Computed::Expire {
            key,
            after,
            time_of_day,
            only,
        });
    }
    Ok(Parsed::Write(match after {
        Some(after) => KvCommand::Expire { key, after },
        // A key without remaining lifetime expires immediately.
        None => KvCommand::Del(vec![key]),
    }))
}

pub(crate) fn get_ex(arguments: &[Bytes]) -> Result<Parsed, String> {
    let key = arguments[1].clone();
    let mut persists = false;
    let mut time = None;
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        if is(option, "PERSIST") {
            persists = true;
        } else {
            time = Some(timed(option, options.next(), time)?);
        }
    }
    let expiry = match (persists, time) {
        (false, None) => return Ok(Parsed::Read(KvQuery::Get(key))),
        (true, None) => Ok(Expiry::Never),
        (false, Some((number, unit))) => expiry(number, unit, "getex"),
        (true, Some(_)) => return Err(syntax()),
    };
    computed(Computed::GetEx {
        key,
        expiry,
        time_of_day: time.and_then(|(number, unit)| time_of_day(number, unit)),
    })
}

/// Parses the keys and values of `MSET` and `MSETNX`.
pub(super) fn pairs(arguments: &[Bytes], command: &str) -> Result<Vec<(Bytes, Bytes)>, String> {
    let (pairs, []) = arguments[1..].as_chunks::<2>() else {
        return Err(wrong_arity(command));
    };
    Ok(pairs.iter().cloned().map(Into::into).collect())
}

pub(super) fn mset_nx(arguments: &[Bytes]) -> Result<Parsed, String> {
    computed(Computed::MSetNx(pairs(arguments, "msetnx")?))
}

pub(super) fn incr_by_float(arguments: &[Bytes]) -> Result<Parsed, String> {
    let by = Decimal::parse(&arguments[2]).map_err(not_decimal)?;
    let key = arguments[1].clone();
    computed(Computed::AddDecimal { key, by })
}

pub(super) fn get_range(arguments: &[Bytes]) -> Result<Parsed, String> {
    let places = parse_number(&arguments[2]).zip(parse_number(&arguments[3]));
    let (first, last) = places.ok_or_else(not_an_integer)?;
    let key = arguments[1].clone();
    computed(Computed::GetRange { key, first, last })
}

pub(super) fn set_range_of(arguments: &[Bytes]) -> Result<Parsed, String> {
    let offset = parse_number(&arguments[2]).ok_or_else(not_an_integer)?;
    let offset = usize::try_from(offset).map_err(|_| "ERR offset is out of range")?;
    let key = arguments[1].clone();
    let part = arguments[3].clone();
    computed(Computed::SetRange { key, offset, part })
}

pub(super) fn rename_key(arguments: &[Bytes]) -> Result<Parsed, String> {
    computed(Computed::Rename {
        from: arguments[1].clone(),
        to: arguments[2].clone(),
        only_new: is(&arguments[0], "RENAMENX"),
    })
}

pub(super) fn copy_key(arguments: &[Bytes]) -> Result<Parsed, String> {
    let mut options = &arguments[3..];
    let mut replace = false;
    loop {
        options = match options {
            [] => break,
            [option, rest @ ..] if is(option, "REPLACE") => {
                replace = true;
                rest
            }
            [option, database, rest @ ..] if is(option, "DB") => {
                match parse_number(database) {
                    Some(0) => {}
                    Some(_) => return Err("ERR DB index is out of range".to_string()),
                    None => return Err(not_an_integer()),
                }
                rest
            }
            _ => return Err(syntax()),
        };
    }
    let from = arguments[1].clone();
    let to = arguments[2].clone();
    if from == to {
        return Err("ERR source and destination objects are the same".to_string());
    }
    computed(Computed::Copy { from, to, replace })
}

pub(super) fn expire_time(arguments: &[Bytes]) -> Result<Parsed, String> {
    let key = arguments[1].clone();
    let is_millis = is(&arguments[0], "PEXPIRETIME");
    let unit = if is_millis { MILLISECOND } else { SECOND };
    computed(Computed::ExpireTime { key, unit })
}

pub(crate) fn keys(arguments: &[Bytes]) -> Result<Parsed, String> {
    computed(Computed::Keys(arguments[1].clone()))
}

pub(super) fn random_key(_arguments: &[Bytes]) -> Result<Parsed, String> {
    computed(Computed::RandomKey)
}
