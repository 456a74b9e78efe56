//! Disks that fill up under load, each at a random moment, and stay full.
//!
//! Invariant: a full disk is no dead end. Nodes start, elect a leader and answer queries, hosts delete replicas, and commands
//! are committed again once there is space.

use raft_core::{DiskHealth, GroupId, Index, NodeId, Span};

use crate::base::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::plan::FULL_DISKS;
use crate::simulation::run::Run;
use crate::workload::Request;
use crate::workload::machine::Machine;
use crate::world::Deletion;

/// The commands after which a run goes on, even if some log still has space in its files.
const COMMANDS_MAX: u64 = 300;

/// The most free bytes at the moment when a disk gets its limit.
const ROOM_BYTES_MAX: u64 = 40_000;

/// The longest election timeouts until a query is answered. Several leaders in a row may have logs that the others cannot store.
const QUERY_TIMEOUTS: u64 = 60;

impl<S: Machine + 'static> Run<S> {
    /// In some runs, fills all disks of a healed cluster, and checks the way out. Returns whether it did.
    pub(super) fn outlast_full_disks(&mut self) -> bool {
        let mut draw = Draw::new(self.plan.seed, FULL_DISKS);
        let mut is_whole = self.plan.profile.is_swarm() && draw.percent(20);
        self.in_each_group(|run| is_whole &= run.is_whole());
        if !is_whole {
            return false;
        }
        self.note("all disks fill up");
        self.hit("all-disks-full");
        self.fill_disks(&mut draw);
        for _ in 0..draw.between(1, 3) {
            self.disturb(&mut draw);
            self.in_each_group(Self::answer_a_query);
        }
        if self.cluster.world.is_hosted() {
            self.in_group(self.any_group(&mut draw), Self::delete_a_follower);
        }
        self.note("all disks have space again");
        for node in self.cluster.nodes() {
            self.set_room(node, None);
        }
        self.in_each_group(|run| {
            // New commands would time out behind those that have waited for space. A long backlog may outlast this wait, so only
            // the commit of a new command is required, which implies theirs.
            run.patiently(Self::leader_has_committed_all);
            let commits = run.commits_something(&run.cluster.nodes());
            let text = "the disks have space again, but no command is committed";
            run.require(commits, Invariant::FullDisksHaveAWayOut, text);
        });
        true
    }

    /// Whether all voters of the selected group run and have caught up.
    fn is_whole(&mut self) -> bool {
        let is_sound = !self.cluster.world.judge.lenient && self.harmed.is_empty();
        is_sound
            && self.patiently(Self::has_converged)
            && (self.electorate()).is_some_and(|all| all.others.len() + 1 == all.voters)
    }

    fn any_group(&self, draw: &mut Draw) -> GroupId {
        GroupId(draw.below(self.cluster.groups().count() as u64))
    }

    fn any_node(&self, draw: &mut Draw) -> NodeId {
        NodeId(draw.between(1, self.plan.servers()))
    }

    /// Sends commands, and limits each disk after a random one of them.
    fn fill_disks(&mut self, draw: &mut Draw) {
        let nodes = self.cluster.nodes();
        let moments: Vec<u64> = nodes.iter().map(|_| draw.below(30)).collect();
        let pause = self.plan.options.heartbeat_interval.0 / 4;
        for sent in 0..COMMANDS_MAX {
            for (node, _) in nodes.iter().zip(&moments).filter(|(_, at)| **at == sent) {
                let room = draw.pick(&[0, ROOM_BYTES_MAX / 10, ROOM_BYTES_MAX]);
                self.set_room(*node, Some(draw.below(room + 1)));
            }
            let group = self.any_group(draw);
            let node = self.any_node(draw);
            self.in_group(group, |run| {
                let op = run.next_command();
                run.ask(node, op);
            });
            self.run_until(self.cluster.now() + Span(draw.below(pause)), |_| false);
        }
    }

    /// Restarts all nodes, lets the leaders step down, or does nothing.
    fn disturb(&mut self, draw: &mut Draw) {
        match draw.below(3) {
            0 => self.restart_on_full_disks(draw),
            1 => self.in_each_group(|run| {
                if let Some(leader) = run.cluster.leader() {
                    run.cluster.order(leader, AdminCommand::StepDown);
                }
            }),
            _ => {}
        }
    }

    fn restart_on_full_disks(&mut self, draw: &mut Draw) {
        let mut running = self.cluster.nodes();
        running.retain(|node| self.cluster.is_up(*node));
        for node in &running {
            if draw.percent(50) {
                self.cluster.lose_power_with(*node, draw.number());
            } else {
                self.cluster.kill(*node);
            }
        }
        for node in running {
            self.start(node);
            let text = format!("node {node} does not start on its full disk");
            self.require(
                self.cluster.is_up(node),
                Invariant::FullDisksHaveAWayOut,
                &text,
            );
        }
    }

    /// Checks that some node of the selected group answers a linearizable query.
    fn answer_a_query(&mut self) {
        let is_query = |_: &Self, request: &_| matches!(request, Request::Query(_));
        let nodes = self.cluster.nodes();
        // A node that was removed may have an old configuration.
        let committed = |node: &&NodeId| {
            self.cluster
                .world
                .status(**node)
                .map(|status| status.commit_index)
        };
        let latest = nodes.iter().max_by_key(committed);
        let voters = latest.map(|node| self.voters_of(*node).len());
        // With an even number, the shortest log that can win may be longer than a majority can store.
        if voters.is_some_and(|count| count % 2 == 0) || self.find_request(is_query).is_none() {
            return;
        }
        let before = self.cluster.world.judge.requests.read;
        let is_answered = |run: &mut Self| run.cluster.world.judge.requests.read > before;
        let mut timeouts = 0;
        let committed = self.cluster.world.judge.commit_index();
        while timeouts < QUERY_TIMEOUTS {
            let applied = self.most_applied();
            for node in &nodes {
                let op = self.next_request(is_query);
                self.ask(*node, op);
            }
            if self.wait(1, is_answered) {
                let is_full = |node: &NodeId| {
                    let status = self.cluster.world.status(*node);
                    status.is_some_and(|status| status.disk == DiskHealth::Full)
                };
                if nodes.iter().any(is_full) {
                    self.hit("query-on-full-disks");
                }
                return;
            }
            // A slow state machine may still work off the commands that filled the disks.
            timeouts += u64::from(self.most_applied() <= applied || applied >= committed);
        }
        let text = "all nodes run on full disks, and none answers a query";
        self.require(false, Invariant::FullDisksHaveAWayOut, text);
    }

    fn most_applied(&self) -> Index {
        let nodes = self.cluster.nodes().into_iter();
        let statuses = nodes.filter_map(|node| self.cluster.world.status(node));
        statuses
            .map(|status| status.last_applied)
            .max()
            .unwrap_or_default()
    }

    /// Deletes a replica of the selected group without which it can go on.
    fn delete_a_follower(&mut self) {
        let Some((.., spared)) = self.cast() else {
            return;
        };
        // Its leader may have needed this store, of all that have space for its log.
        if let Some(node) = spared.first().copied()
            && self.delete(node, Deletion::Forced)
        {
            let is_gone = self.patiently(|run| !run.cluster.world.has_store(node));
            let text = format!("host {node} does not delete a replica on its full disk");
            self.require(is_gone, Invariant::FullDisksHaveAWayOut, &text);
        }
    }
}
