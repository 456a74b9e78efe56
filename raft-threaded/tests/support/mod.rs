//! Helpers shared by the tests. `raft-kv/tests/support` links to most of these files.

#![allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "each test file uses its own part of this"
)]

mod assertions;
#[cfg(feature = "tls")]
mod authority;
mod counter;
#[cfg(feature = "tls")]
mod credentials;
mod crowd;
mod elections;
mod folders;
mod frames;
mod http;
mod kills;
mod ledger;
mod log;
mod mounts;
mod needs;
mod ports;
mod scarce;
mod secrets;
mod short;
#[path = "../sizes/mod.rs"]
pub(crate) mod sizes;
mod waiting;

pub use self::assertions::{Promise, check_names_both};
#[cfg(feature = "tls")]
pub use self::authority::Authority;
pub use self::counter::{Counter, add, leader, sum};
#[cfg(feature = "tls")]
pub use self::credentials::{password_in, shell, start_with_tls};
pub use self::crowd::crowd;
pub use self::elections::{
    LONG_ELECTION_TIMEOUT, SendMachine, elect, network_options, server_options,
};
pub use self::folders::{copy, lock_as_other_machine};
pub use self::frames::{HEADER_BYTES, PREFIX_BYTES, first_frame};
pub use self::http::{asked, get, metrics_as};
pub use self::kills::{kill, kill_host};
pub use self::ledger::*;
pub use self::log::log;
pub use self::mounts::{
    FEW_INODES, NO_INODES, fill_file_system, mount_small_disk, own_file_system, take_inodes,
};
pub(crate) use self::needs::{lacks_programs, skip_for_lack_of};
pub use self::ports::{free_port, free_ports};
pub use self::scarce::{Scarce, lose_follower, scarce_cluster};
pub use self::secrets::SECRETS;
pub use self::waiting::{PATIENCE, eventually};
