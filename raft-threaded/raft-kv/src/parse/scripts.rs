//! The arguments of `EVAL`, its variants, and `SCRIPT`.

use bytes::Bytes;

use super::table::{is, not_an_integer, shown, wrong_arity};
use super::{Code, Parsed, Routine, Script};
use crate::store::parse_number;

/// Parses `EVAL`, `EVALSHA`, `EVAL_RO` and `EVALSHA_RO`.
pub(super) fn eval(arguments: &[Bytes]) -> Result<Parsed, String> {
    let count = parse_number(&arguments[2]).ok_or_else(not_an_integer)?;
    let count = usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative")?;
    let (keys, rest) = arguments[3..]
        .split_at_checked(count)
        .ok_or("ERR Number of keys can't be greater than number of args")?;
    let name = arguments[0].to_ascii_uppercase();
    let code = arguments[1].clone();
    let script = Script::Run {
        code: if name.starts_with(b"EVALSHA") {
            Code::Digest(code.to_ascii_lowercase().into())
        } else {
            Code::Text(code)
        },
        keys: keys.to_vec(),
        arguments: rest.to_vec(),
        may_write: !name.ends_with(b"_RO"),
    };
    Ok(Parsed::Routine(Routine::Script(script)))
}

/// Parses `SCRIPT LOAD`, `SCRIPT EXISTS` and `SCRIPT FLUSH`.
pub(super) fn manage(arguments: &[Bytes]) -> Result<Parsed, String> {
    let script = match &arguments[1..] {
        [sub, code] if is(sub, "LOAD") => Script::Load(code.clone()),
        [sub, digests @ ..] if is(sub, "EXISTS") && !digests.is_empty() => {
            Script::Exists(digests.to_vec())
        }
        [sub] if is(sub, "FLUSH") => Script::Flush,
        [sub, mode] if is(sub, "FLUSH") && (is(mode, "SYNC") || is(mode, "ASYNC")) => Script::Flush,
        [sub, ..] => {
            let sub = shown(sub);
            return Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try SCRIPT LOAD, EXISTS or FLUSH."
            ));
        }
        [] => return Err(wrong_arity("script")),
    };
    Ok(Parsed::Routine(Routine::Script(script)))
}

/// Reads the line that may name the language and the options of a script (`#!lua flags=no-writes`); returns whether the
/// script may write.
#[cfg(feature = "scripts")]
pub(crate) fn may_write(text: &[u8]) -> Result<bool, String> {
    let Some(text) = text.strip_prefix(b"#!") else {
        return Ok(true);
    };
    let first = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let first = String::from_utf8_lossy(first);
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
                "" | "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(may_write)
}
