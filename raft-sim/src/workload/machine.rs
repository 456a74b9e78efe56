//! Wraps a user's state machine, to record what it executes.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::{Arc, OnceLock};

use raft_core::replica::{
    Applied, Command, CommandError, Durable, Image, ImageContext, ImageError, Outbox, Sink, Source,
    StateMachine, command_of, read_exact,
};
use raft_core::{Bytes, Configuration, EntryId, Index, NodeId, Span};

use super::store::MachineStore;
use crate::disk::MemoryDisk;
use crate::hash::{mix, mix_bytes};
use crate::panics::{caught, naming};

/// Id of a client's operation, unique in a run.
pub(crate) type OpId = u64;

/// Returns the index of a node in a list of all nodes. Node numbers begin with 1.
#[inline]
pub(crate) fn place(node: NodeId) -> usize {
    usize::try_from(node.0).map_or(usize::MAX, |number| number.wrapping_sub(1))
}

/// A state machine whose replies can be compared and printed.
///
/// Implemented for every [`StateMachine`] with suitable types.
pub trait Machine:
    StateMachine<Command: fmt::Debug, Query: Clone + fmt::Debug, Reply: Clone + PartialEq + fmt::Debug>
{
}

impl<S> Machine for S where
    S: StateMachine<
            Command: fmt::Debug,
            Query: Clone + fmt::Debug,
            Reply: Clone + PartialEq + fmt::Debug,
        >
{
}

/// A command with the id of its operation, which makes duplicates visible.
#[derive(Clone, Debug)]
pub(crate) struct Tagged<C> {
    pub(crate) op: OpId,
    pub(crate) command: C,
    /// The encoded command, to show it after the machine has consumed it.
    pub(crate) encoded: Bytes,
}

impl<C: Command> Tagged<C> {
    pub(crate) fn new(op: OpId, command: C) -> Self {
        let encoded = command.encode();
        Self {
            op,
            command,
            encoded,
        }
    }
}

/// Returns an encoded command in words.
pub(crate) fn command_text<S: Machine>(encoded: &[u8]) -> String {
    let text = || match S::Command::decode(&Bytes::copy_from_slice(encoded)) {
        Ok(command) => format!("{command:?}"),
        Err(error) => error.to_string(),
    };
    // A story is written outside of its run, and may be about this very panic.
    caught(text).unwrap_or_else(|panic| format!("a command whose `decode` or `Debug` {panic}"))
}

/// Bytes that the judge reads back itself.
struct Unchecked(Vec<u8>);

impl Sink for Unchecked {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        self.0.write(bytes)
    }

    fn is_stored(&self) -> bool {
        false
    }
}

/// Returns the bytes of an image.
pub(crate) fn image_bytes(image: &impl Image) -> Vec<u8> {
    let mut bytes = Unchecked(Vec::new());
    if let Err(error) = image.write(&mut bytes) {
        panic!("an image cannot be written into memory: {error}");
    }
    bytes.0
}

/// Reads an image for a machine, with its context.
fn read_for<S: StateMachine>(machine: &S, source: &mut dyn Source) -> Result<S::Image, ImageError> {
    match machine.image_context() {
        Some(context) => context.read(source),
        None => S::Image::read(source),
    }
}

/// Reads an image for a machine. It has to use all the bytes.
pub(crate) fn read_image<S: StateMachine>(
    machine: &S,
    mut bytes: &[u8],
) -> Result<S::Image, String> {
    let image = read_for(machine, &mut bytes).map_err(|error| error.to_string())?;
    if !bytes.is_empty() {
        return Err(format!(
            "`read` leaves {} of the bytes that `write` wrote",
            bytes.len()
        ));
    }
    Ok(image)
}

/// The mistake of a store that returns another entry or other sessions than it was given.
pub(crate) const NOT_AS_SETTLED: &str = "`durable` must return the `applied` and the `sessions` of one call of `settle`, or their defaults";

const TAG_BYTES: usize = 8;

/// Marks an operation whose command is padded. The low bits of its id give the length of the padding.
const PADDED: OpId = 1 << 61;
pub(crate) const PADDING_BYTES_MAX: u64 = (1 << 24) - 2;

/// Returns the id of an operation whose command takes so many more bytes. Ids keep the order and the parity of their numbers.
pub(crate) const fn padded_op(number: u64, padding_bytes: u64) -> OpId {
    PADDED | (number << 24) | (padding_bytes & PADDING_BYTES_MAX) | (number & 1)
}

/// Returns the number of a padded operation.
pub(crate) fn number_of(op: OpId) -> usize {
    usize::try_from((op & !PADDED) >> 24).unwrap_or(usize::MAX)
}

/// Returns the length of the tag and the padding before a command.
pub(crate) const fn header_bytes(op: OpId) -> usize {
    match op & PADDED {
        0 => TAG_BYTES,
        _ => TAG_BYTES + (op & PADDING_BYTES_MAX) as usize,
    }
}

/// Returns the operation of an entry's command; `None` for commands of the replicas themselves.
pub(crate) fn op_of(request: &Bytes) -> Option<OpId> {
    tag_of(&command_of(request)?)
}

/// Returns the operation of a command that replicas execute.
pub(crate) fn tag_of(command: &[u8]) -> Option<OpId> {
    command.first_chunk().map(|tag| u64::from_le_bytes(*tag))
}

impl<C: Command> Command for Tagged<C> {
    fn encode(&self) -> Bytes {
        let padding = vec![0; header_bytes(self.op) - TAG_BYTES];
        Bytes::from([&self.op.to_le_bytes(), &*padding, &*self.encoded].concat())
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let short = || CommandError("a tagged command is longer than its tag".to_string());
        let op = tag_of(bytes)
            .filter(|op| header_bytes(*op) <= bytes.len())
            .ok_or_else(short)?;
        let encoded = bytes.slice(header_bytes(op)..);
        Ok(Self {
            op,
            command: C::decode(&encoded)?,
            encoded,
        })
    }
}

/// A reply, with the index of the last entry that it reflects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Witnessed<R> {
    pub(crate) at: Index,
    /// The replicated clock at the time of the query, on which the reply may depend.
    pub(crate) clock: Span,
    pub(crate) reply: R,
}

/// A command that the machine executed, with its index, operation and reply.
#[derive(Debug)]
pub(crate) struct Execution<R> {
    pub(crate) at: Index,
    pub(crate) op: OpId,
    pub(crate) reply: R,
}

/// A combination of the optional methods of [`StateMachine`], see [`Plan::methods`](crate::Plan::methods).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Methods(pub(crate) u8);

impl Methods {
    pub(crate) const DURABLE: u8 = 1;
    pub(crate) const COMPARISONS: u8 = 2;
    pub(crate) const SLOW_CALLS: u8 = 4;
    pub(crate) const VERSIONS: u8 = 8;
    pub(crate) const ENCODE_REPLY: u8 = 16;
    const DEADLINES: u8 = 32;
    const APPLY_ENCODED: u8 = 64;
    const PREPARE: u8 = 128;
}

/// Returns whether a combination has a method, or `None` if the run has no combination.
pub(crate) fn uses(methods: Option<Methods>, method: u8) -> Option<bool> {
    methods.map(|methods| methods.0 & method > 0)
}

/// The calls that a replica owes its state machine.
#[derive(Debug, Default)]
struct Owed {
    /// The state has changed since `settle`.
    settle: bool,
    /// A state with an agreed version was restored.
    version_agreed: bool,
    /// A state was restored.
    members_changed: bool,
    /// The number of commands that `prepare` has announced, less those that were applied.
    prepared: Cell<usize>,
}

/// The user's machine as hosted by a simulated replica.
pub(crate) struct Watched<S: StateMachine> {
    pub(crate) machine: S,
    at: Index,
    /// Commands executed since the last check.
    pub(crate) executions: RefCell<Vec<Execution<S::Reply>>>,
    /// A simulated store, for a machine that has none.
    store: Option<MachineStore>,
    /// The position of the machine's own store at the start, if it has one.
    pub(crate) opened: Option<Durable>,
    /// The version of the commands on which the members have agreed.
    pub(crate) agreed: u32,
    /// The latest version of commands that the simulated program knows; `None` if the machine decides that.
    pub(crate) program: Option<u32>,
    /// Whether every third command needs version 1, in addition to what the machine declares.
    pub(crate) has_versions: bool,
    /// The simulated version that the members enable without a request.
    pub(crate) automatic: u32,
    /// Whether the state is wrong. Only its image shows that.
    pub(crate) is_damaged: Cell<bool>,
    /// The optional methods that are simulated or hidden, whatever the machine implements.
    pub(crate) methods: Option<Methods>,
    /// Whether a replica calls the machine, in the documented order. The checker calls its own copies in any order.
    pub(crate) is_hosted: bool,
    owed: Owed,
    /// Whether a simulated deadline waits for the time.
    needs_time: bool,
    /// The latest deadline for which the replica is asked, once that is limited.
    pub(crate) horizon: Arc<OnceLock<Span>>,
}

impl<S: Machine> Watched<S> {
    pub(crate) fn new(machine: S) -> Self {
        Self {
            machine,
            at: Index(0),
            executions: RefCell::new(Vec::new()),
            store: None,
            opened: None,
            agreed: 0,
            program: None,
            has_versions: false,
            automatic: 0,
            is_damaged: Cell::new(false),
            methods: None,
            is_hosted: false,
            owed: Owed::default(),
            needs_time: false,
            horizon: Arc::default(),
        }
    }

    /// Checks a rule about the order of calls.
    fn require(&self, holds: bool, rule: &str) {
        assert!(holds || !self.is_hosted, "the replica calls {rule}");
    }

    /// Notes an entry that changed the state.
    fn advance(&mut self, id: EntryId) {
        self.require(id.index > self.at, "`apply` or `elapsed` out of order");
        let rule = "no `version_agreed` after a start or `restore`";
        self.require(!self.owed.version_agreed, rule);
        let rule = "no `members_changed` after a start or `restore`";
        self.require(!self.owed.members_changed, rule);
        self.at = id.index;
        self.owed.settle = true;
    }

    fn executed(&mut self, id: EntryId, op: OpId, reply: S::Reply) -> Witnessed<S::Reply> {
        let prepared = self.owed.prepared.get();
        self.require(prepared > 0, "`apply` before `prepare`");
        self.owed.prepared.set(prepared.saturating_sub(1));
        self.advance(id);
        self.needs_time |=
            op.is_multiple_of(5) && uses(self.methods, Methods::DEADLINES) == Some(true);
        let at = id.index;
        let clock = Span(0);
        self.executions.get_mut().push(Execution {
            at,
            op,
            reply: reply.clone(),
        });
        Witnessed { at, clock, reply }
    }

    /// Hosts a machine with a store of its own. Returns `None` if that has something else than it was given.
    pub(crate) fn opened(machine: S, mut durable: Durable) -> Option<Self> {
        let mut watched = Self::new(machine);
        if durable != Durable::default() {
            let found = durable.clone();
            let mut trailer = &durable
                .sessions
                .split_off(durable.sessions.len().checked_sub(TRAILER_BYTES)?)[..];
            watched.take_header(Header::read(&mut trailer).ok()?);
            if watched.with_trailer(&durable) != found {
                return None;
            }
        }
        watched.opened = Some(durable);
        Some(watched)
    }

    /// Adds the state of this wrapper and a checksum to the bytes that the machine stores for its replica.
    fn with_trailer(&self, durable: &Durable) -> Durable {
        let mut trailer = image_bytes(&self.header());
        let checksum = mix_bytes(
            mix(durable.applied.term.0, durable.applied.index.0),
            &durable.sessions,
        );
        trailer.extend(checksum.to_le_bytes());
        trailer.resize(TRAILER_BYTES, 0);
        Durable {
            applied: durable.applied,
            sessions: [&*durable.sessions, &trailer].concat(),
        }
    }

    const fn header(&self) -> Header {
        Header {
            at: self.at,
            agreed: self.agreed,
            is_damaged: self.is_damaged.get(),
        }
    }

    fn take_header(&mut self, header: Header) {
        self.at = header.at;
        self.agreed = header.agreed;
        self.owed.version_agreed = header.agreed > 0;
        self.is_damaged.set(header.is_damaged);
    }

    const fn has_store(&self) -> bool {
        self.store.is_some() || self.opened.is_some()
    }

    /// Creates a machine that keeps its state on a disk, and restores the state found there.
    pub(crate) fn stored(machine: S, disk: MemoryDisk) -> Result<Self, ImageError> {
        let mut watched = Self::new(machine);
        let (store, image) = MachineStore::open(disk);
        if let Some(image) = image {
            watched.restore(read_for(&watched, &mut &*image)?);
        }
        watched.store = Some(store);
        watched.owed.settle = false;
        Ok(watched)
    }
}

impl<S: Machine> StateMachine for Watched<S> {
    type Command = Tagged<S::Command>;
    type Query = S::Query;
    type Reply = Witnessed<S::Reply>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Self::Reply {
        let id = entry.id;
        let tagged = entry.command;
        let op = tagged.op;
        let command = tagged.command;
        let encoded = tagged.encoded;
        let name = || call_name::<S>("apply", id, &encoded);
        let reply = naming(name, || self.machine.apply(Applied { id, command }));
        self.executed(id, op, reply)
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<Self::Reply> {
        let simulated = uses(self.methods, Methods::APPLY_ENCODED);
        let op = tag_of(command).filter(|_| simulated != Some(false))?;
        let own = command.get(header_bytes(op)..)?;
        let name = || call_name::<S>("apply_encoded", id, own);
        let Some(reply) = naming(name, || self.machine.apply_encoded(id, own)) else {
            let command = simulated.and_then(|_| Tagged::decode(&command.to_vec().into()).ok());
            let command = command.filter(|command| self.knows(command))?;
            return Some(self.apply(Applied { id, command }));
        };
        Some(self.executed(id, op, reply))
    }

    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        let untagged = commands.filter_map(|command| command.get(header_bytes(tag_of(command)?)..));
        let untagged: Vec<_> = untagged.collect();
        self.owed.prepared.set(untagged.len());
        if uses(self.methods, Methods::PREPARE) != Some(false) {
            self.machine.prepare(untagged.into_iter());
        }
    }

    fn knows(&self, command: &Self::Command) -> bool {
        self.version_of(command) <= self.commands_version() && self.machine.knows(&command.command)
    }

    fn commands_version(&self) -> u32 {
        self.program
            .unwrap_or_else(|| self.machine.commands_version())
    }

    fn automatic_version(&self) -> u32 {
        self.machine.automatic_version().max(self.automatic)
    }

    fn version_of(&self, command: &Self::Command) -> u32 {
        let simulated = self.has_versions && command.op.is_multiple_of(3);
        let own = self.machine.version_of(&command.command);
        own.max(u32::from(simulated))
    }

    fn version_agreed(&mut self, id: EntryId, version: u32) {
        // A new version may change the state, so queries before and after it must be told apart.
        if version != self.agreed {
            self.at = id.index;
        }
        self.agreed = version;
        self.owed.version_agreed = false;
        naming(
            || format!("`version_agreed` of entry {}", id.index),
            || self.machine.version_agreed(id, version),
        );
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        self.owed.members_changed = false;
        // Otherwise the call is repeated. A new configuration may change the state.
        if id.index > self.at {
            self.advance(id);
        }
        naming(
            || format!("`members_changed` of entry {}", id.index),
            || self.machine.members_changed(id, configuration),
        );
    }

    fn query(&self, query: &S::Query) -> Self::Reply {
        self.query_at(query, Span(0))
    }

    fn query_at(&self, query: &S::Query, clock: Span) -> Self::Reply {
        let reply = naming(
            || query_name(query, clock),
            || self.machine.query_at(query, clock),
        );
        Witnessed {
            at: self.at,
            clock,
            reply,
        }
    }

    fn next_deadline(&self) -> Option<Span> {
        let simulated = self.needs_time.then_some(Span(0));
        let is_within =
            |deadline: &Span| self.horizon.get().is_none_or(|horizon| deadline <= horizon);
        simulated.or(self.machine.next_deadline().filter(is_within))
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        let name = || format!("`elapsed` of entry {}", id.index);
        naming(name, || self.machine.elapsed(id, clock));
        self.advance(id);
        self.needs_time = false;
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        self.machine.outbox()
    }

    fn encode_reply(reply: &Self::Reply) -> Option<Bytes> {
        let inner = S::encode_reply(&reply.reply)?;
        Some(Bytes::from([&reply.at.0.to_le_bytes(), &*inner].concat()))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Self::Reply> {
        let at = Index(u64::from_le_bytes(*bytes.first_chunk()?));
        let reply = S::decode_reply(&bytes.slice(size_of::<u64>()..))?;
        let clock = Span(0);
        Some(Witnessed { at, clock, reply })
    }

    type Image = WatchedImage<S::Image>;

    fn image(&self) -> Self::Image {
        let is_settled = !self.has_store() || !self.owed.settle;
        self.require(is_settled, "`image` before `settle`");
        WatchedImage {
            header: self.header(),
            image: OwnImage {
                image: self.machine.image(),
                read_from: None,
            },
            is_compared: uses(self.methods, Methods::COMPARISONS) == Some(true),
        }
    }

    fn canonical_image(&self) -> Option<u32> {
        self.machine.canonical_image()
    }

    fn image_context(&self) -> Option<ImageContext> {
        self.machine.image_context()
    }

    fn restore(&mut self, image: Self::Image) {
        self.take_header(image.header);
        self.owed.members_changed = true;
        self.owed.settle = true;
        self.machine.restore(image.image.image);
    }

    fn holds_data(&self) -> bool {
        self.machine.holds_data()
    }

    fn fatal_error(&self) -> Option<String> {
        self.machine.fatal_error()
    }

    fn durable(&self) -> Option<Durable> {
        self.store
            .as_ref()
            .map(|store| store.durable.clone())
            .or_else(|| self.opened.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        let is_due = self.has_store() && durable.applied.index >= self.at;
        self.require(is_due, "`settle` without a store, or for an earlier entry");
        self.owed.settle = false;
        let Some(mut store) = self.store.take() else {
            let durable = self.with_trailer(durable);
            return naming(
                || format!("`settle` of entry {}", durable.applied.index),
                || self.machine.settle(&durable),
            );
        };
        store.settle(durable, || image_bytes(&self.image()));
        self.store = Some(store);
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        // The store that the simulator provides keeps all sessions in one value.
        self.opened.as_ref()?;
        self.machine.stored_sessions()
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        self.machine.store_session(key, record);
    }
}

/// Names a query in a message, with the clock if that runs.
pub(crate) fn query_name(query: &impl fmt::Debug, clock: Span) -> String {
    match clock.0 / 1_000_000 {
        0 => format!("the query {query:?}"),
        millis => format!("the query {query:?} at {millis} ms"),
    }
}

fn call_name<S: Machine>(method: &str, id: EntryId, command: &[u8]) -> String {
    let command = command_text::<S>(command);
    format!("`{method}` of entry {}: {command}", id.index)
}

/// A user's image, after the state of its wrapper.
pub(crate) struct WatchedImage<I> {
    header: Header,
    pub(crate) image: OwnImage<I>,
    /// Whether members compare their initial states. Otherwise these count as blank, so that schedules and scenarios need no
    /// messages for that.
    is_compared: bool,
}

/// A user's image. A replica never writes one that it has read, so the checker takes its bytes instead.
pub(crate) struct OwnImage<I> {
    image: I,
    read_from: Option<Vec<u8>>,
}

/// The last entry that changed a state, and the agreed version if there is one.
#[derive(Clone, Copy)]
struct Header {
    at: Index,
    agreed: u32,
    is_damaged: bool,
}

/// A source that keeps what is read from it.
struct Copying<'a> {
    source: &'a mut dyn Source,
    bytes: Vec<u8>,
}

/// The size of the longest header and a checksum.
const TRAILER_BYTES: usize = 20;

/// Marks an image with an agreed version, in the highest bit of the index.
const AGREED: u64 = 1 << 63;
/// Marks the image of a wrong state.
const DAMAGED: u64 = 1 << 62;

impl Image for Header {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let marked = if self.agreed > 0 { AGREED } else { 0 };
        let damaged = if self.is_damaged { DAMAGED } else { 0 };
        sink.write(&(self.at.0 | marked | damaged).to_le_bytes())?;
        if self.agreed > 0 {
            sink.write(&self.agreed.to_le_bytes())?;
        }
        Ok(())
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let mut at = [0; 8];
        read_exact(source, &mut at)?;
        let at = u64::from_le_bytes(at);
        let mut agreed = [0; 4];
        if at & AGREED > 0 {
            read_exact(source, &mut agreed)?;
        }
        Ok(Self {
            at: Index(at & !(AGREED | DAMAGED)),
            is_damaged: at & DAMAGED > 0,
            agreed: u32::from_le_bytes(agreed),
        })
    }
}

impl<I: Image> Image for WatchedImage<I> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.header.write(sink)?;
        self.image.write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        Ok(Self {
            header: Header::read(source)?,
            image: OwnImage::read(source)?,
            is_compared: false,
        })
    }

    fn content_hash(&self) -> Option<u64> {
        let hash = self.is_compared.then(|| self.image.image.content_hash());
        Some(hash.flatten().unwrap_or(0))
    }
}

impl<I: Image> Image for OwnImage<I> {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        match &self.read_from {
            Some(bytes) => sink.write(bytes),
            None => self.image.write(sink),
        }
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let mut source = Copying {
            source,
            bytes: Vec::new(),
        };
        Ok(Self {
            image: I::read(&mut source)?,
            read_from: Some(source.bytes),
        })
    }
}

impl Source for Copying<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let count = self.source.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }

    fn context(&self) -> Option<&ImageContext> {
        self.source.context()
    }
}
