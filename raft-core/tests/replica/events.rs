//! Events of state machines, the log that keeps them, and the positions of queries.

use raft_core::replica::{
    Applied, Batch, Command, Described, Durable, Emitted, EventLog, Filter, Interface, Outbox,
    Output, Position, Serde, Setting, Simple, SnapshotDone, SnapshotJob, StateMachine,
    WatchRefusal,
};
use raft_core::{
    Body, Bytes, ClusterId, Consistency, GroupId, Index, Input, Options, Outcome, RequestId,
    Session, Span, StorageId,
};

use super::journal::Journal;
use super::subject::{
    LEADS, Subject, append, asked, command, deferring, id, member, replies, sent,
};

/// The command after which [`Beacon`] reports an error.
const FAILS: u64 = 13;
/// The memory of one event of [`Beacon`].
const EVENT_BYTES: usize = 512 + 1 + 1;
const LAST: u32 = u32::MAX;

/// Emits `command % 3` events with the keys `a` and `b`. It also emits some where no entry is applied.
#[derive(Debug, Default)]
struct Beacon {
    commands: usize,
    has_failed: bool,
    is_durable: bool,
    outbox: Outbox,
}

impl StateMachine for Beacon {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = usize;
    type Image = Serde<usize>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> usize {
        for (_, key) in (0..entry.command.0 % 3).zip(["a", "b"]) {
            self.outbox.emit(key, &entry.command);
        }
        self.has_failed |= entry.command.0 == FAILS;
        self.commands += 1;
        self.commands
    }

    fn query(&self, (): &()) -> usize {
        self.commands
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn image(&self) -> Serde<usize> {
        Serde(self.commands)
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Serde<usize>) {
        self.commands = image.0;
        self.outbox.emit("restored", &Serde(0));
    }

    fn durable(&self) -> Option<Durable> {
        self.is_durable.then(Durable::default)
    }

    fn settle(&mut self, _: &Durable) {
        self.outbox.emit("settled", &Serde(0));
    }

    fn fatal_error(&self) -> Option<String> {
        self.has_failed.then(|| "the database is gone".into())
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

const fn position(index: u64, events: u32) -> Position {
    Position {
        cluster: ClusterId(1),
        group: GroupId(0),
        index: Index(index),
        events,
    }
}

const fn after(index: u64) -> Position {
    position(index, LAST)
}

fn behind<T>(after: Position, start: Position) -> Result<T, WatchRefusal> {
    Err(WatchRefusal::Behind { after, start })
}

fn follower() -> Subject<Beacon> {
    Subject::follower(Options::default(), Beacon::default())
}

/// Receives entries up to `last`, each with its index as the command, and the commit index.
fn receive(subject: &mut Subject<Beacon>, last: u64, commit: u64) -> Vec<Output<Beacon>> {
    let previous = subject.replica.status().last;
    let entries = (previous.index.0 + 1..=last).map(command).collect();
    subject.receive(2, LEADS, append(previous, commit, entries))
}

/// Returns the entry and the number of each event after a position.
fn places(subject: &Subject<Beacon>, after: Position) -> Result<Vec<(u64, u32)>, WatchRefusal> {
    let batch = subject.replica.events(subject.now, after, &Filter::ALL)?;
    let positions = batch.events.iter().map(|event| event.position);
    Ok(positions
        .map(|position| (position.index.0, position.events))
        .collect())
}

/// An event log that keeps every event, and searches all of them.
struct Naive {
    events: Vec<Emitted>,
    start: Position,
    end: Position,
}

impl Naive {
    fn bytes(event: &Emitted) -> usize {
        512 + event.key.len() + event.value.len()
    }

    fn after(&self, position: Position) -> impl Iterator<Item = &Emitted> {
        self.events
            .iter()
            .filter(move |event| event.position > position)
    }

    /// Returns the events of the next entry.
    fn append(&mut self, count: u32, key: &[u8]) -> Vec<Emitted> {
        let index = self.end.index.0 + 1;
        let event = |number| Emitted {
            position: position(index, if number == count { LAST } else { number }),
            key: Bytes::copy_from_slice(key),
            value: Serde((index, number)).encode(),
        };
        let events: Vec<_> = (1..=count).map(event).collect();
        self.events.extend(events.clone());
        self.end = after(index);
        events
    }

    fn read(
        &self,
        after: Position,
        selects: impl Fn(&[u8]) -> bool,
        bytes_max: usize,
        is_current: bool,
    ) -> Result<Batch, WatchRefusal> {
        if after < self.start {
            return behind(after, self.start);
        }
        let bytes_up_to = |end| -> usize {
            let seen = self.after(after).filter(|event| event.position <= end);
            let bytes = |event: &Emitted| {
                if selects(&event.key) {
                    Self::bytes(event)
                } else {
                    512
                }
            };
            seen.map(bytes).sum()
        };
        let mut positions = self.after(after).map(|event| event.position);
        let full = positions.find(|end| bytes_up_to(*end) >= bytes_max);
        let (end, has_more) = (full.unwrap_or(self.end.max(after)), full.is_some());
        let selected = |event: &&Emitted| event.position <= end && selects(&event.key);
        let events: Vec<_> = self.after(after).filter(selected).cloned().collect();
        if end == after && !is_current {
            return Err(WatchRefusal::CutOff);
        }
        Ok(Batch {
            events,
            end,
            has_more,
        })
    }
}

#[test]
fn an_event_log_agrees_with_a_list_of_all_events() {
    const KEYS: [&[u8]; 4] = [b"", b"a", b"ab", b"b"];
    for mut seed in 1..=100_u64 {
        let mut below = |bound: u32| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            u32::try_from(seed >> 33).unwrap() % bound
        };
        let (events, start, end) = (Vec::new(), after(0), after(0));
        let (mut log, mut naive) = (EventLog::new(start), Naive { events, start, end });
        for _ in 0..100 {
            let index = (naive.end.index.0 + 1).saturating_sub(below(8).into());
            let somewhere = position(index, [1, 2, LAST][below(3) as usize]);
            let key = KEYS[below(4) as usize];
            if below(8) == 0 {
                log.forget(somewhere);
                naive.start = naive.start.max(somewhere);
                naive.end = naive.end.max(somewhere);
            } else if below(2) == 0 {
                log.extend(naive.append(below(4), key), naive.end);
            }
            let kept = || naive.after(naive.start);
            let latest = kept().last().map_or(naive.start, |event| event.position);
            assert_eq!((log.start(), log.latest()), (naive.start, latest));
            assert_eq!(log.bytes(), kept().map(Naive::bytes).sum::<usize>());
            let (bytes_max, is_current) = (below(8) as usize * 515, below(2) == 0);
            assert_eq!(
                log.read(somewhere, &Filter::key(key), bytes_max, is_current),
                naive.read(
                    somewhere,
                    |event_key| event_key == key,
                    bytes_max,
                    is_current
                )
            );
            assert_eq!(
                log.read(somewhere, &Filter::prefix(key), bytes_max, is_current),
                naive.read(
                    somewhere,
                    |event_key| event_key.starts_with(key),
                    bytes_max,
                    is_current
                )
            );
        }
    }
}

#[test]
fn only_committed_entries_have_events() {
    let mut subject = follower();
    receive(&mut subject, 5, 3);
    let committed = vec![(1, LAST), (2, 1), (2, LAST)];
    assert_eq!(places(&subject, after(0)), Ok(committed));
    assert_eq!(places(&subject, position(2, 1)), Ok(vec![(2, LAST)]));
    receive(&mut subject, 5, 5);
    let events = vec![Emitted {
        position: after(5),
        key: Bytes::from_static(b"b"),
        value: Serde(5_u64).encode(),
    }];
    let batch = (subject.replica).events(subject.now, after(2), &Filter::key("b"));
    assert_eq!(
        batch.map(|batch| (batch.events, batch.end)),
        Ok((events, after(5)))
    );
}

#[test]
fn a_replica_keeps_exactly_the_latest_events_within_its_budget() {
    for (bytes_max, start, kept) in [
        (0, after(5), 0),
        (2 * EVENT_BYTES - 1, position(5, 1), 1),
        (2 * EVENT_BYTES, after(4), 2),
        (6 * EVENT_BYTES, after(0), 6),
    ] {
        let mut subject = follower();
        subject.set(Setting::EventBytes(bytes_max));
        receive(&mut subject, 6, 6);
        let log = subject.replica.event_log().unwrap();
        assert_eq!((log.start(), log.bytes()), (start, kept * EVENT_BYTES));
        assert_eq!(places(&subject, start).unwrap().len(), kept);
        let earlier = position(start.index.0, 0);
        assert_eq!(places(&subject, earlier), behind(earlier, start));
    }
}

#[test]
fn a_machine_that_fails_emits_nothing_of_its_batch() {
    let mut subject = follower();
    receive(&mut subject, 10, 10);
    receive(&mut subject, FAILS + 1, FAILS + 1);
    assert!(subject.replica.machine_failure().is_some());
    let batch = subject.replica.events(subject.now, after(9), &Filter::ALL);
    let batch = batch.map(|batch| (batch.events.len(), batch.end));
    assert_eq!(batch, Ok((1, after(10))));
}

#[test]
fn a_restore_drops_earlier_events_and_its_own() {
    let mut source = follower();
    receive(&mut source, 6, 6);
    let outputs = source.act(|replica, at| replica.snapshot(at, RequestId(1)));
    let taken = outputs.into_iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Take(snapshot, image)) => Some((snapshot, image)),
        _ => None,
    });
    let (snapshot, image) = taken.unwrap();
    let mut subject = follower();
    receive(&mut subject, 2, 2);
    let (id, source) = (snapshot.id, member(3));
    let offered = subject.receive(2, LEADS, Body::InstallSnapshot { id, source });
    let exchange = asked(&offered, |body| matches!(body, Body::FetchSnapshot { .. }));
    let part = Body::SnapshotChunk {
        id,
        offset: 0,
        total: 4,
        bytes: Bytes::from_static(b"part"),
    };
    subject.receive(3, exchange, part);
    subject.act(|replica, at| replica.complete(at, SnapshotDone::ReceiveBegun(id, 4, Ok(0))));
    subject.act(|replica, at| replica.complete(at, SnapshotDone::Received(id, Ok(4))));
    subject.act(|replica, at| {
        replica.complete(at, SnapshotDone::ReceivedAll(snapshot.id, Ok(snapshot)))
    });
    subject.act(|replica, at| replica.complete(at, SnapshotDone::Restored(id, Ok(image))));
    receive(&mut subject, 7, 7);
    assert_eq!(subject.replica.unchecked_machine().commands, 7);
    assert_eq!(places(&subject, after(2)), behind(after(2), after(6)));
    assert_eq!(places(&subject, after(6)), Ok(vec![(7, LAST)]));
}

/// They would belong to the first entry of the next batch, and batches differ between replicas.
#[test]
fn events_from_settle_are_dropped() {
    let machine = Beacon {
        is_durable: true,
        ..Beacon::default()
    };
    let mut subject = Subject::follower(Options::default(), machine);
    receive(&mut subject, 2, 2);
    receive(&mut subject, 4, 4);
    assert_eq!(places(&subject, after(2)), Ok(vec![(4, LAST)]));
}

#[test]
fn events_of_a_wrong_state_are_never_served() {
    let mut subject = follower();
    subject.set(Setting::CompareInterval(Span(1_000_000_000)));
    receive(&mut subject, 2, 2);
    subject.receive(3, Session::default(), Body::StateWrong { index: Index(2) });
    receive(&mut subject, 5, 5);
    assert_eq!(places(&subject, after(0)), Err(WatchRefusal::WrongState));
    let index = Index(5);
    subject.receive(2, Session::default(), Body::CompareStates { index });
    let own = subject.frozen.take().unwrap().hash();
    let said = sent(&subject.act(|replica, at| replica.complete(at, SnapshotDone::Hashed(own))));
    subject.receive(2, Session::default(), said[0].2.clone());
    receive(&mut subject, 7, 7);
    assert_eq!(places(&subject, after(2)), behind(after(2), after(5)));
    assert_eq!(places(&subject, after(5)), Ok(vec![(7, LAST)]));
}

#[test]
fn a_node_that_is_cut_off_serves_its_events_and_then_refuses() {
    let mut subject = follower();
    receive(&mut subject, 1, 1);
    let until = subject.now + Span(4 * Options::default().election_timeout.0);
    assert_eq!(subject.replica.current_until(), until);
    subject.now.0 = until.0 - 1;
    assert_eq!(places(&subject, after(1)), Ok(vec![]));
    subject.now = until;
    assert_eq!(places(&subject, after(0)), Ok(vec![(1, LAST)]));
    assert_eq!(places(&subject, after(1)), Err(WatchRefusal::CutOff));
    subject.beat();
    assert_eq!(places(&subject, after(1)), Ok(vec![]));
}

#[test]
fn a_position_from_before_solo_is_refused_with_advice() {
    let mut subject = follower();
    receive(&mut subject, 2, 2);
    subject.tell(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(9),
        term_min: raft_core::Term(0),
    });
    let refusal = places(&subject, after(2)).unwrap_err();
    assert!(matches!(refusal, WatchRefusal::OtherCluster { .. }));
    assert!(refusal.to_string().contains("read the state again"));
    // The log had no agreement, so the new leader appends one.
    subject.tell(Input::Tick);
    subject.act(|replica, at| replica.query(at, RequestId(2), ()));
    let read = subject.replica.position_of(RequestId(2)).unwrap();
    subject.act(|replica, at| replica.propose(at, RequestId(3), &Serde(1)));
    assert_eq!(places(&subject, read), Ok(vec![(read.index.0 + 1, LAST)]));
}

#[test]
fn a_refusal_says_whether_the_subscriber_or_the_cluster_is_behind() {
    let text = |subscriber, start| {
        let refusal = behind::<()>(after(subscriber), after(start));
        refusal.unwrap_err().to_string()
    };
    let lagging = text(3, 7);
    assert!(
        lagging.contains("at entry 3, and events are kept only after entry 7"),
        "{lagging}"
    );
    let restored = text(7, 3);
    assert!(
        restored.contains("at entry 7, and the cluster only at entry 3"),
        "{restored}"
    );
}

#[test]
fn a_machine_without_an_outbox_is_named_as_the_cause() {
    let subject = Subject::follower(Options::default(), Journal::default());
    let answer = subject.replica.events(subject.now, after(0), &Filter::ALL);
    assert_eq!(answer, Err(WatchRefusal::NoEvents));
}

const READ: Input = Input::Read {
    request: RequestId(1),
    consistency: Consistency::Linearizable,
};

#[test]
fn a_read_index_covers_acknowledged_commands() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.write(7);
    let outputs = subject.tell(READ);
    let done = outputs.iter().filter_map(|output| match output {
        Output::Done { request, outcome } => Some((request.0, *outcome)),
        _ => None,
    });
    let ready = Outcome::ReadReady(Index(2));
    assert_eq!(done.collect::<Vec<_>>(), [(1, ready)]);
}

#[test]
fn a_read_index_without_a_leader_fails_with_a_reply() {
    let mut subject = Subject::follower(Options::default(), Journal::default());
    subject.tell(READ);
    subject.now = subject.now + Options::default().request_timeout;
    let outputs = subject.tell(Input::Tick);
    assert!(matches!(replies(&outputs)[..], [(1, Err(_))]));
}

#[test]
fn positions_of_queries_last_until_the_next_drain() {
    let mut subject = Subject::leader(Options::default(), Journal::default());
    subject.write(7);
    assert_eq!(subject.replica.position_of(RequestId(7)), None);
    let requests = [9, 3, 5].map(RequestId);
    subject.act(|replica, at| {
        requests
            .iter()
            .for_each(|request| replica.query(at, *request, ()))
    });
    let positions =
        |subject: &Subject<Journal>| requests.map(|request| subject.replica.position_of(request));
    assert_eq!(positions(&subject), [Some(after(2)); 3]);
    subject.tell(Input::Tick);
    assert_eq!(positions(&subject), [None; 3]);
}

#[test]
fn a_query_within_a_batch_has_the_position_of_its_own_state() {
    for defers in [false, true] {
        let mut subject =
            Subject::follower(deferring(defers, Options::default()), Beacon::default());
        receive(&mut subject, 5, 0);
        let outputs = subject.act(|replica, at| replica.query(at, RequestId(1), ()));
        let exchange = asked(&outputs, |body| matches!(body, Body::ForwardRead { .. }));
        subject.receive(
            2,
            exchange,
            Body::ForwardReadReply {
                index: Some(Index(2)),
            },
        );
        // One drain, because a further one would forget the position.
        subject.stalls = true;
        let mut outputs = subject.receive(2, LEADS, append(id(1, 5), 5, Vec::new()));
        if defers {
            let done = subject.task.take().unwrap().run();
            assert_eq!(places(&subject, after(0)), Ok(vec![]));
            outputs = subject.act(|replica, at| replica.complete(at, done));
        }
        let [(1, Ok(seen @ 2..5))] = replies(&outputs)[..] else {
            panic!("expected a reply from within the batch, found {outputs:?}");
        };
        let read = subject.replica.position_of(RequestId(1)).unwrap();
        assert_eq!(read, after(seen as u64));
        assert_eq!(places(&subject, read).unwrap().last(), Some(&(5, LAST)));
    }
}

#[test]
fn an_interface_decodes_the_replies_of_its_servers() {
    type Plain = Interface<Serde<u64>, (), Serde<u64>>;
    let reply = Plain::decode_reply(&Serde(7_u64).encode());
    assert_eq!(reply.map(|reply| reply.0), Some(7));
    assert!(Plain::decode_reply(&Bytes::new()).is_none());
    type Named = Simple<Interface<u64, (), String>>;
    let reply = Named::decode_reply(&Described("seven".to_string()).encode());
    assert_eq!(reply.as_deref(), Some("seven"));
}
