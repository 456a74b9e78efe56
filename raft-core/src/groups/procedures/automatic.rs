//! Decides when a host balances the leaders by itself.
//!
//! It judges by its own replicas, so it sends nothing while it leads its share of them.
//!
//! Invariant: the pause doubles with each attempt, and returns to the interval only after a look that finds nothing to do.

use crate::groups::Groups;
use crate::replica::StateMachine;
use crate::types::Time;

/// The most doublings of the pause. A host that loses its leaders again and again is given them that much less often.
const DOUBLINGS_MAX: u32 = 5;
/// The unit in which parts of a leadership are counted. All numbers of voters up to 16 divide it.
const WHOLE: u64 = 720_720;
/// A host may lead one group, or one in so many of its share, more or less than that share.
const TOLERANCE: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct Automatic {
    /// The time of the next look; 0 before the first pulse.
    due: Time,
    doublings: u32,
    /// The load with which the last attempt has found nothing more to do, for example because of priorities.
    settled: Option<Load>,
}

/// In units of [`WHOLE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    led: u64,
    /// The groups that this host would lead if each voter that it reaches led equally often.
    share: u64,
}

impl Load {
    fn is_fair(self) -> bool {
        self.led.abs_diff(self.share) <= WHOLE.max(self.share / TOLERANCE)
    }
}

impl<S: StateMachine> Groups<S> {
    /// Returns whether an automatic attempt has to begin now.
    pub(super) fn is_balancing_due(&mut self) -> bool {
        let interval = self.options.balance_interval;
        if interval.0 == 0 || self.now < self.procedures.automatic.due {
            return false;
        }
        let load = self.load();
        let automatic = &mut self.procedures.automatic;
        // Right after its start, a host leads nothing and could take nothing.
        let is_first = automatic.due == Time(0);
        let is_needed = !is_first && !load.is_fair() && automatic.settled != Some(load);
        if is_needed {
            automatic.due = Time::NEVER;
        } else {
            automatic.due = self.now + interval;
            automatic.doublings = 0;
        }
        is_needed
    }

    pub(super) fn end_balancing(&mut self, is_balanced: bool) {
        let load = self.load();
        let automatic = &mut self.procedures.automatic;
        automatic.settled = is_balanced.then_some(load);
        automatic.doublings = DOUBLINGS_MAX.min(automatic.doublings + 1);
        automatic.due = self.now
            + self
                .options
                .balance_interval
                .times(1 << automatic.doublings);
    }

    fn load(&self) -> Load {
        let is_reached =
            |host| host == self.node || self.links.get(&host).is_some_and(|link| link.is_up());
        let mut load = Load::default();
        for slot in self.slots.values() {
            let status = slot.replica.status();
            let own = status.identity.member;
            let voters = &status.configuration.voters;
            if voters.contains(&own) {
                let reached = voters.iter().filter(|voter| is_reached(voter.node));
                load.share += WHOLE / (reached.count() as u64).max(1);
                load.led += WHOLE * u64::from(status.leader == Some(own));
            }
        }
        load
    }
}
