//! `raft-kv wal`: inspects, verifies and salvages the log of a stopped node.

use std::fmt::{Display, Write as _};
use std::path::PathBuf;

use raft_core::wal::{InspectedFile, InspectedRecord, InspectedSegment, RecoveryError};
use raft_core::{Entry, GroupId, NodeId, Payload};
use raft_threaded::{StartError, parse_node_id};

use super::cluster::list;
use crate::args::paths;
use crate::failure::Failure;

/// The subcommands of `wal`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Verify the checksums of a node's log and snapshots.
    #[command(after_help = "\
The command reads the whole log and all snapshots, including parts that a start does not read, and changes nothing. The
exit code is 1 if a file that the node needs is damaged.

Example:
  raft-kv wal verify raft-kv-data/node-1")]
    Verify(Folder),
    /// Print the records of a node's log.
    #[command(after_help = "\
Each line is a record: its offset in the file, its kind and its content. docs/wal-format.md explains them.

Examples:
  raft-kv wal dump raft-kv-data/node-1
  raft-kv wal dump --entries raft-kv-data/node-1 | less")]
    Dump(Dump),
    /// Create a new data folder from the readable data in damaged ones.
    #[command(after_help = "\
The damaged folders are only read. Folders of several nodes of a cluster complement each other: name all that you have,
including undamaged ones. The command says whether acknowledged entries may be missing; the exit code is 0 even then.
It prefers the log whose last entry has the highest term, and then the highest index. Keep the
folders until you have checked the data.

While a majority of the other nodes runs, replace the damaged folder by the new one, and let the peers complete it:
  raft-kv wal salvage --id 3 --to node-3-new node-3
  raft-kv serve --id 3 --data node-3-new ...
  raft-kv detach --to db1:6379 3
  raft-kv attach --to db1:6379 3=db3:7103

If no majority is left, run the new folder as a cluster of its own, then attach other nodes to it:
  raft-kv wal salvage --id 1 --to node-1-new node-1 node-2 node-3
  raft-kv solo --data node-1-new --force")]
    Salvage(Salvage),
}

/// Arguments of `wal salvage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Salvage {
    /// The data folders to read, of nodes that are stopped.
    #[arg(value_name = "DIR", value_parser = paths::folder(), required = true)]
    from: Vec<PathBuf>,
    /// The new data folder to create.
    #[arg(long, value_name = "DIR", value_parser = paths::folder())]
    to: PathBuf,
    /// The id of the node that will use the new folder.
    #[arg(long, value_name = "N", value_parser = parse_node_id)]
    id: NodeId,
}

/// The folder to inspect.
#[derive(Debug, clap::Args)]
pub(crate) struct Folder {
    /// The data folder of the node, which must be stopped.
    #[arg(value_name = "DIR", value_parser = paths::folder())]
    data: PathBuf,
}

/// Arguments of `wal dump`.
#[derive(Debug, clap::Args)]
pub(crate) struct Dump {
    #[command(flatten)]
    folder: Folder,
    /// Also print the entries, one per line.
    #[arg(long)]
    entries: bool,
}

pub(crate) fn run(verb: &Verb) -> Result<(), Failure> {
    let (data, dump) = match verb {
        Verb::Verify(folder) => (&folder.data, None),
        Verb::Dump(dump) => (&dump.folder.data, Some(dump.entries)),
        Verb::Salvage(arguments) => return salvage(arguments),
    };
    let mut damaged = 0;
    let mut show = |file: &InspectedFile, groups: &[Option<GroupId>]| {
        let (about, is_needed, damage, said) = match file {
            InspectedFile::Segment(segment) => {
                let span = span(segment.records.iter().flat_map(|record| &record.entries));
                let span = span.as_deref();
                let damage = segment.damage.as_ref();
                (
                    if groups.is_empty() {
                        format!("{}  {}", segment.file, span.unwrap_or("no entries"))
                    } else {
                        format!("{}  {} records", segment.file, segment.records.len())
                    },
                    segment.is_needed,
                    damage.map(|damage| format!("damaged: {}", finding(damage))),
                    dump.map_or_else(String::new, |entries| records(segment, groups, entries)),
                )
            }
            InspectedFile::Snapshot(snapshot) => (
                format!("{}snapshot up to entry {}", owner(groups, 0), snapshot.id),
                snapshot.is_needed,
                snapshot.damage.as_ref().map(ToString::to_string),
                String::new(),
            ),
        };
        damaged += u32::from(is_needed && damage.is_some());
        print!("{about}  {}\n{said}", verdict(is_needed, damage));
    };
    let inspected = raft_threaded::inspect(data, |file| show(&file, &[]));
    let is_host = matches!(
        &inspected,
        Err(StartError::Recovery {
            error: RecoveryError::Version { version: 2, .. },
            ..
        })
    );
    if is_host {
        raft_threaded::inspect_host(data, |inspected| show(&inspected.file, &inspected.groups))
            .map_err(host_failure)?;
    } else {
        inspected?;
    }
    if damaged == 0 {
        return Ok(());
    }
    if is_host {
        return Err(format!(
            "damaged files that this host may need: {damaged}; replace it from its peers"
        )
        .into());
    }
    Err(format!(
        "damaged files that this node needs: {damaged}; it must not vote again: `raft-kv wal salvage` creates a \
         new folder from the readable data, to replace this one"
    )
    .into())
}

/// Replaces the advice for a damaged log, because that of a host cannot be salvaged.
fn host_failure(error: StartError) -> Failure {
    if let StartError::Recovery { error, .. } = &error
        && matches!(error, RecoveryError::Damaged { .. })
    {
        let finding = finding(error);
        return format!(
            "the log is damaged: {finding}; keep the files, and replace this host from its peers"
        )
        .into();
    }
    error.into()
}

fn salvage(arguments: &Salvage) -> Result<(), Failure> {
    let Salvage { from, to, id } = arguments;
    let made = raft_threaded::salvage(from, *id, to)?;
    for (place, damage) in &made.damage {
        println!("{}: {}", from[*place].display(), finding(damage));
    }
    let folder = to.display();
    let last = made.last;
    println!("{folder} has everything up to entry {last}, and is a new store of node {id}");
    if let Some(last) = made.cut_off {
        println!(
            "entries after that, up to {last}, are left out: some of them are readable in none of the folders"
        );
    }
    for lost in &made.contradictions {
        let folder = from[lost.place].display();
        let first = lost.first;
        let last = lost.last;
        if lost.is_committed {
            println!(
                "acknowledged entries are missing: {folder} has committed entries from {first} to {last}, and another folder \
                 has other entries in their place. To read them, salvage that folder alone, and start the result on another \
                 machine after `raft-kv solo`"
            );
        } else {
            println!(
                "{folder} has entries from {first} to {last} that other nodes replaced: they were never acknowledged, \
                 unless a disk went back in time"
            );
        }
    }
    if made.is_complete {
        let unless = if made.contradictions.is_empty() {
            ""
        } else {
            ", unless a disk went back in time"
        };
        println!("nothing that was acknowledged is missing{unless}");
    } else if !made.unread.is_empty() {
        let unread = list(made.unread.iter().map(|member| member.node.0));
        println!(
            "acknowledged entries may be missing; nodes whose logs were not read to their ends: {unread}"
        );
    } else if made.cut_off.is_some() || !made.contradictions.iter().any(|lost| lost.is_committed) {
        println!(
            "acknowledged entries may be missing: some in the middle of the log are readable in none of the folders"
        );
    }
    Ok(())
}

/// Describes damage without the advice for a node that cannot start.
fn finding(damage: &RecoveryError) -> String {
    if let RecoveryError::Damaged {
        file,
        offset,
        expected,
        found,
    } = damage
    {
        format!("{file} at offset {offset}: expected {expected}, found {found}")
    } else {
        damage.to_string()
    }
}

/// Describes the state of a file: its damage, if any, and whether the node needs it.
fn verdict(is_needed: bool, damage: Option<String>) -> String {
    match damage {
        None if is_needed => "whole".to_string(),
        None => "whole; no longer needed".to_string(),
        Some(damage) if is_needed => damage,
        Some(damage) => format!("{damage}; harmless, because the node does not need this part"),
    }
}

/// Describes which entries a segment holds.
fn span<'a>(mut entries: impl DoubleEndedIterator<Item = &'a Entry>) -> Option<String> {
    match (entries.next(), entries.next_back()) {
        (Some(first), Some(last)) => Some(format!("entries {} to {}", first.id, last.id)),
        (Some(only), None) => Some(format!("entry {}", only.id)),
        (None, _) => None,
    }
}

/// Names the group of a host's record or snapshot.
fn owner(groups: &[Option<GroupId>], position: usize) -> String {
    let group = groups.get(position).copied().flatten();
    group.map_or_else(String::new, |group| format!("group {}: ", group.0))
}

fn records(segment: &InspectedSegment, groups: &[Option<GroupId>], entries: bool) -> String {
    let mut text = String::new();
    let mut row = |offset: &dyn Display, kind: &dyn Display, content: String| {
        let _ = writeln!(text, "{offset:>10}  {kind:<7}  {content}");
    };
    for (position, record) in segment.records.iter().enumerate() {
        row(
            &record.offset,
            &record.kind,
            owner(groups, position) + &said(record),
        );
        for entry in record.entries.iter().filter(|_| entries) {
            row(&"", &entry.id.to_string(), content(entry));
        }
    }
    text
}

/// Describes a record, and the range of its entries.
fn said(record: &InspectedRecord) -> String {
    let mut said = Vec::new();
    let base = record.base;
    let identity = record.identity;
    said.extend(record.boot.map(|boot| format!("boot {}", boot.0)));
    if let Some(state) = record.hard_state {
        said.push(format!("term {}", state.term));
        let voted = state.voted_for;
        said.extend(voted.map(|voted| format!("vote for node {}", voted.node)));
    }
    said.extend(base.map(|base| format!("the log begins after {base}")));
    said.extend(record.snapshot.map(|id| format!("snapshot up to {id}")));
    said.extend(identity.map(|identity| format!("cluster {}", identity.cluster)));
    said.extend(span(record.entries.iter()));
    said.join(", ")
}

fn content(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Noop => "no-op".to_string(),
        Payload::Command(command) => format!("command, {} B", command.len()),
        Payload::Configuration(configuration) => {
            let voters = list(configuration.voters.iter().map(|member| member.node.0));
            format!("configuration, voters {voters}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the same line said that a file was not needed, and that the node must not vote again.
    #[test]
    fn a_damaged_file_no_longer_needed_requires_no_action() {
        let damage = RecoveryError::Damaged {
            file: "1.wal".to_string(),
            offset: 512,
            expected: "a".to_string(),
            found: "b".to_string(),
        };
        let expected = "1.wal at offset 512: expected a, found b; harmless, because the node does not need this part";
        assert_eq!(verdict(false, Some(finding(&damage))), expected);
    }
}
