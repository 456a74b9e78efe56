//! The replica under test, number 1.

use raft_core::replica::{
    Command, FrozenState, Output, Replica, ReplicaInput, ReplicaOptions, ReplicatedRequest,
    RequestError, Serde, Setting, SnapshotJob, SnapshotRefusal, StateMachine, Task,
};
use raft_core::wal::SnapshotError;
use raft_core::{
    Action, Body, Boot, ClusterId, Configuration, Entry, EntryId, Envelope, Event, GroupId,
    Identity, Index, Input, Member, NodeId, Options, Payload, RequestId, Restored, Round, Session,
    SnapshotMeta, Span, StorageId, Term, Time,
};

use super::journal::Journal;

pub(crate) fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(u128::from(node) + 100),
    }
}

pub(crate) const fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

pub(crate) fn command(index: u64) -> Entry {
    let command = Command::encode(&Serde(index));
    Entry {
        id: id(1, index),
        payload: Payload::Command(ReplicatedRequest::Plain(command).encode()),
    }
}

/// Returns an append from the leader of term 1.
pub(crate) fn append(previous: EntryId, commit: u64, entries: Vec<Entry>) -> Body {
    Body::AppendEntries {
        previous,
        commit: Index(commit),
        entries: entries.into(),
    }
}

/// Returns the session of a follower's message with proposals in term 1. It need not wait for an
/// earlier message, because the sequence in its upper 32 bits names none.
pub(crate) const fn proposals_session(counter: u64) -> Session {
    Session {
        term: Term(1),
        added: Index(u64::MAX << 37 | 1 << 32),
        counter,
    }
}

/// The session of a request for a part of a snapshot, of at most 1,000 bytes.
pub(crate) const FETCHES: Session = Session {
    term: Term(0),
    added: Index(1_000),
    counter: 1,
};

/// The session of the leader of term 1 with each of its followers.
pub(crate) const LEADS: Session = Session {
    term: Term(1),
    added: Index(0),
    counter: 0,
};

/// Returns the error of a job whose snapshot does not exist.
pub(crate) fn missing() -> SnapshotError {
    let name = "snapshot".into();
    SnapshotError::Missing { name }
}

/// Returns the options of a replica that leaves the calls of its state machine to the driver, or not.
pub(crate) fn deferring(defers_calls: bool, options: Options) -> ReplicaOptions {
    ReplicaOptions {
        defers_calls,
        ..options.into()
    }
}

pub(crate) struct Subject<S: StateMachine> {
    pub(crate) replica: Replica<S>,
    pub(crate) now: Time,
    /// Whether the disk accepts writes without completing them.
    pub(crate) stalls: bool,
    /// The deferred calls of the state machine that the test has not run yet.
    pub(crate) task: Option<Task<S>>,
    /// The latest state that the replica wants hashed.
    pub(crate) frozen: Option<FrozenState<S::Image>>,
    /// The notices, exports and verdicts, and changes of whether the replica can compact its log.
    pub(crate) reports: Vec<Output<S>>,
    /// Reports all writes so far as durable.
    pub(crate) written: Option<Input>,
    /// Rounds of heartbeats that the leader has sent.
    rounds: u64,
}

impl<S: StateMachine> Subject<S> {
    fn new(options: impl Into<ReplicaOptions>, configuration: Configuration, machine: S) -> Self {
        Self::with_log(options, configuration, machine, &[])
    }

    fn with_log(
        options: impl Into<ReplicaOptions>,
        configuration: Configuration,
        machine: S,
        log: &[Entry],
    ) -> Self {
        let identity = Identity {
            group: GroupId(0),
            cluster: ClusterId(1),
            member: member(1),
        };
        let mut restored = Restored::new(identity, configuration);
        for entry in log {
            restored.terms.append(entry.id);
            restored.tail.push(entry.clone());
        }
        Self::of_store(options, restored, machine)
    }

    pub(crate) fn of_store(
        options: impl Into<ReplicaOptions>,
        restored: Restored,
        machine: S,
    ) -> Self {
        let now = Time(1_000_000_000);
        Self {
            replica: Replica::new(now, options, restored, machine, 0).unwrap(),
            now,
            stalls: false,
            task: None,
            frozen: None,
            reports: Vec::new(),
            written: None,
            rounds: 0,
        }
    }

    /// Returns the only voter as the leader of term 1 with its first entry applied. Nodes 2 and 3 are learners.
    pub(crate) fn leader(options: impl Into<ReplicaOptions>, machine: S) -> Self {
        let configuration = Configuration {
            learners: [2, 3].map(member).into(),
            ..Configuration::of_voters([member(1)])
        };
        let mut subject = Self::new(options, configuration, machine);
        subject.tell(Input::Campaign);
        subject.run_tasks();
        assert_eq!(subject.replica.status().last_applied, Index(1));
        subject
    }

    /// Returns such a leader of a cluster from an earlier release, whose log has no agreement. Its
    /// own first entry is the second one.
    pub(crate) fn leader_without_agreement(machine: S) -> Self {
        let configuration = Configuration {
            learners: [2, 3].map(member).into(),
            ..Configuration::of_voters([member(1)])
        };
        let (id, payload) = (id(0, 1), Payload::Noop);
        let log = [Entry { id, payload }];
        let mut subject = Self::with_log(Options::default(), configuration, machine, &log);
        subject.tell(Input::Campaign);
        subject.run_tasks();
        assert_eq!(subject.replica.status().last_applied, Index(2));
        subject
    }

    /// Returns one of three voters, with an empty log. Node 2 is the leader of term 1.
    pub(crate) fn follower(options: impl Into<ReplicaOptions>, machine: S) -> Self {
        let configuration = Configuration::of_voters([1, 2, 3].map(member));
        let mut subject = Self::new(options, configuration, machine);
        subject.beat();
        subject.run_tasks();
        subject
    }

    /// Acts on the replica, then drains it until the disk is idle.
    pub(crate) fn act(&mut self, act: impl FnOnce(&mut Replica<S>, Time)) -> Vec<Output<S>> {
        act(&mut self.replica, self.now);
        let mut outputs = Vec::new();
        loop {
            let mut drained = Vec::new();
            self.replica.drain(&mut drained);
            outputs.extend(drained.into_iter().filter_map(|output| self.keep(output)));
            if self.stalls {
                return outputs;
            }
            let Some(input) = self.written.take() else {
                return outputs;
            };
            let at = self.now;
            self.replica.handle(Event { at, input });
        }
    }

    /// Keeps what a driver would act on later. Returns any other output, and writes.
    fn keep(&mut self, output: Output<S>) -> Option<Output<S>> {
        match output {
            Output::Action(Action::Persist(ref persist)) => {
                self.written = Some(persist.persisted());
                return Some(output);
            }
            Output::Call(task) => self.task = Some(task),
            Output::Job(SnapshotJob::Hash(state)) => self.frozen = Some(state),
            Output::Job(SnapshotJob::StoreVerdict(..))
            | Output::Notice(_)
            | Output::Exported(_)
            | Output::CanCompact(_) => self.reports.push(output),
            other => return Some(other),
        }
        None
    }

    /// Runs deferred calls until none is due.
    pub(crate) fn run_tasks(&mut self) -> Vec<Output<S>> {
        let mut outputs = Vec::new();
        while let Some(task) = self.task.take() {
            outputs.extend(self.act(|replica, at| replica.complete(at, task.run())));
        }
        outputs
    }

    pub(crate) fn set(&mut self, setting: Setting) {
        self.replica.report(self.now, ReplicaInput::Set(setting));
    }

    pub(crate) fn tell(&mut self, input: Input) -> Vec<Output<S>> {
        self.act(|replica, at| replica.handle(Event { at, input }))
    }

    /// Completes the pending writes of a stalled disk.
    pub(crate) fn resume(&mut self) -> Vec<Output<S>> {
        self.stalls = false;
        self.act(|_, _| {})
    }

    pub(crate) fn receive(&mut self, from: u64, session: Session, body: Body) -> Vec<Output<S>> {
        self.receive_of(Boot(1), from, session, body)
    }

    /// Receives a message that a node sent in this boot.
    pub(crate) fn receive_of(
        &mut self,
        boot: Boot,
        from: u64,
        session: Session,
        body: Body,
    ) -> Vec<Output<S>> {
        self.tell(Self::message(boot, from, session, body))
    }

    pub(crate) fn message(boot: Boot, from: u64, session: Session, body: Body) -> Input {
        let envelope = Envelope {
            from: Identity {
                group: GroupId(0),
                cluster: ClusterId(1),
                member: member(from),
            },
            boot,
            to: member(1),
            term: Term(1),
            session,
            body,
        };
        Input::Receive(Box::new(envelope))
    }

    /// Receives a heartbeat from node 2.
    pub(crate) fn beat(&mut self) -> Vec<Output<S>> {
        self.rounds += 1;
        let body = Body::Heartbeat {
            commit: Index(0),
            read_index: Index(0),
            round: Round(self.rounds),
            promise: Span(0),
            priority: 1,
        };
        self.receive(2, LEADS, body)
    }

    /// Advances the time with regular heartbeats from node 2.
    pub(crate) fn follow_for(&mut self, span: Span) -> Vec<Output<S>> {
        let end = self.now + span;
        let mut outputs = Vec::new();
        while self.now < end {
            self.now = end.min(self.now + Options::default().heartbeat_interval);
            outputs.extend(self.beat());
            outputs.extend(self.tell(Input::Tick));
        }
        outputs
    }
}

impl Subject<Journal> {
    /// Proposes a command in a request of the same number.
    pub(crate) fn write(&mut self, value: u64) -> Vec<Output<Journal>> {
        self.act(|replica, at| replica.propose(at, RequestId(value), &Serde(value)))
    }
}

/// Returns the messages in these outputs: the target, the session and the body.
pub(crate) fn sent<S: StateMachine>(outputs: &[Output<S>]) -> Vec<(u64, Session, Body)> {
    let sent = outputs.iter().filter_map(|output| match output {
        Output::Action(Action::Send(envelope)) => Some(envelope),
        _ => None,
    });
    sent.map(|envelope| (envelope.to.node.0, envelope.session, envelope.body.clone()))
        .collect()
}

/// Returns the session of the last message of this kind.
pub(crate) fn asked<S: StateMachine>(
    outputs: &[Output<S>],
    kind: impl Fn(&Body) -> bool,
) -> Session {
    let mut asked = sent(outputs).into_iter().rev();
    asked.find(|(_, _, body)| kind(body)).unwrap().1
}

pub(crate) fn replies<S: StateMachine<Reply = usize>>(
    outputs: &[Output<S>],
) -> Vec<(u64, Result<usize, RequestError>)> {
    let replies = outputs.iter().filter_map(|output| match output {
        Output::Reply { request, result } => Some((request.0, *result)),
        _ => None,
    });
    replies.collect()
}

/// Returns the snapshots to write.
pub(crate) fn taken<S: StateMachine>(outputs: &[Output<S>]) -> Vec<SnapshotMeta> {
    let taken = outputs.iter().filter_map(|output| match output {
        Output::Job(SnapshotJob::Take(snapshot, _)) => Some(snapshot.clone()),
        _ => None,
    });
    taken.collect()
}

/// Returns the results of snapshot requests.
pub(crate) fn snapshot_results<S: StateMachine>(
    outputs: &[Output<S>],
) -> Vec<(u64, Result<EntryId, SnapshotRefusal>)> {
    let results = outputs.iter().filter_map(|output| match output {
        Output::Snapshot { request, result } => Some((request.0, *result)),
        _ => None,
    });
    results.collect()
}
