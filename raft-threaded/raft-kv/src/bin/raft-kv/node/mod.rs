//! The commands that run nodes, with their settings and their log.

mod credentials;
pub(crate) mod local;
mod local_layout;
mod logging;
mod repeats;
pub(crate) mod serve;
mod settings;
