//! A ready-made state machine of named handlers.
//!
//! Invariant: the node that enqueues a call knows its handler, and the handler's result, including an error, is the
//! reply.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec;

use super::command::{Command, CommandError, Serde, decode_command, decode_reply, encode_reply};
use crate::replica::{Applied, StateMachine};

/// A state and named handlers that change or read it.
///
/// These correspond to the processors of *consensual*. There, a node is created with
/// `processors={'deposit': deposit}`, and `enqueue('deposit', parameters)` appends to the log and returns immediately.
/// Here, [`Processors::with`] adds a handler, [`Processors::enqueue`] makes the command that
/// [`Replica::propose`](crate::replica::Replica::propose) replicates, and the reply is the handler's result after the command
/// is committed.
///
/// Every node must have the same handlers under the same names. Deploy a new handler on all nodes before you use it,
/// because a node stops before a call that it does not know. Handlers must depend only on the state and their
/// parameters, see [`StateMachine::apply`].
///
/// Parameters and results are JSON in the log, as between the nodes of consensual. A `5` fits a handler that takes a
/// `u64`, whichever number type the caller used. Parameters that do not fit are refused, including fields that the
/// handler does not know. Floats are limited by JSON: infinity becomes null, and large whole numbers are rounded.
/// Bytes take three times their size; if that matters, write a [`StateMachine`] of your own, which takes as few lines.
///
/// ```
/// use raft_core::replica::{Applied, Processors, StateMachine};
/// use raft_core::EntryId;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, Serialize, Deserialize)]
/// struct Account {
///     balance: u64,
/// }
///
/// #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
/// enum Refused {
///     Overdrawn { balance: u64 },
/// }
///
/// let mut account = Processors::new(Account::default())
///     .with("deposit", |account: &mut Account, amount: u64| -> Result<u64, Refused> {
///         account.balance += amount;
///         Ok(account.balance)
///     })
///     .with("withdraw", |account: &mut Account, amount: u64| -> Result<u64, Refused> {
///         let balance = account.balance;
///         account.balance = balance.checked_sub(amount).ok_or(Refused::Overdrawn { balance })?;
///         Ok(account.balance)
///     })
///     .with_reader("balance", |account: &Account, (): ()| -> Result<u64, Refused> {
///         Ok(account.balance)
///     });
///
/// // `Replica::propose` replicates a command and returns the reply; this example has no cluster.
/// let id = EntryId::ZERO;
/// let command = account.enqueue("deposit", &5_u64)?;
/// let reply = account.apply(Applied { id, command });
/// assert_eq!(reply.read::<u64, Refused>()?, Ok(5));
///
/// let command = account.enqueue("withdraw", &7_u64)?;
/// let reply = account.apply(Applied { id, command });
/// assert_eq!(reply.read::<u64, Refused>()?, Err(Refused::Overdrawn { balance: 5 }));
///
/// let unknown = account.enqueue("deposti", &5_u64).unwrap_err();
/// assert_eq!(unknown.to_string(), "unknown action \"deposti\", expected one of: deposit, withdraw");
///
/// let reply = account.query(&account.ask("balance", &())?);
/// assert_eq!(reply.read::<u64, Refused>()?, Ok(5));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Processors<State> {
    state: State,
    processors: BTreeMap<String, Handler<Handle<State>>>,
    readers: BTreeMap<String, Handler<Look<State>>>,
}

type Handle<State> = dyn Fn(&mut State, &[u8]) -> ProcessorReply + Send + Sync;
type Look<State> = dyn Fn(&State, &[u8]) -> ProcessorReply + Send + Sync;

/// Checks whether parameters can be decoded.
type Accepts = fn(&[u8]) -> Result<(), CommandError>;

struct Handler<F: ?Sized> {
    accepts: Accepts,
    run: Box<F>,
}

/// A call of a handler: its name and its parameters, as written to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    action: String,
    parameters: Vec<u8>,
}

impl Call {
    /// Returns the name of the handler.
    #[must_use]
    pub fn action(&self) -> &str {
        &self.action
    }
}

impl Command for Call {
    fn encode(&self) -> Bytes {
        encode_reply(self)
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        codec::encode_value(self, out);
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        decode_command(bytes)
    }
}

/// Reason why a call was not enqueued. Nothing was written to the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    /// There is no handler with this name.
    #[error("unknown action {action:?}, expected one of: {}", known.join(", "))]
    UnknownAction {
        /// The name.
        action: String,
        /// The existing names.
        known: Vec<String>,
    },
    /// The handler takes different parameters.
    #[error("action {action:?} takes other parameters: {error}")]
    Parameters {
        /// The handler's name.
        action: String,
        /// The error from decoding them.
        error: CommandError,
    },
}

/// The reply of a handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessorReply {
    /// The result as JSON.
    outcome: Result<Vec<u8>, Failure>,
}

/// Reason why there is no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The handler returned an error, given as JSON.
    Refused(Vec<u8>),
    /// This node has no handler with that name: the nodes run different programs.
    UnknownAction(String),
    /// The handler on this node takes different parameters: the nodes run different programs.
    Parameters(String),
    /// The handler's result cannot be encoded as JSON, for example a map whose keys are not strings.
    Result(String),
}

/// Reason why a reply contains no result of the expected type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The command was committed, but the replica that replied has no handler with that name.
    #[error("action {0:?} is committed, but unknown to the replica that replied")]
    UnknownAction(String),
    /// The command was committed, but the handler takes different parameters.
    #[error("a committed action has parameters that its handler does not take: {0}")]
    Parameters(String),
    /// The handler ran, but its result cannot be encoded as JSON.
    #[error("the action was applied, but its result cannot be encoded: {0}")]
    Untold(String),
    /// The result has a different type.
    #[error("the result has a different type: {0}")]
    OtherType(String),
}

impl ProcessorReply {
    fn of<R: Serialize, E: Serialize>(result: &Result<R, E>) -> Self {
        let json = match result {
            Ok(result) => serde_json::to_vec(result).map(Ok),
            Err(error) => serde_json::to_vec(error).map(|json| Err(Failure::Refused(json))),
        };
        let outcome = json.unwrap_or_else(|error| Err(Failure::Result(error.to_string())));
        Self { outcome }
    }

    const fn failed(failure: Failure) -> Self {
        Self {
            outcome: Err(failure),
        }
    }

    /// Decodes the handler's result, or its own error.
    ///
    /// # Errors
    ///
    /// If no handler returned a result, or its types are not `R` and `E`.
    pub fn read<R, E>(&self) -> Result<Result<R, E>, ReplyError>
    where
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        match &self.outcome {
            Ok(bytes) => Ok(Ok(read(bytes)?)),
            Err(Failure::Refused(bytes)) => Ok(Err(read(bytes)?)),
            Err(Failure::UnknownAction(action)) => Err(ReplyError::UnknownAction(action.clone())),
            Err(Failure::Parameters(error)) => Err(ReplyError::Parameters(error.clone())),
            Err(Failure::Result(error)) => Err(ReplyError::Untold(error.clone())),
        }
    }

    /// Returns the reason why there is no result, or `None` if there is one.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.outcome.as_ref().err()
    }
}

fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, ReplyError> {
    serde_json::from_slice(json).map_err(|error| ReplyError::OtherType(error.to_string()))
}

/// Decodes parameters strictly: an unknown field is an error, because another version may know it.
fn parameters<P: DeserializeOwned>(json: &[u8]) -> Result<P, CommandError> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let mut unknown = None;
    let read = serde_ignored::deserialize(&mut reader, |path| {
        unknown.get_or_insert_with(|| path.to_string());
    });
    let read = read.and_then(|parameters| reader.end().map(|()| parameters));
    match (read, unknown) {
        (Ok(parameters), None) => Ok(parameters),
        (Ok(_), Some(field)) => Err(CommandError(format!("it has no field {field:?}"))),
        (Err(error), _) => Err(CommandError(error.to_string())),
    }
}

impl<State> Processors<State> {
    /// Creates a machine without handlers.
    #[must_use]
    pub const fn new(state: State) -> Self {
        Self {
            state,
            processors: BTreeMap::new(),
            readers: BTreeMap::new(),
        }
    }

    /// Adds a handler that changes the state.
    ///
    /// # Panics
    ///
    /// If there is already a handler with this name.
    #[must_use]
    pub fn with<P, R, E>(
        mut self,
        action: &str,
        handler: impl Fn(&mut State, P) -> Result<R, E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Serialize,
    {
        let handle = move |state: &mut State, bytes: &[u8]| match parameters(bytes) {
            Ok(parameters) => ProcessorReply::of(&handler(state, parameters)),
            Err(CommandError(error)) => ProcessorReply::failed(Failure::Parameters(error)),
        };
        let processor = Handler::<Handle<State>> {
            accepts: |bytes| parameters::<P>(bytes).map(drop),
            run: Box::new(handle),
        };
        let before = self.processors.insert(action.to_string(), processor);
        assert!(before.is_none(), "there are two handlers for {action:?}");
        self
    }

    /// Adds a handler that reads the state. Its calls are linearizable reads, which are not written to the log.
    ///
    /// # Panics
    ///
    /// If there is already a reader with this name.
    #[must_use]
    pub fn with_reader<P, R, E>(
        mut self,
        name: &str,
        reader: impl Fn(&State, P) -> Result<R, E> + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Serialize,
    {
        let look = move |state: &State, bytes: &[u8]| match parameters(bytes) {
            Ok(parameters) => ProcessorReply::of(&reader(state, parameters)),
            Err(CommandError(error)) => ProcessorReply::failed(Failure::Parameters(error)),
        };
        let reader = Handler::<Look<State>> {
            accepts: |bytes| parameters::<P>(bytes).map(drop),
            run: Box::new(look),
        };
        let before = self.readers.insert(name.to_string(), reader);
        assert!(before.is_none(), "there are two readers for {name:?}");
        self
    }

    /// Returns the current state.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the command that calls a handler, for [`Replica::propose`](crate::replica::Replica::propose).
    ///
    /// # Errors
    ///
    /// If there is no such handler, or it takes different parameters. So invalid calls are never written to the log.
    pub fn enqueue<P: Serialize>(
        &self,
        action: &str,
        parameters: &P,
    ) -> Result<Call, EnqueueError> {
        call(action, parameters, &self.processors)
    }

    /// Returns the query that calls a reader, for [`Replica::query`](crate::replica::Replica::query).
    ///
    /// # Errors
    ///
    /// If there is no such reader, or it takes different parameters.
    pub fn ask<P: Serialize>(&self, name: &str, parameters: &P) -> Result<Call, EnqueueError> {
        call(name, parameters, &self.readers)
    }
}

fn call<P: Serialize, F: ?Sized>(
    action: &str,
    parameters: &P,
    handlers: &BTreeMap<String, Handler<F>>,
) -> Result<Call, EnqueueError> {
    let handler = handlers.get(action);
    let action = action.to_string();
    let Some(handler) = handler else {
        let known = handlers.keys().cloned().collect();
        return Err(EnqueueError::UnknownAction { action, known });
    };
    let json = serde_json::to_vec(parameters).map_err(|error| CommandError(error.to_string()));
    let accepted = json.and_then(|parameters| {
        (handler.accepts)(&parameters)?;
        Ok(parameters)
    });
    match accepted {
        Ok(parameters) => Ok(Call { action, parameters }),
        Err(error) => Err(EnqueueError::Parameters { action, error }),
    }
}

impl<State> StateMachine for Processors<State>
where
    State: Clone + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = Call;
    type Query = Call;
    type Reply = ProcessorReply;

    fn apply(&mut self, entry: Applied<Call>) -> ProcessorReply {
        let Call { action, parameters } = entry.command;
        match self.processors.get(&action) {
            Some(processor) => (processor.run)(&mut self.state, &parameters),
            None => ProcessorReply::failed(Failure::UnknownAction(action)),
        }
    }

    fn knows(&self, command: &Call) -> bool {
        let processor = self.processors.get(&command.action);
        processor.is_some_and(|processor| (processor.accepts)(&command.parameters).is_ok())
    }

    fn query(&self, query: &Call) -> ProcessorReply {
        match self.readers.get(&query.action) {
            Some(reader) => (reader.run)(&self.state, &query.parameters),
            None => ProcessorReply::failed(Failure::UnknownAction(query.action.clone())),
        }
    }

    fn encode_reply(reply: &ProcessorReply) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<ProcessorReply> {
        decode_reply(bytes)
    }

    type Image = Serde<State>;

    fn image(&self) -> Serde<State> {
        Serde(self.state.clone())
    }

    fn restore(&mut self, image: Serde<State>) {
        self.state = image.0;
    }
}

impl<State: fmt::Debug> fmt::Debug for Processors<State> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Processors")
            .field("state", &self.state)
            .field("processors", &self.processors.keys())
            .field("readers", &self.readers.keys())
            .finish()
    }
}
