//! Slow calls of state machines, during which the nodes go on.

use raft_core::groups::GroupsInput;
use raft_core::replica::StateMachine;
use raft_core::{NodeId, Time};

use super::server::Owner;
use super::state::World;
use crate::workload::machine::Machine;

impl<S: Machine> World<S> {
    /// Whether a node's state machine is being called.
    pub(crate) fn is_calling(&self, node: NodeId) -> bool {
        self.process(node)
            .is_some_and(|process| process.call.is_some())
    }

    /// Completes the call of a node's state machine.
    pub(crate) fn end_call(&mut self, at: Time, node: NodeId) {
        if let Some(process) = self.process_mut(node)
            && let Some(task) = process.call.take()
        {
            process.inputs += 1;
            let done = task.run();
            // The next drain may lend the state machine again, before the checker sees it.
            let executions = done.unchecked_machine().executions.take();
            match &mut process.owner {
                Owner::Process(engine) => engine.complete(at, done),
                &mut Owner::Host(id) => {
                    self.tell_host(at, node, GroupsInput::TaskDone(id, done.into()))
                }
            }
            for execution in executions {
                self.group.judge.executed(node, &execution);
            }
            self.check_restored(node);
        }
    }

    /// Checks a state machine that has just restored a snapshot.
    pub(super) fn check_restored(&mut self, node: NodeId) {
        let applied = self.status(node).map(|status| status.last_applied);
        if let Some(process) = self.process_mut(node)
            && let Some((id, read)) = process
                .restoring
                .take_if(|(id, _)| Some(id.index) <= applied)
            && let Some(machine) = self
                .replica(node)
                .map(|replica| replica.unchecked_machine().image())
        {
            self.group.judge.restored(node, id, read, &machine);
        }
    }
}
