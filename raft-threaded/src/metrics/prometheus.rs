//! The metrics of a server, in the formats of Prometheus.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use raft_core::ClusterId;

use crate::status::health::HealthIssue;
use crate::status::log_stats::SyncTimes;
use crate::status::{CertificateStatus, MemberStatus, ServerStatus};

/// The first word of the name of each metric.
pub(super) const PREFIX: &str = "raft";

/// A format for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The text format of Prometheus, which all its versions and most other programs read.
    Text,
    OpenMetrics,
}

impl Format {
    /// Returns the format that the `Accept` headers prefer.
    pub(crate) fn preferred(headers: &[httparse::Header<'_>]) -> Self {
        let accept = headers
            .iter()
            .filter(|header| header.name.eq_ignore_ascii_case("accept"));
        let accept = accept.filter_map(|header| core::str::from_utf8(header.value).ok());
        let mut text = 0.0_f32;
        let mut open_metrics = 0.0_f32;
        for choice in accept.flat_map(|value| value.split(',')) {
            let mut parts = choice.split(';').map(str::trim);
            let kind = parts.next().unwrap_or_default().to_ascii_lowercase();
            let mut weight = 1.0_f32;
            let mut version = "";
            for (name, value) in parts.filter_map(|part| part.split_once('=')) {
                match name.trim().to_ascii_lowercase().as_str() {
                    "q" => weight = value.trim().parse().unwrap_or(0.0),
                    "version" => version = value.trim().trim_matches('"'),
                    _ => {}
                }
            }
            match (kind.as_str(), version) {
                ("application/openmetrics-text", "" | "0.0.1" | "1.0.0") => {
                    open_metrics = weight.max(open_metrics);
                }
                ("text/plain", "" | "0.0.4") => text = weight.max(text),
                _ => {}
            }
        }
        if open_metrics > 0.0 && open_metrics >= text {
            Self::OpenMetrics
        } else {
            Self::Text
        }
    }

    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    pub(crate) fn encode(self, metrics: impl Collector) -> String {
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register_collector(Box::new(metrics));
        let mut encoded = String::new();
        let written = prometheus_client::encoding::text::encode(&mut encoded, &registry);
        written.unwrap_or_else(|_| unreachable!("writing to a string cannot fail"));
        match self {
            Self::Text => text_of(&encoded),
            Self::OpenMetrics => encoded,
        }
    }
}

/// Converts OpenMetrics to the text format. Both have the same samples. Only OpenMetrics has units and an end mark, and
/// it describes a counter without the suffix of its sample.
fn text_of(open_metrics: &str) -> String {
    let counter = |line| str::strip_prefix(line, "# TYPE ")?.strip_suffix(" counter");
    let counters: Vec<&str> = open_metrics.lines().filter_map(counter).collect();
    let mut text = String::with_capacity(open_metrics.len());
    for line in open_metrics.lines() {
        let mut words = line.splitn(4, ' ');
        match [(); 4].map(|()| words.next()) {
            [Some("#"), Some("UNIT" | "EOF"), ..] => continue,
            [Some("#"), Some(word), Some(name), Some(rest)] if counters.contains(&name) => {
                text.extend(["# ", word, " ", name, "_total ", rest]);
            }
            _ => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

/// A metric without labels: its name, its description, and its value if the server has one.
pub(crate) type Plain = (&'static str, &'static str, Option<u64>);

/// The troubles of a server on which gauges depend.
#[derive(Default)]
struct Flags {
    /// Whether the node is no member.
    is_outside: bool,
    disk_full: bool,
    disk_stalled: bool,
    recovering: bool,
    writes_fail: bool,
    states_differ: bool,
    snapshots_fail: bool,
    slow_links: bool,
}

impl Flags {
    fn of(status: &ServerStatus) -> Self {
        let mut flags = Self::default();
        for trouble in status.troubles() {
            match trouble {
                HealthIssue::Joining | HealthIssue::Removed => flags.is_outside = true,
                HealthIssue::DiskFull => flags.disk_full = true,
                HealthIssue::DiskStalled => flags.disk_stalled = true,
                HealthIssue::Recovering(_) => flags.recovering = true,
                HealthIssue::WritesFail(_) => flags.writes_fail = true,
                HealthIssue::StatesDiffer(_) | HealthIssue::WrongState => {
                    flags.states_differ = true
                }
                HealthIssue::SnapshotsFail(_) | HealthIssue::RestoreFails(_) => {
                    flags.snapshots_fail = true
                }
                // Other metrics show these, also for nodes that are no members or have no peers.
                HealthIssue::Isolated(_)
                | HealthIssue::CertificateRefused(_)
                | HealthIssue::NoLeader
                | HealthIssue::ReceivingSnapshot
                | HealthIssue::LessRoom(_)
                | HealthIssue::RefusesClients
                | HealthIssue::DiskAlmostFull
                | HealthIssue::CannotRestart(_)
                | HealthIssue::Lagging(_) => {}
                // Only `/ready` shows these.
                HealthIssue::Halted(_)
                | HealthIssue::MachineHangs
                | HealthIssue::Loading
                | HealthIssue::NotVotingYet
                | HealthIssue::SplitOff(_)
                | HealthIssue::AwaitsVoters(_)
                | HealthIssue::OtherCluster(_)
                | HealthIssue::MissingEntry(_) => {}
                HealthIssue::SlowLinks => flags.slow_links = true,
                // Only hosts have these.
                HealthIssue::Twin(_) | HealthIssue::SlowMachine(_) => {}
            }
        }
        // A node answers a write only when the entry is on its own disk.
        flags.writes_fail |= status.leader.is_some() && (flags.disk_full || flags.disk_stalled);
        flags
    }
}

#[rustfmt::skip]
fn gauges(status: &ServerStatus) -> [Plain; 40] {
    let flag = |holds: bool| Some(u64::from(holds));
    let space = status.space.as_ref();
    let certificates = status.certificates.as_ref();
    let received = status.receiving.as_ref().map_or(0, |snapshot| snapshot.received_bytes);
    let expected = status.receiving.as_ref().map_or(0, |snapshot| snapshot.total_bytes);
    let troubles = Flags::of(status);
    [
        ("term", "Current term", Some(status.term)),
        ("commit_index", "Last entry known to be committed", Some(status.commit_index)),
        ("applied_index", "Last entry applied to the state machine", Some(status.applied_index)),
        ("durable_index", "Last entry durable on this node's disk", Some(status.durable_index)),
        ("first_index", "First entry of the log; earlier entries are in a snapshot", Some(status.first_index)),
        ("last_index", "Last entry of the log", Some(status.last_index)),
        ("pending_requests", "Requests without an outcome", Some(status.pending_requests.into())),
        ("clients", "Connected clients", Some(status.clients)),
        ("voters", "Members that vote", Some(status.voters.len() as u64)),
        ("learners", "Members that do not vote", Some(status.learners.len() as u64)),
        ("failures_tolerated", "Further voters that may fail before writes do; on the leader only", status.failures_tolerated),
        ("commands_version", "Latest version of commands that this program knows", Some(status.node.commands_version.into())),
        ("agreed_version", "Version of commands on which the members have agreed",
            (!troubles.is_outside).then_some(status.node.agreed_version.into())),
        ("snapshot_received_bytes", "Bytes received of the snapshot that the leader is sending", Some(received)),
        ("snapshot_expected_bytes", "Length of that snapshot; 0 if none is being received", Some(expected)),
        ("boot", "Number of times that the store was opened", Some(status.boot)),
        ("leader", "Whether this node is the leader", flag(status.is_leader())),
        ("has_leader", "Whether this node knows a leader", flag(status.leader.is_some())),
        ("password_file_unused", "Whether the changed password file cannot be used, and the previous passwords stay valid",
            flag(status.unused_passwords.is_some())),
        ("writes_fail", "Whether writes through this node fail although there is a leader, as far as it knows", flag(troubles.writes_fail)),
        ("states_differ", "Whether members have different states although they applied the same entries",
            flag(troubles.states_differ)),
        ("disk_full", "Whether the log's disk is full", flag(troubles.disk_full)),
        ("disk_stalled", "Whether a write of the log exceeds the disk stall timeout", flag(troubles.disk_stalled)),
        ("snapshots_fail", "Whether this node could not take or restore its latest snapshot", flag(troubles.snapshots_fail)),
        ("slow_links", "Whether this node leads, and a majority answers it late", flag(troubles.slow_links)),
        ("recovering", "Whether this node lacks entries that it had acknowledged", flag(troubles.recovering)),
        ("disk_free_bytes", "Free space on the disk of the data folder", space.map(|space| space.free_bytes)),
        ("disk_total_bytes", "Size of the disk of the data folder", space.map(|space| space.total_bytes)),
        ("log_disk_bytes", "Disk space that the log takes", space.map(|space| space.log_bytes)),
        ("snapshot_disk_bytes", "Disk space that snapshots take", space.map(|space| space.snapshot_bytes)),
        ("resident_memory_bytes", "Memory of the process", status.memory_bytes),
        ("memory_limit_bytes", "Memory that the process may use", status.memory_limit_bytes),
        ("data_bytes", "Approximate size of the keys and values", status.data_bytes),
        ("data_limit_bytes", "Size from which writes that add data are refused", status.data_limit_bytes),
        ("client_memory_bytes", "Memory for waiting commands and unread replies of all clients", status.client_memory_bytes),
        ("client_memory_limit_bytes", "Limit of that memory", status.client_memory_limit_bytes),
        ("keys", "Keys in the state", status.keys),
        ("compared_index", "Last entry after which the state of this node was equal to that of other members",
            status.compared_index),
        ("certificate_refused", "Whether other nodes refuse the certificate of this node",
            certificates.map(|certificates| is_refused(certificates, status).into())),
        ("certificate_files_unused", "Whether changed TLS files cannot be used, and the previous ones stay in use",
            certificates.map(|certificates| certificates.unused.is_some().into())),
    ]
}

#[rustfmt::skip]
const fn counters(status: &ServerStatus) -> [Plain; 6] {
    [
        ("disk_losses", "How often the disk had lost acknowledged entries", Some(status.disk_losses)),
        ("commands", "Client commands received since the start", Some(status.commands)),
        ("log_writes", "Writes of the log since the start", Some(status.log_writes)),
        ("log_bytes", "Bytes of records in the log since the start", Some(status.log_bytes)),
        ("refused_messages", "Messages from peers that were rejected", Some(status.refused_messages)),
        ("refused_clients", "Clients that were refused", status.refused_clients),
    ]
}

/// Returns whether other nodes refuse the certificate of this node. A peer that refuses it may itself have the wrong
/// certificates, unless all do: then there is no leader.
const fn is_refused(certificates: &CertificateStatus, status: &ServerStatus) -> bool {
    let by_peer = certificates.refused_by_peer.is_some();
    let by_all = certificates.isolation.is_some() || (by_peer && status.leader.is_none());
    certificates.refusal.is_some() || by_all
}

#[derive(Clone, Debug)]
pub(crate) struct Metrics(pub(crate) ServerStatus);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let status = &self.0;
        encode_plain(&mut encoder, MetricType::Gauge, &gauges(status))?;
        encode_expiries(&mut encoder, status.certificates.as_ref())?;
        let help = "Always 1; the labels are the version and the formats of the program";
        let mut to = encoder.encode_descriptor("build_info", help, None, MetricType::Gauge)?;
        let formats = &status.formats;
        let labels = [
            ("version", status.version.to_string()),
            ("wire_format", formats.wire.clone()),
            ("log_format", formats.log.to_string()),
            ("snapshot_format", formats.snapshot.to_string()),
        ];
        to.encode_family(&labels)?.encode_gauge(&1_u64)?;
        if status.node.identity.cluster != ClusterId::NONE {
            let help = "Always 1; the label is the id of the cluster";
            let mut to =
                encoder.encode_descriptor("cluster_info", help, None, MetricType::Gauge)?;
            let labels = [("cluster_id", status.cluster_id.as_str())];
            to.encode_family(&labels)?.encode_gauge(&1_u64)?;
        }
        encode_plain(&mut encoder, MetricType::Counter, &counters(status))?;
        let help = "Changes of leader that this node has seen";
        let mut to =
            encoder.encode_descriptor("leader_changes", help, None, MetricType::Counter)?;
        for (reason, count) in &status.leader_changes {
            let labels = [("reason", *reason)];
            ConstCounter::new(*count).encode(to.encode_family(&labels)?)?;
        }
        encode_machine_calls(&mut encoder, status)?;
        let help = "Last entry known to be durable on a member; complete on the leader only";
        let matched = |peer: &MemberStatus| peer.match_index;
        encode_peers(&mut encoder, status, ("match_index", help), matched)?;
        let help =
            "Whether this node can exchange messages with a member; complete on the leader only";
        let reachable = |peer: &MemberStatus| peer.reachable.map(u64::from);
        encode_peers(&mut encoder, status, ("peer_reachable", help), reachable)?;
        encode_syncs(&mut encoder, &status.log_sync_times)
    }
}

/// Encodes the gauges or the counters that have a value.
pub(crate) fn encode_plain(
    encoder: &mut DescriptorEncoder<'_>,
    kind: MetricType,
    metrics: &[Plain],
) -> fmt::Result {
    for (name, help, value) in metrics {
        let Some(value) = *value else { continue };
        let to = encoder.encode_descriptor(name, help, None, kind)?;
        if matches!(kind, MetricType::Counter) {
            ConstCounter::new(value).encode(to)?;
        } else {
            ConstGauge::new(value).encode(to)?;
        }
    }
    Ok(())
}

/// Encodes when each certificate expires, in seconds since 1970.
pub(crate) fn encode_expiries(
    encoder: &mut DescriptorEncoder<'_>,
    status: Option<&CertificateStatus>,
) -> fmt::Result {
    let Some(status) = status else { return Ok(()) };
    let name = "certificate_expiry_timestamp";
    let help = "Expiry of a certificate";
    let mut to = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
    for (certificate, expires) in [
        ("node", status.expires),
        ("authority", status.authority_expires),
        ("unused", status.unused_expires),
    ] {
        let Some(expires) = expires else { continue };
        let labels = [("certificate", certificate)];
        to.encode_family(&labels)?.encode_gauge(&expires)?;
    }
    Ok(())
}

pub(crate) fn encode_syncs(encoder: &mut DescriptorEncoder<'_>, times: &SyncTimes) -> fmt::Result {
    let help = "Duration of log syncs";
    let kind = MetricType::Histogram;
    let mut to = encoder.encode_descriptor("log_sync", help, Some(&Unit::Seconds), kind)?;
    let bounds = SyncTimes::BOUNDS_MICROS.iter().map(|bound| seconds(*bound));
    let bounds = bounds.chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(times.counts).collect();
    let count = times.counts.iter().sum();
    to.encode_histogram::<NoLabelSet>(seconds(times.micros), count, &buckets, None)
}

/// Encodes a gauge for each member with a value. A node that is being replaced is a member twice, and gets the lower one.
fn encode_peers(
    encoder: &mut DescriptorEncoder<'_>,
    status: &ServerStatus,
    (name, help): (&str, &str),
    value: impl Fn(&MemberStatus) -> Option<u64>,
) -> fmt::Result {
    let mut values = BTreeMap::new();
    for member in &status.members {
        let Some(value) = value(member) else {
            continue;
        };
        let lowest = values.entry(member.id).or_insert(value);
        *lowest = value.min(*lowest);
    }
    let mut to = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (id, value) in values {
        to.encode_family(&[("peer", id)])?.encode_gauge(&value)?;
    }
    Ok(())
}

fn encode_machine_calls(encoder: &mut DescriptorEncoder<'_>, status: &ServerStatus) -> fmt::Result {
    let all = &status.machine_calls;
    let help = "Calls of the state machine";
    let mut to = encoder.encode_descriptor("machine_calls", help, None, MetricType::Counter)?;
    for calls in all {
        let labels = [("method", calls.method)];
        ConstCounter::new(calls.calls).encode(to.encode_family(&labels)?)?;
    }
    let help = "Duration of all these calls";
    let unit = Some(&Unit::Seconds);
    let mut to = encoder.encode_descriptor("machine_time", help, unit, MetricType::Counter)?;
    for calls in all {
        let labels = [("method", calls.method)];
        ConstCounter::new(seconds(calls.micros)).encode(to.encode_family(&labels)?)?;
    }
    let help = "Duration of the longest call since the start; calls in a row count as one";
    let mut to = encoder.encode_descriptor("machine_longest", help, unit, MetricType::Gauge)?;
    for calls in all {
        let labels = [("method", calls.method)];
        ConstGauge::new(seconds(calls.longest_micros)).encode(to.encode_family(&labels)?)?;
    }
    Ok(())
}

#[expect(
    clippy::cast_precision_loss,
    clippy::float_arithmetic,
    reason = "Prometheus uses seconds"
)]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preferred(accept: &[&str]) -> Format {
        let headers = accept.iter().map(|value| httparse::Header {
            name: "accept",
            value: value.as_bytes(),
        });
        Format::preferred(&headers.collect::<Vec<_>>())
    }

    #[test]
    fn openmetrics_is_used_only_if_the_client_prefers_it() {
        let prometheus_3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
            application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
            text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        let prometheus_2 =
            "application/openmetrics-text; version=0.0.1,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        for accept in [
            &[prometheus_3][..],
            &[prometheus_2],
            &[
                "text/plain",
                "Application/OpenMetrics-Text; Version=\"1.0.0\"",
            ],
        ] {
            assert_eq!(preferred(accept), Format::OpenMetrics, "{accept:?}");
        }
        for accept in [
            &[][..],
            &["*/*"],
            &["text/html,application/xhtml+xml,*/*;q=0.8"],
            &["text/plain;version=0.0.4;q=0.6, application/openmetrics-text;version=1.0.0;q=0.5"],
            &["application/openmetrics-text;q=0"],
            &["application/openmetrics-text;version=9.0.0, text/plain"],
        ] {
            assert_eq!(preferred(accept), Format::Text, "{accept:?}");
        }
    }

    #[test]
    fn the_text_format_describes_counters_by_their_sample_name() {
        let open_metrics = "\
# HELP raft_commands Client commands received
# TYPE raft_commands counter
raft_commands_total 3
# HELP raft_log_sync_seconds Duration of log syncs
# TYPE raft_log_sync_seconds histogram
# UNIT raft_log_sync_seconds seconds
raft_log_sync_seconds_sum 0.5
# EOF
";
        let text = "\
# HELP raft_commands_total Client commands received
# TYPE raft_commands_total counter
raft_commands_total 3
# HELP raft_log_sync_seconds Duration of log syncs
# TYPE raft_log_sync_seconds histogram
raft_log_sync_seconds_sum 0.5
";
        assert_eq!(text_of(open_metrics), text);
    }
}
