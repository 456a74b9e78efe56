//! A server's dealings with other nodes outside of consensus: its list of peers, orders with
//! addresses, and questions for identities.

use std::io::ErrorKind;
use std::time::Duration;

use raft_core::engine::{self, PeerOutput};
use raft_core::{PeerList, Time};
use tracing::info;

use super::Single;
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::group::SendMachine;
use crate::runtime::group::admin::draw;
use crate::runtime::group::calls::{Call, PeersCall};
use crate::runtime::main_loop::io::Io;
use crate::threads::spawn;
use crate::transport::tcp::who_is::AskError;
use crate::transport::{Inquiry, Reported};

type Answer = Result<Reported, engine::AskError>;

impl<S: SendMachine, F: Front<S>> Single<S, F> {
    pub(super) fn on_peers_call(&mut self, io: &Io, call: PeersCall) {
        match call {
            PeersCall::Begin(list, done) => done.end(Ok(self.set_peers(io, list))),
            PeersCall::Answered(question, answer) => self.on_answer(io, question, *answer),
        }
    }

    /// Passes the order to the engine that the latest request has left for it, if any.
    #[inline]
    pub(super) fn pass_order(&mut self, io: &Io) {
        if self.state.order.is_some() {
            self.begin_order(io);
        }
    }

    pub(super) fn on_answer(&mut self, io: &Io, question: u64, answer: Answer) {
        self.before_administration(io);
        self.engine.answered(io.now, question, answer);
        self.report_formation(io.now);
    }

    #[cold]
    pub(super) fn on_peer_output(&mut self, io: &mut Io, output: PeerOutput) {
        match output {
            PeerOutput::Send(envelope) => io.transport.send(envelope, &mut io.transport_events),
            PeerOutput::Ask {
                question,
                ref address,
                timeout,
                wants_report,
            } => match io.transport.inquiry() {
                Some(inquiry) => {
                    let address = address.clone();
                    let ask = move || ask(&*inquiry, &address, timeout.into(), wants_report);
                    self.ask_on_thread(io, question, ask);
                }
                None => io.transport.ask(output),
            },
            PeerOutput::Introduce(introduction, report) => {
                let identity = introduction.identity;
                if identity != io.transport.identity() {
                    info!(cluster = %identity.cluster, store = %identity.member.store, "the node's identity has changed");
                    io.transport.set_identity(identity, io.now, &io.registry);
                }
                if let Some(report) = report {
                    io.transport.set_report(report);
                }
            }
            PeerOutput::Addresses(members) => io.transport.set_members(&members, io.now),
        }
    }

    /// Puts the reason to wait, the silent nodes and those of other clusters into the status.
    pub(super) fn report_formation(&mut self, now: Time) {
        let failures = self.engine.take_ended_round();
        let Some(formation) = self.engine.formation() else {
            return;
        };
        let reporter = &mut self.state.reporter;
        reporter.waiting_for = self.engine.waiting_for().cloned().map(Box::new);
        reporter.in_other_clusters = formation.in_other_clusters().into();
        if let Some(failures) = failures {
            let status = self.engine.replica().status();
            let silent_peers = reporter.silent_peers.get_or_insert_default();
            silent_peers.note_round(failures, &status, &self.options, now);
        }
    }

    #[cold]
    fn begin_order(&mut self, io: &Io) {
        let Some(order) = self.state.order.take() else {
            return;
        };
        let (request, order) = *order;
        // The process may run in a copy of a virtual machine.
        match draw() {
            Ok(entropy) => self.engine.add_entropy(entropy),
            Err(error) => return self.group().answer_admin(io, request, Err(error)),
        }
        self.before_administration(io);
        self.engine.admin(io.now, request, order);
    }

    pub(super) fn before_administration(&mut self, io: &Io) {
        self.state.takes_writes = false;
        self.engine
            .report_reach(|leader| io.transport.reaches(leader));
        if io.transport.is_wanted(io.now) {
            self.engine.report_wanted(io.now);
        }
    }

    fn set_peers(&mut self, io: &Io, mut list: PeerList) -> Result<(), ClientError> {
        if self.engine.formation().is_some() {
            return Err(ClientError::HasPeers);
        }
        for address in list.addresses_mut() {
            let parsed = io.transport.parse_address(address);
            *address = parsed.map_err(|error| ClientError::address(address, error))?;
        }
        self.state.takes_writes = false;
        self.engine.set_peers(io.now, list)?;
        self.state.joins_by_itself = true;
        self.report_formation(io.now);
        Ok(())
    }

    /// Each question has a thread, so that a silent node does not age the answers of the others.
    fn ask_on_thread(
        &mut self,
        io: &Io,
        question: u64,
        ask: impl FnOnce() -> Answer + Send + 'static,
    ) {
        let outlet = self.outlet.clone();
        let asking = spawn("raft-asking", move || {
            outlet.send(Call::Peers(PeersCall::Answered(question, Box::new(ask()))));
        });
        if let Err(error) = asking {
            let cause = format!("this node cannot start a thread for the question: {error}");
            self.on_answer(io, question, Err(engine::AskError::NotAPeer(cause)));
        }
    }
}

/// Asks the node at an address, and blocks until it answers.
fn ask(inquiry: &dyn Inquiry, address: &str, timeout: Duration, wants_report: bool) -> Answer {
    if !wants_report {
        return Ok((inquiry.who_is(address, timeout)?, None));
    }
    match inquiry.report_of(address, timeout) {
        Err(AskError::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            let cause = format!("{error}; start the node there, or correct the list");
            Err(engine::AskError::Silent(cause))
        }
        answer => Ok(answer?),
    }
}
