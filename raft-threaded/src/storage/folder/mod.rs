//! Data folders: creating them, and reading the identity in them.

pub(crate) mod backup;
pub(crate) mod closed_mark;
pub(crate) mod history;
pub(crate) mod host_files;
pub(crate) mod hosts_file;
pub(crate) mod import;
mod listing;
pub(crate) mod offline;
pub(crate) mod piped_backup;
pub(crate) mod recordings;
pub(crate) mod salvage;
pub(crate) mod saved_recordings;
pub(crate) mod snapshot_folders;
pub(crate) mod target;

use std::path::{Path, PathBuf};

use raft_core::wal::is_witness;
use raft_core::wal::{self, DiskError, InspectedFile, RecoveryError, Wal};
use raft_core::{ClusterId, Configuration, Identity, Member, NodeId};

use crate::address::{InvalidAddress, check_not_for_listening, is_one_place, parse_member_address};
use crate::error::{IMPORTING, SALVAGING, SALVAGING_MOVES, StartError};
use crate::os::disk_limit::DiskLimit;
use crate::os::private_files;
use crate::os::random::random;
use crate::storage::disk::file::FileDisk;
use crate::storage::disk::new_file::folder_of;
use crate::storage::folder::target::{has_interrupted_import, has_interrupted_salvage};
use crate::storage::identity::{identity_in, new_member};

/// An initial member of a new cluster: its id, its data folder and its address.
#[doc(alias("peer"))]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The node's id.
    pub node: NodeId,
    /// The node's data folder.
    pub data: PathBuf,
    /// The address at which peers connect to the node: `host:port`.
    pub address: String,
}

/// Creates the data folders of a new cluster. Each gets its own store id, and all nodes are voters of the first
/// configuration. Their state machines must start empty: [`import`](crate::import) existing data.
///
/// # Errors
///
/// If two nodes have the same id, or the same address in any spelling, if an address is ambiguous
/// or only for listening, or if a folder is not empty: no folder was created. If creating a folder
/// fails, repeat the same call: it continues with the folders that were already created.
pub fn init(members: &[InitialMember]) -> Result<ClusterId, StartError> {
    let mut seats = members.to_vec();
    for seat in &mut seats {
        // Nobody connects to an only member, so it may use any free port until it gets peers.
        let has_any_port = matches!(
            check_not_for_listening(&seat.address),
            Err(InvalidAddress::Port(_))
        );
        if members.len() > 1 || !has_any_port {
            seat.address = address_to_store(&seat.address)?;
        }
    }
    let seats = &seats[..];
    check_places(seats)?;
    let begun = match begun(seats) {
        Some(begun) => begun,
        None => plan(seats)?,
    };
    // Check all folders before creating the first one.
    let missing = seats.iter().filter(|seat| !begun.made.contains(&seat.node));
    let missing: Vec<&InitialMember> = missing.collect();
    for seat in &missing {
        if seat.data.is_dir() {
            check_unused(&seat.data).map_err(|error| if_unused(seat, error))?;
        }
    }
    for seat in missing {
        let Some(member) = begun.configuration.member_of(seat.node) else {
            unreachable!("each seat is a member of the configuration");
        };
        let identity = identity_in(begun.cluster, member);
        create(&seat.data, identity, &begun.configuration)?;
    }
    Ok(begun.cluster)
}

/// Returns a more precise error if the folder holds a store that never ran, which its owner may not know about.
fn if_unused(seat: &InitialMember, error: StartError) -> StartError {
    let mut found = open_to_read(&seat.data).ok();
    let unused = found.as_mut().map(Wal::peek_unused);
    if let Some(Ok(Some(_))) = unused {
        let directory = seat.data.clone();
        return StartError::NeverRan { directory };
    }
    error
}

/// A new cluster, of which some folders may already exist.
struct Begun {
    cluster: ClusterId,
    configuration: Configuration,
    /// The nodes whose folders exist.
    made: Vec<NodeId>,
}

/// Creates the configuration of a cluster, with new ids.
fn plan(seats: &[InitialMember]) -> Result<Begun, StartError> {
    let mut configuration = Configuration::default();
    for seat in seats {
        let member = new_member(seat.node)?;
        configuration.voters.insert(member);
        configuration.addresses.insert(member, seat.address.clone());
    }
    Ok(Begun {
        cluster: ClusterId(random()?),
        configuration,
        made: Vec::new(),
    })
}

/// Finds the folders that an interrupted call for the same nodes created. Returns `None` if all folders exist: that
/// cluster is complete and must not be created again.
fn begun(seats: &[InitialMember]) -> Option<Begun> {
    let mut found: Option<Begun> = None;
    for seat in seats {
        let Ok(mut disk) = open_to_read(&seat.data) else {
            continue;
        };
        let (identity, configuration) = Wal::peek_unused(&mut disk).ok()??;
        let begun = found.get_or_insert_with(|| Begun {
            cluster: identity.cluster,
            configuration: configuration.clone(),
            made: Vec::new(),
        });
        let is_one = identity.cluster == begun.cluster && identity.member.node == seat.node;
        if !is_one || configuration != begun.configuration {
            return None;
        }
        begun.made.push(seat.node);
    }
    let is_seat = |member: &Member, address: &String| {
        let mut seats = seats.iter();
        seats.any(|seat| seat.node == member.node && seat.address == *address)
    };
    found.filter(|begun| {
        let members = &begun.configuration.addresses;
        let same = members.len() == seats.len()
            && members
                .iter()
                .all(|(member, address)| is_seat(member, address));
        same && begun.made.len() < seats.len()
    })
}

/// Returns an address for the first configuration, whose transport is not known yet.
fn address_to_store(text: &str) -> Result<String, StartError> {
    let checked = match parse_member_address(text) {
        Ok(address) => return Ok(address),
        // TCP would connect to another machine.
        Err(error @ (InvalidAddress::Ambiguous { .. } | InvalidAddress::Unspecified(_))) => {
            Err(error)
        }
        // A custom transport may understand it. A server over TCP warns about it when it starts.
        Err(_) => check_not_for_listening(text),
    };
    checked.map_err(|error| StartError::System {
        what: "invalid address",
        error: std::io::Error::new(std::io::ErrorKind::InvalidInput, error),
    })?;
    Ok(text.to_string())
}

/// Checks that all ids and addresses are distinct: with a shared address, one of the members could never be reached.
fn check_places(seats: &[InitialMember]) -> Result<(), StartError> {
    for (place, second) in seats.iter().enumerate() {
        if seats[..place].iter().any(|first| first.node == second.node) {
            return Err(StartError::SameNode { node: second.node });
        }
        let mut before = seats[..place].iter();
        if let Some(first) = before.find(|seat| is_one_place(&seat.address, &second.address)) {
            return Err(StartError::SameAddress {
                address: second.address.clone(),
                first: first.node,
                second: second.node,
            });
        }
    }
    Ok(())
}

/// Creates the data folder of a node that is to be attached to a cluster, with a new store id. The node has no log
/// entries, belongs to no cluster, and does not vote before it is attached ([`crate::Client::attach`]).
///
/// # Errors
///
/// If the folder cannot be created or is not empty, or is [marked](crate::mark_unfinished).
pub fn init_joiner(node: NodeId, data: &Path) -> Result<Identity, StartError> {
    let identity = identity_in(ClusterId::NONE, new_member(node)?);
    create(data, identity, &Configuration::default())?;
    Ok(identity)
}

/// Creates the data folder of an empty node as [`init_joiner`] does, unless it exists. Returns the
/// identity in it. A program that gives its server a [list of peers](crate::Server::set_peers) calls
/// this before each start.
///
/// It never creates the parent of `data`. Create that once, inside the volume: a volume that is not
/// mounted is then an error, and does not look like a first start or a lost disk.
///
/// # Errors
///
/// If the parent is missing, or the folder belongs to another node, is in use, or has other files
/// than those of a node. Also if it holds an unfinished import, restore or salvage, because an empty
/// node could form an empty cluster in place of that data.
pub fn init_if_empty(node: NodeId, data: &Path) -> Result<Identity, StartError> {
    let found = match data.is_dir().then(|| identity_of(data)) {
        None | Some(Err(StartError::NoLog { .. })) => None,
        Some(found) => Some(found?),
    };
    let Some(identity) = found else {
        check_parent(data)?;
        return init_joiner(node, data);
    };
    // The empty store may be older than the restore.
    if identity.cluster == ClusterId::NONE {
        check_no_salvage(data)?;
    }
    if identity.member.node != node {
        return Err(StartError::WrongNode {
            directory: data.to_path_buf(),
            found: identity.member.node.0,
            asked: node.0,
        });
    }
    Ok(identity)
}

/// Refuses a data folder whose parent is missing, as it is on a volume that is not mounted.
fn check_parent(data: &Path) -> Result<(), StartError> {
    let parent = folder_of(data);
    let exists = parent.try_exists();
    if exists.map_err(|error| StartError::data(data, error))? {
        return Ok(());
    }
    let cause = format!(
        "its parent {} is missing; mount its volume, or create that parent if the volume is mounted \
         and new",
        parent.display()
    );
    Err(StartError::data(data, std::io::Error::other(cause)))
}

fn create(
    data: &Path,
    identity: Identity,
    configuration: &Configuration,
) -> Result<(), StartError> {
    FileDisk::create_directory(data).map_err(|error| StartError::data(data, error))?;
    check_unused(data)?;
    let mut disk = FileDisk::open(data)?;
    Wal::create(&mut disk, identity, configuration).map_err(|error| recovery(data, error))
}

/// Reads the identity of a node from its data folder, without recovering its log.
///
/// # Errors
///
/// If the folder holds no log, or is in use.
pub fn identity_of(data: &Path) -> Result<Identity, StartError> {
    let mut disk = open_to_read(data)?;
    Wal::peek(&mut disk).map_err(|error| recovery(data, error))
}

/// Inspects the data folder of a stopped node without changing it: calls `show` for each segment of its log, then for
/// each snapshot.
///
/// # Errors
///
/// If the folder is in use or holds no log, or if the files do not belong together. Other damage is reported with the
/// file.
pub fn inspect(data: &Path, show: impl FnMut(InspectedFile)) -> Result<(), StartError> {
    let mut disk = open_to_read(data)?;
    wal::inspect(&mut disk, show).map_err(|error| recovery(data, error))
}

/// Opens a folder that holds a log. Other folders are not modified.
///
/// Syncs its files first: the node relies on them, and a program that copied or unpacked them has not done that.
pub(crate) fn open(directory: &Path) -> Result<FileDisk, StartError> {
    check_log(directory)?;
    let disk = FileDisk::open(directory)?;
    if let Some(warning) = private_files::warning(directory) {
        tracing::warn!("{warning}");
    }
    // The signal for a larger file ends most programs without a message.
    if let Some(limit) = DiskLimit::of_file_size() {
        tracing::warn!("a large segment or snapshot would fail: {limit}");
    }
    let synced = disk.sync_files();
    synced.map_err(|error| StartError::data(directory, error))?;
    Ok(disk)
}

/// Opens a folder that holds a log for reading, even on a read-only file system.
pub(crate) fn open_to_read(directory: &Path) -> Result<FileDisk, StartError> {
    check_log(directory)?;
    FileDisk::open_to_read(directory)
}

fn check_log(directory: &Path) -> Result<(), StartError> {
    check_no_import(directory)?;
    let names = FileDisk::look_into(directory)?;
    if names.iter().any(|name| is_log(name)) {
        return Ok(());
    }
    if let Some(error) = without_log(directory, &names) {
        return Err(error);
    }
    check_no_salvage(directory)?;
    Err(recovery(directory, RecoveryError::Empty))
}

/// Refuses the folder of an interrupted import. As an empty node, it could create an empty cluster.
fn check_no_import(directory: &Path) -> Result<(), StartError> {
    if has_interrupted_import(directory) {
        return Err(StartError::NotEmpty {
            directory: directory.to_path_buf(),
            file: IMPORTING.to_string(),
        });
    }
    Ok(())
}

/// Refuses a folder in which a restore or salvage runs, has failed, or was interrupted.
fn check_no_salvage(directory: &Path) -> Result<(), StartError> {
    if !directory.join(SALVAGING).is_dir() {
        return Ok(());
    }
    // One that still runs holds the lock.
    FileDisk::open_to_read(directory)?;
    Err(StartError::NotEmpty {
        directory: directory.to_path_buf(),
        file: SALVAGING.to_string(),
    })
}

/// Returns an error if a folder without a log belongs to a node: someone deleted or moved the log,
/// or a restore or salvage was interrupted after it had moved only the snapshot.
fn without_log(directory: &Path, names: &[String]) -> Option<StartError> {
    let snapshot = names.iter().find(|name| name.ends_with(".snap"));
    let file = snapshot.or_else(|| names.iter().find(|name| is_witness(name)))?;
    if has_interrupted_salvage(directory) {
        return Some(StartError::NotEmpty {
            directory: directory.to_path_buf(),
            file: SALVAGING_MOVES.to_string(),
        });
    }
    Some(StartError::LogMissing {
        directory: directory.to_path_buf(),
        file: file.clone(),
    })
}

fn is_log(name: &str) -> bool {
    name.ends_with(".wal")
}

/// Names that a new node's folder may already contain: remains of an interrupted first attempt, and a directory that
/// file systems create.
const NOBODYS: [&str; 3] = ["fresh", "lost+found", SALVAGING];

/// Checks that a folder is free for a new log, which would overwrite files with the names that it uses.
pub(crate) fn check_unused(directory: &Path) -> Result<(), StartError> {
    check_no_import(directory)?;
    check_names(directory, FileDisk::look_into(directory)?)?;
    check_no_salvage(directory)
}

/// Checks that a folder with these files is free for a new log.
fn check_names(directory: &Path, names: Vec<String>) -> Result<(), StartError> {
    if let Some(file) = names.iter().find(|name| is_log(name)) {
        let file = file.clone();
        return Err(recovery(directory, RecoveryError::Exists { file }));
    }
    if let Some(error) = without_log(directory, &names) {
        return Err(error);
    }
    let mut names = names.into_iter();
    match names.find(|name| !NOBODYS.contains(&name.as_str())) {
        Some(file) => Err(StartError::NotEmpty {
            directory: directory.to_path_buf(),
            file,
        }),
        None => Ok(()),
    }
}

pub(crate) fn recovery(directory: &Path, error: RecoveryError) -> StartError {
    let directory = directory.to_path_buf();
    match error {
        RecoveryError::Empty => StartError::NoLog { directory },
        RecoveryError::Disk(DiskError::Full { .. }) => StartError::NoRoom { directory },
        RecoveryError::Exists { .. }
        | RecoveryError::NotALog { .. }
        | RecoveryError::Version { .. }
        | RecoveryError::UnknownRecord { .. }
        | RecoveryError::Damaged { .. }
        | RecoveryError::Foreign { .. }
        | RecoveryError::Options(_)
        | RecoveryError::Disk(_) => StartError::Recovery { directory, error },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_contains;

    /// Regression: the peers of this node dialled port 2 of `fd00::a`.
    #[test]
    fn a_cluster_is_not_created_with_an_ambiguous_address() {
        let folder = tempfile::tempdir().unwrap();
        let member = InitialMember {
            node: NodeId(1),
            data: folder.path().join("node-1"),
            address: "fd00::a:2".to_string(),
        };
        let said = init(&[member]).unwrap_err().to_string();
        assert_contains(&said, "write [fd00::a:2]:PORT or [fd00::a]:2");
        assert!(!folder.path().join("node-1").exists());
    }

    #[test]
    fn only_a_single_member_may_have_port_0_and_none_an_unspecified_host() {
        let is_created = |addresses: &[&str]| {
            let folder = tempfile::tempdir().unwrap();
            let member = |(node, address): (u64, &&str)| InitialMember {
                node: NodeId(node),
                data: folder.path().join(node.to_string()),
                address: address.to_string(),
            };
            init(&Vec::from_iter((1..).zip(addresses).map(member))).is_ok()
        };
        assert!(is_created(&["127.0.0.1:0"]));
        assert!(!is_created(&["db1:7101", "127.0.0.1:0"]));
        assert!(!is_created(&["0.0.0.0:7101"]));
        assert!(!is_created(&["db1:7101", "[::]:7101"]));
    }

    /// Regression: the error said that writing continues, so an operator waited for a node that had stopped.
    #[test]
    fn a_start_on_a_full_disk_advises_another_start() {
        let name = "spare".to_string();
        let full = RecoveryError::Disk(DiskError::Full { name });
        let said = recovery(Path::new("node-1"), full).to_string();
        assert_contains(&said, "node-1");
        assert_contains(&said, "free some space and start again");
    }

    /// Regression: a node whose log had been deleted was told to create a new cluster, or to use an empty folder.
    #[test]
    fn a_snapshot_without_a_log_belongs_to_an_existing_node() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("snapshot-1.snap"), "").unwrap();
        let opened = open(folder.path()).map(drop);
        for checked in [opened, check_unused(folder.path())] {
            let said = checked.unwrap_err().to_string();
            assert_contains(&said, "put the files back");
        }
    }

    /// Regression: ` tcp://db1:7101/` became part of the host name, so no peer could connect.
    #[test]
    fn init_normalizes_tcp_addresses_and_keeps_others() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let seat = |node, address: &str| InitialMember {
            node: NodeId(node),
            data: folder.path().join(format!("node-{node}")),
            address: address.to_string(),
        };
        let seats = [seat(1, " tcp://db1:7101/"), seat(2, "queue/1")];
        init(&seats).expect("two new folders");
        let mut disk = open_to_read(&seats[0].data).expect("a new folder");
        let (_, configuration) = Wal::peek_unused(&mut disk)
            .expect("a log")
            .expect("one that never ran");
        let addresses: Vec<&String> = configuration.addresses.values().collect();
        assert_eq!(addresses, ["db1:7101", "queue/1"]);
    }
}
