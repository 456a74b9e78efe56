//! The command line.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use raft_core::{GroupId, NodeId};
use raft_threaded::{List, list_of, parse_address, parse_nodes};

/// The most groups in one argument, so that a mistyped range fails instead of filling the memory.
const GROUPS_MAX: u64 = 1 << 20;
/// The longest time in an argument: a week.
const SECONDS_MAX: u64 = 7 * 24 * 3_600;

/// Operates the hosts or servers of any program through their client ports.
///
/// Each command can be repeated after an error or an interruption.
#[derive(Debug, Parser)]
#[command(
    name = "raft-hosts",
    version,
    arg_required_else_help = true,
    after_help = "\
GROUPS is a list of ids and inclusive ranges, such as 7 or 0-23,40. HOSTS is a list of ids, such as 1,2,3.
Commas, semicolons or spaces separate the items of a list within one argument. A repeated list adds up.

Exit codes:
  0  success
  1  failure: the request was valid, but was not completed, or a check found a problem
  2  usage error: an argument or a setting is invalid
  3  unknown outcome: the request was sent, and may have been carried out
  4  lost output: the request was carried out, but its output could not be written"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Print the result as one line of JSON, also after a failure.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The way to the hosts.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The client ports of some hosts. The others are discovered. [env: RAFT_HOSTS_TO]
    #[arg(long, value_name = "HOST:PORT,...", value_parser = list_of(port))]
    pub(crate) to: Vec<List<String>>,
    /// The file with the password for administration. [env: RAFT_HOSTS_PASSWORD_FILE]
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// The certificates of the authority, if the hosts use TLS. [env: RAFT_HOSTS_TLS_CA]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The longest time without an answer, in seconds or as 5m. A procedure may take longer.
    #[arg(long, global = true, value_name = "SECONDS", default_value = "30", value_parser = timeout)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List all groups, or the replicas of one.
    List {
        #[arg(value_parser = group)]
        group: Option<GroupId>,
    },
    /// Show the status of all hosts, or of some.
    Status {
        #[arg(value_parser = list_of(host))]
        hosts: Vec<List<NodeId>>,
    },
    /// List the replicas that need attention, on all hosts or on some.
    Troubles {
        #[arg(value_parser = list_of(host))]
        hosts: Vec<List<NodeId>>,
    },
    /// Check that all hosts answer and all groups have a leader, or that a host may stop.
    Check {
        /// The host that is to stop.
        #[arg(value_parser = host)]
        host: Option<NodeId>,
        /// Repeat the check for so long until it passes, in seconds or as 5m.
        #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
        wait: Duration,
    },
    /// Create groups.
    Create {
        #[arg(value_parser = groups)]
        groups: Groups,
        /// The hosts of their voters.
        #[arg(long, required = true, value_name = "HOSTS", value_parser = list_of(host))]
        voters: Vec<List<NodeId>>,
    },
    /// Give groups these hosts, and delete their replicas on all others.
    Move {
        #[arg(value_parser = groups)]
        groups: Groups,
        /// The hosts of their voters.
        #[arg(long, required = true, value_name = "HOSTS", value_parser = list_of(host))]
        voters: Vec<List<NodeId>>,
        /// The hosts of their learners.
        #[arg(long, value_name = "HOSTS", value_parser = list_of(host))]
        learners: Vec<List<NodeId>>,
    },
    /// Delete groups with all of their data.
    Remove {
        #[arg(value_parser = groups)]
        groups: Groups,
        /// Confirm the deletion, which is final.
        #[arg(long)]
        yes: bool,
    },
    /// Move all replicas off a host. Close it first, so that it stays empty.
    Drain {
        #[arg(value_parser = host)]
        host: NodeId,
        /// The hosts that may take the replicas. [default: all others]
        #[arg(long, value_name = "HOSTS", value_parser = list_of(host))]
        onto: Vec<List<NodeId>>,
    },
    /// Give a host the replicas of one whose disk is lost.
    Replace {
        /// The lost host.
        #[arg(value_parser = host)]
        old: NodeId,
        /// Its successor, which may have the same id.
        #[arg(value_parser = host)]
        new: NodeId,
        /// The voters of groups that need others than the exchange gives them. May be repeated.
        #[arg(long, value_name = "GROUPS=HOSTS", value_parser = placement)]
        wanted: Vec<Placement>,
    },
    /// Even out the numbers of groups that the hosts lead.
    Balance,
    /// Close a host to new replicas, also after its restart.
    Close {
        #[arg(value_parser = host)]
        host: NodeId,
    },
    /// Let a closed host take new replicas again.
    Open {
        #[arg(value_parser = host)]
        host: NodeId,
    },
    /// Replace the list of hosts. Hosts that it lacks are forgotten, also after restarts.
    SetHosts {
        /// All hosts with the addresses at which they reach each other.
        #[arg(value_name = "ID=HOST:PORT,...", value_parser = host_list, required = true)]
        list: Vec<List<(NodeId, String)>>,
        /// The hosts that get the list. [default: all in the list]
        #[arg(long, value_name = "HOSTS", value_parser = list_of(host))]
        at: Vec<List<NodeId>>,
    },
    /// Check that a host may stop, transfer its leadership, and stop it.
    Stop {
        #[arg(value_parser = host)]
        host: NodeId,
        /// Skip the check. Groups that need the host are unavailable until it is back.
        #[arg(long)]
        force: bool,
        /// The longest time for the transfers, in seconds or as 5m.
        #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
        limit: Duration,
    },
    /// Back up all groups into a new folder, or repeat a backup that has failed.
    Backup {
        folder: PathBuf,
        /// Save what the reachable replicas have applied, even without a majority. Acknowledged
        /// writes, and the groups of silent hosts, may be missing.
        #[arg(long)]
        stale: bool,
    },
    /// Restore the groups of a backup. Remove those that still exist first.
    Restore {
        folder: PathBuf,
        /// Put the replicas of former hosts on others, such as 1=4,2=5.
        #[arg(long, value_name = "OLD=NEW,...", value_parser = list_of(renaming))]
        map: Vec<List<Renaming>>,
    },
    /// Let restored groups take writes before a majority of their hosts are voters.
    ///
    /// An acknowledged write may then have a single copy, and is lost with that disk.
    AllowWrites {
        #[arg(value_parser = groups)]
        groups: Groups,
    },
    /// Enable a version of the commands in all groups, once all hosts know it.
    ///
    /// Afterwards, the replicas of an earlier program refuse to run.
    Agree { version: u32 },
    /// Operate a cluster of servers with one group, instead of hosts.
    #[command(subcommand)]
    Server(ServerCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ServerCommand {
    /// Show the status of all members, or of some nodes.
    Status {
        #[arg(value_parser = list_of(node))]
        nodes: Vec<List<NodeId>>,
    },
    /// Check that all members answer, follow one leader, keep up, and have no serious trouble.
    Check {
        /// Repeat the check for so long until it passes, in seconds or as 5m.
        #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
        wait: Duration,
    },
    /// List the members.
    Members,
    /// Add empty nodes that are running.
    Attach {
        /// The nodes with their addresses for peers.
        #[arg(value_name = "ID=HOST:PORT,...", value_parser = host_list, required = true)]
        nodes: Vec<List<(NodeId, String)>>,
        /// Give them no vote.
        #[arg(long)]
        learners: bool,
    },
    /// Remove members.
    Detach {
        #[arg(value_parser = list_of(node), required = true)]
        nodes: Vec<List<NodeId>>,
    },
    /// Make a learner a voter.
    Promote {
        #[arg(value_parser = node)]
        node: NodeId,
    },
    /// Make a voter a learner.
    Demote {
        #[arg(value_parser = node)]
        node: NodeId,
    },
    /// Put an empty node in the place of a member that has lost its disk.
    Replace {
        #[arg(value_parser = node)]
        node: NodeId,
        /// The address for peers at which the empty node runs.
        #[arg(value_name = "HOST:PORT", value_parser = port)]
        address: String,
    },
    /// Change the address of a member, which has to answer there.
    Move {
        #[arg(value_parser = node)]
        node: NodeId,
        /// Its new address for peers.
        #[arg(value_name = "HOST:PORT", value_parser = port)]
        address: String,
        /// Skip the check, for a member that is down.
        #[arg(long)]
        force: bool,
    },
    /// Transfer leadership to a voter, by default to the most suitable one.
    Transfer {
        #[arg(value_parser = node)]
        node: Option<NodeId>,
    },
    /// Back up the state of a node into a new file on this machine.
    Backup {
        #[arg(value_parser = node)]
        node: NodeId,
        file: PathBuf,
        /// Save what the node has applied, even without a leader. Acknowledged writes may be missing.
        #[arg(long)]
        stale: bool,
    },
    /// Enable a version of the commands, once all members know it.
    ///
    /// Afterwards, an earlier program refuses to run.
    Agree { version: u32 },
}

/// The groups in one argument.
#[derive(Clone, Debug)]
pub(crate) struct Groups(pub(crate) BTreeSet<GroupId>);

/// The voters of some groups.
#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) groups: Groups,
    pub(crate) voters: Vec<NodeId>,
}

/// A former host, and the one that takes its place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renaming {
    pub(crate) old: NodeId,
    pub(crate) new: NodeId,
}

impl Arguments {
    /// Parses the command line, or exits with the cause.
    ///
    /// Options may stand before and after the command. Clap's `global` would drop the earlier one,
    /// which suits only the timeout, so each command gets its own copy of the others.
    pub(crate) fn read() -> Self {
        let target = Target::augment_args(clap::Command::new("target"));
        let copied = || target.get_arguments().filter(|arg| !arg.is_global_set());
        let with_copies = |command: clap::Command| command.args(copied());
        let mut program = Self::command()
            .mut_subcommands(|command| with_copies(command).mut_subcommands(with_copies));
        let matches = program.get_matches_mut();
        let arguments = Self::from_arg_matches(&matches).and_then(|mut arguments| {
            let mut level = &matches;
            while let Some((_, later)) = level.subcommand() {
                arguments.target.add(Target::from_arg_matches(later)?)?;
                level = later;
            }
            Ok(arguments)
        });
        arguments.unwrap_or_else(|error| error.format(&mut program).exit())
    }
}

impl Target {
    /// Adds the options that follow the command.
    fn add(&mut self, later: Self) -> Result<(), clap::Error> {
        self.to.extend(later.to);
        set_once(
            "--password-file",
            &mut self.password_file,
            later.password_file,
        )?;
        set_once("--tls-ca", &mut self.tls_ca, later.tls_ca)
    }
}

fn set_once(
    flag: &str,
    file: &mut Option<PathBuf>,
    later: Option<PathBuf>,
) -> Result<(), clap::Error> {
    let Some(later) = later else {
        return Ok(());
    };
    let first = file.get_or_insert_with(|| later.clone());
    if *first == later {
        return Ok(());
    }
    let first = first.display();
    let later = later.display();
    let why = format!("expected one {flag}, found {first} and {later}");
    Err(clap::Error::raw(ErrorKind::ArgumentConflict, why))
}

fn number(text: &str, what: &str) -> Result<u64, String> {
    let text = text.trim();
    text.parse()
        .map_err(|_| format!("expected {what}, found '{text}'"))
}

fn host(text: &str) -> Result<NodeId, String> {
    number(text, "the id of a host").map(NodeId)
}

fn node(text: &str) -> Result<NodeId, String> {
    number(text, "the id of a node").map(NodeId)
}

fn group(text: &str) -> Result<GroupId, String> {
    number(text, "the id of a group").map(GroupId)
}

fn groups(text: &str) -> Result<Groups, String> {
    let ranges = list_of(group_range)(text)?;
    Ok(Groups(ranges.into_iter().flatten().map(GroupId).collect()))
}

fn group_range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let GroupId(first) = group(first)?;
    let GroupId(last) = group(last)?;
    if last < first || last - first >= GROUPS_MAX {
        return Err(format!(
            "expected an ascending range of at most {GROUPS_MAX} groups, found '{text}'"
        ));
    }
    Ok(first..=last)
}

fn port(text: &str) -> Result<String, String> {
    parse_address(text).map_err(|error| error.to_string())
}

fn host_list(text: &str) -> Result<List<(NodeId, String)>, String> {
    parse_nodes(text).map_err(|error| error.to_string())
}

fn placement(text: &str) -> Result<Placement, String> {
    let (chosen, voters) = text
        .split_once('=')
        .ok_or("expected GROUPS=HOSTS, such as 0-23=1,2,4")?;
    Ok(Placement {
        groups: groups(chosen)?,
        voters: list_of(host)(voters)?,
    })
}

fn renaming(text: &str) -> Result<Renaming, String> {
    let (old, new) = text
        .split_once('=')
        .ok_or("expected OLD=NEW, such as 1=4")?;
    Ok(Renaming {
        old: host(old)?,
        new: host(new)?,
    })
}

/// Parses a number of seconds, or of minutes or hours with their unit.
fn seconds(text: &str) -> Result<Duration, String> {
    let units = [('s', 1), ('m', 60), ('h', 3_600)];
    let with_unit = |(unit, seconds)| Some((text.trim().strip_suffix(unit)?, seconds));
    let (count, unit_seconds) = units.into_iter().find_map(with_unit).unwrap_or((text, 1));
    let expected =
        || format!("expected a time of at most a week, such as 30, 30s, 5m or 1h, found '{text}'");
    let seconds = count
        .trim()
        .parse::<u64>()
        .map_err(|_| expected())?
        .saturating_mul(unit_seconds);
    (seconds <= SECONDS_MAX)
        .then(|| Duration::from_secs(seconds))
        .ok_or_else(expected)
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = seconds(text)?;
    (!timeout.is_zero())
        .then_some(timeout)
        .ok_or_else(|| "expected at least one second".to_string())
}
