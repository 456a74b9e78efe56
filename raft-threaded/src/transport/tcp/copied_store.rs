//! Detection of two processes that act as one node, because a data folder was copied.
//!
//! A process has one connection to each peer, and closes it before it opens the next. Two processes take turns: each new
//! connection of one replaces an open connection of the other. If only one of them runs at the address in the
//! configuration, the peers keep its connection and refuse the other process.

use std::net::IpAddr;

use raft_core::collections::VecMap;
use raft_core::{Member, Span, Time};

/// The number of replaced connections that prove a second process, if it is reached within [`WINDOW`]. After a failure
/// of the network, a single process also replaces an open connection, but takes seconds to notice each failure.
const REPLACED_MAX: u32 = 5;
const WINDOW: Span = Span::from_millis(10_000);

#[derive(Debug, Default)]
pub(crate) struct CopiedStores {
    /// For each member, how many open connections were replaced, and since when.
    replaced: VecMap<Member, (u32, Time)>,
    /// The machines of the two processes that act as a member, and when that was last found.
    proved: VecMap<Member, ([Option<IpAddr>; 2], Time)>,
}

impl CopiedStores {
    /// Records that a member has replaced an open connection. Returns whether two processes act as this member.
    pub(super) fn replaced(&mut self, member: Member, now: Time) -> bool {
        self.replaced.retain(|_, (_, since)| now < *since + WINDOW);
        let (count, _) = self.replaced.get_or_insert(member, (0, now));
        *count += 1;
        *count >= REPLACED_MAX
    }

    /// Records where the two processes of a member run.
    pub(super) fn prove(&mut self, member: Member, hosts: [Option<IpAddr>; 2], now: Time) {
        self.proved.retain(|_, (_, at)| now < *at + WINDOW);
        self.proved.insert(member, (hosts, now));
    }

    /// Returns the machines of the two processes of a member, if they were found recently.
    pub(super) fn of(&self, member: Member, now: Time) -> Option<[Option<IpAddr>; 2]> {
        let (hosts, at) = self.proved.get(&member)?;
        (now < *at + WINDOW).then_some(*hosts)
    }
}

/// Where a process runs: its machine, and the port on which it listens, 0 if it did not tell.
pub(crate) type Origin = (Option<IpAddr>, u16);

/// Returns which of two processes that act as one node uses the copy: the one that does not run where its peers look for the
/// node, if the other one does. `fits` returns whether machine and port are those in the configuration.
pub(super) fn copy_of(origins: [Origin; 2], fits: impl Fn(Origin) -> [bool; 2]) -> Option<usize> {
    let [one, other] = origins.map(fits);
    // A port may be mapped, so it only counts between processes of one machine.
    let deciding = usize::from(origins[0].0 == origins[1].0);
    match [one[deciding], other[deciding]] {
        [true, false] => Some(1),
        [false, true] => Some(0),
        [true, true] | [false, false] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::fixtures::member;

    #[test]
    fn only_quickly_replaced_connections_reveal_a_second_process() {
        let found = |millis: u64| {
            let mut stores = CopiedStores::default();
            let mut replaced = (0..20).map(|time| {
                let now = Time(time * millis * 1_000_000);
                stores.replaced(member(2), now) | stores.replaced(member(3 + time), now)
            });
            replaced.position(|found| found)
        };
        assert_eq!(found(500), Some(4));
        // The time until data counts as lost is 3 s.
        assert_eq!(found(3_000), None);
    }
}
