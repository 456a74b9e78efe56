//! A shop that keeps its stock in a hash map, with a switch for each bug.

#![expect(clippy::disallowed_types, reason = "users keep hash maps")]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::replica::{
    self, Applied, Command, Deadlines, Image, ImageError, Serde, Sink, Source, StateMachine,
};
use raft_core::{Bytes, EntryId, Span};
use raft_sim::{Draw, Request, Simulation, Workload};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Bug {
    ImageLacksField,
    ImageLacksFieldOfQuery,
    ImageLacksDeadlines,
    ImageSharesData,
    ImageIsUnreadable,
    ImageIsNotCanonical,
    RestoreMerges,
    RestoreForgetsTotal,
    UsesHashOrder,
    UsesWallClock,
    IgnoresElapsed,
    CommandNeedsUnknownVersion,
    SellsWhatItLacks,
    KeepsEmptyShelf,
    ApplyEncodedDiffers,
    ReplyIsTruncated,
    CommandLosesField,
    CommandIsUnreadable,
    /// Only a rare value shows it.
    UnluckyAmount,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Order {
    Stock {
        item: u8,
        amount: u32,
    },
    Sell {
        item: u8,
    },
    SellAny,
    Discard {
        item: u8,
    },
    /// Discards the item after a second.
    Spoil {
        item: u8,
    },
    StockLossy {
        item: u8,
        #[serde(skip)]
        amount: u32,
    },
    Label {
        #[serde(skip_serializing_if = "Option::is_none")]
        text: Option<u8>,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum Question {
    Amount(u8),
    Total,
    Visits,
}

#[derive(Debug, Default)]
pub(crate) struct Shop {
    bug: Option<Bug>,
    stock: HashMap<u8, u64>,
    /// The sum of the stock.
    total: u64,
    receipts: u64,
    visits: Arc<AtomicU64>,
    spoiling: Deadlines<u8>,
}

pub(crate) struct ShopImage {
    parts: (HashMap<u8, u64>, u64, Deadlines<u8>),
    visits: Arc<AtomicU64>,
    is_cut: bool,
}

impl Image for ShopImage {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        Serde(self.parts.clone()).write(sink)?;
        if self.is_cut {
            return Ok(());
        }
        Serde(self.visits.load(Ordering::Relaxed)).write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        Ok(Self {
            parts: Serde::read(source)?.0,
            visits: Arc::new(AtomicU64::new(Serde::read(source)?.0)),
            is_cut: false,
        })
    }
}

impl Shop {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn stock(&mut self, item: u8, amount: u32) -> u64 {
        let is_lost = self.has(Bug::UnluckyAmount) && amount == 0x0013_1313;
        self.total += u64::from(amount) + u64::from(!is_lost);
        let stock = self.stock.entry(item).or_default();
        *stock += u64::from(amount) + 1;
        *stock
    }

    /// Returns the number of the receipt, or 0.
    fn sell(&mut self, item: u8) -> u64 {
        let left = self.stock.get(&item).copied().unwrap_or(0);
        if left == 0 && !self.has(Bug::SellsWhatItLacks) {
            return 0;
        }
        self.stock
            .insert(item, left.checked_sub(1).expect("the item is in stock"));
        if left == 1 && !self.has(Bug::KeepsEmptyShelf) {
            self.stock.remove(&item);
        }
        self.total = self.total.saturating_sub(1);
        self.receipts += 1;
        if self.has(Bug::UsesWallClock) {
            return std::time::UNIX_EPOCH
                .elapsed()
                .unwrap()
                .subsec_nanos()
                .into();
        }
        self.receipts
    }

    fn discard(&mut self, item: u8) -> u64 {
        let amount = self.stock.remove(&item).unwrap_or(0);
        self.total = self.total.saturating_sub(amount);
        amount
    }
}

impl StateMachine for Shop {
    type Command = Serde<Order>;
    type Query = Question;
    type Reply = u64;
    type Image = ShopImage;

    fn apply(&mut self, entry: Applied<Serde<Order>>) -> u64 {
        self.visits.fetch_add(1, Ordering::Relaxed);
        match entry.command.0 {
            Order::Stock { item, amount } | Order::StockLossy { item, amount } => {
                self.stock(item, amount)
            }
            Order::Sell { item } => self.sell(item),
            Order::SellAny => {
                let mut items = self.stock.keys().copied();
                let item = if self.has(Bug::UsesHashOrder) {
                    items.next()
                } else {
                    items.min()
                };
                item.map_or(0, |item| self.sell(item) + 100 * u64::from(item))
            }
            Order::Discard { item } => self.discard(item),
            Order::Spoil { item } => {
                self.spoiling.set(item, Span::from_millis(1_000));
                0
            }
            Order::Label { .. } => 0,
        }
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<u64> {
        let command = Serde::decode(&Bytes::copy_from_slice(command)).ok()?;
        let is_wrong =
            self.has(Bug::ApplyEncodedDiffers) && matches!(command.0, Order::Discard { .. });
        Some(self.apply(Applied { id, command }) * u64::from(!is_wrong))
    }

    fn query(&self, question: &Question) -> u64 {
        match question {
            Question::Amount(item) => self.stock.get(item).copied().unwrap_or(0),
            Question::Total => self.total,
            Question::Visits => self.visits.load(Ordering::Relaxed),
        }
    }

    fn version_of(&self, _: &Serde<Order>) -> u32 {
        self.has(Bug::CommandNeedsUnknownVersion).into()
    }

    fn next_deadline(&self) -> Option<Span> {
        self.spoiling.next_deadline()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        if self.has(Bug::IgnoresElapsed) {
            return;
        }
        for item in self.spoiling.elapsed(clock) {
            self.discard(item);
        }
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        let reply = if *reply == TRUNCATED {
            *reply % 256
        } else {
            *reply
        };
        Some(replica::encode_reply(&reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        replica::decode_reply(bytes)
    }

    fn image(&self) -> ShopImage {
        let mut parts = (self.stock.clone(), self.receipts, self.spoiling.clone());
        let mut visits = Arc::new(AtomicU64::new(self.visits.load(Ordering::Relaxed)));
        match self.bug {
            Some(Bug::ImageLacksField) => parts.1 = 0,
            Some(Bug::ImageLacksDeadlines) => parts.2 = Deadlines::default(),
            Some(Bug::ImageLacksFieldOfQuery) => visits = Arc::default(),
            Some(Bug::ImageSharesData) => visits = self.visits.clone(),
            Some(_) | None => {}
        }
        let is_cut = self.has(Bug::ImageIsUnreadable) && self.stock.is_empty();
        ShopImage {
            parts,
            visits,
            is_cut,
        }
    }

    fn canonical_image(&self) -> Option<u32> {
        self.has(Bug::ImageIsNotCanonical).then_some(1)
    }

    fn restore(&mut self, image: ShopImage) {
        let (stock, receipts, spoiling) = image.parts;
        if !self.has(Bug::RestoreMerges) {
            self.stock.clear();
        }
        self.stock.extend(stock);
        if !self.has(Bug::RestoreForgetsTotal) {
            self.total = self.stock.values().sum();
        }
        (self.receipts, self.spoiling, self.visits) = (receipts, spoiling, image.visits);
    }
}

/// The reply that `encode_reply` truncates. Only the shop with that bug counts its receipts so far.
const TRUNCATED: u64 = 1_000_000_000_000;

pub(crate) struct Customers(Option<Bug>);

pub(crate) fn simulation(bug: Option<Bug>) -> Simulation<Customers> {
    Simulation::new(Customers(bug)).time(Span::from_millis(10_000))
}

impl Workload for Customers {
    type Machine = Shop;

    fn machine(&self) -> Shop {
        let receipts = if self.0 == Some(Bug::ReplyIsTruncated) {
            TRUNCATED - 2
        } else {
            0
        };
        Shop {
            bug: self.0,
            receipts,
            ..Shop::default()
        }
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<Order>, Question> {
        let (kind, item) = (draw.below(12), draw.pick(&[1, 2, 3, 4, 5]));
        let most = if self.0 == Some(Bug::UnluckyAmount) {
            1 << 24
        } else {
            3
        };
        let amount = u32::try_from(draw.below(most)).unwrap();
        Request::Command(Serde(match kind {
            0 if self.0 == Some(Bug::CommandLosesField) => Order::StockLossy { item, amount },
            0 if self.0 == Some(Bug::CommandIsUnreadable) => Order::Label { text: None },
            0..=2 => Order::Stock { item, amount },
            3 | 4 => Order::Sell { item },
            5 => Order::SellAny,
            6 => Order::Discard { item },
            7 => Order::Spoil { item },
            8 | 9 => return Request::Query(Question::Amount(item)),
            10 => return Request::Query(Question::Total),
            _ => return Request::Query(Question::Visits),
        }))
    }

    fn check(&self, shop: &Shop) -> Result<(), String> {
        if shop.stock.values().any(|amount| *amount == 0) {
            return Err("a shelf is empty".to_string());
        }
        if shop.has(Bug::UnluckyAmount) && shop.total != shop.stock.values().sum::<u64>() {
            return Err("the total is wrong".to_string());
        }
        Ok(())
    }

    fn describe(&self, shop: &Shop) -> Option<String> {
        Some(format!(
            "stock {:?}, {} receipts",
            shop.stock, shop.receipts
        ))
    }
}
