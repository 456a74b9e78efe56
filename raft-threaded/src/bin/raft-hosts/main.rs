//! `raft-hosts`: operates the hosts or servers of any program through their client ports.
//!
//! Read first: `docs/operating-hosts.md`. [`inspect`] has the commands that only read, and
//! [`operate`] those that change something. [`servers`] has all for a cluster of servers.
//!
//! Invariant: it uses only the public API, so a program can do all that it does.

mod args;
mod connection;
mod inspect;
mod operate;
mod outcome;
mod progress;
mod servers;

use std::process::ExitCode;

use self::args::{Arguments, Command};
use self::connection::Connection;
use self::outcome::{Failure, Outcome};

fn main() -> ExitCode {
    let arguments = Arguments::read();
    let result =
        Connection::open(&arguments.target).and_then(|hosts| run(&hosts, arguments.command));
    outcome::finish(result, arguments.json)
}

fn run(hosts: &Connection, command: Command) -> Result<Outcome, Failure> {
    match command {
        Command::List { group: None } => inspect::list(hosts),
        Command::List { group: Some(group) } => inspect::replicas(hosts, group),
        Command::Status { hosts: chosen } => inspect::status(hosts, &chosen.concat()),
        Command::Troubles { hosts: chosen } => inspect::troubles(hosts, &chosen.concat()),
        Command::Check { host: None, wait } => {
            inspect::repeat(wait, || inspect::check_cluster(hosts))
        }
        Command::Check {
            host: Some(host),
            wait,
        } => inspect::repeat(wait, || inspect::check_stop(hosts, host)),
        Command::Create { groups, voters } => operate::create(hosts, &groups, &voters.concat()),
        Command::Move {
            groups,
            voters,
            learners,
        } => operate::move_groups(hosts, &groups, voters.concat(), learners.concat()),
        Command::Remove { groups, yes } => operate::remove(hosts, &groups, yes),
        Command::Drain { host, onto } => operate::drain(hosts, host, &onto.concat()),
        Command::Replace { old, new, wanted } => operate::replace(hosts, old, new, wanted),
        Command::Balance => operate::balance(hosts),
        Command::Close { host } => operate::set_closed(hosts, host, true),
        Command::Open { host } => operate::set_closed(hosts, host, false),
        Command::SetHosts { list, at } => operate::set_hosts(hosts, &list.concat(), &at.concat()),
        Command::Stop { host, force, limit } => operate::stop(hosts, host, force, limit),
        Command::Backup { folder, stale } if stale => operate::backup_stale(hosts, &folder),
        Command::Backup { folder, .. } => operate::backup(hosts, &folder),
        Command::Restore { folder, map } => operate::restore(hosts, &folder, &map.concat()),
        Command::AllowWrites { groups } => operate::allow_writes(hosts, groups),
        Command::Agree { version } => operate::agree(hosts, version),
        Command::Server(command) => servers::run(hosts, command),
    }
}
