//! The threads that drive a server with sockets: one drives, and the other stands by for a slow call of the state machine.
//!
//! Invariant: the data folder stays locked while one of them may call the state machine, which can have files there, too.

use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use mio::{Events, Poll};
use raft_core::Options;

use crate::base::clock::until;
use crate::base::inbox::{Inbox, Outlet, Wakeup, inbox};
use crate::base::serving::Service;
use crate::base::threads::spawn;
use crate::runtime::main_loop::io::JobDone;
use crate::runtime::main_loop::standby::Standby;
use crate::runtime::main_loop::{MainLoop, Next, PANICKED, Raised, Turn, dispose, wait};
use crate::storage::disk::file::FileDisk;
use crate::types::error::StopError;

/// Maximum number of readiness events per round.
const EVENTS: usize = 1_024;

/// Everything that the driving thread needs.
struct Driver {
    main_loop: MainLoop,
    poll: Poll,
    events: Events,
    wakeup: Arc<Wakeup>,
    returned: Inbox<Returned>,
}

/// The result of a call that was so slow that the other thread drives; `None` if it panicked.
type Returned = Option<JobDone>;

/// The state that both threads share.
struct Drivers {
    standby: Standby<Driver>,
    returns: Outlet<Returned>,
    ends: Sender<Result<(), StopError>>,
    /// Whether the state machine is being called.
    is_calling: Arc<AtomicBool>,
}

/// The threads of a server.
#[derive(Debug)]
pub(crate) struct Threads {
    threads: [JoinHandle<()>; 2],
    /// Disconnected when both have ended.
    alive: Receiver<Infallible>,
    is_calling: Arc<AtomicBool>,
    /// How long to wait for a call of the state machine.
    patience: Duration,
}

/// Values that a thread drops when it ends, in this order.
#[derive(Clone)]
struct Presence {
    /// The folder stays locked while a clone of its disk exists.
    _locked: FileDisk,
    _alive: Sender<Infallible>,
}

impl Threads {
    /// Waits for the threads of a server that has ended. Returns false if a call of the state machine lasts too long: its
    /// thread is left behind.
    pub(crate) fn join(self) -> bool {
        while let Err(RecvTimeoutError::Timeout) = self.alive.recv_timeout(self.patience) {
            if self.is_calling.load(Ordering::Relaxed) {
                return false;
            }
        }
        for thread in self.threads {
            // A panic was caught, and is the result of the server.
            let _ = thread.join();
        }
        true
    }
}

/// Starts the threads. Also returns a channel for the result of the server.
pub(crate) fn start(
    main_loop: MainLoop,
    poll: Poll,
    wakeup: Arc<Wakeup>,
    options: &Options,
    locked: FileDisk,
) -> io::Result<(Receiver<Result<(), StopError>>, Threads)> {
    let (returns, returned) = inbox(1, &wakeup);
    let service = Service::of(&wakeup);
    let (ends, ended) = bounded(1);
    let (alive, all_gone) = bounded(0);
    let is_calling = Arc::new(AtomicBool::new(false));
    let drivers = Arc::new(Drivers {
        standby: Standby::new(options.heartbeat_interval),
        returns,
        ends,
        is_calling: Arc::clone(&is_calling),
    });
    let driver = Box::new(Driver {
        main_loop,
        poll,
        events: Events::with_capacity(EVENTS),
        wakeup,
        returned,
    });
    let presence = Presence {
        _locked: locked,
        _alive: alive,
    };
    let start = |name: &str, driver| {
        let (drivers, presence) = (Arc::clone(&drivers), presence.clone());
        spawn(name, move || {
            let _presence = presence;
            let _serving = service.serve();
            drivers.work(driver);
        })
    };
    let second = start("raft-standby", None)?;
    let replica = start("raft-replica", Some(driver)).inspect_err(|_| drivers.standby.end())?;
    let threads = Threads {
        threads: [replica, second],
        alive: all_gone,
        is_calling,
        patience: Duration::from_nanos(options.request_timeout.0),
    };
    Ok((ended, threads))
}

impl Drivers {
    /// Drives and stands by until the server ends.
    fn work(&self, mut driver: Option<Box<Driver>>) {
        let worked = catch_unwind(AssertUnwindSafe(|| {
            while let Some(driver) = driver.take().or_else(|| self.standby.stand_by()) {
                self.drive(driver);
            }
        }));
        if worked.is_err() {
            if let Some(mut driver) = self.standby.take() {
                driver.main_loop.group.record_panic(&driver.main_loop.io);
            }
            // If the other thread drives, it ends the server.
            if !self.returns.send(None) {
                self.end(Err(PANICKED));
            }
        }
    }

    /// Ends the server. The first result is kept.
    fn end(&self, result: Result<(), StopError>) {
        let _ = self.ends.try_send(result);
        self.standby.end();
    }

    /// Drives until the server ends, or until the other thread has taken over.
    fn drive(&self, mut driver: Box<Driver>) {
        let mut turn = driver.main_loop.resume();
        loop {
            turn = match turn {
                Turn::Call(job) => {
                    let calling = Raised::new(&self.is_calling);
                    self.standby.leave(driver);
                    let done = job();
                    // The other thread may begin the next call as soon as it has the result.
                    drop(calling);
                    let Some(state) = self.standby.take() else {
                        // If the server has ended, nobody needs the result.
                        self.returns.send(Some(done));
                        return;
                    };
                    driver = state;
                    driver.main_loop.take_back(done);
                    driver.main_loop.resume()
                }
                Turn::Over(Next::End(result)) => {
                    self.end(dispose(driver, result));
                    return;
                }
                Turn::Over(Next::Later(due)) if driver.wakeup.sleep() => {
                    driver.turn(due.map(until))
                }
                Turn::Over(Next::Now | Next::Later(_)) => driver.turn(Some(Duration::ZERO)),
            };
        }
    }
}

impl Driver {
    /// Waits for input, and runs a turn.
    fn turn(&mut self, timeout: Option<Duration>) -> Turn {
        wait(&mut self.poll, &mut self.events, timeout);
        self.wakeup.clear();
        match self.returned.take() {
            Some(Some(done)) => self.main_loop.take_back(done),
            Some(None) => {
                self.main_loop.group.record_panic(&self.main_loop.io);
                self.main_loop.io.stop(Err(PANICKED));
            }
            None => {}
        }
        self.main_loop.turn(&self.events)
    }
}
