//! The runtime of a single node as a subject: its options, and the parts that a run has tested.

use std::collections::BTreeSet;

use raft_core::{
    Body, Bytes, ClusterId, Configuration, EntryId, Envelope, Event, GroupId, Identity, Index,
    Input, Member, NodeId, Options, PendingAction, RequestId, Restored, Span, Status, StorageId,
    Term, Time,
};

use super::advice::{IDENTITY, NEW_ID};
use super::cluster::NODES;
use super::ledger::{Ledger, SINGLE};
use super::process::{Step, Subject};
use super::stores::Stores;
use super::{Capability, DiskFaults, Out, Runtime};
use crate::draw::Draw;

/// The cluster that the nodes form.
pub(super) const CLUSTER: ClusterId = ClusterId(1);

pub(super) struct Server<R> {
    pub(super) runtime: R,
    new: Restored,
    pub(super) tested: BTreeSet<Capability>,
    /// The id of the store after a requested wipe.
    pub(super) wiped_to: Option<StorageId>,
    /// The end of the lease promise that the latest start has restored.
    bound_until: Time,
    /// The base of the log after the latest step.
    base: EntryId,
    /// The base of the latest compaction.
    compacted: Option<EntryId>,
}

impl<R: Runtime> Server<R> {
    /// Creates a server whose store has no cluster, unless the first configuration contains it.
    pub(super) fn new(node: NodeId, mut runtime: R, disk: DiskFaults, seed: u64) -> Self {
        runtime.configure(options(runtime.parts(), &mut Draw::new(seed, 2)));
        runtime.set_disk_faults(disk);
        let identity = Identity {
            group: SINGLE,
            cluster: CLUSTER,
            member: first_member(node),
        };
        let mut new = Restored::new(identity, first_configuration(runtime.parts()));
        if !new.configuration.contains(identity.member) {
            new.identity.cluster = ClusterId::NONE;
            new.configuration = Default::default();
        }
        Self {
            runtime,
            new,
            tested: BTreeSet::new(),
            wiped_to: None,
            bound_until: Time(0),
            base: EntryId::ZERO,
            compacted: None,
        }
    }

    pub(super) fn hear(&mut self, at: Time, input: Input) {
        self.runtime.handle(Event { at, input });
    }

    /// Records the reads, compactions and snapshots of a step.
    fn observe(&mut self, ledger: &mut Ledger) -> Result<(), String> {
        let status = self.runtime.status();
        if status.waits_for(PendingAction::ReadLog) {
            self.tested.insert(Capability::LogReads);
        }
        let base = status.terms().base();
        let has_moved = std::mem::replace(&mut self.base, base) != base;
        let installs = has_moved && status.restoring.is_some();
        if has_moved {
            self.compacted = (!installs).then_some(base);
        }
        let reported = self.runtime.reported_snapshot();
        reported.map_or(Ok(()), |meta| {
            ledger.observations(CLUSTER).reported(meta, installs)
        })
    }
}

impl<R: Runtime> Subject for Server<R> {
    type Message = Envelope;
    const GROUPS: &[GroupId] = &[SINGLE];

    fn status(&self, _group: GroupId) -> Option<Status<'_>> {
        Some(self.runtime.status())
    }

    fn applied(&self, _group: GroupId) -> Option<&[Bytes]> {
        Some(self.runtime.applied())
    }

    fn next_deadline(&self, _now: Time, _is_idle: bool) -> Result<Time, String> {
        Ok(self.runtime.next_deadline().unwrap_or(Time(u64::MAX)))
    }

    fn start(&mut self, at: Time, seed: u128) -> Result<(), String> {
        self.runtime.start(at, &self.new, seed)
    }

    fn check_start(&mut self, at: Time, stores: &mut Stores) -> Result<(), String> {
        let status = self.runtime.status();
        let is_empty = (status.last, status.configuration.members().len()) == (EntryId::ZERO, 0);
        let has_new_id = self.wiped_to == Some(status.identity.member.store);
        let crash = stores
            .known
            .get(&SINGLE)
            .and_then(|store| store.crash.as_ref());
        if has_new_id && is_empty && status.identity.cluster == ClusterId::NONE {
            self.wiped_to = None;
            self.tested.insert(Capability::Wipe);
            stores.known.clear();
        } else if has_new_id || crash.is_some_and(|crash| crash.is_wiped) {
            let text = "is not an empty store with the new id after a wipe";
            return Err(format!("{text}: {IDENTITY} {NEW_ID}"));
        }
        self.base = status.terms().base();
        self.bound_until = at + status.hard_state().promised;
        let is_member = status.identity.cluster == CLUSTER;
        let was_blank = self.new.identity.cluster == ClusterId::NONE;
        let has_entries = status.last != status.snapshot.unwrap_or_default();
        let reached = [
            (Capability::Snapshots, status.snapshot.is_some()),
            (Capability::Compaction, self.compacted == Some(self.base)),
            (Capability::Membership, status.configured.index > Index(0)),
            (Capability::Joining, is_member && was_blank),
            (Capability::LogReads, has_entries && status.tail_bytes == 0),
            (Capability::LeasePromises, self.bound_until > at),
        ];
        let reached = reached.into_iter().filter(|(_, is_so)| *is_so);
        self.tested.extend(reached.map(|(part, _)| part));
        Ok(())
    }

    fn step(&mut self, at: Time, ledger: &mut Ledger) -> Result<Step<Envelope>, String> {
        let mut out = Out::default();
        let has_worked = self.runtime.step(at, &mut out);
        let mut sent = Vec::new();
        for mut envelope in out.sent {
            ledger.observations(CLUSTER).sent(&envelope.body)?;
            if matches!(envelope.body, Body::RequestPreVote { .. }) && at < self.bound_until {
                let text = "campaigns before its restored lease promise has ended";
                return Err(format!("{text}: create the node at the time of the start"));
            }
            // Pre-votes for term 1 are refused in a high term, so that all terms need more than 32 bits.
            if envelope.session.term == Term(1)
                && let Body::PreVoteReply { granted, .. } = &mut envelope.body
            {
                envelope.term = Term(1 << 32);
                *granted = false;
            }
            sent.push((envelope.to.node, envelope));
        }
        ledger.record(&out.acknowledged, &out.answered)?;
        self.observe(ledger)?;
        Ok(Step { has_worked, sent })
    }

    fn tick(&mut self, at: Time) {
        self.hear(at, Input::Tick);
    }

    fn receive(&mut self, at: Time, envelope: Envelope) {
        self.hear(at, Input::Receive(Box::new(envelope)));
    }

    fn propose(&mut self, at: Time, _group: GroupId, request: RequestId, command: Bytes) {
        self.runtime.propose(at, request, command);
    }

    fn read(&mut self, at: Time, _group: GroupId, request: RequestId) {
        self.runtime.begin_client_read(at, request);
    }

    fn lose_power(&mut self, pattern: u64) {
        self.runtime.lose_power(pattern);
    }
}

/// Returns three voters, or two if the third node can join them.
pub(super) fn first_configuration(parts: &[Capability]) -> Configuration {
    let voters = NODES.len() - usize::from(parts.contains(&Capability::Joining));
    Configuration::of_voters(NODES.into_iter().take(voters).map(first_member))
}

/// Returns a node with its first store, whose id needs more than 64 bits.
fn first_member(node: NodeId) -> Member {
    let store = StorageId(u128::from(node.0) << 100 | u128::from(node.0));
    Member { node, store }
}

/// Returns options with which a short run reaches the parts.
pub(super) fn options(parts: &[Capability], draw: &mut Draw) -> Options {
    let mut options = Options::default();
    options.append_bytes_max = draw.pick(&[300, options.append_bytes_max]);
    options.apply_bytes_max = draw.pick(&[300, options.apply_bytes_max]);
    for part in parts {
        match part {
            Capability::Snapshots => options.snapshot_chunk_bytes = 256,
            Capability::Compaction => options.compact_keep_bytes = 0,
            Capability::LogReads => options.tail_bytes_max = draw.pick(&[0, 0, 300]),
            // A storage that rounds the promise changes this value.
            Capability::LeasePromises => options.lease_promise = Span(200_000_123),
            Capability::Membership | Capability::Joining | Capability::Wipe | Capability::Reads => {
            }
        }
    }
    options
}
