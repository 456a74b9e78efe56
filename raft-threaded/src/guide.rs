//! Guides for embedding and operations.
//!
//! | question | page |
//! | --- | --- |
//! | How do I replicate my own state machine? | [`embedding`] |
//! | How do programs learn of changes at once? | [`watching`] |
//! | What happens if my code panics, fails or hangs? | [`failures`] |
//! | How do I run thousands of groups in one process? | [`hosts`] |
//! | How do I move groups, and drain, replace, restart or back up hosts? | [`operating_hosts`] |
//! | What do nodes need, and what to do after a failure? | [`operations`] |
//! | What do the health checks, metrics and log messages mean? | [`monitoring`] |
//! | How do I restart, upgrade, repair, back up or change a cluster, step by step? | [`procedures`] |
//! | Which commands does `raft-kv` support, and what do its errors mean? | [`raft_kv`] |
//! | Which settings do Redis clients need, and how do locks work? | [`clients`] |
//! | Who can run Lua scripts, and within which limits? | [`scripts`] |
//!
//! `raft_core` has a guide to state machines, membership, reads and snapshots.

// Link targets within rustdoc. The pages have their own definitions for readers of the files.
/// [failures]: failures
/// [watching]: watching
/// [encrypt]: procedures#turn-on-encryption
/// [leases]: raft_kv#leases
/// [different-data]: operations#different-data-on-the-nodes
#[doc = ""]
#[doc = include_str!("../docs/embedding.md")]
pub mod embedding {}

#[doc = include_str!("../docs/watching.md")]
pub mod watching {}

#[doc = include_str!("../docs/failures.md")]
pub mod failures {}

/// [monitoring]: monitoring#hosts
/// [troubles]: monitoring#troubles
/// [operating]: operating_hosts
#[doc = ""]
#[doc = include_str!("../docs/hosts.md")]
pub mod hosts {}

/// [hosts]: hosts
/// [disk-space]: hosts#disk-space
#[doc = ""]
#[doc = include_str!("../docs/operating-hosts.md")]
pub mod operating_hosts {}

/// [administration]: embedding#administration
/// [monitoring]: monitoring
/// [procedures]: procedures
/// [encrypt]: procedures#turn-on-encryption
/// [full-disk]: procedures#free-a-full-disk
/// [lost-disk]: procedures#replace-a-lost-disk
/// [salvage]: procedures#salvage-damaged-logs
/// [delete]: procedures#delete-data-when-there-is-no-room
/// [wrong-data]: procedures#replace-a-node-with-wrong-data
/// [restore]: procedures#restore-a-backup
/// [majority]: procedures#continue-after-the-loss-of-a-majority
/// [leases]: raft_kv#leases
#[doc = ""]
#[doc = include_str!("../docs/operations.md")]
pub mod operations {}

/// [administration]: embedding#administration
/// [operations]: operations
/// [requirements]: operations#requirements
/// [repair]: operations#repair
/// [disks]: operations#full-or-stalled-disks
/// [back-in-time]: operations#a-disk-that-went-back-in-time
/// [different-data]: operations#different-data-on-the-nodes
/// [incident]: operations#analyze-an-incident
/// [procedures]: procedures
/// [reasons]: procedures#check-the-cluster
/// [room]: operations#room-for-data
/// [agree]: procedures#enable-new-features
/// [renew]: procedures#renew-a-certificate
/// [authority]: procedures#replace-the-authority
/// [full-disk]: procedures#free-a-full-disk
/// [move]: procedures#move-a-node
/// [lost-disk]: procedures#replace-a-lost-disk
/// [salvage]: procedures#salvage-damaged-logs
#[doc = ""]
#[doc = include_str!("../docs/monitoring.md")]
pub mod monitoring {}

/// [requirements]: operations#requirements
/// [room]: operations#room-for-data
/// [leader]: operations#choosing-the-leader
/// [verdict]: monitoring#the-verdict-of-check
#[doc = ""]
#[doc = include_str!("../docs/procedures.md")]
pub mod procedures {}

/// [clients]: clients
/// [scripts]: scripts
/// [script-limits]: scripts#limits
/// [operations]: operations
/// [procedures]: procedures
/// [password]: procedures#change-the-password
/// [agree]: procedures#enable-new-features
/// [add]: procedures#add-nodes
/// [remove]: procedures#remove-nodes
/// [move]: procedures#move-a-node
/// [lost-disk]: procedures#replace-a-lost-disk
/// [backup]: procedures#take-a-backup
/// [salvage]: procedures#salvage-damaged-logs
/// [majority]: procedures#continue-after-the-loss-of-a-majority
/// [leader]: operations#choosing-the-leader
/// [encryption]: operations#encryption
/// [quota]: operations#room-for-data
/// [monitoring]: monitoring
/// [incident]: operations#analyze-an-incident
/// [`KvClient`]: crate::kv::KvClient
#[doc = ""]
#[doc = include_str!("../docs/raft-kv.md")]
pub mod raft_kv {}

/// [sessions]: raft_kv#sessions
/// [health]: monitoring#health-checks
#[doc = ""]
#[doc = include_str!("../docs/clients.md")]
pub mod clients {}

/// [computed]: raft_kv#computed-commands
#[doc = ""]
#[doc = include_str!("../docs/scripts.md")]
pub mod scripts {}
