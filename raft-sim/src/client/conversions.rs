//! Converts the requests and replies of a client to those of its cluster. They differ during an upgrade.

use raft_core::Bytes;
use raft_core::replica::{Command, StateMachine};

use crate::workload::RemoteMachine;
use crate::workload::erased::{ErasedCommand, ErasedMachine, ErasedQuery, ErasedReply};
use crate::workload::machine::Machine;
use crate::workload::upgrade::{
    SentCommand, SentQuery, SharedReply, VersionedMachine, convert_reply,
};

/// The conversions for a client of the state machine `S`.
pub(super) struct Conversions<S: StateMachine> {
    pub(super) command: fn(S::Command) -> ErasedCommand,
    pub(super) encoded_command: fn(&S::Command) -> Bytes,
    pub(super) query: fn(S::Query) -> ClientQuery,
    /// Returns `None` if the node could not read the request, or the client cannot read the reply.
    pub(super) reply: fn(&ErasedReply) -> Option<S::Reply>,
    machine: fn(&ErasedMachine) -> Option<&S>,
}

pub(super) struct ClientQuery {
    pub(super) query: ErasedQuery,
    /// Whether a node with the old program cannot read it.
    pub(super) needs_new_program: bool,
}

impl<S: Machine + 'static> Conversions<S> {
    /// For a client with the types of its cluster.
    pub(super) fn plain() -> Self {
        Self {
            command: ErasedCommand::new,
            encoded_command: Command::encode,
            query: |query| ClientQuery {
                query: ErasedQuery::new(query),
                needs_new_program: false,
            },
            reply: |reply| Some(reply.typed::<S::Reply>().clone()),
            machine: |machine| Some(machine.typed()),
        }
    }

    pub(super) fn machine<'a>(&self, machine: &'a ErasedMachine) -> &'a S {
        (self.machine)(machine).expect("`inspect` shows the new program: call it on a new client")
    }
}

impl<S: RemoteMachine> Conversions<S> {
    pub(super) fn of_old_client<New: RemoteMachine>() -> Self {
        Self {
            command: |command| {
                ErasedCommand::new(SentCommand::<S, New>::new(true, command.encode()))
            },
            encoded_command: |command| SentCommand::<S, New>::new(true, command.encode()).encode(),
            query: |query| ClientQuery {
                query: ErasedQuery::new(SentQuery::<S::Query, New::Query>::of_old_client(query)),
                needs_new_program: false,
            },
            reply: |reply| {
                convert_reply::<New, S>(reply.typed::<SharedReply<New::Reply>>().0.as_ref()?)
            },
            machine: |_| None,
        }
    }

    pub(super) fn of_new_client<Old: RemoteMachine>() -> Self {
        Self {
            command: |command| {
                ErasedCommand::new(SentCommand::<Old, S>::new(false, command.encode()))
            },
            encoded_command: |command| SentCommand::<Old, S>::new(false, command.encode()).encode(),
            query: |query| {
                let sent = SentQuery::<Old::Query, S::Query>::of_new_client(query);
                ClientQuery {
                    needs_new_program: sent.needs_new_program(),
                    query: ErasedQuery::new(sent),
                }
            },
            reply: |reply| reply.typed::<SharedReply<S::Reply>>().0.clone(),
            machine: |machine| machine.typed::<VersionedMachine<Old, S>>().new_program(),
        }
    }
}

impl<S: StateMachine> Clone for Conversions<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: StateMachine> Copy for Conversions<S> {}
