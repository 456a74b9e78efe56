//! Several servers on one thread, which waiting clients can also drive.
//!
//! Servers in one process with in-memory disks never wait for I/O, so the main cost of a request would be two thread
//! switches: one to wake the server's thread, one to wake the client. A client that waits for a reply therefore runs
//! the servers itself, unless another thread is already doing so. The shared thread itself handles timers and clients
//! that do not wait.
//!
//! Invariant: the thread that holds the lock clears the wakeup. It releases the lock only if there was no notification
//! since, or if the shared thread will check. So no input is overlooked.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, TryLockError};

use crossbeam_utils::Backoff;
use mio::{Events, Poll};
use raft_core::Time;

use crate::error::StopError;
use crate::mutex::lock;
use crate::os::clock::until;
use crate::runtime::main_loop::{MainLoop, Next, PANICKED, Raised, Turn, dispose, wait};
use crate::threads::channel::Sender;
use crate::threads::inbox::Wakeup;
use crate::threads::serving::Service;

/// Maximum number of rounds that a client drives before the thread takes over. One request needs fewer.
const ROUNDS: usize = 16;

/// A server on the shared thread.
pub(crate) trait AnyLoop: Send {
    /// Runs one turn, with its calls of the state machine.
    fn turn(&mut self, events: &Events) -> Next;
}

impl AnyLoop for MainLoop {
    fn turn(&mut self, events: &Events) -> Next {
        let mut turn = Self::turn(self, events);
        loop {
            match turn {
                // These servers share a thread, and none of them could go on alone.
                Turn::Call(mut job) => {
                    job.run();
                    self.take_back(job);
                    turn = self.settle();
                }
                Turn::Over(next) => return next,
            }
        }
    }
}

/// A server, and the channel for its result.
pub(crate) struct Entry {
    pub(crate) main_loop: Box<dyn AnyLoop>,
    pub(crate) ended: Sender<Result<(), StopError>>,
}

/// Runs several servers.
pub(crate) struct SharedThread {
    wakeup: Arc<Wakeup>,
    /// A panic of a server is caught, so the state is consistent even after poisoning.
    servers: Mutex<Servers>,
    /// Whether a client holds the lock. Only a hint for the thread to stay out of the way.
    driven: AtomicBool,
    /// Whether no more servers can be added. It is outside the lock, because a callback may drop the network.
    closed: AtomicBool,
}

struct Servers {
    entries: Vec<Entry>,
    /// Set while the thread waits in its poller, to its deadline if it has one.
    asleep: Option<Option<Time>>,
    /// An empty set of events: these servers have no sockets.
    none: Events,
}

impl SharedThread {
    pub(crate) fn new(wakeup: Arc<Wakeup>) -> Self {
        let servers = Servers {
            entries: Vec::new(),
            asleep: None,
            none: Events::with_capacity(1),
        };
        Self {
            wakeup,
            servers: Mutex::new(servers),
            driven: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) const fn wakeup(&self) -> &Arc<Wakeup> {
        &self.wakeup
    }

    /// Adds a server.
    pub(crate) fn admit(&self, main_loop: Entry) {
        lock(&self.servers).entries.push(main_loop);
        self.wakeup.notify();
    }

    /// Lets the thread end after its last server has stopped.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.wakeup.wake();
    }

    /// The main loop of the thread: runs until all servers have stopped and no more can be added.
    pub(crate) fn run(&self, mut poll: Poll) {
        let mut events = Events::with_capacity(1);
        let _serving = Service::of(&self.wakeup).serve();
        let mut lingered = false;
        loop {
            let mut servers = lock(&self.servers);
            servers.asleep = None;
            self.wakeup.clear();
            let next = servers.round();
            if self.closed.load(Ordering::SeqCst) && servers.entries.is_empty() {
                return;
            }
            let timeout = match next {
                Next::Later(_) if !lingered => {
                    drop(servers);
                    lingered = !self.lingers();
                    continue;
                }
                Next::Later(due) if self.wakeup.sleep() => {
                    servers.asleep = Some(due);
                    due.map(until)
                }
                Next::Now | Next::Later(_) | Next::End(_) => continue,
            };
            drop(servers);
            lingered = false;
            wait(&mut poll, &mut events, timeout);
        }
    }

    /// Spins briefly before sleeping, because a client often sends its next request right after a reply. Returns true
    /// if there was a notification.
    fn lingers(&self) -> bool {
        let backoff = Backoff::new();
        // A client that drives the servers also notifies, so wait until it has finished.
        while !self.wakeup.is_notified() || self.driven.load(Ordering::Relaxed) {
            if backoff.is_completed() {
                return false;
            }
            backoff.snooze();
        }
        true
    }

    /// Drives the servers on the thread of a client that is about to wait for a reply. If another thread holds the
    /// lock, notifies it instead.
    pub(crate) fn drive(&self) {
        let mut servers = match self.servers.try_lock() {
            Ok(servers) => servers,
            Err(TryLockError::Poisoned(servers)) => servers.into_inner(),
            Err(TryLockError::WouldBlock) => return self.wakeup.notify(),
        };
        let _serving = Service::of(&self.wakeup).serve();
        let _driving = Raised::new(&self.driven);
        for _ in 0..ROUNDS {
            self.wakeup.clear();
            let Next::Later(due) = servers.round() else {
                continue;
            };
            match servers.asleep {
                // The thread is awake and will check anyway.
                None if !self.wakeup.is_notified() => return,
                Some(alarm) if is_before(due, alarm) => break,
                Some(_) if self.wakeup.sleep() => return,
                None | Some(_) => {}
            }
        }
        self.wakeup.wake();
    }
}

/// Returns whether a deadline is earlier than the thread's own.
fn is_before(due: Option<Time>, alarm: Option<Time>) -> bool {
    due.is_some_and(|due| alarm.is_none_or(|alarm| due < alarm))
}

impl Servers {
    /// Runs one turn of each server. Returns when the next round is due.
    fn round(&mut self) -> Next {
        let mut now = false;
        let mut earliest = None::<Time>;
        let mut at = 0;
        while let Some(entry) = self.entries.get_mut(at) {
            // A panic stops only its own server.
            let turn = catch_unwind(AssertUnwindSafe(|| entry.main_loop.turn(&self.none)));
            match turn.unwrap_or(Next::End(Err(PANICKED))) {
                Next::Now => now = true,
                Next::Later(due) => earliest = earliest.into_iter().chain(due).min(),
                Next::End(result) => {
                    now = true;
                    // Drop the server before sending its result: the receiver may start another one on the same disk.
                    let Entry { main_loop, ended } = self.entries.remove(at);
                    let _ = ended.send(dispose(main_loop, result));
                    continue;
                }
            }
            at += 1;
        }
        if now {
            Next::Now
        } else {
            Next::Later(earliest)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use mio::Token;

    use super::*;
    use crate::os::clock;
    use crate::threads::channel;
    use crate::threads::spawn;

    /// A server that reports the thread that drives it, and returns the results it is sent.
    struct Told {
        next: mpsc::Receiver<Next>,
        turns: mpsc::Sender<ThreadId>,
    }

    impl AnyLoop for Told {
        fn turn(&mut self, _events: &Events) -> Next {
            let _ = self.turns.send(thread::current().id());
            self.next.try_recv().unwrap_or(Next::Later(None))
        }
    }

    /// A shared thread with one such server, which sleeps.
    struct Asleep {
        main_loop: Arc<SharedThread>,
        thread: thread::JoinHandle<()>,
        tell: mpsc::Sender<Next>,
        turned: mpsc::Receiver<ThreadId>,
        ended: channel::Receiver<Result<(), StopError>>,
    }

    fn asleep() -> Asleep {
        let poll = Poll::new().unwrap();
        let wakeup = Wakeup::new(poll.registry(), Token(0)).unwrap();
        let main_loop = Arc::new(SharedThread::new(wakeup));
        let (tell, next) = mpsc::channel();
        let (turns, turned) = mpsc::channel();
        let (ends, ended) = channel::bounded(1);
        main_loop.admit(Entry {
            main_loop: Box::new(Told { next, turns }),
            ended: ends,
        });
        let driven = Arc::clone(&main_loop);
        let thread = spawn("shared", move || driven.run(poll)).unwrap();
        while lock(&main_loop.servers).asleep.is_none() {
            thread::yield_now();
        }
        while turned.try_recv().is_ok() {}
        Asleep {
            main_loop,
            thread,
            tell,
            turned,
            ended,
        }
    }

    #[test]
    fn a_waiting_client_drives_the_server_while_its_thread_sleeps() {
        let asleep = asleep();
        asleep.tell.send(Next::Now).unwrap();
        asleep.main_loop.drive();
        let drove: Vec<ThreadId> = asleep.turned.try_iter().collect();
        assert_eq!(drove, [thread::current().id(); 2]);
        assert!(lock(&asleep.main_loop.servers).asleep.is_some());
        asleep.tell.send(Next::End(Ok(()))).unwrap();
        asleep.main_loop.drive();
        assert_eq!(asleep.ended.recv().unwrap(), Ok(()));
        asleep.main_loop.close();
        asleep.thread.join().unwrap();
    }

    /// The thread sleeps without a deadline, then a client leaves one behind.
    #[test]
    fn the_thread_is_woken_for_an_earlier_deadline() {
        let asleep = asleep();
        let soon = clock::now() + raft_core::Span::from_millis(1);
        asleep.tell.send(Next::Later(Some(soon))).unwrap();
        asleep.main_loop.drive();
        let by_thread = || asleep.turned.recv_timeout(Duration::from_secs(60));
        assert_eq!(by_thread(), Ok(thread::current().id()));
        let own = asleep.thread.thread().id();
        assert_eq!(by_thread(), Ok(own), "the thread was not woken");
    }

    #[test]
    fn a_client_hands_over_to_the_thread_after_some_rounds() {
        let asleep = asleep();
        for _ in 0..=ROUNDS {
            asleep.tell.send(Next::Now).unwrap();
        }
        asleep.main_loop.drive();
        let drove: Vec<ThreadId> = asleep.turned.iter().take(ROUNDS + 1).collect();
        assert_eq!(drove[..ROUNDS], [thread::current().id(); ROUNDS]);
        assert_eq!(drove[ROUNDS], asleep.thread.thread().id());
    }
}
