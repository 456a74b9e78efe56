//! A run as data: the steps that can be replayed, the commands of operators, and the trace of everything that happened.

pub(crate) mod class;
pub(crate) mod order;
pub(crate) mod recorder;
pub(crate) mod step;
pub(crate) mod trace;
