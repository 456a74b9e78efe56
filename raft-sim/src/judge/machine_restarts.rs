//! The checker's machines that start again: from their own store, or with the other program.

use raft_core::replica::{Applied, Command, Outbox};
use raft_core::{EntryId, Index, NodeId};

use super::invariant::Invariant;
use super::machines::{Kind, MachineCheck, restore};
use super::own_store::{Logged, OwnStore, Restart, durable_at, settle};
use super::requests::Checked;
use super::state::Change;
use crate::base::disk::MemoryDisk;
use crate::base::panics::naming;
use crate::base::text::{contrasted, shortened};
use crate::workload::NodeContext;
use crate::workload::coverage::Fact;
use crate::workload::machine::{Machine, NOT_AS_SETTLED, Tagged, command_text, image_bytes};

impl<S: Machine> MachineCheck<S> {
    /// Adds the checks that need a workload. In a cluster under manual control, a machine may fail on purpose.
    pub(crate) fn check_everything(&mut self) {
        self.checks_images = true;
        self.is_thorough = true;
        self.old_version = self.hooks.old_version();
        let store = OwnStore::new();
        let stored = self.open(self.old_version.is_some(), store.disk.clone());
        self.coverage
            .note(Fact::HasOneProgram, self.old_version.is_none());
        let gets_store =
            self.old_version.is_some() && self.open(false, MemoryDisk::new()).durable().is_some();
        if gets_store || stored.durable().is_some() || self.original().durable().is_some() {
            self.coverage.note(Fact::HasStore, true);
            self.store = Some(store);
        }
        if self.old_version.is_some() {
            self.coverage.note(Fact::HasOldProgram, true);
            for kind in [Kind::Old, Kind::Switched] {
                self.machines
                    .push((kind, self.open(true, MemoryDisk::new())));
            }
        }
        if self.store.is_some() {
            self.machines.push((Kind::Stored, stored));
        }
    }

    /// Lets a machine of the other program restore an image: one of the old program, while it is allowed, in every other call.
    pub(super) fn switch_program(&mut self) -> Checked {
        let Some(place) = self.place(Kind::Switched) else {
            return Ok(());
        };
        self.is_switched_to_new = !self.is_switched_to_new || self.old_version.is_none();
        let mut next = self.open(!self.is_switched_to_new, MemoryDisk::new());
        self.pass_image(&self.machines[place].1, &mut next)?;
        self.machines[place].1 = next;
        Ok(())
    }

    /// Ends the old program before an agreement that it does not know.
    pub(super) fn complete_upgrade(&mut self, version: u32) -> Checked {
        if self.old_version.take_if(|old| *old < version).is_none() {
            return Ok(());
        }
        self.machines.retain(|(kind, _)| *kind != Kind::Old);
        let last = self.last;
        self.each(|| "`settle`".into(), |_, machine| settle(machine, last))?;
        self.switch_program()?;
        if let Some(store) = &mut self.store {
            store.disk = store.disk.image();
            self.reopen("was upgraded after".into(), false, false)?;
        }
        Ok(())
    }

    pub(super) fn restart(&mut self, restart: Restart) -> Checked {
        let Some(store) = &mut self.store else {
            return Ok(());
        };
        let cause = format!("lost power {}", store.lose_power(restart));
        let is_old = restart.prefers_old_program && self.old_version.is_some();
        store.begin_start(restart);
        self.reopen(cause, is_old, restart.needs_image)?;
        if self
            .store
            .as_mut()
            .is_some_and(|store| store.end_start(restart))
        {
            self.reopen(
                "lost power again while it started and caught up to".into(),
                is_old,
                false,
            )?;
        }
        Ok(())
    }

    /// Opens the store again, and brings it up to date as a replica does.
    fn reopen(&mut self, cause: String, is_old: bool, needs_image: bool) -> Checked {
        let (Some(place), Some(store)) = (self.place(Kind::Stored), &self.store) else {
            return Ok(());
        };
        let program = if is_old { " by the old program" } else { "" };
        let story = format!("{cause} entry {}, and was opened{program}", self.last.index);
        let name = || format!("the start of a machine whose store {story}");
        let mut machine = naming(name, || self.open(is_old, store.disk.clone()));
        if let Some(error) = machine.fatal_error() {
            return Err((
                Invariant::StoreMatchesLog,
                format!("`fatal_error` returns \"{error}\" after {}", name()),
            ));
        }
        let durable = naming(name, || machine.durable()).unwrap_or_default();
        let applied = durable.applied;
        let story = format!("{story} with entry {}", applied.index);
        if durable != durable_at(applied) || applied.index > self.last.index {
            return Err((
                Invariant::StoreMatchesLog,
                format!(
                    "{NOT_AS_SETTLED}: the store {story}, and {} bytes of `sessions`",
                    durable.sessions.len()
                ),
            ));
        }
        self.members.repeat(applied.index, &mut machine);
        if let Some((_, version)) = self
            .agreements
            .iter()
            .rfind(|(id, _)| id.index <= applied.index)
        {
            machine.version_agreed(applied, *version);
        }
        let replayed = store
            .changes_after(applied.index)
            .filter(|_| !needs_image || applied == self.last)
            .map(|changes| {
                naming(
                    || format!("a machine whose store {story}"),
                    || replay(&mut machine, changes),
                )
            });
        if replayed.is_none() {
            self.pass_image(self.original(), &mut machine)?;
        }
        self.coverage.note(Fact::Reopened, applied.index > Index(0));
        self.machines[place].1 = machine;
        if let Some(store) = &mut self.store {
            if replayed.is_some() {
                store.starts.push(story);
            } else {
                store.compacted = self.last.index;
                store.starts.push(story + "; it then restored an image");
            }
        }
        if let Some(Err(finding)) = replayed {
            return Err(self.blame(Kind::Stored, &finding));
        }
        if is_old {
            // The new program may ask for the time more often.
            return Ok(());
        }
        self.check_deadline(Kind::Stored, &self.machines[place].1)
    }

    fn open(&self, is_old: bool, disk: MemoryDisk) -> S {
        self.hooks.on_node(&NodeContext {
            node: NodeId(0),
            is_old,
            disk,
        })
    }

    fn pass_image(&self, from: &S, to: &mut S) -> Checked {
        let bytes = naming(|| "`image`".into(), || image_bytes(&from.image()));
        restore(to, &bytes, self.last, &self.members, self.agreed_version()).map_err(|error| {
            (
                Invariant::SnapshotsMatchLog,
                format!(
                    "the image of entry {} cannot be restored: {error}",
                    self.last.index
                ),
            )
        })
    }
}

/// Applies changes again, as one batch. Their results must be the same, because sessions and subscribers get them.
fn replay<'a, S: Machine<Reply: 'a>>(
    machine: &mut S,
    changes: impl Iterator<Item = &'a Logged<S::Reply>>,
) -> Result<(), String> {
    let mut last = EntryId::default();
    // Events of a constructor belong to no entry.
    machine.outbox().map(Outbox::take);
    for logged in changes {
        last = logged.id;
        match &logged.change {
            Change::Command(bytes) => {
                if let (
                    Ok(Tagged {
                        command, encoded, ..
                    }),
                    Some(expected),
                ) = (Tagged::decode(bytes), &logged.reply)
                {
                    let found = machine.apply(Applied { id: last, command });
                    if found != *expected {
                        let [expected, found] =
                            contrasted([expected, &found].map(|reply| format!("{reply:?}")));
                        return Err(format!(
                            "replies {found} to {}, and the original {expected}",
                            shortened(&command_text::<S>(&encoded))
                        ));
                    }
                }
            }
            Change::Time(clock) => machine.elapsed(last, *clock),
            Change::Agreed(version) => machine.version_agreed(last, *version),
            Change::Members(configuration) => machine.members_changed(last, configuration),
        }
        if let (Some(found), Some(expected)) = (machine.outbox().map(Outbox::take), &logged.events)
            && found != *expected
        {
            let [expected, found] =
                contrasted([expected, &found].map(|events| format!("{events:?}")));
            return Err(format!(
                "emits the events {found}, and the original {expected}"
            ));
        }
    }
    settle(machine, last);
    Ok(())
}
