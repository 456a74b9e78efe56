//! The command `raft-sim`, and the checker of histories.

mod command;
mod history;
mod history_command;
mod history_format;
