//! A replica whose state was found to be wrong.

use std::time::Duration;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, GroupId, Rejection};
use raft_threaded::Host;

use super::{ALL, Hosts, PATIENCE};
use crate::support::eventually;

const GROUP: GroupId = GroupId(1);

/// A sum that gains too much from each command.
struct Skewed {
    sum: u64,
    skew: u64,
}

impl StateMachine for Skewed {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.sum += entry.command.0 + self.skew;
        self.sum
    }

    fn query(&self, (): &()) -> u64 {
        self.sum
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.sum = image.0;
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

#[test]
fn a_verdict_outlasts_a_restart_of_all_hosts_until_the_state_is_right() {
    let hosts = Hosts::new(3);
    let start = |id, skew| {
        let mut options = hosts.options[&id].clone();
        options.compare_interval = Duration::from_millis(200);
        Host::start(options, move |_| Some(Skewed { sum: 0, skew })).unwrap()
    };
    let has_verdict = || {
        let files = std::fs::read_dir(hosts.options[&3].data.join("snapshots/1"));
        let mut names = files
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.file_name());
        names.any(|name| name.to_string_lossy().starts_with("wrong-state-"))
    };
    let running = [start(1, 0), start(2, 0), start(3, 76)];
    running[0].create(GROUP, &ALL).unwrap();
    let patient = running[0].client(GROUP).unwrap().with_timeout(PATIENCE);
    // The reply may be lost in a change of leader, because this machine keeps none.
    let _ = patient.propose(Serde(1));
    eventually("the verdict", || has_verdict().then_some(()));
    for host in running {
        host.shutdown().unwrap();
    }

    let corrected = start(3, 0);
    let client = corrected.client(GROUP).unwrap();
    let stale = client.query_stale(()).map(|stale| stale.reply);
    assert_eq!(stale, Err(Rejection::WrongState.into()));
    let _others = [start(1, 0), start(2, 0)];
    assert_eq!(eventually("an answer", || client.query(()).ok()), 1);
    eventually("the end of the verdict", || (!has_verdict()).then_some(()));
}
