//! Descriptions, for operators, of the problems between a node and the other members.
//!
//! Invariant: the texts contain no numbers that change while the cause stays the same, so each is logged once.

use raft_core::collections::{VecMap, sort_by};
use raft_core::{DiskHealth, Member, Members, NodeId, RoleKind, Span, Status, Time};

use super::links::LinkReports;
use crate::error::advice::Advised;
use crate::error::names;
use crate::os::clock;
use crate::runtime::member_state;
use crate::transport::{Contact, PeerTransport};

/// Why there is no leader, if this node sees no fault.
const NO_KNOWN_CAUSE: &str = "this node hears from none; the status of the other nodes shows whether they have one, or why they cannot vote";

/// The silence after which a connected member is reported. Heartbeats and requests for votes are answered more often.
const SILENCE_MAX: Span = Span::from_millis(5_000);

/// Returns the members with which this node cannot exchange messages. The texts follow the names of one or more nodes.
pub(crate) fn troubles(
    status: &Status<'_>,
    transport: &dyn PeerTransport,
    now: Time,
) -> VecMap<Member, String> {
    let own = status.identity.member;
    let members = status.configuration.members().into_iter();
    let others = members.filter(|member| *member != own);
    let found = others.filter_map(|member| {
        let trouble = match transport.contact(member, now) {
            Contact::Open => return None,
            Contact::Heard(heard) if is_silent(status, member, heard, now) => {
                "sent nothing in the last seconds".to_string()
            }
            Contact::Heard(_) => return None,
            Contact::Unreachable(reason) => unreachable_for(reason),
            Contact::TwoProcesses(hosts) => format!("runs twice, {hosts}: a data folder was copied"),
            Contact::Unanswered => UNANSWERED.to_string(),
            Contact::Rejected(reason) => format!("is rejected by this node: {reason}"),
            Contact::Unheard => {
                let address = status.configuration.addresses.get(&own);
                let address = address.map_or("", |address| address);
                let next = Advised::MoveFromMember(own.node);
                format!(
                    "cannot reach this node at {address}: check the network, start this node there again, or correct the \
                     address with {next}"
                )
            }
        };
        Some((member, trouble))
    });
    found.collect()
}

const FULL: &str = "has a full disk";
const UNANSWERED: &str = "gave no answer to requests of this node";

fn unreachable_for(reason: Option<String>) -> String {
    let reason = reason.map_or(String::new(), |reason| format!(": {reason}"));
    format!("cannot be reached{reason}")
}

fn full_disks<'a>(status: &Status<'_>) -> VecMap<Member, &'a str> {
    status.full_disks().map(|member| (member, FULL)).collect()
}

/// Returns why requests of this node do not reach the leader, although it hears the leader.
pub(crate) fn why_no_request(
    leader: Member,
    transport: &dyn PeerTransport,
    now: Time,
) -> Option<String> {
    let why = match transport.contact(leader, now) {
        Contact::Unanswered => {
            format!("{UNANSWERED}; check the network between it and this node")
        }
        Contact::Unreachable(reason) if !transport.reaches(leader) => unreachable_for(reason),
        Contact::Unreachable(_)
        | Contact::Open
        | Contact::Heard(_)
        | Contact::Unheard
        | Contact::Rejected(_)
        | Contact::TwoProcesses(_) => return None,
    };
    let node = leader.node;
    Some(format!("the leader (node {node}) {why}"))
}

/// Returns whether a message of a member is overdue. Followers send each other nothing, and voters that cannot campaign
/// only answer candidates.
fn is_silent(status: &Status<'_>, member: Member, heard: Time, now: Time) -> bool {
    let since = match status.leader {
        Some(leader) if leader == member || leader == status.identity.member => heard,
        Some(_) => return false,
        None => match status.role {
            RoleKind::Follower | RoleKind::Leader => return false,
            RoleKind::PreCandidate | RoleKind::Candidate => {
                let lost = status.leader_change.map_or(Time(0), |change| change.at);
                heard.max(lost)
            }
        },
    };
    now >= since + SILENCE_MAX
}

/// Returns why a member knows no leader, as far as it can tell; `None` if it knows one, or belongs to no cluster.
pub(crate) fn why_no_leader(
    status: &Status<'_>,
    troubles: &VecMap<Member, String>,
) -> Option<String> {
    if status.leader.is_some() || member_state::refusal(status, clock::now()).is_some() {
        return None;
    }
    let cause = cause_of_no_leader(status, troubles);
    Some(cause.unwrap_or_else(|| NO_KNOWN_CAUSE.to_string()))
}

/// Returns the faults that may keep a member from having a leader; `None` if it sees none.
pub(super) fn cause_of_no_leader(
    status: &Status<'_>,
    troubles: &VecMap<Member, String>,
) -> Option<String> {
    let mut found = full_disks(status);
    found.extend(troubles.iter().map(|(member, why)| (*member, &**why)));
    found.retain(|member, _| status.configuration.is_voter(*member));
    let listed = list(found.iter().map(|(member, why)| (member.node, *why)));
    // A vote needs little space, but waits for earlier entries that need more.
    let own = match status.disk {
        DiskHealth::Full => Some("the disk of this node is full"),
        DiskHealth::Stalled => Some("a write to the disk of this node takes too long"),
        DiskHealth::Healthy => None,
    };
    let found: Vec<String> = own.map(str::to_string).into_iter().chain(listed).collect();
    (!found.is_empty()).then(|| found.join("; "))
}

/// Joins the troubles of several nodes in a sentence; `None` if there are none.
pub(crate) fn list<'a>(troubles: impl Iterator<Item = (NodeId, &'a str)>) -> Option<String> {
    let mut nodes: VecMap<&str, Vec<NodeId>> = VecMap::new();
    for (node, trouble) in troubles {
        nodes.get_or_default(trouble).push(node);
    }
    let mut groups = Vec::from_iter(nodes);
    sort_by(&mut groups, |(_, one), (_, other)| one.cmp(other));
    let sentence = |(trouble, nodes): (&str, Vec<NodeId>)| match trouble.split_once(' ') {
        Some(("has", rest)) if nodes.len() > 1 => format!("{} have {rest}", names(&nodes)),
        Some(("is", rest)) if nodes.len() > 1 => format!("{} are {rest}", names(&nodes)),
        Some(_) | None => format!("{} {trouble}", names(&nodes)),
    };
    let parts: Vec<String> = groups.into_iter().map(sentence).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The silence after which a leader does not count on a voter. Voters answer several heartbeats per second.
const VOTER_SILENCE_MAX: Span = Span::from_millis(2_000);

/// Returns whether this node can exchange messages with a member, if it can know.
pub(crate) fn is_reachable(
    status: &Status<'_>,
    troubles: &VecMap<Member, String>,
    member: Member,
    now: Time,
) -> Option<bool> {
    if troubles.contains_key(&member) {
        return Some(false);
    }
    match status.contacts().find(|(peer, ..)| *peer == member) {
        Some((_, contact, _)) => Some(now < contact + VOTER_SILENCE_MAX),
        None => (member == status.identity.member || status.leader == Some(member)).then_some(true),
    }
}

/// Returns how many more voters may fail, whichever they are, before a majority of either half of the configuration is
/// lost. Only a leader knows.
pub(crate) fn failures_tolerated(
    status: &Status<'_>,
    troubles: &VecMap<Member, String>,
    links: &LinkReports,
    now: Time,
) -> Option<u64> {
    let own = (status.identity.member, now, status.disk);
    let spare = |voters: &Members| {
        let able = status.contacts().chain([own]).filter(|(member, _, disk)| {
            let answers = is_reachable(status, troubles, *member, now) == Some(true);
            voters.contains(member) && answers && *disk == DiskHealth::Healthy
        });
        let able: Vec<NodeId> = able.map(|(member, ..)| member.node).collect();
        raft_core::quorum::failures_tolerated(voters.len(), &able, |from, to| {
            links.is_broken(from, to, now)
        })
    };
    let halves = [&status.configuration.voters, &status.configuration.outgoing];
    let halves = halves.into_iter().filter(|voters| !voters.is_empty());
    let least = halves.map(spare).min();
    least.filter(|_| status.role == RoleKind::Leader)
}

/// The reason why a voter cannot store entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inability {
    Silent,
    FullDisk,
    StalledDisk,
    OutOfReach,
}

impl Inability {
    /// Returns the rest of a sentence that begins with the voter.
    const fn predicate(self) -> &'static str {
        match self {
            Self::Silent => "does not answer",
            Self::FullDisk => FULL,
            Self::StalledDisk => "has a stalled disk",
            Self::OutOfReach => "cannot be reached",
        }
    }
}

/// Returns why writes through this node fail: the leader does not answer it, the disk of the leader is full, or too few
/// voters can store entries. Every node knows of full disks, but only the leader knows which voters are silent or have a
/// stalled disk. The other nodes count those that they cannot reach instead, and see when nothing is committed.
pub(crate) fn writes_fail(
    status: &Status<'_>,
    transport: &dyn PeerTransport,
    is_stuck: bool,
) -> Option<String> {
    let leader = status.leader?;
    let own = status.identity.member;
    let now = clock::now();
    if own != leader
        && let Some(why) = why_no_request(leader, transport, now)
    {
        return Some(why);
    }
    let configuration = status.configuration;
    let mut unable: VecMap<Member, Inability> = status
        .full_disks()
        .map(|member| (member, Inability::FullDisk))
        .collect();
    for (member, contact, disk) in status.contacts().chain([(own, now, status.disk)]) {
        let why = match disk {
            _ if now >= contact + VOTER_SILENCE_MAX => Inability::Silent,
            DiskHealth::Full => Inability::FullDisk,
            DiskHealth::Stalled => Inability::StalledDisk,
            DiskHealth::Healthy => continue,
        };
        unable.insert(member, why);
    }
    unable.retain(|member, _| configuration.is_voter(*member));
    let leader_is_full = unable.get(&leader) == Some(&Inability::FullDisk);
    let fail = |unable: &VecMap<Member, Inability>| {
        let halves = [&configuration.voters, &configuration.outgoing];
        let mut halves = halves.into_iter().filter(|voters| !voters.is_empty());
        let missing = |voters: &Members| {
            voters
                .iter()
                .filter(|voter| unable.contains_key(voter))
                .count()
        };
        leader_is_full || halves.any(|voters| 2 * missing(voters) >= voters.len())
    };
    // A leader hears from a majority. So voters out of reach matter only together with unusable disks.
    if own != leader && !unable.is_empty() && !fail(&unable) {
        let others = configuration.members().into_iter();
        let others = others.filter(|other| *other != own && *other != leader);
        let lost =
            others.filter(|other| configuration.is_voter(*other) && !transport.reaches(*other));
        unable.extend(lost.map(|other| (other, Inability::OutOfReach)));
    }
    if fail(&unable) {
        let named = unable.iter().map(|(member, why)| match member.node {
            node if *member == leader && leader_is_full => {
                format!("the disk of the leader (node {node}) is full")
            }
            node => format!("node {node} {}", why.predicate()),
        });
        return Some(named.collect::<Vec<_>>().join(", "));
    }
    // The reports of the full disks may not have arrived here, but the leader has refused writes.
    let node = leader.node;
    if status.leader_full {
        return Some(format!(
            "the disk of the leader (node {node}), or of too many voters, is full"
        ));
    }
    // The log of a node whose own disk has failed says nothing about the others.
    let is_stuck = is_stuck && status.disk == DiskHealth::Healthy;
    is_stuck.then(|| {
        format!(
            "too few voters store new entries in time; the leader (node {node}) knows their disks"
        )
    })
}

/// Describes the change of membership in progress, as far as this node knows.
pub(crate) fn membership_change(status: &Status<'_>) -> Option<String> {
    let present = status.configuration;
    let to = status.change_to?;
    let before = if present.is_joint() {
        &present.outgoing
    } else {
        &present.voters
    };
    let list = |voters: &Members| {
        let ids = voters.iter().map(|voter| voter.node.to_string());
        ids.collect::<Vec<_>>().join(", ")
    };
    let change = if *before == to.voters {
        format!("configuration {} is not committed yet", status.configured)
    } else if list(before) == list(&to.voters) {
        let new = to.voters.difference(before).copied().collect();
        format!("node {} gets a new store", list(&new))
    } else {
        let before = list(before);
        let after = list(&to.voters);
        format!("the voters change from {before} to {after}")
    };
    let place = status.change_requested_at;
    let place = place.map(|node| format!(", as ordered at node {node}"));
    Some(change + &place.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_problem_are_listed_together() {
        let check = |troubles: &[(u64, &str)], expected: &str| {
            let said = list(troubles.iter().map(|(node, why)| (NodeId(*node), *why)));
            assert_eq!(said.as_deref(), Some(expected));
        };
        assert_eq!(list(core::iter::empty()), None);
        let refused = "cannot be reached: Connection refused";
        let late = "cannot be reached: timed out";
        let together = format!("node 1 and node 3 {refused}");
        check(&[(1, refused), (3, refused)], &together);
        let apart = format!("node 1 {late}; node 3 {refused}");
        check(&[(1, late), (3, refused)], &apart);
        check(&[(1, FULL)], "node 1 has a full disk");
        let both = "node 1 and node 3 have a full disk";
        check(&[(1, FULL), (3, FULL)], both);
    }
}
