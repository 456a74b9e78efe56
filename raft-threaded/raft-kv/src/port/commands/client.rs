//! `CLIENT LIST`, `INFO`, `KILL`, `SETINFO`, `NO-EVICT` and `NO-TOUCH`, in the format of Redis 7.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use mio::Token;
use raft_core::Time;

use crate::parse::admin_words::number;
use crate::parse::table::{is, shown, syntax};
use crate::port::connection::Connection;
use crate::port::connection::access::Permission;
use crate::resp::{Protocol, Reply};

/// The total length of the names in a list above which long ones are shortened. It copies them.
const LISTED_NAME_BYTES_MAX: usize = 20 << 20;

/// Executes a subcommand of `CLIENT`. Returns `None` for one that only concerns the connection itself.
///
/// The connections to end are marked, and returned.
pub(crate) fn answer(
    words: &[Bytes],
    own: Token,
    connections: &mut BTreeMap<Token, Connection>,
    now: Time,
) -> Option<(Reply, Vec<Token>)> {
    let (sub, rest) = words.split_first()?;
    let mut killed = Vec::new();
    let reply = if is(sub, "LIST") {
        list(rest, connections, now)
    } else if is(sub, "INFO") && rest.is_empty() {
        let line = connections.get(&own).map(|own| line(own, &own.name, now));
        Ok(Reply::verbatim(line.unwrap_or_default()))
    } else if is(sub, "KILL") {
        kill(rest, own, connections, now, &mut killed)
    } else if is(sub, "SETINFO") {
        let own = connections.get_mut(&own)?;
        own.library.set_info(rest)
    } else if is(sub, "NO-EVICT") || is(sub, "NO-TOUCH") {
        // Nothing is evicted here, and no key has a time of last use.
        match rest {
            [word] if is(word, "ON") || is(word, "OFF") => Ok(Reply::OK),
            _ => Err(syntax()),
        }
    } else {
        return None;
    };
    Some((reply.unwrap_or_else(Reply::Error), killed))
}

fn list(
    words: &[Bytes],
    connections: &BTreeMap<Token, Connection>,
    now: Time,
) -> Result<Reply, String> {
    let is_listed: Box<dyn Fn(&Connection) -> bool> = match words {
        [] => Box::new(|_| true),
        [option, kind] if is(option, "TYPE") => {
            let normal = is_normal(kind)?;
            Box::new(move |_| normal)
        }
        [option, ids @ ..] if is(option, "ID") && !ids.is_empty() => {
            let ids: Option<BTreeSet<u64>> = ids.iter().map(|id| number(id)).collect();
            let ids = ids.ok_or("ERR Invalid client ID")?;
            Box::new(move |connection| ids.contains(&connection.id))
        }
        _ => return Err(syntax()),
    };
    let listed = connections
        .values()
        .filter(|connection| is_listed(connection));
    let name_bytes: usize = listed.clone().map(|connection| connection.name.len()).sum();
    let lines = listed.map(|connection| {
        if name_bytes > LISTED_NAME_BYTES_MAX {
            line(connection, connection.short_name(), now)
        } else {
            line(connection, &connection.name, now)
        }
    });
    Ok(Reply::verbatim(lines.collect()))
}

/// Whether a type of clients is the only one that exists here.
fn is_normal(kind: &Bytes) -> Result<bool, String> {
    let others = ["master", "replica", "slave", "pubsub"];
    if is(kind, "NORMAL") {
        Ok(true)
    } else if others.iter().any(|other| is(kind, other)) {
        Ok(false)
    } else {
        let kind = shown(kind);
        Err(format!("ERR Unknown client type '{kind}'"))
    }
}

/// Returns the line of one client. Fields of Redis without a meaning here are 0, or -1 for `fd`.
fn line(connection: &Connection, name: &[u8], now: Time) -> String {
    let seconds = |since: Time| (now - since).0 / 1_000_000_000;
    let local = connection
        .local_address()
        .map(|address| address.to_string());
    let age = seconds(connection.since);
    let idle = seconds(connection.active);
    let queued = connection.transaction.queued_commands();
    let flag = if queued.is_some() { "x" } else { "N" };
    let multi = queued.map_or_else(|| "-1".to_string(), |count| count.to_string());
    let (input, output) = connection.buffered();
    let protocol = match connection.protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    format!(
        "id={} addr={} laddr={} fd=-1 name={} age={age} idle={idle} flags={flag} db=0 sub=0 psub=0 ssub=0 \
         multi={multi} qbuf={input} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem={output} \
         tot-mem={} events=r cmd={} user=default redir=-1 resp={protocol} lib-name={} lib-ver={}\n",
        connection.id,
        connection.from,
        local.unwrap_or_default(),
        String::from_utf8_lossy(name),
        connection.bytes(),
        plain(&connection.last_command).to_lowercase(),
        plain(&connection.library.name),
        plain(&connection.library.version),
    )
}

/// Returns a text without characters that would end its field or line.
fn plain(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.replace(
        |letter: char| letter.is_whitespace() || letter.is_control(),
        "_",
    )
}

/// The connections to end: all that match every given filter.
#[derive(Debug, Default)]
struct Filter<'a> {
    id: Option<u64>,
    from: Option<&'a Bytes>,
    at: Option<&'a Bytes>,
    user: Option<&'a Bytes>,
    /// The minimum age in seconds.
    age: Option<u64>,
    /// Whether the type is one that does not exist here.
    is_other: bool,
    includes_own: bool,
}

impl<'a> Filter<'a> {
    fn parse(words: &'a [Bytes]) -> Result<Self, String> {
        let (pairs, rest) = words.as_chunks::<2>();
        if pairs.is_empty() || !rest.is_empty() {
            return Err(syntax());
        }
        let mut filter = Self::default();
        for [option, value] in pairs {
            let positive = || number(value).filter(|number: &u64| *number > 0);
            match option.to_ascii_uppercase().as_slice() {
                b"ID" => {
                    let id = positive().ok_or("ERR client-id should be greater than 0")?;
                    filter.id = Some(id);
                }
                b"ADDR" => filter.from = Some(value),
                b"LADDR" => filter.at = Some(value),
                b"USER" => filter.user = Some(value),
                b"MAXAGE" => {
                    let age = positive().ok_or("ERR maxage is not an integer or out of range")?;
                    filter.age = Some(age);
                }
                b"TYPE" => filter.is_other = !is_normal(value)?,
                b"SKIPME" if is(value, "NO") => filter.includes_own = true,
                b"SKIPME" if is(value, "YES") => filter.includes_own = false,
                _ => return Err(syntax()),
            }
        }
        Ok(filter)
    }

    fn matches(&self, connection: &Connection, is_own: bool, now: Time) -> bool {
        let is_at = |wanted: Option<&Bytes>, address: Option<SocketAddr>| {
            let is_it =
                |wanted: &Bytes| address.is_some_and(|address| *wanted == address.to_string());
            wanted.is_none_or(is_it)
        };
        let is_user = connection.permission() != Permission::Unauthenticated;
        let seconds = (now - connection.since).0 / 1_000_000_000;
        (self.includes_own || !is_own)
            && !self.is_other
            && self.id.is_none_or(|id| id == connection.id)
            && is_at(self.from, Some(connection.from))
            && is_at(self.at, connection.local_address())
            && self.user.is_none_or(|user| is_user && user == "default")
            && self.age.is_none_or(|age| seconds >= age)
    }
}

fn kill(
    words: &[Bytes],
    own: Token,
    connections: &mut BTreeMap<Token, Connection>,
    now: Time,
    killed: &mut Vec<Token>,
) -> Result<Reply, String> {
    let mut filter = Filter::default();
    match words {
        // The old form with an address alone also ends the own connection, and returns no number.
        [address] => (filter.from, filter.includes_own) = (Some(address), true),
        _ => filter = Filter::parse(words)?,
    }
    for (token, connection) in connections {
        if filter.matches(connection, *token == own, now) {
            connection.kill(*token == own);
            killed.push(*token);
        }
    }
    match words {
        [_] if killed.is_empty() => Err("ERR No such client".to_string()),
        [_] => Ok(Reply::OK),
        _ => Ok(Reply::number(killed.len())),
    }
}
