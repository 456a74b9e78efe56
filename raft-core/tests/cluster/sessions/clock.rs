//! A state machine that keeps values for a limited time, by the clock that all replicas share.

use std::collections::BTreeMap;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, EntryId, Options, Span, Time};
use raft_sim::{Cluster, Network};

use super::clusters::others;
use crate::sizes::sized;

/// Numbers with their remaining time.
#[derive(Debug, Default)]
struct Kept {
    /// Numbers whose time has not started.
    new: BTreeMap<u64, Span>,
    until: BTreeMap<u64, Span>,
}

impl StateMachine for Kept {
    type Command = Serde<(u64, Span)>;
    type Query = u64;
    /// The remaining time, if the number is still kept.
    type Reply = Option<Span>;

    fn apply(&mut self, entry: Applied<Serde<(u64, Span)>>) -> Option<Span> {
        let (number, span) = entry.command.0;
        self.until.remove(&number);
        self.new.insert(number, span);
        Some(span)
    }

    fn query(&self, number: &u64) -> Option<Span> {
        self.query_at(number, Span(0))
    }

    fn query_at(&self, number: &u64, clock: Span) -> Option<Span> {
        let left = |until: &Span| Span(until.0.saturating_sub(clock.0));
        let new = self.new.get(number).copied();
        new.or_else(|| self.until.get(number).map(left))
    }

    fn next_deadline(&self) -> Option<Span> {
        if self.new.is_empty() {
            self.until.values().min().copied()
        } else {
            Some(Span(0))
        }
    }

    fn elapsed(&mut self, _id: EntryId, clock: Span) {
        self.until.retain(|_, until| *until > clock);
        let new = core::mem::take(&mut self.new).into_iter();
        let until = new.map(|(number, span)| (number, Span(clock.0 + span.0)));
        self.until.extend(until);
    }

    type Image = Serde<(BTreeMap<u64, Span>, BTreeMap<u64, Span>)>;

    fn image(&self) -> Self::Image {
        Serde((self.new.clone(), self.until.clone()))
    }

    fn restore(&mut self, image: Self::Image) {
        (self.new, self.until) = image.0;
    }

    fn encode_reply(_: &Option<Span>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Option<Span>> {
        None
    }
}

const SECOND: Span = Span::from_millis(1_000);
/// Upper bound on the time to commit an entry without network faults.
const SOON: Span = Span::from_millis(100);

fn cluster(seed: u64) -> Cluster<Kept> {
    let options = Options::default();
    Cluster::with_options(3, seed, Network::default(), options)
}

/// Stores a number for this long; returns the time of the reply.
fn keep(cluster: &mut Cluster<Kept>, number: u64, span: Span) -> Time {
    loop {
        let leader = cluster.elect();
        let request = cluster.propose(leader, Serde((number, span)));
        cluster.run_until(|cluster| cluster.reply(request).is_some());
        if matches!(cluster.reply(request), Some(Ok(_))) {
            return cluster.now();
        }
    }
}

fn left(cluster: &Cluster<Kept>, number: u64) -> Vec<bool> {
    let nodes = cluster.nodes().into_iter();
    let left = nodes.map(|node| cluster.machine(node).query(&number).is_some());
    left.collect()
}

#[test]
fn values_expire_on_all_nodes_in_time_and_never_early() {
    let mut cluster = cluster(1);
    // No time was recorded before the first number, so this must not count.
    cluster.run_for(Span(100 * SECOND.0));
    let begun = keep(&mut cluster, 1, Span(7 * SECOND.0));
    keep(&mut cluster, 2, Span(20 * SECOND.0));
    cluster.run_for(Span(7 * SECOND.0 - (cluster.now() - begun).0));
    assert_eq!(left(&cluster, 1), [true; 3]);
    cluster.run_for(SOON);
    assert_eq!(left(&cluster, 1), [false; 3]);
    assert_eq!(left(&cluster, 2), [true; 3]);
}

#[test]
fn every_node_answers_the_remaining_time_between_clock_entries() {
    let mut cluster = cluster(2);
    keep(&mut cluster, 1, Span(9 * SECOND.0));
    cluster.run_for(Span(4 * SECOND.0));
    for node in cluster.nodes() {
        let request = cluster.query(node, 1);
        cluster.run_until(|cluster| cluster.reply(request).is_some());
        let Some(Ok(Some(left))) = cluster.reply(request) else {
            panic!("it is kept: {:?}", cluster.reply(request));
        };
        let expected = 5 * SECOND.0;
        assert!(left.0.abs_diff(expected) <= SOON.0, "{left:?}");
    }
}

#[test]
fn an_idle_state_machine_causes_no_clock_entries() {
    // A machine that uses the clock gets eight entries in each session timeout.
    let options = Options {
        session_timeout: SECOND.times(30),
        ..Options::default()
    };
    let mut cluster = Cluster::with_options(3, 3, Network::default(), options);
    let leader = cluster.elect();
    cluster.run_for(SECOND);
    let last = |cluster: &Cluster<Kept>| cluster.status(leader).last.index;
    let before = last(&cluster);
    cluster.run_for(options.session_timeout);
    assert_eq!(last(&cluster), before);
    keep(&mut cluster, 1, SECOND);
    cluster.run_for(Span(2 * SECOND.0));
    let after = last(&cluster);
    assert_eq!(
        after.0,
        before.0 + 3,
        "one entry each to store it, to start its time and to end it"
    );
    cluster.run_for(options.session_timeout);
    assert_eq!(last(&cluster), after);
}

/// Leaders change, and are partitioned while they still consider themselves leader. Time may be lost but never added.
#[test]
fn values_never_expire_early_despite_leader_changes() {
    for seed in 0..sized(2, 10) {
        let mut cluster = cluster(seed);
        for number in 0..12 {
            let span = Span((1 + number % 4) * SECOND.0);
            let begun = keep(&mut cluster, number, span);
            cluster.run_until(|cluster| left(cluster, number) == [true; 3]);
            let leader = cluster.elect();
            let rest = others(&cluster, leader);
            if cluster.draw(2) == 0 {
                cluster.partition(&[leader], &rest);
            }
            let gone = |cluster: &Cluster<Kept>| left(cluster, number).contains(&false);
            cluster.run_until(gone);
            let lasted = cluster.now() - begun;
            // The reply arrives after the command was applied, by at most one message delay.
            assert!(
                lasted.0 + SOON.0 >= span.0,
                "seed {seed}: {lasted:?} of {span:?}"
            );
            cluster.heal();
            cluster.run_until(|cluster| left(cluster, number) == [false; 3]);
        }
    }
}
