//! Guides for embedding and operations.
//!
//! | question | page |
//! | --- | --- |
//! | Do I need `Server`, `Host` or a runtime of my own, and how does a write travel? | [`choosing`] |
//! | How do I replicate my own state machine? | [`embedding`] |
//! | How do other processes send commands, or administer the cluster? | [`remote_clients`] |
//! | How do clients learn of changes at once? | [`watching`] |
//! | How do I add commands and change types while the cluster runs? | [`upgrades`] |
//! | How do I raise or lower an option while the cluster runs? | [`options`] |
//! | What happens if my code panics, fails or hangs? | [`failures`] |
//! | How do I run thousands of groups in one process? | [`hosts`] |
//! | How do I move groups, and drain, replace, restart or back up hosts? | [`operating_hosts`] |
//! | What do nodes need, and what to do after a failure? | [`operations`] |
//! | What do the health checks and metrics mean? | [`monitoring`] |
//! | What does this line in the log mean? | [`log_messages`] |
//! | How do I restart, upgrade, repair or change a cluster, step by step? | [`procedures`] |
//! | How do I back up and restore a cluster, or continue without a majority? | [`backups`] |
//! | How do I find the cause of an outage? | [`incidents`] |
//! | What does `raft-kv` guarantee, and what do its errors mean? | [`raft_kv`] |
//! | Which Redis commands does it support? | [`commands`] |
//! | Which settings do Redis clients need, and how do locks work? | [`clients`] |
//! | Who can run Lua scripts, and within which limits? | [`scripts`] |
//! | Where are complete programs? | [`examples`] |
//!
//! `raft_core` has a guide to state machines, membership, reads and snapshots.

// A page defines its links as paths of files, which the HTML lacks. The first definition of a label counts, so the lines before each
// page replace them with paths of items. An inline link to another file cannot be replaced: `.ci/doc-links` reports it.

// The guide of raft-core exists only in its own documentation, so no path of an item leads there.
/// [core-driving]: ../../../raft_core/guide/driving/index.html
/// [core-replica]: raft_core::replica
/// [core-many-groups]: ../../../raft_core/guide/many_groups/index.html
/// [embedding]: embedding
/// [slow-state-machines]: embedding#slow-state-machines
/// [hosts]: hosts
/// [a-busy-link]: hosts#a-busy-link
/// [state-machines]: hosts#state-machines
/// [back-up-and-restore]: operating_hosts#back-up-and-restore
/// [raft-kv]: raft_kv
/// [remote-clients]: remote_clients
#[doc = ""]
#[doc = include_str!("../docs/choosing.md")]
pub mod choosing {}

/// [choosing]: choosing
/// [failures]: failures
/// [errors]: failures#errors
/// [different-data]: operations#different-data-on-the-nodes
/// [leases]: raft_kv#leases
/// [remote-clients]: remote_clients
/// [administration]: remote_clients#administration
/// [upgrades-of-this-library]: upgrades#upgrades-of-this-library
/// [async_service]: examples::async_service
/// [big_state]: examples::big_state
/// [consensual]: examples::consensual
/// [counter]: examples::counter
/// [http]: examples::http
/// [job_queue]: examples::job_queue
/// [lock_service]: examples::lock_service
/// [periodic_job]: examples::periodic_job
/// [rolling_upgrade]: examples::rolling_upgrade
/// [service_registry]: examples::service_registry
/// [sharded_store]: examples::sharded_store
/// [tokio_client]: examples::tokio_client
#[doc = ""]
#[doc = include_str!("../docs/embedding.md")]
pub mod embedding {}

/// [async-programs]: embedding#async-programs
/// [starting-a-cluster]: embedding#starting-a-cluster
/// [calls-that-hang]: failures#calls-that-hang
/// [encryption]: operations#encryption
/// [encrypt]: procedures#turn-on-encryption
/// [upgrades-of-this-library]: upgrades#upgrades-of-this-library
/// [watching]: watching
#[doc = ""]
#[doc = include_str!("../docs/remote-clients.md")]
pub mod remote_clients {}

/// [service_registry]: examples::service_registry
#[doc = ""]
#[doc = include_str!("../docs/watching.md")]
pub mod watching {}

/// [embedding]: embedding
/// [clients]: embedding#clients
/// [upgrade-the-hosts]: operating_hosts#upgrade-the-hosts
/// [upgrade]: procedures#upgrade
/// [rolling_upgrade]: examples::rolling_upgrade
#[doc = ""]
#[doc = include_str!("../docs/upgrades.md")]
pub mod upgrades {}

/// [troubles]: monitoring#troubles
/// [encrypt]: procedures#turn-on-encryption
/// [authority]: procedures#replace-the-authority
/// [password]: procedures#change-the-password
/// [move]: procedures#move-a-node
/// [room]: operations#room-for-data
#[doc = ""]
#[doc = include_str!("../docs/options.md")]
pub mod options {}

#[doc = include_str!("../docs/failures.md")]
pub mod failures {}

/// [one-write-through-a-host]: choosing#one-write-through-a-host
/// [incident]: incidents
/// [monitoring]: monitoring#hosts
/// [troubles]: monitoring#troubles
/// [operating]: operating_hosts
/// [remote-clients]: remote_clients
/// [finding-the-servers]: remote_clients#finding-the-servers
#[doc = ""]
#[doc = include_str!("../docs/hosts.md")]
pub mod hosts {}

/// [hosts]: hosts
/// [disk-space]: hosts#disk-space
/// [finding-the-servers]: remote_clients#finding-the-servers
/// [the-cluster-of-hosts]: remote_clients#the-cluster-of-hosts
/// [upgrades-with-new-commands]: upgrades#upgrades-with-new-commands
#[doc = ""]
#[doc = include_str!("../docs/operating-hosts.md")]
pub mod operating_hosts {}

/// [majority]: backups#continue-after-the-loss-of-a-majority
/// [restore]: backups#restore-a-backup
/// [limits]: commands#limits
/// [administration]: embedding#administration
/// [incident]: incidents
/// [monitoring]: monitoring
/// [procedures]: procedures
/// [delete]: procedures#delete-data-when-there-is-no-room
/// [full-disk]: procedures#free-a-full-disk
/// [renew]: procedures#renew-a-certificate
/// [lost-disk]: procedures#replace-a-lost-disk
/// [wrong-data]: procedures#replace-a-node-with-wrong-data
/// [authority]: procedures#replace-the-authority
/// [salvage]: procedures#salvage-damaged-logs
/// [encrypt]: procedures#turn-on-encryption
/// [leases]: raft_kv#leases
#[doc = ""]
#[doc = include_str!("../docs/operations.md")]
pub mod operations {}

/// [administration]: embedding#administration
/// [find-the-groups-that-take-the-space]: hosts#find-the-groups-that-take-the-space
/// [log-messages]: log_messages
/// [operations]: operations
/// [back-in-time]: operations#a-disk-that-went-back-in-time
/// [different-data]: operations#different-data-on-the-nodes
/// [disks]: operations#full-or-stalled-disks
/// [room]: operations#room-for-data
/// [procedures]: procedures
/// [reasons]: procedures#check-the-cluster
/// [agree]: procedures#enable-new-features
#[doc = ""]
#[doc = include_str!("../docs/monitoring.md")]
pub mod monitoring {}

/// [find-the-groups-that-take-the-space]: hosts#find-the-groups-that-take-the-space
/// [incident]: incidents
/// [monitoring]: monitoring
/// [back-in-time]: operations#a-disk-that-went-back-in-time
/// [different-data]: operations#different-data-on-the-nodes
/// [repair]: operations#repair
/// [requirements]: operations#requirements
/// [full-disk]: procedures#free-a-full-disk
/// [move]: procedures#move-a-node
/// [renew]: procedures#renew-a-certificate
/// [lost-disk]: procedures#replace-a-lost-disk
/// [authority]: procedures#replace-the-authority
/// [salvage]: procedures#salvage-damaged-logs
/// [types-that-change]: upgrades#types-that-change
/// [lock]: operations#the-lock-of-a-data-folder
#[doc = ""]
#[doc = include_str!("../docs/log-messages.md")]
pub mod log_messages {}

/// [majority]: backups#continue-after-the-loss-of-a-majority
/// [restore]: backups#restore-a-backup
/// [backup]: backups#take-a-backup
/// [verdict]: monitoring#the-verdict-of-check
/// [leader]: operations#choosing-the-leader
/// [different-data]: operations#different-data-on-the-nodes
/// [encryption]: operations#encryption
/// [file-permissions]: operations#file-permissions
/// [disks]: operations#full-or-stalled-disks
/// [changing-options]: crate::guide::options
/// [requirements]: operations#requirements
/// [room]: operations#room-for-data
/// [the-default-quota]: operations#the-default-quota
/// [access-control]: raft_kv#access-control
#[doc = ""]
#[doc = include_str!("../docs/procedures.md")]
pub mod procedures {}

/// [work-for-one-node]: embedding#work-for-one-node
/// [procedures]: procedures
/// [reasons]: procedures#check-the-cluster
/// [salvage]: procedures#salvage-damaged-logs
/// [pipes]: raft_kv#files-and-pipes
#[doc = ""]
#[doc = include_str!("../docs/backups.md")]
pub mod backups {}

#[doc = include_str!("../docs/incidents.md")]
pub mod incidents {}

/// [majority]: backups#continue-after-the-loss-of-a-majority
/// [backup]: backups#take-a-backup
/// [clients]: clients
/// [commands]: commands
/// [computed]: commands#computed-commands
/// [transactions]: commands#transactions
/// [incident]: incidents
/// [monitoring]: monitoring
/// [operations]: operations
/// [leader]: operations#choosing-the-leader
/// [encryption]: operations#encryption
/// [quota]: operations#room-for-data
/// [procedures]: procedures
/// [add]: procedures#add-nodes
/// [password]: procedures#change-the-password
/// [agree]: procedures#enable-new-features
/// [move]: procedures#move-a-node
/// [remove]: procedures#remove-nodes
/// [lost-disk]: procedures#replace-a-lost-disk
/// [salvage]: procedures#salvage-damaged-logs
#[cfg_attr(feature = "raft-kv", doc = "[kv-client]: crate::kv::KvClient")]
#[cfg_attr(not(feature = "raft-kv"), doc = "[kv-client]: #sessions")]
#[doc = ""]
#[doc = include_str!("../docs/raft-kv.md")]
pub mod raft_kv {}

/// [clients]: clients
/// [quota]: operations#room-for-data
/// [agree]: procedures#enable-new-features
/// [raft-kv]: raft_kv
/// [clusters-on-several-machines]: raft_kv#clusters-on-several-machines
/// [scripts]: scripts
/// [script-limits]: scripts#limits
#[doc = ""]
#[doc = include_str!("../docs/commands.md")]
pub mod commands {}

/// [differences-from-redis]: commands#differences-from-redis
/// [health]: monitoring#health-checks
/// [sessions]: raft_kv#sessions
#[doc = ""]
#[doc = include_str!("../docs/clients.md")]
pub mod clients {}

/// [computed]: commands#computed-commands
#[doc = ""]
#[doc = include_str!("../docs/scripts.md")]
pub mod scripts {}

/// The source code of the examples. [Embedding a server](embedding#examples) says what each one shows.
// `cargo test` checks the examples itself, so they are no doc tests.
#[cfg(not(doctest))]
pub mod examples {
    /// Defines a page that shows the files of an example.
    macro_rules! example {
        ($name:ident: $($file:literal),+) => {
            $(
                #[doc = concat!("`examples/", $file, "`:\n\n````")]
                #[doc = include_str!(concat!("../examples/", $file))]
                #[doc = "````"]
            )+
            pub mod $name {}
        };
    }

    example!(async_service: "async_service.rs");
    example!(big_state: "big_state.rs");
    example!(consensual: "consensual.rs");
    example!(counter: "counter.rs");
    example!(http: "http.rs");
    example!(job_queue: "job_queue/main.rs", "job_queue/faults.rs");
    example!(lock_service: "lock_service.rs");
    example!(periodic_job: "periodic_job.rs");
    example!(rolling_upgrade: "rolling_upgrade.rs");
    example!(service_registry: "service_registry.rs");
    example!(sharded_store: "sharded_store.rs");
    example!(tokio_client: "tokio_client.rs");
}
