//! Tests of sending while the inbox is dropped.

use std::thread;

use super::inbox::silent;
use super::sync::{Arc, TrySendError};

#[test]
fn a_dropped_inbox_drops_its_items_and_refuses_new_ones() {
    let (outlet, inbox) = silent(4);
    let thing = Arc::new(());
    outlet.put(Arc::clone(&thing)).unwrap();
    outlet.put(Arc::clone(&thing)).unwrap();
    drop(inbox);
    assert_eq!(Arc::strong_count(&thing), 1, "the outlet keeps no items");
    let refused = outlet.put(Arc::clone(&thing));
    assert!(matches!(refused, Err(TrySendError::Disconnected(_))));
    assert!(!outlet.send(Arc::clone(&thing)));
}

/// A sender may wait for capacity when the inbox is dropped, or be about to.
#[test]
fn a_dropped_inbox_releases_waiting_senders_and_their_items() {
    for _ in 0..1_000 {
        let (outlet, inbox) = silent(1);
        let thing = Arc::new(());
        thread::scope(|scope| {
            for _ in 0..3 {
                let outlet = outlet.clone();
                let thing = Arc::clone(&thing);
                scope.spawn(move || while outlet.send(Arc::clone(&thing)) {});
            }
            while inbox.take().is_none() {
                thread::yield_now();
            }
            drop(inbox);
        });
        assert_eq!(Arc::strong_count(&thing), 1);
    }
}
