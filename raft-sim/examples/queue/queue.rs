//! A queue with a bug that is hard to find with unit tests, and its clients. The fuzz target `queue` uses them, too.
//!
//! Each job gets a number. A snapshot contains the waiting jobs, and a restored queue continues with the number
//! after the last of them. That is wrong if the queue was empty.

use std::collections::VecDeque;

use raft_core::Bytes;
use raft_core::replica::{Applied, Serde, StateMachine};
use raft_sim::{Draw, Request, Workload};
use serde::{Deserialize, Serialize};

/// Numbers of the waiting jobs.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    waiting: VecDeque<u64>,
    last: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put,
    Take,
}

impl StateMachine for Queue {
    type Command = Serde<Command>;
    type Query = ();
    /// The number of the added or removed job, or of the next one.
    type Reply = Option<u64>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Option<u64> {
        match entry.command.0 {
            Command::Put => {
                self.last += 1;
                self.waiting.push_back(self.last);
                Some(self.last)
            }
            Command::Take => self.waiting.pop_front(),
        }
    }

    fn query(&self, (): &()) -> Option<u64> {
        self.waiting.front().copied()
    }

    type Image = Serde<VecDeque<u64>>;

    fn image(&self) -> Self::Image {
        Serde(self.waiting.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.waiting = image.0;
        self.last = self.waiting.back().copied().unwrap_or(0);
    }

    fn encode_reply(reply: &Option<u64>) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Option<u64>> {
        raft_core::replica::decode_reply(bytes)
    }
}

/// Clients that remove jobs slightly more often than they add them, so that the queue is sometimes empty.
pub(crate) struct Workers;

impl Workload for Workers {
    type Machine = Queue;

    fn machine(&self) -> Queue {
        Queue::default()
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<Command>, ()> {
        match draw.below(10) {
            0..4 => Request::Command(Serde(Command::Put)),
            4..9 => Request::Command(Serde(Command::Take)),
            _ => Request::Query(()),
        }
    }

    fn describe(&self, queue: &Queue) -> Option<String> {
        Some(format!("{queue:?}"))
    }
}
