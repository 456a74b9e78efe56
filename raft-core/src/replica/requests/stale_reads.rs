//! Reads from the state of a single node, which may be stale.

use crate::types::{Span, Time};

use crate::replica::{Replica, StateMachine};

/// A reply from the state of a single node, which may be behind others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale<R> {
    /// The state machine's reply.
    pub reply: R,
    /// Age of the state: the time since the leader was known to have committed nothing newer, as defined by
    /// [`Node::staleness`](crate::Node::staleness), in the driver's unit. `None` while it is unknown.
    pub age: Option<Span>,
}

impl<S: StateMachine> Replica<S> {
    /// Answers a query immediately from the entries that this node has applied, and returns the age of that state. Do
    /// not pass the reply on while the state [is wrong](Replica::is_wrong).
    ///
    /// ```
    /// # use raft_core::replica::{Replica, Serde, StateMachine};
    /// # use raft_core::Time;
    /// # fn ask<S: StateMachine<Query = ()>>(replica: &Replica<S>, now: Time) {
    /// let stale = replica.query_stale(now, &());
    /// match stale.age {
    ///     Some(age) => { /* the state is at most `age` old, as far as this node's leader knew */ }
    ///     None => { /* the age is unknown */ }
    /// }
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// While a [`Task`](crate::replica::Task) has the state machine.
    #[must_use]
    pub fn query_stale(&self, at: Time, query: &S::Query) -> Stale<S::Reply> {
        Stale {
            reply: self.machine().query_at(query, self.clock(at)),
            age: self.staleness(at),
        }
    }

    /// Returns the age of the state that this node has applied, as [`Node::staleness`](crate::Node::staleness).
    #[must_use]
    pub fn staleness(&self, at: Time) -> Option<Span> {
        self.node.staleness(at)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::vec::Vec;

    use super::Stale;
    use crate::action::Action;
    use crate::event::{Consistency, Event, Input};
    use crate::node::tests::first_of;
    use crate::options::Options;
    use crate::replica::{Applied, Output, Replica, Serde, StateMachine};
    use crate::types::{RequestId, Span, Time};

    pub(crate) struct Counter(pub(crate) u64);

    impl StateMachine for Counter {
        type Command = Serde<u64>;
        type Query = ();
        type Reply = u64;
        type Image = Serde<u64>;

        fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
            self.0 += entry.command.0;
            self.0
        }

        fn query(&self, (): &()) -> u64 {
            self.0
        }

        fn image(&self) -> Serde<u64> {
            Serde(self.0)
        }

        fn restore(&mut self, image: Serde<u64>) {
            self.0 = image.0;
        }
    }

    /// Drains a cluster of one node whose disk is immediately durable, and returns the replies.
    fn drain(replica: &mut Replica<Counter>, at: Time) -> Vec<(RequestId, u64)> {
        let (mut replies, mut outputs) = (Vec::new(), Vec::new());
        loop {
            replica.drain(&mut outputs);
            if outputs.is_empty() {
                return replies;
            }
            for output in outputs.drain(..) {
                if let Output::Reply { request, result } = output {
                    replies.push((request, result.expect("nothing is refused")));
                } else if let Output::Action(Action::Persist(persist)) = output {
                    let (store, boot, id) = (persist.store, persist.boot, persist.id);
                    let input = Input::Persisted { store, boot, id };
                    replica.handle(Event { at, input });
                }
            }
        }
    }

    #[test]
    fn a_stale_query_is_answered_at_once_with_its_age() {
        let options = Options {
            lease_promise: Span::from_millis(100),
            ..Options::default()
        };

        let mut now = Time(1);
        let replica = Replica::new(now, options, first_of(1), Counter(0));
        let mut replica = replica.expect("the options are legal");
        let unknown = Stale {
            reply: 0,
            age: None,
        };
        assert_eq!(replica.query_stale(now, &()), unknown);

        let input = Input::Campaign;
        replica.handle(Event { at: now, input });
        drain(&mut replica, now);
        replica.propose(now, RequestId(1), &Serde(5));
        assert_eq!(drain(&mut replica, now), [(RequestId(1), 5)]);
        replica.query_with(now, RequestId(2), Consistency::Lease, ());
        assert_eq!(drain(&mut replica, now), [(RequestId(2), 5)]);

        // A leader knows that it is up to date from one heartbeat to the next.
        now = replica.next_deadline().expect("it runs");
        let input = Input::Tick;
        replica.handle(Event { at: now, input });
        drain(&mut replica, now);
        let age = replica.query_stale(now + Span(7), &()).age;
        assert_eq!(age, Some(Span(7)));
    }
}
