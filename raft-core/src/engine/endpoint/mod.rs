//! Messages as checksummed bytes for addresses.
//!
//! Invariant: the transport need not understand the bytes, and may lose, repeat or reorder them.

pub(super) mod addresses;
pub(super) mod letter;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use self::addresses::{AddressBook, Fault};
use self::letter::{Head, Hello, Letter};
use super::Engine;
use super::output::PeerOutput;
use super::questions::Introduction;
use crate::codec::{self, DecodeError};
use crate::event::{Event, Input};
use crate::message::Envelope;
use crate::primitives::{Member, Time};
use crate::replica::StateMachine;

/// Turns the [`PeerOutput`]s of an [`Engine`] into bytes for addresses, and the bytes of peers into
/// its inputs. Each message has a checksum, and the address for replies.
///
/// It neither encrypts nor authenticates: the transport has to keep strangers out. Its bytes are
/// those of `raft_threaded::Server::start_with_transport`, so both can be in one cluster.
#[derive(Debug, Default)]
pub struct Endpoint {
    /// `None` before the first output of the engine.
    own: Option<Introduction>,
    report: Option<Bytes>,
    /// The address of this node.
    address: String,
    peers: AddressBook,
    transmits: VecDeque<(String, Bytes)>,
}

impl Endpoint {
    /// The length of the longest message, which fits the highest legal `command_bytes_max`. It
    /// follows no option: a log keeps the entries that an earlier value has admitted.
    pub const MESSAGE_BYTES_MAX: u64 = (256 + 8) << 20;

    /// Takes an output of the engine. [`Endpoint::poll_transmit`] returns its messages.
    pub fn send(&mut self, output: PeerOutput) {
        match output {
            PeerOutput::Send(envelope) => self.send_envelope(&envelope),
            PeerOutput::Ask {
                question, address, ..
            } => {
                let letter = self.begin(&Head::WhoAreYou(question, self.address.clone()));
                self.transmits.push_back((address, letter.freeze()));
            }
            PeerOutput::Introduce(own, report) => {
                self.own = Some(*own);
                self.report = report;
            }
            PeerOutput::Addresses(configuration) => {
                let own = self.own.map(|own| own.identity.member);
                let address = own.and_then(|own| configuration.addresses.get(&own));
                self.address = address.cloned().unwrap_or_default();
                self.peers.configure(&configuration);
            }
        }
    }

    /// Returns the next message to send, and its address. Call it until it returns `None`, after
    /// each drain.
    pub fn poll_transmit(&mut self) -> Option<(String, Bytes)> {
        self.transmits.pop_front()
    }

    /// Passes a message of a peer to the engine, or answers it.
    ///
    /// # Errors
    ///
    /// If the bytes are not exactly one message. They have no effect then.
    pub fn receive<S: StateMachine>(
        &mut self,
        now: Time,
        message: Bytes,
        engine: &mut Engine<S>,
    ) -> Result<(), DecodeError> {
        match self.open(message)? {
            Letter::Message(envelope, _) => {
                let input = Input::Receive(envelope);
                engine.handle(Event { at: now, input });
            }
            Letter::Question(question, _) => {
                if let Some(answer) = self.own_answer() {
                    engine.answered(now, question, Ok(answer));
                }
            }
            Letter::Answer(question, introduction, report) => {
                engine.answered(now, question, Ok((introduction, report)));
            }
            Letter::Batch(..) => {
                let cause = "expected a message of a single node, found one of a host";
                return Err(letter::invalid(cause));
            }
        }
        Ok(())
    }

    /// Reports that messages to an address may have been lost, for example with a connection. A
    /// leader then repeats them sooner. Reports are optional.
    pub fn unreachable<S: StateMachine>(&mut self, now: Time, address: &str, to: &mut Engine<S>) {
        self.pass_on(now, address, Fault::Unreachable, to);
    }

    /// Reports that the process at an address has ended, because its port refuses connections. If it
    /// was the leader, the election begins sooner. Do not report a timeout this way.
    pub fn down<S: StateMachine>(&mut self, now: Time, address: &str, to: &mut Engine<S>) {
        self.pass_on(now, address, Fault::Down, to);
    }

    /// Decodes a message. It notes the address of the sender, and answers a question.
    ///
    /// # Errors
    ///
    /// As [`Endpoint::receive`].
    #[doc(hidden)]
    pub fn open(&mut self, message: Bytes) -> Result<Letter, DecodeError> {
        let mut letter = Letter::decode(message, Self::MESSAGE_BYTES_MAX)?;
        match &mut letter {
            Letter::Message(envelope, address) => {
                self.told(envelope.from.member, core::mem::take(address));
            }
            Letter::Question(question, address) => self.answer(*question, address.clone()),
            Letter::Answer(..) | Letter::Batch(..) => {}
        }
        Ok(letter)
    }

    /// Returns the answer that this node gives. Its engine gets it for each question that arrives,
    /// and ignores the ids of others. So a node that asks itself needs no address for the answer,
    /// and can correct a wrong one.
    #[doc(hidden)]
    pub fn own_answer(&self) -> Option<(Introduction, Option<Bytes>)> {
        Some((self.own?, self.report.clone()))
    }

    /// Notes a report about an address, and returns the members that it concerns.
    #[doc(hidden)]
    pub fn report(&mut self, address: &str, fault: Fault) -> impl Iterator<Item = (Member, Fault)> {
        self.peers.report(address, fault)
    }

    /// Notes that a node is alive, and the address for replies to it.
    #[doc(hidden)]
    pub fn told(&mut self, member: Member, address: String) {
        self.peers.told(member, address);
    }

    /// Returns whether it has an address of a member.
    #[doc(hidden)]
    pub fn reaches(&self, member: Member) -> bool {
        self.peers.of(member).next().is_some()
    }

    /// Sends frames to another host.
    #[doc(hidden)]
    pub fn send_batch(&mut self, to: Member, parts: &[&[u8]]) {
        let Some(own) = self.own else {
            return;
        };
        let mut letter = self.begin(&Head::Batch(Hello {
            from: own.identity,
            boot: own.boot,
            to,
            address: self.address.clone(),
        }));
        for part in parts {
            letter.extend_from_slice(part);
        }
        self.post(to, letter);
    }

    fn pass_on<S: StateMachine>(
        &mut self,
        at: Time,
        address: &str,
        fault: Fault,
        to: &mut Engine<S>,
    ) {
        for (peer, fault) in self.report(address, fault) {
            let input = match fault {
                Fault::Unreachable => Input::PeerUnreachable { peer },
                Fault::Down => Input::PeerDown { peer },
            };
            to.handle(Event { at, input });
        }
    }

    fn send_envelope(&mut self, envelope: &Envelope) {
        let mut body = Vec::new();
        codec::encode_control(envelope, &mut body);
        codec::encode_bulk(&envelope.body, &mut body);
        let mut letter = self.begin(&Head::Message(self.address.clone()));
        letter::append(&mut letter, &body);
        self.post(envelope.to, letter);
    }

    fn answer(&mut self, question: u64, address: String) {
        let Some(own) = self.own else {
            return;
        };
        let mut letter = self.begin(&Head::Here(question, own.identity, own.boot));
        if let Some(report) = &self.report {
            letter::append(&mut letter, report);
        }
        self.transmits.push_back((address, letter.freeze()));
    }

    fn begin(&self, head: &Head) -> BytesMut {
        letter::begin(head, self.own.map_or_default(|own| own.versions))
    }

    /// Queues a letter for each address of a member, because either may be outdated.
    fn post(&mut self, to: Member, letter: BytesMut) {
        let letter = letter.freeze();
        for address in self.peers.of(to) {
            self.transmits.push_back((address.clone(), letter.clone()));
        }
    }
}
