//! The broken links between followers, which they report to their leader.
//!
//! They cause no harm while it leads, but may keep the followers from electing the next one.
//!
//! Invariant: a report counts only for a short time, and nothing is sent while all links work.

use raft_core::collections::VecMap;
use raft_core::{Member, NodeId, Span, Status, Time};

use super::diagnosis::troubles;
use crate::transport::PeerTransport;

/// The first byte of a report. The ids of the voters that its sender cannot reach follow, as little-endian numbers.
pub(crate) const MESSAGE: u8 = b'l';
/// The interval between two reports.
const INTERVAL: Span = Span::from_millis(500);
/// The time for which a report counts. It is several intervals long, because the next reports may be late.
const VALID: Span = Span::from_millis(2_000);

/// The reports that a node has received, and when it sends its next one.
#[derive(Debug, Default)]
pub(crate) struct LinkReports {
    /// The latest report of each voter.
    received: VecMap<NodeId, Report>,
    send_at: Time,
}

/// The voters that the sender cannot reach.
#[derive(Debug)]
struct Report {
    unreachable: Vec<NodeId>,
    valid_until: Time,
}

impl LinkReports {
    /// Tells the leader which voters this node cannot reach, at most once in each [`INTERVAL`].
    pub(crate) fn send(
        &mut self,
        status: &Status<'_>,
        transport: &mut dyn PeerTransport,
        now: Time,
    ) {
        // Only the links between voters matter for an election.
        let own = status.identity.member;
        if now < self.send_at || !status.configuration.is_voter(own) {
            return;
        }
        // A leader knows its own links.
        let Some(leader) = status.leader.filter(|leader| *leader != own) else {
            return;
        };
        self.send_at = now + INTERVAL;

        let mut unreachable = troubles(status, transport, now);
        unreachable.retain(|member, _| status.configuration.is_voter(*member));
        if unreachable.is_empty() {
            // An earlier report needs no withdrawal, because it expires.
            return;
        }

        let mut message = vec![MESSAGE];
        for member in unreachable.keys() {
            message.extend(member.node.0.to_le_bytes());
        }
        transport.send_opaque(leader, &message);
    }

    /// Takes a report without its first byte. It replaces the previous one of its sender.
    pub(crate) fn receive(&mut self, from: Member, report: &[u8], now: Time) {
        // Otherwise the reports of former voters would stay for ever.
        self.received.retain(|_, report| now < report.valid_until);

        let (ids, _incomplete_id) = report.as_chunks();
        let unreachable = ids.iter().map(|id| NodeId(u64::from_le_bytes(*id)));
        let report = Report {
            unreachable: unreachable.collect(),
            valid_until: now + VALID,
        };
        self.received.insert(from.node, report);
    }

    /// Returns whether a voter has lately reported that it cannot reach another one.
    pub(super) fn is_broken(&self, from: NodeId, to: NodeId, now: Time) -> bool {
        let report = self.received.get(&from);
        report.is_some_and(|report| now < report.valid_until && report.unreachable.contains(&to))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::StorageId;

    use super::*;
    use raft_core::quorum::failures_tolerated;

    #[test]
    fn a_report_counts_until_it_is_old() {
        let mut reports = LinkReports::default();
        let from = Member {
            node: NodeId(2),
            store: StorageId(1),
        };
        reports.receive(from, &3_u64.to_le_bytes(), Time(0));
        assert!(reports.is_broken(NodeId(2), NodeId(3), Time(0)));
        assert!(!reports.is_broken(NodeId(2), NodeId(1), Time(0)));
        assert!(!reports.is_broken(NodeId(2), NodeId(3), Time(0) + VALID));
    }

    /// Tries each set of failures, given as bits.
    fn naive_tolerance(voters: u32, is_broken: impl Fn(u32, u32) -> bool) -> u64 {
        let is_fatal = |failed: &u32| {
            let alive = || (0..voters).filter(|voter| failed & (1 << voter) == 0);
            let is_linked =
                |one, other| one == other || !(is_broken(one, other) || is_broken(other, one));
            alive().all(|one| {
                2 * alive().filter(|other| is_linked(one, *other)).count() <= voters as usize
            })
        };
        let fewest = (0..1 << voters).filter(is_fatal).map(u32::count_ones).min();
        fewest.unwrap().saturating_sub(1).into()
    }

    /// Regression: the followers could not reach each other, and the leader reported a tolerated failure.
    #[test]
    fn the_tolerance_is_never_too_high_and_exact_with_one_broken_link() {
        for voters in 1..=5_u32 {
            let all: Vec<u32> = (0..voters).collect();
            let links: Vec<[u32; 2]> = (0..voters)
                .flat_map(|one| (0..one).map(move |other| [one, other]))
                .collect();
            for broken in 0..1_u32 << links.len() {
                let is_broken = |one, other| {
                    let place = links.iter().position(|link| *link == [one, other]);
                    place.is_some_and(|place| broken & (1 << place) != 0)
                };
                let found = failures_tolerated(all.len(), &all, is_broken);
                let exact = naive_tolerance(voters, is_broken);
                assert!(
                    found == exact || found < exact && broken.count_ones() > 1,
                    "{voters} voters, links {broken:b}"
                );
            }
        }
    }
}
