//! Tools for logs and snapshots that no node has open: inspection, salvage and backups.

pub(super) mod backup;
pub(super) mod inspection;
pub(super) mod salvage;
pub(super) mod shared_inspection;
