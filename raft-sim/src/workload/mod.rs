//! Workloads: the requests of clients, and the state machine that executes them.

pub(crate) mod answers;
pub(crate) mod coverage;
pub(crate) mod erased;
pub(crate) mod events;
pub(crate) mod guidance;
pub(crate) mod machine;
pub(crate) mod registers;
pub(crate) mod requests;
pub(crate) mod store;
pub mod upgrade;

use std::sync::Arc;

use raft_core::replica::StateMachine;
use raft_core::{Bytes, GroupId, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::answers::{Answers, RequestOf};
use self::machine::Machine;
use self::requests::{Requester, WorkloadClients};
use crate::disk::MemoryDisk;
use crate::draw::Draw;

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<C, Q> {
    /// A command that is replicated and changes the state.
    Command(C),
    /// A linearizable read.
    Query(Q),
}

impl<C, Q> Request<C, Q> {
    /// Returns the command, if it is one.
    pub(crate) fn command(self) -> Option<C> {
        match self {
            Self::Command(command) => Some(command),
            Self::Query(_) => None,
        }
    }
}

/// A state machine whose queries can be sent to another process. Its
/// [`encode_reply`](raft_core::replica::StateMachine::encode_reply) has to encode every reply.
pub trait RemoteMachine: Machine<Query: Serialize + DeserializeOwned> + 'static {}

impl<S: Machine<Query: Serialize + DeserializeOwned> + 'static> RemoteMachine for S {}

/// The surroundings in which a node creates its state machine. [`Workload::for_group`] tells the group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeContext {
    /// The node; 0 for a machine of the checker.
    pub node: NodeId,
    /// Whether the node runs the [old program](Workload::has_old_program).
    pub is_old: bool,
    /// A folder for the machine's own store, with what earlier starts have left there. It loses
    /// power with the node's log, and is emptied with it. Only the disk of the checker's own machine
    /// fails or fills up, and only [on request](Workload::handles_disk_errors). In the profiles
    /// `Detected` and `Outside`, where logs lose entries, a node always finds it empty.
    pub disk: MemoryDisk,
}

/// A state machine with the requests of its clients and its invariants.
///
/// The simulator compares the machine on each node with a model. By default, the model is another instance of
/// the same machine. That still checks that the machine is deterministic and that clients see linearizable
/// results.
pub trait Workload {
    /// The replicated state machine.
    type Machine: Machine + 'static;

    /// Creates the machine in its initial state. Each call needs its own: one with a store opens that on a new disk.
    fn machine(&self) -> Self::Machine;

    /// Creates the machine at the start of a node. One with a [durable store](StateMachine::durable) opens it on the disk of the context.
    /// By default, this is [`Workload::machine`].
    fn machine_on(&self, context: &NodeContext) -> Self::Machine {
        let _ = context;
        self.machine()
    }

    /// Returns whether [`Workload::machine_on`] can also start the previous version of the program. Each run is then a rolling upgrade.
    /// [`Upgrade`](crate::Upgrade) implements both for two workloads.
    fn has_old_program(&self) -> bool {
        false
    }

    /// Returns whether the disk of the checker's store may fail and fill up. By default it does neither.
    ///
    /// After such an error, the machine may panic or return a [`fatal_error`](StateMachine::fatal_error): it then loses
    /// power, and is opened again. Otherwise it must go on correctly. A failed write may have written a part of its bytes,
    /// and a failed sync has lost the unsynced data, so repeating only the sync is wrong.
    fn handles_disk_errors(&self) -> bool {
        false
    }

    /// Returns the workload of one of [many groups](crate::Simulation::groups), if it depends on the group. All machines,
    /// models, requests and checks of that group then come from it. By default, all groups use this workload.
    fn for_group(&self, group: GroupId) -> Option<Self>
    where
        Self: Sized,
    {
        let _ = group;
        None
    }

    /// Creates the model that replies are compared with. By default, this is the machine itself.
    ///
    /// If both have an outbox, they must emit the same events. While the model has a deadline, the machine needs the same or an earlier one.
    #[expect(
        clippy::type_complexity,
        reason = "an alias would hide that it is any machine"
    )]
    fn model(
        &self,
    ) -> Box<
        dyn StateMachine<
                Command = <Self::Machine as StateMachine>::Command,
                Query = <Self::Machine as StateMachine>::Query,
                Reply = <Self::Machine as StateMachine>::Reply,
            >,
    > {
        Box::new(self.machine())
    }

    /// Returns the next request of a client.
    fn request(
        &self,
        draw: &mut Draw,
    ) -> Request<<Self::Machine as StateMachine>::Command, <Self::Machine as StateMachine>::Query>;

    /// Returns the next request of a client that knows the replies to earlier ones, for example to complete a job that a
    /// client has taken. By default, this is [`Workload::request`].
    fn request_after(
        &self,
        draw: &mut Draw,
        answers: &Answers<Self::Machine>,
    ) -> Request<<Self::Machine as StateMachine>::Command, <Self::Machine as StateMachine>::Query>
    {
        let _ = answers;
        self.request(draw)
    }

    /// Checks an invariant of the machine. Called after each change of the state, and after restoring an image.
    ///
    /// # Errors
    ///
    /// A description of the violation, as a sentence.
    fn check(&self, machine: &Self::Machine) -> Result<(), String> {
        let _ = machine;
        Ok(())
    }

    /// Names the situations that must occur in some run, each with whether it holds now. Called for the initial state and after each
    /// change; after a command, with that and its reply. Always return the same names. It also gets a machine with a store.
    ///
    /// [`Simulation::check`](crate::Simulation::check) fails if its seeds never reach one. A fuzzer keeps each input that reaches a new one.
    #[expect(clippy::type_complexity, reason = "an alias would hide the types")]
    fn sometimes(
        &self,
        machine: &Self::Machine,
        last: Option<(
            &<Self::Machine as StateMachine>::Command,
            &<Self::Machine as StateMachine>::Reply,
        )>,
    ) -> Vec<(&'static str, bool)> {
        let _ = (machine, last);
        Vec::new()
    }

    /// Describes a state for the report of a failure, for example with `format!("{machine:?}")`. Descriptions are never
    /// compared.
    fn describe(&self, machine: &Self::Machine) -> Option<String> {
        let _ = machine;
        None
    }

    /// Describes the value of an event for a story, for example by decoding it. Otherwise values of
    /// [`Described`](raft_core::replica::Described) are shown as JSON, and others as bytes.
    fn describe_event(&self, key: &[u8], value: &Bytes) -> Option<String> {
        let _ = (key, value);
        None
    }
}

/// A state machine that only the checker uses.
pub(crate) type Reference<S> = Box<
    dyn StateMachine<
            Command = <S as StateMachine>::Command,
            Query = <S as StateMachine>::Query,
            Reply = <S as StateMachine>::Reply,
        >,
>;

/// The methods of a workload, as the simulator calls them.
pub(crate) trait MachineHooks<S: StateMachine> {
    fn fresh(&self) -> S;
    fn on_node(&self, context: &NodeContext) -> S;
    /// Returns the version of the old program's commands, if there is such a program.
    fn old_version(&self) -> Option<u32>;
    fn situations(
        &self,
        machine: &S,
        last: Option<(&S::Command, &S::Reply)>,
    ) -> Vec<(&'static str, bool)>;
    fn reference(&self) -> Reference<S>;
    fn invariant(&self, machine: &S) -> Result<(), String>;
    fn description(&self, machine: &S) -> Option<String>;
    fn event_description(&self, key: &[u8], value: &Bytes) -> Option<String>;
    fn has_disk_errors(&self) -> bool;
    /// Returns the hooks of one of many groups.
    fn of_group(self: Arc<Self>, group: GroupId) -> Hooks<S>;
    /// Returns clients that have sent no request yet.
    fn requester(self: Arc<Self>) -> Box<dyn Requester<S>>;
}

/// Creates, checks and describes the machines of a cluster.
pub(crate) type Hooks<S> = Arc<dyn MachineHooks<S> + Send + Sync>;

impl<S: Machine, W: Workload<Machine = S> + Send + Sync + 'static> MachineHooks<S> for W {
    fn on_node(&self, context: &NodeContext) -> S {
        self.machine_on(context)
    }

    fn old_version(&self) -> Option<u32> {
        let old = || {
            self.machine_on(&NodeContext {
                node: NodeId(0),
                is_old: true,
                disk: MemoryDisk::new(),
            })
        };
        self.has_old_program().then(|| old().commands_version())
    }

    fn situations(
        &self,
        machine: &S,
        last: Option<(&S::Command, &S::Reply)>,
    ) -> Vec<(&'static str, bool)> {
        self.sometimes(machine, last)
    }

    fn fresh(&self) -> W::Machine {
        self.machine()
    }

    fn reference(&self) -> Reference<W::Machine> {
        self.model()
    }

    fn invariant(&self, machine: &W::Machine) -> Result<(), String> {
        self.check(machine)
    }

    fn description(&self, machine: &W::Machine) -> Option<String> {
        self.describe(machine)
    }

    fn event_description(&self, key: &[u8], value: &Bytes) -> Option<String> {
        self.describe_event(key, value)
    }

    fn has_disk_errors(&self) -> bool {
        self.handles_disk_errors()
    }

    fn of_group(self: Arc<Self>, group: GroupId) -> Hooks<S> {
        match self.for_group(group) {
            Some(own) => Arc::new(own),
            None => self,
        }
    }

    fn requester(self: Arc<Self>) -> Box<dyn Requester<S>> {
        Box::new(WorkloadClients {
            workload: self,
            answers: Answers::default(),
        })
    }
}

/// The workload of a cluster whose requests all come from elsewhere. It holds the function that creates a machine.
pub(crate) struct Idle<F>(pub(crate) F);

impl<S: Machine + 'static, F: Fn() -> S> Workload for Idle<F> {
    type Machine = S;

    fn machine(&self) -> S {
        self.0()
    }

    fn request(&self, _: &mut Draw) -> RequestOf<S> {
        unreachable!("a plan without requests draws none")
    }
}
