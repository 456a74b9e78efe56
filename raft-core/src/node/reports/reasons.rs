//! The reasons for changes of leader in words.
//!
//! Every node reports the change as it has seen it. The texts name all nodes, so that lines of several nodes can be
//! read together.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::action::HandOverReason;
use crate::node::{LeaderChange, LeaderChangeReason, TransferCause};
use crate::primitives::{NodeId, Span};

impl LeaderChange {
    /// Returns the reason in words. `own` is the node that has seen the change.
    #[must_use]
    pub fn explain(&self, own: NodeId) -> String {
        let from = self.from;
        match &self.reason {
            LeaderChangeReason::Silence(silence) => {
                let silence = millis(*silence);
                format!("node {own} heard nothing from node {from} for {silence} ms")
            }
            LeaderChangeReason::LeaderDown => {
                format!("node {from} refuses connections: its process has probably ended")
            }
            LeaderChangeReason::NoMajority { missing } => {
                let missing: Vec<String> =
                    missing.iter().map(|node| format!("node {node}")).collect();
                format!(
                    "node {from} heard nothing from {} for an election timeout, and had no majority without them",
                    missing.join(" and ")
                )
            }
            LeaderChangeReason::Delayed(late) => format!(
                "node {own} did nothing for {} ms, because its process was paused or busy",
                millis(*late)
            ),
            LeaderChangeReason::Transferred(cause) => transferred(*cause, from),
            LeaderChangeReason::LaterTerm(Some(node)) => {
                format!("node {node} reported a later term: the other nodes held an election")
            }
            LeaderChangeReason::LaterTerm(None) => "the other nodes held an election".to_string(),
            LeaderChangeReason::Campaign => format!("node {own} received an order to campaign"),
            LeaderChangeReason::Left => format!("node {own} halted or left the cluster"),
        }
    }
}

fn transferred(cause: TransferCause, from: NodeId) -> String {
    match cause {
        TransferCause::Requested(node) => {
            format!("node {node} received an order to transfer leadership")
        }
        TransferCause::StepDown(node) => {
            format!("node {node} received an order for the leader to step down")
        }
        TransferCause::HandOver(reason) => reason.explain(from),
        TransferCause::Removed => format!("node {from} was removed from the voters"),
        TransferCause::WrongState => {
            format!("the state of node {from} differs from that of the majority")
        }
        TransferCause::MachineHangs => {
            format!("a call of the state machine of node {from} did not return")
        }
        TransferCause::Loading => format!("node {from} was still replaying its log"),
        TransferCause::SlowDisk => {
            format!("the disk of node {from} is much slower than those of a majority")
        }
        TransferCause::LostMessages => format!(
            "the links of node {from} carry heartbeats but lose commands; check their maximum packet size"
        ),
        TransferCause::Unknown => {
            format!("node {from} transferred leadership; its log gives the cause")
        }
    }
}

impl HandOverReason {
    /// Returns the reason in words. `from` is the leader.
    #[must_use]
    pub fn explain(self, from: NodeId) -> String {
        match self {
            Self::Priority => format!("another node has a higher priority than node {from}"),
            Self::DiskStalled => format!("the disk of node {from} stalls"),
            Self::DiskFull => format!("the disk of node {from} is full"),
        }
    }
}

const fn millis(span: Span) -> u64 {
    span.0 / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::{Term, Time};

    /// Checks the text with which node 4 explains that it has lost node 1 as its leader.
    #[track_caller]
    fn check(reason: LeaderChangeReason, expected: &str) {
        let change = LeaderChange {
            at: Time(0),
            from: NodeId(1),
            to: None,
            term: Term(1),
            reason,
        };
        assert_eq!(change.explain(NodeId(4)), expected);
    }

    /// Each text names its nodes, because it is read without the lines around it.
    #[test]
    fn each_leader_change_reason_is_explained_in_a_sentence() {
        let second = Span::from_millis(1_000);
        let text = "node 4 heard nothing from node 1 for 1000 ms";
        check(LeaderChangeReason::Silence(second), text);
        let text = "node 1 refuses connections: its process has probably ended";
        check(LeaderChangeReason::LeaderDown, text);
        let missing = [2, 3].map(NodeId).into();
        let text = "node 1 heard nothing from node 2 and node 3 for an election timeout, and had no majority without them";
        check(LeaderChangeReason::NoMajority { missing }, text);
        let text = "node 4 did nothing for 1000 ms, because its process was paused or busy";
        check(LeaderChangeReason::Delayed(second), text);
        let ordered = LeaderChangeReason::Transferred(TransferCause::StepDown(NodeId(3)));
        let text = "node 3 received an order for the leader to step down";
        check(ordered, text);
        let full = TransferCause::HandOver(HandOverReason::DiskFull);
        let text = "the disk of node 1 is full";
        check(LeaderChangeReason::Transferred(full), text);
        let text = "node 2 reported a later term: the other nodes held an election";
        check(LeaderChangeReason::LaterTerm(Some(NodeId(2))), text);
    }
}
