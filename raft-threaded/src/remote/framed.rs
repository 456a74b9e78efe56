//! A non-blocking connection with frames in both directions, for servers and clients.

use std::io::{self, Write};

use bytes::{Buf, BytesMut};
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use crate::net::frame::{FRAME_HEADER_BYTES, first_length};
use crate::net::stream::{Stream, non_blocking};

/// The largest output buffer that is kept for later.
const KEPT_BYTES: usize = 64 << 10;

/// A connection, its unsent output, and whether its socket is ready.
#[derive(Debug)]
pub(super) struct Framed {
    stream: Stream<TcpStream>,
    pub(super) output: BytesMut,
    /// The number of unsent bytes of the frame at the start of the output, if a part of it was sent.
    begun: usize,
    is_readable: bool,
    is_writable: bool,
    /// Whether the remote end has closed its side, or the connection has failed.
    pub(super) has_ended: bool,
}

impl Framed {
    pub(super) fn new(
        mut stream: Stream<TcpStream>,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Self> {
        let both = Interest::READABLE | Interest::WRITABLE;
        registry.register(stream.socket_mut(), token, both)?;
        Ok(Self {
            stream,
            output: BytesMut::new(),
            begun: 0,
            // Data may have arrived before the registration.
            is_readable: true,
            is_writable: true,
            has_ended: false,
        })
    }

    pub(super) fn on_ready(&mut self, event: &Event) {
        self.is_readable |= event.is_readable() || event.is_read_closed() || event.is_error();
        self.is_writable |= event.is_writable() || event.is_error();
    }

    /// Returns whether a call of [`Framed::read`] may find data.
    pub(super) const fn is_readable(&self) -> bool {
        self.is_readable && !self.has_ended
    }

    /// Reads once into `input`. Returns the number of bytes, which is zero if none have arrived.
    ///
    /// # Errors
    ///
    /// If the connection has failed. `InvalidData` means that the TLS handshake did.
    pub(super) fn read(&mut self, scratch: &mut [u8], input: &mut BytesMut) -> io::Result<usize> {
        let read = self.stream.try_read(scratch);
        self.has_ended |= matches!(read, Ok(Some(0)) | Err(_));
        let Some(count) = read? else {
            self.is_readable = false;
            return Ok(0);
        };
        input.extend_from_slice(&scratch[..count]);
        Ok(count)
    }

    /// Writes output until the socket is full. Returns the number of bytes.
    pub(super) fn flush(&mut self) -> io::Result<usize> {
        let mut written = 0;
        while self.is_writable && !self.is_flushed() {
            let write = if self.output.is_empty() {
                non_blocking(|| self.stream.flush().map(|()| 0))
            } else {
                non_blocking(|| self.stream.write(&self.output))
            };
            self.has_ended |= write.is_err();
            match write? {
                Some(count) => {
                    self.forget(count);
                    written += count;
                }
                None => self.is_writable = false,
            }
        }
        if self.output.is_empty() && self.output.capacity() > KEPT_BYTES {
            self.output = BytesMut::new();
        }
        Ok(written)
    }

    /// Removes written bytes.
    fn forget(&mut self, mut written: usize) {
        while written > 0 {
            if self.begun == 0 {
                let length = first_length(&self.output).map_or(0, |length| length as usize);
                self.begun = length.saturating_add(FRAME_HEADER_BYTES);
            }
            // Refusals in other protocols have no frames.
            self.begun = self.begun.min(self.output.len());
            let step = written.min(self.begun);
            self.output.advance(step);
            (self.begun, written) = (self.begun - step, written - step);
        }
    }

    /// Releases the memory of the output, except for a frame that was sent in part.
    pub(super) fn drop_output(&mut self) {
        self.output = BytesMut::from(&self.output[..self.begun]);
    }

    /// Returns whether everything was written.
    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.stream.has_unsent()
    }

    /// Closes the sending side, so that the remote end reads everything before the end.
    pub(super) fn finish(&mut self) {
        self.stream.say_goodbye();
        // The remote end may have closed the connection already.
        let _ = self.stream.socket().shutdown(std::net::Shutdown::Write);
    }

    /// Writes a few bytes without encryption, for a client that does not use it.
    pub(super) fn write_plain(&mut self, bytes: &[u8]) {
        let _ = self.stream.socket_mut().write(bytes);
    }

    pub(super) fn close(&mut self, registry: &Registry) {
        let _ = registry.deregister(self.stream.socket_mut());
    }
}
