//! The version of commands on which the members have agreed.
//!
//! Consensus makes the agreement, see `node/membership/upgrade.rs`. The replica keeps it beside the sessions and in snapshots,
//! reports it to the state machine, and refuses commands of later versions.
//!
//! Invariant: every replica adopts an agreement at the same entry, or halts before it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::{Outcome, Rejection};
use crate::collections::IdMap;
use crate::error::RestoreError;
use crate::membership::versions::Versions;
use crate::node::{Node, Notice};
use crate::primitives::{EntryId, Member, RequestId, Time};

use super::executor::Executor;
use crate::replica::machine::panics::named;
use crate::replica::requests::encoding::ReplicatedRequest;
use crate::replica::requests::held_commands::Awaited;
use crate::replica::requests::sessions::Executed;
use crate::replica::{Command, Output, Replica, RequestError, StateMachine};

/// The agreement in force as far as the node knows, and the requests for later ones.
#[derive(Debug)]
pub(crate) struct Agreed {
    pub(crate) versions: Versions,
    /// The latest versions that this program knows.
    known: Versions,
    /// Requests without a reply. For those with an outcome, the entry that the state machine has to reach first, and the
    /// deadline for that. Otherwise the caller's next command could be refused here.
    pub(crate) requests: IdMap<RequestId, Option<(EntryId, Time)>>,
    /// What the held commands wait for, if they need a version that may have been agreed already.
    pub(crate) awaited: Option<Box<Awaited>>,
}

impl Agreed {
    /// Starts with the agreement in the state machine's own store, if it has one. The store is at entry `at`.
    pub(crate) fn restored<S: StateMachine>(
        versions: Versions,
        at: EntryId,
        machine: &mut S,
        node: &mut Node,
    ) -> Result<Self, RestoreError> {
        let known = Versions::of_program(machine.commands_version());
        if !known.cover(versions) {
            let agreed = versions;
            return Err(RestoreError::ProgramOutdated { agreed, known });
        }
        if known != Versions::COMMON {
            let automatic = machine.automatic_version();
            node.notify(Notice::KnownVersions { known, automatic });
        }
        node.notify(Notice::Agreed(versions));
        tell_restored(machine, at, versions);
        Ok(Self {
            versions,
            known,
            requests: IdMap::new(),
            awaited: None,
        })
    }
}

impl<S: StateMachine> Replica<S> {
    /// Lets the members agree on a version of the commands, which all of them must know. From then on, commands up to
    /// this version are accepted, and programs that do not know it cannot take part any more.
    ///
    /// A later [`Replica::drain`] returns `Output::Done` once this replica has applied the agreement. If the members have
    /// agreed on this version or a later one before, nothing changes. If some members do not know the version or do not
    /// answer, nothing is logged, and the error is
    /// [`ChangeRefusal::MembersOutdated`](crate::ChangeRefusal::MembersOutdated).
    ///
    /// Only a program that adds a version to a running cluster needs this call. A new cluster begins
    /// with the latest versions, and those of this crate are enabled automatically.
    pub fn agree_version(&mut self, at: Time, request: RequestId, version: u32) {
        if !self.takes_id(request) {
            return;
        }
        self.now = self.now.max(at);
        self.agreed.requests.insert(request, None);
        self.node.agree(at, request, version);
    }

    /// Returns the versions on which the members have agreed, as of the last applied entry. That of the records stays below
    /// the [known one](Replica::known_versions) if a member had an earlier release of this crate at the agreement.
    pub const fn agreed_versions(&self) -> Versions {
        self.agreed.versions
    }

    /// Returns the latest versions that this program knows.
    pub const fn known_versions(&self) -> Versions {
        self.agreed.known
    }

    /// Records which versions the program of a node knows that is to become a member.
    pub(crate) fn introduce(&mut self, member: Member, versions: Versions) {
        self.node.introduce(member, versions);
    }

    /// Keeps a restored cluster from beginning with its automatic versions, unless they are allowed.
    pub(crate) fn limit_first_agreement(&mut self, allowed: Versions) {
        if !allowed.cover(self.node.automatic_versions()) {
            self.node.postpone_agreement();
        }
    }

    /// Begins an automatic agreement, if this replica leads and one is due.
    #[inline]
    pub(crate) fn agree_if_due(&mut self, at: Time) {
        if self.node.can_agree_unasked(at) {
            self.node.agree_unasked(at);
        }
    }

    /// Returns whether a command should wait instead of being refused: the agreement that it needs
    /// may be among the entries that this replica has yet to apply, as after a start.
    #[cold]
    pub(crate) fn awaits_agreement(&mut self, error: &RequestError) -> bool {
        let RequestError::VersionNotAgreed { needed, .. } = *error else {
            return false;
        };
        if needed > self.agreed.known.commands {
            return false;
        }
        self.agreed.awaited = Some(Box::new(Awaited::Leader));
        if self.knows_agreement() {
            self.agreed.awaited = None;
        }
        self.agreed.awaited.is_some()
    }

    /// Returns whether this replica has applied all that the held commands wait for.
    pub(crate) fn knows_agreement(&mut self) -> bool {
        let Some(awaited) = self.agreed.awaited.as_deref_mut() else {
            return true;
        };
        if *awaited == Awaited::Leader
            && let Some(commit) = self.node.current_commit_index()
        {
            *awaited = Awaited::Entry(commit);
        }
        matches!(*awaited, Awaited::Entry(index) if self.applied >= index)
    }

    /// Returns why a command must not be replicated, if so.
    #[inline]
    pub(crate) fn refusal(&self, command: &S::Command, encoded: &Bytes) -> Option<RequestError> {
        let readable = named("Command::is_readable", None, || {
            command.is_readable(encoded)
        });
        let unreadable = (!readable).then_some(RequestError::Unreadable);
        self.executor().refusal(command).or(unreadable)
    }

    /// Returns why an encoded request must not be replicated, if so: one that was held, or the bytes of a client.
    pub(crate) fn held_refusal(&self, request: &Bytes) -> Option<RequestError> {
        if self.is_wrong {
            return Some(Rejection::WrongState.into());
        }
        let Ok(request) = ReplicatedRequest::decode(request) else {
            return Some(RequestError::Unreadable);
        };
        let command = request.command()?;
        match named("Command::decode", None, || S::Command::decode(command)) {
            Ok(command) => {
                let refusal = self.executor().refusal(&command);
                named("drop", None, || drop(command));
                refusal
            }
            Err(_) => Some(RequestError::Unreadable),
        }
    }

    /// Records the agreement that the state machine has reached, and halts before one that this program does not know.
    pub(crate) fn note_agreed(&mut self, outdated: Option<Versions>) {
        if let Some(executor) = &self.executor
            && executor.agreed != self.agreed.versions
        {
            self.agreed.versions = executor.agreed;
            self.node.note_agreement(executor.agreed);
            // A host keeps track of the agreements of its groups.
            self.expect_rare_work();
        }
        if let Some(versions) = outdated {
            self.node.halt_as_outdated(versions);
        }
    }

    /// Returns whether the reply to a request has to wait until the state machine has reached the agreement.
    pub(crate) fn waits_for_agreement(&mut self, request: RequestId, id: EntryId) -> bool {
        if self.agreed.requests.remove(&request).is_none() || id.index <= self.applied {
            return false;
        }
        let deadline = self.wait_for(id.index);
        self.agreed.requests.insert(request, Some((id, deadline)));
        true
    }

    /// Answers requests for an agreement that the state machine has reached, or did not reach in time.
    pub(crate) fn answer_agreed(&mut self, outputs: &mut Vec<Output<S>>) {
        if self.agreed.requests.is_empty() {
            return;
        }
        let now = self.now;
        let applied = self.applied;
        let over = self.node.is_halted();
        self.agreed.requests.retain(|request, reached| {
            let Some((id, deadline)) = *reached else {
                return true;
            };
            let request = *request;
            if id.index <= applied {
                let outcome = Outcome::Changed(id);
                outputs.push(Output::Done { request, outcome });
            } else if deadline <= now || over {
                outputs.push(Output::failed(request, RequestError::ReplyLost(id)));
            } else {
                return true;
            }
            false
        });
    }
}

impl<S: StateMachine> Executor<S> {
    /// Returns why the cluster cannot apply a command now, if so.
    #[inline]
    pub(crate) fn refusal(&self, command: &S::Command) -> Option<RequestError> {
        let needed = named("StateMachine::version_of", None, || {
            self.machine.version_of(command)
        });
        let agreed = self.agreed.commands;
        if needed > agreed {
            return Some(RequestError::VersionNotAgreed { needed, agreed });
        }
        let knows = named("StateMachine::knows", None, || self.machine.knows(command));
        (!knows).then_some(RequestError::Unreadable)
    }

    /// Executes an entry that is no request to the sessions or the state machine: an agreement, or an entry that only
    /// later programs know.
    #[cold]
    pub(crate) fn execute_agreement(
        &mut self,
        id: EntryId,
        command: &Bytes,
    ) -> Option<Executed<S::Reply>> {
        let versions = Versions::of_command(command)?;
        let known = || self.machine.commands_version();
        let known = named("StateMachine::commands_version", Some(id.index), known);
        if !Versions::of_program(known).cover(versions) {
            self.outdated = Some(versions);
            return None;
        }
        let before = core::mem::replace(&mut self.agreed, versions);
        if versions.commands != before.commands {
            tell_agreed(&mut self.machine, id, versions);
        }
        // No client waits for this entry.
        Some(Err(RequestError::ReplyLost(id)))
    }
}

/// Reports the agreement in a snapshot or a store, from which the state machine has its contents.
pub(super) fn tell_restored(machine: &mut impl StateMachine, id: EntryId, versions: Versions) {
    if versions.commands > 0 {
        tell_agreed(machine, id, versions);
    }
}

fn tell_agreed(machine: &mut impl StateMachine, id: EntryId, versions: Versions) {
    let tell = || machine.version_agreed(id, versions.commands);
    named("StateMachine::version_agreed", Some(id.index), tell);
}
