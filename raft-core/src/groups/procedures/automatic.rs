//! Decides when a host balances the leaders by itself.
//!
//! It judges by its own replicas, so it sends nothing while it leads its share of them.
//!
//! Invariant: the pause doubles with each attempt, and returns to the interval only after a look that finds nothing to do.

use crate::groups::Groups;
use crate::groups::interface::procedures::Procedure;
use crate::primitives::{NodeId, Span, Time};
use crate::replica::StateMachine;

/// The most doublings of the pause. A host that loses its leaders again and again is given them that much less often.
const DOUBLINGS_MAX: u32 = 5;
/// The unit in which parts of a leadership are counted. All numbers of voters up to 16 divide it.
const WHOLE: u64 = 720_720;
/// A host may lead one group more or less than its share, or this part of the share (2 %) if that is more.
const TOLERANCE_DIVISOR: u64 = 50;

/// The timer of the automatic balancing.
#[derive(Debug, Default)]
pub(super) struct Automatic {
    /// The time of the next look at the load: 0 before the first pulse, and never during an attempt.
    due: Time,
    /// How often the pause was doubled: once for each attempt in a row.
    doublings: u32,
    /// The load with which the last attempt has found nothing more to do, for example because of priorities.
    settled: Option<Load>,
}

/// The leaderships that this host has and should have, in units of [`WHOLE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    /// The groups that this host leads.
    led: u64,
    /// The groups that this host would lead if each voter that it reaches led equally often.
    share: u64,
}

impl Load {
    /// Returns whether the host leads its share, within the tolerance.
    fn is_fair(self) -> bool {
        let tolerance = WHOLE.max(self.share / TOLERANCE_DIVISOR);
        self.led.abs_diff(self.share) <= tolerance
    }
}

impl<S: StateMachine> Groups<S> {
    /// Looks at the load once in each `balance_interval`, and begins a balancing if it is unfair. It is called once in each
    /// `pulse_interval`.
    pub(in crate::groups) fn balance_if_due(&mut self) {
        let interval = self.options.balance_interval;
        let is_enabled = interval != Span(0);
        if !is_enabled || self.now < self.procedures.automatic.due {
            return;
        }

        let load = self.load();
        let automatic = &mut self.procedures.automatic;
        // Right after its start, a host leads nothing and could take nothing.
        let is_first_look = automatic.due == Time(0);
        // Another attempt with the same load would find nothing to do either.
        let is_settled = automatic.settled == Some(load);
        if is_first_look || is_settled || load.is_fair() {
            automatic.due = self.now + interval;
            automatic.doublings = 0;
            return;
        }

        // `end_balancing` starts the timer again.
        automatic.due = Time::NEVER;
        self.begin_procedure(None, Procedure::Balance);
    }

    /// Ends an automatic attempt, and doubles the pause before the next look. `is_balanced` tells that it has left nothing to do.
    pub(super) fn end_balancing(&mut self, is_balanced: bool) {
        let load = self.load();
        let automatic = &mut self.procedures.automatic;
        automatic.settled = is_balanced.then_some(load);
        automatic.doublings = DOUBLINGS_MAX.min(automatic.doublings + 1);

        let factor = 1 << automatic.doublings;
        automatic.due = self.now + self.options.balance_interval.times(factor);
    }

    /// Returns the load of this host, from the groups in which it votes.
    fn load(&self) -> Load {
        let is_reached = |host: NodeId| {
            host == self.node || self.links.get(&host).is_some_and(|link| link.is_up())
        };
        let mut load = Load::default();
        for slot in self.slots.values() {
            let status = slot.replica.status();
            let own = status.identity.member;
            let voters = &status.configuration.voters;
            if !voters.contains(&own) {
                continue;
            }

            // A voter on a host that is down can take no leadership, so the others share its part.
            let reached = voters.iter().filter(|voter| is_reached(voter.node));
            load.share += WHOLE / (reached.count() as u64).max(1);
            if status.leader == Some(own) {
                load.led += WHOLE;
            }
        }
        load
    }
}
