// A state machine for unit tests and for examples in the documentation, which `include!` this file.

use raft_core::Bytes;
use raft_core::replica::{Applied, Serde, StateMachine, decode_reply, encode_reply};

#[derive(Default)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.0 += entry.command.0;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }
}
