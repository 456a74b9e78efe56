//! Machines that execute single steps on request, observed by the invariant checker.
//!
//! A [`World`] has no queue, no clock and no random numbers. [`Cluster`](super::Cluster) decides when each step
//! happens, and a [`Schedule`](crate::Schedule) repeats recorded steps.
//!
//! Invariant: each action of a node is checked before it has any effect.

use std::any::Any;

use raft_core::replica::Output;
use raft_core::{NodeId, Time, engine};

use super::computer::Computer;
use super::effects::Counts;
use super::group::{Group, Selected};
use super::server::{Process, Server};
use super::setup::Setup;
use super::subscribers::BUDGETS;
use crate::events::trace::Happening;
use crate::judge::{Invariant, Violation};
use crate::workload::machine::{Machine, Watched, place};

/// The simulated machines, and the invariant checker of each group.
pub(crate) struct World<S: Machine> {
    /// The world time, which no node sees.
    pub(crate) now: Time,
    pub(super) computers: Vec<Computer<S>>,
    pub(crate) group: Selected<S>,
    pub(crate) setup: Setup<S>,
    /// Whether a start recalls that the state is wrong. The driver of a bare replica may forget that.
    pub(crate) stores_verdicts: bool,
    /// Whether a process has died in the last step, so that its machine refuses connections.
    pub(crate) died: bool,
    pub(crate) counts: Counts,
    /// Memory for the outputs of a replica, and for those of its engine.
    pub(super) outputs: Vec<Output<Watched<S>>>,
    pub(super) routed: Vec<engine::Output<Watched<S>>>,
    pub(super) event_bytes_max: usize,
}

impl<S: Machine> World<S> {
    /// Creates the machines of a new cluster, none of them running.
    pub(crate) fn new(mut setup: Setup<S>) -> Self {
        setup.options.check_invariants = true;
        let computers = setup.node_ids().map(|node| Computer::new(&setup, node));
        let groups = setup.groups().map(|group| {
            let hooks = match setup.hosting {
                Some(_) => setup.hooks.clone().of_group(group),
                None => setup.hooks.clone(),
            };
            Group::new(&setup, group, hooks)
        });
        Self {
            now: Time(1),
            computers: computers.collect(),
            group: Selected {
                all: groups.collect(),
                place: 0,
            },
            stores_verdicts: true,
            died: false,
            counts: Counts::default(),
            outputs: Vec::new(),
            routed: Vec::new(),
            event_bytes_max: BUDGETS[(setup.seed % 3) as usize],
            setup,
        }
    }

    /// Returns all groups, in their order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group<S>> {
        self.group.all.iter()
    }

    pub(super) fn computer(&self, node: NodeId) -> &Computer<S> {
        let computer = self.computers.get(place(node));
        computer.unwrap_or_else(|| panic!("there is no node {node}"))
    }

    pub(super) fn computer_mut(&mut self, node: NodeId) -> &mut Computer<S> {
        let computer = self.computers.get_mut(place(node));
        computer.unwrap_or_else(|| panic!("there is no node {node}"))
    }

    /// Returns the servers of the selected group.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server<S>> {
        let computers = self.computers.iter();
        computers.map(|computer| computer.server(self.group.id))
    }

    pub(crate) fn server(&self, node: NodeId) -> &Server<S> {
        self.computer(node).server(self.group.id)
    }

    pub(crate) fn server_mut(&mut self, node: NodeId) -> &mut Server<S> {
        let group = self.group.id;
        self.computer_mut(node).server_mut(group)
    }

    pub(crate) fn process(&self, node: NodeId) -> Option<&Process<S>> {
        self.server(node).process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, node: NodeId) -> Option<&mut Process<S>> {
        self.server_mut(node).process.as_mut()
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<'_, S> {
        self.servers().map(|server| server.member.node)
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.group.judge.violation()
    }

    /// Adds the committed changes of the state to the trace.
    pub(crate) fn note_applied(&mut self) {
        let group = &mut *self.group;
        if let (Some(trace), Some(applied)) = (&mut group.trace, &mut group.judge.machines.applied)
        {
            for change in applied.drain(..) {
                trace.note(self.now, change);
            }
        }
    }

    /// Reports that a node has broken an invariant.
    pub(crate) fn report(&mut self, node: NodeId, invariant: Invariant, text: String) {
        self.group.judge.report(Some(node), invariant, text);
    }

    /// Reports a caught panic as a violation.
    pub(crate) fn panicked(&mut self, panic: &(dyn Any + Send)) {
        self.note_applied();
        let text = crate::panics::text(panic);
        self.group
            .judge
            .report(None, Invariant::NothingPanics, text);
    }

    pub(crate) fn note(&mut self, what: impl FnOnce() -> Happening) {
        if let Some(trace) = &mut self.group.trace {
            trace.note(self.now, what());
        }
    }
}
