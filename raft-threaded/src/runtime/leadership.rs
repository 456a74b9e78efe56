//! Reports of leadership to programs that act only on the leader.
//!
//! Read first: [`Leadership`], which decides when a node may act.
//!
//! Invariant: a report takes the same memory however slowly its receiver is, and never blocks the server.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use raft_core::replica::{Replica, StateMachine};
use raft_core::{Leadership, Term, Time};

use crate::os::clock;
use crate::threads::serving::{Service, WOULD_DEADLOCK};
use crate::threads::slot::Slot;

/// How long a leader that stops keeps running after it transferred leadership: a few heartbeats.
pub(crate) const GOODBYE: Duration = Duration::from_millis(150);

/// The latest report to one receiver.
#[derive(Debug, Default)]
struct Report {
    /// `None` until the server has handled the request for reports.
    state: Option<Leadership>,
    /// The end of the token. It is extended without a new state.
    until: Option<Time>,
    is_over: bool,
}

impl Report {
    /// Returns the state at a time, which may be past the end of the token.
    fn at(&self, now: Time) -> Option<Leadership> {
        let leads = self.until.is_some_and(|until| now < until);
        self.state.map(|mut state| {
            state.token = state.token.filter(|_| leads);
            state
        })
    }

    /// Returns the next state for a receiver that knows `known`, or `Some(None)` at the end.
    fn next(&self, now: Time, known: Option<Leadership>) -> Option<Option<Leadership>> {
        let news = self.at(now).and_then(|state| state.report_after(known));
        news.map(Some).or(self.is_over.then_some(None))
    }

    /// Replaces the state. Returns whether the receiver has to be woken. Without a new state, this is so if the token
    /// had ended and is extended only now, because the receiver may have seen its end.
    fn update(&mut self, now: Time, state: Leadership, until: Option<Time>) -> bool {
        let before = (self.state, self.at(now));
        self.state = Some(state);
        self.until = until;
        (self.state, self.at(now)) != before
    }
}

/// Changes of role, term and leader, as one server sees them.
///
/// Created by [`Server::leadership`](crate::Server::leadership).
pub struct LeadershipEvents {
    pub(crate) service: Service,
    report: Arc<Slot<Report>>,
    known: Option<Leadership>,
}

impl fmt::Debug for LeadershipEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut events = f.debug_struct("LeadershipEvents");
        events.field("known", &self.known).finish_non_exhaustive()
    }
}

impl LeadershipEvents {
    /// Waits for the next change, on any executor. Returns the present state first, and `None` once the server has
    /// stopped.
    ///
    /// If several changes happened since the last call, only the latest state is returned. But between two different
    /// tokens there is always a state without one. A call that is cancelled loses no change.
    pub async fn next(&mut self) -> Option<Leadership> {
        let known = self.known;
        let next = |report: &mut Report| report.next(clock::now(), known);
        let next = poll_fn(|context| self.report.poll(context, next)).await;
        self.known = next.or(known);
        next
    }

    /// Blocks the thread until the next change, as [`LeadershipEvents::next`].
    ///
    /// # Panics
    ///
    /// In a callback or in the state machine of this server, where it would wait forever.
    pub fn wait(&mut self) -> Option<Leadership> {
        assert!(!self.service.would_deadlock(), "{WOULD_DEADLOCK}");
        let known = self.known;
        let next = self.report.wait(|report| report.next(clock::now(), known));
        self.known = next.or(known);
        next
    }

    /// Returns the fencing token if the server's node leads at this moment, see [`Leadership::token`]. Call this before
    /// each step of a job: with leases, it checks the clock, so it notices that the process was paused.
    ///
    /// After it has returned `None`, the return of a token is a change, even if the token is the same. It never waits, so
    /// a new receiver has no token until the server has sent its first state: call [`wait`](Self::wait) or `next` first.
    pub fn token(&mut self) -> Option<Term> {
        let state = self.report.look(|report| report.at(clock::now()));
        let token = state.and_then(|state| state.token);
        if token.is_none()
            && let Some(known) = &mut self.known
        {
            known.token = None;
        }
        token
    }
}

/// The server's end of one receiver's reports.
pub(crate) struct Subscriber(Arc<Slot<Report>>);

impl Subscriber {
    /// Returns false if the receiver was dropped.
    fn report(&self, state: Leadership, until: Option<Time>) -> bool {
        // The clock is read under the lock, so after every time at which the receiver looked.
        let is_new = |report: &mut Report| report.update(clock::now(), state, until);
        if self.0.look(is_new) {
            self.0.change(|_| ());
        }
        Arc::strong_count(&self.0) > 1
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.0.change(|report| {
            report.until = None;
            report.is_over = true;
        });
    }
}

/// Creates the two ends of a receiver.
pub(crate) fn reports() -> (Subscriber, LeadershipEvents) {
    let report = Arc::new(Slot::new(Report::default()));
    let events = LeadershipEvents {
        service: Service::default(),
        report: Arc::clone(&report),
        known: None,
    };
    (Subscriber(report), events)
}

/// The receivers of a server.
#[derive(Default)]
pub(crate) struct Subscribers {
    all: Vec<Subscriber>,
    /// The end of the token that was reported last.
    until: Option<Time>,
}

impl Subscribers {
    pub(crate) fn add(&mut self, subscriber: Subscriber) {
        self.all.push(subscriber);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Reports the present state to all receivers. Call this before messages are sent, because the leader gives up its
    /// token together with the message that lets another node take over.
    pub(crate) fn report<S: StateMachine>(&mut self, now: Time, replica: &Replica<S>) {
        if self.all.is_empty() {
            return;
        }
        let state = replica.leadership(now);
        self.until = replica.leads_until().filter(|_| state.token.is_some());
        self.all
            .retain(|subscriber| subscriber.report(state, self.until));
    }

    /// Returns when the token has to be withdrawn unless it is extended.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.until.filter(|_| !self.all.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Configuration, Node, Options, Restored};

    use super::*;

    /// Returns the state of a node with this token.
    fn state(token: Option<u64>) -> Leadership {
        let identity = crate::fixtures::identity(1);
        let restored = Restored::new(identity, Configuration::of_voters([identity.member]));
        let node = Node::new(Time(0), Options::default(), restored, 0).unwrap();
        let mut state = node.leadership(Time(0));
        state.token = token.map(Term);
        state
    }

    /// Otherwise a job that stopped at the end of the lease would not start again, although its node still leads.
    #[test]
    fn extending_an_expired_token_wakes_its_receiver() {
        let leads = state(Some(3));
        let idle = state(None);
        let mut report = Report::default();
        assert!(report.update(Time(0), leads, Some(Time(10))));
        assert_eq!(report.next(Time(5), None), Some(Some(leads)));
        let is_new = report.update(Time(6), leads, Some(Time(20)));
        assert!(!is_new, "nothing new");
        assert_eq!(report.next(Time(19), Some(leads)), None);
        assert_eq!(report.next(Time(20), Some(leads)), Some(Some(idle)));
        assert!(report.update(Time(21), leads, Some(Time(30))));
        assert_eq!(report.next(Time(22), Some(idle)), Some(Some(leads)));
    }

    /// A receiver that waits does not look at the clock, so the server has to wake it.
    #[test]
    fn a_receiver_is_woken_at_the_end_of_a_token() {
        let mut report = Report::default();
        report.update(Time(0), state(Some(3)), Some(Time(10)));
        assert!(report.update(Time(10), state(None), None));
    }

    #[test]
    fn stopping_the_server_ends_the_token_first() {
        let (subscriber, mut events) = reports();
        let leads = state(Some(3));
        let idle = state(None);
        assert!(subscriber.report(leads, Some(Time(u64::MAX))));
        assert_eq!(events.token(), Some(Term(3)));
        assert_eq!(events.wait(), Some(leads));
        drop(subscriber);
        assert_eq!(events.wait(), Some(idle));
        assert_eq!([events.wait(), events.wait()], [None; 2]);
        assert_eq!(events.token(), None);
    }

    #[test]
    fn a_dropped_receiver_is_forgotten() {
        let (subscriber, events) = reports();
        assert!(subscriber.report(state(None), None));
        drop(events);
        assert!(!subscriber.report(state(None), None));
    }
}
