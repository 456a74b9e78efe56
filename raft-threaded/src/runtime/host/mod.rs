//! What a server has once, and the threads that drive it.

pub(crate) mod shared;
mod standby;
pub(crate) mod start;
pub(crate) mod threads;
