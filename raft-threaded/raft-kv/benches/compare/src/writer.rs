//! A client that writes in a loop, follows changes of the leader, and records the longest gap between its writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::{Builder, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::Failure;
use crate::clock::{micros, now};
use crate::resp;
use crate::stage::Stage;
use crate::systems::etcd;

/// Timeout of one attempt; then the next node is tried.
pub(crate) const TRY_PATIENCE: Duration = Duration::from_millis(250);
/// Pause after all nodes have failed. Without it, the client would take processor time from the election.
const BACK_OFF: Duration = Duration::from_millis(5);

/// Clients for all nodes. Those of RESP connect on first use.
pub(crate) enum Target {
    Resp(Vec<(u16, Option<resp::Client>)>),
    Etcd(Vec<etcd::Client>),
}

impl Target {
    pub(crate) fn resp(ports: Vec<u16>) -> Self {
        Self::Resp(ports.into_iter().map(|port| (port, None)).collect())
    }

    pub(crate) fn etcd(ports: Vec<u16>) -> Self {
        let client = |port| etcd::Client::new(port, TRY_PATIENCE);
        Self::Etcd(ports.into_iter().map(client).collect())
    }

    fn nodes(&self) -> usize {
        match self {
            Self::Resp(clients) => clients.len(),
            Self::Etcd(clients) => clients.len(),
        }
    }

    /// Sends a write to a node and returns whether it was acknowledged.
    fn write(&mut self, node: usize) -> bool {
        match self {
            Self::Resp(clients) => {
                let (port, client) = &mut clients[node];
                if client.is_none() {
                    *client = resp::Client::connect(*port, TRY_PATIENCE).ok();
                }
                let answer = client.as_mut().map(|c| c.call(&[b"SET", b"key", b"value"]));
                let done = matches!(answer, Some(Ok(answer)) if answer == "OK");
                if !done {
                    // A late reply would be taken for that of the next request.
                    *client = None;
                }
                done
            }
            // "key" and "value" in Base64.
            Self::Etcd(clients) => clients[node]
                .call("kv/put", &json!({ "key": "a2V5", "value": "dmFsdWU=" }))
                .is_ok(),
        }
    }
}

/// Observations of the writer.
#[derive(Debug, Default)]
struct Seen {
    acknowledged: u64,
    last: Option<Instant>,
    /// The longest time between two acknowledged writes, in microseconds.
    longest: u64,
}

/// Shared state of the writer's thread and its observers.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    seen: Mutex<Seen>,
    stop: AtomicBool,
}

impl Writer {
    /// Starts a thread that writes until [`stop`](Self::stop).
    pub(crate) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        stage: &'scope Stage,
        mut target: Target,
    ) -> Result<ScopedJoinHandle<'scope, ()>, Failure> {
        let write = move || {
            let mut node = 0;
            let mut failures = 0;
            while !self.stop.load(Ordering::SeqCst) && stage.check().is_ok() {
                if target.write(node) {
                    failures = 0;
                    self.acknowledge();
                    continue;
                }
                node = (node + 1) % target.nodes();
                failures += 1;
                if failures % target.nodes() == 0 && stage.pause(BACK_OFF).is_err() {
                    return;
                }
            }
        };
        let writer = Builder::new().name("writer".to_string());
        Ok(writer.spawn_scoped(scope, write)?)
    }

    fn acknowledge(&self) {
        let at = now();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(last) = seen.last.replace(at) {
            seen.longest = seen.longest.max(micros(at - last));
        }
        seen.acknowledged += 1;
    }

    /// Returns the number of acknowledged writes.
    pub(crate) fn acknowledged(&self) -> u64 {
        let seen = self.seen.lock();
        seen.unwrap_or_else(PoisonError::into_inner).acknowledged
    }

    /// Resets the longest gap.
    pub(crate) fn forget_gaps(&self) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.longest = 0;
    }

    /// Returns the longest time between two acknowledged writes, in microseconds.
    pub(crate) fn longest_gap(&self) -> u64 {
        let seen = self.seen.lock();
        seen.unwrap_or_else(PoisonError::into_inner).longest
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}
