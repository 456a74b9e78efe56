//! The program's function that runs after the deletion of a replica.
//!
//! It runs in the pool `raft-removals`, once the log has deleted the store and the snapshots are removed.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use raft_core::GroupId;
use raft_core::replica::MachineFailure;
use tracing::error;

type Function = dyn Fn(GroupId) + Send + Sync;

/// The function of `HostOptions::on_deleted`, if the program has set one.
///
/// It is unwind safe, because the public options that contain it are.
#[derive(Default)]
pub(crate) struct DeletionHook {
    function: AssertUnwindSafe<Option<Arc<Function>>>,
}

impl DeletionHook {
    pub(crate) fn new(function: impl Fn(GroupId) + Send + Sync + 'static) -> Self {
        Self {
            function: AssertUnwindSafe(Some(Arc::new(function))),
        }
    }

    /// Calls the function, if there is one. Its panic is only logged, because the replica is deleted anyway.
    pub(super) fn call(&self, group: GroupId) {
        if let Some(function) = &*self.function
            && let Err(panic) = MachineFailure::catch("HostOptions::on_deleted", || function(group))
        {
            error!(
                group = group.0,
                "files of a deleted replica may remain: {panic}"
            );
        }
    }
}

impl Clone for DeletionHook {
    fn clone(&self) -> Self {
        Self {
            function: AssertUnwindSafe(Option::clone(&self.function)),
        }
    }
}

impl fmt::Debug for DeletionHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.function.is_some() {
            "Some(..)"
        } else {
            "None"
        })
    }
}
