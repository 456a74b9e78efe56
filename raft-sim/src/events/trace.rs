//! The events of a run, in order, as text and as data for the timeline page.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::{
    Alert, AppendOutcome, Body, DiskHealth, Entry, EntryId, Envelope, Extension, Index, NodeId,
    Payload, Persist, Restored, RoleKind, Status, Term, Time,
};
use serde::Serialize;

use crate::workload::machine::{OpId, op_of};

/// Outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fate {
    /// It arrived.
    Delivered,
    /// The network lost it.
    Lost,
    /// The link was cut.
    Cut,
    /// It was corrupted in transit, and rejected because of its checksum.
    Refused,
    /// The receiver was not running.
    Nobody,
}

/// An event of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
#[expect(
    missing_docs,
    reason = "the documentation of the variants covers the fields"
)]
#[non_exhaustive]
pub enum Happening {
    /// A node changed its role or its term.
    Role {
        node: NodeId,
        role: RoleKind,
        term: Term,
    },
    /// A node advanced its commit index.
    Commit { node: NodeId, index: Index },
    /// More of a node's log became durable.
    Durable { node: NodeId, index: Index },
    /// A node wrote entries from an index on, and replaced any that were there.
    Log {
        node: NodeId,
        first: Index,
        entries: Vec<(Term, String)>,
    },
    /// A message arrived, or was lost.
    Message {
        from: NodeId,
        to: NodeId,
        sent: Time,
        name: &'static str,
        text: String,
        fate: Fate,
    },
    /// A process stopped.
    Down { node: NodeId, why: String },
    /// A process started.
    Up { node: NodeId, text: String },
    /// Links were cut in these directions.
    Cut {
        links: Vec<(NodeId, NodeId)>,
        text: String,
    },
    /// Links were restored in these directions.
    Heal {
        links: Vec<(NodeId, NodeId)>,
        text: String,
    },
    /// An event on a disk.
    Disk { node: NodeId, text: String },
    /// An event on a clock.
    Clock { node: NodeId, text: String },
    /// A process is paused.
    Pause { node: NodeId, until: Time },
    /// A client sent a request.
    Ask { node: NodeId, op: u64, text: String },
    /// A client received a reply.
    Answer { node: NodeId, op: u64, text: String },
    /// An entry that a node committed changes the state: a request's command with its reply, the time or an agreement.
    Applied {
        node: NodeId,
        index: Index,
        op: Option<u64>,
        text: String,
    },
    /// A node raised an alert.
    Alert { node: NodeId, text: String },
    /// Any other event.
    Note { node: Option<NodeId>, text: String },
}

/// An event with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// Simulated time, in nanoseconds.
    pub at: Time,
    /// The event.
    #[doc(hidden)]
    pub what: Happening,
}

/// All events of a run.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// Events in chronological order.
    pub events: Vec<TraceEvent>,
    commits: BTreeMap<NodeId, Index>,
}

impl Trace {
    pub(crate) fn note(&mut self, at: Time, what: Happening) {
        self.events.push(TraceEvent { at, what });
    }

    /// Records the commit index if it changed.
    pub(crate) fn observe(&mut self, at: Time, node: NodeId, status: &Status<'_>) {
        let index = status.commit_index;
        if self.commits.insert(node, index).unwrap_or_default() != index {
            self.note(at, Happening::Commit { node, index });
        }
    }
}

impl Happening {
    pub(crate) fn up(node: NodeId, restored: &Restored) -> Self {
        let text = format!(
            "boot {}, term {}, log up to {}",
            restored.boot,
            restored.hard_state.term,
            id(restored.terms.last())
        );
        Self::Up { node, text }
    }

    /// Returns the tail of a log that was recovered from a disk.
    pub(crate) fn recovered(node: NodeId, restored: &Restored) -> Self {
        let end = restored.terms.last().index.next();
        let first = restored.tail.first().map_or(end, |entry| entry.id.index);
        let entries = restored.tail.iter().map(entry_text).collect();
        Self::Log {
            node,
            first,
            entries,
        }
    }

    pub(crate) fn down(node: NodeId, why: &str) -> Self {
        let why = why.to_string();
        Self::Down { node, why }
    }

    pub(crate) fn message(envelope: &Envelope, to: NodeId, sent: Time, fate: Fate) -> Self {
        Self::Message {
            from: envelope.from.member.node,
            to,
            sent,
            name: message_name(&envelope.body),
            text: message_text(envelope),
            fate,
        }
    }

    pub(crate) fn ask(node: NodeId, op: OpId, text: String) -> Self {
        Self::Ask { node, op, text }
    }

    pub(crate) const fn remark(node: NodeId, text: String) -> Self {
        let node = Some(node);
        Self::Note { node, text }
    }

    pub(crate) fn alert(node: NodeId, alert: &Alert) -> Self {
        let text = alert.to_string();
        Self::Alert { node, text }
    }

    pub(crate) fn log(node: NodeId, persist: &Persist) -> Self {
        let Some(first) = persist.entries.first() else {
            let state = persist.hard_state.as_ref();
            let text = match state.map(|state| (state.term, state.voted_for)) {
                Some((term, Some(vote))) => {
                    format!("writes term {term} and a vote for node {}", vote.node)
                }
                Some((term, None)) => format!("writes term {term}"),
                None => "writes nothing".to_string(),
            };
            return Self::Disk { node, text };
        };
        Self::Log {
            node,
            first: first.id.index,
            entries: persist.entries.iter().map(entry_text).collect(),
        }
    }

    /// Returns the node that the event concerns; for a message, the receiver.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Role { node, .. }
            | Self::Commit { node, .. }
            | Self::Durable { node, .. }
            | Self::Log { node, .. }
            | Self::Message { to: node, .. }
            | Self::Down { node, .. }
            | Self::Up { node, .. }
            | Self::Disk { node, .. }
            | Self::Clock { node, .. }
            | Self::Pause { node, .. }
            | Self::Ask { node, .. }
            | Self::Answer { node, .. }
            | Self::Applied { node, .. }
            | Self::Alert { node, .. } => Some(*node),
            Self::Cut { .. } | Self::Heal { .. } => None,
            Self::Note { node, .. } => *node,
        }
    }

    /// Returns the kind of the event as a word, for filters and for the timeline page.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Role { .. } => "role",
            Self::Commit { .. } => "commit",
            Self::Durable { .. } => "durable",
            Self::Log { .. } => "log",
            Self::Message { .. } => "message",
            Self::Down { .. } => "down",
            Self::Up { .. } => "up",
            Self::Cut { .. } => "cut",
            Self::Heal { .. } => "heal",
            Self::Disk { .. } => "disk",
            Self::Clock { .. } => "clock",
            Self::Pause { .. } => "pause",
            Self::Ask { .. } => "ask",
            Self::Answer { .. } => "answer",
            Self::Applied { .. } => "applied",
            Self::Alert { .. } => "alert",
            Self::Note { .. } => "note",
        }
    }
}

fn id(id: EntryId) -> String {
    format!("{}@{}", id.index, id.term)
}

fn entry_text(entry: &Entry) -> (Term, String) {
    let text = match &entry.payload {
        Payload::Noop => "no-op".to_string(),
        Payload::Command(command) => match op_of(command) {
            Some(op) => format!("request {op}"),
            None => format!("{} bytes", command.len()),
        },
        Payload::Configuration(configuration) => {
            format!("configuration of {} members", configuration.members().len())
        }
    };
    (entry.id.term, text)
}

/// Returns the name of a message.
pub(crate) fn message_name(body: &Body) -> &'static str {
    match body {
        Body::RequestPreVote { .. } => "RequestPreVote",
        Body::PreVoteReply { .. } => "PreVoteReply",
        Body::RequestVote { .. } => "RequestVote",
        Body::VoteReply { .. } => "VoteReply",
        Body::AppendEntries { .. } => "AppendEntries",
        Body::AppendReply(_) => "AppendReply",
        Body::Heartbeat { .. } => "Heartbeat",
        Body::HeartbeatReply { .. } => "HeartbeatReply",
        Body::StaleTerm => "StaleTerm",
        Body::ForwardProposals { .. } => "ForwardProposals",
        Body::ForwardProposalsReply { .. } => "ForwardProposalsReply",
        Body::ForwardRead { .. } => "ForwardRead",
        Body::ForwardReadReply { .. } => "ForwardReadReply",
        Body::ForwardControl { .. } => "ForwardControl",
        Body::ForwardControlReply { .. } => "ForwardControlReply",
        Body::TimeoutNow { .. } => "TimeoutNow",
        Body::AskMembership { .. } => "AskMembership",
        Body::NotAMember { .. } => "NotAMember",
        Body::RequestLeadership { .. } => "RequestLeadership",
        Body::InstallSnapshot { .. } => "InstallSnapshot",
        Body::FetchSnapshot { .. } => "FetchSnapshot",
        Body::SnapshotChunk { .. } => match Extension::of(body) {
            Some(Extension::AskReadiness { .. }) => "AskReadiness",
            Some(Extension::Readiness { .. }) => "Readiness",
            Some(Extension::AskVariants) => "AskVariants",
            Some(Extension::KnownVariants(_)) => "KnownVariants",
            None => "SnapshotChunk",
        },
        Body::NoSnapshot => "NoSnapshot",
        Body::AskVersions => "AskVersions",
        Body::KnownVersions { .. } => "KnownVersions",
        Body::CompareStates { .. } => "CompareStates",
        Body::StateHash { .. } => "StateHash",
        Body::StateWrong { .. } => "StateWrong",
        Body::ClientAddress { .. } => "ClientAddress",
        Body::Fitness { .. } => "Fitness",
        Body::DiskReport { .. } => "DiskReport",
        Body::SnapshotProgress { .. } => "SnapshotProgress",
        Body::AskInitialState { .. } => "AskInitialState",
        Body::InitialState { .. } => "InitialState",
        Body::ProposalsReceipt => "ProposalsReceipt",
        Body::ControlUnderWay => "ControlUnderWay",
    }
}

/// Formats the contents of a message, without ids that only distinguish exchanges: the text stays the same if
/// other events are removed from the run.
pub(crate) fn message_text(envelope: &Envelope) -> String {
    let term = envelope.term;
    match &envelope.body {
        Body::RequestPreVote { last } | Body::RequestVote { last, .. } => {
            format!("term={} last={}", envelope.session.term, id(*last))
        }
        Body::PreVoteReply { granted, .. } | Body::VoteReply { granted, .. } => {
            format!("term={} granted={granted}", envelope.session.term)
        }
        Body::AppendEntries {
            previous,
            commit,
            entries,
        } => {
            let last = entries.last().map_or(*previous, |entry| entry.id);
            let previous = id(*previous);
            let last = id(last);
            format!("term={term} previous={previous} last={last} commit={commit}")
        }
        Body::AppendReply(outcome) => format!("term={term} {}", outcome_text(outcome)),
        Body::Heartbeat { commit, .. } => format!("term={term} commit={commit}"),
        Body::HeartbeatReply {
            received,
            matched,
            disk,
            ..
        } => {
            let disk = disk_text(*disk);
            format!("term={term} received={received} matched={matched}{disk}")
        }
        Body::StaleTerm
        | Body::ForwardRead { .. }
        | Body::AskVersions
        | Body::ProposalsReceipt
        | Body::ControlUnderWay => format!("term={term}"),
        Body::ForwardProposals { commands } => {
            forwarded_text(term, commands.iter().filter_map(op_of))
        }
        Body::ForwardProposalsReply { outcomes } => {
            format!("term={term} outcomes={}", outcomes.len())
        }
        Body::ForwardReadReply { index: Some(index) } => format!("term={term} index={index}"),
        Body::ForwardReadReply { index: None } => format!("term={term} index=none"),
        Body::ForwardControl { control } => format!("term={term} {control:?}"),
        Body::ForwardControlReply { outcome } => format!("term={term} {outcome:?}"),
        Body::AskMembership { last } => format!("term={term} last={}", id(*last)),
        Body::NotAMember { configured } => format!("term={term} configured={}", id(*configured)),
        Body::TimeoutNow { last, .. } => format!("term={term} last={}", id(*last)),
        Body::RequestLeadership { priority } => format!("term={term} priority={priority}"),
        Body::InstallSnapshot { id: end, source } => {
            format!("term={term} at_least={} source={}", id(*end), source.node)
        }
        Body::FetchSnapshot {
            at_least, offset, ..
        } => format!("at_least={at_least} offset={offset}"),
        Body::SnapshotChunk {
            id: of,
            offset,
            total,
            bytes,
        } => extension_text(envelope).unwrap_or_else(|| {
            let length = bytes.len();
            format!("of={} offset={offset} bytes={length} of {total}", id(*of))
        }),
        Body::NoSnapshot
        | Body::ClientAddress { .. }
        | Body::AskInitialState { .. }
        | Body::InitialState { .. } => String::new(),
        Body::DiskReport { disk } => format!("disk={}", disk.as_str()),
        Body::SnapshotProgress { received_bytes, .. } => format!("received={received_bytes}"),
        Body::KnownVersions { versions } => format!("term={term} {versions}"),
        Body::CompareStates { index } | Body::StateWrong { index } => format!("after={index}"),
        Body::Fitness {
            priority,
            is_healthy,
        } => format!("priority={priority} healthy={is_healthy}"),
        Body::StateHash { index, hash, .. } => format!("after={index} hash={hash:016x}"),
    }
}

/// Formats the contents of an extension message, if this is one.
fn extension_text(envelope: &Envelope) -> Option<String> {
    let term = envelope.term;
    Some(match Extension::of(&envelope.body)? {
        Extension::AskReadiness { commit, .. } => format!("term={term} commit={commit}"),
        Extension::Readiness { readiness, .. } => format!("term={term} {readiness:?}"),
        Extension::AskVariants | Extension::KnownVariants(_) => String::new(),
    })
}

/// Formats the contents of a message with forwarded requests.
pub(crate) fn forwarded_text(term: Term, ops: impl Iterator<Item = OpId>) -> String {
    let ops: Vec<String> = ops.map(|op| op.to_string()).collect();
    format!("term={term} requests={}", ops.join(","))
}

fn outcome_text(outcome: &AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Matched(matched) => format!("matched={matched}"),
        AppendOutcome::Conflict { previous, hint } => {
            format!("conflict={previous} hint={}", id(*hint))
        }
        AppendOutcome::Blank => "blank".to_string(),
    }
}

/// Formats the health of a disk; empty if it is healthy.
fn disk_text(disk: DiskHealth) -> String {
    match disk {
        DiskHealth::Healthy => String::new(),
        DiskHealth::Stalled | DiskHealth::Full => format!(" disk={}", disk.as_str()),
    }
}

impl fmt::Display for Happening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role { node, role, term } => {
                write!(f, "{node}: {} in term {term}", role.as_str())
            }
            Self::Commit { node, index } => write!(f, "{node}: commits up to {index}"),
            Self::Durable { node, index } => write!(f, "{node}: durable up to {index}"),
            Self::Log {
                node,
                first,
                entries,
            } => {
                if entries.is_empty() {
                    return write!(f, "{node}: its log is empty from {first} on");
                }
                write!(f, "{node}: writes entries from {first}:")?;
                for (term, text) in entries.iter().take(8) {
                    write!(f, " [{term}: {text}]")?;
                }
                match entries.len() {
                    0..=8 => Ok(()),
                    more => write!(f, " and {} more", more - 8),
                }
            }
            Self::Message {
                from,
                to,
                name,
                text,
                fate,
                ..
            } => {
                write!(f, "{from} > {to} {name} {text}")?;
                match fate {
                    Fate::Delivered => Ok(()),
                    Fate::Lost => f.write_str("  (lost)"),
                    Fate::Cut => f.write_str("  (the link is cut)"),
                    Fate::Refused => f.write_str("  (corrupted in transit, and rejected)"),
                    Fate::Nobody => f.write_str("  (the receiver is down)"),
                }
            }
            Self::Down { node, why } => write!(f, "{node}: {why}"),
            Self::Up { node, text } => write!(f, "{node}: starts, {text}"),
            Self::Cut { text, .. } | Self::Heal { text, .. } => f.write_str(text),
            Self::Disk { node, text } | Self::Clock { node, text } | Self::Alert { node, text } => {
                write!(f, "{node}: {text}")
            }
            Self::Pause { node, until } => {
                write!(f, "{node}: paused until {}", Clock(*until))
            }
            Self::Ask { node, op, text } => write!(f, "{node}: request {op}: {text}"),
            Self::Answer { node, op, text } => write!(f, "{node}: answers request {op}: {text}"),
            Self::Applied {
                node, index, text, ..
            } => write!(f, "{node}: entry {index} is applied: {text}"),
            Self::Note { node, text } => match node {
                Some(node) => write!(f, "{node}: {text}"),
                None => f.write_str(text),
            },
        }
    }
}

/// A time printed in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(pub(crate) Time);

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.0.0 / 1_000;
        let text = format!("{}.{:03} ms", micros / 1_000, micros % 1_000);
        f.pad(&text)
    }
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>14}  {}", Clock(self.at).to_string(), self.what)
    }
}
