//! A hotel with a store, events, deadlines, an earlier version and clients, with a switch for each optional method and each bug.

pub(crate) mod guests;
pub(crate) mod old;
mod store;

use std::collections::{BTreeMap, BTreeSet};

use raft_core::replica::{
    self, Applied, Command, Deadline, Deadlines, Durable, Outbox, Serde, StateMachine,
};
use raft_core::{Bytes, EntryId, Span};
use raft_sim::{Draw, MemoryDisk, NodeContext, Request, Workload};
use serde::{Deserialize, Serialize};

use self::store::Store;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Bug {
    RenamesBeforeSync,
    StoresEntryApart,
    RestoreKeepsRows,
    ForgetsSessions,
    UnguardedPrice,
    UnguardedCommand,
    ImageSwapsFields,
    VariantIsReused,
    ExpiresSilently,
    ForgetsDeadline,
    QueryAfterDeadline,
    PaysAgainInDoubt,
    PaysAgainAfterCrash,
    WatchesFromLater,
    TrustsStaleRead,
    HaltsAtThirdBooking,
    /// The model has no events. This is a gap of the test, and no failure.
    ModelIsSilent,
    /// Six particular commands in a row open the safe.
    Combination,
}

/// The optional methods that a hotel uses, as bits.
pub(crate) mod uses {
    pub(crate) const STORE: u8 = 1;
    pub(crate) const EVENTS: u8 = 2;
    /// Rooms are held for a second.
    pub(crate) const HOLDS: u8 = 4;
    /// A deadline every 100 ms.
    pub(crate) const TICKS: u8 = 8;
    /// Version 1 converts the state, and has a new command.
    pub(crate) const VERSIONS: u8 = 16;
    /// All commands need version 1.
    pub(crate) const ONLY_NEW: u8 = 32;
    pub(crate) const CANONICAL: u8 = 64;
    /// `apply_encoded` and `prepare`.
    pub(crate) const ENCODED: u8 = 128;
}

const COMBINATION: [u8; 6] = [17, 3, 29, 8, 21, 12];
const STEPS: [&str; 5] = [
    "one digit",
    "two digits",
    "three digits",
    "four digits",
    "five digits",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    Book(u8),
    Hold(u8),
    Leave(u8),
    /// Pays the invoice with this number, unless it is paid.
    Pay(u64),
    Dial(u8),
    /// Needs version 1.
    Evacuate,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    Taken,
    Revenue,
    Payments,
    TimeLeft(u8),
    Ticks,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The number of the booking of each room that is taken.
    rooms: BTreeMap<u8, u64>,
    holds: Deadlines<u8>,
    paid: BTreeSet<u64>,
    bookings: u64,
    revenue: u64,
    is_in_cents: bool,
    ticks: u64,
    next_tick: Span,
    digits: usize,
}

pub(crate) struct Hotel {
    kind: Reception,
    state: State,
    outbox: Outbox,
    store: Option<Store>,
}

/// The workload of a hotel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reception {
    pub(crate) uses: u8,
    pub(crate) bug: Option<Bug>,
    /// The factor for its batches, holds, ticks and timeouts.
    pub(crate) scale: u64,
}

impl Reception {
    pub(crate) const fn new(uses: u8, bug: Option<Bug>) -> Self {
        Self {
            uses,
            bug,
            scale: 1,
        }
    }

    const fn uses(self, methods: u8) -> bool {
        self.uses & methods > 0
    }

    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn open(self, disk: MemoryDisk) -> Hotel {
        let (store, state) = self
            .uses(uses::STORE)
            .then(|| Store::open(disk, self))
            .unzip();
        Hotel {
            kind: self,
            state: state.unwrap_or_default(),
            outbox: Outbox::default(),
            store,
        }
    }
}

impl Hotel {
    fn emit(&mut self, key: &str, value: u64) {
        if self.kind.uses(uses::EVENTS) {
            self.outbox.emit(key, &Serde(value));
        }
    }

    /// Returns the number of the booking, or 0.
    fn book(&mut self, room: u8) -> u64 {
        let state = &mut self.state;
        if state.rooms.contains_key(&room) {
            return 0;
        }
        let price = if self.kind.has(Bug::UnguardedPrice) && state.rooms.len() >= 2 {
            90
        } else {
            80
        };
        state.revenue += if state.is_in_cents {
            100 * price
        } else {
            price
        };
        state.bookings += 1;
        state.rooms.insert(room, state.bookings);
        self.emit("taken", room.into());
        self.state.bookings
    }

    fn leave(&mut self, room: u8) -> u64 {
        self.state.holds.remove(&room);
        self.state
            .rooms
            .remove(&room)
            .inspect(|_| self.emit("free", room.into()))
            .unwrap_or(0)
    }

    fn arranged(&self, mut state: State) -> State {
        if self.kind.has(Bug::ImageSwapsFields) {
            std::mem::swap(&mut state.bookings, &mut state.revenue);
        }
        state
    }
}

impl StateMachine for Hotel {
    type Command = Serde<Order>;
    type Query = Question;
    type Reply = u64;
    type Image = Serde<State>;

    fn apply(&mut self, entry: Applied<Serde<Order>>) -> u64 {
        let digits = std::mem::take(&mut self.state.digits);
        match entry.command.0 {
            Order::Hold(room)
                if self.kind.uses(uses::HOLDS) && !self.state.rooms.contains_key(&room) =>
            {
                self.state
                    .holds
                    .set(room, Span::from_millis(1_000 * self.kind.scale));
                self.book(room)
            }
            Order::Book(room) | Order::Hold(room) => self.book(room),
            Order::Leave(room) => self.leave(room),
            Order::Pay(invoice) => {
                if self.state.paid.insert(invoice) {
                    self.emit("paid", invoice);
                }
                self.state.paid.len() as u64
            }
            Order::Dial(digit) => {
                self.state.digits = if COMBINATION.get(digits) == Some(&digit) {
                    digits + 1
                } else {
                    0
                };
                0
            }
            Order::Evacuate => self
                .state
                .rooms
                .clone()
                .into_keys()
                .map(|room| self.leave(room))
                .sum(),
        }
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<u64> {
        let command = Serde::decode(
            &self
                .kind
                .uses(uses::ENCODED)
                .then(|| Bytes::copy_from_slice(command))?,
        )
        .ok()?;
        Some(self.apply(Applied { id, command }))
    }

    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        for command in commands.filter(|_| self.kind.uses(uses::ENCODED)) {
            assert!(Serde::<Order>::decode(&Bytes::copy_from_slice(command)).is_ok());
        }
    }

    fn query(&self, question: &Question) -> u64 {
        self.query_at(question, Span(0))
    }

    fn query_at(&self, question: &Question, clock: Span) -> u64 {
        match question {
            Question::Taken => self.state.rooms.len() as u64,
            Question::Revenue => self.state.revenue,
            Question::Payments => self.state.paid.len() as u64,
            Question::Ticks => self.state.ticks,
            Question::TimeLeft(room) => match self.state.holds.get(room) {
                Some(Deadline::At(end)) if self.kind.has(Bug::QueryAfterDeadline) => {
                    end.0.checked_sub(clock.0).expect("the hold lasts")
                }
                deadline => deadline.map_or(0, |deadline| deadline.remaining(clock).0),
            },
        }
    }

    fn next_deadline(&self) -> Option<Span> {
        let forgets = self.kind.has(Bug::ForgetsDeadline) && self.state.holds.len() > 1;
        let tick = self.kind.uses(uses::TICKS).then_some(self.state.next_tick);
        self.state
            .holds
            .next_deadline()
            .filter(|_| !forgets)
            .into_iter()
            .chain(tick)
            .min()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        for room in self.state.holds.elapsed(clock) {
            if self.kind.has(Bug::ExpiresSilently) {
                self.state.rooms.remove(&room);
            }
            self.leave(room);
        }
        if self.kind.uses(uses::TICKS) && self.state.next_tick <= clock {
            self.state.ticks += 1;
            self.state.next_tick = Span(clock.0 + Span::from_millis(100 * self.kind.scale).0);
        }
    }

    fn commands_version(&self) -> u32 {
        self.kind.uses(uses::VERSIONS | uses::ONLY_NEW).into()
    }

    fn version_of(&self, command: &Serde<Order>) -> u32 {
        u32::from(
            self.kind.uses(uses::ONLY_NEW)
                || (command.0 == Order::Evacuate && !self.kind.has(Bug::UnguardedCommand)),
        )
    }

    fn version_agreed(&mut self, _: EntryId, _: u32) {
        if self.kind.uses(uses::VERSIONS) && !std::mem::replace(&mut self.state.is_in_cents, true) {
            self.state.revenue *= 100;
            self.emit("cents", self.state.revenue);
        }
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        self.kind.uses(uses::EVENTS).then_some(&mut self.outbox)
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        replica::decode_reply(bytes)
    }

    fn image(&self) -> Serde<State> {
        Serde(self.arranged(self.state.clone()))
    }

    fn canonical_image(&self) -> Option<u32> {
        self.kind.uses(uses::CANONICAL).then_some(1)
    }

    fn restore(&mut self, image: Serde<State>) {
        if let Some(store) = self
            .store
            .as_mut()
            .filter(|_| self.kind.has(Bug::RestoreKeepsRows))
        {
            store.stale_rooms.append(&mut self.state.rooms);
        }
        self.state = self.arranged(image.0);
    }

    fn fatal_error(&self) -> Option<String> {
        (self.kind.has(Bug::HaltsAtThirdBooking) && self.state.bookings >= 3)
            .then(|| "the register is full".into())
    }

    fn durable(&self) -> Option<Durable> {
        self.store.as_ref().map(|store| store.durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        self.store
            .as_mut()
            .expect("only a machine with a store settles")
            .write(&self.state, durable);
    }
}

impl Workload for Reception {
    type Machine = Hotel;

    fn machine(&self) -> Hotel {
        self.open(MemoryDisk::new())
    }

    fn machine_on(&self, context: &NodeContext) -> Hotel {
        self.open(context.disk.clone())
    }

    fn model(
        &self,
    ) -> Box<dyn StateMachine<Command = Serde<Order>, Query = Question, Reply = u64>> {
        let omitted = if self.has(Bug::ModelIsSilent) {
            uses::STORE | uses::EVENTS
        } else {
            uses::STORE
        };
        Box::new(
            Self {
                uses: self.uses & !omitted,
                bug: None,
                ..*self
            }
            .machine(),
        )
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<Order>, Question> {
        let kind = draw.below(16);
        let digit = draw.below(32).to_le_bytes()[0];
        let room = digit % 4;
        Request::Command(Serde(match kind {
            0..=3 => Order::Dial(digit),
            4 | 5 => Order::Book(room),
            6 | 7 => Order::Hold(room),
            8 if self.uses(uses::VERSIONS) => Order::Evacuate,
            8..=10 => Order::Leave(room),
            11 => Order::Pay(room.into()),
            12 | 13 => return Request::Query(Question::TimeLeft(room)),
            _ => {
                return Request::Query(
                    [
                        Question::Taken,
                        Question::Revenue,
                        Question::Payments,
                        Question::Ticks,
                    ][usize::from(room)],
                );
            }
        }))
    }

    fn check(&self, hotel: &Hotel) -> Result<(), String> {
        if self.has(Bug::Combination) && hotel.state.digits == COMBINATION.len() {
            return Err("the safe is open".into());
        }
        Ok(())
    }

    fn describe_event(&self, _: &[u8], value: &Bytes) -> Option<String> {
        Some(Serde::<u64>::decode(value).ok()?.0.to_string())
    }

    fn sometimes(
        &self,
        hotel: &Hotel,
        last: Option<(&Serde<Order>, &u64)>,
    ) -> Vec<(&'static str, bool)> {
        let mut situations = vec![(
            "a booking is refused",
            matches!(last, Some((Serde(Order::Book(_)), 0))),
        )];
        if self.has(Bug::Combination) {
            situations.extend(
                STEPS
                    .into_iter()
                    .zip(1..)
                    .map(|(name, digits)| (name, hotel.state.digits == digits)),
            );
        }
        situations
    }
}
