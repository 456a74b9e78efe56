//! State machines with a durable store of their own.
//!
//! Such a machine survives a restart, so the entries in its store must not be applied again. It reports the last entry
//! that it contains, and returns the sessions that the replica gave it to store with its state.
//!
//! Read first: dissertation §5.2, "on-disk state machines".
//!
//! Invariant: entries in the machine's store are in the durable log, or in the snapshot before it (S12).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::error::RestoreError;
use crate::membership::versions::{CLUSTER_NAMES, Versions};
use crate::node::Restored;
use crate::primitives::{EntryId, Index};
use crate::state::image::Image;
use crate::state::sessions::client::SessionId;
use crate::state::sessions::table::Sessions;

use super::executor::Executor;
use super::origin::{Kinship, Origin, Origins};
use super::session_records::SessionRecords;
use super::stopwatch::Method;
use crate::replica::machine::outbox::take_events;
use crate::replica::machine::panics::{MachineFailure, named};
use crate::replica::{Durable, StateMachine};

/// The index up to which the machine's durable store contained everything at this boot; `None` if the machine is in
/// memory only.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Store(Option<Index>);

impl Store {
    /// Returns whether the machine has a store of its own.
    #[inline]
    pub(crate) const fn exists(self) -> bool {
        self.0.is_some()
    }

    /// Returns the index up to which entries are not applied again.
    #[inline]
    pub(crate) fn holds(self) -> Index {
        self.0.unwrap_or_default()
    }
}

/// The state with which a replica begins, according to the machine's own store.
pub(crate) struct Opened {
    pub(crate) store: Store,
    pub(crate) sessions: Sessions,
    pub(crate) agreed: Versions,
    /// `None` if the machine is in memory only.
    pub(crate) origins: Option<Box<Origins>>,
    /// `None` unless the store has a record for each session.
    pub(crate) records: Option<Box<SessionRecords>>,
}

/// The contents of [`Durable::sessions`]: the sessions, the agreement if there is one, and the origin if the agreement
/// allows it.
#[derive(Default)]
struct Kept {
    sessions: Sessions,
    agreed: Versions,
    origin: Option<Origin>,
    /// Whether the sessions are those in the records of the store.
    is_from_records: bool,
}

impl Kept {
    fn decode(mut bytes: &[u8], records: Option<&[(u64, Vec<u8>)]>) -> Option<Self> {
        let mut kept = Self::default();
        if Sessions::is_summary(bytes) {
            kept.sessions = Sessions::from_records(&mut bytes, records?).ok()?;
            kept.is_from_records = true;
        } else if !bytes.is_empty() {
            kept.sessions = Sessions::read(&mut bytes).ok()?;
        }
        if bytes.is_empty() {
            return Some(kept);
        }
        let (agreed, rest) = bytes.split_first_chunk()?;
        kept.agreed = Versions::from_bytes(*agreed);
        if kept.agreed.records > Versions::of_program(0).records {
            // A later release may store more. The replica refuses its agreement, which names the cause.
            return Some(kept);
        }
        if kept.agreed.records >= CLUSTER_NAMES {
            kept.origin = Some(Origin::decode(rest)?);
        } else if !rest.is_empty() {
            return None;
        }
        Some(kept)
    }
}

/// Refuses a machine with data that came from no entry, unless a snapshot is going to replace it.
/// The other replicas would never get that data.
pub(crate) fn check_accounted(
    restored: &Restored,
    durable: Option<&Durable>,
    machine: &impl StateMachine,
) -> Result<(), RestoreError> {
    let has_position = durable.is_some_and(|durable| durable.applied.index > Index(0));
    if has_position
        || restored.snapshot.is_some()
        || !named("StateMachine::holds_data", None, || machine.holds_data())
    {
        return Ok(());
    }
    Err(RestoreError::StateMachine {
        found: EntryId::ZERO,
        base: restored.terms.base(),
        last: restored.terms.last(),
    })
}

/// Reads the machine's store, and checks that it matches the log. Everything in the store is known to be committed, so
/// this may raise the commit index.
pub(crate) fn open(
    restored: &mut Restored,
    durable: Option<&Durable>,
    machine: &impl StateMachine,
) -> Result<Opened, RestoreError> {
    let ask = || machine.stored_sessions();
    let records = durable.and_then(|_| named("StateMachine::stored_sessions", None, ask));
    let (store, kept) = match durable {
        Some(durable) => check(restored, durable, records.as_deref())?,
        None => (Store(None), Kept::default()),
    };
    let stored = kept.is_from_records.then(|| store.holds());
    Ok(Opened {
        records: records.map(|_| Box::new(SessionRecords::new(stored))),
        store,
        sessions: kept.sessions,
        agreed: kept.agreed,
        origins: durable.map(|own| Box::new(Origins::new(restored, !own.sessions.is_empty()))),
    })
}

fn check(
    restored: &mut Restored,
    durable: &Durable,
    records: Option<&[(u64, Vec<u8>)]>,
) -> Result<(Store, Kept), RestoreError> {
    let found = durable.applied;
    let base = restored.terms.base();
    let last = restored.terms.last();
    let mismatch = RestoreError::StateMachine { found, base, last };
    let bytes = durable.sessions.len() as u64;
    let kept = Kept::decode(&durable.sessions, records).ok_or(RestoreError::Sessions { bytes })?;
    match kept
        .origin
        .map(|origin| origin.kinship(found.index, restored))
    {
        Some(Kinship::Own) | None => {}
        // Its sessions and its agreement are not those of this cluster.
        Some(Kinship::Former) => return Ok((Store(Some(Index(0))), Kept::default())),
        Some(Kinship::Foreign) => return Err(mismatch),
    }
    let snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id.index);
    if found.index < snapshot.unwrap_or_default() {
        // The machine is older than the snapshot, which will replace its contents.
        return Ok((Store(Some(Index(0))), kept));
    }
    if restored.terms.term(found.index) != Some(found.term) {
        return Err(mismatch);
    }
    let commit = &mut restored.hard_state.commit;
    *commit = found.index.max(*commit);
    Ok((Store(Some(found.index)), kept))
}

impl<S: StateMachine> Executor<S> {
    /// Encodes the parts of [`Kept`] for the machine's own store.
    fn sessions_bytes(&self, origin: Origin) -> Vec<u8> {
        let mut bytes = Vec::new();
        if self.records.is_some() {
            self.sessions.put_summary(&mut bytes);
        } else if let Err(error) = self.sessions.write(&mut bytes) {
            unreachable!("writing into memory failed: {error}");
        }
        if self.agreed != Versions::default() {
            bytes.extend_from_slice(&self.agreed.to_bytes());
        }
        // `Kept::decode` expects it only after this agreement.
        if self.agreed.records >= CLUSTER_NAMES {
            origin.put(&mut bytes);
        }
        bytes
    }

    /// Notes sessions whose records have to be deleted.
    pub(super) fn note_ended(&mut self, sessions: impl IntoIterator<Item = SessionId>) {
        if let Some(records) = &mut self.records {
            records.note_ended(sessions);
        }
    }

    /// Checks a command that the machine's own store claims to contain. A store that names no cluster is that of another one
    /// if it lacks an agreement of this log. Returns whether the machine may go on.
    #[cold]
    pub(crate) fn check_skipped(&mut self, id: EntryId, command: &[u8]) -> bool {
        let names_cluster = |versions: Versions| versions.records >= CLUSTER_NAMES;
        let is_foreign = Versions::of_command(command).is_some_and(names_cluster)
            && !names_cluster(self.agreed)
            && self
                .origins
                .as_ref()
                .is_some_and(|origins| origins.has_stored_bytes);
        if is_foreign {
            let message = "its store is past this entry, but lacks the agreement in it, so it belongs to another cluster; start \
                           the node with its own store, or erase this one";
            self.failures.fatal = Some(Box::new(MachineFailure {
                method: "StateMachine::durable",
                entry: Some(id.index),
                message: message.into(),
                panicked: false,
            }));
        }
        !is_foreign
    }

    /// Notifies a machine with its own store that everything up to `id` is applied and may be made durable.
    pub(crate) fn settle(&mut self, id: EntryId) {
        if let Some(origins) = &mut self.origins
            && id.index > self.durable.holds()
        {
            let origin = origins.advance_to(id.index);
            self.stopwatch.count(Method::Settle);
            if let Some(records) = &mut self.records {
                records.store(&self.sessions, id.index, &mut self.machine);
            }
            let durable = Durable {
                applied: id,
                sessions: self.sessions_bytes(origin),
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
