//! Snapshots (§7): the metadata must match the log, and the contents the state at that index.

use raft_core::replica::{Image, ReplicaImage};
use raft_core::{EntryId, NodeId, SnapshotMeta};

use super::chain::{Chain, mix_bytes};
use super::ghost::Configured;
use super::invariant::Invariant;
use super::{Judge, keep_latest};
use crate::machine::Machine;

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

/// Returns the hash of an image's content.
pub(crate) fn image_hash<I: Image>(image: &I) -> u64 {
    let mut bytes = Vec::new();
    let written = image.write(&mut bytes);
    written.unwrap_or_else(|_| unreachable!("writing to memory cannot fail"));
    mix_bytes(0, &bytes)
}

impl<S: Machine> Judge<S> {
    /// Checks the state that a node freezes for a snapshot.
    pub(crate) fn freezing<I: Image>(
        &mut self,
        node: NodeId,
        meta: &SnapshotMeta,
        image: &ReplicaImage<I>,
    ) {
        if self.is_stranger(node) {
            return;
        }
        self.checks += 1;
        self.check_place(node, meta);
        self.check_configured(node, meta);
        if self.damaged == Some(node) {
            return;
        }
        let (contents, machine) = (image_hash(image), image_hash(image.machine()));
        if let Some(state) = self.state.hash_at(meta.id.index)
            && state != machine
        {
            let text = format!(
                "its snapshot up to entry {} differs from the state that results from the committed log",
                meta.id.index
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
        let found = Known {
            meta: meta.clone(),
            contents,
            machine,
        };
        let known = self.snapshots.entry(meta.id.index).or_insert(found);
        let same = known.meta.id == meta.id
            && known.meta.configured == meta.configured
            && known.meta.configuration == meta.configuration
            && known.contents == contents;
        if !same {
            let index = meta.id.index;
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
        let configured = self.ghost(node).configured_at(index);
        if let Some(configured) = configured
            && (configured.index != meta.configured.index
                || configured.configuration != meta.configuration)
        {
            let text = format!(
                "its snapshot up to entry {index} has the configuration of entry {}, expected that of entry {}",
                meta.configured.index, configured.index
            );
            self.report(Some(node), Invariant::SnapshotsMatchLog, text);
        }
    }

    /// Checks that a snapshot's configuration is the last committed one at its index.
    fn check_configured(&mut self, node: NodeId, meta: &SnapshotMeta) {
        let index = meta.id.index;
        let known = self.state.configuration_at(index);
        if let Some((at, configuration)) = known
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
    pub(crate) fn restored<I: Image>(&mut self, node: NodeId, id: EntryId, read: u64, now: &I) {
        if self.is_stranger(node) {
            return;
        }
        self.checks += 1;
        let known = self.snapshots.get(&id.index).map(|known| known.machine);
        let state = self.state.hash_at(id.index);
        let differs = |known: Option<u64>| known.is_some_and(|known| known != read);
        if differs(known) || differs(state) || image_hash(now) != read {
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
        let before = link.map(|link| {
            let handed = &mut self.ghost_mut(node).handed;
            core::mem::replace(handed, Chain::beginning(index, link))
        });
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
        let installed = vec![Configured {
            index: meta.configured.index,
            link,
            configuration: meta.configuration.clone(),
        }];
        let before = core::mem::replace(&mut ghost.configurations, installed);
        ghost.replaced.get_or_insert(before);
        true
    }
}

#[cfg(test)]
mod tests {
    use raft_core::replica::{Applied, Serde, StateMachine};
    use raft_core::{NodeId, Options};

    use crate::order::Order;
    use crate::registers::Registers;
    use crate::world::{Cluster, Network};

    /// A machine whose snapshots omit a part of its state.
    #[derive(Default)]
    struct Forgetful {
        sum: u64,
        count: u64,
    }

    impl StateMachine for Forgetful {
        type Command = Serde<()>;
        type Query = ();
        type Reply = u64;

        fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
            self.count += 1;
            self.sum += self.count;
            self.sum
        }

        fn query(&self, (): &()) -> u64 {
            self.sum
        }

        type Image = Serde<u64>;

        fn image(&self) -> Serde<u64> {
            Serde(self.sum)
        }

        fn restore(&mut self, image: Serde<u64>) {
            *self = Self {
                sum: image.0,
                count: 0,
            };
        }
    }

    /// The node is alone, so there is no other snapshot to compare with, and none is restored. The committed log
    /// shows the error.
    #[test]
    #[should_panic(expected = "I14: node 1: its snapshot up to entry")]
    fn a_wrong_snapshot_is_detected_on_a_single_node() {
        let options = Options {
            snapshot_log_bytes: 200,
            ..Options::default()
        };
        let mut cluster: Cluster<Forgetful> = Cluster::with_options(1, Network::default(), options);
        let alone = cluster.elect();
        for _ in 0..100 {
            let request = cluster.propose(alone, Serde(()));
            cluster.run_until(|cluster| cluster.reply(request).is_some());
        }
    }

    /// A restarted node without a snapshot applies its log again from the beginning. Meanwhile it takes a snapshot
    /// for a new node at its applied index, which is far below the entries that are durable everywhere.
    #[test]
    fn a_snapshot_taken_during_log_replay_is_recognized() {
        let options = Options {
            // Entries are read back one at a time.
            apply_bytes_max: 1,
            tail_bytes_max: 0,
            ..Options::default()
        };
        let mut cluster: Cluster<Registers> = Cluster::with_options(2, Network::default(), options);
        let alone = cluster.elect();
        let newcomer = NodeId(3 - alone.0);
        let write = |cluster: &mut Cluster<Registers>| {
            let request = cluster.propose(alone, "a+=1".parse().unwrap());
            cluster.run_until(|cluster| cluster.reply(request).is_some());
        };
        write(&mut cluster);
        let left = cluster.order(alone, Order::Solo);
        cluster.run_until(|cluster| cluster.ordered(left).is_some());
        for _ in 0..3_000 {
            write(&mut cluster);
        }
        cluster.order(newcomer, Order::Reset);
        cluster.run_until(|cluster| !cluster.is_running(newcomer));
        cluster.start(newcomer).unwrap();
        cluster.kill(alone);
        cluster.start(alone).unwrap();
        cluster.elect();
        // Membership changes are refused until the new leader has committed an entry.
        cluster.run_until(|cluster| cluster.commit_index() == cluster.status(alone).last.index);
        let added = cluster.order(alone, Order::Add { node: newcomer });
        cluster.run_until(|cluster| cluster.ordered(added).is_some());
        assert!(cluster.ordered(added).unwrap().is_ok());
    }
}
