//! Single faults in a healed cluster, each in a fixed pattern whose outcome is known: a disk that goes back in time, a
//! slow disk of the preferred node, and a wrong state.
//!
//! Invariant: the checker excuses what such a fault breaks, so each check states what must hold all the same.

use raft_core::replica::{Replica, StateMachine};
use raft_core::{NodeId, Span};

use super::heal::AWAY;
use super::plan::PATTERNS;
use super::run::Run;
use crate::judge::Invariant;
use crate::machine::place;
use crate::order::Order;
use crate::workload::{Draw, Workload};
use crate::world::MemoryDisk;

/// The longest election timeouts for which the preferred node's disk is slow, and the terms that this may cost.
const SLOW_TIMEOUTS: u64 = 80;
const SLOW_TERMS: u64 = 16;

impl<W: Workload> Run<'_, W> {
    fn wait(&mut self, timeouts: u64, holds: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.cluster.now() + Span(timeouts * self.longest_timeout().0);
        self.run_until(end, holds)
    }

    /// Reports a violation that no fault excuses.
    fn insist(&mut self, invariant: Invariant, text: &str) {
        self.cluster.world.judge.insist();
        self.report(invariant, text);
    }

    pub(super) fn reconnect(&mut self, node: NodeId) {
        for (from, to) in self.links_of(node, &AWAY) {
            self.cluster.links.mend(from, to);
        }
    }

    fn lead(&mut self, from: NodeId, to: NodeId) {
        self.cluster.order(from, Order::Transfer { to: Some(to) });
        self.wait(2, |_| false);
    }

    fn restart(&mut self, node: NodeId, image: Option<&MemoryDisk>) {
        self.cluster.kill(node);
        if let Some(image) = image {
            self.note("a disk returns to an earlier state");
            self.cluster.disk(node).become_image(image);
            self.excuse();
        }
        self.start(node);
    }

    /// Takes the disk of a follower back in time, while all other nodes have the complete log, and checks that it becomes
    /// an ordinary member again (V7).
    pub(super) fn lose_entries(&mut self) {
        let Some((leader, follower, spared)) = self.cast() else {
            return;
        };
        let mut draw = Draw::new(self.plan.seed, PATTERNS);
        let node = spared.last().copied().unwrap_or(follower);
        let image = self.cluster.disk(node).image();
        let member = self.cluster.world.server(node).member;
        let earlier = self.earlier_images.remove(&member).unwrap_or(image);
        let pattern = draw.below(3);
        if pattern == 0 {
            // The others get to know boots that the disk will forget.
            self.restart(node, None);
            self.restart(node, None);
            self.wait(2, |_| false);
            self.lead(leader, node);
            self.lead(node, leader);
        }
        let end = self.cluster.now() + self.patience();
        // A pending membership change may have left the node as the only voter. Then no other node has its data.
        let is_whole =
            self.commits_something(&[leader]) && self.run_until(end, Self::has_converged);
        if !is_whole || self.cast() != Some((leader, follower, spared.clone())) {
            return;
        }
        if pattern == 1 {
            self.fail_during_recovery((leader, follower, &spared), &mut draw);
        } else {
            self.restart(node, Some(&earlier));
        }
        self.fill_older_disks(Self::has_converged);
        if pattern == 0 && node != follower {
            // The follower learns the term from another node.
            self.cut(&[(node, follower)]);
            self.lead(leader, node);
            self.reconnect(node);
            self.commits_something(&[leader]);
            self.fill_older_disks(Self::has_converged);
        }
    }

    /// Lets the leader fail after it has told a follower of its loss. The next leader must have the lost entry (I6), and if
    /// all other nodes have it, there must be one (V1).
    fn fail_during_recovery(
        &mut self,
        (leader, node, spared): (NodeId, NodeId, &[NodeId]),
        draw: &mut Draw,
    ) {
        let (image, lag) = (self.cluster.disk(node).image(), draw.percent(50));
        for node in spared.iter().filter(|_| lag) {
            self.cut(&self.links_of(*node, &AWAY));
        }
        let is_written = self.commits_something(&[leader])
            && self.wait(4, |run| run.cluster.world.judge.has_all(node));
        let is_written = is_written && self.cluster.leader() == Some(leader);
        let written = self.cluster.world.judge.commit_index();
        self.cut(&[(node, leader)]);
        self.restart(node, is_written.then_some(&image));
        let knows = self.wait(1, |run| {
            let process = run.cluster.world.server(node).process.as_ref();
            process.is_some_and(|it| {
                it.replica.status().recovering >= Some(written)
                    && it.inputs == 0
                    && it.lane_is_done()
            })
        });
        if knows && !spared.is_empty() {
            self.cluster.kill(leader);
            self.restart(node, None);
            spared.iter().for_each(|node| self.reconnect(*node));
            self.wait(30, |run| run.cluster.leader().is_some());
            match self.cluster.leader() {
                Some(next) if self.cluster.status(next).last.index <= written => {
                    self.insist(
                        Invariant::LeaderCompleteness,
                        "a node that knew of its loss elects a leader without it",
                    );
                }
                None if !lag => self.insist(
                    Invariant::ElectsLeader,
                    "a recovering node prevents every election",
                ),
                Some(_) | None => {}
            }
            self.start(leader);
        }
        [node]
            .iter()
            .chain(spared)
            .for_each(|node| self.reconnect(*node));
    }

    /// Checks that a transfer without a target avoids priority 0 (V1), and that changes of leader die down while the
    /// disk of the preferred node is slower than an election (V4).
    pub(super) fn prefer_in_vain(&mut self) {
        let Some((leader, follower, mut others)) =
            self.cast().filter(|_| !self.plan.priorities.is_empty())
        else {
            return;
        };
        let (plan, has_spare) = (self.plan, !others.is_empty());
        let priority = |node: NodeId| plan.priorities[place(node)];
        others.push(follower);
        let best = others.into_iter().map(priority).max();
        self.cluster.order(leader, Order::Transfer { to: None });
        self.wait(1, |run| {
            run.cluster.leader().is_some_and(|next| next != leader)
        });
        let Some((next, before)) = self
            .cluster
            .world
            .leader()
            .filter(|(next, _)| *next != leader)
        else {
            return;
        };
        if priority(next) == 0 && best > Some(0) {
            self.report(
                Invariant::ElectsLeader,
                "a transfer without a target prefers priority 0",
            );
        } else if has_spare && best < Some(priority(leader)) {
            self.cluster
                .set_disk_lag(leader, Span(self.longest_timeout().0 * 5 / 4));
            self.wait(SLOW_TIMEOUTS, |_| false);
            if self.cluster.status(next).term.0 > before.0 + SLOW_TERMS {
                self.report(
                    Invariant::NoNeedlessTerms,
                    "changes of leader do not die down beside a slow disk",
                );
            }
            self.cluster.set_disk_lag(leader, Span(0));
            self.wait(8, |_| false);
        }
    }

    /// In some runs, damages the state of the leader and replaces another voter. Once the damage is known, the leader must
    /// hand over, and its state must reach no other node (I19).
    pub(super) fn damage_state(&mut self) {
        let is_drawn = self.plan.has_orders() && Draw::new(self.plan.seed, PATTERNS).percent(20);
        let cast = self.cast().filter(|(leader, _, spared)| {
            is_drawn && !spared.is_empty() && !self.cluster.world.is_calling(*leader)
        });
        let Some((wrong, node, _)) =
            cast.filter(|_| self.workload.machine().canonical_image().is_some())
        else {
            return;
        };
        self.note("the state of the leader is damaged");
        self.excuse();
        self.cluster.compare_states(self.longest_timeout());
        let world = &self.cluster.world;
        world
            .replica(wrong)
            .inspect(|replica| replica.machine().is_damaged.set(true));
        if self.wait(8, |run| {
            run.cluster
                .world
                .replica(wrong)
                .is_some_and(Replica::is_wrong)
        }) {
            self.hit("wrong-state");
            self.wait(8, |run| {
                run.cluster.leader().is_some_and(|next| next != wrong)
            });
            if self.cluster.leader() != Some(node) {
                self.carry_out(Order::Remove { node });
                self.reset(node);
                self.wait(2, |_| false);
                self.carry_out(Order::Add { node });
            }
            let world = &self.cluster.world;
            let replica = world.replica(node).filter(|replica| !replica.is_calling());
            if replica.is_some_and(|replica| replica.machine().is_damaged.get()) {
                self.insist(
                    Invariant::EqualLogsEqualStates,
                    "a state that is known to be wrong reaches a new member",
                );
            }
        }
        self.cluster.world.judge.forget_excused();
    }
}
