//! Parsing of node ids and addresses, shared by all interfaces.
//!
//! Invariant: a parsed address is parsed again as itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use raft_core::NodeId;

use crate::text::{number, trimmed};

const EXPECTED: &str = "expected HOST:PORT with a port from 1 to 65535, for instance 10.0.0.1:7101";

/// Reasons why a text is not an address at which a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidAddress {
    /// It was given for a replica of a [`Host`](crate::Host).
    #[error(
        "the replicas of a host have none; use `Host::create`, `Host::attach` or `Host::set_hosts`"
    )]
    OfReplica,
    /// The text is not an address to listen on.
    #[error("expected IP:PORT of an address of this machine, for instance 0.0.0.0:7101")]
    NotForListening,
    /// The text is empty.
    #[error("{expected}; found nothing", expected = EXPECTED)]
    Empty,
    /// There is no port.
    #[error("{expected}; found no port", expected = EXPECTED)]
    NoPort,
    /// There is no host before the port.
    #[error("{expected}; found no host", expected = EXPECTED)]
    NoHost,
    /// The port is not a number, or out of range.
    #[error("{expected}; found the port '{0}'", expected = EXPECTED)]
    Port(String),
    /// The text is a list.
    #[error("{expected}; found a list: give a single address", expected = EXPECTED)]
    List,
    /// The text is a URL of another protocol than TCP.
    #[error("{expected}; found '{0}://': leave it out", expected = EXPECTED)]
    Scheme(String),
    /// Something follows the port, as in a URL.
    #[error("{expected}; found the path '{0}': leave it out", expected = EXPECTED)]
    Path(String),
    /// An IPv6 address has no port.
    #[error("{expected}; found an IPv6 address without a port: write [::1]:7101", expected = EXPECTED)]
    NoBrackets,
    /// The text is an IPv6 address as a whole, but its last group could also be a port.
    #[error(
        "{expected}; found an IPv6 address that lacks a port or brackets: write [{host}:{last}]:PORT \
         or [{host}]:{last}",
        expected = EXPECTED
    )]
    Ambiguous {
        /// The text before the last colon.
        host: String,
        /// The number after it.
        last: u16,
    },
    /// The text in brackets is not an IPv6 address.
    #[error("{expected}; found '{0}', which is no IPv6 address", expected = EXPECTED)]
    Ipv6(String),
    /// The host is not a valid IPv4 address, although it consists of three or four numbers.
    #[error("{expected}; found '{0}', which is no IPv4 address", expected = EXPECTED)]
    Ipv4(String),
    /// The host contains a character that no host name has.
    #[error("{expected}; found {0:?}, which no host name contains", expected = EXPECTED)]
    Character(char),
    /// A part of the host name is empty or longer than DNS allows.
    #[error(
        "{expected}; found a part of {0} characters in the host name, DNS allows 1 to {max}",
        expected = EXPECTED,
        max = LABEL_MAX
    )]
    Label(usize),
    /// The host name is longer than DNS allows.
    #[error(
        "{expected}; found a host name of {0} characters, DNS allows {max}",
        expected = EXPECTED,
        max = NAME_MAX
    )]
    Name(usize),
    /// The host is `0.0.0.0` or `[::]`, which leads each peer to its own machine.
    #[error(
        "{expected}; found '{0}', which is only for listening: give the name or address at which \
         other machines reach this one",
        expected = EXPECTED
    )]
    Unspecified(String),
}

/// Reasons why a text is not the id of a node, or a list of nodes with their addresses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidNode {
    /// A node is not given as `ID=HOST:PORT`.
    #[error("expected ID=HOST:PORT, for instance 1=10.0.0.1:7101; found '{0}'")]
    Syntax(String),
    /// The text is not a node id.
    #[error("expected the id of a node, a number from 0 to {NODE_ID_MAX}, for instance 3")]
    Id,
    /// The part before `=`, which this contains, is not a node id.
    #[error("'{0}' names no node: {expected}", expected = Self::Id)]
    ListedId(String),
    /// The part after `=` is not an address.
    #[error("'{found}' is no address: {error}")]
    Address {
        /// The text.
        found: String,
        /// The cause.
        error: InvalidAddress,
    },
    /// A node is listed with two different addresses.
    #[error("node {node} is named twice, at {one} and at {other}; name each node once")]
    TwoAddresses {
        /// The node.
        node: NodeId,
        /// One of its addresses.
        one: String,
        /// Another one.
        other: String,
    },
}

/// RESP integers are signed, so ids must fit into an `i64`.
const NODE_ID_MAX: u64 = i64::MAX as u64;
/// The maximum length of a host name in DNS, without a trailing dot.
const NAME_MAX: usize = 253;
/// The maximum length of each part of a host name.
const LABEL_MAX: usize = 63;

/// Returns the address of a client port that a node has advertised. One that is only `:port` gets the name at which peers reach
/// that node, if it is known.
pub(crate) fn complete_address(advertised: &str, of_peers: Option<&String>) -> Option<String> {
    if !advertised.starts_with(':') {
        return Some(advertised.to_string());
    }
    let (name, _) = of_peers?.rsplit_once(':')?;
    // Logs of release 0.1.0 have addresses as they were typed.
    if name.parse::<Ipv6Addr>().is_ok() {
        return Some(format!("[{name}]{advertised}"));
    }
    Some(format!("{name}{advertised}"))
}

/// Parses an address at which other nodes can connect to a node, and returns it as `host:port`.
///
/// Spaces around the address, `tcp://` before it and a slash after it are dropped. IPv6 addresses
/// need brackets wherever the port could be their last group, as in `fd00::a:2`. Port 0 is
/// rejected, because it is valid only for listening. The host name is not resolved.
///
/// ```
/// use raft_threaded::{InvalidAddress, parse_address};
///
/// assert_eq!(parse_address("tcp://db1:7101/"), Ok("db1:7101".to_string()));
/// assert_eq!(parse_address("db1"), Err(InvalidAddress::NoPort));
/// ```
///
/// # Errors
///
/// The cause, with the expected format.
pub fn parse_address(text: &str) -> Result<String, InvalidAddress> {
    let text = bare(text);
    if text.is_empty() {
        return Err(InvalidAddress::Empty);
    }
    if text.contains([',', ';']) {
        return Err(InvalidAddress::List);
    }
    if let Some(space) = text.chars().find(|c| c.is_whitespace()) {
        return Err(InvalidAddress::Character(space));
    }
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(InvalidAddress::Scheme(scheme.to_string()));
    }
    if let Some(start) = text.find('/') {
        return Err(InvalidAddress::Path(text[start..].to_string()));
    }
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, last)) if is_ipv6(text) => return Err(whole_ipv6(host, last)),
        Some((host, port)) if is_ipv6(host) => (format!("[{host}]"), port),
        // Only the resolver knows the number of an interface, and it expects no brackets.
        Some((host, port)) if host.split_once('%').is_some_and(|(ip, _)| is_ipv6(ip)) => {
            (host.to_string(), port)
        }
        None => return Err(InvalidAddress::NoPort),
        Some(_) if text.ends_with(']') => return Err(InvalidAddress::NoPort),
        Some((host, port)) => {
            check_host(host)?;
            (host.to_string(), port)
        }
    };
    let wrong = || InvalidAddress::Port(port.to_string());
    let port = port.parse().ok().filter(|port: &u16| *port != 0);
    let port = port.ok_or_else(wrong)?;
    Ok(format!("{host}:{port}"))
}

/// Parses the address that a member gets. A client may connect to `0.0.0.0`, but peers must not.
///
/// # Errors
///
/// As [`parse_address`], and for an address that is only for listening.
pub fn parse_member_address(text: &str) -> Result<String, InvalidAddress> {
    let address = parse_address(text)?;
    check_not_for_listening(&address)?;
    // Resolvers also read `0` and `0.0` as 0.0.0.0.
    match address.rsplit_once(':') {
        Some((host, _)) if host.chars().all(|c| matches!(c, '0' | '.')) => {
            Err(InvalidAddress::Unspecified(host.to_string()))
        }
        Some(_) | None => Ok(address),
    }
}

/// Refuses a socket address that stands for any interface or any port. Other texts pass, because a
/// custom transport may understand them.
pub(crate) fn check_not_for_listening(text: &str) -> Result<(), InvalidAddress> {
    let Ok(address) = bare(text).parse::<SocketAddr>() else {
        return Ok(());
    };
    if address.ip().to_canonical().is_unspecified() {
        return Err(InvalidAddress::Unspecified(address.ip().to_string()));
    }
    if address.port() == 0 {
        return Err(InvalidAddress::Port("0".to_string()));
    }
    Ok(())
}

/// Parses an address to listen on: `ip:port`, or `localhost:port` for 127.0.0.1. The same characters around it are
/// dropped as by [`parse_address`].
///
/// # Errors
///
/// A description of the expected format.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, InvalidAddress> {
    let text = bare(text);
    if let Some((host, port)) = text.rsplit_once(':')
        && host.eq_ignore_ascii_case("localhost")
        && let Ok(port) = port.parse::<u16>()
    {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    text.parse().map_err(|_| InvalidAddress::NotForListening)
}

/// Parses a node id: a number from 0 to 2⁶³ - 1. `node-3`, the name of a node's data folder, is also accepted.
///
/// # Errors
///
/// A description of the expected format.
pub fn parse_node_id(text: &str) -> Result<NodeId, InvalidNode> {
    let id = number(without_prefix(trimmed(text), "node-"));
    let id = id.filter(|id| *id <= NODE_ID_MAX);
    id.map(NodeId).ok_or(InvalidNode::Id)
}

/// Parses a list of nodes with the addresses at which their peers reach them: `1=db1:7101,2=db2:7101`. Commas,
/// semicolons, spaces and line ends separate the nodes.
///
/// ```
/// use raft_core::NodeId;
/// use raft_threaded::parse_nodes;
///
/// let nodes = parse_nodes("1=db1:7101, 2=db2:7101")?;
/// assert_eq!(nodes[1], (NodeId(2), "db2:7101".to_string()));
/// # Ok::<(), raft_threaded::InvalidNode>(())
/// ```
///
/// # Errors
///
/// The first invalid node, a node with two addresses, or an empty list. Addresses that are only for
/// listening, such as `0.0.0.0:7101`, are invalid.
pub fn parse_nodes(text: &str) -> Result<Vec<(NodeId, String)>, InvalidNode> {
    let items = split_list(text);
    let nodes = items.iter().map(|item| parse_node(item));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    if nodes.is_empty() {
        return Err(InvalidNode::Syntax(text.to_string()));
    }

    // A caller that collects the nodes in a map would lose an address.
    let mut sorted = Vec::from_iter(&nodes);
    sorted.sort();
    for [(node, one), (next, other)] in sorted.array_windows() {
        if node == next && one != other {
            return Err(InvalidNode::TwoAddresses {
                node: *node,
                one: one.clone(),
                other: other.clone(),
            });
        }
    }
    Ok(nodes)
}

/// The items in one argument of a command line. A field of the type `Vec<List<T>>` has those of each repetition.
///
/// Without the alias, clap's derive macro would expect a parser for single items.
pub type List<T> = Vec<T>;

/// Returns a parser for lists of these items, which [`split_list`] separates.
///
/// It refuses an empty list: that comes from an unset variable, and would select the default.
pub fn list_of<T>(
    item: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<List<T>, String> + Clone {
    move |text| {
        let items = split_list(text);
        if items.is_empty() {
            return Err("expected a list of at least one item, found none".to_string());
        }
        items.iter().map(|text| item(text)).collect()
    }
}

/// Splits a list as `raft-kv` and `raft-hosts` do. Any run of commas, semicolons, spaces and line
/// ends separates two items, and may begin or end the list. Spaces around `=` are dropped.
///
/// ```
/// use raft_threaded::split_list;
///
/// assert_eq!(split_list("db1:7001, db2:7001;"), ["db1:7001", "db2:7001"]);
/// ```
#[must_use]
pub fn split_list(text: &str) -> Vec<String> {
    let sides: Vec<&str> = text.split('=').map(trimmed).collect();
    let text = sides.join("=");
    let items = text.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'));
    let items = items.map(trimmed).filter(|item| !item.is_empty());
    items.map(str::to_string).collect()
}

fn parse_node(text: &str) -> Result<(NodeId, String), InvalidNode> {
    let wrong = || InvalidNode::Syntax(text.to_string());
    let (id, address) = text.split_once('=').ok_or_else(wrong)?;
    let node = parse_node_id(id).map_err(|_| InvalidNode::ListedId(id.to_string()))?;
    let address = parse_member_address(address).map_err(|error| InvalidNode::Address {
        found: address.to_string(),
        error,
    })?;
    Ok((node, address))
}

/// Returns whether two addresses are certainly the same. Names are not resolved, because they may mean something else
/// on another machine.
pub(crate) fn is_one_place(one: &str, other: &str) -> bool {
    let place = |text| {
        let address = parse_address(text).ok()?;
        let (host, port) = address.rsplit_once(':')?;
        Some((plain_host(host), port.to_string()))
    };
    one == other || place(one).is_some_and(|one| Some(one) == place(other))
}

/// Removes everything around an address that does not change its meaning.
fn bare(text: &str) -> &str {
    let text = without_prefix(trimmed(text), "tcp://");
    text.strip_suffix('/').unwrap_or(text)
}

/// Removes a prefix in any letter case.
fn without_prefix<'a>(text: &'a str, prefix: &str) -> &'a str {
    match text.split_at_checked(prefix.len()) {
        Some((start, rest)) if start.eq_ignore_ascii_case(prefix) => rest,
        _ => text,
    }
}

/// Returns the reason why a text that is an IPv6 address as a whole is refused.
fn whole_ipv6(host: &str, last: &str) -> InvalidAddress {
    match (host.parse::<Ipv6Addr>(), last.parse()) {
        (Ok(_), Ok(last)) => InvalidAddress::Ambiguous {
            host: host.to_string(),
            last,
        },
        _ => InvalidAddress::NoBrackets,
    }
}

fn check_host(host: &str) -> Result<(), InvalidAddress> {
    if host.is_empty() {
        return Err(InvalidAddress::NoHost);
    }
    if host.starts_with('[') {
        // A scope, as in `[fe80::1%2]`, is part of a socket address only.
        let valid = format!("{host}:1").parse::<SocketAddrV6>().is_ok();
        let wrong = || InvalidAddress::Ipv6(host.to_string());
        return valid.then_some(()).ok_or_else(wrong);
    }
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if let Some(strange) = host.chars().find(|c| !is_name(*c)) {
        return Err(InvalidAddress::Character(strange));
    }
    // A trailing dot marks a full name.
    let name = host.strip_suffix('.').unwrap_or(host);
    if name.len() > NAME_MAX {
        return Err(InvalidAddress::Name(name.len()));
    }
    let mut lengths = name.split('.').map(str::len);
    if let Some(length) = lengths.find(|length| !(1..=LABEL_MAX).contains(length)) {
        return Err(InvalidAddress::Label(length));
    }
    // Resolvers read 010.0.0.1 as an octal number, and 10.0.1 as 10.0.0.1.
    let is_numeric = name.chars().all(|c| c.is_ascii_digit() || c == '.');
    let is_ipv4 = is_numeric && matches!(name.split('.').count(), 3 | 4);
    if is_ipv4 && host.parse::<Ipv4Addr>().is_err() {
        return Err(InvalidAddress::Ipv4(host.to_string()));
    }
    Ok(())
}

/// Returns the canonical spelling of a host.
fn plain_host(host: &str) -> String {
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    match bare.unwrap_or(host).parse::<IpAddr>() {
        Ok(ip) if ip == Ipv4Addr::LOCALHOST => "localhost".to_string(),
        Ok(ip) => ip.to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests;
