//! Many replicas in one process, which send and write nothing while they are idle.
//!
//! Read first: the [guide](crate::guide::many_groups). Like a [`Replica`], [`Groups`] does no I/O.
//!
//! Invariant: an input reaches only the replica that it was meant for, and its cost does not depend on idle replicas.

// | folder | concern |
// | --- | --- |
// | `interface/` | public inputs, outputs and errors |
// | `turns/` | scheduling and draining the replicas |
// | `replicas/` | the table of replicas, with their stores, budgets and permits |
// | `protocol/` | packets and pulses between hosts |
// | `hosts/` | the roster, and the links, claims, addresses and versions of the other hosts |
// | `campaigns/` | limits on concurrent elections |
// | `creation/` | new groups, and the uniqueness of their ids |
// | `procedures/` | moving, draining and balancing groups |
//
// Before an input, one of the `admit` methods queues its replica. A drain gives each queued replica
// a *turn*, which collects its outputs: see `turns/serve.rs`. A replica is known by the index of
// its slot in the table of the host. *Pulses* are the heartbeats between hosts
// (`protocol/link.rs`). The *budgets* limit the memory and the requests of all replicas together
// (`replicas/budget.rs`). *Rare work* is all that a replica does beyond requests and replication,
// such as snapshots (`replica/drain.rs`).

mod campaigns;
mod creation;
mod hosts;
mod interface;
mod options;
mod procedures;
mod protocol;
mod replicas;
mod turns;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use crate::collections::{IdMap, VecMap};
use crate::connectivity::Connectivity;
use crate::error::OptionsError;
use crate::event::{Event, Input};
use crate::message::{Body, Envelope};
use crate::primitives::{GroupId, NodeId, RequestId, Time};
use crate::replica::{Headroom, Replica, SnapshotDone, StateMachine};

use self::campaigns::admission::Campaigns;
use self::creation::calls::Calls;
use self::creation::twins::Twins;
use self::hosts::agreements::Agreements;
use self::hosts::host_index::HostIndex;
use self::hosts::known_hosts::KnownHosts;
pub use self::interface::host::{GroupsError, GroupsInput, GroupsOutput};
pub use self::interface::procedures::{GroupHosts, GroupInfo, Procedure, ProcedureError, Report};
pub use self::options::GroupsOptions;
use self::procedures::Procedures;
use self::protocol::link::Link;
pub use self::protocol::packet::Packet;
use self::protocol::packet::{Content, NoStore};
pub use self::protocol::roster::Roster;
use self::replicas::budget::Usage;
use self::replicas::event_budget::Borrowers;
use self::replicas::mailbox::Mailbox;
use self::replicas::permits::Permits;
use self::replicas::slot::{SlotIndex, Slots};
use self::replicas::stores::{PendingStore, Ticket};
use self::turns::prefetch::PREFETCHED_MAX;
use self::turns::schedule::Schedule;
use self::turns::serve::Scratch;
pub use crate::primitives::ReplicaId;

// For the other crates of this project, and for tests.
#[doc(hidden)]
pub use self::{interface::host::GroupsStatus, protocol::packet::HostMessage};

/// The replicas of one host, at most one of each group.
///
/// Pass all inputs that have arrived to [`Groups::handle`], then call [`Groups::drain`] and carry out its outputs.
pub struct Groups<S: StateMachine> {
    /// The id of this host, which all of its replicas share.
    node: NodeId,
    options: GroupsOptions,
    /// The latest time that the driver has passed.
    now: Time,
    random: ChaCha8Rng,
    /// The replicas, each with the state that the host keeps beside it.
    slots: Slots<S>,
    /// For each slot: the inputs that wait for the next turn of its replica.
    mailboxes: Vec<Mailbox>,
    /// Whether the driver has ever called [`Groups::hold_back`].
    uses_mailboxes: bool,
    /// The replies for writes whose completions wait in mailboxes.
    #[expect(clippy::vec_box, reason = "they are built and sent in boxes")]
    prepared_replies: Vec<Box<Envelope>>,
    /// The replicas that wait for a turn, and the timers of the others.
    schedule: Schedule,
    known_hosts: KnownHosts,
    /// The link to each other host with which this one exchanges pulses.
    links: VecMap<NodeId, Link>,
    /// Whether any link has ever been outdated. Until then, messages need no check of their link.
    has_met_outdated_host: bool,
    /// When the next pulses are sent.
    pulse_due: Time,
    /// The next pulse, or an earlier timeout of a link.
    links_due: Time,
    /// For each other host: the replicas that a change of its link may concern.
    by_host: HostIndex,
    campaigns: Campaigns,
    /// The usage of the shared budgets by all replicas. It may lack the latest changes of `last_admitted`.
    usage: Usage,
    borrowers: Borrowers,
    /// The last report of the driver: see [`Groups::set_headroom`].
    headroom: Headroom,
    /// The replica that got the latest input which can take from the budgets, until `usage` includes that input.
    last_admitted: Option<SlotIndex>,
    /// The permits to take a snapshot.
    taking: Permits,
    /// The permits to receive a snapshot.
    receiving: Permits,
    /// Stores that the driver is creating or deleting.
    stores: IdMap<GroupId, PendingStore>,
    /// The tickets for new stores. Only groups without a store here have one.
    tickets: IdMap<GroupId, Ticket>,
    /// The requests that wait for answers of other hosts, such as `Create`. They are not the calls of state machines.
    calls: Calls,
    twins: Twins,
    /// The versions of the groups, and their automatic agreements.
    agreements: Agreements,
    procedures: Procedures,
    /// The address of this host's client port.
    address: Option<String>,
    /// The state of the links when the driver was last told of a change.
    connectivity: Connectivity,
    /// Whether it refuses new stores: see [`Groups::set_closed`].
    is_closed: bool,
    /// Messages of this host to itself.
    loopback: Vec<HostMessage>,
    /// The outputs that the next drain returns.
    outbox: Vec<GroupsOutput<S>>,
    scratch: Scratch<S>,
    /// The number of inputs that were meant for another host or for a replica that is not here, or
    /// came from an outdated host.
    dropped: u64,
}

impl<S: StateMachine> Groups<S> {
    /// Creates a host without replicas. All of its replicas have the id `node`.
    ///
    /// Draw `seed` from the operating system's randomness at every start: the ids of new stores come from it, and a store
    /// with the id of a deleted one would break the promises of its predecessor.
    ///
    /// # Errors
    ///
    /// If an option is out of range.
    pub fn new(
        at: Time,
        node: NodeId,
        options: GroupsOptions,
        seed: u128,
    ) -> Result<Self, OptionsError> {
        options.validate()?;
        Ok(Self {
            node,
            now: at,
            random: generator([seed, 0], node.0),
            slots: Slots::default(),
            mailboxes: Vec::new(),
            uses_mailboxes: false,
            prepared_replies: Vec::new(),
            schedule: Schedule::default(),
            known_hosts: KnownHosts::new(node),
            links: VecMap::new(),
            has_met_outdated_host: false,
            pulse_due: at,
            links_due: at,
            by_host: HostIndex::default(),
            campaigns: Campaigns::new(options.link_timeout),
            usage: Usage::default(),
            borrowers: Borrowers::default(),
            headroom: Headroom::UNLIMITED,
            last_admitted: None,
            taking: Permits::for_taking(options.snapshots_taken_max),
            receiving: Permits::for_receiving(options.snapshots_received_max),
            stores: IdMap::new(),
            tickets: IdMap::new(),
            calls: Calls::default(),
            twins: Twins::default(),
            agreements: Agreements::default(),
            procedures: Procedures::default(),
            address: None,
            connectivity: Connectivity::default(),
            is_closed: false,
            loopback: Vec::new(),
            outbox: Vec::new(),
            scratch: Default::default(),
            dropped: 0,
            options,
        })
    }

    /// Returns the id of this host's replica of a group.
    #[must_use]
    pub fn id(&self, group: GroupId) -> Option<ReplicaId> {
        let slot_index = self.slots.of_group(group)?;
        Some(self.slots[slot_index].id)
    }

    /// Returns the ids of all replicas, in the order of their groups.
    pub fn ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.slots
            .slot_indexes()
            .map(|slot_index| self.slots[slot_index].id)
    }

    /// Returns a replica, unless it was deleted or replaced.
    #[must_use]
    #[inline]
    pub fn replica(&self, id: ReplicaId) -> Option<&Replica<S>> {
        let slot_index = self.slots.of_replica(id)?;
        Some(&self.slots[slot_index].replica)
    }

    /// Returns a replica for requests, such as [`Replica::propose`]. A later [`Groups::drain`] returns the replies, so do
    /// not drain the replica itself.
    pub fn replica_mut(&mut self, id: ReplicaId) -> Option<&mut Replica<S>> {
        let slot_index = self.slots.of_replica(id)?;
        self.admit_usual(slot_index);
        let replica = &mut self.slots[slot_index].replica;
        // The caller may do anything with the replica, so its next drain must not skip any checks.
        replica.expect_rare_work();
        Some(replica)
    }

    /// Returns a replica without queueing it for a drain, to read it or to lend its state machine. After an input or
    /// a request, call [`Groups::replica_mut`] as well.
    #[inline(always)]
    pub fn replica_after_drain(&mut self, id: ReplicaId) -> Option<&mut Replica<S>> {
        let slot_index = self.slots.of_replica(id)?;
        Some(&mut self.slots[slot_index].replica)
    }

    /// Returns the counters of this host.
    #[doc(hidden)]
    pub fn status(&self) -> GroupsStatus {
        GroupsStatus {
            replicas: self.slots.len(),
            ready: self.schedule.ready(),
            tail_bytes: self.usage.tail_bytes,
            undurable_bytes: self.usage.undurable_bytes,
            requests: self.usage.requests,
            dropped: self.dropped,
        }
    }

    /// Returns when to pass [`GroupsInput::Tick`] and to drain. That is at once while replicas wait for their turn.
    #[must_use]
    pub fn next_deadline(&self) -> Time {
        if self.has_immediate_work() {
            return self.now;
        }
        let timers = self.schedule.next_deadline();
        let requests = self.calls.next_deadline().min(self.procedures.due);
        timers.min(self.links_due).min(requests)
    }

    /// Returns whether a drain has work that waits for no timer.
    #[inline]
    fn has_immediate_work(&self) -> bool {
        self.schedule.ready() > 0
            || !self.outbox.is_empty()
            || !self.prepared_replies.is_empty()
            || !self.loopback.is_empty()
            || self.calls.can_begin()
    }

    /// Handles an input. A later [`Groups::drain`] returns the resulting outputs.
    #[inline(always)]
    pub fn handle(&mut self, at: Time, input: GroupsInput<S>) {
        self.now = self.now.max(at);
        // The caller usually knows the kind, so the frequent inputs are not built in memory.
        if let GroupsInput::Receive(Packet::Group(envelope)) = input {
            self.on_envelope(envelope);
        } else if let GroupsInput::Replica(id, input) = input {
            self.on_input(id, input);
        } else {
            self.dispatch(input);
        }
    }

    /// Passes a rare input to its handler.
    fn dispatch(&mut self, input: GroupsInput<S>) {
        match input {
            // `handle` has advanced the time, and the next drain runs the timers.
            GroupsInput::Tick => {}
            GroupsInput::Receive(Packet::Group(_)) | GroupsInput::Replica(..) => {
                unreachable!("`handle` takes the frequent inputs")
            }
            GroupsInput::Receive(Packet::Host(message)) => self.on_message(*message),
            GroupsInput::SnapshotDone(id, done) => self.on_snapshot_done(id, done),
            GroupsInput::TaskDone(id, done) => self.put_back(self.now, id, *done),
            GroupsInput::HostDown(host) => self.on_host_down(host),
            GroupsInput::Create {
                request,
                group,
                hosts,
            } => self.on_create(request, group, &hosts),
            GroupsInput::Reserve { request, identity } => self.on_reserve(request, identity),
            GroupsInput::Attach { request, id, host } => self.on_attach(request, id, host),
            GroupsInput::Detach { request, id, host } => self.on_detach(request, id, host),
            GroupsInput::Delete { request, id, force } => self.on_delete(request, id, force),
            GroupsInput::StoreRefused(identity) => self.on_no_store(identity, NoStore::Refused),
            GroupsInput::NoSpaceForStore(identity) => self.on_no_store(identity, NoStore::NoSpace),
            GroupsInput::StoreWithoutReplica(identity) => self.on_store_without_replica(identity),
            GroupsInput::StoreDeleted(id) => self.on_store_deleted(id),
            GroupsInput::Run { request, procedure } => {
                self.begin_procedure(Some(request), *procedure)
            }
            GroupsInput::Cancel { request } => self.cancel_procedure(request),
        }
    }

    /// Appends pending work to `outputs`: pulses first, then that of the replicas that have waited longest, each once.
    pub fn drain(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        // Pulses go directly to `outputs`, ahead of the outbox: a late pulse can take a link down.
        if self.now >= self.links_due {
            self.tick_links(outputs);
        }
        for message in core::mem::take(&mut self.loopback) {
            self.on_message(message);
        }
        if self.now >= self.procedures.due {
            self.continue_procedures();
        }
        self.account_last_admitted();

        // Each of the following steps is bounded, so that a drain is short however many groups have work.
        let steps_max = self.options.drain_replicas_max as usize;
        self.repeat_calls(steps_max);
        self.schedule.skip_served();
        self.schedule.expire(self.now, steps_max, |slot_index| {
            self.slots[slot_index].due()
        });

        self.begin_outputs(outputs);
        self.serve_ready_replicas(steps_max);
        // This comes after the turns, in which campaigns return their permits.
        self.grant_campaigns();
        if self.procedures.is_probing_disk() {
            self.follow_disk_probe();
        }
        self.end_outputs(outputs);
    }

    /// Gives a turn to the replicas that have waited longest, at most `turns_max` of them. A *task* has the due calls of a
    /// state machine that the driver runs.
    #[inline(always)]
    fn serve_ready_replicas(&mut self, turns_max: usize) {
        // The number is fixed here, so a replica that is queued during these turns waits for the next drain.
        let turns = turns_max.min(self.schedule.ready());
        for served in 0..turns {
            // Load the next batch of replicas into the cache together, if there are enough for one.
            if served % PREFETCHED_MAX == 0 && self.schedule.ready() >= PREFETCHED_MAX {
                self.prefetch_replicas(self.schedule.upcoming());
            }

            let slot_index = self.schedule.next_ready();
            self.serve(slot_index);
            if let Some(task) = self.slots[slot_index].take_due_task() {
                self.outbox.push(GroupsOutput::Task(
                    self.slots[slot_index].id,
                    Box::new(task),
                ));
            }
            self.end_turn(slot_index);
        }
    }

    /// Appends the waiting outputs to the driver's vector, and uses that vector as the outbox until [`Groups::end_outputs`].
    /// The turns then write directly into memory that the driver reuses.
    fn begin_outputs(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        outputs.append(&mut core::mem::take(&mut self.outbox));
        core::mem::swap(outputs, &mut self.outbox);
        self.send_prepared_replies();
    }

    /// Gives the driver its vector back, with all outputs since [`Groups::begin_outputs`].
    fn end_outputs(&mut self, outputs: &mut Vec<GroupsOutput<S>>) {
        // A host that hands its leadership over before it stops must not ask to get it back.
        if self.is_leaving() {
            self.drop_requests_for_leadership();
        }
        core::mem::swap(outputs, &mut self.outbox);
    }

    /// Returns the slot of the replica that an input is meant for. If that replica is gone, counts the input as dropped.
    #[inline(always)]
    fn slot_for_input(&mut self, id: ReplicaId) -> Option<SlotIndex> {
        let slot_index = self.slots.of_replica(id);
        if slot_index.is_none() {
            self.dropped += 1;
        }
        slot_index
    }

    /// Passes an input of the driver to its replica, and queues the replica for a turn.
    #[inline(never)]
    fn on_input(&mut self, id: ReplicaId, input: Input) {
        let Some(slot_index) = self.slot_for_input(id) else {
            return;
        };

        // A completed write is frequent, and takes nothing from the budgets. A short turn is enough for it.
        if matches!(input, Input::Persisted { .. }) {
            self.admit_without_budgets(slot_index);
            return self.slots[slot_index].replica.handle_usual(self.now, input);
        }

        self.admit(slot_index);
        let at = self.now;
        self.slots[slot_index].replica.handle(Event { at, input });
    }

    /// Passes the result of a snapshot job to its replica.
    fn on_snapshot_done(&mut self, id: ReplicaId, done: SnapshotDone<S::Image>) {
        let Some(slot_index) = self.slot_for_input(id) else {
            return;
        };
        self.admit(slot_index);
        self.slots[slot_index].replica.complete(self.now, done);
    }

    /// Passes a message to its replica. No message creates one, so a deleted replica cannot return.
    fn on_envelope(&mut self, envelope: Box<Envelope>) {
        if self.is_outdated(envelope.from.member.node) {
            self.dropped += 1;
            return;
        }
        let slot_index = self.slots.of_group(envelope.from.group);
        // The message may be meant for an earlier store of the group on this host, which was another member.
        let is_addressee = |slot_index: &SlotIndex| self.slots[*slot_index].member() == envelope.to;
        let Some(slot_index) = slot_index.filter(is_addressee) else {
            self.dropped += 1;
            return;
        };

        // Appends and their replies need only a short turn. Of the two, only appends take from the budgets.
        if matches!(envelope.body, Body::AppendEntries { .. }) {
            self.admit_usual(slot_index);
        } else if matches!(envelope.body, Body::AppendReply(_)) {
            self.admit_without_budgets(slot_index);
        } else {
            return self.on_unusual_envelope(slot_index, envelope);
        }
        self.slots[slot_index]
            .replica
            .handle_usual(self.now, Input::Receive(envelope));
    }

    /// Handles a message that is neither an append nor a reply to one. The replica gets it at once, unless it is the offer of a
    /// snapshot that has to wait, or a request for a pre-vote that has crossed a better one of the replica.
    #[inline(never)]
    fn on_unusual_envelope(&mut self, slot_index: SlotIndex, envelope: Box<Envelope>) {
        self.admit(slot_index);

        // The host limits campaigns, so it observes the messages of elections.
        if let Body::PreVoteReply { granted, .. } | Body::VoteReply { granted, .. } = envelope.body
        {
            self.on_ballot(slot_index, &envelope, granted);
        } else if let Body::RequestPreVote { last } = envelope.body {
            self.on_rival(slot_index, envelope.from.member.node, last);
        }

        // The replica would begin to fetch the snapshot at once, so the offer waits for a permit.
        let slot = &mut self.slots[slot_index];
        let is_offer = matches!(envelope.body, Body::InstallSnapshot { .. });
        if is_offer && !self.receiving.is_held(slot_index) {
            return slot.keep_offer(envelope);
        }

        // Pre-votes often cross on busy hosts. If both were granted, the vote would be split. So the better candidate ignores
        // the request of its rival for a while.
        let node = slot.replica.node();
        let election_timeout = node.options().election_timeout;
        if node.outranks(&envelope) && slot.campaigner.has_precedence(self.now, election_timeout) {
            return;
        }

        slot.give(self.now, Input::Receive(envelope));
    }

    /// Passes a message between hosts to its handler, unless it is meant for another host.
    fn on_message(&mut self, message: HostMessage) {
        let HostMessage {
            from,
            to,
            content,
            note,
        } = message;
        // Pulses pass, because they show when the host is upgraded.
        let is_refused = self.is_outdated(from) && !matches!(content, Content::Pulse(_));
        if to != self.node || is_refused {
            self.dropped += 1;
            return;
        }

        if let Some(note) = note {
            self.on_roster_note(from, note);
        }
        match content {
            Content::Pulse(pulse) => self.on_pulse(from, &pulse),
            Content::Prepare { call, group } => self.on_prepare((from, call), group),
            Content::Bootstrap {
                call,
                group,
                voters,
            } => self.on_bootstrap((from, call), group, voters),
            Content::Prepared { call, store } => self.on_prepared(from, call, store),
            Content::Confirm { call, ticket } => self.on_confirm(from, call, ticket),
            Content::Confirmed {
                call,
                group,
                ticket,
            } => self.on_confirmed((from, call), group, ticket),
            Content::AskClusters { call, groups } => self.on_ask_clusters(from, call, &groups),
            // Pings, surveys and the search for twins all send `AskClusters`. Each knows its own answers by `call`.
            Content::OtherClusters { call, groups } => {
                self.note_ping(from, call);
                self.note_survey(from, call, &groups);
                self.note_twins(from, call, &groups);
            }
            Content::Order(order) => self.on_order(from, *order),
            Content::Answer(answer) => self.procedures.on_answer(self.now, from, *answer),
            Content::Advertise(address) => self.on_advertise(from, address),
            Content::Advertised(address) => self.on_advertised(from, address),
        }
    }

    /// Sends a message to a host. One to this host does not reach the driver: the next drain handles it.
    fn send(&mut self, to: NodeId, content: Content) {
        let from = self.node;
        let link = self.links.get(&to);
        let note = link.and_then(|link| self.known_hosts.note_for(link, &content));
        let message = HostMessage {
            from,
            to,
            content,
            note,
        };
        if to == from {
            self.loopback.push(message);
        } else {
            self.outbox
                .push(GroupsOutput::Send(Packet::Host(message.into())));
        }
    }

    /// Ends a request of the driver with its result.
    fn finish(&mut self, request: RequestId, result: Result<(), GroupsError>) {
        self.outbox.push(GroupsOutput::Done { request, result });
    }
}

impl<S: StateMachine> fmt::Debug for Groups<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Groups of host {}: {:?}", self.node, self.status())
    }
}

/// Returns a generator of random numbers. The same key and stream always give the same numbers.
fn generator(key: [u128; 2], stream: u64) -> ChaCha8Rng {
    let mut seed = [0; 32];
    seed.copy_from_slice(key.map(u128::to_le_bytes).as_flattened());
    let mut random = ChaCha8Rng::from_seed(seed);
    random.set_stream(stream);
    random
}

/// Draws an id of a store or a cluster. It is never 0, which stands for no cluster.
fn draw_id(random: &mut impl rand_core::Rng) -> u128 {
    let high = u128::from(random.next_u64());
    let low = u128::from(random.next_u64());
    (high << 64 | low).max(1)
}
