//! `CONFIG GET`: the settings that clients and tools read.

use bytes::Bytes;

use crate::kv::resp::{Limits, Reply};

use super::unknown_sub;
use crate::kv::parse::table::is;
use crate::kv::store::glob;

/// The settings of Redis that have a true value here. They cannot be changed.
const SETTINGS: &[(&str, &str)] = &[
    // Every acknowledged write is synced.
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("cluster-enabled", "no"),
    ("databases", "1"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("notify-keyspace-events", ""),
    // Any node accepts writes.
    ("replica-read-only", "no"),
    ("save", ""),
    ("slave-read-only", "no"),
    // Idle connections stay open.
    ("timeout", "0"),
];

/// Returns the reply to `CONFIG` with these arguments.
pub(super) fn config(arguments: &[Bytes]) -> Reply {
    match arguments {
        [sub, patterns @ ..] if is(sub, "GET") && !patterns.is_empty() => {
            let patterns: Vec<_> = patterns.iter().map(|p| p.to_ascii_lowercase()).collect();
            let bulk = Limits::default().bulk_bytes_max.to_string();
            let settings = SETTINGS.iter().copied();
            let settings = settings.chain([("proto-max-bulk-len", &bulk[..])]);
            let mut budget = 100_000;
            let wanted = settings.filter(|(name, _)| {
                let mut patterns = patterns.iter();
                patterns.any(|pattern| glob::matches(pattern, name.as_bytes(), &mut budget))
            });
            Reply::Map(
                wanted
                    .map(|(name, value)| (Reply::text(name), Reply::text(value)))
                    .collect(),
            )
        }
        [sub] if is(sub, "GET") => {
            Reply::Error("ERR wrong number of arguments for 'config|get' command".to_string())
        }
        [sub, ..] => unknown_sub("CONFIG", sub),
        [] => unknown_sub("CONFIG", &Bytes::new()),
    }
}
