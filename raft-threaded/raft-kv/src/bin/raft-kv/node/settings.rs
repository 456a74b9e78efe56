//! The settings of one node, from flags or from a TOML file.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_core::{NodeId, Options, OptionsError, PeerList, Span};
use raft_kv::{ClientLimits, Scripts};
use raft_threaded::{List, parse_nodes};
use serde::Deserialize;

use super::repeats::{Peer, add_peers};
use crate::args::environment::read_text;
use crate::args::nodes::each_once;
use crate::args::{self, paths};
use crate::failure::{Failure, not_understood};

/// The shortest election timeout that fits two heartbeats, in milliseconds.
const ELECTION_TIMEOUT_MIN: u64 = 2;
const PRIORITY_MAX: u32 = 255;
const MIB: u64 = 1 << 20;
/// The maximum of `--snapshot-log-mib`: 1 TiB.
const SNAPSHOT_LOG_MIB_MAX: u64 = 1 << 20;

fn drift(text: &str) -> Result<u32, String> {
    args::number(0..=500)(text)
}

fn priority(text: &str) -> Result<u32, String> {
    args::number(0..=PRIORITY_MAX)(text)
}

fn mebibytes(text: &str) -> Result<u64, String> {
    args::mebibytes(1..=SNAPSHOT_LOG_MIB_MAX)(text)
}

fn quota(text: &str) -> Result<u64, String> {
    args::mebibytes(0..=u64::MAX / MIB)(text)
}

fn peers(text: &str) -> Result<List<Peer>, String> {
    parse_nodes(text).map_err(|error| error.to_string())
}

/// The settings of one node.
#[derive(Clone, Debug, Default, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    /// The node's id, checked against the data folder. Required by --join to create the folder.
    #[arg(long, value_name = "ID", value_parser = args::node_id)]
    #[serde(deserialize_with = "written::id")]
    pub(super) id: Option<u64>,
    /// The node's data folder, created by `raft-kv init` or by --join.
    #[arg(long, value_name = "DIR", value_parser = paths::folder())]
    pub(super) data: Option<PathBuf>,
    /// The address to listen on for peers, which connect to the address given to `init` or `attach`.
    #[arg(long, value_name = "IP:PORT", value_parser = args::ip_port)]
    #[serde(alias = "peer-addr", deserialize_with = "written::address")]
    pub(super) peer_addr: Option<SocketAddr>,
    /// The address to listen on for clients and for commands such as `status` [default: 127.0.0.1:6379].
    #[arg(long, value_name = "IP:PORT", value_parser = args::ip_port)]
    #[serde(alias = "client-addr", deserialize_with = "written::address")]
    pub(super) client_addr: Option<SocketAddr>,
    /// All nodes of the cluster, including this one, with the addresses at which peers reach them.
    /// These addresses take precedence until the cluster has stored them, so all can change at once.
    /// May be repeated. IPv6 addresses need brackets.
    #[arg(long, value_name = "ID=HOST:PORT,...", value_parser = peers)]
    #[serde(deserialize_with = "written::peers")]
    peers: Vec<List<Peer>>,
    /// Become a voter without an operator: create the cluster if all of --peers are empty, and
    /// otherwise join it. Creates the data folder, but never its parent: put that inside the
    /// volume, so that the node does not start while the volume is not mounted.
    #[arg(long)]
    #[serde(alias = "form-cluster")]
    pub(super) form_cluster: bool,
    /// Replace a member without an operator if it is silent, and an empty node with --peers answers
    /// at its address. The leader's setting applies.
    #[arg(long)]
    #[serde(alias = "replace-lost")]
    replace_lost: bool,
    /// The interval between a leader's heartbeats, in milliseconds; at most half of --election-timeout-ms [default:
    /// 50].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "heartbeat-ms", deserialize_with = "written::millis")]
    heartbeat_ms: Option<u64>,
    /// The minimum time without a message from the leader before a follower starts an election, in milliseconds
    /// [default: 250].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "election-timeout-ms", deserialize_with = "written::millis")]
    election_timeout_ms: Option<u64>,
    /// The time for which followers promise their leader not to help elect another one, in milliseconds; at most
    /// --election-timeout-ms. RAFT.READS LEASE relies on it; with 0, such reads ask a majority, as linearizable reads
    /// do. Leave it at 0 on virtual machines that can be paused, migrated while they run, or restored with their
    /// memory: after a pause, their leader can return old data [default: 0].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "lease-ms", deserialize_with = "written::millis")]
    lease_ms: Option<u64>,
    /// The maximum by which the clock of one node is faster than that of another, in thousandths, 0 to 500; leases are
    /// shortened accordingly. The default covers clocks that time servers correct in opposite directions [default: 250].
    #[arg(long, value_name = "N", value_parser = drift)]
    #[serde(alias = "clock-drift-per-mille", deserialize_with = "written::drift")]
    clock_drift_per_mille: Option<u32>,
    /// The node's priority as a leader, 0 to 255: a leader transfers leadership to an up-to-date node of higher
    /// priority, and a node of priority 0 leads only if no other node can [default: 1].
    #[arg(long, value_name = "N", value_parser = priority)]
    #[serde(deserialize_with = "written::priority")]
    priority: Option<u32>,
    /// Keep the cluster from enabling new features, so that its nodes can go back to the previous
    /// release. One node with this flag is enough.
    #[arg(long)]
    #[serde(alias = "hold-versions")]
    hold_versions: bool,
    /// Take a snapshot after this many MiB of log, or after a size such as 1GiB. A higher value means fewer snapshots, a
    /// longer log and a slower start [default: twice the size of the last snapshot, as far as the
    /// disk has room, and at least 64].
    #[arg(long, value_name = "MIB", value_parser = mebibytes)]
    #[serde(alias = "snapshot-log-mib", deserialize_with = "written::mebibytes")]
    pub(super) snapshot_log_mib: Option<u64>,
    /// How long a node that is being attached or promoted may be silent, in milliseconds. It may
    /// take 100 times as long to load its data. The leader's value applies [default: 10000].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "catch-up-ms", deserialize_with = "written::millis")]
    catch_up_ms: Option<u64>,
    /// The memory in MiB for unsent replies and for commands that are not executed yet, of all clients together. A client
    /// that needs more than half of what is free, and does not read, gets an error [default: an eighth of the memory limit,
    /// between 32 and 256].
    #[arg(long, value_name = "MIB", value_parser = mebibytes)]
    #[serde(alias = "client-memory-mib", deserialize_with = "written::mebibytes")]
    client_memory_mib: Option<u64>,
    /// The size of the data (keys, values, and 64 bytes for each key), in MiB or such as 4GiB, from
    /// which writes that add more fail with OOM; 0 also turns off the limits for memory and disk
    /// [default: half of the memory limit that buffers and clients leave].
    #[arg(long, value_name = "MIB", value_parser = quota)]
    #[serde(alias = "quota-mib", deserialize_with = "written::quota")]
    quota_mib: Option<u64>,
    /// The time from the arrival of a command to its reply, in milliseconds, from which the command is in SLOWLOG and
    /// mentioned in the log [default: 250].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "slow-ms", deserialize_with = "written::millis")]
    slow_ms: Option<u64>,
    /// The interval at which the nodes compare their data, in milliseconds, or a duration such as 10m. That of the leader
    /// counts. With 0, this node takes no part, and there are no comparisons while it leads [default: 10m].
    #[arg(long, value_name = "MS", value_parser = args::millis)]
    #[serde(alias = "compare-ms", deserialize_with = "written::millis")]
    pub(super) compare_ms: Option<u64>,
    /// The address to serve `GET /metrics` (Prometheus), `GET /health` and `GET /ready` on; disabled by default.
    #[arg(long, value_name = "IP:PORT", value_parser = args::ip_port)]
    #[serde(alias = "metrics-addr", deserialize_with = "written::address")]
    pub(super) metrics_addr: Option<SocketAddr>,
    /// A file with the secret that all nodes share, from `raft-kv secret`. It authenticates peers and encrypts their
    /// connections. A --peer-addr beyond loopback needs it, certificates, or --trusted-network.
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "secret-file")]
    pub(super) secret_file: Option<PathBuf>,
    /// The round in which a running cluster gets --secret-file. Restart all nodes in each round, one at a time
    /// [default: require].
    #[arg(long, value_name = "ROUND", value_enum, ignore_case = true)]
    #[serde(alias = "secret-round", deserialize_with = "written::round")]
    pub(super) secret_round: Option<Round>,
    /// The secret that --secret-file replaces. Without it, the rounds replace the certificates if there are any, and
    /// otherwise plain connections.
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "old-secret-file")]
    pub(super) old_secret_file: Option<PathBuf>,
    /// Allow ports beyond loopback without a secret or a password. Every machine that reaches such a port can read and
    /// change all data.
    #[arg(long)]
    #[serde(alias = "trusted-network")]
    pub(super) trusted_network: bool,
    /// A file with the password that clients must send (AUTH) before any other command. If it has several lines, each
    /// is a valid password. Spaces belong to the password; the line end and a byte-order mark do not. Blank lines and
    /// comments ("# …") are skipped. A changed file is used without a restart. A --client-addr beyond loopback needs
    /// it, or --trusted-network.
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "require-pass-file")]
    pub(super) require_pass_file: Option<PathBuf>,
    /// Allow clients on other machines to change the cluster if no password is set. By default, only clients on this
    /// machine may do so.
    #[arg(long)]
    #[serde(alias = "open-orders")]
    pub(super) open_orders: bool,
    /// Refuse scripts (EVAL and SCRIPT). By default, every client that may read and write can run them.
    #[arg(long)]
    #[serde(alias = "no-scripts")]
    no_scripts: bool,
    /// Record whole commands, with keys and values, for `raft-kv record`. By default, recordings contain sizes only.
    #[arg(long)]
    #[serde(alias = "record-commands")]
    pub(super) record_commands: bool,
    /// Encrypt the connections of clients, and without --secret-file those of peers. The file holds the certificates of
    /// the authority (PEM). Without a secret, use an authority for this cluster only: its certificates admit nodes.
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "tls-ca")]
    pub(super) tls_ca: Option<PathBuf>,
    /// The node's certificate (PEM), valid for the names that clients connect to, and without --secret-file for
    /// raft-node-ID. The file is reloaded when it changes.
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "tls-cert")]
    pub(super) tls_cert: Option<PathBuf>,
    /// The private key of the certificate (PEM).
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    #[serde(alias = "tls-key")]
    pub(super) tls_key: Option<PathBuf>,
    /// The log level: error, warn, info or debug, or a filter such as raft=debug.
    /// May be repeated [default: info].
    #[arg(long, value_name = "FILTER")]
    #[serde(deserialize_with = "written::texts")]
    pub(super) log: Vec<String>,
    /// The log format: text, or json with one object per line [default: text].
    #[arg(long, value_enum, ignore_case = true)]
    #[serde(alias = "log-format", deserialize_with = "written::log_format")]
    pub(super) log_format: Option<LogFormat>,
}

/// The values of `--secret-round`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Round {
    /// Accept the old way and the new secret, and dial in the old way.
    Accept,
    /// Accept both, and dial with the new secret.
    Dial,
    /// Use only the new secret.
    Require,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

/// Settings in a file: each is parsed like the flag of the same name. Numbers need no quotes.
mod written {
    use std::net::SocketAddr;

    use clap::ValueEnum;
    use serde::de::{Deserialize, Deserializer, Error};

    use super::{List, LogFormat, Peer, Round};
    use crate::args;

    #[derive(serde::Deserialize)]
    #[serde(untagged, expecting = "expected a number or a text")]
    enum Written {
        Number(i64),
        Text(String),
    }

    /// Defines the function that reads a setting with the parser of its flag.
    macro_rules! read {
        ($($name:ident: $kind:ty = $parse:expr;)*) => {$(
            pub(super) fn $name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<$kind>, D::Error> {
                parsed(from, $parse)
            }
        )*};
    }

    read! {
        id: u64 = args::node_id;
        address: SocketAddr = args::ip_port;
        millis: u64 = args::millis;
        drift: u32 = super::drift;
        priority: u32 = super::priority;
        mebibytes: u64 = super::mebibytes;
        quota: u64 = super::quota;
        round: Round = |text| Round::from_str(text, true).map_err(|_| "expected accept, dial or require".to_string());
        log_format: LogFormat = |text| LogFormat::from_str(text, true).map_err(|_| "expected text or json".to_string());
    }

    pub(super) fn peers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<List<Peer>>, D::Error> {
        let peers = super::peers(&texts(from)?.join(","));
        Ok(vec![peers.map_err(Error::custom)?])
    }

    /// Reads one text, or a list that stands for a repeated flag.
    pub(super) fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
        #[derive(serde::Deserialize)]
        #[serde(untagged, expecting = "expected a text, or a list of texts")]
        enum Texts {
            One(String),
            Several(Vec<String>),
        }

        match Texts::deserialize(from)? {
            Texts::One(text) => Ok(vec![text]),
            Texts::Several(texts) if texts.is_empty() => {
                Err(Error::custom("expected at least one text, found none"))
            }
            Texts::Several(texts) => Ok(texts),
        }
    }

    fn parsed<'de, D: Deserializer<'de>, T>(
        from: D,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, D::Error> {
        let text = match Written::deserialize(from)? {
            Written::Number(number) => number.to_string(),
            Written::Text(text) => text,
        };
        let value = parse(&text).map_err(|error| Error::custom(format!("{error}; found '{text}'")));
        value.map(Some)
    }
}

/// A file with other contents than text stays invalid. Other errors may pass, for example when a volume is mounted.
pub(super) fn unreadable(error: &io::Error, what: String) -> Failure {
    if error.kind() == ErrorKind::InvalidData {
        not_understood(what)
    } else {
        what.into()
    }
}

impl Settings {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let name = file.display();
        let text = read_text(file).map_err(|error| {
            let what = format!("cannot read the settings in {name}: {error}");
            unreadable(&error, what)
        })?;
        toml::from_str(&text).map_err(|error| {
            not_understood(format!("the settings in {name} are not right: {error}"))
        })
    }

    /// Fills settings that are missing here from `other`.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            id: self.id.or(other.id),
            data: self.data.or(other.data),
            peer_addr: self.peer_addr.or(other.peer_addr),
            client_addr: self.client_addr.or(other.client_addr),
            peers: add_peers(self.peers, &other.peers),
            form_cluster: self.form_cluster || other.form_cluster,
            replace_lost: self.replace_lost || other.replace_lost,
            heartbeat_ms: self.heartbeat_ms.or(other.heartbeat_ms),
            election_timeout_ms: self.election_timeout_ms.or(other.election_timeout_ms),
            lease_ms: self.lease_ms.or(other.lease_ms),
            clock_drift_per_mille: self.clock_drift_per_mille.or(other.clock_drift_per_mille),
            priority: self.priority.or(other.priority),
            hold_versions: self.hold_versions || other.hold_versions,
            snapshot_log_mib: self.snapshot_log_mib.or(other.snapshot_log_mib),
            catch_up_ms: self.catch_up_ms.or(other.catch_up_ms),
            client_memory_mib: self.client_memory_mib.or(other.client_memory_mib),
            quota_mib: self.quota_mib.or(other.quota_mib),
            slow_ms: self.slow_ms.or(other.slow_ms),
            compare_ms: self.compare_ms.or(other.compare_ms),
            metrics_addr: self.metrics_addr.or(other.metrics_addr),
            secret_file: self.secret_file.or(other.secret_file),
            secret_round: self.secret_round.or(other.secret_round),
            old_secret_file: self.old_secret_file.or(other.old_secret_file),
            trusted_network: self.trusted_network || other.trusted_network,
            require_pass_file: self.require_pass_file.or(other.require_pass_file),
            open_orders: self.open_orders || other.open_orders,
            no_scripts: self.no_scripts || other.no_scripts,
            record_commands: self.record_commands || other.record_commands,
            tls_ca: self.tls_ca.or(other.tls_ca),
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            log: [other.log, self.log].concat(),
            log_format: self.log_format.or(other.log_format),
        }
    }

    /// Returns the list of peers, if there is one. It is checked before a data folder is created.
    pub(super) fn peer_list(&self) -> Result<Option<PeerList>, Failure> {
        let mut nodes = self.peers.concat();
        if nodes.is_empty() {
            if self.form_cluster || self.replace_lost {
                return Err(not_understood(
                    "which nodes? --form-cluster and --replace-lost need --peers ID=HOST:PORT,...",
                ));
            }
            return Ok(None);
        }
        nodes.sort();
        nodes.dedup();
        each_once(nodes.iter().map(|(node, _)| node.0))
            .map_err(|error| not_understood(format!("--peers: {error}")))?;
        let mut list = PeerList::new(nodes);
        if let Some(id) = self.id {
            let checked = list.check(NodeId(id));
            checked.map_err(|error| not_understood(format!("--peers: {error}")))?;
        }
        if self.form_cluster {
            list = list.form_cluster();
        }
        if self.replace_lost {
            list = list.replace_lost();
        }
        Ok(Some(list))
    }

    /// Returns the limits for clients.
    pub(super) fn limits(&self) -> ClientLimits {
        let mut limits = ClientLimits::default();
        if let Some(mib) = self.client_memory_mib {
            let bytes = usize::try_from(mib.saturating_mul(MIB));
            limits.memory_bytes_max = bytes.unwrap_or(usize::MAX);
        }
        if let Some(millis) = self.slow_ms {
            limits.slow = Duration::from_millis(millis);
        }
        let quota_bytes = |mib| if mib == 0 { u64::MAX } else { mib * MIB };
        limits.quota_bytes = self.quota_mib.map(quota_bytes);
        limits.scripts = if self.no_scripts {
            Scripts::Off
        } else if cfg!(target_os = "linux") {
            // The running program, even if an upgrade has replaced its file.
            Scripts::Process("/proc/self/exe".into())
        } else {
            Scripts::Process(std::env::current_exe().unwrap_or_default())
        };
        limits
    }

    /// Returns the options of the Raft node, or an error that names the setting out of range.
    pub(super) fn node_options(&self) -> Result<Options, Failure> {
        // Checked first: the limits of other settings depend on it.
        if let Some(found @ ..ELECTION_TIMEOUT_MIN) = self.election_timeout_ms {
            let least = ELECTION_TIMEOUT_MIN;
            return Err(not_understood(format!(
                "--election-timeout-ms is {found} ms, expected {least} ms or more"
            )));
        }
        let defaults = Options::default();
        let span = |millis: Option<u64>, default| millis.map_or(default, Span::from_millis);
        let mut node = defaults;
        node.set_election_timeout(span(self.election_timeout_ms, defaults.election_timeout));
        // Clients and shutdowns wait for this long, so the flag keeps its released effect.
        node.request_timeout = defaults.request_timeout.max(node.election_timeout);
        node.session_timeout = defaults.session_timeout.max(node.election_timeout);
        // These have flags with documented defaults, so a value that does not fit is an error.
        node.heartbeat_interval = span(self.heartbeat_ms, defaults.heartbeat_interval);
        node.lease_promise = span(self.lease_ms, defaults.lease_promise);
        node.catch_up_timeout = span(self.catch_up_ms, node.catch_up_timeout);
        if let Some(drift) = self.clock_drift_per_mille {
            node.clock_drift_per_mille = drift;
        }
        node.priority = self.priority.unwrap_or(node.priority);
        node.holds_versions = self.hold_versions;
        if let Some(mib) = self.snapshot_log_mib {
            node.snapshot_log_bytes = mib.saturating_mul(MIB);
        }
        node.validate()
            .map_err(|error| not_understood(explain(&error)))?;
        Ok(node)
    }
}

/// Describes an invalid option by its flag and in the flag's unit.
fn explain(error: &OptionsError) -> String {
    const NANOS: u64 = 1_000_000;
    let value = error.value;
    let low = error.low;
    let high = error.high;
    let millis = |flag: &str| {
        let value = value / NANOS;
        let low = low.div_ceil(NANOS);
        let high = high / NANOS;
        format!("--{flag} is {value} ms, expected {low} to {high} ms")
    };
    match error.option {
        "heartbeat_interval" => millis("heartbeat-ms") + ": at most half of --election-timeout-ms",
        "election_timeout" => millis("election-timeout-ms"),
        "lease_promise" => millis("lease-ms") + ": no longer than --election-timeout-ms",
        "catch_up_timeout" => format!(
            "--catch-up-ms is {} ms, expected {} ms or more: no shorter than --election-timeout-ms",
            value / NANOS,
            low.div_ceil(NANOS)
        ),
        "clock_drift_per_mille" => {
            format!("--clock-drift-per-mille is {value}, expected {low} to {high}")
        }
        "priority" => format!("--priority is {value}, expected {low} to {high}"),
        // The flag takes whole MiB, but the option's own minimum is less than one.
        "snapshot_log_bytes" => format!(
            "--snapshot-log-mib is {}, expected 1 to {SNAPSHOT_LOG_MIB_MAX}",
            value / MIB
        ),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use raft_threaded::Password;

    use super::*;

    /// Returns the options for the default settings with this change.
    fn node_options(change: impl FnOnce(&mut Settings)) -> Result<Options, Failure> {
        let mut settings = Settings::default();
        change(&mut settings);
        settings.node_options()
    }

    #[test]
    fn settings_out_of_range_are_refused_with_flag_and_unit() {
        let check = |change: fn(&mut Settings), expected: &str| {
            assert_eq!(node_options(change).unwrap_err().to_string(), expected);
        };
        let heartbeat =
            "--heartbeat-ms is 300 ms, expected 1 to 125 ms: at most half of --election-timeout-ms";
        check(|settings| settings.heartbeat_ms = Some(300), heartbeat);
        let default =
            "--heartbeat-ms is 50 ms, expected 1 to 30 ms: at most half of --election-timeout-ms";
        check(|settings| settings.election_timeout_ms = Some(60), default);
        let timeout = "--election-timeout-ms is 1 ms, expected 2 ms or more";
        check(|settings| settings.election_timeout_ms = Some(1), timeout);
        let lease =
            "--lease-ms is 251 ms, expected 0 to 250 ms: no longer than --election-timeout-ms";
        check(|settings| settings.lease_ms = Some(251), lease);
        let drift = "--clock-drift-per-mille is 501, expected 0 to 500";
        check(|settings| settings.clock_drift_per_mille = Some(501), drift);
        let priority = "--priority is 256, expected 0 to 255";
        check(|settings| settings.priority = Some(256), priority);
        let small = "--snapshot-log-mib is 0, expected 1 to 1048576";
        check(|settings| settings.snapshot_log_mib = Some(0), small);
        let large = "--snapshot-log-mib is 1048577, expected 1 to 1048576";
        check(
            |settings| settings.snapshot_log_mib = Some(1_048_577),
            large,
        );
    }

    #[test]
    fn snapshot_log_mib_sets_the_snapshot_interval() {
        let options = node_options(|settings| settings.snapshot_log_mib = Some(3)).unwrap();
        assert_eq!(options.snapshot_log_bytes, 3 << 20);
        let options = Settings::default().node_options().unwrap();
        assert_eq!(options.snapshot_log_bytes, 64 << 20);
    }

    #[test]
    fn a_long_election_timeout_extends_the_request_timeout() {
        let settings = Settings {
            election_timeout_ms: Some(4_000_000),
            lease_ms: Some(4_000_000),
            ..Settings::default()
        };
        let options = settings.node_options().unwrap();
        assert_eq!(options.request_timeout, Span::from_millis(4_000_000));
        assert_eq!(options.lease_promise, Span::from_millis(4_000_000));
        let options = node_options(|settings| settings.election_timeout_ms = Some(100)).unwrap();
        assert_eq!(options.request_timeout, Options::default().request_timeout);
    }

    /// Returns a file with these bytes.
    fn file(bytes: &[u8]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        file
    }

    #[test]
    fn settings_files_accept_common_encodings_and_spellings() {
        let text =
            "id = 1\nclient_addr = \"127.0.0.1:7001\"\nheartbeat_ms = 100\nlog_format = \"json\"\n";
        let mark = "\u{feff}";
        let typed = "id = \"node-1\"\nclient-addr = \" localhost:7001 \"\nheartbeat-ms = \"100ms\"\n\
                     log-format = \"JSON\"";
        let utf_16 = format!("{mark}{text}");
        let utf_16 = utf_16.encode_utf16().flat_map(u16::to_le_bytes);
        for bytes in [
            text.as_bytes().to_vec(),
            format!("{mark}{}", text.replace('\n', " \r\n")).into_bytes(),
            typed.as_bytes().to_vec(),
            utf_16.collect(),
        ] {
            let settings = Settings::read(file(&bytes).path()).unwrap();
            assert_eq!(settings.id, Some(1));
            assert_eq!(settings.client_addr, Some(([127, 0, 0, 1], 7001).into()));
            assert_eq!(settings.heartbeat_ms, Some(100));
            assert_eq!(settings.log_format, Some(LogFormat::Json));
        }
    }

    #[test]
    fn an_invalid_setting_is_refused_with_its_line() {
        let check = |text: &str, cause: &str| {
            let file = file(format!("\n{text}").as_bytes());
            let said = Settings::read(file.path()).unwrap_err().to_string();
            assert!(said.contains(cause) && said.contains("line 2"), "{said}");
        };
        check("peer_addr = \"db1:7101\"", "expected IP:PORT of an address");
        check("id = -1", "expected the id of a node");
        let millis = "expected a number of milliseconds";
        check("heartbeat_ms = \"fast\"", millis);
        let range = "expected a number from 0 to 255; found '256'";
        check("priority = 256", range);
        check("snapshot_log_mib = true", "expected a number or a text");
    }

    #[test]
    fn passwords_from_files_keep_only_their_own_spaces() {
        for (bytes, password) in [
            (&b"sesame"[..], "sesame"),
            (b"\xef\xbb\xbfsesame\r\n", "sesame"),
            (b" open sesame \n", " open sesame "),
            (b"\xff\xfes\0e\0s\0a\0m\0e\0\r\0\n\0", "sesame"),
        ] {
            let file = file(bytes);
            let settings = Settings {
                require_pass_file: Some(file.path().to_path_buf()),
                ..Settings::default()
            };
            let access = settings.access().unwrap();
            assert!(
                access.password == Some(Password::from_secret(password).unwrap()),
                "{password:?}"
            );
        }
    }

    /// Parts of settings files, right and wrong ones.
    const PARTS: [&str; 20] = [
        "id",
        "data",
        "peer_addr",
        "heartbeat-ms",
        "priority",
        "log_format",
        "open_orders",
        "tls_ca",
        " = ",
        "=",
        "1",
        "-1",
        "\"127.0.0.1:1\"",
        "\"100ms\"",
        "true",
        "\"",
        "[",
        "#",
        "\n",
        "\r\n",
    ];

    properties! {
        fn any_settings_file_is_read_or_refused_with_its_name(parts: Vec<u8>) -> bool {
            let parts = parts.iter().map(|part| PARTS[usize::from(*part) % PARTS.len()]);
            let file = file(parts.collect::<String>().as_bytes());
            let name = file.path().display().to_string();
            match Settings::read(file.path()) {
                Ok(settings) => {
                    let refused = settings.node_options().err();
                    refused.is_none_or(|error| error.to_string().starts_with("--"))
                }
                Err(error) => error.to_string().contains(&name),
            }
        }

        fn each_line_of_a_password_file_is_a_password(lines: Vec<String>) -> bool {
            let lines = lines.iter().map(|line| line.replace(['\r', '\n', '\0', '\u{feff}'], ""));
            // A line of white space or comment signs alone is no password, nor is a setting, whose name has no capital.
            let lines: Vec<String> = lines.map(|line| format!("X{line}")).collect();
            let read = |end: &str| Password::from_file(file(lines.join(end).as_bytes()).path());
            ["\n", "\r\n"].into_iter().all(|end| match read(end) {
                Ok(passwords) => passwords.count() == lines.len(),
                Err(_) => lines.is_empty(),
            })
        }
    }
}
