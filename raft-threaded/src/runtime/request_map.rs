//! Waiting clients by the id of their request.
//!
//! Request ids are consecutive, and most requests are answered roughly in order. So recent requests are stored in a
//! ring buffer, and only old ones in a map.

use std::collections::VecDeque;

use raft_core::RequestId;
use raft_core::collections::IdMap;

/// Capacity for recent requests.
const PLACES: usize = 4_096;

/// A map from request ids to waiting clients. It is fastest if requests end roughly in order.
#[derive(Debug)]
pub struct RequestMap<W> {
    /// The id of the first request in `late`.
    first: u64,
    /// Clients of recent requests. The first one is never `None`.
    late: VecDeque<Option<W>>,
    /// Clients of requests that are too old for `late`.
    early: IdMap<RequestId, W>,
}

impl<W> Default for RequestMap<W> {
    fn default() -> Self {
        Self {
            first: 0,
            late: VecDeque::new(),
            early: IdMap::new(),
        }
    }
}

impl<W> RequestMap<W> {
    /// Returns the index of a request in `late`, or `None` if the request is too old.
    fn place(&self, request: RequestId) -> Option<usize> {
        let place = request.0.checked_sub(self.first)?;
        usize::try_from(place).ok()
    }

    /// Returns the client of a request, if it still waits.
    pub fn get(&self, request: RequestId) -> Option<&W> {
        match self.place(request) {
            Some(place) => self.late.get(place)?.as_ref(),
            None => self.early.get(&request),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.late.is_empty() && self.early.is_empty()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &W> {
        self.early.values().chain(self.late.iter().flatten())
    }

    pub(crate) fn is_first_waiting(&self) -> bool {
        self.late.front().is_some_and(Option::is_some)
    }

    /// Adds a client. Its request id must be greater than all before.
    pub fn insert(&mut self, request: RequestId, waiter: W) {
        if self.late.is_empty() {
            self.first = self.first.max(request.0);
            // The ring begins at its start again, which is more likely to be in the cache.
            self.late.clear();
        }
        while self.place(request).is_some_and(|place| place >= PLACES) {
            match self.late.pop_front() {
                Some(Some(waiter)) => drop(self.early.insert(RequestId(self.first), waiter)),
                Some(None) => {}
                None => self.first = request.0 - 1,
            }
            self.first += 1;
        }
        self.late.extend(
            core::iter::repeat_with(|| None).take(
                self.place(request)
                    .unwrap_or(0)
                    .saturating_sub(self.late.len()),
            ),
        );
        assert!(
            self.place(request) == Some(self.late.len()),
            "request ids must increase"
        );
        self.late.push_back(Some(waiter));
    }

    /// Removes and returns the client of a request, if it still waits.
    pub fn remove(&mut self, request: RequestId) -> Option<W> {
        let Some(place) = self.place(request) else {
            return self.early.remove(&request);
        };
        let waiter = self.late.get_mut(place)?.take();
        while let Some(None) = self.late.front() {
            self.late.pop_front();
            self.first += 1;
        }
        waiter
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    properties! {
        /// Compares the type with a `BTreeMap`.
        fn pending_answers_match_a_plain_map(steps: Vec<(u16, u16)>) -> bool {
            let mut answers = RequestMap::default();
            let mut map = BTreeMap::new();
            let mut last = 0;
            steps.into_iter().all(|(skip, back)| {
                // Some ids belong to requests without a client here.
                last += 1 + u64::from(skip) % 5_000;
                answers.insert(RequestId(last), last);
                map.insert(RequestId(last), last);
                let asked = RequestId(last.saturating_sub(u64::from(back) % 8_000));
                let newest = (back % 3 > 0).then_some(RequestId(last));
                [Some(asked), newest]
                    .into_iter()
                    .flatten()
                    .all(|request| answers.remove(request) == map.remove(&request))
            })
        }
    }

    #[test]
    fn an_unanswered_request_does_not_grow_the_table() {
        let mut answers = RequestMap::default();
        answers.insert(RequestId(1), 'a');
        for request in 2..100_000 {
            answers.insert(RequestId(request), 'b');
            assert_eq!(answers.remove(RequestId(request)), Some('b'));
            assert!(answers.late.len() <= PLACES);
        }
        assert_eq!(answers.remove(RequestId(1)), Some('a'));
        assert_eq!(answers.remove(RequestId(1)), None);
    }
}
