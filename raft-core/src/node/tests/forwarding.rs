//! Forwarded messages that a leader holds.

use alloc::vec;

use super::*;
use crate::node::state::leader::Leader;
use crate::primitives::{Index, Span, Time};

fn held() -> Held {
    Held {
        origin: Member::of(2),
        session: Session::default(),
        commands: vec![Bytes::from_static(b"x")],
    }
}

#[test]
fn a_leader_frees_held_messages_only_after_answering_them() {
    let mut leader = Leader::new(Time(0), Span(1), Index(1));
    assert!(leader.held.make_mut().push(held(), &Options::default()));
    leader.shrink_to_fit();
    assert!(leader.held.make_mut().pop().is_some());
    leader.shrink_to_fit();
    assert_eq!(leader.held.messages.capacity(), 0);
}

#[test]
fn answering_a_held_message_frees_its_share_of_the_limit() {
    let options = Options {
        uncommitted_bytes_max: 3 * held().bytes(),
        ..Options::default()
    };
    let mut kept = HeldForwards::default();
    assert!((0..3).all(|_| kept.push(held(), &options)));
    for _ in 0..3 {
        assert!(!kept.push(held(), &options), "the capacity is exhausted");
        assert!(kept.pop().is_some());
        assert!(kept.push(held(), &options));
    }
}
