//! Disks that fill up under load, each at a random moment, and stay full.
//!
//! Invariant: a full disk is no dead end. Nodes start, elect a leader and answer queries, hosts delete replicas, and commands
//! are committed again once there is space.

use raft_core::collections::sort;
use raft_core::{ClusterId, DiskHealth, GroupId, Index, NodeId, RoleKind, Span};

use super::{COMMAND_OVERHEAD_BYTES, REQUESTS_SEARCHED};
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::plan::FULL_DISKS;
use crate::simulation::run::Run;
use crate::workload::Request;
use crate::workload::machine::{Machine, padded_op};
use crate::world::Deletion;

/// The commands after which a run goes on, even if some log still has space in its files.
const COMMANDS_MAX: u64 = 300;

/// The most free bytes at the moment when a disk gets its limit.
const ROOM_BYTES_MAX: u64 = 40_000;

/// The least size of a file of the reserve. Otherwise it is as large as a segment of these runs.
const RESERVE_FILE_BYTES_MIN: u64 = 8 << 10;

/// The commands of half such a file that exceed two segments and the files that commands may take.
const BACKLOG_COMMANDS: u64 = 12;

/// The commands that a follower stores before its disk is full. Its state machine hangs in the first.
const STORED_COMMANDS: u64 = 4;

/// The files of the reserve for which a single command is too large.
const LARGE_COMMAND_FILES: u64 = 3;

/// Large commands take at most this part of an election timeout on the network, all together.
const TRANSMISSION_DIVISOR: u64 = 4;

/// The longest election timeouts until a query is answered. Several leaders in a row may have logs that the others cannot store.
const QUERY_TIMEOUTS: u64 = 60;

impl<S: Machine + 'static> Run<S> {
    /// In some runs, fills all disks of a healed cluster, and checks the way out. Returns whether it did.
    pub(super) fn outlast_full_disks(&mut self) -> bool {
        let mut draw = Draw::new(self.plan.seed, FULL_DISKS);
        let is_large = self.takes_large_commands();
        let percent = if is_large { 50 } else { 20 };
        let mut is_whole = self.plan.profile.is_swarm() && draw.percent(percent);
        self.in_each_group(|run| is_whole &= run.is_whole());
        if !is_whole {
            return false;
        }
        self.note("all disks fill up");
        self.hit("all-disks-full");
        match draw.below(5) {
            _ if !is_large => self.fill_disks(&mut draw),
            _ if self.applies_from_disk() => self.fill_behind_state_machine(&mut draw),
            0 => self.fill_under_backlog(&mut draw),
            1 => self.fill_during_election(),
            2 => self.fill_after_start(),
            _ => self.fill_disks(&mut draw),
        }
        // The restarts and elections below may hide a dead end.
        self.in_each_group(Self::answer_a_query);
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
        let is_sound = !self.judge().lenient && self.damaged().harmed.is_empty();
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

    fn reserve_file_bytes(&self) -> u64 {
        RESERVE_FILE_BYTES_MIN.max(self.plan.wal_options.segment_bytes)
    }

    /// Returns whether this is a cluster of servers whose options and network allow commands above
    /// the size of the reserve.
    fn takes_large_commands(&self) -> bool {
        let options = &self.plan.options;
        let bytes = BACKLOG_COMMANDS * self.reserve_file_bytes() / 2;
        let takes = bytes * self.plan.network.nanos_per_byte * self.plan.servers();
        // Under a quota, the reserve does not cover a write above the size of a segment.
        !self.cluster.world.is_hosted()
            && !self.plan.disk_traits().has_quota
            && bytes + COMMAND_OVERHEAD_BYTES <= options.command_bytes_max
            && takes <= options.election_timeout.0 / TRANSMISSION_DIVISOR
    }

    /// Sends a command of the workload that takes so many more bytes.
    fn ask_large(&mut self, node: NodeId, padding_bytes: u64) {
        let numbers = self.last_op + 1..=self.last_op + REQUESTS_SEARCHED;
        let mut ops = numbers.map(|number| (number, padded_op(number, padding_bytes)));
        if let Some((number, op)) = ops.find(|(_, op)| self.is_acceptable(&self.request(*op))) {
            self.last_op = number;
            self.ask(node, op);
        }
    }

    fn take_all_room(&mut self) {
        for node in self.cluster.nodes() {
            self.set_room(node, Some(0));
        }
    }

    /// Gives the leader more commands at once than the reserves can take. Then an operator may add
    /// a member, whose entry waits behind them.
    fn fill_under_backlog(&mut self, draw: &mut Draw) {
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        self.hit("backlog-above-reserve");
        self.take_all_room();
        for _ in 0..BACKLOG_COMMANDS {
            self.ask_large(leader, self.reserve_file_bytes() / 2);
        }
        self.wait(2, |_| false);

        let is_blank = |node: &NodeId| {
            let status = self.cluster.world.status(*node);
            status.is_some_and(|status| status.identity.cluster == ClusterId::NONE)
        };
        let spare = self.cluster.nodes().into_iter().find(is_blank);
        if let Some(node) = spare.filter(|_| draw.percent(70)) {
            self.hit("change-on-full-disks");
            self.upgrade_joiner(node);
            self.cluster.order(leader, AdminCommand::Learner { node });
            self.wait(2, |_| false);
        }
    }

    /// Returns whether state machines fall behind, and then get their entries from the disk.
    fn applies_from_disk(&self) -> bool {
        let tail_bytes_max = self.plan.options.tail_bytes_max;
        self.plan.slow_calls() > Span(0) && tail_bytes_max < self.reserve_file_bytes()
    }

    /// Fills the disk of a follower while the others commit. It then has to apply stored entries,
    /// and later ones without space.
    fn fill_behind_state_machine(&mut self, draw: &mut Draw) {
        let Some((leader, follower, _)) = self.cast() else {
            return;
        };
        self.hit("full-behind-state-machine");
        let timeout = self.plan.options.election_timeout;
        let resumes = self.cluster.now() + timeout.times(STORED_COMMANDS + BACKLOG_COMMANDS);
        self.cluster.hangs(follower).calls = resumes;
        for sent in 0..STORED_COMMANDS + BACKLOG_COMMANDS {
            if sent == STORED_COMMANDS {
                self.set_room(follower, Some(0));
            }
            self.ask_large(leader, self.reserve_file_bytes() / 2);
            self.run_until(self.cluster.now() + Span(draw.below(timeout.0)), |_| false);
        }
        self.run_until(resumes, |_| false);
        self.wait(2, |_| false);
        self.take_all_room();
    }

    /// Lets a command wait at a candidate, so that it follows the first entry of the next leader.
    /// Only the former leader can store it, so no shorter log wins against them.
    fn fill_during_election(&mut self) {
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        self.take_all_room();
        self.set_room(leader, None);
        self.cluster.order(leader, AdminCommand::StepDown);
        self.wait(4, |run| run.candidate().is_some());
        if let Some(candidate) = self.candidate() {
            self.hit("large-command-at-candidate");
            self.ask_large(candidate, LARGE_COMMAND_FILES * self.reserve_file_bytes());
            self.wait(2, |_| false);
        }
    }

    fn candidate(&self) -> Option<NodeId> {
        self.cluster.nodes().into_iter().find(|node| {
            let status = self.cluster.world.status(*node);
            status.is_some_and(|status| status.role == RoleKind::Candidate)
        })
    }

    /// Restarts all nodes after a command above the size of a segment, which their starts copy. The
    /// disks fill up before the next election.
    fn fill_after_start(&mut self) {
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        self.hit("start-after-large-command");
        let before = self.cluster.status(leader).last.index;
        self.ask_large(leader, self.reserve_file_bytes());
        // An idle log soon notes that its last write is synced, and a start copies nothing then.
        let mut killed = Vec::new();
        self.wait(2, |run| {
            for node in run.cluster.nodes() {
                let status = run.cluster.world.status(node);
                if status.is_some_and(|status| status.durable > before) {
                    run.cluster.kill(node);
                    killed.push(node);
                }
            }
            false
        });
        for node in killed {
            self.start(node);
        }
        self.take_all_room();
    }

    /// Restarts all nodes or one, lets the leaders step down, or does nothing.
    fn disturb(&mut self, draw: &mut Draw) {
        match draw.below(5) {
            0 => self.restart_on_full_disks(self.cluster.nodes(), draw),
            1 => self.restart_on_full_disks(vec![self.any_node(draw)], draw),
            2 => self.restart_on_full_disks(Vec::from_iter(self.cluster.leader()), draw),
            3 => self.in_each_group(|run| {
                if let Some(leader) = run.cluster.leader() {
                    run.cluster.order(leader, AdminCommand::StepDown);
                }
            }),
            _ => {}
        }
    }

    fn restart_on_full_disks(&mut self, mut running: Vec<NodeId>, draw: &mut Draw) {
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
        if self.find_request(is_query).is_none() {
            return;
        }
        let before = self.judge().requests.read;
        let is_answered = |run: &mut Self| run.judge().requests.read > before;
        let mut timeouts = 0;
        let committed = self.judge().commit_index();
        while timeouts < QUERY_TIMEOUTS {
            if self.has_split_logs() {
                return;
            }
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

    /// Whether the voters are two halves, and each log of one is longer than all of the other. Only
    /// the longer logs can win an election, and a majority may have no space for them.
    fn has_split_logs(&self) -> bool {
        let world = &self.cluster.world;
        // A node that was removed may have an old configuration.
        let statuses = world.nodes().filter_map(|node| world.status(node));
        let Some(latest) = statuses.max_by_key(|status| status.commit_index) else {
            return false;
        };
        let voters = latest.configuration.voters.iter();
        let mut ends =
            Vec::from_iter(voters.map(|voter| world.group.judge.durable_index(voter.node)));
        sort(&mut ends);
        let half = ends.len() / 2;
        half > 0 && ends.len() == 2 * half && ends[half - 1] < ends[half]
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
