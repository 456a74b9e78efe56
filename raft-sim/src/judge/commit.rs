//! Commitment: counts independently which entries are committed.
//!
//! Read first: §5.4.2, and Figure 3 "Leader Completeness".

use std::sync::Arc;

use raft_core::replica::{Command as _, command_of};
use raft_core::{
    Boot, Bytes, Configuration, Entry, EntryId, HardState, Index, Member, Members, NodeId, Payload,
    Persist, PersistId, RoleKind, SnapshotMark, SnapshotMeta, Span, Status, Term, Time, Versions,
};

use super::chain::Link;
use super::invariant::Invariant;
use super::sessions::Deed;
use super::state::Change;
use super::{Judge, TERMS_KEPT, keep_latest, place};
use crate::workload::machine::{Machine, Tagged};

impl<S: Machine> Judge<S> {
    /// Checks a node's new commit index, and records newly committed entries.
    pub(super) fn claim(&mut self, node: NodeId, status: &Status<'_>, led: bool) {
        let index = status.commit_index;
        if index <= self.commit_index() {
            return;
        }
        let result = if led || status.role == RoleKind::Leader {
            self.count(status)
        } else {
            let text = format!("considers entry {index} committed, which no leader has committed");
            Err(text)
        };
        match result {
            Ok(holder) => {
                self.commits.insert(status.term, index);
                keep_latest(&mut self.commits, TERMS_KEPT);
                self.commit(node, holder, index);
                self.check_later_leaders(status.term, index);
            }
            Err(text) => self.report(Some(node), Invariant::QuorumCommits, text),
        }
    }

    /// Checks leader completeness for later leaders that were elected before the entry was counted as committed. It
    /// was already on a majority of disks at that time.
    fn check_later_leaders(&mut self, term: Term, index: Index) {
        let latest = self.leaders.last_key_value();
        if latest.is_none_or(|(last, _)| *last <= term) {
            return;
        }
        let committed = self.committed.get(index);
        let lacks = self.ghosts.iter().find(|ghost| {
            let later = ghost.leads_for_certain && ghost.leading > Some(term);
            later && index >= ghost.handed.base() && ghost.handed.get(index) != committed
        });
        if let Some(node) = lacks.map(|ghost| ghost.member.node)
            && !self.is_stranger(node)
        {
            let text = format!("leads without entry {index}, which was committed in term {term}");
            self.report(Some(node), Invariant::LeaderCompleteness, text);
        }
    }

    /// Compares a node's committed entries with those of the checker, as soon as the node's whole log is known.
    pub(super) fn check_claim(&mut self, node: NodeId, status: &Status<'_>) {
        let index = status.commit_index;
        if index <= self.ghost(node).compared || !self.has_handed_all(node, status) {
            return;
        }
        self.ghost_mut(node).compared = index;
        self.checks += 1;
        let own = self.ghost(node).handed.get(index);
        if index > self.known_base && own != self.committed.get(index) {
            let text =
                format!("considers entry {index} committed, but has a different entry there");
            self.report(Some(node), Invariant::QuorumCommits, text);
        }
    }

    /// Counts whether a quorum has the entry at a node's commit index. Returns a member that has it.
    fn count(&self, status: &Status<'_>) -> Result<Member, String> {
        // The node used the configuration from before this step, or the one that replaced it in the same step.
        let result = self.count_in(status.configuration, status);
        match self.ghost(status.identity.member.node).shown.as_deref() {
            Some(shown) if result.is_err() && shown != status.configuration => {
                self.count_in(shown, status)
            }
            Some(_) | None => result,
        }
    }

    fn count_in(&self, used: &Configuration, status: &Status<'_>) -> Result<Member, String> {
        let term = status.term;
        let index = status.commit_index;
        let members = used.members();
        let mut links = members
            .iter()
            .filter_map(|member| self.durable_of(*member, index));
        let Some(link) = links.rfind(|link| link.term == term) else {
            return Err(format!(
                "commits entry {index}, but no member has a durable entry of its term {term} there"
            ));
        };
        let has = |member: &Member| self.durable_of(*member, index) == Some(link);
        if !quorum_has(used, has) {
            let holders = members.iter().filter(|member| has(member));
            let holders: Vec<u64> = holders.map(|member| member.node.0).collect();
            let text = format!("commits entry {index}, which is durable only on nodes {holders:?}");
            return Err(text);
        }
        let holder = members.into_iter().find(|member| has(member));
        Ok(holder.unwrap_or(status.identity.member))
    }

    /// Returns a member's durable entry at an index, or the one that it had when its store was emptied.
    fn durable_of(&self, member: Member, index: Index) -> Option<Link> {
        let ghost = self.ghosts.get(place(member.node))?;
        if ghost.member == member {
            return ghost.durable.get(index);
        }
        self.lost_logs.get(&member)?.get(index)
    }

    pub(super) fn durable(&self, node: NodeId, index: Index) -> Option<Link> {
        self.ghosts.get(place(node))?.durable.get(index)
    }

    fn commit(&mut self, node: NodeId, holder: Member, to: Index) {
        for index in (self.commit_index().next().0..=to.0).map(Index) {
            let Some(link) = self.durable_of(holder, index) else {
                break;
            };
            self.committed.push(link);
            let place = usize::try_from(index.0 - self.known_base.0 - 1).unwrap_or(usize::MAX);
            let known = self.known.get(place);
            let known = known.and_then(|known| known.iter().find(|(known, _)| *known == link));
            let payload = known.map(|(_, payload)| payload.clone());
            let term = link.term;
            let id = EntryId { term, index };
            self.check_first_agreement(node, index, payload.as_ref());
            let (deed, change) = self.deed(id, payload);
            let result = self.requests.committed(term, deed);
            self.check(node, result);
            if let Some(commands) = &mut self.commands
                && let Some(Change::Command(command)) = &change
            {
                commands.push((index, command.clone()));
            }
            if let Some(change) = change {
                self.change(node, id, change);
            }
        }
        let result = self.requests.advance();
        self.check(node, result);
    }

    /// Checks that the first entry of the first leader is an agreement on versions.
    fn check_first_agreement(&mut self, node: NodeId, index: Index, payload: Option<&Payload>) {
        // The members may be in the entry before it.
        if self.has_begun || matches!(payload, Some(Payload::Configuration(_))) {
            return;
        }
        self.has_begun = true;
        let is_missing = match payload {
            Some(Payload::Command(command)) => Versions::of_command(command).is_none(),
            Some(Payload::Noop) => true,
            Some(Payload::Configuration(_)) | None => false,
        };
        if is_missing {
            let text = format!("commits entry {index} before any agreement on versions");
            self.report(Some(node), Invariant::BeginsWithVersions, text);
        }
    }

    /// Records the first voters, if no entry names them.
    pub(crate) fn founded(&mut self, configuration: Configuration) {
        let configuration = Arc::new(configuration);
        self.state.founded(&configuration);
        self.machines.founded(&configuration);
        self.requests.founded(&configuration);
    }

    /// Records a store that begins with an imported snapshot. It stands for a committed entry with
    /// its configuration.
    pub(crate) fn imported(&mut self, member: Member, meta: &SnapshotMeta) {
        let entry = Entry {
            id: meta.id,
            payload: Payload::Configuration(meta.configuration.clone()),
        };
        let hard_state = HardState {
            term: meta.term,
            ..HardState::default()
        };
        let write = Persist {
            id: PersistId(0),
            store: member.store,
            boot: Boot(0),
            hard_state: Some(Box::new(hard_state)),
            snapshot: Some(Box::new(SnapshotMark::Taken(meta.clone()))),
            identity: None,
            entries: [entry].into(),
        };
        self.written(member.node, &write);
        self.commits.insert(meta.id.term, meta.id.index);
        self.commit(member.node, member, meta.id.index);
        // The snapshot has the versions.
        self.has_begun = true;
    }

    /// Returns the effect of the next committed entry on clients and on the state.
    fn deed(&mut self, id: EntryId, payload: Option<Payload>) -> (Deed, Option<Change>) {
        match payload {
            None => {
                self.state.misses();
                self.machines.stop();
            }
            Some(Payload::Configuration(new)) => {
                self.state.configured(id.index, &new);
                self.requests.configurations.push_back(new.clone());
                return (Deed::Configures, Some(Change::Members(new)));
            }
            Some(Payload::Command(command)) => match self.sessions.committed(id, &command) {
                deed @ Deed::Executes(_) => {
                    return (deed, command_of(&command).map(Change::Command));
                }
                deed @ Deed::Tells(clock) => return (deed, Some(Change::Time(clock))),
                deed @ (Deed::Agrees(_) | Deed::Configures | Deed::Repeats { .. }) => {
                    return (deed, None);
                }
                Deed::Nothing => {
                    if let Some(Versions { commands, .. }) = Versions::of_command(&command)
                        && commands != self.state.agreed()
                    {
                        return (Deed::Agrees(commands), Some(Change::Agreed(commands)));
                    }
                }
            },
            Some(Payload::Noop) => {}
        }
        (Deed::Nothing, None)
    }

    /// Applies a committed change to the checker's own machines. Nodes and the model must give the same reply.
    fn change(&mut self, node: NodeId, id: EntryId, change: Change) -> Option<S::Reply> {
        let result = self.machines.change(node, id, &change);
        self.state.happens(id, change);
        self.requests.expect(id.index, self.machines.effects.take());
        let (op, reply) = self.reported(result)??;
        let result = self.requests.executed(id.index, op, &reply);
        self.check(node, result);
        Some(reply)
    }

    /// Checks that a command can ever be applied. Nodes would only refuse it, and the run would not test it.
    pub(crate) fn check_acceptable(&mut self, command: &S::Command, encoded: &Bytes) {
        let machine = self.machines.original();
        let needed = machine.version_of(command);
        let known = machine.commands_version();
        let text = match S::Command::decode(encoded) {
            Err(error) => {
                format!("`decode` cannot read what `encode` writes for {command:?}: {error}")
            }
            Ok(_) if needed > known => format!(
                "`version_of` {command:?} is {needed}, above the `commands_version` {known}"
            ),
            Ok(_) => {
                self.reported(self.machines.check_still_accepted(command));
                return;
            }
        };
        self.report(None, Invariant::Own, text);
    }

    /// Applies a command as if it were the next committed entry, unless a leader would refuse it. No node may run any more.
    pub(crate) fn pretend(&mut self, node: NodeId, tagged: Tagged<S::Command>) -> Option<S::Reply> {
        let op = tagged.op;
        let change = Change::Command(tagged.encode());
        let command = Some(tagged.command).filter(|command| self.machines.accepts(command))?;
        self.requests.proposed(op, node, Time(0), command);
        self.pretend_entry(node, Deed::Executes(op), change)
    }

    pub(crate) fn pretend_time(&mut self, clock: Span) {
        self.pretend_entry(NodeId(1), Deed::Tells(clock), Change::Time(clock));
    }

    pub(crate) fn pretend_agreement(&mut self, version: u32) {
        if version > self.state.agreed() {
            self.pretend_entry(NodeId(1), Deed::Agrees(version), Change::Agreed(version));
        }
    }

    fn pretend_entry(&mut self, node: NodeId, deed: Deed, change: Change) -> Option<S::Reply> {
        let term = self.committed.last_id().term.max(Term(1));
        let result = self.requests.committed(term, deed);
        let index = self.requests.last_index();
        let reply = self.change(node, EntryId { term, index }, change);
        let result = result.and_then(|()| self.requests.advance());
        self.check(node, result);
        reply
    }

    /// Checks a leader's match indexes for its followers.
    pub(super) fn check_matches(&mut self, node: NodeId, status: &Status<'_>) {
        let ghost = self.ghost(node);
        if ghost.leading != Some(status.term) || !ghost.leads_for_certain {
            return;
        }
        for (member, matched, _) in status.peers() {
            let known = self.ghost_mut(node).matches.insert(member, matched);
            let known = known.unwrap_or_default();
            // Acknowledgements of the node's earlier store are lost with it.
            if matched == known || self.ghost(member.node).member != member {
                continue;
            }
            self.checks += 1;
            // Compare with the acknowledgement, not with the present log, which later leaders may have changed.
            let said = self.ghost(member.node).acknowledged.get(&status.term);
            let said = said.copied().unwrap_or_default();
            // The match index starts from zero for a member that was removed and added again.
            let shown = self.ghost(node).shown.as_deref();
            let fell =
                matched < known && (matched != Index(0) || shown == Some(status.configuration));
            if fell || matched > said {
                let text = format!(
                    "has match index {matched} for node {}, after {known}, but the node acknowledged {said}",
                    member.node
                );
                self.report(Some(node), Invariant::CountedIsDurable, text);
            }
        }
    }
}

/// Whether a quorum has an entry. Counted independently of the code under test.
pub(super) fn quorum_has(configuration: &Configuration, has: impl Fn(&Member) -> bool) -> bool {
    let agrees = |voters: &Members| voters.is_empty() || is_majority(voters, &has);
    agrees(&configuration.voters) && agrees(&configuration.outgoing)
}

pub(super) fn is_majority(voters: &Members, has: impl Fn(&Member) -> bool) -> bool {
    2 * voters.iter().filter(|member| has(member)).count() > voters.len()
}
