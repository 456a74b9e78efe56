//! `raft-kv check`: tells scripts whether a cluster is healthy, so that any one of its nodes may restart.

mod warnings;

use raft_core::codec::UPGRADE_ADVICE;
use raft_core::quorum::failures_tolerated;
use raft_threaded::{List, list_of};
use serde_json::Value;

use super::status::{different_versions, shown};
use crate::args;
use crate::failure::Failure;
use crate::request::{STATUS_TIMEOUT, ask_status, call, confirming_read};

/// Arguments of `check`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The exit code is 1 if the cluster does not serve in full now, or if the next restart or failure of a node could be an outage.
So the nodes have to follow one leader and include all voters, which have to reach each other well enough to elect the next
one. Each has to have all acknowledged writes, a healthy disk, room for data and clients, an accepted certificate, and usable
files with passwords and keys. No states may differ, and no membership change may be in progress. One or two voters pass
with a warning, because they tolerate no failure.

Other conditions that need attention are warnings on standard error, and the exit code is 0.

Example:
  raft-kv check db1:6379 db2:6379 db3:6379")]
pub(crate) struct Arguments {
    /// The client addresses of all voters, and of the learners to check.
    #[arg(value_name = "HOST:PORT", value_parser = list_of(args::host_port), default_value = "127.0.0.1:6379")]
    nodes: Vec<List<String>>,
}

/// The versions that a cluster has to leave before it gets this one.
const OUTDATED_VERSIONS: [&str; 2] = ["0.1.0", "0.1.1"];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut problems = Vec::new();
    let mut warnings = Vec::new();
    let mut statuses = Vec::new();
    for node in &arguments.nodes.concat() {
        // A status may be out of date. A read proves that the node, the leader and a majority reach each other now.
        let read = call(node, &confirming_read(), STATUS_TIMEOUT);
        match ask_status(node, STATUS_TIMEOUT) {
            Ok(json) => {
                let status = serde_json::from_str(&json)?;
                let read = read.err().map(|error| format!("a read fails: {error}"));
                let found = of_node(&status).into_iter().chain(read);
                problems.extend(found.map(|problem| format!("{node}: {problem}")));
                let found = warnings::of_node(&status).into_iter();
                warnings.extend(found.map(|warning| format!("{node}: {warning}")));
                statuses.push(status);
            }
            Err(error) => problems.push(format!("{node}: {error}")),
        }
    }
    compare(&statuses, &mut problems);
    let links = broken_links(&statuses);
    let texts = links.iter().map(BrokenLink::to_string);
    if is_next_failure_fatal(&statuses, &links) {
        problems.extend(texts);
    } else {
        warnings.extend(texts);
    }
    warnings.extend(different_versions(&statuses));
    warnings.extend(warnings::of_versions(&statuses));
    warnings.extend(warnings::of_voters(&statuses));
    for warning in warnings {
        eprintln!("raft-kv: warning: {warning}");
    }
    if !problems.is_empty() {
        return Err(format!("the cluster is not healthy:\n  {}", problems.join("\n  ")).into());
    }
    println!("the cluster is healthy");
    Ok(())
}

/// Returns the problems that a node reports.
fn of_node(status: &Value) -> Vec<String> {
    let is_outdated = OUTDATED_VERSIONS
        .iter()
        .any(|old| status["version"] == *old);
    let Some(troubles) = status["troubles"].as_array().filter(|_| !is_outdated) else {
        return vec![format!(
            "it runs a release that is too old: {UPGRADE_ADVICE}"
        )];
    };
    let mut problems = Vec::from_iter(troubles.iter().filter_map(of_trouble));
    // This is no trouble of the node, but the next procedure has to wait for its end.
    if let Some(change) = status["membership_change"].as_str() {
        problems.push(format!("a membership change is in progress: {change}"));
    }
    problems
}

/// Returns the text of a trouble, unless it is harmless. The server decides that, because it may know more kinds than this
/// program.
fn of_trouble(trouble: &Value) -> Option<String> {
    let fails_check = trouble["fails_check"].as_bool().unwrap_or(true);
    fails_check.then(|| shown(&trouble["text"], &trouble.to_string()))
}

/// Adds the problems that only a comparison of the nodes shows.
fn compare(statuses: &[Value], problems: &mut Vec<String>) {
    let members = || statuses.iter().filter(|node| node["standing"] == "member");
    let Some(first) = members().next() else {
        return problems.push("no member has answered".to_string());
    };
    for field in ["cluster_id", "leader", "configuration_id"] {
        if members().any(|other| other[field] != first[field]) {
            problems.push(format!("the nodes differ in `{field}` of their status"));
        }
    }
    for voter in first["voters"].as_array().into_iter().flatten() {
        if !members().any(|member| member["id"] == *voter) {
            problems.push(format!("voter {voter} answers at none of the addresses"));
        }
    }
}

/// Two members of which the first cannot exchange messages with the second.
#[derive(Debug)]
struct BrokenLink {
    from: u64,
    to: u64,
    why: String,
}

impl std::fmt::Display for BrokenLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "node {} reports: node {} {}",
            self.from, self.to, self.why
        )
    }
}

fn broken_links(statuses: &[Value]) -> Vec<BrokenLink> {
    let mut links = Vec::new();
    for status in statuses
        .iter()
        .filter(|status| status["standing"] == "member")
    {
        for member in status["members"].as_array().into_iter().flatten() {
            if member["reachable"] == false
                && let (Some(from), Some(to)) = (status["id"].as_u64(), member["id"].as_u64())
            {
                let why = member["trouble"]
                    .as_str()
                    .unwrap_or("does not answer")
                    .to_string();
                links.push(BrokenLink { from, to, why });
            }
        }
    }
    links
}

/// Returns whether the voters would tolerate a failure with all their links, but do not with these broken ones.
fn is_next_failure_fatal(statuses: &[Value], links: &[BrokenLink]) -> bool {
    let member = statuses
        .iter()
        .find(|status| status["standing"] == "member");
    let voters = member
        .and_then(|status| status["voters"].as_array())
        .into_iter()
        .flatten();
    let voters: Vec<u64> = voters.filter_map(Value::as_u64).collect();
    let is_broken = |from, to| links.iter().any(|link| link.from == from && link.to == to);
    let with_all_links = failures_tolerated(voters.len(), &voters, |_, _| false);
    with_all_links > 0 && failures_tolerated(voters.len(), &voters, is_broken) == 0
}
