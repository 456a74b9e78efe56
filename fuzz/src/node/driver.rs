//! A driver that completes the actions of a node when the input says so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use arbitrary::Unstructured;
use raft_core::{
    Action, Boot, Bytes, ClusterId, Configuration, Consistency, Entry, Event, GroupId, Identity,
    Index, Input, LinkState, LogReadOutcome, Node, Options, PersistId, ReadLog, RequestId,
    Restored, SnapshotMeta, SnapshotTicket, Span, StorageId, Time,
};

use super::words::{change, id, member, message};

/// Upper bound on the actions after one event. Correct nodes stay far below: a few for each request and peer.
const ACTIONS_MAX: usize = 300;
/// Number of sent messages that peers may still answer.
const ASKED_MAX: usize = 8;
const REQUESTS_MAX: u32 = 16;

/// Actions of the log, to report when they are complete.
enum Lane {
    Persisted(StorageId, Boot, PersistId),
    Wiped(StorageId),
}

/// Actions of the state machine, to report when they are complete.
enum State {
    Applied(Index),
    Restored(SnapshotMeta),
}

pub(super) struct Driver {
    node: Node,
    now: Time,
    lane: VecDeque<Lane>,
    state: VecDeque<State>,
    reads: VecDeque<ReadLog>,
    ticket: SnapshotTicket,
    log: BTreeMap<Index, Entry>,
    asked: VecDeque<raft_core::Envelope>,
    open: BTreeSet<RequestId>,
    requests: u64,
    is_hosted: bool,
}

impl Driver {
    pub(super) fn new(is_hosted: bool) -> Self {
        let options = Options {
            check_invariants: true,
            requests_max: REQUESTS_MAX,
            command_bytes_max: 1_000,
            append_bytes_max: 500,
            tail_bytes_max: 300,
            compact_keep_bytes: 0,
            inflight_persists_max: 3,
            // A node with leases ignores claims.
            lease_promise: Span::from_millis(if is_hosted { 0 } else { 100 }),
            ..Options::default()
        };
        let identity = Identity {
            group: GroupId(0),
            cluster: ClusterId(1),
            member: member(1),
        };
        let restored = Restored::new(identity, Configuration::of_voters((1..=3).map(member)));
        let now = Time(1_000_000_000);
        Self {
            node: Node::new(now, options, restored, 0).expect("the options are legal"),
            now,
            lane: VecDeque::new(),
            state: VecDeque::new(),
            reads: VecDeque::new(),
            ticket: SnapshotTicket(0),
            log: BTreeMap::new(),
            asked: VecDeque::new(),
            open: BTreeSet::new(),
            requests: 0,
            is_hosted,
        }
    }

    /// Lets one event happen.
    pub(super) fn happen(&mut self, choices: &mut Unstructured<'_>) -> arbitrary::Result<()> {
        let last = if self.is_hosted { 17 } else { 15 };
        let input = match choices.int_in_range(0..=last)? {
            0..=4 => {
                let answered = choices.int_in_range(0..=self.asked.len())?;
                let answered = self.asked.get(answered);
                Some(Input::Receive(Box::new(message(
                    choices,
                    &self.node.status(),
                    answered,
                )?)))
            }
            5..=7 => self.lane.pop_front().map(|done| match done {
                Lane::Persisted(store, boot, id) => Input::Persisted { store, boot, id },
                Lane::Wiped(store) => Input::Wiped { store },
            }),
            8 => self.state.pop_front().map(|done| match done {
                State::Applied(index) => Input::Applied { index },
                State::Restored(snapshot) => Input::SnapshotRestored { id: snapshot.id },
            }),
            9 => self.reads.pop_front().map(|read| self.read(&read)),
            10 => self.snapshot(choices)?,
            11 => {
                let due = self.node.next_deadline().filter(|due| due.0 < u64::MAX);
                self.now = due.unwrap_or(self.now).max(self.now);
                Some(Input::Tick)
            }
            12 | 13 => Some(self.request(choices)?),
            14 => {
                let peer = member(choices.int_in_range(1..=4)?);
                Some(match choices.int_in_range(0..=3)? {
                    0 => Input::PeerUnreachable { peer },
                    1 => Input::PeerDown { peer },
                    2 => Input::StorageFull,
                    _ => Input::StorageAvailable,
                })
            }
            15 => Some(Input::Campaign),
            _ => Some(self.of_host(choices)?),
        };
        if let Some(input) = input {
            self.step(input);
        }
        Ok(())
    }

    /// Fails the storage, after which every open request must have had its outcome.
    pub(super) fn end(mut self) {
        self.step(Input::StorageFailed);
        assert!(
            self.open.is_empty(),
            "requests without an outcome: {:?}",
            self.open
        );
    }

    /// Returns an input that only a host with many groups gives.
    fn of_host(&self, choices: &mut Unstructured<'_>) -> arbitrary::Result<Input> {
        Ok(match choices.int_in_range(0..=7)? {
            0 => Input::PostponeCampaign,
            1 => Input::ReleaseMemory,
            2 => Input::Throttle {
                is_throttled: choices.arbitrary()?,
            },
            3 => Input::Bootstrap {
                cluster: ClusterId(choices.int_in_range(0..=2)?),
                voters: (1..=choices.int_in_range(0..=3)?).map(member).collect(),
                versions: raft_core::Versions::of_program(0),
            },
            _ => Input::Link {
                peer: member(choices.int_in_range(1..=4)?),
                term: self.node.status().term,
                state: *choices.choose(&[LinkState::Claimed, LinkState::Up, LinkState::Down])?,
                heard: Time(self.now.0 - choices.int_in_range(0..=2)? * 200_000_000),
            },
        })
    }

    fn step(&mut self, input: Input) {
        let at = self.now;
        let actions = self.node.step(Event { at, input });
        assert!(actions.len() <= ACTIONS_MAX, "{} actions", actions.len());
        for action in actions {
            self.take(action);
        }
        let status = self.node.status();
        assert!(
            status.pending_requests <= REQUESTS_MAX,
            "it accepts an unlimited number of requests"
        );
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Send(envelope) => {
                self.asked.push_back(*envelope);
                if self.asked.len() > ASKED_MAX {
                    self.asked.pop_front();
                }
            }
            Action::Persist(persist) => {
                if let Some(first) = persist.entries.first() {
                    self.log.split_off(&first.id.index);
                }
                self.log.extend(
                    persist
                        .entries
                        .iter()
                        .map(|entry| (entry.id.index, entry.clone())),
                );
                self.lane
                    .push_back(Lane::Persisted(persist.store, persist.boot, persist.id));
            }
            Action::Wipe { store } => self.lane.push_back(Lane::Wiped(store)),
            Action::Apply { entries } => {
                let last = entries.last().expect("at least one entry");
                self.state.push_back(State::Applied(last.id.index));
            }
            Action::RestoreSnapshot { snapshot } => self.state.push_back(State::Restored(snapshot)),
            Action::ReadLog(read) => self.reads.push_back(read),
            Action::ReceiveSnapshot { ticket, .. } => self.ticket = ticket,
            Action::Resolve { request, outcome } => {
                assert!(
                    self.open.remove(&request),
                    "{request:?} has another outcome: {outcome:?}"
                );
            }
            _ => {}
        }
    }

    fn read(&self, read: &ReadLog) -> Input {
        let found = self
            .log
            .range(read.from..=read.to)
            .map(|(_, entry)| entry.clone());
        let found: Vec<Entry> = found.take(3).collect();
        let whole = found
            .first()
            .is_some_and(|first| first.id.index == read.from);
        Input::LogRead {
            ticket: read.ticket,
            outcome: if whole {
                LogReadOutcome::Entries(found)
            } else {
                LogReadOutcome::Compacted
            },
        }
    }

    /// Reports a snapshot as taken, as received or as failed.
    fn snapshot(&mut self, choices: &mut Unstructured<'_>) -> arbitrary::Result<Option<Input>> {
        let status = self.node.status();
        Ok(match choices.int_in_range(0..=2)? {
            0 => {
                let own = self.node.snapshot_meta(status.last_applied);
                own.map(|snapshot| Input::SnapshotTaken { snapshot })
            }
            1 => Some(Input::SnapshotReceived {
                ticket: self.ticket,
                snapshot: SnapshotMeta {
                    id: id(choices, &status)?,
                    term: status.term,
                    configured: raft_core::EntryId::ZERO,
                    configuration: Configuration::of_voters((1..=3).map(member)).into(),
                },
            }),
            _ => Some(Input::SnapshotFailed {
                ticket: self.ticket,
            }),
        })
    }

    fn request(&mut self, choices: &mut Unstructured<'_>) -> arbitrary::Result<Input> {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.open.insert(request);
        Ok(match choices.int_in_range(0..=7)? {
            0..=2 => Input::Propose {
                request,
                command: Bytes::from(vec![7; choices.int_in_range(0..=1_100)?]),
            },
            3 => Input::Read {
                request,
                consistency: Consistency::Linearizable,
            },
            4 => Input::Read {
                request,
                consistency: Consistency::Lease,
            },
            5 => Input::ChangeMembership {
                request,
                change: change(choices)?,
            },
            6 => Input::TransferLeadership {
                request,
                to: Some(member(choices.int_in_range(1..=4)?).node),
            },
            _ => Input::StepDown { request },
        })
    }
}
