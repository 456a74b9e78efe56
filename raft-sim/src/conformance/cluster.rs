//! Three runtimes in virtual time: the order of their steps, the network, and losses of power.
//!
//! Invariant: every wait ends. Faults stop after a while, and time, steps and ticks have limits.

use std::collections::VecDeque;

use raft_core::{Configuration, Envelope, Input, Member, NodeId, Options, Span, StorageId, Time};

use super::history::{APPLY, History};
use super::seat::{LastCall, RARE_WRITE, Seat};
use super::{Broken, Part, Runtime, parts};
use crate::workload::Draw;

/// The number of election timeouts in which a cluster has to reach a goal.
const PATIENCE: u64 = 120;
/// The number of steps in a row after which a node finishes its work before anything else happens.
const STEPS_SHARED_MAX: u64 = 200;
/// The number of steps without an input, or of ticks at one time, that count as an endless loop.
const ENDLESS: u64 = 10_000;

pub(super) struct Cluster<R> {
    pub(super) draw: Draw,
    pub(super) now: Time,
    pub(super) timeout: Span,
    pub(super) parts: Vec<Part>,
    pub(super) seats: Vec<Seat<R>>,
    pub(super) history: History,
    /// The number of requests so far.
    pub(super) requests: u64,
    /// The node that neither sends nor receives messages.
    pub(super) cut_off: Option<usize>,
    /// The time until which messages are lost.
    pub(super) lossy_until: Time,
    /// The number of losses of power that may still happen in the middle of some work.
    pub(super) fuses: u64,
    /// Messages on their way, with their time of arrival.
    messages: VecDeque<(Time, Envelope)>,
    /// The number of ticks since the time has advanced.
    ticks: u64,
}

impl<R: Runtime> Cluster<R> {
    /// Creates three voters, or two and a node without a cluster if the runtime can join one.
    pub(super) fn new(seed: u64, mut new: impl FnMut(NodeId) -> R, last_call: &LastCall) -> Self {
        let members = [1, 2, 3].map(|number| Member {
            node: NodeId(number),
            store: StorageId(number.into()),
        });
        let mut runtimes = members.map(|member| {
            last_call.set((member.node, "new"));
            new(member.node)
        });
        let parts = runtimes[0].parts().to_vec();
        let voters = if parts.contains(&Part::Joining) { 2 } else { 3 };
        let mut history = History::default();
        history.first = Configuration::of_voters(members.into_iter().take(voters)).into();
        let mut draw = Draw::new(seed, 0);
        let options = parts::options(&parts, &mut draw);
        runtimes.iter_mut().for_each(|it| it.configure(options));
        let seat = |(member, runtime)| Seat::new(runtime, member, &history.first, last_call);
        let seats = members.into_iter().zip(runtimes).map(seat).collect();
        Self {
            draw,
            now: Time(1),
            timeout: Options::default().election_timeout,
            parts,
            seats,
            history,
            requests: 0,
            cut_off: None,
            lossy_until: Time(0),
            fuses: 0,
            messages: VecDeque::new(),
            ticks: 0,
        }
    }

    pub(super) fn pick(&mut self) -> usize {
        self.draw.pick(&[0, 1, 2])
    }

    pub(super) fn lose_power(&mut self, place: usize) {
        let until = self.now + Span(self.draw.below(3 * self.timeout.0));
        let any = self.draw.number();
        let pattern = self.draw.pick(&[0, 1, u64::MAX, any]);
        self.seats[place].lose_power(pattern, until);
    }

    /// Lets the power fail within the next steps of a node, with a chance in percent. Rare writes ignore the limit.
    pub(super) fn light_fuse(&mut self, place: usize, chance: u64) {
        if (self.fuses > 0 || chance == RARE_WRITE) && self.draw.percent(chance) {
            self.fuses = self.fuses.saturating_sub(1);
            let steps = self.draw.pick(&[4, 6, 16]);
            self.seats[place].fuse = Some(self.draw.below(steps));
        }
    }

    /// Lets events happen until the goal is reached. Requests can fail, so `request` is repeated.
    pub(super) fn reach(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&Self) -> bool,
        request: impl Fn(&mut Self),
    ) -> Result<(), Broken> {
        let (mut again, end) = (self.now, self.now + Span(PATIENCE * self.timeout.0));
        while !is_reached(self) {
            if self.now >= end {
                (0..self.seats.len()).try_for_each(|place| self.finish(place))?;
                let (node, cause) = self.blame();
                let text = format!("No progress in {PATIENCE} election timeouts; expected {goal}");
                return Err((node, format!("{cause}. {text}")));
            }
            if self.now >= again {
                again = self.now + self.timeout;
                request(self);
            }
            self.happen()?;
        }
        Ok(())
    }

    /// Does one step of a busy node; if there is none, and sometimes before, continues with the next message, tick or
    /// start.
    pub(super) fn happen(&mut self) -> Result<(), Broken> {
        let first = self.pick();
        let mut places = (first..self.seats.len()).chain(0..first);
        match places.find(|place| self.seats[*place].busy > 0) {
            Some(place) if self.seats[place].busy > STEPS_SHARED_MAX => self.finish(place),
            Some(place) if !self.draw.percent(10) => self.work(place),
            Some(_) | None => self.advance(),
        }
    }

    /// Returns the node that is the most likely reason for a lack of progress, with advice.
    fn blame(&self) -> Broken {
        let running = |seat| Some((seat, Seat::status(seat)?));
        let mut running: Vec<_> = self.seats.iter().filter_map(running).collect();
        running.sort_by_key(|(_, it)| (it.pending_actions().next().ok_or(()), it.last_applied));
        let Some((seat, status)) = running.first() else {
            return (NodeId(1), "does not run".into());
        };
        let (found, expected) = (seat.ask("applied").applied(), &self.history.journal);
        let text = if let Some(action) = status.pending_actions().next() {
            format!("waits for {action}: report every completion")
        } else if status.last_applied == status.last.index && found != expected {
            format!("lacks commands: transfer snapshots, and {APPLY}")
        } else {
            "is stuck: carry out every action, pass on all inputs and messages unchanged".into()
        };
        (seat.node(), text)
    }

    /// Lets a node work until it is idle.
    fn finish(&mut self, place: usize) -> Result<(), Broken> {
        while self.seats[place].busy > 0 {
            if self.seats[place].busy > ENDLESS {
                let text = "is always busy: `step` has to return false once it has nothing to do";
                return Err((self.seats[place].node(), text.into()));
            }
            self.work(place)?;
        }
        Ok(())
    }

    fn work(&mut self, place: usize) -> Result<(), Broken> {
        let (seat, history) = (&mut self.seats[place], &mut self.history);
        let node = seat.node();
        let out = seat.step(self.now, history).map_err(|text| (node, text))?;
        let chance = seat.observe(history).map_err(|text| (node, text))?;
        let acknowledged = out.acknowledged.into_iter().map(|request| (request, node));
        history.acknowledged.extend(acknowledged);
        let fails = seat.is_wiped || seat.fuse == Some(0);
        seat.fuse = seat.fuse.and_then(|steps| steps.checked_sub(1));
        for envelope in out.sent {
            self.send(place, &envelope);
        }
        if fails {
            self.lose_power(place);
        } else {
            self.light_fuse(place, chance);
        }
        Ok(())
    }

    /// Sends a message, which may be lost, late or repeated.
    fn send(&mut self, from: usize, envelope: &Envelope) {
        if self.cut_off == Some(from) || (self.now < self.lossy_until && self.draw.percent(10)) {
            return;
        }
        let repeats = u64::from(self.draw.percent(10));
        for _ in 0..=repeats {
            let longest = self.timeout.0 / if self.draw.percent(5) { 1 } else { 50 };
            let at = self.now + Span(1 + self.draw.below(longest));
            let place = self.messages.partition_point(|(other, _)| *other <= at);
            self.messages.insert(place, (at, envelope.clone()));
        }
    }

    /// Continues with the next message, tick or start.
    fn advance(&mut self) -> Result<(), Broken> {
        let seats = self.seats.iter().enumerate();
        let due = seats.filter_map(|(place, seat)| {
            let deadline = || seat.ask("next_deadline").next_deadline();
            Some((seat.down_until.or_else(deadline)?, place))
        });
        let due = due.min();
        let arrives = |(at, _): &(Time, Envelope)| due.is_none_or(|(due, _)| *at <= due);
        let arrives = self.messages.front().is_some_and(arrives);
        if arrives && let Some((at, envelope)) = self.messages.pop_front() {
            self.now = self.now.max(at);
            let place = (0..3).find(|place| self.seats[*place].node() == envelope.to.node);
            if let Some(place) = place.filter(|place| self.cut_off != Some(*place)) {
                self.seats[place].hear(self.now, Input::Receive(Box::new(envelope)));
            }
            return Ok(());
        }
        let text = "has no deadline: return the node's `next_deadline`";
        let (at, place) = due.ok_or_else(|| (NodeId(1), text.into()))?;
        self.ticks = if at > self.now { 0 } else { self.ticks + 1 };
        self.now = self.now.max(at);
        let seat = &mut self.seats[place];
        if seat.down_until.is_some() {
            let started = seat.start(self.now, &self.history);
            let during = seat.crash.as_ref().map_or("", |crash| crash.during);
            return started.map_err(|text| (seat.node(), text + during));
        }
        if self.ticks > ENDLESS {
            let text = "has a deadline that never advances: pass each `Input::Tick` to the node, with its time";
            return Err((seat.node(), text.into()));
        }
        seat.hear(self.now, Input::Tick);
        Ok(())
    }
}
