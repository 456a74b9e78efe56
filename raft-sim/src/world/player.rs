//! Schedules: the steps of a run as a list that can be replayed, shortened and read.
//!
//! A schedule contains every step in order, and no randomness: expired timers, delivered messages, completed
//! disk writes, crashes. Anything else did not happen: a message that is not delivered is lost, and one that is
//! delivered twice was duplicated.
//!
//! Invariant: a schedule always has the same result, and any part of a schedule is a valid schedule.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::collections::IdMap;
use raft_core::replica::SessionId;
use raft_core::wal::RecoveryError;
use raft_core::{Envelope, Input, NodeId, Time};

use super::setup::Setup;
use super::state::World;
use crate::events::recorder::named;
use crate::events::step::{Line, Sent, Step};
use crate::events::trace::{Fate, Happening, Trace, message_name};
use crate::judge::{Invariant, Violation};
use crate::workload::Request;
use crate::workload::answers::RequestOf;
use crate::workload::machine::{Machine, OpId, place};
use crate::workload::requests::Requester;

/// Returns the request for a number, given the replies to earlier ones.
pub(crate) type Ask<'a, S> =
    dyn Fn(OpId, &(dyn Requester<S> + 'static)) -> Option<RequestOf<S>> + 'a;

/// Result of a schedule.
#[derive(Clone, Debug)]
pub(crate) struct Play {
    /// Violated invariant.
    pub(crate) violation: Option<Violation>,
    /// All events, if requested.
    pub(crate) trace: Trace,
}

/// Plays a schedule from which lines were removed. A message that is not sent any more is replaced by the latest
/// of the same kind. Returns the violation and the lines that were played, with these replacements.
pub(crate) fn play_what_is_left<S: Machine>(
    setup: Setup<S>,
    lines: &[Line],
    request: &Ask<'_, S>,
) -> Option<(Violation, Vec<Line>)> {
    let mut player = Player::new(setup);
    let mut left = Vec::with_capacity(lines.len());
    player.watch(|player| {
        for line in lines {
            let mut line = line.clone();
            if let Step::Deliver { message } = &mut line.step {
                let Some(sent) = player.sent_like(message) else {
                    continue;
                };
                *message = sent;
            }
            left.push(line.clone());
            player.play(&line, request);
            if player.world.violation().is_some() {
                break;
            }
        }
    });
    Some((player.world.violation().cloned()?, left))
}

/// Plays a schedule to its end, or to the first violation.
pub(crate) fn play<S: Machine>(
    setup: Setup<S>,
    lines: &[Line],
    trace: bool,
    request: &Ask<'_, S>,
) -> World<S> {
    let mut player = Player::new(setup);
    if trace {
        player.world.group.start_trace();
    }
    player.watch(|player| {
        for line in lines {
            player.play(line, request);
            if player.world.violation().is_some() {
                break;
            }
        }
    });
    player.world
}

impl Play {
    pub(crate) fn of<S: Machine>(mut world: World<S>) -> Self {
        Self {
            violation: world.violation().cloned(),
            trace: world.group.trace.take().unwrap_or_default(),
        }
    }
}

/// Plays a schedule line by line.
pub(crate) struct Player<S: Machine> {
    pub(crate) world: World<S>,
    /// All messages ever sent, by name.
    #[expect(clippy::vec_box, reason = "nodes produce and accept boxed envelopes")]
    pool: BTreeMap<String, Vec<Box<Envelope>>>,
    /// Latest message of each kind on each link.
    newest: BTreeMap<(NodeId, NodeId, &'static str), Sent>,
    /// The messages of extensions that were sent, in order.
    pub(crate) extensions: VecDeque<Sent>,
    clocks: Vec<Time>,
    harmed: BTreeSet<NodeId>,
    /// Registered sessions, by the id of the request that registered each.
    sessions: IdMap<OpId, SessionId>,
}

impl<S: Machine> Player<S> {
    pub(crate) fn new(setup: Setup<S>) -> Self {
        let nodes = setup.servers();
        let nodes = usize::try_from(nodes).unwrap_or(usize::MAX);
        Self {
            world: World::new(setup),
            pool: BTreeMap::new(),
            newest: BTreeMap::new(),
            extensions: VecDeque::new(),
            clocks: vec![Time(1); nodes],
            harmed: BTreeSet::new(),
            sessions: IdMap::new(),
        }
    }

    /// Runs `work`, and reports a panic as a violation.
    pub(crate) fn watch(&mut self, work: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| work(self))) {
            self.world.panicked(&*panic);
        }
    }

    /// Executes a step if it is possible.
    pub(crate) fn play(&mut self, line: &Line, request: &Ask<'_, S>) {
        let node = line.step.node();
        if node.0 == 0 || node.0 > self.clocks.len() as u64 {
            return;
        }
        let before = self.clocks[place(node)];
        let mut at = before.max(line.at.unwrap_or(before));
        if let Step::Timeout { .. } = line.step {
            at = at.max(self.world.next_deadline(node).unwrap_or(at));
        }
        self.clocks[place(node)] = at;
        self.world.now = self.clocks.iter().copied().max().unwrap_or(at);
        self.happens(&line.step, at, request);
        if line.acts {
            self.world.drain(node);
        }
        self.collect();
    }

    fn happens(&mut self, step: &Step, at: Time, request: &Ask<'_, S>) {
        let node = step.node();
        let world = &mut self.world;
        if let Step::Deliver { message } = step {
            self.deliver(message, at);
        } else if let Step::Request { op, .. } = step {
            match request(*op, &*world.group.requester) {
                Some(Request::Command(command)) => world.propose(at, node, *op, (command, None)),
                Some(Request::Query(query)) => world.query(at, node, *op, query),
                None => {}
            }
        } else if let Step::InSession { op, repeat, .. } = step {
            let session = self.sessions.get(&repeat.registers);
            let first = repeat.command;
            let again = world.group.requester.request(first);
            let command = again.or_else(|| request(first, &*world.group.requester));
            let command = command.and_then(Request::command);
            if let (Some(session), Some(command)) = (session, command) {
                world.propose(at, node, *op, (command, Some(repeat.serial(*session))));
            }
        } else {
            if let Step::Flip { .. } = step {
                self.harmed.insert(node);
            }
            // After a failed start the node stays down, as in the recorded run.
            let result = world.step(at, step);
            self.started(node, result);
        }
    }

    /// Checks that a failed start has a cause: a damaged disk, or one that is off.
    fn started(&mut self, node: NodeId, result: Result<(), RecoveryError>) {
        match result {
            Ok(()) | Err(RecoveryError::Disk(_)) => {}
            Err(_) if self.harmed.contains(&node) => {}
            Err(error) => {
                let text = format!("cannot start, although its disk is undamaged: {error}");
                self.world.report(node, Invariant::DamageIsReported, text);
            }
        }
    }

    fn deliver(&mut self, message: &Sent, at: Time) {
        let Some(sent) = self.pool.get(&message.key()) else {
            return;
        };
        let wanted = usize::try_from(message.nth.max(1) - 1).unwrap_or(usize::MAX);
        let Some(envelope) = sent.get(wanted).or_else(|| sent.last()).cloned() else {
            return;
        };
        let node = message.to;
        let runs = self.world.server(node).process.is_some();
        let fate = if runs { Fate::Delivered } else { Fate::Nobody };
        self.world
            .note(|| Happening::message(&envelope, node, at, fate));
        self.world.handle(at, node, Input::Receive(envelope));
    }

    /// Returns the message with this name or, if no equal message was sent, the latest of its kind.
    pub(crate) fn sent_like(&self, message: &Sent) -> Option<Sent> {
        if let Some(alike) = self.pool.get(&message.key()) {
            let sent = u32::try_from(alike.len()).unwrap_or(u32::MAX);
            return Some(Sent {
                nth: message.nth.min(sent),
                ..message.clone()
            });
        }
        let kind = message.text.split(' ').next()?;
        self.newest.get(&(message.from, message.to, kind)).cloned()
    }

    fn collect(&mut self) {
        for envelope in self.world.group.effects.sent.drain(..) {
            let mut sent = named(&envelope);
            let kind = message_name(&envelope.body);
            let is_extension = matches!(kind, "AskReadiness" | "Readiness");
            let alike = self.pool.entry(sent.key()).or_default();
            alike.push(envelope);
            sent.nth = u32::try_from(alike.len()).unwrap_or(u32::MAX);
            self.extensions.extend(is_extension.then(|| sent.clone()));
            self.newest.insert((sent.from, sent.to, kind), sent);
        }
        let registered = self.world.group.effects.registered.drain(..);
        self.sessions.extend(registered);
        self.world.group.effects.clear_answers();
    }
}
