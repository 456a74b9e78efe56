//! The driver under turmoil, with losses of power, a lost disk and partitions.
//!
//! A seed fixes the faults. It does not repeat a run, because the driver draws its own seed.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use raft_core::engine::Storage;
use raft_core::replica::{RequestError, Simple};
use raft_core::wal::WalOptions;
use raft_sim::MemoryDisk;
use raft_sim::history::{self, ModelKind, Verdict};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde_json::json;
use tokio::sync::mpsc;
use turmoil::Sim;
use turmoil::net::{TcpListener, TcpStream};

use crate::network::Listener;
use crate::{Client, ask, driver, options};

const HOSTS: [&str; 3] = ["a", "b", "c"];

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        Ok(self.accept().await?.0)
    }

    async fn connect(address: &str) -> io::Result<TcpStream> {
        TcpStream::connect(address).await
    }
}

#[derive(Default)]
struct World {
    disks: [MemoryDisk; 3],
    /// JSON lines in the order of their events. An operation that a crash ends stays open.
    history: String,
    operations: u64,
    /// The successful operations of each host.
    successes: [u64; 3],
}

type Shared = Rc<RefCell<World>>;

/// Reads and writes in turn. Each operation is a process of its own, and writes its own number.
async fn use_register(client: Client, place: usize, world: Shared) {
    for writes in [true, false].into_iter().cycle() {
        world.borrow_mut().operations += 1;
        let number = world.borrow().operations;
        let written = writes.then_some(number);
        let record = |kind, value| {
            let f = if writes { "write" } else { "read" };
            let line = json!({"process": number, "type": kind, "f": f, "value": value});
            world.borrow_mut().history += &format!("{line}\n");
        };
        record("invoke", written);
        match ask(&client, written).await {
            Ok(value) => {
                record("ok", written.or(value));
                world.borrow_mut().successes[place] += 1;
            }
            Err(RequestError::Rejected(_) | RequestError::Superseded(_)) => record("fail", written),
            Err(_) => record("info", written),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn run_host(place: usize, world: Shared) -> turmoil::Result {
    let small_segments = WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    };
    let storage = Storage::files(world.borrow().disks[place].clone(), small_segments);
    let options = options(place as u64 + 1, &HOSTS.map(|host| format!("{host}:7100")));
    let listener = TcpListener::bind("0.0.0.0:7100").await?;
    let (client, requests) = mpsc::channel(1);
    tokio::task::spawn_local(use_register(client, place, world));
    let ended = driver::run(options, storage, Simple::default(), listener, requests).await;
    ended.map_err(|error| error.to_string().into())
}

fn run_for(simulation: &mut Sim<'_>, millis: u64) -> turmoil::Result {
    let end = simulation.elapsed() + Duration::from_millis(millis);
    while simulation.elapsed() < end {
        simulation.step()?;
    }
    Ok(())
}

/// Runs until each host has served some more operations.
fn recover(simulation: &mut Sim<'_>, world: &Shared) -> turmoil::Result {
    let goals = world.borrow().successes.map(|count| count + 10);
    for _ in 0..600 {
        run_for(simulation, 100)?;
        let counts = world.borrow().successes;
        if counts.iter().zip(&goals).all(|(count, goal)| count >= goal) {
            return Ok(());
        }
    }
    Err("a host has not served for a minute".into())
}

fn run(seed: u64) -> turmoil::Result {
    let mut simulation = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(Duration::from_secs(3_600))
        .tick_duration(Duration::from_millis(5))
        .max_message_latency(Duration::from_millis(10))
        .build();
    let world = Shared::default();
    for (place, host) in HOSTS.into_iter().enumerate() {
        let world = world.clone();
        simulation.host(host, move || run_host(place, world.clone()));
    }
    recover(&mut simulation, &world)?;
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    for round in 0..6 {
        let place = usize::try_from(random.next_u64() % 3)?;
        let (host, others) = (HOSTS[place], [1, 2].map(|step| HOSTS[(place + step) % 3]));
        if round % 2 == 0 {
            for other in others {
                simulation.partition(host, other);
            }
            run_for(&mut simulation, random.next_u64() % 2_000)?;
            for other in others {
                simulation.repair(host, other);
            }
        } else {
            simulation.crash(host);
            let disk = &mut world.borrow_mut().disks[place];
            // A step of the log may still run on its thread, so the next start gets a copy.
            *disk = if round == 5 {
                MemoryDisk::new()
            } else {
                disk.image()
            };
            disk.lose_power(random.next_u64());
            simulation.bounce(host);
        }
        run_for(&mut simulation, random.next_u64() % 1_000)?;
    }
    recover(&mut simulation, &world)?;

    let world = world.borrow();
    let has_snapshot = |disk: &MemoryDisk| disk.names().iter().any(|name| name.contains("snap"));
    assert!(world.disks.iter().all(has_snapshot), "seed {seed}");
    let operations = history::parse(world.history.as_bytes(), ModelKind::Register)?;
    let verdict = history::check(&operations, ModelKind::Register, || false);
    assert!(
        matches!(verdict, Verdict::Linearizable),
        "seed {seed}: {verdict:?}"
    );
    Ok(())
}

#[test]
fn the_history_is_linearizable_under_crashes_and_partitions() -> turmoil::Result {
    (0..3).try_for_each(run)
}
