//! The types of a state machine without its code, for programs that are only its clients.

use core::convert::Infallible;
use core::marker::PhantomData;

use bytes::Bytes;

use super::command::{Command, Serde};
use super::{Applied, StateMachine};

/// Names the commands, queries and replies of a state machine in a client. It has no values, so it cannot be started.
///
/// | the servers run | the client names |
/// | --- | --- |
/// | `Simple<M>` | `Simple<Interface<Command, Query, Reply>>`, with the types of `M` |
/// | another [`StateMachine`] | `Interface<Command, Query, Serde<Reply>>`, or `Described<Reply>` if its `encode_reply` uses that |
#[derive(Debug)]
pub struct Interface<C, Q, R>(Infallible, PhantomData<(C, Q, R)>);

impl<C: Command, Q, R: Command> StateMachine for Interface<C, Q, R> {
    type Command = C;
    type Query = Q;
    type Reply = R;
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<C>) -> R {
        match self.0 {}
    }
    fn query(&self, _: &Q) -> R {
        match self.0 {}
    }
    fn image(&self) -> Serde<()> {
        match self.0 {}
    }
    fn restore(&mut self, _: Serde<()>) {}
    fn encode_reply(reply: &R) -> Option<Bytes> {
        Some(reply.encode())
    }
    fn decode_reply(bytes: &Bytes) -> Option<R> {
        R::decode_leniently(bytes).ok()
    }
}

#[cfg(feature = "described")]
impl<C, Q, R> super::simple::SimpleMachine for Interface<C, Q, R>
where
    C: serde::Serialize + serde::de::DeserializeOwned,
    Q: serde::Serialize + serde::de::DeserializeOwned,
    R: serde::Serialize + serde::de::DeserializeOwned,
{
    type Command = C;
    type Query = Q;
    type Reply = R;
    type Image = ();

    fn apply(&mut self, _: Applied<C>) -> R {
        match self.0 {}
    }
    fn query(&self, _: &Q) -> R {
        match self.0 {}
    }
    fn image(&self) {}
    fn restore(&mut self, (): ()) {}
}
