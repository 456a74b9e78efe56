//! The course of a run: episodes that lead to each part of the contract, with random faults.
//!
//! Each episode ends with a start of the node that it concerns, because only a start shows the contents of a store.

use raft_core::{
    Bytes, Configuration, Identity, Index, Input, MemberChange, MembershipChange, PendingAction,
    RequestId, StorageId,
};

use super::cluster::{Cluster, NODES, RARE_WRITE};
use super::ledger::SINGLE;
use super::server::{CLUSTER, Server, first_configuration};
use super::stores::SOLO;
use super::{Capability, Runtime};

/// The number of commands that clients propose to random nodes.
const COMMANDS: u64 = 40;

impl<R: Runtime> Cluster<Server<R>> {
    /// Runs all episodes that the runtime supports.
    pub(super) fn run(&mut self) -> Result<(), String> {
        let first = first_configuration(self.servers[0].subject.runtime.parts());
        self.ledger.observations(CLUSTER).first = first.into();
        self.reach("a leader", |run| run.leader(SINGLE).is_some(), |_| {})?;
        if self.has(Capability::Joining) {
            self.add_voter(2)?;
        }
        if self.has(Capability::Membership) {
            let place = self.pick();
            let member = self.identity(place).member;
            let node = member.node;
            let demotion = MemberChange::Demote { node };
            self.change(&demotion, |configuration| !configuration.is_voter(member))?;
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
            self.propose(proposer, SINGLE);
            if self.has(Capability::Reads) {
                self.read(other, SINGLE);
            }
            match self.draw.below(10) {
                0 => self.lose_power(other),
                1 => self.plan_power_loss(other, 100),
                2 | 3 => self.take_snapshot(other),
                _ => {}
            }
            self.let_some_happen(60)?;
        }
        self.agree()
    }

    /// Lets a leader append entries that cannot commit. A shorter log replaces them, or a snapshot if `compacts`.
    fn isolate_leader(&mut self, compacts: bool) -> Result<(), String> {
        self.commit_more()?;
        let (old, shared) = self.end_of_log();
        if self.has(Capability::Membership) {
            let node = NODES[old];
            let address = format!("lost after {shared}");
            self.request_change(&MemberChange::SetAddress { node, address });
        }
        self.cut_off = Some(old);
        (0..8).for_each(|_| self.propose(old, SINGLE));
        self.allow_faults();
        let has_passed = |cluster: &Self| {
            let new = cluster.leader(SINGLE).filter(|(place, _)| *place != old);
            new.is_some_and(|(_, status)| !compacts || status.first > shared.next())
        };
        if compacts {
            let goal = "a compaction. Implement `Runtime::take_snapshot` and `Runtime::configure`";
            let take = |run: &mut Self| (1..3).for_each(|next| run.take_snapshot((old + next) % 3));
            self.reach(goal, has_passed, take)?;
        }
        self.reach("a new leader", has_passed, |_| {})?;
        self.reconnect();
        self.allow_faults();
        if self.has(Capability::Reads) {
            self.read_from_all(old)?;
        }
        self.restart(old..=old)
    }

    /// Reads at each node, the leader first: while it is cut off, while it catches up, and after a start.
    fn test_reads(&mut self) -> Result<(), String> {
        self.agree()?;
        let (leader, _) = self.end_of_log();
        for place in (leader..3).chain(0..leader) {
            self.cut_off = Some(place);
            self.read(place, SINGLE);
            let before = self.ledger.journal(CLUSTER).len();
            let is_behind = |cluster: &Self| cluster.ledger.journal(CLUSTER).len() > before;
            let write = |run: &mut Self| (0..6).for_each(|_| run.propose((place + 1) % 3, SINGLE));
            self.reach("two nodes to commit a command", is_behind, write)?;
            self.reconnect();
            self.read_from_all(place)?;
            self.start_again(place)?;
            self.read_from_all(place)?;
            self.agree()?;
        }
        self.servers[0].subject.tested.insert(Capability::Reads);
        Ok(())
    }

    /// Tries reads on a runtime that lists [`Capability::ALL`]. It accepts every request, but has not promised to answer these.
    fn answers_unlisted_reads(&mut self) -> Result<bool, String> {
        if self.has(Capability::Reads) || !Capability::ALL.iter().all(|part| self.has(*part)) {
            return Ok(false);
        }
        let before = self.ledger.new_request();
        (0..3).for_each(|place| self.read(place, SINGLE));
        self.wait(1)?;
        Ok(self.ledger.succeeded.get(&SINGLE) > Some(&before))
    }

    /// Restarts with an empty command, one above 64 KiB, and a log beyond index 256. This comes after the last snapshot,
    /// so the log is not compacted, and no transfer is long.
    fn fill(&mut self) -> Result<(), String> {
        self.agree()?;
        let (place, last) = self.end_of_log();
        self.propose_command(place, SINGLE, Bytes::new());
        self.propose_command(place, SINGLE, (0..=255).cycle().take(66_000).collect());
        (last.0..256).for_each(|_| self.propose(place, SINGLE));
        self.restart(0..=2)?;
        self.commit_more()
    }

    /// Resets a node while it has a write to do, and adds it again if the runtime can join a cluster.
    fn wipe(&mut self, store: StorageId) -> Result<(), String> {
        let (place, _) = self.end_of_log();
        let node = NODES[place];
        self.servers[place].subject.wiped_to = Some(store);
        self.propose(place, SINGLE);
        self.let_some_happen(6)?;
        self.allow_faults();
        let is_done = |cluster: &Self| cluster.servers[place].subject.wiped_to.is_none();
        self.reach("a reset", is_done, |cluster| {
            let status = cluster.servers[place].status(SINGLE);
            if status.is_some_and(|status| !status.waits_for(PendingAction::Wipe)) {
                cluster.plan_power_loss(place, RARE_WRITE);
                cluster.request(place, |request| Input::Reset { request, store });
            }
        })?;
        if self.has(Capability::Joining) {
            let is_removed = |members: &Configuration| members.member_of(node).is_none();
            self.change(&MemberChange::Remove { node }, is_removed)?;
            self.add_voter(place)?;
        }
        Ok(())
    }

    /// Makes a node a cluster of one, with a new store id.
    fn leave(&mut self) -> Result<(), String> {
        let place = self.pick();
        let solo = |request| Input::Solo {
            request,
            expect: CLUSTER,
            cluster: SOLO,
            store: StorageId(u128::MAX),
            term_min: raft_core::Term(0),
        };
        let is_done = |run: &Self| run.identity(place).cluster == SOLO;
        self.reach("a cluster of one", is_done, |run| run.request(place, solo))?;
        self.start_again(place)
    }

    /// Cuts the power of a node, and waits until it has started.
    fn start_again(&mut self, place: usize) -> Result<(), String> {
        self.lose_power(place);
        let runs = |cluster: &Self| cluster.servers[place].runs();
        self.reach("a start", runs, |_| {})
    }

    fn add_voter(&mut self, place: usize) -> Result<(), String> {
        let member = self.identity(place).member;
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
            cluster.leader(SINGLE).is_some_and(|(_, status)| {
                let is_committed = status.configured.index <= status.commit_index;
                let members = status.configuration;
                is_committed && members.outgoing.is_empty() && holds(members)
            })
        };
        self.reach("new members", is_done, |run| run.request_change(change))
    }

    /// Returns the leader and its last index.
    fn end_of_log(&self) -> (usize, Index) {
        let leader = self.leader(SINGLE);
        leader.map_or_default(|(place, status)| (place, status.last.index))
    }

    fn has(&self, part: Capability) -> bool {
        self.servers[0].subject.runtime.parts().contains(&part)
    }

    /// Returns the latest identity of a node that was reported as durable.
    fn identity(&self, place: usize) -> Identity {
        self.servers[place].stores.known[&SINGLE].durable.0
    }

    fn take_snapshot(&mut self, place: usize) {
        if self.has(Capability::Snapshots) {
            self.servers[place].tell("take_snapshot", |to| to.runtime.take_snapshot(self.now));
            self.plan_power_loss(place, 20);
        }
    }

    /// Asks the leader for a change. A request that is delayed beyond the next change has no effect.
    fn request_change(&mut self, change: &MemberChange) {
        if let Some((place, status)) = self.leader(SINGLE) {
            let mut change = MembershipChange::new([change.clone()]);
            change.expect = Some(status.configured);
            self.request(place, |request| Input::ChangeMembership { request, change });
        }
    }

    fn request(&mut self, place: usize, input: impl FnOnce(RequestId) -> Input) {
        let input = input(self.ledger.new_request());
        self.servers[place].tell("handle", |server| server.hear(self.now, input));
    }
}
