//! The folder of a backup of all groups, and the list of its contents.
//!
//! The folder has the list `groups.json`, and a file `<group>.backup` for each group in it. Until a
//! call has saved all groups of all hosts, the list is named `groups.partial.json`.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};

use raft_core::groups::{GroupHosts, GroupInfo, Report};
use raft_core::{ClusterId, GroupId};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::os::random::random;
use crate::storage::disk::file::FileDisk;
use crate::storage::disk::new_file::NewFile;

pub(super) const MANIFEST: &str = "groups.json";
pub(super) const PARTIAL_MANIFEST: &str = "groups.partial.json";
/// The name of a list that is about to replace another one.
const NEXT_MANIFEST: &str = "groups.next.json";
/// The version of the list's format.
const FORMAT: u32 = 1;
/// The bits of the ids in the list. Any program for JSON reads numbers of this size exactly.
const ID_BITS: u32 = 53;

/// The list of the groups in a backup, with their hosts at that time.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    /// A random number above 0, which names the backup.
    pub(super) id: u64,
    pub(super) groups: BTreeMap<GroupId, GroupHosts>,
    /// The [`short_id`] of each group's cluster, by which a repeated backup recognizes the group. A restore does not need them.
    #[serde(default)]
    clusters: BTreeMap<GroupId, u64>,
    /// The [`short_id`] of the cluster of hosts. Lists of release 0.1.1 have none.
    #[serde(default)]
    host_cluster: Option<u64>,
}

impl Manifest {
    /// Writes the partial list of the groups into a folder that is new or empty, or has an unfinished
    /// backup.
    pub(super) fn begin(
        folder: &Path,
        listed: &Report,
        host_cluster: u64,
    ) -> Result<Self, AdminError> {
        FileDisk::create_directory(folder).map_err(|error| unusable(folder, error))?;
        if folder.join(MANIFEST).exists() {
            Self::reopen(folder, host_cluster)?;
        }
        let mut entries = fs::read_dir(folder).map_err(|error| unusable(folder, error))?;
        let partial = folder.join(PARTIAL_MANIFEST);
        let has_begun = partial.exists();
        // The root of a new file system has the folder `lost+found`, and counts as empty.
        let is_foreign = |entry: io::Result<DirEntry>| {
            entry.is_ok_and(|entry| entry.file_name() != "lost+found")
        };
        if !has_begun && entries.any(is_foreign) {
            return Err(unusable(
                folder,
                "expected a new or empty folder, found files in it",
            ));
        }

        let mut manifest = Self {
            format: FORMAT,
            id: short_id(draw()?).max(1),
            groups: BTreeMap::new(),
            clusters: BTreeMap::new(),
            host_cluster: Some(host_cluster),
        };
        for info in &listed.groups {
            // A group with only blank stores has no contents yet.
            if info.cluster != ClusterId::NONE {
                manifest.add(info);
            }
        }
        if has_begun {
            let earlier = Self::parse(&partial)?;
            earlier.check_hosts(folder, host_cluster)?;
            manifest.keep_saved_groups(folder, earlier);
        }

        manifest.store(folder)?;
        Ok(manifest)
    }

    /// Durably writes this as the partial list.
    fn store(&self, folder: &Path) -> Result<(), AdminError> {
        let path = folder.join(PARTIAL_MANIFEST);
        let stored = self
            .write(folder, &path)
            .and_then(|()| File::open(folder)?.sync_all());
        stored.map_err(|error| unusable(&path, error))
    }

    /// Creates or replaces the list at a path in the folder. The caller syncs the folder.
    fn write(&self, folder: &Path, path: &Path) -> io::Result<()> {
        // An interrupted call may have left this file.
        let next = folder.join(NEXT_MANIFEST);
        if next.exists() {
            fs::remove_file(&next)?;
        }
        // A new file cannot replace an earlier list, so it is then written under another name first.
        let replaces = path.exists();
        let mut file = NewFile::create(if replaces { &next } else { path })?;
        file.append(&serde_json::to_vec(self)?)?;
        file.publish()?;
        if replaces {
            fs::rename(&next, path)?;
        }
        Ok(())
    }

    /// Updates the groups that have no file yet, and whose cluster is gone: drops those that were
    /// removed, and follows those that were created again. Stores the list if it has changed.
    pub(super) fn follow_removals(
        &mut self,
        folder: &Path,
        listed: &Report,
    ) -> Result<(), AdminError> {
        let is_listed = |group: &GroupId| {
            let info = info_of(listed, *group).filter(|info| info.cluster != ClusterId::NONE);
            info.is_some_and(|info| self.check_cluster(info).is_ok())
        };
        // A silent host may still have a group. If none at all is left, the hosts were rebuilt.
        if !listed.silent.is_empty() || !self.groups.keys().any(is_listed) {
            return Ok(());
        }
        let mut has_changed = false;
        for group in Vec::from_iter(self.groups.keys().copied()) {
            // Blank stores are what an interrupted removal or a new creation leaves.
            let info = info_of(listed, group).filter(|info| info.cluster != ClusterId::NONE);
            let is_same = info.is_some_and(|info| self.check_cluster(info).is_ok());
            // Hosts that no list names any more are not asked, and may still have the group.
            let was_asked = self.groups[&group]
                .iter()
                .any(|host| listed.answered.contains(&host));
            if is_same || !was_asked || file_of(folder, group).exists() {
                continue;
            }
            has_changed = true;
            warn!(
                group = group.0,
                "a group was removed or created again before its backup"
            );
            self.groups.remove(&group);
            self.clusters.remove(&group);
            if let Some(info) = info {
                self.add(info);
            }
        }
        if has_changed {
            self.store(folder)?;
        }
        Ok(())
    }

    fn add(&mut self, info: &GroupInfo) {
        self.groups.insert(info.group, info.hosts.clone());
        self.clusters.insert(info.group, short_id(info.cluster.0));
    }

    /// Takes over the groups of an earlier list whose files are in the folder.
    fn keep_saved_groups(&mut self, folder: &Path, earlier: Self) {
        for (group, hosts) in earlier.groups {
            if !file_of(folder, group).exists() {
                continue;
            }
            // The hosts of a group may be gone for good, and its file the only copy.
            self.groups.entry(group).or_insert(hosts);
            // The file has the cluster of that time, whichever has the group id now.
            if let Some(&cluster) = earlier.clusters.get(&group) {
                self.clusters.insert(group, cluster);
            }
        }
    }

    /// Checks that this list is of the cluster of hosts that answers. The groups of another one would
    /// look removed or created again.
    fn check_hosts(&self, folder: &Path, host_cluster: u64) -> Result<(), AdminError> {
        if self.host_cluster.is_some_and(|own| own != host_cluster) {
            let cause = "it holds a backup of another cluster of hosts; choose another folder";
            return Err(unusable(folder, cause));
        }
        Ok(())
    }

    /// Checks that a group is still the one in this list. Otherwise the file of the one would pass for a backup of the other.
    pub(super) fn check_cluster(&self, info: &GroupInfo) -> Result<(), &'static str> {
        // Blank stores show no cluster, and the members may be on silent hosts.
        if info.cluster != ClusterId::NONE
            && let Some(&listed) = self.clusters.get(&info.group)
            && listed != short_id(info.cluster.0)
        {
            return Err(
                "the group was created again, restored or rescued with `solo` since this backup began; choose a new folder",
            );
        }
        Ok(())
    }

    /// Makes the list of a backup partial if files are missing, as after an interrupted call of
    /// release 0.1.2. Refuses a finished backup, which the operator may want to keep.
    fn reopen(folder: &Path, host_cluster: u64) -> Result<(), AdminError> {
        let manifest = Self::read(folder)?;
        manifest.check_hosts(folder, host_cluster)?;
        let is_saved = |group: &GroupId| file_of(folder, *group).exists();
        if manifest.groups.keys().all(is_saved) {
            return Err(unusable(
                folder,
                "it holds a finished backup; choose another folder",
            ));
        }
        rename_in(folder, MANIFEST, PARTIAL_MANIFEST).map_err(|error| unusable(folder, error))
    }

    /// Reads the complete list in a folder. Refuses a partial one, with advice.
    pub(super) fn read(folder: &Path) -> Result<Self, AdminError> {
        let path = folder.join(MANIFEST);
        if !path.exists() && folder.join(PARTIAL_MANIFEST).exists() {
            let cause = format!(
                "this backup may lack groups, because its call has failed or a host did not answer; to use it anyway, rename {PARTIAL_MANIFEST} to {MANIFEST}"
            );
            return Err(unusable(folder, cause));
        }
        Self::parse(&path)
    }

    /// Reads a list from a file, and checks its format and id.
    fn parse(path: &Path) -> Result<Self, AdminError> {
        let text = fs::read_to_string(path).map_err(|error| unusable(path, error))?;
        // An operator may have removed groups from the list, in an editor that adds a byte order mark.
        let json = text.trim_start_matches('\u{feff}');
        let manifest: Self = serde_json::from_str(json).map_err(|error| {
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

/// Durably renames a file in a folder, after all earlier changes of the folder.
pub(super) fn rename_in(folder: &Path, from: &str, to: &str) -> io::Result<()> {
    let opened = File::open(folder)?;
    opened.sync_all()?;
    fs::rename(folder.join(from), folder.join(to))?;
    opened.sync_all()
}

/// Returns a group of a listing, which is in the order of the groups.
pub(super) fn info_of(listed: &Report, group: GroupId) -> Option<&GroupInfo> {
    let position = listed
        .groups
        .binary_search_by_key(&group, |info| info.group);
    position.ok().map(|position| &listed.groups[position])
}

/// Returns the lowest [`ID_BITS`] of a random id.
pub(super) fn short_id(id: u128) -> u64 {
    u64::try_from(id % (1 << ID_BITS)).expect("it has 53 bits")
}

/// Returns the path of a group's backup in a folder.
pub(super) fn file_of(folder: &Path, group: GroupId) -> PathBuf {
    folder.join(format!("{}.backup", group.0))
}

/// Returns random bits from the operating system.
pub(super) fn draw() -> Result<u128, AdminError> {
    Ok(random().map_err(|_| ClientError::NoRandomness)?)
}

/// Returns the error for a file or folder of a backup.
pub(super) fn unusable(path: &Path, cause: impl ToString) -> AdminError {
    AdminError::Folder {
        path: path.to_path_buf(),
        cause: cause.to_string(),
    }
}
