//! Sending and receiving snapshots: this replica's requests, and its replies to those of others.
//!
//! Invariant: the parts that a peer sends do not change the node. A received snapshot is used only after the store has
//! verified it completely.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::Refusal;
use crate::event::Input;
use crate::message::{Body, Envelope, Session};
use crate::node::Node;
use crate::options::Options;
use crate::primitives::{ClusterId, EntryId, Member, SnapshotTicket, StorageId, Time};
use crate::snapshot::SnapshotMeta;
use crate::wal::Chunk;

use super::fetch::{Fetch, Receiving, Taken};
use super::serve::{Asked, Served, Serving};
use crate::replica::{Output, ReadChunk, Replica, SnapshotJob, StateMachine};

/// Snapshots that are being received from and sent to other replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transfer {
    pub(crate) fetch: Option<Box<Fetch>>,
    serving: Serving,
    /// The cluster and the store for which these transfers began.
    begun_as: (ClusterId, StorageId),
}

impl Transfer {
    /// Returns whether nothing is being transferred, and the identity of the node has not changed.
    #[inline]
    pub(crate) fn is_at_rest(&self, now: Time, node: &Node) -> bool {
        self.fetch.is_none() && !self.serving.is_in_use(now) && self.begun_as == node.speaks_as()
    }

    pub(crate) fn new(node: &Node) -> Self {
        Self {
            begun_as: node.speaks_as(),
            ..Self::default()
        }
    }

    /// Returns the snapshots that are being transferred.
    pub(super) fn in_use(&self, now: Time) -> impl Iterator<Item = EntryId> + '_ {
        let fetched = self.fetch.as_deref().and_then(Fetch::id);
        self.serving.in_use(now).chain(fetched)
    }

    /// Stops keeping older snapshots than the latest for peers. Returns whether there were any.
    pub(super) fn give_way(&mut self, now: Time, latest: Option<EntryId>) -> bool {
        self.serving.give_way(now, latest)
    }

    pub(crate) fn next_deadline(
        &self,
        now: Time,
        durable: Option<EntryId>,
        options: &Options,
    ) -> Option<Time> {
        let fetch = self.fetch.as_ref();
        let fetch = fetch.and_then(|fetch| fetch.next_deadline(options));
        let serving = self.serving.next_deadline(now, durable);
        fetch.into_iter().chain(serving).min()
    }

    pub(crate) fn ticket(&self) -> Option<SnapshotTicket> {
        self.fetch.as_ref()?.ticket
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the progress of a snapshot that this node is receiving.
    pub(crate) fn receiving(&self) -> Option<Receiving> {
        self.transfer.fetch.as_deref().and_then(Fetch::receiving)
    }

    /// Handles a message between replicas, and returns any other message, which is for the node.
    pub(crate) fn receive(&mut self, envelope: Box<Envelope>) -> Option<Box<Envelope>> {
        let envelope = self.check_initial_state(envelope)?;
        self.compare_unseen_member(&envelope);
        if self.ignores_wrong_member(&envelope) || self.exchanges_variants(&envelope) {
            return None;
        }
        let from = envelope.from.member;
        let exchange = envelope.session;
        // For proposals sent in another term, the node knows the outcome.
        let leads = self.node.leads() == Some(exchange.term);
        let proposes = leads && matches!(envelope.body, Body::ForwardProposals { .. });
        if !proposes && !envelope.body.is_between_replicas() {
            return Some(envelope);
        }
        if proposes && self.holds() {
            self.hold_forwarded(envelope);
            return None;
        }
        let compares = matches!(
            envelope.body,
            Body::CompareStates { .. } | Body::StateHash { .. } | Body::StateWrong { .. }
        );
        let is_verdict = matches!(envelope.body, Body::StateWrong { .. });
        if (compares && !is_verdict && !self.compares()) || !self.node.admits(&envelope) {
            return None;
        }
        if is_verdict {
            self.compare_on_request();
        }
        if compares {
            self.receive_comparison(from, &envelope.body);
        } else if let Body::ClientAddress {
            address,
            is_reply,
            asker,
        } = &envelope.body
        {
            self.receive_address(&envelope, address, *is_reply, *asker);
        } else if proposes {
            return self.check_forwarded(envelope);
        } else if let Body::SnapshotProgress { .. } = envelope.body {
            self.node.note_fetching(from);
        } else if let Body::FetchSnapshot {
            id,
            at_least,
            offset,
        } = envelope.body
        {
            let asked = Asked { from, id, at_least };
            self.serve(asked, exchange, offset);
        } else if !self.is_source(from, exchange) {
            // A reply to an earlier request.
        } else if let Body::SnapshotChunk {
            id,
            offset,
            total,
            bytes,
        } = &envelope.body
            // A source that has restarted may not know its verdict yet.
            && !self.has_verdict(from)
        {
            self.take_chunk(exchange, *id, *offset, *total, bytes);
        } else if let Some(fetch) = &mut self.transfer.fetch
            && !fetch.missing(self.now)
        {
            self.fail_fetch();
        }
        None
    }

    /// Ends the transfers that began for another cluster or another store id, because their snapshots do not belong to
    /// the present one.
    pub(super) fn end_foreign_transfers(&mut self) {
        let speaks_as = self.node.speaks_as();
        if self.transfer.begun_as != speaks_as {
            self.end_transfers();
            self.forget_comparisons();
            self.transfer.begun_as = speaks_as;
        }
    }

    fn serve(&mut self, asked: Asked, session: Session, offset: u64) {
        if session.part_length() == 0 {
            return self.node.refuse(asked.from, Refusal::Outdated);
        }
        self.end_foreign_transfers();
        let latest = self.node.snapshots().durable();
        let damaged = asked.id.or(latest).filter(|id| self.is_damaged(*id));
        if let Some(id) = damaged {
            // Another node may have it, and this one will soon have another one.
            self.snapshot_damaged(self.now, id);
        }
        if damaged.is_some() || self.is_wrong {
            self.node.say(asked.from, session, Body::NoSnapshot);
            return;
        }
        let serving = &mut self.transfer.serving;
        match serving.ask(self.now, asked, latest, &self.options) {
            Served::Read(id) => {
                if serving.gets_on(asked.from, offset) {
                    self.node.note_fetching(asked.from);
                }
                let longest = self.options.snapshot_chunk_bytes;
                self.begun.push(Output::Job(SnapshotJob::Read(ReadChunk {
                    to: asked.from,
                    session,
                    id,
                    offset,
                    bytes_max: session.part_length().min(longest),
                })));
            }
            Served::Missing => self.node.say(asked.from, session, Body::NoSnapshot),
            Served::Busy => {}
        }
    }

    /// Requests the first byte of this node's own snapshot, because the reply contains its length. The node keeps as
    /// many bytes of log for followers, which may fetch the snapshot from any node.
    pub(super) fn ask_for_size(&mut self, id: EntryId) {
        self.begun.push(Output::Job(SnapshotJob::Read(ReadChunk {
            to: self.node.status().identity.member,
            session: Session::default(),
            id,
            offset: 0,
            bytes_max: 1,
        })));
    }

    /// Reports that a part of a snapshot was read. `None` means that the snapshot does not exist, is damaged or cannot be
    /// read. If it is the latest one, the replica takes another one to replace it.
    pub(crate) fn chunk_read(&mut self, at: Time, read: &ReadChunk, chunk: Option<Chunk>) {
        self.now = self.now.max(at);
        self.end_foreign_transfers();
        if chunk.is_none() {
            self.snapshot_damaged(at, read.id);
        }
        if read.to == self.node.status().identity.member {
            if let Some(Chunk { total, .. }) = chunk {
                self.node.note_snapshot_bytes(total);
            }
            return;
        }
        if !self.transfer.serving.read(read.to) {
            return;
        }
        let body = match chunk.filter(|_| !self.is_wrong) {
            // The request was for an offset after the end.
            Some(Chunk { bytes, .. }) if bytes.is_empty() => return,
            Some(Chunk { total, mut bytes }) => {
                // The peer would refuse a longer part, which a driver's own store may return.
                bytes.truncate(usize::try_from(read.bytes_max).unwrap_or(usize::MAX));
                self.node.note_snapshot_bytes(total);
                Body::SnapshotChunk {
                    id: read.id,
                    offset: read.offset,
                    total,
                    bytes,
                }
            }
            None => {
                self.transfer.serving.gave_up(read.to, read.id);
                Body::NoSnapshot
            }
        };
        self.node.say(read.to, read.session, body);
    }

    /// Begins to fetch a snapshot for the node.
    pub(crate) fn begin_fetch(&mut self, ticket: SnapshotTicket, at_least: EntryId, from: Member) {
        self.end_foreign_transfers();
        match &mut self.transfer.fetch {
            Some(fetch) => fetch.retarget(self.now, ticket, at_least, from),
            none => *none = Some(Fetch::new(self.now, ticket, at_least, from).into()),
        }
    }

    /// Returns whether a reply belongs to the current exchange and comes from its source.
    fn is_source(&mut self, from: Member, exchange: Session) -> bool {
        self.end_foreign_transfers();
        let fetch = self.transfer.fetch.as_ref();
        fetch.is_some_and(|fetch| {
            fetch.source == from && fetch.ticket == Some(SnapshotTicket(exchange.counter))
        })
    }

    fn take_chunk(
        &mut self,
        session: Session,
        id: EntryId,
        offset: u64,
        total: u64,
        bytes: &Bytes,
    ) {
        let Some(fetch) = &mut self.transfer.fetch else {
            return;
        };
        let wanted = session.part_length();
        if bytes.len() as u64 > wanted {
            return self.node.refuse(fetch.source, Refusal::Outdated);
        }
        if fetch.has_asked_again(offset, wanted) {
            return;
        }
        match fetch.take((self.now, &self.options), id, offset, total, bytes.clone()) {
            Taken::Begins { id, total } => {
                self.snapshots.storing(id);
                self.begun
                    .push(Output::Job(SnapshotJob::BeginReceive(id, total)));
            }
            Taken::Yes | Taken::No => {}
            Taken::Malformed => self.node.refuse(fetch.source, Refusal::Malformed),
        }
    }

    /// Gives up a source whose process has ended. The leader then offers the snapshot of another node.
    ///
    /// A source that is only unreachable may soon go on. Other nodes usually have other snapshots, which would have to be
    /// sent from their start.
    pub(crate) fn lose_source(&mut self, peer: Member) {
        let fetch = self.transfer.fetch.as_ref();
        if fetch.is_some_and(|fetch| fetch.source == peer && fetch.waits()) {
            self.fail_fetch();
        }
    }

    pub(crate) fn fail_fetch(&mut self) {
        let ticket = self.transfer.fetch.as_deref_mut().and_then(Fetch::fail);
        if let Some(ticket) = ticket {
            self.tell(Input::SnapshotFailed { ticket });
        }
    }

    /// Reports that the store is ready for the snapshot of `SnapshotJob::BeginReceive`, and already has everything before
    /// `offset`.
    pub(crate) fn receive_begun(&mut self, at: Time, id: EntryId, offset: u64) {
        self.now = self.now.max(at);
        if let Some(fetch) = &mut self.transfer.fetch {
            fetch.begun(self.now, id, offset);
        }
    }

    /// Reports that the store has everything before `end` of a snapshot that is being received.
    pub(crate) fn chunk_written(&mut self, at: Time, id: EntryId, end: u64) {
        self.now = self.now.max(at);
        if let Some(fetch) = &mut self.transfer.fetch {
            fetch.written(id, end);
        }
    }

    /// Reports that a snapshot could not be received: the disk is full or failed, or the data is invalid. The received
    /// part is discarded.
    pub(crate) fn receive_failed(&mut self, at: Time, id: EntryId) {
        self.now = self.now.max(at);
        let fetch = self.transfer.fetch.as_ref();
        if fetch.is_some_and(|fetch| fetch.id() == Some(id)) {
            self.fail_fetch();
            self.transfer.fetch = None;
        }
    }

    /// Reports that the snapshot of `SnapshotJob::FinishReceive` is complete, verified and synced.
    pub(crate) fn received(&mut self, at: Time, snapshot: SnapshotMeta) {
        self.now = self.now.max(at);
        self.end_foreign_transfers();
        let id = snapshot.id;
        let ticket = self.transfer.ticket();
        let fetch = self.transfer.fetch.as_ref();
        if !fetch.is_some_and(|fetch| fetch.is_finishing(id)) {
            return;
        }
        self.transfer.fetch = None;
        self.initial.forget();
        if let Some(ticket) = ticket {
            self.tell(Input::SnapshotReceived { ticket, snapshot });
        }
        self.stored(id);
    }

    /// Ends all transfers, because the node has halted or has a new identity.
    pub(crate) fn end_transfers(&mut self) {
        self.transfer = Transfer::default();
        self.begun.clear();
    }

    /// Continues the current fetch: writes parts that have arrived, and requests more.
    pub(crate) fn drive_fetch(&mut self, outputs: &mut Vec<Output<S>>) {
        self.end_foreign_transfers();
        let Some(fetch) = &mut self.transfer.fetch else {
            return;
        };
        let now = self.now;
        outputs.extend(core::iter::from_fn(|| fetch.write()));
        fetch.follow_store(now);
        let committed = self.node.log().commit_index;
        let is_replacement = self.snapshots.has_restore_failed();
        if fetch.id().is_some_and(|id| id.index <= committed) && !is_replacement {
            // The node has committed all entries of the snapshot from the log (S58).
            self.fail_fetch();
            self.transfer.fetch = None;
            return;
        }
        if fetch.is_given_up(now, &self.options) {
            fetch.be_patient(&self.options);
            self.fail_fetch();
            return;
        }
        // A leader that sends the parts itself sees the progress.
        if let Some(leader) = self.node.leader().filter(|leader| *leader != fetch.source)
            && let Some(report) = fetch.progress_report()
        {
            self.node.say(leader, Session::default(), report);
        }
        while let Some((session, body)) = fetch.question(now, &self.options) {
            self.node.say(fetch.source, session, body);
        }
    }
}
