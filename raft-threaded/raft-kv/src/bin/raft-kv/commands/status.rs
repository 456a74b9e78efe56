//! `raft-kv status`: shows the status of a node.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::args;
use crate::clock::sleep;
use crate::failure::Failure;
use crate::request::{STATUS_TIMEOUT, ask_status};

/// The troubles that no other row shows.
const WARNINGS: [&str; 5] = [
    "slow_links",
    "not_voting_yet",
    "awaits_voters",
    "split_off",
    "other_cluster",
];

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The role is `leader`, `follower`, `pre-candidate` or `candidate`; `waiting` for a node that is not attached to a cluster
yet; and `removed` for a node that is not a member (removed, or not added yet). Log entries are shown as INDEX or
TERM.INDEX. `none` means unknown or absent. The exit code is 0 whenever the node answers: see `raft-kv check`.

`last term` and `last index` name the last entry of the log. The log with the higher `last term` is
more up to date; `last index` decides only between equal terms.

Examples:
  raft-kv status --to db1:6379
  raft-kv status --to db1:6379 --json")]
pub(crate) struct Arguments {
    /// The client address of the node.
    #[arg(long, value_name = "HOST:PORT", value_parser = args::host_port, default_value = "127.0.0.1:6379")]
    to: String,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

/// The rows of the table: their name, and the field of the JSON status.
const ROWS: [(&str, &str); 16] = [
    ("id", "id"),
    ("role", "role"),
    ("term", "term"),
    ("leader", "leader"),
    ("commit index", "commit_index"),
    ("applied index", "applied_index"),
    ("first index", "first_index"),
    ("last term", "last_term"),
    ("last index", "last_index"),
    ("snapshot", "snapshot_id"),
    ("voters", "voters"),
    ("outgoing", "outgoing"),
    ("learners", "learners"),
    ("configuration", "configuration_id"),
    ("cluster id", "cluster_id"),
    ("process id", "process_id"),
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let to = &arguments.to;
    let json =
        ask_status(to, STATUS_TIMEOUT).map_err(|error| format!("no status from {to}: {error}"))?;
    if arguments.json {
        println!("{json}");
        return Ok(());
    }
    let mut status: Value = serde_json::from_str(&json)?;
    follow_up(&mut status, || {
        sleep(RECHECK_INTERVAL);
        serde_json::from_str(&ask_status(to, STATUS_TIMEOUT).ok()?).ok()
    });
    for (name, field) in ROWS {
        // A node that is not a member has no role; show its standing instead.
        let value = match (field, &status["standing"]) {
            ("role", Value::String(standing)) if standing != "member" => standing.clone(),
            _ => shown(&status[field], "none"),
        };
        println!("{name:<14} {value}");
    }
    for (name, text) in details(&status, seconds_since_1970()) {
        println!("{name:<14} {text}");
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates expire by the calendar"
)]
pub(super) fn seconds_since_1970() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| now.as_secs())
}

/// Returns a sentence with the version of each node, if they differ.
pub(super) fn different_versions<'a>(
    statuses: impl IntoIterator<Item = &'a Value>,
) -> Option<String> {
    let mut nodes = BTreeMap::<&str, Vec<String>>::new();
    for status in statuses {
        let version = status["version"].as_str().unwrap_or("an earlier one");
        nodes
            .entry(version)
            .or_default()
            .push(format!("node {}", status["id"]));
    }
    let places = nodes
        .iter()
        .map(|(version, nodes)| format!("{version} on {}", nodes.join(", ")));
    let places = places.collect::<Vec<_>>().join("; ");
    (nodes.len() > 1).then(|| format!("the nodes run different versions: {places}"))
}

/// Returns the rows that are sentences.
fn details(status: &Value, now: u64) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if let Some(version) = status["version"].as_str() {
        let format = |name: &str| shown(&status["formats"][name], "?");
        let wire = format("wire");
        let log = format("log");
        let snapshot = format("snapshot");
        let formats = format!("{version}; formats: wire {wire}, log {log}, snapshot {snapshot}");
        rows.push(("version", formats));
    }
    if status["holds_versions"] == true {
        let enabled = shown(&status["agreed_version"], "?");
        let hold = format!("no version of the commands above {enabled} is enabled");
        rows.push(("hold", hold));
    }
    let text = |field: &str| status[field].as_str();
    let number = |field: &str| status[field].as_u64();
    rows.extend(text("no_leader").map(|why| ("no leader", why.to_string())));
    // The reason of a node without a cluster names them already.
    if text("standing") != Some("waiting") {
        let silent = status["silent_peers"].as_array().into_iter().flatten();
        rows.extend(silent.filter_map(|why| Some(("no answer", why.as_str()?.to_string()))));
    }
    rows.extend(text("writes_fail").map(|why| ("writes", format!("fail: {why}"))));
    let tolerated = number("failures_tolerated");
    rows.extend(tolerated.map(|count| ("may fail", format!("{count} more of the voters"))));
    let divergence = status["divergence"]["text"].as_str();
    rows.extend(divergence.map(|text| ("states differ", text.to_string())));
    rows.extend(text("membership_change").map(|change| ("change", change.to_string())));
    // A removed node never learns of the next leader.
    if text("standing") != Some("removed") {
        let change = leader_change(&status["leader_change"]);
        rows.extend(change.map(|change| ("leader change", change)));
    }
    rows.extend(members(status).filter_map(|member| Some(("member", lag(member)?))));
    if let Some(index) = number("recovering") {
        let why = "the disk lost acknowledged entries, and the leader is sending them again";
        rows.push(("recovering", format!("up to entry {index}: {why}")));
    }
    if number("disk_losses").is_some_and(|losses| losses > 0) {
        let loss =
            "lost acknowledged entries before this start; if nothing was restored, replace it";
        rows.push(("disk", loss.to_string()));
    }
    rows.extend(disk_trouble(status).map(|trouble| ("disk", trouble)));
    let snapshots =
        text("snapshot_failure").map(|why| format!("fail, so that the log grows: {why}"));
    rows.extend(snapshots.map(|trouble| ("snapshots", trouble)));
    let troubles = status["troubles"].as_array().into_iter().flatten();
    let warnings = troubles.filter(|trouble| WARNINGS.iter().any(|kind| trouble["kind"] == *kind));
    rows.extend(warnings.map(|trouble| ("warning", shown(&trouble["text"], "not known"))));
    rows.extend(space(&status["space"]).map(|space| ("disk space", space)));
    if let Some(memory) = number("memory_bytes") {
        let limit = number("memory_limit_bytes");
        let limit = limit.map_or(String::new(), |limit| format!(" of {}", size(limit)));
        let keys = number("keys");
        let keys = keys.map_or(String::new(), |keys| format!(" for {keys} keys"));
        rows.push(("memory", format!("{}{limit}{keys}", size(memory))));
    }
    if let (Some(bytes), Some(limit)) = (number("data_bytes"), number("data_limit_bytes")) {
        rows.push(("data", format!("{} of {}", size(bytes), size(limit))));
    }
    rows.extend(text("secret_round").map(|round| ("secret", format!("round {round}"))));
    rows.extend(certificates(status, now));
    let unused = text("unused_passwords");
    rows.extend(unused.map(|why| ("password", format!("the changed file is not used: {why}"))));
    let recordings = status["recordings"].as_array().into_iter().flatten();
    rows.extend(recordings.filter_map(|file| Some(("recording", file.as_str()?.to_string()))));
    rows
}

/// Describes the last change of leader.
fn leader_change(change: &Value) -> Option<String> {
    let seconds = change["seconds_ago"].as_u64()?;
    let reason = change["reason"].as_str()?;
    let to = match change["to"].as_u64() {
        Some(node) => format!(" to node {node}"),
        None => ", no leader known since".to_string(),
    };
    let ago = duration(seconds);
    let from = &change["from"];
    Some(format!("{ago} ago from node {from}{to}: {reason}"))
}

/// Formats a duration in its largest unit.
fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        172_800.. => format!("{} days", seconds / 86_400),
    }
}

/// The silence after which a member counts as unreachable. It answers several heartbeats per second.
const SILENCE_MS: u64 = 2_000;

/// How often to look whether the last entries have reached all members.
const RECHECKS: usize = 5;
/// Time between these looks. Under load, entries are always on their way, and arrive within some syncs.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

const CATCHING_UP: &str = "it is catching up";

/// Why a member receives entries and does not catch up.
const TOO_SLOW: &str = "falls further behind: its disk or the link to it is slow";

/// Corrects the status for members that are catching up: later looks show which of them are not behind, and which fall
/// further behind.
fn follow_up(status: &mut Value, mut look: impl FnMut() -> Option<Value>) {
    let mut latest = None;
    for _ in 0..RECHECKS {
        if catching_up(status).next().is_none() {
            return;
        }
        let Some(later) = look() else {
            break;
        };
        drop_in_flight(status, &later);
        latest = Some(later);
    }
    if let Some(latest) = latest {
        mark_slow(status, &latest);
    }
}

/// Returns the members that receive entries, and may or may not catch up.
fn catching_up(status: &mut Value) -> impl Iterator<Item = &mut Value> {
    let members = status["members"].as_array_mut().into_iter().flatten();
    members.filter(|member| cause(member).as_deref() == Some(CATCHING_UP))
}

fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}

/// Corrects the status for members that have all entries now that the leader had before: they are not behind, because
/// these entries were on their way.
fn drop_in_flight(status: &mut Value, later: &Value) {
    let last = status["last_index"].as_u64();
    let arrived = members(later).filter(|member| member["match_index"].as_u64() >= last);
    let arrived: Vec<&Value> = arrived.map(|member| &member["store"]).collect();
    for member in catching_up(status) {
        if arrived.contains(&&member["store"]) {
            member["replication"]["behind"] = 0.into();
        }
    }
}

/// Says which members were less far behind before than they are now.
fn mark_slow(status: &mut Value, now: &Value) {
    let behind = |member: &Value| member["replication"]["behind"].as_u64();
    for member in catching_up(status) {
        let mut now = members(now).filter(|later| later["store"] == member["store"]);
        if now.any(|later| behind(later) > behind(member)) {
            member["trouble"] = TOO_SLOW.into();
        }
    }
}

/// Describes a member that is behind, and the cause; returns nothing for one that is not.
fn lag(member: &Value) -> Option<String> {
    let replication = &member["replication"];
    let behind = replication["behind"].as_u64()?;
    let cause = cause(member)?;
    let node = &member["id"];
    if behind == 0 || replication["state"] == "probe" || member["match_index"] == 0 {
        // The leader has not found out yet what is on the member's disk.
        return Some(format!("node {node} may be behind: {cause}"));
    }
    let entries = if behind == 1 { "entry" } else { "entries" };
    Some(format!("node {node} is {behind} {entries} behind: {cause}"))
}

/// Returns why a member is, or may be, behind.
fn cause(member: &Value) -> Option<String> {
    let replication = &member["replication"];
    let behind = replication["behind"].as_u64()?;
    let silent = replication["silent_ms"].as_u64()?;
    if let Some(trouble) = member["trouble"].as_str() {
        return Some(format!("it {trouble}"));
    }
    let cause = match (replication["state"].as_str(), replication["disk"].as_str()) {
        _ if silent >= SILENCE_MS => format!("no message from it for {} s", silent / 1_000),
        (_, Some(disk @ ("full" | "stalled"))) => format!("its disk is {disk}"),
        (Some("snapshot"), _) => "it needs a snapshot, which the leader offers".to_string(),
        (Some("probe"), _) => "the leader compares the logs".to_string(),
        _ if behind > 0 => CATCHING_UP.to_string(),
        _ => return None,
    };
    Some(cause)
}

fn space(space: &Value) -> Option<String> {
    let bytes = |name: &str| space[name].as_u64().map(size);
    Some(format!(
        "{} free of {}; the log takes {}, snapshots take {}",
        bytes("free_bytes")?,
        bytes("total_bytes")?,
        bytes("log_bytes")?,
        bytes("snapshot_bytes")?
    ))
}

/// Formats a number of bytes, rounded down to one decimal place.
pub(crate) fn size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let power = (bytes.max(1).ilog2() / 10).min(5);
    let tenths = (u128::from(bytes) * 10) >> (10 * power);
    let unit = units.get(power as usize).copied().unwrap_or_default();
    if power == 0 {
        format!("{bytes} {unit}")
    } else {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

/// Describes when the certificates expire, and problems with them.
fn certificates(status: &Value, now: u64) -> Vec<(&'static str, String)> {
    let certificates = &status["certificates"];
    // A peer that refuses it may itself have the wrong certificates, unless all do.
    let has_leader = !status["leader"].is_null();
    let expiry = |name: &str| match certificates[name].as_u64()?.checked_sub(now) {
        None => Some("has expired".to_string()),
        Some(left) => Some(format!("expires in {}", duration(left))),
    };
    let detail = |name: &str, meaning: &str| {
        let reason = certificates[name].as_str()?;
        Some(("certificate", format!("{meaning}: {reason}")))
    };
    let rows = [
        expiry("expires").map(|own| ("certificate", own)),
        detail("fingerprint", "SHA-256"),
        expiry("authority_expires").map(|authority| ("authority", authority)),
        detail("refusal", "other nodes refuse it"),
        detail("refused_by_peer", "a peer refused it").filter(|_| !has_leader),
        detail("isolation", "no other node accepts new connections with it"),
        detail("unused", "the changed files are not used"),
    ];
    rows.into_iter().flatten().collect()
}

const ALMOST_FULL: &str = "almost full";

/// Returns the state of the disk.
pub(super) fn disk_state(status: &Value) -> Option<&str> {
    match status["disk"].as_str()? {
        "healthy" if status["space"]["almost_full"] == true => Some(ALMOST_FULL),
        disk => Some(disk),
    }
}

/// Describes a problem of the disk and its remedy; returns nothing for a healthy disk.
fn disk_trouble(status: &Value) -> Option<String> {
    let disk = disk_state(status)?;
    match (disk, status["disk_limit"].as_str()) {
        ("full", Some(limit)) => return Some(format!("full: {limit}")),
        ("healthy" | ALMOST_FULL, Some(limit)) => return Some(format!("{ALMOST_FULL}: {limit}")),
        _ => {}
    }
    let helps = match disk {
        "healthy" => return None,
        ALMOST_FULL => "free space before the node refuses writes".to_string(),
        "full" => {
            let missing = status["space"]["missing_bytes"].as_u64();
            let space = missing.filter(|bytes| *bytes > 0).map(size);
            let space = space.map_or("space".to_string(), |size| format!("up to {size}"));
            format!("free {space} at --data; until then the node refuses writes")
        }
        _ => "writes through this node take too long; check the device".to_string(),
    };
    Some(format!("{disk}: {helps}"))
}

/// Formats a value for people; an absent one is shown as `otherwise`.
pub(crate) fn shown(value: &Value, otherwise: &str) -> String {
    match value {
        Value::Null => otherwise.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(values) if values.is_empty() => otherwise.to_string(),
        Value::Array(values) => {
            let values: Vec<String> = values.iter().map(|value| shown(value, otherwise)).collect();
            values.join(" ")
        }
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_disk_with_a_problem_is_shown() {
        let trouble = |disk| disk_trouble(&json!({ "disk": disk }));
        assert_eq!(trouble("healthy"), None);
        assert!(trouble("full").unwrap().starts_with("full: free space"));
        let missing = json!({ "disk": "full", "space": { "missing_bytes": 3_u64 << 19 } });
        let expected = "full: free up to 1.5 MiB at --data; until then the node refuses writes";
        assert_eq!(disk_trouble(&missing).unwrap(), expected);
        assert!(trouble("stalled").unwrap().starts_with("stalled: "));
        // Regression: a disk without free space was healthy until the prepared files of the log were full.
        let soon = json!({ "disk": "healthy", "space": { "almost_full": true } });
        assert!(disk_trouble(&soon).unwrap().starts_with("almost full: "));
    }

    /// Checks the details of a status, one per line.
    #[track_caller]
    fn check(status: &Value, expected: &[&str]) {
        let rows = details(status, 1_000_000);
        let rows = rows.iter().map(|(name, text)| format!("{name}: {text}"));
        assert_eq!(rows.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_member_that_is_behind_is_shown_with_the_cause() {
        let member = |behind: u64, state: &str, silent_ms: u64, disk: &str| {
            let replication =
                json!({"behind": behind, "state": state, "silent_ms": silent_ms, "disk": disk});
            json!({"members": [{"id": 3, "replication": replication}, {"id": 1}]})
        };
        check(&member(0, "replicate", 40, "healthy"), &[]);
        let expected = "member: node 3 is 1 entry behind: it is catching up";
        check(&member(1, "replicate", 40, "healthy"), &[expected]);
        let expected = "member: node 3 is 7 entries behind: it is catching up";
        check(&member(7, "replicate", 40, "healthy"), &[expected]);
        let expected = "member: node 3 is 7 entries behind: its disk is full";
        check(&member(7, "replicate", 40, "full"), &[expected]);
        let expected =
            "member: node 3 is 7 entries behind: it needs a snapshot, which the leader offers";
        check(&member(7, "snapshot", 40, "healthy"), &[expected]);
        let expected = "member: node 3 may be behind: its disk is full";
        check(&member(0, "replicate", 40, "full"), &[expected]);
        let expected = "member: node 3 may be behind: no message from it for 61 s";
        check(&member(0, "probe", 61_000, "full"), &[expected]);
    }

    /// Regression: on a leader under load, members that keep up were always listed as one entry behind.
    #[test]
    fn only_members_that_stay_behind_are_shown() {
        let status = |matched: [u64; 2], last: u64| {
            let members = [(2, matched[0]), (3, matched[1])].map(|(id, matched)| {
                let replication = json!({
                    "behind": last - matched, "state": "replicate", "silent_ms": 4, "disk": "healthy",
                });
                let store = format!("{id}a");
                json!({"id": id, "store": store, "match_index": matched, "replication": replication})
            });
            json!({"last_index": last, "members": members})
        };
        let mut shown = status([99, 70], 100);
        let mut later = [status([99, 75], 101), status([101, 80], 102)].into_iter();
        follow_up(&mut shown, || later.next());
        let slow = "member: node 3 is 30 entries behind: it is catching up";
        check(&shown, &[slow]);
        let mut shown = status([99, 70], 100);
        let mut later = [status([101, 75], 120), status([120, 80], 140)].into_iter();
        follow_up(&mut shown, || later.next());
        let slower = "member: node 3 is 30 entries behind: it falls further behind: its disk or the link to it is slow";
        check(&shown, &[slower]);
        // There is no second look without need.
        follow_up(&mut status([100, 100], 100), || {
            unreachable!("nobody is behind")
        });
    }

    /// Regression: one node ran with the certificate of another authority, and the others were told to renew theirs.
    #[test]
    fn a_refused_certificate_is_shown_only_without_a_leader() {
        let status = |leader: Option<u64>| {
            let certificates = json!({"refused_by_peer": "UnknownCA"});
            json!({"leader": leader, "certificates": certificates})
        };
        check(&status(Some(1)), &[]);
        let refused = "certificate: a peer refused it: UnknownCA";
        check(&status(None), &[refused]);
    }

    /// Regression: a process had ended, and the leader called it 25,195 entries behind, and catching up. Another one had
    /// not stored its first entry for a new leader, which therefore counted from 0.
    #[test]
    fn an_unresponsive_member_is_shown_without_a_count() {
        let replication =
            json!({"behind": 900, "state": "replicate", "silent_ms": 40, "disk": "stalled"});
        let mut member = json!({"id": 3, "match_index": 0, "replication": replication});
        let expected = "member: node 3 may be behind: its disk is stalled";
        check(&json!({"members": [member]}), &[expected]);
        member["trouble"] = json!("cannot be reached: Connection refused");
        let expected = "member: node 3 may be behind: it cannot be reached: Connection refused";
        check(&json!({"members": [member]}), &[expected]);
    }

    #[test]
    fn unavailable_service_is_shown_with_the_reason() {
        let change = json!({"from": 1, "to": null, "seconds_ago": 1, "reason": "it was silent"});
        let mut status = json!({
            "standing": "member", "leader_change": change, "no_leader": "node 2 cannot be reached",
        });
        let expected = [
            "no leader: node 2 cannot be reached",
            "leader change: 1 s ago from node 1, no leader known since: it was silent",
        ];
        check(&status, &expected);
        // Regression: a removed node was still waiting for a leader.
        status = json!({"standing": "removed", "leader_change": status["leader_change"]});
        check(&status, &[]);
        let full = "the disk of the leader (node 1) is full";
        let expected = format!("writes: fail: {full}");
        check(&json!({ "writes_fail": full }), &[&expected]);
    }

    #[test]
    fn the_last_leader_change_is_shown_with_its_reason() {
        let change = |seconds: u64, to: Option<u64>| {
            let change =
                json!({"from": 2, "to": to, "seconds_ago": seconds, "reason": "its disk is full"});
            json!({ "leader_change": change })
        };
        let expected =
            "leader change: 119 s ago from node 2, no leader known since: its disk is full";
        check(&change(119, None), &[expected]);
        let expected = "leader change: 119 min ago from node 2 to node 3: its disk is full";
        check(&change(7_199, Some(3)), &[expected]);
    }

    #[test]
    fn sizes_and_dates_are_shown_in_readable_units() {
        let space = json!({
            "free_bytes": 5_u64 << 30, "total_bytes": 3_u64 << 40, "log_bytes": 1_600 << 10, "snapshot_bytes": 1_023,
        });
        let certificates = json!({
            "expires": 999_999, "authority_expires": 1_000_000 + 86_400 * 31, "refusal": "the certificate has expired",
        });
        let status = json!({
            "space": space, "certificates": certificates, "memory_bytes": 3 << 20, "memory_limit_bytes": 2_u64 << 30,
            "keys": 7, "disk_losses": 1, "unused_passwords": "the first line of password is empty",
            "recordings": ["node-1/recordings/node-1-1766412345678.rec"],
        });
        let expected = [
            "disk: lost acknowledged entries before this start; if nothing was restored, replace it",
            "disk space: 5.0 GiB free of 3.0 TiB; the log takes 1.5 MiB, snapshots take 1023 B",
            "memory: 3.0 MiB of 2.0 GiB for 7 keys",
            "certificate: has expired",
            "authority: expires in 31 days",
            "certificate: other nodes refuse it: the certificate has expired",
            "password: the changed file is not used: the first line of password is empty",
            "recording: node-1/recordings/node-1-1766412345678.rec",
        ];
        check(&status, &expected);
    }
}
