//! A state machine that runs either of two programs.
//!
//! Invariant: whatever one program gets from the other has passed through its encoding, unless both have the same type for it.

use std::any::Any;
use std::cell::OnceCell;
use std::fmt;
use std::marker::PhantomData;

use raft_core::replica::{
    Applied, Command, CommandError, Durable, Image, ImageError, Outbox, Sink, Source, StateMachine,
    decode_reply, encode_reply, read_part, write_part,
};
use raft_core::{Bytes, Configuration, EntryId, Span};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::workload::RemoteMachine;
use crate::workload::machine::{Machine, image_bytes, read_image};

/// The state machine of the old or the new program. If it cannot read something of the other one, that is its `fatal_error`.
#[derive(Debug)]
pub struct VersionedMachine<Old, New> {
    pub(super) program: Program<Old, New>,
    error: OnceCell<String>,
}

#[derive(Debug)]
pub(super) enum Program<Old, New> {
    Old(Old),
    New(New),
}

/// A command as the client of either program has encoded it.
pub struct SentCommand<Old, New> {
    is_old: bool,
    bytes: Bytes,
    programs: PhantomData<fn() -> (Old, New)>,
}

/// A query as each program reads it.
#[derive(Clone)]
pub struct SentQuery<Old, New> {
    is_old: bool,
    pub(super) old: Option<Old>,
    pub(super) new: Option<New>,
}

/// A reply as the new program reads it. An old node has none to a query that it does not know, which equals any reply.
#[derive(Clone)]
pub struct SharedReply<R>(pub(crate) Option<R>);

/// The image of either program.
#[derive(Debug)]
pub struct ImageBytes(Vec<u8>);

/// Evaluates the same expression for the machine of either program.
macro_rules! either {
    ($program:expr, $machine:ident => $body:expr) => {
        match $program {
            Program::Old($machine) => $body,
            Program::New($machine) => $body,
        }
    };
}

/// Returns a query as another program reads it.
fn convert<To: Serialize + DeserializeOwned>(query: &impl Serialize) -> Option<To> {
    decode_reply(&encode_reply(query))
}

pub(crate) fn convert_reply<From: RemoteMachine, To: RemoteMachine>(
    reply: &From::Reply,
) -> Option<To::Reply> {
    match From::encode_reply(reply) {
        Some(bytes) => To::decode_reply(&bytes),
        None => (reply as &dyn Any).downcast_ref().cloned(),
    }
}

impl<Old: RemoteMachine, New: RemoteMachine> VersionedMachine<Old, New> {
    pub(super) const fn of(program: Program<Old, New>) -> Self {
        Self {
            program,
            error: OnceCell::new(),
        }
    }

    pub(crate) const fn new_program(&self) -> Option<&New> {
        match &self.program {
            Program::Old(_) => None,
            Program::New(new) => Some(new),
        }
    }

    fn cannot_read(&self, reader: &str, what: fmt::Arguments<'_>) {
        self.error
            .get_or_init(|| format!("the {reader} program cannot read {what}"));
    }

    fn reply_of_old(&self, reply: Option<Old::Reply>) -> SharedReply<New::Reply> {
        let converted = reply.as_ref().and_then(convert_reply::<Old, New>);
        if let Some(reply) = reply.filter(|_| converted.is_none()) {
            self.cannot_read(
                "new",
                format_args!("the reply {reply:?} of the old one with `decode_reply`"),
            );
        }
        SharedReply(converted)
    }

    fn reply_of_new(&self, reply: Option<New::Reply>, is_for_old: bool) -> SharedReply<New::Reply> {
        // Without an encoding in the old program, none of its clients is in another process.
        if let Some(reply) = &reply
            && is_for_old
            && convert_reply::<New, Old>(reply).is_none()
            && !(reply as &dyn Any).is::<Old::Reply>()
        {
            self.cannot_read(
                "old",
                format_args!("the reply {reply:?} to its request with `decode_reply`"),
            );
        }
        SharedReply(reply)
    }
}

impl<Old: RemoteMachine, New: RemoteMachine> StateMachine for VersionedMachine<Old, New> {
    type Command = SentCommand<Old, New>;
    type Query = SentQuery<Old::Query, New::Query>;
    type Reply = SharedReply<New::Reply>;
    type Image = ImageBytes;

    fn apply(&mut self, Applied { id, command: sent }: Applied<Self::Command>) -> Self::Reply {
        match &mut self.program {
            Program::Old(old) => {
                let reply = sent.apply_to(old, id);
                self.reply_of_old(reply)
            }
            Program::New(new) => {
                let reply = sent.apply_to(new, id);
                self.reply_of_new(reply, sent.is_old)
            }
        }
    }

    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        either!(&self.program, machine => machine.prepare(commands.filter_map(|command| command.get(1..))));
    }

    fn knows(&self, sent: &Self::Command) -> bool {
        either!(&self.program, machine => sent.read_by(machine).is_some_and(|command| machine.knows(&command)))
    }

    fn commands_version(&self) -> u32 {
        either!(&self.program, machine => machine.commands_version())
    }

    fn automatic_version(&self) -> u32 {
        either!(&self.program, machine => machine.automatic_version())
    }

    fn version_of(&self, sent: &Self::Command) -> u32 {
        either!(&self.program, machine => sent.read_by(machine).map_or(0, |command| machine.version_of(&command)))
    }

    fn version_agreed(&mut self, id: EntryId, version: u32) {
        either!(&mut self.program, machine => machine.version_agreed(id, version));
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        either!(&mut self.program, machine => machine.members_changed(id, configuration));
    }

    fn query(&self, query: &Self::Query) -> Self::Reply {
        self.query_at(query, Span(0))
    }

    fn query_at(&self, sent: &Self::Query, clock: Span) -> Self::Reply {
        if sent.new.is_none() {
            self.cannot_read("new", format_args!("the query {sent:?}"));
        }
        match &self.program {
            Program::Old(old) => {
                self.reply_of_old(sent.old.as_ref().map(|query| old.query_at(query, clock)))
            }
            Program::New(new) => self.reply_of_new(
                sent.new.as_ref().map(|query| new.query_at(query, clock)),
                sent.is_old,
            ),
        }
    }

    fn next_deadline(&self) -> Option<Span> {
        either!(&self.program, machine => machine.next_deadline())
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        either!(&mut self.program, machine => machine.elapsed(id, clock));
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        either!(&mut self.program, machine => machine.outbox())
    }

    fn encode_reply(reply: &Self::Reply) -> Option<Bytes> {
        New::encode_reply(reply.0.as_ref()?)
    }

    fn decode_reply(bytes: &Bytes) -> Option<Self::Reply> {
        New::decode_reply(bytes).map(Some).map(SharedReply)
    }

    fn image(&self) -> ImageBytes {
        ImageBytes(either!(&self.program, machine => image_bytes(&machine.image())))
    }

    fn restore(&mut self, image: ImageBytes) {
        if let Err(error) = either!(&mut self.program, machine => read_image(machine, &image.0).map(|image| machine.restore(image)))
        {
            let reader = if matches!(self.program, Program::Old(_)) {
                "old"
            } else {
                "new"
            };
            self.cannot_read(
                reader,
                format_args!("an image that it may be sent: {error}"),
            );
        }
    }

    fn durable(&self) -> Option<Durable> {
        either!(&self.program, machine => machine.durable())
    }

    fn holds_data(&self) -> bool {
        either!(&self.program, machine => machine.holds_data())
    }

    fn settle(&mut self, durable: &Durable) {
        either!(&mut self.program, machine => machine.settle(durable));
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        either!(&self.program, machine => machine.stored_sessions())
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        either!(&mut self.program, machine => machine.store_session(key, record));
    }

    fn fatal_error(&self) -> Option<String> {
        self.error
            .get()
            .cloned()
            .or_else(|| either!(&self.program, machine => machine.fatal_error()))
    }
}

impl<Old: Machine, New: Machine> SentCommand<Old, New> {
    pub(crate) const fn new(is_old: bool, bytes: Bytes) -> Self {
        Self {
            is_old,
            bytes,
            programs: PhantomData,
        }
    }

    /// Returns the client's bytes in the encoding of such a command.
    pub(super) fn own_bytes(encoded: &Bytes) -> Bytes {
        encoded.slice(encoded.len().min(1)..)
    }

    pub(super) fn read_by<S: Machine>(&self, _machine: &S) -> Option<S::Command> {
        S::Command::decode(&self.bytes).ok()
    }

    /// Applies the command as a replica does.
    fn apply_to<S: Machine>(&self, machine: &mut S, id: EntryId) -> Option<S::Reply> {
        machine.apply_encoded(id, &self.bytes).or_else(|| {
            let command = self.read_by(machine)?;
            Some(machine.apply(Applied { id, command }))
        })
    }
}

impl<Old: Machine, New: Machine> Command for SentCommand<Old, New> {
    fn encode(&self) -> Bytes {
        [&[u8::from(self.is_old)], &*self.bytes].concat().into()
    }

    fn decode(encoded: &Bytes) -> Result<Self, CommandError> {
        let sent = Self::new(encoded.first() == Some(&1), Self::own_bytes(encoded));
        New::Command::decode(&sent.bytes).map_err(|error| {
            CommandError(format!("the new program cannot read it: {}", error.0))
        })?;
        Ok(sent)
    }
}

impl<Old: Serialize + DeserializeOwned, New: Serialize + DeserializeOwned> SentQuery<Old, New> {
    pub(crate) fn of_old_client(query: Old) -> Self {
        Self {
            is_old: true,
            new: convert(&query),
            old: Some(query),
        }
    }

    pub(crate) fn of_new_client(query: New) -> Self {
        Self {
            is_old: false,
            old: convert(&query),
            new: Some(query),
        }
    }

    pub(crate) const fn needs_new_program(&self) -> bool {
        self.old.is_none()
    }
}

/// Writes a request as its client means it, and as the other program reads it if that differs.
fn write_readings(
    f: &mut fmt::Formatter<'_>,
    is_old: bool,
    old: Option<impl fmt::Debug>,
    new: Option<impl fmt::Debug>,
) -> fmt::Result {
    match (
        old.map(|old| format!("{old:?}")),
        new.map(|new| format!("{new:?}")),
    ) {
        (Some(old), Some(new)) if old == new => f.write_str(&new),
        (Some(old), Some(new)) if is_old => write!(
            f,
            "{old} of an old client, which the new program reads as {new}"
        ),
        (Some(old), Some(new)) => write!(f, "{new}, which the old program reads as {old}"),
        (Some(old), None) => write!(f, "{old} of an old client"),
        (None, new) => f.write_str(&new.unwrap_or_default()),
    }
}

impl<Old: Machine, New: Machine> fmt::Debug for SentCommand<Old, New> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_readings(
            f,
            self.is_old,
            Old::Command::decode(&self.bytes).ok(),
            New::Command::decode(&self.bytes).ok(),
        )
    }
}

impl<Old: fmt::Debug, New: fmt::Debug> fmt::Debug for SentQuery<Old, New> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_readings(f, self.is_old, self.old.as_ref(), self.new.as_ref())
    }
}

impl<Old: Serialize, New: Serialize> Serialize for SentQuery<Old, New> {
    /// Writes each reading as bytes, because a `Described` query must not be nested in another type.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let old = self.old.as_ref().map(|query| encode_reply(query).to_vec());
        let new = self.new.as_ref().map(|query| encode_reply(query).to_vec());
        (self.is_old, old, new).serialize(serializer)
    }
}

impl<'de, Old, New> Deserialize<'de> for SentQuery<Old, New>
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (is_old, old, new): (bool, Option<Vec<u8>>, Option<Vec<u8>>) =
            Deserialize::deserialize(deserializer)?;
        Ok(Self {
            is_old,
            old: old.and_then(|bytes| decode_reply(&bytes.into())),
            new: new.and_then(|bytes| decode_reply(&bytes.into())),
        })
    }
}

impl<R: fmt::Debug> fmt::Debug for SharedReply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(reply) => reply.fmt(f),
            None => f.write_str("nothing"),
        }
    }
}

impl<R: PartialEq> PartialEq for SharedReply<R> {
    fn eq(&self, other: &Self) -> bool {
        self.0.is_none() || other.0.is_none() || self.0 == other.0
    }
}

impl Image for ImageBytes {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        write_part(sink, &self.0)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        read_part(source).map(Self)
    }
}
