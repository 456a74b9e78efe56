//! Fuzzes the format between `RemoteClient` and the client port of a server.

use arbitrary::Unstructured;
use raft_core::remote::internal::check_client_frames;

#[path = "../../raft-core/tests/cluster/remote/injected_frames.rs"]
mod injected_frames;

/// Checks the guarantees of the format for arbitrary bytes that arrive in pieces.
pub fn client_frames(bytes: &[u8]) {
    let mut choices = Unstructured::new(bytes);
    let piece = choices.int_in_range(1..=32).unwrap_or(1);
    let bytes = choices.take_rest();
    check_client_frames(bytes, piece);
    injected_frames::inject(bytes);
}
