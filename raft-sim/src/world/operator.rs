//! Commands of operators to simulated servers, and their effects on stores.
//!
//! Invariant: the checker learns of a new store or cluster before it has any effect.

use raft_core::engine::{AdminRequest, Introduction, Joiner, MemberRole};
use raft_core::replica::RequestError;
use raft_core::wal::{self, Wal};
use raft_core::{
    Boot, ChangeRefusal, ClusterId, Configuration, EntryId, Identity, LogReadOutcome, Member,
    NodeId, Outcome, Persist, PersistId, ReadLog, ReadTicket, Rejection, RequestId, SnapshotMark,
    Time,
};

use super::log_lane::create;
use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::order::{AdminCommand, member};
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

impl<S: Machine> World<S> {
    /// Sends an operator's command to a node.
    pub(crate) fn order(&mut self, at: Time, node: NodeId, order: AdminCommand) -> RequestId {
        let request = self.next_order();
        self.note(|| Happening::remark(node, format!("operator command: {order}")));
        if self.order_at_host(at, node, request, order) {
            return request;
        }
        let mut next = self.server(node).member;
        if matches!(order, AdminCommand::Reset | AdminCommand::Solo) {
            let server = self.server_mut(node);
            server.changes += 1;
            next = member(node, server.changes);
        }
        if let AdminCommand::Install { version } = order {
            self.install(node, version);
            return request;
        }
        if order == AdminCommand::Solo && self.server(node).process.is_none() {
            self.leave_stopped(next);
            return request;
        }
        if order == AdminCommand::Solo && !self.may_leave(node) {
            return request;
        }
        if let Some(status) = self.status(node) {
            let clusters = (status.identity.cluster, self.next_cluster(order));
            self.group.orders.insert(request, (node, order, self.now));
            if let Some(joiner) = order.joins() {
                self.group.alone.remove(&node);
                self.introduce(node, joiner);
            }
            let members = |other| self.server(other).member;
            if let AdminCommand::Attach { node: joiner } = order {
                self.attach(at, node, request, joiner);
            } else if let Some(input) = order.input(request, &members, next, clusters) {
                self.handle(at, node, input);
            } else {
                self.agree(at, node, request, order);
            }
            self.leaves(next);
        } else if order == AdminCommand::Reset {
            self.empty(next);
        }
        request
    }

    /// Replaces the store of a stopped node, if its disk permits it. The new store is empty, or every other time
    /// restored from a damaged log.
    fn empty(&mut self, member: Member) {
        let server = self.server_mut(member.node);
        server.halted = None;
        let mut disk = server.disk.clone();
        let before = disk.image();
        disk.become_image(&MemoryDisk::new());
        if self.group.last_order.is_multiple_of(2) && self.salvage(before, member).is_some() {
            self.counts.salvaged += 1;
            return;
        }
        disk.become_image(&MemoryDisk::new());
        let nobody = Configuration::default();
        if create(&mut disk, member, ClusterId::NONE, &nobody).is_ok() {
            self.is_now(member.node, member);
        }
    }

    /// Restores a new store from the readable part of a log. Returns `None` if the checker does not know its
    /// contents.
    fn salvage(&mut self, mut from: MemoryDisk, member: Member) -> Option<()> {
        let disk = self.server(member.node).disk.clone();
        let from = core::slice::from_mut(&mut from);
        let made = wal::salvage(from, disk.clone(), member, self.setup.wal_options).ok()?;
        let (mut wal, restored) = Wal::recover(disk.image(), self.setup.wal_options).ok()?;
        let snapshot = restored.snapshot;
        let base = snapshot.as_ref().map_or(EntryId::ZERO, |meta| meta.id);
        let is_ours = made.identity.cluster == self.group.cluster && made.last != EntryId::ZERO;
        if made.damage.is_empty() || !is_ours || !self.group.judge.remembers(base.index) {
            return None;
        }
        let read = ReadLog {
            ticket: ReadTicket(0),
            from: base.index.next(),
            to: made.last.index,
            bytes_max: u64::MAX,
        };
        let entries = if made.last == base {
            Vec::new()
        } else if let LogReadOutcome::Entries(entries) = wal.read(&read) {
            entries
        } else {
            let text = "the salvaged log cannot be read".to_string();
            self.report(member.node, Invariant::RecoversWhatWasSynced, text);
            return None;
        };
        self.is_now(member.node, member);
        let persist = Persist {
            id: PersistId(0),
            store: member.store,
            boot: restored.boot,
            hard_state: Some(Box::new(restored.hard_state)),
            snapshot: snapshot.map(|meta| Box::new(SnapshotMark::Installed(meta))),
            identity: None,
            entries: entries.into(),
        };
        self.group.judge.written(member.node, &persist);
        Some(())
    }

    /// Records a server's present member. A new one has a new store, without the promises of the old one.
    pub(super) fn is_now(&mut self, node: NodeId, member: Member) {
        let server = self.server_mut(node);
        if server.member != member {
            server.member = member;
            self.group.judge.replaced(member);
            self.group.removed.remove(&node);
            self.group.leaving.remove(&node);
        }
    }

    /// Lets the engine of a node attach another one.
    fn attach(&mut self, at: Time, node: NodeId, request: RequestId, joiner: NodeId) {
        if let Some(process) = self.process_mut(node) {
            process.joiners.push(joiner);
        }
        let joiners = vec![Joiner {
            node: joiner,
            address: String::new(),
            part: MemberRole::Voter,
        }];
        let expect = None;
        let order = AdminRequest::Attach { joiners, expect };
        self.give_engine(at, node, |engine| engine.admin(at, request, order));
    }

    /// Answers the question of an attachment at once, as the joiner would if it ran and were empty.
    pub(super) fn answer_for_joiner(&mut self, node: NodeId, question: u64) {
        let Some(process) = self.process_mut(node) else {
            return;
        };
        let at = process.now;
        let joiner = process.joiners.remove(0);
        let introduction = Introduction {
            identity: Identity {
                group: self.group.id,
                cluster: ClusterId::NONE,
                member: self.server(joiner).member,
            },
            boot: Boot(0),
            versions: self.versions_of(joiner),
        };
        let answer = Ok((introduction, None));
        self.give_engine(at, node, |engine| engine.answered(at, question, answer));
    }

    /// Records the outcome of a command.
    pub(super) fn finished(&mut self, request: RequestId, outcome: Result<Outcome, RequestError>) {
        if let Err(RequestError::Rejected(Rejection::Change(ChangeRefusal::NotCaughtUp(_)))) =
            outcome
        {
            self.group.given_up = Some(request);
        }
        let Some((node, order, _)) = self.group.orders.remove(&request) else {
            let text = format!("command {request} has a second outcome: {outcome:?}");
            return self
                .group
                .judge
                .report(None, Invariant::OutcomesInTime, text);
        };
        if outcome.is_ok() {
            self.group.carried_out = Some(request);
        }
        if matches!(outcome, Ok(Outcome::Alone { .. })) && self.is_leaving(node) {
            let text =
                "reports that it is a cluster of its own, but this is not durable".to_string();
            self.report(node, Invariant::DurablePromises, text);
        }
        if let (AdminCommand::Attach { node: joiner }, Ok(Outcome::Changed(id))) = (order, outcome)
        {
            let joiner = self.server(joiner).member;
            self.group.judge.check_attached(node, joiner, id);
        }
        self.note(|| Happening::remark(node, order.told(&outcome)));
        self.group.effects.ordered.push((request, order, outcome));
    }
}
