//! Stories of whole clusters that need time, disks and snapshots.

mod counters;
mod handles;
mod net;
mod quorums;
mod recovery;
mod successors;
