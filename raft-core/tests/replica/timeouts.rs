//! Requests with the timeouts that `Options::set_election_timeout` chooses.

use raft_core::{Body, Index, Options, RequestId, Span};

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

/// Only the first read of a boot is sure to be repeated after one election timeout. `options.md` of
/// `raft-threaded` names the limit that follows for `raft-kv`, whose request timeout stays at 5 s.
#[test]
fn a_later_lost_read_needs_a_request_timeout_above_two_election_timeouts() {
    for (millis, keeps_default, is_repeated) in [
        (2_400, true, true),
        (2_500, true, false),
        (2_500, false, true),
        (20_000, false, true),
    ] {
        let mut options = Options::default();
        options.set_election_timeout(Span::from_millis(millis));
        if keeps_default {
            options.request_timeout = Options::default().request_timeout;
        }
        let mut subject = Subject::follower(options, Journal::default());
        let outputs = subject.act(|replica, at| replica.query(at, RequestId(1), ()));
        let (leader, session, _) = sent(&outputs)[0];
        let index = Some(Index(0));
        subject.receive(leader, session, Body::ForwardReadReply { index });
        subject.follow_for(options.election_timeout.times(2));

        subject.act(|replica, at| replica.query(at, RequestId(2), ()));
        let outputs = subject.follow_for(options.request_timeout);
        let found = sent(&outputs)
            .iter()
            .any(|(_, _, body)| matches!(body, Body::ForwardRead { .. }));
        assert_eq!(found, is_repeated, "{millis} ms, {keeps_default}");
    }
}
