//! The tests of the inbox, for real threads and for those of `shuttle`.

use super::inbox::{Wakeup, inbox, silent};
use super::sync::{Arc, AtomicUsize, Ordering, Token};
use super::{Poller, in_many_orders, spawn};

/// Otherwise, the driving thread would not reply until its next deadline.
#[test]
fn a_thread_never_sleeps_while_items_wait_in_its_inbox() {
    in_many_orders(|| {
        let mut poller = Poller::new();
        let wakeup = Wakeup::new(poller.registry(), Token(0)).unwrap();
        let (outlet, inbox) = inbox(1, &wakeup);
        let senders = [1, 2].map(|count| {
            let outlet = outlet.clone();
            spawn(move || assert!((0..count).all(|thing| outlet.send(thing))))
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
            spawn(move || {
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
