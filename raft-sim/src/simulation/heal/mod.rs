//! Progress of a cluster after its faults end, and the time that it may take (V1 to V7).
//!
//! Invariant: the limits depend on the options and on the length of the longest log, never on measured time.

mod faults;
mod faulty_hosts;
mod full_disks;
mod groups;
mod large_state;
mod leaders;
mod majority;
mod members;
mod procedures;
mod remote_operator;
mod times;

use raft_core::replica::Command as _;
use raft_core::{EntryId, Index, Member, NodeId, Span, Status, Term, Time};

use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::simulation::agenda::Act;
use crate::simulation::run::Run;
use crate::workload::Request;
use crate::workload::answers::RequestOf;
use crate::workload::machine::{Machine, place};
use crate::world::TRUE_RATE;

/// The number of election timeouts that a healed cluster has to elect a leader and commit.
const ELECTION_TIMEOUTS: u64 = 30;

/// The most repetitions of the usual wait for a leader that loses messages. Retries of clients could feed its log without end.
const LOSSY_WAITS_MAX: u64 = 100;

/// The longest duration of a call of a state machine in a healed cluster.
const QUICK_CALLS: Span = Span(100_000);

/// The maximum size of three snapshots with an image of at most `SMALL_IMAGE_BYTES` and at most `FEW_SESSIONS` sessions.
const SNAPSHOT_BYTES: u64 = 3_000;
const SMALL_IMAGE_BYTES: u64 = 300;
const FEW_SESSIONS: u64 = 8;
/// More than a session takes in a snapshot.
const SESSION_BYTES: u64 = 100;
/// The most election timeouts that a run waits for the transfers of larger images.
const TRANSFER_TIMEOUTS_MAX: u64 = 1_000;

/// More than replicas and the simulator add to a command.
const COMMAND_OVERHEAD_BYTES: u64 = 100;

/// The number of requests among which a run looks for one of some kind.
const REQUESTS_SEARCHED: u64 = 1_000;

/// The voters of the leader's configuration.
pub(super) struct Electorate {
    pub(super) leader: NodeId,
    /// The number of voters.
    pub(super) voters: usize,
    /// The other voters whose stores are neither lost nor emptied.
    pub(super) others: Vec<NodeId>,
}

impl<S: Machine + 'static> Run<S> {
    /// Heals a majority, keeps all other faults, and checks that the majority elects a leader and commits.
    pub(super) fn heal_core(&mut self) {
        self.check_outcomes();
        let core = self.majority();
        self.note("a majority heals, and all other faults remain");
        self.heal(&core);
        let mut cut = self.plan.cut.clone();
        cut.retain(|(from, to)| !(core.contains(from) && core.contains(to)));
        self.cut(&cut);
        let elected = self.wait(ELECTION_TIMEOUTS, |run| {
            let leader = run.cluster.world.leader();
            leader.is_some_and(|(node, term)| run.is_followed(node, term))
        });
        // Commands of operators that were sent earlier may still take effect, and may need other nodes.
        // `heal_all` then requires the same with those nodes.
        let owed = |run: &Self| !run.is_over() && run.needs_nobody_but(&core);
        if !elected && owed(self) {
            let text = "a majority healed, but no majority follows a leader";
            self.report(Invariant::ElectsLeader, text);
        }
        let committed = self.leader_commits_its_log(&core);
        if !committed && owed(self) {
            let text = "a majority healed, but its leader does not commit its log";
            self.report(Invariant::CommitsProposals, text);
        }
        if !self.commits_new_proposal(&core) && owed(self) {
            let text = "the healed majority does not commit any new proposal";
            self.report(Invariant::CommitsProposals, text);
        }
    }

    /// Whether the leader commits its whole log in time.
    ///
    /// The usual limit allows a round trip for each entry. A leader outside the healed majority may lose messages by chance and
    /// stay, and each loss costs it a heartbeat. It gets more time while a majority gets an entry in each election timeout on
    /// average. The commit index does not show that: it stands still while entries of earlier terms are copied.
    fn leader_commits_its_log(&mut self, healed: &[NodeId]) -> bool {
        for _ in 0..LOSSY_WAITS_MAX {
            let timeouts = self.patience().0 / self.plan.options.election_timeout.0;
            let least = Index(self.replicated_index().0 + timeouts);
            if self.patiently(Self::leader_has_committed_all) {
                return true;
            }
            if !self.has_lossy_leader(healed) || self.replicated_index() < least {
                return false;
            }
        }
        false
    }

    /// Whether a new proposal to the healed nodes commits. A leader that loses messages may commit
    /// more slowly than the proposal is repeated, so that each reply comes after its timeout.
    fn commits_new_proposal(&mut self, healed: &[NodeId]) -> bool {
        let before = self
            .leader_status()
            .map(|status| (status.term, status.last));
        if self.commits_something(healed) {
            return true;
        }
        let has_committed = |(status, (term, last)): (Status<'_>, (Term, EntryId))| {
            status.term == term && status.commit_index > last.index
        };
        self.has_lossy_leader(healed) && self.leader_status().zip(before).is_some_and(has_committed)
    }

    /// Whether the leader is none of the healed nodes, so that its messages are still lost.
    fn has_lossy_leader(&self, healed: &[NodeId]) -> bool {
        let leader = self.cluster.leader();
        leader.is_some_and(|leader| !healed.contains(&leader)) && self.plan.network.loses_messages()
    }

    /// Returns the last entry that the leader knows to be on a majority of each set of voters. It is at least the commit index.
    fn replicated_index(&self) -> Index {
        let committed = self.cluster.commit_index();
        let Some(leader) = self.leader_status() else {
            return committed;
        };
        let replicated = leader.configuration.reached(|voter| {
            let peer = leader.peers().find(|(member, ..)| *member == voter);
            peer.map_or(leader.durable, |(_, matched, _)| matched)
        });
        committed.max(replicated.unwrap_or_default())
    }

    pub(super) fn is_stranger(&self, node: NodeId) -> bool {
        self.judge().is_stranger(node)
    }

    pub(super) fn cut(&mut self, links: &[(NodeId, NodeId)]) {
        for (from, to) in links {
            self.cluster.cut(*from, *to);
        }
        if !links.is_empty() {
            let links = links.to_vec();
            let text = "these links stay cut".to_string();
            self.cluster.world.note(|| Happening::Cut { links, text });
        }
    }

    /// Whether the leader has committed its whole log. No new proposal is needed for this: its first entry is enough
    /// (S44).
    pub(super) fn leader_has_committed_all(&mut self) -> bool {
        let leader = self.leader_status();
        leader.is_some_and(|status| status.commit_index == status.last.index)
    }

    pub(super) fn leader_status(&self) -> Option<Status<'_>> {
        self.cluster.world.status(self.cluster.leader()?)
    }

    /// Whether a majority of the leader's voters is in its term and follows it.
    fn is_followed(&self, leader: NodeId, term: Term) -> bool {
        let world = &self.cluster.world;
        let voters = self.voters_of(leader);
        let follow = voters.iter().filter(|voter| {
            let status = world.status(voter.node);
            status.is_some_and(|status| status.term == term && status.leader.is_some())
        });
        2 * follow.count() > voters.len()
    }

    /// Returns the voters of a node's configuration.
    pub(super) fn voters_of(&self, leader: NodeId) -> Vec<Member> {
        let status = self.cluster.world.status(leader);
        let voters = status.map(|status| status.configuration.voters.iter());
        voters.into_iter().flatten().copied().collect()
    }

    /// Returns the leader and the available voters, if there is a leader.
    pub(super) fn electorate(&self) -> Option<Electorate> {
        let leader = self.cluster.leader()?;
        let voters = self.voters_of(leader);
        let others = voters.iter().filter(|voter| voter.node != leader);
        let others = others.filter(|voter| self.takes_part(**voter));
        Some(Electorate {
            leader,
            voters: voters.len(),
            others: others.map(|voter| voter.node).collect(),
        })
    }

    /// Whether a member's store is neither lost nor replaced.
    pub(super) fn takes_part(&self, member: Member) -> bool {
        let server = self.cluster.world.server(member.node);
        server.member == member && !self.is_lost(member.node) && !self.is_stranger(member.node)
    }

    /// Whether a new proposal to these nodes commits. It is repeated while it is refused. A workload without a
    /// command that the nodes accept has nothing to commit.
    pub(super) fn commits_something(&mut self, nodes: &[NodeId]) -> bool {
        if self.find_request(Self::is_acceptable).is_none() {
            return true;
        }
        let end = self.cluster.now() + self.patience();
        let written = self.judge().requests.written;
        let mut next = self.cluster.now();
        let pause = Span(self.longest_timeout().0 / 4);
        let mut turn = 0;
        self.run_until(end, |run| {
            if run.cluster.now() >= next {
                next = run.cluster.now() + pause;
                let node = nodes[turn % nodes.len()];
                turn += 1;
                let op = run.next_command();
                run.ask(node, op);
            }
            run.judge().requests.written > written
        })
    }

    /// Whether a request is a command that a leader accepts now, within the size limit of this run.
    fn is_acceptable(&self, request: &RequestOf<S>) -> bool {
        let limit = (self.plan.options.command_bytes_max).saturating_sub(COMMAND_OVERHEAD_BYTES);
        let Request::Command(command) = request else {
            return false;
        };
        command.encode().len() as u64 <= limit && self.judge().machines.accepts(command)
    }

    pub(super) fn find_request(&self, fits: impl Fn(&Self, &RequestOf<S>) -> bool) -> Option<u64> {
        let mut ops = self.last_op + 1..=self.last_op + REQUESTS_SEARCHED;
        ops.find(|op| fits(self, &self.request(*op)))
    }

    /// Returns the next request number that stands for a command.
    pub(super) fn next_command(&mut self) -> u64 {
        self.next_request(Self::is_acceptable)
    }

    pub(super) fn next_request(&mut self, fits: impl Fn(&Self, &RequestOf<S>) -> bool) -> u64 {
        self.last_op = self.find_request(fits).unwrap_or(self.last_op + 1);
        self.last_op
    }

    /// Returns the time that a healed cluster may take: for some elections, and for copying the longest log.
    pub(super) fn patience(&self) -> Span {
        let world = &self.cluster.world;
        let last = world
            .nodes()
            .filter_map(|node| Some(world.status(node)?.last.index.0));
        let entries = last.max().unwrap_or(0);
        // With the smallest windows, each entry takes a round trip and two syncs.
        let network = &self.plan.network;
        let each = 2 * (network.delay_max + network.sync_max + network.batch_max + 1_000_000);
        // So does each chunk of a large snapshot.
        let chunks = self.large_snapshot_bytes() / self.plan.options.snapshot_chunk_bytes;
        let elections = ELECTION_TIMEOUTS * self.longest_timeout().0;
        // Drawn timeouts are a few election timeouts, but those of a program may be much longer.
        let options = &self.plan.options;
        let longest = options.disk_stall_timeout.max(options.request_timeout);
        let stalls = 2 * longest.0 * u64::from(self.has_user_options);
        Span(elections + stalls + (entries + chunks) * each + self.transfers().0)
    }

    /// Whether the state is too large for the slow transfers of this run, so that healing would take millions of events.
    pub(super) fn transfers_take_too_long(&self) -> bool {
        let rate = self.plan.options.snapshot_bytes_per_timeout;
        rate > 0 && self.large_image_bytes() > TRANSFER_TIMEOUTS_MAX * rate
    }

    /// Returns the bytes by which three snapshots may exceed `SNAPSHOT_BYTES`.
    fn large_snapshot_bytes(&self) -> u64 {
        let sessions = self.judge().most_sessions();
        self.large_image_bytes() + 3 * sessions.saturating_sub(FEW_SESSIONS) * SESSION_BYTES
    }

    /// Returns the part of that excess that is due to the images of the state machine.
    fn large_image_bytes(&self) -> u64 {
        let image = self.judge().machines.image_bytes_max;
        3 * image.saturating_sub(SMALL_IMAGE_BYTES)
    }

    /// Returns the time that some snapshot transfers take, one after another.
    fn transfers(&self) -> Span {
        let election = self.plan.options.election_timeout.0;
        match self.plan.options.snapshot_bytes_per_timeout {
            0 => Span(0),
            bytes => Span((SNAPSHOT_BYTES + self.large_snapshot_bytes()) * election / bytes),
        }
    }

    pub(super) fn longest_timeout(&self) -> Span {
        Span(2 * self.plan.options.election_timeout.0)
    }

    pub(super) fn heal(&mut self, nodes: &[NodeId]) {
        let calls = &mut self.cluster.world.setup.slow_calls;
        *calls = QUICK_CALLS.min(*calls);
        // Wait until all pauses and all long work have ended.
        let work_ends = self.cluster.end_state_costs();
        let paused = nodes.iter().map(|node| self.cluster.paused_until(*node));
        let rested = paused.max().unwrap_or_default().max(work_ends);
        self.run_until(rested, |_| false);
        for node in nodes {
            self.cluster.mend_disk(*node);
            self.cluster.set_clock_rate(*node, TRUE_RATE);
            self.cluster.set_slow_disk(*node, 1);
            self.set_room(*node, None);
            self.cluster.undoom(*node);
            for other in nodes {
                if other != node {
                    self.cluster.links.heal(*node, *other);
                }
            }
        }
        // Cancel the scheduled faults of these nodes.
        self.agenda.retain(|(_, act)| match act {
            Act::Begin(place) | Act::End(place) | Act::RollBack(place) => {
                let place = self.places.get(place).copied();
                place.is_some_and(|node| !nodes.contains(&node))
            }
            Act::Ask(_)
            | Act::AskAt(..)
            | Act::Again(_)
            | Act::Restart(_)
            | Act::Hasten(_)
            | Act::CopyDisks
            | Act::Create(_)
            | Act::Recreate(_)
            | Act::Agree => true,
        });
        for node in nodes {
            self.start(*node);
        }
        // The membership is known only when no node is leaving its cluster any more.
        self.patiently(|run| !nodes.iter().any(|node| run.cluster.world.is_leaving(*node)));
    }

    /// Heals everything, and checks that logs converge, requests are answered and terms stay the same.
    pub(super) fn heal_all(&mut self) {
        if self.is_over() {
            return;
        }
        self.note("everything heals");
        let mut whole = self.cluster.nodes();
        whole.retain(|node| !self.is_lost(*node));
        self.agenda.clear();
        self.cluster.links.mend_all();
        self.agree_early();
        self.heal(&whole);
        whole.retain(|node| !self.is_stranger(*node));
        let converged = self.patiently(Self::has_converged);
        let text = "the logs of a healed cluster do not converge";
        self.require(converged, Invariant::FollowersCatchUp, text);
        let commits = self.commits_something(&whole);
        let text = "a healed cluster does not commit any new proposal";
        self.require(commits, Invariant::CommitsProposals, text);
        self.answer_everything();
        self.change_something();
        self.complete_upgrade();
        self.keep_still(&whole, &[]);
        // A node that returns after a disconnection must not start a new term (dissertation §9.6).
        if let Some(Electorate { voters, others, .. }) = self.electorate()
            && others.len() > voters / 2
        {
            self.keep_still(&whole, &others[..1]);
        }
        // The checks below skip a cluster without a leader.
        let converged = self.patiently(Self::has_converged);
        let text = "the logs of a healed cluster do not converge again";
        self.require(converged, Invariant::FollowersCatchUp, text);
        if let Some((_, follower, _)) = self.cast()
            && !self.commits_something(&[follower])
        {
            let text = "a healed cluster does not commit the proposals of a follower";
            self.report(Invariant::CommitsProposals, text);
        }
        self.prefer_in_vain();
        self.catch_up_under_load();
        self.hand_over_in_time();
        self.outlast_full_disks();
        if self.plan.has_long_transfers() {
            self.leave_while_receiving();
        } else if self.plan.state_costs().is_some() {
            self.operate_large_state();
        } else {
            self.end_with_a_fault();
        }
    }

    /// Checks that the leader refills disks that returned to an earlier state, unless this caused conflicting
    /// histories. Then repeats it with one more disk, while all other nodes have the complete log.
    pub(super) fn recover_older_disks(&mut self) {
        self.note("everything heals");
        self.agenda.clear();
        self.cluster.links.mend_all();
        self.heal(&self.cluster.nodes());
        self.fill_older_disks(|run| run.has_converged() || run.met_two_histories());
        if !self.met_two_histories() {
            self.lose_entries();
        }
    }

    pub(super) fn fill_older_disks(&mut self, is_done: impl FnMut(&mut Self) -> bool) {
        // A slow call of a state machine may have begun before.
        let end = self.cluster.now() + self.patience() + self.plan.slow_calls();
        if !self.run_until(end, is_done) && !self.is_over() {
            let text = "nodes whose disks returned to an earlier state do not catch up";
            self.insist(Invariant::FollowersCatchUp, text);
        }
    }

    fn met_two_histories(&self) -> bool {
        !self.damaged().lost.is_empty() || self.judge().excused.is_some()
    }

    /// Whether all available members have the same log, completely committed and applied.
    pub(super) fn has_converged(&mut self) -> bool {
        self.has_converged_without(None)
    }

    pub(super) fn has_converged_without(&self, away: Option<NodeId>) -> bool {
        let (world, Some(leader)) = (&self.cluster.world, self.leader_status()) else {
            return false;
        };
        let last = leader.last;
        let configuration = leader.configuration;
        let is_level = |member: Member| {
            world.status(member.node).is_some_and(|status| {
                status.last == last
                    && status.term == leader.term
                    && status.commit_index == last.index
                    && status.last_applied == last.index
                    && world.group.judge.has_all(member.node)
            })
        };
        // Lost stores are ignored. Their logs may end anywhere.
        let members = configuration.members().into_iter();
        let mut members = members.filter(|member| Some(member.node) != away);
        !configuration.is_joint()
            && configuration.is_voter(leader.identity.member)
            && members.all(|member| !self.takes_part(member) || is_level(member))
    }

    pub(super) fn answer_everything(&mut self) {
        let patience = self.plan.options.request_timeout;
        // A slow call of a state machine may have begun before.
        let end = self.cluster.now() + patience + self.longest_timeout() + self.plan.slow_calls();
        let answered = self.run_until(end, |run| run.judge().requests.open().next().is_none());
        let rounds = u64::from(self.plan.options.catch_up_rounds);
        // An attachment at a host may first wait for the other host, and then for a leader.
        let patience = rounds * self.plan.options.catch_up_timeout.0 + 2 * self.call_timeout().0;
        let ended = self.run_until(end + Span(patience), |run| {
            run.cluster.world.group.orders.is_empty()
        });
        if !ended
            && let Some((node, order, _)) = self.cluster.world.group.orders.values().next().copied()
        {
            let text = format!("a command to node {node} has no outcome: {order}");
            self.report(Invariant::OutcomesInTime, &text);
        }
        if !answered {
            self.report_open(|_, _| true);
        }
    }

    /// Checks that running nodes answer all requests in time, regardless of faults of disks and links (V3).
    pub(super) fn check_outcomes(&mut self) {
        // A proposal is forwarded, committed and applied. Each step may take the request timeout by the node's clock,
        // which may be slow.
        // The state machine may have to complete two calls.
        let patience =
            Span(4 * self.plan.options.request_timeout.0 + 3 * self.plan.longest_call().0);
        let now = self.cluster.now();
        self.report_open(|run, (node, asked)| {
            let awake = asked.max(run.cluster.paused_until(node));
            run.cluster.is_running(node) && !run.is_stranger(node) && awake + patience < now
        });
        // Additions of members are excluded, because their duration depends on the size of the state.
        let orders = self.cluster.world.group.orders.values();
        let mut others = orders.filter(|(_, order, _)| !order.waits_for_a_log());
        let late = others.find(|(node, _, given)| {
            let awake = (*given).max(self.cluster.paused_until(*node));
            !self.is_stranger(*node) && awake + patience < now
        });
        if let Some((node, order, Time(at))) = late.copied() {
            let text = format!("a command to node {node} at {at} ns has no outcome: {order}");
            self.report(Invariant::OutcomesInTime, &text);
        }
    }

    fn report_open(&mut self, is_due: impl Fn(&Self, (NodeId, Time)) -> bool) {
        let open = self.judge().requests.open();
        let due = open.filter(|(_, node, asked)| is_due(self, (*node, *asked)));
        if let Some((op, node, Time(at))) = due.min_by_key(|(_, _, asked)| *asked) {
            let text = format!("request {op} to node {node} at {at} ns has no outcome");
            self.report(Invariant::OutcomesInTime, &text);
        }
    }

    /// Checks that an available node with the highest priority becomes the leader.
    pub(super) fn let_the_willing_lead(&mut self) {
        if self.plan.priorities.is_empty() || self.is_over() {
            return;
        }
        // A node that had trouble waits before it asks for leadership again. Each repetition of the trouble adds all
        // earlier pauses, which have passed during the faults. An operator causes faults until now.
        let faults = if self.has_operator {
            Span(self.cluster.now().0)
        } else {
            self.plan.time
        };
        let rest = Span(50 * self.plan.options.election_timeout.0 + faults.0);
        let end = self.cluster.now() + self.patience() + rest;
        let is_led = self.run_until(end, Self::is_led_by_the_most_willing);
        let text = "a healed cluster is not led by a node of the highest priority";
        self.require(is_led, Invariant::ElectsLeader, text);
    }

    fn is_led_by_the_most_willing(&mut self) -> bool {
        let Some(electorate) = self.electorate() else {
            return false;
        };
        let priority = |node: &NodeId| self.plan.priorities[place(*node)];
        electorate.others.iter().map(priority).max() <= Some(priority(&electorate.leader))
    }

    /// Whether a subscriber reaches an entry at a node that is not disconnected, or is refused everywhere.
    fn catches_up(&mut self, number: usize, committed: Index, away: &[NodeId]) -> bool {
        let nodes = self.cluster.nodes();
        // Each round over the nodes brings a batch, or one of the refusals after which the subscriber gives up.
        (0..(committed.0 + 1) * (nodes.len() as u64).pow(2)).any(|_| {
            let node = nodes[self.cluster.world.group.subscribers[number].place];
            let at = self.cluster.local(node);
            let batch = self.cluster.world.serve(at, number);
            batch.is_some_and(|batch| batch.end.index >= committed && !away.contains(&node))
                || self.cluster.world.group.subscribers[number]
                    .position
                    .is_none()
        })
    }

    /// Checks that a healthy cluster keeps its leader and its term, even while some nodes are disconnected.
    fn keep_still(&mut self, nodes: &[NodeId], away: &[NodeId]) {
        self.wait(1, Self::has_converged);
        self.let_the_willing_lead();
        self.wait(4, |_| false);
        let Some((_, term)) = self.cluster.world.leader() else {
            let text = "a healthy cluster loses its leader";
            return self.require(false, Invariant::ElectsLeader, text);
        };
        self.disconnect(away);
        for node in away {
            self.cluster.world.group.subscribers[1].place = place(*node);
        }
        let committed = self.cluster.commit_index();
        self.wait(8, |_| false);
        for number in 0..self.cluster.world.group.subscribers.len() {
            let has_caught_up = self.catches_up(number, committed, away);
            let text = "a subscriber of a healed cluster does not catch up";
            self.require(has_caught_up, Invariant::FollowersCatchUp, text);
        }
        self.reconnect(away);
        self.wait(8, |_| false);
        let world = &self.cluster.world;
        let terms = nodes
            .iter()
            .filter_map(|node| Some(world.status(*node)?.term));
        let later = terms.max().unwrap_or(term);
        let text = format!("term {later} follows term {term} in a healthy cluster");
        self.require(later <= term, Invariant::NoNeedlessTerms, &text);
    }
}
