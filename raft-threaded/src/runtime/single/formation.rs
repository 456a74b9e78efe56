//! Drives the [`Formation`] of a server that has a list of peers.
//!
//! Invariant: the transport answers questions with the report for the node's present identity.

use std::io::ErrorKind;
use std::thread;
use std::time::Duration;

use raft_core::replica::{Formation, FormationStep, StateMachine};
use raft_core::wal::DiskError;
use raft_core::{NodeId, Options, PeerList, Time};
use tracing::{info, warn};

use super::Single;
use crate::base::threads::spawn;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::calls::{Answers, Call, CallOutlet, FormationCall};
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOp, MemberOp, Request};
use crate::storage::snapshots::Work;
use crate::transport::Inquiry;
use crate::transport::tcp::who_is::AskError;
use crate::types::peers_error::PeersError;

/// The formation of a server, and what it needs to begin one.
pub(super) struct FormationDriver<S: StateMachine> {
    options: Options,
    /// The record that the data folder had at the start.
    stored: Option<Vec<u8>>,
    /// Whether an import has yet to record its first write without a list.
    pub(super) lacks_record: bool,
    outlet: CallOutlet<S>,
    /// `None` until the program gives a list.
    formation: Option<Formation>,
}

impl<S: StateMachine> FormationDriver<S> {
    pub(super) const fn new(
        options: Options,
        stored: Option<Vec<u8>>,
        outlet: CallOutlet<S>,
    ) -> Self {
        Self {
            options,
            lacks_record: stored.is_none(),
            stored,
            outlet,
            formation: None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.formation.as_ref()?.next_deadline()
    }
}

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    pub(super) fn on_formation_call(&mut self, io: &mut Io, call: FormationCall) {
        match call {
            FormationCall::Begin(list, done) => done.end(Ok(self.begin_formation(io, list))),
            FormationCall::Answered(answers) => self.take_answers(io, answers),
        }
    }

    /// Takes the steps that are due.
    pub(super) fn poll_formation(&mut self, io: &mut Io) {
        while let Some(formation) = &mut self.peers.formation
            && let Some(step) = formation.poll(io.now, &self.replica.status())
        {
            self.take_formation_step(io, step);
        }
        self.report_other_clusters();
        self.publish_report(io);
    }

    pub(super) fn record_use_without_list(&mut self, io: &mut Io) {
        if let Some(record) = Formation::record_without_list(&self.replica) {
            self.peers.lacks_record = false;
            self.queue_snapshot_work(io, Work::Formation(record));
        }
    }

    pub(super) fn on_formation_stored(&mut self, io: &mut Io, result: Result<(), DiskError>) {
        if let Some(formation) = &mut self.peers.formation {
            formation.stored(io.now, result);
        }
        self.publish_report(io);
    }

    /// Gives the transport the addresses and the report, after a change of the configuration or
    /// the identity. Returns false if the server has no list.
    pub(super) fn follow_list(&mut self, io: &mut Io) -> bool {
        let Some(formation) = &mut self.peers.formation else {
            return false;
        };
        let status = self.replica.status();
        formation.observe(&status);
        io.transport
            .set_members(&formation.addresses(&status), io.now);
        self.publish_report(io);
        true
    }

    fn begin_formation(&mut self, io: &mut Io, mut list: PeerList) -> Result<(), PeersError> {
        if self.peers.formation.is_some() {
            return Err(PeersError::AlreadySet);
        }
        for address in list.addresses_mut() {
            let parsed = io.transport.parse_address(address);
            *address = parsed.map_err(|error| PeersError::Address {
                address: address.clone(),
                error,
            })?;
        }
        self.peers.formation = Some(Formation::new(
            list,
            &self.peers.options,
            &self.replica.status(),
            self.replica.known_versions(),
            self.peers.stored.as_deref(),
        )?);
        self.peers.lacks_record = false;
        self.follow_list(io);
        // The guards are in force before the program goes on.
        self.poll_formation(io);
        self.report_wait(Vec::new(), io.now);
        Ok(())
    }

    /// Puts the reason to wait and the silent nodes into the status, and logs what is new.
    fn report_wait(&mut self, failures: Vec<(NodeId, String)>, now: Time) {
        let status = self.replica.status();
        let formation = self.peers.formation.as_ref();
        let wait = formation.and_then(|formation| formation.waiting_for(&status));
        let reporter = &mut self.state.reporter;
        if let Some(wait) = wait.filter(|_| wait != reporter.waiting_for.as_deref()) {
            info!(%wait, "this node has no cluster yet");
        }
        reporter.waiting_for = wait.cloned().map(Box::new);
        let silent_peers = reporter.silent_peers.get_or_insert_default();
        silent_peers.note_round(failures, &status, &self.peers.options, now);
    }

    /// Puts the nodes of other clusters into the status, and logs the new ones.
    fn report_other_clusters(&mut self) {
        let formation = self.peers.formation.as_ref();
        let found = formation.map_or(&[][..], Formation::in_other_clusters);
        let reported = &mut self.state.reporter.in_other_clusters;
        for node in found.iter().filter(|node| !reported.contains(node)) {
            warn!(node = node.0, "a listed node belongs to another cluster");
        }
        *reported = found.into();
    }

    fn publish_report(&self, io: &mut Io) {
        if let Some(formation) = &self.peers.formation {
            io.transport
                .set_report(formation.report(&self.replica.status()));
        }
    }

    fn take_answers(&mut self, io: &mut Io, answers: Answers) {
        if let Some(formation) = &mut self.peers.formation
            && let Some(step) = formation.answered(io.now, &self.replica.status(), &answers.reports)
        {
            self.take_formation_step(io, step);
        }
        self.report_wait(answers.failures, io.now);
        self.poll_formation(io);
    }

    fn take_formation_step(&mut self, io: &mut Io, step: FormationStep) {
        match step {
            FormationStep::Ask { nodes, timeout, .. } => {
                let questions = nodes.into_iter().map(|(node, address)| Question {
                    node,
                    address,
                    inquiry: io.transport.inquiry(),
                });
                let questions: Vec<Question> = questions.collect();
                let outlet = self.peers.outlet.clone();
                let asking = spawn("raft-formation", move || {
                    let answers = ask_all(questions, timeout.into());
                    outlet.send(Call::Formation(FormationCall::Answered(answers)));
                });
                if let Err(error) = asking {
                    warn!(%error, "cannot start a thread to ask other nodes for their identity");
                    self.take_answers(io, Answers::default());
                }
            }
            FormationStep::Store(record) => self.queue_snapshot_work(io, Work::Formation(record)),
            FormationStep::Input(input) => self.group().input(io.now, input),
            FormationStep::Change {
                change, newcomers, ..
            } => {
                for (member, versions) in newcomers {
                    self.replica.introduce(member, versions);
                }
                // The log and the history get the change and its result, as those of an operator.
                let request = self.group().wait_for(Waiter::Admin(Completion::call(drop)));
                let order = AdminOp::Members(MemberOp::Change(change));
                self.group().on_request(io, request, Request::Admin(order));
            }
            other => unreachable!("unknown step: {other:?}"),
        }
    }
}

/// The question to one listed node.
struct Question {
    node: NodeId,
    address: String,
    inquiry: Box<dyn Inquiry>,
}

impl Question {
    /// Returns the report of the node, or a sentence that says why there is none.
    fn ask(self, timeout: Duration) -> Result<Vec<u8>, String> {
        let cause = match self.inquiry.report_of(&self.address, timeout) {
            Ok(Some(report)) => return Ok(report),
            Ok(None) => "it has no list of peers yet; if that lasts, give it the list".to_string(),
            Err(AskError::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                format!("{error}; start the node there, or correct the list")
            }
            Err(error) => error.to_string(),
        };
        Err(format!("node {} at {}: {cause}", self.node, self.address))
    }
}

/// Asks each node on a thread of its own, so that a silent one does not age the other answers.
fn ask_all(questions: Vec<Question>, timeout: Duration) -> Answers {
    thread::scope(|scope| {
        let ask = |question: Question| {
            let builder = thread::Builder::new().name("raft-asking".to_string());
            let work = move || (question.node, question.ask(timeout));
            builder.spawn_scoped(scope, work).ok()
        };
        let threads: Vec<_> = questions.into_iter().filter_map(ask).collect();
        let mut answers = Answers::default();
        for (node, result) in threads.into_iter().filter_map(|thread| thread.join().ok()) {
            match result {
                Ok(report) => answers.reports.push((node, report)),
                Err(failure) => answers.failures.push((node, failure)),
            }
        }
        answers
    })
}
