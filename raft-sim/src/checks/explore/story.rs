//! Converts the steps of the explorer to a trace, as of a simulated run.

use raft_core::{Entry, Index, NodeId, Payload, Time};

use super::catalogue::{After, Link, Local};
use super::host::{Cause, Wish};
use super::situation::{Move, Situation, Walker};
use crate::events::trace::{Fate, Happening, Trace};

/// Duration of a step in the trace. The explorer has no common clock.
const STEP: u64 = 10_000_000;

/// A trace that is being recorded.
#[derive(Debug, Default)]
pub(super) struct Story {
    pub(super) trace: Trace,
    now: Time,
    /// Send time of each message in flight.
    sent: Vec<(u32, Time)>,
}

impl Story {
    fn note(&mut self, what: Happening) {
        self.trace.note(self.now, what);
    }

    /// Records a step from this state.
    pub(super) fn tell(&mut self, walker: &mut Walker<'_>, from: &Situation, step: Move) {
        self.now.0 += STEP;
        let (was, done) = walker.steps_of(from, step);
        let node = was.host.number();
        let clock = |text: &str| Happening::Clock {
            node,
            text: text.to_string(),
        };
        match step.cause {
            Cause::Message(id) => {
                let message = walker.reader.message(id);
                let place = self.sent.iter().position(|(other, _)| *other == id);
                let sent = place.map_or(self.now, |place| self.sent[place].1);
                if let Some(place) = place.filter(|_| !step.again) {
                    self.sent.remove(place);
                }
                let told = message.parcel.told();
                self.note(Happening::message(&told, node, sent, Fate::Delivered));
            }
            Cause::Ticked if was.leads => self.note(clock("its heartbeats are due")),
            Cause::Ticked => self.note(clock("its election timeout expires")),
            Cause::Waited => self.note(clock("receives nothing for almost an election timeout")),
            Cause::Deserted => {
                self.note(clock("receives nothing for an election timeout as leader"));
            }
            Cause::Written => {
                let text = "the oldest write is durable".to_string();
                self.note(Happening::Disk { node, text });
            }
            Cause::Asked(wish) => {
                let text = match wish {
                    Wish::Command(number) => format!("command {number}"),
                    Wish::Read => "a read".to_string(),
                    Wish::Transfer(place) => format!("transfer leadership to node {}", place + 1),
                    Wish::Removal(place) => format!("remove node {}", place + 1),
                    Wish::Snapshot => "a snapshot".to_string(),
                };
                self.note(Happening::ask(node, wish.number(), text));
            }
        }
        for message in &done.sent {
            self.sent.push((message.id, self.now));
        }
        if step.after.restarts() {
            let why = match step.after {
                After::Crashed(durable) => format!("crashes with {durable} of its writes durable"),
                After::Ended | After::Settled | After::Waiting => "crashes".to_string(),
            };
            self.note(Happening::Down { node, why });
            let text = format!("term {}, log up to {}", done.to.term, done.to.log.len());
            self.note(Happening::Up { node, text });
        }
        self.tell_changes(node, &was, &done.to);
    }

    fn tell_changes(&mut self, node: NodeId, was: &Local, to: &Local) {
        let before = was.host.node.status();
        let after = to.host.node.status();
        let role = after.role;
        let term = after.term;
        if (before.role, before.term) != (role, term) {
            self.note(Happening::Role { node, role, term });
        }
        let pairs = was.log.iter().zip(&to.log);
        let same = pairs.take_while(|(a, b)| a == b).count();
        if same < to.log.len().max(was.log.len()) {
            let told = |(entry, link): (Entry, &Link)| match entry.payload {
                Payload::Noop => (entry.id.term, "no-op".to_string()),
                Payload::Command(_) => (entry.id.term, format!("command {}", link.request)),
                Payload::Configuration(_) => (entry.id.term, "configuration".to_string()),
            };
            let entries = to.host.log().into_iter().zip(&to.log);
            let entries = entries.skip(same).map(told).collect();
            let first = Index(same as u64 + 1);
            self.note(Happening::Log {
                node,
                first,
                entries,
            });
        }
        if was.commit != to.commit {
            let index = Index(to.commit as u64);
            self.note(Happening::Commit { node, index });
        }
    }
}
