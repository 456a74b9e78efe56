//! Name lookup on threads of its own, and connections to names that have several addresses.
//!
//! Invariant: a silent name server delays no one for longer than they allow, nor disconnects names that were looked up
//! before. Once the name server says that a name has no address, its former ones are forgotten.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use raft_core::collections::{VecMap, sort_by_key};
use raft_core::{Span, Time};

use crate::mutex::lock;
use crate::net::resolver::{LookupError, resolve};
use crate::os::clock;
use crate::threads::channel::{Receiver, Sender, unbounded};
use crate::threads::spawn;

/// The addresses of a name, or the reason why there are none.
pub(crate) type Found = Result<Vec<SocketAddr>, LookupError>;

/// Looks a name up, and may block.
type LookUp = dyn Fn(&str) -> Found + Send + Sync;

/// Receives the result of a lookup, on another thread.
type Waiting = Box<dyn FnOnce(Found) + Send>;

/// How long a lookup may take before the last known addresses are used. They may belong to another machine by now,
/// so the name server is asked first.
pub(crate) const LOOKUP_PATIENCE: Span = Span::from_millis(250);
/// How long addresses are used while the name server is slow. Later, another cluster may have them.
const RECENT: Span = Span::from_millis(60_000);
/// The limit for the first lookup of a name: resolvers ask a second name server after 5 s.
const FIRST_LOOKUP_MAX: Duration = Duration::from_secs(12);
/// The longest time between the attempts to connect to two addresses of a name (RFC 8305, section 5).
const STAGGER: Span = Span::from_millis(250);

/// How long to wait for a connection to a name. If it is made from a [`Duration`], the first lookup
/// of a name may take up to 12 s more.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimit {
    /// The limit for all addresses, and for the lookup if that has no limit of its own.
    in_all: Duration,
    /// Whether the first lookup of a name may take longer.
    after_lookup: bool,
}

impl TimeLimit {
    /// Returns a limit that includes the first lookup of a name.
    #[must_use]
    pub const fn strict(in_all: Duration) -> Self {
        Self {
            in_all,
            after_lookup: false,
        }
    }
}

impl From<Duration> for TimeLimit {
    fn from(in_all: Duration) -> Self {
        Self {
            in_all,
            after_lookup: true,
        }
    }
}

/// The names of this process, and their last known addresses. Clones share them.
#[derive(Clone)]
pub(crate) struct Names(Arc<Shared>);

struct Shared {
    look_up: Box<LookUp>,
    entries: Mutex<VecMap<String, Entry>>,
}

#[derive(Default)]
struct Entry {
    /// The last known addresses. The one that was reached last is the first.
    known: Vec<SocketAddr>,
    /// The time of the lookup that found them.
    found: Time,
    /// The start of the current lookup, and everyone who waits for it.
    asked: Time,
    waiting: Vec<Waiting>,
}

/// Replaces the addresses of a name, and keeps the order of those that remain.
pub(crate) fn renew(known: &mut Vec<SocketAddr>, found: &[SocketAddr]) {
    known.retain(|address| found.contains(address));
    for address in found {
        if !known.contains(address) {
            known.push(*address);
        }
    }
}

impl Names {
    /// Returns the names that the operating system's resolver knows.
    pub(crate) fn of_system() -> Self {
        static SYSTEM: LazyLock<Names> = LazyLock::new(|| Names::new(resolve));
        SYSTEM.clone()
    }

    /// Looks names up with a function, which may block.
    pub(crate) fn new(look_up: impl Fn(&str) -> Found + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared {
            look_up: Box::new(look_up),
            entries: Mutex::default(),
        }))
    }

    /// Looks a name up, without blocking. Everyone who asks for it meanwhile gets the same result. Returns the time at
    /// which the lookup started.
    ///
    /// # Errors
    ///
    /// Returns an error, and never calls `then`, if no thread can be started.
    pub(crate) fn look_up(
        &self,
        name: &str,
        then: impl FnOnce(Found) + Send + 'static,
    ) -> Result<Time, LookupError> {
        let mut entries = lock(&self.0.entries);
        let entry = entries.get_or_default(name.to_string());
        if entry.waiting.is_empty() {
            let names = self.clone();
            let name = name.to_string();
            spawn("raft-resolver", move || names.ask(&name)).map_err(|error| {
                LookupError::Failed(format!("cannot start a thread to resolve a name: {error}"))
            })?;
            entry.asked = clock::now();
        }
        entry.waiting.push(Box::new(then));
        Ok(entry.asked)
    }

    /// Looks a name up, and tells everyone who waits for it.
    fn ask(&self, name: &str) {
        let found = (self.0.look_up)(name).and_then(|found| match found[..] {
            [] => Err(LookupError::Failed(format!(
                "cannot resolve {name}: it has no address"
            ))),
            [..] => Ok(found),
        });
        let mut entries = lock(&self.0.entries);
        let entry = entries.get_or_default(name.to_string());
        match &found {
            Ok(found) => {
                renew(&mut entry.known, found);
                entry.found = clock::now();
            }
            Err(LookupError::NoSuchName(_)) => entry.known.clear(),
            Err(LookupError::Failed(_)) => {}
        }
        let waiting = core::mem::take(&mut entry.waiting);
        if entry.known.is_empty() {
            entries.remove(name);
        }
        drop(entries);
        for then in waiting {
            then(found.clone());
        }
    }

    /// Returns the last known addresses of a name, and when a lookup found them.
    fn known(&self, name: &str) -> (Vec<SocketAddr>, Time) {
        let entries = lock(&self.0.entries);
        let entry = entries.get(name);
        entry.map_or((Vec::new(), Time(0)), |entry| {
            (entry.known.clone(), entry.found)
        })
    }

    /// Records where a name was reached: this address is the first to be tried next time.
    fn reached(&self, name: &str, address: SocketAddr) {
        if let Some(entry) = lock(&self.0.entries).get_mut(name)
            && let Some(place) = entry.known.iter().position(|known| *known == address)
        {
            entry.known[..=place].rotate_right(1);
        }
    }

    /// Calls `attempt` for the addresses of a name until it succeeds for one of them. If an address does not answer
    /// soon, the next one is tried beside it.
    ///
    /// Blocks for about `timeout`. `attempt` receives the time that is left.
    pub(crate) fn reach<T, E>(
        &self,
        name: &str,
        timeout: TimeLimit,
        attempt: impl Fn(SocketAddr, Duration) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        if let Ok(address) = name.parse() {
            return attempt(address, timeout.in_all);
        }
        let (known, found_at) = self.known(name);
        let (sender, events) = unbounded();
        let found = sender.clone();
        let asked = self.look_up(name, move |addresses| {
            let _ = found.send(Event::Found(addresses));
        });
        let now = clock::now();
        let in_all = Span::from(timeout.in_all);
        let asked = asked.map_err(io::Error::other)?;
        let mut fall_back_at = now + Span(in_all.0 / 2);
        if now < found_at + RECENT {
            fall_back_at = fall_back_at.min(asked + LOOKUP_PATIENCE);
        }
        let after_lookup = (timeout.after_lookup && known.is_empty()).then_some(in_all);
        let until = now + after_lookup.map_or(in_all, |_| Span::from(FIRST_LOOKUP_MAX));
        let race = Race {
            attempt: Arc::new(attempt),
            sender,
            until,
            after_lookup,
            untried: VecDeque::new(),
            tried: Vec::new(),
            running: 0,
            next_at: Time(0),
            fall_back: Some((fall_back_at, known)),
            failure: None,
        };
        let (address, reached) = race.run(&events)?;
        self.reached(name, address);
        Ok(reached)
    }
}

/// Attempts to reach several addresses, each on a thread of its own.
struct Race<A, T, E> {
    attempt: Arc<A>,
    sender: Sender<Event<T, E>>,
    /// The end of the caller's timeout.
    until: Time,
    /// How long the attempts may take from the end of the lookup on, if that has a limit of its own.
    after_lookup: Option<Span>,
    untried: VecDeque<SocketAddr>,
    tried: Vec<SocketAddr>,
    running: usize,
    /// The time at which the next address is tried, although another attempt is running.
    next_at: Time,
    /// The last known addresses, and when to use them; `None` after the lookup has ended.
    fall_back: Option<(Time, Vec<SocketAddr>)>,
    failure: Option<E>,
}

enum Event<T, E> {
    Found(Found),
    Ended(SocketAddr, Result<T, E>),
}

impl<A, T, E> Race<A, T, E>
where
    A: Fn(SocketAddr, Duration) -> Result<T, E> + Send + Sync + 'static,
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    fn run(mut self, events: &Receiver<Event<T, E>>) -> Result<(SocketAddr, T), E> {
        loop {
            let now = clock::now();
            let wake = self.start_due(now);
            // Running attempts end on their own when the time is over, and know best why they failed.
            let is_over =
                now >= self.until || (self.fall_back.is_none() && self.untried.is_empty());
            if self.running == 0 && is_over {
                let silent =
                    || io::Error::new(ErrorKind::TimedOut, "the name server does not answer");
                return Err(self.failure.unwrap_or_else(|| silent().into()));
            }
            let event = match wake {
                Some(at) => events.recv_timeout(Duration::from(at - now)).ok(),
                None => events.recv().ok(),
            };
            match event {
                // Attempts that have begun at former addresses are dropped.
                Some(Event::Found(Err(error @ LookupError::NoSuchName(_)))) => {
                    return Err(io::Error::other(error).into());
                }
                Some(Event::Found(found)) => self.found(found),
                Some(Event::Ended(address, Ok(reached))) => return Ok((address, reached)),
                Some(Event::Ended(_, Err(error))) => {
                    self.running -= 1;
                    self.failure = Some(error);
                }
                None => {}
            }
        }
    }

    /// Starts the attempts that are due. Returns when to look again, even without an event.
    fn start_due(&mut self, now: Time) -> Option<Time> {
        if now >= self.until {
            return None;
        }
        if let Some((at, known)) = &mut self.fall_back
            && now >= *at
        {
            let known = core::mem::take(known);
            self.queue(&known);
        }
        if self.running == 0 || now >= self.next_at {
            self.start_next(now);
        }
        let next = (!self.untried.is_empty()).then_some(self.next_at);
        let fall_back = self.fall_back.as_ref();
        let fall_back = fall_back.and_then(|(at, known)| (!known.is_empty()).then_some(*at));
        let due = next.into_iter().chain(fall_back).min();
        Some(due.unwrap_or(self.until).min(self.until))
    }

    fn queue(&mut self, addresses: &[SocketAddr]) {
        for address in addresses {
            if !self.tried.contains(address) && !self.untried.contains(address) {
                self.untried.push_back(*address);
            }
        }
    }

    fn found(&mut self, found: Found) {
        if let Some(span) = self.after_lookup.take() {
            self.until = clock::now() + span;
        }
        let known = self
            .fall_back
            .take()
            .map_or_else(Vec::new, |(_, known)| known);
        match found {
            Ok(mut found) => {
                // Former addresses may have been queued while the name server was slow.
                self.untried.clear();
                // Begin with the address that was reached last.
                sort_by_key(&mut found, |address| known.first() != Some(address));
                self.queue(&found);
            }
            Err(error) => {
                self.queue(&known);
                self.failure.get_or_insert(io::Error::other(error).into());
            }
        }
    }

    fn start_next(&mut self, now: Time) {
        let Some(address) = self.untried.pop_front() else {
            return;
        };
        // All addresses get a turn, however short the time is.
        let others = u64::try_from(self.untried.len()).unwrap_or(u64::MAX);
        let left = self.until - now;
        self.next_at = now + Span(left.0 / (others + 1)).min(STAGGER);
        self.tried.push(address);
        self.running += 1;
        let attempt = Arc::clone(&self.attempt);
        let sender = self.sender.clone();
        let work = move || {
            let ended = attempt(address, Duration::from(left));
            let _ = sender.send(Event::Ended(address, ended));
        };
        if let Err(error) = spawn("raft-connect", work) {
            let _ = self.sender.send(Event::Ended(address, Err(error.into())));
        }
    }
}

#[cfg(test)]
#[path = "dns_tests.rs"]
mod tests;
