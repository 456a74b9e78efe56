//! A conformance test for transports, which any transport can run.
//!
//! ```
//! use raft_core::NodeId;
//! use raft_threaded::conformance::{self, Journal, TestEnvironment};
//! use raft_threaded::{MemoryDisk, Network, NetworkOptions, Server, StartError};
//!
//! /// Servers in one process.
//! struct InProcess {
//!     network: Network,
//!     disks: Vec<MemoryDisk>,
//! }
//!
//! impl TestEnvironment for InProcess {
//!     fn start(&mut self, node: NodeId) -> Result<Server<Journal>, StartError> {
//!         let disk = self.disks[node.0 as usize - 1].clone();
//!         self.network.start(NetworkOptions::default(), disk, Journal::default())
//!     }
//!
//!     fn address(&self, node: NodeId) -> String {
//!         Network::address(node)
//!     }
//! }
//!
//! # fn main() -> Result<(), StartError> {
//! let mut disks = Network::init(&[1, 2, 3].map(NodeId))?;
//! disks.push(Network::init_joiner(NodeId(4))?);
//! conformance::check(&mut InProcess { network: Network::new()?, disks });
//! # Ok(())
//! # }
//! ```

use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, RequestError, Serde, StateMachine};
use raft_core::{Bytes, NodeId};

use crate::client::Client;
use crate::error::{ClientError, StartError};
use crate::membership::{Joiner, MemberRole};
use crate::os::clock;
use crate::server::Server;

/// Time limit for each step of the test.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// A command length that exceeds every buffer of a transport.
const LARGE: usize = 5 << 20;

/// An environment that starts servers with the transport under test.
///
/// Nodes 1, 2 and 3 form an existing cluster; node 4 waits to be attached.
pub trait TestEnvironment {
    /// Starts a node on its existing data. The node may have run before.
    ///
    /// # Errors
    ///
    /// The error of the server.
    fn start(&mut self, node: NodeId) -> Result<Server<Journal>, StartError>;

    /// Returns the address at which peers connect to a node.
    fn address(&self, node: NodeId) -> String;
}

/// The lengths of all commands, in the order in which they were applied.
#[derive(Debug, Default)]
pub struct Journal(Vec<usize>);

impl StateMachine for Journal {
    type Command = Bytes;
    type Query = ();
    type Reply = Vec<usize>;

    fn apply(&mut self, entry: Applied<Bytes>) -> Vec<usize> {
        self.0.push(entry.command.len());
        Vec::new()
    }

    fn query(&self, (): &()) -> Vec<usize> {
        self.0.clone()
    }

    type Image = Serde<Vec<usize>>;

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }

    fn encode_reply(_: &Vec<usize>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Vec<usize>> {
        None
    }
}

/// Retries until the attempt succeeds.
fn until<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = clock::after(STEP_TIMEOUT);
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(clock::now() < deadline, "this transport fails: {what}");
        thread::park_timeout(Duration::from_millis(5));
    }
}

/// The lengths of all commands written so far.
#[derive(Default)]
struct Writer(Vec<usize>);

impl Writer {
    /// Writes commands through one server, and returns when all are committed.
    // Only programs that run the check compile a client for `Journal`.
    #[inline]
    fn write(&mut self, client: &Client<Journal>, lengths: &[usize]) {
        let client = client.with_timeout(STEP_TIMEOUT);
        for length in lengths {
            match client.propose(Bytes::from(vec![7; *length])) {
                Ok(_) | Err(ClientError::Request(RequestError::ReplyLost(_))) => {}
                Err(error) => panic!("this transport fails: a command is not replicated: {error}"),
            }
            self.0.push(*length);
        }
    }
}

// Only programs that run the check compile a client for `Journal`.
#[inline]
fn expect(server: &Server<Journal>, journal: &[usize]) {
    let found = server.client().with_timeout(STEP_TIMEOUT).query(());
    let found = found
        .unwrap_or_else(|error| panic!("this transport fails: a query is not answered: {error}"));
    assert_eq!(found, journal, "a server has other data than was written");
}

/// Runs servers over a transport: small and large messages through each of them, a server that was offline, and a
/// node that is attached.
///
/// # Panics
///
/// If the transport fails, with a message that names the failed step.
pub fn check(ground: &mut impl TestEnvironment) {
    let mut started = |node| {
        let server = ground.start(NodeId(node));
        server.unwrap_or_else(|error| panic!("node {node} cannot start: {error}"))
    };
    let mut servers = vec![started(1), started(2), started(3)];
    let mut writer = Writer::default();
    for server in &servers {
        writer.write(&server.client(), &[0, 1, 100, LARGE, 10_000]);
    }
    for server in &servers {
        expect(server, &writer.0);
    }
    // A server that was offline reconnects and catches up.
    drop(servers.remove(0));
    writer.write(&servers[0].client(), &[3, LARGE, 4]);
    servers.insert(0, started(1));
    expect(&servers[0], &writer.0);
    // A new node is asked for its identity, then attached.
    let joining = started(4);
    let joiner = Joiner {
        node: NodeId(4),
        address: ground.address(NodeId(4)),
        part: MemberRole::Voter,
    };
    until("a node cannot be attached", || {
        servers[2].client().attach(vec![joiner.clone()]).ok()
    });
    expect(&joining, &writer.0);
    writer.write(&joining.client(), &[5]);
    expect(&servers[0], &writer.0);
}
