//! An upgrade that adds a field. `long/upgrades.rs` has the other changes of types.

use raft_core::replica::Described;

use crate::mixed::{KEY, Key, SET, UNSET, compatible, halts, waits_for_the_agreement};

#[test]
fn a_new_field_is_omitted_until_the_agreement() {
    compatible(&Described(KEY), &Described(UNSET));
    waits_for_the_agreement::<Described<Key>, _>(&Described(SET), |command| {
        command.0.life.is_some().into()
    });
}

#[test]
fn a_new_field_that_does_not_wait_for_the_agreement_halts_a_node() {
    halts::<Described<Key>>(&Described(SET), "`version_of`", &Described(SET));
}
