//! The load for etcd, in its own protocol: one thread, and a task for each concurrent request.
//!
//! Invariant: a task sends its next request only after the previous one was answered.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use etcd_client::{Client, Error, KvClient};
use tokio::runtime;
use tokio::sync::Notify;
use tokio::task::LocalSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::Arguments;
use super::meter::{Measured, Meter};
use super::replies::Outcome;
use super::requests::{Kind, Requests};
use crate::clock::now;
use crate::failure::Failure;

/// The maximum number of connections; each carries many requests concurrently.
const CONNECTIONS_MAX: usize = 8;
/// The number of clients that share a connection, up to that maximum.
const CLIENTS_PER_CONNECTION: usize = 4;
/// The wait of a task after a failed request, so that it does not retry in a busy loop.
const BACK_OFF: Duration = Duration::from_millis(50);

/// Runs the load; returns the results, and the duration of the measured part.
pub(super) fn run(plan: &Arguments, meter: Meter) -> Measured {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let shared = LocalSet::new().block_on(&runtime, load(plan, meter))?;
    let shared = Rc::into_inner(shared).expect("the tasks were dropped with their set");
    let state = shared.state.into_inner();
    Ok(state.meter.finish(state.under_way.into_iter().flatten()))
}

async fn load(plan: &Arguments, mut meter: Meter) -> Result<Rc<Shared>, Failure> {
    let requests = Requests::new(plan.mix);
    let connections = connect(plan).await?;
    let tasks = plan.clients * plan.pipeline;
    meter.began = now();
    let shared = Rc::new(Shared {
        ended: Notify::new(),
        state: RefCell::new(State {
            meter,
            requests,
            under_way: vec![None; tasks],
            running: tasks,
        }),
    });
    for task in 0..tasks {
        let connection = connections[task % connections.len()].clone();
        tokio::task::spawn_local(Rc::clone(&shared).ask(task, connection));
    }
    while let Some(wait) = shared.look() {
        // Wait for either the end of the tasks or the next check.
        let _ = timeout(wait, shared.ended.notified()).await;
    }
    Ok(shared)
}

/// Opens the connections, and checks that etcd answers on each.
async fn connect(plan: &Arguments) -> Result<Vec<KvClient>, Failure> {
    let clients = plan.clients;
    let enough = (clients / CLIENTS_PER_CONNECTION).clamp(1, CONNECTIONS_MAX);
    let servers = plan.servers();
    let all = enough.max(servers.len()).min(clients);
    let mut connections = Vec::new();
    for connection in 0..all {
        let to = &servers[connection % servers.len()];
        let failed = |error: Error| {
            let number = connection + 1;
            let error = sentence(&error);
            format!("{to}: connection {number} of {all}: {error}; does etcd listen there?")
        };
        let mut client = Client::connect([to], None).await.map_err(failed)?;
        client.status().await.map_err(failed)?;
        connections.push(client.kv_client());
    }
    Ok(connections)
}

/// The state shared by all tasks. All times are nanoseconds since the start of the load.
struct Shared {
    /// Notified when the last task ends.
    ended: Notify,
    state: RefCell<State>,
}

struct State {
    meter: Meter,
    requests: Requests,
    /// For each task, the time when its current request was due.
    under_way: Vec<Option<u64>>,
    /// The number of tasks that have not ended.
    running: usize,
}

impl Shared {
    /// Returns the time until the next check, unless the load has ended or is given up.
    fn look(&self) -> Option<Duration> {
        let state = &mut *self.state.borrow_mut();
        let now = state.meter.now();
        let next = state.meter.check(now).filter(|_| state.running > 0)?;
        Some(Duration::from_nanos(next.saturating_sub(now)))
    }

    /// Takes the next request; returns the time when it is due, which may be in the future.
    fn claim(&self) -> Option<u64> {
        let meter = &mut self.state.borrow_mut().meter;
        let now = meter.now();
        let due = meter.schedule.next_due(now)?;
        meter.schedule.take(due.max(now))
    }

    /// Sends one request after another until the load ends.
    async fn ask(self: Rc<Self>, task: usize, mut connection: KvClient) {
        let began = self.state.borrow().meter.began;
        while let Some(due) = self.claim() {
            let at = began + Duration::from_nanos(due);
            if at > now() {
                // tokio's timer has a resolution of a millisecond; latencies count from `due` anyway.
                sleep_until(at.into()).await;
            }
            let (key, value) = {
                let state = &mut *self.state.borrow_mut();
                state.under_way[task] = Some(due);
                state.requests.next_pair()
            };
            let (kind, outcome) = match value {
                None => (Kind::Read, get(&mut connection, key).await),
                Some(value) => (Kind::Write, put(&mut connection, key, value).await),
            };
            let refused = matches!(outcome, Outcome::Error(_));
            {
                let state = &mut *self.state.borrow_mut();
                state.under_way[task] = None;
                state.meter.answer(kind, outcome, due, state.meter.now());
            }
            if refused {
                sleep(BACK_OFF).await;
            }
        }
        let state = &mut *self.state.borrow_mut();
        state.running -= 1;
        if state.running == 0 {
            self.ended.notify_one();
        }
    }
}

async fn get(connection: &mut KvClient, key: Vec<u8>) -> Outcome {
    match connection.get(key, None).await {
        Ok(found) if found.kvs().is_empty() => Outcome::Nothing,
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Error(sentence(&error)),
    }
}

async fn put(connection: &mut KvClient, key: Vec<u8>, value: Vec<u8>) -> Outcome {
    match connection.put(key, value, None).await {
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Error(sentence(&error)),
    }
}

/// Formats an error so that its first word is its kind.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "errors of another crate, which adds to them"
)]
fn sentence(error: &Error) -> String {
    match error {
        Error::GRpcStatus(status) => format!("{:?} {}", status.code(), status.message()),
        error => error.to_string(),
    }
}
