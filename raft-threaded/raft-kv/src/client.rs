//! A client of a `raft-kv` cluster that retries commands at all nodes.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use raft_core::remote::Failure;
use raft_core::{ClusterId, Time};
use raft_threaded::net::{Retries, TimeLimit};
use raft_threaded::os::clock::{self, after};
use raft_threaded::{Password, RemoteError, Retry, parse_address};
use serde::Deserialize;

use crate::parse::{Local, Parsed, table};
use crate::port::FULL;
use crate::port::connection::access::NOT_ASKED;
use crate::resp::{Link, Reply};

/// The options of a [`KvClient`].
///
/// ```
/// use std::time::Duration;
/// use raft_kv::KvClientOptions;
///
/// let options = KvClientOptions {
///     timeout: Duration::from_secs(5),
///     ..KvClientOptions::new(["db1:6379", "db2:6379", "db3:6379"])
/// };
/// assert_eq!(options.nodes.len(), 3);
/// ```
#[derive(Clone, Debug)]
pub struct KvClientOptions {
    /// The client addresses of the nodes, preferably all. Any node accepts any command; the client stays with one until
    /// it fails.
    pub nodes: Vec<String>,
    /// The password, if the nodes require one. Once the client knows its cluster, it sends none to
    /// another one, unless that runs release 0.1 or the client follows a recovery.
    pub password: Option<Password>,
    /// The file with the certificates of the authority, if the nodes encrypt. Each node's certificate must be valid for
    /// its host name; at a loopback address, that of any node is valid.
    pub tls_ca: Option<PathBuf>,
    /// The maximum duration of a command, including retries.
    ///
    /// Default: 30 s.
    pub timeout: Duration,
    /// The maximum time to wait for one node before the command is sent to the next.
    ///
    /// Default: 2 s, longer than an election usually takes. A node that hangs gives no answer.
    #[doc(alias("timeout"))]
    pub patience: Duration,
    /// Whether the client moves on to another cluster that takes the place of its own, as after a
    /// restore or `solo`, once it has found no member of its own at any address. It cannot tell a
    /// recovered cluster from an unrelated one. A write that may have reached the former cluster
    /// ends as [`RemoteError::Unknown`].
    ///
    /// Default: false. The client stays with the cluster that it has met first. A command that
    /// finds only another one fails with both ids.
    pub follows_recovery: bool,
}

impl KvClientOptions {
    /// Returns the default options for these nodes.
    pub fn new<A: Into<String>>(nodes: impl IntoIterator<Item = A>) -> Self {
        Self {
            nodes: nodes.into_iter().map(Into::into).collect(),
            password: None,
            tls_ca: None,
            timeout: Duration::from_secs(30),
            patience: Duration::from_secs(2),
            follows_recovery: false,
        }
    }
}

/// A client of a `raft-kv` cluster. It sends each command to one node after another until it has the reply; each
/// command takes effect once.
///
/// Writes use a session (`RAFT.SESSION`, `RAFT.ONCE`), so a retry after a lost reply does not execute them again. If a
/// node is restarted, killed or disconnected, its clients see only a delay.
///
/// It stays with the cluster that it has met first. After a restore or `solo`, create a new client,
/// or set [`KvClientOptions::follows_recovery`].
///
/// The client sends one command at a time. For concurrent commands, transactions, scripts and pipelining, use any Redis
/// client, and also for the writes that `RAFT.ONCE` refuses, such as `INCRBYFLOAT` and `RENAME`.
///
/// ```no_run
/// use raft_kv::{KvClient, KvClientOptions};
/// use raft_kv::resp::Reply;
///
/// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
/// let mut client = KvClient::new(KvClientOptions::new(nodes));
/// client.call(&["SET", "greeting", "hello"])?;
/// assert_eq!(client.call(&["GET", "greeting"])?, Reply::text("hello"));
/// # Ok::<(), raft_threaded::RemoteError>(())
/// ```
pub struct KvClient {
    options: KvClientOptions,
    /// The index of the current node.
    current: usize,
    connection: Option<Link>,
    /// The cluster of the node at that connection, once the client has asked for it.
    cluster: Option<String>,
    /// Whether that answer holds for as long as the connection does.
    is_cluster_fixed: bool,
    home: Home,
    session: Option<Session>,
    /// The sequence of the last write.
    sequence: u64,
    retries: u64,
    /// Until when the connection is used without doubt, after its last reply.
    fresh_until: Time,
}

impl fmt::Debug for KvClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvClient")
            .field("nodes", &self.options.nodes)
            .finish_non_exhaustive()
    }
}

/// An open session. In another cluster, its id may belong to another client.
struct Session {
    id: String,
    cluster: Option<String>,
}

/// The cluster with which a client stays, even if another one takes over some of its addresses.
struct Home {
    cluster: Option<String>,
    /// The number of addresses that have failed since another cluster answered, unless a member of
    /// this one has answered since.
    searched: Option<usize>,
    /// The refusal of a node of another cluster during the present command. It explains a failure
    /// better than the error of the last attempt does.
    stranger: Option<String>,
}

/// The part of a reply to `RAFT.STATUS` that tells where a node belongs.
#[derive(Deserialize)]
struct Affiliation {
    cluster_id: String,
    standing: Option<String>,
    version: String,
}

impl Affiliation {
    fn has_cluster(&self) -> bool {
        self.cluster_id != ClusterId::NONE.to_string()
    }

    /// Returns whether the node closes the connection before it serves another cluster. One without
    /// a cluster joins any, and `solo` keeps the connections of release 0.1 open.
    fn is_fixed(&self) -> bool {
        self.has_cluster() && !self.version.starts_with("0.1.")
    }
}

impl Home {
    /// Checks that the client may use a node. The first one with a cluster chooses the home.
    fn admit(&mut self, node: &Affiliation, options: &KvClientOptions) -> Result<(), Failed> {
        // Such a node refuses commands.
        if !node.has_cluster() {
            return Ok(());
        }
        // A removed node still has data, but must not keep a client from following a recovery.
        let is_removed = node.standing.as_deref() == Some("removed");
        if is_removed && options.follows_recovery {
            return Ok(());
        }

        let found = &node.cluster_id;
        self.check(found, options)?;
        self.cluster = Some(found.clone());
        self.searched = None;
        Ok(())
    }

    /// Checks that the client may use the cluster of a node.
    fn check(&mut self, found: &str, options: &KvClientOptions) -> Result<(), Failed> {
        if let Some(expected) = self.cluster.as_ref().filter(|known| *known != found) {
            let mismatch =
                format!("expected a member of cluster {expected}, found one of cluster {found}");
            if !options.follows_recovery {
                let why = format!(
                    "{mismatch}: correct the address; if the cluster was restored, created again or \
                     rescued with `solo`, create a new client, or set `follows_recovery`"
                );
                return Err(Failed(Failure::NotHere, why));
            }
            // The client tries the addresses in a circle, so its cluster is gone after one round
            // without a member.
            let searched = *self.searched.get_or_insert(0);
            if searched + 1 < options.nodes.len() {
                let why = format!(
                    "{mismatch}: give the client the addresses of one cluster; after `solo` or a \
                     restore, stop the former members"
                );
                return Err(Failed(Failure::NotDone, why));
            }
        }
        Ok(())
    }

    /// Notes why the node at an address must not be used, and returns that failure.
    fn refuse(&mut self, address: &str, Failed(failure, why): Failed) -> Failed {
        let why = format!("{address}: {why}");
        self.stranger = Some(why.clone());
        Failed(failure, why)
    }
}

/// The nodes that may get a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Those that [`Home`] admits.
    Home,
    /// Those in the cluster of the session. The command that opens one chooses that cluster.
    Session,
}

/// A failed attempt, and the text of its error.
struct Failed(Failure, String);

impl KvClient {
    /// Creates a client, which connects when it sends its first command.
    #[must_use]
    pub const fn new(options: KvClientOptions) -> Self {
        Self {
            options,
            current: 0,
            connection: None,
            cluster: None,
            is_cluster_fixed: false,
            home: Home {
                cluster: None,
                searched: None,
                stranger: None,
            },
            session: None,
            sequence: 0,
            retries: 0,
            fresh_until: Time(0),
        }
    }

    /// Returns the number of retries so far.
    #[must_use]
    pub const fn retries(&self) -> u64 {
        self.retries
    }

    /// Sends a command, and repeats it until it is answered.
    ///
    /// # Errors
    ///
    /// Fails if the cluster refuses the command, or if no answer arrives in time; the error says whether the command
    /// may have taken effect.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Reply, RemoteError> {
        let copy = |word: &W| Bytes::copy_from_slice(word.as_ref());
        let mut parsed: Vec<Bytes> = words.iter().map(copy).collect();
        if parsed.is_empty() {
            return Err(RemoteError::Refused("ERR no command".to_string()));
        }
        if self.connection.is_none() {
            self.check_addresses()?;
        }
        self.home.stranger = None;
        let until = after(self.options.timeout);
        let refuse = |why: &str| Err(RemoteError::Refused(why.to_string()));
        match table::parse(&mut parsed).map_err(RemoteError::Refused)? {
            Parsed::Write(_) => self.write(words, until),
            Parsed::Read(_)
            | Parsed::StaleRead(_)
            | Parsed::Local(
                Local::Ping(_)
                | Local::Echo(_)
                | Local::Command(_)
                | Local::Info(_)
                | Local::Role
                | Local::Time
                | Local::RaftStatus
                | Local::RaftMembers
                | Local::RaftCluster,
            ) => self.ask(words, Scope::Home, until),
            Parsed::Routine(routine) if routine.only_reads() => self.ask(words, Scope::Home, until),
            Parsed::Routine(_) => refuse(
                "ERR the result of this command may change when it is repeated, and this client repeats commands: use \
                 another client",
            ),
            Parsed::Session
            | Parsed::Once(..)
            | Parsed::Watch(_)
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => refuse(
                "ERR this client retries commands at any node: send this one on a connection of its own",
            ),
        }
    }

    /// Fails at once if an address is invalid, instead of when the other nodes are down.
    fn check_addresses(&self) -> Result<(), RemoteError> {
        for address in &self.options.nodes {
            parse_address(address).map_err(|error| RemoteError::Address {
                address: address.clone(),
                error,
            })?;
        }
        Ok(())
    }

    /// Sends a command without effects, which can be repeated freely.
    fn ask<W: AsRef<[u8]>>(
        &mut self,
        words: &[W],
        scope: Scope,
        until: Time,
    ) -> Result<Reply, RemoteError> {
        let mut attempts = Retries::of_query(self.options.nodes.len(), until);
        loop {
            if let Some(reply) = self.try_once(words, scope, &mut attempts)? {
                return Ok(reply);
            }
        }
    }

    fn write<W: AsRef<[u8]>>(&mut self, words: &[W], until: Time) -> Result<Reply, RemoteError> {
        self.sequence += 1;
        let mut attempts = Retries::of_command(self.options.nodes.len(), until);
        loop {
            let session = self.session(until)?;
            let sequence = self.sequence.to_string();
            let mut once = vec![&b"RAFT.ONCE"[..], session.as_bytes(), sequence.as_bytes()];
            once.extend(words.iter().map(AsRef::as_ref));
            if let Some(reply) = self.try_once(&once, Scope::Session, &mut attempts)? {
                return Ok(reply);
            }
        }
    }

    /// Returns the session for writes; creates it if there is none.
    fn session(&mut self, until: Time) -> Result<String, RemoteError> {
        if let Some(session) = &self.session {
            return Ok(session.id.clone());
        }
        // A session whose registration was not answered expires on its own.
        let Reply::Bulk(session) = self.ask(&["RAFT.SESSION"], Scope::Session, until)? else {
            let strange = "ERR unexpected reply to RAFT.SESSION: is this a raft-kv node?";
            return Err(RemoteError::Refused(strange.to_string()));
        };
        let id = String::from_utf8_lossy(&session).into_owned();
        self.session = Some(Session {
            id: id.clone(),
            cluster: self.cluster.clone(),
        });
        Ok(id)
    }

    /// Makes one attempt. Without a reply, prepares the next one, at the next node if this one may be at fault. Returns an
    /// error if there is none.
    fn try_once(
        &mut self,
        words: &[impl AsRef<[u8]>],
        scope: Scope,
        attempts: &mut Retries,
    ) -> Result<Option<Reply>, RemoteError> {
        let Failed(failure, mut last) = match self.attempt(words, scope, attempts.deadline()) {
            Ok(Reply::Error(error)) => return Err(RemoteError::Refused(error)),
            Ok(reply) => return Ok(Some(reply)),
            Err(failed) => failed,
        };
        if failure == Failure::SessionEnded {
            self.session = None;
        } else if Retry::after(failure) != Retry::Never {
            self.connection = None;
            self.current = (self.current + 1) % self.options.nodes.len().max(1);
            self.home.searched = self.home.searched.map(|count| count.saturating_add(1));
            if let Some(stranger) = self.home.stranger.as_ref().filter(|why| **why != last) {
                last = format!("{stranger}; {last}");
            }
        }
        let pause = attempts.failed(failure, &last, self.options.timeout)?;
        #[expect(clippy::disallowed_methods, reason = "no event ends a backoff")]
        std::thread::sleep(pause);
        self.retries += 1;
        Ok(None)
    }

    fn attempt(
        &mut self,
        words: &[impl AsRef<[u8]>],
        scope: Scope,
        until: Time,
    ) -> Result<Reply, Failed> {
        let Some(address) = self.options.nodes.get(self.current).cloned() else {
            let nobody = "ERR there is no node to ask".to_string();
            return Err(Failed(Failure::Refused, nobody));
        };
        let left = clock::until(until).min(self.options.patience);
        // Sockets do not accept a timeout of zero.
        let timeout = left.max(Duration::from_millis(1));
        // A connection that was idle for long may be dead, and would lose the request.
        if self.connection.is_none() || clock::now() >= self.fresh_until {
            self.connection = Some(self.connect(&address, timeout)?);
            self.cluster = None;
        }
        if self.cluster.is_none() || !self.is_cluster_fixed {
            self.ask_cluster(&address, timeout)?;
        }
        if scope == Scope::Session {
            self.check_session(&address)?;
        }
        self.exchange(&address, words, timeout)
    }

    /// Asks the node for its cluster. Fails if the client must not use it.
    fn ask_cluster(&mut self, address: &str, timeout: Duration) -> Result<(), Failed> {
        let node = match self.exchange(address, &["RAFT.STATUS"], timeout) {
            // The command itself was not sent.
            Err(Failed(Failure::Unknown, why)) => return Err(Failed(Failure::NotDone, why)),
            status => affiliation_in(&status?),
        };
        self.cluster = None;
        let Some(node) = node else {
            let why =
                format!("{address}: unexpected reply to RAFT.STATUS: is this a raft-kv node?");
            return Err(Failed(Failure::NotDone, why));
        };
        let admitted = self.home.admit(&node, &self.options);
        admitted.map_err(|failed| self.home.refuse(address, failed))?;
        self.is_cluster_fixed = node.is_fixed();
        self.cluster = Some(node.cluster_id);
        Ok(())
    }

    /// Ends the session if the node belongs to another cluster.
    fn check_session(&self, address: &str) -> Result<(), Failed> {
        let expected = self
            .session
            .as_ref()
            .and_then(|session| session.cluster.as_ref());
        match (expected, &self.cluster) {
            (_, Some(found)) if *found == ClusterId::NONE.to_string() => {
                let why = format!("{address}: NOTMEMBER the node is in no cluster yet");
                Err(Failed(Failure::NotDone, why))
            }
            (Some(expected), Some(found)) if expected != found => {
                let why = format!(
                    "{address}: the session belongs to cluster {expected}, and the node to cluster {found}"
                );
                Err(Failed(Failure::SessionEnded, why))
            }
            _ => Ok(()),
        }
    }

    /// Sends a command on the open connection, and waits for its reply.
    fn exchange(
        &mut self,
        address: &str,
        words: &[impl AsRef<[u8]>],
        timeout: Duration,
    ) -> Result<Reply, Failed> {
        let Some(connection) = &mut self.connection else {
            unreachable!("it is connected");
        };
        let reply = connection.call(words, timeout);
        self.fresh_until = after(self.options.patience);
        match reply {
            Ok(Reply::Error(error)) => match meaning(&error) {
                None => Ok(Reply::Error(error)),
                Some(failure) if Retry::after(failure) == Retry::Never => {
                    Err(Failed(failure, error))
                }
                Some(failure) => Err(Failed(failure, format!("{address}: {error}"))),
            },
            Ok(reply) => Ok(reply),
            Err(error) => Err(Failed(Failure::Unknown, format!("{address}: {error}"))),
        }
    }

    fn connect(&mut self, address: &str, timeout: Duration) -> Result<Link, Failed> {
        let failed = |why: String| Failed(Failure::NotDone, format!("{address}: {why}"));
        let within = TimeLimit::strict(timeout);
        let link = Link::connect(address, self.options.tls_ca.as_deref(), within);
        let mut link = link.map_err(|error| failed(error.to_string()))?;
        let Some(password) = &self.options.password else {
            return Ok(link);
        };
        if self.home.cluster.is_some() {
            match link.call(&["RAFT.CLUSTER"], timeout) {
                Ok(Reply::Bulk(found)) if found == ClusterId::NONE.to_string() => {
                    return Err(failed(
                        "NOTMEMBER the node is in no cluster yet".to_string(),
                    ));
                }
                Ok(Reply::Bulk(found)) if !self.options.follows_recovery => {
                    let found = String::from_utf8_lossy(&found);
                    let checked = self.home.check(&found, &self.options);
                    checked.map_err(|failed| self.home.refuse(address, failed))?;
                }
                Ok(Reply::Error(error)) if error == FULL => return Err(failed(error)),
                // Release 0.1 lacks the command, and any cluster may be the recovered one.
                Ok(_) => {}
                Err(error) => return Err(failed(error.to_string())),
            }
        }
        match link.call(&[&b"AUTH"[..], &password.first()], timeout) {
            Ok(Reply::Error(error)) if error == FULL => Err(failed(error)),
            // A server without a password refuses AUTH; that is no reason to fail.
            Ok(Reply::Error(error)) if !error.starts_with(NOT_ASKED) => {
                Err(Failed(Failure::Refused, error))
            }
            Ok(_) => Ok(link),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}

/// Decodes a reply to `RAFT.STATUS`.
fn affiliation_in(status: &Reply) -> Option<Affiliation> {
    let Reply::Bulk(json) = status else {
        return None;
    };
    serde_json::from_slice(json).ok()
}

/// Returns the meaning of an error for the attempt, by its kind. `None` is the result of the command itself, which a
/// session repeats for every attempt.
fn meaning(error: &str) -> Option<Failure> {
    if error == FULL {
        return Some(Failure::NotDone);
    }
    match error.split(' ').next() {
        Some("CLUSTERDOWN" | "NOTLEADER" | "BUSY" | "MISCONF" | "NOTMEMBER") => {
            Some(Failure::NotDone)
        }
        Some("UNKNOWN") => Some(Failure::Unknown),
        Some("NOSESSION") => Some(Failure::SessionEnded),
        Some("REPLYLOST") => Some(Failure::ReplyLost),
        Some("NOAUTH" | "WRONGPASS" | "DENIED" | "OOM") => Some(Failure::Refused),
        Some("ERR") if is_not_understood(error) => Some(Failure::Refused),
        _ => None,
    }
}

/// Whether a node refused a command because it does not know it or its syntax. This client parses its commands first,
/// so the node runs another version.
fn is_not_understood(error: &str) -> bool {
    let refusals = [
        "unknown command",
        "syntax error",
        "wrong number of arguments",
        "the leader's program does not know",
    ];
    let said = error.trim_start_matches("ERR ");
    refusals.iter().any(|refusal| said.starts_with(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_threaded::InvalidAddress;

    #[test]
    fn an_invalid_address_fails_without_retries() {
        let mut client = KvClient::new(KvClientOptions::new(["127.0.0.1:1", "a:1,b:2"]));
        let address = "a:1,b:2".to_string();
        let error = InvalidAddress::List;
        let expected = Err(RemoteError::Address { address, error });
        assert_eq!(client.call(&["GET", "a"]), expected);
        assert_eq!(client.retries(), 0);
    }
}
