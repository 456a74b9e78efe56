//! A state machine that records its commands.

use raft_core::Bytes;
use raft_core::replica::{Applied, Serde, StateMachine};

/// Records every command in order. A reply is the position of the command.
#[derive(Debug, Default)]
pub(crate) struct Journal(pub(crate) Vec<u64>);

impl StateMachine for Journal {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = usize;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> usize {
        self.0.push(entry.command.0);
        self.0.len()
    }

    fn query(&self, (): &()) -> usize {
        self.0.len()
    }

    type Image = Serde<Vec<u64>>;

    fn image(&self) -> Serde<Vec<u64>> {
        Serde(self.0.clone())
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: Serde<Vec<u64>>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}
