//! Reports for operators: log lines, the status and recordings.

pub(crate) mod alerts;
pub(crate) mod audit;
pub(crate) mod diagnosis;
pub(crate) mod leader_changes;
pub(crate) mod slow_calls;
