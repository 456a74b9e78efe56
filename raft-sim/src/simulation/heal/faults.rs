//! Single faults in a healed cluster, each in a fixed pattern whose outcome is known: a disk that goes back in time, a
//! slow disk of the preferred node, a failover after a repeated read, a reply that outlasts its sender, and a wrong state.
//!
//! Invariant: the checker excuses what a disk breaks by going back, so these checks state what must hold all the same.

use raft_core::replica::Replica;
use raft_core::{Body, Envelope, NodeId, Span};

use crate::disk::MemoryDisk;
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::plan::PATTERNS;
use crate::simulation::plan::profile::Profile;
use crate::simulation::run::Run;
use crate::workload::Request;
use crate::workload::machine::{Machine, place};

/// The longest election timeouts for which the preferred node's disk is slow, and the terms that this may cost.
const SLOW_TIMEOUTS: u64 = 80;
const SLOW_TERMS: u64 = 16;

/// The restart that follows when a wrong state is known.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    None,
    /// The wrong node restarts under a driver that does not store verdicts.
    Forgetting,
    /// All nodes restart, so that only the disk of the wrong node has the verdict.
    OfAll,
}

impl<S: Machine + 'static> Run<S> {
    /// Reports a violation that no fault excuses.
    pub(super) fn insist(&mut self, invariant: Invariant, text: &str) {
        self.judge_mut().lenient = false;
        self.report(invariant, text);
    }

    fn lead(&mut self, from: NodeId, to: NodeId) {
        self.cluster
            .order(from, AdminCommand::Transfer { to: Some(to) });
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
        // A store from before the node joined cannot vote, so the others must be able to elect a leader without it.
        let earlier = self.earlier_images.remove(&member);
        let earlier = earlier.filter(|_| !spared.is_empty()).unwrap_or(image);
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
        let is_whole =
            self.commits_something(&[leader]) && self.run_until(end, Self::has_converged);
        // A pending membership change may have left the node as the only voter. Then no other node has its data.
        if self.cast() != Some((leader, follower, spared.clone())) {
            return;
        }
        if !is_whole {
            let text = "a cluster whose disks were refilled does not commit on all members";
            return self.insist(Invariant::CommitsProposals, text);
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
            self.reconnect(&[node]);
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
        let image = self.cluster.disk(node).image();
        let lag = draw.percent(50);
        if lag {
            self.disconnect(spared);
        }
        let is_written =
            self.commits_something(&[leader]) && self.wait(4, |run| run.judge().has_all(node));
        let is_written = is_written && self.cluster.leader() == Some(leader);
        let written = self.judge().commit_index();
        self.cut(&[(node, leader)]);
        self.restart(node, is_written.then_some(&image));
        let knows = self.wait(1, |run| {
            let world = &run.cluster.world;
            world.status(node).and_then(|status| status.recovering) >= Some(written)
                && (world.process(node))
                    .is_some_and(|process| process.inputs == 0 && process.log.is_done())
        });
        if knows && !spared.is_empty() {
            self.cluster.kill(leader);
            if draw.percent(50) {
                self.waste_a_term(node);
            }
            self.restart(node, None);
            self.reconnect(spared);
            self.wait(30, |run| run.cluster.leader().is_some());
            match self.cluster.leader() {
                Some(next) if self.cluster.status(next).last.index <= written => {
                    let text = "a node that knew of its loss elects a leader without it";
                    self.insist(Invariant::LeaderCompleteness, text);
                }
                None if !lag => self.insist(
                    Invariant::ElectsLeader,
                    "a recovering node prevents every election",
                ),
                Some(_) | None => {}
            }
            self.start(leader);
        }
        self.reconnect(&[node]);
        self.reconnect(spared);
    }

    /// Loses all votes until a node has stored a later term, which then has no leader.
    fn waste_a_term(&mut self, node: NodeId) {
        self.cluster
            .hold(|envelope| matches!(envelope.body, Body::VoteReply { .. }));
        let has_voted = |run: &mut Self| {
            let vote = run
                .cluster
                .find_held(|envelope| envelope.from.member.node == node);
            vote.is_some()
        };
        if self.wait(8, has_voted) {
            self.hit("leaderless-term");
        }
        self.cluster.end_holding();
    }

    /// Checks that a transfer without a target avoids priority 0 (V1), and that changes of leader die down while the
    /// disk of the preferred node is slower than an election (V4).
    pub(super) fn prefer_in_vain(&mut self) {
        let cast = self.cast().filter(|_| !self.plan.priorities.is_empty());
        let Some((leader, follower, mut others)) = cast else {
            return;
        };
        let priorities = self.plan.priorities.clone();
        let has_spare = !others.is_empty();
        let priority = |node: NodeId| priorities[place(node)];
        others.push(follower);
        let best = others.into_iter().map(priority).max();
        self.cluster
            .order(leader, AdminCommand::Transfer { to: None });
        self.wait(1, |run| {
            run.cluster.leader().is_some_and(|next| next != leader)
        });
        let next = self.cluster.world.leader();
        let Some((next, before)) = next.filter(|(next, _)| *next != leader) else {
            return;
        };
        if priority(next) == 0 && best > Some(0) {
            let text = "a transfer without a target prefers priority 0";
            self.report(Invariant::ElectsLeader, text);
        } else if has_spare && best < Some(priority(leader)) {
            self.cluster
                .set_disk_lag(leader, Span(self.longest_timeout().0 * 5 / 4));
            self.wait(SLOW_TIMEOUTS, |_| false);
            if self.cluster.status(next).term.0 > before.0 + SLOW_TERMS {
                let text = "changes of leader do not die down beside a slow disk";
                self.report(Invariant::NoNeedlessTerms, text);
            }
            self.cluster.set_disk_lag(leader, Span(0));
            self.wait(8, |_| false);
        }
    }

    /// In some runs, adds a last fault to a cluster that can spare a node.
    pub(super) fn end_with_a_fault(&mut self) {
        self.cluster.links.mend_all();
        self.wait(8, Self::has_converged);
        let Some((leader, follower, _)) = self.cast().filter(|(.., spared)| !spared.is_empty())
        else {
            return;
        };
        let mut draw = Draw::new(self.plan.seed, PATTERNS);
        match draw.below(5) {
            0 if self.plan.has_orders() => {
                let restart = match (draw.percent(50), draw.percent(50)) {
                    (true, _) => Restart::Forgetting,
                    (false, true) => Restart::OfAll,
                    (false, false) => Restart::None,
                };
                self.damage_state(leader, follower, restart);
            }
            1 if self.plan.profile != Profile::Quiet => {
                self.fail_after_a_repeated_read(leader, follower);
            }
            2 | 3 if self.plan.has_orders() => self.attach_despite_failovers(follower, &mut draw),
            4 if self.plan.profile != Profile::Quiet => {
                self.delay_across_a_restart(leader, follower)
            }
            _ => {}
        }
    }

    /// Delivers a reply of a follower's earlier boot between two copies of a command that it has forwarded since (I16).
    fn delay_across_a_restart(&mut self, leader: NodeId, follower: NodeId) {
        self.cluster.hold(move |envelope| {
            (envelope.from.member.node, envelope.to.node) == (follower, leader)
        });
        let reply = self.wait_for_held(|body| matches!(body, Body::HeartbeatReply { .. }));
        self.restart(follower, None);
        self.wait(1, |run| {
            let status = run.cluster.world.status(follower);
            status.is_some_and(|status| status.leader.is_some())
        });
        let op = self.next_command();
        self.ask(follower, op);
        let command = self.wait_for_held(|body| matches!(body, Body::ForwardProposals { .. }));
        if let Some((reply, command)) = reply.zip(command) {
            self.hit("late-reply");
            for message in [command, reply, command] {
                self.cluster.deliver_held(message);
            }
        }
        self.cluster.end_holding();
        self.wait(4, |_| false);
    }

    /// Waits until such a message is kept back, and returns its number.
    fn wait_for_held(&mut self, is_meant: impl Fn(&Body) -> bool) -> Option<usize> {
        let find = |run: &Self| run.cluster.find_held(|envelope| is_meant(&envelope.body));
        self.wait(1, |run| find(run).is_some());
        find(self)
    }

    /// Loses the first reply to a read of a follower, and kills the leader right after the second one. The follower is
    /// elected late, and pauses until its first heartbeat is due. It then still has the ticket of the read (I15, I20).
    fn fail_after_a_repeated_read(&mut self, leader: NodeId, follower: NodeId) {
        let heartbeat = self.plan.options.heartbeat_interval;
        self.cluster.healthy_delay = Span(heartbeat.0 / 100);
        // A node that remembers earlier trouble keeps its table of requests.
        self.restart(follower, None);
        self.wait(2, |_| false);
        self.cut(&[(leader, follower)]);
        let read = self.next_request(|_, request| matches!(request, Request::Query(_)));
        self.ask(follower, read);
        self.run_until(self.cluster.now() + heartbeat, |_| false);
        self.reconnect(&[follower]);
        self.wait(2, |run| run.judge().requests.open().count() == 0);
        self.cluster.kill(leader);
        self.disconnect(&self.cluster.nodes());
        self.wait(2, |_| false);
        self.cluster.links.mend_all();
        self.cluster.healthy_delay = self.slow_delay();
        self.cluster
            .order(follower, AdminCommand::Transfer { to: Some(follower) });
        self.wait(2, |run| run.cluster.leader() == Some(follower));
        self.cluster.pause(follower, self.cluster.now() + heartbeat);
        self.wait(2, |_| false);
    }

    /// Damages the state of the leader and replaces another voter. Once the damage is known, the leader must hand over
    /// (I19), and its state must reach no other node (I14), also after a restart.
    fn damage_state(&mut self, wrong: NodeId, node: NodeId, restart: Restart) {
        // A member that lags has no part in the verdict, and may fetch the damaged state before there is one.
        if !self.has_converged()
            || self.cluster.world.is_calling(wrong)
            || self
                .cluster
                .world
                .setup
                .hooks
                .fresh()
                .canonical_image()
                .is_none()
        {
            return;
        }
        self.note("the state of the leader is damaged");
        self.judge_mut().damaged = Some(wrong);
        if let Some(replica) = self.cluster.world.replica(wrong) {
            replica.unchecked_machine().is_damaged.set(true);
        }
        self.cluster.world.stores_verdicts = restart != Restart::Forgetting;
        if restart != Restart::None {
            // The damage outlasts the restart in a snapshot that is as recent as any other.
            for node in self.cluster.nodes() {
                if self.cluster.is_running(node) {
                    self.cluster.snapshot(node);
                }
            }
            self.wait(1, |_| false);
        }
        self.cluster.compare_states(self.longest_timeout());
        let is_known = |run: &mut Self| {
            let replica = run.cluster.world.replica(wrong);
            replica.is_some_and(Replica::is_wrong)
        };
        if !self.wait(8, is_known) {
            let text = "comparisons do not find a wrong state";
            return self.require(false, Invariant::EqualLogsEqualStates, text);
        }
        self.hit("wrong-state");
        if !self.wait(8, |run| {
            run.cluster.leader().is_some_and(|next| next != wrong)
        }) {
            let text = "a node whose state is known to be wrong goes on leading";
            self.report(Invariant::EqualLogsEqualStates, text);
        } else if restart == Restart::OfAll {
            self.restart_all_beside(wrong);
        } else if self.cluster.leader() != Some(node) {
            // While it serves, it cannot be removed if the wrong node is then needed for a
            // majority.
            self.cluster.kill(node);
            self.wait(2, |_| false);
            self.carry_out(AdminCommand::Remove { node });
            self.start(node);
            // The checker compares the state that the new member restores with the committed log.
            self.reset(node);
            self.wait(2, |_| false);
            if restart == Restart::Forgetting {
                self.offer_snapshots_of(wrong, node);
            }
            self.carry_out(AdminCommand::Add { node });
        }
    }

    /// Restarts all nodes, and checks that a wrong one knows its verdict before it hears from any other.
    fn restart_all_beside(&mut self, wrong: NodeId) {
        let is_wrong = |run: &Self| run.cluster.world.replica(wrong).map(Replica::is_wrong);
        // No verdict survives a kill during its write.
        self.wait(8, |run| {
            let process = run.cluster.world.process(wrong);
            process.is_none_or(|process| process.log.is_done())
        });
        // The snapshot of another node may have replaced its state.
        if is_wrong(self) != Some(true) {
            return;
        }
        self.hit("recalled-verdict");
        for node in self.cluster.nodes() {
            if self.cluster.is_running(node) {
                self.restart(node, None);
            }
        }
        if is_wrong(self) == Some(false) {
            let text = "a node whose state is known to be wrong serves after a restart";
            self.report(Invariant::EqualLogsEqualStates, text);
        }
        self.wait(4, |_| false);
    }

    /// Restarts a wrong node, and begins to add another one. Reminders, and offers of other snapshots than its own, are lost.
    fn offer_snapshots_of(&mut self, wrong: NodeId, node: NodeId) {
        let Some(leader) = self.cluster.leader().filter(|leader| *leader != wrong) else {
            return;
        };
        self.hit("forgotten-verdict");
        self.cluster.hold(move |envelope| {
            let is_verdict = matches!(
                envelope.body,
                Body::StateWrong { .. } | Body::StateHash { .. }
            );
            (is_verdict && envelope.to.node == wrong) || offers_another_source(envelope, wrong)
        });
        self.restart(wrong, None);
        self.upgrade_joiner(node);
        self.cluster.order(leader, AdminCommand::Add { node });
        // Without the wrong node's answers, a leader of two voters steps down.
        self.wait(2, |run| run.cluster.leader() != Some(leader));
        self.cluster.end_holding();
    }
}

fn offers_another_source(envelope: &Envelope, node: NodeId) -> bool {
    matches!(envelope.body, Body::InstallSnapshot { source, .. } if source.node != node)
}
