#![no_main]
#![expect(missing_docs, reason = "it is a program for a fuzzer")]

// Programs with a switch for each bug. The variable `BUG` selects one, and `ON_NODES` fuzzes it in a cluster.
#[path = "../../raft-sim/tests/long/own_code"]
#[allow(
    dead_code,
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "code of tests, of which the fuzzer needs a part"
)]
mod programs {
    pub(crate) mod hotel;
    pub(crate) mod shop;
}

use std::sync::LazyLock;

use raft_sim::client::{ClientSimulation, Environment};
use raft_sim::{Simulation, Workload};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

use self::programs::hotel::uses::{EVENTS, HOLDS, STORE, VERSIONS};
use self::programs::hotel::{Reception, guests::checkout, old::upgrade_to};
use self::programs::shop;

type Target = Box<dyn Fn(&[u8]) + Send + Sync>;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let selected =
        std::env::var("BUG").expect("`BUG` names a program, or a bug like `shop:RestoreMerges`");
    let (program, name) = selected.split_once(':').unwrap_or((&selected, ""));
    if program == "shop" {
        return target(shop::simulation(bug_of(name)));
    }
    let bug = bug_of(name);
    let hotel = |uses| Reception::new(uses, bug);
    match program {
        "plain" => target(Simulation::new(hotel(0))),
        "store" => target(Simulation::new(hotel(STORE))),
        "time" => target(Simulation::new(hotel(EVENTS | HOLDS))),
        "upgrade" => target(Simulation::new(upgrade_to(hotel(VERSIONS)))),
        "clients" => Box::new(move |bytes| {
            ClientSimulation::new(|environment: &Environment| checkout(environment, bug))
                .fuzz(bytes)
        }),
        _ => panic!("expected shop, plain, store, time, upgrade or clients, found {program}"),
    }
});

fn bug_of<'a, Bug: Deserialize<'a>>(name: &str) -> Option<Bug> {
    (!name.is_empty())
        .then(|| Bug::deserialize(StrDeserializer::<Error>::new(name)).expect("the bug exists"))
}

fn target<W: Workload + Send + Sync + 'static>(simulation: Simulation<W>) -> Target {
    if std::env::var_os("ON_NODES").is_some() {
        Box::new(move |bytes| simulation.fuzz(bytes))
    } else {
        Box::new(move |bytes| simulation.fuzz_machine(bytes))
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET(bytes));

libfuzzer_sys::fuzz_mutator!(|bytes: &mut [u8], length: usize, limit: usize, seed: u32| {
    raft_sim::mutate_input(&mut bytes[..limit], seed)
        .unwrap_or_else(|| libfuzzer_sys::fuzzer_mutate(bytes, length, limit))
});
