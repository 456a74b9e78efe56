//! A simulated bank: regardless of faults, transfers between accounts neither create nor destroy money.
//!
//! `cargo run --release -p raft-sim --example bank`

use std::collections::BTreeMap;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Span};
use raft_sim::{Draw, Request, Simulation, Workload};

const ACCOUNTS: u64 = 8;
const MONEY: u64 = 100 * ACCOUNTS;

/// Balances by account.
struct Bank(BTreeMap<u64, u64>);

impl StateMachine for Bank {
    /// The source account, the target account and the amount.
    type Command = Serde<(u64, u64, u64)>;
    type Query = u64;
    type Reply = Result<u64, String>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Self::Reply {
        let Serde((from, to, amount)) = entry.command;
        let balance = self.0.get_mut(&from).ok_or("no such account")?;
        *balance = balance.checked_sub(amount).ok_or("not enough money")?;
        let left = *balance;
        *self.0.entry(to).or_default() += amount;
        Ok(left)
    }

    fn query(&self, account: &u64) -> Self::Reply {
        self.0.get(account).copied().ok_or("no such account".into())
    }

    type Image = Serde<BTreeMap<u64, u64>>;

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }

    fn encode_reply(reply: &Result<u64, String>) -> Option<Bytes> {
        Some(raft_core::replica::encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Result<u64, String>> {
        raft_core::replica::decode_reply(bytes)
    }
}

/// A workload of random transfers and queries. It checks that the total stays the same.
struct Transfers;

impl Workload for Transfers {
    type Machine = Bank;

    fn machine(&self) -> Bank {
        Bank((0..ACCOUNTS).map(|account| (account, 100)).collect())
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<(u64, u64, u64)>, u64> {
        let (from, to) = (draw.below(ACCOUNTS), draw.below(ACCOUNTS));
        if draw.percent(30) {
            return Request::Query(from);
        }
        Request::Command(Serde((from, to, draw.below(50))))
    }

    fn check(&self, bank: &Bank) -> Result<(), String> {
        let money: u64 = bank.0.values().sum();
        if money == MONEY {
            return Ok(());
        }
        Err(format!("the balances add up to {money}, expected {MONEY}"))
    }
}

fn main() {
    let simulation = Simulation::new(Transfers).time(Span(20_000_000_000));
    for seed in 0..20 {
        let report = simulation.run(seed);
        println!("{report}");
        report.assert_clean();
    }
}
