//! Reports the committed configurations to the state machine.
//!
//! Two configurations come from no entry: that of the first voters, and that of a restored backup.
//! So the replica also reports the one in force wherever a state begins.
//!
//! Invariant: before it applies an entry, the machine was told the latest configuration before it.

use alloc::sync::Arc;

use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{EntryId, Index};
use crate::replica::StateMachine;
use crate::replica::machine::panics::named;

/// Returns the configuration of a state that has the entries up to `holds`, with the entry that
/// made it. Returns `None` if a snapshot is going to replace that state, or the store is blank.
pub(crate) fn at_start(log: &Restored, holds: Index) -> Option<(EntryId, Arc<Configuration>)> {
    let snapshot = log.snapshot.as_ref();
    if snapshot.is_some_and(|snapshot| holds < snapshot.id.index) {
        return None;
    }
    let latest = log.configurations.iter().rfind(|(at, _)| *at <= holds);
    let Some((index, configuration)) = latest else {
        let has_members = !log.configuration.voters.is_empty();
        return has_members.then(|| (log.configured, log.configuration.clone()));
    };
    let id = EntryId {
        term: log.terms.term(*index)?,
        index: *index,
    };
    Some((id, configuration.clone()))
}

#[cold]
pub(crate) fn tell(machine: &mut impl StateMachine, id: EntryId, configuration: &Configuration) {
    let tell = || machine.members_changed(id, configuration);
    named("StateMachine::members_changed", Some(id.index), tell);
}
