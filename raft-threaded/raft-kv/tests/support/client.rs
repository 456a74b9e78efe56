//! A small RESP client.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::time::Duration;

use crate::support::{PATIENCE, eventually};

const LATE: &str = "BUSY the command waited too long";

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Option<Vec<u8>>),
    Array(Vec<Self>),
}

impl Value {
    pub fn bulk(text: &str) -> Self {
        Self::Bulk(Some(text.as_bytes().to_vec()))
    }

    pub fn ok() -> Self {
        Self::Simple("OK".to_string())
    }

    /// Returns whether the client may repeat the request. After `UNKNOWN`, a write may be repeated only in a session or
    /// if it is idempotent.
    pub fn says_again(&self) -> bool {
        let kinds = ["BUSY ", "CLUSTERDOWN ", "NOTLEADER ", "UNKNOWN "];
        matches!(self, Self::Error(error) if kinds.iter().any(|kind| error.starts_with(kind)))
    }
}

/// Formats a reply like redis-cli, but with arrays on one line.
pub fn shown(value: &Value) -> String {
    match value {
        Value::Simple(text) => text.clone(),
        Value::Error(text) => format!("(error) {text}"),
        Value::Integer(number) => format!("(integer) {number}"),
        Value::Bulk(None) => "(nil)".to_string(),
        Value::Bulk(Some(bytes)) => format!("{:?}", String::from_utf8_lossy(bytes)),
        Value::Array(values) => {
            let values: Vec<String> = values.iter().map(shown).collect();
            format!("[{}]", values.join(" "))
        }
    }
}

/// A connection to one node.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    pub fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
        })
    }

    /// Returns the reply to a command. Repeats it if a busy machine did not compute it in time.
    pub fn call<A: AsRef<[u8]>>(&mut self, words: &[A]) -> io::Result<Value> {
        let request = request(words);
        eventually("a reply in time", || {
            let reply = self.send(&request).and_then(|()| self.receive());
            let is_late = matches!(&reply, Ok(Value::Error(error)) if error.starts_with(LATE));
            // A failed `EXEC` discards its commands, so only the caller can repeat them.
            (!is_late || words[0].as_ref().eq_ignore_ascii_case(b"EXEC")).then_some(reply)
        })
    }

    /// Sends a line as typed into redis-cli.
    pub fn typed(&mut self, line: &str) -> io::Result<Value> {
        let words = line.split(' ');
        let words: Vec<&str> = words.map(|w| if w == "''" { "" } else { w }).collect();
        self.call(&words)
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Lets the system keep only little of what the server has sent. Its own choice grows to 32 MiB and more.
    pub fn buffer_little(&self) -> io::Result<()> {
        socket2::SockRef::from(self.stream.get_ref()).set_recv_buffer_size(64 << 10)
    }

    /// Sets the time to wait for each reply.
    pub fn wait_up_to(&self, timeout: Duration) -> io::Result<()> {
        self.stream.get_ref().set_read_timeout(Some(timeout))
    }

    /// Returns whether the server closes the connection without another reply. A timeout does not count.
    pub fn is_closed(&mut self) -> bool {
        let ends = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        self.receive()
            .is_err_and(|error| ends.contains(&error.kind()))
    }

    /// Closes the sending side of the connection.
    pub fn end(&self) -> io::Result<()> {
        self.stream.get_ref().shutdown(Shutdown::Write)
    }

    /// Receives one line.
    pub fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        Ok(line.trim_end().to_string())
    }

    pub fn receive(&mut self) -> io::Result<Value> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (sign, text) = line.trim_end().split_at(1);
        let number = || text.parse::<i64>().unwrap();
        Ok(match sign {
            "+" => Value::Simple(text.to_string()),
            "-" => Value::Error(text.to_string()),
            ":" => Value::Integer(number()),
            "_" => Value::Bulk(None),
            "$" if number() < 0 => Value::Bulk(None),
            "$" => {
                let mut bytes = vec![0; usize::try_from(number()).unwrap() + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Value::Bulk(Some(bytes))
            }
            "*" if text == "-1" => Value::Bulk(None),
            "*" | "~" | "%" => {
                let each = if sign == "%" { 2 } else { 1 };
                let values = (0..number() * each).map(|_| self.receive());
                Value::Array(values.collect::<io::Result<_>>()?)
            }
            _ => panic!("not a reply: {line:?}"),
        })
    }
}

/// Encodes a request.
pub fn request<A: AsRef<[u8]>>(words: &[A]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        let word = word.as_ref();
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}
