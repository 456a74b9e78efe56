//! Replaces the interpreter without the feature `scripts`. The table then has no command that uses a script.

use crate::kv::compute::overlay::{Overlay, Stop};
use crate::kv::parse::Script;
use crate::kv::resp::Reply;

#[derive(Debug, Default)]
pub(crate) struct Scripts {}

impl Scripts {
    pub(crate) const fn len(&self) -> usize {
        0
    }

    pub(crate) const fn for_long_runs(&self) -> Self {
        Self {}
    }

    pub(crate) const fn after_long_run(self) -> Self {
        self
    }

    pub(crate) const fn take_over(&mut self, _changed: Self) {}

    pub(crate) fn run(&mut self, _: &Script, _: &mut Overlay<'_>) -> Result<Reply, Stop> {
        unreachable!("no command is parsed as a script")
    }
}
