//! The protocol between hosts: packets, pulses, and the messages of procedures.
//!
//! Read first: `packet.rs`.

pub(super) mod link;
pub(super) mod messages;
pub(super) mod packet;
pub(super) mod roster;
