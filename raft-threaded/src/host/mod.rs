//! Many groups in one process, with one set of threads, one connection for each peer, and one log.
//!
//! Read first: [`Host`]. Its methods use a [`HostHandle`] to send functions to the thread that drives the replicas, whose side is in
//! `runtime/hosted/`.
//!
//! The code of this file runs on the caller's thread, except for the closures that get `replicas`.

pub(crate) mod admin;
pub(crate) mod handle;
#[cfg(feature = "metrics")]
mod metrics;
mod operations;
pub(crate) mod options;
pub(crate) mod start;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_core::groups::GroupsInput;
use raft_core::replica::{ImportOptions, StateMachine};
use raft_core::{ClusterId, GroupId, NodeId};

use self::admin::HostAdmin;
use self::handle::HostHandle;
use crate::client::Client;
use crate::client::pending::Pending;
use crate::error::admin::AdminError;
use crate::error::{ClientError, StopError};
use crate::membership::Force;
use crate::os::random::random;
use crate::running::Running;
use crate::runtime::leadership::LeadershipEvents;
use crate::status::host::{GroupStatus, HostStatus};
use crate::storage::folder::recordings::save_recording;

/// A process with replicas of many groups. [The guide](crate::guide::hosts) shows how to use and operate it.
///
/// | task | methods |
/// | --- | --- |
/// | start | [`init_first_host`](crate::init_first_host) or [`init_host`](crate::init_host) once, then [`Host::start`] |
/// | start over a custom transport | [`Host::start_with_transport`] |
/// | create groups | [`Host::create`], [`Host::create_all`]; from a backup: [`Host::restore`]; from an existing state: [`Host::import`] |
/// | send commands and queries | [`Host::client`]; from other processes: [`Host::serve_clients`] |
/// | act only while leading a group | [`Host::leadership`] |
/// | move groups, drain or replace hosts, balance leaders | [`Host::admin`] |
/// | change one group step by step | [`Host::attach`], [`Host::detach`], [`Host::delete`] |
/// | change the list of hosts | [`Host::set_hosts`] |
/// | refuse new replicas | [`Host::set_closed`] |
/// | monitor | [`Host::id`], [`Host::status`], [`Host::groups`] |
#[cfg_attr(
    feature = "metrics",
    doc = "| export metrics | [`HostOptions::metrics`](crate::HostOptions::metrics), [`Host::register_metrics`] |"
)]
/// | investigate a failure | [`Host::record`], [`Host::save_recording`] |
/// | stop | [`Host::shutdown`], [`Host::stop`], [`Host::stopper`] |
/// | learn of its end | [`Host::wait`], [`Host::stopped`], [`Host::is_stopped`] |
///
/// Threads can share it. Dropping it closes the log at once, as dropping a [`Server`](crate::Server) does.
///
/// The guide has [an example](crate::guide::hosts#start).
pub struct Host<S: StateMachine> {
    pub(crate) running: Running,
    pub(crate) handle: HostHandle<S>,
}

impl<S> Host<S>
where
    S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static,
{
    /// Returns the id in the data folder, which all replicas of this host have.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.handle.node
    }

    /// Returns an administrator of the groups of all hosts, whose procedures run on this host.
    #[must_use]
    pub fn admin(&self) -> HostAdmin {
        HostAdmin(Arc::new(self.handle.clone()))
    }

    /// Durably replaces the list of all hosts. Each known host that it lacks is forgotten:
    /// creations, backups and procedures no longer wait for it, and it gets no new replicas.
    ///
    /// The other hosts learn which hosts were added or forgotten, also those that are down now. The
    /// addresses apply only to this host.
    ///
    /// # Errors
    ///
    /// If an address is invalid, if an address or a host is given twice, if the data folder cannot be
    /// written, or if the host has stopped.
    pub fn set_hosts(
        &self,
        hosts: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<(), AdminError> {
        self.handle.set_hosts(hosts)
    }

    /// Closes this host to new replicas, or opens it again. The setting lasts across restarts.
    ///
    /// A closed host keeps and serves its replicas. Creations, moves and restores that need a new one
    /// there fail, and drains choose other hosts.
    ///
    /// # Errors
    ///
    /// If the host has stopped, or its data folder cannot be written.
    pub fn set_closed(&self, is_closed: bool) -> Result<(), AdminError> {
        self.handle.set_closed(is_closed)
    }

    /// Creates a group with a voter on each of these hosts, which need not include this one. It returns once the group is
    /// durable on all of them. The group has a leader one or two election timeouts later.
    ///
    /// The replicas compare their initial states. To begin with existing data, call [`Host::import`].
    ///
    /// # Errors
    ///
    /// If a host is unknown, refuses, has a full disk, or does not answer within `call_timeout`. A repetition with the same hosts, at any host,
    /// continues the same group. Once a member has been moved or replaced, it fails with `OtherCluster`, as it does if any
    /// host has another group with this id.
    ///
    /// It also fails while any known host is silent, because that host may have the group. Forget a
    /// host that is gone for good with [`Host::set_hosts`].
    pub fn create(&self, group: GroupId, hosts: &[NodeId]) -> Result<(), AdminError> {
        self.create_all([(group, hosts.to_vec())])
    }

    /// Creates many groups as [`Host::create`] does, but with few syncs for all.
    ///
    /// # Errors
    ///
    /// The first error. Other groups may have been created, or still be in creation; the call can be repeated.
    pub fn create_all(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
    ) -> Result<(), AdminError> {
        self.handle.create_groups(groups)
    }

    /// Adds a voter on another host to a group of which this host is a member. It returns once the new replica has caught up.
    /// [`HostAdmin::set_group_hosts`] makes all steps of a move in one call.
    ///
    /// # Errors
    ///
    /// If the other host is unknown, refuses, has a full disk or does not answer, or if the leader refuses. The call can be repeated. After
    /// `AlreadyAMember`, [`Host::groups`] at the other host shows whether it has succeeded, or the member's store is lost.
    pub fn attach(&self, group: GroupId, host: NodeId) -> Result<(), AdminError> {
        let id = self.handle.id(group)?;
        let attach = move |request| GroupsInput::Attach { request, id, host };
        self.handle
            .request(move |replicas, io, done| replicas.ask(io, done, attach))
            .wait()?
    }

    /// Removes the member on a host from a group of which this host is a member. The replica stays until its host
    /// [deletes](Host::delete) it.
    ///
    /// # Errors
    ///
    /// If there is no leader, the leader refuses, or the outcome is not known. Repeat the call at a member that stays: if that
    /// fails with `NotAMember`, it has succeeded before.
    pub fn detach(&self, group: GroupId, host: NodeId) -> Result<(), AdminError> {
        let id = self.handle.id(group)?;
        let detach = move |request| GroupsInput::Detach { request, id, host };
        self.handle
            .request(move |replicas, io, done| replicas.ask(io, done, detach))
            .wait()?
    }

    /// Deletes the replica of a group on this host. When it returns, the deletion is durable, and the state machine was dropped
    /// unless it hangs. The program can then remove the machine's own files. The replica's commands stay readable in the files of
    /// the shared log until these are [removed or overwritten](crate::guide::hosts#disk-space).
    ///
    /// # Errors
    ///
    /// Without force, if the replica does not know that its removal is committed. It may learn that a moment after
    /// [`Host::detach`] has returned at another host, or never if it was cut off.
    pub fn delete(&self, group: GroupId, force: Force) -> Result<(), AdminError> {
        let id = self.handle.id(group)?;
        self.handle
            .request(move |replicas, io, done| replicas.delete(io, id, force, done))
            .wait()?
    }

    /// Creates a group from a [backup](Client::backup), with this host as its only voter. [Attach](Host::attach) the others next.
    /// It is a new cluster, as after [`restore_backup`](crate::restore_backup), so first delete the old replicas of this id.
    /// Before that, check with [`load_backup`](crate::load_backup) that the file is intact.
    ///
    /// # Errors
    ///
    /// If this or a linked host has a replica of the group, as for [`Host::create`]; if the backup is damaged, the disk is full, or the program refuses. If other
    /// stores have reached `replicas_max` meanwhile, a halted replica is left: delete it.
    pub fn restore(&self, group: GroupId, backup: &Path) -> Result<(), AdminError> {
        let cluster = ClusterId(random().map_err(|_| ClientError::NoRandomness)?);
        self.handle.restore(group, cluster, 0, backup)
    }

    /// Creates a group from the present state of a machine, as [`import`](crate::import) creates a
    /// cluster, with this host as its only voter. [Attach](Host::attach) the others next.
    ///
    /// The host drops `machine` before it asks the program for the machine of the new replica, so both
    /// may open the same store. After an error or a crash, the call can be repeated.
    ///
    /// # Errors
    ///
    /// As [`Host::restore`]: [`Occupied`](raft_core::groups::GroupsError::Occupied) if this host has
    /// the group already. [`AdminError::Store`] if an option is out of range, or if the machine or its
    /// image fails.
    pub fn import(
        &self,
        group: GroupId,
        machine: S,
        options: &ImportOptions,
    ) -> Result<(), AdminError> {
        self.handle.import(group, machine, options.clone())
    }

    /// Returns a client of this host's replica of a group. The call is cheap, and allowed in callbacks.
    ///
    /// Its requests wait while a new replica becomes a member. Once that replica has halted or is deleted, the client returns [`ClientError::Stopped`], even if the host gets another one.
    ///
    /// # Errors
    ///
    /// If this host has no replica of the group.
    pub fn client(&self, group: GroupId) -> Result<Client<S>, AdminError> {
        self.handle.client(group)
    }

    /// Reports changes of role, term and leader in a group, as [`Server::leadership`](crate::Server::leadership).
    ///
    /// # Errors
    ///
    /// If this host has no replica of the group.
    pub fn leadership(&self, group: GroupId) -> Result<LeadershipEvents, AdminError> {
        Ok(self.client(group)?.requests.leadership())
    }

    /// Returns the status of the host, or `None` once it has stopped. Like [`Host::groups`], it waits for the host, so it
    /// also returns nothing in a callback or in a state machine.
    #[must_use]
    pub fn status(&self) -> Option<HostStatus> {
        self.handle.status()
    }

    /// Returns the status of each replica, in the order of their groups; none once the host has stopped. Filter it by
    /// [`GroupStatus::trouble`] to find the groups that need attention.
    pub fn groups(&self) -> impl Iterator<Item = GroupStatus> + use<S> {
        self.handle.groups().unwrap_or_default().into_iter()
    }

    /// Records the latest calls of a replica from now on, in about `bytes_max` of memory. 0 ends the recording. Nothing is
    /// recorded while the replica's entries in memory take more than an eighth of that.
    ///
    /// # Errors
    ///
    /// If this host has no replica of the group, or has stopped.
    pub fn record(&self, group: GroupId, bytes_max: usize) -> Result<(), AdminError> {
        let id = self.handle.id(group)?;
        self.handle
            .call(move |replicas, _| replicas.record(id, bytes_max))?;
        Ok(())
    }

    /// Saves the [recording](Host::record) of a replica to a new file for `raft-sim incident`, also after the replica has halted.
    ///
    /// # Errors
    ///
    /// If the replica is not recorded, or the file exists or cannot be written.
    pub fn save_recording(&self, group: GroupId, to: &Path) -> Result<(), AdminError> {
        let id = self.handle.id(group)?;
        let recording = self
            .handle
            .call(move |replicas, _| replicas.recording(id))?;
        let Some(pieces) = recording else {
            let advice = "call `Host::record` first, with enough memory";
            return Err(AdminError::Recording(advice.into()));
        };
        // This thread writes the file, because the driving thread must not wait for the disk.
        save_recording(to, &pieces).map_err(|error| AdminError::Recording(error.to_string()))
    }

    /// Stops the host as planned, as [`Server::shutdown`](crate::Server::shutdown) stops a server:
    /// it transfers the leadership of its groups, and finishes the requests of their clients.
    ///
    /// # Errors
    ///
    /// As [`Server::shutdown`](crate::Server::shutdown).
    pub fn shutdown(&self) -> Result<(), StopError> {
        self.stop().wait()
    }

    /// Begins the same stop as [`Host::shutdown`], and returns its result as a future.
    pub fn stop(&self) -> Pending<(), StopError> {
        self.running.stop()
    }

    /// Returns a function that calls [`Host::shutdown`], for a thread that cannot borrow the host,
    /// such as a signal handler's. The transfers may take `limit` instead of the request timeout.
    /// [`Host::wait`] returns the result.
    pub fn stopper(&self, limit: Duration) -> Box<dyn Fn() + Send> {
        self.running.stopper(Some(limit))
    }

    /// Returns whether the host has stopped; [`Host::wait`] returns the reason.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.running.is_stopped()
    }

    /// Waits until the host stops, which another thread, an administrator or a failure of its log causes.
    ///
    /// # Errors
    ///
    /// The reason why it stopped.
    pub fn wait(&self) -> Result<(), StopError> {
        self.stopped().wait()
    }

    /// Returns the result of [`Host::wait`] as a future.
    pub fn stopped(&self) -> Pending<(), StopError> {
        self.running.stopped()
    }
}

impl<S: StateMachine> fmt::Debug for Host<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("id", &self.handle.node)
            .finish_non_exhaustive()
    }
}
