//! A limit for repeated log lines: each reason is logged once, and again only after a long time.
//!
//! A rejected node, for example, retries every second for as long as its own cluster waits for replies.

use std::net::IpAddr;

use raft_core::collections::VecMap;
use raft_core::{Span, Time};

/// Time after which the same reason is logged again.
const AGAIN_AFTER: Span = Span(600_000_000_000);
/// Maximum number of remembered reasons. There are a few for each peer, unless something abuses the port.
const REMEMBERED_MAX: usize = 256;

/// A limit for repeated log lines: a text about an address is logged once in ten minutes.
#[derive(Debug, Default)]
pub struct LogLimit {
    told: VecMap<(Option<IpAddr>, String), Time>,
}

impl LogLimit {
    /// Returns whether a reason has not been logged recently, and records it as logged.
    pub fn allows(&mut self, from: Option<IpAddr>, why: String, now: Time) -> bool {
        self.told.retain(|_, since| now < *since + AGAIN_AFTER);
        if self.told.contains_key(&(from, why.clone())) {
            return false;
        }
        if self.told.len() >= REMEMBERED_MAX
            && let Some(oldest) = self.told.iter().min_by_key(|(_, since)| **since)
        {
            let oldest = oldest.0.clone();
            self.told.remove(&oldest);
        }
        self.told.insert((from, why), now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn ip(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, last]))
    }

    #[test]
    fn a_refused_peer_that_retries_each_second_is_logged_every_ten_minutes() {
        let mut limit = LogLimit::default();
        let mut is_logged =
            |at: u64, from, why: &str| limit.allows(from, why.to_string(), Time(at * SECOND));
        let logged = (0..1_200).filter(|at| is_logged(*at, ip(1), "expected store a"));
        assert_eq!(logged.collect::<Vec<_>>(), [0, 600]);
        for (at, why, expected, case) in [
            (1_200, "expected store a", true, "another address"),
            (1_201, "expected store b", true, "another reason"),
            (1_202, "expected store a", false, "a repetition"),
        ] {
            assert_eq!(is_logged(at, ip(2), why), expected, "{case}");
        }
    }

    #[test]
    fn the_number_of_remembered_refusals_is_bounded() {
        let mut limit = LogLimit::default();
        for at in 0..1_000 {
            assert!(limit.allows(ip(1), at.to_string(), Time(at)));
        }
        assert_eq!(limit.told.len(), REMEMBERED_MAX);
        assert!(!limit.allows(ip(1), "999".to_string(), Time(1_000)));
        assert!(limit.allows(ip(1), "0".to_string(), Time(1_000)));
    }
}
