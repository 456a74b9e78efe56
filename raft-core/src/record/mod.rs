//! Recordings of a node, to replay in a test what happened in production.
//!
//! A node is deterministic. [`RecordedNode`] keeps the latest calls that changed its node in a fixed amount of memory, and
//! [`Recording`] runs them again:
//!
//! ```
//! # use raft_core::*;
//! use raft_core::record::{Occasion, RecordedNode, Recording};
//!
//! # let member = Member { node: NodeId(1), store: StorageId(0xa1) };
//! # let identity = Identity { group: GroupId(0), cluster: ClusterId(0xc1), member };
//! # let restored = Restored::new(identity, Configuration::of_voters([member]));
//! # let seed = 0;
//! let mut node = RecordedNode::new(Node::new(Time(0), Options::default(), restored, seed)?);
//! node.record(1 << 20);
//! node.step(Event { at: Time(5), input: Input::Campaign });
//!
//! let occasion = Occasion::new("the test wanted it", Time(5), 0);
//! let file = node.recording(&occasion).expect("the node is recorded").concat();
//! let recording = Recording::read(&file.into())?;
//! let mut replay = recording.replay();
//! assert!(replay.by_ref().all(|step| step.is_same));
//! assert_eq!(replay.node().status().term, Term(1));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # What a recording contains
//!
//! - the options, the identity and the state of the node: terms, indexes, times, and the addresses of members;
//! - all messages and other inputs, without the hashes of states;
//! - of commands and snapshots, only the size; after [`RecordedNode::record_commands`], also the
//!   commands that the node receives. The [`Action::Apply`] of a replay then has them, for
//!   [`command_of`](crate::replica::command_of) and the state machine of a test.
//!
//! # The history
//!
//! A recording reaches back minutes or hours. For longer times, `raft-threaded` appends the notable
//! events of a node to a file that [`History`] reads. An [`Archive`] holds such files and
//! recordings of several nodes.
//!
//! Invariant: no call is missed. [`RecordedNode`] lends its node only for reading, so every change passes through it.

// The functions that read and replay recordings are `#[inline]`, so that programs which only write them do not compile the decoders.
mod archive;
mod call;
mod commands;
mod digest;
mod file;
mod form;
mod history;
mod journal;
mod replay;
mod ring;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Deref;

use bytes::Bytes;

pub use self::archive::Archive;
use self::call::{Context, Other};
pub use self::file::{Occasion, Recording, RecordingError};
pub use self::history::{History, Kind, Note};
pub use self::replay::{Replay, Step};

// For the other crates of this project, and for tests.
use self::ring::Ring;
#[doc(hidden)]
pub use self::{call::Call, history::Calendar, journal::Journal};

use crate::action::{Action, Refusal};
use crate::codec::outline;
use crate::event::Event;
use crate::membership::versions::Versions;
use crate::message::{Body, Envelope, Session};
use crate::node::{Acknowledgement, Node, Notice};
use crate::primitives::{EntryId, Member, RequestId, Time};

/// A node whose calls can be recorded. It dereferences to [`Node`] for reading.
#[derive(Clone, Debug)]
// Each call reads `ring` and the beginning of the node.
#[repr(C)]
pub struct RecordedNode {
    ring: Option<Box<Ring>>,
    node: Node,
}

impl Deref for RecordedNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl RecordedNode {
    /// Wraps a node, which is not recorded yet.
    #[must_use]
    pub const fn new(node: Node) -> Self {
        Self { node, ring: None }
    }

    /// Records the latest calls from now on, in about `bytes_max` bytes of memory. 0 ends the recording.
    ///
    /// Nothing is recorded while the state of the node takes more than an eighth of the memory.
    pub fn record(&mut self, bytes_max: usize) {
        self.ring = (bytes_max > 0).then(|| Box::new(Ring::new(bytes_max)));
        if let Some(ring) = &mut self.ring
            && self.node.is_drained()
        {
            ring.begin_part(&self.node);
        }
    }

    /// Also records the content of commands from now on, until the recording ends. Commands that are larger than a 32nd of the
    /// memory can be missing, as can those that the node received before.
    pub fn record_commands(&mut self) {
        if let Some(ring) = &mut self.ring {
            ring.keep_commands();
        }
    }

    /// Returns the file with the recorded calls, in pieces; `None` if there are none.
    #[must_use]
    pub fn recording(&self, occasion: &Occasion) -> Option<Vec<Bytes>> {
        self.recording_since(occasion, Time(0))
            .map(|(_, file)| file)
    }

    /// Returns a smaller file, which begins with the last checkpoint before `since`, and the time of that checkpoint. Each
    /// quarter of the memory has one.
    #[must_use]
    pub fn recording_since(&self, occasion: &Occasion, since: Time) -> Option<(Time, Vec<Bytes>)> {
        let (start, parts) = self.ring.as_ref()?.parts_since(since)?;
        Some((start, file::write(occasion, parts)))
    }

    /// As [`Node::step`].
    pub fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        self.handle(event);
        self.drain(&mut actions);
        actions
    }

    /// As [`Node::handle`].
    #[inline(always)]
    pub fn handle(&mut self, event: Event) {
        match &mut self.ring {
            Some(ring) => Self::handle_recorded(ring, &mut self.node, event),
            None => self.node.handle(event),
        }
    }

    /// As [`Node::drain`].
    #[inline(always)]
    pub fn drain(&mut self, actions: &mut Vec<Action>) {
        match &mut self.ring {
            Some(ring) => Self::drain_recorded(ring, &mut self.node, actions),
            None => self.node.drain(actions),
        }
    }

    /// Ends the recording, which has no form for this call.
    pub(crate) fn skip_numbers(&mut self, count: u64) {
        self.ring = None;
        self.node.notify(Notice::SkipNumbers(count));
    }

    pub(crate) const fn is_recorded(&self) -> bool {
        self.ring.is_some()
    }

    /// Builds a message that the node has forecast, which changes nothing.
    #[inline(always)]
    pub(crate) fn envelope_of(&mut self, reply: Acknowledgement) -> Box<Envelope> {
        self.node.envelope_of(reply)
    }

    /// Tells the node that its host has sent the acknowledgement that is due. Hosts do that only for nodes that are not recorded,
    /// so that recordings show all messages.
    #[inline(always)]
    pub(crate) fn note_acknowledged(&mut self) {
        // The recording has begun since, so the node sends it again.
        if !self.is_recorded() {
            self.node.take_acknowledgement();
        }
    }

    pub(crate) fn append_unasked(&mut self, at: Time, command: Bytes) -> Option<EntryId> {
        if let Some(ring) = &mut self.ring {
            let call = || Other::Append(outline::Command(command.clone()));
            ring.put(|context, out| context.put_at(at, &call(), out));
            ring.put_commands(|| Vec::from([command.clone()]));
        }
        self.node.append_unasked(at, command)
    }

    pub(crate) fn admits(&mut self, envelope: &Envelope) -> bool {
        self.put(|context, out| context.put_admit(envelope, out));
        self.node.admits(envelope)
    }

    pub(crate) fn refuse(&mut self, from: Member, refusal: Refusal) {
        self.put(|_, out| Other::Refuse(Some(from), refusal).put(out));
        self.node.notify(Notice::RefusedFrom(from, refusal));
    }

    pub(crate) fn count_refused(&mut self, refusal: Refusal) {
        self.put(|_, out| Other::Refuse(None, refusal).put(out));
        self.node.notify(Notice::Refused(refusal));
    }

    pub(crate) fn say(&mut self, to: Member, session: Session, body: Body) {
        self.put(|context, out| context.put_say(to, session, &body, out));
        self.node.say(to, session, body);
    }

    pub(crate) fn note_fetching(&mut self, member: Member) {
        self.put(|_, out| Other::Fetching(member).put(out));
        self.node.notify(Notice::Fetching(member));
    }

    pub(crate) fn note_wrong_peers(&mut self, peers: Vec<Member>) {
        self.put(|_, out| Other::WrongPeers(peers.clone()).put(out));
        self.node.notify(Notice::WrongPeers(peers));
    }

    pub(crate) fn note_snapshot_bytes(&mut self, bytes: u64) {
        self.put(|_, out| Other::SnapshotBytes(bytes).put(out));
        self.node.notify(Notice::SnapshotBytes(bytes));
    }

    pub(crate) fn note_machine_hangs(&mut self, hangs: bool) {
        self.put(|_, out| Other::MachineHangs(hangs).put(out));
        self.node.notify(Notice::MachineHangs(hangs));
    }

    pub(crate) fn set_election_timer(&mut self, due: Time) {
        self.put(|_, out| Other::ElectionTimer(due).put(out));
        self.node.notify(Notice::ElectionTimer(due));
    }

    pub(crate) fn limit_uncommitted(&mut self, is_limited: bool) {
        self.put(|_, out| Other::UncommittedLimited(is_limited).put(out));
        self.node.notify(Notice::UncommittedLimited(is_limited));
    }

    pub(crate) fn make_room(&mut self) {
        self.put(|_, out| Other::MakeRoom.put(out));
        self.node.make_room();
    }

    pub(crate) fn note_agreement(&mut self, agreed: Versions) {
        self.put(|_, out| Other::Agreed(agreed).put(out));
        self.node.notify(Notice::Agreed(agreed));
    }

    pub(crate) fn halt_as_outdated(&mut self, agreed: Versions) {
        self.put(|_, out| Other::Outdated(agreed).put(out));
        self.node.notify(Notice::Outdated(agreed));
    }

    pub(crate) fn halt_at_snapshot(&mut self, id: EntryId) {
        self.put(|_, out| Other::SnapshotUnknown(id).put(out));
        self.node.notify(Notice::SnapshotUnknown(id));
    }

    pub(crate) fn note_restore_fails(&mut self) {
        self.put(|_, out| Other::RestoreFails.put(out));
        self.node.notify(Notice::RestoreFails);
    }

    pub(crate) fn skip_restore(&mut self) {
        self.put(|_, out| Other::RestoreSkipped.put(out));
        self.node.notify(Notice::RestoreSkipped);
    }

    pub(crate) fn introduce(&mut self, member: Member, versions: Versions) {
        self.put(|_, out| Other::Introduce(member, versions).put(out));
        self.node.notify(Notice::Introduced(member, versions));
    }

    pub(crate) fn agree(&mut self, at: Time, request: RequestId, commands: u32) {
        self.put(|context, out| context.put_at(at, &Other::Agree(request, commands), out));
        self.node.agree(at, request, commands);
    }

    pub(crate) fn agree_unasked(&mut self, at: Time) {
        self.put(|context, out| context.put_at(at, &Other::AgreeUnasked, out));
        self.node.agree_unasked(at);
    }

    pub(crate) fn postpone_agreement(&mut self) {
        self.put(|_, out| Other::PostponeAgreement.put(out));
        self.node.notify(Notice::PostponeAgreement);
    }

    /// Adds a call, if the node is recorded.
    #[inline]
    fn put(&mut self, put: impl FnOnce(&mut Context, &mut Vec<u8>)) {
        if let Some(ring) = &mut self.ring {
            ring.put(put);
        }
    }

    fn handle_recorded(ring: &mut Ring, node: &mut Node, event: Event) {
        ring.put(|context, out| context.put_event(&event, out));
        ring.put_commands(|| commands::commands_of(&event.input));
        node.handle(event);
    }

    fn drain_recorded(ring: &mut Ring, node: &mut Node, actions: &mut Vec<Action>) {
        let before = actions.len();
        ring.put(|_, out| call::put_drain(out));
        node.drain(actions);
        ring.drained(node, &actions[before..]);
    }
}
