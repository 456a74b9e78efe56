//! Parsers for paths, which give `-` its usual meaning.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use raft_threaded::text::STANDARD_INPUT;

/// Returns a parser for a file to read.
pub(crate) fn input() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(to_read)
}

/// Returns a parser for a folder.
pub(crate) fn folder() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        // A node whose folder has this name already has to start with the same flags.
        if path.as_os_str() == "-" && !path.is_dir() {
            return Err("expected a folder, which cannot be standard input or output; write ./- for a folder of this name");
        }
        Ok(path)
    })
}

/// Replaces `-` with the path of standard input.
pub(crate) fn to_read(path: PathBuf) -> PathBuf {
    if path.as_os_str() == "-" {
        STANDARD_INPUT.into()
    } else {
        path
    }
}
