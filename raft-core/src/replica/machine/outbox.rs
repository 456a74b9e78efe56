//! The outbox, through which a state machine emits events for subscribers.

use alloc::vec::Vec;

use bytes::Bytes;

use super::StateMachine;
use super::command::Command;
use super::panics::named;
use crate::primitives::Index;

/// The events that a state machine has emitted for the present entry. It is a field of the machine, and no part of its
/// image: see [`StateMachine::outbox`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outbox(Vec<(Bytes, Bytes)>);

impl Outbox {
    /// Emits an event. Subscribers [select](crate::replica::Filter) events by the key, and decode the value as the same type.
    pub fn emit(&mut self, key: impl AsRef<[u8]>, value: &impl Command) {
        let mut bytes = key.as_ref().to_vec();
        let key_bytes = bytes.len();
        value.encode_into(&mut bytes);
        // Without spare capacity, which the limit on memory would miss.
        let mut value = Bytes::from(bytes.into_boxed_slice());
        self.0.push((value.split_to(key_bytes), value));
    }

    /// Removes the keys and encoded values. A replica does so after each entry; tests of a machine can, too.
    pub fn take(&mut self) -> Vec<(Bytes, Bytes)> {
        core::mem::take(&mut self.0)
    }
}

/// Empties the outbox of a machine, if it has one.
#[inline]
pub(crate) fn take_events(
    machine: &mut impl StateMachine,
    entry: Option<Index>,
) -> Option<Vec<(Bytes, Bytes)>> {
    named("StateMachine::outbox", entry, || machine.outbox()).map(Outbox::take)
}
