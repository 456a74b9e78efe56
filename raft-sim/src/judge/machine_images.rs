//! Checks that the user's state machine survives snapshots: machines are replaced by others that
//! have restored their images.

use raft_core::EntryId;

use super::invariant::Invariant;
use super::machines::{Kind, MachineCheck};
use super::own_store::settle;
use super::requests::Checked;
use super::state::ConfigurationLog;
use crate::hash::mix;
use crate::panics::naming;
use crate::workload::coverage::Fact;
use crate::workload::machine::{Machine, image_bytes, read_image};

/// Images are restored after each of this many changes, then after every second of as many, and so on. So the work does not
/// grow with the square of a large state.
const DENSE_CHANGES: u64 = 100;
/// The changes from which the images of a machine with a store are rarer still, and the factor.
const FILLING_CHANGES: u64 = 1_000;
const FILLING_FACTOR: u64 = 10;

impl<S: Machine> MachineCheck<S> {
    /// Returns the number of changes between two images.
    pub(super) fn image_interval(&self) -> u64 {
        // A store gets many changes only to fill its batches.
        let is_filling = self.store.is_some() && self.changes > FILLING_CHANGES;
        self.changes.div_ceil(DENSE_CHANGES) * if is_filling { FILLING_FACTOR } else { 1 }
    }

    /// Replaces the restored machines by others that have restored their images, by way of the bytes.
    pub(super) fn restore_images(&mut self) -> Checked {
        let broken = |text| (Invariant::SnapshotsMatchLog, text);
        if let Some((image, before)) = &self.held
            && unordered_hash(&image_bytes(image)) != *before
        {
            return Err(broken(format!(
                "the image of entry {} has changed by entry {}. It is written later, so it must not share data that the \
                 machine changes",
                self.restored_at, self.last.index
            )));
        }
        self.coverage.note(Fact::Restored, true);
        // The images of the other machines are needed only for a comparison.
        let encoding = self.original().canonical_image();
        let is_needed = |kind| {
            encoding.is_some() || !matches!(kind, Kind::Second | Kind::Encoded | Kind::Unqueried)
        };
        let mut images = self.each(
            || "`image`".into(),
            |kind, machine| is_needed(kind).then(|| machine.image()),
        )?;
        let write = |image: &Option<S::Image>| image.as_ref().map_or_else(Vec::new, image_bytes);
        let name = || "`Image::write`".into();
        let bytes = naming(name, || Vec::from_iter(images.iter().map(write)));
        self.image_bytes_max = self.image_bytes_max.max(bytes[0].len() as u64);
        self.imaged_bytes += bytes.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        let image = images.swap_remove(0);
        drop(images);
        self.held = image.map(|image| (image, unordered_hash(&bytes[0])));
        let mut others = self
            .machines
            .iter()
            .zip(&bytes)
            .filter(|((_, machine), _)| {
                encoding.is_some() && machine.canonical_image() == encoding
            });
        if let Some((&(kind, _), _)) = others.find(|(_, written)| **written != bytes[0]) {
            let finding = "writes other bytes than the original, although `canonical_image` promises equal ones";
            return Err(self.blame(kind, finding));
        }
        self.machines[Kind::RestoredNew as usize].1 = self.hooks.fresh();
        let used = &mut self.machines[Kind::RestoredUsed as usize].1;
        core::mem::swap(used, &mut self.spare);
        self.restored_at = self.last.index;
        for kind in [Kind::RestoredNew, Kind::RestoredUsed] {
            let version = self.agreed_version();
            if let Err(error) = restore(
                &mut self.machines[kind as usize].1,
                &bytes[kind as usize],
                self.last,
                &self.members,
                version,
            ) {
                let index = self.last.index;
                let state = self.states(Kind::Original);
                let text = format!("the image of entry {index} cannot be read back: {error}");
                return Err(broken(text + &state));
            }
        }
        self.check_deadline(
            Kind::RestoredNew,
            &self.machines[Kind::RestoredNew as usize].1,
        )
    }

    /// Returns whether the image of a new machine changes when it is told the same members again.
    pub(super) fn changes_at_repeated_members(&self) -> bool {
        let mut machine = self.hooks.fresh();
        let mut id = self.last;
        let [first, second] = [(); 2].map(|()| {
            self.members.repeat(self.last.index, &mut machine);
            // A store may refuse to settle an entry twice.
            id.index = id.index.next();
            settle(&mut machine, id);
            unordered_hash(&image_bytes(&machine.image()))
        });
        first != second
    }
}

/// Restores the image of an entry as a replica does.
pub(super) fn restore<S: Machine>(
    machine: &mut S,
    bytes: &[u8],
    id: EntryId,
    members: &ConfigurationLog,
    agreed: u32,
) -> Result<(), String> {
    let image = read_image(machine, bytes)?;
    let was_sound = machine.fatal_error().is_none();
    naming(|| "`restore`".into(), || machine.restore(image));
    if let Some(error) = machine.fatal_error().filter(|_| was_sound) {
        return Err(error);
    }
    members.repeat(id.index, machine);
    if agreed > 0 {
        machine.version_agreed(id, agreed);
    }
    naming(|| "`settle` after `restore`".into(), || settle(machine, id));
    Ok(())
}

/// Returns a hash that does not depend on the order of the bytes, and so not on that of a hash map.
fn unordered_hash(bytes: &[u8]) -> u64 {
    let hashes = bytes.iter().map(|byte| mix(mix(1, u64::from(*byte)), 0));
    hashes.fold(0, u64::wrapping_add)
}
