//! The state machine, which users of the crate provide.

pub(crate) mod command;
pub(crate) mod deadlines;
#[cfg(feature = "described")]
pub(crate) mod described;
pub(crate) mod interface;
pub(crate) mod outbox;
pub(crate) mod panics;
#[cfg(feature = "processors")]
pub(crate) mod processors;
mod serde_image;
#[cfg(feature = "described")]
pub(crate) mod simple;

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Span};
use crate::state::context::ImageContext;
use crate::state::image::Image;

use self::command::Command;
use self::outbox::Outbox;

/// A replicated state machine: commands change it, queries read it.
///
/// ```
/// use raft_core::replica::{Applied, Described, StateMachine};
///
/// /// A counter to which every client can add.
/// #[derive(Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Command = Described<u64>;
///     type Query = ();
///     type Reply = u64;
///
///     fn apply(&mut self, entry: Applied<Described<u64>>) -> u64 {
///         self.0 += entry.command.0;
///         self.0
///     }
///
///     fn query(&self, (): &()) -> u64 {
///         self.0
///     }
///
///     type Image = Described<u64>;
///
///     fn image(&self) -> Described<u64> {
///         Described(self.0)
///     }
///
///     fn restore(&mut self, image: Described<u64>) {
///         self.0 = image.0;
///     }
///
///     fn encode_reply(reply: &u64) -> Option<raft_core::Bytes> {
///         Described::encode_reply(reply)
///     }
///
///     fn decode_reply(bytes: &raft_core::Bytes) -> Option<u64> {
///         Described::decode_reply(bytes)
///     }
/// }
/// ```
pub trait StateMachine {
    /// The type of commands. `Described` makes a command of any serde type, and [`crate::Bytes`] is one.
    type Command: Command;
    /// The type of queries, which do not change the machine.
    type Query;
    /// The type of replies to commands and queries.
    type Reply;

    /// Applies a committed command and returns its reply.
    ///
    /// The result must depend only on the machine and the entry: use no clock, no randomness, and no iteration over a
    /// hash map. An application error is a reply like any other.
    fn apply(&mut self, entry: Applied<Self::Command>) -> Self::Reply;

    /// Returns whether this program can apply a command. By default it can apply every command that decodes.
    ///
    /// A replica stops before a command that it cannot apply
    /// ([`HaltReason::CommandUnknown`](crate::HaltReason::CommandUnknown)), and continues when a program is started
    /// that can. Otherwise, nodes of the old and the new version would diverge during an upgrade. A leader also
    /// refuses such commands from other nodes.
    fn knows(&self, command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// Returns the latest version of commands that this program knows. By default there are no versions: it returns 0.
    ///
    /// Versions allow an upgrade of one node at a time, to a program with new commands. Nodes with the old program never
    /// receive them: a command is refused until the members agree on its version, and they can do so only once all of
    /// them know it ([`Replica::agree_version`]). Until then, every node can return to the old program. A new
    /// cluster begins with the latest version that its founders know.
    ///
    /// [`Replica::agree_version`]: super::Replica::agree_version
    fn commands_version(&self) -> u32 {
        0
    }

    /// Returns the latest version of commands that a running cluster enables by itself, once all
    /// members know it. By default it returns 0, and the program decides when to enable a version.
    ///
    /// Use it for corrections that nobody should have to ask for. Operators keep the way back open
    /// with [`Options::holds_versions`](crate::Options::holds_versions).
    fn automatic_version(&self) -> u32 {
        0
    }

    /// Returns the version that a command needs. By default it returns 0: every program knows the command.
    ///
    /// A command that needs a later version than the agreed one is refused with [`RequestError::VersionNotAgreed`].
    ///
    /// [`RequestError::VersionNotAgreed`]: super::RequestError::VersionNotAgreed
    fn version_of(&self, command: &Self::Command) -> u32 {
        let _ = command;
        0
    }

    /// Handles an agreement of the members on a version of the commands.
    ///
    /// All replicas handle it at the same entry, so the machine may behave differently from then on. The call is repeated
    /// after a snapshot was restored, and when a machine with a durable store starts. By default it does nothing.
    fn version_agreed(&mut self, id: EntryId, version: u32) {
        let _ = (id, version);
    }

    /// Handles a committed configuration; `id` is the entry that made it. By default it does nothing.
    ///
    /// All replicas handle it at the same entry, so it may change the state, as deterministically
    /// as [`StateMachine::apply`]. A change of members has several entries: new voters are learners
    /// first, and old voters are `outgoing` before they leave.
    ///
    /// The call is repeated with the configuration in force when the replica starts, and after
    /// `restore`. That is also how the machine learns of the first voters, and of the members after
    /// a backup was restored. So keep the members in the state, and act only on the difference:
    /// a repeated call must change nothing. The [guide](crate::guide::state_machine#members) has
    /// an example.
    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        let _ = (id, configuration);
    }

    /// Applies a committed command in its encoded form and returns its reply.
    ///
    /// If this returns `None`, it must have changed nothing; the command is then decoded and passed to
    /// [`StateMachine::apply`], which must have the same effect. Implement this for machines that apply a command
    /// faster than they decode it. By default it returns `None`.
    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<Self::Reply> {
        let _ = (id, command);
        None
    }

    /// Prepares for commands that are applied next, given in their encoded form; other commands may come between them.
    ///
    /// This must not change the machine. A machine whose state is larger than the processor's caches can prefetch the
    /// data for all commands here, instead of waiting for each when it is applied. By default this does nothing.
    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>)
    where
        Self: Sized,
    {
        let _ = commands;
    }

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Reply;

    /// Answers a query that depends on the [replicated clock](super::Replica::clock), for example how long a key
    /// remains valid. By default the clock is ignored.
    fn query_at(&self, query: &Self::Query, clock: Span) -> Self::Reply {
        let _ = clock;
        self.query(query)
    }

    /// Returns the time on the replicated clock at which [`StateMachine::elapsed`] must be called next. By default it
    /// returns `None`, because the machine does not use time.
    ///
    /// The call is late by the time that an entry takes, but never early. If a command starts a period, return
    /// `Span(0)`, which requests a call immediately, and count the period from that call: the last clock value that
    /// the machine received may be old.
    ///
    /// `elapsed` has to move or remove a deadline that is due, or the leader [slows its calls down](crate::guide::state_machine#time).
    fn next_deadline(&self) -> Option<Span> {
        None
    }

    /// Handles the passing of time. `clock` is the time since the cluster began.
    ///
    /// It is replicated as an entry, like a command, so all replicas handle it in the same way. It must be as
    /// deterministic as [`StateMachine::apply`].
    ///
    /// The clock stops while there is no leader. A new leader may omit time that the previous one had not replicated
    /// yet: up to 2.5 s or ten election timeouts, whichever is less, and the time that an entry takes.
    /// Only the second limit applies if the driver's unit of time is longer than a nanosecond.
    fn elapsed(&mut self, id: EntryId, clock: Span) {
        let _ = (id, clock);
    }

    /// Returns the field into which the machine emits events while it applies a command or handles
    /// time, an agreement or a configuration. The replica empties it after each entry. Events must
    /// be as deterministic as the state.
    ///
    /// Events from `restore` and `settle` are dropped. Return it always or never. By default the machine emits no events.
    /// The [guide](crate::guide::watching) describes their subscribers.
    fn outbox(&mut self) -> Option<&mut Outbox> {
        None
    }

    /// Encodes a reply, which is kept in case the command is sent again in a session. Equal replies must have equal
    /// bytes on every node.
    ///
    /// For a serde type, call `Described::encode_reply` and `Described::decode_reply`, or the more compact
    /// [`encode_reply`] and [`decode_reply`]. With `None`, the reply is not kept: a command that is sent again still
    /// takes effect once, and the second answer is [`RequestError::ReplyLost`]. Remote clients need every reply.
    ///
    /// [`encode_reply`]: super::encode_reply
    /// [`decode_reply`]: super::decode_reply
    /// [`RequestError::ReplyLost`]: super::RequestError::ReplyLost
    fn encode_reply(reply: &Self::Reply) -> Option<Bytes>
    where
        Self: Sized;

    /// Decodes the output of [`StateMachine::encode_reply`]; returns `None` if this program does not know such
    /// replies.
    fn decode_reply(bytes: &Bytes) -> Option<Self::Reply>
    where
        Self: Sized;

    /// The complete contents of the machine at one moment, from which snapshots are made. `Described`
    /// makes an image of any serde type.
    type Image: Image
    where
        Self: Sized;

    /// Returns an image of the current contents.
    ///
    /// The machine is blocked meanwhile. So a large machine should return data that it shares until the next change
    /// (copy on write). The image is encoded later, in parallel with the machine.
    fn image(&self) -> Self::Image
    where
        Self: Sized;

    /// Returns the number of the image's encoding if machines with equal contents always write equal bytes. Replicas can
    /// then compare their states: see [`ReplicaOptions::compare_interval`].
    ///
    /// Bytes may not depend on the order of a hash map, on the memory layout, or on how the machine reached its state: a
    /// restored machine has to write the same bytes as the others. Return another number when a new version of the program
    /// writes other bytes for the same contents. Only images with the same number are compared, so that an upgrade of one
    /// node at a time causes no alert.
    ///
    /// By default it returns `None`, and the states are not compared.
    ///
    /// [`ReplicaOptions::compare_interval`]: super::ReplicaOptions::compare_interval
    fn canonical_image(&self) -> Option<u32> {
        None
    }

    /// Returns a value for [`Image::read`], which has no access to the machine: for example the
    /// folder in which a received database is built. By default there is none.
    ///
    /// The replica asks when it starts, and with each image. The value should stay the same.
    fn image_context(&self) -> Option<ImageContext> {
        None
    }

    /// Replaces the contents of the machine with those of the image.
    fn restore(&mut self, image: Self::Image)
    where
        Self: Sized;

    /// Returns the position of the machine's own durable store when the replica starts. A machine without such a store
    /// returns `None`; it starts empty and is filled from the snapshot and the log.
    fn durable(&self) -> Option<Durable> {
        None
    }

    /// Returns whether the machine differs from an empty one, such as a database with rows. By default
    /// it returns false, and the members only compare their
    /// initial states.
    ///
    /// A replica asks at its start, if it has no snapshot and [`StateMachine::durable`] names no entry.
    /// Such data would never reach the other replicas, so the start fails with
    /// [`RestoreError::StateMachine`](crate::RestoreError::StateMachine).
    /// [Import](super::FirstSnapshot) the data instead.
    fn holds_data(&self) -> bool {
        false
    }

    /// Reports that all entries up to `durable.applied` are applied or restored, and passes the replica's part of the
    /// state.
    ///
    /// A machine with a durable store must make both durable together, in this call or a later one;
    /// [`StateMachine::durable`] then returns them. If the program reads the store after a
    /// [barrier](super::Replica::read_barrier), this call has to make the changes visible to it.
    ///
    /// Queries and `next_deadline` can come before this call, and must see all applied entries. `image` comes only after it,
    /// or before the first entry.
    fn settle(&mut self, durable: &Durable) {
        let _ = durable;
    }

    /// Returns the keys and records that [`StateMachine::store_session`] has left in the machine's
    /// durable store, in any order.
    ///
    /// Implement both methods, so that a batch writes only the client sessions that it has changed.
    /// By default it returns `None`, and each [`StateMachine::settle`] gets all sessions. A store can
    /// change to records at any start, but not back.
    ///
    /// The replica asks at its start, and after `restore`.
    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        None
    }

    /// Sets the record of a client session, or deletes it if `record` is `None`. The key to delete
    /// may be missing.
    ///
    /// The calls come directly before [`StateMachine::settle`]. Make them durable together with that.
    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        let _ = (key, record);
    }

    /// Returns an error after which the state cannot be trusted, such as a failed write to the machine's database. Keep
    /// the error in the method in which it occurs, return any value there, and report it here from then on.
    ///
    /// The replica asks after each batch of entries, and after each query, `image`, `restore` and `settle`. It then
    /// [halts](super::Replica::machine_failure): it gives out no reply of that batch, and does not settle the state or
    /// take a snapshot of it. The rest of the batch is still applied, so make nothing durable after the error.
    fn fatal_error(&self) -> Option<String> {
        None
    }
}

/// A committed command, passed to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied<C> {
    /// The entry that contains it.
    pub id: EntryId,
    /// The command.
    pub command: C,
}

/// Position and sessions in a state machine's own store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    /// The last entry whose effect is in the store; [`EntryId::ZERO`] in a new store.
    pub applied: EntryId,
    /// The replica's client sessions, agreed versions and cluster as of that entry; opaque to the machine. With
    /// [`StateMachine::stored_sessions`], it has only a summary of the sessions.
    pub sessions: Vec<u8>,
}
