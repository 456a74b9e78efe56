//! The commands for operators.

pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod init;
pub(crate) mod members;
pub(crate) mod record;
pub(crate) mod secret;
pub(crate) mod solo_reset;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod wal;
