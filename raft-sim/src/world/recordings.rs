//! Recordings of the simulated nodes, as servers make them in production.

use std::mem::take;

use raft_core::record::Occasion;
use raft_core::{Bytes, NodeId, Time};

use super::state::World;
use crate::workload::machine::Machine;

/// The recordings of all processes that have ended.
#[derive(Debug, Default)]
pub(crate) struct Recordings {
    /// The memory for each process; 0 if none is recorded.
    pub(crate) bytes_max: usize,
    ended: Vec<(NodeId, Bytes)>,
}

impl<S: Machine> World<S> {
    /// Keeps the recording of a process that is about to end.
    pub(super) fn keep_recording(&mut self, node: NodeId, why: &str) {
        if let Some(recording) = self.saved(node, why) {
            self.group.recordings.ended.push((node, recording));
        }
    }

    /// Returns the recording of each process in the order of their ends, and then those of the running ones.
    pub(crate) fn take_recordings(&mut self) -> Vec<(NodeId, Bytes)> {
        let mut all = take(&mut self.group.recordings.ended);
        let saved = |node| Some((node, self.saved(node, "the run ended")?));
        all.extend(self.nodes().filter_map(saved));
        all
    }

    fn saved(&self, node: NodeId, why: &str) -> Option<Bytes> {
        let occasion = Occasion::new(why, Time(0), 0);
        let (_, pieces) = self.replica(node)?.recording(&occasion, Time(0))?;
        Some(pieces.concat().into())
    }
}
