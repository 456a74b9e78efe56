//! Transfers of a snapshot between two replicas with different options, over a perfect link.

use raft_core::replica::{Output, SnapshotDone, SnapshotJob};
use raft_core::wal::Chunk;
use raft_core::{Body, Bytes, EntryId, Input, Options, RequestId, Session, Span};

use super::journal::Journal;
use super::subject::{LEADS, Subject, member, sent, taken};

const ROUND_TRIP: Span = Span::from_millis(10);
const MIB: u64 = 1 << 20;

/// Each of the two replicas takes the other one for node 2.
struct Transfer {
    source: Subject<Journal>,
    receiver: Subject<Journal>,
    file: Bytes,
    /// The most requests of one round trip that the source answers.
    answers_max: usize,
    /// Whether the source takes a newer snapshot, and has to keep the old one for the receiver.
    is_overtaken: bool,
    /// The requests that are on their way.
    requests: Vec<(Session, Body)>,
    is_finished: bool,
}

impl Transfer {
    fn new(source: Options, receiver: Options, bytes: u64) -> Self {
        Self {
            source: Subject::leader(source, Journal::default()),
            receiver: Subject::follower(receiver, Journal::default()),
            file: vec![0; bytes.try_into().unwrap()].into(),
            answers_max: usize::MAX,
            is_overtaken: true,
            requests: Vec::new(),
            is_finished: false,
        }
    }

    /// Returns the duration of the transfer. The leader offers the snapshot once, so the receiver
    /// must never give up.
    fn run(mut self) -> Result<Span, &'static str> {
        let began = self.receiver.now;
        let id = self.take_snapshot(1);
        let source = member(2);
        let offer = Body::InstallSnapshot { id, source };
        let outputs = self.receiver.receive(2, LEADS, offer);
        self.follow_receiver(outputs);
        self.answer_requests();
        if self.is_overtaken {
            self.take_snapshot(2);
        }
        while !self.is_finished {
            if self.receiver.replica.diagnostics().receiving.is_none() {
                return Err("the receiver has given up");
            }
            let mut now = self.receiver.now + ROUND_TRIP;
            if self.requests.is_empty() {
                now = now.max(self.receiver.replica.next_deadline().unwrap());
            }
            self.source.now = now;
            self.receiver.now = now;
            let outputs = self.source.tell(Input::Tick);
            let deletes = |output: &_| matches!(output, Output::Job(SnapshotJob::Retain(_)));
            if outputs.iter().any(deletes) {
                return Err("the source has deleted the snapshot");
            }
            self.answer_requests();
            let outputs = self.receiver.beat();
            self.follow_receiver(outputs);
        }
        Ok(self.receiver.now - began)
    }

    fn take_snapshot(&mut self, value: u64) -> EntryId {
        let source = &mut self.source;
        source.write(value);
        let outputs = source.act(|replica, at| replica.snapshot(at, RequestId(100)));
        let snapshot = taken(&outputs).remove(0);
        let id = snapshot.id;
        source.tell(Input::SnapshotTaken { snapshot });
        id
    }

    /// All requests arrive before the disk of the source has read the first part.
    fn answer_requests(&mut self) {
        let requests = std::mem::take(&mut self.requests).into_iter();
        let mut outputs = Vec::new();
        for (session, body) in requests.take(self.answers_max) {
            outputs.extend(self.source.receive(2, session, body));
        }
        for output in outputs {
            let Output::Job(SnapshotJob::Read(read)) = output else {
                continue;
            };
            let total = self.file.len() as u64;
            let length = read.bytes_max.min(total - read.offset);
            let bytes = self.file.slice(..usize::try_from(length).unwrap());
            let chunk = Ok(Chunk { total, bytes });
            let source = &mut self.source;
            let outputs =
                source.act(|replica, at| replica.complete(at, SnapshotDone::Read(read, chunk)));
            for (_, session, body) in sent(&outputs) {
                if matches!(body, Body::SnapshotChunk { .. }) {
                    let outputs = self.receiver.receive(2, session, body);
                    self.follow_receiver(outputs);
                }
            }
        }
    }

    /// Sends the requests of the receiver, and plays its store.
    fn follow_receiver(&mut self, outputs: Vec<Output<Journal>>) {
        for (_, session, body) in sent(&outputs) {
            if matches!(body, Body::FetchSnapshot { .. }) {
                self.requests.push((session, body));
            }
        }
        for output in outputs {
            let receiver = &mut self.receiver;
            let further = match output {
                Output::Job(SnapshotJob::BeginReceive(id, total)) => receiver.act(|replica, at| {
                    replica.complete(at, SnapshotDone::ReceiveBegun(id, total, Ok(0)))
                }),
                Output::Job(SnapshotJob::Receive(id, offset, bytes)) => {
                    let end = offset + bytes.len() as u64;
                    receiver.act(|replica, at| {
                        replica.complete(at, SnapshotDone::Received(id, Ok(end)))
                    })
                }
                Output::Job(SnapshotJob::FinishReceive(_)) => {
                    self.is_finished = true;
                    continue;
                }
                _ => continue,
            };
            self.follow_receiver(further);
        }
    }
}

fn with_chunks_max(snapshot_chunks_max: u32) -> Options {
    Options {
        snapshot_chunks_max,
        ..Options::default()
    }
}

/// Returns the combinations of the lowest, a usual and the highest limits, with two timeouts.
fn settings() -> Vec<Options> {
    let mut all = Vec::new();
    for chunk_bytes in [1, 10_000, 8 * MIB] {
        for chunks_max in [1, 2, 128] {
            for millis in [100, 60_000] {
                let mut options = with_chunks_max(chunks_max);
                options.snapshot_chunk_bytes = chunk_bytes;
                options.check_invariants = false;
                options.set_election_timeout(Span::from_millis(millis));
                all.push(options);
            }
        }
    }
    all
}

/// Returns a transfer of enough bytes for some dozen parts.
fn of_many_parts(source: Options, receiver: Options) -> Transfer {
    let limits = [
        source.snapshot_chunk_bytes,
        receiver.snapshot_chunk_bytes,
        receiver.snapshot_bytes_per_timeout,
    ];
    let bytes = if limits.contains(&1) { 30 } else { 300_000 };
    Transfer::new(source, receiver, bytes)
}

/// Returns whether one timeout of the receiver is longer than the source waits for a request.
fn outwaits(receiver: Options, source: Options) -> bool {
    receiver.election_timeout > source.request_timeout
}

/// Regression: a source dropped the requests beyond its own limit, and the transfer began 58 times.
#[test]
fn a_lower_limit_of_parts_at_the_source_costs_no_time() {
    let duration = |source, receiver| {
        let transfer = Transfer::new(with_chunks_max(source), with_chunks_max(receiver), 8 * MIB);
        transfer.run().unwrap()
    };
    for (source, receiver) in [(1, 2), (2, 4), (1, 128)] {
        assert_eq!(duration(source, receiver), duration(receiver, receiver));
    }
}

/// A receiver with a low rate paused for so long that the source deleted the snapshot.
#[test]
fn a_transfer_finishes_with_any_two_settings() {
    for source in settings() {
        for mut receiver in settings() {
            for rate in [0, 1, 100_000, u64::MAX] {
                receiver.snapshot_bytes_per_timeout = rate;
                let mut transfer = of_many_parts(source, receiver);
                // No part is shorter than a byte, and this source keeps nothing for a minute.
                transfer.is_overtaken = rate != 1 || !outwaits(receiver, source);
                let result = transfer.run();
                assert!(
                    result.is_ok(),
                    "{result:?}: from {source:?} to {receiver:?}"
                );
            }
        }
    }
}

/// Release 0.1.2 drops the requests beyond its own `snapshot_chunks_max`.
#[test]
fn a_transfer_finishes_if_the_source_drops_requests() {
    for source in settings() {
        for receiver in settings() {
            let mut transfer = of_many_parts(source, receiver);
            transfer.answers_max = source.snapshot_chunks_max as usize;
            transfer.is_overtaken = !outwaits(receiver, source);
            let result = transfer.run();
            assert!(
                result.is_ok(),
                "{result:?}: from {source:?} to {receiver:?}"
            );
        }
    }
}
