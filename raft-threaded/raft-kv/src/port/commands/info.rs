//! The identity and state of a node in the words of Redis: `INFO` and `ROLE`.
//!
//! Invariant: every field is true. Clients choose commands by the version, and nodes by the role.

use core::fmt::Write;
use std::fs::read_to_string;
use std::time::Duration;

use bytes::Bytes;
use raft_core::{Span, Time};
use raft_threaded::ServerStatus;
use raft_threaded::os::clock;
use raft_threaded::os::memory::memory_bytes;

use super::NodeView;
use crate::parse::table::is;
use crate::resp::{REDIS_VERSION, Reply};
use crate::store::KvStore;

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
        self.keys = store.len();
        self.expiring = store.expiring();
    }
}

/// The lines of a reply, and the names of the sections that it has.
struct Fields<'a> {
    text: String,
    names: &'a [Bytes],
}

impl Fields<'_> {
    /// Begins a section if it was requested; returns whether it was.
    fn begin(&mut self, title: &str) -> bool {
        let titles = [title, "all", "default", "everything"];
        let is_named = |name| titles.iter().any(|title| is(name, title));
        let is_wanted = self.names.is_empty() || self.names.iter().any(is_named);
        if is_wanted {
            let gap = if self.text.is_empty() { "" } else { "\r\n" };
            let _ = write!(self.text, "{gap}# {title}\r\n");
        }
        is_wanted
    }

    fn add(&mut self, name: &str, value: impl core::fmt::Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.text, "{name}:{value}\r\n");
    }
}

/// Returns the sections with these names; all if there are none. As in Redis, an unknown one is empty.
pub(crate) fn info(names: &[Bytes], node: &NodeView<'_>) -> Reply {
    let status = (node.status)();
    let text = String::new();
    let mut fields = Fields { text, names };
    if fields.begin("Server") {
        server(&mut fields, node, &status);
    }
    if fields.begin("Clients") {
        fields.add("connected_clients", node.clients);
    }
    if fields.begin("Memory") {
        memory(&mut fields, node);
    }
    if fields.begin("Persistence") {
        // A node accepts clients only when it has its data.
        fields.add("loading", 0);
        fields.add("aof_enabled", 1);
    }
    if fields.begin("Stats") {
        fields.add("total_commands_processed", node.commands);
    }
    if fields.begin("Replication") {
        fields.add("role", role(&status));
        fields.add("master_repl_offset", status.commit_index);
    }
    if fields.begin("CPU") {
        cpu(&mut fields);
    }
    if fields.begin("Cluster") {
        // Redis Cluster divides keys among nodes.
        fields.add("cluster_enabled", 0);
    }
    let keys = node.facts.keys;
    let expiring = node.facts.expiring;
    if fields.begin("Keyspace") && keys > 0 {
        // Redis also reports an average of 0 while it has no estimate.
        fields.add(
            "db0",
            format_args!("keys={keys},expires={expiring},avg_ttl=0"),
        );
    }
    if fields.begin("Raft") {
        raft(&mut fields, &status);
    }
    Reply::verbatim(fields.text)
}

/// Returns `master` for the leader. Any node accepts writes, but some clients refuse several masters, and others never
/// write to a replica. KeyDB's word for a replica that accepts writes satisfies both.
pub(crate) fn role(status: &ServerStatus) -> &'static str {
    if status.is_leader() {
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

fn server(fields: &mut Fields<'_>, node: &NodeView<'_>, status: &ServerStatus) {
    let up = Span(clock::now().0.saturating_sub(node.facts.started.0));
    let seconds = up.0 / Span::from_millis(1_000).0;
    fields.add("redis_version", REDIS_VERSION);
    fields.add("server_name", "raft-kv");
    fields.add("raft_kv_version", RAFT_KV_VERSION);
    fields.add("redis_mode", "standalone");
    let os = std::env::consts::OS;
    let machine = std::env::consts::ARCH;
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

fn memory(fields: &mut Fields<'_>, node: &NodeView<'_>) {
    if let Some(bytes) = memory_bytes() {
        // The allocator's own count is not known.
        fields.add("used_memory", bytes);
        fields.add("used_memory_human", format_args!("{}M", bytes >> 20));
        fields.add("used_memory_rss", bytes);
    }
    fields.add("number_of_cached_scripts", node.scripts);
    fields.add("maxmemory", node.max_memory);
    fields.add("maxmemory_policy", "noeviction");
}

fn cpu(fields: &mut Fields<'_>) {
    if let Some((user, system)) = cpu_times() {
        for (name, time) in [("used_cpu_sys", system), ("used_cpu_user", user)] {
            let seconds = time.as_secs();
            let rest = time.subsec_micros();
            fields.add(name, format_args!("{seconds}.{rest:06}"));
        }
    }
}

fn raft(fields: &mut Fields<'_>, status: &ServerStatus) {
    let leader = status.leader.map(|id| id.to_string());
    fields.add("raft_node_id", status.id);
    fields.add("raft_cluster_id", &status.cluster_id);
    fields.add("raft_role", status.role);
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
    fields.add("raft_last_term", status.node.last_term.0);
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

/// Returns the processor time that was spent in the program and in the kernel, if the system is Linux.
fn cpu_times() -> Option<(Duration, Duration)> {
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
