//! The commands for a cluster of `Server`s.
//!
//! Invariant: a command that asks all members prints what it has found, and fails if one has not
//! answered.

use std::path::Path;
use std::time::Duration;

use raft_core::{EntryId, MemberChange, MembershipChange, NodeId};
use raft_threaded::{
    Force, Joiner, MemberKind, MemberRole, RemoteAdmin, RemoteError, RemoteMember, RemoteStatus,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::args::ServerCommand;
use crate::connection::{Connection, survey};
use crate::inspect::{answer_of, repeat};
use crate::outcome::{Code, Failure, Outcome, joined, table};

/// The time in which a node has to apply the committed entries, as for `/ready`.
const CATCH_UP: Duration = Duration::from_secs(1);

/// The fields of a status that [`RemoteStatus`] lacks.
#[derive(Deserialize)]
struct Details {
    version: String,
    commit_index: u64,
    configuration_id: String,
    membership_change: Option<String>,
    /// Release 0.1.2 lacks it.
    troubles: Option<Vec<Trouble>>,
}

#[derive(Deserialize)]
struct Trouble {
    text: String,
    fails_check: bool,
}

/// The status of a node that has answered.
struct Answer {
    status: RemoteStatus,
    details: Details,
    json: Value,
}

pub(crate) fn run(connection: &Connection, command: ServerCommand) -> Result<Outcome, Failure> {
    let admin = connection.of_servers()?;
    let impatient = admin.with_timeout(connection.survey_timeout());
    let change = |change| admin.change_membership(MembershipChange::new([change]));
    match command {
        ServerCommand::Status { nodes } => status(&impatient, &nodes.concat()),
        ServerCommand::Check { wait } => repeat(wait, || check(&impatient)),
        ServerCommand::Members => Ok(members(&admin.members()?)),
        ServerCommand::Attach { nodes, learners } => {
            changed(admin.attach(joiners(nodes.concat(), learners)))
        }
        ServerCommand::Detach { nodes } => changed(admin.detach(&nodes.concat())),
        ServerCommand::Promote { node } => changed(change(MemberChange::Promote { node })),
        ServerCommand::Demote { node } => changed(change(MemberChange::Demote { node })),
        ServerCommand::Replace { node, address } => changed(admin.replace(node, address)),
        ServerCommand::Move {
            node,
            address,
            force,
        } => {
            let force = if force { Force::Yes } else { Force::No };
            changed(admin.set_address(node, address, force))
        }
        ServerCommand::Transfer { node } => {
            admin.transfer_leadership(node)?;
            Ok(Outcome::said("leadership was transferred".to_string()))
        }
        ServerCommand::Backup { node, file, stale } => backup(&admin, node, &file, stale),
        ServerCommand::Agree { version } => {
            admin.agree_version(version)?;
            Ok(Outcome::said(format!("version {version} is enabled")))
        }
    }
}

fn joiners(nodes: Vec<(NodeId, String)>, are_learners: bool) -> Vec<Joiner> {
    let part = if are_learners {
        MemberRole::Learner
    } else {
        MemberRole::Voter
    };
    let joiner = |(node, address)| Joiner {
        node,
        address,
        part,
    };
    nodes.into_iter().map(joiner).collect()
}

fn changed(result: Result<EntryId, RemoteError>) -> Result<Outcome, Failure> {
    let entry = result?;
    let mut outcome = Outcome::said(format!("the members are those of entry {entry}"));
    outcome.fields = json!({ "entry": entry.to_string() });
    Ok(outcome)
}

fn backup(
    admin: &RemoteAdmin,
    node: NodeId,
    to: &Path,
    is_stale: bool,
) -> Result<Outcome, Failure> {
    let saved = if is_stale {
        admin.backup_stale(node, to)
    } else {
        admin.backup(node, to)
    };
    let entry = saved.map_err(|error| Failure::new(Code::Failed, error))?;
    let mut outcome = Outcome::said(format!("{} has all up to entry {entry}", to.display()));
    outcome.fields = json!({ "entry": entry.to_string() });
    Ok(outcome)
}

fn members(members: &[RemoteMember]) -> Outcome {
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for member in members {
        let role = if member.leader {
            "leader".to_string()
        } else {
            member.role.to_string()
        };
        rows.push([
            member.id.to_string(),
            role,
            joined(&member.address),
            joined(&member.client_address),
        ]);
        items.push(json!({
            "id": member.id,
            "role": member.role,
            "leader": member.leader,
            "address": member.address,
            "client_address": member.client_address,
        }));
    }
    Outcome {
        lines: table(["NODE", "ROLE", "ADDRESS", "CLIENT_ADDRESS"], rows),
        fields: json!({ "members": items }),
    }
}

/// Asks the chosen nodes for their status, or all members. Each silent one adds a problem.
fn ask_all(
    admin: &RemoteAdmin,
    chosen: &[NodeId],
    problems: &mut Vec<String>,
) -> Result<Vec<Answer>, Failure> {
    let mut nodes = chosen.to_vec();
    if nodes.is_empty() {
        let asked = admin.any_status().map_err(|error| {
            let advice = "`server status NODE` also works for a node that is in no cluster";
            let message = format!("{error}; {advice}");
            Failure::from(error).saying(message)
        })?;
        nodes.extend(asked.members.iter().map(|member| member.id));
        // A node that is being replaced is listed with each of its stores.
        nodes.dedup();
    }
    let ask = |node| -> Result<Answer, String> {
        let status = admin.status(node).map_err(|error| error.to_string())?;
        let unreadable = |error| format!("cannot read its status: {error}");
        Ok(Answer {
            details: serde_json::from_str(&status.json).map_err(unreadable)?,
            json: serde_json::from_str(&status.json).map_err(unreadable)?,
            status,
        })
    };
    let answers = survey(nodes, ask).into_iter();
    let answered = |(node, answer)| answer_of(format_args!("node {node}"), answer, problems);
    Ok(answers.filter_map(answered).collect())
}

fn status(admin: &RemoteAdmin, chosen: &[NodeId]) -> Result<Outcome, Failure> {
    let mut problems = Vec::new();
    let mut rows = Vec::new();
    let mut statuses = Vec::new();
    for answer in ask_all(admin, chosen, &mut problems)? {
        let troubles = answer.details.troubles.into_iter().flatten();
        rows.push([
            answer.status.id.to_string(),
            answer.details.version,
            answer.status.role.to_string(),
            answer.status.term.to_string(),
            answer.status.applied_index.to_string(),
            Vec::from_iter(troubles.map(|trouble| trouble.text)).join("; "),
        ]);
        statuses.push(answer.json);
    }
    let head = ["NODE", "VERSION", "ROLE", "TERM", "APPLIED", "TROUBLES"];
    let outcome = Outcome {
        lines: table(head, rows),
        fields: json!({ "nodes": statuses }),
    };
    outcome.unless(&problems)
}

/// Describes the nodes that do not apply the committed entries in time, such as one that replays
/// its log after a start.
fn laggards(admin: &RemoteAdmin, answers: &[Answer]) -> Vec<String> {
    let committed = answers.iter().map(|answer| answer.details.commit_index);
    let wanted = committed.max().unwrap_or(0);
    let statuses = answers.iter().map(|answer| &answer.status);
    let behind = statuses.filter(|status| status.applied_index < wanted);
    let catch_up = |node| {
        repeat(CATCH_UP, || {
            let applied = admin.status(node)?.applied_index;
            if applied < wanted {
                let lag = format_args!("it has applied only {applied} of {wanted} entries");
                return Err(Failure::new(Code::Failed, lag));
            }
            Ok(Outcome::default())
        })
    };
    let results = survey(behind.map(|status| status.id), catch_up).into_iter();
    let describe = |(node, result): (NodeId, Result<_, Failure>)| {
        Some(format!("node {node}: {}", result.err()?.message))
    };
    results.filter_map(describe).collect()
}

/// Checks that all members answer, follow one leader, keep up, and have no serious trouble.
fn check(admin: &RemoteAdmin) -> Result<Outcome, Failure> {
    let mut problems = Vec::new();
    let mut warnings = Vec::new();
    let answers = ask_all(admin, &[], &mut problems)?;
    for Answer {
        status, details, ..
    } in &answers
    {
        let node = status.id;
        if details.troubles.is_none() {
            let version = &details.version;
            warnings.push(format!(
                "node {node} runs {version}, which cannot report its troubles"
            ));
        }
        for trouble in details.troubles.iter().flatten() {
            let text = format!("node {node}: {}", trouble.text);
            if trouble.fails_check {
                problems.push(text);
            } else {
                warnings.push(text);
            }
        }
        if let Some(change) = &details.membership_change {
            problems.push(format!("node {node}: members are changing: {change}"));
        }
    }
    problems.extend(laggards(admin, &answers));
    match answers.first() {
        Some(first) => {
            let differs = |other: &Answer| {
                other.status.leader != first.status.leader
                    || other.details.configuration_id != first.details.configuration_id
            };
            if answers.iter().any(differs) {
                problems.push("the nodes differ in their leader or their members".to_string());
            } else if first.status.leader.is_none() {
                problems.push("there is no leader".to_string());
            }
            let members = first.status.members.iter();
            if members
                .filter(|member| member.role == MemberKind::Voter)
                .count()
                < 3
            {
                warnings.push("fewer than three voters tolerate no failure".to_string());
            }
        }
        None => problems.push("no member has answered".to_string()),
    }
    let summary = format!(
        "all {} members answer, and follow one leader",
        answers.len()
    );
    Outcome::of_check(&problems, &warnings, summary)
}
