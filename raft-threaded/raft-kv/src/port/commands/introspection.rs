//! `COMMAND` and `CONFIG GET`: the commands and settings of this server, for clients and tools.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::unknown_sub;
use crate::parse::ReplySize;
use crate::parse::table::{COMMANDS, Spec, is, syntax, wrong_arity};
use crate::port::connection::Repeating;
use crate::resp::{Limits, Reply, ReplyType};
use crate::store::{glob, parse_number};

/// The number of steps for all patterns and names of a command. Releases allow 10,000 for each name.
const PATTERN_STEPS: u64 = 10_000 * COMMANDS.len() as u64;

/// Returns the reply to `COMMAND` with these arguments.
///
/// `COMMAND DOCS` is an unknown subcommand on purpose: `redis-cli` then completes and explains commands from its own
/// complete documentation.
pub(super) fn describe(arguments: &[Bytes]) -> Reply {
    match arguments {
        [] => Reply::Array(COMMANDS.iter().map(one).collect()),
        [sub] if is(sub, "COUNT") => Reply::number(COMMANDS.len()),
        [sub] if is(sub, "INFO") => describe(&[]),
        [sub, names @ ..] if is(sub, "INFO") => expand(&describe_named(names)),
        [sub, rest @ ..] if is(sub, "LIST") => list(rest),
        [sub, command @ ..] if is(sub, "GETKEYS") => keys(command).unwrap_or_else(Reply::Error),
        [sub, ..] => unknown_sub("COMMAND", sub),
    }
}

/// Returns the reply to `COMMAND INFO` with these names.
pub(crate) fn describe_named(names: &[Bytes]) -> Repeating {
    static BY_NAME: LazyLock<BTreeMap<&[u8], usize>> = LazyLock::new(|| {
        COMMANDS
            .iter()
            .map(|spec| spec.name.as_bytes())
            .zip(0..)
            .collect()
    });
    // The first value is that of unknown names.
    let mut values = vec![Reply::Null];
    let mut described = vec![None; COMMANDS.len()];
    let mut uppercase = Vec::new();
    let elements = names.iter().map(|name| {
        name[..].clone_into(&mut uppercase);
        uppercase.make_ascii_uppercase();
        let Some(&command) = BY_NAME.get(&uppercase[..]) else {
            return 0;
        };
        *described[command].get_or_insert_with(|| {
            values.push(one(&COMMANDS[command]));
            values.len() - 1
        })
    });
    let elements = elements.collect();
    Repeating { values, elements }
}

/// Converts an array to a reply. Only transactions need long ones, so their limit applies first.
fn expand(array: &Repeating) -> Reply {
    let counts = Vec::from_iter(array.values.iter().map(Reply::values));
    let size = ReplySize::of_values(array.elements.iter().map(|index| counts[*index]).sum());
    let elements = array
        .elements
        .iter()
        .map(|index| array.values[*index].clone());
    size.refusal()
        .unwrap_or_else(|| Reply::Array(elements.collect()))
}

fn named(name: &Bytes) -> Option<&'static Spec> {
    COMMANDS.iter().find(|spec| is(name, spec.name))
}

fn one(spec: &Spec) -> Reply {
    let flags = spec.flags.iter().map(|flag| Reply::Simple(flag));
    let (first, last, step) = spec.keys;
    let set = |members| Reply::Array(members).typed(ReplyType::Set);
    Reply::Array(vec![
        Reply::text(spec.name.to_ascii_lowercase()),
        Reply::Integer(spec.arity),
        set(flags.collect()),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        // Clients of Redis 7 expect ACL categories, tips, key specifications and subcommands.
        set(Vec::new()),
        set(Vec::new()),
        set(Vec::new()),
        set(Vec::new()),
    ])
}

fn list(filter: &[Bytes]) -> Reply {
    let pattern = match filter {
        [] => None,
        [by, kind, pattern] if is(by, "FILTERBY") && is(kind, "PATTERN") => Some(pattern),
        // There are no modules.
        [by, kind, _] if is(by, "FILTERBY") && is(kind, "MODULE") => {
            return Reply::Array(Vec::new());
        }
        _ => return Reply::Error(syntax()),
    };
    let pattern = pattern.map(|pattern| pattern.to_ascii_lowercase());
    let names = COMMANDS.iter().map(|spec| spec.name.to_ascii_lowercase());
    let mut budget = PATTERN_STEPS;
    let names = names.filter(|name| {
        let matches = |pattern| glob::matches(pattern, name.as_bytes(), &mut budget);
        pattern.as_deref().is_none_or(matches)
    });
    let reply = Reply::Array(names.map(Reply::text).collect());
    unless_spent(budget, reply)
}

/// Replaces a reply that may be incomplete, because its patterns have used up their steps.
fn unless_spent(budget: u64, reply: Reply) -> Reply {
    if budget == 0 {
        return Reply::Error(format!(
            "ERR the patterns need more than {PATTERN_STEPS} steps: use shorter ones"
        ));
    }
    reply
}

/// Returns the keys among the words of a command.
fn keys(command: &[Bytes]) -> Result<Reply, String> {
    let spec = command.first().and_then(named);
    let spec = spec.ok_or("ERR Invalid command specified")?;
    if !spec.takes(command.len()) {
        return Err("ERR Invalid number of arguments specified for command".to_string());
    }
    if spec.flags.contains(&"movablekeys") {
        // `EVAL script numkeys key …`
        let count = parse_number(&command[2]).and_then(|count| usize::try_from(count).ok());
        let keys = count.and_then(|count| command[3..].get(..count));
        let keys = keys.ok_or("ERR Invalid arguments specified for command")?;
        Ok(Reply::of_words(keys))
    } else if spec.keys.0 == 0 {
        Err("ERR The command has no key arguments".to_string())
    } else {
        let keys = spec.keys_in(command).cloned();
        Ok(Reply::Array(keys.map(Reply::Bulk).collect()))
    }
}

/// The settings of Redis that have a true value here. They cannot be changed.
const SETTINGS: &[(&str, &str)] = &[
    // Every acknowledged write is synced.
    ("appendfsync", "always"),
    ("appendonly", "yes"),
    ("cluster-enabled", "no"),
    ("databases", "1"),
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
pub(super) fn config(arguments: &[Bytes], max_memory: u64) -> Reply {
    match arguments {
        [sub, patterns @ ..] if is(sub, "GET") && !patterns.is_empty() => {
            let patterns: Vec<_> = patterns.iter().map(|p| p.to_ascii_lowercase()).collect();
            let bulk = Limits::default().bulk_bytes_max.to_string();
            let settings = SETTINGS.iter().copied();
            let memory = max_memory.to_string();
            let settings = settings.chain([
                ("maxmemory", &memory[..]),
                ("proto-max-bulk-len", &bulk[..]),
            ]);
            let mut budget = PATTERN_STEPS;
            let wanted = settings.filter(|(name, _)| {
                let mut patterns = patterns.iter();
                patterns.any(|pattern| glob::matches(pattern, name.as_bytes(), &mut budget))
            });
            let reply = Reply::fields(wanted.map(|(name, value)| (name, Reply::text(value))));
            unless_spent(budget, reply)
        }
        [sub] if is(sub, "GET") => Reply::Error(wrong_arity("config|get")),
        [sub, ..] => unknown_sub("CONFIG", sub),
        [] => unknown_sub("CONFIG", &Bytes::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::table::split;

    fn asked(request: &str) -> Reply {
        describe(&split(request))
    }

    fn check(request: &str, expected: &[&str]) {
        let expected = expected.iter().map(|key| Reply::text(*key)).collect();
        assert_eq!(asked(request), Reply::Array(expected), "{request}");
    }

    #[test]
    fn the_keys_of_a_command_are_found_as_in_redis() {
        check("GETKEYS get a", &["a"]);
        check("getkeys MSET a 1 b 2", &["a", "b"]);
        check("GETKEYS set a 1 EX 5", &["a"]);
        check("GETKEYS del a b c", &["a", "b", "c"]);
        let refused = |request, error: &str| assert_eq!(asked(request), Reply::Error(error.into()));
        refused("GETKEYS ping", "ERR The command has no key arguments");
        refused("GETKEYS lpush a 1", "ERR Invalid command specified");
        refused("GETKEYS", "ERR Invalid command specified");
        let arity = "ERR Invalid number of arguments specified for command";
        refused("GETKEYS get", arity);
    }

    /// Regression: a pattern of megabytes was read once for each command, which took seconds.
    #[test]
    fn a_pattern_that_needs_too_many_steps_for_all_names_is_refused() {
        check("LIST FILTERBY PATTERN [ww]atch", &["watch"]);
        let long = format!("[{}]atch", "w".repeat(9_900));
        check(&format!("LIST FILTERBY PATTERN {long}"), &["watch"]);
        let long = format!("[{}]atch", "w".repeat(200_000));
        let refusal = Reply::Error(format!(
            "ERR the patterns need more than {PATTERN_STEPS} steps: use shorter ones"
        ));
        assert_eq!(asked(&format!("LIST FILTERBY PATTERN {long}")), refusal);
        assert_eq!(config(&split(&format!("GET {long}")), 0), refusal);
    }

    /// Regression: `COMMAND INFO` with 500,000 names blocked a node for a second.
    #[test]
    fn each_command_is_described_once_and_no_excessive_reply_is_built() {
        let all = Vec::from_iter(COMMANDS.iter().map(|spec| spec.name.to_lowercase().into()));
        assert_eq!(expand(&describe_named(&all)), asked("INFO"));
        let repeated = describe_named(&vec![Bytes::from("get"); 120_000]);
        assert_eq!(repeated.values.len(), 2);
        assert!(matches!(expand(&repeated), Reply::Error(_)));
    }

    #[test]
    fn commands_are_listed_by_pattern() {
        check("LIST FILTERBY PATTERN get", &["get"]);
        let matching = ["raft.status", "raft.stale"];
        check("LIST FILTERBY PATTERN Raft.Sta*", &matching);
        check("LIST FILTERBY MODULE search", &[]);
        assert_eq!(asked("LIST FILTERBY x"), Reply::Error(syntax()));
        let all = asked("LIST").into_array().expect("a list is an array");
        assert_eq!(Reply::number(all.len()), asked("COUNT"));
    }
}
