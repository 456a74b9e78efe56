//! Calls of named processors through any server, like `enqueue` in the Python library *consensual*.

use raft_core::replica::{Call, EnqueueError, MachineFailure, Processors, ReplyError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::client::futures::AsyncClient;
use crate::client::pending::Pending;
use crate::error::ClientError;
use crate::runtime::group::calls;

/// Reasons why a call of a processor has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// There is no such processor, or it takes other parameters. Nothing was written to the log.
    #[error(transparent)]
    Enqueue(#[from] EnqueueError),
    /// The call was refused, or its outcome is not known.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The result does not have the requested type.
    #[error(transparent)]
    Reply(#[from] ReplyError),
}

impl<State> Client<Processors<State>>
where
    State: Clone + Serialize + DeserializeOwned + Send + 'static,
{
    /// Calls a processor on every server, and returns its result or its own error.
    ///
    /// A call that no processor of this server accepts is rejected before it is written to the log. For many calls in
    /// flight, create them with [`Processors::enqueue`] and submit them to a [`Queue`](crate::Queue).
    ///
    /// ```
    /// use raft_core::NodeId;
    /// use raft_core::replica::Processors;
    /// use raft_threaded::{Network, NetworkOptions};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let processors = Processors::new(0).with("add", |sum: &mut i64, number: i64| -> Result<i64, ()> {
    ///     *sum += number;
    ///     Ok(*sum)
    /// });
    /// let disk = Network::init(&[NodeId(1)])?.remove(0);
    /// let server = Network::new()?.start(NetworkOptions::default(), disk, processors)?;
    /// # while !server.status().is_some_and(|status| status.is_leader()) {}
    /// let sum: Result<i64, ()> = server.client().enqueue("add", 42)?;
    /// assert_eq!(sum, Ok(42));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`CallError::Enqueue`] if no processor was called; otherwise as [`Client::propose`].
    pub fn enqueue<P, R, E>(&self, action: &str, parameters: P) -> Result<Result<R, E>, CallError>
    where
        P: Serialize + Send + 'static,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let call = self.requests.make(action, parameters, Processors::enqueue);
        Ok(self.propose(call.wait()??)?.read()?)
    }

    /// Calls a reader as a linearizable query, and returns its result.
    ///
    /// # Errors
    ///
    /// As [`Client::enqueue`]. A reader never changes the state.
    pub fn read<P, R, E>(&self, name: &str, parameters: P) -> Result<Result<R, E>, CallError>
    where
        P: Serialize + Send + 'static,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let call = self.requests.make(name, parameters, Processors::ask);
        Ok(self.query(call.wait()??)?.read()?)
    }
}

impl<State> AsyncClient<Processors<State>>
where
    State: Clone + Serialize + DeserializeOwned + Send + 'static,
{
    /// Calls a processor, as [`Client::enqueue`]. Unlike other requests, it starts when it is awaited.
    ///
    /// # Errors
    ///
    /// As [`Client::enqueue`].
    pub async fn enqueue<P, R, E>(
        &self,
        action: &str,
        parameters: P,
    ) -> Result<Result<R, E>, CallError>
    where
        P: Serialize + Send + 'static,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let call = self.make(action, parameters, Processors::enqueue);
        Ok(self.propose(call.await??).await?.read()?)
    }

    /// Calls a reader, as [`Client::read`]. Unlike other requests, it starts when it is awaited.
    ///
    /// # Errors
    ///
    /// As [`Client::read`].
    pub async fn read<P, R, E>(&self, name: &str, parameters: P) -> Result<Result<R, E>, CallError>
    where
        P: Serialize + Send + 'static,
        R: DeserializeOwned,
        E: DeserializeOwned,
    {
        let call = self.make(name, parameters, Processors::ask);
        Ok(self.query(call.await??).await?.read()?)
    }

    /// Creates a call after checking it against this server's processors.
    fn make<P: Send + 'static>(
        &self,
        name: &str,
        parameters: P,
        make: fn(&Processors<State>, &str, &P) -> Result<Call, EnqueueError>,
    ) -> Pending<Result<Call, EnqueueError>> {
        let name = name.to_string();
        self.send(|answer| {
            calls::Call::Inspect(Box::new(move |processors| {
                let make = move || make(processors, &name, &parameters);
                let call = MachineFailure::catch("Serialize::serialize", make);
                answer.end(call.map_err(ClientError::Panicked));
            }))
        })
    }
}
