//! One non-blocking TCP connection for each peer.
//!
//! A frame is the length and the CRC-32 of its body. The body is the group, and a message in protobuf.

use std::io::{ErrorKind, Read, Write};
use std::net::{self, SocketAddr, TcpListener};
use std::time::Duration;

use bytes::{Buf, Bytes};
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use protobuf::{CodedOutputStream, Message as _};
use raft::eraftpb::Message;

use crate::orders::position;
use crate::{Result, clock};

const HEADER_BYTES: usize = 8;
const GROUP_BYTES: usize = 8;
const READ_BYTES: usize = 256 << 10;

/// The links by the position of their peer. A link that fails is dropped, and so are the messages for it.
pub(super) struct Links(Vec<Option<Link>>);

struct Link {
    stream: TcpStream,
    outgoing: Vec<u8>,
    /// A buffer of which the first `received` bytes are in use.
    incoming: Vec<u8>,
    received: usize,
}

/// Connects to the nodes before this one, and waits for those after it.
pub(super) fn connect(addresses: &[SocketAddr], node: usize, registry: &Registry) -> Result<Links> {
    let listener = TcpListener::bind(addresses[node])?;
    let mut links: Vec<Option<Link>> = addresses.iter().map(|_| None).collect();
    for (peer, address) in addresses[..node].iter().enumerate() {
        let mut stream = None;
        clock::wait_until("a peer listens", Duration::from_millis(10), || {
            stream = net::TcpStream::connect(address).ok();
            Ok(stream.is_some())
        })?;
        let mut stream = stream.expect("it is connected");
        stream.write_all(&[u8::try_from(node)?])?;
        links[peer] = Some(Link::new(stream, peer, registry)?);
    }
    for _ in node + 1..addresses.len() {
        let (mut stream, mut hello) = (listener.accept()?.0, [0]);
        stream.read_exact(&mut hello)?;
        let peer = usize::from(hello[0]);
        links[peer] = Some(Link::new(stream, peer, registry)?);
    }
    Ok(Links(links))
}

impl Links {
    /// Encodes messages for the next flush.
    pub(super) fn send(&mut self, group: u64, messages: Vec<Message>) -> Result<()> {
        for message in messages {
            if let Some(link) = &mut self.0[position(message.to)] {
                link.encode(group, &message)?;
            }
        }
        Ok(())
    }

    /// Writes once to each peer for which frames wait. A socket that is full wakes the driver when it has room again.
    pub(super) fn flush(&mut self) {
        for link in &mut self.0 {
            link.take_if(|link| link.write().is_err());
        }
    }

    /// Passes all messages that have arrived from a peer to `step`, with their groups.
    pub(super) fn receive(
        &mut self,
        peer: usize,
        mut step: impl FnMut(u64, Message) -> Result<()>,
    ) -> Result<()> {
        self.0[peer].take_if(|link| link.read().is_err());
        let Some(link) = &mut self.0[peer] else {
            return Ok(());
        };
        let mut frames = link.take_frames();
        while !frames.is_empty() {
            let (length, checksum) = (frames.get_u32_le(), frames.get_u32_le());
            let mut body = frames.split_to(length as usize);
            if crc32fast::hash(&body) != checksum {
                return Err("a frame is damaged".into());
            }
            let group = body.get_u64_le();
            // The entries share the bytes of the frame.
            step(group, Message::parse_from_carllerche_bytes(&body)?)?;
        }
        Ok(())
    }
}

impl Link {
    fn new(stream: net::TcpStream, peer: usize, registry: &Registry) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let mut stream = TcpStream::from_std(stream);
        let interest = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut stream, Token(peer), interest)?;
        Ok(Self {
            stream,
            outgoing: Vec::new(),
            incoming: vec![0; READ_BYTES],
            received: 0,
        })
    }

    fn encode(&mut self, group: u64, message: &Message) -> Result<()> {
        let length = GROUP_BYTES + message.compute_size() as usize;
        let start = self.outgoing.len();
        self.outgoing.resize(start + HEADER_BYTES + length, 0);
        let (header, body) = self.outgoing[start..].split_at_mut(HEADER_BYTES);
        body[..GROUP_BYTES].copy_from_slice(&group.to_le_bytes());
        message
            .write_to_with_cached_sizes(&mut CodedOutputStream::bytes(&mut body[GROUP_BYTES..]))?;
        header[..4].copy_from_slice(&u32::try_from(length)?.to_le_bytes());
        header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        if !self.outgoing.is_empty() {
            match self.stream.write(&self.outgoing) {
                Ok(written) => drop(self.outgoing.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Reads until the socket is empty, which a short read shows without a further call.
    fn read(&mut self) -> Result<()> {
        loop {
            match self.stream.read(&mut self.incoming[self.received..]) {
                Ok(0) => return Err("a peer has closed its connection".into()),
                Ok(read) => self.received += read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
            if self.received < self.incoming.len() {
                return Ok(());
            }
            self.incoming.resize(self.received + READ_BYTES, 0);
        }
    }

    /// Removes the complete frames from the buffer.
    fn take_frames(&mut self) -> Bytes {
        let mut rest = &self.incoming[..self.received];
        while let Some(length) = rest.first_chunk()
            && let Some(next) = rest.get(HEADER_BYTES + u32::from_le_bytes(*length) as usize..)
        {
            rest = next;
        }
        let end = self.received - rest.len();
        let frames = Bytes::copy_from_slice(&self.incoming[..end]);
        self.incoming.copy_within(end..self.received, 0);
        self.received -= end;
        frames
    }
}
