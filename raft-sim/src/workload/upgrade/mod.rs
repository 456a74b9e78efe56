//! Two versions of your program in one cluster. [`Upgrade`] is their workload, and the other types are its parts.

mod programs;

use raft_core::replica::{Command as _, StateMachine};
use raft_core::{Bytes, GroupId};

use self::programs::Program;
pub(crate) use self::programs::convert_reply;
pub use self::programs::{ImageBytes, SentCommand, SentQuery, SharedReply, VersionedMachine};
use crate::draw::Draw;
use crate::workload::answers::Answers;
use crate::workload::{NodeContext, RemoteMachine, Request, Workload};

/// The workload of a rolling upgrade: `Simulation::new(Upgrade::new(old, new))`.
///
/// In each run, the nodes get the new program one by one, some go back, all are upgraded, and the members agree on the new version.
/// Clients of both workloads send requests all the time. The programs share only bytes: commands, queries, replies, images and stores.
/// So their types may differ, but queries need serde, and replies of different types need `encode_reply` and `decode_reply`.
///
/// Until the members agree on a version that the old program does not know, both must accept the same commands, give the same replies and
/// events, and read each other's images and stores. The new program must always serve old clients. Only a new query may be unknown to
/// an old node.
///
/// On hosts, each host gets the new program for all of its groups, and the groups agree when no old host is left.
/// [Your clients](crate::client::RemoteCluster::for_new_program) can run during the upgrade.
///
/// Each program has the `check` and `describe` of its workload, and the situations are those of the new one. Their models and
/// canonical images are not used: simulate each workload alone for these.
#[derive(Clone, Debug)]
pub struct Upgrade<Old, New> {
    old: Old,
    new: New,
}

impl<Old, New> Upgrade<Old, New> {
    /// Creates the upgrade from the program of one workload to that of another.
    pub const fn new(old: Old, new: New) -> Self {
        Self { old, new }
    }
}

type Command<W> = <<W as Workload>::Machine as StateMachine>::Command;
type Query<W> = <<W as Workload>::Machine as StateMachine>::Query;
type Reply<W> = <<W as Workload>::Machine as StateMachine>::Reply;

impl<Old: Workload<Machine: RemoteMachine>, New: Workload<Machine: RemoteMachine>> Workload
    for Upgrade<Old, New>
{
    type Machine = VersionedMachine<Old::Machine, New::Machine>;

    fn machine(&self) -> Self::Machine {
        VersionedMachine::of(Program::New(self.new.machine()))
    }

    fn machine_on(&self, context: &NodeContext) -> Self::Machine {
        let own = NodeContext {
            is_old: false,
            ..context.clone()
        };
        VersionedMachine::of(if context.is_old {
            Program::Old(self.old.machine_on(&own))
        } else {
            Program::New(self.new.machine_on(&own))
        })
    }

    fn has_old_program(&self) -> bool {
        true
    }

    fn handles_disk_errors(&self) -> bool {
        self.old.handles_disk_errors() && self.new.handles_disk_errors()
    }

    fn for_group(&self, group: GroupId) -> Option<Self> {
        match (self.old.for_group(group), self.new.for_group(group)) {
            (Some(old), Some(new)) => Some(Self::new(old, new)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => panic!(
                "expected `for_group` in both workloads of an upgrade, found it in one: let the other return a copy of itself"
            ),
        }
    }

    fn describe_event(&self, key: &[u8], value: &Bytes) -> Option<String> {
        self.new.describe_event(key, value)
    }

    fn request(&self, draw: &mut Draw) -> Request<Command<Self>, Query<Self>> {
        self.request_after(draw, &Answers::default())
    }

    fn request_after(
        &self,
        draw: &mut Draw,
        answers: &Answers<Self::Machine>,
    ) -> Request<Command<Self>, Query<Self>> {
        if draw.percent(50) {
            let own = answers.converted(
                SentCommand::<Old::Machine, New::Machine>::own_bytes,
                |query| query.old.clone(),
                |reply| convert_reply::<New::Machine, Old::Machine>(reply.0.as_ref()?),
            );
            match self.old.request_after(draw, &own) {
                Request::Command(command) => {
                    Request::Command(SentCommand::new(true, command.encode()))
                }
                Request::Query(query) => Request::Query(SentQuery::of_old_client(query)),
            }
        } else {
            let own = answers.converted(
                SentCommand::<Old::Machine, New::Machine>::own_bytes,
                |query| query.new.clone(),
                |reply| reply.0.clone(),
            );
            match self.new.request_after(draw, &own) {
                Request::Command(command) => {
                    Request::Command(SentCommand::new(false, command.encode()))
                }
                Request::Query(query) => Request::Query(SentQuery::of_new_client(query)),
            }
        }
    }

    fn check(&self, machine: &Self::Machine) -> Result<(), String> {
        match &machine.program {
            Program::Old(old) => self.old.check(old),
            Program::New(new) => self.new.check(new),
        }
    }

    fn describe(&self, machine: &Self::Machine) -> Option<String> {
        match &machine.program {
            Program::Old(old) => self.old.describe(old),
            Program::New(new) => self.new.describe(new),
        }
    }

    fn sometimes(
        &self,
        machine: &Self::Machine,
        last: Option<(&Command<Self>, &Reply<Self>)>,
    ) -> Vec<(&'static str, bool)> {
        let Program::New(new) = &machine.program else {
            return Vec::new();
        };
        let command = last.and_then(|(command, _)| command.read_by(new));
        self.new.sometimes(
            new,
            command
                .as_ref()
                .zip(last.and_then(|(_, reply)| reply.0.as_ref())),
        )
    }
}
