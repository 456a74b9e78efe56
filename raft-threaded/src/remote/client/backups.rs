//! The backup of all groups into a folder, and its restore.
//!
//! The folder has the list `groups.json`, which is written first, and a file `<group>.backup` for each group in it. While a host does
//! not answer, the list may lack groups, and is named `groups.partial.json`.
//!
//! Invariant: a file has its name only once it is complete, so a repeated call goes on where the last one has ended.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;

use crossbeam_channel::unbounded;
use raft_core::groups::{GroupHosts, GroupInfo, Obstacle, Procedure, Report};
use raft_core::{ClusterId, GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::admin::RemoteAdmin;
use super::hosts::RemoteHosts;
use crate::base::random::random;
use crate::host::admin::require_complete;
use crate::remote::jobs::Job;
use crate::storage::disk::file::FileDisk;
use crate::storage::disk::new_file::NewFile;
use crate::types::admin_error::AdminError;
use crate::types::error::ClientError;
use crate::types::host_error::HostError;

const MANIFEST: &str = "groups.json";
const PARTIAL_MANIFEST: &str = "groups.partial.json";
/// The name of a list that is about to replace the partial one.
const NEXT_MANIFEST: &str = "groups.next.json";
const FORMAT: u32 = 1;
/// The number of groups that are copied at the same time. A host takes only a few snapshots at once.
const WORKERS: usize = 8;
/// The upper half of the id of a restored cluster is that of its backup, and the lower half is random. So a repeated restore
/// recognizes its groups, and no two restores make the same cluster.
const RANDOM_BITS: u32 = 64;

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    format: u32,
    /// A random number below 2^53, which any program for JSON can read.
    id: u64,
    groups: BTreeMap<GroupId, GroupHosts>,
}

impl RemoteHosts {
    /// Writes a backup of each group into a new folder on this machine. Each has all writes that were acknowledged before the
    /// call, but the groups are not copied at one instant. It calls `progress` after each group.
    ///
    /// # Errors
    ///
    /// If a group has no leader, or a host does not answer and may have further groups. The files of the other groups are usable.
    /// A repetition adds the missing files, so those in the folder count from the first call. It refuses a folder without any
    /// missing file.
    pub fn backup_all(
        &self,
        folder: &Path,
        progress: impl FnMut(&Report),
    ) -> Result<Report, AdminError> {
        let listed = self.admin().list()?;
        let found = BTreeMap::from_iter(listed.groups.iter().map(|info| (info.group, info)));
        let has_all_groups = folder.join(MANIFEST).exists();
        let manifest = if has_all_groups {
            Manifest::resume(folder)?
        } else {
            Manifest::begin(folder, &listed)?
        };
        let save = |group| {
            let file = file_of(folder, group);
            if file.exists() {
                return Ok(());
            }
            let info = found.get(&group).ok_or(
                "no host that answers has the group; if it was removed, choose a new folder",
            )?;
            self.back_up(info, &file)
        };
        let (mut report, failed) = in_parallel(manifest.groups.keys().copied(), save, progress);
        if !failed.is_empty() {
            return Err(AdminError::Groups(failed));
        }
        if !has_all_groups {
            report.silent = listed.silent;
        }
        require_complete(report)
    }

    /// Restores all groups from the folder of [`RemoteHosts::backup_all`]. `hosts` gets the former hosts of each group, and returns
    /// those that it is to have. Each group is a new cluster, as after [`Host::restore`](crate::Host::restore). `progress` counts
    /// the groups twice: while their files are copied, and while they get their other hosts.
    ///
    /// # Errors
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
        let groups = groups.into_iter();
        let mut wanted =
            BTreeMap::from_iter(groups.map(|(group, former)| (group, hosts(group, former))));
        // A silent host may have a group of an earlier attempt, which would get a twin.
        let listed = require_complete(self.admin().list()?)?;
        let existing = BTreeMap::from_iter(listed.groups.iter().map(|info| (info.group, info)));
        let is_restored = |info: &GroupInfo| info.cluster.0 >> RANDOM_BITS == id.into();
        for (group, hosts) in &mut wanted {
            // A restore gives a group one voter, and then all of its members in one change. An operator may have moved it since.
            let present = existing.get(group).filter(|info| is_restored(info));
            if let Some(info) = present.filter(|info| info.hosts.voters.len() > 1) {
                hosts.clone_from(&info.hosts);
            }
            if let Some(host) = hosts.iter().find(|host| !listed.answered.contains(host)) {
                return Err(Obstacle::UnknownHost(host).into());
            }
        }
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
        let (_, mut failed) = in_parallel(wanted.keys().copied(), restore, &mut progress);
        for (group, _) in &failed {
            wanted.remove(group);
        }
        let report = self
            .admin()
            .0
            .run(Procedure::SetHosts(wanted), &mut progress)?;
        if failed.is_empty() {
            return require_complete(report);
        }
        failed.extend(
            report
                .unfinished
                .iter()
                .map(|(group, obstacle)| (*group, obstacle.to_string())),
        );
        failed.sort();
        Err(AdminError::Groups(failed))
    }

    /// Takes the backup of one group from its leader, or else from another voter.
    fn back_up(&self, info: &GroupInfo, file: &Path) -> Result<(), String> {
        // Each attempt at a group without a leader would take the whole timeout.
        let leader = info.leader.ok_or_else(|| Obstacle::NoLeader.to_string())?;
        let admin = RemoteAdmin(self.group(info.group));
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

    /// Creates a group from its file on one of its voters.
    fn restore(
        &self,
        group: GroupId,
        voters: &[NodeId],
        id: u64,
        path: &Path,
    ) -> Result<(), AdminError> {
        let host = first_host(group, voters).ok_or(Obstacle::InvalidHosts)?;
        let file = File::open(path).map_err(|error| unusable(path, error))?;
        let bytes = file
            .metadata()
            .map_err(|error| unusable(path, error))?
            .len();
        let cluster = ClusterId(u128::from(id) << RANDOM_BITS | draw()? >> RANDOM_BITS);
        let job = Job::Restore {
            group,
            cluster,
            bytes,
        };
        self.jobs()
            .follow(Some(host), &job, Some((&file, bytes)), &mut |_| {})
            .map(drop)
            .map_err(|error| unusable(path, format_args!("on host {host}: {error}")))
    }
}

impl Manifest {
    /// Writes the list of the groups into a folder that is new or empty, or has only a partial list.
    fn begin(folder: &Path, listed: &Report) -> Result<Self, AdminError> {
        FileDisk::create_directory(folder).map_err(|error| unusable(folder, error))?;
        let mut entries = fs::read_dir(folder).map_err(|error| unusable(folder, error))?;
        let partial = folder.join(PARTIAL_MANIFEST);
        let has_begun = partial.exists();
        if !has_begun
            && entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != "lost+found"))
        {
            return Err(unusable(
                folder,
                "expected a new or empty folder, found files in it",
            ));
        }
        // A group with only blank stores has no contents yet.
        let groups = listed
            .groups
            .iter()
            .filter(|info| info.cluster != ClusterId::NONE);
        let mut groups = BTreeMap::from_iter(groups.map(|info| (info.group, info.hosts.clone())));
        if has_begun {
            // The hosts of a group may be gone for good, and its file the only copy.
            let earlier = Self::parse(&partial)?.groups.into_iter();
            for (group, hosts) in earlier.filter(|(group, _)| file_of(folder, *group).exists()) {
                groups.entry(group).or_insert(hosts);
            }
        }
        let id = u64::try_from(draw()? % (1 << 53)).expect("it has 53 bits");
        let manifest = Self {
            format: FORMAT,
            id: id.max(1),
            groups,
        };
        // The list has the partial name at any moment before it has the final one.
        let next = folder.join(NEXT_MANIFEST);
        let write = || {
            if next.exists() {
                fs::remove_file(&next)?;
            }
            let mut file = NewFile::create(if has_begun { &next } else { &partial })?;
            file.append(&serde_json::to_vec(&manifest)?)?;
            file.publish()?;
            if has_begun {
                fs::rename(&next, &partial)?;
            }
            if listed.silent.is_empty() {
                fs::rename(&partial, folder.join(MANIFEST))?;
            }
            File::open(folder)?.sync_all()
        };
        write().map_err(|error| unusable(&partial, error))?;
        Ok(manifest)
    }

    /// Reads the list of a backup that was interrupted. A complete one may be old, so it must not pass for the result of this call.
    fn resume(folder: &Path) -> Result<Self, AdminError> {
        let manifest = Self::read(folder)?;
        if manifest
            .groups
            .keys()
            .all(|group| file_of(folder, *group).exists())
        {
            return Err(unusable(
                folder,
                "it holds a finished backup; choose another folder",
            ));
        }
        Ok(manifest)
    }

    fn read(folder: &Path) -> Result<Self, AdminError> {
        let path = folder.join(MANIFEST);
        if !path.exists() && folder.join(PARTIAL_MANIFEST).exists() {
            let cause = format!(
                "this backup may lack groups, because a host did not answer; to use it anyway, rename {PARTIAL_MANIFEST} to {MANIFEST}"
            );
            return Err(unusable(folder, cause));
        }
        Self::parse(&path)
    }

    fn parse(path: &Path) -> Result<Self, AdminError> {
        let text = fs::read_to_string(path).map_err(|error| unusable(path, error))?;
        // An operator may have removed groups from the list in an editor.
        let manifest: Self =
            serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
                unusable(path, format_args!("expected the list of a backup: {error}"))
            })?;
        if manifest.format != FORMAT || manifest.id == 0 {
            let Self { format, id, .. } = manifest;
            let cause = format!(
                "expected format {FORMAT} and an id above 0, found format {format} and id {id}"
            );
            return Err(unusable(path, cause));
        }
        Ok(manifest)
    }
}

/// Does some work for each group on a few threads. Returns the counts, and the groups for which it has failed.
fn in_parallel(
    groups: impl Iterator<Item = GroupId>,
    work: impl Fn(GroupId) -> Result<(), String> + Sync,
    mut progress: impl FnMut(&Report),
) -> (Report, Vec<(GroupId, String)>) {
    let (queue, queued) = unbounded();
    groups.for_each(|group| queue.send(group).expect("the receiver is here"));
    let mut report = Report::default();
    report.total = queued.len();
    let mut failed = Vec::new();
    thread::scope(|scope| {
        let (results, finished) = unbounded();
        for _ in 0..WORKERS {
            let results = results.clone();
            let queued = &queued;
            let work = &work;
            // The sending fails only if `progress` has panicked.
            scope.spawn(move || {
                queued
                    .try_iter()
                    .all(|group| results.send((group, work(group))).is_ok())
            });
        }
        drop(results);
        for (group, result) in finished {
            match result {
                Ok(()) => report.finished += 1,
                Err(cause) => failed.push((group, cause)),
            }
            progress(&report);
        }
    });
    failed.sort();
    (report, failed)
}

/// Returns the voter that gets the file of a group. Each attempt chooses the same one, so two cannot both succeed.
fn first_host(group: GroupId, voters: &[NodeId]) -> Option<NodeId> {
    let position = group.0.checked_rem(voters.len() as u64)?;
    voters.get(usize::try_from(position).ok()?).copied()
}

fn file_of(folder: &Path, group: GroupId) -> PathBuf {
    folder.join(format!("{}.backup", group.0))
}

fn draw() -> Result<u128, HostError> {
    Ok(random().map_err(|_| ClientError::NoRandomness)?)
}

fn unusable(path: &Path, cause: impl ToString) -> AdminError {
    AdminError::Folder {
        path: path.to_path_buf(),
        cause: cause.to_string(),
    }
}
