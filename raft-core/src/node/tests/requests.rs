//! The table of admitted requests, compared with a plain list.

use alloc::vec::Vec;

use super::*;
use crate::node::requests::leader_wait::LeaderWait;
use crate::node::requests::outgoing::Kind;
use crate::node::tests::node;
use crate::primitives::Span;

impl Ticket {
    pub(crate) const fn of(number: u64) -> Self {
        let name = number;
        Self { name, number }
    }
}

fn name(asker: &Asker) -> u64 {
    match asker {
        Asker::Here(request) => request.0,
        Asker::There(exchange) => exchange.1.counter,
    }
}

properties! {
    /// In any order of events, each request has one outcome, and none expires before its deadline.
    fn each_request_leaves_the_table_once_and_not_early(steps: Vec<(u8, u8)>) -> bool {
        let mut table = Table::new();
        let mut list: Vec<(Ticket, Time)> = Vec::new();
        let mut now = Time(0);
        let mut last = 0;
        for (kind, chance) in steps {
            let position = usize::from(chance) % list.len().max(1);
            now = Time(now.0 + u64::from(chance % 4));
            match kind % 5 {
                0 | 1 => {
                    last += 1;
                    let deadline = Time(now.0 + 20);
                    let asker = Asker::Here(RequestId(last));
                    list.push((table.admit(asker, Stage::Handed, deadline), deadline));
                }
                2 if !list.is_empty() => {
                    let (ticket, _) = list.remove(position);
                    assert_eq!(table.close(ticket).map(|closed| name(&closed.asker)), Some(ticket.name));
                    assert!(!table.is_open(ticket) && table.close(ticket).is_none());
                }
                3 if !list.is_empty() => {
                    let deadline = Time(now.0 + u64::from(chance % 50));
                    list[position].1 = deadline;
                    table.set_deadline(list[position].0, |_| deadline);
                }
                _ => {
                    while let Some((asker, _)) = table.expired(now) {
                        let expired = list.iter().position(|(ticket, _)| ticket.name == name(&asker));
                        let (_, deadline) = list.remove(expired.expect("the request is pending"));
                        assert!(deadline <= now);
                    }
                    assert!(list.iter().all(|(_, deadline)| *deadline > now));
                }
            }
            let next = list.iter().map(|(_, deadline)| *deadline).min();
            assert_eq!((table.next_deadline(), table.own() as usize), (next, list.len()));
        }
        true
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    value.hash(&mut hasher);
    Hasher::finish(&hasher)
}

/// The explorer treats states with the same hash as one.
#[test]
fn only_pending_requests_are_hashed() {
    let admitted = |requests: &[u64]| {
        let mut table = Table::new();
        let admit = |request: &u64| {
            let asker = Asker::Here(RequestId(*request));
            table.admit(asker, Stage::Handed, Time(20))
        };
        let tickets: Vec<Ticket> = requests.iter().map(admit).collect();
        for earlier in &tickets[..tickets.len() - 1] {
            table.close(*earlier);
        }
        (hash_of(&table), hash_of(tickets.last()))
    };
    assert_eq!(admitted(&[1, 2]), admitted(&[2]));
    let (table, ticket) = admitted(&[2]);
    let (other_table, other_ticket) = admitted(&[3]);
    assert_ne!(table, other_table);
    assert_ne!(ticket, other_ticket);
}

#[test]
fn a_wait_for_a_leader_is_hashed_until_it_is_over() {
    let mut node = node(0);
    let without = hash_of(&node);
    let now = node.now;
    for (timeout, returned, is_over) in [
        (Span(1), None, false),
        (Span(0), Some(Kind::Proposals), false),
        (Span(0), Some(Kind::Reads), false),
        (Span(0), None, true),
    ] {
        let mut leader_wait = LeaderWait::NONE;
        match returned {
            Some(kind) => leader_wait.hold_back(kind, now, timeout),
            None => leader_wait.begin(now, timeout),
        }
        node.cold.make_mut().leader_wait = leader_wait;
        assert_eq!(hash_of(&node) == without, is_over);
    }
}
