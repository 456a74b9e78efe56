//! The writers and subscribers of one case, as tasks of a tokio runtime.
//!
//! A case has single writes, then a burst of concurrent ones, then a last single write, which exposes any surplus event.
//!
//! Invariant: a single write or the burst begins only when every subscriber has all earlier events.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::order::{Event, Order, pair};
use crate::Failure;
use crate::clock::{micros, now};
use crate::figures::Figure;
use crate::stage::Stage;
use crate::systems::NODES;

/// Number of concurrent writes in the burst.
pub(super) const IN_FLIGHT: usize = 256;
/// Number of single writes that do not count.
const WARM_UP: usize = 50;
/// Time limit of a case.
const PATIENCE: Duration = Duration::from_secs(300);
/// Interval between two checks for Ctrl-C.
const LOOK: Duration = Duration::from_millis(250);

/// The ports for clients, beginning with that of the leader.
pub(super) type Nodes = [u16; NODES];

/// A number of subscribers, and the writes that they watch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) name: &'static str,
    /// The prefix of all keys, which every subscriber watches.
    pub(super) prefix: &'static str,
    pub(super) subscribers: usize,
    /// The place in [`Nodes`] of the first subscriber's node. Further subscribers take the nodes in turn.
    pub(super) first_node: usize,
    /// Number of writes whose delay is measured.
    pub(super) single_writes: usize,
    /// Number of writes for events per second.
    pub(super) burst_writes: usize,
}

/// The client library of a system. Each call opens one connection, to the node with this port.
pub(super) trait Connect {
    type Writer: Writer;
    type Subscriber: Subscriber;

    async fn writer(&self, port: u16) -> Result<Self::Writer, Failure>;

    /// Returns subscribers of all later writes to keys with this prefix.
    async fn subscribers(
        &self,
        port: u16,
        prefix: &str,
        count: usize,
    ) -> Result<Vec<Self::Subscriber>, Failure>;
}

/// Clones share their connection.
pub(super) trait Writer: Clone + Send + 'static {
    /// Sends a write, and waits for its acknowledgement.
    fn put(&mut self, pair: (String, String)) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Reads a key linearizably, and returns the length of its value.
    fn get(&mut self, key: String) -> impl Future<Output = Result<Option<usize>, Failure>> + Send;
}

pub(super) trait Subscriber: Send + 'static {
    fn next(&mut self) -> impl Future<Output = Result<Event, Failure>> + Send;
}

/// Tells the writer when all subscribers have completed a step.
#[derive(Debug)]
struct Steps {
    subscribers: usize,
    completions: AtomicUsize,
    completed: Notify,
}

/// The times at which each single write was sent, followed by the start of the burst.
type Sent = Vec<Instant>;

/// The record of one subscriber.
#[derive(Debug)]
struct Received {
    /// The times at which each single write arrived, followed by the end of the burst.
    times: Vec<Instant>,
    digest: u64,
}

/// Runs a case on a new runtime with a thread for each core. Its end closes all connections.
///
/// # Errors
///
/// A request fails, a subscriber gets wrong events or too few, or the run was interrupted.
pub(super) fn run(
    stage: &Stage,
    api: impl Connect,
    nodes: Nodes,
    case: Case,
) -> Result<Figure, Failure> {
    let guard = async {
        let start = now();
        while start.elapsed() < PATIENCE {
            tokio::time::sleep(LOOK).await;
            stage.check()?;
        }
        Err(format!("waited {} s for all events", PATIENCE.as_secs()).into())
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        tokio::select! {
            figure = measure(api, nodes, case) => figure,
            failure = guard => failure,
        }
    })
}

async fn measure(api: impl Connect, nodes: Nodes, case: Case) -> Result<Figure, Failure> {
    let steps = Arc::new(Steps {
        subscribers: case.subscribers,
        completions: AtomicUsize::new(0),
        completed: Notify::new(),
    });
    let mut subscribers = JoinSet::new();
    for turn in 0..NODES.min(case.subscribers) {
        let port = nodes[(case.first_node + turn) % NODES];
        let count = (case.subscribers - turn).div_ceil(NODES);
        for subscriber in api.subscribers(port, case.prefix, count).await? {
            subscribers.spawn(receive(subscriber, case, Arc::clone(&steps)));
        }
    }
    let writer = tokio::spawn(send(api.writer(nodes[0]).await?, case, steps));
    let (sent, received) = tokio::try_join!(async { writer.await? }, join(subscribers))?;
    if received
        .iter()
        .any(|subscriber| subscriber.digest != received[0].digest)
    {
        return Err("subscribers got the writes in different orders".into());
    }
    case.figure(&sent, &received)
}

async fn send(mut writer: impl Writer, case: Case, steps: Arc<Steps>) -> Result<Sent, Failure> {
    let (burst, mut sent) = (case.burst(), Sent::new());
    for write in 0..burst.start {
        let pair = pair(case.prefix, write);
        sent.push(now());
        writer.put(pair).await?;
        steps.completed.notified().await;
    }
    sent.push(now());
    let mut writers = JoinSet::new();
    for lane in 0..IN_FLIGHT {
        let (mut writer, writes) = (writer.clone(), burst.clone());
        writers.spawn(async move {
            for write in writes.skip(lane).step_by(IN_FLIGHT) {
                writer.put(pair(case.prefix, write)).await?;
            }
            Ok(())
        });
    }
    join(writers).await?;
    steps.completed.notified().await;
    writer.put(pair(case.prefix, burst.end)).await?;
    Ok(sent)
}

async fn receive(
    mut subscriber: impl Subscriber,
    case: Case,
    steps: Arc<Steps>,
) -> Result<Received, Failure> {
    let burst = case.burst();
    let mut order = Order::new(burst.end + 1);
    let mut times = Vec::with_capacity(burst.start + 1);
    for count in 0..=burst.end {
        let event = subscriber.next().await?;
        if count < burst.start || count + 1 == burst.end {
            times.push(now());
            steps.complete();
        }
        order.take(event)?;
        if !burst.contains(&count) && event.write != count {
            return Err(format!("expected write {count}, found write {}", event.write).into());
        }
    }
    let digest = order.digest;
    Ok(Received { times, digest })
}

/// Returns the results of all tasks, or the first error.
pub(super) async fn join<T: 'static>(
    mut tasks: JoinSet<Result<T, Failure>>,
) -> Result<Vec<T>, Failure> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}

impl Steps {
    fn complete(&self) {
        let completions = self.completions.fetch_add(1, Ordering::AcqRel) + 1;
        if completions.is_multiple_of(self.subscribers) {
            self.completed.notify_one();
        }
    }
}

impl Case {
    /// Returns the numbers of the concurrent writes.
    const fn burst(self) -> Range<usize> {
        let start = WARM_UP + self.single_writes;
        start..start + self.burst_writes
    }

    fn figure(self, sent: &[Instant], received: &[Received]) -> Result<Figure, Failure> {
        let taken = |step: usize| {
            received
                .iter()
                .map(move |subscriber| micros(subscriber.times[step] - sent[step]))
        };
        let burst = self.burst().start;
        let mut delays: Vec<u64> = (WARM_UP..burst).flat_map(taken).collect();
        delays.sort_unstable();
        let percentile = |percent: usize| delays[(delays.len() * percent).div_ceil(100) - 1];
        let events = u64::try_from(received.len() * self.burst_writes)?;
        let time = taken(burst).max().ok_or("a case without subscribers")?;
        Ok(Figure {
            rate: events * 1_000_000 / time.max(1),
            p50: percentile(50),
            p99: percentile(99),
        })
    }
}
