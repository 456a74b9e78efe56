//! Commands of an operator that change the membership or the leader.

use std::fmt;
use std::str::FromStr;

use raft_core::replica::RequestError;
use raft_core::{
    ChangeWay, ClusterId, Input, Member, MemberChange, MembershipChange, NodeId, Outcome,
    RequestId, StorageId,
};

/// A command that changes the membership or the leader. Its text is one of `add 4`, `attach 4`, `learner 4`, `remove 3`,
/// `promote 4`, `demote 3`, `replace 3 4`, `add 4 at-once`, `remove 3 at-once`, `transfer 2`, `transfer`,
/// `step-down`, `reset`, `solo`, `agree 1`, `install 1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the documentation of the variants covers the fields"
)]
#[non_exhaustive]
pub enum AdminCommand {
    /// Adds a node as a voter.
    Add { node: NodeId },
    /// Adds a node as a learner.
    Learner { node: NodeId },
    /// Removes a member.
    Remove { node: NodeId },
    /// Makes a learner a voter.
    Promote { node: NodeId },
    /// Makes a voter a learner.
    Demote { node: NodeId },
    /// Replaces a member by another node in one change.
    Replace { old: NodeId, new: NodeId },
    /// Adds a node as a voter without a joint phase.
    AddAtOnce { node: NodeId },
    /// Removes a member without a joint phase.
    RemoveAtOnce { node: NodeId },
    /// Transfers leadership to a voter, or to any suitable one if none is named.
    Transfer { to: Option<NodeId> },
    /// Makes the leader step down.
    StepDown,
    /// Makes the receiving node the only member of a new cluster. It keeps its data. A stopped node is changed
    /// on its disk.
    Solo,
    /// Deletes all data of the receiving node. It gets a new store id and is not a member any more.
    Reset,
    /// Lets the members agree on a version of the commands.
    Agree { version: u32 },
    /// Stops the receiving node, and replaces its program by one that knows the commands up to this version. The node
    /// uses it when it is started again.
    Install { version: u32 },
    /// Adds a node as a voter as servers do, with [`Admin`](raft_core::replica::Admin): the receiving node waits for a leader,
    /// and continues with the next one.
    Attach { node: NodeId },
}

/// A text that is not a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected add N [at-once], attach N, learner N, remove N [at-once], promote N, demote N, replace N M, \
     transfer [N], step-down, reset, solo, agree V or install V, found {0:?}"
)]
pub struct AdminCommandError(pub String);

/// Returns the identity of a simulated server whose store was emptied `emptied` times.
pub(crate) fn member(node: NodeId, emptied: u32) -> Member {
    Member {
        node,
        store: StorageId(u128::from(emptied) << 32 | (u128::from(node.0) + 0x5700)),
    }
}

impl AdminCommand {
    /// Formats the outcome in a line.
    pub(crate) fn told(&self, outcome: &Result<Outcome, RequestError>) -> String {
        match outcome {
            Ok(Outcome::Changed(id)) => format!("{self}: done by entry {}", id.index),
            Ok(_) => format!("{self}: done"),
            Err(error) => format!("{self}: {error}"),
        }
    }

    /// Returns the category for statistics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Transfer { .. } => "transfer",
            Self::StepDown => "step-down",
            Self::Reset => "reset",
            Self::Solo => "solo",
            Self::Agree { .. } => "agreement",
            Self::Install { .. } => "upgrade",
            Self::Add { .. }
            | Self::Attach { .. }
            | Self::Learner { .. }
            | Self::Remove { .. }
            | Self::Promote { .. }
            | Self::Demote { .. }
            | Self::Replace { .. }
            | Self::AddAtOnce { .. }
            | Self::RemoveAtOnce { .. } => "membership",
        }
    }

    /// Converts the command to an input of the node that receives it, if it is one. `member` returns the current identity of a
    /// server. `next` is the receiver's identity after its store is reset or separated, and `clusters` are the
    /// ids of the current cluster and of the separate one.
    pub(crate) fn input(
        &self,
        request: RequestId,
        member: &dyn Fn(NodeId) -> Member,
        next: Member,
        clusters: (ClusterId, ClusterId),
    ) -> Option<Input> {
        let add = |node| MemberChange::AddVoter {
            member: member(node),
            address: String::new(),
        };
        let changes = match *self {
            Self::Reset => {
                let store = next.store;
                return Some(Input::Reset { request, store });
            }
            Self::Solo => {
                return Some(Input::Solo {
                    request,
                    expect: clusters.0,
                    cluster: clusters.1,
                    store: next.store,
                    term_min: raft_core::Term(0),
                });
            }
            Self::Transfer { to } => return Some(Input::TransferLeadership { request, to }),
            Self::StepDown => return Some(Input::StepDown { request }),
            Self::Agree { .. } | Self::Install { .. } => return None,
            Self::Add { node } | Self::Attach { node } | Self::AddAtOnce { node } => {
                vec![add(node)]
            }
            Self::Learner { node } => vec![MemberChange::AddLearner {
                member: member(node),
                address: String::new(),
            }],
            Self::Remove { node } | Self::RemoveAtOnce { node } => {
                vec![MemberChange::Remove { node }]
            }
            Self::Promote { node } => vec![MemberChange::Promote { node }],
            Self::Demote { node } => vec![MemberChange::Demote { node }],
            Self::Replace { old, new } => vec![MemberChange::Remove { node: old }, add(new)],
        };
        let mut change = MembershipChange::new(changes);
        if matches!(self, Self::AddAtOnce { .. } | Self::RemoveAtOnce { .. }) {
            change.way = ChangeWay::Single;
        }
        Some(Input::ChangeMembership { request, change })
    }

    /// Returns the node that becomes a member.
    pub(crate) const fn joins(&self) -> Option<NodeId> {
        match *self {
            Self::Add { node }
            | Self::Attach { node }
            | Self::AddAtOnce { node }
            | Self::Learner { node }
            | Self::Replace { new: node, .. } => Some(node),
            Self::Remove { .. }
            | Self::RemoveAtOnce { .. }
            | Self::Promote { .. }
            | Self::Demote { .. }
            | Self::Transfer { .. }
            | Self::StepDown
            | Self::Reset
            | Self::Solo
            | Self::Agree { .. }
            | Self::Install { .. } => None,
        }
    }

    /// Returns whether a node first has to receive the log, which takes longer for longer logs.
    pub(crate) const fn waits_for_a_log(&self) -> bool {
        self.joins().is_some() || matches!(self, Self::Promote { .. })
    }

    /// Renumbers all nodes. Returns `None` if `number` has no number for one of them.
    pub(crate) fn rename(&mut self, number: &dyn Fn(NodeId) -> Option<NodeId>) -> Option<()> {
        match self {
            Self::Add { node }
            | Self::Attach { node }
            | Self::Learner { node }
            | Self::Remove { node }
            | Self::Promote { node }
            | Self::Demote { node }
            | Self::AddAtOnce { node }
            | Self::RemoveAtOnce { node }
            | Self::Transfer { to: Some(node) } => *node = number(*node)?,
            Self::Replace { old, new } => {
                *old = number(*old)?;
                *new = number(*new)?;
            }
            Self::Transfer { to: None }
            | Self::StepDown
            | Self::Reset
            | Self::Solo
            | Self::Agree { .. }
            | Self::Install { .. } => {}
        }
        Some(())
    }
}

impl fmt::Display for AdminCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { node } => write!(f, "add {node}"),
            Self::Attach { node } => write!(f, "attach {node}"),
            Self::Learner { node } => write!(f, "learner {node}"),
            Self::Remove { node } => write!(f, "remove {node}"),
            Self::Promote { node } => write!(f, "promote {node}"),
            Self::Demote { node } => write!(f, "demote {node}"),
            Self::Replace { old, new } => write!(f, "replace {old} {new}"),
            Self::AddAtOnce { node } => write!(f, "add {node} at-once"),
            Self::RemoveAtOnce { node } => write!(f, "remove {node} at-once"),
            Self::Transfer { to: Some(node) } => write!(f, "transfer {node}"),
            Self::Transfer { to: None } => f.write_str("transfer"),
            Self::StepDown => f.write_str("step-down"),
            Self::Reset => f.write_str("reset"),
            Self::Solo => f.write_str("solo"),
            Self::Agree { version } => write!(f, "agree {version}"),
            Self::Install { version } => write!(f, "install {version}"),
        }
    }
}

impl FromStr for AdminCommand {
    type Err = AdminCommandError;

    fn from_str(text: &str) -> Result<Self, AdminCommandError> {
        let wrong = || AdminCommandError(text.to_string());
        let id = |word: &str| word.parse().map(NodeId).map_err(|_| wrong());
        let version = |word: &str| word.parse().map_err(|_| wrong());
        let words: Vec<&str> = text.split_whitespace().collect();
        match words[..] {
            ["add", node] => Ok(Self::Add { node: id(node)? }),
            ["attach", node] => Ok(Self::Attach { node: id(node)? }),
            ["learner", node] => Ok(Self::Learner { node: id(node)? }),
            ["remove", node] => Ok(Self::Remove { node: id(node)? }),
            ["promote", node] => Ok(Self::Promote { node: id(node)? }),
            ["demote", node] => Ok(Self::Demote { node: id(node)? }),
            ["replace", old, new] => Ok(Self::Replace {
                old: id(old)?,
                new: id(new)?,
            }),
            ["add", node, "at-once"] => Ok(Self::AddAtOnce { node: id(node)? }),
            ["remove", node, "at-once"] => Ok(Self::RemoveAtOnce { node: id(node)? }),
            ["transfer", to] => Ok(Self::Transfer { to: Some(id(to)?) }),
            ["transfer"] => Ok(Self::Transfer { to: None }),
            ["step-down"] => Ok(Self::StepDown),
            ["reset"] => Ok(Self::Reset),
            ["solo"] => Ok(Self::Solo),
            ["agree", word] => version(word).map(|version| Self::Agree { version }),
            ["install", word] => version(word).map(|version| Self::Install { version }),
            _ => Err(wrong()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AdminCommand;

    #[test]
    fn parsed_orders_print_the_same_text() {
        for text in [
            "add 4",
            "attach 4",
            "learner 4",
            "remove 3",
            "promote 4",
            "demote 3",
            "replace 3 4",
            "add 4 at-once",
            "remove 3 at-once",
            "transfer 2",
            "transfer",
            "step-down",
            "reset",
            "solo",
            "agree 1",
            "install 2",
        ] {
            let order: AdminCommand = text.parse().expect("an order");
            assert_eq!(order.to_string(), text);
        }
        assert!("add".parse::<AdminCommand>().is_err());
        assert!("remove three".parse::<AdminCommand>().is_err());
    }
}
