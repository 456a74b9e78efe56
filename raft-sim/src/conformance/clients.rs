//! The commands and reads of clients, and the wait for their results.

use std::ops::RangeInclusive;

use raft_core::{Bytes, ClusterId, GroupId, Identity, RoleKind, Status};

use super::cluster::Cluster;
use super::observations::command_of;
use super::process::Subject;

impl<S: Subject> Cluster<S> {
    /// Proposes a new command, which is not valid text.
    pub(super) fn propose(&mut self, place: usize, group: GroupId) {
        let command = command_of(self.ledger.new_request());
        self.propose_command(place, group, command);
    }

    pub(super) fn propose_command(&mut self, place: usize, group: GroupId, command: Bytes) {
        if let Some(replica) = self.joined(place, group) {
            let request = self.ledger.new_command(replica, command.clone());
            self.servers[place].tell("propose", |to| {
                to.propose(self.now, group, request, command)
            });
        }
    }

    pub(super) fn read(&mut self, place: usize, group: GroupId) {
        if let Some(replica) = self.joined(place, group) {
            let request = self.ledger.new_read(replica, self.cut_off == Some(place));
            self.servers[place].tell("begin_client_read", |to| to.read(self.now, group, request));
        }
    }

    /// Proposes commands at a node until it has acknowledged one of each group.
    pub(super) fn write_to_all(&mut self, place: usize) -> Result<(), String> {
        let goal = "a call of `Out::acknowledge` for a committed command";
        self.repeat_until_done(goal, |cluster, group| cluster.propose(place, group))
    }

    /// Reads at a node until it has answered for each group.
    pub(super) fn read_from_all(&mut self, place: usize) -> Result<(), String> {
        let goal = "a call of `Out::answer` for a read. With a replica, implement `Runtime::begin_client_read`";
        self.repeat_until_done(goal, |cluster, group| cluster.read(place, group))
    }

    /// Waits until all groups agree and no node has more to do. Checks that all acknowledged commands
    /// were applied.
    pub(super) fn agree(&mut self) -> Result<(), String> {
        let agrees = |run: &Self| run.is_idle() && S::GROUPS.iter().all(|id| run.agrees(*id));
        self.reach("all nodes to apply the same commands", agrees, |_| {})?;
        self.ledger.find_acknowledged().map_err(|(node, text)| {
            self.servers[0].last_call.set((Some(node), "step"));
            text
        })
    }

    /// Commits another command in each group, and checks that all acknowledged ones are applied.
    pub(super) fn commit_more(&mut self) -> Result<(), String> {
        let place = self.pick();
        self.write_to_all(place)?;
        self.agree()
    }

    /// Cuts the power of nodes once all nodes agree, and waits until they agree again.
    pub(super) fn restart(&mut self, places: RangeInclusive<usize>) -> Result<(), String> {
        self.agree()?;
        places.for_each(|place| self.lose_power(place));
        self.agree()
    }

    /// Returns the node that leads in the latest term, once it has committed an entry of that term.
    pub(super) fn leader(&self, group: GroupId) -> Option<(usize, Status<'_>)> {
        let servers = self.servers.iter().enumerate();
        let running = servers.filter_map(|(place, server)| Some((place, server.status(group)?)));
        let leaders = running.filter(|(_, status)| status.role == RoleKind::Leader);
        let (place, status) = leaders.max_by_key(|(_, status)| status.term)?;
        let has_committed = status.terms().term(status.commit_index) == Some(status.term);
        has_committed.then_some((place, status))
    }

    /// Returns whether a group has a leader, and all nodes have applied its whole log.
    fn agrees(&self, group: GroupId) -> bool {
        let Some((_, leader)) = self.leader(group) else {
            return false;
        };
        let journal = self.ledger.journal(leader.identity.cluster);
        self.servers.iter().all(|server| {
            let own = server.status(group).map(|own| (own.last, own.last_applied));
            own == Some((leader.last, leader.last.index))
                && server.ask("applied").applied(group) == Some(journal)
        })
    }

    /// Makes a request to each group until one has succeeded in each.
    fn repeat_until_done(
        &mut self,
        goal: &str,
        request: impl Fn(&mut Self, GroupId),
    ) -> Result<(), String> {
        let before = self.ledger.new_request();
        let has_succeeded = |run: &Self, group| run.ledger.succeeded.get(group) > Some(&before);
        let is_done = |run: &Self| S::GROUPS.iter().all(|group| has_succeeded(run, group));
        let request_all = |run: &mut Self| S::GROUPS.iter().for_each(|id| request(run, *id));
        self.reach(goal, is_done, request_all)
    }

    /// Returns a node's replica of a group, if it runs and belongs to a cluster.
    pub(super) fn joined(&self, place: usize, group: GroupId) -> Option<Identity> {
        let identity = self.servers[place].status(group)?.identity;
        (identity.cluster != ClusterId::NONE).then_some(identity)
    }
}
