//! `Deadlines`: keys that expire by the replicated clock.

use std::collections::BTreeMap;

use raft_core::Span;
use raft_core::replica::{Deadline, Deadlines, decode_reply, encode_reply};

/// The most keys that expire in one call.
const EXPIRED_MAX: usize = 10_000;
/// The latest deadline.
const LATEST: Span = Span(u64::MAX >> 1);

#[test]
fn a_period_starts_at_the_next_clock_entry() {
    let mut deadlines = Deadlines::default();
    assert_eq!(deadlines.next_deadline(), None);
    deadlines.set("a", Span(5));
    assert_eq!(deadlines.next_deadline(), Some(Span(0)));
    assert_eq!(deadlines.get("a").unwrap().remaining(Span(99)), Span(5));
    assert!(deadlines.elapsed(Span(100)).is_empty());
    assert_eq!(deadlines.next_deadline(), Some(Span(105)));
    assert_eq!(deadlines.get("a").unwrap().remaining(Span(103)), Span(2));
    assert!(deadlines.elapsed(Span(104)).is_empty());
    assert_eq!(deadlines.elapsed(Span(105)), ["a"]);
    assert_eq!(deadlines.next_deadline(), None);
}

#[test]
fn a_new_deadline_replaces_the_previous_one_of_its_key() {
    let mut deadlines = Deadlines::default();
    deadlines.set("a", Span(5));
    deadlines.set("a", Span(7));
    deadlines.set("b", Span(1));
    assert!(deadlines.remove("b") && !deadlines.remove("b"));
    assert!(deadlines.elapsed(Span(0)).is_empty());
    deadlines.set("a", Span(9));
    assert!(deadlines.elapsed(Span(8)).is_empty());
    assert!(deadlines.elapsed(Span(16)).is_empty());
    assert_eq!(deadlines.elapsed(Span(17)), ["a"]);
    assert!(deadlines.is_empty());
}

/// A million keys that expire together must not block all clients.
#[test]
fn the_number_of_keys_that_expire_together_is_limited() {
    let mut deadlines = Deadlines::default();
    for key in 0..=EXPIRED_MAX {
        deadlines.set(key, Span(1));
    }
    assert!(deadlines.elapsed(Span(0)).is_empty());
    assert_eq!(deadlines.elapsed(Span(1)).len(), EXPIRED_MAX);
    assert_eq!(deadlines.next_deadline(), Some(Span(1)), "it is late");
    assert_eq!(deadlines.elapsed(Span(1)), [EXPIRED_MAX]);
}

#[test]
fn the_longest_period_never_ends() {
    let mut deadlines = Deadlines::default();
    deadlines.set('a', Span(u64::MAX));
    assert!(deadlines.elapsed(Span(9)).is_empty());
    assert_eq!(deadlines.next_deadline(), Some(LATEST));
    assert!(deadlines.remove(&'a'));
    assert_eq!(deadlines.next_deadline(), None);
}

/// The naive form, which scans all keys.
#[derive(Default)]
struct Scanned(BTreeMap<u8, Deadline>);

impl Scanned {
    fn next_deadline(&self) -> Option<Span> {
        let ends = self.0.values().map(|deadline| match deadline {
            Deadline::After(_) => Span(0),
            Deadline::At(end) => *end,
        });
        ends.min()
    }

    fn elapsed(&mut self, clock: Span) -> Vec<u8> {
        let mut expired = Vec::new();
        for (key, deadline) in &mut self.0 {
            match *deadline {
                Deadline::After(period) => *deadline = Deadline::At(Span(clock.0 + period.0)),
                Deadline::At(end) if end <= clock => expired.push((end, *key)),
                Deadline::At(_) => {}
            }
        }
        expired.sort_unstable();
        let expired: Vec<u8> = expired.into_iter().map(|(_, key)| key).collect();
        self.0.retain(|key, _| !expired.contains(key));
        expired
    }
}

properties! {
    fn deadlines_agree_with_a_scan_even_after_a_restore(steps: Vec<(u8, u8)>) -> bool {
        let (mut deadlines, mut scanned, mut clock) = (Deadlines::default(), Scanned::default(), 0);
        steps.into_iter().all(|(key, step)| {
            let (key, number) = (key % 8, u64::from(step / 4));
            let same = match step % 4 {
                0 => deadlines.remove(&key) == scanned.0.remove(&key).is_some(),
                1 => {
                    clock += number;
                    deadlines.elapsed(Span(clock)) == scanned.elapsed(Span(clock))
                }
                2 => {
                    let image = encode_reply(&deadlines);
                    let restored = decode_reply::<Deadlines<u8>>(&image).unwrap();
                    let same = restored == deadlines;
                    deadlines = restored;
                    same
                }
                _ => {
                    deadlines.set(key, Span(number));
                    scanned.0.insert(key, Deadline::After(Span(number)));
                    true
                }
            };
            same && deadlines.next_deadline() == scanned.next_deadline()
        })
    }
}
