//! A state machine that forwards every call to a trait object.

use std::any::Any;
use std::fmt::Debug;

use raft_core::replica::{Applied, Durable, ImageContext, Outbox, StateMachine};
use raft_core::{Bytes, Configuration, EntryId, Span};

use super::ONE_TYPE;
use super::machine_type::current;
use super::values::{ErasedCommand, ErasedImage, ErasedQuery, ErasedReply};
use crate::workload::Reference;
use crate::workload::machine::Machine;

/// Any state machine of a user.
pub(crate) struct ErasedMachine(Box<dyn AnyMachine>);

/// The methods of `dyn StateMachine`, with erased values and without defaults.
trait AnyMachine: Any {
    fn apply(&mut self, entry: Applied<ErasedCommand>) -> ErasedReply;
    fn knows(&self, command: &ErasedCommand) -> bool;
    fn commands_version(&self) -> u32;
    fn automatic_version(&self) -> u32;
    fn version_of(&self, command: &ErasedCommand) -> u32;
    fn version_agreed(&mut self, id: EntryId, version: u32);
    fn members_changed(&mut self, id: EntryId, configuration: &Configuration);
    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<ErasedReply>;
    fn query(&self, query: &ErasedQuery) -> ErasedReply;
    fn query_at(&self, query: &ErasedQuery, clock: Span) -> ErasedReply;
    fn next_deadline(&self) -> Option<Span>;
    fn elapsed(&mut self, id: EntryId, clock: Span);
    fn outbox(&mut self) -> Option<&mut Outbox>;
    fn canonical_image(&self) -> Option<u32>;
    fn image_context(&self) -> Option<ImageContext>;
    fn durable(&self) -> Option<Durable>;
    fn holds_data(&self) -> bool;
    fn settle(&mut self, durable: &Durable);
    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>>;
    fn store_session(&mut self, key: u64, record: Option<&[u8]>);
    fn fatal_error(&self) -> Option<String>;
}

/// Converts the values for a machine, or for a model, which is a trait object itself.
struct Adapter<S: ?Sized>(Box<S>);

impl ErasedMachine {
    pub(super) fn new(machine: impl Machine + 'static) -> Self {
        Self(Box::new(Adapter(Box::new(machine))))
    }

    /// Erases a model. The result is a trait object, so no method that needs its type is called.
    pub(super) fn model<S: Machine + 'static>(model: Reference<S>) -> Reference<Self> {
        Box::new(Self(Box::new(Adapter(model))))
    }

    pub(crate) fn typed<S: Any>(&self) -> &S {
        let adapter: &Adapter<S> = <dyn Any>::downcast_ref(&*self.0).expect(ONE_TYPE);
        &adapter.0
    }

    pub(super) fn typed_mut<S: Any>(&mut self) -> &mut S {
        let adapter: &mut Adapter<S> = <dyn Any>::downcast_mut(&mut *self.0).expect(ONE_TYPE);
        &mut adapter.0
    }
}

// A default would silently hide the user's own method.
#[deny(clippy::missing_trait_methods)]
impl StateMachine for ErasedMachine {
    type Command = ErasedCommand;
    type Query = ErasedQuery;
    type Reply = ErasedReply;
    type Image = ErasedImage;

    fn apply(&mut self, entry: Applied<ErasedCommand>) -> ErasedReply {
        self.0.apply(entry)
    }

    fn knows(&self, command: &ErasedCommand) -> bool {
        self.0.knows(command)
    }

    fn commands_version(&self) -> u32 {
        self.0.commands_version()
    }

    fn automatic_version(&self) -> u32 {
        self.0.automatic_version()
    }

    fn version_of(&self, command: &ErasedCommand) -> u32 {
        self.0.version_of(command)
    }

    fn version_agreed(&mut self, id: EntryId, version: u32) {
        self.0.version_agreed(id, version);
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        self.0.members_changed(id, configuration);
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<ErasedReply> {
        self.0.apply_encoded(id, command)
    }

    fn query(&self, query: &ErasedQuery) -> ErasedReply {
        self.0.query(query)
    }

    fn query_at(&self, query: &ErasedQuery, clock: Span) -> ErasedReply {
        self.0.query_at(query, clock)
    }

    fn next_deadline(&self) -> Option<Span> {
        self.0.next_deadline()
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        self.0.elapsed(id, clock);
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        self.0.outbox()
    }

    fn canonical_image(&self) -> Option<u32> {
        self.0.canonical_image()
    }

    fn image_context(&self) -> Option<ImageContext> {
        self.0.image_context()
    }

    fn durable(&self) -> Option<Durable> {
        self.0.durable()
    }

    fn settle(&mut self, durable: &Durable) {
        self.0.settle(durable);
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        self.0.stored_sessions()
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        self.0.store_session(key, record);
    }

    fn holds_data(&self) -> bool {
        self.0.holds_data()
    }

    fn fatal_error(&self) -> Option<String> {
        self.0.fatal_error()
    }

    fn prepare<'a>(&self, mut commands: impl Iterator<Item = &'a [u8]>) {
        current().prepare(self, &mut commands);
    }

    fn encode_reply(reply: &ErasedReply) -> Option<Bytes> {
        current().encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<ErasedReply> {
        current().decode_reply(bytes)
    }

    fn image(&self) -> ErasedImage {
        current().image(self)
    }

    fn restore(&mut self, image: ErasedImage) {
        current().restore(self, image);
    }
}

impl<S: StateMachine<Reply: PartialEq + Debug> + ?Sized + 'static> AnyMachine for Adapter<S> {
    fn apply(&mut self, entry: Applied<ErasedCommand>) -> ErasedReply {
        let id = entry.id;
        let command = entry.command.into_typed();
        ErasedReply::new(self.0.apply(Applied { id, command }))
    }

    fn knows(&self, command: &ErasedCommand) -> bool {
        self.0.knows(command.typed())
    }

    fn commands_version(&self) -> u32 {
        self.0.commands_version()
    }

    fn automatic_version(&self) -> u32 {
        self.0.automatic_version()
    }

    fn version_of(&self, command: &ErasedCommand) -> u32 {
        self.0.version_of(command.typed())
    }

    fn version_agreed(&mut self, id: EntryId, version: u32) {
        self.0.version_agreed(id, version);
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        self.0.members_changed(id, configuration);
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<ErasedReply> {
        self.0.apply_encoded(id, command).map(ErasedReply::new)
    }

    fn query(&self, query: &ErasedQuery) -> ErasedReply {
        ErasedReply::new(self.0.query(query.typed()))
    }

    fn query_at(&self, query: &ErasedQuery, clock: Span) -> ErasedReply {
        ErasedReply::new(self.0.query_at(query.typed(), clock))
    }

    fn next_deadline(&self) -> Option<Span> {
        self.0.next_deadline()
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        self.0.elapsed(id, clock);
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        self.0.outbox()
    }

    fn canonical_image(&self) -> Option<u32> {
        self.0.canonical_image()
    }

    fn image_context(&self) -> Option<ImageContext> {
        self.0.image_context()
    }

    fn durable(&self) -> Option<Durable> {
        self.0.durable()
    }

    fn settle(&mut self, durable: &Durable) {
        self.0.settle(durable);
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        self.0.stored_sessions()
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        self.0.store_session(key, record);
    }

    fn holds_data(&self) -> bool {
        self.0.holds_data()
    }

    fn fatal_error(&self) -> Option<String> {
        self.0.fatal_error()
    }
}
