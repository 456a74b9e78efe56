//! A state machine that emits events, for tests.

use raft_core::replica::{Applied, Described, Interface, Outbox, Simple, SimpleMachine};
use raft_threaded::{RemoteClient, Watch};
use serde::{Deserialize, Serialize};

use super::PATIENCE;

/// Appends a number, and emits it with a key that has `padding` more bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    pub key: String,
    pub number: u64,
    pub padding: usize,
}

/// The numbers of all commands, in order.
#[derive(Debug, Default)]
pub struct Ledger(Vec<u64>, Outbox);

pub type LedgerClient = RemoteClient<Simple<Interface<Append, (), Vec<u64>>>>;
pub type Numbers = Watch<Described<u64>>;

impl SimpleMachine for Ledger {
    type Command = Append;
    type Query = ();
    type Reply = Vec<u64>;
    type Image = Vec<u64>;

    fn apply(&mut self, Applied { command, .. }: Applied<Append>) -> Vec<u64> {
        self.0.push(command.number);
        let key = command.key + &" ".repeat(command.padding);
        self.1.emit(key, &Described(command.number));
        Vec::new()
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.1)
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.0.clone()
    }

    fn image(&self) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, image: Vec<u64>) {
        self.0 = image;
    }
}

pub fn append(key: &str, number: u64) -> Described<Append> {
    padded(key, number, 0)
}

pub fn padded(key: &str, number: u64, padding: usize) -> Described<Append> {
    let key = key.to_string();
    Described(Append {
        key,
        number,
        padding,
    })
}

/// Waits for the next event of a subscriber.
pub fn next_number(numbers: &mut Numbers) -> u64 {
    let event = numbers.wait_timeout(PATIENCE).unwrap();
    event.expect("no event came").value.0
}
