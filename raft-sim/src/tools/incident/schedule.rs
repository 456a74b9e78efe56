//! A schedule for the simulator, from recordings of all nodes since their first start.
//!
//! The simulator gives its nodes the recorded inputs in the recorded order, and checks every rule. It has its own state machine, so
//! commands become writes of registers. If a message of the recordings is not sent, because writes of the disks end in other
//! batches, the latest message of its kind is delivered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use raft_core::record::{Call, Recording};
use raft_core::{Action, Body, Boot, EntryId, Input, Member, NodeId, Options, PersistId, Time};

use super::Incident;
use super::clocks::Shift;
use super::replayed::key_of;
use crate::analysis::schedule::Schedule;
use crate::events::order::Order;
use crate::events::recorder::{Recorder, named};
use crate::events::step::{Line, Sent, Step, Trouble};
use crate::events::trace::{forwarded_text, message_name};
use crate::simulation::Simulation;
use crate::workload::Request;
use crate::workload::registers::{RegisterCommand, RegisterQuery, RegisterWorkload, Registers};
use crate::world::player::Player;

/// The most steps of a disk that can follow each other until all writes are durable.
const SYNCS_MAX: usize = 4;

/// The reason why recordings cannot become a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleRefusal {
    /// An earlier start or the first events of a node are missing.
    #[error("the recording of node {0} does not begin with its first start")]
    Begun(NodeId),
    /// A member was not recorded.
    #[error("there is no recording of node {0}, which is a member of the cluster")]
    Missing(NodeId),
    /// The members were attached while the cluster ran.
    #[error(
        "the cluster was not created with all its members, so a schedule cannot repeat how node {0} joined"
    )]
    Joined(NodeId),
    /// The members changed later.
    #[error("node {0} received an order to change the members, which a schedule cannot repeat")]
    Changed(NodeId),
}

/// A schedule, and how well it repeats the recordings.
#[derive(Clone, Debug)]
pub struct Repeated {
    /// The schedule.
    pub schedule: Schedule,
    /// The messages that were delivered, and those of them that equal the recorded ones.
    pub messages: (usize, usize),
}

/// `Display` says how well the schedule repeats the recordings.
impl fmt::Display for Repeated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, same) = self.messages;
        write!(
            f,
            "{} steps; {same} of {all} messages are those of the recordings",
            self.schedule.lines.len()
        )
    }
}

/// A recorded event of a node.
#[derive(Debug)]
enum Event {
    /// A step of the schedule. `fully` says of a disk that all writes of the node are durable then, and of a timer that the node
    /// began an election because of it.
    Step { step: Step, fully: bool },
    /// A message was sent.
    Sent { key: u64, message: Sent },
    /// The message with this key arrived.
    Received { key: u64 },
}

/// The recorded events of a node, in order, with their common time.
type Lane = VecDeque<(i128, Event)>;

/// Returns the events of a process. `number` gives each request a number of its own.
fn events(
    recording: &Recording,
    (shift, begin): (Shift, i128),
    number: &mut impl FnMut(&Input) -> u64,
) -> Lane {
    let node = recording.identity().member.node;
    let (mut lane, mut recorder) = (Lane::new(), Recorder::default());
    let (mut at, mut handed, mut timer) = (begin, PersistId(0), None);
    // Recorded commands do not contain the number of their request.
    let mut ops = BTreeMap::new();
    let replay = recording.replay();
    let seed = replay.node().options().seed;
    let start = [Step::Seed { node, seed }, Step::Start { node }];
    lane.extend(start.map(|step| (at, Event::Step { step, fully: false })));
    for step in replay {
        if let Call::Handle(event) = &step.call {
            at = shift.common(event.at);
            let fully = matches!(event.input, Input::Persisted { id, .. } if id == handed);
            if let Input::Receive(envelope) = &event.input {
                let key = key_of(envelope);
                lane.push_back((at, Event::Received { key }));
            } else if let Some(step) = step_of(node, &event.input, number) {
                if let Step::Timeout { .. } = step {
                    timer = Some(lane.len());
                }
                if let (Input::Propose { command, .. }, Step::Request { op, .. }) =
                    (&event.input, &step)
                {
                    ops.insert(command.clone(), *op);
                }
                lane.push_back((at, Event::Step { step, fully }));
            }
        } else if let Call::Drain = &step.call {
            // Other inputs may have come between the timer and the drain.
            let timer = timer.take().and_then(|timer| lane.get_mut(timer));
            if let Some((_, Event::Step { fully, .. })) = timer {
                *fully = step.actions.iter().any(asks_for_votes);
            }
            let (step, fully) = (Step::Drain { node }, false);
            lane.push_back((at, Event::Step { step, fully }));
        }
        for action in &step.actions {
            if let Action::Persist(persist) = action {
                handed = persist.id;
            } else if let Action::Send(envelope) = action {
                let (key, mut message) = (key_of(envelope), named(envelope));
                if let Body::ForwardProposals { commands } = &envelope.body {
                    let ops = commands.iter().filter_map(|it| ops.get(it).copied());
                    let kind = message_name(&envelope.body);
                    message.text = format!("{kind} {}", forwarded_text(envelope.term, ops));
                }
                let message = recorder.count(message);
                lane.push_back((at, Event::Sent { key, message }));
            }
        }
    }
    lane
}

fn asks_for_votes(action: &Action) -> bool {
    let Action::Send(envelope) = action else {
        return false;
    };
    matches!(
        envelope.body,
        Body::RequestPreVote { .. } | Body::RequestVote { .. }
    )
}

/// Returns the step for an input, if it has one.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the simulator causes all other inputs by itself"
)]
fn step_of(node: NodeId, input: &Input, number: &mut impl FnMut(&Input) -> u64) -> Option<Step> {
    let trouble = |peer: &Member, trouble| Step::Trouble {
        node,
        peer: peer.node,
        trouble,
    };
    let order = |order| Step::Order { node, order };
    Some(match input {
        Input::Tick => Step::Timeout { node },
        Input::Propose { .. } | Input::Read { .. } => {
            let op = number(input);
            Step::Request { node, op }
        }
        Input::Persisted { .. } | Input::PersistedAhead { .. } | Input::LogRead { .. } => {
            Step::Disk { node }
        }
        Input::PeerUnreachable { peer } => trouble(peer, Trouble::Unreachable),
        Input::PeerDown { peer } => trouble(peer, Trouble::Down),
        Input::TransferLeadership { to, .. } => order(Order::Transfer { to: *to }),
        Input::StepDown { .. } => order(Order::StepDown),
        _ => return None,
    })
}

/// Puts the events of all nodes in one order. A message arrives after it was sent, even if the clocks say otherwise.
fn merged(mut lanes: Vec<Lane>) -> Vec<(i128, Step, bool)> {
    let (mut sent, mut all) = (BTreeMap::new(), Vec::new());
    loop {
        let fronts = lanes.iter().enumerate();
        let fronts = fronts.filter_map(|(place, lane)| {
            let (at, event) = lane.front()?;
            let waits = matches!(event, Event::Received { key, .. } if !sent.contains_key(key));
            Some((waits, *at, place))
        });
        let Some((_, _, place)) = fronts.min() else {
            return all;
        };
        match lanes[place].pop_front() {
            Some((at, Event::Step { step, fully })) => all.push((at, step, fully)),
            Some((at, Event::Received { key })) => {
                let message = sent.get(&key).cloned();
                all.extend(message.map(|message| (at, Step::Deliver { message }, false)));
            }
            Some((_, Event::Sent { key, message })) => {
                sent.insert(key, message);
            }
            None => {}
        }
    }
}

impl Incident {
    /// Returns a schedule that repeats the incident in the simulator, if all nodes were recorded since their first start.
    ///
    /// # Errors
    ///
    /// If a recording is missing, or the members were not in the cluster from the beginning.
    pub fn schedule(&self) -> Result<Repeated, ScheduleRefusal> {
        let (voters, options) = self.beginning()?;
        if let Some(node) = self.nodes.iter().find(|node| node.changes_members) {
            return Err(ScheduleRefusal::Changed(node.node));
        }
        let mut schedule = Schedule::empty();
        schedule.plan.nodes = voters.len() as u64;
        schedule.plan.options = Options { seed: 0, ..options };
        if voters.values().any(|own| *own != options.priority) {
            schedule.plan.priorities = voters.values().copied().collect();
        }
        let (mut op, mut requests) = (0, BTreeMap::new());
        let mut number = |input: &Input| {
            op += 1;
            let request = if let Input::Propose { .. } = input {
                Request::Command(RegisterCommand::set(0, op))
            } else {
                Request::Query(RegisterQuery::of(0))
            };
            requests.insert(op, request);
            op
        };
        let mut lanes = BTreeMap::<NodeId, BTreeMap<Boot, Lane>>::new();
        for (place, recording) in self.recordings.iter().enumerate() {
            let node = &self.nodes[place];
            let shift = self.shifts[place];
            let begin = (shift, shift.common(node.first));
            let lane = events(recording, begin, &mut number);
            // Of two recordings of one process, the longer one has everything.
            let processes = lanes.entry(node.node).or_default();
            let known = processes.entry(node.boot).or_default();
            if known.len() < lane.len() {
                *known = lane;
            }
        }
        let lanes = lanes.into_iter().map(|(node, processes)| {
            let mut all = Lane::new();
            for (boot, lane) in processes {
                let at = lane.front().map_or(0, |(at, _)| *at);
                let (step, fully) = (Step::Kill { node }, false);
                if boot > Boot(1) {
                    all.push_back((at, Event::Step { step, fully }));
                }
                all.extend(lane);
            }
            all
        });
        let mut steps = merged(lanes.collect());
        // The simulator numbers its nodes from 1.
        let number = |node: NodeId| {
            let place = voters.keys().position(|voter| *voter == node);
            place.map(|place| NodeId(place as u64 + 1))
        };
        steps.retain_mut(|(_, step, _)| step.rename(&number).is_some());
        schedule.requests = requests;
        Ok(played(schedule, steps))
    }

    /// Returns the voters with their priorities, and the options of a node, if the recordings have everything.
    fn beginning(&self) -> Result<(BTreeMap<NodeId, u32>, Options), ScheduleRefusal> {
        let (mut priorities, mut members) = (BTreeMap::new(), BTreeSet::new());
        let mut boots = BTreeMap::<NodeId, BTreeSet<Boot>>::new();
        let mut options = Options::default();
        for recording in &self.recordings {
            let replay = recording.replay();
            let status = replay.node().status();
            let node = status.identity.member.node;
            boots.entry(node).or_default().insert(status.boot);
            if status.boot > Boot(1) {
                continue;
            }
            if status.last != EntryId::ZERO {
                return Err(ScheduleRefusal::Begun(node));
            }
            if !status.configuration.is_voter(status.identity.member) {
                return Err(ScheduleRefusal::Joined(node));
            }
            members.extend(status.configuration.voters.iter().map(|voter| voter.node));
            options = *replay.node().options();
            priorities.insert(node, options.priority);
        }
        for (node, boots) in &boots {
            if boots.iter().copied().ne((1..=boots.len() as u64).map(Boot)) {
                return Err(ScheduleRefusal::Begun(*node));
            }
        }
        let missing = members.iter().find(|node| !priorities.contains_key(node));
        match missing {
            Some(missing) => Err(ScheduleRefusal::Missing(*missing)),
            None => Ok((priorities, options)),
        }
    }
}

/// Plays the steps, and keeps them with the messages that were delivered.
fn played(mut schedule: Schedule, steps: Vec<(i128, Step, bool)>) -> Repeated {
    let simulation = Simulation::new(RegisterWorkload);
    let mut player = Player::new(simulation.setup(&schedule.plan));
    let requests = &schedule.requests;
    let ask = |op, _: &_| requests.get(&op).cloned();
    let begin = steps.first().map_or(0, |(at, ..)| *at);
    let (mut recorder, mut messages, mut ahead) = (Recorder::default(), (0, 0), 0);
    player.watch(|player| {
        let mut play = |player: &mut Player<Registers>, step: Step, at: Time| {
            recorder.note(step.clone(), at);
            let (at, acts) = (Some(at), false);
            player.play(&Line { step, at, acts }, &ask);
        };
        for (at, mut step, fully) in steps {
            let node = step.node();
            let mut at = Time(u64::try_from(at - begin).unwrap_or(0) + 1 + ahead);
            let mut times = 1;
            if let Step::Deliver { message } = &mut step {
                let Some(sent) = player.sent_like(message) else {
                    continue;
                };
                messages.0 += 1;
                messages.1 += usize::from(sent.text == message.text);
                *message = sent;
            } else if let Step::Timeout { .. } = step {
                let deadline = player.world.next_deadline(node).unwrap_or(at);
                let wait = deadline.0.saturating_sub(at.0);
                if !fully && wait > schedule.plan.options.heartbeat_interval.0 {
                    continue;
                }
                // A timer expires a little later than recorded. The clocks of all nodes go forward together.
                ahead += wait;
                at = at.max(deadline);
            } else if fully {
                times = SYNCS_MAX;
            }
            for _ in 0..times {
                play(player, step.clone(), at);
                if !player.world.lane_is_busy(node) {
                    break;
                }
            }
            if player.world.snapshot_lane_is_busy(node) {
                play(player, Step::Snapshots { node }, at);
            }
            if player.world.violation().is_some() {
                break;
            }
        }
    });
    schedule.lines = recorder.lines;
    Repeated { schedule, messages }
}
