//! A driver of a node that implements the whole contract in small steps, and can have one bug.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::replica::{decode_reply, encode_reply};
use raft_core::{
    Action, Body, Boot, Bytes, Entry, EntryId, Envelope, Event, Index, Input, LogReadOutcome,
    Member, Node, Options, Outcome, Payload, Persist, ReadLog, RequestId, Restored, RoleKind,
    Session, SnapshotMeta, SnapshotTicket, Status, Term, Time,
};
use raft_sim::conformance::{Capability, DiskFaults, Out, Runtime};

use super::Bug;
use super::store::Store;

type Snapshot = (SnapshotMeta, Vec<Vec<u8>>);

#[derive(Default)]
pub(super) struct Driver {
    bug: Bug,
    options: Options,
    store: Store,
    faults: DiskFaults,
    /// The writes that wait for space.
    blocked: VecDeque<Action>,
    node: Option<Node>,
    actions: VecDeque<Action>,
    /// The reports that wait for the next sync.
    written: Vec<Input>,
    /// The snapshot that is being fetched, and the time at which that fails.
    fetch: Option<(SnapshotTicket, EntryId, Time)>,
    reported_snapshot: Option<SnapshotMeta>,
    applied: Vec<Bytes>,
    last_applied: Index,
    /// Whether it lists `Capability::Reads`.
    lists_reads: bool,
    /// The reads that wait for an entry.
    reads: Vec<(RequestId, Index)>,
}

impl Driver {
    pub(super) fn new(bug: Bug) -> Self {
        Self {
            bug,
            ..Self::default()
        }
    }

    pub(super) fn with_reads(bug: Bug) -> Self {
        Self {
            lists_reads: true,
            ..Self::new(bug)
        }
    }

    fn answer_reads(&mut self, out: &mut Out) {
        if self.reads.is_empty() {
            return;
        }
        let reached = match self.bug {
            Bug::AnswersNoReads => return,
            Bug::AnswersAtReadReady => Index(u64::MAX),
            Bug::AnswersAtCommit => self.status().commit_index,
            _ => self.last_applied,
        };
        for (request, _) in self.reads.extract_if(.., |(_, index)| *index <= reached) {
            out.answer(request, self.applied.len());
        }
    }

    fn reads_locally(&self) -> bool {
        let leads = self.status().role == RoleKind::Leader;
        self.bug == Bug::ReadsLocally || (self.bug == Bug::LeaderReadsLocally && leads)
    }

    fn node(&mut self) -> &mut Node {
        self.node.as_mut().expect("the node runs")
    }

    /// Carries out an action, unless it is a write that fails or has to wait for space.
    fn attempt(&mut self, at: Time, action: Action, out: &mut Out) -> Option<Input> {
        let (Action::Persist(_) | Action::CompactLog(_) | Action::Wipe { .. }) = action else {
            return self.carry_out(at, action, out);
        };
        if !self.blocked.is_empty() || self.faults.grow_log().is_err() {
            match (self.bug, &action) {
                (Bug::FailsWhenFull, _) => return self.fail(),
                (Bug::DropsWritesWhenFull, Action::Persist(write)) => {
                    return Some(write.persisted());
                }
                _ => self.blocked.push_back(action),
            }
            return (self.bug != Bug::NeverReportsFull).then_some(Input::StorageFull);
        }
        if self.faults.write_log().is_ok() || self.bug == Bug::RepeatsFailedWrite {
            return self.carry_out(at, action, out);
        }
        match (self.bug, action) {
            (Bug::DropsWriteError, _) => None,
            (Bug::ReportsFailedWrite, Action::Persist(write)) => Some(write.persisted()),
            _ => self.fail(),
        }
    }

    fn fail(&mut self) -> Option<Input> {
        self.actions.clear();
        self.written.clear();
        Some(Input::StorageFailed)
    }

    fn sync(&mut self, at: Time) {
        let has_failed = self.faults.sync_log().is_err();
        match self.bug {
            _ if !has_failed => self.store.sync(),
            Bug::RetriesSync => self.faults.sync_log().expect("only one sync fails"),
            Bug::ReportsFailedSync => {}
            Bug::ReportsBeforeFailure => self.written.push(Input::StorageFailed),
            Bug::DropsSyncError => self.written.clear(),
            Bug::PanicsAtSyncError => panic!("the disk works"),
            _ => self.written = vec![Input::StorageFailed],
        }
        for input in std::mem::take(&mut self.written) {
            self.tell(at, Some(input));
        }
    }

    /// Carries out an action, and returns its completion if that can be reported now.
    fn carry_out(&mut self, at: Time, action: Action, out: &mut Out) -> Option<Input> {
        let bug = self.bug;
        match action {
            Action::Send(_) if bug == Bug::DropsMessages => {}
            Action::Send(envelope) => out.send(*envelope),
            Action::Persist(mut write) => {
                if bug == Bug::ReportsAnotherBoot {
                    write.boot = Boot(1);
                }
                let persisted = write.persisted();
                let skips_sync = skips_sync(bug, &write) && self.written.is_empty();
                self.store.persist(bug, write);
                if skips_sync {
                    return Some(persisted);
                }
                if bug == Bug::ReportsBeforeSync {
                    self.written.push(Input::Tick);
                    return Some(persisted);
                }
                self.written.push(persisted);
            }
            Action::CompactLog(log) => self.store.compact(bug, log),
            Action::Wipe { store } => {
                self.store.wipe(bug, store);
                match bug {
                    Bug::NeverReportsWiped => {}
                    Bug::ReportsWipedBeforeSync => return Some(Input::Wiped { store }),
                    _ => self.written.push(Input::Wiped { store }),
                }
            }
            Action::ReadLog(ReadLog { ticket, .. }) if self.faults.read_log().is_err() => {
                let outcome = LogReadOutcome::Damaged;
                return (bug != Bug::DropsReadError).then_some(Input::LogRead { ticket, outcome });
            }
            Action::ReadLog(read) if bug != Bug::IgnoresReadLog => return Some(self.read(read)),
            Action::Apply { entries } => return self.apply(&entries),
            Action::TakeSnapshot if bug != Bug::IgnoresTakeSnapshot => return self.take(),
            Action::RestoreSnapshot { snapshot } => return self.restore(snapshot.id),
            Action::ReceiveSnapshot {
                ticket,
                at_least,
                source,
            } => {
                self.fetch = Some((ticket, at_least, at + self.options.election_timeout));
                let (id, at_least, offset) = (None, at_least.index, 0);
                self.send(
                    source,
                    Body::FetchSnapshot {
                        id,
                        at_least,
                        offset,
                    },
                );
            }
            Action::Resolve {
                request,
                outcome: Outcome::ReadReady(index),
            } => self.reads.push((request, index)),
            Action::Resolve { request, outcome } => {
                let is_committed = matches!(outcome, Outcome::Committed(_))
                    || (bug == Bug::AcknowledgesUnknown && matches!(outcome, Outcome::Unknown));
                if (is_committed || bug == Bug::AcknowledgesAll) && bug != Bug::AcknowledgesNothing
                {
                    out.acknowledge(request);
                }
            }
            _ => {}
        }
        None
    }

    fn read(&self, read: ReadLog) -> Input {
        let from = read.from.0 + u64::from(self.bug == Bug::ReadsFromNextEntry);
        let tables = &self.store.tables;
        let stored = tables.entries.range(from..).map(|(_, entry)| entry.clone());
        let state = tables.state.as_ref().expect("the store was started");
        let mut outcome = state.read(&read, stored);
        if let (Bug::ReadsCutCommands, LogReadOutcome::Entries(entries)) = (self.bug, &mut outcome)
        {
            for entry in entries {
                if let Payload::Command(command) = &mut entry.payload {
                    command.truncate(7);
                }
            }
        }
        let ticket = read.ticket;
        Input::LogRead { ticket, outcome }
    }

    fn apply(&mut self, entries: &[Entry]) -> Option<Input> {
        for entry in entries {
            if let Payload::Command(command) = &entry.payload {
                self.applied.push(command.clone());
            }
            self.last_applied = entry.id.index;
        }
        if self.bug == Bug::AppliesTwice {
            self.applied.extend(self.applied.last().cloned());
        }
        let index = self.last_applied;
        (self.bug != Bug::NeverReportsApplied).then_some(Input::Applied { index })
    }

    fn take(&mut self) -> Option<Input> {
        let mut index = self.last_applied;
        if self.bug == Bug::LabelsSnapshotTooEarly && !self.applied.is_empty() {
            index = index.previous();
        }
        let snapshot = self.node().snapshot_meta(index)?;
        if self.faults.write_snapshot().is_err() {
            if self.bug == Bug::ReportsFailedSnapshot {
                return Some(Input::SnapshotTaken { snapshot });
            }
            self.actions.push_back(Action::TakeSnapshot);
            return None;
        }
        let commands = self.applied.iter().map(|command| command.to_vec());
        let value = encode_reply::<Snapshot>(&(snapshot.clone(), commands.collect()));
        if self.bug == Bug::RemovesOldSnapshotEarly {
            self.store.snapshots.clear();
        }
        let is_synced = self.bug != Bug::SyncsNoTakenSnapshot;
        self.store.snapshots.insert(snapshot.id, (value, is_synced));
        Some(Input::SnapshotTaken { snapshot })
    }

    fn restore(&mut self, id: EntryId) -> Option<Input> {
        if self.faults.read_snapshot().is_err() {
            self.last_applied = id.index;
            return Some(match self.bug {
                Bug::ReportsFailedRestore => Input::SnapshotRestored { id },
                _ => Input::SnapshotDamaged { id },
            });
        }
        let Some((value, _)) = self.store.snapshots.get(&id) else {
            return Some(Input::SnapshotDamaged { id });
        };
        let (_, commands): Snapshot = decode_reply(value).expect("it was encoded");
        if self.bug != Bug::RestoreMerges {
            self.applied.clear();
        }
        if self.bug != Bug::RestoreLoadsNothing {
            self.applied.extend(commands.into_iter().map(Bytes::from));
        }
        self.last_applied = id.index;
        (self.bug != Bug::NeverReportsRestored).then_some(Input::SnapshotRestored { id })
    }

    fn send(&mut self, to: Member, body: Body) {
        let status = self.status();
        let (from, boot, term, session) = (
            status.identity,
            status.boot,
            status.term,
            Session::default(),
        );
        let envelope = Envelope {
            from,
            boot,
            to,
            term,
            session,
            body,
        };
        self.actions.push_back(Action::Send(Box::new(envelope)));
    }

    /// Handles the transfer of a snapshot, which is one chunk.
    fn transfer(&mut self, envelope: &Envelope) -> Option<Input> {
        if let Body::SnapshotChunk { id, bytes, .. } = &envelope.body {
            let (ticket, ..) = self
                .fetch
                .take_if(|(_, at_least, _)| at_least.index <= id.index)?;
            let is_synced = self.bug != Bug::SyncsNoReceivedSnapshot;
            self.store.snapshots.insert(*id, (bytes.clone(), is_synced));
            let (mut snapshot, _): Snapshot = decode_reply(bytes).expect("it was encoded");
            if self.bug == Bug::TransfersNoTerm {
                snapshot.term = Term(0);
            }
            if self.bug == Bug::TransfersNoAddresses {
                Arc::make_mut(&mut snapshot.configuration).addresses.clear();
            }
            return Some(Input::SnapshotReceived { ticket, snapshot });
        }
        let id = self.status().snapshot?;
        let bytes = self.store.snapshots.get(&id)?.0.clone();
        let (offset, total) = (0, bytes.len() as u64);
        self.send(
            envelope.from.member,
            Body::SnapshotChunk {
                id,
                offset,
                total,
                bytes,
            },
        );
        None
    }

    fn tell(&mut self, at: Time, input: Option<Input>) {
        if let Some(input) = input {
            if let Input::SnapshotTaken { snapshot } | Input::SnapshotReceived { snapshot, .. } =
                &input
            {
                self.reported_snapshot = Some(snapshot.clone());
            }
            self.node().handle(Event { at, input });
        }
    }
}

fn skips_sync(bug: Bug, write: &Persist) -> bool {
    let is_bare = write.entries.is_empty() && write.snapshot.is_none() && write.identity.is_none();
    let votes = write
        .hard_state
        .as_ref()
        .is_some_and(|state| state.voted_for.is_some());
    is_bare && (bug == Bug::SyncsOnlyEntries || (bug == Bug::SyncsNoVote && votes))
}

impl Runtime for Driver {
    fn parts(&self) -> &[Capability] {
        if self.lists_reads {
            Capability::ALL_WITH_READS
        } else {
            Capability::ALL
        }
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
    }

    fn set_disk_faults(&mut self, faults: DiskFaults) {
        self.faults = faults;
    }

    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String> {
        let mut halts = false;
        match self.faults.read_log() {
            Err(_) if self.bug == Bug::StartsEmptyAfterReadError => self.store = Store::default(),
            Err(_) if self.bug == Bug::HaltsAfterReadErrorInStart => halts = true,
            read => read.map_err(|error| error.to_string())?,
        }
        let restored = self
            .store
            .start(self.bug, new, self.options.tail_bytes_max)?;
        let at = if self.bug == Bug::StartsAtTimeZero {
            Time(0)
        } else {
            at
        };
        let node = Node::new(at, self.options, restored, seed);
        self.node = Some(node.map_err(|error| error.to_string())?);
        if halts {
            let input = Input::StorageFailed;
            self.handle(Event { at, input });
        }
        Ok(())
    }

    fn status(&self) -> Status<'_> {
        self.node.as_ref().expect("the node runs").status()
    }

    fn next_deadline(&self) -> Option<Time> {
        let deadline = self.node.as_ref()?.next_deadline();
        deadline.filter(|_| self.bug != Bug::HasNoDeadline)
    }

    fn handle(&mut self, Event { at, input }: Event) {
        let input = match input {
            Input::Receive(envelope) if envelope.body.is_between_replicas() => {
                self.transfer(&envelope)
            }
            Input::Receive(_) if self.bug == Bug::IgnoresMessages => None,
            Input::Read { request, .. } if self.reads_locally() => {
                self.reads.push((request, Index(0)));
                None
            }
            Input::Tick if self.bug == Bug::DropsTicks => None,
            Input::Propose { .. } if self.bug == Bug::Panics => panic!("the queue is closed"),
            other => Some(other),
        };
        self.tell(at, input);
        if self.bug != Bug::NeverReportsFailedFetch {
            let failed = self.fetch.take_if(|(.., end)| *end <= at);
            self.tell(
                at,
                failed.map(|(ticket, ..)| Input::SnapshotFailed { ticket }),
            );
        }
    }

    fn take_snapshot(&mut self, _at: Time) {
        self.actions.push_back(Action::TakeSnapshot);
    }

    fn reported_snapshot(&self) -> Option<&SnapshotMeta> {
        self.reported_snapshot.as_ref()
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        self.answer_reads(out);
        if !self.blocked.is_empty() && self.faults.grow_log().is_ok() {
            self.blocked.append(&mut self.actions);
            std::mem::swap(&mut self.blocked, &mut self.actions);
            let is_reported = self.bug != Bug::NeverReportsAvailable;
            self.tell(at, is_reported.then_some(Input::StorageAvailable));
        }
        let action = match self.bug {
            Bug::ReversesActions => self.actions.pop_back(),
            _ => self.actions.pop_front(),
        };
        if let Some(action) = action {
            let completion = self.attempt(at, action, out);
            self.tell(at, completion);
            return true;
        }
        let mut actions = Vec::new();
        if self.bug != Bug::NeverDrains {
            self.node().drain(&mut actions);
        }
        self.actions.extend(actions);
        if self.actions.is_empty() && !self.written.is_empty() {
            self.sync(at);
            return true;
        }
        !self.actions.is_empty() || self.bug == Bug::IsAlwaysBusy
    }

    fn applied(&self) -> &[Bytes] {
        &self.applied
    }

    fn lose_power(&mut self, pattern: u64) {
        let mut store = std::mem::take(&mut self.store);
        store.lose_power(pattern);
        let options = self.options;
        *self = Self {
            options,
            store,
            faults: self.faults.clone(),
            lists_reads: self.lists_reads,
            ..Self::new(self.bug)
        };
    }
}
