//! Draws the procedures that an operator runs on hosts while faults happen.

use std::collections::BTreeMap;

use raft_core::collections::{map_of, set_of, sort};
use raft_core::groups::{GroupHosts, Procedure};
use raft_core::{GroupId, NodeId, Span, Time};

use super::fault::{Fault, FaultKind};
use super::{PROCEDURES, Plan, SECOND, Target};
use crate::draw::Draw;

impl Plan {
    /// Adds procedures at any time and host. They overlap with each other, and with the commands for single groups.
    pub(in crate::simulation) fn draw_procedures(&mut self, groups: u64) {
        let mut draw = Draw::new(self.seed, PROCEDURES);
        let gap = draw.pick(&[SECOND / 4, SECOND, 4 * SECOND]);
        let mut at = draw.below(gap);
        while at < self.time.0 && self.profile.is_swarm() {
            // The group of a fault follows from its time.
            let procedure = self.draw_procedure(&mut draw, GroupId(at % groups), groups);
            let target = Target::Node(self.draw_host(&mut draw));
            let kind = FaultKind::Procedure { procedure };
            self.faults
                .push(Fault::new(Time(at), target, kind, Span(0)));
            at += draw.below(2 * gap) + 1;
        }
        self.end_orders();
    }

    /// Draws a procedure of any kind. One that concerns a single group gets `group`, of `groups` in all.
    fn draw_procedure(&self, draw: &mut Draw, group: GroupId, groups: u64) -> Procedure {
        let host = self.draw_host(draw);
        match draw.below(12) {
            // The sessions of clients would go on in the successor of group 0.
            0 if group != GroupId(0) => Procedure::Remove(set_of([group])),
            1 => Procedure::Drain {
                from: host,
                to: self.draw_hosts(draw, 1).iter().collect(),
            },
            2 => Procedure::Replace {
                old: host,
                new: self.draw_host(draw),
                wanted: BTreeMap::new(),
            },
            3 => Procedure::Balance,
            4 => Procedure::CheckStop(host),
            5 => Procedure::HandOver(self.options.election_timeout),
            6 => Procedure::List(GroupId(0)..=group),
            _ => {
                // Calls for the same few groups meet more often.
                let crowded = GroupId(draw.below(groups.min(2)));
                let wanted = [group, crowded].map(|group| (group, self.draw_hosts(draw, 1)));
                Procedure::SetHosts(map_of(wanted))
            }
        }
    }

    pub(in crate::simulation) fn draw_host(&self, draw: &mut Draw) -> NodeId {
        NodeId(draw.between(1, self.nodes))
    }

    /// Draws the hosts of a group, with at least so many voters if there are that many hosts.
    pub(in crate::simulation) fn draw_hosts(&self, draw: &mut Draw, voters_min: u64) -> GroupHosts {
        let voters = draw.pick(&[1, 2, 3, 3, 3, 3, 4, 5]).max(voters_min);
        let learners = draw.pick(&[0, 0, 0, 1]);
        // Sorting by random keys shuffles the hosts.
        let mut order = Vec::from_iter((1..=self.nodes).map(|host| (draw.number(), NodeId(host))));
        sort(&mut order);
        let mut shuffled = order.into_iter().map(|(_, host)| host);
        let mut take = |count| (0..count).filter_map(|_| shuffled.next()).collect();
        let mut hosts = GroupHosts::default();
        hosts.voters = take(voters);
        hosts.learners = take(learners);
        hosts
    }
}
