//! Records the steps of a run as the lines of a schedule.

use std::collections::BTreeMap;

use raft_core::{Envelope, Time};

use super::step::{Line, Sent, Step};
use super::trace::{message_name, message_text};

/// Records the steps of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder {
    pub(crate) lines: Vec<Line>,
    named: BTreeMap<String, u32>,
}

impl Recorder {
    /// Records a step with the time on the clock of its node.
    pub(crate) fn note(&mut self, step: Step, at: Time) {
        if let (Step::Drain { node }, Some(last)) = (&step, self.lines.last_mut())
            && last.step.is_input()
            && last.step.node() == *node
            && !last.acts
        {
            last.acts = true;
            return;
        }
        self.lines.push(Line {
            step,
            at: Some(at),
            acts: false,
        });
    }

    pub(crate) fn name(&mut self, envelope: &Envelope) -> Sent {
        self.count(named(envelope))
    }

    /// Numbers a message among those with the same contents.
    pub(crate) fn count(&mut self, mut sent: Sent) -> Sent {
        let nth = self.named.entry(sent.key()).or_default();
        *nth += 1;
        sent.nth = *nth;
        sent
    }
}

/// Returns the name of a message, assuming that no equal message was sent before.
pub(crate) fn named(envelope: &Envelope) -> Sent {
    let name = message_name(&envelope.body);
    let text = message_text(envelope);
    Sent {
        from: envelope.from.member.node,
        to: envelope.to.node,
        text: format!("{name} {text}"),
        nth: 1,
    }
}
