//! A workload whose machine is erased.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{Bytes, GroupId};

use super::machine::ErasedMachine;
use super::machine_type::MachineType;
use super::values::{ErasedCommand, ErasedQuery, ErasedReply, erase_request};
use crate::draw::Draw;
use crate::workload::answers::RequestOf;
use crate::workload::machine::{Machine, OpId};
use crate::workload::requests::Requester;
use crate::workload::{Hooks, MachineHooks, NodeContext, Reference, Workload};

/// All that the simulator knows of a workload.
#[derive(Clone)]
pub(crate) struct ErasedWorkload {
    pub(crate) hooks: Hooks<ErasedMachine>,
    pub(crate) machine_type: MachineType,
    pub(crate) has_old_program: bool,
}

struct HooksAdapter<S>(Hooks<S>);

struct RequesterAdapter<S>(Box<dyn Requester<S>>);

impl ErasedWorkload {
    pub(crate) fn new<W: Workload + Send + Sync + 'static>(workload: Arc<W>) -> Self {
        Self {
            has_old_program: workload.has_old_program(),
            machine_type: MachineType::of::<W::Machine>(),
            hooks: Arc::new(HooksAdapter(workload)),
        }
    }
}

impl<S: Machine + 'static> MachineHooks<ErasedMachine> for HooksAdapter<S> {
    fn fresh(&self) -> ErasedMachine {
        ErasedMachine::new(self.0.fresh())
    }

    fn on_node(&self, context: &NodeContext) -> ErasedMachine {
        ErasedMachine::new(self.0.on_node(context))
    }

    fn old_version(&self) -> Option<u32> {
        self.0.old_version()
    }

    fn situations(
        &self,
        machine: &ErasedMachine,
        last: Option<(&ErasedCommand, &ErasedReply)>,
    ) -> Vec<(&'static str, bool)> {
        let last = last.map(|(command, reply)| (command.typed(), reply.typed()));
        self.0.situations(machine.typed(), last)
    }

    fn reference(&self) -> Reference<ErasedMachine> {
        ErasedMachine::model::<S>(self.0.reference())
    }

    fn invariant(&self, machine: &ErasedMachine) -> Result<(), String> {
        self.0.invariant(machine.typed())
    }

    fn description(&self, machine: &ErasedMachine) -> Option<String> {
        self.0.description(machine.typed())
    }

    fn event_description(&self, key: &[u8], value: &Bytes) -> Option<String> {
        self.0.event_description(key, value)
    }

    fn has_disk_errors(&self) -> bool {
        self.0.has_disk_errors()
    }

    fn of_group(self: Arc<Self>, group: GroupId) -> Hooks<ErasedMachine> {
        Arc::new(Self(self.0.clone().of_group(group)))
    }

    fn requester(self: Arc<Self>) -> Box<dyn Requester<ErasedMachine>> {
        Box::new(RequesterAdapter(self.0.clone().requester()))
    }
}

impl<S: Machine + 'static> Requester<ErasedMachine> for RequesterAdapter<S> {
    fn draw(&self, draw: &mut Draw) -> RequestOf<ErasedMachine> {
        erase_request(self.0.draw(draw))
    }

    fn request(&self, op: OpId) -> Option<RequestOf<ErasedMachine>> {
        self.0.request(op).map(erase_request)
    }

    fn texts(&self) -> BTreeMap<OpId, String> {
        self.0.texts()
    }

    fn proposed(&mut self, op: OpId, encoded: &Bytes) {
        self.0.proposed(op, encoded);
    }

    fn queried(&mut self, op: OpId, query: &ErasedQuery) {
        self.0.queried(op, query.typed());
    }

    fn answered(&mut self, op: OpId, reply: &ErasedReply) {
        self.0.answered(op, reply.typed());
    }
}
