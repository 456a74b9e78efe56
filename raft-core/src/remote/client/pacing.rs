//! Spreads out the retries of a client of hosts while many of its requests keep failing.
//!
//! With the usual pauses, requests to 10,000 groups without leaders would make 150,000 attempts a second at three hosts. These
//! would have no time left for the elections.
//!
//! Invariant: no pause is lengthened beyond the time for which its own request has been failing. So a short failure of one group
//! stays short, however many others are down.

use crate::collections::IdMap;
use crate::{RequestId, Span, Time};

/// The longest pause grows by this time for each failing request. So all together make one to two thousand rounds a second.
const PAUSE_EACH: Span = Span::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The requests that have failed at all hosts, and when they first did.
    failing: IdMap<RequestId, Time>,
}

impl Pacing {
    /// Returns the least pause of a request that has failed at all hosts. It leaves time for more attempts before `until`.
    /// Called after each such round. The request counts as failing from the first call until it ends.
    pub(super) fn pause(&mut self, id: RequestId, now: Time, until: Time, random: u64) -> Span {
        let since = *self.failing.get_or_insert_with(id, || now);
        let for_all = PAUSE_EACH.times(self.failing.len() as u64).0;
        let failing_for = now.0 - since.0;
        let time_left = until.0.saturating_sub(now.0);
        let longest = for_all.min(failing_for).min(time_left / 2);

        // The pause lies between half of that and all of it, so that requests which failed together do not return together.
        Span(longest - random % (longest / 2 + 1))
    }

    /// Stops counting a request as failing.
    pub(super) fn ended(&mut self, id: RequestId) {
        self.failing.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::GroupId;
    use crate::remote::client::Client;
    use crate::remote::client::interface::{ClientInput, ClientOptions, ClientOutput, LinkError};
    use crate::remote::client::task::Task;

    fn at(millis: u64) -> Time {
        Time(0) + Span::from_millis(millis)
    }

    /// Runs a client whose host is down, and returns the number of retries in that time.
    fn retries_during(client: &mut Client, millis: core::ops::Range<u64>) -> u64 {
        let before = client.retries();
        for now in millis.step_by(10).map(at) {
            let mut outputs = Vec::new();
            client.handle(now, ClientInput::Tick);
            client.drain(&mut outputs);
            for output in outputs {
                if let ClientOutput::Connect(link, _) = output {
                    client.handle(now, ClientInput::Closed(link, LinkError::Ended));
                }
            }
        }
        client.retries() - before
    }

    /// A client wrote to 2,000 new groups on slow hosts. Its retries kept them from electing leaders, and the writes timed out.
    #[test]
    fn thousands_of_failing_groups_are_retried_at_a_limited_rate() {
        let mut client = Client::new(ClientOptions::new(["a:1"]), 0).unwrap();
        for group in (0..2_000).map(GroupId) {
            client.ask(
                at(0),
                Some(group),
                Task::position(),
                Span::from_millis(10_000),
            );
        }
        retries_during(&mut client, 0..4_000);
        let rate = retries_during(&mut client, 4_000..6_000) / 2;
        assert!((1_000..2_000).contains(&rate), "{rate} retries a second");
        retries_during(&mut client, 6_000..10_020);
        assert!(client.pacing.failing.is_empty());
    }

    #[test]
    fn a_request_that_has_just_begun_to_fail_does_not_pause_for_the_others() {
        let mut pacing = Pacing::default();
        let mut pause = |id, millis| pacing.pause(RequestId(id), at(millis), Time::NEVER, 0);
        for id in 1..2_000 {
            pause(id, 0);
        }
        assert_eq!(pause(0, 9_000), Span(0));
        assert_eq!(pause(0, 9_010), Span::from_millis(10));
        assert_eq!(pause(1, 9_010), Span::from_millis(2_000));
    }
}
