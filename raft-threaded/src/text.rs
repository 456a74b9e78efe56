//! Texts as people type them and as editors save them.
//!
//! Invariant: only characters around the content are dropped, never some inside it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::str::FromStr;
use std::sync::Mutex;

use crate::mutex::lock;

/// Returns a text without the spaces and invisible characters around it, which come from copying.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
    })
}

/// Parses a whole number. Single underscores may separate its digits: `1_000`.
#[must_use]
pub fn number<N: FromStr>(text: &str) -> Option<N> {
    let digits = trimmed(text);
    let digits = digits.strip_prefix('+').unwrap_or(digits);
    let is_number = |group: &str| !group.is_empty() && group.bytes().all(|b| b.is_ascii_digit());
    let is_grouped = digits.split('_').all(is_number);
    is_grouped.then(|| digits.replace('_', ""))?.parse().ok()
}

/// The maximum length of a text file. Settings, passwords and certificates take a few kilobytes.
const BYTES_MAX: u64 = 1 << 20;

/// The path of standard input.
pub const STANDARD_INPUT: &str = "/dev/stdin";

/// The texts of the pipes that this process has inherited, by device and inode. Such a pipe gives
/// its text once, but certificates are read for each connection of a client, and after a reset.
static PIPED: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Opens a file for reading.
pub(crate) fn open(file: &Path) -> io::Result<File> {
    if file == Path::new(STANDARD_INPUT) {
        // Linux refuses to open the path if it leads to a socket, or to the pipe of another user.
        return Ok(io::stdin().as_fd().try_clone_to_owned()?.into());
    }
    File::open(file)
}

/// Reads the bytes of a text file.
///
/// # Errors
///
/// If the file cannot be read, or is longer than 1 MiB.
pub(crate) fn read(file: &Path) -> io::Result<Vec<u8>> {
    let opened = open(file)?;
    let found = opened.metadata()?;
    let is_inherited = file.starts_with("/dev/fd") || file.starts_with("/proc/self/fd");
    let is_read_once =
        file == Path::new(STANDARD_INPUT) || (is_inherited && found.file_type().is_fifo());
    if !is_read_once {
        return read_limited(opened);
    }
    let pipe = (found.dev(), found.ino());
    let mut piped = lock(&PIPED);
    if let Some(bytes) = piped.get(&pipe) {
        return Ok(bytes.clone());
    }
    let bytes = read_limited(opened)?;
    piped.insert(pipe, bytes.clone());
    Ok(bytes)
}

fn read_limited(file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        let sentence = "expected a text of at most 1 MiB, found a longer file";
        return Err(io::Error::new(ErrorKind::InvalidData, sentence));
    }
    Ok(bytes)
}

/// Reads a text file, without its byte-order mark.
///
/// # Errors
///
/// If the file cannot be read, or has another encoding. The error names the line.
pub fn read_text(file: &Path) -> io::Result<String> {
    String::from_utf8(decode(read(file)?)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
        let sentence = format!("expected UTF-8, found other bytes in line {line}");
        io::Error::new(ErrorKind::InvalidData, sentence)
    })
}

fn decode(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    match &bytes[..] {
        [0xef, 0xbb, 0xbf, text @ ..] => Ok(text.to_vec()),
        // A line of ASCII was appended, which would be read as other characters.
        [0xff, 0xfe, .., b' '..=b'~', b' '..=b'~', 1..=b'~', b'\n'] => {
            Err(not_utf8("mixed encodings"))
        }
        [0xff, 0xfe, text @ ..] => from_utf16(text, |[low, high]| [low, high]),
        [0xfe, 0xff, text @ ..] => from_utf16(text, |[high, low]| [low, high]),
        // Every second byte of Latin letters is zero.
        [0, 1..=0xff, ..] | [1..=0xff, 0, ..] => Err(not_utf8("UTF-16")),
        _ => Ok(bytes),
    }
}

fn from_utf16(bytes: &[u8], low_first: fn([u8; 2]) -> [u8; 2]) -> io::Result<Vec<u8>> {
    let (units, rest) = bytes.as_chunks();
    let units = units
        .iter()
        .map(|unit| u16::from_le_bytes(low_first(*unit)));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    let text = text.ok().filter(|_| rest.is_empty());
    text.map(String::into_bytes)
        .ok_or_else(|| not_utf8("damaged UTF-16"))
}

fn not_utf8(found: &str) -> io::Error {
    let sentence = format!("found {found}, expected UTF-8: save the file with that encoding");
    io::Error::new(ErrorKind::InvalidData, sentence)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a byte-order mark became part of a password, so no client could log in.
    #[test]
    fn text_files_are_decoded_by_their_byte_order_mark() {
        let text = "secrét 🔑\r\n";
        let units = |mark: char| {
            let text = format!("{mark}{text}");
            text.encode_utf16().collect::<Vec<u16>>()
        };
        let little = |mark| units(mark).into_iter().flat_map(u16::to_le_bytes);
        let big = units('\u{feff}').into_iter();
        let big = big.flat_map(|unit| unit.swap_bytes().to_le_bytes());
        for file in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            little('\u{feff}').collect(),
            big.collect(),
        ] {
            assert_eq!(decode(file).unwrap(), text.as_bytes());
        }
        let cut: Vec<u8> = little('\u{feff}').take(7).collect();
        for (file, found) in [(little('x').collect(), "UTF-16"), (cut, "damaged UTF-16")] {
            let said = decode(file).unwrap_err().to_string();
            assert!(
                said.starts_with(&format!("found {found}, expected UTF-8")),
                "{said}"
            );
        }
        for short in [&b""[..], b"a", b"\0"] {
            assert_eq!(decode(short.to_vec()).unwrap(), short);
        }
    }

    #[test]
    fn a_text_in_a_legacy_encoding_is_refused_with_the_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"id = 1\ndata = \"caf\xe9\"\n").unwrap();
        let said = read_text(file.path()).unwrap_err().to_string();
        assert_eq!(said, "expected UTF-8, found other bytes in line 2");
    }

    /// Regression: the path of a device or of a data file took all memory.
    #[test]
    fn a_file_longer_than_one_mebibyte_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (length, is_read) in [(1 << 20, true), ((1 << 20) + 1, false), (1 << 40, false)] {
            file.as_file().set_len(length).unwrap();
            let read = read(file.path());
            assert_eq!(read.is_ok(), is_read, "{length}");
            let said = read.map_or_else(|error| error.to_string(), |_| String::new());
            assert!(is_read || said.contains("at most 1 MiB"), "{said}");
        }
    }

    /// Returns whether a text is read in both encodings. UTF-16 is refused instead if its last two characters have the bytes of
    /// an appended line of ASCII.
    fn is_read_in_each_encoding(text: &str) -> bool {
        let text = text.trim_start_matches('\u{feff}');
        let marked = format!("\u{feff}{text}");
        let units: Vec<u16> = marked.encode_utf16().collect();
        let is_printable = |unit: &u16| {
            let bytes = unit.to_le_bytes();
            bytes.iter().all(|byte| (b' '..=b'~').contains(byte))
        };
        let is_ambiguous =
            matches!(&units[..], [.., before, 0x0a01..=0x0a7e] if is_printable(before));

        let utf_16 = units.into_iter().flat_map(u16::to_le_bytes).collect();
        let expected = Some(text.as_bytes().to_vec());
        decode(marked.into_bytes()).ok() == expected
            && decode(utf_16).ok() == expected.filter(|_| !is_ambiguous)
    }

    #[test]
    fn utf_16_that_ends_like_a_line_of_ascii_is_refused_unless_a_line_end_follows() {
        assert!(decode(vec![0xff, 0xfe, 0x20, 0x20, 0x01, 0x0a]).is_err());
        for text in ["\u{2020}\u{a01}", "\u{2020}\u{a01}\n", "a\u{a01}"] {
            assert!(is_read_in_each_encoding(text), "{text:?}");
        }
    }

    properties! {
        fn any_text_is_read_in_each_encoding(text: String) -> bool {
            is_read_in_each_encoding(&text)
        }

        fn any_bytes_are_decoded_or_refused(bytes: Vec<u8>) -> bool {
            let length = bytes.len();
            decode(bytes).is_ok_and(|text| text.len() <= length * 2) || length > 1
        }
    }

    #[test]
    fn numbers_may_have_underscores_and_surrounding_spaces() {
        for right in ["1000", " 1000\r\n", "1_000", "\u{feff}1000", "+1000"] {
            assert_eq!(number(right), Some(1_000_u64), "{right:?}");
        }
        for wrong in [
            "", " ", "_", "1__0", "_1", "1_", "1 000", "1,000", "-1", "x",
        ] {
            assert_eq!(number::<u64>(wrong), None, "{wrong:?}");
        }
        assert_eq!(number::<u8>("256"), None);
    }
}
