//! The commands that only read: `list`, `status`, `troubles` and `check`.
//!
//! Invariant: a command prints all that it has found, and fails if a host has not answered.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use raft_core::groups::{GroupInfo, ProcedureError, Report};
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{AdminError, RemoteHosts};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::connection::{Connection, survey};
use crate::outcome::{Code, Failure, Outcome, counted, joined, table};

/// The pause between two attempts at a check.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// The fields of a host's status that the commands use.
#[derive(Deserialize)]
struct Status {
    cluster: ClusterId,
    version: String,
    replicas: u64,
    leaders: u64,
    troubled: u64,
    unavailable: u64,
    /// Release 0.1.2 lacks it.
    #[serde(default)]
    awaiting_voters: usize,
    links: Vec<Link>,
    cut_off: bool,
    closed: bool,
    disk_limit: Option<String>,
    /// All fields.
    #[serde(skip)]
    json: Value,
}

#[derive(Deserialize)]
struct Link {
    host: NodeId,
    is_up: bool,
}

impl Status {
    fn ask(remote: &RemoteHosts, host: NodeId) -> Result<Self, AdminError> {
        let text = remote.status(host)?;
        let unreadable = |error| AdminError::Failed(format!("cannot read its status: {error}"));
        let mut status: Self = serde_json::from_str(&text).map_err(unreadable)?;
        status.json = serde_json::from_str(&text).map_err(unreadable)?;
        // Programs for JSON round numbers of 128 bits.
        status.json["cluster"] = json!(status.cluster.to_string());
        Ok(status)
    }

    /// Returns the conditions of the host that need an operator.
    fn problems(&self) -> Vec<String> {
        let down = Vec::from_iter(
            self.links
                .iter()
                .filter(|link| !link.is_up)
                .map(|link| link.host),
        );
        let mut problems = Vec::new();
        if self.cut_off {
            problems.push("cut off".to_string());
        }
        if !down.is_empty() {
            problems.push(format!("does not reach {}", joined(down)));
        }
        problems.extend(self.disk_limit.clone());
        if self.awaiting_voters > 0 {
            problems.push(format!(
                "writes to {} wait for voters: repeat `raft-hosts restore`, or see `allow-writes`",
                counted(self.awaiting_voters)
            ));
        }
        problems
    }
}

/// Lists all groups.
pub(crate) fn list(hosts: &Connection) -> Result<Outcome, Failure> {
    let report = hosts.remote.admin().list()?;
    let row = |info: &GroupInfo| {
        [
            info.group.to_string(),
            joined(info.leader),
            joined(&info.hosts.voters),
            joined(&info.hosts.learners),
            joined(&info.stores),
        ]
    };
    let head = ["GROUP", "LEADER", "VOTERS", "LEARNERS", "STORES"];
    let outcome = Outcome {
        lines: table(head, report.groups.iter().map(row).collect()),
        fields: json!({
            "groups": Vec::from_iter(report.groups.iter().map(group_json)),
            "answered": report.answered,
            "silent": report.silent,
            "cut_off": report.cut_off,
        }),
    };
    outcome.unless(&silence(&report))
}

/// Lists the replicas of one group.
pub(crate) fn replicas(hosts: &Connection, group: GroupId) -> Result<Outcome, Failure> {
    let Some(info) = hosts.remote.admin().group(group)? else {
        return Err(Failure::new(
            Code::Failed,
            format_args!("no host has group {group}"),
        ));
    };
    let admin = hosts.of_group(group)?;
    let mut rows = Vec::new();
    let mut replicas = Vec::new();
    let mut problems = Vec::new();
    for (host, status) in survey(info.stores.iter().copied(), |host| admin.status(host)) {
        let Some(status) = answer_of(format_args!("host {host}"), status, &mut problems) else {
            continue;
        };
        replicas.push(json!({
            "host": host,
            "role": status.role.as_str(),
            "term": status.term,
            "last_term": status.last_term,
            "last_index": status.last_index,
            "applied_index": status.applied_index,
        }));
        rows.push([
            host.to_string(),
            status.role.to_string(),
            status.term.to_string(),
            status.last_term.to_string(),
            status.last_index.to_string(),
            status.applied_index.to_string(),
        ]);
    }

    let voters = joined(&info.hosts.voters);
    let learners = joined(&info.hosts.learners);
    let mut lines = vec![format!(
        "group {group}: cluster {}, voters {voters}, learners {learners}",
        info.cluster
    )];
    lines.extend(table(
        ["HOST", "ROLE", "TERM", "LAST_TERM", "LAST_INDEX", "APPLIED"],
        rows,
    ));
    let mut fields = group_json(&info);
    fields["replicas"] = json!(replicas);
    Outcome { lines, fields }.unless(&problems)
}

/// Shows the status of the chosen hosts, or of all.
pub(crate) fn status(hosts: &Connection, chosen: &[NodeId]) -> Result<Outcome, Failure> {
    let remote = hosts.impatient();
    let mut rows = Vec::new();
    let mut statuses = Vec::new();
    let mut problems = Vec::new();
    for (host, status) in survey(hosts.hosts_or_all(chosen)?, |host| {
        Status::ask(&remote, host)
    }) {
        let Some(status) = answer_of(format_args!("host {host}"), status, &mut problems) else {
            continue;
        };
        let mut notes = status.problems();
        notes.extend(status.closed.then(|| "closed".to_string()));
        rows.push([
            host.to_string(),
            status.version,
            status.replicas.to_string(),
            status.leaders.to_string(),
            status.troubled.to_string(),
            notes.join("; "),
        ]);
        statuses.push(status.json);
    }
    let lines = table(
        [
            "HOST", "VERSION", "REPLICAS", "LEADERS", "TROUBLED", "NOTES",
        ],
        rows,
    );
    let fields = json!({ "hosts": statuses });
    Outcome { lines, fields }.unless(&problems)
}

/// Lists the replicas with troubles on the chosen hosts, or on all.
pub(crate) fn troubles(hosts: &Connection, chosen: &[NodeId]) -> Result<Outcome, Failure> {
    let remote = hosts.impatient();
    let mut lines = Vec::new();
    let mut replicas = Vec::new();
    let mut problems = Vec::new();
    for (host, found) in survey(hosts.hosts_or_all(chosen)?, |host| remote.troubles(host)) {
        for replica in
            answer_of(format_args!("host {host}"), found, &mut problems).unwrap_or_default()
        {
            lines.push(format!(
                "host {host}, group {}: {}",
                replica.group,
                replica.troubles.join("; ")
            ));
            let mut item = json!(replica);
            item["host"] = json!(host);
            replicas.push(item);
        }
    }
    if lines.is_empty() && problems.is_empty() {
        lines.push("no replica has troubles".to_string());
    }
    let fields = json!({ "replicas": replicas });
    Outcome { lines, fields }.unless(&problems)
}

/// Checks that all hosts answer and reach each other, and that all groups have a leader and all their replicas.
pub(crate) fn check_cluster(hosts: &Connection) -> Result<Outcome, Failure> {
    let report = hosts.remote.admin().list()?;
    let mut problems = silence(&report);
    for info in &report.groups {
        if info.leader.is_none() {
            problems.push(format!("group {} has no leader", info.group));
        }
        let has_lost_store =
            |host: &NodeId| report.answered.contains(host) && !info.stores.contains(host);
        let has_left =
            |host: &NodeId| !report.answered.contains(host) && !report.silent.contains(host);
        for host in info
            .hosts
            .iter()
            .filter(|host| has_lost_store(host) || has_left(host))
        {
            problems.push(format!(
                "group {} has lost its replica on host {host}",
                info.group
            ));
        }
    }

    let remote = hosts.impatient();
    for (host, status) in survey(report.answered.iter().copied(), |host| {
        Status::ask(&remote, host)
    }) {
        let Some(status) = answer_of(format_args!("host {host}"), status, &mut problems) else {
            continue;
        };
        problems.extend(
            status
                .problems()
                .iter()
                .map(|problem| format!("host {host}: {problem}")),
        );
        if status.unavailable > 0 {
            let count = status.unavailable;
            problems.push(format!(
                "host {host}: {count} replicas cannot serve; see `raft-hosts troubles {host}`"
            ));
        }
    }

    let warnings = Vec::from_iter(fragile_groups(&report));
    let summary = format!(
        "all {} hosts answer, and all {} groups have a leader",
        report.answered.len(),
        report.groups.len()
    );
    Outcome::of_check(&problems, &warnings, summary)
}

/// Returns a warning if groups have too few voters to tolerate a failure. That may be intended.
fn fragile_groups(report: &Report) -> Option<String> {
    let is_fragile = |info: &&GroupInfo| matches!(info.hosts.voters.len(), 1 | 2);
    let fragile = Vec::from_iter(report.groups.iter().filter(is_fragile));
    Some(format!(
        "{} of {} groups have fewer than three voters and tolerate no failure, such as group {}",
        fragile.len(),
        report.groups.len(),
        fragile.first()?.group
    ))
}

/// Checks that no group needs a host for its majority.
pub(crate) fn check_stop(hosts: &Connection, host: NodeId) -> Result<Outcome, Failure> {
    let error = match hosts.remote.admin().check_stop(host) {
        Ok(()) => return Ok(Outcome::said(format!("host {host} may stop"))),
        Err(error) => error,
    };
    let AdminError::Incomplete(report) = &error else {
        return Err(error.into());
    };
    let mut message = format!(
        "host {host} must not stop: {} groups need it",
        report.unfinished.len()
    );
    if let Some(own) = report.cut_off {
        message = format!("{message}; {}", ProcedureError::CutOff(own));
    }
    Err(Failure::from(error).saying(message))
}

/// Repeats a check until it passes, for at most `wait`.
#[expect(
    clippy::disallowed_methods,
    reason = "the clock of the library is private"
)]
pub(crate) fn repeat(
    wait: Duration,
    check: impl Fn() -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let begun = Instant::now();
    loop {
        match check() {
            Err(failure) if failure.code == Code::Failed && begun.elapsed() < wait => {
                thread::sleep(CHECK_PAUSE)
            }
            result => return result,
        }
    }
}

/// Returns the answer of a host or node, or adds its error to the problems.
pub(crate) fn answer_of<T>(
    asked: impl Display,
    result: Result<T, impl ToString>,
    problems: &mut Vec<String>,
) -> Option<T> {
    let note = |error: String| problems.push(format!("{asked}: {error}"));
    result.map_err(|error| error.to_string()).map_err(note).ok()
}

/// Returns a problem for each host that a listing has missed.
fn silence(report: &Report) -> Vec<String> {
    let cut_off = report
        .cut_off
        .map(|host| ProcedureError::CutOff(host).to_string());
    let silent = report
        .silent
        .iter()
        .map(|host| format!("host {host} did not answer, and may have further groups"));
    cut_off.into_iter().chain(silent).collect()
}

fn group_json(info: &GroupInfo) -> Value {
    json!({
        "group": info.group,
        "cluster": info.cluster.to_string(),
        "leader": info.leader,
        "voters": info.hosts.voters,
        "learners": info.hosts.learners,
        "stores": info.stores,
    })
}
