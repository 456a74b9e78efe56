//! `raft-kv top`: shows the status of all nodes, again and again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::time::{Duration, Instant};

use raft_threaded::{List, list_of};
use serde_json::Value;

use super::status::{different_versions, disk_state, size};
use crate::args;
use crate::clock::{now, sleep};
use crate::failure::{Failure, note_output};
use crate::request::ask_status;

/// The time limit for each node, short because a silent node delays the display of the others.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The escape codes that clear the terminal.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Arguments of `top`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
BEHIND is the number of entries that are not durable on the node yet, relative to the most advanced node. COMMITS/S and
SYNC MS (the mean duration of a sync of the log) cover the time since the last refresh. A percentage after the role is
the progress of a snapshot that the node is receiving. Ctrl-C ends the command. With --times, it fails only if no node answers
the last refresh: scripts use `raft-kv check` to find out whether the cluster is healthy.

Examples:
  raft-kv top db1:6379 db2:6379 db3:6379
  raft-kv top --times 1 db1:6379 db2:6379 db3:6379")]
pub(crate) struct Arguments {
    /// The client addresses of the nodes.
    #[arg(value_name = "HOST:PORT", value_parser = list_of(args::host_port), default_value = "127.0.0.1:6379")]
    nodes: Vec<List<String>>,
    /// Seconds between two refreshes.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = args::seconds(1..=3_600))]
    interval: u64,
    /// The number of refreshes [default: until Ctrl-C].
    #[arg(long, value_name = "N", value_parser = args::number(1..=u64::MAX))]
    times: Option<u64>,
}

/// The status of a node, or the reason why there is none.
type Sample = Result<Value, String>;

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let nodes = arguments.nodes.concat();
    let interval = Duration::from_secs(arguments.interval);
    let mut before: Option<(Instant, Vec<Sample>)> = None;
    for time in 1.. {
        let at = now();
        let samples = nodes.iter().map(|node| sample(node));
        let samples: Vec<Sample> = samples.collect();
        let since = before.as_ref();
        let since = since.map(|(then, samples)| (at.duration_since(*then), &samples[..]));
        let table = table(&nodes, &samples, since);
        if io::stdout().is_terminal() && arguments.times.is_none() {
            print!("{CLEAR_SCREEN}");
        }
        let written = writeln!(io::stdout(), "{table}");
        if arguments.times == Some(time) && samples.iter().all(Result::is_err) {
            return Err("no node has answered".into());
        }
        if written.is_err() || arguments.times == Some(time) {
            note_output(written);
            break;
        }
        before = Some((at, samples));
        sleep(interval);
    }
    Ok(())
}

fn sample(node: &str) -> Sample {
    let status = ask_status(node, NODE_TIMEOUT).map_err(|error| error.to_string())?;
    serde_json::from_str(&status).map_err(|error| error.to_string())
}

/// Formats the table of nodes, with rates since the previous refresh.
fn table(nodes: &[String], samples: &[Sample], before: Option<(Duration, &[Sample])>) -> String {
    let number = |status: &Value, field: &str| status[field].as_u64().unwrap_or_default();
    let known = samples.iter().filter_map(|sample| sample.as_ref().ok());
    let last = known.map(|status| number(status, "durable_index")).max();
    let width = nodes.iter().map(String::len).max().unwrap_or(0).max(7);
    let mut text = format!(
        "{:<width$}  {:>4}  {:<13}  {:>6}  {:>12}  {:>8}  {:>9}  {:>7}  {:>7}  DISK\n",
        "ADDRESS", "ID", "ROLE", "TERM", "COMMIT", "BEHIND", "COMMITS/S", "SYNC MS", "PENDING"
    );
    for (place, (node, sample)) in nodes.iter().zip(samples).enumerate() {
        let status = match sample {
            Ok(status) => status,
            Err(error) => {
                let _ = writeln!(text, "{node:<width$}  {error}");
                continue;
            }
        };
        let role = match status["standing"].as_str() {
            Some(standing) if standing != "member" => standing,
            _ if is_learner(status) => "learner",
            _ => status["role"].as_str().unwrap_or("?"),
        };
        let role = format!("{role}{}", arrived(&status["receiving"]));
        let mut commits = "-".to_string();
        let mut sync = "-".to_string();
        if let Some((elapsed, samples)) = before
            && let Some(Ok(then)) = samples.get(place)
            // The counters restart with the process.
            && then["process_id"] == status["process_id"]
        {
            let since = |now: u64, then: u64| now.saturating_sub(then);
            let commit = "commit_index";
            let entries = since(number(status, commit), number(then, commit));
            let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            commits = (entries.saturating_mul(1_000) / millis.max(1)).to_string();
            let syncs = since(number(status, "log_syncs"), number(then, "log_syncs"));
            let micros = |status: &Value| number(&status["log_sync_times"], "micros");
            if let Some(each) = since(micros(status), micros(then)).checked_div(syncs) {
                sync = format!("{}.{}", each / 1_000, each / 100 % 10);
            }
        }
        let behind = last.unwrap_or_default() - number(status, "durable_index");
        let _ = writeln!(
            text,
            "{node:<width$}  {:>4}  {role:<13}  {:>6}  {:>12}  {behind:>8}  {commits:>9}  {sync:>7}  {:>7}  {}",
            number(status, "id"),
            number(status, "term"),
            number(status, "commit_index"),
            number(status, "pending_requests"),
            disk(status),
        );
    }
    text.push_str(&cluster_warning(nodes, samples));
    if let Some(versions) = different_versions(samples.iter().flatten()) {
        let _ = writeln!(text, "{versions}");
    }
    let differences = samples.iter().flatten();
    let differences = differences.filter_map(|status| status["divergence"]["text"].as_str());
    for difference in BTreeSet::from_iter(differences) {
        text.push_str(difference);
        text.push('\n');
    }
    text
}

fn is_learner(status: &Value) -> bool {
    let learners = status["learners"].as_array();
    learners.is_some_and(|learners| learners.contains(&status["id"]))
}

/// Returns a warning if the nodes belong to several clusters, for example because `init` was run for a node that had lost
/// its disk; empty otherwise.
fn cluster_warning(nodes: &[String], samples: &[Sample]) -> String {
    let mut clusters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, sample) in nodes.iter().zip(samples) {
        if let Ok(status) = sample
            && status["standing"] == "member"
            && let Some(cluster) = status["cluster_id"].as_str()
        {
            clusters.entry(cluster).or_default().push(node);
        }
    }
    if clusters.len() < 2 {
        return String::new();
    }
    let clusters = clusters.values().map(|nodes| nodes.join(" "));
    let clusters = clusters.collect::<Vec<_>>().join(" | ");
    format!("these nodes are not one cluster, and do not share their data: {clusters}\n")
}

/// Formats the state of the disk, and its free space if the node sends it.
fn disk(status: &Value) -> String {
    let free = status["space"]["free_bytes"].as_u64();
    let free = free.map_or(String::new(), |free| format!(", {} free", size(free)));
    format!("{}{free}", disk_state(status).unwrap_or("?"))
}

/// Formats the progress of a snapshot that the node is receiving; empty if there is none.
fn arrived(receiving: &Value) -> String {
    let bytes = |field| receiving[field].as_u64();
    let parts = bytes("received_bytes").zip(bytes("total_bytes"));
    let percent = parts.and_then(|(received, total)| (received * 100).checked_div(total));
    percent.map_or(String::new(), |percent| format!(" {percent}%"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn status(process: u64, commit: u64, syncs: u64, micros: u64) -> Sample {
        Ok(json!({
            "id": 1, "role": "leader", "standing": "member", "term": 3, "process_id": process,
            "commit_index": commit, "durable_index": commit, "log_syncs": syncs,
            "log_sync_times": {"micros": micros}, "pending_requests": 2, "disk": "healthy",
        }))
    }

    #[test]
    fn snapshot_progress_is_shown_after_the_role() {
        let nodes = ["db1:6379".to_string()];
        let receiving = json!({"received_bytes": 43, "total_bytes": 100});
        let status = json!({"role": "follower", "standing": "member", "receiving": receiving});
        assert!(table(&nodes, &[Ok(status)], None).contains("  follower 43%  "));
    }

    #[test]
    fn free_space_is_shown_after_the_disk_state() {
        let nodes = ["db1:6379".to_string()];
        let status = json!({"disk": "healthy", "space": {"free_bytes": 3_u64 << 30}});
        assert!(table(&nodes, &[Ok(status)], None).ends_with("  healthy, 3.0 GiB free\n"));
    }

    /// Regression: an operator had to ask each node to find the one that an upgrade had left out.
    #[test]
    fn versions_are_shown_if_they_differ() {
        let nodes = ["db1:6379", "db2:6379"].map(str::to_string);
        let beside = |version: &str| {
            let first = json!({"id": 1, "version": "0.1.1"});
            table(
                &nodes,
                &[Ok(first), Ok(json!({"id": 2, "version": version}))],
                None,
            )
        };
        assert!(beside("0.1.0").ends_with("versions: 0.1.0 on node 2; 0.1.1 on node 1\n"));
        assert!(!beside("0.1.1").contains("versions"));
    }

    /// Regression: a node with wrong data was shown as healthy.
    #[test]
    fn a_difference_between_states_is_shown_once() {
        let nodes = ["db1:6379", "db2:6379"].map(str::to_string);
        let differs = || Ok(json!({"divergence": {"text": "node 2 has wrong data"}}));
        let table = table(&nodes, &[differs(), differs()], None);
        let shown = table.matches("node 2 has wrong data\n").count();
        assert_eq!(shown, 1, "{table}");
    }

    /// Regression: `init` was run for a node that had lost its disk. Two leaders were shown without a remark, and clients
    /// wrote to the wrong cluster.
    #[test]
    fn nodes_of_different_clusters_cause_a_warning() {
        let nodes = ["db1:6379", "db2:6379", "db3:6379", "db4:6379"].map(str::to_string);
        let of = |cluster: &str, standing: &str| {
            Ok(json!({"cluster_id": cluster, "standing": standing}))
        };
        let warning = |last: &str, standing: &str| {
            let first = of("a", "member");
            let silent = Err("no".to_string());
            cluster_warning(&nodes, &[first.clone(), first, silent, of(last, standing)])
        };
        assert!(warning("b", "member").ends_with("their data: db1:6379 db2:6379 | db4:6379\n"));
        assert_eq!(warning("a", "member"), "");
        assert_eq!(warning("0", "waiting"), "");
    }

    #[test]
    fn a_node_is_shown_with_rates_since_the_last_refresh() {
        let nodes = ["db1:6379", "db2:6379", "db3:6379"].map(str::to_string);
        let then = [
            status(7, 100, 10, 5_000),
            status(8, 1, 1, 1),
            Err("no".to_string()),
        ];
        let now = [
            status(7, 1_100, 20, 17_500),
            status(9, 900, 30, 9),
            Err("Connection refused".to_string()),
        ];
        let table = table(&nodes, &now, Some((Duration::from_secs(2), &then)));
        let cells = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<String> = table.lines().map(cells).collect();
        assert_eq!(lines[1], "db1:6379 1 leader 3 1100 0 500 1.2 2 healthy");
        let restarted = "db2:6379 1 leader 3 900 200 - - 2 healthy";
        assert_eq!(lines[2], restarted);
        assert_eq!(lines[3], "db3:6379 Connection refused");
    }
}
