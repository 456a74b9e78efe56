//! The threads of a server or a host, from their start to their end.
//!
//! The thread `raft-stop` waits for the others, so that any number of threads and tasks can wait
//! for it.
//!
//! Invariant: the result is published only after the ports are closed, and the data folder is
//! unlocked unless a state machine hangs.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::Poll;
use raft_core::Span;
use tracing::warn;

use crate::client::pending::Pending;
use crate::error::{StartError, StopError};
use crate::mutex::lock;
use crate::ports::Ports;
use crate::runtime::main_loop::io::{Io, LocalReplicas};
use crate::runtime::main_loop::shared::{Entry, SharedThread};
use crate::runtime::main_loop::stopper::Stopper;
use crate::runtime::main_loop::threads::{self, CallLimits, Threads};
use crate::runtime::main_loop::{MainLoop, StopFlag};
use crate::storage::disk::file::FileDisk;
use crate::storage::log::writer::{self, LogEvent, LogJob};
use crate::threads::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use crate::threads::inbox::{Inbox, Wakeup};
use crate::threads::serving::Service;
use crate::threads::slot::{Outcome, Slot};
use crate::threads::spawn;

/// A server or a host that has started. Dropping it stops that at once.
pub(crate) struct Running {
    pub(crate) ports: Arc<Ports>,
    stopper: Stopper,
    service: Service,
    stopped: StopFlag,
    end: Arc<Mutex<End>>,
}

/// The result of the stop, and those who wait for it.
#[derive(Default)]
struct End {
    result: Option<Result<(), StopError>>,
    waiting: Vec<Weak<Outcome<(), StopError>>>,
}

/// The threads beside those that drive the replicas and write the log.
pub(crate) enum Workers {
    /// Those of a server, for its snapshots.
    Snapshots(Vec<JoinHandle<()>>),
    /// The pools of a host.
    Pools {
        /// Disconnected when their threads have ended.
        ended: Receiver<Infallible>,
        /// How long to wait for that. A state machine that hangs keeps its thread for ever.
        timeout: Duration,
    },
}

/// The parts from which the threads of a server or a host with a data folder are started.
pub(crate) struct Parts {
    pub(crate) io: Io,
    pub(crate) replicas: Box<dyn LocalReplicas>,
    pub(crate) log_events: Inbox<LogEvent>,
    pub(crate) poll: Poll,
    pub(crate) wakeup: Arc<Wakeup>,
    pub(crate) limits: CallLimits,
    pub(crate) disk: FileDisk,
    pub(crate) workers: Workers,
}

/// All threads to wait for.
struct Started {
    /// Receives the result when the main loop has ended.
    ended: Receiver<Result<(), StopError>>,
    /// `None` for a thread that is shared with other servers, which also writes their logs.
    own: Option<(Threads, JoinHandle<()>)>,
    workers: Workers,
}

impl Running {
    /// Starts the threads. That of the log runs `write_log`.
    pub(crate) fn start(
        parts: Parts,
        ports: Ports,
        write_log: impl FnOnce(&mpsc::Receiver<LogJob>) + Send + 'static,
    ) -> Result<Self, StartError> {
        let (jobs, taken) = writer::queue();
        let log = (Box::new(jobs) as _, parts.log_events);
        let main_loop = MainLoop::new(parts.io, log, parts.replicas, &parts.wakeup);
        let (running, started) = Self::watch(&main_loop, &parts.wakeup, ports)?;
        let log = spawn("raft-log", move || write_log(&taken))
            .map_err(StartError::system("cannot start the log thread"))?;
        let (ended, driving) = threads::start(
            main_loop,
            parts.poll,
            parts.wakeup,
            parts.limits,
            parts.disk,
        )
        .map_err(StartError::system("cannot start the replica thread"))?;
        let _ = started.send(Started {
            ended,
            own: Some((driving, log)),
            workers: parts.workers,
        });
        Ok(running)
    }

    /// Starts a server on a thread that it shares with others.
    pub(crate) fn start_on(
        thread: &SharedThread,
        main_loop: MainLoop,
        workers: Workers,
    ) -> Result<Self, StartError> {
        let (running, started) = Self::watch(&main_loop, thread.wakeup(), Ports::default())?;
        let (ends, ended) = bounded(1);
        thread.admit(Entry {
            main_loop: Box::new(main_loop),
            ended: ends,
        });
        let _ = started.send(Started {
            ended,
            own: None,
            workers,
        });
        Ok(running)
    }

    /// Starts `raft-stop`, which waits for the threads that it is sent. It comes first, so that a
    /// failed start leaves nothing running.
    fn watch(
        main_loop: &MainLoop,
        wakeup: &Arc<Wakeup>,
        ports: Ports,
    ) -> Result<(Self, Sender<Started>), StartError> {
        let ports = Arc::new(ports);
        let end = Arc::<Mutex<End>>::default();
        let (sender, started) = bounded::<Started>(1);
        let to_close = Arc::clone(&ports);
        let to_publish = Arc::clone(&end);
        let watch = move || {
            // After a failed start, there is nothing to wait for.
            let result = started
                .recv()
                .map_or(Ok(()), |started| started.join(&to_close));
            publish(&to_publish, &result);
        };
        spawn("raft-stop", watch).map_err(StartError::system("cannot start a thread"))?;
        // Dropping this waits for that thread, so it must not exist without it.
        let running = Self {
            ports,
            stopper: main_loop.stopper(),
            service: Service::of(wakeup),
            stopped: main_loop.stop_flag(),
            end,
        };
        Ok((running, sender))
    }

    /// Returns whether the main loop has ended.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.is_set()
    }

    /// Begins a planned stop, and returns its result.
    pub(crate) fn stop(&self) -> Pending<(), StopError> {
        self.stopper.plan(None);
        self.stopped()
    }

    /// Returns a function that makes a planned stop, and waits for it. The transfer of leadership
    /// may take `limit`, by default the request timeout.
    pub(crate) fn stopper(&self, limit: Option<Duration>) -> Box<dyn Fn() + Send> {
        let stopper = self.stopper.clone();
        let stopped = self.waiter();
        Box::new(move || {
            stopper.plan(limit.map(Span::from));
            let _ = stopped().wait();
        })
    }

    /// Returns the result of the stop, once all threads have ended.
    pub(crate) fn stopped(&self) -> Pending<(), StopError> {
        self.waiter()()
    }

    /// Returns a function that does the same, and can outlive this.
    fn waiter(&self) -> impl Fn() -> Pending<(), StopError> + Send + use<> {
        let end = Arc::clone(&self.end);
        let service = self.service;
        move || {
            let mut end = lock(&end);
            let outcome = Arc::new(Slot::new(end.result.clone()));
            // A loop may select on a new future each time.
            end.waiting.retain(|other| other.strong_count() > 0);
            end.waiting.push(Arc::downgrade(&outcome));
            Pending::new(outcome, None, service, || StopError::WouldDeadlock)
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stopper.stop_at_once();
        // There is no caller to report an error to.
        let _ = self.stopped().wait();
    }
}

fn publish(end: &Mutex<End>, result: &Result<(), StopError>) {
    let mut end = lock(end);
    end.result = Some(result.clone());
    let waiting = core::mem::take(&mut end.waiting);
    // Wakers are code of the executor.
    drop(end);
    for outcome in waiting.iter().filter_map(Weak::upgrade) {
        outcome.change(|place| *place = Some(result.clone()));
    }
}

impl Started {
    /// Waits for the threads, and closes the ports. Returns the reason for the stop, or else the
    /// failure of a thread to end.
    fn join(self, ports: &Ports) -> Result<(), StopError> {
        let panicked = |thread| StopError::Panicked { thread };
        // The main loop always sends a result, unless its thread has panicked.
        let mut result = self.ended.recv().unwrap_or(Err(panicked("replica")));
        let (driving, log) = self.own.unzip();
        let mut have_calls_ended = driving.is_none_or(Threads::join);
        // The ports close after the main loop, so that they still send the last answers.
        ports.close();
        if log.is_some_and(|log| log.join().is_err()) {
            result = Err(panicked("log"));
        }
        match self.workers {
            Workers::Snapshots(threads) => {
                for thread in threads {
                    if thread.join().is_err() {
                        result = Err(panicked("snapshot"));
                    }
                }
            }
            Workers::Pools { ended, timeout } => {
                have_calls_ended = have_calls_ended
                    && ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected);
            }
        }
        if have_calls_ended {
            return result;
        }
        let hangs = StopError::MachineHangs;
        warn!("{hangs}");
        result.and(Err(hangs))
    }
}
