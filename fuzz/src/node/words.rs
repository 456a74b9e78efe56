//! Generates messages. Most values are close to the state of the node, where bugs are most likely.

use arbitrary::Unstructured;
use raft_core::{
    AppendOutcome, Body, Boot, Bytes, Cause, ClusterId, Configuration, Consistency, Control,
    ControlOutcome, DiskHealth, Entry, EntryId, Envelope, ForwardOutcome, GroupId, Identity, Index,
    LeaderRound, Member, MemberChange, MembershipChange, NodeId, Payload, Round, Session, Span,
    Status, StorageId, Term,
};

type Words<'a> = Unstructured<'a>;

pub(super) fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(u128::from(node) + 100),
    }
}

fn any_member(choices: &mut Words<'_>) -> arbitrary::Result<Member> {
    Ok(member(choices.int_in_range(1..=4)?))
}

/// Returns a number close to `number`, or rarely an arbitrary one.
fn near(choices: &mut Words<'_>, number: u64) -> arbitrary::Result<u64> {
    Ok(match choices.int_in_range(0..=9)? {
        0..=4 => number,
        5 => number.saturating_add(1),
        6 => number.saturating_sub(1),
        7 => number.saturating_add(choices.int_in_range(0..=4)?),
        8 => choices.int_in_range(0..=number)?,
        _ => choices.arbitrary()?,
    })
}

/// Returns the ID of an entry.
pub(super) fn id(choices: &mut Words<'_>, status: &Status<'_>) -> arbitrary::Result<EntryId> {
    let index = if choices.arbitrary()? {
        status.last.index
    } else {
        status.commit_index
    };
    Ok(EntryId {
        term: Term(near(choices, status.last.term.0)?),
        index: Index(near(choices, index.0)?),
    })
}

/// Returns a message from any member, perhaps an answer to `answered`.
pub(super) fn message(
    choices: &mut Words<'_>,
    status: &Status<'_>,
    answered: Option<&Envelope>,
) -> arbitrary::Result<Envelope> {
    let from = match answered {
        Some(asked) => asked.to,
        None => any_member(choices)?,
    };
    let term = Term(near(choices, status.term.0)?);
    let session = match answered {
        Some(asked) => asked.session,
        None => Session {
            term,
            // Bit 32 is set in all messages with proposals.
            added: Index(choices.int_in_range(0..=1)? | 1 << 32),
            counter: choices.int_in_range(0..=2)?,
        },
    };
    let body = match answered {
        Some(asked) if choices.ratio(7, 8)? => answer(choices, status, &asked.body)?,
        Some(_) | None => body(choices, status, term)?,
    };
    let foreign = choices.ratio(1, 64)?;
    Ok(Envelope {
        from: Identity {
            group: GroupId(0),
            cluster: ClusterId(if foreign { 2 } else { 1 }),
            member: from,
        },
        boot: Boot(near(choices, 1)?),
        to: if foreign {
            any_member(choices)?
        } else {
            status.identity.member
        },
        term,
        session,
        body,
    })
}

/// Returns a possible answer to a message.
fn answer(choices: &mut Words<'_>, status: &Status<'_>, asked: &Body) -> arbitrary::Result<Body> {
    Ok(match asked {
        Body::RequestPreVote { .. } => Body::PreVoteReply {
            granted: choices.ratio(3, 4)?,
            versions: None,
        },
        Body::RequestVote { .. } => Body::VoteReply {
            granted: choices.ratio(3, 4)?,
            versions: None,
        },
        Body::AppendEntries {
            previous, entries, ..
        } => {
            let last = entries.last().map_or(previous.index, |last| last.id.index);
            Body::AppendReply(match choices.int_in_range(0..=7)? {
                0..=5 => AppendOutcome::Matched(Index(near(choices, last.0)?)),
                6 => AppendOutcome::Conflict {
                    previous: previous.index,
                    hint: id(choices, status)?,
                },
                _ => AppendOutcome::Blank,
            })
        }
        Body::Heartbeat { round, promise, .. } => Body::HeartbeatReply {
            round: Round(near(choices, round.0)?),
            received: Index(near(choices, status.last.index.0)?),
            matched: Index(near(choices, status.last.index.0)?),
            promised: *promise,
            disk: *choices.choose(&[DiskHealth::Healthy, DiskHealth::Stalled, DiskHealth::Full])?,
        },
        Body::ForwardProposals { commands } => Body::ForwardProposalsReply {
            outcomes: (1..=commands.len() as u64)
                .map(|place| ForwardOutcome::Appended(Index(status.last.index.0 + place)))
                .collect(),
        },
        Body::ForwardRead { .. } => Body::ForwardReadReply {
            index: Some(Index(near(choices, status.commit_index.0)?)),
        },
        Body::ForwardControl { .. } => Body::ForwardControlReply {
            outcome: *choices.choose(&[
                ControlOutcome::Changed(EntryId::ZERO),
                ControlOutcome::NotLeader,
                ControlOutcome::Busy,
                ControlOutcome::Unknown,
            ])?,
        },
        _ => Body::StaleTerm,
    })
}

/// Returns any kind of message.
fn body(choices: &mut Words<'_>, status: &Status<'_>, term: Term) -> arbitrary::Result<Body> {
    let last = id(choices, status)?;
    Ok(match choices.int_in_range(0..=15)? {
        0 => Body::RequestPreVote { last },
        1 => Body::RequestVote {
            last,
            cause: cause(choices, term)?,
        },
        2..=5 => Body::AppendEntries {
            previous: last,
            commit: Index(near(choices, status.commit_index.0)?),
            entries: entries(choices, last, term)?.into(),
        },
        6 | 7 => Body::Heartbeat {
            commit: Index(near(choices, status.commit_index.0)?),
            read_index: last.index,
            round: Round(choices.int_in_range(0..=8)?),
            promise: Span::from_millis(choices.int_in_range(0..=300)?),
            priority: choices.int_in_range(0..=3)?,
        },
        8 => Body::ForwardProposals {
            commands: vec![Bytes::from_static(b"command"); choices.int_in_range(0..=3)?],
        },
        9 => Body::ForwardRead {
            consistency: Consistency::Linearizable,
        },
        10 => Body::ForwardControl {
            control: match choices.int_in_range(0..=2)? {
                0 => Control::ChangeMembership(change(choices)?),
                1 => Control::TransferLeadership { to: None },
                _ => Control::StepDown,
            },
        },
        11 => Body::TimeoutNow {
            last,
            round: Round(choices.int_in_range(0..=8)?),
        },
        12 => Body::RequestLeadership { priority: 3 },
        13 => Body::AskMembership { last },
        14 => Body::NotAMember { configured: last },
        _ => Body::InstallSnapshot {
            id: last,
            source: any_member(choices)?,
        },
    })
}

fn cause(choices: &mut Words<'_>, term: Term) -> arbitrary::Result<Cause> {
    if choices.ratio(3, 4)? {
        return Ok(Cause::Timeout);
    }
    Ok(Cause::Transfer(LeaderRound {
        leader: any_member(choices)?,
        term: Term(near(choices, term.0.saturating_sub(1))?),
        round: Round(choices.int_in_range(0..=8)?),
    }))
}

fn entries(
    choices: &mut Words<'_>,
    previous: EntryId,
    term: Term,
) -> arbitrary::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for place in 1..=choices.int_in_range(0..=3)? {
        let id = EntryId {
            term: Term(near(choices, term.0)?.max(previous.term.0)),
            index: Index(previous.index.0.saturating_add(place)),
        };
        let payload = match choices.int_in_range(0..=5)? {
            0 => Payload::Noop,
            1 => {
                let voters = (1..=choices.int_in_range(1..=4)?).map(member);
                Payload::Configuration(Configuration::of_voters(voters).into())
            }
            _ => Payload::Command(Bytes::from_static(b"command")),
        };
        entries.push(Entry { id, payload });
    }
    Ok(entries)
}

/// Returns a membership change.
pub(super) fn change(choices: &mut Words<'_>) -> arbitrary::Result<MembershipChange> {
    let mut changes = Vec::new();
    for _ in 0..choices.int_in_range(1..=2)? {
        let member = any_member(choices)?;
        let (node, address) = (member.node, format!("host{}:1", member.node));
        changes.push(match choices.int_in_range(0..=5)? {
            0 => MemberChange::AddVoter { member, address },
            1 => MemberChange::AddLearner { member, address },
            2 => MemberChange::Promote { node },
            3 => MemberChange::Demote { node },
            4 => MemberChange::Remove { node },
            _ => MemberChange::SetAddress { node, address },
        });
    }
    Ok(MembershipChange::new(changes))
}
