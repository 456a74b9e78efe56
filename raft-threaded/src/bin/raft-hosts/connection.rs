//! The clients with which the commands reach the hosts.

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use raft_core::groups::{Procedure, Report};
use raft_core::{GroupId, NodeId};
use raft_threaded::{AdminError, Password, RemoteAdmin, RemoteHosts, RemoteOptions, split_list};

use crate::args::Target;
use crate::outcome::Failure;

/// The longest wait for each host in a command that asks many. One dead host would otherwise hold
/// up the answers of all others.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(6);
/// The most hosts that are asked at the same time.
const SURVEYED_AT_ONCE: usize = 32;

pub(crate) struct Connection {
    pub(crate) remote: RemoteHosts,
    options: RemoteOptions,
}

impl Connection {
    /// Creates the client from the arguments and the environment. It connects with the first call.
    pub(crate) fn open(target: &Target) -> Result<Self, Failure> {
        let mut ports = target.to.concat();
        if ports.is_empty() {
            let given = env::var_os("RAFT_HOSTS_TO").unwrap_or_default();
            ports = split_list(&given.to_string_lossy());
        }
        if ports.is_empty() {
            return Err(Failure::usage(
                "which hosts? Give --to HOST:PORT, the client port of any",
            ));
        }
        let Some(password_file) = path(target.password_file.as_ref(), "RAFT_HOSTS_PASSWORD_FILE")
        else {
            return Err(Failure::usage(
                "which password? Give --password-file FILE, with the hosts' `admin_password`",
            ));
        };

        let mut options = RemoteOptions::new(ports);
        options.password = Some(Password::from_file(password_file).map_err(Failure::usage)?);
        options.tls_ca = path(target.tls_ca.as_ref(), "RAFT_HOSTS_TLS_CA");
        options.timeout = target.timeout;
        // A silent host is skipped only if the time allows for it.
        options.patience = options.patience.min(target.timeout / 3);
        let remote = RemoteHosts::new(options.clone()).map_err(Failure::usage)?;
        Ok(Self { remote, options })
    }

    /// Returns which hosts answer and which do not, without a list of their groups.
    pub(crate) fn roll_call(&self) -> Result<Report, AdminError> {
        let last = GroupId(u64::MAX);
        match self
            .remote
            .admin()
            .run(Procedure::List(last..=last), |_| {})
        {
            Err(AdminError::Incomplete(report)) => Ok(*report),
            result => result,
        }
    }

    /// Returns the chosen hosts, or all if none is chosen.
    pub(crate) fn hosts_or_all(&self, chosen: &[NodeId]) -> Result<BTreeSet<NodeId>, AdminError> {
        if !chosen.is_empty() {
            return Ok(chosen.iter().copied().collect());
        }
        let report = self.roll_call()?;
        Ok(&report.answered | &report.silent)
    }

    /// Returns a client of the hosts that waits only briefly for each.
    pub(crate) fn impatient(&self) -> RemoteHosts {
        self.remote.with_timeout(self.survey_timeout())
    }

    /// Returns a client of the replicas of one group that waits only briefly for each.
    pub(crate) fn of_group(&self, group: GroupId) -> Result<RemoteAdmin, Failure> {
        let mut options = self.options.clone();
        options.timeout = self.survey_timeout();
        options.group = Some(group);
        options.host_cluster = Some(self.remote.host_cluster()?);
        // After `solo`, the replicas of the former group have to be shown, too.
        options.follows_recovery = true;
        RemoteAdmin::new(options).map_err(Failure::usage)
    }

    /// Returns a client of a cluster of servers, in place of hosts.
    pub(crate) fn of_servers(&self) -> Result<RemoteAdmin, Failure> {
        RemoteAdmin::new(self.options.clone()).map_err(Failure::usage)
    }

    pub(crate) fn survey_timeout(&self) -> Duration {
        self.options.timeout.min(SURVEY_TIMEOUT)
    }
}

/// Asks hosts side by side, and returns each with its answer.
pub(crate) fn survey<T: Send>(
    hosts: impl IntoIterator<Item = NodeId>,
    ask: impl Fn(NodeId) -> T + Sync,
) -> Vec<(NodeId, T)> {
    let hosts = Vec::from_iter(hosts);
    let ask = &ask;
    let mut answers = Vec::new();
    for batch in hosts.chunks(SURVEYED_AT_ONCE) {
        thread::scope(|scope| {
            let threads = batch
                .iter()
                .map(|&host| scope.spawn(move || (host, ask(host))));
            for thread in Vec::from_iter(threads) {
                answers.push(thread.join().expect("a request does not panic"));
            }
        });
    }
    answers
}

/// Returns the path in an argument, or else that in a variable of the environment.
fn path(argument: Option<&PathBuf>, variable: &str) -> Option<PathBuf> {
    let of_environment = || env::var_os(variable).filter(|value| !value.is_empty());
    argument
        .cloned()
        .or_else(|| of_environment().map(PathBuf::from))
}
