//! A state machine learns of each committed configuration, however its replica began.

use std::sync::Arc;

use raft_core::replica::{
    Applied, Durable, Image, Output, Replica, Serde, SnapshotDone, SnapshotJob, StateMachine,
};
use raft_core::{
    Bytes, ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index, Options,
    Payload, Restored, SnapshotMeta, Term, TermRuns, Time,
};

use super::subject::{LEADS, Subject, append, command, id, member};

/// Notes its calls. It panics at a configuration of one voter.
#[derive(Default)]
struct Calls {
    calls: Vec<String>,
    stored: Option<EntryId>,
}

impl StateMachine for Calls {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) {
        self.calls.push(format!("{}: apply", entry.id.index));
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        assert_ne!(configuration.voters.len(), 1, "too few");
        self.calls.push(format!("{}: {configuration}", id.index));
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {
        self.calls.push("restore".into());
    }

    fn durable(&self) -> Option<Durable> {
        self.stored.map(|applied| Durable {
            applied,
            sessions: Vec::new(),
        })
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

fn voters(count: u64) -> Arc<Configuration> {
    Configuration::of_voters((1..=count).map(member)).into()
}

fn change(index: u64, count: u64) -> Entry {
    Entry {
        id: id(1, index),
        payload: Payload::Configuration(voters(count)),
    }
}

/// Starts a replica on four committed entries, of which the second adds a third voter. It has a
/// snapshot and a durable store up to these entries.
#[track_caller]
fn check_start(snapshot: Option<u64>, stored: Option<u64>, expected: &[&str]) {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: member(1),
    };
    let tail = vec![command(1), change(2, 3), command(3), command(4)];
    let mut terms = TermRuns::new(EntryId::ZERO);
    tail.iter().for_each(|entry| terms.append(entry.id));
    let log = Restored {
        hard_state: HardState {
            term: Term(1),
            commit: Index(4),
            ..HardState::default()
        },
        terms,
        tail,
        configurations: vec![(Index(2), voters(3))],
        snapshot: snapshot.map(|index| SnapshotMeta {
            id: id(1, index),
            term: Term(1),
            configured: id(1, 2),
            configuration: voters(3),
        }),
        ..Restored::new(identity, (*voters(2)).clone())
    };
    let machine = Calls {
        stored: stored.map(|index| id(1, index)),
        ..Calls::default()
    };
    let mut replica = Replica::new(Time(0), Options::default(), log, machine, 0).unwrap();
    let mut outputs = Vec::new();
    replica.drain(&mut outputs);
    for output in outputs {
        if let Output::Job(SnapshotJob::Restore(id)) = output {
            let mut bytes = vec![1];
            replica.sessions().write(&mut bytes).unwrap();
            Serde(()).write(&mut bytes).unwrap();
            replica.complete(
                Time(0),
                SnapshotDone::Restored(id, Ok(Image::read(&mut &bytes[..]).unwrap())),
            );
            replica.drain(&mut Vec::new());
        }
    }
    assert_eq!(replica.unchecked_machine().calls, expected);
}

#[test]
fn every_start_reports_the_configuration_in_force_and_then_the_later_ones() {
    let (first, second) = ("0: voters=1,2", "2: voters=1,2,3");
    check_start(
        None,
        None,
        &[first, "1: apply", second, "3: apply", "4: apply"],
    );
    check_start(None, Some(1), &[first, second, "3: apply", "4: apply"]);
    check_start(None, Some(2), &[second, "3: apply", "4: apply"]);
    check_start(Some(3), Some(3), &[second, "4: apply"]);
    check_start(Some(3), None, &["restore", second, "4: apply"]);
    check_start(Some(3), Some(1), &["restore", second, "4: apply"]);
}

#[test]
fn a_configuration_is_reported_only_once_it_is_committed() {
    let mut subject = Subject::follower(Options::default(), Calls::default());
    subject.receive(2, LEADS, append(EntryId::ZERO, 0, vec![change(1, 2)]));
    assert_eq!(
        subject.replica.unchecked_machine().calls,
        ["0: voters=1,2,3"]
    );
    subject.receive(2, LEADS, append(id(1, 1), 1, Vec::new()));
    assert_eq!(
        subject.replica.unchecked_machine().calls[1..],
        ["1: voters=1,2"]
    );
}

#[test]
fn a_panic_at_a_configuration_halts_the_node_before_the_next_entry() {
    let mut subject = Subject::follower(Options::default(), Calls::default());
    subject.receive(
        2,
        LEADS,
        append(EntryId::ZERO, 2, vec![change(1, 1), command(2)]),
    );
    let failure = subject.replica.machine_failure().unwrap();
    assert_eq!(failure.method, "StateMachine::members_changed");
    assert_eq!(failure.entry, Some(Index(1)));
    assert!(subject.replica.status().halted.is_some());
    assert_eq!(
        subject.replica.unchecked_machine().calls,
        ["0: voters=1,2,3"]
    );
}
