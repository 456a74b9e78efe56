//! Clients in other processes, for any state machine.
//!
//! [`port`] serves them on a thread of its own, on top of the in-process client. [`client`] holds [`RemoteClient`]
//! and its thread. Read first: the format in [`protocol`], and [`crate::types::retry`].

mod calls;
mod client;
mod framed;
mod options;
mod port;
mod protocol;
mod protocol_check;

pub use self::client::admin::{RemoteAdmin, RemoteMember, RemoteStatus};
pub use self::client::{AsyncRemoteClient, RemoteClient};
pub use self::options::{ClientPort, RemoteOptions};
pub use self::protocol_check::check_client_frames;
pub use crate::types::remote_error::RemoteError;
