//! Rejected connections: how they are counted, advice for operators, and the machines that were rejected lately.

use std::net::IpAddr;

use raft_core::codec::greeting::GreetingError;
use raft_core::collections::VecMap;
use raft_core::{Refusal, Span, Time};

use super::fragments::FragmentError;
use super::incoming::IncomingError;
use crate::error::advice::Advised;
use crate::transport::handshake::HelloError;

/// Returns how to count a connection that ended with this error, and advice for operators of both ends; `None` if that can
/// happen in normal operation.
pub(super) fn refusal(error: &IncomingError) -> Option<(Refusal, String)> {
    let advice = match error {
        IncomingError::Closed
        | IncomingError::Told
        | IncomingError::Silent
        | IncomingError::Io(_) => return None,
        IncomingError::Hello(HelloError::Misaddressed { wanted, found })
            if wanted.node == found.node =>
        {
            let advice = format!(
                "this node was reset or created again; its old cluster stops connecting automatically if the node \
                 was detached there, and otherwise after {} or {}",
                Advised::Replace,
                Advised::Detach
            );
            return Some((Refusal::Misaddressed, advice));
        }
        IncomingError::Hello(HelloError::Misaddressed { .. }) => {
            let advice = format!(
                "an address in its configuration is wrong: {} lists them, {} corrects one",
                Advised::Members,
                Advised::Move
            );
            return Some((Refusal::Misaddressed, advice));
        }
        IncomingError::Hello(HelloError::Cluster { .. }) => {
            let advice = format!(
                "use separate addresses for each cluster; {} and {} move a node to another cluster",
                Advised::Reset,
                Advised::Attach
            );
            return Some((Refusal::Foreign, advice));
        }
        IncomingError::Hello(HelloError::Greeting(GreetingError::Outdated { .. })) => {
            let advice = "the page on compatibility has the steps".to_string();
            return Some((Refusal::Outdated, advice));
        }
        IncomingError::Hello(HelloError::Greeting(GreetingError::NotAPeer))
        | IncomingError::Frame(_) => "use the client address for clients",
        // No options allow so long a message, so its length is damaged.
        IncomingError::TooLong(_)
        | IncomingError::Fragment(FragmentError::TooLong { .. })
        | IncomingError::Damaged => {
            "nothing, unless it persists: then test the network and the memory of both machines"
        }
        IncomingError::Hello(HelloError::Encrypted) | IncomingError::Unsafe(_) => {
            "use TLS on all nodes of a cluster, with one secret or certificates of one authority, or on none"
        }
        IncomingError::Secret(_) => {
            "give all nodes the same secret; a running cluster gets a new one in three rounds, each on all nodes"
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
        IncomingError::Copy(_) => {
            "stop the connecting process, and set its data folder aside: it may be the newer one"
        }
        IncomingError::TwoProcesses(..) => {
            "a data folder was copied: stop the process that was started on the copy, and set the copy aside: it may have newer writes"
        }
        IncomingError::Certificate(_) => {
            "give each node its own certificate, valid for raft-node-ID"
        }
        IncomingError::Hello(HelloError::Greeting(GreetingError::Version { .. })) => {
            "run the same version on all nodes"
        }
        IncomingError::Hello(
            HelloError::Greeting(GreetingError::Malformed(_)) | HelloError::NoCluster,
        )
        | IncomingError::Decode(_)
        | IncomingError::Fragment(_)
        | IncomingError::Impostor { .. } => {
            "nothing, unless it persists: then find what connects here"
        }
    };
    Some((Refusal::Malformed, advice.to_string()))
}

/// The time for which a rejection is known. Members connect again every second.
const LATELY: Span = Span::from_millis(5_000);
/// Maximum number of machines that are remembered.
const REMEMBERED_MAX: usize = 256;

/// The reason and the time of the last rejection, by machine, to tell why a member there sends nothing.
#[derive(Debug, Default)]
pub(crate) struct Rejected(VecMap<IpAddr, (String, Time)>);

impl Rejected {
    pub(super) fn note(&mut self, machine: IpAddr, why: String, now: Time) {
        self.0.retain(|_, (_, at)| now < *at + LATELY);
        if self.0.len() < REMEMBERED_MAX {
            self.0.insert(machine, (why, now));
        }
    }

    /// Returns the reason of the last rejection of a machine that fits.
    pub(crate) fn last(&self, fits: impl Fn(IpAddr) -> bool, now: Time) -> Option<String> {
        let lately = self.0.iter().filter(|(_, (_, at))| now < *at + LATELY);
        let fitting = lately.filter(|(machine, _)| fits(**machine));
        let last = fitting.map(|(_, (why, at))| (at, why)).max();
        last.map(|(_, why)| why.clone())
    }
}
