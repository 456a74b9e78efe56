//! State machines with a durable store of their own.
//!
//! Such a machine survives a restart, so the entries in its store must not be applied again. It reports the last entry
//! that it contains, and returns the sessions that the replica gave it to store with its state.
//!
//! Read first: dissertation §5.2, "on-disk state machines".
//!
//! Invariant: entries in the machine's store are in the durable log, or in the snapshot before it (S12).

use alloc::vec::Vec;

use crate::error::RestoreError;
use crate::node::Restored;
use crate::types::{EntryId, Index};
use crate::versions::Versions;

use super::image::Image;
use crate::replica::StateMachine;
use crate::replica::apply::executor::Executor;
use crate::replica::apply::failure::named;
use crate::replica::apply::stopwatch::Method;
use crate::replica::events::take_events;
use crate::replica::sessions::table::Sessions;

/// Position and sessions in a state machine's own store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    /// The last entry whose effect is in the store; [`EntryId::ZERO`] in a new store.
    pub applied: EntryId,
    /// The replica's client sessions and agreed versions as of that entry; opaque to the machine.
    pub sessions: Vec<u8>,
}

/// The index up to which the machine's durable store contained everything at this boot; `None` if the machine is in
/// memory only.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Store(Option<Index>);

impl Store {
    /// Returns the index up to which entries are not applied again.
    #[inline]
    pub(crate) fn holds(self) -> Index {
        self.0.unwrap_or_default()
    }
}

/// Checks that the machine's store matches the log. Everything in the store is known to be committed, so this may
/// raise the commit index.
pub(crate) fn check(
    restored: &mut Restored,
    durable: Option<&Durable>,
) -> Result<Store, RestoreError> {
    let Some(durable) = durable else {
        return Ok(Store(None));
    };
    let found = durable.applied;
    let (base, last) = (restored.terms.base(), restored.terms.last());
    let snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id.index);
    if found.index < snapshot.unwrap_or_default() {
        // The machine is older than the snapshot, which will replace its contents.
        return Ok(Store(Some(Index(0))));
    }
    if restored.terms.term(found.index) != Some(found.term) {
        return Err(RestoreError::StateMachine { found, base, last });
    }
    let commit = &mut restored.hard_state.commit;
    *commit = found.index.max(*commit);
    Ok(Store(Some(found.index)))
}

/// Decodes the sessions in the machine's own store, and the agreement after them if there is one.
pub(crate) fn sessions(durable: Option<&Durable>) -> Result<(Sessions, Versions), RestoreError> {
    let kept = durable.filter(|durable| !durable.sessions.is_empty());
    let Some(kept) = kept else {
        return Ok((Sessions::default(), Versions::default()));
    };
    let mut source = kept.sessions.as_slice();
    let sessions = Sessions::read(&mut source).ok();
    let agreed = match source.try_into() {
        Ok(agreed) => Some(Versions::from_bytes(agreed)),
        Err(_) => source.is_empty().then(Versions::default),
    };
    sessions.zip(agreed).ok_or(RestoreError::Sessions {
        bytes: kept.sessions.len() as u64,
    })
}

impl<S: StateMachine> Executor<S> {
    /// Encodes the sessions for the machine's own store, with the agreement on versions after them if there is one.
    fn sessions_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let written = self.sessions.write(&mut bytes);
        written.unwrap_or_else(|error| unreachable!("writing into memory failed: {error}"));
        if self.agreed != Versions::default() {
            bytes.extend_from_slice(&self.agreed.to_bytes());
        }
        bytes
    }

    /// Notifies a machine with its own store that everything up to `id` is applied and may be made durable.
    pub(crate) fn settle(&mut self, id: EntryId) {
        if self.durable.0.is_some_and(|holds| id.index > holds) {
            self.stopwatch.count(Method::Settle);
            let durable = Durable {
                applied: id,
                sessions: self.sessions_bytes(),
            };
            named("StateMachine::settle", Some(id.index), || {
                self.machine.settle(&durable)
            });
            // Its events would depend on the batches, which differ between replicas.
            take_events(&mut self.machine, Some(id.index));
            self.is_sound_after("StateMachine::settle");
            self.stopwatch.ended(Method::Settle, id.index);
        }
    }
}
