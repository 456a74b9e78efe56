//! The threads that drive a server with sockets, or a host: one drives, and another stands by for a slow call of a state machine.
//!
//! A server has one state machine, so two threads are enough. A host replaces the standby thread whenever that takes over.
//!
//! Invariant: the data folder stays locked while one of them may call a state machine, which can have files there, too.

use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::{Events, Poll};
use raft_core::{Options, Span};
use tracing::warn;

use crate::error::StopError;
use crate::os::clock::until;
use crate::runtime::main_loop::io::Job;
use crate::runtime::main_loop::standby::Standby;
use crate::runtime::main_loop::{MainLoop, Next, PANICKED, Turn, dispose, wait};
use crate::storage::disk::file::FileDisk;
use crate::threads::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use crate::threads::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::threads::serving::Service;
use crate::threads::spawn;

/// Maximum number of readiness events per round.
const EVENTS: usize = 1_024;
/// The number of standby threads from which a thread ends after its slow call.
const WAITING_MAX: usize = 2;

/// The limits for calls of state machines on the driving thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallLimits {
    /// The time after which another thread drives on.
    pub(crate) takeover: Span,
    /// The number of slow calls at once from which no thread stands by.
    pub(crate) slow_calls_max: usize,
    /// How long a shutdown waits for a call.
    pub(crate) shutdown: Span,
}

/// Everything that the driving thread needs.
struct Driver {
    main_loop: MainLoop,
    poll: Poll,
    events: Events,
    wakeup: Arc<Wakeup>,
    returned: Inbox<Returned>,
}

/// A job that was so slow that another thread drives; `None` if it panicked.
type Returned = Option<Job>;

/// The state that the threads share. The last one drops it, in the order of the fields.
struct Drivers {
    standby: Arc<Standby<Driver>>,
    /// The number of threads that stand by, or are about to.
    waiting: AtomicUsize,
    slow_calls_max: usize,
    service: Service,
    returns: Outlet<Returned>,
    ends: Sender<Result<(), StopError>>,
    /// The folder stays locked while a clone of its disk exists.
    _locked: FileDisk,
    _alive: Sender<Infallible>,
}

/// The threads of a server.
pub(crate) struct Threads {
    first: [JoinHandle<()>; 2],
    /// Disconnected when all have ended.
    alive: Receiver<Infallible>,
    standby: Arc<Standby<Driver>>,
    /// How long to wait for a call of the state machine.
    patience: Duration,
}

impl CallLimits {
    pub(crate) const fn of_server(options: &Options) -> Self {
        Self {
            takeover: Span(options.heartbeat_interval.0 / 2),
            slow_calls_max: 1,
            shutdown: options.request_timeout,
        }
    }
}

impl Threads {
    /// Waits for the threads of a server that has ended. Returns false if a call of the state machine lasts too long: its
    /// thread is left behind.
    pub(crate) fn join(self) -> bool {
        while let Err(RecvTimeoutError::Timeout) = self.alive.recv_timeout(self.patience) {
            if self.standby.running() > 0 {
                return false;
            }
        }
        for thread in self.first {
            // A panic was caught, and is the result of the server.
            let _ = thread.join();
        }
        true
    }
}

impl std::fmt::Debug for Threads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Threads").finish_non_exhaustive()
    }
}

/// Starts the threads. Also returns a channel for the result of the server.
pub(crate) fn start(
    main_loop: MainLoop,
    poll: Poll,
    wakeup: Arc<Wakeup>,
    limits: CallLimits,
    locked: FileDisk,
) -> io::Result<(Receiver<Result<(), StopError>>, Threads)> {
    let (returns, returned) = inbox(1, &wakeup);
    let (ends, ended) = bounded(1);
    let (alive, all_gone) = bounded(0);
    let standby = Arc::new(Standby::new(limits.takeover));
    let drivers = Arc::new(Drivers {
        standby: Arc::clone(&standby),
        waiting: AtomicUsize::new(1),
        slow_calls_max: limits.slow_calls_max,
        service: Service::of(&wakeup),
        returns,
        ends,
        _locked: locked,
        _alive: alive,
    });
    let driver = Box::new(Driver {
        main_loop,
        poll,
        events: Events::with_capacity(EVENTS),
        wakeup,
        returned,
    });
    let second = drivers.spawn("raft-standby", None)?;
    let replica = drivers
        .spawn("raft-replica", Some(driver))
        .inspect_err(|_| standby.end())?;
    let threads = Threads {
        first: [replica, second],
        alive: all_gone,
        standby,
        patience: Duration::from(limits.shutdown),
    };
    Ok((ended, threads))
}

impl Drivers {
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        driver: Option<Box<Driver>>,
    ) -> io::Result<JoinHandle<()>> {
        let drivers = Arc::clone(self);
        spawn(name, move || {
            let _serving = drivers.service.serve();
            let worked = catch_unwind(AssertUnwindSafe(|| drivers.work(driver)));
            if worked.is_err() {
                drivers.end(Err(PANICKED));
            }
        })
    }

    /// Drives and stands by, until the server ends or does not need this thread.
    fn work(self: &Arc<Self>, mut driver: Option<Box<Driver>>) {
        while let Some(driver) = driver.take().or_else(|| self.take_over()) {
            self.drive(driver);
            // It stays even if the host has a new standby thread, so that the next takeover need not start one.
            let one_more = |waiting| (waiting < WAITING_MAX).then_some(waiting + 1);
            if self
                .waiting
                .try_update(Ordering::SeqCst, Ordering::SeqCst, one_more)
                .is_err()
            {
                return;
            }
        }
    }

    /// Waits for a slow call, and lets a new thread stand by if a host needs one. Without it, the host makes all calls in its pool
    /// until a slow one returns.
    fn take_over(self: &Arc<Self>) -> Option<Box<Driver>> {
        let driver = self.standby.stand_by()?;
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        // The call that caused this counts, even if it has just returned.
        let slow_calls = self.standby.running().max(1);
        if !self.has_standby() && slow_calls < self.slow_calls_max {
            match self.spawn("raft-standby", None) {
                Ok(_) => _ = self.waiting.fetch_add(1, Ordering::SeqCst),
                Err(error) => {
                    warn!(%error, "cannot start a thread to stand by for slow state machines")
                }
            }
        }
        Some(driver)
    }

    fn has_standby(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    /// Ends the server. The first result is kept.
    fn end(&self, result: Result<(), StopError>) {
        let _ = self.ends.try_send(result);
        self.standby.end();
    }

    /// Drives until the server ends, or until another thread has taken over.
    fn drive(&self, mut driver: Box<Driver>) {
        driver.main_loop.io.has_standby = self.has_standby();
        let mut turn = driver.main_loop.resume();
        loop {
            turn = match turn {
                Turn::Call(mut job) => {
                    let call = self.standby.leave(driver);
                    let done = catch_unwind(AssertUnwindSafe(move || {
                        job.run();
                        job
                    }))
                    .ok();
                    let Some(state) = self.standby.take(call) else {
                        // If the server has ended, nobody needs the result.
                        self.returns.send(done);
                        return;
                    };
                    driver = state;
                    driver.take_back(done);
                    driver.main_loop.settle()
                }
                Turn::Over(Next::End(result)) => {
                    self.end(dispose(driver, result));
                    return;
                }
                Turn::Over(Next::Later(due)) if driver.wakeup.sleep() => {
                    self.turn(&mut driver, due.map(until))
                }
                Turn::Over(Next::Now | Next::Later(_)) => {
                    self.turn(&mut driver, Some(Duration::ZERO))
                }
            };
        }
    }

    /// Waits for input, and runs a turn.
    fn turn(&self, driver: &mut Driver, timeout: Option<Duration>) -> Turn {
        wait(&mut driver.poll, &mut driver.events, timeout);
        driver.wakeup.clear();
        while let Some(done) = driver.returned.take() {
            driver.take_back(done);
        }
        driver.main_loop.io.has_standby = self.has_standby();
        driver.main_loop.turn(&driver.events)
    }
}

impl Driver {
    #[inline]
    fn take_back(&mut self, returned: Returned) {
        let main_loop = &mut self.main_loop;
        if let Some(done) = returned {
            main_loop.take_back(done);
        } else {
            main_loop.replicas.record_panic(&main_loop.io);
            main_loop.io.stop(Err(PANICKED));
        }
    }
}
