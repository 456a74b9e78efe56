//! Plans that the input of a fuzzer determines.
//!
//! The first byte selects the cluster. Each further step is a byte for its kind and its node, and the bytes that it draws.
//!
//! Invariant: every input is a valid plan, and a step uses as few bytes as it can, so that mutations change little else.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{NodeId, Span, Time};

use super::Simulation;
use super::direct::{FUZZED_REQUESTS, PAUSE_MAX};
use super::extension::Extension;
use super::plan::fault::{Fault, FaultKind, TOLERATED};
use super::plan::{Asked, MILLI, Plan, SMALL_SEGMENT_BYTES, TURN, Target};
use super::settings::Settings;
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::workload::Workload;
use crate::world::Network;

/// With the default interval, most events of a run would be the heartbeats in its pauses.
const HEARTBEAT_INTERVAL: Span = Span::from_millis(500);

const UPGRADE_STEPS: [AdminCommand; 4] = [
    AdminCommand::Install { version: 1 },
    AdminCommand::Install { version: 1 },
    AdminCommand::Install { version: 0 },
    AdminCommand::Agree { version: 1 },
];

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Returns a simulation with a single run, which every seed stands for. It can be run, traced and shrunk like any other.
    ///
    /// The input determines the requests, the pauses between them, and faults of the profile `Tolerated`. It also provides
    /// the numbers that the workload draws. The run ends with the input or at
    /// [`Simulation::time`], and does not check that the cluster recovers. A few further requests then go straight to the
    /// state machine; after one input in 64, as many as for a seed.
    #[must_use]
    pub fn with_input(&self, input: &[u8]) -> Self {
        let mut draw = Draw::of_input(input);
        let mut simulation = self.with_steps(self.settings.first_plan(draw.below(256)), draw);
        simulation.settings.fixed_extension = Extension::of_input(input);
        simulation
    }

    /// Does the same for [`Simulation::fuzz_machine`]: the input determines the requests, the pauses and the time of the agreement, and no
    /// node runs.
    #[must_use]
    pub fn with_machine_input(&self, input: &[u8]) -> Self {
        let mut draw = Draw::of_input(input);
        // With groups, the first byte selects one.
        let seed = self.settings.groups.map_or(0, |_| draw.below(256));
        self.with_steps(self.settings.plain_plan(seed, 1).without_nodes(), draw)
    }

    fn with_steps(&self, plan: Plan, draw: Draw) -> Self {
        let has_old_program = self.workload.has_old_program();
        let skip_request = |draw: &mut Draw| drop(self.workload.request(draw));
        let settings = self
            .settings
            .with_steps(plan, draw, has_old_program, &skip_request);
        Self {
            workload: self.workload.clone(),
            settings,
        }
    }
}

impl Settings {
    fn with_steps(
        &self,
        mut plan: Plan,
        mut draw: Draw,
        has_old_program: bool,
        skip_request: &dyn Fn(&mut Draw),
    ) -> Self {
        let is_direct = plan.is_direct();
        let time = if is_direct {
            PAUSE_MAX
        } else {
            self.scope.time
        };
        let mut inputs = BTreeMap::new();
        let ready = plan.ready_at();
        let mut at = ready;
        while !draw.input().is_empty() && at - ready < time {
            let byte = draw.below(256);
            let target = match byte / 16 % (plan.nodes + 1) {
                0 => Target::Leader,
                node => Target::Node(NodeId(node)),
            };
            match byte % 16 {
                0..=11 => {
                    let op = plan.requests.len() as u64 + 1;
                    inputs.insert(op, draw.input().clone());
                    // The run draws the request again, when the earlier replies are known.
                    skip_request(&mut draw);
                    plan.requests.push(Asked { at, target, op });
                }
                12 | 13 => at = at + span(&mut draw),
                // Pauses cost nothing here, and a deadline may be days away.
                14 if is_direct => at = at + Span(MILLI << draw.below(32)),
                15 if is_direct => {
                    plan.push_order(at.0, target, AdminCommand::Agree { version: 1 })
                }
                15 if has_old_program => plan.push_order(at.0, target, draw.pick(&UPGRADE_STEPS)),
                _ => plan.faults.push(fault(&mut draw, at, target, plan.nodes)),
            }
            at = at + TURN;
        }
        for op in FUZZED_REQUESTS.filter(|_| is_direct) {
            plan.requests.push(Asked {
                at,
                target: Target::Leader,
                op,
            });
            at = at + TURN;
        }
        plan.keep_clocks_for_leases();
        // Nodes that return at the end restore their state and catch up.
        let ends = plan.faults.iter().map(|fault| fault.at + fault.lasts);
        plan.time = Span(ends.fold(at, Time::max).0 + 100 * MILLI);
        Self {
            fixed: Some(plan),
            inputs: Arc::new(inputs),
            ..*self
        }
    }

    /// Returns the cluster that the first byte selects. A single node is much faster, and enough for most bugs.
    fn first_plan(&self, byte: u64) -> Plan {
        let nodes = if byte & 1 == 0 { 1 } else { 3 };
        let mut plan = self.plain_plan(byte, self.scope.nodes.unwrap_or(nodes));
        if self.options.is_none() {
            plan.options.election_timeout = HEARTBEAT_INTERVAL.times(2);
            plan.options.heartbeat_interval = HEARTBEAT_INTERVAL;
        }
        plan.wal_options.segment_bytes = SMALL_SEGMENT_BYTES;
        plan.clients = byte >> 1 & 1;
        if byte >> 2 & 3 == 3 {
            plan.network = Network::bad();
        }
        plan
    }
}

/// Draws a duration of up to four seconds from one byte. Most are short.
fn span(draw: &mut Draw) -> Span {
    Span(draw.below(256).pow(2) * MILLI / 16)
}

fn fault(draw: &mut Draw, at: Time, target: Target, nodes: u64) -> Fault {
    let kind = if draw.percent(90) {
        draw.pick(&TOLERATED)(draw, nodes)
    } else {
        let order = AdminCommand::Transfer { to: None };
        FaultKind::Order { order }
    };
    Fault::new(at, target, kind, span(draw))
}
