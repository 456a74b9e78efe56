//! Holds back other writes at the leader, so that a routine on a key that they change all the time gets through.
//!
//! A routine runs on the applied state, and loses against every write that is already in the log. So after the
//! transaction of contended routines, writes wait. If it fails, nothing follows it in the log, and the next run succeeds.
//! The writes go on behind that run's transaction.
//!
//! Invariant: writes keep their order, and wait for [`HOLD_MAX`] at most.

use raft_core::{RequestId, Span, Time};
use raft_threaded::front::Request;

use super::client::Queue;
use crate::port::Requests;
use crate::store::KvStore;

/// The longest wait. It has to cover one commit, and one short routine.
const HOLD_MAX: Span = Span::from_millis(200);
/// The number of waiting writes that ends a hold. One turn submits all of them, and must not delay a heartbeat for long.
const HELD_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The queue for which writes wait, and until when at most.
    until: Option<(Queue, Time)>,
    pub(super) held: Requests,
}

impl Hold {
    /// Returns the latest end of the hold, if there is one.
    pub(super) fn until(&self) -> Option<Time> {
        self.until.map(|(_, until)| until)
    }

    pub(super) fn owner(&self) -> Option<Queue> {
        self.until.map(|(queue, _)| queue)
    }

    /// Whether a transaction of this queue can begin or end the hold. Otherwise it waits like other writes.
    pub(super) fn is_free_for(&self, queue: Queue) -> bool {
        self.owner().is_none_or(|owner| owner == queue)
    }

    /// Whether there are writes to release.
    pub(super) const fn has_work(&self) -> bool {
        self.until.is_none() && !self.held.is_empty()
    }

    pub(super) const fn end(&mut self) {
        self.until = None;
    }

    /// Takes writes out of the requests of a turn, or returns them, and adds a transaction of contended routines.
    pub(super) fn pass(
        &mut self,
        requests: &mut Requests,
        contended: Option<(Queue, (RequestId, Request<KvStore>))>,
        now: Time,
    ) {
        let was_holding = self.until.is_some() || !self.held.is_empty();
        if was_holding {
            let writes = requests.extract_if(.., |(_, request)| {
                matches!(request, Request::Propose(_) | Request::ProposeIn(..))
            });
            self.held.extend(writes);
            let has_room = self.held.len() < HELD_MAX;
            self.until = self.until.filter(|(_, until)| now < *until && has_room);
        }
        if let Some((queue, transaction)) = contended {
            requests.push(transaction);
            self.until = (!was_holding).then_some((queue, now + HOLD_MAX));
        }
        if self.has_work() {
            requests.append(&mut self.held);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::KvCommand;

    #[test]
    fn a_flood_of_writes_ends_a_hold() {
        let write = |id: usize| (RequestId(id as u64), Request::Propose(KvCommand::FlushAll));
        let mut hold = Hold::default();
        let contended = (Queue::Long, write(0));
        hold.pass(&mut Vec::new(), Some(contended), Time(0));

        let mut requests = Vec::from_iter((1..HELD_MAX).map(write));
        hold.pass(&mut requests, None, Time(0));
        assert!(requests.is_empty());

        requests.push(write(HELD_MAX));
        hold.pass(&mut requests, None, Time(0));
        assert_eq!(requests.len(), HELD_MAX);
        assert_eq!(hold.until(), None);
    }
}
