//! Three runtimes in virtual time: the order of their steps, the network, and losses of power.
//!
//! Invariant: every wait ends. Faults stop after a while, and time, steps and ticks have limits.

use std::collections::BTreeMap;

use raft_core::{NodeId, Options, Span, Time};

use super::advice::{ALWAYS_BUSY, TICK};
use super::ledger::Ledger;
use super::process::{Process, Subject};
use crate::draw::Draw;

pub(super) const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The number of election timeouts in which a cluster has to reach a goal.
pub(super) const PATIENCE: u64 = 120;
/// The chance, in percent, that the power fails during a wipe, an installation or a creation.
pub(super) const RARE_WRITE: u64 = 75;
/// The number of steps in a row after which time stands still while a node works.
const STEPS_SHARED_MAX: u64 = 200;
/// The number of steps without an input, or of ticks at one time, that count as an endless loop.
const ENDLESS: u64 = 10_000;

pub(super) struct Cluster<S: Subject> {
    pub(super) draw: Draw,
    /// The source of disk errors, if there are any. It leaves the other choices of a seed unchanged.
    pub(super) disk_draw: Option<Draw>,
    pub(super) now: Time,
    pub(super) timeout: Span,
    pub(super) servers: [Process<S>; 3],
    pub(super) ledger: Ledger,
    /// The node that neither sends nor receives messages.
    pub(super) cut_off: Option<usize>,
    /// The time until which messages are lost or very late.
    lossy_until: Time,
    /// The number of losses of power that may still happen in the middle of some work.
    power_losses_left: u64,
    /// The messages on their way and their recipients, by the time of arrival and a running number.
    network: BTreeMap<(Time, u64), (NodeId, S::Message)>,
    messages: u64,
    /// The number of ticks since the time has advanced.
    ticks: u64,
}

impl<S: Subject> Cluster<S> {
    pub(super) fn new(servers: [Process<S>; 3], seed: u64, has_disk_errors: bool) -> Self {
        Self {
            draw: Draw::new(seed, 0),
            disk_draw: has_disk_errors.then(|| Draw::new(seed, 1)),
            now: Time(1),
            timeout: Options::default().election_timeout,
            servers,
            ledger: Ledger::default(),
            cut_off: None,
            lossy_until: Time(0),
            power_losses_left: 0,
            network: BTreeMap::new(),
            messages: 0,
            ticks: 0,
        }
    }

    pub(super) fn pick(&mut self) -> usize {
        self.draw.pick(&[0, 1, 2])
    }

    /// Returns the time after a number of election timeouts.
    pub(super) fn after(&self, timeouts: u64) -> Time {
        self.now + Span(timeouts * self.timeout.0)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.servers.iter().all(|server| server.busy == 0)
    }

    pub(super) fn allow_faults(&mut self) {
        self.lossy_until = self.after(8);
        self.power_losses_left = 3;
        self.plan_write_error();
    }

    pub(super) fn end_faults(&mut self) {
        self.lossy_until = self.now;
        self.power_losses_left = 0;
        for server in &mut self.servers {
            server.power_loss_in = None;
        }
    }

    /// Lets all nodes reach each other again.
    pub(super) fn reconnect(&mut self) {
        self.cut_off = None;
        for read in self.ledger.reads.values_mut() {
            read.is_cut_off = false;
        }
    }

    pub(super) fn lose_power(&mut self, place: usize) {
        let until = self.now + Span(self.draw.below(3 * self.timeout.0));
        let any = self.draw.number();
        let pattern = self.draw.pick(&[0, 1, u64::MAX, any]);
        self.servers[place].lose_power(pattern, until);
    }

    /// Lets the power fail within the next steps of a node, with a chance in percent. Rare writes
    /// ignore the limit.
    pub(super) fn plan_power_loss(&mut self, place: usize, chance: u64) {
        let power_loss_in = &mut self.servers[place].power_loss_in;
        let is_allowed = self.power_losses_left > 0 && power_loss_in.is_none();
        if (is_allowed || chance == RARE_WRITE) && self.draw.percent(chance) {
            self.power_losses_left = self.power_losses_left.saturating_sub(1);
            let steps = self.draw.pick(&[4, 6, 16]);
            *power_loss_in = Some(self.draw.below(steps));
        }
    }

    /// Lets events happen until the goal is reached. Requests can fail, so `request` is repeated.
    pub(super) fn reach(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&Self) -> bool,
        request: impl Fn(&mut Self),
    ) -> Result<(), String> {
        let end = self.after(PATIENCE);
        let mut again = self.now;
        while !is_reached(self) {
            if self.now >= end && self.is_idle() {
                return Err(self.diagnose(goal)?);
            }
            if self.now >= again {
                again = self.after(1);
                request(self);
            }
            self.happen()?;
        }
        Ok(())
    }

    /// Lets events happen for a number of election timeouts.
    pub(super) fn wait(&mut self, timeouts: u64) -> Result<(), String> {
        let end = self.after(timeouts);
        self.reach("time to pass", |cluster| cluster.now >= end, |_| {})
    }

    /// Lets a random number of events happen, below a limit.
    pub(super) fn let_some_happen(&mut self, limit: u64) -> Result<(), String> {
        (0..self.draw.below(limit)).try_for_each(|_| self.happen())
    }

    /// Does one step of a busy node; if there is none, and sometimes before, continues with the next
    /// message, tick or start.
    pub(super) fn happen(&mut self) -> Result<(), String> {
        let first = self.pick();
        let places = (first..self.servers.len()).chain(0..first);
        let mut steps = places.map(|place| (place, self.servers[place].busy));
        match steps.find(|(_, busy)| *busy > 0) {
            Some((place, busy)) if busy > STEPS_SHARED_MAX || !self.draw.percent(10) => {
                self.work(place)
            }
            Some(_) | None => self.advance(),
        }
    }

    fn work(&mut self, place: usize) -> Result<(), String> {
        let server = &mut self.servers[place];
        let step = server.step(self.now, &mut self.ledger)?;
        let chance = server.observe(&mut self.ledger)?;
        if server.busy > ENDLESS {
            return Err(ALWAYS_BUSY.into());
        }
        let is_due = server.power_loss_in == Some(0);
        server.power_loss_in = server.power_loss_in.and_then(|steps| steps.checked_sub(1));
        for (to, message) in step.sent {
            self.send(place, to, &message);
        }
        if is_due || self.check_disk_error(place)? {
            self.lose_power(place);
        } else {
            self.plan_power_loss(place, chance);
        }
        Ok(())
    }

    /// Sends a message, which may be lost, late or repeated.
    fn send(&mut self, from: usize, to: NodeId, message: &S::Message) {
        let is_lossy = self.now < self.lossy_until;
        if self.cut_off == Some(from) || (is_lossy && self.draw.percent(10)) {
            return;
        }
        // Without faults, no delay takes the link between two hosts down.
        let delay_max = self.timeout.0 / if is_lossy { 1 } else { 5 };
        for _ in 0..=u64::from(self.draw.percent(10)) {
            let longest = delay_max / if self.draw.percent(5) { 1 } else { 50 };
            let at = self.now + Span(1 + self.draw.below(longest));
            self.messages += 1;
            self.network
                .insert((at, self.messages), (to, message.clone()));
        }
    }

    /// Continues with the next message, tick or start.
    fn advance(&mut self) -> Result<(), String> {
        let mut next = (Time(u64::MAX), 0);
        for (place, server) in self.servers.iter().enumerate() {
            let runtime = server.ask("next_deadline");
            let due = match server.down_until {
                Some(start) => start,
                None => runtime.next_deadline(self.now, server.busy == 0)?,
            };
            next = next.min((due, place));
        }
        let (due, place) = next;
        let first = self.network.first_entry();
        if let Some(first) = first.filter(|first| first.key().0 <= due) {
            let ((at, _), (to, message)) = first.remove_entry();
            self.now = self.now.max(at);
            let place = NODES.iter().position(|node| *node == to);
            if let Some(place) = place.filter(|place| self.cut_off != Some(*place)) {
                self.servers[place].tell("handle", |to| to.receive(self.now, message));
            }
            return Ok(());
        }
        if due == Time(u64::MAX) {
            // A busy runtime may set its timer afterwards.
            let text = || format!("has no deadline: return that of the node {TICK}");
            return (!self.is_idle()).ok_or_else(text);
        }
        self.ticks = if due > self.now { 0 } else { self.ticks + 1 };
        self.now = self.now.max(due);
        if !self.servers[place].runs() {
            return self.start(place);
        }
        self.servers[place].tell("handle", |subject| subject.tick(self.now));
        if self.ticks > ENDLESS {
            let advice = format!("pass each `Tick` on with its time, and drain afterwards {TICK}");
            return Err(format!("has a deadline that never advances: {advice}"));
        }
        Ok(())
    }
}
