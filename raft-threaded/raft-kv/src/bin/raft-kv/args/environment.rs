//! Text files and environment variables, as editors and shells leave them.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

pub(crate) use raft_threaded::text::read_text;

const MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns the value of an environment variable, or `None` if it is empty or not set.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    without_frame(std::env::var_os(name)?)
}

/// Removes what `NAME=$(cat FILE)` and files with CRLF leave around a value: a byte-order mark and line ends.
fn without_frame(value: OsString) -> Option<OsString> {
    let mut bytes = value.as_bytes();
    bytes = bytes.strip_prefix(MARK).unwrap_or(bytes);
    while let Some((b'\r' | b'\n', rest)) = bytes.split_last() {
        bytes = rest;
    }
    (!bytes.is_empty()).then(|| OsString::from_vec(bytes.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_from_files_keep_only_their_own_spaces() {
        for (value, meant) in [
            ("open sesame ", Some("open sesame ")),
            ("\u{feff}sesame\r\n", Some("sesame")),
            ("\u{feff}\r\n", None),
            ("", None),
        ] {
            assert_eq!(without_frame(value.into()), meant.map(Into::into));
        }
    }
}
