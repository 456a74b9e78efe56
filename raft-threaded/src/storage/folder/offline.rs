//! Administration of a stopped node through its data folder.
//!
//! Invariant: changes are made by the same code as on a running node, including the sync.
//! Opening a log rewrites its end, so each request is first checked against a preview of the node.

use std::path::Path;

use raft_core::replica::{Admin, RequestError};
use raft_core::wal::{SnapshotReader, SnapshotStore, Wal, WalOptions};
use raft_core::{
    Action, ClusterId, Event, Identity, Input, MemberChange, MembershipChange, Node, Options,
    Outcome, RequestId, Restored, StorageId, Time,
};

use crate::address::parse_member_address;
use crate::error::orders::leave_error;
use crate::error::storage::StorageError;
use crate::error::{ClientError, StartError};
use crate::membership::{Force, SoloOutcome};
use crate::os::clock::since_1970;
use crate::os::random::random;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::{open, open_to_read, recovery, saved_recordings};

/// A node that only changes its folder sends no messages, so any seed will do.
const OFFLINE_SEED: u128 = 0;

/// Makes a stopped node a single-node cluster with all entries in its log. `expect` is the cluster that the node must
/// belong to, if given. Unless the node was the only voter, [`SoloOutcome::committed`] is only the last commit index that
/// its log recorded.
///
/// Choose the node as for [`Client::solo`](crate::Client::solo), or let [`salvage`](crate::salvage)
/// choose from the folders of all survivors. Keep those until you have checked the result.
///
/// # Errors
///
/// If the folder is in use or unreadable, including its snapshot, if the node belongs to another cluster, or if there
/// are other voters and the call is not forced.
pub fn solo_stopped(
    data: &Path,
    expect: Option<ClusterId>,
    force: Force,
) -> Result<SoloOutcome, StorageError> {
    solo_stopped_at(data, expect, force, None).map(|(alone, _)| alone)
}

/// Makes a stopped node a single-node cluster, as [`solo_stopped`] does, and changes the address at which other nodes
/// reach it, if one is given. Returns the address, too. If it is `None`, no nodes can be attached: the log does not
/// contain the address, as after a [`salvage`](crate::salvage) under a new id.
///
/// # Errors
///
/// As [`solo_stopped`], or if the address is invalid.
pub fn solo_stopped_at(
    data: &Path,
    expect: Option<ClusterId>,
    force: Force,
    address: Option<&str>,
) -> Result<(SoloOutcome, Option<String>), StorageError> {
    let parse =
        |text| parse_member_address(text).map_err(|error| ClientError::address(text, error));
    let address = address.map(parse).transpose()?;
    let previewed = preview(data)?;
    force
        .check(Admin::check_solo(&previewed.status()))
        .map_err(leave_error)?;
    let solo = Input::Solo {
        request: RequestId(1),
        expect: expect.unwrap_or(previewed.status().identity.cluster),
        cluster: ClusterId(random().map_err(StartError::from)?),
        store: StorageId(random().map_err(StartError::from)?),
        term_min: previewed.status().term.after_recovery(since_1970()),
    };
    rehearse(previewed, solo.clone())?;

    let mut stopped = Stopped::open(data)?;
    force
        .check(Admin::check_solo(&stopped.node.status()))
        .map_err(leave_error)?;
    // All durable entries of an only voter are committed.
    let only_voter = Admin::check_solo(&stopped.node.status()).is_ok();
    let identity = stopped.node.status().identity;
    let outcome = stopped.run(solo)?;
    let Outcome::Alone { committed, last } = outcome else {
        return Err(refused(outcome));
    };
    if let Some(address) = address {
        let node = identity.member.node;
        let change = MembershipChange::new([MemberChange::SetAddress { node, address }]);
        let request = RequestId(2);
        let outcome = stopped.run(Input::ChangeMembership { request, change })?;
        if !matches!(outcome, Outcome::Changed(_)) {
            return Err(refused(outcome));
        }
    }
    let status = stopped.node.status();
    let addresses = &status.configuration.addresses;
    let address = addresses.get(&status.identity.member).cloned();
    stopped.wal.close()?;
    let alone = SoloOutcome {
        committed: if only_voter { last.0 } else { committed.0 },
        last: last.0,
    };
    Ok((alone, address.filter(|address| !address.is_empty())))
}

/// A stopped node that carries out requests by itself.
struct Stopped {
    wal: Wal<FileDisk>,
    snapshots: SnapshotStore<FileDisk>,
    node: Node,
}

impl Stopped {
    fn open(data: &Path) -> Result<Self, StorageError> {
        let disk = open(data)?;
        let (wal, restored) = recover(data, disk.clone())?;
        Ok(Self {
            wal,
            snapshots: SnapshotStore::open(disk)?,
            node: Node::new(Time(0), Options::default(), restored, OFFLINE_SEED)?,
        })
    }

    /// Carries out a request, including all writes that follow from it.
    fn run(&mut self, request: Input) -> Result<Outcome, StorageError> {
        let mut outcome = None;
        let mut inputs = vec![request, Input::Tick];
        while let Some(input) = inputs.pop() {
            for action in self.node.step(Event { at: Time(0), input }) {
                // Other actions are ignored: there are no peers, clients or state machine.
                if let Action::Persist(persist) = &action {
                    self.wal.append(persist)?;
                    self.wal.sync()?;
                    inputs.push(persist.persisted());
                } else if let Action::RestoreSnapshot { snapshot } = &action {
                    // There is no state machine to restore, but check that the snapshot is readable.
                    let id = snapshot.id;
                    let read = self.snapshots.read(id).and_then(SnapshotReader::finish);
                    read.map_err(StorageError::NoState)?;
                    inputs.push(Input::SnapshotRestored { id });
                } else if let Action::Resolve { outcome: found, .. } = action {
                    outcome = Some(found);
                }
            }
        }
        Ok(outcome.unwrap_or(Outcome::Unknown))
    }
}

/// Returns the error for a request that was not carried out.
fn refused(outcome: Outcome) -> StorageError {
    let error = if let Outcome::Rejected(rejection) = outcome {
        RequestError::Rejected(rejection)
    } else {
        RequestError::Unknown
    };
    ClientError::from(error).into()
}

/// Deletes all data of a stopped node and gives its store a new id, so that it can be attached to a cluster. Its recordings
/// are deleted too, and the notes of its history stay.
///
/// # Errors
///
/// If the folder is in use or unreadable, or if the node is a member according to its log and the call is not forced.
pub fn reset_stopped(data: &Path, force: Force) -> Result<Identity, StorageError> {
    force
        .check(Admin::check_reset(&preview(data)?.status()))
        .map_err(leave_error)?;
    let (mut wal, restored) = recover(data, open(data)?)?;
    let node = Node::new(Time(0), Options::default(), restored, OFFLINE_SEED)?;
    force
        .check(Admin::check_reset(&node.status()))
        .map_err(leave_error)?;
    saved_recordings::remove_all(data).map_err(|error| StartError::data(data, error))?;
    wal.wipe(StorageId(random().map_err(StartError::from)?))?;
    let emptied = wal.identity();
    wal.close()?;
    Ok(emptied)
}

/// Returns the node of a folder without changing any file.
fn preview(data: &Path) -> Result<Node, StorageError> {
    let restored = Wal::peek_state(&mut open_to_read(data)?, WalOptions::default());
    let restored = restored.map_err(|error| recovery(data, error))?;
    Ok(Node::new(
        Time(0),
        Options::default(),
        restored,
        OFFLINE_SEED,
    )?)
}

/// Fails if the preview of a node rejects a request. Nothing is read or written for it.
fn rehearse(mut node: Node, request: Input) -> Result<(), StorageError> {
    let mut inputs = vec![request, Input::Tick];
    while let Some(input) = inputs.pop() {
        for action in node.step(Event { at: Time(0), input }) {
            if let Action::Persist(persist) = &action {
                inputs.push(persist.persisted());
            } else if let Action::RestoreSnapshot { snapshot } = &action {
                inputs.push(Input::SnapshotRestored { id: snapshot.id });
            } else if let Action::Resolve { outcome, .. } = action
                && matches!(outcome, Outcome::Rejected(_))
            {
                return Err(refused(outcome));
            }
        }
    }
    Ok(())
}

fn recover(data: &Path, disk: FileDisk) -> Result<(Wal<FileDisk>, Restored), StartError> {
    Wal::recover(disk, WalOptions::default()).map_err(|error| recovery(data, error))
}
