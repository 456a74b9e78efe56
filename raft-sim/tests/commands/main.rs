//! The command `raft-sim`, run as a process.

mod check;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod needs;
mod pipes;
mod program;
mod subcommands;
