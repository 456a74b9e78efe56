//! The checker's machines that start again: from their own store, or with the other program.

use raft_core::replica::{Applied, Command, Outbox};
use raft_core::{EntryId, Index, NodeId};

use super::invariant::Invariant;
use super::machine_images::restore;
use super::machines::{Kind, MachineCheck, may_panic};
use super::own_store::{Logged, OwnStore, Restart, durable_at, settle};
use super::requests::Checked;
use super::state::Change;
use crate::disk::MemoryDisk;
use crate::excerpts::{contrasted, shortened};
use crate::panics::naming;
use crate::workload::coverage::Fact;
use crate::workload::events::events_text;
use crate::workload::machine::{Machine, NOT_AS_SETTLED, Tagged, command_text, image_bytes};
use crate::workload::{Hooks, NodeContext};

/// The most changes that are applied again between two calls of `settle`.
const BATCH_CHANGES: usize = 64;

/// The course of a start.
struct Start {
    /// The entry that the store had.
    applied: Index,
    /// The result of applying the later ones again; `None` if the machine has restored an image instead.
    replayed: Option<Result<(), String>>,
}

impl<S: Machine> Drop for MachineCheck<S> {
    /// The disk may still be full at the end of a run, and the store's destructor may write.
    fn drop(&mut self) {
        self.stop_after_error();
    }
}

impl<S: Machine> MachineCheck<S> {
    /// Adds the checks that need a workload. In a cluster under manual control, a machine may fail on purpose.
    pub(crate) fn check_everything(&mut self, frequent_changes: Option<u64>) {
        self.checks_images = true;
        self.is_thorough = true;
        self.old_version = self.hooks.old_version();
        let store = OwnStore::new(self.hooks.has_disk_errors(), frequent_changes);
        let stored = self.open(self.old_version.is_some(), store.disk());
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
        self.settle(|_| true)?;
        self.switch_program()?;
        if let Some(store) = &mut self.store {
            let cause = store.stop_for_upgrade();
            self.reopen(&cause, false, false)?;
        }
        Ok(())
    }

    /// Returns the number of changes that the check of the store needs, or `None` without a store.
    pub(crate) fn changes_wanted(&self) -> Option<u64> {
        self.store.as_ref()?.changes_wanted()
    }

    /// Returns the bytes of all images and of all writes of the store, as a measure of the work so far.
    pub(crate) fn work_bytes(&self) -> u64 {
        self.imaged_bytes + self.store.as_ref().map_or(0, OwnStore::written_bytes)
    }

    /// Starts the machine with the store after a power failure. The power may fail once more meanwhile.
    pub(super) fn restart(&mut self, restart: Restart, cause: &str) -> Checked {
        let Some(store) = &mut self.store else {
            return Ok(());
        };
        let is_old = restart.prefers_old_program && self.old_version.is_some();
        store.begin_start(restart);
        self.reopen(cause, is_old, restart.needs_image)?;
        match self
            .store
            .as_mut()
            .and_then(|store| store.end_start(restart))
        {
            Some(cause) => self.reopen(&cause, is_old, false),
            None => Ok(()),
        }
    }

    /// Ends the machine with the store if it has got an error from its disk. Returns whether it has.
    pub(super) fn stop_after_error(&mut self) -> bool {
        let Some(store) = self.store.as_mut().filter(|store| store.has_failed()) else {
            return false;
        };
        store.stop();
        self.drop_stored();
        true
    }

    /// Drops the machine with the store. Its process has ended, so after an error its destructors may do anything.
    fn drop_stored(&mut self) {
        let stored = self.machines.pop_if(|(kind, _)| *kind == Kind::Stored);
        let has_failed = self.store.as_ref().is_some_and(OwnStore::ended_with_error);
        let _ = may_panic(has_failed, || drop(stored));
    }

    /// Opens the store again, and brings it up to date. After an error of the disk, the machine may stop instead.
    fn reopen(&mut self, cause: &str, is_old: bool, needs_image: bool) -> Checked {
        self.drop_stored();
        let Some(store) = &self.store else {
            return Ok(());
        };
        let program = if is_old { " by the old program" } else { "" };
        let story = format!("{cause} entry {}, and was opened{program}", self.last.index);
        let name = || format!("the start of a machine whose store {story}");
        // A panic must not drop the machine while its disk still fails.
        let mut opened = None;
        let started = may_panic(store.has_errors, || {
            let machine = opened.insert(naming(name, || self.open(is_old, store.disk())));
            let start = match machine.fatal_error() {
                Some(error) => Err((
                    Invariant::StoreMatchesLog,
                    format!("`fatal_error` returns \"{error}\" after {}", name()),
                )),
                None => self.catch_up(store, machine, &story, needs_image),
            };
            (start, machine.fatal_error().is_some())
        });
        self.machines
            .extend(opened.map(|machine| (Kind::Stored, machine)));
        let (start, has_stopped) = started.unwrap_or_else(|panic| (Err(panic), true));
        if has_stopped && self.stop_after_error() {
            return Ok(());
        }
        let Start { applied, replayed } = start?;
        self.coverage.note(Fact::Reopened, applied > Index(0));
        if let Some(store) = &mut self.store {
            let mut story = format!("{story} with entry {applied}");
            if replayed.is_none() {
                store.compacted = self.last.index;
                story += "; it then restored an image";
            }
            store.starts.push(story);
        }
        if let Some(Err(finding)) = replayed {
            return Err(self.blame(Kind::Stored, &finding));
        }
        // The new program may ask for the time more often.
        match self.machines.last().filter(|_| !is_old) {
            Some((kind, machine)) => self.check_deadline(*kind, machine),
            None => Ok(()),
        }
    }

    /// Gives a machine that has opened its store the later entries, or an image, as a replica does.
    fn catch_up(
        &self,
        store: &OwnStore<S::Reply>,
        machine: &mut S,
        story: &str,
        needs_image: bool,
    ) -> Checked<Start> {
        let name = || format!("the start of a machine whose store {story}");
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
        self.members.repeat(applied.index, machine);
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
                    || replay(&self.hooks, machine, changes),
                )
            });
        if replayed.is_none() {
            self.pass_image(self.original(), machine)?;
        }
        Ok(Start {
            applied: applied.index,
            replayed,
        })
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

/// Applies changes again, in batches. Their results must be the same, because sessions and subscribers get them.
fn replay<'a, S: Machine<Reply: 'a>>(
    hooks: &Hooks<S>,
    machine: &mut S,
    changes: impl Iterator<Item = &'a Logged<S::Reply>>,
) -> Result<(), String> {
    let mut last = EntryId::default();
    // Events of a constructor belong to no entry.
    machine.outbox().map(Outbox::take);
    for (number, logged) in changes.enumerate() {
        if number.is_multiple_of(BATCH_CHANGES) {
            settle(machine, last);
        }
        // A replica halts then, and the caller reports it.
        if machine.fatal_error().is_some() {
            return Ok(());
        }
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
                contrasted([expected, &found].map(|events| events_text(hooks, events)));
            return Err(format!(
                "emits the events {found}, and the original {expected}"
            ));
        }
    }
    if machine.fatal_error().is_none() {
        settle(machine, last);
    }
    Ok(())
}
