//! Greetings and frames for the tests of all transports.

use bytes::BytesMut;
use raft_core::{Boot, Envelope, Identity, Member, Versions};

use super::handshake::{Hello, Introduction};
pub(super) use crate::fixtures::{envelope, identity, identity_with, listener, member};
use crate::net::frame::Encoder;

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

/// Returns the bytes of a message on a connection.
pub(super) fn frame(message: &Envelope) -> Vec<u8> {
    let mut encoder = Encoder::default();
    let encoded = encoder.encode(message);
    let mut head = BytesMut::new();
    encoded.put_head(&mut head);
    [&head[..], &encoded.bulk[..]].concat()
}
