//! The replies to stale reads: the check of the age of the state, and the age that `RAFT.STALE` returns.

use std::time::Duration;

use raft_core::replica::Stale;

use crate::resp::Reply;

fn age(stale: &Stale<Reply>) -> Option<Duration> {
    stale.age.map(Duration::from)
}

/// Converts an age to milliseconds, rounded up.
fn millis(age: Duration) -> u128 {
    age.as_nanos().div_ceil(1_000_000)
}

/// Returns the reply, or an error if the state is older than `age_max`.
pub(crate) fn within(age_max: Option<Duration>, stale: Stale<Reply>) -> Reply {
    let Some(age_max) = age_max else {
        return stale.reply;
    };
    let allowed = age_max.as_millis();
    let found = match age(&stale) {
        Some(age) if age <= age_max => return stale.reply,
        Some(age) => format!("this node's state is {} ms old", millis(age)),
        None => "the age of this node's state is unknown".to_string(),
    };
    Reply::Error(format!(
        "STALE {found}, and RAFT.READS allows {allowed} ms; ask another node, or allow more"
    ))
}

/// Returns the age in milliseconds, or null if it is unknown, together with the reply.
pub(crate) fn told(stale: Stale<Reply>) -> Reply {
    if let Reply::Error(_) = stale.reply {
        return stale.reply;
    }
    let age = age(&stale).map_or(Reply::Null, |age| Reply::number(millis(age)));
    Reply::Array(vec![age, stale.reply])
}

#[cfg(test)]
mod tests {
    use raft_core::Span;

    use super::*;

    fn stale(age: Option<Span>) -> Stale<Reply> {
        let reply = Reply::OK;
        Stale { reply, age }
    }

    #[test]
    fn a_state_older_than_allowed_is_refused() {
        let allowed = Some(Duration::from_millis(5));
        let young = stale(Some(Span::from_millis(5)));
        assert_eq!(within(allowed, young), Reply::OK);
        let old = stale(Some(Span(5_000_001)));
        let refused = "STALE this node's state is 6 ms old, and RAFT.READS allows 5 ms; ask another node, or allow \
                       more";
        assert_eq!(within(allowed, old), Reply::Error(refused.to_string()));
        let unknown = "STALE the age of this node's state is unknown, and RAFT.READS allows 5 ms; ask another node, \
                       or allow more";
        let unknown = Reply::Error(unknown.to_string());
        assert_eq!(within(allowed, stale(None)), unknown);
        assert_eq!(within(None, stale(None)), Reply::OK);
    }

    #[test]
    fn the_age_of_a_stale_reply_is_rounded_up() {
        let answered = |age, shown| {
            let expected = Reply::Array(vec![shown, Reply::OK]);
            assert_eq!(told(stale(age)), expected);
        };
        answered(Some(Span(0)), Reply::Integer(0));
        answered(Some(Span(1)), Reply::Integer(1));
        answered(Some(Span::from_millis(7)), Reply::Integer(7));
        answered(None, Reply::Null);
    }
}
