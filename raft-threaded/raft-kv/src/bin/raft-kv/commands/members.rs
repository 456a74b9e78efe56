//! `raft-kv members`: lists the members of a cluster.

use raft_core::NodeId;
use raft_threaded::ClientError;
use serde_json::{Value, json};

use super::status::shown;
use crate::args;
use crate::failure::Failure;
use crate::request::{STATUS_TIMEOUT, ask_status};

/// Arguments of `members`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The list is the view of the asked node, even if that node was removed: `raft-kv check` tells whether a cluster is healthy.
REACHABLE tells whether the asked node can exchange messages with a member. Only the leader knows this for all members.
MATCH INDEX is the last entry that a member is known to have. Other nodes than the leader show `?`, and so does a new leader
until the member has answered. The role `outgoing` is a voter that the membership change in progress removes or demotes.

Examples:
  raft-kv members --to db1:6379
  raft-kv members --to db1:6379 --json")]
pub(crate) struct Arguments {
    /// The client address of any node of the cluster.
    #[arg(long, value_name = "HOST:PORT", value_parser = args::host_port, default_value = "127.0.0.1:6379")]
    to: String,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let to = &arguments.to;
    let json =
        ask_status(to, STATUS_TIMEOUT).map_err(|error| format!("no members from {to}: {error}"))?;
    let status: Value = serde_json::from_str(&json)?;
    let id = &status["id"];
    match status["standing"].as_str() {
        Some("waiting") => {
            let node = NodeId(id.as_u64().unwrap_or_default());
            let error = ClientError::NoCluster { node };
            return Err(format!("{to}: {error}; or ask a member").into());
        }
        Some("removed") => eprintln!(
            "raft-kv: node {id} at {to} is not a member (removed, or not added yet), and its list may be out of date; \
             ask a member"
        ),
        _ => {}
    }
    if arguments.json {
        let members = json!({
            "cluster_id": status["cluster_id"],
            "configuration_id": status["configuration_id"],
            "failures_tolerated": status["failures_tolerated"],
            "members": status["members"],
        });
        println!("{members}");
        return Ok(());
    }
    println!(
        "{:<6} {:<9} {:<7} {:<22} {:>12}  {:<32}  REACHABLE",
        "ID", "ROLE", "LEADER", "ADDRESS", "MATCH INDEX", "STORE"
    );
    for member in status["members"].as_array().into_iter().flatten() {
        let shown = |field: &str| shown(&member[field], "?");
        let leads = member["leader"] == true;
        let reachable = member["reachable"].as_bool();
        let matched = match member["match_index"].as_u64() {
            Some(0) | None => "?".to_string(),
            Some(index) => index.to_string(),
        };
        println!(
            "{:<6} {:<9} {:<7} {:<22} {:>12}  {:<32}  {}",
            shown("id"),
            shown("role"),
            if leads { "leader" } else { "" },
            shown("address"),
            matched,
            shown("store"),
            reachable.map_or("?", |is| if is { "yes" } else { "no" }),
        );
    }
    Ok(())
}
