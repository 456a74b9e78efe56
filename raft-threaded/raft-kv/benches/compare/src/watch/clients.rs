//! Compares requests of a `RemoteClient` with those of etcd's client, on the same servers and connections as the watches.

use std::time::Duration;

use tokio::task::JoinSet;

use super::etcd::Streams;
use super::load::{Connect, Writer, join};
use super::order::{KEYS, VALUE_BYTES, pair};
use super::{Running, System, ours, show};
use crate::case::Kind;
use crate::clock::{micros, now};
use crate::figures::{Figure, thousandths, write_millis, write_rate, write_thousandths};
use crate::systems::Scene;
use crate::{Failure, machine, programs, table};

/// The name of each load, its request, and how many are in flight. The writes come first, so that all keys exist.
const CASES: [(&str, Kind, usize); 4] = [
    ("write, 64 in flight", Kind::Set, 64),
    ("write, one at a time", Kind::Set, 1),
    ("read, 64 in flight", Kind::Get, 64),
    ("read, one at a time", Kind::Get, 1),
];
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_secs(2);

/// Runs all rounds and prints the results.
///
/// # Errors
///
/// A system or a request fails, a read finds no value, or the run was interrupted.
pub(crate) fn run(scene: &Scene, count: usize) -> Result<(), Failure> {
    let (mut ours, mut etcd) = (Vec::new(), Vec::new());
    for number in 0..count {
        let mut turns = [
            (System::Ours, &mut ours),
            (System::Etcd(Streams::Shared), &mut etcd),
        ];
        // The order rotates, because a system can slow the disk for the next one.
        turns.rotate_left(number % 2);
        eprintln!("round {} of {count}", number + 1);
        for (system, rounds) in turns {
            rounds.push(run_system(scene, system)?);
        }
    }
    let version = programs::version(&scene.stage, "etcd", scene.folder.path())?;
    println!("- {}; {version}", machine::computer());
    println!("- rounds: {count}, shown as median (minimum–maximum)\n");
    let columns = [
        "ours",
        "etcd",
        "ours / etcd",
        "ours, p50; p99, ms",
        "etcd, p50; p99, ms",
    ];
    table::print_head("requests per second", columns.map(String::from).into_iter());
    for (place, (name, ..)) in CASES.iter().enumerate() {
        let of = |rounds: &[Vec<Figure>], what: fn(&Figure) -> u64, write| {
            show(rounds.iter().map(|round| what(&round[place])), write)
        };
        let rates = [&ours, &etcd].map(|rounds| of(rounds, |figure| figure.rate, write_rate));
        let ratios = ours.iter().zip(&etcd);
        let ratios = ratios.map(|(ours, etcd)| thousandths(ours[place].rate, etcd[place].rate));
        let ratios = show(ratios, write_thousandths);
        let latencies = [&ours, &etcd].map(|rounds| {
            let p50 = of(rounds, |figure| figure.p50, write_millis);
            format!("{p50}; {}", of(rounds, |figure| figure.p99, write_millis))
        });
        println!(
            "| {name} | {} | {ratios} | {} |",
            rates.join(" | "),
            latencies.join(" | ")
        );
    }
    Ok(())
}

/// Starts one system, and runs every load on it.
fn run_system(scene: &Scene, system: System) -> Result<Vec<Figure>, Failure> {
    let mut running = Running::start(scene, system)?;
    let run = |(_, kind, lanes)| {
        let [leader, ..] = running.nodes()?;
        let runtime = tokio::runtime::Runtime::new()?;
        let figure = match system {
            System::Ours => runtime.block_on(measure(ours::Api, leader, kind, lanes)),
            System::Etcd(api) => runtime.block_on(measure(api, leader, kind, lanes)),
        };
        scene.stage.check().and(figure)
    };
    CASES.into_iter().map(run).collect()
}

async fn measure(
    api: impl Connect,
    port: u16,
    kind: Kind,
    lanes: usize,
) -> Result<Figure, Failure> {
    let client = api.writer(port).await?;
    let (begin, mut tasks) = (now() + WARM_UP, JoinSet::new());
    for lane in 0..lanes {
        let mut client = client.clone();
        tasks.spawn(async move {
            let (mut latencies, mut number) = (Vec::new(), lane);
            // Each lane completes its share of the keys, however slow the system is.
            while now() < begin + MEASURED || (lanes > 1 && number < KEYS) {
                let (pair, sent) = (pair("k/", number), now());
                request(&mut client, kind, pair).await?;
                if (begin..begin + MEASURED).contains(&now()) {
                    latencies.push(micros(sent.elapsed()));
                }
                number += lanes;
            }
            Ok(latencies)
        });
    }
    let mut latencies = join(tasks).await?.concat();
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies.get(latencies.len() * percent / 100).copied();
    let (p50, p99) = percentile(50)
        .zip(percentile(99))
        .ok_or("no request was answered in time")?;
    let rate = u64::try_from(latencies.len())? / MEASURED.as_secs();
    Ok(Figure { rate, p50, p99 })
}

async fn request(
    client: &mut impl Writer,
    kind: Kind,
    pair: (String, String),
) -> Result<(), Failure> {
    match kind {
        Kind::Set => client.put(pair).await,
        Kind::Get => match client.get(pair.0).await? {
            Some(VALUE_BYTES) => Ok(()),
            found => {
                Err(format!("expected a value of {VALUE_BYTES} bytes, found {found:?}").into())
            }
        },
    }
}
