//! The metrics and health checks of a host. No metric has a label for each group.
//!
//! The thread `raft-metrics` asks the host for its status, and runs `readiness` and `encode` on that copy.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use prometheus_client::registry::Registry;
use raft_core::replica::StateMachine;

use super::Host;
use super::handle::HostHandle;
use crate::error::StartError;
use crate::metrics::prometheus::{encode_expiries, encode_plain, encode_syncs};
use crate::metrics::{Report, readiness::Reads, register, serve};
use crate::ports::Ports;
use crate::runtime::group::SendMachine;
use crate::status::host::HostStatus;

impl<S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static> Host<S> {
    /// Adds the metrics of this host to a registry of your program, as
    /// [`Server::register_metrics`](crate::Server::register_metrics).
    pub fn register_metrics(&self, registry: &mut Registry) {
        let handle = self.handle.clone();
        register(registry, move || handle.status().map(Metrics));
    }
}

/// Opens the port for metrics, which asks the handle once the start has provided it.
pub(super) fn open_port<S: SendMachine>(
    ports: &Ports,
    address: SocketAddr,
    handle: &Arc<OnceLock<HostHandle<S>>>,
) -> Result<(), StartError> {
    let handle = Arc::clone(handle);
    serve(
        ports,
        address,
        move || handle.get()?.status().map(Metrics),
        None,
    )
    .map(drop)
}

/// The status of a host, as the source of its metrics and health checks.
#[derive(Clone, Debug)]
struct Metrics(HostStatus);

impl Report for Metrics {
    const KIND: &str = "host";

    /// Returns the text for `/ready`, as an error if the host is not ready. A host is ready while any of its replicas serves
    /// clients, because one failed group must not keep them from all others. `troubled` counts the replicas with any trouble, and
    /// `unavailable` those of them that cannot serve.
    fn readiness(&self, _: Option<&mut Reads>) -> Poll<Result<String, String>> {
        let HostStatus {
            replicas,
            troubled,
            unavailable,
            leaderless,
            halted,
            ..
        } = self.0;
        // A host without replicas has no troubles, so it is ready.
        let readiness = if troubled == 0 {
            Ok("ok".to_string())
        } else if unavailable < replicas {
            Ok(format!(
                "ok, but {troubled} of {replicas} replicas are in trouble"
            ))
        } else {
            Err(format!(
                "all {replicas} replicas are in trouble: {leaderless} without a leader, {halted} halted"
            ))
        };
        Poll::Ready(readiness)
    }
}

impl Collector for Metrics {
    /// Writes all metrics. Each row of a table has a name, a help text and a value; a metric without a value is left out.
    #[rustfmt::skip]
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Self(status) = self;
        let space = status.space.as_ref();
        encode_plain(&mut encoder, Gauge, &[
            ("replicas", "Replicas on this host", Some(status.replicas as u64)),
            ("leaders", "Replicas that lead their group", Some(status.leaders as u64)),
            ("leaderless_replicas", "Replicas that know no leader", Some(status.leaderless as u64)),
            ("lagging_replicas", "Leaders with a member that does not keep up", Some(status.lagging as u64)),
            ("halted_replicas", "Replicas that have halted", Some(status.halted as u64)),
            ("failing_snapshot_replicas", "Replicas that could not take their latest snapshot", Some(status.failing_snapshots as u64)),
            ("slow_link_replicas", "Leaders whose majority answers late", Some(status.slow_links as u64)),
            ("slow_machine_replicas", "Replicas whose state machine answers slowly", Some(status.slow_machines as u64)),
            ("unavailable_replicas", "Replicas with a trouble that prevents service", Some(status.unavailable as u64)),
            ("troubled_replicas", "Replicas with any trouble", Some(status.troubled as u64)),
            ("pending_requests", "Requests without an outcome", Some(status.pending_requests)),
            ("tail_bytes", "Size of the entries in memory", Some(status.tail_bytes)),
            ("undurable_bytes", "Size of the entries that wait for a sync", Some(status.undurable_bytes)),
            ("log_disk_bytes", "Disk space that the log takes", Some(status.log_file_bytes)),
            ("log_retained_bytes", "Size of the records that are still needed", Some(status.log_retained_bytes)),
            ("log_almost_full", "Whether replicas will soon reject writes because of log_bytes_max", Some(status.log_almost_full.into())),
            ("snapshot_disk_bytes", "Disk space that snapshots take", status.snapshot_bytes),
            ("disk_almost_full", "Whether the disk will soon be full", space.map(|space| space.almost_full.into())),
            ("disk_free_bytes", "Free space on the disk of the data folder", space.map(|space| space.free_bytes)),
            ("disk_total_bytes", "Size of the disk of the data folder", space.map(|space| space.total_bytes)),
        ])?;
        encode_plain(&mut encoder, Counter, &[
            ("group_messages", "Messages that replicas have sent since the start", Some(status.group_messages)),
            ("dropped_messages", "Messages that were invalid, or for a replica that is not here", Some(status.dropped_messages)),
            ("log_writes", "Writes of the log since the start", Some(status.log_writes)),
            ("log_bytes", "Bytes of records in the log since the start", Some(status.log_bytes)),
            ("log_copied_bytes", "Bytes copied out of old segments since the start", Some(status.log_copied_bytes)),
        ])?;

        let mut peers = encoder.encode_descriptor("peer_reachable", "Whether the link to another host is up", None, Gauge)?;
        for link in &status.links {
            peers.encode_family(&[("peer", link.host.0)])?.encode_gauge(&u64::from(link.is_up))?;
        }

        let mut build = encoder.encode_descriptor("build_info", "Always 1; the label is the version of the library", None, Gauge)?;
        build.encode_family(&[("version", status.version)])?.encode_gauge(&1_u64)?;

        encode_expiries(&mut encoder, status.certificates.as_ref())?;
        encode_syncs(&mut encoder, &status.log_sync_times)
    }
}
