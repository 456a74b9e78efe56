//! Time limits for operations of a healthy cluster (V3, V7).
//!
//! Invariant: a limit is computed from message delays, sync times and transfer times, never from measurements.

use raft_core::replica::{Command as _, Receiving};
use raft_core::{Index, NodeId, Span, Time};

use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::simulation::run::Run;
use crate::workload::machine::Machine;

/// The number of message delays in a leadership transfer: the target receives missing entries and the request to
/// take over, and then requests and receives votes.
const WAYS: u64 = 5;
/// The number of snapshots that a follower may need under load.
const SNAPSHOTS: u64 = 3;
/// The number of entries written during a transfer.
const ENTRIES: u64 = 3;

impl<S: Machine + 'static> Run<S> {
    /// Returns the leader, a follower of the smallest majority, and the followers that this majority does not need.
    pub(super) fn cast(&self) -> Option<(NodeId, NodeId, Vec<NodeId>)> {
        let electorate = self.electorate().filter(|_| !self.is_over())?;
        let leader = electorate.leader;
        let mut others = electorate.others;
        let needed = electorate.voters / 2;
        let spared = others.split_off(needed.min(others.len()));
        let follower = *others.first()?;
        (others.len() == needed).then_some((leader, follower, spared))
    }

    /// Returns a delay so long that a heartbeat becomes due between a request to take over and the vote request.
    pub(super) const fn slow_delay(&self) -> Span {
        Span(self.plan.options.heartbeat_interval.0 * 3 / 5)
    }

    /// Checks that a leadership transfer with slow messages completes in time if it needs every vote of the smallest
    /// majority, including the old leader's.
    pub(super) fn hand_over_in_time(&mut self) {
        let options = &self.plan.options;
        let way = self.slow_delay().0;
        let network = &self.plan.network;
        let sync = 2 * (network.sync_max + network.batch_max);
        let allowed = Span(WAYS * (way + sync));
        let Some((leader, to, spared)) = self.cast() else {
            return;
        };
        if allowed >= options.election_timeout {
            return;
        }
        self.disconnect(&spared);
        self.cluster.healthy_delay = Span(way);
        self.wait(4, |_| false);
        // Only a preferred node has a reason to take over.
        let has_stayed = self.cluster.leader() == Some(leader);
        let is_excused = !self.plan.priorities.is_empty();
        let text = "a leader with the smallest majority loses its leadership";
        self.require(has_stayed || is_excused, Invariant::NoNeedlessTerms, text);
        // The limit has no time for entries in flight, such as those of deadlines.
        if !has_stayed || !self.leader_has_committed_all() {
            return;
        }
        self.cluster
            .order(leader, AdminCommand::Transfer { to: Some(to) });
        let end = self.cluster.now() + allowed;
        let is_done = self.run_until(end, |run| run.cluster.leader() == Some(to));
        let text = format!(
            "leadership is not transferred to node {to} within {WAYS} message delays and syncs"
        );
        self.require(is_done, Invariant::OutcomesInTime, &text);
    }

    /// With slow snapshot transfers, disconnects a follower until its next entry is compacted, and waits until it
    /// receives a snapshot. Returns the leader, the follower and the transfer.
    fn starve(&mut self) -> Option<(NodeId, NodeId, Receiving)> {
        let (leader, _, spared) = self.cast().filter(|_| self.plan.has_long_transfers())?;
        let follower = *spared.first()?;
        self.disconnect(&[follower]);
        let lacks = self.last_of(follower).next();
        let pause = Span(self.plan.options.heartbeat_interval.0);
        let end = self.cluster.now() + self.patience();
        let is_written_past = self.write_every(pause, leader, end, |run| {
            let status = run.cluster.world.status(leader);
            status.is_some_and(|status| status.first > lacks)
        });
        self.reconnect(&[follower]);
        let is_sent_one = is_written_past
            && self.write_every(pause, leader, end, |run| {
                run.cluster.world.receiving(follower).is_some()
            });
        let receiving = self.cluster.world.receiving(follower);
        Some((leader, follower, receiving.filter(|_| is_sent_one)?))
    }

    fn last_of(&self, node: NodeId) -> Index {
        let status = self.cluster.world.status(node);
        status.map_or(Index(0), |status| status.last.index)
    }

    /// Checks that a follower catches up after receiving a snapshot, although newer ones are taken in the meantime.
    pub(super) fn catch_up_under_load(&mut self) {
        let Some((leader, follower, receiving)) = self.starve() else {
            return;
        };
        let options = &self.plan.options;
        let timeouts = receiving.total.div_ceil(options.snapshot_bytes_per_timeout) + 2;
        let transfer = timeouts * options.election_timeout.0;
        let end = self.cluster.now() + Span(SNAPSHOTS * transfer);
        let op_before = self.last_op;
        let is_there = self.write_every(Span(transfer / ENTRIES), leader, end, |run| {
            run.last_of(follower) >= run.last_of(leader)
        });

        // No follower catches up with a log that grows faster than a snapshot travels. The other half is for the headers of entries.
        let is_outrun = ENTRIES * self.largest_command_since(op_before) > receiving.total / 2;
        if !is_there && !is_outrun && !self.is_over() && self.cluster.leader() == Some(leader) {
            let text = format!(
                "node {follower} had time to receive {SNAPSHOTS} snapshots, each faster than the log grew, but did not \
                 catch up"
            );
            self.report(Invariant::FollowersCatchUp, &text);
        }
    }

    /// Returns the size of the largest command that was sent after this request.
    fn largest_command_since(&self, op_before: u64) -> u64 {
        let requester = &*self.cluster.world.group.requester;
        let asked = (op_before + 1..=self.last_op).filter_map(|op| requester.request(op));
        let sizes = asked.filter_map(|request| Some(request.command()?.encode().len() as u64));
        sizes.max().unwrap_or(0)
    }

    /// Lets a follower leave its cluster after it received a snapshot, but before the snapshot is verified. It must
    /// not install anything from the old cluster (I14).
    pub(super) fn leave_while_receiving(&mut self) {
        let Some((_, follower, _)) = self.starve() else {
            return;
        };
        let is_whole = self.patiently(|run| run.cluster.world.verifies(follower));
        let has_arrived = is_whole || self.has_converged();
        let text = format!("the snapshot for node {follower} does not arrive");
        self.require(has_arrived, Invariant::FollowersCatchUp, &text);
        if is_whole && self.cluster.world.may_leave(follower) {
            self.cluster.order(follower, AdminCommand::Solo);
            self.wait(1, |_| false);
        }
    }

    /// Writes an entry after each pause, until a condition holds or the time ends. Repeated commands and clock
    /// entries count as well, so the next command waits for them.
    fn write_every(
        &mut self,
        pause: Span,
        node: NodeId,
        end: Time,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> bool {
        let begin = self.cluster.now();
        let before = self.last_of(node).0;
        let mut asked = begin;
        self.run_until(end, |run| {
            let now = run.cluster.now();
            let written = run.last_of(node).0.saturating_sub(before);
            if now >= asked && now >= begin + Span(pause.0 * written) {
                asked = now + pause;
                let op = run.next_command();
                run.ask(node, op);
            }
            holds(run)
        })
    }
}
