//! A series of scripts that a worker runs without waiting for its node.
//!
//! The worker applies the writes of each script to its copies of the keys, as the node does later.
//! So a series also has the plain writes between its scripts, and ends before any other routine.
//!
//! Invariant: each script sees in the worker what it would see after the node had executed all
//! that precedes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::Span;

use super::protocol::{Invocation, Series, Task};
use crate::compute::overlay::Overlay;
use crate::execute::Call;
use crate::parse::{Code, Item, Routine, Script, scripts};
use crate::store::Step;
use crate::store::excerpt::{Excerpt, KeyState};

/// The maximum size of the declared keys and values that are sent for one script or write.
const EXCERPT_BYTES_MAX: usize = 64 << 10;
/// The size from which a series takes no further routine.
const SERIES_BYTES_MAX: usize = 512 << 10;

/// A series that is being put together.
pub(super) struct Builder<'a> {
    state: &'a Overlay<'a>,
    tasks: Vec<Task>,
    keys: BTreeMap<Bytes, KeyState>,
    scripts: usize,
    bytes: usize,
}

impl<'a> Builder<'a> {
    pub(super) const fn new(state: &'a Overlay<'a>) -> Self {
        Self {
            state,
            tasks: Vec::new(),
            keys: BTreeMap::new(),
            scripts: 0,
            bytes: 0,
        }
    }

    pub(super) const fn scripts(&self) -> usize {
        self.scripts
    }

    /// Adds the first routines, until there are `scripts_max` scripts or one that cannot be added.
    pub(super) fn add_calls(&mut self, calls: &[Call], scripts_max: usize) {
        for call in calls {
            let has_room = self.scripts < scripts_max && self.bytes < SERIES_BYTES_MAX;
            if !has_room || !self.add_routine(&call.routine, call.rights.may_write) {
                return;
            }
        }
    }

    /// Adds a script or the start of a transaction. Returns whether more may follow.
    fn add_routine(&mut self, routine: &Routine, may_write: bool) -> bool {
        match routine {
            Routine::Script(script @ Script::Run { .. }) => {
                self.add_script(script, may_write).is_ok()
            }
            Routine::Stale(routine) => self.add_routine(routine, may_write),
            // With watched keys, only the node knows whether the items are executed.
            Routine::Batch(batch) if batch.watched.0.is_empty() => {
                let mut items = batch.items.iter();
                items.all(|item| self.bytes < SERIES_BYTES_MAX && self.add_item(item, may_write))
            }
            Routine::Script(_) | Routine::Batch(_) | Routine::Computed(_) | Routine::Command(_) => {
                false
            }
        }
    }

    fn add_item(&mut self, item: &Item, may_write: bool) -> bool {
        match item {
            Item::Routine(routine) => self.add_routine(routine, may_write),
            Item::Step(Step::Write(command)) => {
                self.bytes += command.bytes();
                if !may_write || self.bytes > SERIES_BYTES_MAX {
                    return false;
                }
                self.add_keys(command.keys());
                self.tasks.push(Task::Write(command.clone()));
                true
            }
            Item::Step(Step::Read(_)) | Item::Known(_) | Item::Local(_) => true,
        }
    }

    /// Adds a script with its text, or returns the error in its first line.
    pub(super) fn add_script(&mut self, script: &Script, may_write: bool) -> Result<(), String> {
        let Script::Run {
            code: Code::Text(text),
            keys,
            arguments,
            ..
        } = script
        else {
            unreachable!("the cache resolves the other requests")
        };
        self.tasks.push(Task::Script(Invocation {
            text: text.clone(),
            keys: keys.clone(),
            arguments: arguments.clone(),
            may_write: can_write(script)? && may_write,
        }));
        self.add_keys(keys);
        self.bytes += script.bytes();
        self.scripts += 1;
        Ok(())
    }

    fn add_keys<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) {
        let bytes_max = self.bytes + EXCERPT_BYTES_MAX;
        for key in keys {
            let Some(state) = self.state.peek(key) else {
                continue;
            };
            let value_bytes = state.pair.as_ref().map_or(0, |pair| pair.value().len());
            let bytes = self.bytes + size_of_val(&state) + key.len() + value_bytes;
            if bytes > bytes_max {
                return;
            }
            if self.keys.insert(key.clone(), state).is_none() {
                self.bytes = bytes;
            }
        }
    }

    /// Returns the series. Each script may take `processor_time`, and none begins after `time`.
    pub(super) fn finish(mut self, processor_time: Span, time: Span) -> Series {
        let is_write = |task: &mut Task| matches!(task, Task::Write(_));
        while self.tasks.pop_if(is_write).is_some() {}
        Series {
            tasks: self.tasks,
            processor_time,
            time,
            excerpt: Excerpt {
                keys: self.keys,
                agreed: self.state.agreed(),
            },
        }
    }
}

/// Returns whether the command and the first line of a script allow writes, or the error in that
/// line.
pub(super) fn can_write(script: &Script) -> Result<bool, String> {
    match script {
        Script::Run {
            code: Code::Text(text),
            may_write,
            ..
        } => Ok(scripts::may_write(text)? && *may_write),
        Script::Run { .. } | Script::Load(_) | Script::Exists(_) | Script::Flush => Ok(false),
    }
}
