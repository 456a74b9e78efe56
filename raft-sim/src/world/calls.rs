//! Slow calls of state machines, during which the nodes go on.

use raft_core::replica::StateMachine;
use raft_core::{NodeId, Time};

use super::mechanism::World;
use super::server::Process;
use crate::machine::Machine;

impl<S: Machine> Process<S> {
    /// Begins the calls that are due, unless earlier ones are under way.
    pub(super) fn begin_call(&mut self) {
        if self.replica.has_calls() {
            self.call = self.replica.take_task();
        }
    }
}

impl<S: Machine> World<S> {
    /// Whether a node's state machine is being called.
    pub(crate) fn is_calling(&self, node: NodeId) -> bool {
        self.process(node).is_some_and(|it| it.call.is_some())
    }

    /// Completes the call of a node's state machine.
    pub(crate) fn end_call(&mut self, at: Time, node: NodeId) {
        if let Some(process) = self.process_mut(node)
            && let Some(task) = process.call.take()
        {
            process.inputs += 1;
            process.replica.put_back(at, task.run());
            self.check_restored(node);
        }
    }

    /// Checks a state machine that has just restored a snapshot.
    pub(super) fn check_restored(&mut self, node: NodeId) {
        let Some(process) = self.process_mut(node) else {
            return;
        };
        let replica = &process.replica;
        let applied = replica.status().last_applied;
        if let Some((id, read)) = process.restoring.take_if(|(id, _)| id.index <= applied) {
            let machine = replica.machine().image();
            self.judge.restored(node, id, read, &machine);
        }
    }
}
