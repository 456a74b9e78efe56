//! Listeners, TLS, passwords and names, for a protocol of your own. A [front](crate::front) serves
//! one on the driving thread.
//!
//! | task | items |
//! | --- | --- |
//! | listen without admitting strangers | [`Endpoint`], [`Listener`], [`Password`](crate::Password) |
//! | accept connections, with the server's certificates | [`Acceptor`], [`Stream`] |
//! | limit the memory of all connections together | [`Budget`], [`Use`], [`Excess`] |
//! | connect to a name | [`dial()`], [`dial_plain`], [`TimeLimit`] |
//! | send a request again | [`Retries`] |

pub(crate) mod certificate_expiry;
pub(crate) mod client_port;
pub(crate) mod dial;
pub(crate) mod dns;
pub(crate) mod frame;
pub(crate) mod listener;
pub(crate) mod password;
pub(crate) mod resolver;
mod retries;
pub(crate) mod security;
pub(crate) mod socket_options;
pub(crate) mod stream;
#[cfg_attr(not(feature = "tls"), path = "tls/disabled.rs")]
pub(crate) mod tls;
mod watched_file;

#[doc(inline)]
pub use raft_core::remote::internal::{Budget, Excess, Use};

pub use self::client_port::{Acceptor, Endpoint};
pub use self::dial::{dial, dial_plain};
pub use self::dns::TimeLimit;
pub use self::listener::Listener;
pub use self::retries::Retries;
pub use self::stream::Stream;
