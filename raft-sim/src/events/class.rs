//! The classes of events that stories and the shrinker tell apart.
//!
//! The variants of [`Happening`] carry these distinctions only in their text. So this module writes
//! the words that mark a class, and no other module reads them.

use std::fmt;

use raft_core::replica::RequestError;
use raft_core::{Input, NodeId, Span};

use super::trace::Happening;
use crate::workload::machine::{OpId, Witnessed};

/// The end of a query.
const QUESTION_MARK: char = '?';
/// The words between a reply and the last entry that it reflects.
const AS_OF: &str = ", as of entry ";
/// The beginning of an entry that advances the replicated clock.
const CLOCK_READS: &str = "the replicated clock reads";
/// The words before the version of an agreement.
const MEMBERS_AGREE: &str = "the members agree on version";
/// The words before the events of an entry.
pub(crate) const EMITS: &str = "; emits ";
/// The beginning of a change in the health of a disk.
const THE_DISK: &str = "the disk";
/// The beginning of the event for a restored snapshot.
pub(crate) const RESTORED: &str = "restored";

/// The meaning of an event, beyond its variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventClass<'a> {
    /// A request that is a query.
    Query { op: OpId, text: &'a str },
    /// An answer with a result, and not an error.
    SuccessfulAnswer,
    /// An entry that advances the replicated clock, and emits no events.
    ClockEntry,
    /// An entry in which the members agree on a version.
    Agreement { version: u32 },
    /// An event on a disk, other than a restored snapshot or a change in the disk's health.
    RoutineDiskWork,
    /// The variant says everything.
    Other,
}

/// Returns the text of an entry that advances the replicated clock.
pub(crate) fn clock_text(clock: Span) -> String {
    format!("{CLOCK_READS} {} ms", clock.0 / 1_000_000)
}

/// Returns the text of an entry in which the members agree on a version.
pub(crate) fn agreement_text(version: u32) -> String {
    format!("{MEMBERS_AGREE} {version}")
}

fn agreed_version(text: &str) -> Option<u32> {
    let version = text.strip_prefix(MEMBERS_AGREE)?.split(EMITS).next()?;
    version.trim_start().parse().ok()
}

impl Happening {
    pub(crate) fn query(node: NodeId, op: OpId, query: &dyn fmt::Debug) -> Self {
        Self::ask(node, op, format!("{query:?}{QUESTION_MARK}"))
    }

    pub(crate) fn answer<R: fmt::Debug>(
        node: NodeId,
        op: OpId,
        result: &Result<Witnessed<R>, RequestError>,
    ) -> Self {
        let text = match result {
            Ok(witnessed) => format!("{:?}{AS_OF}{}", witnessed.reply, witnessed.at),
            Err(error) => error.to_string(),
        };
        Self::Answer { node, op, text }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the log lane reports only these inputs"
    )]
    pub(crate) fn disk(node: NodeId, input: &Input) -> Self {
        let text = match input {
            Input::StorageFull => format!("{THE_DISK} is full"),
            Input::PersistedAhead { .. } => {
                "a vote or a mark is durable, while entries wait for space".to_string()
            }
            Input::StorageAvailable => format!("{THE_DISK} has space again"),
            _ => format!("{THE_DISK} failed"),
        };
        Self::Disk { node, text }
    }

    /// Decodes the class of the event from its text.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other variants have no classes"
    )]
    pub(crate) fn class(&self) -> EventClass<'_> {
        match self {
            Self::Ask { op, text, .. } => match text.strip_suffix(QUESTION_MARK) {
                Some(text) => EventClass::Query { op: *op, text },
                None => EventClass::Other,
            },
            Self::Answer { text, .. } if text.contains(AS_OF) => EventClass::SuccessfulAnswer,
            Self::Applied { op: None, text, .. }
                if text.starts_with(CLOCK_READS) && !text.contains(EMITS) =>
            {
                EventClass::ClockEntry
            }
            Self::Applied { text, .. } => match agreed_version(text) {
                Some(version) => EventClass::Agreement { version },
                None => EventClass::Other,
            },
            Self::Disk { text, .. }
                if !text.starts_with(RESTORED) && !text.starts_with(THE_DISK) =>
            {
                EventClass::RoutineDiskWork
            }
            _ => EventClass::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Index;

    use super::*;

    #[test]
    fn each_event_has_the_class_with_which_it_was_written() {
        #[track_caller]
        fn check(event: &Happening, expected: EventClass<'_>) {
            assert_eq!(event.class(), expected, "{event}");
        }
        let node = NodeId(1);

        let query = EventClass::Query { op: 7, text: "42" };
        check(&Happening::query(node, 7, &42), query);
        check(
            &Happening::ask(node, 7, "42".to_string()),
            EventClass::Other,
        );

        let answer = |result| Happening::answer(node, 7, &result);
        let witnessed = Witnessed {
            clock: Span(0),
            reply: 42,
            at: Index(3),
        };
        check(&answer(Ok(witnessed)), EventClass::SuccessfulAnswer);
        check(&answer(Err(RequestError::Unknown)), EventClass::Other);

        let entry = |text| Happening::Applied {
            node,
            index: Index(3),
            op: None,
            text,
        };
        check(&entry(clock_text(Span(0))), EventClass::ClockEntry);
        check(
            &entry(agreement_text(2)),
            EventClass::Agreement { version: 2 },
        );

        let disk = |text| Happening::Disk { node, text };
        check(
            &disk("writes term 2".to_string()),
            EventClass::RoutineDiskWork,
        );
        check(&disk(format!("{RESTORED} a snapshot")), EventClass::Other);
        for input in [
            Input::StorageFull,
            Input::StorageAvailable,
            Input::StorageFailed,
        ] {
            check(&Happening::disk(node, &input), EventClass::Other);
        }
    }
}
