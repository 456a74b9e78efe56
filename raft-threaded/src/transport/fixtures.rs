//! Greetings for the tests of all transports.

use raft_core::{Boot, Identity, Member, Versions};

use super::{Hello, Introduction};
pub(super) use crate::base::fixtures::{envelope, identity, identity_with, listener, member};

pub(super) fn introduction(identity: Identity) -> Introduction {
    Introduction {
        identity,
        boot: Boot(1),
        versions: Versions::default(),
    }
}

pub(super) fn hello(from: Identity, to: Member, address: &str) -> Hello {
    Hello {
        from,
        boot: Boot(1),
        to,
        address: address.to_string(),
    }
}
