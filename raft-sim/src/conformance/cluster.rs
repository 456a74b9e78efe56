//! Three runtimes in virtual time: the order of their steps, the network, and losses of power.
//!
//! Invariant: every wait ends. Faults stop after a while, and time, steps and ticks have limits.

use raft_core::collections::sort_by_key;
use raft_core::{
    Body, Configuration, Envelope, Input, Member, NodeId, Options, Span, StorageId, Term, Time,
};

use super::history::{APPLY, History};
use super::network::Network;
use super::seat::{LastCall, RARE_WRITE, Seat};
use super::{Capability, Runtime, advice};
use crate::base::draw::Draw;

/// The number of election timeouts in which a cluster has to reach a goal.
pub(super) const PATIENCE: u64 = 120;
/// The number of steps in a row after which time stands still while a node works.
pub(super) const STEPS_SHARED_MAX: u64 = 200;
/// The number of steps without an input, or of ticks at one time, that count as an endless loop.
pub(super) const ENDLESS: u64 = 10_000;

pub(super) struct Cluster<R> {
    pub(super) draw: Draw,
    pub(super) now: Time,
    pub(super) timeout: Span,
    pub(super) seats: Vec<Seat<R>>,
    pub(super) history: History,
    /// The node that neither sends nor receives messages.
    pub(super) cut_off: Option<usize>,
    /// The time until which messages are lost.
    pub(super) lossy_until: Time,
    /// The number of losses of power that may still happen in the middle of some work.
    pub(super) fuses: u64,
    network: Network<Envelope>,
    /// The number of ticks since the time has advanced.
    ticks: u64,
}

impl<R: Runtime> Cluster<R> {
    /// Creates three voters, or two and a node without a cluster if the runtime can join one.
    pub(super) fn new(seed: u64, mut new: impl FnMut(NodeId) -> R, last_call: &LastCall) -> Self {
        let members = [1, 2, 3].map(|number| Member {
            node: NodeId(number),
            store: StorageId(u128::from(number) << 100 | u128::from(number)),
        });
        let mut runtimes = members.map(|member| {
            last_call.set((member.node, "new"));
            new(member.node)
        });
        let parts = runtimes[0].parts().to_vec();
        let voters = if parts.contains(&Capability::Joining) {
            2
        } else {
            3
        };
        let mut history = History::default();
        history.first = Configuration::of_voters(members.into_iter().take(voters)).into();
        let mut draw = Draw::new(seed, 0);
        let options = options(&parts, &mut draw);
        runtimes
            .iter_mut()
            .for_each(|runtime| runtime.configure(options));
        let seat = |(member, runtime)| Seat::new(runtime, member, &history.first, last_call);
        let seats = members.into_iter().zip(runtimes).map(seat).collect();
        Self {
            draw,
            now: Time(1),
            timeout: Options::default().election_timeout,
            seats,
            history,
            cut_off: None,
            lossy_until: Time(0),
            fuses: 0,
            network: Network::new(),
            ticks: 0,
        }
    }

    pub(super) fn pick(&mut self) -> usize {
        self.draw.pick(&[0, 1, 2])
    }

    pub(super) fn lose_power(&mut self, place: usize) {
        let until = self.now + Span(self.draw.below(3 * self.timeout.0));
        let pattern = loss_pattern(&mut self.draw);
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
    ) -> Result<(), String> {
        let mut again = self.now;
        let end = self.now + Span(PATIENCE * self.timeout.0);
        while !is_reached(self) {
            if self.now >= end && self.is_idle() {
                let cause = self.blame().unwrap_or("does not run".into());
                let text = format!("No progress in {PATIENCE} election timeouts; expected {goal}");
                return Err(format!("{cause}. {text}"));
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
    pub(super) fn happen(&mut self) -> Result<(), String> {
        let first = self.pick();
        let mut places = (first..self.seats.len()).chain(0..first);
        match places.find(|place| self.seats[*place].busy > 0) {
            Some(place) if self.seats[place].busy > STEPS_SHARED_MAX => self.work(place),
            Some(place) if !self.draw.percent(10) => self.work(place),
            Some(_) | None => self.advance(),
        }
    }

    /// Describes the node that is the most likely reason for a lack of progress, with advice, if one runs.
    fn blame(&self) -> Option<String> {
        let running = |seat| Some((seat, Seat::status(seat)?));
        let mut running: Vec<_> = self.seats.iter().filter_map(running).collect();
        sort_by_key(&mut running, |(_, status)| {
            (
                status.pending_actions().next().ok_or(()),
                status.last_applied,
            )
        });
        let (seat, status) = running.first()?;
        let found = seat.ask("applied").applied();
        let expected = &self.history.journal;
        Some(if let Some(action) = status.pending_actions().next() {
            format!("waits for {action}: report every completion")
        } else if status.last_applied == status.last.index && found != expected {
            format!("lacks commands: transfer snapshots, and {APPLY}")
        } else {
            "is stuck: carry out every action, pass on all inputs and messages unchanged".into()
        })
    }

    pub(super) fn is_idle(&self) -> bool {
        self.seats.iter().all(|seat| seat.busy == 0)
    }

    fn work(&mut self, place: usize) -> Result<(), String> {
        let seat = &mut self.seats[place];
        let sent = seat.step(self.now, &mut self.history)?.sent;
        let chance = seat.observe(&mut self.history)?;
        if seat.busy > ENDLESS {
            return Err(advice::ALWAYS_BUSY.into());
        }
        let fails = seat.fuse == Some(0);
        seat.fuse = seat.fuse.and_then(|steps| steps.checked_sub(1));
        sent.into_iter()
            .for_each(|envelope| self.send(place, envelope));
        if fails {
            self.lose_power(place);
        } else {
            self.light_fuse(place, chance);
        }
        Ok(())
    }

    /// Sends a message, which may be lost, late or repeated.
    fn send(&mut self, from: usize, mut envelope: Envelope) {
        if self.cut_off == Some(from) || (self.now < self.lossy_until && self.draw.percent(10)) {
            return;
        }
        // Pre-votes for term 1 are refused in a high term, so that all terms need more than 32 bits.
        if envelope.session.term == Term(1) && matches!(envelope.body, Body::PreVoteReply { .. }) {
            envelope.term = Term(1 << 32);
            envelope.body = Body::PreVoteReply { granted: false };
        }
        self.network
            .send(self.now, self.timeout, &envelope, &mut self.draw);
    }

    /// Continues with the next message, tick or start.
    fn advance(&mut self) -> Result<(), String> {
        let seats = self.seats.iter().enumerate();
        let due = seats.filter_map(|(place, seat)| {
            let deadline = || seat.ask("next_deadline").next_deadline();
            Some((seat.down_until.or_else(deadline)?, place))
        });
        let due = due.min();
        let until = due.map_or(Time(u64::MAX), |(at, _)| at);
        if let Some((at, envelope)) = self.network.next_until(until) {
            self.now = self.now.max(at);
            let place = (0..3).find(|place| self.seats[*place].node() == envelope.to.node);
            if let Some(place) = place.filter(|place| self.cut_off != Some(*place)) {
                self.seats[place].hear(self.now, Input::Receive(Box::new(envelope)));
            }
            return Ok(());
        }
        let (at, place) = due.ok_or("has no deadline: return the node's `next_deadline`")?;
        self.ticks = if at > self.now { 0 } else { self.ticks + 1 };
        self.now = self.now.max(at);
        let seat = &mut self.seats[place];
        if seat.down_until.is_some() {
            let started = seat.start(self.now, &mut self.history);
            let during = seat.crash.as_ref().map_or("", |crash| crash.during);
            return started.map_err(|text| text + during);
        }
        seat.hear(self.now, Input::Tick);
        if self.ticks > ENDLESS {
            let advice = "pass each `Input::Tick` to the node, with its time";
            return Err(format!("has a deadline that never advances: {advice}"));
        }
        Ok(())
    }
}

/// Draws the pattern of a loss of power, which is often an extreme one.
pub(super) fn loss_pattern(draw: &mut Draw) -> u64 {
    let any = draw.number();
    draw.pick(&[0, 1, u64::MAX, any])
}

/// Returns options with which a short run reaches the parts.
pub(super) fn options(parts: &[Capability], draw: &mut Draw) -> Options {
    let mut options = Options::default();
    options.append_bytes_max = draw.pick(&[300, options.append_bytes_max]);
    options.apply_bytes_max = draw.pick(&[300, options.apply_bytes_max]);
    for part in parts {
        match part {
            Capability::Snapshots => options.snapshot_chunk_bytes = 256,
            Capability::Compaction => options.compact_keep_bytes = 0,
            Capability::LogReads => options.tail_bytes_max = draw.pick(&[0, 0, 300]),
            // A storage that rounds the promise changes this value.
            Capability::LeasePromises => options.lease_promise = Span(200_000_123),
            Capability::Membership | Capability::Joining | Capability::Wipe | Capability::Reads => {
            }
        }
    }
    options
}
