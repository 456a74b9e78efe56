//! A counter with a text protocol, served on the thread that drives the replica.
//!
//! A client sends lines: the password, and then a number to add it, or `get` for the sum. Each line
//! gets a line in return. The program starts a cluster of one node, and talks to it.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, SocketAddr};
use std::task::Waker;
use std::time::Duration;

use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{Consistency, NodeId, RequestId, Time};
use raft_threaded::front::mio::event::Event;
use raft_threaded::front::mio::net::TcpStream;
use raft_threaded::front::mio::{Interest, Registry, Token};
use raft_threaded::front::{Answer, Front, Request, RequestIds, RequestMap, TOKEN_MAX};
use raft_threaded::net::{Acceptor, Endpoint, Listener, Stream};
use raft_threaded::os::clock;
use raft_threaded::{
    ClientError, InitialMember, Password, Server, ServerOptions, ServerStatus, init,
};

const LISTENER: Token = Token(0);
const LINE_BYTES_MAX: usize = 1_024;
/// The log and the peers need file descriptors, too.
const CLIENTS_MAX: usize = 256;
/// The time in which a client has to send the password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

struct Counter(u64);

impl SimpleMachine for Counter {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 = self.0.wrapping_add(entry.command);
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

type Machine = Simple<Counter>;

/// A client. It has one request at a time, so its replies are in order and its buffers are small.
struct Connection {
    stream: Stream<TcpStream>,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The time by which it has to send the password; `None` once it has.
    login_deadline: Option<Time>,
    /// Whether it ends after the present turn.
    is_ending: bool,
    /// Events are edge-triggered, so this stays set until a read finds nothing.
    is_readable: bool,
    awaits_answer: bool,
}

impl Connection {
    fn may_read(&self) -> bool {
        self.is_readable && !self.awaits_answer && self.output.is_empty() && !self.is_ending
    }

    /// Returns the next line, if it has arrived. An error ends the connection.
    fn read_line(&mut self) -> io::Result<Option<String>> {
        let mut buffer = [0; LINE_BYTES_MAX];
        loop {
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.input.drain(..=end).collect();
                return Ok(Some(String::from_utf8_lossy(&line).trim().to_string()));
            }
            if self.input.len() >= LINE_BYTES_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            match self.stream.try_read(&mut buffer)? {
                Some(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Some(length) => self.input.extend(&buffer[..length]),
                None => {
                    self.is_readable = false;
                    return Ok(None);
                }
            }
        }
    }

    /// Returns the request in a line, or answers the line at once.
    fn parse(&mut self, line: &str, password: &Password) -> Option<Request<Machine>> {
        if self.login_deadline.is_some() {
            if password.is(line.as_bytes()) {
                self.login_deadline = None;
                self.reply("ok");
            } else {
                // Each guess costs a new connection.
                self.is_ending = true;
                self.reply("error: wrong password");
            }
            None
        } else if line == "get" {
            Some(Request::Query(Consistency::Linearizable, Described(())))
        } else if let Ok(number) = line.parse() {
            Some(Request::Propose(Described(number)))
        } else {
            self.reply("error: expected a number or `get`");
            None
        }
    }

    fn reply(&mut self, line: &str) {
        self.output.extend(line.as_bytes());
        self.output.push(b'\n');
    }

    /// Writes until the socket is full.
    fn write(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            let written = self.stream.write(&self.output)?;
            self.output.drain(..written);
        }
        // TLS has a buffer of its own.
        self.stream.flush()
    }
}

/// It looks at all connections in each turn. For thousands of them, keep queues of the ready ones.
struct LineFront {
    listener: Listener,
    password: Password,
    /// The server provides it at the start.
    acceptor: Option<Acceptor>,
    connections: BTreeMap<Token, Connection>,
    /// Tokens never repeat, so a late answer cannot reach another client.
    last_token: usize,
    waiting: RequestMap<Token>,
}

impl LineFront {
    fn accept(&mut self, registry: &Registry) -> io::Result<()> {
        let acceptor = self.acceptor.as_ref().expect("the front has started");
        while let Some((mut socket, _)) = self.listener.accept()? {
            if self.connections.len() >= CLIENTS_MAX {
                // The oldest stranger makes room, so that strangers cannot keep all places.
                let mut connections = self.connections.iter();
                let stranger = connections.find(|(_, old)| old.login_deadline.is_some());
                let Some((&stranger, _)) = stranger else {
                    continue;
                };
                self.connections.remove(&stranger);
            }
            self.last_token += 1;
            assert!(self.last_token <= TOKEN_MAX, "this example needs 64 bits");
            let token = Token(self.last_token);
            registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
            let connection = Connection {
                stream: acceptor.accept(socket)?,
                input: Vec::new(),
                output: Vec::new(),
                login_deadline: Some(clock::after(LOGIN_TIMEOUT)),
                is_ending: false,
                is_readable: true,
                awaits_answer: false,
            };
            self.connections.insert(token, connection);
        }
        Ok(())
    }
}

impl Front<Machine> for LineFront {
    fn password(&self) -> Option<&Password> {
        Some(&self.password)
    }

    fn start(&mut self, registry: &Registry, acceptor: Acceptor, _: &Waker) -> io::Result<()> {
        self.acceptor = Some(acceptor);
        registry.register(&mut *self.listener, LISTENER, Interest::READABLE)
    }

    fn on_ready(&mut self, event: &Event, registry: &Registry) {
        if event.token() == LISTENER {
            // The clients that still wait are accepted together with the next one.
            if let Err(error) = self.accept(registry) {
                eprintln!("cannot accept a client: {error}");
            }
        } else if let Some(connection) = self.connections.get_mut(&event.token()) {
            connection.is_readable = true;
        }
    }

    fn take_requests(
        &mut self,
        ids: &mut RequestIds,
        _: Option<&Machine>,
        _: &dyn Fn() -> ServerStatus,
        requests: &mut Vec<(RequestId, Request<Machine>)>,
    ) {
        for (token, connection) in &mut self.connections {
            if !connection.may_read() {
                continue;
            }
            let Ok(line) = connection.read_line() else {
                connection.is_ending = true;
                continue;
            };
            if let Some(request) = line.and_then(|line| connection.parse(&line, &self.password)) {
                let id = ids.next();
                self.waiting.insert(id, *token);
                connection.awaits_answer = true;
                requests.push((id, request));
            }
        }
    }

    fn answer(&mut self, request: RequestId, result: Result<Answer<u64>, ClientError>) {
        let token = self.waiting.remove(request);
        let Some(connection) = token.and_then(|token| self.connections.get_mut(&token)) else {
            return;
        };
        connection.awaits_answer = false;
        match result {
            Ok(Answer::Reply(sum)) => connection.reply(&sum.to_string()),
            Ok(other) => unreachable!("commands and queries get replies, not {other:?}"),
            // A client may repeat an addition only after `Retry::Safe`.
            Err(error) => connection.reply(&format!("error ({:?}): {error}", error.retry())),
        }
    }

    fn flush(&mut self, _: &Registry) -> bool {
        let now = clock::now();
        self.connections.retain(|_, connection| {
            let written = connection.write();
            let has_failed = written.is_err_and(|error| error.kind() != ErrorKind::WouldBlock);
            let is_late = connection.login_deadline.is_some_and(|due| now >= due);
            let ends = has_failed || is_late || connection.is_ending;
            if ends {
                connection.stream.say_goodbye();
            }
            !ends
        });
        // All that the sockets take is written.
        false
    }

    fn next_deadline(&self) -> Option<Time> {
        let connections = self.connections.values();
        connections
            .filter_map(|connection| connection.login_deadline)
            .min()
    }

    // Without this, a line that has arrived behind another one would wait for the next event.
    fn has_input(&self) -> bool {
        self.connections.values().any(Connection::may_read)
    }
}

/// Sends lines as a client, and returns all replies.
fn talk(address: SocketAddr, lines: &str) -> io::Result<String> {
    let mut client = std::net::TcpStream::connect(address)?;
    client.write_all(lines.as_bytes())?;
    client.shutdown(Shutdown::Write)?;
    io::read_to_string(client)
}

fn main() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("node-1");
    let any_port = "127.0.0.1:0";
    init(&[InitialMember {
        node: NodeId(1),
        data: data.clone(),
        address: any_port.into(),
    }])?;

    let password = Password::from_secret("sesame")?;
    let endpoint = Endpoint {
        password: Some(password.clone()),
        ..Endpoint::new(any_port.parse()?)
    };
    let front = LineFront {
        listener: endpoint.listen()?,
        password,
        acceptor: None,
        connections: BTreeMap::new(),
        last_token: 0,
        waiting: RequestMap::default(),
    };
    let address = front.listener.local_addr()?;
    let options = ServerOptions::new(data, any_port.parse()?);
    let server = Server::start_with_front(options, Simple(Counter(0)), front)?;
    // Other clients work beside the front. This one waits for the election.
    server.client().propose(1)?;

    assert_eq!(talk(address, "guess\n")?, "error: wrong password\n");
    let replies = talk(address, "sesame\n2\nget\n")?;
    print!("{replies}");
    assert_eq!(replies, "ok\n3\n3\n");
    Ok(server.shutdown()?)
}
