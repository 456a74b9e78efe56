//! Replacement for `tls/mod.rs` without the feature `tls`. Its types are uninhabited, so connections are never encrypted.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;

use raft_core::NodeId;

use crate::types::status::CertificateStatus;

pub(crate) enum Keys {}

#[derive(Debug)]
pub(crate) enum Session {}

/// Defines methods with these types of arguments for a type that has no values.
macro_rules! never_called {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {$(
        pub(crate) fn $name(&self, $(_: $argument),*) $(-> $result)? {
            match *self {}
        }
    )*};
}

impl Keys {
    never_called! {
        status() -> CertificateStatus;
        dial(NodeId) -> io::Result<Session>;
        inquire() -> io::Result<Session>;
        accept_peer() -> io::Result<Session>;
        accept_client() -> io::Result<Session>;
    }
}

pub(crate) fn client_session(_ca: &Path, _host: &str) -> io::Result<Session> {
    let sentence = "this program was built without the feature `tls`";
    Err(io::Error::new(ErrorKind::Unsupported, sentence))
}

impl Session {
    never_called! {
        read(&mut impl Read, &mut [u8]) -> io::Result<usize>;
        write(&mut impl Write, &[IoSlice<'_>]) -> io::Result<usize>;
        send(&mut impl Write) -> io::Result<()>;
        found_plain_data() -> bool;
        was_refused() -> bool;
        is_shaking_hands() -> bool;
        shake_hands(&mut (impl Read + Write)) -> io::Result<()>;
        has_unsent() -> bool;
        say_goodbye();
        check_node(NodeId) -> io::Result<()>;
    }
}
