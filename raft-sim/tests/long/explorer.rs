//! Tests of the explorer: the sizes of small state spaces, and that the search is exhaustive.

use raft_sim::checks::explore::{Bounds, Explored, Limits, Preset, Sometimes, explore, wander};

fn limits(threads: usize) -> Limits {
    Limits {
        threads,
        ..Limits::default()
    }
}

#[test]
fn exploration_does_not_depend_on_the_number_of_threads() {
    let crash = Bounds {
        timeouts: 1,
        crashes: 1,
        slow_writes: 1,
        ..Bounds::SMALLEST
    };
    let snapshot = Bounds {
        timeouts: 1,
        snapshots: 1,
        silences: 1,
        ..Bounds::SMALLEST
    };
    for (bounds, situations, depth) in [
        (Preset::Tiny.bounds(), 951, 19),
        (crash, 6_756, 15),
        (snapshot, 1_935, 18),
    ] {
        for threads in [1, 3] {
            let mut layers = 0;
            let explored = explore(&bounds, limits(threads), |_| layers += 1);
            let found = (
                explored.is_closed,
                explored.progress.distinct,
                explored.progress.depth,
            );
            assert_eq!(found, (true, situations, depth), "{bounds:?}");
            assert_eq!(layers, depth);
            assert!(explored.counterexample.is_none());
        }
    }
}

/// Replies without effect are removed from the network. The nodes reach the same states without them.
#[test]
fn removing_idle_replies_loses_no_node_state() {
    for bounds in [
        Bounds {
            duplicates: 1,
            ..Preset::Tiny.bounds()
        },
        Bounds {
            timeouts: 1,
            crashes: 1,
            ..Bounds::SMALLEST
        },
    ] {
        let few = explore(&bounds, limits(1), |_| {});
        let all = Bounds {
            keep_answers: true,
            ..bounds
        };
        let all = explore(&all, limits(1), |_| {});
        assert!(few.is_closed && all.is_closed);
        assert!(few.progress.distinct < all.progress.distinct);
        assert_eq!(few.locals, all.locals);
    }
}

#[test]
fn a_truncated_exploration_is_not_reported_as_complete() {
    let few = Limits {
        situations: 100,
        threads: 1,
    };
    let explored = explore(&Preset::Tiny.bounds(), few, |_| {});
    assert!(!explored.is_closed && explored.counterexample.is_none());
    assert!((100..951).contains(&explored.progress.distinct));
}

/// The widest bounds, which cannot be explored exhaustively.
#[test]
fn random_walks_cover_the_main_events_and_are_repeatable() {
    let walk = |seed| wander(&Bounds::WIDEST, seed, 700);
    let all = (0..6).map(walk).reduce(Explored::and).unwrap();
    assert!(!all.is_closed && all.counterexample.is_none());
    let Sometimes {
        replaced,
        committed,
        installed,
        ..
    } = all.sometimes;
    let happened = [replaced, committed, installed];
    assert!(happened.iter().all(|times| *times > 0), "{all:?}");
    let (once, again) = (walk(5), walk(5));
    assert_eq!((once.progress, once.locals), (again.progress, again.locals));
}
