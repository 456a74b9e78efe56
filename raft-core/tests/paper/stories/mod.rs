//! Stories of whole clusters that need time, disks and snapshots.

mod counters;
mod handles;
mod late_boots;
mod net;
mod quorums;
mod readiness;
mod recovery;
mod successors;
