//! The commands that change hosts or groups, and those for backups.
//!
//! A command may repeat an interrupted one, so its summary tells the resulting state, not its work.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::groups::{GroupHosts, Procedure, ProcedureError, Report};
use raft_threaded::{AdminError, RemoteError};

use crate::args::{Groups, Placement, Renaming};
use crate::connection::{Connection, survey};
use crate::inspect::check_stop;
use crate::outcome::{Failure, Outcome, counted, joined};
use crate::progress::bar;

pub(crate) fn create(
    hosts: &Connection,
    groups: &Groups,
    voters: &[NodeId],
) -> Result<Outcome, Failure> {
    check_distinct(voters.iter().copied())?;
    let placed = groups.0.iter().map(|group| (*group, voters.to_vec()));
    hosts.remote.admin().create_all(placed)?;
    Ok(Outcome::said(format!(
        "created or found {}",
        counted(groups.0.len())
    )))
}

pub(crate) fn move_groups(
    hosts: &Connection,
    groups: &Groups,
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
) -> Result<Outcome, Failure> {
    let mut wanted = GroupHosts::of_voters(voters);
    wanted.learners = learners;
    check_distinct(wanted.iter())?;
    let placed = groups.0.iter().map(|group| (*group, wanted.clone()));
    let report = hosts
        .remote
        .admin()
        .run(Procedure::SetHosts(placed.collect()), bar("moving"))?;
    Ok(done(&report, |groups| {
        format!("these are the hosts of {groups}")
    }))
}

pub(crate) fn remove(
    hosts: &Connection,
    groups: &Groups,
    is_confirmed: bool,
) -> Result<Outcome, Failure> {
    if !is_confirmed {
        let groups = counted(groups.0.len());
        return Err(Failure::usage(format_args!(
            "this deletes all data of {groups} for good; confirm it with --yes"
        )));
    }
    let report = hosts
        .remote
        .admin()
        .run(Procedure::Remove(groups.0.clone()), bar("removing"))?;
    Ok(done(&report, |groups| {
        format!("no replica is left of {groups}")
    }))
}

pub(crate) fn drain(hosts: &Connection, host: NodeId, onto: &[NodeId]) -> Result<Outcome, Failure> {
    if onto == [host] {
        return Err(Failure::usage(format_args!(
            "expected another host than {host} in --onto"
        )));
    }
    let onto = Vec::from_iter(hosts.hosts_or_all(onto)?);
    let report = hosts.remote.admin().drain(host, &onto, bar("draining"))?;
    Ok(done(&report, |_| format!("host {host} is empty")))
}

pub(crate) fn replace(
    hosts: &Connection,
    old: NodeId,
    new: NodeId,
    wanted: Vec<Placement>,
) -> Result<Outcome, Failure> {
    let mut placed = BTreeMap::new();
    for Placement { groups, voters } in wanted {
        check_distinct(voters.iter().copied())?;
        for group in groups.0 {
            if *placed.entry(group).or_insert_with(|| voters.clone()) != voters {
                return Err(Failure::usage(format_args!(
                    "expected one list of voters for each group in --wanted, found two for group {group}"
                )));
            }
        }
    }
    let report = hosts
        .remote
        .admin()
        .replace(old, new, placed, bar("replacing"))?;
    Ok(done(&report, |groups| {
        format!("host {new} has the place of host {old} in {groups}")
    }))
}

pub(crate) fn balance(hosts: &Connection) -> Result<Outcome, Failure> {
    let report = hosts
        .remote
        .admin()
        .run(Procedure::Balance, bar("balancing"))?;
    Ok(done(&report, |_| "the leaders are balanced".to_string()))
}

pub(crate) fn set_closed(
    hosts: &Connection,
    host: NodeId,
    is_closed: bool,
) -> Result<Outcome, Failure> {
    hosts.remote.set_closed(host, is_closed)?;
    let state = if is_closed { "closed" } else { "open" };
    Ok(Outcome::said(format!(
        "host {host} is {state} to new replicas"
    )))
}

/// Gives the list to the hosts in `at`, or to all in the list.
pub(crate) fn set_hosts(
    hosts: &Connection,
    list: &[(NodeId, String)],
    at: &[NodeId],
) -> Result<Outcome, Failure> {
    check_distinct(list.iter().map(|(host, _)| *host))?;
    let mut receivers = at.to_vec();
    if receivers.is_empty() {
        receivers.extend(list.iter().map(|(host, _)| *host));
    }
    let give = |host| hosts.remote.set_hosts(host, list.to_vec());
    let mut results = BTreeMap::from_iter(survey(receivers, give));
    // The port of a new host is discovered only once other hosts know that host.
    let is_undiscovered =
        |result: &Result<(), _>| matches!(result, Err(AdminError::Remote(RemoteError::Refused(_))));
    let undiscovered = results.iter().filter(|(_, result)| is_undiscovered(result));
    let again = survey(undiscovered.map(|(host, _)| *host), give);
    results.extend(again);

    let mut changed = Vec::new();
    let mut problems = Vec::new();
    for (host, result) in results {
        match result {
            Ok(()) => changed.push(host),
            Err(error) => problems.push(format!("host {host}: {error}")),
        }
    }
    let mut outcome = Outcome::said(format!("hosts with the new list: {}", joined(&changed)));
    outcome.fields = serde_json::json!({ "changed": changed });
    outcome.unless(&problems)
}

pub(crate) fn stop(
    hosts: &Connection,
    host: NodeId,
    is_forced: bool,
    limit: Duration,
) -> Result<Outcome, Failure> {
    if !is_forced {
        check_stop(hosts, host)?;
    }
    let report = hosts.remote.stop(host, limit)?;
    let summary = match report.unfinished.len() {
        0 => format!("host {host} is stopping"),
        led => format!(
            "host {host} is stopping; {} will elect a leader",
            counted(led)
        ),
    };
    Ok(Outcome::of_report(&report, Some(summary)))
}

pub(crate) fn backup(hosts: &Connection, folder: &Path) -> Result<Outcome, Failure> {
    let report = hosts.remote.backup_all(folder, bar("backing up"))?;
    Ok(done(&report, |groups| {
        format!("saved {groups} in {}", folder.display())
    }))
}

pub(crate) fn backup_stale(hosts: &Connection, folder: &Path) -> Result<Outcome, Failure> {
    let report = hosts.remote.backup_all_stale(folder, bar("backing up"))?;
    let mut outcome = done(&report, |groups| {
        format!(
            "saved {groups} in {}; acknowledged writes may be missing",
            folder.display()
        )
    });
    for host in &report.silent {
        let warning = format!("host {host} did not answer, and may have further groups");
        outcome.lines.push(warning);
    }
    Ok(outcome)
}

pub(crate) fn restore(
    hosts: &Connection,
    folder: &Path,
    map: &[Renaming],
) -> Result<Outcome, Failure> {
    check_distinct(map.iter().map(|renaming| renaming.old))?;
    let place = |_group, mut former: GroupHosts| {
        for host in former.voters.iter_mut().chain(&mut former.learners) {
            let renaming = map.iter().find(|renaming| renaming.old == *host);
            *host = renaming.map_or(*host, |renaming| renaming.new);
        }
        former
    };
    let restored = hosts.remote.restore_all(folder, place, bar("restoring"));
    let report = restored.map_err(|error| blame_map(error, map))?;
    Ok(done(&report, |groups| format!("restored {groups}")))
}

pub(crate) fn allow_writes(hosts: &Connection, groups: Groups) -> Result<Outcome, Failure> {
    let report = hosts.remote.allow_writes(groups.0)?;
    Ok(done(&report, |groups| {
        format!("writes to {groups} no longer wait for voters")
    }))
}

pub(crate) fn agree(hosts: &Connection, version: u32) -> Result<Outcome, Failure> {
    let report = hosts.remote.agree_version(version, bar("agreeing"))?;
    Ok(done(&report, |groups| {
        format!("version {version} is enabled in {groups}")
    }))
}

/// Returns the failure of a restore, and names the map if that is the cause.
fn blame_map(error: AdminError, map: &[Renaming]) -> Failure {
    let is_cause = if let AdminError::Obstacle(ProcedureError::UnknownHost(host)) = error {
        map.iter().any(|renaming| renaming.new == host)
    } else {
        matches!(error, AdminError::Placement { .. }) && !map.is_empty()
    };
    if !is_cause {
        return error.into();
    }
    let pairs = joined(
        map.iter()
            .map(|Renaming { old, new }| format!("{old}={new}")),
    );
    let message = format!("nothing was restored: with --map {pairs}, {error}");
    Failure::from(error).saying(message)
}

/// Fails if a host is named twice.
fn check_distinct(hosts: impl IntoIterator<Item = NodeId>) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    match hosts.into_iter().find(|host| !seen.insert(*host)) {
        Some(host) => Err(Failure::usage(format_args!(
            "expected each host once, found host {host} twice"
        ))),
        None => Ok(()),
    }
}

/// Returns the outcome of a complete procedure. `summary` gets the number of its groups in words.
fn done(report: &Report, summary: impl FnOnce(String) -> String) -> Outcome {
    Outcome::of_report(report, Some(summary(counted(report.total))))
}
