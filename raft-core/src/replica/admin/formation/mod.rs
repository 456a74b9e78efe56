//! Forms a cluster from a list of peers, and keeps its members and addresses in line with the list.
//!
//! A node works in rounds: it asks the listed nodes for their reports, and decides on the answers.
//! Read first: `creation.rs` for a blank store, and `changes.rs` for a leader. `learning.rs` keeps
//! the record up to date, and derives the limits for the node from it.
//!
//! Invariant: only the answers of one round count, and a report tells of no binding before it is
//! durable.

mod changes;
mod creation;
mod format;
mod learning;
pub(crate) mod wait;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::action::RoleKind;
use crate::event::Input;
use crate::membership::change::{MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::guards::Guards;
use crate::membership::peer_list::{PeerList, PeerListError};
use crate::membership::versions::Versions;
use crate::node::Status;
use crate::options::Options;
use crate::primitives::{ClusterId, Member, NodeId, Span, Time};
use crate::replica::{Replica, StateMachine};
use crate::wal::DiskError;

use self::changes::is_silent;
use self::creation::Creation;
use self::format::{Record, Report, cluster_of};
use self::wait::FormationWait;

/// The number of rounds without progress after which they become rarer.
const QUICK_ROUNDS: u32 = 8;
/// Election timeouts between the rarer rounds.
const SLOW_ROUND_TIMEOUTS: u64 = 4;
/// The pause after a failed change doubles this often: to 64 s with default options.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;

/// Creates or joins a cluster, replaces lost disks and changes addresses, as a [`PeerList`] allows.
///
/// A driver keeps one beside its replica. [The guide](crate::guide::forming) lists its duties.
#[derive(Debug)]
pub struct Formation {
    own_node: NodeId,
    list: PeerList,
    versions: Versions,
    holds_versions: bool,
    election_timeout: Span,
    request_timeout: Span,
    /// The record as this node knows it.
    record: Record,
    /// The record that is known to be durable.
    durable: Record,
    /// The record that is being stored.
    storing: Option<Record>,
    /// The time before which a failed write is not repeated.
    store_at: Time,
    /// The nodes whose listed address no committed configuration has had since the start.
    unconfirmed: BTreeSet<NodeId>,
    phase: Phase,
    /// The number of rounds since the last one that led to a step.
    idle_rounds: u32,
    attempts: Attempts,
    wait: Option<FormationWait>,
    /// The nodes whose last answer was that of a member of another cluster.
    in_other_clusters: Vec<NodeId>,
    /// The voters that a new import needs, until its configuration has that number.
    awaited_voters: u32,
    /// The stores that have answered the last round, once one has ended.
    last_answers: Option<Vec<Member>>,
    /// Whether a member has had the same list, once one has answered. Only such a leader makes this
    /// node a voter.
    shares_list: Option<bool>,
    guards: Guards,
    /// The guards that the node has.
    given_guards: Option<Guards>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Pausing { until: Time },
    Asking { since: Time },
}

/// A leader's attempts to change the members.
#[derive(Clone, Debug, Default)]
struct Attempts {
    /// The change that was requested after the last round. If it is still due, it has failed.
    last: Option<Vec<MemberChange>>,
    /// The number of failures in a row.
    failures: u32,
}

/// The reports of one round, on which a node decides.
struct Round<'a> {
    list: &'a PeerList,
    own: Report,
    /// The reports of the other listed nodes.
    reports: BTreeMap<NodeId, Report>,
    /// The stores that have answered the round before.
    earlier: &'a [Member],
    /// A listed node, and another one that has answered at its address.
    misplaced: Option<(NodeId, NodeId)>,
}

impl Round<'_> {
    /// Returns whether a node wants to be a voter in a cluster of the same list.
    fn agrees(&self, report: &Report) -> bool {
        report.forms_cluster && report.list == self.own.list
    }

    /// Returns the versions that all nodes of this round know.
    fn shared_versions(&self) -> Versions {
        let others = self.reports.values().map(|report| report.versions);
        others.fold(self.own.versions, Versions::shared_with)
    }
}

/// Work for the driver of a [`Formation`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FormationStep {
    /// Ask these nodes for their [reports](Formation::report), all at once. Pass the answers to
    /// [`Formation::answered`], once all have arrived or the time is up.
    #[non_exhaustive]
    Ask {
        /// The nodes and their addresses.
        nodes: Vec<(NodeId, String)>,
        /// How long to wait for an answer.
        timeout: Span,
    },
    /// Store this record durably in place of the last one, then call [`Formation::stored`].
    Store(Vec<u8>),
    /// Pass this input to the replica.
    Input(Input),
    /// [Introduce](crate::replica::ReplicaInput::Introduced) the newcomers to the replica, then request
    /// the change. Its outcome needs no report.
    #[non_exhaustive]
    Change {
        /// The change.
        change: MembershipChange,
        /// The stores that it adds, and the versions that their programs know.
        newcomers: Vec<(Member, Versions)>,
    },
}

impl Formation {
    /// Creates it for a replica, whose program knows these
    /// [versions](crate::replica::Replica::known_versions). `stored` is the record of the last
    /// [`FormationStep::Store`].
    ///
    /// # Errors
    ///
    /// If the list is invalid, or the record of a blank store is damaged.
    pub fn new(
        list: PeerList,
        options: &Options,
        status: &Status<'_>,
        versions: Versions,
        stored: Option<&[u8]>,
    ) -> Result<Self, PeerListError> {
        let own = status.identity.member;
        list.check(own.node)?;
        let decoded = stored.and_then(Record::decode);
        // A member learns the past voters again from the others.
        if stored.is_some() && decoded.is_none() && is_blank(status) {
            return Err(PeerListError::DamagedRecord);
        }
        // With a record, it had a list before, or has served without one.
        let is_first_list = decoded.as_ref().is_none_or(|old| old.store != own.store);
        let must_wait = is_first_list && status.is_alone_after_import() && list.majority() > 1;
        let durable = decoded.unwrap_or(Record::empty(own.store));
        let is_listed = |node: &NodeId| list.address(*node).is_some();
        let mut formation = Self {
            own_node: own.node,
            in_other_clusters: Vec::from_iter(durable.rival.filter(is_listed)),
            awaited_voters: if must_wait { list.majority() } else { 0 },
            guards: Guards::NONE,
            given_guards: None,
            last_answers: None,
            shares_list: None,
            unconfirmed: list.iter().map(|(node, _)| node).collect(),
            list,
            versions,
            holds_versions: options.holds_versions,
            election_timeout: options.election_timeout,
            request_timeout: options.request_timeout,
            record: durable.clone(),
            durable,
            storing: None,
            store_at: Time(0),
            phase: Phase::Pausing { until: Time(0) },
            idle_rounds: 0,
            attempts: Attempts::default(),
            wait: None,
        };
        let others = formation.others().into_iter().map(|(node, _)| node);
        formation.wait = Some(FormationWait::Answers(others.collect()));
        formation.observe(status);
        Ok(formation)
    }

    /// Returns an input for a replica that runs before it gets its list, or without one. A store
    /// that the `stored` record binds to a cluster then refuses `Input::Init` from the start.
    #[must_use]
    pub fn first_input(status: &Status<'_>, stored: Option<&[u8]>) -> Option<Input> {
        let record = stored.and_then(Record::decode)?;
        let is_own = record.store == status.identity.member.store && is_blank(status);
        let guards = Guards {
            is_bound: true,
            ..Guards::NONE
        };
        (is_own && record.seats.is_some()).then_some(Input::Guard(guards))
    }

    /// Returns the record to store for an imported replica that has taken a write without a list.
    /// A later list then makes no write wait.
    #[must_use]
    pub fn record_without_list<S: StateMachine>(replica: &Replica<S>) -> Option<Vec<u8>> {
        let is_due = replica.has_served_writes && replica.node.is_alone_after_import();
        is_due.then(|| Record::empty(replica.identity().member.store).encode())
    }

    /// Returns the present answer to the question of another node.
    #[must_use]
    pub fn report(&self, status: &Status<'_>) -> Vec<u8> {
        self.own_report(status).encode()
    }

    /// Returns the latest configuration with the addresses that the transport has to use: listed
    /// ones take precedence until a committed configuration has them.
    #[must_use]
    pub fn addresses(&self, status: &Status<'_>) -> Configuration {
        let mut configuration = status.configuration.clone();
        let mut members = configuration.members();
        // A node that is no member yet needs its address to get answers.
        members.insert(status.identity.member);
        for member in members {
            let is_known = configuration.addresses.contains_key(&member);
            if let Some(listed) = self.list.address(member.node)
                && (!is_known || self.unconfirmed.contains(&member.node))
            {
                configuration.addresses.insert(member, listed.into());
            }
        }
        configuration
    }

    /// Returns what the node waits for, while it has no cluster.
    #[must_use]
    pub fn waiting_for(&self, status: &Status<'_>) -> Option<&FormationWait> {
        self.wait.as_ref().filter(|_| is_blank(status))
    }

    /// Returns the listed nodes that belong to another cluster than this node, for example after an
    /// import on each node. Report them: clients get different data from the two clusters.
    #[must_use]
    pub fn in_other_clusters(&self) -> &[NodeId] {
        &self.in_other_clusters
    }

    /// Returns the time at which [`Formation::poll`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let round = match self.phase {
            Phase::Pausing { until } => Some(until),
            Phase::Asking { .. } => None,
        };
        let store = self.needs_store().then_some(self.store_at);
        let guards = (self.given_guards != Some(self.guards)).then_some(Time(0));
        round.into_iter().chain(store).chain(guards).min()
    }

    /// Returns the next step that is due. Call it until it returns `None`.
    pub fn poll(&mut self, now: Time, status: &Status<'_>) -> Option<FormationStep> {
        self.observe(status);
        // This comes first, so that the node refuses `init` before others learn of its binding.
        if self.given_guards.replace(self.guards) != Some(self.guards) {
            return Some(FormationStep::Input(Input::Guard(self.guards)));
        }
        if self.needs_store() && self.store_at <= now {
            self.storing = Some(self.record.clone());
            return Some(FormationStep::Store(self.record.encode()));
        }
        if !matches!(self.phase, Phase::Pausing { until } if until <= now) {
            return None;
        }
        if !self.has_questions(status) {
            self.attempts = Attempts::default();
            self.in_other_clusters.clear();
            self.update_guards(status);
            let until = now + self.election_timeout;
            self.phase = Phase::Pausing { until };
            return None;
        }
        self.phase = Phase::Asking { since: now };
        Some(FormationStep::Ask {
            nodes: self.others(),
            // Answers stay valid for a `request_timeout`, and a driver may be late.
            timeout: Span(self.request_timeout.0 / 2),
        })
    }

    /// Takes the answers to [`FormationStep::Ask`]: each node that was asked, with the report that
    /// came from its address. Returns the step that follows from them.
    pub fn answered(
        &mut self,
        now: Time,
        status: &Status<'_>,
        answers: &[(NodeId, Vec<u8>)],
    ) -> Option<FormationStep> {
        let Phase::Asking { since } = self.phase else {
            return None;
        };
        self.idle_rounds = self.idle_rounds.saturating_add(1);
        let is_quick = self.idle_rounds <= QUICK_ROUNDS;
        self.pause(now, if is_quick { 1 } else { SLOW_ROUND_TIMEOUTS });
        if now > since + self.request_timeout {
            return None;
        }
        let decoded = answers
            .iter()
            .map(|(node, bytes)| (*node, Report::decode(bytes)));
        let reports: Vec<(NodeId, Report)> = decoded
            .filter_map(|(node, report)| Some((node, report?)))
            .collect();
        let stores = reports.iter().map(|(_, report)| report.member).collect();
        self.compare_lists(&reports);
        self.observe(status);
        let step = if is_blank(status) {
            self.create(status, reports)
        } else {
            self.learn_from_members(status, &reports);
            self.change_members(now, status, reports)
        };
        self.last_answers = Some(stores);
        self.update_guards(status);
        step
    }

    /// Takes the result of [`FormationStep::Store`].
    pub fn stored(&mut self, now: Time, result: Result<(), DiskError>) {
        let Some(record) = self.storing.take() else {
            return;
        };
        match result {
            Ok(()) => self.durable = record,
            Err(error) => {
                self.store_at = now + self.election_timeout.times(SLOW_ROUND_TIMEOUTS);
                self.wait = Some(FormationWait::Disk(error));
            }
        }
    }

    fn needs_store(&self) -> bool {
        // A restart takes a record as the sign that the wait for voters is settled.
        self.storing.is_none() && self.record != self.durable && self.awaited_voters == 0
    }

    fn pause(&mut self, now: Time, election_timeouts: u64) {
        let until = now + self.election_timeout.times(election_timeouts);
        self.phase = Phase::Pausing { until };
    }

    fn others(&self) -> Vec<(NodeId, String)> {
        let others = self.list.iter().filter(|(node, _)| *node != self.own_node);
        others
            .map(|(node, address)| (node, address.into()))
            .collect()
    }

    fn own_report(&self, status: &Status<'_>) -> Report {
        let own = status.identity.member;
        let empty = Record::empty(own.store);
        let of_own_store = |record: &&Record| record.store == own.store;
        let record = Some(&self.record).filter(of_own_store).unwrap_or(&empty);
        let durable = Some(&self.durable).filter(of_own_store).unwrap_or(&empty);
        // A hold concerns a cluster that this store helps to create, not one that it joins. The
        // other founders may still ask after this one has begun.
        let may_found = !record.has_seen_cluster && (is_blank(status) || record.seats.is_some());
        let versions = if self.holds_versions && may_found {
            Versions::COMMON
        } else {
            self.versions
        };
        Report {
            member: own,
            cluster: status.identity.cluster,
            versions,
            list: format::hash(&self.list.nodes),
            address: self.list.address(own.node).unwrap_or_default().into(),
            forms_cluster: self.list.forms_cluster,
            replaces_lost: self.list.replaces_lost,
            is_new: record.is_new && durable.is_new,
            seats: if is_blank(status) {
                durable.seats.clone()
            } else {
                record.is_solo.then(Vec::new)
            },
            has_seen_cluster: record.has_seen_cluster,
            past_voters: record.past_voters.clone(),
            members: status.configuration.members(),
        }
    }

    fn round(&self, status: &Status<'_>, reports: Vec<(NodeId, Report)>) -> Round<'_> {
        let is_expected = |(node, report): &(NodeId, Report)| report.member.node == *node;
        let misplaced = reports.iter().find(|answer| !is_expected(answer));
        Round {
            list: &self.list,
            own: self.own_report(status),
            earlier: self.last_answers.as_deref().unwrap_or_default(),
            misplaced: misplaced.map(|(node, report)| (*node, report.member.node)),
            reports: reports.into_iter().filter(is_expected).collect(),
        }
    }

    /// Returns whether answers could lead to a step. A complete, healthy cluster asks nothing.
    fn has_questions(&self, status: &Status<'_>) -> bool {
        if is_blank(status) {
            return true;
        }
        let configuration = status.configuration;
        let mut listed = self.list.iter().map(|(node, _)| node);
        let lacks_voters = listed.any(|node| !self.record.past_voters.contains(&node));
        if status.role != RoleKind::Leader {
            // As the next leader, it must know which of the missing nodes were detached.
            return lacks_voters && configuration.contains(status.identity.member);
        }
        let needs_change = |member: &Member| {
            let is_lost =
                self.list.replaces_lost && is_silent(status, *member, self.request_timeout);
            let has_address = configuration.addresses.contains_key(member);
            let is_listed = self.list.address(member.node).is_some();
            let has_two_stores = configuration.stores_of(member.node).len() > 1;
            let is_unconfirmed = !has_address || self.unconfirmed.contains(&member.node);
            is_listed && (is_lost || has_two_stores || is_unconfirmed)
        };
        let awaits_voters = configuration.awaited_voters > 0;
        lacks_voters || awaits_voters || configuration.members().iter().any(needs_change)
    }

    /// Takes the next step of a blank store.
    fn create(
        &mut self,
        status: &Status<'_>,
        reports: Vec<(NodeId, Report)>,
    ) -> Option<FormationStep> {
        let is_durable = self.record == self.durable;
        let round = self.round(status, reports);
        let versions = round.shared_versions();
        match round.decide_creation() {
            // This counts during a write, too: the member may never answer again.
            Creation::Join(wait, seats) => {
                self.note_cluster(status, seats);
                let writes_fail = !is_durable && matches!(self.wait, Some(FormationWait::Disk(_)));
                if !writes_fail {
                    let joining = wait.cluster().filter(|_| status.leader.is_some());
                    self.wait_for(joining.map_or(wait, FormationWait::State));
                }
                None
            }
            // Until the record is durable, it is unknown which seats a restart would find.
            Creation::Wait(_) | Creation::Bind(_) | Creation::Start(_) if !is_durable => None,
            Creation::Wait(wait) => {
                self.wait_for(wait);
                None
            }
            Creation::Bind(seats) => {
                self.idle_rounds = 0;
                let others = seats.iter().map(|seat| seat.node);
                let others = others.filter(|node| *node != self.own_node);
                self.wait = Some(FormationWait::Creation(others.collect()));
                self.record.seats = Some(seats);
                None
            }
            Creation::Start(voters) => {
                let cluster = cluster_of(&voters);
                self.wait = Some(FormationWait::Admission(cluster));
                Some(FormationStep::Input(Input::Bootstrap {
                    cluster,
                    voters,
                    versions,
                }))
            }
        }
    }

    fn wait_for(&mut self, wait: FormationWait) {
        if self.wait.as_ref() != Some(&wait) {
            self.idle_rounds = 0;
        }
        self.wait = Some(wait);
    }

    /// Takes the next step of a leader. Changes that fail take turns, with growing pauses in which
    /// operators can make theirs.
    fn change_members(
        &mut self,
        now: Time,
        status: &Status<'_>,
        reports: Vec<(NodeId, Report)>,
    ) -> Option<FormationStep> {
        if status.role != RoleKind::Leader || status.change_to.is_some() {
            return None;
        }
        let round = self.round(status, reports);
        let mut possible = round.possible_changes(status, &self.unconfirmed, self.request_timeout);
        let reports = round.reports;
        let last = self.attempts.last.take();
        if last.as_ref().is_some_and(|last| possible.contains(last)) {
            self.attempts.failures = self.attempts.failures.saturating_add(1);
            self.pause(now, 1 << self.attempts.failures.min(BACKOFF_DOUBLINGS_MAX));
            return None;
        }
        if last.is_some() || possible.is_empty() {
            self.attempts.failures = 0;
        }
        let turn = (self.attempts.failures as usize).checked_rem(possible.len())?;
        let mut change = MembershipChange::new(possible.swap_remove(turn));
        change.expect = Some(status.configured);
        self.attempts.last = Some(change.changes.clone());
        self.idle_rounds = 0;
        self.pause(now, 1);
        let newcomers = reports.values().filter(|report| change.adds(report.member));
        let newcomers = newcomers
            .map(|report| (report.member, report.versions))
            .collect();
        Some(FormationStep::Change { change, newcomers })
    }
}

fn is_blank(status: &Status<'_>) -> bool {
    status.identity.cluster == ClusterId::NONE
}
