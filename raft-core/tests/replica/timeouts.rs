//! Requests with the timeouts that `Options::set_election_timeout` chooses.

use raft_core::{Body, Options, RequestId, Span};

use super::journal::Journal;
use super::subject::{Subject, replies, sent};

/// Regression: from 5 s on, a request ended after one election timeout, which is also the time
/// after which it is repeated. So one lost message failed a read under a healthy leader.
#[test]
fn a_lost_read_is_repeated_before_it_fails() {
    for millis in [250, 2_000, 5_000, 20_000] {
        let timeout = Span::from_millis(millis);
        let mut options = Options::default();
        options.set_election_timeout(timeout);
        let mut subject = Subject::follower(options, Journal::default());
        subject.act(|replica, at| replica.query(at, RequestId(1), ()));

        let outputs = subject.follow_for(timeout.times(2));
        let is_repeated = sent(&outputs)
            .iter()
            .any(|(_, _, body)| matches!(body, Body::ForwardRead { .. }));
        assert!(is_repeated, "{millis} ms: {:?}", replies(&outputs));
        assert_eq!(replies(&outputs), [], "{millis} ms");
    }
}
