//! The hotel's earlier program, which has other types for its commands and queries.

use raft_core::replica::{Applied, Durable, Outbox, Serde, StateMachine};
use raft_core::{Bytes, EntryId, Span};
use raft_sim::{Draw, NodeContext, Request, Upgrade, Workload};
use serde::{Deserialize, Serialize};

use super::{Bug, Hotel, Order, Question, Reception, State, uses};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OldOrder {
    Book(u8),
    Hold(u8),
    Leave(u8),
    Pay(u64),
    /// The new program has `Dial` in its place. Without that bug, both do nothing.
    Clean(u8),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OldQuestion {
    Taken,
    Revenue,
}

pub(crate) struct OldHotel(Hotel);

pub(crate) struct OldReception(Reception);

/// Returns the upgrade to this hotel.
pub(crate) fn upgrade_to(new: Reception) -> Upgrade<OldReception, Reception> {
    let old = Reception {
        uses: new.uses & !uses::VERSIONS,
        bug: new.bug.filter(|bug| *bug == Bug::VariantIsReused),
        ..new
    };
    Upgrade::new(OldReception(old), new)
}

impl StateMachine for OldHotel {
    type Command = Serde<OldOrder>;
    type Query = OldQuestion;
    type Reply = u64;
    type Image = Serde<State>;

    fn apply(&mut self, Applied { id, command }: Applied<Serde<OldOrder>>) -> u64 {
        let command = Serde(match command.0 {
            OldOrder::Book(room) => Order::Book(room),
            OldOrder::Hold(room) => Order::Hold(room),
            OldOrder::Leave(room) => Order::Leave(room),
            OldOrder::Pay(invoice) => Order::Pay(invoice),
            OldOrder::Clean(room) if self.0.kind.has(Bug::VariantIsReused) => Order::Leave(room),
            OldOrder::Clean(room) => Order::Dial(room),
        });
        self.0.apply(Applied { id, command })
    }

    fn query(&self, question: &OldQuestion) -> u64 {
        self.0.query(match question {
            OldQuestion::Taken => &Question::Taken,
            OldQuestion::Revenue => &Question::Revenue,
        })
    }

    fn next_deadline(&self) -> Option<Span> {
        self.0.next_deadline()
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        self.0.elapsed(id, clock);
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        self.0.outbox()
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Hotel::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Hotel::decode_reply(bytes)
    }

    fn image(&self) -> Serde<State> {
        self.0.image()
    }

    fn restore(&mut self, image: Serde<State>) {
        self.0.restore(image);
    }

    fn durable(&self) -> Option<Durable> {
        self.0.durable()
    }

    fn settle(&mut self, durable: &Durable) {
        self.0.settle(durable);
    }
}

impl Workload for OldReception {
    type Machine = OldHotel;

    fn machine(&self) -> OldHotel {
        OldHotel(self.0.machine())
    }

    fn machine_on(&self, context: &NodeContext) -> OldHotel {
        OldHotel(self.0.machine_on(context))
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<OldOrder>, OldQuestion> {
        let kind = draw.below(8);
        let room = draw.pick(&[0, 1, 2, 3]);
        Request::Command(Serde(match kind {
            0 | 1 => OldOrder::Book(room),
            2 => OldOrder::Hold(room),
            3 => OldOrder::Leave(room),
            4 => OldOrder::Pay(room.into()),
            5 => OldOrder::Clean(room),
            6 => return Request::Query(OldQuestion::Taken),
            _ => return Request::Query(OldQuestion::Revenue),
        }))
    }
}
