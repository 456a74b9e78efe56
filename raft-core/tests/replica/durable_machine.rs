//! State machines with their own durable store receive no entry twice.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

use raft_core::replica::{
    Applied, ClientSession, Command, Durable, Image, Output, Replica, ReplicatedRequest, Sequence,
    Serde, Serial, SessionId, Sessions, SnapshotJob, StateMachine,
};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Entry, EntryId, Event, GroupId, HardState, Identity,
    Index, Input, LogReadOutcome, Member, NodeId, Options, Payload, ReadTicket, RequestId,
    RestoreError, Restored, SnapshotMeta, StorageId, Term, TermRuns, Time,
};

/// Adds up the commands and survives a restart of the process.
#[derive(Debug, Default)]
struct Sum {
    sum: u64,
    durable: Durable,
}

impl StateMachine for Sum {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        assert!(
            entry.id.index > self.durable.applied.index,
            "nothing is applied twice"
        );
        self.sum += entry.command.0;
        self.sum
    }

    fn query(&self, (): &()) -> u64 {
        self.sum
    }

    type Image = Serde<u64>;

    fn image(&self) -> Serde<u64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.sum = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        Some(self.durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        assert!(
            durable.applied > self.durable.applied,
            "durable state is not written again"
        );
        self.durable = durable.clone();
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

const MEMBER: Member = Member {
    node: NodeId(1),
    store: StorageId(7),
};

fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

/// Returns the state of the only voter, whose log holds the commands 1 to 4.
fn restored() -> Restored {
    let entries = (1..=4).map(|index| {
        let command = ReplicatedRequest::Plain(Command::encode(&Serde(index))).encode();
        Entry {
            id: id(1, index),
            payload: Payload::Command(command),
        }
    });
    restored_with(EntryId::ZERO, entries.collect())
}

/// Returns the state of the only voter, with these entries after `base`.
fn restored_with(base: EntryId, tail: Vec<Entry>) -> Restored {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: MEMBER,
    };
    let mut terms = TermRuns::new(base);
    tail.iter().for_each(|entry| terms.append(entry.id));
    Restored {
        hard_state: HardState {
            term: terms.last().term,
            ..HardState::default()
        },
        terms,
        tail,
        ..Restored::new(identity, Configuration::of_voters([MEMBER]))
    }
}

/// Returns the session data that a replica without sessions gives its state machine to store.
fn kept() -> Vec<u8> {
    let mut bytes = Vec::new();
    let written = Sessions::default().write(&mut bytes);
    written.expect("writing to memory succeeds");
    bytes
}

fn machine(sum: u64, applied: EntryId) -> Sum {
    let sessions = kept();
    Sum {
        sum,
        durable: Durable { applied, sessions },
    }
}

/// Returns the options with which a log without an agreement stays so.
fn holding() -> Options {
    Options {
        holds_versions: true,
        ..Options::default()
    }
}

fn start(machine: Sum) -> Result<Replica<Sum>, RestoreError> {
    Replica::new(Time(0), holding(), restored(), machine, 0)
}

/// Makes the node leader and applies its log; returns the replies.
fn run(replica: &mut Replica<Sum>, inputs: Vec<Input>) -> Vec<u64> {
    run_with(replica, inputs, &mut Vec::new())
}

/// Does the same, and appends written entries to `log`.
fn run_with(replica: &mut Replica<Sum>, inputs: Vec<Input>, log: &mut Vec<Entry>) -> Vec<u64> {
    let mut inputs = std::collections::VecDeque::from(inputs);
    let mut replies = Vec::new();
    while let Some(input) = inputs.pop_front() {
        let at = Time(0);
        replica.handle(Event { at, input });
        let mut outputs = Vec::new();
        replica.drain(&mut outputs);
        for output in outputs {
            match output {
                Output::Action(Action::Persist(persist)) => {
                    log.extend(persist.entries.iter().cloned());
                    inputs.push_back(Input::Persisted {
                        store: persist.store,
                        boot: persist.boot,
                        id: persist.id,
                    });
                }
                Output::Reply { result, .. } => replies.extend(result),
                _ => {}
            }
        }
    }
    replies
}

// Rule S12.
#[test]
fn a_durable_machine_applies_only_the_entries_that_it_lacks() {
    let mut replica = start(machine(1 + 2, id(1, 2))).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    assert_eq!(replica.unchecked_machine().sum, 1 + 2 + 3 + 4);
    replica.query(Time(0), RequestId(1), ());
    replica.propose(Time(0), RequestId(2), &Serde(5));
    let mut replies = run(&mut replica, vec![Input::Tick]);
    replies.sort_unstable();
    assert_eq!(replies, [10, 15]);
    let durable = &replica.unchecked_machine().durable;
    assert_eq!(durable.applied, id(2, 6), "the no-op and the command count");
    assert_eq!(
        durable.sessions,
        kept(),
        "the stored sessions are unchanged"
    );
}

// Rule S12.
#[test]
fn a_machine_that_does_not_match_the_log_is_refused() {
    for (applied, fits) in [
        (EntryId::ZERO, true),
        (id(1, 4), true),
        (id(1, 5), false),
        (id(2, 4), false),
    ] {
        let refused = start(machine(0, applied)).err();
        let expected = RestoreError::StateMachine {
            found: applied,
            base: EntryId::ZERO,
            last: id(1, 4),
        };
        assert_eq!(refused, (!fits).then_some(expected), "{applied:?}");
    }
}

/// If the state machine is ahead of the snapshot, it keeps its state.
#[test]
fn a_snapshot_is_restored_only_if_the_machine_is_behind_it() {
    for (applied, becomes) in [(1, true), (2, false), (3, false)] {
        let whole = restored();
        let snapshot = SnapshotMeta {
            id: id(1, 2),
            term: Term(1),
            configured: EntryId::ZERO,
            configuration: whole.configuration.clone(),
        };
        let store = Restored {
            snapshot: Some(snapshot),
            ..restored_with(id(1, 2), whole.tail[2..].to_vec())
        };
        let machine = machine((1..=applied).sum(), id(1, applied));
        let mut replica = Replica::new(Time(0), Options::default(), store, machine, 0).unwrap();
        let mut outputs = Vec::new();
        replica.drain(&mut outputs);
        let restores =
            |output: &Output<Sum>| matches!(output, Output::Job(SnapshotJob::Restore(_)));
        assert_eq!(outputs.iter().any(restores), becomes, "{applied}");
        if !becomes {
            run(&mut replica, vec![Input::Campaign]);
            assert_eq!(replica.unchecked_machine().sum, 1 + 2 + 3 + 4, "{applied}");
        }
    }
}

#[test]
fn a_resent_command_is_not_executed_twice_after_a_restart() {
    let mut log = Vec::new();
    let store = restored_with(EntryId::ZERO, Vec::new());
    let mut replica = Replica::new(Time(0), Options::default(), store, Sum::default(), 0).unwrap();
    run_with(&mut replica, vec![Input::Campaign], &mut log);
    replica.register(Time(0), RequestId(1));
    run_with(&mut replica, vec![Input::Tick], &mut log);
    let session = last_session(&log);
    let (sequence, lowest) = (Sequence(1), Sequence(1));
    let serial = Serial {
        session,
        sequence,
        lowest,
    };
    replica.propose_in(Time(0), RequestId(2), serial, &Serde(5));
    assert_eq!(run_with(&mut replica, vec![Input::Tick], &mut log), [5]);

    let Sum { sum, durable } = replica.unchecked_machine();
    let (sum, durable) = (*sum, durable.clone());
    let store = restored_with(EntryId::ZERO, log);
    let machine = Sum { sum, durable };
    let mut replica = Replica::new(Time(0), Options::default(), store, machine, 0).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    assert!(replica.sessions().contains(session));
    replica.propose_in(Time(0), RequestId(2), serial, &Serde(5));
    run(&mut replica, vec![Input::Tick]);
    assert_eq!(replica.unchecked_machine().sum, 5);
}

#[test]
fn a_machine_with_changed_sessions_is_refused() {
    let mut machine = machine(0, EntryId::ZERO);
    machine.durable.sessions.push(0);
    let bytes = machine.durable.sessions.len() as u64;
    assert_eq!(start(machine).err(), Some(RestoreError::Sessions { bytes }));
}

/// Returns the session that the last entry begins.
fn last_session(log: &[Entry]) -> SessionId {
    let entry = log.last().unwrap();
    let Payload::Command(command) = &entry.payload else {
        panic!("no session has begun");
    };
    SessionId::of_beginning(entry.id, command).unwrap().0
}

/// Returns the log and the machine of a new cluster, after a command and a session with another one.
fn agreed_cluster() -> (Vec<Entry>, Sum) {
    let mut log = Vec::new();
    let store = restored_with(EntryId::ZERO, Vec::new());
    let mut replica = Replica::new(Time(0), Options::default(), store, Sum::default(), 0).unwrap();
    run_with(&mut replica, vec![Input::Campaign], &mut log);
    replica.propose(Time(0), RequestId(1), &Serde(1));
    replica.register(Time(0), RequestId(3));
    run_with(&mut replica, vec![Input::Tick], &mut log);
    let session = last_session(&log);
    let serial = ClientSession::new(session).begin().unwrap();
    replica.propose_in(Time(0), RequestId(4), serial, &Serde(2));
    assert_eq!(run_with(&mut replica, vec![Input::Tick], &mut log), [3]);
    let Sum { sum, durable } = replica.unchecked_machine();
    let (sum, durable) = (*sum, durable.clone());
    (log, Sum { sum, durable })
}

/// The log had an entry with the same term and index, so the node served a mixture of both histories.
#[test]
fn after_an_agreement_a_machine_of_another_cluster_or_group_is_refused() {
    for (cluster, group, fits) in [(1, 0, true), (2, 0, false), (1, 1, false)] {
        let (log, machine) = agreed_cluster();
        let mut store = restored_with(EntryId::ZERO, log);
        store.identity.cluster = ClusterId(cluster);
        store.identity.group = GroupId(group);
        let error = Replica::new(Time(0), Options::default(), store, machine, 0).err();
        let is_refused = matches!(error, Some(RestoreError::StateMachine { .. }));
        assert_eq!((error.is_none(), is_refused), (fits, !fits), "{error:?}");
    }
}

/// After `Input::Solo`, a node applies the entries of its former cluster under another id.
#[test]
fn the_sessions_in_a_log_do_not_depend_on_the_present_cluster() {
    let mut store = restored_with(EntryId::ZERO, agreed_cluster().0);
    store.identity.cluster = ClusterId(2);
    let mut replica = Replica::new(Time(0), Options::default(), store, Sum::default(), 0).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    assert_eq!(replica.unchecked_machine().sum, 3);
}

/// Returns a machine at the second entry, with an agreement on this version of the records and these bytes after it.
fn agreed_machine(records: u8, rest: &[u8]) -> Sum {
    let mut machine = machine(1 + 2, id(1, 2));
    let stored = &mut machine.durable.sessions;
    stored.extend([0, 0, 0, 0, records, 0, 0, 0]);
    stored.extend(rest);
    machine
}

#[test]
fn a_store_with_an_earlier_agreement_names_its_cluster_from_the_next_one_on() {
    let mut replica = start(agreed_machine(2, &[])).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    let stored = |replica: &Replica<Sum>| replica.unchecked_machine().durable.sessions.clone();
    run(&mut replica, vec![Input::Tick]);
    assert_eq!(stored(&replica), agreed_machine(2, &[]).durable.sessions);

    let machine = agreed_machine(2, &[]);
    let mut replica = Replica::new(Time(0), Options::default(), restored(), machine, 0).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    run(&mut replica, vec![Input::Tick]);
    // The group, the cluster, and the sum of the members' stores.
    let origin = [&[0; 8][..], &1_u128.to_le_bytes(), &7_u128.to_le_bytes()].concat();
    assert_eq!(
        stored(&replica),
        agreed_machine(3, &origin).durable.sessions
    );
}

#[test]
fn the_bytes_after_an_agreement_have_to_match_its_version() {
    for (records, length) in [(2, 40), (3, 0), (3, 39), (3, 41)] {
        let error = start(agreed_machine(records, &vec![0; length])).err();
        assert!(
            matches!(error, Some(RestoreError::Sessions { .. })),
            "{error:?}"
        );
    }
    let error = start(agreed_machine(200, &[0; 99])).err();
    assert!(
        matches!(error, Some(RestoreError::ProgramOutdated { .. })),
        "{error:?}"
    );
}

/// Returns the ticket of the next log read, and collects the snapshots that the replica takes.
fn drain(replica: &mut Replica<Sum>, taken: &mut Vec<EntryId>) -> Option<ReadTicket> {
    let mut outputs = Vec::new();
    replica.drain(&mut outputs);
    let mut ticket = None;
    for output in outputs {
        match output {
            Output::Job(SnapshotJob::Take(snapshot, _)) => taken.push(snapshot.id),
            Output::Action(Action::ReadLog(read)) => ticket = Some(read.ticket),
            _ => {}
        }
    }
    ticket
}

#[test]
fn no_snapshot_is_taken_before_replay_reaches_the_machines_state() {
    let options = Options {
        snapshot_log_bytes: 1,
        ..Options::default()
    };
    let whole = restored();
    let on_disk = Restored {
        tail: Vec::new(),
        ..whole.clone()
    };
    let mut replica = Replica::new(Time(0), options, on_disk, machine(10, id(1, 4)), 0).unwrap();
    let mut taken = Vec::new();
    // Return a single entry first, then the rest.
    for entries in [&whole.tail[..1], &whole.tail[1..]] {
        let ticket = drain(&mut replica, &mut taken).expect("there is more to read");
        let outcome = LogReadOutcome::Entries(entries.to_vec());
        let input = Input::LogRead { ticket, outcome };
        replica.handle(Event { at: Time(0), input });
    }
    drain(&mut replica, &mut taken);
    assert_eq!(taken, [id(1, 4)]);
}

/// The store is past the agreement in the log, and has none, so it is not that of this cluster. The node served its contents.
#[test]
fn after_an_agreement_a_store_that_names_no_cluster_is_refused() {
    let (log, _) = agreed_cluster();
    let mut foreign = machine(1_000, log.last().unwrap().id);
    foreign.durable.sessions = kept();
    let store = restored_with(EntryId::ZERO, log);
    let mut replica = Replica::new(Time(0), Options::default(), store, foreign, 0).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    replica.query(Time(0), RequestId(1), ());
    assert_eq!(run(&mut replica, vec![Input::Tick]), [0; 0]);
    let failure = replica.machine_failure().unwrap();
    assert!(
        failure.message.contains("belongs to another cluster"),
        "{failure}"
    );
}

/// A store that has applied the entry of `Input::Solo` names the new cluster, so one that names another is foreign.
#[test]
fn a_store_of_the_former_cluster_is_accepted_only_if_it_ends_before_solo() {
    let former = Member {
        store: StorageId(6),
        ..MEMBER
    };
    // The store ends at entry 2, and names the member of the log at that entry.
    for (solo, named, fits) in [(3, former, true), (2, MEMBER, false)] {
        let mut log = restored();
        log.identity.cluster = ClusterId(2);
        let alone = log.configuration.clone();
        log.configuration = Configuration::of_voters([former]).into();
        let entry = log.tail.iter_mut().find(|entry| entry.id == id(1, solo));
        entry.unwrap().payload = Payload::Configuration(alone.clone());
        log.configurations.push((Index(solo), alone));

        let origin = [
            &[0; 8][..],
            &1_u128.to_le_bytes(),
            &named.store.0.to_le_bytes(),
        ]
        .concat();
        let machine = agreed_machine(3, &origin);
        let error = Replica::new(Time(0), Options::default(), log, machine, 0).err();
        let mismatch = RestoreError::StateMachine {
            found: id(1, 2),
            base: EntryId::ZERO,
            last: id(1, 4),
        };
        assert_eq!(error, (!fits).then_some(mismatch), "solo at {solo}");
    }
}

/// Returns the term in the id of the first session of a cluster.
fn term_of_first_session(cluster: u128) -> u64 {
    let mut store = restored_with(EntryId::ZERO, Vec::new());
    store.identity.cluster = ClusterId(cluster);
    let mut replica = Replica::new(Time(0), Options::default(), store, Sum::default(), 0).unwrap();
    run(&mut replica, vec![Input::Campaign]);
    replica.register(Time(0), RequestId(2));
    let mut log = Vec::new();
    run_with(&mut replica, vec![Input::Tick], &mut log);
    last_session(&log).0.term.0
}

/// A client that outlives its cluster must not find its id in another one.
#[test]
fn clusters_with_consecutive_ids_have_unrelated_session_ids() {
    let clusters = (0..64).map(|number| (1 << 30) + number);
    let terms: Vec<u64> = clusters.map(term_of_first_session).collect();
    assert!(
        terms.iter().all(|term| *term >= 1 << 63),
        "no entry has such a term"
    );

    // Unrelated numbers differ in about half of their other 63 bits.
    let differences = terms
        .windows(2)
        .map(|pair| (pair[0] ^ pair[1]).count_ones());
    let mean = differences.sum::<u32>() / 63;
    assert!((30..=32).contains(&mean), "{mean} bits differ");
}

#[test]
fn a_store_that_has_applied_solo_belongs_to_the_new_cluster() {
    let (mut log, machine) = agreed_cluster();
    let store = restored_with(EntryId::ZERO, log.clone());
    let mut replica = Replica::new(Time(0), Options::default(), store, machine, 0).unwrap();
    let solo = Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(9),
        term_min: Term(0),
    };
    run_with(&mut replica, vec![solo], &mut log);
    run_with(&mut replica, vec![Input::Campaign], &mut log);
    let Sum { sum, durable } = replica.unchecked_machine();
    assert_eq!(durable.applied, log.last().unwrap().id);

    for (cluster, fits) in [(2, true), (1, false)] {
        let mut store = restored_with(EntryId::ZERO, log.clone());
        store.identity = Identity {
            cluster: ClusterId(cluster),
            ..replica.status().identity
        };
        for entry in &log {
            if let Payload::Configuration(configuration) = &entry.payload {
                store
                    .configurations
                    .push((entry.id.index, configuration.clone()));
            }
        }
        let machine = Sum {
            sum: *sum,
            durable: durable.clone(),
        };
        let error = Replica::new(Time(0), Options::default(), store, machine, 0).err();
        assert_eq!(error.is_none(), fits, "cluster {cluster}: {error:?}");
    }
}
