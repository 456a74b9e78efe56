//! A minimal RESP client, for status requests, single writes and pipelines.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// A blocking connection.
#[derive(Debug)]
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects to a local port.
    ///
    /// # Errors
    ///
    /// No server listens there.
    pub(crate) fn connect(port: u16, patience: Duration) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_nodelay(true)?;
        let mut client = Self {
            stream: BufReader::new(stream),
        };
        client.set_patience(patience)?;
        Ok(client)
    }

    /// Sends a request and returns the reply as text.
    ///
    /// # Errors
    ///
    /// The connection ends, no reply arrives in time, or the reply is an error, which becomes the message.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<String> {
        self.stream.get_mut().write_all(&request(words))?;
        self.receive()?.ok_or_else(|| io::Error::other("null"))
    }

    /// Reads a reply and returns it as text: none for null, and the last value of an array.
    ///
    /// # Errors
    ///
    /// As [`Self::call`].
    pub(crate) fn receive(&mut self) -> io::Result<Option<String>> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let nonsense = || io::Error::new(ErrorKind::InvalidData, format!("answered {line:?}"));
        let text = line.trim_end();
        let (sign, text) = text.split_at_checked(1).ok_or_else(nonsense)?;
        match sign {
            "+" | ":" => Ok(Some(text.to_string())),
            "$" | "*" if text == "-1" => Ok(None),
            "$" => {
                let length: usize = text.parse().map_err(|_| nonsense())?;
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(length);
                String::from_utf8(bytes).map(Some).map_err(|_| nonsense())
            }
            "*" => {
                let count: usize = text.parse().map_err(|_| nonsense())?;
                (0..count).try_fold(Some(String::new()), |_, _| self.receive())
            }
            _ => Err(io::Error::other(text.to_string())),
        }
    }

    /// Sets the timeout for reads and writes.
    ///
    /// # Errors
    ///
    /// The system refuses the timeout.
    pub(crate) fn set_patience(&mut self, patience: Duration) -> io::Result<()> {
        let stream = self.stream.get_mut();
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))
    }

    /// Sends bytes without reading a reply.
    ///
    /// # Errors
    ///
    /// The connection ends, or the server reads nothing until the timeout.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }
}

/// Encodes a request.
pub(crate) fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}
