//! The calls that change a node, and their form in a recording.
//!
//! A call begins with its kind, after the time if it has changed. Calls refer to earlier ones: times are differences, and
//! the members at both ends of a message are numbered. A busy node calls some functions for every command, so those take
//! few bytes and instructions.
//!
//! Invariant: [`Context`] changes in the same way when a call is written and when it is read.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::action::Refusal;
use crate::codec::{DecodeError, encode_number, encode_value, from_wire_form, outline, take_value};
use crate::event::{Event, Input};
use crate::membership::versions::Versions;
use crate::message::{Body, Envelope, Session};
use crate::primitives::{
    Boot, EntryId, Identity, Index, Member, PersistId, RequestId, StorageId, Term, Time,
};

use super::commands::{COMMANDS, mark_proposal, take_commands};
use super::form::{
    Near, Read, Written, put_body, put_fields, recorded_session, take_body, take_fields,
};

/// A call that changed a node. Commands that were recorded without their content are stand-ins of the same size.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Call {
    /// `Node::handle`.
    Handle(Event),
    /// `Node::drain`.
    Drain,
    /// A replica replicated a command of its own, such as the time for client sessions.
    Append {
        /// The time of the call.
        at: Time,
        /// The command.
        command: Bytes,
    },
    /// A replica received a message, and asked whether it is for this node. The message has no commands or data.
    Admit(Box<Envelope>),
    /// A replica or the driver refused a message.
    Refuse {
        /// The sender, if a replica refused the message.
        from: Option<Member>,
        /// The cause.
        refusal: Refusal,
    },
    /// A replica sent a message about a snapshot.
    Say {
        /// The receiver.
        to: Member,
        /// The exchange.
        session: Session,
        /// The content.
        body: Body,
    },
    /// A peer made progress with a snapshot.
    Fetching(Member),
    /// The size of the snapshot became known.
    SnapshotBytes(u64),
    /// The disk had no space for more of the log.
    MakeRoom,
    /// The state machine reached an agreement on versions.
    Agreed(Versions),
    /// The state machine reached an agreement on versions that the program does not know.
    Outdated(Versions),
    /// The versions of a node became known that may be added.
    Introduce(Member, Versions),
    /// An agreement on a version of the commands was requested.
    Agree {
        /// The time of the call.
        at: Time,
        /// The request.
        request: RequestId,
        /// The version.
        commands: u32,
    },
    /// The program could not decode the image in an intact snapshot.
    SnapshotUnknown(EntryId),
    /// The other members whose states are known to be wrong have changed to these.
    WrongPeers(Vec<Member>),
    /// A call of the state machine has begun to count as hanging, or has returned.
    MachineHangs(bool),
    /// The host has set the election timer of a node without a leader.
    ElectionTimer(Time),
    /// The host has begun or ceased to refuse further uncommitted entries.
    UncommittedLimited(bool),
    /// The attempts to restore a snapshot have failed for some time.
    RestoreFails,
    /// A later snapshot has taken the place of one that could not be restored.
    RestoreSkipped,
    /// It was time to try an agreement on versions that nobody has requested.
    AgreeUnasked(Time),
    /// The host has kept a restored group from beginning with the automatic versions.
    PostponeAgreement,
}

/// The form of all calls that are not written in a special way.
#[derive(Serialize, Deserialize)]
pub(super) enum Other {
    Append(outline::Command),
    Refuse(Option<Member>, Refusal),
    Fetching(Member),
    SnapshotBytes(u64),
    MakeRoom,
    Agreed(Versions),
    Outdated(Versions),
    Introduce(Member, Versions),
    Agree(RequestId, u32),
    SnapshotUnknown(EntryId),
    WrongPeers(Vec<Member>),
    MachineHangs(bool),
    ElectionTimer(Time),
    UncommittedLimited(bool),
    RestoreFails,
    RestoreSkipped,
    AgreeUnasked,
    PostponeAgreement,
}

const DRAIN: u8 = 0;
const RECEIVE: u8 = 1;
const INPUT: u8 = 2;
const ADMIT: u8 = 3;
const SAY: u8 = 4;
const OTHER: u8 = 5;
/// Follows `DRAIN` if there were actions, with their digest.
const ACTIONS: u8 = 6;
/// Precedes a call, with the time since the one before.
const TIME: u8 = 7;
/// A small command, whose request has one of the next numbers.
const PROPOSE: u8 = 8;
/// A write to the same store in the same boot as before.
const PERSISTED: u8 = 9;
const APPLIED: u8 = 10;

/// The ends of a connection, as the receiver sees them: the sender, its boot, and the receiver.
type Ends = (Identity, Boot, Member);

/// The number of peers that are remembered. A correct cluster has fewer.
const PEERS_MAX: usize = 64;

/// The envelope of the last message from a peer.
#[derive(Clone, Copy, Debug)]
struct Peer {
    ends: Ends,
    exchange: (Term, Session),
}

/// Values from earlier calls of the same part, which later calls refer to.
#[derive(Clone, Debug)]
pub(super) struct Context {
    now: Near,
    peers: Vec<Peer>,
    /// The last index in a message or input.
    index: Near,
    /// The last proposal.
    request: RequestId,
    /// The store of the last durable write, the boot in which it was written, and its id.
    disk: (StorageId, Boot),
    write: Near,
}

impl Context {
    /// Begins a part at the time of its checkpoint.
    pub(super) const fn new(now: Time) -> Self {
        Self {
            now: Near(now.0),
            peers: Vec::new(),
            index: Near(0),
            request: RequestId(0),
            disk: (StorageId(0), Boot(0)),
            write: Near(0),
        }
    }

    /// Appends the time of the next call. A driver may give times that run backwards.
    fn put_time(&mut self, at: Time, out: &mut Vec<u8>) {
        if at.0 != self.now.0 {
            out.push(TIME);
            self.now.put(at.0, out);
        }
    }

    /// Remembers what later inputs refer to.
    const fn note(&mut self, input: &Input) {
        if let Input::Propose { request, .. } = input {
            self.request = *request;
        } else if let Input::Persisted { store, boot, .. } = input {
            self.disk = (*store, *boot);
        }
    }

    pub(super) fn put_event(&mut self, event: &Event, out: &mut Vec<u8>) {
        let Event { at, input } = event;
        self.put_time(*at, out);
        if let Input::Receive(envelope) = input {
            out.push(RECEIVE);
            self.put_envelope(envelope, out);
            put_body(&envelope.body, &mut self.index, out);
        } else if let Input::Propose { request, command } = input
            && let Ok(step) = u8::try_from(request.0.wrapping_sub(self.request.0))
            && let Some([low, high]) = outline::short(command)
        {
            out.extend_from_slice(&[PROPOSE, step, low, high]);
            self.request = *request;
        } else if let Input::Persisted { store, boot, id } = input
            && (*store, *boot) == self.disk
        {
            out.push(PERSISTED);
            self.write.put(id.0, out);
        } else if let Input::Applied { index } = input {
            out.push(APPLIED);
            self.index.put(index.0, out);
        } else {
            encode_value(&(INPUT, Written(input)), out);
            self.note(input);
        }
    }

    /// Appends a call that has a time.
    pub(super) fn put_at(&mut self, at: Time, call: &Other, out: &mut Vec<u8>) {
        self.put_time(at, out);
        call.put(out);
    }

    pub(super) fn put_say(&mut self, to: Member, session: Session, body: &Body, out: &mut Vec<u8>) {
        encode_value(&(SAY, to, recorded_session(session, body)), out);
        put_body(body, &mut self.index, out);
    }

    /// Appends a message without its commands or data, which another call contains if they matter.
    pub(super) fn put_admit(&mut self, envelope: &Envelope, out: &mut Vec<u8>) {
        out.push(ADMIT);
        self.put_envelope(envelope, out);
        put_fields(&envelope.body, out);
    }

    /// Appends a message without its content.
    fn put_envelope(&mut self, envelope: &Envelope, out: &mut Vec<u8>) {
        let ends = (envelope.from, envelope.boot, envelope.to);
        let session = recorded_session(envelope.session, &envelope.body);
        let exchange = (envelope.term, session);
        let place = self.peers.iter().position(|peer| peer.ends == ends);
        let number = 2 * place.unwrap_or(self.peers.len()) as u64;
        if let Some(place) = place
            && self.peers[place].exchange == exchange
        {
            encode_number(number, out);
            return;
        }
        encode_number(number + 1, out);
        if place.is_none() {
            encode_value(&ends, out);
        }
        encode_value(&exchange, out);
        self.remember(place, Peer { ends, exchange });
    }

    fn remember(&mut self, place: Option<usize>, peer: Peer) {
        if let Some(place) = place {
            self.peers[place] = peer;
            return;
        }
        if self.peers.len() == PEERS_MAX {
            self.peers.clear();
        }
        self.peers.push(peer);
    }

    /// Takes a message with an empty content.
    #[inline]
    fn take_envelope(&mut self, rest: &mut &[u8]) -> Result<Box<Envelope>, DecodeError> {
        let number: usize = take_value(rest)?;
        let place = Some(number / 2).filter(|place| *place < self.peers.len());
        let mut peer = match place {
            Some(place) => self.peers[place],
            None => Peer {
                ends: take_value(rest)?,
                exchange: (Term(0), Session::default()),
            },
        };
        if number % 2 == 1 {
            peer.exchange = take_value(rest)?;
            self.remember(place, peer);
        }
        let (from, boot, to) = peer.ends;
        let (term, session) = peer.exchange;
        Ok(Box::new(Envelope {
            from,
            boot,
            to,
            term,
            session,
            body: Body::StaleTerm,
        }))
    }

    /// Takes the next call, and the digest of its actions if there were any.
    #[inline]
    pub(super) fn take(&mut self, rest: &mut &[u8]) -> Result<(Call, Option<u32>), DecodeError> {
        let (mut call, digest) = self.take_outline(rest)?;
        if let Some((&COMMANDS, after)) = rest.split_first() {
            *rest = after;
            take_commands(&mut call, rest)?;
        } else {
            mark_proposal(&mut call);
        }
        Ok((call, digest))
    }

    #[inline]
    fn take_outline(&mut self, rest: &mut &[u8]) -> Result<(Call, Option<u32>), DecodeError> {
        let mut kind: u8 = take_value(rest)?;
        if kind == TIME {
            self.now.take(rest)?;
            kind = take_value(rest)?;
        }
        let call = match kind {
            DRAIN => {
                let digest = match rest.split_first() {
                    Some((&ACTIONS, after)) => {
                        *rest = after;
                        Some(u32::from_le_bytes(take_value(rest)?))
                    }
                    Some(_) | None => None,
                };
                return Ok((Call::Drain, digest));
            }
            ADMIT => {
                let mut envelope = self.take_envelope(rest)?;
                envelope.body = take_fields(rest)?;
                from_wire_form(&mut envelope.session, &mut envelope.body);
                Call::Admit(envelope)
            }
            SAY => {
                let (to, mut session) = take_value(rest)?;
                let mut body = take_body(&mut self.index, rest)?;
                from_wire_form(&mut session, &mut body);
                Call::Say { to, session, body }
            }
            OTHER => self.take_other(rest)?,
            _ => {
                let input = self.take_input(kind, rest)?;
                self.note(&input);
                let at = Time(self.now.0);
                Call::Handle(Event { at, input })
            }
        };
        Ok((call, None))
    }

    #[inline]
    fn take_input(&mut self, kind: u8, rest: &mut &[u8]) -> Result<Input, DecodeError> {
        Ok(match kind {
            RECEIVE => {
                let mut envelope = self.take_envelope(rest)?;
                envelope.body = take_body(&mut self.index, rest)?;
                from_wire_form(&mut envelope.session, &mut envelope.body);
                Input::Receive(envelope)
            }
            INPUT => take_value::<Read>(rest)?.0,
            PROPOSE => {
                let step: u8 = take_value(rest)?;
                let request = RequestId(self.request.0.wrapping_add(step.into()));
                let command = outline::take_short(rest)?;
                let command = command.ok_or_else(|| unknown("size", u16::MAX.into()))?;
                Input::Propose { request, command }
            }
            PERSISTED => {
                let (store, boot) = self.disk;
                let id = PersistId(self.write.take(rest)?);
                Input::Persisted { store, boot, id }
            }
            APPLIED => Input::Applied {
                index: Index(self.index.take(rest)?),
            },
            found => return Err(unknown("kind of call", found.into())),
        })
    }

    #[inline]
    fn take_other(&self, rest: &mut &[u8]) -> Result<Call, DecodeError> {
        let at = Time(self.now.0);
        Ok(match take_value(rest)? {
            Other::Append(outline::Command(command)) => Call::Append { at, command },
            Other::Refuse(from, refusal) => Call::Refuse { from, refusal },
            Other::Fetching(member) => Call::Fetching(member),
            Other::SnapshotBytes(bytes) => Call::SnapshotBytes(bytes),
            Other::MakeRoom => Call::MakeRoom,
            Other::AgreeUnasked => Call::AgreeUnasked(at),
            Other::PostponeAgreement => Call::PostponeAgreement,
            Other::RestoreFails => Call::RestoreFails,
            Other::RestoreSkipped => Call::RestoreSkipped,
            Other::Agreed(versions) => Call::Agreed(versions),
            Other::Outdated(versions) => Call::Outdated(versions),
            Other::SnapshotUnknown(id) => Call::SnapshotUnknown(id),
            Other::WrongPeers(peers) => Call::WrongPeers(peers),
            Other::UncommittedLimited(is_limited) => Call::UncommittedLimited(is_limited),
            Other::ElectionTimer(due) => Call::ElectionTimer(due),
            Other::MachineHangs(hangs) => Call::MachineHangs(hangs),
            Other::Introduce(member, versions) => Call::Introduce(member, versions),
            Other::Agree(request, commands) => Call::Agree {
                at,
                request,
                commands,
            },
        })
    }
}

fn unknown(what: &str, found: u32) -> DecodeError {
    DecodeError::Control(alloc::format!("unknown {what}: {found}"))
}

pub(super) fn put_drain(out: &mut Vec<u8>) {
    out.push(DRAIN);
}

pub(super) fn put_digest(digest: u32, out: &mut Vec<u8>) {
    let [a, b, c, d] = digest.to_le_bytes();
    out.extend_from_slice(&[ACTIONS, a, b, c, d]);
}

impl Other {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        encode_value(&(OTHER, self), out);
    }
}
