//! Clients in other processes, for any state machine.
//!
//! [`port`] serves them on a thread of its own, on top of the in-process client. [`driver`] is the thread of a
//! [`RemoteClient`]. Read first: the format in [`message`], and `retry.rs`.

mod client;
mod framed;
mod options;
mod port;
mod protocol;
mod protocol_check;

pub use self::client::RemoteClient;
pub use self::client::async_client::AsyncRemoteClient;
pub use self::options::{ClientPort, RemoteOptions};
pub use self::protocol_check::check_client_frames;
pub use crate::types::remote_error::RemoteError;
