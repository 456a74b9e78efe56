//! Checks of snapshots in clusters that a test controls.

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, NodeId, Options};
use raft_sim::{AdminCommand, Cluster, Network, Registers};

use super::panic_of;

/// A machine whose snapshots omit a part of its state.
#[derive(Default)]
struct Forgetful<const CANONICAL: bool> {
    sum: u64,
    count: u64,
}

impl<const CANONICAL: bool> StateMachine for Forgetful<CANONICAL> {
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

    fn canonical_image(&self) -> Option<u32> {
        CANONICAL.then_some(1)
    }

    fn restore(&mut self, image: Serde<u64>) {
        *self = Self {
            sum: image.0,
            count: 0,
        };
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

fn write_alone<const CANONICAL: bool>(snapshot_log_bytes: u64) {
    let options = Options {
        snapshot_log_bytes,
        ..Options::default()
    };
    let mut cluster: Cluster<Forgetful<CANONICAL>> =
        Cluster::with_options(1, 0, Network::default(), options);
    let alone = cluster.elect();
    for _ in 0..100 {
        let request = cluster.propose(alone, Serde(()));
        cluster.run_until(|cluster| cluster.reply(request).is_some());
    }
}

/// The node is alone, so there is no other snapshot to compare with, and it restores none.
#[test]
fn a_wrong_snapshot_is_detected_on_a_single_node() {
    for write in [write_alone::<false>, write_alone::<true>] {
        let message = panic_of(|| write(200));
        assert!(
            message.starts_with("I14: `image` or `restore` loses"),
            "{message}"
        );
    }
}

#[test]
fn a_cluster_that_takes_no_snapshot_needs_no_proper_images() {
    write_alone::<false>(Options::default().snapshot_log_bytes);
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
    let mut cluster: Cluster<Registers> = Cluster::with_options(2, 0, Network::default(), options);
    let alone = cluster.elect();
    let newcomer = NodeId(3 - alone.0);
    let write = |cluster: &mut Cluster<Registers>| {
        let request = cluster.propose(alone, "a+=1".parse().unwrap());
        cluster.run_until(|cluster| cluster.reply(request).is_some());
    };
    write(&mut cluster);
    let left = cluster.order(alone, AdminCommand::Solo);
    cluster.run_until(|cluster| cluster.ordered(left).is_some());
    for _ in 0..3_000 {
        write(&mut cluster);
    }
    cluster.order(newcomer, AdminCommand::Reset);
    cluster.run_until(|cluster| !cluster.is_running(newcomer));
    cluster.start(newcomer).unwrap();
    cluster.kill(alone);
    cluster.start(alone).unwrap();
    cluster.elect();
    // Membership changes are refused until the new leader has committed an entry.
    cluster.run_until(|cluster| cluster.commit_index() == cluster.status(alone).last.index);
    let added = cluster.order(alone, AdminCommand::Add { node: newcomer });
    cluster.run_until(|cluster| cluster.ordered(added).is_some());
    assert!(cluster.ordered(added).unwrap().is_ok());
}
