//! Delivery of messages between the nodes of a scenario.
//!
//! Invariant: messages on one link arrive in the order in which they were sent, except those that were held
//! back.

use std::collections::{BTreeSet, VecDeque};

use raft_core::{Envelope, NodeId, Time};

use crate::events::trace::{Fate, Happening, message_name, message_text};

/// Sender and receiver.
pub(super) type Link = (NodeId, NodeId);

/// A message in flight.
pub(super) struct Flight {
    pub(super) envelope: Box<Envelope>,
    sent: Time,
}

impl Flight {
    fn link(&self) -> Link {
        (self.envelope.from.member.node, self.envelope.to.node)
    }

    fn says(&self, words: &[impl AsRef<str>]) -> bool {
        let text = message_text(&self.envelope);
        let said = || text.split(' ').chain([message_name(&self.envelope.body)]);
        words
            .iter()
            .all(|word| said().any(|said_word| said_word == word.as_ref()))
    }

    pub(super) fn happening(&self, fate: Fate) -> Happening {
        Happening::message(&self.envelope, self.envelope.to.node, self.sent, fate)
    }
}

/// A rule of `block` or `hold`.
pub(super) struct Block {
    pub(super) link: Link,
    /// Words that a message must contain.
    pub(super) words: Vec<String>,
    /// Number of matching messages that still pass.
    pub(super) passes: u32,
    pub(super) stop: Stop,
}

/// Treatment of messages that do not pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Lose them.
    Lose,
    /// Hold them back until they are delivered by a command.
    Hold,
}

#[derive(Default)]
pub(super) struct Traffic {
    /// Messages in flight, in the order in which they were sent.
    underway: VecDeque<Flight>,
    pub(super) cut: BTreeSet<Link>,
    pub(super) blocks: Vec<Block>,
    /// Messages held back, oldest first.
    held: Vec<Flight>,
}

impl Traffic {
    pub(super) fn send(&mut self, at: Time, envelopes: impl Iterator<Item = Box<Envelope>>) {
        let flights = envelopes.map(|envelope| Flight { envelope, sent: at });
        self.underway.extend(flights);
    }

    /// Returns the next message that is not held back, and moves those before it to `held`.
    pub(super) fn next(&mut self) -> Option<Flight> {
        while let Some(flight) = self.underway.pop_front() {
            if !self.is_stopped(&flight, Stop::Hold) {
                return Some(flight);
            }
            self.held.push(flight);
        }
        None
    }

    /// Returns whether a message is stopped. Counts messages that pass, so it must be called once for each
    /// message.
    fn is_stopped(&mut self, flight: &Flight, stop: Stop) -> bool {
        let mut is_stopped = false;
        for block in self.blocks.iter_mut().filter(|block| block.stop == stop) {
            if block.link == flight.link() && flight.says(&block.words) {
                is_stopped |= block.passes == 0;
                block.passes = block.passes.saturating_sub(1);
            }
        }
        is_stopped
    }

    /// Removes and returns the oldest held message on these links that contains all these words.
    pub(super) fn take(&mut self, links: &[Link], words: &[&str]) -> Option<Flight> {
        let wanted = |flight: &Flight| links.contains(&flight.link()) && flight.says(words);
        let place = self.held.iter().position(wanted)?;
        Some(self.held.remove(place))
    }

    /// Removes and returns all held messages. Messages sent in reaction to them can be held again.
    pub(super) fn take_all(&mut self) -> Vec<Flight> {
        std::mem::take(&mut self.held)
    }

    /// Decides whether a message that is not held back arrives.
    pub(super) fn fate(&mut self, flight: &Flight) -> Fate {
        if self.is_stopped(flight, Stop::Lose) {
            Fate::Lost
        } else if self.cut.contains(&flight.link()) {
            Fate::Cut
        } else {
            Fate::Delivered
        }
    }

    /// Returns the held messages, oldest first.
    pub(super) fn held(&self) -> impl Iterator<Item = Happening> + use<'_> {
        let delivered = |flight: &Flight| flight.happening(Fate::Delivered);
        self.held.iter().map(delivered)
    }

    /// Restores all links and removes all `block` rules. Returns the links that were cut.
    pub(super) fn heal(&mut self) -> Vec<Link> {
        self.blocks.retain(|block| block.stop == Stop::Hold);
        std::mem::take(&mut self.cut).into_iter().collect()
    }

    /// Sends all held messages and removes all `hold` rules.
    pub(super) fn release(&mut self) {
        self.blocks.retain(|block| block.stop == Stop::Lose);
        self.underway.extend(self.held.drain(..));
    }
}
