//! The comparison of the states with which the members begin, before the first entry.
//!
//! The log does not contain these states, so equal logs would give different answers. A replica that begins with data
//! therefore exchanges no message with another first member until that has shown the same hash. So only members with
//! equal states form a majority, and no entry or snapshot reaches the data of another one. A joiner with data asks
//! before it fetches the snapshot that would replace it. Between blank states, which are usual, nothing is sent.
//!
//! Once a leader has accepted such data, the replica takes a snapshot, so that no later start depends on the state with
//! which its machine is created. Until then it also compares with later members, before it follows them or counts their
//! votes.
//!
//! A peer that cannot tell its initial state is accepted: its durable store has applied entries, its machine has no
//! hash, or it runs an earlier release.
//!
//! Invariant: a replica with data sends nothing but its hash to a first member whose hash is unknown or differs.
//! The only exception is a heartbeat to a founder that may still be blank.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use crate::action::{Action, Rejection};
use crate::codec::state_hash;
use crate::collections::VecMap;
use crate::event::{Event, Input};
use crate::membership::configuration::Configuration;
use crate::message::{Body, Envelope, Session, StateFingerprint};
use crate::node::Restored;
use crate::primitives::{Boot, ClusterId, Identity, Index, Member, Time};
use crate::quorum::Tally;
use crate::replica::{Durable, MachineFailure, Output, Replica, StateMachine};
use crate::state::context::write_in;
use crate::state::image::{Image, ImageError, Sink};

use super::initial_mark::MarkState;

/// The messages to and from a peer that wait for its answer. Earlier ones are lost, and the node repeats them.
const HELD_MAX: usize = 4;

/// The initial state of a replica, and what it knows of those of its peers.
#[derive(Debug, Default)]
pub(crate) struct InitialState {
    /// `None` if this replica cannot tell.
    own: Option<StateFingerprint>,
    pub(super) mark: MarkState,
    /// Absent until there is something to check, to keep idle replicas small.
    peers: Option<Box<Peers>>,
}

#[derive(Debug, Default)]
struct Peers {
    /// The members whose messages wait for a comparison.
    guarded: Vec<Member>,
    /// Whether requests for a snapshot wait instead, because this replica has data and joins a cluster.
    guards_fetches: bool,
    /// Whether the guarded members each write the first entry themselves. One that has missed that
    /// is blank, and answers no question until it has had a heartbeat.
    may_be_blank: bool,
    /// Whether this first member has no snapshot, and no leader has accepted its data since the start.
    is_unconfirmed: bool,
    known: VecMap<Member, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The boot that was compared, and whether its state is equal.
    compared: Option<(Boot, bool)>,
    /// The earliest time of the next question.
    ask_at: Time,
    #[expect(clippy::vec_box, reason = "they arrive and are passed on in boxes")]
    held: Vec<Box<Envelope>>,
}

/// Hashes the bytes of an image in both ways.
#[derive(Default)]
struct ByteHashes {
    in_order: u64,
    in_any_order: u64,
}

impl InitialState {
    /// Hashes the state of a machine that has applied nothing. If the log is compacted, a snapshot replaces that state,
    /// and the hash only answers the questions of others.
    pub(crate) fn of<S: StateMachine>(
        machine: &S,
        durable: Option<&Durable>,
        restored: &Restored,
    ) -> Self {
        let has_position = durable.is_some_and(|durable| durable.applied.index > Index(0));
        if has_position {
            return Self::default();
        }
        // A machine that cannot write an image fails where one is needed, with that cause.
        let hash = || StateFingerprint::of(machine, durable.is_some());
        let own = MachineFailure::catch("StateMachine::image", hash).unwrap_or(None);
        if restored.terms.base().index > Index(0) {
            let mut initial = Self {
                own,
                ..Self::default()
            };
            initial.forget();
            return initial;
        }
        let has_data = own.is_some_and(|own| own.hash != 0);
        let peers = has_data.then(|| {
            Box::new(Peers {
                guarded: restored.configuration.members().into_iter().collect(),
                guards_fetches: restored.identity.cluster == ClusterId::NONE,
                ..Peers::default()
            })
        });
        let mark = match restored.snapshot {
            Some(_) => MarkState::Passed,
            None => MarkState::Awaited,
        };
        let mut initial = Self { own, mark, peers };
        if restored.configuration.voters.is_empty()
            && let Some((_, founders)) = restored.configurations.first()
        {
            initial.guard_founders(founders);
        }
        if let Some(peers) = &mut initial.peers {
            peers.is_unconfirmed = !peers.guarded.is_empty() && restored.snapshot.is_none();
        }
        initial
    }

    /// Notes the first members of a cluster whose stores began without a configuration.
    fn guard_founders(&mut self, founders: &Configuration) {
        let has_data = self.own.is_some_and(|own| own.hash != 0);
        if has_data && let Some(peers) = &mut self.peers {
            peers.guarded = founders.members().into_iter().collect();
            peers.guards_fetches = false;
            peers.may_be_blank = true;
            peers.is_unconfirmed = true;
        }
    }

    /// Lets all messages pass, because a snapshot replaces the initial state.
    pub(crate) fn forget(&mut self) {
        self.peers = None;
        self.mark = MarkState::Passed;
        if let Some(own) = &mut self.own {
            own.is_replaced = true;
        }
    }

    /// Notes that a peer is accepted although its program begins with another hash. If the cluster
    /// has had a leader, it may have begun with that state, so a mark of this one could be false.
    fn note_other_program(&mut self, last: Index) {
        // Founders write the first entry themselves.
        let is_founder = self.peers.as_ref().is_some_and(|peers| peers.may_be_blank);
        let has_had_leader = last > Index(u64::from(is_founder));
        if has_had_leader && self.mark == MarkState::Awaited {
            self.mark = MarkState::CheckOnly;
        }
    }

    pub(super) fn hash(&self) -> Option<u64> {
        self.own.map(|own| own.hash)
    }

    /// Returns whether the state builds on data that may differ from that of all other members.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.peers
            .as_ref()
            .is_some_and(|peers| peers.is_unconfirmed)
    }

    /// Returns whether a message to a peer has to wait for a comparison.
    #[inline(always)]
    pub(crate) fn withholds(&self, envelope: &Envelope) -> bool {
        let peers = self.peers.as_ref();
        peers.is_some_and(|peers| peers.withholds(envelope))
    }

    /// Returns whether a message from a peer has to wait for a comparison.
    #[inline(always)]
    pub(crate) fn doubts(&self, envelope: &Envelope) -> bool {
        let peers = self.peers.as_ref();
        peers.is_some_and(|peers| peers.doubts(envelope))
    }
}

impl StateFingerprint {
    fn of<S: StateMachine>(machine: &S, is_durable: bool) -> Option<Self> {
        let canonical = machine.canonical_image();
        let image = machine.image();
        let byte_hashes = || {
            let mut hashes = ByteHashes::default();
            let written = write_in(machine.image_context().as_ref(), &image, &mut hashes);
            written.ok().map(|()| hashes)
        };
        let hash = match image.content_hash() {
            Some(0) => 0,
            _ if canonical.is_some() => byte_hashes()?.in_order,
            Some(hash) => hash,
            // Even the files of empty databases differ, for example in ids and times.
            None if is_durable => return None,
            None => byte_hashes()?.in_any_order,
        };
        let program = (machine.commands_version(), canonical, size_of::<S::Image>());
        let program = u32::try_from(state_hash::of_value(&program)? >> 32).ok()?;
        Some(Self {
            hash,
            program,
            is_replaced: false,
            has_snapshot: false,
        })
    }

    const fn contradicts(self, other: Self) -> bool {
        let matters = !self.has_snapshot || !other.has_snapshot;
        matters && self.program == other.program && self.hash != other.hash
    }
}

impl Peers {
    fn compared(&self, member: Member) -> Option<(Boot, bool)> {
        self.known.get(&member)?.compared
    }

    fn withholds(&self, envelope: &Envelope) -> bool {
        let is_fetch = matches!(
            envelope.body,
            Body::FetchSnapshot { .. } | Body::SnapshotProgress { .. }
        );
        let is_guarded = self.guarded.contains(&envelope.to) || (self.guards_fetches && is_fetch);
        let may_pass = match self.compared(envelope.to) {
            Some((_, is_equal)) => is_equal,
            None => self.may_be_blank && matches!(envelope.body, Body::Heartbeat { .. }),
        };
        is_guarded && !may_pass && !is_introduction(envelope)
    }

    fn doubts(&self, envelope: &Envelope) -> bool {
        let from = envelope.from.member;
        let is_guarded =
            self.guarded.contains(&from) || (self.is_unconfirmed && leads_or_votes(envelope));
        is_guarded && self.compared(from) != Some((envelope.boot, true))
    }
}

impl Sink for ByteHashes {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.in_order = state_hash::in_order(self.in_order, bytes);
        self.in_any_order = self.in_any_order.wrapping_add(state_hash::of_bytes(bytes));
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }
}

/// Returns whether a message could make its receiver a follower or a leader. A joiner sends none of these.
const fn leads_or_votes(envelope: &Envelope) -> bool {
    matches!(
        envelope.body,
        Body::AppendEntries { .. }
            | Body::Heartbeat { .. }
            | Body::InstallSnapshot { .. }
            | Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
    )
}

/// Returns whether a message is a question or an answer.
const fn is_introduction(envelope: &Envelope) -> bool {
    matches!(
        envelope.body,
        Body::AskInitialState { .. } | Body::InitialState { .. }
    )
}

impl<S: StateMachine> Replica<S> {
    /// Checks that the state may answer stale reads. One that has begun with data, and has no
    /// snapshot yet, does so only once it has had a leader: until then it may differ from all others.
    ///
    /// # Errors
    ///
    /// [`Rejection::NotLeader`] until then.
    pub fn check_initial_state_is_shared(&self) -> Result<(), Rejection> {
        if self.initial.is_unconfirmed() {
            return Err(Rejection::NotLeader { leader: None });
        }
        Ok(())
    }

    /// Asks for a snapshot of the initial data, once a leader has brought this replica up to date.
    pub(crate) fn confirm_initial_state(&mut self) {
        if let Some(peers) = &mut self.initial.peers
            && peers.is_unconfirmed
            && self.node.staleness(self.now).is_some()
        {
            peers.is_unconfirmed = false;
            // A durable store keeps the data itself.
            self.snapshots.wanted |= !self.durable.exists();
        }
    }

    /// Handles `Input::Bootstrap`, which names the members with which to compare.
    #[cold]
    pub(crate) fn handle_bootstrap(&mut self, event: Event) {
        let was_blank = self.identity().cluster == ClusterId::NONE;
        self.node.handle(event);
        if was_blank && self.identity().cluster != ClusterId::NONE {
            self.initial
                .guard_founders(self.node.status().configuration);
        }
    }

    /// Holds a message to a peer whose initial state is not known to be equal, and asks the peer instead.
    #[cold]
    pub(crate) fn withhold_message(
        &mut self,
        envelope: Box<Envelope>,
        outputs: &mut Vec<Output<S>>,
    ) {
        let mut question = envelope.clone();
        if let Some((session, body)) = self.hold_for_comparison(envelope.to, envelope) {
            question.session = session;
            question.body = body;
            outputs.push(Output::Action(Action::Send(question)));
            // Otherwise a host takes the outputs of a drain for the outcomes of requests.
            self.expect_rare_work();
        }
    }

    /// Handles a message that concerns initial states, or has to wait for their comparison. Returns any other.
    #[inline]
    pub(crate) fn check_initial_state(&mut self, envelope: Box<Envelope>) -> Option<Box<Envelope>> {
        let from = envelope.from.member;
        if let Some(peers) = &mut self.initial.peers
            && let Some(peer) = peers.known.get_mut(&from)
        {
            // A peer may restart with another state.
            peer.compared.take_if(|(boot, _)| *boot < envelope.boot);
        }
        if is_introduction(&envelope) {
            if self.node.admits(&envelope) {
                self.compare_initial_states(&envelope);
            }
            return None;
        }
        // The node refuses and reports the messages of other clusters.
        if !self.initial.doubts(&envelope) || envelope.from.cluster != self.identity().cluster {
            return Some(envelope);
        }
        if let Some((session, body)) = self.hold_for_comparison(from, envelope) {
            self.node.say(from, session, body);
        }
        None
    }

    /// Holds a message to or from a peer. Returns a question for the peer, if one is due.
    #[cold]
    fn hold_for_comparison(
        &mut self,
        member: Member,
        envelope: Box<Envelope>,
    ) -> Option<(Session, Body)> {
        let peer = self.initial.peers.as_mut()?.known.get_or_default(member);
        if peer.held.len() == HELD_MAX {
            peer.held.remove(0);
        }
        peer.held.push(envelope);
        if self.now < peer.ask_at {
            return None;
        }
        peer.ask_at = self.now + self.options.heartbeat_interval;
        let session = Session {
            counter: self.status().boot.0,
            ..Session::default()
        };
        let state = self.introduction()?;
        Some((session, Body::AskInitialState { state }))
    }

    fn introduction(&self) -> Option<StateFingerprint> {
        Some(StateFingerprint {
            has_snapshot: self.node.snapshots().latest().is_some()
                && !self.initial.is_unconfirmed(),
            ..self.initial.own?
        })
    }

    /// Handles a question or an answer.
    #[cold]
    fn compare_initial_states(&mut self, envelope: &Envelope) {
        let (other, is_question) = if let Body::AskInitialState { state } = envelope.body {
            (Some(state), true)
        } else if let Body::InitialState { state } = envelope.body {
            (state, false)
        } else {
            return;
        };
        let Some(own) = self.introduction() else {
            if is_question {
                let answer = Body::InitialState { state: None };
                self.node
                    .say(envelope.from.member, envelope.session, answer);
            }
            return;
        };
        let status = self.status();
        let is_joining = status.configuration.voters.is_empty();
        let is_member = status.configuration.contains(envelope.from.member);
        if is_question {
            // The node would drop the answer if it halts below.
            let answer = Envelope {
                from: Identity {
                    cluster: self.node.speaks_as().0,
                    ..status.identity
                },
                boot: status.boot,
                to: envelope.from.member,
                term: status.term,
                session: envelope.session,
                body: Body::InitialState { state: Some(own) },
            };
            self.begun.push(Output::Action(Action::Send(answer.into())));
            if !is_member || own.is_replaced {
                return;
            }
        } else if envelope.session.counter != status.boot.0 {
            return;
        }

        // The cluster may have begun with an import, and its first node with the machine that had the data.
        let other = other.filter(|other| !(is_joining && other.is_replaced));
        let is_equal = !other.is_some_and(|other| own.contradicts(other));
        if is_equal && other.is_some_and(|other| other.hash != own.hash) {
            self.initial.note_other_program(self.status().last.index);
        }
        let peers = self.initial.peers.get_or_insert_default();
        let peer = peers.known.get_or_default(envelope.from.member);
        peer.compared = Some((envelope.boot, is_equal));
        let held = core::mem::take(&mut peer.held);
        if is_equal {
            held.into_iter().for_each(|held| self.release_message(held));
        } else {
            self.halt_if_outvoted();
        }
    }

    fn release_message(&mut self, envelope: Box<Envelope>) {
        if envelope.from.member == self.identity().member {
            // A vote or an acknowledgement of an earlier term no longer describes this node's store.
            if envelope.term == self.status().term {
                self.begun.push(Output::Action(Action::Send(envelope)));
            }
        } else if let Some(envelope) = self.receive(envelope) {
            self.tell(Input::Receive(envelope));
        }
    }

    /// Halts if no majority can have the initial state of this replica, or if it would lose its data by joining.
    fn halt_if_outvoted(&mut self) {
        let Some(peers) = &self.initial.peers else {
            return;
        };
        let ballot = |member| peers.compared(member).map(|(_, is_equal)| is_equal);
        let is_joining = self.identity().cluster == ClusterId::NONE;
        if !is_joining && self.status().configuration.tally(ballot) != Tally::Lost {
            return;
        }
        let members = peers.known.keys().copied();
        let others: Vec<Member> = members
            .filter(|member| ballot(*member) == Some(false))
            .collect();
        self.halt_for_initial_state(&super::names(&others));
    }

    /// Halts because the initial state differs from that of some members, or of the cluster.
    pub(super) fn halt_for_initial_state(&mut self, others: &str) {
        let message = format!(
            "the state machine begins with another state than that of {others}, so their answers would differ; no data was \
             changed. Start all nodes with the same state, replace this one, or create a new cluster from the data with `import` \
             (`FirstSnapshot` in a custom runtime)"
        );
        self.failures.fatal.get_or_insert(Box::new(MachineFailure {
            method: "StateMachine::image",
            entry: None,
            message,
            panicked: false,
        }));
        self.tell(Input::StorageFailed);
    }
}
