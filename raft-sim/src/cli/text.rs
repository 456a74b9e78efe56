//! Texts as people type them and as editors save them: numbers and durations in arguments, and input files.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;

use raft_core::Span;

/// Units of time, in nanoseconds.
const TIMES: [(&str, u64); 5] = [
    ("ms", MILLISECOND),
    ("s", 1_000 * MILLISECOND),
    ("m", 60_000 * MILLISECOND),
    ("min", 60_000 * MILLISECOND),
    ("h", 3_600_000 * MILLISECOND),
];
const MILLISECOND: u64 = 1_000_000;

/// Returns a text without the spaces and invisible characters around it, which come from copying.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|character: char| {
        character.is_whitespace()
            || matches!(character, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
    })
}

/// Parses a whole number. Single underscores may separate its digits: `1_000`.
pub fn whole<N: FromStr>(text: &str) -> Option<N> {
    let digits = trimmed(text);
    let digits = digits.strip_prefix('+').unwrap_or(digits);
    let is_number =
        |group: &str| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit());
    let is_grouped = digits.split('_').all(is_number);
    is_grouped.then(|| digits.replace('_', ""))?.parse().ok()
}

/// Returns a parser for numbers in a range.
pub fn number<N>(range: RangeInclusive<N>) -> impl Fn(&str) -> Result<N, String> + Clone
where
    N: Clone + Display + FromStr + PartialOrd,
{
    move |text| {
        let found = whole(text).filter(|found| range.contains(found));
        let low = range.start();
        let high = range.end();
        found.ok_or_else(|| format!("expected a number from {low} to {high}"))
    }
}

/// Parses the id of a node: `3`, or `node-3`.
pub fn node(text: &str) -> Result<u64, String> {
    let text = trimmed(text);
    let id = whole(text.strip_prefix("node-").unwrap_or(text));
    id.ok_or_else(|| "expected the id of a node, for instance 3".to_string())
}

/// The items in one argument. A field of the type `Vec<List<T>>` has those of each repetition.
///
/// Without the alias, clap's derive macro would expect a parser for single items.
pub type List<T> = Vec<T>;

/// Splits a list as `raft-kv` does: at any run of commas, semicolons, spaces and line ends.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'));
    items.map(trimmed).filter(|item| !item.is_empty())
}

/// Returns a parser for lists of these items. It refuses an empty list.
pub fn list_of<T>(
    item: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<List<T>, String> + Clone {
    move |text| {
        if split_list(text).next().is_none() {
            return Err("expected a list of at least one item, found none".to_string());
        }
        split_list(text).map(item).collect()
    }
}

/// Parses a duration with its unit.
pub fn time(text: &str) -> Result<Span, String> {
    let text = trimmed(text);
    let parse = || {
        let (number, unit) = text.split_at(text.find(|character: char| character.is_alphabetic())?);
        let mut units = TIMES.iter();
        let (_, nanos) = units.find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
        whole::<u64>(number)?.checked_mul(*nanos).map(Span)
    };
    parse().ok_or_else(|| "expected a duration like 500ms, 60s or 10m".to_string())
}

/// Parses a time in milliseconds, or with its unit.
pub fn millis(text: &str) -> Result<u64, String> {
    let number = whole(text).or_else(|| Some(time(text).ok()?.0 / MILLISECOND));
    number.ok_or_else(|| "expected a number of milliseconds, or a time like 60s".to_string())
}

/// Reads a text file like [`reader`].
pub fn read(file: &Path) -> io::Result<String> {
    let mut text = String::new();
    reader(super::files::open(file)?)?.read_to_string(&mut text)?;
    // The command before this one in the pipeline has probably failed.
    if text.is_empty() && file.as_os_str() == super::files::DASH {
        return Err(io::Error::new(
            ErrorKind::UnexpectedEof,
            "there is no input",
        ));
    }
    Ok(text)
}

/// Returns a text as UTF-8 without a byte-order mark. Text in UTF-16 is converted if it has one.
///
/// # Errors
///
/// If the text cannot be read, or is in UTF-16 without a byte-order mark.
pub fn reader<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::new();
    from.by_ref().take(3).read_to_end(&mut start)?;
    let low_first: fn([u8; 2]) -> [u8; 2] = match start[..] {
        [0xef, 0xbb, 0xbf] => return Ok(Box::new(BufReader::new(from))),
        [0xff, 0xfe, ..] => |[low, high]| [low, high],
        [0xfe, 0xff, ..] => |[high, low]| [low, high],
        // Every second byte of Latin letters is zero.
        [0, 1..=0xff, ..] | [1..=0xff, 0, ..] => return Err(not_utf8("UTF-16")),
        _ => return Ok(Box::new(BufReader::new(Cursor::new(start).chain(from)))),
    };
    from.read_to_end(&mut start)?;
    let (units, rest) = start[2..].as_chunks();
    let units = units.iter().copied().map(low_first).map(u16::from_le_bytes);
    let text: Result<String, _> = char::decode_utf16(units).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(Box::new(Cursor::new(text))),
        Ok(_) | Err(_) => Err(not_utf8("damaged UTF-16")),
    }
}

fn not_utf8(found: &str) -> io::Error {
    let sentence = format!("found {found}, expected UTF-8: save the file with that encoding");
    io::Error::new(ErrorKind::InvalidData, sentence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_accept_common_spellings() {
        for right in ["1000", " 1_000\r\n", "\u{feff}+1000"] {
            assert_eq!(number(1..=1_000_u64)(right), Ok(1_000), "{right:?}");
        }
        for wrong in ["", "_1", "1__0", "1,000", "-1", "1001"] {
            assert!(number(1..=1_000_u64)(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!((node(" node-3"), node("3")), (Ok(3), Ok(3)));
        for second in ["1s", "1000ms", " 1 s "] {
            assert_eq!(time(second), Ok(Span(1_000_000_000)), "{second:?}");
            assert_eq!(millis(second), Ok(1_000), "{second:?}");
        }
        assert_eq!(time("2h"), time("120min"));
        for wrong in ["60", "s", "1.5s", "1 week", "99999999999999h"] {
            assert!(time(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn text_files_are_decoded_by_their_byte_order_mark() {
        let text = "cluster 3 # 🗳\r\n";
        let utf_16 = |mark: char| format!("{mark}{text}").encode_utf16().collect::<Vec<u16>>();
        let little = utf_16('\u{feff}').into_iter().flat_map(u16::to_le_bytes);
        let big = utf_16('\u{feff}').into_iter();
        let big = big.flat_map(|unit| unit.swap_bytes().to_le_bytes());
        let read = |bytes: Vec<u8>| {
            let mut text = String::new();
            reader(&bytes[..])?.read_to_string(&mut text)?;
            Ok::<_, io::Error>(text)
        };
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            little.clone().collect(),
            big.collect(),
        ] {
            assert_eq!(read(bytes).unwrap(), text);
        }
        for short in ["", "a", "ab"] {
            assert_eq!(read(short.into()).unwrap(), short);
        }
        let unmarked = little.clone().skip(2).collect();
        for (bytes, found) in [
            (unmarked, "found UTF-16, expected UTF-8"),
            (little.take(7).collect(), "found damaged UTF-16"),
            (b"caf\xe9".to_vec(), "valid UTF-8"),
        ] {
            let said = read(bytes).unwrap_err().to_string();
            assert!(said.contains(found), "{said}");
        }
    }
}
