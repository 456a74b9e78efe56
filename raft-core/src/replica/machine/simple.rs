//! A small trait for state machines of serde types, and its adapter.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Span};

use super::{Applied, Outbox, StateMachine, described::Described};

/// A state machine of serde types. [`Simple`] makes it a [`StateMachine`], which explains the methods, and has further
/// ones: for other encodings, queries that read the clock, and durable stores and their errors.
pub trait SimpleMachine {
    /// The type of commands.
    type Command: Serialize + DeserializeOwned;
    /// The type of queries.
    type Query: Serialize + DeserializeOwned;
    /// The type of replies to commands and queries.
    type Reply: Serialize + DeserializeOwned;
    /// The complete contents of the machine, from which snapshots are made.
    type Image: Serialize + DeserializeOwned + Send + 'static;

    /// Applies a committed command. The result must depend only on the machine and the entry.
    fn apply(&mut self, entry: Applied<Self::Command>) -> Self::Reply;
    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Reply;
    /// Returns an image of the current contents.
    fn image(&self) -> Self::Image;
    /// Replaces the contents of the machine with those of the image.
    fn restore(&mut self, image: Self::Image);

    /// See [`StateMachine::commands_version`].
    fn commands_version(&self) -> u32 {
        0
    }
    /// See [`StateMachine::version_of`].
    fn version_of(&self, _command: &Self::Command) -> u32 {
        0
    }
    /// See [`StateMachine::version_agreed`].
    fn version_agreed(&mut self, _id: EntryId, _version: u32) {}
    /// See [`StateMachine::members_changed`].
    fn members_changed(&mut self, _id: EntryId, _configuration: &Configuration) {}
    /// See [`StateMachine::next_deadline`].
    fn next_deadline(&self) -> Option<Span> {
        None
    }
    /// See [`StateMachine::elapsed`].
    fn elapsed(&mut self, _id: EntryId, _clock: Span) {}
    /// Return `Some(1)` to let the replicas compare their states, if equal states have equal images. That rules out a `HashMap`
    /// or `HashSet` in the image. See [`StateMachine::canonical_image`].
    fn canonical_image(&self) -> Option<u32> {
        None
    }
    /// See [`StateMachine::holds_data`].
    fn holds_data(&self) -> bool {
        false
    }
    /// See [`StateMachine::outbox`].
    fn outbox(&mut self) -> Option<&mut Outbox> {
        None
    }
}

/// The [`StateMachine`] of a [`SimpleMachine`]. Commands, queries, replies and images are encoded as [`Described`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Simple<M>(pub M);

impl<M: SimpleMachine> StateMachine for Simple<M> {
    type Command = Described<M::Command>;
    type Query = Described<M::Query>;
    type Reply = M::Reply;
    type Image = Described<M::Image>;

    fn apply(&mut self, Applied { id, command }: Applied<Self::Command>) -> M::Reply {
        let Described(command) = command;
        self.0.apply(Applied { id, command })
    }
    fn query(&self, query: &Self::Query) -> M::Reply {
        self.0.query(&query.0)
    }
    fn image(&self) -> Self::Image {
        Described(self.0.image())
    }
    fn restore(&mut self, image: Self::Image) {
        self.0.restore(image.0);
    }
    fn canonical_image(&self) -> Option<u32> {
        self.0.canonical_image()
    }
    fn holds_data(&self) -> bool {
        self.0.holds_data()
    }
    fn encode_reply(reply: &M::Reply) -> Option<Bytes> {
        Described::encode_reply(reply)
    }
    fn decode_reply(bytes: &Bytes) -> Option<M::Reply> {
        Described::decode_reply(bytes)
    }
    fn commands_version(&self) -> u32 {
        self.0.commands_version()
    }
    fn version_of(&self, command: &Self::Command) -> u32 {
        self.0.version_of(&command.0)
    }
    fn version_agreed(&mut self, id: EntryId, version: u32) {
        self.0.version_agreed(id, version);
    }
    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        self.0.members_changed(id, configuration);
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
}
