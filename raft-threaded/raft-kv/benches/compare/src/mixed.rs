//! Loads beside plain SETs and GETs: mixed pipelines, scripts, followers, large values and `WATCH`.
//!
//! One generator loads raft-kv and Redis. Each connection has a thread, which sends a pipeline and
//! reads all of its replies before the next. Any error ends the run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::Failure;
use crate::clock::now;
use crate::figures::{Spread, thousandths, write_rate, write_thousandths};
use crate::resp::{Client, request};
use crate::systems::{NODES, Scene, ours, redis};
use crate::table::print_head;

const PATIENCE: Duration = Duration::from_secs(30);
const WARM_UP: Duration = Duration::from_millis(300);
/// The number of different pipelines that a connection sends in turn.
const PIPELINES: usize = 16;
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
                       if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n";
const UNLOCK: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then \
                      return redis.call('DEL', KEYS[1]) end return 0";
/// The transactions of a round, the keys that each watches, and the writes of other keys meanwhile.
const TRANSACTIONS: usize = 60;
const WATCHED: usize = 100;
const OTHER_WRITES: usize = 500;

/// The commands for one key.
#[derive(Clone, Copy, Debug)]
enum Pattern {
    Expire,
    ExpireNx,
    Lock,
    Script,
    Set { bytes: usize },
    Get,
}

#[derive(Clone, Copy, Debug)]
struct Load {
    name: &'static str,
    pattern: Pattern,
    connections: usize,
    /// The keys in one pipeline.
    keys: usize,
    is_at_follower: bool,
    /// Whether [`SETS`] runs meanwhile.
    is_beside_sets: bool,
}

impl Load {
    const fn new(name: &'static str, pattern: Pattern, connections: usize, keys: usize) -> Self {
        Self {
            name,
            pattern,
            connections,
            keys,
            is_at_follower: false,
            is_beside_sets: false,
        }
    }

    const fn at_follower(self, name: &'static str) -> Self {
        Self {
            name,
            is_at_follower: true,
            ..self
        }
    }
}

const PLAIN: Load = Load::new("one pipeline of `INCR`, `EXPIRE`", Pattern::Expire, 1, 100);
const MIXED: Load = Load::new("the same with `EXPIRE NX`", Pattern::ExpireNx, 1, 100);
const SCRIPTS: Load = Load::new("short scripts, 4 × 64", Pattern::Script, 4, 64);
const SETS: Load = Load::new("SET, 4 × 64", Pattern::Set { bytes: 128 }, 4, 64);
const GETS: Load = Load::new("GET, 1 client", Pattern::Get, 1, 1);

/// All loads. The first two are compared with each other, too.
const LOADS: [Load; 13] = [
    PLAIN,
    MIXED,
    MIXED.at_follower("the same at a follower"),
    Load::new("one pipeline of `SET NX`, script", Pattern::Lock, 1, 100),
    SCRIPTS,
    Load {
        name: "the same beside SETs of other keys",
        is_beside_sets: true,
        ..SCRIPTS
    },
    SCRIPTS.at_follower("short scripts at a follower"),
    SETS,
    SETS.at_follower("the same at a follower"),
    GETS,
    GETS.at_follower("the same at a follower"),
    Load::new(
        "SET of 64 KiB, 4 × 4",
        Pattern::Set { bytes: 64 << 10 },
        4,
        4,
    ),
    Load::new("SET of 1 MiB, 4 × 1", Pattern::Set { bytes: 1 << 20 }, 4, 1),
];

impl Pattern {
    fn commands(self, key: &str, digests: &Digests) -> Vec<Vec<u8>> {
        let command =
            |words: &[&str]| request(&Vec::from_iter(words.iter().map(|word| word.as_bytes())));
        match self {
            Self::Expire => vec![command(&["INCR", key]), command(&["EXPIRE", key, "600"])],
            Self::ExpireNx => vec![
                command(&["INCR", key]),
                command(&["EXPIRE", key, "600", "NX"]),
            ],
            Self::Lock => vec![
                command(&["SET", key, "owner", "NX", "PX", "60000"]),
                command(&["EVALSHA", &digests.unlock, "1", key, "owner"]),
            ],
            Self::Script => vec![command(&["EVALSHA", &digests.limiter, "1", key, "600"])],
            Self::Set { bytes } => vec![command(&["SET", key, &"v".repeat(bytes)])],
            Self::Get => vec![command(&["GET", key])],
        }
    }
}

/// The names of the scripts.
struct Digests {
    limiter: String,
    unlock: String,
}

/// A running system. Redis has one port for both.
#[derive(Clone, Copy, Debug)]
struct Ports {
    leader: u16,
    follower: u16,
}

/// The results of one system in one round.
#[derive(Debug)]
struct Round {
    /// Commands per second, for each load.
    rates: Vec<u64>,
    failed_transactions: u64,
}

/// Sends pipelines until `is_over`. Returns the commands per second after the warm-up.
fn send(port: u16, load: &Load, prefix: &str, is_over: &AtomicBool) -> Result<u64, Failure> {
    let mut client = Client::connect(port, PATIENCE)?;
    let mut digest = |text: &str| client.call(&[b"SCRIPT", b"LOAD", text.as_bytes()]);
    let digests = Digests {
        limiter: digest(LIMITER)?,
        unlock: digest(UNLOCK)?,
    };
    let pipeline = |number: usize| {
        let keys = (0..load.keys).map(|key| format!("{prefix}:{number}:{key}"));
        let commands = Vec::from_iter(keys.flat_map(|key| load.pattern.commands(&key, &digests)));
        (commands.concat(), commands.len() as u64)
    };
    let pipelines = Vec::from_iter((0..PIPELINES).map(pipeline));
    let warm = now() + WARM_UP;
    let mut start = now();
    let mut answered = 0;
    for (bytes, commands) in pipelines.iter().cycle() {
        if now() < warm {
            start = now();
            answered = 0;
        }
        client.send(bytes)?;
        for _ in 0..*commands {
            client.receive()?;
        }
        answered += commands;
        if is_over.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(answered * 1_000_000 / u64::try_from((now() - start).as_micros())?.max(1))
}

/// Runs a load on keys of its own. Returns its commands per second.
fn measure(scene: &Scene, ports: Ports, place: usize, time: Duration) -> Result<u64, Failure> {
    let load = &LOADS[place];
    let port = if load.is_at_follower {
        ports.follower
    } else {
        ports.leader
    };
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let start = |load: &'static Load, name: &str| {
            Vec::from_iter((0..load.connections).map(|number| {
                let prefix = format!("{name}{place}:{number}");
                scope.spawn(move || send(port, load, &prefix, is_over))
            }))
        };
        let measured = start(load, "load");
        let others = load.is_beside_sets.then(|| start(&SETS, "other"));
        let paused = scene.stage.pause(WARM_UP + time);
        is_over.store(true, Ordering::Relaxed);
        let sum = |threads: Vec<thread::ScopedJoinHandle<'_, _>>| -> Result<u64, Failure> {
            let rates = threads.into_iter().map(|thread| thread.join());
            rates
                .map(|rate| rate.map_err(|_| "a client panicked")?)
                .sum()
        };
        let rate = sum(measured);
        sum(others.unwrap_or_default())?;
        paused.and(rate)
    })
}

/// Returns the number of transactions that fail although nobody writes their watched keys.
fn failed_transactions(port: u16) -> Result<u64, Failure> {
    let mut watcher = Client::connect(port, PATIENCE)?;
    let mut writer = Client::connect(port, PATIENCE)?;
    let mut failed = 0;
    for number in 0..TRANSACTIONS {
        let keys = (0..WATCHED).map(|key| format!("watched:{number}:{key}"));
        let words = Vec::from_iter(["WATCH".to_string()].into_iter().chain(keys));
        watcher.call(&Vec::from_iter(words.iter().map(String::as_bytes)))?;
        let set = |key| request(&[b"SET", format!("other:{number}:{key}").as_bytes(), b"1"]);
        writer.send(&Vec::from_iter((0..OTHER_WRITES).flat_map(set)))?;
        for _ in 0..OTHER_WRITES {
            writer.receive()?;
        }
        watcher.call(&[b"MULTI"])?;
        watcher.call(&[b"SET", b"result", b"1"])?;
        watcher.send(&request(&[b"EXEC"]))?;
        failed += u64::from(watcher.receive()?.is_none());
    }
    Ok(failed)
}

fn round(scene: &Scene, ports: Ports, time: Duration) -> Result<Round, Failure> {
    let rates = (0..LOADS.len()).map(|place| measure(scene, ports, place, time));
    Ok(Round {
        rates: rates.collect::<Result<_, _>>()?,
        failed_transactions: failed_transactions(ports.leader)?,
    })
}

fn round_of_ours(scene: &Scene, time: Duration) -> Result<Round, Failure> {
    let mut cluster = ours::Cluster::start(scene)?;
    let leader = cluster.settle()?;
    cluster.order(leader, "agree", &[])?;
    let ports = Ports {
        leader: cluster.port(leader),
        follower: cluster.port((leader + 1) % NODES),
    };
    let round = round(scene, ports, time)?;
    if cluster.settle()? != leader {
        eprintln!("warning: the leader changed during this round");
    }
    Ok(round)
}

fn round_of_redis(scene: &Scene, time: Duration) -> Result<Round, Failure> {
    let server = redis::Server::start(scene)?;
    let ports = Ports {
        leader: server.port(),
        follower: server.port(),
    };
    round(scene, ports, time)
}

/// Runs all rounds and prints the table.
///
/// # Errors
///
/// A system or a load fails, or the run was interrupted.
pub(crate) fn run(scene: &Scene, rounds: u64, time: Duration) -> Result<(), Failure> {
    let mut results = Vec::new();
    for number in 1..=rounds {
        eprintln!("round {number} of {rounds}");
        // The order alternates, because a system can slow the disk for the next one.
        let early = number
            .is_multiple_of(2)
            .then(|| round_of_redis(scene, time));
        let ours = round_of_ours(scene, time)?;
        results.push((ours, early.unwrap_or_else(|| round_of_redis(scene, time))?));
    }
    let show = |figure: &dyn Fn(&Round, &Round) -> u64, write: fn(u64) -> String| {
        let figures = results.iter().map(|(ours, redis)| figure(ours, redis));
        Spread::of(figures).map_or_else(String::new, |spread| spread.show(write))
    };
    let columns = ["raft-kv", "Redis", "raft-kv / Redis"];
    print_head("commands per second", columns.into_iter().map(String::from));
    for (place, load) in LOADS.iter().enumerate() {
        let ratio =
            |ours: &Round, redis: &Round| thousandths(ours.rates[place], redis.rates[place]);
        println!(
            "| {} | {} | {} | {} |",
            load.name,
            show(&|ours, _| ours.rates[place], write_rate),
            show(&|_, redis| redis.rates[place], write_rate),
            show(&ratio, write_thousandths),
        );
    }
    let mixed = |ours: &Round, _: &Round| thousandths(ours.rates[1], ours.rates[0]);
    println!(
        "\n- raft-kv with `EXPIRE NX` / with `EXPIRE`: {}\n\
         - of {TRANSACTIONS} transactions without a conflict, raft-kv failed: {}",
        show(&mixed, write_thousandths),
        show(&|ours, _| ours.failed_transactions, write_rate),
    );
    Ok(())
}
