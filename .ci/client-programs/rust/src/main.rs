//! redis-rs, a lock and a rate limiter against a cluster whose leaders are killed.
//!
//! Usage: client-programs SECONDS PORT…, where the first port is that of the load balancer.

#![expect(
    clippy::disallowed_methods,
    reason = "a client program reads the clock itself"
)]

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::Future;
use std::process;
use std::time::{Duration, Instant};

use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use redis::{
    AsyncTypedCommands, Client, ExistenceCheck, RedisError, ScanOptions, Script, SetExpiry,
    SetOptions, pipe,
};
use tokio::time::sleep;

const LOCK: Duration = Duration::from_secs(4);
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
const LIMIT: &str = "local hits = redis.call('incr', KEYS[1])
    if hits == 1 then redis.call('expire', KEYS[1], ARGV[1]) end
    return hits";

type Result<T> = std::result::Result<T, RedisError>;

/// Connects with the settings of docs/clients.md.
async fn connect(port: u16) -> ConnectionManager {
    let settings = ConnectionManagerConfig::new()
        .set_min_delay(Duration::from_millis(50))
        .set_max_delay(Duration::from_secs(1))
        .set_number_of_retries(20)
        .set_response_timeout(Some(Duration::from_secs(6)));
    let client = Client::open(("127.0.0.1", port)).expect("the address is valid");
    let connected = client.get_connection_manager_with_config(settings).await;
    connected.expect("the node accepts clients")
}

/// The condition for a retry in docs/clients.md.
fn was_not_executed(error: &RedisError) -> bool {
    error.is_connection_refusal() || matches!(error.code(), Some("BUSY" | "CLUSTERDOWN"))
}

/// Each increment counts at most once, and each acknowledged one counts.
async fn counts(redis: &ConnectionManager, until: Instant) {
    idempotent(|| async move { redis.clone().del("rs:count").await }).await;
    let mut acknowledged = 0;
    let mut unknown = 0;
    while Instant::now() < until || acknowledged == 0 {
        match redis.clone().incr("rs:count", 1).await {
            Ok(_) => acknowledged += 1,
            Err(error) if was_not_executed(&error) => {}
            Err(_) => unknown += 1,
        }
        sleep(Duration::from_millis(1)).await;
    }
    let counted = idempotent(|| async move { redis.clone().get_int("rs:count").await }).await;
    let expected = acknowledged..=acknowledged + unknown;
    assert!(
        counted.is_some_and(|counted| expected.contains(&counted)),
        "counted {counted:?}, expected {expected:?}"
    );
}

fn is_temporary(error: &RedisError) -> bool {
    let codes = ["BUSY", "CLUSTERDOWN", "UNKNOWN"];
    error.is_io_error()
        || error.code().is_some_and(|code| codes.contains(&code))
        // Iterators report an error of the server as a reply of the wrong type.
        || codes.iter().any(|code| error.to_string().contains(code))
}

/// Repeats work that may safely run twice, also if its outcome is not known.
async fn idempotent<T, F: Future<Output = Result<T>>>(mut what: impl FnMut() -> F) -> T {
    let mut attempt = 0;
    loop {
        match what().await {
            Ok(reply) => return reply,
            Err(error) => assert!(attempt < 40 && is_temporary(&error), "{error}"),
        }
        attempt += 1;
        sleep(Duration::from_millis(50 * attempt).min(Duration::from_secs(1))).await;
    }
}

/// Writes much more than it reads in between, in one pipeline.
async fn pipelines(redis: &ConnectionManager) {
    let large = "x".repeat(256 << 10);
    let mut pipeline = pipe();
    pipeline.set("rs:large", &large).ignore();
    for _ in 0..10 {
        pipeline.get("rs:large").set("rs:large", &large).ignore();
    }
    let pipeline = &pipeline;
    let replies: Vec<String> =
        idempotent(|| async move { pipeline.query_async(&mut redis.clone()).await }).await;
    assert!(replies.len() == 10 && replies.iter().all(|reply| *reply == large));
}

async fn scans(redis: &ConnectionManager) {
    let keys: BTreeSet<String> = (0..2_000).map(|key| format!("rs:key:{key}")).collect();
    let pairs: Vec<_> = keys.iter().map(|key| (key, "x")).collect();
    let (keys, pairs) = (&keys, &pairs[..]);
    idempotent(|| async move { redis.clone().mset(pairs).await }).await;
    let found: BTreeSet<String> = idempotent(|| async move {
        let mut redis = redis.clone();
        let options = ScanOptions::default()
            .with_pattern("rs:key:*")
            .with_count(100);
        let mut found = redis.scan_options(options).await?;
        let mut keys = BTreeSet::new();
        while let Some(key) = found.next_item().await {
            keys.insert(key?);
        }
        Ok(keys)
    })
    .await;
    assert_eq!(found, *keys);
    idempotent(|| async move { redis.clone().del(keys).await }).await;
}

async fn limits(redis: &ConnectionManager, round: u32) {
    let (script, key) = (
        &Script::new(LIMIT),
        &format!("rs:limit:{}:{round}", process::id()),
    );
    let mut before = 0;
    for _ in 0..15 {
        let hits: u64 = idempotent(|| async move {
            script
                .key(key)
                .arg(3_600)
                .invoke_async(&mut redis.clone())
                .await
        })
        .await;
        assert!(hits > before, "{hits} hits after {before}");
        before = hits;
    }
}

/// The lock of all clients.
#[derive(Default)]
struct Held {
    until: Cell<Option<Instant>>,
    taken: Cell<u32>,
}

/// Contends for one lock; fails if two clients hold it together, unless the first one's has expired.
async fn locks(port: u16, held: &Held, until: Instant) {
    let (redis, release) = (&connect(port).await, &Script::new(RELEASE));
    let options = SetOptions::default()
        .conditional_set(ExistenceCheck::NX)
        .with_expiration(SetExpiry::PX(LOCK.as_millis() as u64));
    for number in 0.. {
        if Instant::now() >= until && held.taken.get() > 0 {
            return;
        }
        let (token, expires) = (&format!("{port}:{number}"), Instant::now() + LOCK);
        let taken = redis
            .clone()
            .set_options("rs:lock", token, options.clone())
            .await;
        if let Ok(Some(_)) = taken {
            let other = held.until.replace(Some(expires));
            assert!(
                other.is_none_or(|other| other <= Instant::now()),
                "two clients hold one lock"
            );
            held.taken.set(held.taken.get() + 1);
            sleep(Duration::from_millis(number % 10)).await;
            if held.until.get() == Some(expires) {
                held.until.set(None);
            }
            let _: u64 = idempotent(|| async move {
                release
                    .key("rs:lock")
                    .arg(token)
                    .invoke_async(&mut redis.clone())
                    .await
            })
            .await;
        }
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let numbers: Vec<u16> = std::env::args()
        .skip(1)
        .map(|number| number.parse().expect("a number"))
        .collect();
    let [seconds, balancer, first, second, third] = numbers[..] else {
        panic!("usage: client-programs SECONDS BALANCER NODE NODE NODE");
    };
    let until = Instant::now() + Duration::from_secs(seconds.into());
    let (redis, held) = (connect(balancer).await, Held::default());
    let everything = async {
        let mut round = 0;
        while Instant::now() < until {
            pipelines(&redis).await;
            scans(&redis).await;
            limits(&redis, round).await;
            round += 1;
            sleep(Duration::from_millis(500)).await;
        }
        round
    };
    let contend = |port| locks(port, &held, until);
    let (rounds, ..) = tokio::join!(
        everything,
        counts(&redis, until),
        contend(first),
        contend(second),
        contend(third)
    );
    println!("redis-rs: {rounds} rounds, {} locks", held.taken.get());
}
