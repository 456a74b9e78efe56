//! Replacement for `tls/mod.rs` without the feature `tls`. Its types are uninhabited, so connections are never encrypted.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::path::Path;

use raft_core::NodeId;

use crate::types::status::CertificateStatus;

pub(crate) enum Keys {}

#[derive(Debug)]
pub(crate) enum Session {}

impl Keys {
    pub(crate) fn status(&self) -> CertificateStatus {
        match *self {}
    }

    pub(crate) fn dial(&self, _node: NodeId) -> io::Result<Session> {
        match *self {}
    }

    pub(crate) fn inquire(&self) -> io::Result<Session> {
        match *self {}
    }

    pub(crate) fn accept_peer(&self) -> io::Result<Session> {
        match *self {}
    }

    pub(crate) fn accept_client(&self) -> io::Result<Session> {
        match *self {}
    }
}

pub(crate) fn client_session(_ca: &Path, _host: &str) -> io::Result<Session> {
    let sentence = "this program was built without the feature `tls`";
    Err(io::Error::new(ErrorKind::Unsupported, sentence))
}

impl Session {
    pub(crate) fn read(&self, _socket: &mut impl Read, _buffer: &mut [u8]) -> io::Result<usize> {
        match *self {}
    }

    pub(crate) fn write(
        &self,
        _socket: &mut impl Write,
        _parts: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        match *self {}
    }

    pub(crate) fn send(&self, _socket: &mut impl Write) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn found_plain_data(&self) -> bool {
        match *self {}
    }

    pub(crate) fn was_refused(&self) -> bool {
        match *self {}
    }

    pub(crate) fn is_shaking_hands(&self) -> bool {
        match *self {}
    }

    pub(crate) fn shake_hands(&self, _socket: &mut (impl Read + Write)) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn has_unsent(&self) -> bool {
        match *self {}
    }

    pub(crate) fn say_goodbye(&self) {
        match *self {}
    }

    pub(crate) fn check_node(&self, _node: NodeId) -> io::Result<()> {
        match *self {}
    }
}
