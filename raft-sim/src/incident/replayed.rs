//! The actions of one recorded node, from its replay. Times are those of the node's own clock.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

use raft_core::record::{Call, Journal, Kind, Note, Recording, Step};
use raft_core::{
    Action, Body, Boot, ClusterId, Envelope, Input, LeaderChange, NodeId, Outcome, Rejection,
    RoleKind, Status, Term, Time,
};

use super::promises::Promises;
use crate::events::trace::{Happening, message_name, message_text};
use crate::panics::caught;

/// A message that a node sent or received.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) at: Time,
    /// Equal for the same message at its sender and its receiver.
    pub(super) key: u64,
    /// The receiver of a sent message, or the sender of a received one.
    pub(super) peer: NodeId,
    pub(super) name: &'static str,
    pub(super) text: String,
}

/// The replay of one recording.
#[derive(Debug, Default)]
pub(super) struct Replayed {
    pub(super) node: NodeId,
    pub(super) boot: Boot,
    /// The clusters to which the node belonged.
    pub(super) clusters: BTreeSet<ClusterId>,
    /// The name of the file.
    pub(super) name: String,
    /// The number of calls that were replayed.
    pub(super) calls: u64,
    /// The first call whose actions differ from the recorded ones.
    pub(super) differs: Option<u64>,
    /// The message of a panic that ended the replay.
    pub(super) panic: Option<String>,
    /// The time of the first event, or zero without any.
    pub(super) first: Time,
    /// The time of the last event. During the replay, it is the current time.
    pub(super) last: Time,
    /// The periods whose events are in other recordings of the same process.
    known: Vec<RangeInclusive<Time>>,
    /// The role and the term at the end, if the node had a leader then.
    pub(super) settled: Option<(RoleKind, Term)>,
    pub(super) events: Vec<(Time, Happening)>,
    pub(super) sent: Vec<Message>,
    pub(super) received: Vec<Message>,
    pub(super) changes: Vec<LeaderChange>,
    /// Whether the node received a request to change the members.
    pub(super) changes_members: bool,
    /// The terms that the node led.
    pub(super) led: Vec<(ClusterId, Term)>,
    /// The history, as far as the replay shows it.
    pub(super) notes: Vec<Note>,
    /// Broken rules.
    pub(super) broken: Vec<String>,
}

impl Replayed {
    /// Replays a recording. `others` are those that were saved before.
    pub(super) fn new(name: &str, recording: &Recording, others: &[Self]) -> Self {
        let mut replay = recording.replay();
        let status = replay.node().status();
        let node = recording.identity().member.node;
        let boot = status.boot;
        let same = others.iter().filter(|other| other.is_of(node, boot));
        let mut replayed = Self {
            node,
            boot,
            name: name.to_string(),
            known: same.map(|other| other.first..=other.last).collect(),
            ..Self::default()
        };
        if status.role == RoleKind::Leader {
            replayed.led.push((status.identity.cluster, status.term));
        }

        let mut promises = Promises::new(&status);
        let mut journal = None;
        let mut noted_role = None;
        loop {
            let step = match caught(|| replay.next()) {
                Ok(Some(step)) => step,
                Ok(None) => break,
                Err(text) => {
                    replayed.panic = Some(text);
                    break;
                }
            };
            replayed.take(&step, &mut promises);
            let status = replay.node().status();
            replayed.note_role(&status, &mut noted_role);
            // The journal continues those of the earlier recordings, so it begins after all of them.
            let is_after_others = replayed
                .known
                .iter()
                .all(|known| replayed.last > *known.end());
            if is_after_others && replayed.is_new() {
                replayed.keep_journal(&mut journal, &step, &status);
            }
            replayed.observe(&status);
        }

        if let Some(mut journal) = journal {
            replayed.notes.extend(journal.take(replayed.last, true));
        }
        // A journal begins with the note of a start, but the node may have started long before its recording.
        if let Some(first) = replayed.notes.first_mut() {
            first.text = format!("its recording begins, of boot {}", boot.0);
        }
        replayed
    }

    /// Adds an event if the role or the term differs from the one that was `noted` last.
    fn note_role(&mut self, status: &Status<'_>, noted: &mut Option<(RoleKind, Term)>) {
        if !self.is_new() {
            // Another recording shows this period. The role is noted again after it.
            *noted = None;
            return;
        }
        let Status { role, term, .. } = *status;
        if *noted != Some((role, term)) {
            *noted = Some((role, term));
            self.note(Happening::Role {
                node: self.node,
                role,
                term,
            });
        }
    }

    /// Keeps the facts of the status after a call: the role, the cluster, the term that it leads, and the change of leader.
    fn observe(&mut self, status: &Status<'_>) {
        self.settled = status.leader.map(|_| (status.role, status.term));

        let cluster = status.identity.cluster;
        if cluster != ClusterId::NONE {
            self.clusters.insert(cluster);
        }
        if status.role == RoleKind::Leader && self.led.last() != Some(&(cluster, status.term)) {
            self.led.push((cluster, status.term));
        }
        if let Some(change) = status.leader_change
            && self.changes.last() != Some(change)
        {
            self.changes.push(change.clone());
        }
    }

    /// Adds the notes that a server would have made after a call. The first call creates the journal.
    fn keep_journal(&mut self, journal: &mut Option<Journal>, step: &Step, status: &Status<'_>) {
        let now = self.last;
        let journal = journal.get_or_insert_with(|| Journal::new(status, now));
        journal.observe(status, now, None, None);
        // Only a server's own history has alerts, orders and slow calls.
        self.notes.extend(journal.take(now, false));
        for action in &step.actions {
            if let Action::Resolve { outcome, .. } = action
                && let Some(error) = failure(outcome)
            {
                journal.note(now, kind_of_failure(outcome), error);
            }
        }
    }

    /// Returns whether this is the process that a node started as its boot with this number.
    pub(super) fn is_of(&self, node: NodeId, boot: Boot) -> bool {
        (self.node, self.boot) == (node, boot)
    }

    /// Returns whether the node has handled an event. Otherwise the replay has no times.
    pub(super) fn has_events(&self) -> bool {
        self.last > Time(0)
    }

    /// Returns whether the current call has a time, and is in no other recording.
    fn is_new(&self) -> bool {
        self.has_events() && !self.known.iter().any(|known| known.contains(&self.last))
    }

    /// Takes one replayed call with its actions. The promises follow every call, but only calls that no other recording has are
    /// reported.
    fn take(&mut self, step: &Step, promises: &mut Promises) {
        self.calls += 1;
        if !step.is_same {
            self.differs.get_or_insert(self.calls);
        }
        if let Call::Handle(event) = &step.call {
            self.last = self.last.max(event.at);
            if self.first == Time(0) {
                self.first = event.at;
            }
            promises.hear(&event.input);
            if self.is_new() {
                self.hear(&event.input);
            }
        }
        for action in &step.actions {
            let broken = promises.check(action);
            if self.is_new() {
                self.act(action);
                self.broken.extend(broken);
            }
        }
    }

    fn note(&mut self, what: Happening) {
        self.events.push((self.last, what));
    }

    /// Returns the record of a message that the node sends to a peer, or receives from it, at the current time.
    fn message(&self, peer: NodeId, envelope: &Envelope) -> Message {
        Message {
            at: self.last,
            key: key_of(envelope),
            peer,
            name: message_name(&envelope.body),
            text: message_text(envelope),
        }
    }

    /// Keeps an input that matters for the incident: a message, a change of the members, or a report of the transport or the disk.
    fn hear(&mut self, input: &Input) {
        let node = self.node;
        if let Input::Receive(envelope) = input {
            let message = self.message(envelope.from.member.node, envelope);
            self.received.push(message);
        } else if let Input::ChangeMembership { .. } | Input::Solo { .. } | Input::Reset { .. } =
            input
        {
            self.changes_members = true;
        } else if let Input::PeerDown { peer } = input {
            let text = format!("its transport reports that node {} is down", peer.node);
            self.note(Happening::remark(node, text));
        } else if matches!(
            input,
            Input::StorageFull | Input::StorageAvailable | Input::StorageFailed
        ) {
            self.note(Happening::disk(node, input));
        }
    }

    /// Keeps an action that matters for the incident: a message, an alert or a halt.
    fn act(&mut self, action: &Action) {
        let node = self.node;
        if let Action::Send(envelope) = action
            // A recording shows the arrival of only some messages between replicas, so the others would seem lost.
            && !envelope.body.is_between_replicas()
        {
            let message = self.message(envelope.to.node, envelope);
            self.sent.push(message);
        } else if let Action::Alert(alert) = action {
            self.note(Happening::alert(node, alert));
        } else if let Action::Halt(reason) = action {
            self.note(Happening::down(node, &format!("halts: {reason}")));
        }
    }
}

/// Returns a key that is equal for the same message at its sender and its receiver.
pub(super) fn key_of(envelope: &Envelope) -> u64 {
    let mut key = DefaultHasher::new();
    if let Body::AppendEntries {
        previous,
        commit,
        entries,
    } = &envelope.body
    {
        // The ids stand for the entries. Their contents can differ: the replay of a leader makes
        // its agreements again, while its followers have recorded stand-ins for them.
        (envelope.from, envelope.boot, envelope.to).hash(&mut key);
        (envelope.term, envelope.session, previous, commit).hash(&mut key);
        entries.last().map(|entry| entry.id).hash(&mut key);
    } else if let Body::ForwardProposals { commands } = &envelope.body {
        // Only the sender's stand-ins have the numbers of their requests.
        (envelope.from, envelope.boot, envelope.to).hash(&mut key);
        (envelope.term, envelope.session, commands.len()).hash(&mut key);
    } else {
        envelope.hash(&mut key);
    }
    key.finish()
}

/// Returns why a request failed, if it did.
fn failure(outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Rejected(rejection) => Some(rejection.to_string()),
        Outcome::Superseded(_) => {
            Some("another entry was committed in its place, after a change of leader".to_string())
        }
        Outcome::Unknown => Some("no answer came in time; it may have been done".to_string()),
        Outcome::Committed(_)
        | Outcome::Changed(_)
        | Outcome::Transferred(_)
        | Outcome::Alone { .. }
        | Outcome::Emptied
        | Outcome::ReadReady(_) => None,
    }
}

/// Returns whether a request without success counts towards an outage. The refusal of an order does not.
const fn kind_of_failure(outcome: &Outcome) -> Kind {
    if matches!(
        outcome,
        Outcome::Rejected(Rejection::Change(_) | Rejection::Transfer(_))
    ) {
        Kind::Refused
    } else {
        Kind::Failed
    }
}
