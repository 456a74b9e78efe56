//! The simulation behind a command line, and the name of its command.

use std::fmt;

use crate::simulation::{Runner, Simulation};
use crate::workload::registers::RegisterWorkload;

/// A simulation, with the name of its command.
pub struct App {
    pub(super) name: String,
    /// Its settings apply unless an argument replaces them.
    pub(super) runner: Runner,
    /// Whether it has the workload of registers. No other workload has schedule files.
    pub(super) is_builtin: bool,
}

impl App {
    /// Returns `raft-sim` itself.
    pub fn builtin() -> Self {
        Self {
            name: "raft-sim".to_string(),
            runner: Simulation::new(RegisterWorkload).erased(),
            is_builtin: true,
        }
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
