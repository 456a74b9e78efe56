//! Snapshots (§7): the metadata must match the log, and the contents the state at that index.

use raft_core::replica::{Image, ReplicaImage, StateMachine};
use raft_core::{EntryId, NodeId, SnapshotMeta};

use super::chain::Chain;
use super::ghost::Configured;
use super::invariant::Invariant;
use super::{Judge, keep_latest};
use crate::hash::mix_bytes;
use crate::workload::machine::{Machine, Watched, WatchedImage, image_bytes};

/// The image of a simulated state machine.
pub(crate) type ImageOf<S> = <Watched<S> as StateMachine>::Image;
type Frozen<S> = ReplicaImage<ImageOf<S>>;

/// A snapshot that some node took.
#[derive(Clone, Debug)]
pub(super) struct Known {
    meta: SnapshotMeta,
    /// Hash of the whole content.
    contents: u64,
    /// Hash of the state machine's part.
    machine: u64,
}

/// The most snapshots that are remembered. Older ones are not in use any more.
const KNOWN_MAX: usize = 256;

/// Hashes what must be equal in the images of equal states. The bytes of the user's image count only if it is canonical.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ImageHasher {
    pub(super) is_canonical: bool,
}

impl ImageHasher {
    /// Returns the hash of a state machine's image.
    pub(crate) fn machine<I: Image>(self, image: &WatchedImage<I>) -> u64 {
        self.hash(image, &image.image)
    }

    /// Returns the hash of an image that ends with the user's.
    fn hash(self, whole: &impl Image, own: &impl Image) -> u64 {
        let mut bytes = image_bytes(whole);
        if !self.is_canonical {
            bytes.truncate(bytes.len().saturating_sub(image_bytes(own).len()));
        }
        mix_bytes(0, &bytes)
    }
}

impl<S: Machine> Judge<S> {
    /// Checks the state that a node freezes for a snapshot.
    pub(crate) fn freezing(&mut self, node: NodeId, meta: &SnapshotMeta, image: &Frozen<S>) {
        if self.is_stranger(node) {
            return;
        }
        self.checks += 1;
        self.machines.checks_images = true;
        self.check_place(node, meta);
        self.check_configured(node, meta);
        if self.damaged == Some(node) {
            return;
        }
        let contents = self.hasher.hash(image, &image.machine().image);
        let machine = self.hasher.machine(image.machine());
        let index = meta.id.index;
        if self
            .state
            .hash_at(index)
            .is_some_and(|hash| hash != machine)
        {
            let text = format!(
                "its snapshot up to entry {index} differs from the state that results from the committed log"
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        let found = Known {
            meta: meta.clone(),
            contents,
            machine,
        };
        let known = self.snapshots.entry(index).or_insert(found);
        let same = known.meta.id == meta.id
            && known.meta.configured == meta.configured
            && known.meta.configuration == meta.configuration
            && known.contents == contents;
        if !same {
            let text = format!(
                "its snapshot up to entry {index} ({meta:?}) differs from another node's snapshot \
                 at the same index ({:?})",
                known.meta
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        keep_latest(&mut self.snapshots, KNOWN_MAX);
    }

    /// Checks that a snapshot's last entry is committed, and that its configuration is the latest one at that entry.
    fn check_place(&mut self, node: NodeId, meta: &SnapshotMeta) {
        let EntryId { term, index } = meta.id;
        let committed = self.committed.get(index);
        let right = committed.is_some_and(|link| link.term == term);
        if !right && index >= self.committed.base() {
            let text = format!(
                "has a snapshot up to entry {index} of term {term}, which is not committed"
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        let later = meta.configured.index;
        if later > index {
            let text = format!(
                "its snapshot up to entry {index} has the configuration of the later entry {later}"
            );
            return self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        // A node with a full disk may have applied entries that it has not handed to its log. `check_configured` covers those.
        if index <= self.ghost(node).handed.last_index()
            && let Some(known) = self.ghost(node).configured_at(index)
            && (known.index != meta.configured.index || known.configuration != meta.configuration)
        {
            let text = format!(
                "its snapshot up to entry {index} has the configuration of entry {}, expected that of entry {}",
                meta.configured.index, known.index
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
    }

    /// Checks that a snapshot's configuration is the last committed one at its index.
    fn check_configured(&mut self, node: NodeId, meta: &SnapshotMeta) {
        let index = meta.id.index;
        if let Some((at, configuration)) = self.state.configuration_at(index)
            && (at != meta.configured.index || *configuration != *meta.configuration)
        {
            let text = format!(
                "has a snapshot up to entry {index} with the configuration of entry {}; the latest \
                 committed one is that of entry {at}",
                meta.configured.index
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
    }

    /// Checks a node's state machine after it was restored from a snapshot. `read` is the hash of the image that was
    /// read.
    pub(crate) fn restored(&mut self, node: NodeId, id: EntryId, read: u64, now: &ImageOf<S>) {
        // A node that was damaged on purpose may restart from its own snapshot.
        if self.is_stranger(node) || self.damaged == Some(node) {
            return;
        }
        self.checks += 1;
        let known = self.snapshots.get(&id.index).map(|known| known.machine);
        let state = self.state.hash_at(id.index);
        let differs = |known: Option<u64>| known.is_some_and(|known| known != read);
        if differs(known) || differs(state) || self.hasher.machine(now) != read {
            let text = format!(
                "the state that it restores up to entry {} differs from the snapshot that was taken, or from the state \
                 that results from the committed log",
                id.index
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        let ghost = self.ghost_mut(node);
        ghost.applied = id.index.max(ghost.applied);
    }

    /// Checks a snapshot that replaces a node's log. Returns false if the new log is not known.
    pub(super) fn installing(&mut self, node: NodeId, meta: &SnapshotMeta) -> bool {
        self.checks += 1;
        self.check_configured(node, meta);
        let index = meta.id.index;
        let link = self.committed.get(index);
        let log = link.map(|link| Chain::beginning(index, link));
        let before = log.map(|log| core::mem::replace(&mut self.ghost_mut(node).handed, log));
        let link = link.filter(|link| link.term == meta.id.term);
        let (Some(link), Some(before)) = (link, before) else {
            let text = format!("installs a snapshot up to entry {index}, which is not committed");
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
            return false;
        };
        let end = before.last_index().min(self.commit_index());
        if end > index && before.get(end) == self.committed.get(end) {
            let text = format!(
                "installs a snapshot up to entry {index}, and drops the committed entry {end}"
            );
            self.report(Some(node), Invariant::CommittedStays, text);
        }
        let ghost = self.ghost_mut(node);
        let installed = Configured::new(meta.configured.index, link, &meta.configuration);
        let before = core::mem::replace(&mut ghost.configurations, vec![installed]);
        ghost.replaced.get_or_insert(before);
        true
    }
}
