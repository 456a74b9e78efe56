//! The audit log: who ordered which change of membership, leadership or store at this node, and the result.
//!
//! Each method that logs also returns a sentence for the history. The other nodes log only the resulting configuration. Its entry connects their lines with these.

use raft_core::collections::{IdMap, VecMap};
use raft_core::replica::RequestError;
use raft_core::{
    ChangeRefusal, Configuration, EntryId, Member, MemberChange, Outcome, Rejection, RequestId,
    Span, Time,
};
use tracing::info;

use super::View;
use super::diagnosis::membership_change;
use crate::error::ClientError;
use crate::error::advice::Advised;
use crate::error::retry::Retry;
use crate::membership::MemberRole;
use crate::runtime::report::diagnosis::troubles;
use crate::runtime::request::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp};

/// How soon a client repeats a refused order. `raft-kv` does so five times a second, on a new connection each time.
const REPEATED_WITHIN: Span = Span::from_millis(2_000);
/// Maximum number of remembered refusals.
const REFUSED_MAX: usize = 64;

/// An order: its client, and what it does.
#[derive(Clone, Debug)]
struct Ordered {
    by: String,
    what: String,
    changes_members: bool,
    /// The voters that the order leaves, if it removes or demotes some.
    remaining: Vec<Member>,
    /// The configuration on top of which it was last resumed.
    resumed: Option<u64>,
}

impl Ordered {
    /// Returns what repetitions of the order have in common: all but the port of the client.
    fn key(&self) -> (String, String) {
        let host = self.by.rsplit_once(':').map_or(&*self.by, |(host, _)| host);
        (host.to_string(), self.what.clone())
    }
}

/// The orders to be logged. A client that waits repeats its order, but each order and each error is logged once.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// Orders without a result.
    open: IdMap<RequestId, Ordered>,
    /// Recent failures: the error, and its time.
    failed: VecMap<(String, String), (String, Time)>,
}

impl Audit {
    /// Adds an order. Returns whether it is to be logged.
    fn add(&mut self, request: RequestId, order: Ordered, now: Time) -> bool {
        self.failed.retain(|_, (_, at)| now < *at + REPEATED_WITHIN);
        let is_new = !self.failed.contains_key(&order.key());
        self.open.insert(request, order);
        is_new
    }

    /// Removes an order that was carried out.
    fn done(&mut self, request: RequestId) -> Option<Ordered> {
        let order = self.open.remove(&request)?;
        self.failed.remove(&order.key());
        Some(order)
    }

    /// Removes an order that failed. Returns it if that is to be logged.
    fn failed(&mut self, request: RequestId, error: &str, now: Time) -> Option<Ordered> {
        let order = self.open.remove(&request)?;
        if self.failed.len() >= REFUSED_MAX {
            self.failed.clear();
        }
        let failure = (error.to_string(), now);
        let before = self.failed.insert(order.key(), failure);
        let is_new = before.is_none_or(|(before, _)| before != error);
        is_new.then_some(order)
    }

    /// Logs an order when it arrives, because its result may come much later, or never.
    pub(crate) fn note_order(
        &mut self,
        view: &View<'_>,
        request: RequestId,
        order: &AdminOp,
        client: Option<String>,
    ) -> Option<String> {
        let what = describe(order)?;
        let by = client.unwrap_or_else(|| "this program".to_string());
        let ordered = Ordered {
            by,
            what,
            changes_members: matches!(order, AdminOp::Members(_)),
            resumed: None,
            remaining: remaining(order, view.status.configuration).unwrap_or_default(),
        };
        let is_new = self.add(request, ordered.clone(), view.now);
        let Ordered { by, what, .. } = is_new.then_some(ordered)?;
        info!(by, "ordered: {what}");
        Some(format!("{by} ordered: {what}"))
    }

    /// Logs that an attachment is repeated on top of a configuration, once for each.
    pub(crate) fn note_resumed(&mut self, request: RequestId, index: Option<u64>) {
        if let Some(order) = self.open.get_mut(&request)
            && core::mem::replace(&mut order.resumed, index) != index
        {
            info!(
                index,
                "repeating an attachment that has waited for a leader"
            );
        }
    }

    pub(crate) fn note_done(
        &mut self,
        request: RequestId,
        outcome: &AdminOutcome,
    ) -> Option<String> {
        let Ordered { by, what, .. } = self.done(request)?;
        let configuration = configuration(outcome).map(tracing::field::display);
        info!(by, configuration, "done: {what}");
        Some(format!("done: {what}"))
    }

    /// Returns the error for a removal that the leader refused because it has no contact with a remaining voter. The
    /// leader names one; this node adds those that it misses itself.
    pub(crate) fn no_majority_left(
        &self,
        view: &View<'_>,
        request: RequestId,
        error: &ClientError,
    ) -> Option<ClientError> {
        let ChangeRefusal::NotCaughtUp(named) = *change_refusal(error)? else {
            return None;
        };
        let status = &view.status;
        let troubles = troubles(status, view.transport, view.now);
        let remaining = self.open.get(&request)?.remaining.iter();
        let missing = remaining.filter(|voter| voter.node == named || troubles.contains_key(voter));
        let missing: Vec<_> = missing.map(|voter| voter.node).collect();
        let runs = status.leader.into_iter().chain([status.identity.member]);
        let answers = runs
            .chain(status.full_disks())
            .any(|member| member.node == named);
        (missing.contains(&named) && !answers).then_some(ClientError::NoMajorityLeft { missing })
    }

    /// Explains why a change of membership failed, if this node knows more than the error says.
    pub(crate) fn explain_change(&self, view: &View<'_>, error: &ClientError) -> Option<String> {
        let refusal = change_refusal(error)?;
        if *refusal == ChangeRefusal::InProgress {
            let change = self.change_in_progress(view);
            return Some(format!(
                "another membership change is in progress: {change}; try again when it is done"
            ));
        }
        if let ChangeRefusal::AlreadyAMember(node) = refusal {
            let replace = Advised::Replace;
            return Some(format!(
                "node {node} is a member already, with another store: check first that its disk is mounted, and that it was \
                 started with the right data folder; if its data is lost, use {replace}"
            ));
        }
        if let ChangeRefusal::NotALearner(node) = refusal {
            let advice = format!("{} makes it a learner", Advised::Demote);
            return Some(format!("node {node} is a voter, not a learner; {advice}"));
        }
        let ChangeRefusal::NotCaughtUp(node) = refusal else {
            return None;
        };
        let status = &view.status;
        if status.full_disks().any(|member| member.node == *node) {
            let advice = "its disk is full; free space there or lift the limit that its status names, or use a larger one";
            return Some(format!("{refusal}: {advice}"));
        }
        let troubles = troubles(status, view.transport, view.now);
        let trouble = troubles.iter().find(|(member, _)| member.node == *node);
        Some(match trouble {
            Some((_, trouble)) => format!("{refusal}: it {trouble}"),
            None => format!("{refusal}: its log and its status give the reason"),
        })
    }

    /// Describes the change of membership in progress.
    fn change_in_progress(&self, view: &View<'_>) -> String {
        let mut orders = self.open.values();
        if let Some(Ordered { by, what, .. }) = orders.find(|order| order.changes_members) {
            return format!("{what}, ordered by {by}");
        }
        let status = &view.status;
        membership_change(status).unwrap_or_else(|| match status.leader {
            Some(leader) => format!("the status of the leader, node {}, shows it", leader.node),
            None => "there is no leader any more".to_string(),
        })
    }

    /// Logs why an order failed, or that it may still be carried out. Without effect for other requests.
    pub(super) fn note_failed(
        &mut self,
        request: RequestId,
        error: &ClientError,
        now: Time,
    ) -> Option<String> {
        let outcome = match error.retry() {
            Retry::IfIdempotent => "unknown outcome",
            Retry::Safe | Retry::Never => "failed",
        };
        let Ordered { by, what, .. } = self.failed(request, &error.to_string(), now)?;
        info!(by, %error, "{outcome}: {what}");
        Some(format!("{outcome}: {what}: {}", error.redacted()))
    }

    pub(super) fn is_order(&self, request: RequestId) -> bool {
        self.open.contains_key(&request)
    }
}

const fn change_refusal(error: &ClientError) -> Option<&ChangeRefusal> {
    let ClientError::Request(RequestError::Rejected(Rejection::Change(refusal))) = error else {
        return None;
    };
    Some(refusal)
}

/// Returns the present voters that a change leaves; `None` if it leaves all, or is invalid.
fn remaining(order: &AdminOp, old: &Configuration) -> Option<Vec<Member>> {
    let AdminOp::Members(MemberOp::Change(change)) = order else {
        return None;
    };
    let new = old.changed(&change.changes).ok()?;
    old.voters.difference(&new.voters).next()?;
    let voters = new.voters.iter().copied();
    Some(voters.filter(|voter| old.is_voter(*voter)).collect())
}

/// Returns the entry with the configuration that resulted from a change of membership.
const fn configuration(outcome: &AdminOutcome) -> Option<EntryId> {
    let AdminOutcome::Node(Outcome::Changed(id)) = outcome else {
        return None;
    };
    Some(*id)
}

/// Returns what an order does, or `None` for one that nobody gave, and for those that change nothing and are repeated many
/// times.
fn describe(order: &AdminOp) -> Option<String> {
    Some(match order {
        AdminOp::Members(MemberOp::Attach { joiners, .. }) => {
            let joiners = joiners.iter().map(|joiner| {
                let node = joiner.node;
                let address = &joiner.address;
                match joiner.part {
                    MemberRole::Voter => format!("add node {node} at {address}"),
                    MemberRole::Learner => format!("add node {node} at {address} as a learner"),
                }
            });
            list(joiners)
        }
        AdminOp::Members(MemberOp::Move { to, .. }) => {
            format!("move node {} to {}", to.node, to.address)
        }
        AdminOp::Members(MemberOp::Replace { place, .. }) => {
            format!(
                "replace node {} with the store at {}",
                place.node, place.address
            )
        }
        AdminOp::Members(MemberOp::Change(change)) => {
            list(change.changes.iter().map(describe_change))
        }
        AdminOp::Leader(LeaderOp::Transfer(Some(node))) => {
            format!("transfer leadership to node {node}")
        }
        AdminOp::Leader(LeaderOp::Transfer(None)) => "transfer leadership".to_string(),
        AdminOp::Leader(LeaderOp::StepDown) => "make the leader step down".to_string(),
        AdminOp::Leader(LeaderOp::Campaign) => "make this node the leader".to_string(),
        AdminOp::AgreeVersion(version) => format!("agree on version {version} of the commands"),
        AdminOp::Local(LocalOp::Init { .. }) => "create a cluster".to_string(),
        AdminOp::Local(LocalOp::Solo { .. }) => "make this node a cluster of its own".to_string(),
        AdminOp::Local(LocalOp::Reset(_)) => "delete the data of this node".to_string(),
        AdminOp::Local(LocalOp::Snapshot) => "take a snapshot".to_string(),
        // The stop logs it.
        AdminOp::Leader(LeaderOp::Retire) => return None,
        AdminOp::Local(LocalOp::ReadSnapshot(..))
        | AdminOp::Local(LocalOp::Record | LocalOp::History(_)) => return None,
    })
}

fn describe_change(change: &MemberChange) -> String {
    match change {
        MemberChange::AddVoter { member, address } => {
            format!("add node {} at {address}", member.node)
        }
        MemberChange::AddLearner { member, address } => {
            format!("add node {} at {address} as a learner", member.node)
        }
        MemberChange::Promote { node } => format!("promote node {node}"),
        MemberChange::Demote { node } => format!("demote node {node}"),
        MemberChange::Remove { node } => format!("remove node {node}"),
        MemberChange::SetAddress { node, address } => format!("move node {node} to {address}"),
        MemberChange::AwaitVoters { voters: 0 } => "allow writes".to_string(),
        MemberChange::AwaitVoters { voters } => format!("let writes wait for {voters} voters"),
    }
}

fn list(all: impl Iterator<Item = String>) -> String {
    all.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a client that waited for another change filled the log with ten lines a second.
    #[test]
    fn a_retried_order_is_logged_once() {
        let mut audit = Audit::default();
        let mut lines = Vec::new();
        let mut order = |at: u64, port: u64, error: Option<&str>| {
            let request = RequestId(at);
            let now = Time(at * 200_000_000);
            let ordered = Ordered {
                by: format!("client 10.0.0.7:{port}"),
                what: "remove node 4".to_string(),
                changes_members: true,
                resumed: None,
                remaining: Vec::new(),
            };
            if audit.add(request, ordered, now) {
                lines.push("ordered");
            }
            match error {
                Some(error) if audit.failed(request, error, now).is_some() => lines.push("failed"),
                Some(_) => {}
                None => lines.extend(audit.done(request).map(|_| "done")),
            }
        };
        (1..20).for_each(|at| order(at, at, Some("busy")));
        order(20, 20, Some("no leader"));
        order(21, 21, None);
        // Later, the same order is another one.
        order(22, 22, Some("busy"));
        order(60, 60, Some("busy"));
        let expected = [
            "ordered", "failed", "failed", "done", "ordered", "failed", "ordered", "failed",
        ];
        assert_eq!(lines, expected);
    }
}
