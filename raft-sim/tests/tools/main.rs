//! The command `raft-sim`, and the checker of histories.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod command;
mod history;
mod history_command;
mod history_format;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod needs;
mod pipes;
mod program;
