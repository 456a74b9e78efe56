//! Commands that a node answers without a message to other nodes.

pub(crate) mod client;
pub(crate) mod consistency;
pub(crate) mod info;
mod introspection;
mod status;
pub(crate) mod wait;

use bytes::Bytes;
use raft_core::ClusterId;
use raft_threaded::ServerStatus;

use self::info::{Facts, RAFT_KV_VERSION};
pub(super) use self::introspection::describe_named;
use self::introspection::{config, describe};
use super::connection::access::{Access, Permission};
use super::connection::{Connection, SHORT_NAME_BYTES};
use crate::compute::commands;
use crate::parse::table::{self, is, shown};
use crate::parse::{Local, admin};
use crate::resp::{Protocol, REDIS_VERSION, Reply};
use crate::store::parse_number;

/// The state of the node and its clients that replies need.
pub(crate) struct NodeView<'a> {
    pub(crate) access: &'a Access,
    pub(crate) cluster: ClusterId,
    pub(crate) clients: usize,
    /// Whether the memory of the process does not allow a long name for the connection.
    pub(crate) refuses_long_name: bool,
    pub(crate) commands: u64,
    pub(super) facts: Facts,
    /// The number of scripts that this node keeps.
    pub(crate) scripts: usize,
    /// The quota for the data; 0 if there is none.
    pub(crate) max_memory: u64,
    /// Whether sessions take so much memory that some of their requests are refused.
    pub(crate) refuses_sessions: bool,
    pub(crate) status: &'a dyn Fn() -> ServerStatus,
}

/// Executes a local command.
pub(crate) fn answer(local: &Local, connection: &mut Connection, node: &NodeView<'_>) -> Reply {
    match local {
        Local::Ping(None) => Reply::Simple("PONG"),
        Local::Ping(Some(message)) | Local::Echo(message) => Reply::Bulk(message.clone()),
        Local::Hello(arguments) => hello(arguments, connection, node).unwrap_or_else(Reply::Error),
        Local::Auth(arguments) => {
            auth(arguments, connection, node.access).unwrap_or_else(Reply::Error)
        }
        Local::Select(database) => connection.database.select(*database),
        Local::Quit => {
            connection.closing = true;
            Reply::OK
        }
        Local::Reset => {
            connection.reset(node.access);
            Reply::Simple("RESET")
        }
        Local::Command(arguments) => describe(arguments),
        Local::Config(arguments) => config(arguments, node.max_memory),
        Local::Client(arguments) => client(arguments, connection, node),
        Local::SlowLog(_) => unreachable!("the front answers it"),
        Local::Function(arguments) => function(arguments),
        Local::Invalid(error) => Reply::Error(error.clone()),
        Local::Reads(None) => Reply::text(connection.reads.to_string()),
        Local::Reads(Some(reads)) => {
            connection.reads = *reads;
            Reply::OK
        }
        Local::Multi => connection.transaction.begin(),
        Local::Discard => connection.transaction.discard(),
        Local::Unwatch => connection.transaction.forget_watched(),
        Local::Time => commands::time(),
        Local::Info(sections) => info::info(sections, node),
        Local::Role => info::role_reply(&(node.status)()),
        Local::RaftCluster => Reply::text(node.cluster.to_string()),
        Local::RaftMembers => admin::members(&(node.status)()),
        Local::RaftStatus => match status::json(&(node.status)(), node.refuses_sessions) {
            Ok(json) => Reply::text(json),
            Err(error) => Reply::Error(format!("ERR {error}")),
        },
    }
}

fn auth(
    arguments: &[Bytes],
    connection: &mut Connection,
    access: &Access,
) -> Result<Reply, String> {
    let (name, password) = match arguments {
        [password] => (None, password),
        [name, password] => (Some(&name[..]), password),
        _ => return Err(table::syntax()),
    };
    let shown = access.authenticate(name, password, connection.permission());
    let permission = shown.inspect_err(|error| connection.complaint = wrong_password(error))?;
    connection.set_permission(permission);
    connection.keep_password(password, access);
    Ok(Reply::OK)
}

/// Returns what to log about a refused password, without the password.
fn wrong_password(error: &str) -> Option<String> {
    let is_wrong = error.starts_with("WRONGPASS");
    is_wrong.then(|| "the password is wrong".to_string())
}

fn hello(
    arguments: &[Bytes],
    connection: &mut Connection,
    node: &NodeView<'_>,
) -> Result<Reply, String> {
    let mut rest = arguments.iter();
    let protocol = match rest.next().map(|version| &version[..]) {
        None => connection.protocol,
        Some(b"2") => Protocol::Resp2,
        Some(b"3") => Protocol::Resp3,
        Some(version) if parse_number(version).is_none() => {
            return Err("ERR Protocol version is not an integer or out of range".to_string());
        }
        Some(_) => return Err("NOPROTO unsupported protocol version".to_string()),
    };
    let mut permission = connection.permission();
    let mut new_password = None;
    let mut new_name = None;
    while let Some(option) = rest.next() {
        match rest.next() {
            Some(name) if is(option, "AUTH") => {
                let password = rest.next().ok_or("ERR syntax error in HELLO")?;
                let shown = node.access.authenticate(Some(name), password, permission);
                permission =
                    shown.inspect_err(|error| connection.complaint = wrong_password(error))?;
                new_password = Some(password);
            }
            Some(name) if is(option, "SETNAME") => new_name = Some(name),
            _ => return Err("ERR syntax error in HELLO".to_string()),
        }
    }
    if permission == Permission::Unauthenticated {
        return Err("NOAUTH send the password first: HELLO 3 AUTH default <password>".to_string());
    }
    if let Some(name) = new_name {
        set_name(name, connection, node)?;
    }
    connection.set_permission(permission);
    if let Some(password) = new_password {
        connection.keep_password(password, node.access);
    }
    connection.protocol = protocol;
    let version = if protocol == Protocol::Resp3 { 3 } else { 2 };
    let fields = [
        // Clients look for the name and version of Redis.
        ("server", Reply::text("redis")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(version)),
        ("id", Reply::number(connection.id)),
        ("mode", Reply::text("standalone")),
        // Any node accepts writes.
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
        ("raft_kv_version", Reply::text(RAFT_KV_VERSION)),
    ];
    Ok(Reply::fields(fields))
}

fn client(arguments: &[Bytes], connection: &mut Connection, node: &NodeView<'_>) -> Reply {
    let sub = &arguments[0];
    let rest = &arguments[1..];
    match rest {
        [name] if is(sub, "SETNAME") => {
            set_name(name, connection, node).unwrap_or_else(Reply::Error)
        }
        [] if is(sub, "GETNAME") => {
            let name = Some(connection.name.clone()).filter(|name| !name.is_empty());
            Reply::optional(name)
        }
        [] if is(sub, "ID") => Reply::number(connection.id),
        // The state of each connection. A client that asks for another one reads the error, and goes on without it.
        [switch] if is(sub, "REPLY") && is(switch, "ON") => Reply::OK,
        [switch] if is(sub, "TRACKING") && is(switch, "OFF") => Reply::OK,
        [] if is(sub, "GETREDIR") => Reply::Integer(-1),
        _ => unknown_sub("CLIENT", sub),
    }
}

/// Executes `FUNCTION FLUSH` and `FUNCTION LIST`, which tools also send to servers without functions.
fn function(arguments: &[Bytes]) -> Reply {
    let sub = &arguments[0];
    let rest = &arguments[1..];
    match rest {
        [] if is(sub, "FLUSH") => Reply::OK,
        [mode] if is(sub, "FLUSH") && (is(mode, "SYNC") || is(mode, "ASYNC")) => Reply::OK,
        _ if is(sub, "LIST") => Reply::Array(Vec::new()),
        _ => unknown_sub("FUNCTION", sub),
    }
}

/// Sets the name of a connection, which appears in lists with one line for each.
fn set_name(
    name: &Bytes,
    connection: &mut Connection,
    node: &NodeView<'_>,
) -> Result<Reply, String> {
    if !name.iter().all(u8::is_ascii_graphic) {
        let error = "ERR Client names cannot contain spaces, newlines or special characters.";
        return Err(error.to_string());
    }
    if name.len() > SHORT_NAME_BYTES && node.refuses_long_name {
        let found = name.len();
        return Err(format!(
            "OOM the node has no memory for a client name of {found} bytes: use at most {SHORT_NAME_BYTES}"
        ));
    }
    connection.name = Bytes::copy_from_slice(name);
    Ok(Reply::OK)
}

/// Returns the error for a subcommand that is unknown, or has the wrong number of arguments.
pub(super) fn unknown_sub(command: &str, sub: &Bytes) -> Reply {
    let sub = shown(sub);
    Reply::Error(format!("ERR unknown subcommand '{sub}' of {command}"))
}
