//! Log lines about rejected connections: each reason is logged once, and again only after a long time.
//!
//! A rejected node retries every second for as long as its own cluster waits for replies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use raft_core::{Refusal, Span, Time};

use crate::base::advice::Advised;

use super::incoming::IncomingError;
use crate::transport::handshake::HelloError;

/// Time after which the same reason is logged again.
const AGAIN_AFTER: Span = Span(600_000_000_000);
/// Maximum number of remembered reasons. There are a few for each peer, unless something abuses the port.
const REMEMBERED_MAX: usize = 256;

/// The reasons that were logged, by address and text, with their times.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    told: BTreeMap<(Option<IpAddr>, String), Time>,
}

impl Refusals {
    /// Returns whether a reason has not been logged recently, and records it as logged.
    pub(crate) fn is_news(&mut self, from: Option<IpAddr>, why: String, now: Time) -> bool {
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

/// Returns how to count a connection that ended with this error; `None` if that can happen in normal operation.
pub(super) const fn refusal(error: &IncomingError) -> Option<Refusal> {
    match error {
        IncomingError::Hello(HelloError::Cluster { .. }) => Some(Refusal::Foreign),
        IncomingError::Hello(HelloError::Misaddressed { .. }) => Some(Refusal::Misaddressed),
        IncomingError::Hello(
            HelloError::NotAPeer
            | HelloError::Encrypted
            | HelloError::Version { .. }
            | HelloError::Malformed(_)
            | HelloError::NoCluster,
        )
        | IncomingError::Frame(_)
        | IncomingError::TooLong(_)
        | IncomingError::Damaged
        | IncomingError::Decode(_)
        | IncomingError::Unsafe(_)
        | IncomingError::Distrusted(_)
        | IncomingError::Nameless
        | IncomingError::Refused(_)
        | IncomingError::Certificate(_)
        | IncomingError::Twins(..)
        | IncomingError::Copy(_)
        | IncomingError::Impostor { .. } => Some(Refusal::Malformed),
        IncomingError::Closed
        | IncomingError::Told
        | IncomingError::Silent
        | IncomingError::Io(_) => None,
    }
}

/// Returns advice for operators of both ends.
pub(crate) fn advice(error: &IncomingError) -> String {
    let advice = match error {
        IncomingError::Hello(HelloError::Misaddressed { wanted, found })
            if wanted.node == found.node =>
        {
            return format!(
                "this node was reset or created again; its old cluster stops connecting automatically if the node \
                 was detached there, and otherwise after {}",
                Advised::Detach
            );
        }
        IncomingError::Hello(HelloError::Misaddressed { .. }) => {
            return format!(
                "an address in its configuration is wrong: {} lists them, {} corrects one",
                Advised::Members,
                Advised::Move
            );
        }
        IncomingError::Hello(HelloError::Cluster { .. }) => {
            return format!(
                "use separate addresses for each cluster; {} and {} move a node to another cluster",
                Advised::Reset,
                Advised::Attach
            );
        }
        IncomingError::Hello(HelloError::NotAPeer) | IncomingError::Frame(_) => {
            "use the client address for clients"
        }
        IncomingError::TooLong(_) => "give all nodes the same limit for commands",
        IncomingError::Damaged => {
            "nothing, unless it persists: then test the network and the memory of both machines"
        }
        IncomingError::Hello(HelloError::Encrypted) | IncomingError::Unsafe(_) => {
            "use TLS on all nodes of a cluster, with certificates of one authority, or on none"
        }
        IncomingError::Nameless => {
            "use the client address for clients and commands; a node needs its own certificate"
        }
        IncomingError::Distrusted(_) => {
            "renew the certificate of the node that it belongs to; all nodes need certificates of one authority"
        }
        IncomingError::Refused(_) => {
            "compare the certificates in the status of both nodes: one has expired, or they have different authorities"
        }
        IncomingError::Copy(_) => "stop the connecting process, and delete its data folder",
        IncomingError::Twins(..) => {
            "a data folder was copied: stop the process that was started on the copy, and delete the copy"
        }
        IncomingError::Certificate(_) => {
            "give each node its own certificate, valid for raft-node-ID"
        }
        IncomingError::Hello(HelloError::Version { .. }) => "run the same version on all nodes",
        IncomingError::Hello(HelloError::Malformed(_) | HelloError::NoCluster)
        | IncomingError::Decode(_)
        | IncomingError::Impostor { .. }
        | IncomingError::Closed
        | IncomingError::Told
        | IncomingError::Silent
        | IncomingError::Io(_) => "nothing, unless it persists: then find what connects here",
    };
    advice.to_string()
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
        let mut refusals = Refusals::default();
        let mut is_logged =
            |at: u64, from, why: &str| refusals.is_news(from, why.to_string(), Time(at * SECOND));
        let logged = (0..1_200).filter(|at| is_logged(*at, ip(1), "expected store a"));
        assert_eq!(logged.collect::<Vec<_>>(), [0, 600]);
        assert!(
            is_logged(1_200, ip(2), "expected store a"),
            "another address"
        );
        assert!(
            is_logged(1_201, ip(2), "expected store b"),
            "another reason"
        );
        assert!(!is_logged(1_202, ip(2), "expected store a"));
    }

    #[test]
    fn the_number_of_remembered_refusals_is_bounded() {
        let mut refusals = Refusals::default();
        for at in 0..1_000 {
            assert!(refusals.is_news(ip(1), at.to_string(), Time(at)));
        }
        assert_eq!(refusals.told.len(), REMEMBERED_MAX);
        assert!(!refusals.is_news(ip(1), "999".to_string(), Time(1_000)));
        assert!(refusals.is_news(ip(1), "0".to_string(), Time(1_000)));
    }
}
