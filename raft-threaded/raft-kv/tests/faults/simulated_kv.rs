//! The key-value store in the simulator, with crashes, power loss, partitions and full disks. Every reply is compared
//! with a store that never fails.

use bytes::Bytes;
use raft_core::{Index, Span};
use raft_kv::{Condition, Expiry, KvCommand, KvQuery, KvStore, Step, Watched};
use raft_sim::{Draw, Profile, Request, Simulation, Workload};

/// Debug builds are slow, so they run fewer seeds.
const SEEDS: u64 = if cfg!(debug_assertions) { 8 } else { 40 };

/// Clients that send the commands of Redis clients, on few keys, so that they conflict.
struct RedisClients;

fn key(draw: &mut Draw) -> Bytes {
    Bytes::from(format!("key-{}", draw.below(6)))
}

fn value(draw: &mut Draw) -> Bytes {
    // Mostly numbers, so that `INCRBY` succeeds; occasionally a larger value.
    match draw.below(10) {
        0 => Bytes::from(vec![b'x'; usize::try_from(draw.below(2_000)).unwrap_or(0)]),
        _ => Bytes::from(draw.below(1_000).to_string()),
    }
}

impl Workload for RedisClients {
    type Machine = KvStore;

    fn machine(&self) -> KvStore {
        KvStore::default()
    }

    fn request(&self, draw: &mut Draw) -> Request<KvCommand, KvQuery> {
        let (key, other) = (key(draw), key(draw));
        let command = match draw.below(18) {
            0..=3 => return Request::Query(KvQuery::Get(key)),
            4 => return Request::Query(KvQuery::MGet(vec![key, other])),
            5 if draw.percent(50) => return Request::Query(KvQuery::Versions(vec![key, other])),
            5 => return Request::Query(KvQuery::DbSize),
            14 => return Request::Query(KvQuery::PTtl(key)),
            15 => KvCommand::Expire {
                key,
                // Some stand for a time of day.
                after: match draw.below(5_000) {
                    millis @ ..1_000 => Span(1 << 63 | millis),
                    millis => Span::from_millis(millis),
                },
            },
            16 => KvCommand::Persist(key),
            13 if draw.percent(10) => KvCommand::FlushAll,
            17 => KvCommand::All {
                watched: Watched(vec![(other.clone(), Index(draw.below(300)))]),
                steps: vec![
                    Step::Read(KvQuery::Get(other)),
                    Step::Write(KvCommand::IncrBy { key, by: 1 }),
                ],
            },
            6 => KvCommand::Del(vec![key, other]),
            7 | 8 => KvCommand::IncrBy {
                key,
                by: draw.below(5).cast_signed() - 2,
            },
            9 => KvCommand::Append {
                key,
                value: value(draw),
            },
            _ => KvCommand::Set {
                key,
                value: value(draw),
                condition: draw.pick(&[Condition::Always, Condition::Absent, Condition::Present]),
                get: draw.percent(30),
                expiry: match draw.below(4) {
                    0 => Expiry::After(Span::from_millis(draw.below(5_000))),
                    1 => Expiry::Kept,
                    _ => Expiry::Never,
                },
            },
        };
        Request::Command(command)
    }
}

fn simulation() -> Simulation<RedisClients> {
    Simulation::new(RedisClients)
        .time(Span(10_000_000_000))
        .comparing(Span::from_millis(3_000))
}

#[test]
fn the_store_survives_tolerated_faults() {
    let _processor = crate::processor::share();
    simulation().check(0..SEEDS);
}

#[test]
fn the_store_survives_detected_disk_faults() {
    let _processor = crate::processor::share();
    simulation().profile(Profile::Detected).check(0..SEEDS / 2);
}
