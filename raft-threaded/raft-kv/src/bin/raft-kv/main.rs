//! `raft-kv`: a replicated key-value server for Redis clients.

/// Writes to standard output. A command completes even if that fails, and [`failure::finish`] reports it.
macro_rules! print {
    ($($text:tt)*) => {{
        $crate::failure::note_output(std::io::Write::write_fmt(&mut std::io::stdout(), format_args!($($text)*)));
    }};
}

/// Writes a line with [`print!`].
macro_rules! println {
    ($($text:tt)*) => {
        print!("{}\n", format_args!($($text)*))
    };
}

/// Writes a line to standard error, and ignores errors.
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

#[cfg(test)]
#[macro_use]
#[path = "../../../tests/seeded/mod.rs"]
mod seeded;

mod args;
mod bench;
mod clock;
mod commands;
mod failure;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;
mod node;
mod pages;
mod request;
mod stream;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use self::commands::{
    backup, check, cluster, init, members, record, secret, solo_reset, status, top, wal,
};
use self::failure::{finish, note_output};
use self::node::{local, serve};
use self::request::target::Target;

// The server passes allocations between threads in every round, which mimalloc frees cheaply.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A replicated key-value server for Redis clients.
///
/// Start with `raft-kv local`: it runs three nodes on this machine, ready for redis-cli.
#[derive(Debug, Parser)]
#[command(
    name = "raft-kv",
    version,
    arg_required_else_help = true,
    after_help = "\
`raft-kv COMMAND --help` shows details and examples. A FILE may be a pipe, or - for standard input or output.

Exit codes:
  0  success
  1  failure: the request was valid, but was not carried out, or a check found a problem
  2  usage error: an argument or a setting is invalid
  3  unknown outcome: the request was sent, and may have been carried out
  4  lost output: the request was carried out, but its output could not be written"
)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a whole cluster on this machine, to try raft-kv.
    Local(local::Arguments),
    /// Create a new cluster.
    #[command(mut_arg("to", of_waiting_node), mut_arg("timeout", |timeout| timeout.requires("to")))]
    Init(init::Arguments),
    /// Create a secret for the nodes of a cluster, or a password.
    Secret(secret::Arguments),
    /// Run one node of a cluster.
    Serve(Box<serve::Arguments>),
    /// Show the status of a running node.
    Status(status::Arguments),
    /// Monitor all nodes of a cluster.
    Top(top::Arguments),
    /// Check that a cluster is healthy, for scripts.
    Check(check::Arguments),
    /// List the members of a cluster.
    Members(members::Arguments),
    /// Add nodes to a cluster.
    #[command(mut_arg("timeout", as_long_as_it_takes))]
    Attach(cluster::Attach),
    /// Remove nodes from a cluster.
    Detach(cluster::Detach),
    /// Replace a node that has lost its disk.
    #[command(mut_arg("timeout", as_long_as_it_takes))]
    Replace(cluster::Replace),
    /// Make learners voters.
    #[command(
        mut_arg("timeout", as_long_as_it_takes),
        after_help = "\
A learner receives the log, but does not count towards a majority. A voter does: writes may have to wait for it. To
keep the number of voters odd, promote two learners with one command.

Examples:
  raft-kv promote --to db1:6379 9
  raft-kv promote --to db1:6379 4 5"
    )]
    Promote(cluster::Nodes),
    /// Make voters learners, which receive the log but do not vote.
    #[command(after_help = "\
A leader that is demoted transfers leadership to another node.

Example:
  raft-kv demote --to db1:6379 3")]
    Demote(cluster::Nodes),
    /// Accept writes after a restore, before a majority of the listed nodes are voters.
    #[command(after_help = "\
A restored node with --peers lets writes wait until a majority of the listed nodes have become voters. After this
command, an acknowledged write may have a single copy, and is lost with that disk.

Example:
  raft-kv allow-writes --to db1:6379")]
    AllowWrites(Target),
    /// Change the address at which the other nodes reach a node.
    Move(cluster::Move),
    /// Transfer leadership to another node.
    Transfer(cluster::Transfer),
    /// Make the leader step down.
    #[command(after_help = "\
The leader transfers leadership to the most suitable voter, like `transfer`. If no voter answers, or it does
not take over, the leader steps down anyway; writes then wait until the other nodes have elected a leader. --to may be
any node.

Example:
  raft-kv step-down --to db1:6379")]
    StepDown(Target),
    /// Make a node campaign for leadership, even if there is no leader.
    #[command(
        mut_arg("to", of_that_node),
        after_help = "\
If there is a leader, it transfers leadership to the node, like `transfer --node`. Otherwise the node starts an
election immediately, regardless of its --priority.

Example:
  raft-kv campaign --to db2:6379"
    )]
    Campaign(Target),
    /// Enable new features at once, or tell which node prevents that.
    #[command(after_help = "\
A cluster enables new features by itself, once all of its nodes know them and none has --hold-versions. This command
waits for that, and fails if a node lacks a feature of the node at --to, holds its versions, or does not answer.
Afterwards, versions without these features refuse to run with the data of this cluster.

It enables the features that the node at --to knows. In this version, they are:
  EXPIRETIME and PEXPIRETIME return exactly the time that EXPIREAT or SET EXAT has set.
  A key is absent as soon as it expires, even if many others wait for their removal before it.
  Lifetimes that RENAME, COPY or a script copies do not grow by the time of the commit.
  Concurrent writes of other keys neither fail a WATCH nor make a script run again.
  TTLs run while the cluster is down, and in backups. Release 0.1.2 lacks only this one.

Example:
  raft-kv agree --to db1:6379")]
    Agree(Target),
    /// Take a snapshot on a node, so that its log can be compacted.
    #[command(
        mut_arg("to", of_that_node),
        after_help = "\
Nodes take snapshots automatically when the log has grown (`serve --snapshot-log-mib`). An extra one shortens the
log and the next start. The command prints the last entry in the snapshot, which is durable by then.

Example:
  raft-kv snapshot --to db2:6379"
    )]
    Snapshot(Target),
    /// Save the state of a running node to a file, or verify such a file.
    #[command(mut_arg("to", of_that_node))]
    Backup(backup::Backup),
    /// Create a new cluster from a backup.
    Restore(backup::Restore),
    /// Collect the history and the recordings of nodes in a file, to find out what happened.
    #[command(mut_arg("to", of_that_node))]
    Record(record::Arguments),
    /// Make a node a cluster of its own after the permanent loss of a majority.
    #[command(mut_arg("to", of_that_node))]
    Solo(solo_reset::Solo),
    /// Delete all data of a node, so that it can join any cluster.
    #[command(mut_arg("to", of_that_node))]
    Reset(solo_reset::Reset),
    /// Measure throughput and latency of a server that speaks RESP, or of etcd.
    Bench(bench::Arguments),
    /// Inspect, verify or salvage the log of a stopped node.
    #[command(
        subcommand,
        after_help = "\
Examples:
  raft-kv wal verify raft-kv-data/node-1
  raft-kv wal dump raft-kv-data/node-1"
    )]
    Wal(wal::Verb),
    Completions(pages::Completions),
    Man(pages::Man),
}

/// Raises the default: new nodes may receive a state of any size, and the cluster drops those that make no progress.
fn as_long_as_it_takes(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("86400")
}

/// Says that `--to` names the node to act on, not just any node of the cluster.
fn of_that_node(to: clap::Arg) -> clap::Arg {
    to.help("The client address of the node to act on")
}

/// Says that `--to` names the first node of a new cluster. There is none by default.
fn of_waiting_node(to: clap::Arg) -> clap::Arg {
    to.help("The client address of a running node that waits to be attached: create the cluster with it")
        .hide_default_value(true)
}

fn main() -> ExitCode {
    #[cfg(feature = "scripts")]
    if std::env::args_os().nth(1) == Some("script-worker".into()) {
        return raft_kv::run_script_worker();
    }
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::args_os().nth(1) == Some("serve".into()) {
        glibc::limit_arenas();
    }
    // Freed memory counts against the memory limit, so return it after one second instead of four.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    raft_kv::name_commands();
    // With a handler, a write beyond `ulimit -f` returns an error instead of ending the process.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGXFSZ, std::sync::Arc::default());
    let verb = match Arguments::try_parse() {
        Ok(arguments) => arguments.verb,
        Err(usage) if usage.use_stderr() => usage.exit(),
        Err(help) => {
            note_output(help.print());
            return finish(Ok(()));
        }
    };
    let reads_files = matches!(
        verb,
        Verb::Backup(_) | Verb::Restore(_) | Verb::Record(_) | Verb::Wal(_)
    );
    if reads_files {
        failure::fail_at_memory_limit();
    }
    finish(match verb {
        Verb::Local(arguments) => local::run(&arguments),
        Verb::Init(arguments) => init::run(&arguments),
        Verb::Secret(arguments) => secret::run(&arguments),
        Verb::Serve(arguments) => serve::run(arguments),
        Verb::Status(arguments) => status::run(&arguments),
        Verb::Top(arguments) => top::run(&arguments),
        Verb::Check(arguments) => check::run(&arguments),
        Verb::Members(arguments) => members::run(&arguments),
        Verb::Attach(arguments) => cluster::attach(arguments),
        Verb::Replace(arguments) => cluster::replace(arguments),
        Verb::Detach(arguments) => cluster::detach(arguments),
        Verb::Promote(arguments) => cluster::promote(arguments),
        Verb::Demote(arguments) => cluster::demote(arguments),
        Verb::AllowWrites(to) => cluster::allow_writes(&to),
        Verb::Move(arguments) => cluster::set_address(arguments),
        Verb::Transfer(arguments) => cluster::transfer(&arguments),
        Verb::StepDown(arguments) => cluster::step_down(&arguments),
        Verb::Campaign(arguments) => cluster::campaign(&arguments),
        Verb::Agree(arguments) => cluster::agree(&arguments),
        Verb::Snapshot(arguments) => cluster::snapshot(&arguments),
        Verb::Backup(arguments) => backup::backup(&arguments),
        Verb::Restore(arguments) => backup::restore(&arguments),
        Verb::Record(arguments) => record::run(&arguments),
        Verb::Solo(arguments) => solo_reset::solo(&arguments),
        Verb::Reset(arguments) => solo_reset::reset(&arguments),
        Verb::Bench(arguments) => bench::run(&arguments),
        Verb::Wal(verb) => wal::run(&verb),
        Verb::Completions(arguments) => {
            print!("{}", pages::completions(&arguments));
            Ok(())
        }
        Verb::Man(arguments) => pages::man(&arguments).map_err(Into::into),
    })
}
