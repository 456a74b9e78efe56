//! The backup of all groups into a folder, and its restore.
//!
//! This code runs on the caller's thread, including `progress`. Only the work for single groups runs on the threads of `in_parallel`. A
//! silent host is one that has not answered when the groups were listed. Each group is a cluster with an id of its own, and a twin
//! is a second cluster with the same group id.
//!
//! Invariant: a call succeeds only with files that it has written itself. It replaces the file of an
//! earlier call only by a complete one of the same cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::thread;

use raft_core::collections::{IdMap, set_of, sort, sort_by_key};
use raft_core::groups::{GroupHosts, GroupInfo, Procedure, ProcedureError, Report};
use raft_core::{ClusterId, EntryId, GroupId, MemberChange, MembershipChange, NodeId};
use serde::Deserialize;

use super::admin::RemoteAdmin;
use super::hosts::RemoteHosts;
use super::jobs::{Upload, after_effects, unexpected};
use super::manifest::{
    MANIFEST, Manifest, PARTIAL_MANIFEST, draw, file_of, info_of, rename_in, short_id, unusable,
};
use crate::error::admin::AdminError;
use crate::error::remote::RemoteError;
use crate::host::admin::{Operator, require_complete};
use crate::remote::jobs::{Job, Outcome};
use crate::threads::channel::unbounded;

/// The number of groups that are copied at the same time. A host takes only a few snapshots at once.
const WORKERS: usize = 8;
/// The most times that a call lists the groups, and tries those that have changed.
const ROUNDS_MAX: u32 = 4;
/// The upper half of the id of a restored cluster is that of its backup, and the lower half is random. So a repeated restore
/// recognizes its groups, and no two restores make the same cluster.
const RANDOM_BITS: u32 = 64;
/// The only field of a host's status that a backup needs.
#[derive(Deserialize)]
struct HostCluster {
    cluster: ClusterId,
}

/// The writes that the backup of a group has to contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    /// All that were acknowledged before the call.
    Acknowledged,
    /// Those that the most advanced of the reachable replicas has applied.
    Stale,
}

/// One call that saves all groups.
struct Saving<'a> {
    folder: &'a Path,
    freshness: Freshness,
    manifest: Manifest,
    /// The latest list of the groups on the hosts.
    listed: Report,
    /// The groups that the earlier rounds of this call have saved.
    saved: BTreeSet<GroupId>,
}

/// The result of some work for each of many groups.
struct Results {
    /// The number of all groups, and of those that have succeeded.
    report: Report,
    /// The others, in ascending order, each with the cause.
    failed: Vec<(GroupId, String)>,
}

impl RemoteHosts {
    /// Writes a backup of each group into a new folder on this machine. Each has all writes that were acknowledged before the
    /// call, but the groups are not copied at one instant. A group that is removed before its turn
    /// is left out. It calls `progress` after each group.
    ///
    /// # Errors
    ///
    /// If a group has no leader or has a twin, or a known host does not answer and may have further
    /// groups. The files of the other groups are usable.
    ///
    /// A repetition in the same folder saves all groups again. It refuses a finished backup, and
    /// keeps the file of a group that is gone or has become another cluster, for which it fails.
    pub fn backup_all(
        &self,
        folder: &Path,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        self.save_all(folder, Freshness::Acknowledged, progress)
    }

    /// Writes a backup as [`RemoteHosts::backup_all`] does, but needs no leaders: each group is
    /// copied from the reachable replica that has applied the most. **Acknowledged writes may be
    /// missing**, and so may the groups of the hosts in [`Report::silent`].
    ///
    /// # Errors
    ///
    /// If no replica of a listed group can be copied, or the group has a twin.
    pub fn backup_all_stale(
        &self,
        folder: &Path,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        self.save_all(folder, Freshness::Stale, progress)
    }

    /// Restores all groups from the folder of [`RemoteHosts::backup_all`]. `hosts` gets the former hosts of each group, and returns
    /// those that it is to have. Each group is a new cluster, as after [`Host::restore`](crate::Host::restore). `progress` counts
    /// the groups twice: while their files are copied, and while they get their other hosts.
    ///
    /// Writes to a group wait until a majority of its new hosts are voters, also after an error or a
    /// restart, or until [`RemoteHosts::allow_writes`].
    ///
    /// # Errors
    ///
    /// If a group would get invalid hosts, or a host does not answer; nothing is restored then.
    ///
    /// If a file is missing or damaged, or a group exists; remove it first. A group that was restored from this folder before is
    /// kept with any later writes, and with its hosts once it has several voters. So the call can be repeated.
    pub fn restore_all(
        &self,
        folder: &Path,
        mut hosts: impl FnMut(GroupId, GroupHosts) -> GroupHosts,
        mut progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let Manifest { id, groups, .. } = Manifest::read(folder)?;
        let mut wanted = BTreeMap::new();
        for (group, former) in groups {
            let hosts = hosts(group, former);
            if !hosts.is_valid() {
                return Err(AdminError::Placement { group, hosts });
            }
            wanted.insert(group, hosts);
        }

        // A silent host may have a group of an earlier attempt, which would get a twin.
        let listed = self.admin().list()?;
        if !listed.silent.is_empty() {
            let mut untouched = Report::default();
            untouched.total = wanted.len();
            untouched.silent = listed.silent;
            untouched.cut_off = listed.cut_off;
            return require_complete(untouched);
        }
        let existing = IdMap::from_iter(listed.groups.iter().map(|info| (info.group, info)));
        let is_restored = |info: &GroupInfo| backup_of(info.cluster) == u128::from(id);
        for (group, hosts) in &mut wanted {
            // A restore gives a group one voter, and then all of its members in one change. An operator may have moved it since.
            if let Some(info) = existing.get(group)
                && is_restored(info)
                && info.hosts.voters.len() > 1
            {
                hosts.clone_from(&info.hosts);
            }
            if let Some(host) = hosts.iter().find(|host| !listed.answered.contains(host)) {
                return Err(ProcedureError::UnknownHost(host).into());
            }
        }

        // The first step creates each group from its file, on one host.
        let restore = |group| match existing.get(&group) {
            Some(info) if is_restored(info) => Ok(()),
            Some(_) => Err(
                "the group exists, and was not restored from this backup; remove it first"
                    .to_string(),
            ),
            None => {
                let restored =
                    self.restore(group, &wanted[&group].voters, id, &file_of(folder, group));
                restored.map_err(|error| error.to_string())
            }
        };
        let mut failed = in_parallel(wanted.keys().copied(), restore, &mut progress).failed;

        // The second step gives the groups that have not failed their other hosts.
        for (group, _) in &failed {
            wanted.remove(group);
        }
        let report = self
            .jobs()
            .run(Procedure::SetHosts(wanted), &mut progress)
            .map_err(after_effects)?;
        if failed.is_empty() {
            return require_complete(report);
        }
        for (group, obstacle) in &report.unfinished {
            failed.push((*group, obstacle.to_string()));
        }
        sort(&mut failed);
        Err(AdminError::Groups(failed))
    }

    /// Ends the wait of writes in restored groups that lack a majority of their wanted voters. An
    /// acknowledged write may then have a single copy.
    ///
    /// # Errors
    ///
    /// If a group does not exist, or has no leader. The other groups take writes.
    pub fn allow_writes(
        &self,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Result<Report, AdminError> {
        let change = || MembershipChange::new([MemberChange::AwaitVoters { voters: 0 }]);
        let listed = self.admin().list()?;
        self.order_all(
            &listed,
            groups,
            |admin| admin.change_membership(change()),
            |_| {},
        )
    }

    /// Lets the members of all groups agree on a version of the commands, as
    /// [`Client::agree_version`](crate::Client::agree_version) does in one.
    ///
    /// # Errors
    ///
    /// If a group has no leader, or a member that does not know the version. The other groups have
    /// agreed. Also if a host is silent, because it may have further groups.
    pub fn agree_version(
        &self,
        version: u32,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let listed = self.admin().list()?;
        let groups = listed.groups.iter().map(|info| info.group);
        let agree = |admin: RemoteAdmin| admin.agree_version(version);
        let mut report = self.order_all(&listed, groups, agree, progress)?;
        if listed.silent.is_empty() && listed.cut_off.is_none() {
            return Ok(report);
        }
        report.silent = listed.silent;
        report.cut_off = listed.cut_off;
        Err(AdminError::Incomplete(Box::new(report)))
    }

    /// Gives an order in each of these groups.
    fn order_all(
        &self,
        listed: &Report,
        groups: impl IntoIterator<Item = GroupId>,
        order: impl Fn(RemoteAdmin) -> Result<EntryId, RemoteError> + Sync,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let give = |group| {
            let info = info_of(listed, group).ok_or("no host that answers has the group")?;
            let result = order(self.admin_of(info));
            result.map(drop).map_err(|error| error.to_string())
        };
        let Results { report, failed } = in_parallel(groups.into_iter(), give, progress);
        if failed.is_empty() {
            return Ok(report);
        }
        Err(AdminError::Groups(failed))
    }

    /// Returns the cluster of the hosts, for the [`host_cluster`](crate::RemoteOptions::host_cluster)
    /// of further clients.
    ///
    /// # Errors
    ///
    /// If no host answers.
    pub fn host_cluster(&self) -> Result<ClusterId, AdminError> {
        let Outcome::Status { json, .. } = self.jobs().run_on(None, &Job::Status)? else {
            return Err(unexpected("a status"));
        };
        let status: HostCluster =
            serde_json::from_str(&json).map_err(|_| unexpected("a status"))?;
        Ok(status.cluster)
    }

    /// Saves all groups, and then gives the list its final name.
    fn save_all(
        &self,
        folder: &Path,
        freshness: Freshness,
        mut progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let listed = self.admin().list()?;
        // The groups are those of the first list, so its silent hosts count.
        let silent = listed.silent.clone();
        let cut_off = listed.cut_off;
        let mut saving = Saving {
            folder,
            freshness,
            manifest: Manifest::begin(folder, &listed, short_id(self.host_cluster()?.0))?,
            listed,
            saved: BTreeSet::new(),
        };

        let mut report = self.save_in_rounds(&mut saving, &mut progress)?;
        report.silent = silent;
        report.cut_off = cut_off;
        if freshness == Freshness::Acknowledged {
            report = require_complete(report)?;
        }
        rename_in(folder, PARTIAL_MANIFEST, MANIFEST).map_err(|error| unusable(folder, error))?;
        Ok(report)
    }

    /// Saves each group of the list. Tries again those that have failed, if the groups have changed.
    fn save_in_rounds(
        &self,
        saving: &mut Saving<'_>,
        progress: &mut dyn FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let mut rounds = 1;
        loop {
            let groups = saving.manifest.groups.keys().copied();
            let save = |group| self.save_group(saving, group);
            let Results { report, failed } = in_parallel(groups.clone(), save, &mut *progress);
            if failed.is_empty() {
                return Ok(report);
            }
            saving.saved = set_of(groups);
            for (group, _) in &failed {
                saving.saved.remove(group);
            }

            // The groups may have been moved or removed since they were listed.
            let again = self.admin().list().ok().filter(|_| rounds < ROUNDS_MAX);
            let has_changed = |again: &Report| {
                let differs = |group| info_of(again, group) != info_of(&saving.listed, group);
                failed.iter().any(|(group, _)| differs(*group))
            };
            match again.filter(has_changed) {
                Some(again) => saving.listed = again,
                None => return Err(AdminError::Groups(failed)),
            }
            saving
                .manifest
                .follow_removals(saving.folder, &saving.listed)?;
            rounds += 1;
        }
    }

    /// Saves a group from the hosts on which it was listed, unless an earlier round has.
    fn save_group(&self, saving: &Saving<'_>, group: GroupId) -> Result<(), String> {
        if saving.saved.contains(&group) {
            return Ok(());
        }
        let info = info_of(&saving.listed, group)
            .ok_or("no host that answers has the group; start its hosts, or choose a new folder")?;
        // The file would lack the writes of one of two twins.
        let mut obstacles = saving.listed.unfinished.iter();
        if let Some((_, twins)) = obstacles.find(|(other, _)| *other == group) {
            return Err(twins.to_string());
        }
        saving.manifest.check_cluster(info)?;

        let write = |file: &Path| match saving.freshness {
            Freshness::Acknowledged => self.back_up(info, file),
            Freshness::Stale => self.back_up_stale(info, file),
        };
        let file = file_of(saving.folder, group);
        if !file.exists() {
            return write(&file);
        }

        // The file of an earlier call lacks the writes since, but may be the only copy. The folder
        // is synced when the list gets its final name.
        let next = file.with_extension("next");
        let cannot_replace = |error| unusable(&file, error).to_string();
        if next.exists() {
            fs::remove_file(&next).map_err(cannot_replace)?;
        }
        write(&next)?;
        fs::rename(&next, &file).map_err(cannot_replace)
    }

    /// Returns an administrator of a listed group, even if this client has used an earlier one with
    /// its id.
    fn admin_of(&self, info: &GroupInfo) -> RemoteAdmin {
        RemoteAdmin {
            client: self.group(info.group),
            cluster: info.cluster,
        }
    }

    /// Takes the backup of one group from the replica that has applied the most, or else from the
    /// next one.
    fn back_up_stale(&self, info: &GroupInfo, file: &Path) -> Result<(), String> {
        let admin = self.admin_of(info);
        let mut cause = "no host has a replica".to_string();
        let mut replicas = Vec::new();
        for &host in &info.stores {
            match admin.status(host) {
                Ok(status) => replicas.push((host, status.applied_index)),
                Err(error) => cause = error.to_string(),
            }
        }
        sort_by_key(&mut replicas, |(_, applied)| Reverse(*applied));

        for (host, _) in replicas {
            match admin.backup_stale(host, file) {
                Ok(_) => return Ok(()),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(cause)
    }

    /// Takes the backup of one group from its leader, or else from one other voter that has a store. If both fail, returns the error of the
    /// leader.
    fn back_up(&self, info: &GroupInfo, file: &Path) -> Result<(), String> {
        // Each attempt at a group without a leader would take the whole timeout.
        let leader = info
            .leader
            .ok_or_else(|| ProcedureError::NoLeader.to_string())?;
        let admin = self.admin_of(info);
        let Err(error) = admin.backup(leader, file) else {
            return Ok(());
        };
        let mut voters = info.hosts.voters.iter();
        let other = voters.find(|host| **host != leader && info.stores.contains(host));
        if other.is_some_and(|host| admin.backup(*host, file).is_ok()) {
            return Ok(());
        }
        Err(error.to_string())
    }

    /// Uploads the file of a group to one of its voters, which creates the group from it as a new cluster. `id` is that of the backup.
    fn restore(
        &self,
        group: GroupId,
        voters: &[NodeId],
        id: u64,
        path: &Path,
    ) -> Result<(), AdminError> {
        let host = first_host(group, voters).ok_or(ProcedureError::InvalidHosts)?;
        let file = File::open(path).map_err(|error| unusable(path, error))?;
        let metadata = file.metadata().map_err(|error| unusable(path, error))?;
        let bytes = metadata.len();

        let random_half = draw()? >> RANDOM_BITS;
        let cluster = ClusterId((u128::from(id) << RANDOM_BITS) | random_half);
        let job = Job::Restore {
            group,
            cluster,
            bytes,
            awaited_voters: u32::try_from(voters.len() / 2 + 1).unwrap_or(u32::MAX),
        };
        let upload = Upload { file: &file, bytes };
        match self.jobs().upload(host, &job, upload) {
            Ok(_) => Ok(()),
            Err(error) => Err(unusable(path, format_args!("on host {host}: {error}"))),
        }
    }
}

/// Does some work for each group on [`WORKERS`] threads. Calls `progress` on this thread after each group.
fn in_parallel(
    groups: impl Iterator<Item = GroupId>,
    work: impl Fn(GroupId) -> Result<(), String> + Sync,
    mut progress: impl FnMut(&Report),
) -> Results {
    let (queue, queued) = unbounded();
    for group in groups {
        queue.send(group).expect("the receiver is here");
    }
    let mut report = Report::default();
    report.total = queued.len();
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let (results, finished) = unbounded();
        for _ in 0..WORKERS {
            let results = results.clone();
            let queued = &queued;
            let work = &work;
            scope.spawn(move || {
                for group in queued.try_iter() {
                    // The sending fails only if `progress` has panicked.
                    if results.send((group, work(group))).is_err() {
                        return;
                    }
                }
            });
        }
        // The loop below ends when the last sender is gone, so only the workers may have one.
        drop(results);
        for (group, result) in finished.iter() {
            match result {
                Ok(()) => report.finished += 1,
                Err(cause) => failed.push((group, cause)),
            }
            progress(&report);
        }
    });
    sort(&mut failed);
    Results { report, failed }
}

/// Returns the voter that gets the file of a group. Each attempt chooses the same one, so two cannot both succeed.
fn first_host(group: GroupId, voters: &[NodeId]) -> Option<NodeId> {
    let position = group.0.checked_rem(voters.len() as u64)?;
    voters.get(usize::try_from(position).ok()?).copied()
}

/// Returns the id of the backup from which a cluster was restored. For any other cluster, it is a number without meaning.
const fn backup_of(cluster: ClusterId) -> u128 {
    cluster.0 >> RANDOM_BITS
}
