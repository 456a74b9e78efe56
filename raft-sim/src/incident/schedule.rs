//! A schedule for the simulator, from recordings of all nodes since their first start.
//!
//! The simulator gives its nodes the recorded inputs in the recorded order, and checks every rule. It has its own state machine, so
//! commands become writes of registers. If a message of the recordings is not sent, because writes of the disks end in other
//! batches, the latest message of its kind is delivered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use raft_core::collections::VecMap;
use raft_core::record::{Call, Recording};
use raft_core::{
    Action, Body, Boot, Bytes, EntryId, Envelope, Input, Member, NodeId, Options, PersistId, Time,
};

use super::Incident;
use super::clocks::Shift;
use super::replayed::key_of;
use crate::analysis::schedule::Schedule;
use crate::events::order::AdminCommand;
use crate::events::recorder::{Recorder, named};
use crate::events::step::{Line, Sent, Step, Trouble};
use crate::events::trace::{forwarded_text, message_name};
use crate::simulation::register_setup;
use crate::workload::Request;
use crate::workload::registers::{RegisterCommand, RegisterQuery, Registers};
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

/// A step of the schedule, with what the recording shows about its effect.
#[derive(Debug)]
struct RecordedStep {
    step: Step,
    effect: Effect,
}

/// An effect that a step had in the recording, and that has to be forced in the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    None,
    /// After this step of the disk, all writes of the node were durable.
    AllDurable,
    /// This timer made the node ask for votes.
    Campaign,
}

/// A recorded event of a node.
#[derive(Debug)]
enum Event {
    /// A step of the schedule.
    Step(RecordedStep),
    /// A message was sent.
    Sent { key: u64, message: Sent },
    /// The message with this key arrived.
    Received { key: u64 },
}

impl Event {
    /// Returns a step without a special effect.
    const fn plain(step: Step) -> Self {
        let effect = Effect::None;
        Self::Step(RecordedStep { step, effect })
    }
}

/// The recorded events of a node, in order, with their common time.
type Lane = VecDeque<(i128, Event)>;

/// Returns the events of a process that started at the common time `begin`. `number` gives each request a number of its own.
fn events(
    recording: &Recording,
    shift: Shift,
    begin: i128,
    number: &mut impl FnMut(&Input) -> u64,
) -> Lane {
    let node = recording.identity().member.node;
    let replay = recording.replay();
    // Its low half determines the election timeouts.
    let seed = u64::try_from(replay.node().seed() & u128::from(u64::MAX)).unwrap_or(0);
    let start = [Step::Seed { node, seed }, Step::Start { node }];
    let mut lane = Lane::from(start.map(|step| (begin, Event::plain(step))));

    let mut at = begin;
    let mut recorder = Recorder::default();
    let mut last_write = PersistId(0);
    // The place in the lane of the latest timer since the last drain.
    let mut timer = None;
    // The number in the schedule of each proposed command.
    let mut ops = BTreeMap::new();
    for replayed in replay {
        if let Call::Handle(event) = &replayed.call {
            at = shift.common(event.at);
            if let Input::Receive(envelope) = &event.input {
                let key = key_of(envelope);
                lane.push_back((at, Event::Received { key }));
            } else if let Some(step) = step_of(node, &event.input, number) {
                if let Step::Timeout { .. } = step {
                    timer = Some(lane.len());
                }
                if let Input::Propose { command, .. } = &event.input
                    && let Step::Request { op, .. } = step
                {
                    ops.insert(command.clone(), op);
                }
                let is_last_write =
                    matches!(event.input, Input::Persisted { id, .. } if id == last_write);
                let effect = if is_last_write {
                    Effect::AllDurable
                } else {
                    Effect::None
                };
                lane.push_back((at, Event::Step(RecordedStep { step, effect })));
            }
        } else if let Call::Drain = &replayed.call {
            // The actions of a timer show only in the drain, and other inputs may have come between both.
            if let Some(place) = timer.take()
                && let Some((_, Event::Step(timeout))) = lane.get_mut(place)
                && replayed.actions.iter().any(asks_for_votes)
            {
                timeout.effect = Effect::Campaign;
            }
            lane.push_back((at, Event::plain(Step::Drain { node })));
        }

        for action in &replayed.actions {
            if let Action::Persist(persist) = action {
                last_write = persist.id;
            } else if let Action::Send(envelope) = action {
                let key = key_of(envelope);
                let message = recorder.count(simulated_name(envelope, &ops));
                lane.push_back((at, Event::Sent { key, message }));
            }
        }
    }
    lane
}

/// Returns the name that a recorded message has in the simulator. There, forwarded commands are named by the numbers of their
/// requests, which `ops` has for each command.
fn simulated_name(envelope: &Envelope, ops: &BTreeMap<Bytes, u64>) -> Sent {
    let mut message = named(envelope);
    if let Body::ForwardProposals { commands } = &envelope.body {
        let ops = commands
            .iter()
            .filter_map(|command| ops.get(command).copied());
        let kind = message_name(&envelope.body);
        message.text = format!("{kind} {}", forwarded_text(envelope.term, ops));
    }
    message
}

/// Whether an action sends a request for a vote or for a pre-vote.
fn asks_for_votes(action: &Action) -> bool {
    let Action::Send(envelope) = action else {
        return false;
    };
    matches!(
        envelope.body,
        Body::RequestPreVote { .. } | Body::RequestVote { .. }
    )
}

/// Returns the step for an input, if it has one. `number` gives a request its number.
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
        Input::TransferLeadership { to, .. } => order(AdminCommand::Transfer { to: *to }),
        Input::StepDown { .. } => order(AdminCommand::StepDown),
        _ => return None,
    })
}

/// Joins the events of a node's processes, with a kill before each restart.
fn with_restarts(node: NodeId, processes: BTreeMap<Boot, Lane>) -> Lane {
    let mut all = Lane::new();
    for (boot, lane) in processes {
        if boot > Boot(1) {
            let at = lane.front().map_or(0, |(at, _)| *at);
            all.push_back((at, Event::plain(Step::Kill { node })));
        }
        all.extend(lane);
    }
    all
}

/// Puts the steps of all nodes in one order, each with its common time. A message arrives after it was sent, even if the clocks
/// say otherwise.
fn merged(mut lanes: Vec<Lane>) -> Vec<(i128, RecordedStep)> {
    let mut sent = BTreeMap::new();
    let mut all = Vec::new();
    loop {
        // The earliest event comes next. An arrival whose message has not been sent yet comes after all others.
        let fronts = lanes.iter().enumerate().filter_map(|(place, lane)| {
            let (at, event) = lane.front()?;
            let waits = matches!(event, Event::Received { key, .. } if !sent.contains_key(key));
            Some((waits, *at, place))
        });
        let Some((_, _, place)) = fronts.min() else {
            return all;
        };

        match lanes[place].pop_front() {
            Some((at, Event::Step(step))) => all.push((at, step)),
            Some((at, Event::Received { key })) => {
                // A message that no recording has sent cannot be delivered.
                if let Some(message) = sent.get(&key).cloned() {
                    let step = Step::Deliver { message };
                    let effect = Effect::None;
                    all.push((at, RecordedStep { step, effect }));
                }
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
    #[doc(hidden)]
    pub fn schedule(&self) -> Result<Repeated, ScheduleRefusal> {
        let (voters, options) = self.beginning()?;
        if let Some(node) = self.nodes.iter().find(|node| node.changes_members) {
            return Err(ScheduleRefusal::Changed(node.node));
        }

        let mut schedule = Schedule::empty();
        schedule.plan.nodes = voters.len() as u64;
        schedule.plan.options = options;
        if voters.values().any(|own| *own != options.priority) {
            schedule.plan.priorities = voters.values().copied().collect();
        }

        // Each command becomes a write of one register, and each query a read of it.
        let mut op = 0;
        let mut requests = BTreeMap::new();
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

        let mut lanes = VecMap::<NodeId, BTreeMap<Boot, Lane>>::new();
        for (place, recording) in self.recordings.iter().enumerate() {
            let node = &self.nodes[place];
            let shift = self.shifts[place];
            let begin = shift.common(node.first);
            let lane = events(recording, shift, begin, &mut number);
            // Of two recordings of one process, the longer one has everything.
            let processes = lanes.get_or_default(node.node);
            let known = processes.entry(node.boot).or_default();
            if known.len() < lane.len() {
                *known = lane;
            }
        }
        let lanes = lanes
            .into_iter()
            .map(|(node, processes)| with_restarts(node, processes));
        let mut steps = merged(lanes.collect());

        // The simulator numbers its nodes from 1.
        let number = |node: NodeId| {
            let place = voters.keys().position(|voter| *voter == node);
            place.map(|place| NodeId(place as u64 + 1))
        };
        steps.retain_mut(|(_, recorded)| recorded.step.rename(&number).is_some());
        schedule.requests = requests;
        Ok(played(schedule, steps))
    }

    /// Returns the voters with their priorities, and the options of a node, if the recordings have everything.
    fn beginning(&self) -> Result<(VecMap<NodeId, u32>, Options), ScheduleRefusal> {
        let mut priorities = VecMap::new();
        let mut members = BTreeSet::new();
        let mut boots = VecMap::<NodeId, BTreeSet<Boot>>::new();
        let mut options = Options::default();
        for recording in &self.recordings {
            let replay = recording.replay();
            let status = replay.node().status();
            let node = status.identity.member.node;
            boots.get_or_default(node).insert(status.boot);
            // Only the first start shows how the node began.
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

        // No start of a node may be missing.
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
fn played(mut schedule: Schedule, steps: Vec<(i128, RecordedStep)>) -> Repeated {
    let mut player = Player::new(register_setup(&schedule.plan));
    let requests = &schedule.requests;
    let ask = |op, _: &_| requests.get(&op).cloned();
    let begin = steps.first().map_or(0, |(at, ..)| *at);

    let mut recorder = Recorder::default();
    let mut delivered = 0;
    let mut as_recorded = 0;
    // The nanoseconds by which the simulated clocks are ahead of the recorded times.
    let mut ahead = 0;
    player.watch(|player| {
        let mut play = |player: &mut Player<Registers>, step: Step, at: Time| {
            recorder.note(step.clone(), at);
            let line = Line {
                step,
                at: Some(at),
                acts: false,
            };
            player.play(&line, &ask);
        };
        for (at, RecordedStep { mut step, effect }) in steps {
            let node = step.node();
            let mut at = Time(u64::try_from(at - begin).unwrap_or(0) + 1 + ahead);
            if let Step::Deliver { message } = &mut step {
                let Some(sent) = player.sent_like(message) else {
                    continue;
                };
                delivered += 1;
                as_recorded += usize::from(sent.text == message.text);
                *message = sent;
            } else if let Step::Timeout { .. } = step {
                let deadline = player.world.next_deadline(node).unwrap_or(at);
                let wait = deadline.0.saturating_sub(at.0);
                // A timer that is far from due here would do nothing. Only a campaign is worth moving the clocks that far.
                if effect != Effect::Campaign && wait > schedule.plan.options.heartbeat_interval.0 {
                    continue;
                }
                // A timer expires a little later than recorded. The clocks of all nodes go forward together.
                ahead += wait;
                at = at.max(deadline);
            }

            // The simulated disk forms other batches, so it may need several steps to get as far as the recorded one.
            let times = if effect == Effect::AllDurable {
                SYNCS_MAX
            } else {
                1
            };
            for _ in 0..times {
                play(player, step.clone(), at);
                if !player.world.lane_is_busy(node) {
                    break;
                }
            }
            // Recordings have no steps for the snapshot lane, so it works at once.
            if player.world.snapshot_lane_is_busy(node) {
                play(player, Step::Snapshots { node }, at);
            }
            if player.world.violation().is_some() {
                break;
            }
        }
    });
    schedule.lines = recorder.lines;
    Repeated {
        schedule,
        messages: (delivered, as_recorded),
    }
}
