//! Tests of expiry across gaps, with voters whose calendars the test sets.

use bytes::Bytes;
use raft_core::replica::{Applied, Command, Image, StateMachine};
use raft_core::{Configuration, EntryId, Span, Term};

use super::calendar::{CalendarReport, Reading};
use super::image::copy_with_present_lifetimes;
use super::{Condition, Expiry, KvCommand, KvImage, KvStore, expiry};
use crate::fixtures::{entry_id, member};

const TODAY: i64 = 1_800_000_000;
const YEAR: i64 = 365 * 86_400;

fn seconds(count: i64) -> Span {
    Span::from_millis(count.unsigned_abs() * 1_000)
}

fn image(store: &KvStore) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.image().write(&mut bytes).unwrap();
    bytes
}

fn voters(nodes: &[u64]) -> Configuration {
    Configuration::of_voters(nodes.iter().map(|node| member(*node)))
}

/// A store, and one that is restored from its image before each entry. Times are in seconds.
struct Cluster {
    store: KvStore,
    last: EntryId,
    real: i64,
    replicated: i64,
    /// The error of each node's calendar, by its id.
    errors: [i64; 6],
}

impl Cluster {
    /// Returns a cluster with anchors, in which `key` has 100 s to live.
    fn of(nodes: &[u64], errors: [i64; 6]) -> Self {
        let mut cluster = Self {
            store: KvStore::default(),
            last: entry_id(1, 1),
            real: 0,
            replicated: 0,
            errors,
        };
        cluster.store.version_agreed(cluster.last, 4);
        cluster.store.members_changed(cluster.last, &voters(nodes));
        cluster.set("key", 100);
        cluster.pass(0);
        cluster.report(nodes);
        cluster
    }

    fn three() -> Self {
        Self::of(&[1, 2, 3], [0; 6])
    }

    fn restored(&self, image: &[u8]) -> KvStore {
        let mut store = KvStore::default();
        store.restore(KvImage::read(&mut &image[..]).unwrap());
        store.version_agreed(self.last, 4);
        store.members_changed(self.last, self.store.configuration());
        store
    }

    fn entry(&mut self, apply: impl Fn(&mut KvStore, EntryId)) {
        self.last.index.0 += 1;
        let mut restored = self.restored(&image(&self.store));
        apply(&mut self.store, self.last);
        apply(&mut restored, self.last);
        assert!(image(&self.store) == image(&restored), "replicas differ");
    }

    fn apply(&mut self, command: &KvCommand) {
        self.entry(|store, id| {
            let command = KvCommand::decode(&command.encode()).unwrap();
            store.apply(Applied { id, command });
        });
    }

    fn set(&mut self, key: &'static str, lifetime: i64) {
        self.apply(&KvCommand::Set {
            key: key.into(),
            value: Bytes::new(),
            condition: Condition::Always,
            get: false,
            expiry: Expiry::After(seconds(lifetime)),
        });
    }

    /// Lets time pass under a leader.
    fn pass(&mut self, time: i64) {
        self.real += time;
        self.replicated += time;
        let clock = seconds(self.replicated);
        self.entry(|store, id| store.elapsed(id, clock));
    }

    /// Lets time pass without a leader.
    fn outage(&mut self, time: i64) {
        self.real += time;
        self.last.term.0 += 1;
    }

    fn report_of(&self, node: u64) -> CalendarReport {
        let error = self.errors[usize::try_from(node).unwrap()];
        CalendarReport {
            member: member(node),
            term: self.last.term,
            reading: Reading {
                clock: self.store.clock_at(seconds(self.replicated)),
                since_1970: seconds(TODAY + self.real + error),
            },
            period: self.store.calendar().unwrap().period(self.last.term),
            announces_write: false,
        }
    }

    /// Applies the reports of nodes, and then an entry of the clock.
    fn report(&mut self, nodes: &[u64]) {
        let reports = Vec::from_iter(nodes.iter().map(|node| self.report_of(*node)));
        for report in reports {
            self.apply(&KvCommand::Calendar(Box::new(report)));
        }
        self.pass(0);
    }

    fn left(&self, key: &str) -> Option<u64> {
        let clock = self.store.clock_at(seconds(self.replicated));
        let left = self.store.key_state(key.as_bytes(), clock).left?;
        Some(left.0 / seconds(1).0)
    }

    fn has_caught_up(&self) -> bool {
        self.store.has_caught_up(self.last.term)
    }
}

/// Login tokens came back after each outage, for all of their remaining lifetime.
#[test]
fn each_outage_counts_once_a_majority_has_reported_it() {
    let mut cluster = Cluster::three();
    for left in [Some(60), Some(20), None] {
        cluster.outage(40);
        cluster.report(&[1]);
        assert!(!cluster.has_caught_up());
        cluster.report(&[2]);
        assert_eq!(cluster.left("key"), left);
        cluster.report(&[1, 2]);
        assert!(cluster.has_caught_up());
    }
}

#[test]
fn calendars_need_not_agree() {
    let mut cluster = Cluster::of(&[1, 2, 3], [0, YEAR, -YEAR, 7, 0, 0]);
    cluster.outage(40);
    cluster.report(&[1, 2, 3]);
    assert_eq!(cluster.left("key"), Some(60));
}

#[test]
fn one_calendar_that_jumps_in_an_outage_changes_nothing() {
    for error in [YEAR, -YEAR] {
        let mut cluster = Cluster::three();
        cluster.outage(40);
        cluster.errors[1] = error;
        cluster.report(&[1, 2]);
        assert!(cluster.left("key") >= Some(60) && !cluster.has_caught_up());
        cluster.pass(10);
        cluster.report(&[3]);
        assert_eq!(cluster.left("key"), Some(50));
        assert!(cluster.has_caught_up());
    }
}

#[test]
fn a_gap_does_not_count_for_a_lifetime_that_began_after_it() {
    let mut cluster = Cluster::three();
    cluster.outage(40);
    cluster.errors[1] = -YEAR;
    cluster.report(&[1, 2]);
    cluster.set("later", 10);
    cluster.pass(0);
    cluster.report(&[3]);
    assert_eq!(cluster.left("later"), Some(10));
}

/// Under load, such a write came first after most elections, and no key expired in the outage.
#[test]
fn a_write_that_was_in_flight_does_not_keep_the_gap_from_older_keys() {
    for elections in 1..=2 {
        let mut cluster = Cluster::three();
        cluster.outage(40);
        cluster.set("later", 10);
        cluster.pass(0);
        if elections == 2 {
            cluster.outage(0);
        }
        cluster.report(&[1, 2]);
        assert_eq!(
            [cluster.left("key"), cluster.left("later")],
            [Some(60), Some(10)]
        );
        cluster.pass(10);
        assert_eq!(cluster.left("later"), None);
    }
}

#[test]
fn a_copied_lifetime_that_was_in_flight_ends_with_its_original() {
    let mut cluster = Cluster::three();
    cluster.outage(40);
    cluster.set("copy", 100);
    cluster.apply(&KvCommand::Expire {
        key: "copy".into(),
        after: expiry::from_deadline(seconds(100)).unwrap(),
    });
    cluster.pass(0);
    cluster.report(&[1, 2]);
    assert_eq!([cluster.left("key"), cluster.left("copy")], [Some(60); 2]);
}

#[test]
fn a_lifetime_starts_after_five_seconds_if_the_gap_is_never_counted() {
    let mut cluster = Cluster::three();
    cluster.outage(40);
    cluster.set("later", 10);
    cluster.report(&[1]);
    cluster.pass(5);
    cluster.pass(3);
    cluster.report(&[2, 3]);
    assert_eq!(cluster.left("later"), Some(7));
}

#[test]
fn a_jump_counts_only_if_a_majority_makes_it_within_a_minute() {
    let mut cluster = Cluster::three();
    cluster.errors[1] = 20;
    cluster.report(&[1]);
    cluster.pass(61);
    cluster.errors[2] = 20;
    cluster.report(&[1, 2]);
    assert_eq!(cluster.left("key"), Some(39));
    cluster.errors[3] = 20;
    cluster.report(&[3]);
    assert_eq!(cluster.left("key"), Some(19));
}

#[test]
fn a_sole_voter_trusts_its_calendar_but_never_goes_back() {
    let mut cluster = Cluster::of(&[1], [0; 6]);
    cluster.errors[1] = -YEAR;
    cluster.report(&[1]);
    assert_eq!(cluster.left("key"), Some(100));
    cluster.outage(40);
    cluster.report(&[1]);
    assert_eq!(cluster.left("key"), Some(60));
}

#[test]
fn calendars_that_return_from_the_past_one_after_the_other_expire_nothing() {
    let mut cluster = Cluster::three();
    for (node, error) in [(1, -YEAR), (1, 0), (2, -YEAR), (2, -YEAR), (2, 0)] {
        cluster.errors[usize::try_from(node).unwrap()] = error;
        cluster.report(&[node]);
        cluster.pass(2);
    }
    assert_eq!(cluster.left("key"), Some(90));
}

#[test]
fn calendars_that_are_only_set_after_the_boot_count_the_outage_and_no_more() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        let mut cluster = Cluster::of(nodes, [0; 6]);
        cluster.outage(40);
        cluster.errors = [-TODAY; 6];
        // The second reports are in the period of the new term, and become anchors.
        cluster.report(nodes);
        cluster.report(nodes);
        assert_eq!(cluster.left("key"), Some(100));
        cluster.errors = [0; 6];
        cluster.report(nodes);
        assert_eq!(cluster.left("key"), Some(60));
    }
}

#[test]
fn only_reports_of_voters_in_their_own_term_count() {
    let mut cluster = Cluster::three();
    cluster.outage(40);
    cluster.report(&[1, 4, 5]);
    let late = CalendarReport {
        term: Term(1),
        ..cluster.report_of(2)
    };
    cluster.apply(&KvCommand::Calendar(Box::new(late)));
    cluster.pass(0);
    assert_eq!(cluster.left("key"), Some(100));
}

#[test]
fn a_change_of_members_needs_both_majorities() {
    let mut cluster = Cluster::three();
    let mut joint = voters(&[3, 4, 5]);
    joint.outgoing = voters(&[1, 2, 3]).voters;
    cluster.store.members_changed(cluster.last, &joint);
    cluster.outage(40);
    cluster.report(&[1, 2]);
    assert_eq!(cluster.left("key"), Some(100));
    cluster.report(&[4, 5]);
    assert_eq!(cluster.left("key"), Some(60));
}

#[test]
fn a_lifetime_that_its_leader_has_not_started_begins_before_the_outage() {
    let mut cluster = Cluster::three();
    cluster.real += 2;
    let mut announcement = cluster.report_of(1);
    announcement.reading.clock = seconds(2);
    announcement.announces_write = true;
    cluster.apply(&KvCommand::Calendar(Box::new(announcement)));
    cluster.set("last", 50);
    cluster.outage(40);
    cluster.report(&[1, 2]);
    assert_eq!(cluster.left("last"), Some(11));
}

#[test]
fn a_restored_cluster_counts_the_time_since_the_backup_once() {
    let mut cluster = Cluster::of(&[1, 2, 3], [0, -YEAR, 0, 0, 0, 0]);
    let millis = |time| seconds(TODAY + time).0 / Span::from_millis(1).0;
    cluster.apply(&KvCommand::Expire {
        key: "key".into(),
        after: expiry::from_time_of_day(millis(100)).unwrap(),
    });
    let mut copy = Vec::new();
    let backup = image(&cluster.store);
    copy_with_present_lifetimes(&mut &backup[..], &mut copy, Span(0), millis(30)).unwrap();
    cluster.store = cluster.restored(&copy);
    cluster.store.members_changed(cluster.last, &voters(&[4]));
    cluster.outage(40);
    cluster.report(&[4]);
    assert_eq!(cluster.left("key"), Some(60));
}

#[test]
fn a_restore_shortens_a_deferred_lifetime_to_its_time_of_day() {
    let mut cluster = Cluster::three();
    let millis = |time| seconds(TODAY + time).0 / Span::from_millis(1).0;
    cluster.outage(10);
    cluster.set("later", 100);
    cluster.apply(&KvCommand::Expire {
        key: "later".into(),
        after: expiry::from_time_of_day(millis(110)).unwrap(),
    });
    let mut copy = Vec::new();
    let backup = image(&cluster.store);
    copy_with_present_lifetimes(&mut &backup[..], &mut copy, Span(0), millis(40)).unwrap();
    cluster.store = cluster.restored(&copy);
    cluster.store.members_changed(cluster.last, &voters(&[4]));
    cluster.outage(30);
    cluster.report(&[4]);
    assert_eq!(
        [cluster.left("key"), cluster.left("later")],
        [Some(60), Some(70)]
    );
}

#[test]
fn the_clock_stops_without_keys_and_that_time_never_counts() {
    let mut cluster = Cluster::three();
    cluster.pass(100);
    assert_eq!(cluster.store.next_deadline(), None);
    cluster.real += 1_000;
    cluster.set("key", 100);
    cluster.pass(0);
    cluster.report(&[1, 2]);
    cluster.outage(40);
    cluster.report(&[2, 3]);
    assert_eq!(cluster.left("key"), Some(60));
}

/// Regression: until a lifetime was set in a term, the jump of a calendar counted for good.
#[test]
fn jumps_on_different_days_are_no_majority_after_an_election() {
    let mut cluster = Cluster::three();
    cluster.set("long", YEAR / 2);
    cluster.pass(0);
    cluster.outage(1);
    // The second reports are in the period of the new term, and become anchors.
    cluster.report(&[1, 2, 3]);
    cluster.report(&[1, 2, 3]);
    let left = cluster.left("long").unwrap();
    for node in [1, 2] {
        cluster.errors[usize::try_from(node).unwrap()] = YEAR;
        cluster.report(&[node]);
        cluster.pass(86_400);
    }
    assert_eq!(cluster.left("long"), Some(left - 2 * 86_400));
}
