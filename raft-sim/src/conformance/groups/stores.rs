//! The stores that a host must have, and their comparison with the replicas after each step and start.
//!
//! Invariant: a store exists from the insertion of its replica until its deletion begins, and is gone once that is reported.
//! A loss of power in between leaves all of it or nothing.

use std::collections::BTreeSet;

use raft_core::collections::VecMap;
use raft_core::groups::ReplicaId;
use raft_core::{Bytes, ClusterId, EntryId, GroupId, HardState, Index, Status, StorageId};

use super::ledger::{Ledger, in_group, of_store};
use crate::conformance::advice;
use crate::conformance::durable::{Crash, Durable};
use crate::conformance::seat::RARE_WRITE;

pub(super) const DELETE: &str = "`DeleteStore` has to remove the whole store in one atomic step, and to drop its pending writes";

#[derive(Default)]
pub(super) struct Stores {
    known: VecMap<GroupId, Store>,
    deleted: BTreeSet<StorageId>,
}

struct Store {
    id: StorageId,
    durable: Durable,
    /// Its state at the latest loss of power, or when its deletion began.
    crash: Option<Crash>,
    is_deleting: bool,
    /// The first index of the log, the hard state and the snapshot after the latest step.
    seen: (Index, HardState, Option<EntryId>),
    /// The last applied entry at the latest comparison.
    compared: Option<Index>,
}

impl Store {
    fn new(status: &Status<'_>) -> Self {
        Self {
            id: status.identity.member.store,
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
}

impl Stores {
    pub(super) fn has(&self, group: GroupId) -> bool {
        self.known.contains_key(&group)
    }

    pub(super) fn is_deleting(&self) -> bool {
        self.known.values().any(|store| store.is_deleting)
    }

    pub(super) fn begin_deletion(&mut self, status: &Status<'_>) {
        if let Some(store) = self.known.get_mut(&status.identity.group) {
            store.is_deleting = true;
            store.crash = Some(Crash::at_least(status));
        }
    }

    pub(super) fn end_deletion(&mut self, id: ReplicaId) {
        self.known.retain(|_, store| store.id != id.store);
        self.deleted.insert(id.store);
    }

    pub(super) fn lose_power(&mut self, status: &Status<'_>) {
        if let Some(store) = self.known.get_mut(&status.identity.group) {
            store.crash = Some(Crash::of(status));
        }
    }

    /// Compares the replicas of a host that has started with the stores that it had.
    pub(super) fn start(
        &mut self,
        replicas: &[Status<'_>],
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        for (group, store) in &self.known {
            let is_found = replicas
                .iter()
                .any(|status| status.identity.member.store == store.id);
            if !is_found && !store.is_deleting {
                let text = "starts without its store: sync a new store before `Groups::insert`, and insert all stores at a \
                    start, even blank ones";
                return Err(of_store(*group, text));
            }
        }
        for status in replicas {
            self.compare(status, ledger)?;
        }
        let stores = replicas
            .iter()
            .map(|status| (status.identity.group, Store::new(status)));
        self.known = stores.collect();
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
        if let Some(reason) = status.halted {
            return Err(of_store(group, &advice::halted(reason)));
        }
        check_blank(status)?;
        let is_new = !self.has(group);
        let store = self
            .known
            .get_or_insert_with(group, || Store::blank(status));
        if status.is_hard_state_durable() {
            store.durable = (status.identity, status.hard_state());
        }
        if let Some(applied) = applied
            && store.compared != Some(status.last_applied)
        {
            store.compared = Some(status.last_applied);
            let compared = ledger.history(status.identity).compare_applied(applied);
            compared.map_err(|text| of_store(group, &text))?;
        }
        let seen = (status.first, status.hard_state(), status.snapshot);
        let has_changed = std::mem::replace(&mut store.seen, seen) != seen;
        if !is_new && !has_changed {
            return Ok(0);
        }
        ledger.history(status.identity).created(status);
        Ok(if is_new || status.restoring.is_some() {
            RARE_WRITE
        } else {
            10
        })
    }

    fn compare(&self, start: &Status<'_>, ledger: &mut Ledger) -> Result<(), String> {
        let group = start.identity.group;
        let id = start.identity.member.store;
        if self.deleted.contains(&id) {
            let text =
                "starts with a store that was deleted: sync the deletion before `StoreDeleted`";
            return Err(in_group(group, &format!("{text}; {DELETE}")));
        }
        check_blank(start)?;
        // A blank store is unknown if the power failed before its replica was inserted.
        if let Some(store) = self.known.get(&group).filter(|store| store.id == id)
            && let Some(crash) = &store.crash
            && let Err(text) = crash.compare(store.durable, start)
        {
            return Err(if store.is_deleting {
                in_group(
                    group,
                    &format!("starts with a part of a store that it was deleting: {DELETE}"),
                )
            } else {
                of_store(group, &(text + crash.during))
            });
        }
        let compared = ledger.history(start.identity).compare_log(start);
        compared.map_err(|text| of_store(group, &text))
    }
}

/// Checks that a store without a cluster is empty.
fn check_blank(status: &Status<'_>) -> Result<(), String> {
    if status.identity.cluster != ClusterId::NONE || status.last == EntryId::ZERO {
        return Ok(());
    }
    let text = format!(
        "has entries in a store without a cluster: {DELETE}; store `Persist::identity` with the rest of its write"
    );
    Err(of_store(status.identity.group, &text))
}
