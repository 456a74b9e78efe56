//! The event loop of a cluster: messages, disk operations, timers, and the actions of nodes.
//!
//! Invariant: events happen in the order of their times, and events of the same time in the order in which they
//! were scheduled.

use std::cmp::Reverse;

use raft_core::groups::{GroupsInput, Packet};
use raft_core::{Boot, GroupId, Input, NodeId, RequestId, Span, Time};

use super::clock::LocalClock;
use super::cluster::Cluster;
use super::hangs::Hangs;
use super::sessions::Heard;
use crate::events::step::{Step, Trouble};
use crate::hash::mix;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// The scheduling state of a server.
#[derive(Clone, Debug, Default)]
pub(super) struct Timing {
    pub(super) clock: LocalClock,
    pub(super) tick: Option<Time>,
    /// The last deadline that expired, and how often it did.
    met: (Time, u32),
    pub(super) paused_until: Time,
    pub(super) hangs: Hangs,
    /// The factor by which the disk is slower than others.
    pub(super) slow: u64,
    /// The time that each operation of the log takes in addition.
    pub(super) lag: Span,
    /// The size of the segments that starts have added to the shared log since it was last within `log_bytes_max`.
    pub(super) started_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Scheduled {
    at: Time,
    number: u64,
    what: What,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum What {
    /// A packet reaches the queues of a machine with limited speeds.
    Arrive {
        slot: u32,
        bytes: u64,
    },
    Deliver(u32),
    /// A question or its answer reaches a node.
    Letter(NodeId, u64),
    Tick(NodeId),
    /// A step of a host's shared log, with its number.
    SharedLog(NodeId, u64),
    /// An event of one boot of a node.
    Process(GroupId, NodeId, Boot, Work),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Lane,
    /// The next attempt of a log that waits for space. As on a server, new tasks do not wait for it.
    Retry,
    Snapshots,
    Call,
    Trouble(NodeId, Trouble),
    Drain,
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The interval between attempts to write to a full disk.
pub(super) const FULL_RETRY: Span = Span::from_millis(200);
/// How often the same deadline may expire. Several timers can have the same deadline.
const MET_MAX: u32 = 16;
/// How often a host may be drained in one millisecond.
const DRAINS_MAX: u32 = 500;
const MILLI: u64 = 1_000_000;
/// The longest time that reading entries from the log takes.
const READ_MAX: Span = Span(100_000);

impl Timing {
    pub(super) fn new() -> Self {
        Self {
            slow: 1,
            ..Self::default()
        }
    }
}

impl Work {
    /// Returns its bit in `Process::scheduled`, if it is of a kind that is scheduled only once at a time.
    const fn bit(self) -> u8 {
        match self {
            Self::Lane => 1,
            Self::Drain => 2,
            Self::Snapshots => 4,
            Self::Call => 8,
            Self::Retry => 16,
            Self::Trouble(..) => 0,
        }
    }
}

impl<S: Machine> Cluster<S> {
    /// Returns the time of the next event.
    pub(crate) fn next_event(&self) -> Option<Time> {
        self.queue.peek().map(|Reverse(scheduled)| scheduled.at)
    }

    /// Executes the next event as [`Cluster::advance`] does, but does not check for violations.
    pub(crate) fn step(&mut self) -> bool {
        let Some(Reverse(Scheduled { at, what, .. })) = self.queue.pop() else {
            return false;
        };
        self.world.now = at;
        match what {
            What::Arrive { slot, bytes } => self.enqueue(slot, bytes),
            What::Deliver(slot) => self.deliver(slot),
            What::Letter(node, number) => {
                if !self.postponed(node, what) {
                    self.deliver_letter(node, number);
                }
            }
            What::Tick(node) => self.tick(node),
            What::SharedLog(node, timer) => {
                if !self.postponed(node, what) {
                    self.step_shared(node, timer);
                }
            }
            What::Process(group, node, boot, work) => self.in_group(group, |cluster| {
                // The boot may be over, or the node paused.
                if cluster.boot(node) == Some(boot) && !cluster.postponed(node, what) {
                    cluster.work(node, work);
                }
            }),
        }
        true
    }

    pub(super) fn schedule(&mut self, at: Time, what: What) {
        self.scheduled += 1;
        self.queue.push(Reverse(Scheduled {
            at,
            number: self.scheduled,
            what,
        }));
    }

    /// Postpones an event if the node is paused or its part hangs, and returns whether it did.
    fn postponed(&mut self, node: NodeId, what: What) -> bool {
        let timing = self.timing(node);
        let until = timing.paused_until.max(timing.hangs.end_for(what));
        let paused = until > self.now();
        if paused {
            self.timing_mut(node).hangs.postponed += 1;
            self.schedule(until, what);
        }
        paused
    }

    pub(super) fn count(&mut self, kind: u64, node: NodeId) {
        self.events += 1;
        self.hash = mix(mix(self.hash, self.world.now.0), kind << 8 | node.0);
    }

    fn deliver(&mut self, slot: u32) {
        let place = slot as usize;
        let Some(to) = self.flights[place].as_ref().map(|flight| flight.to) else {
            return;
        };
        if self.postponed(to, What::Deliver(slot)) {
            return;
        }
        let Some(mut flight) = self.flights[place].take() else {
            return;
        };
        self.free.push(slot);
        self.count(1, to);
        if let Some(message) = flight.name.take() {
            self.record(|| Step::Deliver { message });
        }
        let at = self.local(to);
        let group = match &flight.packet {
            Packet::Group(envelope) => envelope.from.group,
            Packet::Host(_) => self.world.group.id,
        };
        self.in_group(group, |cluster| {
            cluster.trace_message(&flight, None);
            if let Some(letter) = flight.letter {
                cluster.world.note_sender(to, letter);
            }
            match flight.packet {
                Packet::Group(envelope) => cluster.world.handle(at, to, Input::Receive(envelope)),
                packet @ Packet::Host(_) => {
                    cluster
                        .world
                        .tell_host(at, to, GroupsInput::Receive(packet))
                }
            }
            cluster.settle(to);
        });
    }

    fn work(&mut self, node: NodeId, work: Work) {
        let (kind, step) = match work {
            Work::Lane | Work::Retry => (2, Step::Disk { node }),
            Work::Drain => (4, Step::Drain { node }),
            Work::Snapshots => (5, self.draw_job_end(node)),
            Work::Call => (7, Step::Call { node }),
            Work::Trouble(peer, trouble) => {
                self.odd.unreachable += u64::from(trouble == Trouble::Unreachable);
                self.odd.down += u64::from(trouble == Trouble::Down);
                let step = Step::Trouble {
                    node,
                    peer,
                    trouble,
                };
                (6, step)
            }
        };
        if let Some(process) = self.world.process_mut(node) {
            process.scheduled &= !work.bit();
            if work == Work::Retry && process.scheduled & Work::Lane.bit() != 0 {
                return;
            }
        }
        self.count(kind, node);
        self.perform(&step);
        if work == Work::Drain {
            self.collect(node);
        } else {
            self.settle(node);
        }
    }

    fn tick(&mut self, node: NodeId) {
        if self.timing(node).tick != Some(self.now()) {
            return;
        }
        if self.postponed(node, What::Tick(node)) {
            self.timing_mut(node).tick = Some(self.paused_until(node));
            return;
        }
        self.timing_mut(node).tick = None;
        let at = self.local(node);
        let deadline = self.world.next_deadline(node);
        let deadline = deadline.filter(|deadline| *deadline <= at);
        if deadline.is_some() && self.world.is_hosted() {
            self.meet(node, Time(at.0 / MILLI), DRAINS_MAX);
            self.count(3, node);
            self.drain_host(node);
        } else if let Some(deadline) = deadline {
            self.meet(node, deadline, MET_MAX);
            self.count(3, node);
            self.record(|| Step::Timeout { node });
            self.world.handle(at, node, Input::Tick);
            self.settle(node);
        } else {
            self.schedule_tick(node);
        }
    }

    /// Checks that an expired deadline changes. Otherwise a node would keep its processor busy.
    fn meet(&mut self, node: NodeId, deadline: Time, most: u32) {
        let met = &mut self.timing_mut(node).met;
        *met = (deadline, if met.0 == deadline { met.1 + 1 } else { 1 });
        if met.1 > most {
            let text = format!("its timer expired {} times with the same deadline", met.1);
            self.world.report(node, Invariant::BoundedMemory, text);
        }
    }

    /// Processes a node's new inputs, immediately or together with others that arrive soon.
    pub(super) fn settle(&mut self, node: NodeId) {
        if self.world.is_hosted() {
            return self.collect(node);
        }
        if self.network.batch_max == 0 {
            self.record(|| Step::Drain { node });
            self.world.drain(node);
            self.collect(node);
            return;
        }
        self.plan(node, Work::Drain, |cluster| {
            1 + cluster.draw(cluster.network.batch_max)
        });
    }

    /// Collects the effects of a node's step, and schedules the events that follow.
    pub(crate) fn collect(&mut self, node: NodeId) {
        if core::mem::take(&mut self.world.died) {
            self.tell_down(node);
        }
        let mut sent = core::mem::take(&mut self.world.group.effects.sent);
        self.hash = mix(self.hash, sent.len() as u64);
        for envelope in sent.drain(..) {
            self.transmit(Packet::Group(envelope));
        }
        self.world.group.effects.sent = sent;
        if !self.world.group.effects.letters.is_empty() {
            self.post_letters(node);
        }
        for (op, result) in self.world.group.effects.replies.drain(..) {
            self.hash = mix(self.hash, op << 1 | u64::from(result.is_ok()));
            if self.listens {
                self.heard.push((op, Heard::of(&result)));
            }
            if self.keeps_replies {
                let before = self.replies.insert(RequestId(op), result);
                assert!(before.is_none(), "a request has one outcome");
            }
        }
        for (request, _, outcome) in self.world.group.effects.ordered.drain(..) {
            self.hash = mix(self.hash, request.0 << 1 | u64::from(outcome.is_ok()));
            if self.keeps_replies {
                self.ordered.insert(request, outcome);
            }
        }
        for (request, result) in self.world.group.effects.snapshots.drain(..) {
            self.hash = mix(self.hash, request.0 << 1 | u64::from(result.is_ok()));
            if self.keeps_replies {
                self.snapshots.insert(request, result);
            }
        }
        for (op, session) in self.world.group.effects.registered.drain(..) {
            self.hash = mix(self.hash, op << 1 | 1);
            self.session_of.insert(RequestId(op), session);
        }
        self.hash = mix(self.hash, self.world.group.effects.state);
        self.schedule_work(node);
        self.schedule_tick(node);
    }

    /// Schedules work of a running node after `takes` nanoseconds, unless it is scheduled already.
    fn plan(&mut self, node: NodeId, work: Work, takes: impl FnOnce(&mut Self) -> u64) {
        if let Some(process) = self.world.process_mut(node)
            && process.scheduled & work.bit() == 0
        {
            process.scheduled |= work.bit();
            let boot = process.boot;
            let at = self.now() + Span(takes(self));
            self.schedule(at, What::Process(self.world.group.id, node, boot, work));
        }
    }

    /// Schedules the ends of what the lanes and the state machine of a node are doing.
    fn schedule_work(&mut self, node: NodeId) {
        let Some(process) = self.world.process(node).filter(|process| !process.is_stuck) else {
            return;
        };
        let snapshots = process.snapshots.is_busy();
        let calls = process.call.is_some();
        let slow = self.timing(node).slow;
        let lag = self.timing(node).lag.0;
        let sync_max = self.network.sync_max;
        if process.log.is_busy() {
            let syncs = process.log.is_syncing();
            let only_waits = process.log.only_waits();
            let longest = if syncs { sync_max } else { READ_MAX.0 };
            if only_waits {
                self.plan(node, Work::Retry, |_| FULL_RETRY.0);
            } else {
                self.plan(node, Work::Lane, |cluster| {
                    (1 + cluster.draw(longest)) * slow + lag
                });
            }
        }
        if snapshots {
            let longest = READ_MAX.0 + sync_max;
            self.plan(node, Work::Snapshots, |cluster| {
                (1 + cluster.draw(longest)) * slow + cluster.draw_job_cost(node)
            });
        }
        if calls {
            self.plan(node, Work::Call, |cluster| {
                cluster.draw_call() + cluster.draw_call_cost(node)
            });
        }
    }

    /// Draws the duration of a call. Most are quick.
    fn draw_call(&mut self) -> u64 {
        let longest = if self.draw(8) == 0 {
            self.odd.slow_calls += 1;
            self.world.setup.slow_calls
        } else {
            READ_MAX
        };
        1 + self.draw(longest.0)
    }

    pub(super) fn schedule_tick(&mut self, node: NodeId) {
        let Some(deadline) = self.world.next_deadline(node) else {
            return;
        };
        let is_hosted = self.world.is_hosted();
        let soonest = self.now()
            + if is_hosted {
                self.draw_drain()
            } else {
                Span(1)
            };
        let timing = self.timing_mut(node);
        let at = timing.clock.when(deadline).max(soonest);
        // A timer that fires too early is scheduled again.
        if timing.tick.is_none_or(|tick| at < tick) {
            timing.tick = Some(at);
            self.schedule(at, What::Tick(node));
        }
    }
}
