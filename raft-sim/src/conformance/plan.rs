//! The course of a run: episodes that lead to each part of the contract, with random faults.
//!
//! Each episode ends with a start of the node that it concerns, because only a start shows the contents of a store.

use raft_core::{
    Bytes, ClusterId, Configuration, Index, Input, MemberChange, MembershipChange, PendingAction,
    RequestId, RoleKind, Span, Status, StorageId,
};

use super::cluster::Cluster;
use super::history::command_of;
use super::seat::{CLUSTER, RARE_WRITE, Seat};
use super::{Capability, Runtime};

/// The number of commands that clients propose to random nodes.
const COMMANDS: u64 = 40;

impl<R: Runtime> Cluster<R> {
    /// Runs all episodes that the runtime supports.
    pub(super) fn run(&mut self) -> Result<(), String> {
        self.reach("a leader", |cluster| cluster.leader().is_some(), |_| {})?;
        if self.has(Capability::Joining) {
            self.add_voter(2)?;
        }
        if self.has(Capability::Membership) {
            let place = self.pick();
            let member = self.seats[place].durable.0.member;
            let node = member.node;
            self.change(&MemberChange::Demote { node }, |configuration| {
                !configuration.is_voter(member)
            })?;
            self.restart(place..=place)?;
            self.add_voter(place)?;
        }
        self.churn()?;
        self.isolate_leader(false)?;
        if self.has(Capability::Compaction) {
            // Only few losses of power hit the one step in which an installation is half written.
            (0..6).try_for_each(|_| self.isolate_leader(true))?;
        }
        if self.has(Capability::Reads) {
            self.test_reads()?;
        }
        self.restart(0..=2)?;
        self.commit_more()?;
        let joins = self.has(Capability::Joining);
        let wipes = self.has(Capability::Wipe);
        if joins && wipes {
            (1..=3).try_for_each(|round| self.wipe(StorageId(u128::MAX - round)))?;
        }
        self.fill()?;
        if self.answers_unlisted_reads()? {
            self.test_reads()?;
        }
        match (joins, wipes) {
            (true, _) => self.leave(),
            (false, true) => self.wipe(StorageId(u128::MAX)),
            (false, false) => Ok(()),
        }
    }

    /// Proposes commands, takes snapshots and cuts the power, all at random nodes.
    fn churn(&mut self) -> Result<(), String> {
        for _ in 0..COMMANDS {
            self.allow_faults();
            let [proposer, other] = [self.pick(), self.pick()];
            self.propose(proposer);
            if self.has(Capability::Reads) {
                self.read(other);
            }
            match self.draw.below(10) {
                0 => self.lose_power(other),
                1 => self.light_fuse(other, 100),
                2 | 3 => self.take_snapshot(other),
                _ => {}
            }
            for _ in 0..self.draw.below(60) {
                self.happen()?;
            }
        }
        self.agree()
    }

    /// Lets a leader append entries that cannot commit. A shorter log replaces them, or a snapshot if `compacts`.
    fn isolate_leader(&mut self, compacts: bool) -> Result<(), String> {
        self.commit_more()?;
        let (old, shared) = self.end_of_log();
        if self.has(Capability::Membership) {
            let node = self.seats[old].node();
            let address = format!("lost after {shared}");
            self.request_change(&MemberChange::SetAddress { node, address });
        }
        self.cut_off = Some(old);
        (0..8).for_each(|_| self.propose(old));
        self.allow_faults();
        let has_passed = |cluster: &Self| {
            let new = cluster.leader().filter(|(place, _)| *place != old);
            new.is_some_and(|(_, status)| !compacts || status.first > shared.next())
        };
        if compacts {
            let goal = "a compaction. Implement `Runtime::take_snapshot` and `Runtime::configure`";
            let take = |cluster: &mut Self| {
                (1..3).for_each(|next| cluster.take_snapshot((old + next) % 3))
            };
            self.reach(goal, has_passed, take)?;
        }
        self.reach("a new leader", has_passed, |_| {})?;
        self.reconnect();
        self.allow_faults();
        if self.has(Capability::Reads) {
            self.read_until_answered(old)?;
        }
        self.restart(old..=old)
    }

    /// Reads at each node, the leader first: while it is cut off, while it catches up, and after a start.
    fn test_reads(&mut self) -> Result<(), String> {
        self.agree()?;
        let (leader, _) = self.end_of_log();
        for place in (leader..3).chain(0..leader) {
            self.cut_off = Some(place);
            self.read(place);
            let before = self.history.journal.len();
            let is_behind = |cluster: &Self| cluster.history.journal.len() > before;
            let write = |cluster: &mut Self| (0..6).for_each(|_| cluster.propose((place + 1) % 3));
            self.reach("two nodes to commit a command", is_behind, write)?;
            self.reconnect();
            self.read_until_answered(place)?;
            self.lose_power(place);
            self.reach(
                "a start",
                |cluster| cluster.seats[place].down_until.is_none(),
                |_| {},
            )?;
            self.read_until_answered(place)?;
            self.agree()?;
        }
        self.history.tested.insert(Capability::Reads);
        Ok(())
    }

    /// Tries reads on a runtime that lists [`Capability::ALL`]. It accepts every request, but has not promised to answer these.
    fn answers_unlisted_reads(&mut self) -> Result<bool, String> {
        if self.has(Capability::Reads) || !Capability::ALL.iter().all(|part| self.has(*part)) {
            return Ok(false);
        }
        (0..3).for_each(|place| self.read(place));
        let end = self.now + self.timeout;
        self.reach("time to pass", |cluster| cluster.now >= end, |_| {})?;
        Ok(self.history.reads.answered.is_some())
    }

    fn read_until_answered(&mut self, place: usize) -> Result<(), String> {
        let first = RequestId(self.history.requests + 1);
        let is_done = |cluster: &Self| cluster.history.reads.answered >= Some(first);
        let goal = "a call of `Out::answer` for a read. With a replica, implement `Runtime::begin_client_read`";
        self.reach(goal, is_done, |cluster| cluster.read(place))
    }

    fn read(&mut self, place: usize) {
        self.history.requests += 1;
        let request = RequestId(self.history.requests);
        let is_cut_off = self.cut_off == Some(place);
        let applied = self.history.journal.len();
        self.history.reads.begin(request, applied, is_cut_off);
        self.seats[place].tell("begin_client_read", |runtime| {
            runtime.begin_client_read(self.now, request)
        });
    }

    fn reconnect(&mut self) {
        self.cut_off = None;
        self.history.reads.reconnect();
    }

    /// Restarts with an empty command, one above 64 KiB, and a log beyond index 256. This comes after the last snapshot,
    /// so the log is not compacted, and no transfer is long.
    fn fill(&mut self) -> Result<(), String> {
        self.agree()?;
        let (place, last) = self.end_of_log();
        self.propose_command(place, Bytes::new());
        self.propose_command(place, (0..=255).cycle().take(66_000).collect());
        (last.0..256).for_each(|_| self.propose(place));
        self.restart(0..=2)?;
        self.commit_more()
    }

    /// Commits another command, and checks that all acknowledged ones are applied.
    fn commit_more(&mut self) -> Result<(), String> {
        let first = RequestId(self.history.requests + 1);
        let goal = "a call of `Out::acknowledge` for a committed command";
        let is_done = |cluster: &Self| cluster.history.acknowledged >= Some(first);
        let place = self.pick();
        self.reach(goal, is_done, |cluster| cluster.propose(place))?;
        self.agree()?;
        self.seats.iter().try_for_each(Seat::find_acknowledged)
    }

    /// Resets a node while it has a write to do, and adds it again if the runtime can join a cluster.
    fn wipe(&mut self, store: StorageId) -> Result<(), String> {
        let (place, _) = self.end_of_log();
        let node = self.seats[place].node();
        self.seats[place].wiped_to = Some(store);
        self.propose(place);
        for _ in 0..self.draw.below(6) {
            self.happen()?;
        }
        self.allow_faults();
        let is_done = |cluster: &Self| cluster.seats[place].wiped_to.is_none();
        self.reach("a reset", is_done, |cluster| {
            let status = cluster.seats[place].status();
            if status.is_some_and(|status| !status.waits_for(PendingAction::Wipe)) {
                cluster.light_fuse(place, RARE_WRITE);
                cluster.request(place, |request| Input::Reset { request, store });
            }
        })?;
        if self.has(Capability::Joining) {
            let is_removed =
                |configuration: &Configuration| configuration.member_of(node).is_none();
            self.change(&MemberChange::Remove { node }, is_removed)?;
            self.add_voter(place)?;
        }
        Ok(())
    }

    /// Makes a node a cluster of one, with a new store id.
    fn leave(&mut self) -> Result<(), String> {
        let place = self.pick();
        let cluster = ClusterId(u128::MAX);
        let store = StorageId(u128::MAX);
        let expect = CLUSTER;
        let solo = |request| Input::Solo {
            request,
            expect,
            cluster,
            store,
            term_min: raft_core::Term(0),
        };
        let is_done = |run: &Self| run.seats[place].durable.0.cluster == cluster;
        self.reach("a cluster of one", is_done, |run| run.request(place, solo))?;
        self.lose_power(place);
        self.reach(
            "a start",
            |cluster| cluster.seats[place].down_until.is_none(),
            |_| {},
        )
    }

    fn add_voter(&mut self, place: usize) -> Result<(), String> {
        let member = self.seats[place].durable.0.member;
        let address = format!("node {}", member.node);
        let change = MemberChange::AddVoter { member, address };
        self.change(&change, |configuration| configuration.is_voter(member))?;
        self.restart(place..=place)
    }

    fn change(
        &mut self,
        change: &MemberChange,
        holds: impl Fn(&Configuration) -> bool,
    ) -> Result<(), String> {
        self.allow_faults();
        let is_done = |cluster: &Self| {
            let leader = cluster.leader().map(|(_, status)| status);
            let committed = leader.filter(|status| status.configured.index <= status.commit_index);
            let configuration = committed.map(|status| status.configuration);
            configuration.is_some_and(|configuration| {
                configuration.outgoing.is_empty() && holds(configuration)
            })
        };
        self.reach("new members", is_done, |cluster| {
            cluster.request_change(change)
        })
    }

    /// Cuts the power of nodes once all nodes agree, and waits until they agree again.
    fn restart(&mut self, places: impl Iterator<Item = usize>) -> Result<(), String> {
        self.agree()?;
        places.for_each(|place| self.lose_power(place));
        self.agree()
    }

    /// Waits until there is a leader, all nodes have applied the same commands, and none has more to do.
    fn agree(&mut self) -> Result<(), String> {
        let agrees = |cluster: &Self| {
            let Some((_, leader)) = cluster.is_idle().then(|| cluster.leader()).flatten() else {
                return false;
            };
            cluster.seats.iter().all(|seat| {
                let own = seat.status().map(|own| (own.last, own.last_applied));
                own == Some((leader.last, leader.last.index))
                    && seat.ask("applied").applied() == cluster.history.journal
            })
        };
        self.reach("all nodes to apply the same commands", agrees, |_| {})
    }

    /// Returns the node that leads in the latest term, once it has committed an entry of that term.
    fn leader(&self) -> Option<(usize, Status<'_>)> {
        let seats = self.seats.iter().enumerate();
        let running = seats.filter_map(|(place, seat)| Some((place, seat.status()?)));
        let leaders = running.filter(|(_, status)| status.role == RoleKind::Leader);
        let (place, status) = leaders.max_by_key(|(_, status)| status.term)?;
        let has_committed = status.terms().term(status.commit_index) == Some(status.term);
        has_committed.then_some((place, status))
    }

    /// Returns the leader and its last index.
    fn end_of_log(&self) -> (usize, Index) {
        let leader = self
            .leader()
            .map(|(place, status)| (place, status.last.index));
        leader.unwrap_or_default()
    }

    fn has(&self, part: Capability) -> bool {
        self.seats[0].ask("parts").parts().contains(&part)
    }

    fn allow_faults(&mut self) {
        self.lossy_until = self.now + Span(8 * self.timeout.0);
        self.fuses = 3;
    }

    /// Proposes a new command, which is not valid text.
    fn propose(&mut self, place: usize) {
        self.propose_command(place, command_of(RequestId(self.history.requests + 1)));
    }

    fn propose_command(&mut self, place: usize, command: Bytes) {
        self.history.requests += 1;
        let at = self.now;
        let request = RequestId(self.history.requests);
        self.history.proposed.insert(request, command.clone());
        self.seats[place].tell("propose", |runtime| runtime.propose(at, request, command));
    }

    fn take_snapshot(&mut self, place: usize) {
        if self.has(Capability::Snapshots) {
            self.seats[place].tell("take_snapshot", |runtime| runtime.take_snapshot(self.now));
            self.light_fuse(place, 20);
        }
    }

    /// Asks the leader for a change. A request that is delayed beyond the next change has no effect.
    fn request_change(&mut self, change: &MemberChange) {
        if let Some((place, status)) = self.leader() {
            let mut change = MembershipChange::new([change.clone()]);
            change.expect = Some(status.configured);
            self.request(place, |request| Input::ChangeMembership { request, change });
        }
    }

    fn request(&mut self, place: usize, input: impl FnOnce(RequestId) -> Input) {
        self.history.requests += 1;
        self.seats[place].hear(self.now, input(RequestId(self.history.requests)));
    }
}
