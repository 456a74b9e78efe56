//! The driver of an engine on tokio. Its tasks and sockets end with it.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use raft_core::engine::{Endpoint, Engine, EngineOptions, Output, Storage};
use raft_core::engine::{LogDone, LogJob, LogWorker};
use raft_core::replica::{RequestError, StateMachine};
use raft_core::{Event, Input, RequestId, Span, Time};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use crate::network::{Listener, Network};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;
/// The way to a client. If it is dropped, the node has stopped, and the outcome is unknown.
pub(crate) type Reply<R> = oneshot::Sender<Result<R, RequestError>>;

pub(crate) enum Request<S: StateMachine> {
    Command(S::Command),
    Query(S::Query),
}

/// A monotonic clock in nanoseconds.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    fn now(self) -> Time {
        Time(0) + Span::from(self.0.elapsed())
    }

    async fn wait(self, deadline: Option<Time>) {
        match deadline {
            Some(due) => sleep_until(self.0 + Duration::from_nanos(due.0)).await,
            None => std::future::pending().await,
        }
    }
}

/// Runs a member until it halts, or until all senders of requests are dropped.
pub(crate) async fn run<S>(
    options: EngineOptions,
    storage: Storage<S>,
    machine: S,
    listener: impl Listener,
    mut requests: mpsc::Receiver<(Request<S>, Reply<S::Reply>)>,
) -> Result<(), Failure>
where
    S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static,
{
    let (id, clock) = (options.id, Clock(Instant::now()));
    let seed = getrandom::u64()?.into();
    let open = move || Engine::open(clock.now(), options, storage, machine, seed);
    let (mut engine, log) = spawn_blocking(open).await??;

    // The engine bounds the work that it hands out.
    let (to_log, log_jobs) = mpsc::unbounded_channel();
    let (done, mut written) = mpsc::unbounded_channel();
    let logging = tokio::spawn(run_log(log, log_jobs, done, clock));
    let mut jobs = JoinSet::new();
    let (mut network, mut endpoint) = (Network::new(listener), Endpoint::default());
    let mut clients = BTreeMap::<RequestId, Reply<S::Reply>>::new();
    let (mut request, mut outputs) = (RequestId(0), Vec::new());
    let ended = 'running: loop {
        engine.drain(&mut outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Peer(output) => endpoint.send(output),
                Output::Log(job) => drop(to_log.send(job)),
                Output::Job(job) => drop(jobs.spawn_blocking(|| job.run())),
                Output::Call(call) => drop(jobs.spawn_blocking(|| call.run().into())),
                Output::Reply { request, result } => {
                    if let Some(client) = clients.remove(&request) {
                        client.send(result).ok();
                    }
                }
                // The results of requests that this driver does not make.
                Output::Admin { .. } | Output::Replica(_) => {}
                Output::Notice(notice) if notice.is_warning() => tracing::warn!(%id, "{notice}"),
                Output::Notice(notice) => tracing::info!(%id, "{notice}"),
                Output::Halt(reason) => break 'running Err(reason.into()),
            }
        }
        while let Some((address, message)) = endpoint.poll_transmit() {
            network.send(address, message);
        }
        tokio::select! {
            done = written.recv() => engine.complete(clock.now(), done.ok_or("a log step failed")?),
            Some(done) = jobs.join_next() => engine.complete(clock.now(), done?),
            message = network.receive() => {
                if let Err(error) = endpoint.receive(clock.now(), message, &mut engine) {
                    tracing::warn!(%id, "dropped a message: {error}");
                }
            }
            next = requests.recv() => {
                let Some((body, client)) = next else { break Ok(()) };
                request.0 += 1;
                clients.insert(request, client);
                let (now, replica) = (clock.now(), engine.replica_mut());
                match body {
                    Request::Command(command) => replica.propose(now, request, &command),
                    Request::Query(query) => replica.query(now, request, query),
                }
            }
            () = clock.wait(engine.next_deadline()) => {
                engine.handle(Event { at: clock.now(), input: Input::Tick });
            }
        }
    };
    // The storage is free for the next start once the jobs have ended and the log is closed.
    drop(to_log);
    jobs.shutdown().await;
    ended.and(logging.await?)
}

/// Steps the log on a thread that may block, and closes it at the end.
async fn run_log(
    mut log: LogWorker,
    mut jobs: mpsc::UnboundedReceiver<LogJob>,
    done: mpsc::UnboundedSender<LogDone>,
    clock: Clock,
) -> Result<(), Failure> {
    loop {
        // All jobs that have arrived share one sync.
        let mut arrived = Vec::new();
        tokio::select! {
            biased;
            count = jobs.recv_many(&mut arrived, usize::MAX) => if count == 0 {
                return Ok(spawn_blocking(|| log.close()).await??);
            },
            () = clock.wait(log.next_deadline()) => {}
        }
        let (now, mut results) = (clock.now(), Vec::new());
        (log, results) = spawn_blocking(move || {
            arrived.into_iter().for_each(|job| log.push(job));
            log.step(now, &mut results);
            (log, results)
        })
        .await?;
        for result in results {
            done.send(result).ok();
        }
    }
}
