//! The stores that a node or host must have, and their comparison with the replicas after each step and start.
//!
//! Invariant: a store exists from the insertion of its replica until its deletion begins, and is gone once that is reported.
//! A loss of power in between leaves all of it or nothing.

use std::collections::BTreeSet;

use raft_core::collections::VecMap;
use raft_core::{Bytes, ClusterId, EntryId, GroupId, HardState, Index, Status, StorageId};

use super::advice::IDENTITY;
use super::cluster::RARE_WRITE;
use super::durable::{Crash, Durable};
use super::ledger::{Ledger, SINGLE, of_store};

/// The cluster of a node that has left the others. Its history is not checked.
pub(super) const SOLO: ClusterId = ClusterId(u128::MAX);
pub(super) const DELETE: &str = "`DeleteStore` has to remove the whole store in one atomic step, and to drop its pending writes";

#[derive(Default)]
pub(super) struct Stores {
    pub(super) known: VecMap<GroupId, Store>,
    deleted: BTreeSet<StorageId>,
}

pub(super) struct Store {
    pub(super) durable: Durable,
    /// Its state at the latest loss of power, or when its deletion began.
    pub(super) crash: Option<Crash>,
    is_deleting: bool,
    /// The first index of the log, the hard state and the snapshot after the latest step.
    seen: (Index, HardState, Option<EntryId>),
    /// The last applied entry and the number of commands, at the latest comparison.
    compared: Option<(Index, usize)>,
}

impl Store {
    fn new(status: &Status<'_>) -> Self {
        Self {
            durable: (status.identity, status.hard_state()),
            crash: None,
            is_deleting: false,
            seen: (status.first, status.hard_state(), status.snapshot),
            compared: None,
        }
    }

    /// Returns a store that was just created. Its replica may have joined a cluster in the same step, but not durably.
    fn blank(status: &Status<'_>) -> Self {
        let mut identity = status.identity;
        identity.cluster = ClusterId::NONE;
        Self {
            durable: (identity, HardState::default()),
            ..Self::new(status)
        }
    }

    fn interruption(&self) -> String {
        if self.is_deleting {
            return format!(". The power failed during a deletion: {DELETE}");
        }
        self.crash.as_ref().map_or("", |crash| crash.during).into()
    }
}

impl Stores {
    /// Describes the work that the latest loss of power has interrupted, to follow a mistake.
    pub(super) fn interruptions(&self) -> String {
        let mut texts = self.known.values().map(Store::interruption);
        texts.find(|text| !text.is_empty()).unwrap_or_default()
    }

    pub(super) fn begin_deletion(&mut self, status: &Status<'_>) {
        if let Some(store) = self.known.get_mut(&status.identity.group) {
            store.is_deleting = true;
            store.crash = Some(Crash::at_least(status));
        }
    }

    pub(super) fn end_deletion(&mut self, group: GroupId) {
        if let Some(store) = self.known.remove(&group) {
            self.deleted.insert(store.durable.0.member.store);
        }
    }

    /// Records the state of a replica. If its disk `was_full`, it may have dropped entries whose
    /// writes still reach the store.
    pub(super) fn lose_power(&mut self, status: &Status<'_>, was_full: bool) {
        if let Some(store) = self.known.get_mut(&status.identity.group) {
            store.crash.insert(Crash::of(status)).is_persisted &= !was_full;
        }
    }

    /// Compares the replicas of a runtime that has started with the stores that it had.
    pub(super) fn start(
        &mut self,
        replicas: &[Status<'_>],
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        for (group, store) in &self.known {
            let is_found = replicas.iter().any(|found| found.identity.group == *group);
            if !is_found && !store.is_deleting {
                let text = "starts without its store: sync a new store before `Groups::insert`, and insert all stores at a \
                    start, even blank ones";
                return Err(of_store(*group, text));
            }
        }
        for status in replicas {
            let compared = self.compare(status, ledger);
            compared.map_err(|text| of_store(status.identity.group, &text))?;
        }
        let store = |status: &Status<'_>| (status.identity.group, Store::new(status));
        self.known = replicas.iter().map(store).collect();
        Ok(())
    }

    /// Records the effects of a step on a replica. Returns the chance, in percent, with which the power should fail soon.
    pub(super) fn observe(
        &mut self,
        status: &Status<'_>,
        applied: Option<&[Bytes]>,
        ledger: &mut Ledger,
    ) -> Result<u64, String> {
        let group = status.identity.group;
        // A node keeps its entries until its wipe is reported.
        if group != SINGLE {
            check_blank(status)?;
        }
        let is_new = !self.known.contains_key(&group);
        let store = self
            .known
            .get_or_insert_with(group, || Store::blank(status));
        if status.is_hard_state_durable() {
            store.durable = (status.identity, status.hard_state());
        }
        if [ClusterId::NONE, SOLO].contains(&status.identity.cluster) {
            return Ok(if is_new { RARE_WRITE } else { 0 });
        }
        let observed = ledger.observations(status.identity.cluster);
        let progress = applied.map(|applied| (status.last_applied, applied.len()));
        if std::mem::replace(&mut store.compared, progress) != progress {
            observed.compare_applied(applied.unwrap_or_default())?;
        }
        let seen = (status.first, status.hard_state(), status.snapshot);
        let before = std::mem::replace(&mut store.seen, seen);
        if !is_new && before == seen {
            return Ok(0);
        }
        observed.created(status);
        let installs = before.0 != status.first && status.restoring.is_some();
        if installs {
            observed.compare_log(status)?;
        }
        Ok(if is_new || installs { RARE_WRITE } else { 15 })
    }

    fn compare(&self, start: &Status<'_>, ledger: &mut Ledger) -> Result<(), String> {
        let id = start.identity.member.store;
        if self.deleted.contains(&id) {
            let advice = format!("sync the deletion before `StoreDeleted`; {DELETE}");
            return Err(format!("starts with a store that was deleted: {advice}"));
        }
        check_blank(start)?;
        // The successor of a deleted store is unknown if the power failed before its replica was inserted.
        if let Some(store) = self.known.get(&start.identity.group)
            && (!store.is_deleting || store.durable.0.member.store == id)
            && let Some(crash) = &store.crash
        {
            let compared = crash.compare(store.durable, start);
            compared.map_err(|text| text + &store.interruption())?;
        }
        match start.identity.cluster {
            ClusterId::NONE | SOLO => Ok(()),
            cluster => ledger.observations(cluster).compare_log(start),
        }
    }
}

/// Checks that a store without a cluster is empty.
fn check_blank(status: &Status<'_>) -> Result<(), String> {
    let is_right = status.identity.cluster != ClusterId::NONE || status.last == EntryId::ZERO;
    let text = "has entries in a store without a cluster";
    is_right.ok_or_else(|| format!("{text}: {IDENTITY}; on a host, {DELETE}"))
}
