//! The server's log on standard error. A separate thread writes it, so that the node never waits for its reader.

use std::io::{self, IsTerminal};
use std::sync::Mutex;

use raft_threaded::split_list;
use raft_threaded::text::trimmed;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{Directive, EnvFilter};

use super::serve::locked;
use super::settings::LogFormat;
use crate::failure::{Failure, not_understood};

/// The maximum number of lines that wait to be written; further lines are dropped.
const WAITING_MAX: usize = 10_000;

/// The guard of the writing thread, which stops when the guard is dropped.
static WRITING: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Writes all pending lines when it is dropped, unless the reader of standard error blocks.
pub(crate) struct Log;

impl Drop for Log {
    fn drop(&mut self) {
        finish();
    }
}

/// Starts logging; a server continues if its log cannot be written.
pub(crate) fn start(filters: &[String], format: Option<LogFormat>) -> Result<Log, Failure> {
    let filter = combine(filters)?;
    let (lines, writing) = NonBlockingBuilder::default()
        .buffered_lines_limit(WAITING_MAX)
        .thread_name("raft-log-lines")
        .finish(io::stderr());
    *locked(&WRITING) = Some(writing);
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(lines)
        .with_ansi(io::stderr().is_terminal());
    match format {
        Some(LogFormat::Json) => log.json().flatten_event(true).init(),
        Some(LogFormat::Text) | None => log.init(),
    }
    die_of_panics();
    Ok(Log)
}

/// Adds filters up. The last level for a module counts.
fn combine(filters: &[String]) -> Result<EnvFilter, Failure> {
    let mut parts = Vec::new();
    for filter in filters {
        let wrong = |error: String| not_understood(format!("--log {filter}: {error}"));
        for part in split_list(&read(filter).map_err(wrong)?) {
            let part = part.parse::<Directive>();
            parts.push(part.map_err(|error| wrong(error.to_string()))?);
        }
    }
    if parts.is_empty() {
        return Ok(EnvFilter::new("info"));
    }
    let none = EnvFilter::default();
    Ok(parts.into_iter().fold(none, EnvFilter::add_directive))
}

/// Returns a filter in the spelling that the library reads. The library takes any unknown word for the name of a module, so
/// after a typing error nothing would be logged.
fn read(filter: &str) -> Result<String, String> {
    let parts: Vec<String> = split_list(filter)
        .iter()
        .map(|part| read_part(part))
        .collect();
    if !parts.is_empty() && parts.iter().all(|part| is_unknown_word(part)) {
        let expected = "error, warn, info or debug, or a filter such as raft=debug";
        return Err(format!("expected {expected}, found {}", trimmed(filter)));
    }
    Ok(parts.join(","))
}

fn read_part(part: &str) -> String {
    let part = part.replace("raft-", "raft_");
    match part.rsplit_once('=') {
        Some((module, level)) => format!("{module}={}", level_of(level)),
        None => level_of(&part).to_string(),
    }
}

/// Returns whether a part of a filter is a single word that is neither a level nor a module of this program.
fn is_unknown_word(part: &str) -> bool {
    let is_level = part.parse::<tracing::level_filters::LevelFilter>().is_ok();
    !is_level && !part.starts_with("raft") && !part.contains(['=', '['])
}

/// Returns the name that the library has for a level.
fn level_of(word: &str) -> &str {
    match word.to_ascii_lowercase().as_str() {
        "warning" => "warn",
        "none" => "off",
        _ => word,
    }
}

fn finish() {
    drop(locked(&WRITING).take());
}

/// Threads whose panic ends the server, after it has saved a recording.
const ENDED_BY_SERVER: [&str; 2] = ["raft-replica", "raft-standby"];

/// Aborts the process if any other thread panics: a server without one of its threads must not continue.
fn die_of_panics() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        if ENDED_BY_SERVER.contains(&thread.name().unwrap_or_default()) {
            report(panic);
            return;
        }
        // Write the lines that led to the panic first.
        finish();
        report(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filters_add_up() {
        let check = |filters: &[&str], expected: &str| {
            let filters = Vec::from_iter(filters.iter().map(ToString::to_string));
            assert_eq!(combine(&filters).unwrap().to_string(), expected);
        };
        check(&["raft=debug", "warn"], "raft=debug,warn");
        check(&["warn raft=debug;"], "raft=debug,warn");
        check(&["debug", "warn"], "warn");
        check(&[""], "info");
        check(&[], "info");
    }

    /// Regression: with `--log "debug "`, `--log warning` or a typing error, nothing was logged.
    #[test]
    fn log_filters_are_read_as_meant() {
        let typed = "warn, raft-threaded = debug,raft_kv::serve,rustls=WARNING";
        let expected = "warn,raft_threaded=debug,raft_kv::serve,rustls=warn";
        assert_eq!(read(typed).unwrap(), expected);
        for (typed, expected) in [(" debug ", "debug"), ("Warning", "warn"), ("none", "off")] {
            assert_eq!(read(typed).unwrap(), expected);
        }
        // Names of modules are prefixes, and other parts may name those of other programs.
        for typed in [
            "raft",
            "raft=debug",
            "warn,other",
            "[span{a=b}]=debug",
            "3",
            "",
        ] {
            assert_eq!(read(typed).unwrap(), typed);
        }
        for typed in ["inof", "inof,", "verbose,all"] {
            let error = read(typed).unwrap_err();
            assert!(error.starts_with("expected error, warn"), "{error}");
        }
    }
}
