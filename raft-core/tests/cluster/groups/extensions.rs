//! The extension messages of `docs/peer-protocol.md` have no effect on a receiver without extensions.

use raft_core::groups::{GroupsInput, Packet};
use raft_core::replica::{Output, Replica, SnapshotDone, SnapshotJob};
use raft_core::{
    Action, Body, Boot, Bytes, ClusterId, Configuration, EntryId, Envelope, Event, GroupId,
    Identity, Index, Input, Member, Node, NodeId, Options, Restored, Session, Status, StorageId,
    Term, Time, codec,
};

use super::host::Journal;
use super::wire::check_round_trip;
use super::world::World;

const SNAPSHOT: EntryId = EntryId {
    term: Term(1),
    index: Index(3),
};

/// Returns an offer, an answer, and the longest message of an extension. Each comes with an earlier,
/// the same and a later term than the receiver's.
fn extension_messages(from: Identity, boot: Boot, receiver: &Status<'_>) -> Vec<Envelope> {
    let stamp = 5_u64.to_le_bytes();
    let supported = 0b10_u64.to_le_bytes();
    let offer = [&[0, 0][..], &stamp].concat();
    let answer = [&[0, 1][..], &stamp, &supported].concat();
    let longest = vec![63; 1_024];

    let mut messages = Vec::new();
    for bytes in [offer, answer, longest].map(Bytes::from) {
        for term in [Term(0), receiver.term, receiver.term.next()] {
            messages.push(Envelope {
                from,
                boot,
                to: receiver.identity.member,
                term,
                session: Session {
                    term: Term(0),
                    added: Index(u64::from_le_bytes(*b"raft-ext")),
                    counter: receiver.boot.0,
                },
                body: Body::SnapshotChunk {
                    id: EntryId::ZERO,
                    offset: 0,
                    total: 0,
                    bytes: bytes.clone(),
                },
            });
        }
    }
    messages
}

fn identity(node: u64) -> Identity {
    Identity {
        group: GroupId(1),
        cluster: ClusterId(7),
        member: Member {
            node: NodeId(node),
            store: StorageId(node.into()),
        },
    }
}

/// Returns the empty store of node 1, whose only peer is node 2.
fn restored() -> Restored {
    let voters = [1, 2].map(|node| identity(node).member);
    Restored::new(identity(1), Configuration::of_voters(voters))
}

/// Returns a message of node 2 in term 1.
fn message(session: Session, body: Body) -> Envelope {
    Envelope {
        from: identity(2),
        boot: Boot(1),
        to: identity(1).member,
        term: Term(1),
        session,
        body,
    }
}

/// Returns the message with which node 2, as the leader, offers its own snapshot.
fn snapshot_offer() -> Envelope {
    let session = Session {
        term: Term(1),
        ..Session::default()
    };
    let body = Body::InstallSnapshot {
        id: SNAPSHOT,
        source: identity(2).member,
    };
    message(session, body)
}

fn event(input: Input) -> Event {
    Event { at: Time(0), input }
}

fn arrival(envelope: Envelope) -> Event {
    event(Input::Receive(Box::new(envelope)))
}

/// Gives a replica an event, and completes its writes. Returns its other outputs.
fn step(replica: &mut Replica<Journal>, first: Event) -> Vec<Output<Journal>> {
    let mut outputs = Vec::new();
    replica.handle(first);
    replica.drain(&mut outputs);

    let mut others = Vec::new();
    for output in outputs {
        match output {
            Output::Action(Action::Persist(write)) => {
                others.extend(step(replica, event(write.persisted())));
            }
            other => others.push(other),
        }
    }
    others
}

#[track_caller]
fn check_replica_ignores_extension_messages(replica: &mut Replica<Journal>) {
    let state = |replica: &Replica<Journal>| {
        let status = replica.status();
        format!("{status:?} {:?}", replica.diagnostics().receiving)
    };
    let before = state(replica);
    for message in extension_messages(identity(2), Boot(1), &replica.status()) {
        let outputs = step(replica, arrival(message));
        assert!(outputs.is_empty(), "{outputs:?}");
    }
    assert_eq!(state(replica), before);
}

#[test]
fn an_extension_message_survives_the_codec() {
    let node = Node::new(Time(0), Options::default(), restored(), 0).unwrap();
    for message in extension_messages(identity(2), Boot(1), &node.status()) {
        let mut frame = Vec::new();
        codec::encode_control(&message, &mut frame);
        codec::encode_bulk(&message.body, &mut frame);
        assert_eq!(codec::decode_envelope(&frame.into()).as_ref(), Ok(&message));
        check_round_trip(&Packet::Group(message.into()));
    }
}

#[test]
fn a_node_ignores_an_extension_message() {
    let mut node = Node::new(Time(0), Options::default(), restored(), 0).unwrap();
    node.step(arrival(snapshot_offer()));
    assert_eq!(node.status().leader, Some(identity(2).member));

    let before = format!("{:?}", node.status());
    for message in extension_messages(identity(2), Boot(1), &node.status()) {
        let actions = node.step(arrival(message));
        assert!(actions.is_empty(), "{actions:?}");
    }
    assert_eq!(format!("{:?}", node.status()), before);
}

#[test]
fn a_replica_ignores_an_extension_message_even_from_the_source_of_its_snapshot() {
    let machine = Journal::default();
    let mut replica = Replica::new(Time(0), Options::default(), restored(), machine, 0).unwrap();
    step(&mut replica, event(Input::Tick));
    check_replica_ignores_extension_messages(&mut replica);

    // The replica waits for the first part, which may be of any snapshot.
    let first = step(&mut replica, arrival(snapshot_offer()));
    let part = |outputs: &[Output<Journal>], offset| {
        let request = outputs.iter().find_map(|output| match output {
            Output::Action(Action::Send(sent)) => {
                matches!(sent.body, Body::FetchSnapshot { .. }).then_some(sent.session)
            }
            _ => None,
        });
        let body = Body::SnapshotChunk {
            id: SNAPSHOT,
            offset,
            total: 8,
            bytes: Bytes::from_static(b"half"),
        };
        arrival(message(request.unwrap(), body))
    };
    check_replica_ignores_extension_messages(&mut replica);

    // It has stored the first half.
    step(&mut replica, part(&first, 0));
    replica.complete(Time(0), SnapshotDone::ReceiveBegun(SNAPSHOT, 8, Ok(0)));
    let second = step(&mut replica, event(Input::Tick));
    assert!(replica.diagnostics().receiving.is_some());
    check_replica_ignores_extension_messages(&mut replica);

    let outputs = step(&mut replica, part(&second, 4));
    let is_second_half =
        |output: &Output<Journal>| matches!(output, Output::Job(SnapshotJob::Receive(_, 4, _)));
    assert!(outputs.iter().any(is_second_half), "{outputs:?}");
}

#[test]
fn an_extension_message_wakes_no_idle_group_and_takes_no_permit_or_budget() {
    let mut world = World::with(3, |_, program| program.host.snapshots_received_max = 1)
        .with_groups(2, &[1, 2]);
    let state = |world: &World, host| {
        let replica = world.status(host, 1);
        let groups = world.groups(host).status();
        format!(
            "{:?}",
            (replica.term, replica.role, replica.refused, groups)
        )
    };

    // Host 1 has the leader, and host 2 the follower.
    for (from, to) in [(1, 2), (2, 1)] {
        let before = state(&world, to);
        let sender = world.status(from, 1);
        for message in extension_messages(sender.identity, sender.boot, &world.status(to, 1)) {
            world.handle(to, GroupsInput::Receive(Packet::Group(message.into())));
        }
        assert!(world.is_silent());
        assert_eq!(state(&world, to), before);
    }

    // The only permit of host 3 stays free for another group.
    world.attach(1, 1, 3).unwrap();
    world.settle();
    let sender = world.status(1, 1);
    for message in extension_messages(sender.identity, sender.boot, &world.status(3, 1)) {
        world.handle(3, GroupsInput::Receive(Packet::Group(message.into())));
    }
    world.attach(1, 2, 3).unwrap();
}
