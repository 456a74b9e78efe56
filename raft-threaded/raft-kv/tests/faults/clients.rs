//! Clients that write, read and append, and record the history of their operations.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_kv::resp::Reply;
use raft_kv::{KvClient, KvClientOptions};
use raft_sim::history::{Call, ModelKind, Operation, Value, Verdict, check, to_json_lines};
use raft_threaded::RemoteError;

use crate::support::eventually;

const CLIENTS: u64 = 6;
/// Keys that the clients share at a time.
const KEYS: u64 = 4;
/// Operations before the clients change to new keys, which keeps the history of each key short for the checker.
const OPERATIONS_EACH: u64 = 400;

/// Running clients.
pub(crate) struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    nodes: Vec<String>,
}

struct Shared {
    begun: Instant,
    stop: AtomicBool,
    done: AtomicU64,
    seen: Mutex<Seen>,
}

/// Observations of the clients.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) operations: Vec<Operation>,
    /// Errors of commands that were not answered.
    unsettled: Vec<String>,
    pub(crate) retries: u64,
}

impl Shared {
    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn micros(&self) -> u64 {
        u64::try_from(self.now().as_micros()).unwrap()
    }

    /// Runs and records one operation.
    fn operate(&self, client: &mut KvClient, process: u64, key: &str, call: Call) {
        let words = match &call {
            Call::Write(Value::Text(value)) => vec!["SET", key, value],
            Call::Append(value) => vec!["APPEND", key, value],
            _ => vec!["GET", key],
        };
        let invoked = self.micros();
        let reply = client.call(&words);
        let returned = Some(self.micros());
        let (call, returned) = match (call, reply) {
            (Call::Read(_), Ok(Reply::Null)) => (Call::Read(Value::Null), returned),
            (Call::Read(_), Ok(Reply::Bulk(value))) => {
                let value = String::from_utf8(value.into()).unwrap();
                (Call::Read(Value::Text(value)), returned)
            }
            (call, Ok(Reply::Simple(_) | Reply::Integer(_))) => (call, returned),
            (call, Err(error)) => {
                let is_open = matches!(error, RemoteError::Unknown { .. });
                self.seen.lock().unwrap().unsettled.push(error.to_string());
                if !is_open || matches!(call, Call::Read(_)) {
                    return;
                }
                (call, None)
            }
            (call, Ok(strange)) => panic!("{call:?} of {key} is answered with {strange:?}"),
        };
        let operation = Operation::new(process, key, call, invoked, returned);
        self.seen.lock().unwrap().operations.push(operation);
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    fn work(&self, process: u64, mut client: KvClient) {
        let mut count = 0;
        while !self.stop.load(Ordering::Relaxed) {
            count += 1;
            // No random numbers, because runs with real processes are not reproducible anyway.
            let mixed = (process + 7).wrapping_mul(count).wrapping_mul(0x9e37_79b9) >> 7;
            let epoch = self.done.load(Ordering::Relaxed) / OPERATIONS_EACH;
            let key = format!("{epoch}:{}", mixed % KEYS);
            let value = format!("{process}.{count};");
            let call = match mixed / KEYS % 5 {
                0 | 1 => Call::Write(value.into()),
                2 => Call::Append(value),
                _ => Call::Read(Value::Null),
            };
            self.operate(&mut client, process, &key, call);
        }
        self.seen.lock().unwrap().retries += client.retries();
    }
}

#[expect(clippy::disallowed_methods, reason = "the history has real times")]
fn now() -> Instant {
    Instant::now()
}

impl Clients {
    pub(crate) fn start(nodes: &[String]) -> Self {
        let shared = Arc::new(Shared {
            begun: now(),
            stop: AtomicBool::new(false),
            done: AtomicU64::new(0),
            seen: Mutex::default(),
        });
        let threads = (1..=CLIENTS).map(|process| {
            let shared = Arc::clone(&shared);
            // The clients start at different nodes.
            let mut nodes = nodes.to_vec();
            let first = usize::try_from(process).unwrap() % nodes.len();
            nodes.rotate_left(first);
            let client = KvClient::new(KvClientOptions::new(nodes));
            let thread = thread::Builder::new();
            thread.spawn(move || shared.work(process, client)).unwrap()
        });
        Self {
            threads: threads.collect(),
            shared,
            nodes: nodes.to_vec(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.shared.now()
    }

    /// Waits until the clients have finished more operations than were outstanding.
    pub(crate) fn wait_for_progress(&self) {
        let done = || self.shared.done.load(Ordering::Relaxed);
        let before = done();
        eventually("clients to be served", || {
            (done() > before + 20 * CLIENTS).then_some(())
        });
    }

    /// Stops the clients, and reads all keys that were ever written.
    pub(crate) fn stop(self) -> Seen {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("no client fails");
        }
        let mut client = KvClient::new(KvClientOptions::new(self.nodes));
        let epochs = self.shared.done.load(Ordering::Relaxed) / OPERATIONS_EACH;
        for key in 0..(epochs + 1) * KEYS {
            let key = format!("{}:{}", key / KEYS, key % KEYS);
            let call = Call::Read(Value::Null);
            self.shared.operate(&mut client, 0, &key, call);
        }
        core::mem::take(&mut self.shared.seen.lock().unwrap())
    }
}

impl Seen {
    /// Checks that the history is linearizable and that no client gave up.
    pub(crate) fn judge(&self) {
        assert_eq!(self.unsettled, [""; 0], "no client gives up");
        let operations = &self.operations;
        if let Verdict::NotLinearizable(found) = check(operations, ModelKind::Kv, || false) {
            let file = std::env::temp_dir().join("raft-torture.jsonl");
            std::fs::write(&file, to_json_lines(operations)).unwrap();
            panic!(
                "{found}\n`raft-sim check --model kv {}` shows the history",
                file.display()
            );
        }
    }
}
