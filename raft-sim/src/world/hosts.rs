//! Hosts with many groups: the replicas of a machine live in one [`Groups`], and each group has its own [`World`].
//!
//! A cluster works on its selected group. The hosts, the time and the counts move to whichever world is selected, so all
//! code for a single group also runs here.
//!
//! Invariant: only [`Cluster::select`] changes the selected group for longer than a call.

use std::collections::BTreeMap;
use std::mem::{swap, take};

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, Packet, ReplicaId};
use raft_core::replica::{Output, SnapshotJob, Task};
use raft_core::wal::{RecoveryError, SharedTask, SharedWalOptions};
use raft_core::{Action, GroupId, Input, NodeId, Span, Time};
use rand_core::Rng;

use super::cluster::Cluster;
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
    /// Requests to create and to delete stores, which take some time.
    chores: Vec<GroupsOutput<Watched<S>>>,
    pub(super) log: Option<SharedLane>,
    /// The groups with new inputs, if the host drives them as that of `raft-threaded` does. Half of all processes do.
    batch: Option<Vec<GroupId>>,
}

impl<S: Machine> Host<S> {
    fn handle(&mut self, at: Time, input: GroupsInput<Watched<S>>) {
        let Some(batch) = &mut self.batch else {
            return self.groups.handle(at, input);
        };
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

    fn drain(&mut self, at: Time) -> Vec<GroupsOutput<Watched<S>>> {
        let mut outputs = Vec::new();
        self.groups.handle(at, GroupsInput::Tick);
        while let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_empty()) {
            batch.sort_unstable();
            batch.dedup();
            let mut tasks = Vec::new();
            self.groups.prefetch(batch);
            self.groups.drain_groups(batch, &mut outputs, &mut tasks);
            batch.clear();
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
    task: Option<Task<Watched<S>>>,
    /// How often it is still to be reported as drained. Its status fits only all of its outputs together.
    drains_left: usize,
}

impl<S: Machine> Default for Turn<S> {
    fn default() -> Self {
        Self {
            outputs: Vec::new(),
            jobs: Vec::new(),
            task: None,
            drains_left: 0,
        }
    }
}

/// The shortest time between two drains of a host.
const DRAIN: Span = Span(1_000);

impl<S: Machine> World<S> {
    pub(crate) const fn is_hosted(&self) -> bool {
        self.setup.hosting.is_some()
    }

    pub(crate) fn host(&self, node: NodeId) -> Option<&Groups<Watched<S>>> {
        Some(&self.hosts.get(place(node))?.as_ref()?.groups)
    }

    pub(super) fn host_mut(&mut self, node: NodeId) -> Option<&mut Groups<Watched<S>>> {
        Some(&mut self.hosts.get_mut(place(node))?.as_mut()?.groups)
    }

    /// Returns the id of a node's running replica on its host.
    pub(super) fn id(&self, node: NodeId) -> Option<ReplicaId> {
        match self.process(node)?.owner {
            Owner::Host(id) => Some(id),
            Owner::Process(_) => None,
        }
    }

    pub(super) fn tell_host(&mut self, at: Time, node: NodeId, input: GroupsInput<Watched<S>>) {
        if let Some(Some(host)) = self.hosts.get_mut(place(node)) {
            host.handle(at, input);
        }
    }

    /// Passes an input of a node to its host.
    pub(super) fn handle_at_host(&mut self, at: Time, node: NodeId, input: Input) {
        if let Input::Receive(envelope) = input {
            let is_meant = envelope.to == self.server(node).member;
            let input = GroupsInput::Receive(Packet::Group(envelope));
            if is_meant {
                self.tell_host(at, node, input);
            } else {
                self.tell_in_vain(at, node, input);
            }
        } else if let Input::PeerDown { peer } = input {
            self.tell_host(at, node, GroupsInput::HostDown(peer.node));
        } else if let Some(id) = self.id(node) {
            self.tell_host(at, node, GroupsInput::Replica(id, input));
        }
    }

    /// Gives a host an input for a replica that it does not have, and checks that no other one reacts (G1).
    pub(super) fn tell_in_vain(&mut self, at: Time, node: NodeId, input: GroupsInput<Watched<S>>) {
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

    /// Checks and executes the outputs of a replica. Then the completions for its predecessor arrive.
    fn end_turn(&mut self, at: Time, node: NodeId, turn: Turn<S>) {
        if let Some(process) = self.process_mut(node) {
            process.call = process.call.take().or(turn.task);
        }
        self.judge_outputs(node, &turn.outputs);
        turn.jobs
            .into_iter()
            .for_each(|job| self.add_job(node, job));
        self.carry_out_all(node, turn.outputs);
        self.pass_log_notice(node);
        for input in take(&mut self.server_mut(node).late) {
            self.tell_in_vain(at, node, input);
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Returns all groups; a cluster without hosts has one.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<S> {
        (0..=self.others.len() as u64).map(GroupId)
    }

    /// Returns the worlds of all groups.
    pub(crate) fn worlds(&self) -> impl Iterator<Item = &World<S>> {
        [&self.world]
            .into_iter()
            .chain(&self.others)
            .map(|it| &**it)
    }

    /// Returns what all groups together have tested.
    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        self.worlds()
            .for_each(|world| coverage.merge(&world.judge.coverage()));
        coverage
    }

    /// Selects a group, and returns the one that was selected.
    #[inline]
    pub(crate) fn select(&mut self, group: GroupId) -> GroupId {
        let before = self.world.group;
        if let Some(other) = self.others.iter_mut().find(|it| it.group == group) {
            if self.world.violation().is_some() {
                self.broken.get_or_insert(before);
            }
            other.take_over(&mut self.world);
            swap(other, &mut self.world);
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
        let Some(hosting) = self.world.setup.hosting.filter(|_| !self.is_up(node)) else {
            return Ok(());
        };
        let at = self.local(node);
        let seed = u128::from(self.rng.next_u64());
        let mut groups = Groups::new(at, node, hosting.options, seed).expect("legal options");
        groups.set_hosts(&self.nodes());
        let (chores, log) = (Vec::new(), None);
        self.world.hosts[place(node)] = Some(Host {
            groups,
            chores,
            log,
            batch: seed.is_multiple_of(2).then(Vec::new),
        });
        self.schedule_tick(node);
        let recovered = hosting
            .log
            .map_or(Ok(()), |log| self.recover_shared(node, log));
        recovered.inspect_err(|_| self.kill(node))
    }

    /// Returns the time until a host with new inputs is drained.
    pub(super) fn draw_drain(&mut self) -> Span {
        Span(DRAIN.0 + self.draw(self.network.batch_max + 1))
    }

    /// Drains a host, and carries out its outputs. If it dies among those of one replica, that replica came last.
    pub(super) fn drain_host(&mut self, node: NodeId) {
        let at = self.local(node);
        let serves_ports = self.worlds().any(|world| world.port_work.is_awaited());
        let Some(host) = &mut self.world.hosts[place(node)] else {
            return;
        };
        // The position of a reply lasts only until the replica's next turn, and the outputs are carried out after all of them.
        if let Some(batch) = host.batch.as_mut().filter(|_| serves_ports) {
            batch.clear();
        }
        let outputs = host.drain(at);
        let chores = take(&mut host.chores);
        self.check_new_stores(node, &outputs);
        let selected = self.world.group;
        let mut death = None;
        let mut discarded = Vec::new();
        let mut turns: BTreeMap<GroupId, Turn<S>> = BTreeMap::new();
        for output in &outputs {
            if let GroupsOutput::Drained(id) = output {
                turns.entry(id.group).or_default().drains_left += 1;
            }
        }
        for output in outputs.into_iter().chain(chores) {
            #[expect(clippy::wildcard_enum_match_arm, reason = "the rest concerns stores")]
            match output {
                GroupsOutput::Send(Packet::Group(envelope)) => {
                    let group = envelope.from.group;
                    let output = Output::Action(Action::Send(envelope));
                    match turns.get_mut(&group) {
                        Some(turn) => turn.outputs.push(output),
                        // A prepared reply needs no turn.
                        None => {
                            death = death
                                .or(self
                                    .act_in(node, group, |world| world.send_prepared(node, output)))
                        }
                    }
                }
                GroupsOutput::Send(packet) => self.transmit(packet),
                // The clients of a deleted replica are gone, like those of one that has crashed.
                GroupsOutput::Replica(id, _)
                    if self
                        .world
                        .host(node)
                        .and_then(|it| it.replica(id))
                        .is_none() => {}
                GroupsOutput::Replica(id, output) => {
                    turns.entry(id.group).or_default().outputs.push(output)
                }
                GroupsOutput::Snapshot(id, job) => {
                    turns.entry(id.group).or_default().jobs.push(job)
                }
                GroupsOutput::Task(id, task) => {
                    turns.entry(id.group).or_default().task = Some(*task)
                }
                GroupsOutput::Drained(id) => {
                    let turn = turns.entry(id.group).or_default();
                    turn.drains_left -= 1;
                    if turn.drains_left == 0 {
                        death = death.or(self
                            .act_in(node, id.group, |world| world.end_turn(at, node, take(turn))));
                    }
                }
                GroupsOutput::Done { request, result } => {
                    self.select(group_of_order(request));
                    self.world.end_order(request, result);
                }
                GroupsOutput::Ended { request, result } => {
                    self.end_procedure(node, request, *result)
                }
                GroupsOutput::Discard { group, store } => discarded.push((group, store)),
                chore => self.do_chore(node, chore),
            }
        }
        self.select(selected);
        for (group, store) in discarded.into_iter().filter(|_| death.is_none()) {
            self.discard(node, group, store);
        }
        self.check_budgets(node);
        self.schedule_shared(node);
        match death {
            Some(death) => self.die(node, death),
            None => self.schedule_tick(node),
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
        let dooms = self.world.counts.dooms;
        let doom = self.world.server(node).death;
        act(&mut self.world);
        let death = doom.filter(|_| self.world.counts.dooms > dooms);
        self.collect(node);
        death
    }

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

    /// Creates or deletes a store, now or in a later drain.
    fn do_chore(&mut self, node: NodeId, chore: GroupsOutput<Watched<S>>) {
        let (at, is_later) = (self.local(node), self.draw(2) == 0);
        if let Some(host) = self.world.hosts[place(node)].as_mut().filter(|_| is_later) {
            host.chores.push(chore);
        } else if let GroupsOutput::CreateStore(identity) = chore {
            self.select(identity.group);
            self.world.create_store(at, identity);
        } else if let GroupsOutput::DeleteStore(id) = chore {
            self.select(id.group);
            if self.world.shared_options().is_some() {
                return self.world.change_shared(node, id, SharedTask::Delete);
            }
            self.world.discard_store(node);
            self.world
                .tell_host(at, node, GroupsInput::StoreDeleted(id));
        }
    }

    /// Checks the number of snapshots that a host takes at the same time (G3).
    fn check_budgets(&mut self, node: NodeId) {
        let processes = self.worlds().filter_map(|world| world.process(node));
        let jobs = processes.flat_map(|process| &process.snapshots.jobs);
        let taken = jobs
            .filter(|job| matches!(job, SnapshotJob::Take(..)))
            .count();
        let limit = self
            .world
            .setup
            .hosting
            .map(|it| it.options.snapshots_taken_max);
        if let Some(limit) = limit.filter(|limit| taken > *limit as usize) {
            let text = format!("takes {taken} snapshots at the same time, limit {limit}");
            self.world.report(node, Invariant::BudgetsHold, text);
        }
    }
}
