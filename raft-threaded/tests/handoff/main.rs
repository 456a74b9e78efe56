//! The queue between other threads and the replica's thread, tested in thousands of random schedules. Deadlocks are
//! found too. A failure prints how to repeat the schedule.
//!
//! This is a test program of its own, because `shuttle` replaces the panic hook of the process.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[path = "../../src/base/inbox.rs"]
#[expect(dead_code, reason = "the server uses all of it")]
mod inbox;
#[path = "../sizes/mod.rs"]
mod sizes;
mod sync;

use inbox::{Wakeup, inbox, silent};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, Runner};
use sync::{Arc, AtomicUsize, Ordering, Registry, Token};

const SEED: u64 = 0;
/// Preemptions per schedule, in addition to the switches where a thread waits.
const SWITCHES: usize = 3;

fn in_many_orders(test: impl Fn() + Send + Sync + Copy + 'static) {
    let orders = sizes::sized(500, 5_000);
    let random = RandomScheduler::new_from_seed(SEED, orders);
    Runner::new(random, Config::default()).run(test);
    let few_switches = PctScheduler::new_from_seed(SEED, SWITCHES, orders);
    Runner::new(few_switches, Config::default()).run(test);
}

/// Otherwise, the replica's thread would not reply until its next deadline.
#[test]
fn a_thread_never_sleeps_while_items_wait_in_its_inbox() {
    in_many_orders(|| {
        let poller = Registry::default();
        let wakeup = Wakeup::new(&poller, Token(0)).unwrap();
        let (outlet, inbox) = inbox(1, &wakeup);
        let senders = [1, 2].map(|count| {
            let outlet = outlet.clone();
            shuttle::thread::spawn(move || assert!((0..count).all(|thing| outlet.send(thing))))
        });
        let mut taken = 0;
        while taken < 3 {
            wakeup.clear();
            while inbox.take().is_some() {
                taken += 1;
            }
            if taken < 3 && wakeup.sleep() {
                poller.poll();
            }
        }
        for sender in senders {
            sender.join().unwrap();
        }
    });
}

/// Dropping a request tells its caller that there will be no reply.
#[test]
fn a_dropped_inbox_drops_its_items_and_releases_senders() {
    in_many_orders(|| {
        let (outlet, inbox) = silent(1);
        let dropped = Arc::new(AtomicUsize::new(0));
        let senders = [(); 2].map(|()| {
            let (outlet, dropped) = (outlet.clone(), Arc::clone(&dropped));
            shuttle::thread::spawn(move || {
                let mut sent = 1;
                while outlet.send(Dropped(Arc::clone(&dropped))) && sent < 3 {
                    sent += 1;
                }
                sent
            })
        });
        drop(inbox.take());
        drop(inbox);
        let sent = senders.map(|sender| sender.join().unwrap());
        assert_eq!(dropped.load(Ordering::SeqCst), sent[0] + sent[1]);
    });
}

/// Counts its drops.
struct Dropped(Arc<AtomicUsize>);

impl Drop for Dropped {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}
