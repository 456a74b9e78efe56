//! The extension of a run that has committed few commands: more requests, for the checker's machines alone.
//!
//! Many runs have slow clients or no leader for most of the time, and would say little about the state machine.

use raft_core::NodeId;

use super::run::Run;
use crate::machine::{Machine, Tagged};
use crate::trace::Happening;
use crate::workload::Request;

/// The number of changes and further requests that the machines get in every run.
const REQUESTS_MIN: u64 = 200;

impl<S: Machine + 'static> Run<S> {
    pub(super) fn extend(&mut self) {
        let node = self.cluster.leader().unwrap_or(NodeId(1));
        let missing = self.cluster.world.judge.machines.changes..REQUESTS_MIN;
        if missing.is_empty() || self.is_over() {
            return;
        }
        self.note("the cluster stops, and further requests go straight to the state machine");
        for node in self.cluster.nodes() {
            self.cluster.world.judge.ended(node);
        }
        for op in missing.map(|number| self.last_op + 1 + number) {
            if self.is_over() {
                return;
            }
            let (request, world) = (self.request(op), &mut self.cluster.world);
            let reply = match request {
                Request::Query(query) => {
                    world.note(|| Happening::ask(node, op, format!("{query:?}?")));
                    world.answers.queried(op, &query);
                    world.judge.pretend_read(op, &query)
                }
                Request::Command(command) => {
                    world.note(|| Happening::ask(node, op, format!("{command:?}")));
                    let tagged = Tagged::new(op, command);
                    world.answers.proposed(op, &tagged.encoded);
                    world
                        .judge
                        .check_acceptable(&tagged.command, &tagged.encoded);
                    world.judge.pretend(node, tagged)
                }
            };
            if let Some(reply) = reply {
                world.answers.answered(op, &reply);
            }
            world.note_applied();
        }
    }
}
