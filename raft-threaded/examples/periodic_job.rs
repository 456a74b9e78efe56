//! A periodic job that runs on exactly one node of a cluster, and moves to another one when that node fails.
//!
//! `cargo run -p raft-threaded --example periodic_job`
//!
//! Three mechanisms make this safe:
//!
//! - A node runs the job only while it has a token, which it gets from `Server::leadership`.
//! - With leases, the old leader loses its token before another node can be elected.
//! - The job sends the token along. No clock can stop a node that is paused in the middle of a step, so the service that
//!   the job calls rejects lower tokens.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Described, StateMachine};
use raft_core::{Bytes, NodeId, Options, Term};
use raft_threaded::{Network, NetworkOptions, Server};

const PERIOD: Duration = Duration::from_millis(50);

/// The replicated state: the number of reports that were sent.
#[derive(Default)]
struct Reports(u64);

impl StateMachine for Reports {
    type Command = Described<()>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, _: Applied<Described<()>>) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    type Image = Described<u64>;

    fn image(&self) -> Described<u64> {
        Described(self.0)
    }

    fn restore(&mut self, image: Described<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Described::decode_reply(bytes)
    }
}

/// The service that the job calls, for example a mail server. It remembers the latest token, and here also who used it.
#[derive(Default)]
struct Service(Mutex<Vec<(Term, NodeId)>>);

impl Service {
    fn send(&self, token: Term, node: NodeId) {
        let mut senders = self
            .0
            .lock()
            .expect("no thread panics while it holds the mutex");
        if senders.last().is_some_and(|(newest, _)| token < *newest) {
            println!("rejected node {node}: token {token} is outdated");
            return;
        }
        println!("node {node} sends a report with token {token}");
        senders.push((token, node));
    }

    /// Returns the nodes that sent reports, in order, without repetitions.
    fn senders(&self) -> Vec<(Term, NodeId)> {
        let senders = self.0.lock();
        let mut senders = senders
            .expect("no thread panics while it holds the mutex")
            .clone();
        senders.dedup();
        senders
    }
}

/// Starts the thread of the job on one node. It ends when the server stops.
fn start_job(server: &Server<Reports>, service: Arc<Service>) -> thread::JoinHandle<()> {
    let (node, client) = (server.identity().member.node, server.client());
    let mut events = server.leadership();
    let job = move || {
        while let Some(leadership) = events.wait() {
            let Some(token) = leadership.token else {
                continue;
            };
            while events.token() == Some(token) {
                service.send(token, node);
                if let Err(error) = client.propose(Described(())) {
                    println!("node {node} cannot count its report: {error}");
                }
                thread::park_timeout(PERIOD);
            }
        }
    };
    let thread = thread::Builder::new().name(format!("job-{node}"));
    thread.spawn(job).expect("a thread")
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut options = NetworkOptions::default();
    let node = Options::default();
    options.node.lease_promise = node.election_timeout;

    let service = Arc::new(Service::default());
    let network = Network::new()?;
    let mut nodes = Vec::new();
    for disk in Network::init(&[1, 2, 3].map(NodeId))? {
        let server = network.start(options, disk, Reports::default())?;
        let job = start_job(&server, Arc::clone(&service));
        nodes.push((server, job));
    }
    let wait_for_senders = |count| {
        while service.senders().len() < count {
            thread::park_timeout(PERIOD);
        }
    };
    wait_for_senders(1);
    thread::park_timeout(4 * PERIOD);

    let (_, leader) = service.senders()[0];
    println!("node {leader} stops");
    let place = nodes
        .iter()
        .position(|(server, _)| server.identity().member.node == leader);
    let (server, job) = nodes.remove(place.ok_or("the leader is one of the nodes")?);
    server.shutdown()?;
    job.join().map_err(|_| "the job panicked")?;
    wait_for_senders(2);

    // Each token belongs to one node, and none came back after a later one.
    let senders = service.senders();
    assert!(senders.is_sorted_by(|(earlier, _), (later, _)| earlier < later));
    Ok(())
}
