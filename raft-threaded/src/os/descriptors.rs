//! The limit of open files, which clients share with the log, the snapshots and the peers.
//!
//! POSIX gives each new file the lowest free descriptor. So the number of a new connection shows
//! that all lower ones are in use, whichever part of the program has them.

use std::os::fd::AsRawFd;

use rustix::process::{Resource, getrlimit};

/// The descriptors that clients leave to files, probes, and the refusals of further clients.
const RESERVED: u64 = 64;
/// A peer has one connection in each direction.
const RESERVED_PER_PEER: u64 = 2;

/// Returns the number of files that this process may open.
pub(crate) fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the number of descriptors below the reserve of a process with so many peers. The reserve
/// takes at most half, so that a low limit still admits clients.
pub(crate) fn unreserved(peers: usize) -> u64 {
    let limit = limit();
    let reserved = RESERVED + RESERVED_PER_PEER * peers as u64;
    limit - reserved.min(limit / 2)
}

/// Returns whether a new connection has a descriptor of the reserve.
pub(crate) fn is_reserved(socket: &impl AsRawFd, peers: usize) -> bool {
    u64::try_from(socket.as_raw_fd()).is_ok_and(|number| number >= unreserved(peers))
}
