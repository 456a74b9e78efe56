//! A program with a client port, and a `RemoteClient` that checks it.
//!
//! The test calls these functions as the current version. `.ci/compat/released` builds the same file against the last
//! release, so it may use only the API of both.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use raft_core::replica::{Applied, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::{Bytes, Consistency, NodeId};
use raft_threaded::{
    ClientPort, InitialMember, Password, RemoteClient, RemoteError, RemoteOptions, Server,
    ServerOptions, TlsOptions, init,
};

const PASSWORD: &str = "sesame";
const REQUEST_BYTES_MAX: usize = 1 << 20;
const REQUESTS_MAX: u32 = 16;

/// A list of texts. Commands append to it, and queries return an item.
#[derive(Debug, Default)]
pub(crate) struct Notes(Vec<String>);

impl StateMachine for Notes {
    type Command = Serde<String>;
    type Query = usize;
    /// The position of a text, and the text.
    type Reply = (usize, String);
    type Image = Serde<Vec<String>>;

    fn apply(&mut self, entry: Applied<Serde<String>>) -> Self::Reply {
        self.0.push(entry.command.0);
        self.query(&(self.0.len() - 1))
    }

    fn query(&self, position: &usize) -> Self::Reply {
        let text = self.0.get(*position).cloned();
        (*position, text.unwrap_or_default())
    }

    fn encode_reply(reply: &Self::Reply) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Self::Reply> {
        decode_reply(bytes)
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }
}

/// Returns the TLS files of a folder, if it has any.
fn tls(folder: &Path) -> Option<TlsOptions> {
    let ca = folder.join("ca.pem");
    ca.exists().then(|| TlsOptions {
        ca,
        certificate: folder.join("node-1.crt"),
        key: folder.join("node-1.key"),
    })
}

/// Starts a new cluster of one node in a folder.
pub(crate) fn serve(folder: &Path, clients: SocketAddr) -> Server<Notes> {
    let (data, peers) = (folder.join("node-1"), "127.0.0.1:0");
    let mut options = ServerOptions::new(&data, peers.parse().unwrap());
    options.tls = tls(folder);
    let (node, address) = (NodeId(1), peers.to_string());
    init(&[InitialMember {
        node,
        data,
        address,
    }])
    .unwrap();
    let server = Server::start(options, Notes::default()).unwrap();
    let mut port = ClientPort::new(clients);
    port.password = Some(Password::from_secret(PASSWORD).unwrap());
    port.request_bytes_max = REQUEST_BYTES_MAX as u64;
    port.requests_max = REQUESTS_MAX;
    server.serve_clients(port).unwrap();
    server
}

/// Sends every kind of request to a new server, and checks the replies and refusals.
pub(crate) fn check(folder: &Path, server: SocketAddr) {
    let connect = |password: &'static str| {
        let mut options = RemoteOptions::new([server.to_string()]);
        options.password = Some(Password::from_secret(password).unwrap());
        options.tls_ca = tls(folder).map(|tls| tls.ca);
        options.timeout = Duration::from_secs(60);
        RemoteClient::<Notes>::new(options).unwrap()
    };
    let is_refused = |reply| matches!(reply, Err(RemoteError::Refused(_)));
    let client = connect(PASSWORD);

    let texts = ["größer", "", &"x".repeat(REQUEST_BYTES_MAX / 2)].map(str::to_string);
    for (position, text) in texts.iter().enumerate() {
        let expected = Ok((position, text.clone()));
        assert_eq!(client.propose(&Serde(text.clone())), expected);
        assert_eq!(client.query(&position), expected);
        assert_eq!(client.query_with(Consistency::Lease, &position), expected);
    }

    let too_long = Serde("x".repeat(REQUEST_BYTES_MAX + 1));
    assert!(is_refused(client.propose(&too_long)));
    assert!(is_refused(connect("wrong").propose(&Serde(String::new()))));

    // More requests than the server accepts at once. Each takes effect once, and the refused ones had no effect.
    let many = 10 * REQUESTS_MAX as usize;
    let (replies, replied) = mpsc::channel();
    for number in 0..many {
        let replies = replies.clone();
        let done = move |reply| replies.send((number, reply)).unwrap();
        client.submit(&Serde(number.to_string()), done).unwrap();
    }
    let positions = replied.iter().take(many).map(|(number, reply)| {
        let (position, text) = reply.unwrap();
        assert_eq!(text, number.to_string());
        position
    });
    let mut positions: Vec<usize> = positions.collect();
    positions.sort_unstable();
    assert_eq!(positions, Vec::from_iter(texts.len()..texts.len() + many));
}

/// `remote serve|check FOLDER ADDRESS`. The server stops at the end of its standard input.
#[cfg_attr(
    test,
    expect(dead_code, reason = "only the released builds are programs")
)]
fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [verb, folder, address] = &arguments[..] else {
        panic!("expected a verb, a folder and an address, found {arguments:?}");
    };
    let (folder, address) = (Path::new(folder), address.parse().unwrap());
    if verb == "serve" {
        let _server = serve(folder, address);
        std::io::read_to_string(std::io::stdin()).unwrap();
    } else {
        check(folder, address);
    }
}
