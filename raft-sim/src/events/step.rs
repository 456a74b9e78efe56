//! One line of a schedule: a step and its text format.
//!
//! Invariant: parsing the text of a line returns the line.

use std::fmt;
use std::str::FromStr;

use raft_core::replica::{Sequence, Serial, SessionId};
use raft_core::{NodeId, Time};

use super::order::AdminCommand;

/// A scheduled crash of a process, with or without a power failure of its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Death {
    /// The number of actions that the node still executes.
    pub(crate) actions: u32,
    /// The pattern of a power failure, if there is one: see [`MemoryDisk::lose_power`](crate::MemoryDisk::lose_power).
    pub(crate) power: Option<u64>,
}

/// A command of a session, as recorded in a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repeat {
    /// The first request that sent the command.
    pub(crate) command: u64,
    /// The request that registered the session.
    pub(crate) registers: u64,
    /// The command's number in the session.
    pub(crate) sequence: Sequence,
    /// The lowest sequence number for which the client has no reply.
    pub(crate) lowest: Sequence,
}

impl Repeat {
    pub(crate) const fn serial(&self, session: SessionId) -> Serial {
        Serial {
            session,
            sequence: self.sequence,
            lowest: self.lowest,
        }
    }
}

/// Name of a message: its contents, and its number among messages with the same contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sent {
    /// The sender.
    pub(crate) from: NodeId,
    /// The receiver.
    pub(crate) to: NodeId,
    /// Kind and contents.
    pub(crate) text: String,
    /// Number among equal messages, from 1.
    pub(crate) nth: u32,
}

/// A connection problem that a node's transport reports about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// Messages to the peer may be lost.
    Unreachable,
    /// The peer refuses connections: its process ended.
    Down,
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "unreachable",
            Self::Down => "down",
        })
    }
}

/// An event in a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A timer of a node expires.
    Timeout { node: NodeId },
    /// A message arrives.
    Deliver { message: Sent },
    /// A node's disk completes its pending operation.
    Disk { node: NodeId },
    /// A node's disk completes its pending operation on a snapshot.
    Snapshots { node: NodeId },
    /// The image of a node's pending operation on a snapshot fails with an error of its own store.
    FailImage { node: NodeId },
    /// A slow call of a node's state machine ends.
    Call { node: NodeId },
    /// An operator requests a snapshot from a node.
    Snapshot { node: NodeId },
    /// A node's transport reports that a peer is unreachable.
    Trouble {
        node: NodeId,
        peer: NodeId,
        trouble: Trouble,
    },
    /// A node executes the actions that follow from its inputs.
    Drain { node: NodeId },
    /// A client sends a request.
    Request { node: NodeId, op: u64 },
    /// A client registers a session.
    Register { node: NodeId, op: u64 },
    /// A client sends a request in a session, for the first time or again.
    InSession {
        node: NodeId,
        op: u64,
        repeat: Repeat,
    },
    /// From its next start on, a node draws its election timeouts from this seed.
    Seed { node: NodeId, seed: u64 },
    /// A process starts.
    Start { node: NodeId },
    /// A process is killed.
    Kill { node: NodeId },
    /// A machine loses power. `pattern` decides which unsynced sectors survive.
    LosePower { node: NodeId, pattern: u64 },
    /// A process is going to crash during its next actions.
    Doom { node: NodeId, death: Death },
    /// A node's next sync fails.
    FailSync { node: NodeId },
    /// A node's disk accepts writes again, and its syncs succeed.
    MendDisk { node: NodeId },
    /// A node's machine turns off after `operations` more changes of its disk.
    TurnOff { node: NodeId, operations: u64 },
    /// A bit of a file on a node's disk flips.
    Flip {
        node: NodeId,
        file: String,
        bit: u64,
    },
    /// A node's disk has space for `bytes` more bytes, or unlimited space.
    Room { node: NodeId, bytes: Option<u64> },
    /// An operator sends a command to a node.
    Order { node: NodeId, order: AdminCommand },
}

/// Borrows the node that a step concerns, in the way in which the step is borrowed.
macro_rules! node_of {
    ($step:expr) => {
        match $step {
            Step::Timeout { node }
            | Step::Disk { node }
            | Step::Snapshots { node }
            | Step::FailImage { node }
            | Step::Call { node }
            | Step::Snapshot { node }
            | Step::Trouble { node, .. }
            | Step::Drain { node }
            | Step::Request { node, .. }
            | Step::Register { node, .. }
            | Step::InSession { node, .. }
            | Step::Seed { node, .. }
            | Step::Start { node }
            | Step::Kill { node }
            | Step::LosePower { node, .. }
            | Step::Doom { node, .. }
            | Step::FailSync { node }
            | Step::MendDisk { node }
            | Step::TurnOff { node, .. }
            | Step::Flip { node, .. }
            | Step::Room { node, .. }
            | Step::Order { node, .. } => node,
            Step::Deliver {
                message: Sent { to, .. },
            } => to,
        }
    };
}

impl Step {
    /// Returns the node that the step concerns.
    pub(crate) const fn node(&self) -> NodeId {
        *node_of!(self)
    }

    /// Returns the request whose command or query the step sends.
    pub(crate) const fn asks(&self) -> Option<u64> {
        if let Self::Request { op, .. } = self {
            return Some(*op);
        }
        if let Self::InSession { repeat, .. } = self {
            return Some(repeat.command);
        }
        None
    }

    /// Renumbers all nodes. Returns `None` if `number` has no number for one of them.
    pub(crate) fn rename(&mut self, number: &dyn Fn(NodeId) -> Option<NodeId>) -> Option<()> {
        *node_of!(self) = number(self.node())?;
        if let Self::Trouble { peer, .. } = self {
            *peer = number(*peer)?;
        } else if let Self::Deliver { message } = self {
            message.from = number(message.from)?;
        } else if let Self::Order { order, .. } = self {
            order.rename(number)?;
        }
        Some(())
    }

    /// Returns whether the step is an input to a node, not an action of the node.
    pub(crate) const fn is_input(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. }
                | Self::Deliver { .. }
                | Self::Disk { .. }
                | Self::Snapshots { .. }
                | Self::FailImage { .. }
                | Self::Call { .. }
                | Self::Snapshot { .. }
                | Self::Trouble { .. }
                | Self::Request { .. }
                | Self::Register { .. }
                | Self::InSession { .. }
                | Self::Order { .. }
        )
    }
}

/// A step with its time, and whether the node acts on it immediately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// The step.
    pub(crate) step: Step,
    /// Lower limit for the time on the node's clock.
    pub(crate) at: Option<Time>,
    /// Whether the node acts immediately, without waiting for more inputs.
    pub(crate) acts: bool,
}

impl Sent {
    pub(crate) fn key(&self) -> String {
        format!("{}>{} {}", self.from, self.to, self.text)
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.step.is_input() && !self.acts {
            f.write_str("hold ")?;
        }
        match &self.step {
            Step::Timeout { node } => write!(f, "timeout {node}")?,
            Step::Deliver { message } => {
                write!(f, "deliver {}", message.key())?;
                if message.nth > 1 {
                    write!(f, " #{}", message.nth)?;
                }
            }
            Step::Disk { node } => write!(f, "disk {node}")?,
            Step::Snapshots { node } => write!(f, "snapshots {node}")?,
            Step::FailImage { node } => write!(f, "fail-image {node}")?,
            Step::Call { node } => write!(f, "call {node}")?,
            Step::Snapshot { node } => write!(f, "snapshot {node}")?,
            Step::Drain { node } => write!(f, "act {node}")?,
            Step::Request { node, op } => write!(f, "request {node} {op}")?,
            Step::Register { node, op } => write!(f, "register {node} {op}")?,
            Step::InSession { node, op, repeat } => write!(
                f,
                "in-session {node} {op} {} {} {} {}",
                repeat.registers, repeat.sequence, repeat.lowest, repeat.command
            )?,
            Step::Seed { node, seed } => write!(f, "seed {node} {seed}")?,
            Step::Start { node } => write!(f, "start {node}")?,
            Step::Kill { node } => write!(f, "kill {node}")?,
            Step::LosePower { node, pattern } => write!(f, "lose-power {node} {pattern}")?,
            Step::Doom { node, death } => {
                write!(f, "doom {node} {}", death.actions)?;
                if let Some(pattern) = death.power {
                    write!(f, " {pattern}")?;
                }
            }
            Step::FailSync { node } => write!(f, "fail-sync {node}")?,
            Step::MendDisk { node } => write!(f, "mend-disk {node}")?,
            Step::Trouble {
                node,
                peer,
                trouble,
            } => write!(f, "{trouble} {node} {peer}")?,
            Step::TurnOff { node, operations } => write!(f, "turn-off {node} {operations}")?,
            Step::Flip { node, file, bit } => write!(f, "flip {node} {file} {bit}")?,
            Step::Room { node, bytes } => match bytes {
                Some(bytes) => write!(f, "room {node} {bytes}")?,
                None => write!(f, "room {node}")?,
            },
            Step::Order { node, order } => write!(f, "order {node} {order}")?,
        }
        match self.at {
            Some(at) => write!(f, " @{}", at.0),
            None => Ok(()),
        }
    }
}

/// A text that is not a line of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, found \"{found}\"")]
pub(crate) struct LineError {
    /// Expected text.
    pub(crate) expected: &'static str,
    /// Actual text.
    pub(crate) found: String,
}

impl LineError {
    pub(crate) fn new(expected: &'static str, found: &str) -> Self {
        let found = found.to_string();
        Self { expected, found }
    }
}

pub(crate) const STEPS: &str = "timeout, deliver, disk, snapshots, fail-image, call, snapshot, act, request, register, in-session, seed, start, kill, lose-power, doom, fail-sync, \
                     mend-disk, unreachable, down, turn-off, flip, room or order, and a node";

impl FromStr for Line {
    type Err = LineError;

    fn from_str(line: &str) -> Result<Self, LineError> {
        let wrong = |expected| LineError::new(expected, line);
        let mut words: Vec<&str> = line.split_whitespace().collect();
        let mut at = None;
        if let Some(mark) = words.last().and_then(|word| word.strip_prefix('@')) {
            let nanos = mark.parse().map_err(|_| wrong("nanoseconds after @"))?;
            at = Some(Time(nanos));
            words.pop();
        }
        let held = words.first() == Some(&"hold");
        if held {
            words.remove(0);
        }
        let [verb, first, rest @ ..] = words.as_slice() else {
            return Err(wrong(STEPS));
        };
        let node = || first.parse().map(NodeId).map_err(|_| wrong(STEPS));
        let step = if *verb == "deliver" {
            let message = parse_sent(first, rest).ok_or_else(|| {
                wrong("deliver FROM>TO, the message's name and contents, and optionally #NTH")
            })?;
            Step::Deliver { message }
        } else if *verb == "order" {
            let order = rest.join(" ").parse();
            Step::Order {
                node: node()?,
                order: order.map_err(|_| wrong("order NODE, and a command like remove 3"))?,
            }
        } else if let ("flip", [file, bit]) = (*verb, rest) {
            Step::Flip {
                node: node()?,
                file: (*file).to_string(),
                bit: bit.parse().map_err(|_| wrong("flip NODE FILE BIT"))?,
            }
        } else {
            parse_step(verb, node()?, rest).ok_or_else(|| wrong(STEPS))?
        };
        let acts = step.is_input() && !held;
        Ok(Self { step, at, acts })
    }
}

fn parse_sent(link: &str, rest: &[&str]) -> Option<Sent> {
    let (from, to) = link.split_once('>')?;
    let (nth, words) = match rest.split_last() {
        Some((last, words)) if last.starts_with('#') => (last[1..].parse().ok()?, words),
        Some(_) | None => (1, rest),
    };
    Some(Sent {
        from: NodeId(from.parse().ok()?),
        to: NodeId(to.parse().ok()?),
        text: words.join(" "),
        nth,
    })
}

fn parse_step(verb: &str, node: NodeId, rest: &[&str]) -> Option<Step> {
    let numbers = rest.iter().map(|word| word.parse().ok());
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let trouble = |peer, trouble| Step::Trouble {
        node,
        peer: NodeId(peer),
        trouble,
    };
    let step = match (verb, numbers.as_slice()) {
        ("timeout", []) => Step::Timeout { node },
        ("disk", []) => Step::Disk { node },
        ("snapshots", []) => Step::Snapshots { node },
        ("fail-image", []) => Step::FailImage { node },
        ("call", []) => Step::Call { node },
        ("snapshot", []) => Step::Snapshot { node },
        ("act", []) => Step::Drain { node },
        ("request", &[op]) => Step::Request { node, op },
        ("register", &[op]) => Step::Register { node, op },
        ("in-session", &[op, registers, sequence, lowest, command]) => Step::InSession {
            node,
            op,
            repeat: Repeat {
                command,
                registers,
                sequence: Sequence(sequence),
                lowest: Sequence(lowest),
            },
        },
        ("seed", &[seed]) => Step::Seed { node, seed },
        ("start", []) => Step::Start { node },
        ("kill", []) => Step::Kill { node },
        ("lose-power", []) => Step::LosePower { node, pattern: 0 },
        ("lose-power", &[pattern]) => Step::LosePower { node, pattern },
        ("doom", &[actions, ref power @ ..]) if power.len() < 2 => Step::Doom {
            node,
            death: Death {
                actions: u32::try_from(actions).ok()?,
                power: power.first().copied(),
            },
        },
        ("turn-off", &[operations]) => Step::TurnOff { node, operations },
        ("fail-sync", []) => Step::FailSync { node },
        ("mend-disk", []) => Step::MendDisk { node },
        ("unreachable", &[peer]) => trouble(peer, Trouble::Unreachable),
        ("down", &[peer]) => trouble(peer, Trouble::Down),
        ("room", [] | [_]) => Step::Room {
            node,
            bytes: numbers.first().copied(),
        },
        _ => return None,
    };
    Some(step)
}
