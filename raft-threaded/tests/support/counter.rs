//! A simple state machine for tests.

use raft_core::Bytes;
use raft_core::replica::{Applied, RequestError, Serde, StateMachine, decode_reply, encode_reply};
use raft_threaded::{Client, ClientError, Server};

use super::eventually;

/// The sum of all commands, and their number.
#[derive(Debug, Default)]
pub struct Counter {
    sum: u64,
    times: u64,
    /// Whether it panics at any command, and not only at those from 1,000 on.
    pub is_fragile: bool,
}

impl StateMachine for Counter {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = (u64, u64);

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> (u64, u64) {
        assert!(
            entry.command.0 < 1_000 && !self.is_fragile,
            "panic of the state machine"
        );
        self.sum += entry.command.0;
        self.times += 1;
        (self.sum, self.times)
    }

    fn query(&self, (): &()) -> (u64, u64) {
        (self.sum, self.times)
    }

    fn encode_reply(reply: &(u64, u64)) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<(u64, u64)> {
        decode_reply(bytes)
    }

    type Image = Serde<(u64, u64)>;

    fn image(&self) -> Serde<(u64, u64)> {
        Serde((self.sum, self.times))
    }

    fn restore(&mut self, image: Serde<(u64, u64)>) {
        (self.sum, self.times) = image.0;
    }
}

/// Proposes a command until it is accepted. Refused commands had no effect.
pub fn add(client: &Client<Counter>, amount: u64) -> (u64, u64) {
    let client = client.without_retries();
    eventually("a leader", || match client.propose(Serde(amount)) {
        Ok(reply) => Some(reply),
        Err(ClientError::Request(RequestError::Rejected(_) | RequestError::Superseded(_))) => None,
        Err(error) => panic!("{error}"),
    })
}

/// Waits for a leader and returns its position.
pub fn leader(servers: &[Server<Counter>]) -> usize {
    let leads = |server: &Server<Counter>| server.status().is_some_and(|s| s.is_leader());
    eventually("a leader", || servers.iter().position(leads))
}

/// Returns the sum and the number of commands, as soon as a linearizable read succeeds.
pub fn sum(client: &Client<Counter>) -> (u64, u64) {
    eventually("an answer", || client.query(()).ok())
}
