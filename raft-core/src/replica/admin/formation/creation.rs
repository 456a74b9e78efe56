//! The decisions of a blank store: whether to create a cluster, and with whom.
//!
//! The first listed node proposes the seats once all nodes are blank and unbound. Each store binds
//! itself durably to the first seats that include it. The cluster starts once every seat is bound
//! or its disk is lost. The new disk of such a node first records the seats as their witness, so
//! that it refuses `init` as the bound stores do.
//!
//! Invariant: a store is bound to one set of seats at most, and no cluster starts without each
//! store that still exists. So a store that lasts takes part in one cluster only, however old the
//! answers are that led to a proposal. A store that has seen a cluster binds itself to no other.

use alloc::vec::Vec;

use crate::primitives::{ClusterId, Member, NodeId};

use super::Round;
use super::format::{Report, Seats, cluster_of};
use super::wait::FormationWait;

/// The next step of a blank store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Creation {
    Bind(Seats),
    Start(Seats),
    /// Remember that a cluster exists, and wait to get into it. The seats are those of that
    /// cluster, if they are still its members.
    Join(FormationWait, Option<Seats>),
    Wait(FormationWait),
}

impl Round<'_> {
    /// Decides the next step of this node, which is blank.
    pub(super) fn decide_creation(&self) -> Creation {
        let mut members = self.reports.values().filter(|report| !report.is_blank());
        if let Some(seats) = self.own.binding()
            && members
                .clone()
                .any(|report| report.cluster == cluster_of(seats))
        {
            return Creation::Start(seats.clone());
        }
        if let Some(member) = members.next() {
            let seats: Seats = member.members.iter().copied().collect();
            let is_only_cluster = members.all(|report| report.cluster == cluster_of(&seats));
            let are_seats = member.cluster == cluster_of(&seats) && is_only_cluster;
            return Creation::Join(self.wait_for_cluster(member), are_seats.then_some(seats));
        }
        let decided = match self.own.binding() {
            _ if !self.own.forms_cluster => Err(FormationWait::Attachment),
            Some(seats) => self
                .check_start(seats)
                .map(|()| Creation::Start(seats.clone())),
            None => self.choose_seats().map(Creation::Bind),
        };
        decided.unwrap_or_else(Creation::Wait)
    }

    /// Returns how this node can get into the cluster of a node that has answered.
    fn wait_for_cluster(&self, report: &Report) -> FormationWait {
        let own = self.own.member;
        let cluster: ClusterId = report.cluster;
        let mut members = report.members.iter();
        if members.any(|member| member.node == own.node && *member != own) {
            if report.replaces_lost {
                FormationWait::AutomaticReplacement(cluster)
            } else {
                FormationWait::ManualReplacement(cluster)
            }
        } else if report.members.contains(&own) {
            FormationWait::Admission(cluster)
        } else if report.past_voters.contains(&own.node) {
            FormationWait::Detached(cluster)
        } else if !self.own.forms_cluster {
            FormationWait::Attachment
        } else {
            FormationWait::Admission(cluster)
        }
    }

    /// Returns the seats to which this unbound store binds itself, or whose witness it becomes.
    fn choose_seats(&self) -> Result<Seats, FormationWait> {
        let own = self.own.member;
        let agreeing = self.reports.values().filter(|report| self.agrees(report));
        let mut proposed = agreeing.filter_map(Report::binding);
        if let Some(seats) = proposed.find(|seats| seats.contains(&own))
            && !self.own.has_seen_cluster
        {
            return Ok(seats.clone());
        }
        let mut bindings = self.reports.values().filter_map(Report::binding);
        let is_lost_seat = |seat: &Member| seat.node == own.node && *seat != own;
        if let Some(seats) = bindings.find(|seats| seats.iter().any(is_lost_seat))
            && !self.own.has_seen_cluster
            && self.own.seats.is_none()
        {
            return Ok(seats.clone());
        }
        // These have a seat for an earlier disk of this node, and go on without it if they can.
        let bound = self.nodes_where(|report| report.binding().is_some());
        if let Some(seats) = self.own.seats.as_ref().filter(|_| !bound.is_empty()) {
            self.check_start(seats)?;
            return Err(FormationWait::Creation(bound));
        }
        self.check_answers()?;
        self.check_no_cluster_was_seen(None)?;
        self.check_agreement()?;
        if !bound.is_empty() {
            return Err(FormationWait::Creation(bound));
        }
        // Proposals of several nodes could differ, if a disk is lost between them.
        if let Some(first) = self.reports.keys().find(|node| **node < own.node) {
            return Err(FormationWait::Creation(alloc::vec![*first]));
        }
        let others = self.reports.values().map(|report| report.member);
        Ok([own].into_iter().chain(others).collect())
    }

    /// Checks that the cluster of these seats may start.
    fn check_start(&self, seats: &Seats) -> Result<(), FormationWait> {
        self.check_answers()?;
        self.check_no_cluster_was_seen(Some(seats))?;
        let unbound = self.unbound_seats(seats).map_err(|wait| {
            // `init` is no way out while another attempt can still succeed.
            let goes_on = |report: &Report| {
                let binding = report.binding();
                binding.is_some_and(|theirs| self.unbound_seats(theirs).is_ok())
            };
            let others = self.nodes_where(goes_on);
            if others.is_empty() {
                wait
            } else {
                FormationWait::Creation(others)
            }
        })?;
        if !unbound.is_empty() {
            self.check_agreement()?;
            return Err(FormationWait::Creation(unbound));
        }
        // A lost disk may have had a cluster of its own. Only answers that were asked for after the
        // loss are sure to tell whether a node has seen it.
        let is_news = |store| !seats.contains(&store) && !self.earlier.contains(&store);
        let replaced = self.nodes_where(|report| is_news(report.member));
        if !replaced.is_empty() {
            return Err(FormationWait::Creation(replaced));
        }
        Ok(())
    }

    /// Returns the nodes that have yet to record these seats, or why their cluster cannot start.
    fn unbound_seats(&self, seats: &Seats) -> Result<Vec<NodeId>, FormationWait> {
        let mut unbound = Vec::new();
        let mut lost = Vec::new();
        for seat in seats {
            let own = Some(&self.own).filter(|own| own.member.node == seat.node);
            // All listed nodes have answered, so the list has changed since the proposal.
            let Some(report) = own.or(self.reports.get(&seat.node)) else {
                return Err(FormationWait::Unlisted(seat.node));
            };
            let is_lost = report.member != *seat;
            if is_lost {
                lost.push(seat.node);
            }
            match report.binding() {
                Some(theirs) if !is_lost && theirs != seats => {
                    return Err(FormationWait::Interrupted(alloc::vec![seat.node]));
                }
                Some(_) => {}
                None if is_lost && report.seats.is_some() => {}
                None => unbound.push(seat.node),
            }
        }
        if 2 * lost.len() >= seats.len() {
            return Err(FormationWait::Interrupted(lost));
        }
        Ok(unbound)
    }

    /// Checks that all listed nodes have answered. A silent one may have data.
    fn check_answers(&self) -> Result<(), FormationWait> {
        if let Some((node, found)) = self.misplaced {
            return Err(FormationWait::OtherNode(node, found));
        }
        let listed = self.list.iter().map(|(node, _)| node);
        let others = listed.filter(|node| *node != self.own.member.node);
        let silent: Vec<_> = others
            .filter(|node| !self.reports.contains_key(node))
            .collect();
        if silent.is_empty() {
            return Ok(());
        }
        Err(FormationWait::Answers(silent))
    }

    /// Checks that the nodes are blank because they are new. If the only member of a cluster loses
    /// its disk before the others have its data, all nodes are blank, too.
    ///
    /// A witness that has seen only the cluster of `seats` does not keep that one from going on.
    fn check_no_cluster_was_seen(&self, seats: Option<&Seats>) -> Result<(), FormationWait> {
        let is_witness = |report: &Report| {
            seats.is_some() && report.seats.as_ref() == seats && report.binding().is_none()
        };
        let mut reports = self.reports.values().chain([&self.own]);
        match reports.find(|report| report.has_seen_cluster && !is_witness(report)) {
            Some(report) => Err(FormationWait::MissingCluster(report.member.node)),
            None => Ok(()),
        }
    }

    fn check_agreement(&self) -> Result<(), FormationWait> {
        let differing = self.nodes_where(|report| !self.agrees(report));
        if differing.is_empty() {
            return Ok(());
        }
        Err(FormationWait::Agreement(differing))
    }

    fn nodes_where(&self, holds: impl Fn(&Report) -> bool) -> Vec<NodeId> {
        let found = self.reports.iter().filter(|(_, report)| holds(report));
        found.map(|(node, _)| *node).collect()
    }
}
