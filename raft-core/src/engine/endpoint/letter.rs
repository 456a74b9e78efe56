//! The format of the messages that a transport carries. A *letter* is a frame with its head, and
//! the frames that the head announces.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError, greeting};
use crate::engine::questions::Introduction;
use crate::membership::versions::Versions;
use crate::message::Envelope;
use crate::primitives::{Boot, Identity, Member};
use crate::remote::internal::{put_frame, take_frame};

/// The length limit of a head.
const HEAD_BYTES_MAX: u64 = 4 << 10;
/// The length limit of the report of a formation. The largest cluster needs half of it.
pub const REPORT_BYTES_MAX: u64 = 32 << 10;

/// The identities of both ends of a connection, or of a batch between hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The identity of the sender.
    pub from: Identity,
    /// The boot of the sender.
    pub boot: Boot,
    /// The member that the sender wants to reach.
    pub to: Member,
    /// The address of the sender, for nodes without an up-to-date configuration: those being
    /// attached, or offline for long. Empty if the sender does not know it.
    pub address: String,
}

/// The start of a letter. The versions that the program of its sender knows follow it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Head {
    /// A message follows; replies go to this address.
    Message(String),
    /// A question for the identity of the receiver, with its id and the address for the answer.
    WhoAreYou(u64, String),
    /// The answer to the question with this id. The report of the formation may follow.
    Here(u64, Identity, Boot),
    /// A batch of messages from one host to another follows.
    Batch(Hello),
}

/// The contents of a letter.
#[derive(Debug)]
pub enum Letter {
    /// A message, and the address for replies.
    Message(Box<Envelope>, String),
    /// A question, and the address for its answer.
    Question(u64, String),
    /// The answer to a question, with a report.
    Answer(u64, Introduction, Option<Bytes>),
    /// The frames of a host.
    Batch(Hello, BytesMut),
}

/// Returns a letter that has only its head yet.
pub(super) fn begin(head: &Head, versions: Versions) -> BytesMut {
    let mut letter = BytesMut::new();
    append(&mut letter, &greeting::encode(&(head, versions)));
    letter
}

pub(super) fn append(letter: &mut BytesMut, body: &[u8]) {
    put_frame(letter, |out| out.extend_from_slice(body));
}

impl Letter {
    pub(super) fn decode(letter: Bytes, bytes_max: u64) -> Result<Self, DecodeError> {
        let mut letter = BytesMut::from(letter);
        let head = next_frame(&mut letter, HEAD_BYTES_MAX)?;
        let (head, versions) = greeting::decode(&head).map_err(invalid)?;
        let decoded = match head {
            Head::Message(reply_to) => {
                let envelope = codec::decode_envelope(&next_frame(&mut letter, bytes_max)?)?;
                Self::Message(Box::new(envelope), reply_to)
            }
            Head::WhoAreYou(question, reply_to) => Self::Question(question, reply_to),
            Head::Here(question, identity, boot) => {
                let introduction = Introduction {
                    identity,
                    boot,
                    versions,
                };
                let has_report = !letter.is_empty();
                let report = has_report.then(|| next_frame(&mut letter, REPORT_BYTES_MAX));
                Self::Answer(question, introduction, report.transpose()?)
            }
            Head::Batch(hello) => Self::Batch(hello, letter.split()),
        };
        match letter.len() {
            0 => Ok(decoded),
            rest => Err(invalid(format_args!(
                "expected one message, found {rest} more bytes"
            ))),
        }
    }
}

fn next_frame(letter: &mut BytesMut, bytes_max: u64) -> Result<Bytes, DecodeError> {
    let frame = take_frame(letter, bytes_max).map_err(invalid)?;
    frame.ok_or_else(|| invalid("the message is truncated"))
}

pub(super) fn invalid(cause: impl ToString) -> DecodeError {
    DecodeError::Control(cause.to_string())
}
