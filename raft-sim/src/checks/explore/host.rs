//! A node with its disk and its state machine, and the events that can happen to it.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "only some actions and outcomes are possible within the bounds"
)]

use std::collections::VecDeque;

use raft_core::{
    Action, AppendOutcome, Body, Boot, Bytes, Consistency, Entry, Envelope, Event, Extension,
    Identity, Index, Input, LogReadOutcome, Member, MemberChange, MembershipChange, Node, NodeId,
    Options, Outcome, Payload, Persist, Readiness, RequestId, Session, SnapshotMark,
    SnapshotTicket, Span, Term, Time,
};

use super::names::{ELECTION_TIMEOUT, EPOCH, member, number_of};
use super::store::{File, Store};
use crate::judge::{Invariant, Violation};

/// A time that no clock here reaches.
const NEVER: Span = Span(1 << 61);

/// An event on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The message with this id arrives.
    Message(u32),
    /// The next timer expires: an election timeout, or a leader's heartbeat timer.
    Ticked,
    /// The node receives nothing for almost an election timeout.
    Waited,
    /// The node leads, and receives nothing for longer than an election timeout.
    Deserted,
    /// The oldest pending write becomes durable, and the node is notified.
    Written,
    /// A client or an operator sends a request.
    Asked(Wish),
}

/// A request to a node; only leaders receive them, except for `Snapshot`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// A command with this number, from 1.
    Command(u8),
    /// A linearizable read.
    Read,
    /// A leadership transfer to the node with this index.
    Transfer(u8),
    /// The removal of the node with this index.
    Removal(u8),
    /// A snapshot of the state machine, on any node.
    Snapshot,
}

impl Wish {
    /// Returns a number that is unique for each request. That of a command is its own.
    pub(super) const fn number(self) -> u64 {
        match self {
            Self::Command(number) => number as u64,
            Self::Read => 100,
            Self::Transfer(place) => 101 + place as u64,
            Self::Removal(place) => 110 + place as u64,
            Self::Snapshot => 120,
        }
    }

    /// Returns the input for the node; `None` if there is nothing to snapshot.
    fn input(self, node: &Node) -> Option<Input> {
        let request = RequestId(self.number());
        Some(match self {
            Self::Command(_) => Input::Propose {
                request,
                command: command(request),
            },
            Self::Snapshot => Input::SnapshotTaken {
                snapshot: node.snapshot_meta(node.status().last_applied)?,
            },
            Self::Read => Input::Read {
                request,
                consistency: Consistency::Linearizable,
            },
            Self::Transfer(place) => Input::TransferLeadership {
                request,
                to: Some(member(place).node),
            },
            Self::Removal(place) => {
                let node = member(place).node;
                let change = MembershipChange::new([MemberChange::Remove { node }]);
                Input::ChangeMembership { request, change }
            }
        })
    }
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Host {
    pub(super) node: Node,
    pub(super) store: Store,
    /// Pending writes, oldest first.
    writes: VecDeque<Persist>,
    /// Expected snapshot, with the index that it must include.
    fetches: Option<(SnapshotTicket, Index)>,
    /// Received snapshots that are not installed yet.
    arrived: Vec<File>,
}

/// A message in flight.
#[derive(Clone, Debug, Hash)]
pub(super) struct Parcel {
    pub(super) envelope: Envelope,
    /// Contents of a `SnapshotChunk`: here, snapshots are sent in one piece.
    file: Option<File>,
}

impl Parcel {
    /// Returns the message as it is printed, with nodes numbered from 1.
    pub(super) fn told(&self) -> Envelope {
        let plain = |member: Member| Member {
            node: number_of(member),
            ..member
        };
        let mut envelope = self.envelope.clone();
        envelope.from.member = plain(envelope.from.member);
        envelope.to = plain(envelope.to);
        if let Body::InstallSnapshot { source, .. } = &mut envelope.body {
            *source = plain(*source);
        }
        envelope
    }
}

/// Outputs of a node after an event.
#[derive(Debug, Default)]
pub(super) struct Said {
    pub(super) sent: Vec<Parcel>,
    /// Number of the rejected command, or 0.
    pub(super) refused: u8,
    /// Index of an answered read.
    pub(super) read: Option<u8>,
    /// Whether another node's snapshot replaced the log.
    pub(super) installed: bool,
    pub(super) violation: Option<Violation>,
}

impl Said {
    fn send(&mut self, envelope: Envelope, file: Option<File>) {
        self.sent.push(Parcel { envelope, file });
    }

    /// Appends later outputs.
    pub(super) fn and(&mut self, later: Self) {
        self.sent.extend(later.sent);
        self.refused = self.refused.max(later.refused);
        self.read = self.read.or(later.read);
        self.installed |= later.installed;
        self.violation = self.violation.take().or(later.violation);
    }
}

/// Returns the answer to a leader's question that the member can serve. The explorer gives it at
/// once. Any other answer only delays a change, so it would add states, but no path to a violation.
fn ready(question: &Envelope, stamp: Time) -> Envelope {
    let readiness = Readiness::Ready;
    let (session, body) = Extension::Readiness { stamp, readiness }.encode(question.boot);
    Envelope {
        from: Identity {
            member: question.to,
            ..question.from
        },
        boot: Boot(question.session.counter),
        to: question.from.member,
        term: question.term,
        session,
        body,
    }
}

/// Returns the command of a request.
fn command(request: RequestId) -> Bytes {
    Bytes::copy_from_slice(&request.0.to_le_bytes())
}

/// Returns options that disable most timeouts.
pub(super) fn options() -> Options {
    Options {
        heartbeat_interval: Span(1),
        election_timeout: ELECTION_TIMEOUT,
        request_timeout: NEVER,
        disk_stall_timeout: NEVER,
        catch_up_timeout: NEVER,
        session_timeout: NEVER,
        // Compact the log as soon as there is a snapshot.
        compact_keep_bytes: 0,
        compact_wait_bytes_max: 0,
        // The explorer checks the invariants itself.
        check_invariants: false,
        ..Options::default()
    }
}

impl Host {
    /// Creates a node of a new cluster with `nodes` voters.
    pub(super) fn new(place: u8, nodes: u8) -> Self {
        let store = Store::new(place, nodes);
        let identity = store.identity;
        let mut host = Self::start(EPOCH, store);
        // All nodes have exchanged a message. Otherwise the order of first contacts would create further states.
        for peer in (0..nodes).filter(|peer| *peer != place) {
            let greeting = Envelope {
                from: Identity {
                    member: member(peer),
                    ..identity
                },
                boot: Boot(1),
                to: member(place),
                term: Term(0),
                session: Session::default(),
                body: Body::StaleTerm,
            };
            let input = Input::Receive(Box::new(greeting));
            host.handle(EPOCH, input, &mut Said::default());
        }
        host
    }

    fn start(at: Time, mut store: Store) -> Self {
        store.boot = store.boot.next();
        let node = Node::new(at, options(), store.restored(), 0);
        let fail = |error| panic!("a node cannot start from its store: {error}");
        Self {
            node: node.unwrap_or_else(fail),
            store,
            writes: VecDeque::new(),
            fetches: None,
            arrived: Vec::new(),
        }
    }

    pub(super) fn writes(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether a snapshot would include further entries.
    pub(super) fn has_new(&self) -> bool {
        Wish::Snapshot.input(&self.node).is_some()
    }

    /// Returns the log as the node sees it: durable entries and pending writes.
    pub(super) fn log(&self) -> Vec<Entry> {
        let mut store = self.store.clone();
        self.writes
            .iter()
            .for_each(|write| store.put(write, &self.arrived));
        store.entries
    }

    /// Executes an event at a time of the node's own clock, which the event may advance.
    /// `parcel` is the message that arrives, if one does.
    pub(super) fn happen(&mut self, now: &mut Time, cause: Cause, parcel: Option<&Parcel>) -> Said {
        let mut said = Said::default();
        let before = *now;
        let mut tick = |at: Time| {
            *now = at.max(*now);
            Some(Input::Tick)
        };
        let input = match cause {
            Cause::Message(_) => parcel.and_then(|parcel| self.receive(parcel, &mut said)),
            Cause::Ticked => tick(self.node.next_deadline().unwrap_or(before)),
            Cause::Waited => tick(Time(self.node.next_deadline().unwrap_or(before).0 - 1)),
            // After a slow election, a leader waits for up to 16 election timeouts.
            Cause::Deserted => tick(before + ELECTION_TIMEOUT.times(17)),
            Cause::Written => self.write(&mut said),
            Cause::Asked(wish) => wish.input(&self.node),
        };
        if let Some(input) = input {
            self.handle(*now, input, &mut said);
        }
        said
    }

    /// Restarts the node. This number of pending writes became durable without a notification.
    pub(super) fn crash(&mut self, now: Time, durable: u8) -> Said {
        let mut said = Said::default();
        if (0..durable).all(|_| self.write(&mut said).is_some()) {
            *self = Self::start(now, self.store.clone());
        }
        said
    }

    /// Handles messages that replicas process before the node: snapshots are sent between replicas.
    fn receive(&mut self, parcel: &Parcel, said: &mut Said) -> Option<Input> {
        let Envelope { from, session, .. } = parcel.envelope;
        let answers = |(ticket, _): &mut (SnapshotTicket, Index)| ticket.0 == session.counter;
        match &parcel.envelope.body {
            Body::FetchSnapshot { at_least, .. } => {
                let file = self.store.snapshot(*at_least);
                let chunk = |file: &File| Body::SnapshotChunk {
                    id: file.meta.id,
                    offset: 0,
                    total: 0,
                    bytes: Bytes::new(),
                };
                let body = file.as_ref().map_or(Body::NoSnapshot, chunk);
                said.send(self.envelope(from.member, session, body), file);
                None
            }
            Body::SnapshotChunk { .. } => {
                let (ticket, at_least) = self.fetches.take_if(answers)?;
                let file = parcel.file.clone();
                let file = file.filter(|file| file.meta.id.index >= at_least)?;
                let snapshot = file.meta.clone();
                self.arrived.push(file);
                Some(Input::SnapshotReceived { ticket, snapshot })
            }
            Body::NoSnapshot => {
                let (ticket, _) = self.fetches.take_if(answers)?;
                Some(Input::SnapshotFailed { ticket })
            }
            _ => Some(Input::Receive(Box::new(parcel.envelope.clone()))),
        }
    }

    fn envelope(&self, to: Member, session: Session, body: Body) -> Envelope {
        Envelope {
            from: self.store.identity,
            boot: self.store.boot,
            to,
            term: self.store.hard_state.term,
            session,
            body,
        }
    }

    /// Executes the oldest pending write. Returns `None` if there is none, or it violates an invariant.
    fn write(&mut self, said: &mut Said) -> Option<Input> {
        let write = self.writes.pop_front()?;
        if let Err((invariant, text)) = self.store.check(&write) {
            said.violation = Some(self.broken(invariant, text));
            return None;
        }
        if let Some(new) = &write.hard_state {
            self.store.hard_state = **new;
        }
        self.store.put(&write, &self.arrived);
        said.installed |= matches!(write.snapshot.as_deref(), Some(SnapshotMark::Installed(_)));
        let store = write.store;
        let boot = write.boot;
        let id = write.id;
        Some(Input::Persisted { store, boot, id })
    }

    fn handle(&mut self, at: Time, input: Input, said: &mut Said) {
        self.node.handle(Event { at, input });
        let mut actions = Vec::new();
        loop {
            self.node.drain(&mut actions);
            if actions.is_empty() {
                break;
            }
            // The log first: other actions are checked against it.
            actions.sort_by_key(|action| !matches!(action, Action::Persist(_)));
            for action in actions.drain(..) {
                if let Some(input) = self.carry_out(action, said) {
                    self.node.handle(Event { at, input });
                }
            }
        }
        // Hosts of many groups send a reply that the node has only forecast.
        self.node.check_forecast();
        let needed = |file: &File| {
            let mut marks = self
                .writes
                .iter()
                .filter_map(|write| write.snapshot.as_deref());
            marks.any(|mark| *mark.meta() == file.meta)
        };
        self.arrived.retain(needed);
    }

    /// Executes an action. Returns its completion, if there is one at once.
    fn carry_out(&mut self, action: Action, said: &mut Said) -> Option<Input> {
        match action {
            Action::Send(envelope) => {
                if let Some(Extension::AskReadiness { stamp, .. }) = Extension::of(&envelope.body) {
                    return Some(Input::Receive(ready(&envelope, stamp).into()));
                }
                let broken = self.check_promise(&envelope);
                said.violation = said.violation.take().or(broken);
                said.send(*envelope, None);
            }
            Action::Persist(write) => self.writes.push_back(write),
            Action::Apply { entries } => {
                let index = entries.last()?.id.index;
                return Some(Input::Applied { index });
            }
            Action::ReadLog(read) => {
                let ticket = read.ticket;
                let entries = self.store.read(read.from, read.to);
                let outcome = entries.map_or(LogReadOutcome::Compacted, LogReadOutcome::Entries);
                return Some(Input::LogRead { ticket, outcome });
            }
            Action::TakeSnapshot => return Wish::Snapshot.input(&self.node),
            Action::RestoreSnapshot { snapshot } => {
                return Some(Input::SnapshotRestored { id: snapshot.id });
            }
            Action::CompactLog(begins) => {
                if let Err(text) = self.store.compact(begins) {
                    said.violation = Some(self.broken(Invariant::DurablePromises, text));
                }
            }
            Action::ReceiveSnapshot {
                ticket,
                at_least,
                source,
            } => {
                self.fetches = Some((ticket, at_least.index));
                let session = Session {
                    counter: ticket.0,
                    ..Session::default()
                };
                let body = Body::FetchSnapshot {
                    id: None,
                    at_least: at_least.index,
                    offset: 0,
                };
                said.send(self.envelope(source, session, body), None);
            }
            Action::Resolve { request, outcome } => self.resolved(request, outcome, said),
            // No disk fails here, so nothing justifies it.
            Action::Halt(reason) => {
                let text = format!("halts without a fault: {reason}");
                said.violation = Some(self.broken(Invariant::DamageIsReported, text));
            }
            // Other actions do not concern the log or votes.
            _ => {}
        }
        None
    }

    fn resolved(&self, request: RequestId, outcome: Outcome, said: &mut Said) {
        match outcome {
            Outcome::Rejected(_) if request.0 < Wish::Read.number() => {
                said.refused = u8::try_from(request.0).unwrap_or(0);
            }
            Outcome::ReadReady(index) => said.read = u8::try_from(index.0).ok(),
            Outcome::Committed(id) => {
                let log = self.log();
                let entry = log.iter().find(|entry| entry.id == id);
                let has =
                    entry.is_some_and(|entry| entry.payload == Payload::Command(command(request)));
                if !has || self.node.status().commit_index < id.index {
                    let text = format!(
                        "request {request} is acknowledged as entry {id}, which is not committed or has another command"
                    );
                    said.violation = Some(self.broken(Invariant::AcknowledgedStays, text));
                }
            }
            _ => {}
        }
    }

    /// Checks that a message relies only on durable data.
    fn check_promise(&self, envelope: &Envelope) -> Option<Violation> {
        let written = &self.store.hard_state;
        let voted = |whom| written.term == envelope.term && written.voted_for == Some(whom);
        let durable = |index: Index| index.0 <= self.store.entries.len() as u64;
        let own = envelope.from.member;
        let votes = self.node.status().configuration.is_voter(own);
        let text = match &envelope.body {
            Body::VoteReply { granted: true, .. } if !voted(envelope.to) => "a vote",
            // A node that is being removed may be a candidate until the removal is committed, but has no vote
            // (dissertation §4.2.2).
            Body::RequestVote { .. } if votes && !voted(own) => "its vote for itself",
            Body::AppendReply(AppendOutcome::Matched(index)) if !durable(*index) => "entries",
            Body::HeartbeatReply { matched, .. } if !durable(*matched) => "entries",
            Body::InstallSnapshot { id, source }
                if *source == own && self.store.snapshot(id.index).is_none() =>
            {
                "a snapshot"
            }
            _ => return None,
        };
        let text = format!("sends a message that relies on {text} before that is durable");
        Some(self.broken(Invariant::DurablePromises, text))
    }

    /// Returns the number of the node in output.
    pub(super) fn number(&self) -> NodeId {
        number_of(self.store.identity.member)
    }

    pub(super) fn broken(&self, invariant: Invariant, text: String) -> Violation {
        Violation::new(invariant, Some(self.number()), text)
    }
}
