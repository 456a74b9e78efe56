//! The commands that run nodes, with their settings and their log.

pub(crate) mod local;
mod local_layout;
mod logging;
#[expect(dead_code, reason = "the library creates the folders")]
#[path = "../../../storage/disk/private.rs"]
mod private;
pub(crate) mod serve;
mod settings;
