//! Clients in other processes and the port that serves them, without I/O.
//!
//! A [`Client`] finds a server, opens sessions and repeats requests, so that each command takes effect once. A [`Port`] limits
//! its clients, and turns their bytes into [`Work`] for replicas. `RemoteClient` and `serve_clients` of `raft-threaded` add
//! sockets, TLS and threads to them, and `raft-sim` runs them on simulated links. So your own end works with those of `raft-threaded`.
//!
//! A program that only calls a cluster needs just [`ClusterClient`], which the clients of both crates implement.
//!
//! # The contract
//!
//! - Time is monotonic, in nanoseconds. The same seed and calls give the same outputs.
//! - A link is a reliable byte stream, such as a TCP connection. No bytes on it cause a panic.
//! - Give all inputs that have arrived, call `drain`, and carry out the outputs in order. Then wait for a link or for
//!   `next_deadline`.
//! - Each request of a client ends in one [`ClientOutput::Done`], by its timeout. A port needs one response to each work.
//!
//! The example `tokio_client` of `raft-threaded` drives a client on tokio. Here, a client and a port exchange their bytes directly:
//!
//! ```
//! use raft_core::remote::*;
//! use raft_core::replica::{EventLog, WatchRefusal};
//! use raft_core::{Bytes, Consistency, GroupId, NodeId, Span, Time};
//!
//! struct Open;
//!
//! impl Backend for Open {
//!     fn access(&self, _: &[u8]) -> Access { Access::Open }
//!     fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> { Ok(None) }
//!     fn with_events<T>(&self, _: Option<GroupId>, _: impl FnOnce(&EventLog) -> T) -> Result<T, WatchRefusal> {
//!         Err(WatchRefusal::NoEvents)
//!     }
//! }
//!
//! let now = Time(0);
//! let mut port = Port::new(PortOptions::new(NodeId(1)));
//! let mut client = Client::new(ClientOptions::new(["db1:7200"]), 7)?;
//! client.ask(now, None, Task::query(Consistency::Linearizable, &"a"), Span::from_millis(5_000));
//!
//! let mut outputs = Vec::new();
//! client.drain(&mut outputs);
//! let Some(ClientOutput::Connect(near, _address)) = outputs.pop() else { unreachable!() };
//! let far = port.accept(now);
//! client.handle(now, ClientInput::Connected(near, Bytes::new()));
//! let result = loop {
//!     client.drain(&mut outputs);
//!     if let Some(ClientOutput::Done(_, result)) = outputs.pop() {
//!         break result;
//!     }
//!     let count = client.unsent(near).len().min(port.readable(far));
//!     port.handle(now, PortInput::Received(far, &client.unsent(near)[..count]));
//!     client.handle(now, ClientInput::Written(near, count));
//!
//!     let mut requests = Vec::new();
//!     port.drain(&mut Open, &mut requests);
//!     for request in requests {
//!         if let PortOutput::Work(work) = request {
//!             // With a replica: `work.decode`, `submit`, `Receipt::respond` and `Response::encode`.
//!             let response = Response::failed(Failure::Refused, "no state machine");
//!             port.handle(now, PortInput::Done(work.id(), response));
//!         }
//!     }
//!     client.handle(now, ClientInput::Received(near, port.unsent(far)));
//!     port.handle(now, PortInput::Written(far, port.unsent(far).len()));
//! };
//! assert_eq!(result, Err(TaskError::Refused("db1:7200: no state machine".into())));
//! # Ok::<(), TaskError>(())
//! ```

mod backup;
mod client;
mod cluster_client;
mod format;
mod link_id;
mod port;
mod retries;
mod retry;
mod subscriber;
mod timers;

#[doc(hidden)]
pub use self::backup::Backup;
pub use self::client::Client;
pub use self::client::error::TaskError;
pub use self::client::interface::{ClientInput, ClientOptions, ClientOutput, LinkError};
pub use self::client::task::{Reply, Task};
pub use self::cluster_client::ClusterClient;
pub use self::format::calls::{AdminRequest, Joiner, MemberList};
pub use self::link_id::LinkId;
pub use self::port::Port;
pub use self::port::interface::{Absence, Access, Backend, PortInput, PortOptions, PortOutput};
pub use self::port::work::{Receipt, Response, Work, WorkId};
pub use self::retry::Failure;
pub use self::subscriber::Subscriber;

/// Rules that the other ports and clients of `raft-threaded` share. They are no part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use super::client::job::{JOB_GROUP, JobFollower, JobState, JobStep};
    #[cfg(any(test, feature = "test-hooks"))]
    pub use super::format::check::check_client_frames;
    pub(crate) use super::format::frame::put_frame;
    pub use super::format::frame::{
        FRAME_HEADER_BYTES, FrameError, ROOM_BYTES_MAX, first_length, frame, take_frame,
    };
    pub use super::format::wrong_protocol::{is_http, is_tls, refuse_http};
    pub use super::port::budget::{Budget, Excess, Use};
    pub use super::retries::{CallId, Retries, RetryStep};
    pub use super::retry::{Attempts, Next};
}
