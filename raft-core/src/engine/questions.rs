//! Questions for the identity of the node at an address, with their repetitions and timeouts.
//!
//! Invariant: each question ends once, and a late answer matches no later one, not even after a restart.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::output::{Output, PeerOutput};
use crate::membership::versions::Versions;
use crate::primitives::{Boot, Identity, NodeId, RequestId, Span, Time};
use crate::replica::StateMachine;

/// The interval at which an unanswered question is repeated, because messages may be lost.
const INTERVAL: Span = Span::from_millis(200);
/// The pause before a newcomer is asked again after an error.
const PAUSE: Span = Span::from_millis(100);

/// The identity, boot and versions with which a node answers others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The node, its store, and its cluster, if any.
    pub identity: Identity,
    /// The boot of the node.
    pub boot: Boot,
    /// The versions of commands that its program knows.
    pub versions: Versions,
}

/// The reason why the node at an address has not introduced itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// There is no connection, or no answer.
    #[error("{0}")]
    Silent(String),
    /// The answer is not from a node, or the node has rejected the question.
    #[error("{0}")]
    NotAPeer(String),
    /// One end does not accept the credentials of the other.
    #[error("{0}")]
    Untrusted(String),
}

/// An introduction, with the report of the node's formation if it has a list of peers.
pub(super) type Answer = Result<(Introduction, Option<Bytes>), AskError>;

/// The work that waits for an answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// The round of the formation asks this listed node.
    Round(NodeId),
    /// A request adds the node. It may have been started a moment ago, so silence is not final.
    Newcomer(RequestId),
    /// A request checks the address of a member.
    Member(RequestId),
}

struct Question {
    id: u64,
    purpose: Purpose,
    address: String,
    timeout: Span,
    until: Time,
    /// `None` while a driver that answers all questions has it.
    ask_at: Option<Time>,
}

pub(super) struct Questions {
    open: Vec<Question>,
    last_id: u64,
    /// Whether the driver ends each question itself.
    are_all_answered: bool,
}

impl Questions {
    /// The ids begin at a random number.
    pub(super) const fn new(random: u64, are_all_answered: bool) -> Self {
        Self {
            open: Vec::new(),
            last_id: random,
            are_all_answered,
        }
    }

    pub(super) fn ask<S: StateMachine>(
        &mut self,
        now: Time,
        purpose: Purpose,
        address: String,
        timeout: Span,
        outputs: &mut Vec<Output<S>>,
    ) {
        self.last_id = self.last_id.wrapping_add(1);
        let mut question = Question {
            id: self.last_id,
            purpose,
            address,
            timeout,
            until: now + timeout,
            ask_at: None,
        };
        outputs.push(question.send(now, self.are_all_answered));
        self.open.push(question);
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.open.iter().filter_map(|open| open.ask_at).min()
    }

    /// Repeats the questions that are due. Returns one that has timed out; call it again then.
    pub(super) fn poll<S: StateMachine>(
        &mut self,
        now: Time,
        outputs: &mut Vec<Output<S>>,
    ) -> Option<(Purpose, AskError)> {
        for (place, question) in self.open.iter_mut().enumerate() {
            if question.ask_at.is_none_or(|due| now < due) {
                continue;
            }
            if question.until <= now && !self.are_all_answered {
                let error = AskError::Silent("timed out".to_string());
                return Some((self.open.remove(place).purpose, error));
            }
            outputs.push(question.send(now, self.are_all_answered));
        }
        None
    }

    /// Returns the purpose of the question that an answer ends, if it ends one.
    pub(super) fn answered(&mut self, now: Time, id: u64, answer: &Answer) -> Option<Purpose> {
        let place = self.open.iter().position(|question| question.id == id)?;
        let question = &mut self.open[place];
        let may_start_soon = matches!(question.purpose, Purpose::Newcomer(_))
            && matches!(answer, Err(AskError::Silent(_)));
        if may_start_soon && now < question.until {
            question.ask_at = Some(now + PAUSE);
            return None;
        }
        Some(self.open.remove(place).purpose)
    }
}

impl Question {
    fn send<S: StateMachine>(&mut self, now: Time, is_answered: bool) -> Output<S> {
        self.ask_at = (!is_answered).then(|| self.until.min(now + INTERVAL));
        Output::Peer(PeerOutput::Ask {
            question: self.id,
            address: self.address.clone(),
            timeout: self.timeout,
            wants_report: matches!(self.purpose, Purpose::Round(_)),
        })
    }
}
