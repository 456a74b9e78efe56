//! Drives the [`Formation`], and tells the transport the identity, the report and the addresses.
//!
//! Invariant: the transport gets the report for an identity together with that identity.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Engine;
use super::output::{Notice, Output, PeerOutput};
use super::questions::{AskError, Introduction, Purpose};
use super::storage::worker::LogWork;
use crate::membership::configuration::Configuration;
use crate::membership::peer_list::{PeerList, PeerListError};
use crate::options::Options;
use crate::primitives::{NodeId, Time};
use crate::replica::{Formation, FormationStep, FormationWait, ReplicaInput, StateMachine};
use crate::wal::DiskError;

const NO_LIST: &str = "it has no list of peers yet; if that lasts, give it the list";

pub(super) struct Forming {
    options: Arc<Options>,
    /// The record that the storage had at the start.
    stored: Option<Vec<u8>>,
    /// Whether an import has yet to record its first write without a list.
    lacks_record: bool,
    /// `None` without a list of peers.
    formation: Option<Box<Formation>>,
    /// Whether the formation has run since the transport got its report.
    may_have_new_report: bool,
    /// The report that the transport has.
    report: Option<Bytes>,
    round: Round,
    /// The failures of the round that has ended last, until a server takes them.
    ended: Option<Vec<(NodeId, String)>>,
    told: Told,
}

/// The questions of one round to the listed nodes.
#[derive(Default)]
struct Round {
    /// The nodes that have not answered yet, with their addresses.
    open: Vec<(NodeId, String)>,
    reports: Vec<(NodeId, Vec<u8>)>,
    /// The nodes without a report, each with a sentence that has its address and the cause.
    failures: Vec<(NodeId, String)>,
}

/// The contents of the latest notices, which are not repeated.
#[derive(Default)]
struct Told {
    wait: Option<FormationWait>,
    failures: Vec<(NodeId, String)>,
    in_other_clusters: Vec<NodeId>,
}

impl Forming {
    pub(super) fn new(options: Arc<Options>, stored: Option<Vec<u8>>) -> Self {
        Self {
            options,
            lacks_record: stored.is_none(),
            stored,
            formation: None,
            may_have_new_report: false,
            report: None,
            round: Round::default(),
            ended: None,
            told: Told::default(),
        }
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.formation.as_ref()?.next_deadline()
    }
}

impl<S: StateMachine> Engine<S> {
    /// Returns what this node waits for, if it has a list of peers and no cluster yet.
    #[must_use]
    pub fn waiting_for(&self) -> Option<&FormationWait> {
        self.formation()?.waiting_for(&self.replica.status())
    }

    /// Returns the formation, if the node has a list of peers.
    #[doc(hidden)]
    pub fn formation(&self) -> Option<&Formation> {
        self.forming.formation.as_deref()
    }

    /// Returns the nodes that did not answer in a round, if one has ended since the last call.
    #[doc(hidden)]
    pub const fn take_ended_round(&mut self) -> Option<Vec<(NodeId, String)>> {
        self.forming.ended.take()
    }

    /// Gives the list of peers to an engine that has started without one.
    ///
    /// # Errors
    ///
    /// As [`Formation::new`].
    #[doc(hidden)]
    pub fn set_peers(&mut self, now: Time, peers: PeerList) -> Result<(), PeerListError> {
        self.now = self.now.max(now);
        let forming = &mut self.forming;
        forming.formation = Some(Box::new(Formation::new(
            peers,
            &forming.options,
            &self.replica.status(),
            self.replica.known_versions(),
            forming.stored.as_deref(),
        )?));
        forming.lacks_record = false;
        // The listed addresses take precedence, so the transport needs all of them again.
        self.announced = None;
        self.poll_formation();
        Ok(())
    }

    /// Lets a store that is bound to a cluster refuse `Init`, even without a list.
    pub(super) fn guard_bound_store(&mut self) {
        let stored = self.forming.stored.as_deref();
        if let Some(input) = Formation::first_input(&self.replica.status(), stored) {
            self.tell(input);
        }
    }

    #[inline]
    pub(super) fn record_use_without_list(&mut self) {
        if self.forming.lacks_record
            && let Some(record) = Formation::record_without_list(&self.replica)
        {
            self.forming.lacks_record = false;
            self.log.hold(LogWork::Formation(record));
        }
    }

    /// Updates the transport at the start of a drain.
    #[inline]
    pub(super) fn announce(&mut self, outputs: &mut Vec<Output<S>>) {
        if self.announced != Some(self.replica.identity()) {
            let configuration = Arc::new(self.replica.status().configuration.clone());
            self.announce_members(&configuration, outputs);
        } else if self.forming.may_have_new_report {
            self.introduce(outputs);
        }
    }

    /// Updates the transport after a change of the configuration or the identity.
    #[cold]
    pub(super) fn announce_members(
        &mut self,
        configuration: &Arc<Configuration>,
        outputs: &mut Vec<Output<S>>,
    ) {
        let mut addresses = Arc::clone(configuration);
        if let Some(formation) = &mut self.forming.formation {
            let status = self.replica.status();
            formation.observe(&status);
            addresses = Arc::new(formation.addresses(&status));
        }
        self.introduce(outputs);
        outputs.push(Output::Peer(PeerOutput::Addresses(addresses)));
    }

    /// Gives the transport the identity and the report, unless it has both.
    #[cold]
    fn introduce(&mut self, outputs: &mut Vec<Output<S>>) {
        let status = self.replica.status();
        let report = self.formation().map(|own| own.report(&status).into());
        self.forming.may_have_new_report = false;
        if self.announced == Some(status.identity) && self.forming.report == report {
            return;
        }
        self.announced = Some(status.identity);
        self.forming.report.clone_from(&report);
        let introduction = Box::new(Introduction {
            identity: status.identity,
            boot: status.boot,
            versions: self.replica.known_versions(),
        });
        outputs.push(Output::Peer(PeerOutput::Introduce(introduction, report)));
    }

    /// Takes the steps that are due.
    pub(super) fn poll_formation(&mut self) {
        if self
            .forming
            .next_deadline()
            .is_none_or(|due| self.now < due)
        {
            return;
        }
        while let Some(formation) = &mut self.forming.formation
            && let Some(step) = formation.poll(self.now, &self.replica.status())
        {
            self.take_formation_step(step);
        }
        self.after_formation();
    }

    pub(super) fn on_formation_stored(&mut self, result: Result<(), DiskError>) {
        if let Some(formation) = &mut self.forming.formation {
            formation.stored(self.now, result);
            self.after_formation();
        }
    }

    /// Takes the answer of a listed node. The last one ends the round.
    pub(super) fn on_report(&mut self, node: NodeId, report: Result<Option<Bytes>, AskError>) {
        let round = &mut self.forming.round;
        let Some(place) = round.open.iter().position(|(asked, _)| *asked == node) else {
            return;
        };
        let (_, address) = round.open.remove(place);
        let report = report.map_err(|error| error.to_string());
        match report.and_then(|report| report.ok_or_else(|| NO_LIST.to_string())) {
            Ok(report) => round.reports.push((node, report.into())),
            Err(cause) => {
                let sentence = format!("node {node} at {address}: {cause}");
                round.failures.push((node, sentence));
            }
        }
        if round.open.is_empty() {
            self.end_round();
            self.poll_formation();
        }
    }

    fn end_round(&mut self) {
        let mut round = core::mem::take(&mut self.forming.round);
        // The order of the answers must decide nothing.
        round.reports.sort_unstable();
        round.failures.sort_unstable();
        if let Some(formation) = &mut self.forming.formation
            && let Some(step) = formation.answered(self.now, &self.replica.status(), &round.reports)
        {
            self.take_formation_step(step);
        }
        let told = &mut self.forming.told.failures;
        for (_, sentence) in round.failures.iter().filter(|new| !told.contains(new)) {
            self.pending.push(Notice::Silent(sentence.clone()).into());
        }
        told.clone_from(&round.failures);
        self.forming.ended = Some(round.failures);
        self.after_formation();
    }

    fn take_formation_step(&mut self, step: FormationStep) {
        match step {
            FormationStep::Ask { nodes, .. } if nodes.is_empty() => self.end_round(),
            FormationStep::Ask { nodes, timeout } => {
                for (node, address) in nodes.iter().cloned() {
                    let purpose = Purpose::Round(node);
                    (self.questions).ask(self.now, purpose, address, timeout, &mut self.pending);
                }
                self.forming.round.open = nodes;
            }
            FormationStep::Store(record) => self.log.hold(LogWork::Formation(record)),
            FormationStep::Input(input) => self.tell(input),
            FormationStep::Change { change, newcomers } => {
                for (member, versions) in newcomers {
                    let introduced = ReplicaInput::Introduced(member, versions);
                    self.replica.report(self.now, introduced);
                }
                self.change_unasked(change);
            }
        }
    }

    /// Tells the driver what is new after the formation has run.
    fn after_formation(&mut self) {
        let Some(formation) = &self.forming.formation else {
            return;
        };
        self.forming.may_have_new_report = true;
        let told = &mut self.forming.told;
        let wait = formation.waiting_for(&self.replica.status());
        if wait != told.wait.as_ref() {
            told.wait = wait.cloned();
            let notice = wait.cloned().map(Notice::Waiting);
            self.pending.extend(notice.map(Output::from));
        }
        for node in formation.in_other_clusters() {
            if !told.in_other_clusters.contains(node) {
                self.pending.push(Notice::OtherCluster(*node).into());
            }
        }
        told.in_other_clusters = formation.in_other_clusters().to_vec();
    }
}
