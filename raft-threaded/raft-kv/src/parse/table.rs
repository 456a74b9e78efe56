//! The table of commands, and their parsers.

use core::mem::take;
use std::borrow::Cow;

use bytes::Bytes;
use raft_core::Span;
use raft_threaded::front::{AdminOp, LeaderOp, LocalOp};

use super::admin_words::number;
use super::{
    Local, Parsed, Reads, Routine, Until, Wait, admin, consistency, keys, scripts, sessions,
};
use crate::compute::commands::{Computed, MILLISECOND, SECOND, put};
use crate::store::{COMMANDS_VERSION, Condition, Expiry, KvCommand, KvQuery, parse_number};

/// The description of a command, as `COMMAND` returns it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    pub(crate) name: &'static str,
    /// The number of words, including the name; negative if it is a minimum.
    pub(crate) arity: i64,
    pub(crate) flags: &'static [&'static str],
    /// The positions of the keys: first, last, step.
    pub(crate) keys: (i64, i64, i64),
    parse: Parse,
}

impl Spec {
    /// Whether the command may have this number of words.
    pub(crate) fn takes(&self, words: usize) -> bool {
        let words = i64::try_from(words).unwrap_or(i64::MAX);
        words == self.arity || (self.arity < 0 && words >= -self.arity)
    }

    /// Returns the keys among the words of a command, unless their positions vary.
    pub(crate) fn keys_in<'a>(
        &self,
        words: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let (first, last, step) = self.keys;
        let place = |place: i64| usize::try_from(place).unwrap_or(usize::MAX);
        // A negative position counts from the end.
        let end = if last < 0 {
            words.len()
        } else {
            place(last) + 1
        };
        let keys = words[..end].iter().skip(place(first).max(1));
        keys.step_by(place(step).max(1))
    }

    /// Parses the arguments of the command.
    pub(crate) fn parse(&self, arguments: &mut [Bytes]) -> Result<Parsed, String> {
        match self.parse {
            Parse::Replicated(parse) => parse(arguments),
            Parse::Taking(parse) => parse(arguments),
            Parse::Local(what) => Ok(Parsed::Local(what(arguments))),
        }
    }
}

/// The parser of a command.
#[derive(Clone, Copy, Debug)]
enum Parse {
    Replicated(Parser),
    /// The same, but may move the arguments out instead of cloning them, as the most frequent commands do.
    Taking(fn(&mut [Bytes]) -> Result<Parsed, String>),
    Local(fn(&[Bytes]) -> Local),
}

const READ: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write", "fast"];
const LOCAL: &[&str] = &["loading", "stale", "fast"];
const SCRIPT: &[&str] = &["noscript", "movablekeys"];
const SCRIPT_READ: &[&str] = &["readonly", "noscript", "movablekeys"];
const ADMIN: &[&str] = &["admin", "noscript", "loading", "stale"];

/// All commands, in the order in which `COMMAND` lists them. The search for a command begins with the most frequent ones.
pub(crate) const COMMANDS: &[Spec] = if cfg!(feature = "scripts") {
    TABLE
} else {
    TABLE.split_at(TABLE.len() - SCRIPT_COMMANDS).0
};
/// The number of commands at the end of the table that need the interpreter.
const SCRIPT_COMMANDS: usize = 5;

const TABLE: &[Spec] = &[
    taking("GET", 2, READ, |a| read(KvQuery::Get(take(&mut a[1])))),
    taking("SET", -3, WRITE, set),
    spec("PING", -1, LOCAL, (0, 0, 0), ping),
    local("ECHO", 2, |a| Local::Echo(a[1].clone())),
    local("HELLO", -1, |a| Local::Hello(a[1..].to_vec())),
    local("AUTH", -2, |a| Local::Auth(a[1..].to_vec())),
    spec("SELECT", 2, LOCAL, (0, 0, 0), |a| {
        let database = parse_number(&a[1]).ok_or_else(not_an_integer)?;
        Ok(Parsed::Local(Local::Select(database)))
    }),
    local("QUIT", -1, |_| Local::Quit),
    local("RESET", 1, |_| Local::Reset),
    local("COMMAND", -1, |a| Local::Command(a[1..].to_vec())),
    local("CONFIG", -2, |a| Local::Config(a[1..].to_vec())),
    local("CLIENT", -2, |a| Local::Client(a[1..].to_vec())),
    local("SLOWLOG", -2, |a| Local::SlowLog(a[1..].to_vec())),
    local("FUNCTION", -2, |a| Local::Function(a[1..].to_vec())),
    local("READONLY", 1, |_| Local::Reads(Some(Reads::Stale(None)))),
    local("READWRITE", 1, |_| Local::Reads(Some(Reads::default()))),
    spec("RAFT.READS", -1, LOCAL, (0, 0, 0), consistency::reads),
    local("TIME", 1, |_| Local::Time),
    local("INFO", -1, |a| Local::Info(a[1..].to_vec())),
    local("ROLE", 1, |_| Local::Role),
    local("RAFT.STATUS", 1, |_| Local::RaftStatus),
    local("RAFT.MEMBERS", 1, |_| Local::RaftMembers),
    local("RAFT.CLUSTER", 1, |_| Local::RaftCluster),
    admin_op("RAFT.INIT", -2, admin::init),
    admin_op("RAFT.ATTACH", -2, admin::attach),
    admin_op("RAFT.DETACH", -2, admin::change_each),
    admin_op("RAFT.REPLACE", -2, admin::replace),
    admin_op("RAFT.PROMOTE", -2, admin::change_each),
    admin_op("RAFT.DEMOTE", -2, admin::change_each),
    admin_op("RAFT.ALLOWWRITES", 1, admin::allow_writes),
    admin_op("RAFT.MOVE", -2, admin::set_address),
    admin_op("RAFT.TRANSFER", -1, admin::transfer),
    admin_op("RAFT.STEPDOWN", 1, |_| {
        Ok(Parsed::Admin(AdminOp::Leader(LeaderOp::StepDown)))
    }),
    admin_op("RAFT.CAMPAIGN", 1, |_| {
        Ok(Parsed::Admin(AdminOp::Leader(LeaderOp::Campaign)))
    }),
    admin_op("RAFT.SOLO", -1, admin::solo),
    admin_op("RAFT.RESET", -1, admin::reset),
    admin_op("RAFT.SNAPSHOT", -1, admin::snapshot),
    admin_op("RAFT.AGREE", 1, |_| {
        Ok(Parsed::Admin(AdminOp::AgreeVersion(COMMANDS_VERSION)))
    }),
    admin_op("RAFT.RECORD", 1, |_| {
        Ok(Parsed::Admin(AdminOp::Local(LocalOp::Record)))
    }),
    admin_op("RAFT.HISTORY", 2, |a| {
        let number = number(&a[1]).ok_or_else(not_an_integer)?;
        Ok(Parsed::Admin(AdminOp::Local(LocalOp::History(number))))
    }),
    spec("RAFT.SESSION", 1, WRITE, (0, 0, 0), |_| Ok(Parsed::Session)),
    spec("RAFT.ONCE", -4, WRITE, (0, 0, 0), sessions::once),
    spec("RAFT.STALE", -2, READ, (0, 0, 0), consistency::stale),
    spec("WAIT", 3, LOCAL, (0, 0, 0), |a| wait(a, Until::Replicas)),
    spec("RAFT.WAIT", 3, LOCAL, (0, 0, 0), |a| {
        wait(a, Until::Applied)
    }),
    local("MULTI", 1, |_| Local::Multi),
    local("DISCARD", 1, |_| Local::Discard),
    local("UNWATCH", 1, |_| Local::Unwatch),
    spec("EXEC", 1, LOCAL, (0, 0, 0), |_| Ok(Parsed::Exec)),
    spec("WATCH", -2, LOCAL, (1, -1, 1), |a| {
        Ok(Parsed::Watch(a[1..].to_vec()))
    }),
    spec("SETNX", 3, WRITE, (1, 1, 1), |a| {
        let key = a[1].clone();
        let value = a[2].clone();
        write(KvCommand::SetNx { key, value })
    }),
    spec("GETSET", 3, WRITE, (1, 1, 1), |a| {
        write(KvCommand::Set {
            key: a[1].clone(),
            value: a[2].clone(),
            condition: Condition::Always,
            get: true,
            expiry: Expiry::Never,
        })
    }),
    spec("SETEX", 4, WRITE, (1, 1, 1), |a| set_ending(a, SECOND)),
    taking("PSETEX", 4, WRITE, |a| set_ending(a, MILLISECOND)),
    spec("GETEX", -2, WRITE, (1, 1, 1), keys::get_ex),
    spec("EXPIRE", -3, WRITE, (1, 1, 1), keys::expire),
    spec("PEXPIRE", -3, WRITE, (1, 1, 1), keys::expire),
    spec("EXPIREAT", -3, WRITE, (1, 1, 1), keys::expire),
    spec("PEXPIREAT", -3, WRITE, (1, 1, 1), keys::expire),
    spec("EXPIRETIME", 2, READ, (1, 1, 1), keys::expire_time),
    spec("PEXPIRETIME", 2, READ, (1, 1, 1), keys::expire_time),
    spec("PERSIST", 2, WRITE, (1, 1, 1), |a| {
        write(KvCommand::Persist(a[1].clone()))
    }),
    taking("TTL", 2, READ, |a| read(KvQuery::Ttl(a[1].clone()))),
    taking("PTTL", 2, READ, |a| read(KvQuery::PTtl(a[1].clone()))),
    spec("GETDEL", 2, WRITE, (1, 1, 1), |a| {
        write(KvCommand::GetDel(a[1].clone()))
    }),
    spec("MGET", -2, READ, (1, -1, 1), |a| {
        read(KvQuery::MGet(a[1..].to_vec()))
    }),
    spec("MSET", -3, WRITE, (1, -1, 2), |a| {
        write(KvCommand::MSet(keys::pairs(a, "mset")?))
    }),
    spec("MSETNX", -3, WRITE, (1, -1, 2), keys::mset_nx),
    spec("DEL", -2, WRITE, (1, -1, 1), delete),
    spec("UNLINK", -2, WRITE, (1, -1, 1), delete),
    spec("EXISTS", -2, READ, (1, -1, 1), exists),
    spec("TOUCH", -2, READ, (1, -1, 1), exists),
    spec("RENAME", 3, WRITE, (1, 2, 1), keys::rename_key),
    spec("RENAMENX", 3, WRITE, (1, 2, 1), keys::rename_key),
    spec("COPY", -3, WRITE, (1, 2, 1), keys::copy_key),
    spec("INCR", 2, WRITE, (1, 1, 1), |a| add(&a[1], Some(1))),
    spec("DECR", 2, WRITE, (1, 1, 1), |a| add(&a[1], Some(-1))),
    taking("INCRBY", 3, WRITE, |a| add(&a[1], parse_number(&a[2]))),
    spec("DECRBY", 3, WRITE, (1, 1, 1), |a| {
        add(&a[1], parse_number(&a[2]).and_then(i64::checked_neg))
    }),
    spec("INCRBYFLOAT", 3, WRITE, (1, 1, 1), keys::incr_by_float),
    spec("APPEND", 3, WRITE, (1, 1, 1), |a| {
        let key = a[1].clone();
        let value = a[2].clone();
        write(KvCommand::Append { key, value })
    }),
    taking("STRLEN", 2, READ, |a| read(KvQuery::StrLen(a[1].clone()))),
    spec("GETRANGE", 4, READ, (1, 1, 1), keys::get_range),
    spec("SUBSTR", 4, READ, (1, 1, 1), keys::get_range),
    spec("SETRANGE", 4, WRITE, (1, 1, 1), keys::set_range_of),
    taking("TYPE", 2, READ, |a| read(KvQuery::Type(a[1].clone()))),
    spec("SCAN", -2, READ, (0, 0, 0), scan),
    spec("KEYS", 2, READ, (0, 0, 0), keys::keys),
    spec("RANDOMKEY", 1, READ, (0, 0, 0), keys::random_key),
    spec("DBSIZE", 1, READ, (0, 0, 0), |_| read(KvQuery::DbSize)),
    spec("FLUSHALL", -1, WRITE, (0, 0, 0), flush_all),
    spec("FLUSHDB", -1, WRITE, (0, 0, 0), flush_all),
    // These stay last: see `SCRIPT_COMMANDS`.
    spec("EVAL", -3, SCRIPT, (0, 0, 0), scripts::eval),
    spec("EVALSHA", -3, SCRIPT, (0, 0, 0), scripts::eval),
    spec("EVAL_RO", -3, SCRIPT_READ, (0, 0, 0), scripts::eval),
    spec("EVALSHA_RO", -3, SCRIPT_READ, (0, 0, 0), scripts::eval),
    spec("SCRIPT", -2, SCRIPT_READ, (0, 0, 0), scripts::manage),
];

type Parser = fn(&[Bytes]) -> Result<Parsed, String>;

const fn spec(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: (i64, i64, i64),
    parse: Parser,
) -> Spec {
    Spec {
        name,
        arity,
        flags,
        keys,
        parse: Parse::Replicated(parse),
    }
}

/// Describes a command with one key whose parser may move the arguments out.
const fn taking(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    parse: fn(&mut [Bytes]) -> Result<Parsed, String>,
) -> Spec {
    Spec {
        name,
        arity,
        flags,
        keys: (1, 1, 1),
        parse: Parse::Taking(parse),
    }
}

/// Describes a command that the node answers alone.
const fn local(name: &'static str, arity: i64, what: fn(&[Bytes]) -> Local) -> Spec {
    Spec {
        name,
        arity,
        flags: LOCAL,
        keys: (0, 0, 0),
        parse: Parse::Local(what),
    }
}

/// Describes an administrative command.
const fn admin_op(name: &'static str, arity: i64, parse: Parser) -> Spec {
    spec(name, arity, ADMIN, (0, 0, 0), parse)
}

/// Parses a request.
pub(crate) fn parse(arguments: &mut [Bytes]) -> Result<Parsed, String> {
    find(arguments)?.parse(arguments)
}

/// Returns the description of a command, or an error if there is none or the number of arguments is wrong.
pub(crate) fn find(arguments: &[Bytes]) -> Result<&'static Spec, String> {
    let name = &arguments[0][..];
    let mut known = COMMANDS.iter();
    let known = known.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name));
    let Some(spec) = known else {
        let name = String::from_utf8_lossy(name);
        return Err(unknown(&name, &arguments[1..]));
    };
    if !spec.takes(arguments.len()) {
        return Err(wrong_arity(&spec.name.to_ascii_lowercase()));
    }
    Ok(spec)
}

/// Returns the error for an unknown command, in the words of Redis.
fn unknown(name: &str, rest: &[Bytes]) -> String {
    let name: String = name.chars().take(128).collect();
    let mut error = format!("ERR unknown command '{name}', with args beginning with: ");
    for argument in rest.iter().take(4) {
        let shown = &argument[..argument.len().min(32)];
        error.push_str(&format!("'{}' ", String::from_utf8_lossy(shown)));
    }
    error
}

/// Compares a word with an option or subcommand, ignoring case.
pub(crate) fn is(word: &Bytes, expected: &str) -> bool {
    word.eq_ignore_ascii_case(expected.as_bytes())
}

/// Whether the second word of a command belongs to its name.
pub(crate) fn has_subcommands(name: &Bytes) -> bool {
    let names = [
        "CLIENT", "CONFIG", "COMMAND", "FUNCTION", "SCRIPT", "SLOWLOG",
    ];
    names.iter().any(|known| is(name, known))
}

/// Returns the start of a word, shortened for errors.
pub(crate) fn shown(word: &Bytes) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(64)])
}

pub(crate) fn wrong_arity(command: &str) -> String {
    format!("ERR wrong number of arguments for '{command}' command")
}

pub(crate) fn syntax() -> String {
    "ERR syntax error".to_string()
}

pub(crate) fn not_an_integer() -> String {
    "ERR value is not an integer or out of range".to_string()
}

#[expect(clippy::unnecessary_wraps, reason = "the table's functions may fail")]
fn read(query: KvQuery) -> Result<Parsed, String> {
    Ok(Parsed::Read(query))
}

#[expect(clippy::unnecessary_wraps, reason = "the table's functions may fail")]
fn write(command: KvCommand) -> Result<Parsed, String> {
    Ok(Parsed::Write(command))
}

fn delete(arguments: &[Bytes]) -> Result<Parsed, String> {
    write(KvCommand::Del(arguments[1..].to_vec()))
}

fn exists(arguments: &[Bytes]) -> Result<Parsed, String> {
    read(KvQuery::Exists(arguments[1..].to_vec()))
}

fn ping(arguments: &[Bytes]) -> Result<Parsed, String> {
    match arguments {
        [_] => Ok(Parsed::Local(Local::Ping(None))),
        [_, message] => Ok(Parsed::Local(Local::Ping(Some(message.clone())))),
        _ => Err(wrong_arity("ping")),
    }
}

fn add(key: &Bytes, by: Option<i64>) -> Result<Parsed, String> {
    let by = by.ok_or_else(not_an_integer)?;
    let key = key.clone();
    write(KvCommand::IncrBy { key, by })
}

fn set(arguments: &mut [Bytes]) -> Result<Parsed, String> {
    let mut condition = Condition::Always;
    let mut get = false;
    let mut expiry = Expiry::Never;
    let mut time = None;
    let mut options = arguments[3..].iter();
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" if condition != Condition::Present => condition = Condition::Absent,
            b"XX" if condition != Condition::Absent => condition = Condition::Present,
            b"GET" => get = true,
            b"KEEPTTL" if time.is_none() => expiry = Expiry::Kept,
            _ if expiry == Expiry::Never => time = Some(keys::timed(option, options.next(), time)?),
            _ => return Err(syntax()),
        }
    }
    let mut time_of_day = None;
    if let Some((number, unit)) = time {
        expiry = keys::expiry(number, unit, "set")?;
        time_of_day = keys::time_of_day(number, unit);
    }
    // A computed command keeps its words.
    let own = |word: &mut Bytes| match time_of_day {
        Some(_) => word.clone(),
        None => take(word),
    };
    let command = KvCommand::Set {
        key: own(&mut arguments[1]),
        value: own(&mut arguments[2]),
        condition,
        get,
        expiry,
    };
    if let Some(time_of_day) = time_of_day {
        let set = Computed::Set(command, time_of_day);
        return Ok(Parsed::Routine(Routine::Computed(set)));
    }
    write(command)
}

fn set_ending(arguments: &[Bytes], unit: Span) -> Result<Parsed, String> {
    let command = arguments[0].to_ascii_lowercase();
    let command = String::from_utf8_lossy(&command);
    let expiry = keys::expiry(&arguments[2], (unit, false), &command)?;
    write(put(&arguments[1], arguments[3].clone(), expiry))
}

fn scan(arguments: &[Bytes]) -> Result<Parsed, String> {
    let text = core::str::from_utf8(&arguments[1]).ok();
    let Some(cursor) = text.and_then(|text| text.parse().ok()) else {
        return Err("ERR invalid cursor".to_string());
    };
    let mut pattern = None;
    let mut count = 10;
    let mut kind = None;
    let (options, rest) = arguments[2..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(syntax());
    }
    for [option, value] in options {
        match option.to_ascii_uppercase().as_slice() {
            b"MATCH" => pattern = Some(value.clone()),
            b"TYPE" => kind = Some(value.clone()),
            b"COUNT" => match parse_number(value).ok_or_else(not_an_integer)? {
                number @ 1.. => count = number.unsigned_abs(),
                _ => return Err(syntax()),
            },
            _ => return Err(syntax()),
        }
    }
    read(KvQuery::Scan {
        cursor,
        pattern,
        count,
        kind,
    })
}

/// Parses `WAIT replicas milliseconds` and `RAFT.WAIT index milliseconds`.
fn wait(arguments: &[Bytes], until: fn(u64) -> Until) -> Result<Parsed, String> {
    let numbers = number(&arguments[1]).zip(number(&arguments[2]));
    let (wanted, millis) = numbers.ok_or_else(not_an_integer)?;
    Ok(Parsed::Wait(Wait {
        until: until(wanted),
        timeout: (millis > 0).then(|| Span::from_millis(millis)),
    }))
}

fn flush_all(arguments: &[Bytes]) -> Result<Parsed, String> {
    match arguments.get(1).map(|mode| mode.to_ascii_uppercase()) {
        None => write(KvCommand::FlushAll),
        Some(mode) if mode == b"SYNC" || mode == b"ASYNC" => write(KvCommand::FlushAll),
        Some(_) => Err(syntax()),
    }
}

/// Splits a request at its spaces, for tests.
#[cfg(test)]
pub(crate) fn split(request: &str) -> Vec<Bytes> {
    let words = request.split(' ');
    words.map(|word| Bytes::from(word.to_string())).collect()
}

#[cfg(test)]
pub(crate) fn parse_text(request: &str) -> Result<Parsed, String> {
    parse(&mut split(request))
}

/// Returns the parsed request or the error as text, for tests.
#[cfg(test)]
pub(crate) fn says(request: &str) -> String {
    match parse_text(request) {
        Ok(parsed) => format!("{parsed:?}"),
        Err(error) => error,
    }
}

/// Checks the requests of a transcript. Each follows a `>`, and the next line has what [`says`] returns for it.
#[cfg(test)]
pub(super) fn check_transcript(transcript: &str) {
    for case in transcript.split("> ").skip(1) {
        let (request, expected) = case.split_once('\n').unwrap();
        assert_eq!(says(request), expected.trim(), "{request}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_INTEGER: &str = "ERR value is not an integer or out of range";

    #[test]
    fn errors_are_worded_as_in_redis() {
        check_transcript(
            "> get
             ERR wrong number of arguments for 'get' command
             > mset a 1 b
             ERR wrong number of arguments for 'mset' command
             > ping a b
             ERR wrong number of arguments for 'ping' command",
        );
        for request in ["set a 1 NX XX", "set a 1 EX", "set a 1 EX 1 KEEPTTL"] {
            assert_eq!(says(request), "ERR syntax error", "{request}");
        }
        assert_eq!(says("incrby a x"), NO_INTEGER);
        assert_eq!(says("decrby a -9223372036854775808"), NO_INTEGER);
        assert_eq!(says("scan x"), "ERR invalid cursor");
        let unknown = "ERR unknown command 'lpush', with args beginning with: 'a' '1' ";
        assert_eq!(says("lpush a 1"), unknown);
        for zero in [
            "set a 1 EX 0",
            "setex a 0 1",
            "set a 1 PX 9223372036854775807",
        ] {
            let expected = "ERR invalid expire time in 'set";
            assert!(says(zero).starts_with(expected), "{zero}");
        }
    }

    #[test]
    fn names_and_options_are_read_in_any_case() {
        assert_eq!(says("sEt a 1 nx GeT"), says("SET a 1 NX GET"));
        assert!(says("Scan 0 match a* Count 5").starts_with("Read(Scan"));
    }

    #[test]
    fn invalid_numbers_of_waits_are_refused() {
        for request in ["WAIT 1 -1", "RAFT.WAIT x 0", "RAFT.WAIT 1.5 0"] {
            assert_eq!(says(request), NO_INTEGER, "{request}");
        }
    }
}
