//! The identity and state of a node in the words of Redis: `INFO` and `ROLE`.
//!
//! Invariant: every field is true. Clients choose commands by the version, and nodes by the role.

use core::fmt::Write;

use bytes::Bytes;
use raft_core::{RoleKind, Span, Time};

use super::NodeView;
use crate::base::clock;
use crate::kv::parse::table::is;
use crate::kv::resp::{REDIS_VERSION, Reply};
use crate::kv::store::KvStore;
use crate::types::status::ServerStatus;

/// The version of `raft-kv`.
pub(super) const RAFT_KV_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Facts for `INFO` that are not in the status of the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) started: Time,
    /// The port for clients.
    pub(crate) port: u16,
    /// The number of keys on this node, and how many of them expire.
    pub(crate) keys: usize,
    pub(super) expiring: usize,
}

impl Facts {
    pub(crate) fn new(port: u16) -> Self {
        Self {
            started: clock::now(),
            port,
            keys: 0,
            expiring: 0,
        }
    }

    pub(crate) fn look_at(&mut self, store: &KvStore) {
        (self.keys, self.expiring) = (store.len(), store.expiring());
    }
}

/// The sections, in the order in which `INFO` shows them.
const SECTIONS: &[(&str, Section)] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
    ("Raft", raft),
];

/// Appends the fields of a section.
type Section = fn(&mut Fields, &NodeView<'_>, &ServerStatus);

/// The lines of a reply.
struct Fields(String);

impl Fields {
    fn add(&mut self, name: &str, value: impl core::fmt::Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }
}

/// Returns the sections with these names; all if there are none. As in Redis, an unknown one is empty.
pub(crate) fn info(names: &[Bytes], node: &NodeView<'_>) -> Reply {
    let status = (node.status)();
    let every = ["all", "default", "everything"];
    let all = names.is_empty()
        || names
            .iter()
            .any(|name| every.iter().any(|all| is(name, all)));
    let mut fields = Fields(String::new());
    for (title, section) in SECTIONS {
        if all || names.iter().any(|name| is(name, title)) {
            if !fields.0.is_empty() {
                fields.0.push_str("\r\n");
            }
            let _ = write!(fields.0, "# {title}\r\n");
            section(&mut fields, node, &status);
        }
    }
    Reply::text(fields.0)
}

/// Returns `master` for the leader. Any node accepts writes, but some clients refuse several masters, and others never
/// write to a replica. KeyDB's word for a replica that accepts writes satisfies both.
pub(crate) fn role(status: &ServerStatus) -> &'static str {
    if status.node.leadership.role == RoleKind::Leader {
        "master"
    } else {
        "active-replica"
    }
}

/// Returns the reply to `ROLE`. Its form for a replica contains the client address of the master, which nodes do not know
/// of each other, so each describes itself as what it is to its clients: a node that accepts writes.
pub(super) fn role_reply(status: &ServerStatus) -> Reply {
    Reply::Array(vec![
        Reply::text("master"),
        Reply::number(status.commit_index),
        Reply::Array(Vec::new()),
    ])
}

fn server(fields: &mut Fields, node: &NodeView<'_>, status: &ServerStatus) {
    let up = Span(clock::now().0.saturating_sub(node.facts.started.0));
    let seconds = up.0 / Span::from_millis(1_000).0;
    fields.add("redis_version", REDIS_VERSION);
    fields.add("server_name", "raft-kv");
    fields.add("raft_kv_version", RAFT_KV_VERSION);
    fields.add("redis_mode", "standalone");
    let (os, machine) = (std::env::consts::OS, std::env::consts::ARCH);
    fields.add("os", format_args!("{os} {machine}"));
    fields.add("arch_bits", usize::BITS);
    fields.add("process_id", status.process_id);
    // 40 digits, as in Redis, which change with each start.
    let boot = status.boot & 0xffff_ffff;
    fields.add("run_id", format_args!("{}{boot:08x}", status.store_id));
    fields.add("tcp_port", node.facts.port);
    fields.add("uptime_in_seconds", seconds);
    fields.add("uptime_in_days", seconds / 86_400);
}

fn clients(fields: &mut Fields, node: &NodeView<'_>, _status: &ServerStatus) {
    fields.add("connected_clients", node.clients);
}

fn memory(fields: &mut Fields, node: &NodeView<'_>, _status: &ServerStatus) {
    if let Some(bytes) = process::memory_bytes() {
        // The allocator's own count is not known.
        fields.add("used_memory", bytes);
        fields.add("used_memory_human", format_args!("{}M", bytes >> 20));
        fields.add("used_memory_rss", bytes);
    }
    fields.add("number_of_cached_scripts", node.scripts);
    fields.add("maxmemory", node.max_memory);
    fields.add("maxmemory_policy", "noeviction");
}

fn persistence(fields: &mut Fields, _node: &NodeView<'_>, _status: &ServerStatus) {
    // A node accepts clients only when it has its data.
    fields.add("loading", 0);
    fields.add("aof_enabled", 1);
}

fn stats(fields: &mut Fields, node: &NodeView<'_>, _status: &ServerStatus) {
    fields.add("total_commands_processed", node.commands);
}

fn replication(fields: &mut Fields, _node: &NodeView<'_>, status: &ServerStatus) {
    fields.add("role", role(status));
    fields.add("master_repl_offset", status.commit_index);
}

fn cpu(fields: &mut Fields, _node: &NodeView<'_>, _status: &ServerStatus) {
    if let Some((user, system)) = process::cpu_times() {
        for (name, time) in [("used_cpu_sys", system), ("used_cpu_user", user)] {
            let (seconds, rest) = (time.as_secs(), time.subsec_micros());
            fields.add(name, format_args!("{seconds}.{rest:06}"));
        }
    }
}

fn cluster(fields: &mut Fields, _node: &NodeView<'_>, _status: &ServerStatus) {
    // Redis Cluster divides keys among nodes.
    fields.add("cluster_enabled", 0);
}

fn keyspace(fields: &mut Fields, node: &NodeView<'_>, _status: &ServerStatus) {
    let (keys, expiring) = (node.facts.keys, node.facts.expiring);
    if keys > 0 {
        fields.add("db0", format_args!("keys={keys},expires={expiring}"));
    }
}

fn raft(fields: &mut Fields, _node: &NodeView<'_>, status: &ServerStatus) {
    let leader = status.leader.map(|id| id.to_string());
    fields.add("raft_node_id", status.id);
    fields.add("raft_cluster_id", &status.cluster_id);
    fields.add("raft_role", &status.role);
    fields.add("raft_standing", status.standing);
    fields.add("raft_term", status.term);
    fields.add("raft_leader", leader.as_deref().unwrap_or("none"));
    fields.add("raft_voters", list(&status.voters));
    fields.add("raft_outgoing", list(&status.outgoing));
    fields.add("raft_learners", list(&status.learners));
    fields.add("raft_configuration_id", &status.configuration_id);
    fields.add("raft_commit_index", status.commit_index);
    fields.add("raft_applied_index", status.applied_index);
    fields.add("raft_first_index", status.first_index);
    fields.add("raft_last_index", status.last_index);
    fields.add("raft_durable_index", status.durable_index);
    fields.add("raft_disk", status.disk);
    let snapshot = status.snapshot_id.as_deref();
    fields.add("raft_snapshot_id", snapshot.unwrap_or("none"));
    fields.add("raft_log_syncs", status.log_syncs);
    fields.add("raft_log_writes", status.log_writes);
    fields.add("raft_log_bytes", status.log_bytes);
    fields.add("raft_refused_messages", status.refused_messages);
}

fn list(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    ids.join(",")
}

/// Facts about this process from the operating system.
#[cfg(target_os = "linux")]
mod process {
    use std::fs::read_to_string;
    use std::time::Duration;

    /// Returns the resident memory.
    pub(super) fn memory_bytes() -> Option<u64> {
        let pages = read_to_string("/proc/self/statm").ok()?;
        let pages: u64 = pages.split(' ').nth(1)?.parse().ok()?;
        Some(pages * rustix::param::page_size() as u64)
    }

    /// Returns the processor time that was spent in the program and in the kernel.
    pub(super) fn cpu_times() -> Option<(Duration, Duration)> {
        let stat = read_to_string("/proc/self/stat").ok()?;
        // The name of the program, in parentheses, may contain spaces.
        let (_, fields) = stat.rsplit_once(") ")?;
        let mut ticks = fields.split(' ').skip(11).map(str::parse::<u64>);
        let per_second = rustix::param::clock_ticks_per_second();
        let mut time = || {
            let micros = ticks.next()?.ok()? * 1_000_000 / per_second;
            Some(Duration::from_micros(micros))
        };
        Some((time()?, time()?))
    }
}

/// Other systems do not tell it in a file.
#[cfg(not(target_os = "linux"))]
mod process {
    use std::time::Duration;

    pub(super) const fn memory_bytes() -> Option<u64> {
        None
    }

    pub(super) const fn cpu_times() -> Option<(Duration, Duration)> {
        None
    }
}
