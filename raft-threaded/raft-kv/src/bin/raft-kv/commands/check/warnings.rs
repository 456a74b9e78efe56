//! The conditions that need attention, but do not stand in the way of a restart. Most have an alert in `deploy/alerts.yaml`.
//!
//! The thresholds are those of the alerts. An alert can look at the past, but a status only has counts since the node's start.

use serde_json::Value;

use crate::args::counted;
use crate::commands::status::seconds_since_1970;

const DAY_SECONDS: u64 = 86_400;
const EXPIRY_DAYS: u64 = 30;
/// The changes of leader from which they are frequent, unless the last one was an hour ago.
const LEADER_CHANGES_MAX: u64 = 5;
const HOUR_SECONDS: u64 = 3_600;

/// The counts that should stay at zero, and their meaning.
const COUNTS: [(&str, &str); 3] = [
    ("disk_losses", "losses of acknowledged entries by its disk"),
    ("refused_messages", "refused messages"),
    ("refused_clients", "refused clients"),
];

/// Returns the warnings about one node.
pub(super) fn of_node(status: &Value) -> Vec<String> {
    let number = |field: &str| status.pointer(field).and_then(Value::as_u64);
    let mut warnings = Vec::new();
    let troubles = status["troubles"].as_array().into_iter().flatten();
    let harmless = troubles.filter(|trouble| trouble["fails_check"] == false);
    warnings.extend(
        harmless
            .filter_map(|trouble| trouble["text"].as_str())
            .map(str::to_string),
    );
    for (field, meaning) in COUNTS {
        if let Some(count @ 1..) = status[field].as_u64() {
            warnings.push(format!("{meaning} since its start: {count}"));
        }
    }
    if status["refuses_sessions"] == true {
        let text = "it refuses requests of sessions, which take too much of the quota: use fewer, or set serve --quota-mib";
        warnings.push(text.to_string());
    }
    if let Some(round @ ("accept" | "dial")) = status["secret_round"].as_str() {
        warnings.push(format!(
            "it accepts peers without the new secret: the round is {round}, and the last one is require"
        ));
    }
    // A full disk is a problem, whose text has the limit.
    if status["disk"] != "full" {
        warnings.extend(status["disk_limit"].as_str().map(str::to_string));
    }
    let disk_bytes = number("/space/total_bytes");
    let used_disk_bytes = disk_bytes
        .zip(number("/space/free_bytes"))
        .map(|(all, free)| all.saturating_sub(free));
    for (what, used, limit) in [
        ("its disk", used_disk_bytes, disk_bytes),
        (
            "the room for data",
            number("/data_bytes"),
            number("/data_limit_bytes"),
        ),
        (
            "its memory",
            number("/memory_bytes"),
            number("/memory_limit_bytes"),
        ),
    ] {
        if used
            .zip(limit)
            .is_some_and(|(used, limit)| used > limit - limit / 10)
        {
            warnings.push(format!("more than 90 % of {what} is in use"));
        }
    }
    let soon = seconds_since_1970() + EXPIRY_DAYS * DAY_SECONDS;
    for (field, what) in [
        ("/certificates/expires", "its certificate"),
        (
            "/certificates/authority_expires",
            "the certificate of its authority",
        ),
    ] {
        if number(field).is_some_and(|expires| expires < soon) {
            warnings.push(format!(
                "{what} is not valid for another {EXPIRY_DAYS} days"
            ));
        }
    }
    let changes = status["leader_changes"].as_object().into_iter().flatten();
    let changes: u64 = changes.filter_map(|(_, count)| count.as_u64()).sum();
    if let Some(seconds @ ..HOUR_SECONDS) = number("/leader_change/seconds_ago")
        && changes > LEADER_CHANGES_MAX
    {
        warnings.push(format!(
            "the leader has changed {changes} times since its start, last {seconds} s ago"
        ));
    }
    warnings
}

/// Returns a warning if the voters are too few to tolerate a failure. That may be intended.
pub(super) fn of_voters(statuses: &[Value]) -> Option<String> {
    let member = statuses.iter().find(|node| node["standing"] == "member")?;
    let voters = member["voters"].as_array()?.len();
    (voters < 3).then(|| {
        let voters = counted(voters, "voter");
        format!("the cluster has {voters}, and tolerates no failure; that takes three")
    })
}

/// Returns a warning if all nodes know features that are not enabled.
pub(super) fn of_versions(statuses: &[Value]) -> Option<String> {
    let versions = |field| statuses.iter().map(move |status| status[field].as_u64());
    let known = versions("commands_version").min()??;
    let agreed = versions("agreed_version").max()??;
    let holder = statuses
        .iter()
        .find(|status| status["holds_versions"] == true);
    let remedy = match holder {
        Some(holder) => format!(
            "restart node {} without --hold-versions once you will not go back to the previous release",
            holder["id"]
        ),
        None => "see `raft-kv agree --help`".to_string(),
    };
    (known > agreed).then(|| format!("all nodes know features that are not enabled: {remedy}"))
}
