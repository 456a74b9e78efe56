//! Hosts with many groups: the replicas of a machine live in one [`Groups`].
//!
//! Steps and faults name a node, and concern its replica of the selected group. So all code for a single group also runs
//! here.
//!
//! Invariant: only [`Cluster::select`] changes the selected group for longer than a call.

use std::collections::BTreeMap;
use std::mem::take;

use raft_core::groups::{
    Groups, GroupsError, GroupsInput, GroupsOptions, GroupsOutput, Packet, ReplicaId,
};
use raft_core::replica::{Output, SnapshotJob, Task};
use raft_core::wal::{RecoveryError, SharedTask, SharedWalOptions};
use raft_core::{Action, GroupId, Input, NodeId, RequestId, Span, StorageId, Time};
use rand_core::Rng;

use super::cluster::Cluster;
use super::group::{Group, place_of};
use super::lifecycle::group_of_order;
use super::server::Owner;
use super::shared_log::SharedLane;
use super::state::World;
use crate::events::step::Death;
use crate::judge::{ImageOf, Invariant};
use crate::workload::coverage::Coverage;
use crate::workload::machine::{Machine, Watched, place};

/// The groups of a cluster, and the options of its hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hosting {
    pub(crate) groups: u64,
    pub(crate) options: GroupsOptions,
    /// The options of the log that the replicas of a host share. Without them, each has its own.
    pub(crate) log: Option<SharedWalOptions>,
}

/// The running process of a machine with many groups.
pub(crate) struct Host<S: Machine> {
    pub(super) groups: Groups<Watched<S>>,
    /// Requests to create and to delete stores that were put off until the next drain, because they take some time.
    store_requests: Vec<GroupsOutput<Watched<S>>>,
    /// The log that its replicas share, if they do.
    pub(super) log: Option<SharedLane>,
    /// The groups with new inputs, if the host drains them in batches like the host of `raft-threaded`. Half of all processes
    /// do. The others use only `handle` and `drain`, as a simple driver does.
    batch: Option<Vec<GroupId>>,
}

impl<S: Machine> Host<S> {
    /// Passes an input to the groups. A host with batches also notes the group that now has work.
    fn handle(&mut self, at: Time, input: GroupsInput<Watched<S>>) {
        let Some(batch) = &mut self.batch else {
            return self.groups.handle(at, input);
        };
        // `hold_back` keeps the inputs that need no turn of their replica.
        let Some(input) = self.groups.hold_back(input) else {
            return;
        };

        if let GroupsInput::Receive(Packet::Group(envelope)) = &input {
            batch.push(envelope.from.group);
        } else if let GroupsInput::Replica(id, _) | GroupsInput::TaskDone(id, _) = &input {
            batch.push(id.group);
        }
        self.groups.handle(at, input);
    }

    /// Advances the clock of the host, and returns all outputs: first those of the batch, then the rest.
    fn drain(&mut self, at: Time) -> Vec<GroupsOutput<Watched<S>>> {
        let mut outputs = Vec::new();
        self.groups.handle(at, GroupsInput::Tick);

        while let Some(batch) = &mut self.batch
            && !batch.is_empty()
        {
            batch.sort_unstable();
            batch.dedup();
            let mut tasks = Vec::new();
            self.groups.prefetch(batch);
            self.groups.drain_groups(batch, &mut outputs, &mut tasks);
            batch.clear();

            // A replica that hands out a task gets its `Drained` only with its next drain, so it joins the next batch.
            for (id, task) in tasks {
                batch.push(id.group);
                outputs.push(GroupsOutput::Task(id, Box::new(task)));
            }
        }

        self.groups.drain(&mut outputs);
        outputs
    }
}

/// The outputs of one replica in a drain of its host.
struct Turn<S: Machine> {
    outputs: Vec<Output<Watched<S>>>,
    jobs: Vec<SnapshotJob<ImageOf<S>>>,
    /// A call of the state machine that runs outside of the host.
    task: Option<Task<Watched<S>>>,
    /// The results of requests to the host. The checker learns the commit that they may rest on at the end of the turn.
    results: Vec<(RequestId, Result<(), GroupsError>)>,
    /// The `Drained` outputs of the replica that are still to come. Its status fits only all of its outputs together, so the
    /// turn ends with the last of them.
    drains_left: usize,
}

impl<S: Machine> Default for Turn<S> {
    fn default() -> Self {
        Self {
            outputs: Vec::new(),
            jobs: Vec::new(),
            task: None,
            results: Vec::new(),
            drains_left: 0,
        }
    }
}

/// The progress through the outputs of one drain of a host.
struct Round<S: Machine> {
    /// The outputs that were collected for each replica.
    turns: BTreeMap<GroupId, Turn<S>>,
    /// The first scheduled crash that was due among the outputs. It takes effect after the round.
    death: Option<Death>,
    /// The stores that procedures want to have deleted.
    discarded: Vec<(GroupId, StorageId)>,
}

impl<S: Machine> Round<S> {
    /// Begins a round, and counts how often each replica is reported as drained in it.
    fn new(outputs: &[GroupsOutput<Watched<S>>]) -> Self {
        let mut round = Self {
            turns: BTreeMap::new(),
            death: None,
            discarded: Vec::new(),
        };
        for output in outputs {
            if let GroupsOutput::Drained(id) = output {
                round.turn(*id).drains_left += 1;
            }
        }
        round
    }

    fn turn(&mut self, id: ReplicaId) -> &mut Turn<S> {
        self.turns.entry(id.group).or_default()
    }
}

/// The shortest time between two drains of a host.
const DRAIN: Span = Span(1_000);

impl<S: Machine> World<S> {
    /// Whether the machines host many groups.
    pub(crate) const fn is_hosted(&self) -> bool {
        self.setup.hosting.is_some()
    }

    /// Returns the groups of a node's host, if it runs.
    pub(crate) fn host(&self, node: NodeId) -> Option<&Groups<Watched<S>>> {
        Some(&self.computers.get(place(node))?.host.as_ref()?.groups)
    }

    pub(crate) fn host_mut(&mut self, node: NodeId) -> Option<&mut Groups<Watched<S>>> {
        Some(&mut self.computers.get_mut(place(node))?.host.as_mut()?.groups)
    }

    /// Returns the id of a node's running replica on its host.
    pub(super) fn id(&self, node: NodeId) -> Option<ReplicaId> {
        match self.process(node)?.owner {
            Owner::Host(id) => Some(id),
            Owner::Process(_) => None,
        }
    }

    /// Passes an input to a node's host. A host that is down loses it.
    pub(super) fn tell_host(&mut self, at: Time, node: NodeId, input: GroupsInput<Watched<S>>) {
        if let Some(host) = &mut self.computer_mut(node).host {
            host.handle(at, input);
        }
    }

    /// Passes an input for a node's replica to its host, in the form in which a host gets it.
    pub(super) fn handle_at_host(&mut self, at: Time, node: NodeId, input: Input) {
        if let Input::Receive(envelope) = input {
            // The host may have replaced the store to which the message is addressed.
            let is_for_current_store = envelope.to == self.server(node).member;
            let input = GroupsInput::Receive(Packet::Group(envelope));
            if is_for_current_store {
                self.tell_host(at, node, input);
            } else {
                self.tell_for_absent_replica(at, node, input);
            }
        } else if let Input::PeerDown { peer } = input {
            // Connections belong to hosts, so the report concerns all groups.
            self.tell_host(at, node, GroupsInput::HostDown(peer.node));
        } else if let Some(id) = self.id(node) {
            self.tell_host(at, node, GroupsInput::Replica(id, input));
        }
    }

    /// Gives a host an input for a replica that it does not have, and checks that no other one reacts (G1).
    pub(super) fn tell_for_absent_replica(
        &mut self,
        at: Time,
        node: NodeId,
        input: GroupsInput<Watched<S>>,
    ) {
        // A replica that takes an input becomes ready for a drain.
        let ready = |world: &Self| world.host(node).map(|groups| groups.status().ready);
        let before = ready(self);
        self.tell_host(at, node, input);
        if ready(self) > before {
            let text = "its replica gets a message or a completion of another one".to_string();
            self.report(node, Invariant::ReplicasStayApart, text);
        }
    }

    /// Checks and sends a reply that a replica has built with its write. Its other inputs stay counted for its next turn.
    fn send_prepared(&mut self, node: NodeId, reply: Output<Watched<S>>) {
        let inputs = self.process(node).map_or(0, |process| process.inputs);
        self.carry_out_all(node, vec![reply]);
        if let Some(process) = self.process_mut(node) {
            process.inputs = inputs;
        }
    }

    /// Checks and executes the outputs of a replica. Then the completions for its deleted predecessor arrive.
    fn end_turn(&mut self, at: Time, node: NodeId, mut turn: Turn<S>) {
        if let Some(process) = self.process_mut(node)
            && process.call.is_none()
        {
            process.call = turn.task;
        }

        let can_compact = self.take_side_outputs(node, &mut turn.outputs);
        self.judge_outputs(node, &turn.outputs);
        for job in turn.jobs {
            self.add_job(node, job);
        }
        self.carry_out_all(node, turn.outputs);
        if let Some(can) = can_compact {
            self.push_shared(node, SharedTask::CanCompact(can));
        }

        for input in take(&mut self.server_mut(node).late) {
            self.tell_for_absent_replica(at, node, input);
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Returns all groups; a cluster without hosts has one.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<S> {
        self.world.setup.groups()
    }

    /// Returns a group, or with `None` the only one.
    pub(crate) fn group(&self, group: Option<GroupId>) -> &Group<S> {
        &self.world.group.all[group.map_or(0, place_of)]
    }

    /// Returns what all groups together have tested.
    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        for group in self.world.groups() {
            coverage.merge(&group.judge.coverage());
        }
        coverage
    }

    /// Selects a group, and returns the one that was selected.
    #[inline]
    pub(crate) fn select(&mut self, group: GroupId) -> GroupId {
        let before = self.world.group.id;
        // A packet can name a group that does not exist.
        if group != before && place_of(group) < self.world.group.all.len() {
            // Remember the first group with a violation, so that it is still found while another one is selected.
            if self.world.violation().is_some() {
                self.broken.get_or_insert(before);
            }
            self.world.group.place = place_of(group);
        }
        before
    }

    /// Does some work with a group selected.
    #[inline]
    pub(crate) fn in_group(&mut self, group: GroupId, work: impl FnOnce(&mut Self)) {
        let before = self.select(group);
        work(self);
        self.select(before);
    }

    /// Whether the process of a machine runs, with or without a replica of the selected group.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.is_running(node) || self.world.host(node).is_some()
    }

    /// Starts the process of a host unless it runs. It starts the replicas of a shared log, and no others.
    ///
    /// # Errors
    ///
    /// If the shared log cannot be recovered. The host is down then.
    pub(crate) fn start_host(&mut self, node: NodeId) -> Result<(), RecoveryError> {
        let Some(hosting) = self.world.setup.hosting else {
            return Ok(());
        };
        if self.is_up(node) {
            return Ok(());
        }

        let at = self.local(node);
        let seed = u128::from(self.rng.next_u64());
        let mut groups = Groups::new(at, node, hosting.options, seed).expect("legal options");
        let mut listed = self.nodes();
        listed.retain(|host| Some(*host) != self.unlisted);
        groups.restore_hosts(&self.world.computer(node).roster, &listed);
        let uses_batches = seed.is_multiple_of(2);
        self.world.computer_mut(node).host = Some(Host {
            groups,
            store_requests: Vec::new(),
            log: None,
            batch: uses_batches.then(Vec::new),
        });
        self.schedule_tick(node);

        if let Some(options) = hosting.log
            && let Err(error) = self.recover_shared(node, options)
        {
            self.kill(node);
            return Err(error);
        }
        Ok(())
    }

    /// Returns the time until a host with new inputs is drained.
    pub(super) fn draw_drain(&mut self) -> Span {
        Span(DRAIN.0 + self.draw(self.network.batch_max + 1))
    }

    /// Drains a host, and carries out its outputs.
    ///
    /// If a scheduled crash is due among the outputs of one replica, the other replicas still complete their turns: the
    /// result is the same as if that replica had come last.
    pub(super) fn drain_host(&mut self, node: NodeId) {
        let at = self.local(node);
        let serves_ports = self
            .world
            .groups()
            .any(|group| group.port_work.is_awaited());
        let Some(host) = &mut self.world.computer_mut(node).host else {
            return;
        };
        // A port needs the position of each reply, which lasts only until the replica's next turn. A batch can give a replica
        // several turns before any output is carried out, so it is skipped.
        if serves_ports && let Some(batch) = &mut host.batch {
            batch.clear();
        }
        let outputs = host.drain(at);
        let store_requests = take(&mut host.store_requests);
        self.check_new_stores(node, &outputs);

        let selected = self.world.group.id;
        let mut round = Round::new(&outputs);
        for output in outputs.into_iter().chain(store_requests) {
            self.on_host_output(at, node, output, &mut round);
        }
        self.select(selected);

        if round.death.is_none() {
            for (group, store) in round.discarded {
                self.discard(node, group, store);
            }
        }
        self.check_budgets(node);
        self.schedule_shared(node);
        match round.death {
            Some(death) => self.die(node, death),
            None => self.schedule_tick(node),
        }
    }

    /// Carries out one output of a host, or keeps it for the end of its replica's turn. Any group may be selected afterwards.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the rest concerns stores")]
    fn on_host_output(
        &mut self,
        at: Time,
        node: NodeId,
        output: GroupsOutput<Watched<S>>,
        round: &mut Round<S>,
    ) {
        match output {
            GroupsOutput::Send(Packet::Group(envelope)) => {
                let group = envelope.from.group;
                let output = Output::Action(Action::Send(envelope));
                if let Some(turn) = round.turns.get_mut(&group) {
                    turn.outputs.push(output);
                } else {
                    // Only a prepared reply is sent without a turn of its replica.
                    let death = self.act_in(node, group, |world| world.send_prepared(node, output));
                    round.death = round.death.or(death);
                }
            }
            GroupsOutput::Send(packet) => self.transmit(packet),
            GroupsOutput::Replica(id, output) => {
                // The clients of a deleted replica are gone, like those of a replica that has crashed.
                let groups = self.world.host(node);
                if groups.is_some_and(|groups| groups.replica(id).is_some()) {
                    round.turn(id).outputs.push(output);
                }
            }
            GroupsOutput::Snapshot(id, job) => round.turn(id).jobs.push(job),
            GroupsOutput::Task(id, task) => round.turn(id).task = Some(*task),
            GroupsOutput::Drained(id) => {
                let turn = round.turn(id);
                turn.drains_left -= 1;
                if turn.drains_left == 0 {
                    let mut turn = take(turn);
                    let results = take(&mut turn.results);
                    let death = self.act_in(node, id.group, |world| world.end_turn(at, node, turn));
                    round.death = round.death.or(death);
                    for (request, result) in results {
                        self.world.end_order(request, result);
                    }
                }
            }
            GroupsOutput::Done { request, result } => {
                let group = group_of_order(request);
                match round.turns.get_mut(&group) {
                    Some(turn) if turn.drains_left > 0 => turn.results.push((request, result)),
                    Some(_) | None => {
                        self.select(group);
                        self.world.end_order(request, result);
                    }
                }
            }
            GroupsOutput::Ended { request, result } => self.end_procedure(node, request, *result),
            // The ports of a remote operator look for changes themselves.
            GroupsOutput::AddressesChanged => {}
            GroupsOutput::RosterChanged => {
                if let Some(groups) = self.world.host(node) {
                    self.world.computer_mut(node).roster = groups.roster().clone();
                }
            }
            GroupsOutput::Discard { group, store } => round.discarded.push((group, store)),
            request => self.on_store_request(node, request),
        }
    }

    /// Selects a group and carries out outputs of its replica. Returns the death of the host, if it comes among them.
    fn act_in(
        &mut self,
        node: NodeId,
        group: GroupId,
        act: impl FnOnce(&mut World<S>),
    ) -> Option<Death> {
        self.select(group);
        let crashes_before = self.world.counts.dooms;
        // The crash removes itself from the server when it happens, so it is read first.
        let scheduled = self.world.server(node).death;
        act(&mut self.world);
        let has_crashed = self.world.counts.dooms > crashes_before;
        let death = scheduled.filter(|_| has_crashed);

        self.collect(node);
        death
    }

    /// Checks that a request needs each store that a host wants to create (G2).
    fn check_new_stores(&mut self, node: NodeId, outputs: &[GroupsOutput<Watched<S>>]) {
        let awake = self.paused_until(node);
        for output in outputs {
            if let GroupsOutput::CreateStore(identity) = output {
                self.in_group(identity.group, |cluster| {
                    cluster.world.check_wanted(node, awake)
                });
            }
        }
    }

    /// Creates or deletes a store. With a chance of one half, that is put off until the next drain.
    fn on_store_request(&mut self, node: NodeId, request: GroupsOutput<Watched<S>>) {
        let at = self.local(node);
        let is_put_off = self.draw(2) == 0;
        if is_put_off && let Some(host) = &mut self.world.computer_mut(node).host {
            host.store_requests.push(request);
        } else if let GroupsOutput::CreateStore(identity) = request {
            self.select(identity.group);
            self.world.create_store(at, identity);
        } else if let GroupsOutput::DeleteStore(id) = request {
            self.select(id.group);
            if self.world.shared_options().is_some() {
                // The log reports the deletion once it is durable.
                self.world.change_shared(node, id, SharedTask::Delete);
            } else {
                self.world.discard_store(node);
                self.world
                    .tell_host(at, node, GroupsInput::StoreDeleted(id));
            }
        }
    }

    /// Checks the number of snapshots that a host takes at the same time, and its events (G3).
    fn check_budgets(&mut self, node: NodeId) {
        let Some(hosting) = self.world.setup.hosting else {
            return;
        };
        let servers = self.world.computer(node).servers.iter();
        let processes = servers.filter_map(|server| server.process.as_ref());
        let jobs = processes.flat_map(|process| process.snapshots.jobs());
        let taken = jobs
            .filter(|job| matches!(job, SnapshotJob::Take(..)))
            .count();

        let limit = hosting.options.snapshots_taken_max;
        if taken > limit as usize {
            let text = format!("takes {taken} snapshots at the same time, limit {limit}");
            self.world.report(node, Invariant::BudgetsHold, text);
        }

        // A replica's events count from the end of its turn.
        let host = self.world.host(node);
        if host.is_none_or(|groups| groups.status().ready > 0) {
            return;
        }
        let computer = self.world.computer(node);
        let logs = self
            .groups()
            .filter_map(|group| computer.replica(group)?.event_log().ok());
        let own_bytes = self.world.event_bytes_max;
        let borrowed: usize = logs.map(|log| log.bytes().saturating_sub(own_bytes)).sum();
        let limit = hosting.options.shared_event_bytes;
        if borrowed > limit {
            let text = format!("lends {borrowed} bytes for events, limit {limit}");
            self.world.report(node, Invariant::BudgetsHold, text);
        }
    }
}
