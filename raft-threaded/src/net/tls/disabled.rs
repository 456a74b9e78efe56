//! Replacement for `tls/mod.rs` without the feature `tls`. Its types are uninhabited, so connections are never encrypted.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;
use std::sync::Arc;

use raft_core::NodeId;

use crate::error::StartError;
use crate::status::CertificateStatus;

pub(crate) enum TlsOptions {}

pub(crate) enum Keys {}

#[derive(Clone)]
pub(crate) enum SecretKey {}

#[derive(Clone)]
pub(crate) struct Secret {
    pub(crate) key: Arc<SecretKey>,
    pub(crate) round: SecretRound,
    pub(crate) old: Option<Arc<SecretKey>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(dead_code, reason = "there is no secret")]
pub(crate) enum SecretRound {
    Accept,
    Dial,
    Require,
}

#[derive(Debug)]
pub(crate) enum TlsSession {}

/// Defines methods with these types of arguments for a type that has no values.
macro_rules! never_called {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {$(
        pub(crate) fn $name(&self, $(_: $argument),*) $(-> $result)? {
            match *self {}
        }
    )*};
}

impl TlsOptions {
    never_called! {
        keys(Option<NodeId>) -> Result<Keys, StartError>;
    }
}

impl Secret {
    pub(crate) fn texts(&self) -> std::iter::Empty<&str> {
        match *self.key {}
    }
}

impl SecretKey {
    never_called! {
        dial() -> io::Result<TlsSession>;
        accept() -> io::Result<TlsSession>;
        is_asked_for(&[u8]) -> Option<bool>;
    }
}

impl Keys {
    never_called! {
        status() -> CertificateStatus;
        dial(NodeId) -> io::Result<TlsSession>;
        inquire() -> io::Result<TlsSession>;
        accept_peer() -> io::Result<TlsSession>;
        accept_client() -> io::Result<TlsSession>;
    }
}

pub(crate) fn client_session(_ca: &Path, _host: &str) -> io::Result<TlsSession> {
    let sentence = "this program was built without the feature `tls`";
    Err(io::Error::new(ErrorKind::Unsupported, sentence))
}

impl TlsSession {
    never_called! {
        read(&mut impl Read, &mut [u8]) -> io::Result<usize>;
        write(&mut impl Write, &[IoSlice<'_>]) -> io::Result<usize>;
        send(&mut impl Write) -> io::Result<()>;
        needs_secret() -> bool;
        found_plain_data() -> bool;
        was_refused() -> bool;
        is_shaking_hands() -> bool;
        shake_hands(&mut (impl Read + Write)) -> io::Result<()>;
        has_unsent() -> bool;
        say_goodbye();
        check_node(NodeId) -> io::Result<()>;
    }
}
