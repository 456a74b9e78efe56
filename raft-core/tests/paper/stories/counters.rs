//! Uptime exhausts no counter, and a full table of requests ends at once.

use raft_core::{
    Body, Bytes, EntryId, Event, GroupId, Input, Node, Options, Outcome, RequestId, SnapshotMeta,
    Term, Time,
};

use super::net::{Fate, Net, add_voter, id, member, ms, remove};

/// Three voters. Node 2 has used almost 2^32 numbers for messages to its leader. To get there in a moment, two altered
/// heartbeats let it skip 2^31 numbers each, as it does after a rollback.
fn after_many_messages() -> Net {
    let mut net = Net::stopped(3, Options::default());
    let long = SnapshotMeta {
        id: id(1, (1 << 31) - 65_540),
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: net.disks[&1].configuration.clone(),
    };
    for disk in net.disks.values_mut() {
        disk.install(&long);
        disk.hard_state.term = Term(1);
    }
    let mut net = net.begun();
    for _ in 0..2 {
        let mut beat = net.beats[&2].clone();
        let Body::Heartbeat { commit, .. } = &mut beat.body else {
            unreachable!()
        };
        *commit = net.status(2).last.index.next();
        net.input(2, Input::Receive(beat));
        net.write(1);
        net.pass(ms(200));
        assert_eq!(net.status(2).recovering, None);
    }
    net
}

/// Regression: the leader refused every message after the 2^32nd of a boot.
#[test]
fn a_follower_forwards_more_than_four_billion_messages() {
    let mut net = after_many_messages();
    for _ in 0..8 {
        net.write(2);
        let (read, change) = (net.read(2), net.change(2, [remove(9)]));
        assert!(matches!(net.outcome(read), Outcome::ReadReady(_)));
        assert!(matches!(net.outcome(change), Outcome::Rejected(_)));
    }
    assert_eq!(net.status(1).refused.malformed, 0);
}

/// The long boot has reached the numbers of the next one.
#[test]
fn a_reply_to_a_long_boot_does_not_answer_the_next_boot() {
    let mut net = after_many_messages();
    net.rule = Box::new(|_, _, body| match body {
        Body::ForwardReadReply { .. } => Fate::Waits,
        _ => Fate::Arrives,
    });
    for _ in 0..20 {
        net.read(2);
    }
    let late = std::mem::take(&mut net.waiting);
    let written = net.write(1);
    net.start(2);
    net.pass(ms(100));
    let read = net.read(2);
    let number = net.waiting[0].session.counter;
    assert!(late.iter().any(|reply| reply.session.counter == number));
    net.waiting.splice(..0, late);
    net.deliver_waiting();
    assert_eq!(net.outcome(read), Outcome::ReadReady(written.index));
}

#[test]
fn boots_and_terms_pass_four_billion() {
    for boot in [(1 << 31) - 2, (1 << 32) - 2] {
        let mut net = Net::stopped(3, Options::default());
        for disk in net.disks.values_mut() {
            (disk.boot, disk.hard_state.term) = (boot, Term(1 << 40));
        }
        let mut net = net.begun();
        for _ in 0..3 {
            net.start(2);
            net.pass(ms(100));
            net.write(2);
        }
        net.start_blank(4);
        net.changed(2, [add_voter(4)]);
    }
}

/// Regression: this took quadratic time, a minute for a full table. `benches/counts` checks the growth.
#[test]
fn a_full_table_of_forwarded_writes_ends_when_the_leader_is_down() {
    let mut net = Net::led(3);
    let (at, follower) = (net.now, net.nodes.get_mut(&2).unwrap());
    let count = Options::default().requests_max;
    for request in (0..count.into()).map(RequestId) {
        let command = Bytes::from_static(b"x");
        follower.handle(Event {
            at,
            input: Input::Propose { request, command },
        });
    }
    follower.drain(&mut Vec::new());
    net.input(2, Input::PeerDown { peer: member(1) });
    let unknown = net
        .outcomes
        .values()
        .filter(|outcome| **outcome == Outcome::Unknown);
    assert_eq!(unknown.count(), count as usize);
}

/// Regression: one host won the elections of all groups that shared their options.
#[test]
fn each_group_draws_its_own_election_timeouts() {
    let mut net = Net::stopped(3, Options::default());
    let mut wins = [0; 3];
    for group in 0..60 {
        let first = net
            .disks
            .iter_mut()
            .zip(&mut wins)
            .min_by_key(|((_, disk), _)| {
                let mut restored = (**disk).clone().open();
                restored.identity.group = GroupId(group);
                Node::new(Time(0), Options::default(), restored, 0)
                    .unwrap()
                    .next_deadline()
            });
        *first.unwrap().1 += 1;
    }
    assert!(wins.iter().all(|wins| *wins >= 10), "{wins:?}");
}
