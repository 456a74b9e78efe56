//! Clients whose bugs need an outage beyond their timeout, or beyond a lease.

use raft_core::remote::{ClusterClient, TaskError};
use raft_core::replica::{Applied, Deadlines, Described, Simple, SimpleMachine};
use raft_core::{EntryId, NodeId, Span};
use raft_sim::Coverage;
use raft_sim::client::{ClientSimulation, Environment};
use serde::{Deserialize, Serialize};

use super::{SEEDS_TO_FIND_SCALED, panic_of, scales, seeds_to_pass};

const WORKERS: u64 = 2;
const ROUNDS: u64 = 3;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Order {
    /// Replies with a new token, or 0 if the lock is taken.
    Lock(Span),
    Unlock(u64),
    /// Replies with 1 if it writes. With a token, it writes only while that holds the lock.
    Write {
        value: u64,
        token: Option<u64>,
    },
    Add,
}

/// A counter, and a lock that expires.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    value: u64,
    /// The number of writes, which equals the value unless an update is lost.
    writes: u64,
    last_token: u64,
    lease: Deadlines<u64>,
}

impl SimpleMachine for Counter {
    type Command = Order;
    type Query = ();
    type Reply = u64;
    type Image = Self;

    fn apply(&mut self, entry: Applied<Order>) -> u64 {
        match entry.command {
            Order::Lock(_) if !self.lease.is_empty() => 0,
            Order::Lock(lease) => {
                self.last_token += 1;
                self.lease.set(self.last_token, lease);
                self.last_token
            }
            Order::Unlock(token) => {
                self.lease.remove(&token);
                0
            }
            Order::Write {
                token: Some(token), ..
            } if self.lease.get(&token).is_none() => 0,
            Order::Write { value, .. } => {
                self.value = value;
                self.writes += 1;
                1
            }
            Order::Add => {
                self.value += 1;
                self.value
            }
        }
    }

    fn query(&self, (): &()) -> u64 {
        self.value
    }

    fn next_deadline(&self) -> Option<Span> {
        self.lease.next_deadline()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        let _ = self.lease.elapsed(clock);
    }

    fn image(&self) -> Self {
        self.clone()
    }

    fn restore(&mut self, image: Self) {
        *self = image;
    }
}

/// Adds one to the counter under the lock, unless a call fails.
async fn increment(
    client: &impl ClusterClient<Simple<Counter>>,
    lease: Span,
    is_fenced: bool,
) -> Result<(), TaskError> {
    let token = loop {
        match client.propose(&Described(Order::Lock(lease))).await? {
            0 => client.sleep(Span(lease.0 / 20)).await,
            token => break token,
        }
    };
    let value = client.query(&Described(())).await? + 1;
    let write = Order::Write {
        value,
        token: is_fenced.then_some(token),
    };
    client.propose(&Described(write)).await?;
    client
        .propose(&Described(Order::Unlock(token)))
        .await
        .map(drop)
}

fn workers(environment: &Environment, lease: Span, is_fenced: bool) -> Result<(), String> {
    let cluster = environment.remote_cluster(|| Simple(Counter::default()));
    let workers = Vec::from_iter((0..WORKERS).map(|_| {
        let mut rounds = 0;
        cluster.spawn_client(async move |client| {
            while rounds < ROUNDS {
                rounds += u64::from(increment(&client, lease, is_fenced).await.is_ok());
            }
            Ok(())
        })
    }));
    for worker in workers {
        environment.block_on(worker);
    }
    let (value, writes) = cluster
        .client()
        .inspect(|counter| (counter.0.value, counter.0.writes));
    if value == writes {
        return Ok(());
    }
    Err(format!(
        "an update is lost: {writes} writes, and the value {value}"
    ))
}

fn check_workers(lease: Span, is_fenced: bool, seeds: std::ops::Range<u64>) {
    let simulation =
        ClientSimulation::new(|environment: &Environment| workers(environment, lease, is_fenced));
    // Each round may wait for the lease of a worker that has crashed.
    simulation.time(lease.times(20)).check(seeds);
}

/// Pauses lasted at most 20 s, so a client that trusted a longer lease passed.
#[test]
fn a_write_without_a_fencing_token_is_found_however_long_the_lease_is() {
    for scale in scales() {
        let lease = Span::from_millis(30_000 * scale);
        let story = panic_of(|| check_workers(lease, false, 0..SEEDS_TO_FIND_SCALED));
        println!("{story}");
        assert!(
            story.contains("an update is lost") && story.lines().count() <= 30,
            "{story}"
        );
    }
}

#[test]
fn writes_with_fencing_tokens_pass() {
    check_workers(Span::from_millis(60_000), true, seeds_to_pass(9));
}

/// Counts the additions that `is_confirmed` takes for a success.
fn additions(
    environment: &Environment,
    timeout: Span,
    is_confirmed: fn(&Result<u64, TaskError>) -> bool,
) -> Result<(), String> {
    let cluster = environment.remote_cluster(|| Simple(Counter::default()));
    let client = cluster.client().with_timeout(timeout);
    let results = (0..10).map(|_| client.propose(&Described(Order::Add)).wait());
    let confirmed = results.filter(is_confirmed).count() as u64;
    match client.inspect(|counter| counter.0.value) {
        made if made < confirmed => Err(format!(
            "{confirmed} additions were confirmed, and {made} were made"
        )),
        _ => Ok(()),
    }
}

/// No command with the default timeout ever timed out.
#[test]
fn a_client_that_takes_not_done_for_a_success_is_found_with_any_timeout() {
    for millis in scales().iter().map(|scale| 30_000 * scale) {
        let simulation = ClientSimulation::new(|environment: &Environment| {
            let is_confirmed = |result: &_| !matches!(result, Err(TaskError::Unknown(_)));
            additions(environment, Span::from_millis(millis), is_confirmed)
        });
        let story = panic_of(|| simulation.check(0..SEEDS_TO_FIND_SCALED));
        assert!(
            story.contains("nothing was done in time"),
            "{millis} ms: {story}"
        );
    }
}

/// Nearly all commands with an unknown outcome had taken effect.
#[test]
fn a_client_that_takes_an_unknown_outcome_for_a_success_is_found() {
    for millis in scales().iter().map(|scale| 30_000 * scale) {
        let simulation = ClientSimulation::new(|environment: &Environment| {
            let is_confirmed = |result: &_| !matches!(result, Err(TaskError::NotDone(_)));
            additions(environment, Span::from_millis(millis), is_confirmed)
        });
        let story = panic_of(|| simulation.check(0..SEEDS_TO_FIND_SCALED));
        assert!(
            story.contains("the outcome is not known"),
            "{millis} ms: {story}"
        );
    }
}

#[test]
fn a_sweep_lists_the_outcomes_that_no_client_saw() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        additions(environment, Span::from_millis(30_000), Result::is_ok)
    });
    let mut coverage = Coverage::default();
    (0..3).for_each(|seed| coverage.merge(&simulation.cover(seed).unwrap()));
    assert!(
        coverage
            .to_string()
            .contains("no client saw: `NotDone` for a command"),
        "{coverage}"
    );
    (3..30).for_each(|seed| coverage.merge(&simulation.cover(seed).unwrap()));
    assert_eq!(
        coverage.unseen_outcomes(),
        ["`Refused` for a command", "`ReplyLost` for a command"]
    );
}

/// A request was late beyond the lease, and `settle` waited for it.
#[test]
fn a_lease_survives_the_settling_of_a_connection() {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        let cluster = environment.cluster(|| Simple(Counter::default()));
        let lock = || Described(Order::Lock(Span::from_millis(1_200_000)));
        for _ in 0..4 {
            while cluster
                .propose(NodeId(1), lock(), Span::from_millis(1_000))
                .is_err()
            {}
        }
        environment.settle();
        assert!(
            !cluster.inspect(|counter| counter.0.lease.is_empty()),
            "the lease has expired"
        );
        Ok(())
    });
    simulation.check(0..15);
    let unseen = simulation.cover(0).unwrap().to_string();
    assert!(
        unseen.contains("an outage beyond the longest deadline"),
        "{unseen}"
    );
}
