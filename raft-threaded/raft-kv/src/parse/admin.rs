//! Commands for cluster administration (`RAFT.ATTACH` and others): parsing and replies.

use bytes::Bytes;
use raft_core::replica::RequestError;
use raft_core::wal::Chunk;
use raft_core::{
    ChangeRefusal, ClusterId, EntryId, MemberChange, MembershipChange, Outcome, Rejection,
};
use raft_threaded::front::{AdminOp, AdminOutcome, LeaderOp, LocalOp, MemberOp, Move};
use raft_threaded::text::trimmed;
use raft_threaded::{Joiner, MemberRole, ServerStatus};

use super::Parsed;
use super::admin_words::{Words, each_once, entry_id, node_addresses, node_id, node_ids, number};
use super::table::is;
use crate::resp::Reply;

/// Parses `RAFT.ATTACH id host:port [id host:port …] [LEARNER] [EXPECT term.index]`.
///
/// A node that is already a learner becomes a voter, as with `RAFT.PROMOTE`; with `LEARNER` it is refused because it is
/// a member.
pub(super) fn attach(arguments: &[Bytes]) -> Result<Parsed, String> {
    let usage = "RAFT.ATTACH id host:port [id host:port ...] [LEARNER] [EXPECT term.index]";
    let words = Words::new(arguments, &["EXPECT", "LEARNER"], usage)?;
    let nodes = node_addresses(words.rest)?.ok_or_else(|| words.wrong())?;
    let part = if words.learner {
        MemberRole::Learner
    } else {
        MemberRole::Voter
    };
    each_once(nodes.iter().map(|(node, _)| *node))?;
    let joiners = nodes.into_iter().map(|(node, address)| Joiner {
        node,
        address,
        part,
    });
    let joiners = joiners.collect();
    let expect = words.expected()?;
    let attach = MemberOp::Attach { joiners, expect };
    Ok(Parsed::Admin(AdminOp::Members(attach)))
}

/// Parses `RAFT.DETACH id [id …] [EXPECT term.index]`, and `RAFT.PROMOTE` and `RAFT.DEMOTE` with the same arguments.
pub(super) fn change_each(arguments: &[Bytes]) -> Result<Parsed, String> {
    let name = String::from_utf8_lossy(&arguments[0]).to_ascii_uppercase();
    let change = |node| match name.as_str() {
        "RAFT.DETACH" => MemberChange::Remove { node },
        "RAFT.PROMOTE" => MemberChange::Promote { node },
        "RAFT.DEMOTE" => MemberChange::Demote { node },
        _ => unreachable!("{name} does not change members"),
    };
    let usage = format!("{name} id [id ...] [EXPECT term.index]");
    let words = Words::new(arguments, &["EXPECT"], &usage)?;
    let nodes = node_ids(words.rest)?;
    if nodes.is_empty() {
        return Err(words.wrong());
    }
    each_once(nodes.iter().copied())?;
    let mut change = MembershipChange::new(nodes.into_iter().map(change));
    change.expect = words.expected()?;
    Ok(Parsed::Admin(AdminOp::Members(MemberOp::Change(change))))
}

/// Parses `RAFT.ALLOWWRITES`.
pub(super) fn allow_writes(_: &[Bytes]) -> Result<Parsed, String> {
    let change = MembershipChange::new([MemberChange::AwaitVoters { voters: 0 }]);
    Ok(Parsed::Admin(AdminOp::Members(MemberOp::Change(change))))
}

/// Parses `RAFT.MOVE id host:port [FORCE] [EXPECT term.index]`.
pub(super) fn set_address(arguments: &[Bytes]) -> Result<Parsed, String> {
    let usage = "RAFT.MOVE id host:port [FORCE] [EXPECT term.index]";
    let words = Words::new(arguments, &["EXPECT", "FORCE"], usage)?;
    let (node, address) = words.one_address()?;
    Ok(Parsed::Admin(AdminOp::Members(MemberOp::Move {
        to: Move { node, address },
        expect: words.expected()?,
        force: words.force,
    })))
}

/// Parses `RAFT.REPLACE id host:port [EXPECT term.index]`.
pub(super) fn replace(arguments: &[Bytes]) -> Result<Parsed, String> {
    let usage = "RAFT.REPLACE id host:port [EXPECT term.index]";
    let words = Words::new(arguments, &["EXPECT"], usage)?;
    let (node, address) = words.one_address()?;
    Ok(Parsed::Admin(AdminOp::Members(MemberOp::Replace {
        place: Move { node, address },
        expect: words.expected()?,
    })))
}

/// Parses `RAFT.TRANSFER [id]`.
pub(super) fn transfer(arguments: &[Bytes]) -> Result<Parsed, String> {
    let words = Words::new(arguments, &[], "RAFT.TRANSFER [id]")?;
    let to = match words.rest {
        [] => None,
        [node] => Some(node_id(node)?),
        [_, _, ..] => return Err(words.wrong()),
    };
    Ok(Parsed::Admin(AdminOp::Leader(LeaderOp::Transfer(to))))
}

/// Parses `RAFT.INIT id host:port`.
pub(crate) fn init(arguments: &[Bytes]) -> Result<Parsed, String> {
    let words = Words::new(arguments, &[], "RAFT.INIT id host:port")?;
    let (node, address) = words.one_address()?;
    let init = LocalOp::Init { node, address };
    Ok(Parsed::Admin(AdminOp::Local(init)))
}

/// Parses `RAFT.SOLO [FORCE] [EXPECT cluster]`.
pub(super) fn solo(arguments: &[Bytes]) -> Result<Parsed, String> {
    let usage = "RAFT.SOLO [FORCE] [EXPECT cluster]";
    let words = Words::new(arguments, &["EXPECT", "FORCE"], usage)?;
    words.nothing_more()?;
    let cluster = |word: &Bytes| -> Result<ClusterId, String> {
        let id = core::str::from_utf8(word).ok();
        let id = id.map(|id| trimmed(id).parse());
        let expected = "ERR EXPECT takes a cluster's id, as RAFT.STATUS shows it";
        id.and_then(Result::ok).ok_or_else(|| expected.to_string())
    };
    Ok(Parsed::Admin(AdminOp::Local(LocalOp::Solo {
        expect: words.expect.map(cluster).transpose()?,
        force: words.force,
    })))
}

/// Parses `RAFT.RESET [FORCE]`.
pub(crate) fn reset(arguments: &[Bytes]) -> Result<Parsed, String> {
    let words = Words::new(arguments, &["FORCE"], "RAFT.RESET [FORCE]")?;
    words.nothing_more()?;
    Ok(Parsed::Admin(AdminOp::Local(LocalOp::Reset(words.force))))
}

/// Parses `RAFT.SNAPSHOT [READ term.index offset]`.
pub(crate) fn snapshot(arguments: &[Bytes]) -> Result<Parsed, String> {
    let words = Words::new(arguments, &[], "RAFT.SNAPSHOT [READ term.index offset]")?;
    let operation = match words.rest {
        [] => Some(AdminOp::Local(LocalOp::Snapshot)),
        [verb, id, offset] if is(verb, "READ") => entry_id(id)
            .zip(number(offset))
            .map(|(id, offset)| AdminOp::Local(LocalOp::ReadSnapshot(id, offset))),
        [_, ..] => None,
    };
    operation.map(Parsed::Admin).ok_or_else(|| words.wrong())
}

/// Returns the reply to `RAFT.INIT`: 1 for a new cluster, 0 if an earlier request created it.
pub(crate) fn created(outcome: AdminOutcome) -> Reply {
    Reply::Integer(i64::from(outcome != AdminOutcome::Existed))
}

/// Returns the reply to a request that was carried out.
pub(crate) fn outcome(outcome: AdminOutcome) -> Reply {
    match outcome {
        // In the format that `EXPECT` accepts.
        AdminOutcome::Snapshot(id) | AdminOutcome::Node(Outcome::Changed(id)) => {
            Reply::text(id.to_string())
        }
        AdminOutcome::Node(Outcome::Transferred(_) | Outcome::Emptied) => Reply::OK,
        AdminOutcome::Node(Outcome::Alone { committed, last }) => Reply::fields([
            ("committed", Reply::number(committed.0)),
            ("last", Reply::number(last.0)),
        ]),
        AdminOutcome::Part(Ok(Chunk { total, bytes })) => {
            Reply::Array(vec![Reply::number(total), Reply::Bulk(bytes)])
        }
        AdminOutcome::Recorded(pieces) => Reply::of_words(&pieces),
        AdminOutcome::Part(Err(error)) => Reply::Error(format!("ERR {error}")),
        AdminOutcome::Existed
        | AdminOutcome::Node(
            Outcome::Committed(_)
            | Outcome::ReadReady(_)
            | Outcome::Rejected(_)
            | Outcome::Superseded(_)
            | Outcome::Unknown,
        )
        | AdminOutcome::Position(_) => {
            unreachable!("an administrative request succeeds or ends in an error")
        }
    }
}

/// Returns an error with the expected configuration, if that is why the request failed.
pub(crate) fn explain(error: &RequestError, expected: EntryId) -> Option<String> {
    let RequestError::Rejected(Rejection::Change(ChangeRefusal::Stale { found })) = error else {
        return None;
    };
    Some(format!(
        "ERR the configuration in force is {found}, expected {expected}: it has changed, or the expected id is \
         wrong; look at it with RAFT.MEMBERS and RAFT.STATUS, and try again"
    ))
}

/// Returns the reply to `RAFT.MEMBERS`.
pub(crate) fn members(status: &ServerStatus) -> Reply {
    let members = status.members.iter().map(|member| {
        let address = member.address.clone();
        let matched = member.match_index;
        Reply::fields([
            ("id", Reply::number(member.id)),
            ("role", Reply::text(member.role.to_string())),
            ("store", Reply::text(member.store.clone())),
            ("address", address.map_or(Reply::Null, Reply::text)),
            ("match_index", matched.map_or(Reply::Null, Reply::number)),
            ("leader", Reply::Integer(i64::from(member.leader))),
        ])
    });
    Reply::Array(members.collect())
}

#[cfg(test)]
mod tests {
    use crate::fixtures::assert_contains;
    use crate::parse::table::{check_transcript, says};

    #[test]
    fn options_are_accepted_in_any_case_and_order() {
        let attach = says("raft.attach 4 db4:7104 5 db5:7105 learner expect 3.17");
        let reordered = says("RAFT.ATTACH 4 db4:7104 5 db5:7105 EXPECT 3.17 LEARNER");
        assert_eq!(attach, reordered);
        assert_contains(&attach, "Learner");
        assert_contains(&attach, "Index(17)");
        let moved = says("RAFT.MOVE 3 db7:7103 EXPECT 3.17 FORCE");
        assert_contains(&moved, "Yes");
        assert_contains(&moved, "Index(17)");
        let solo = says("RAFT.SOLO FORCE EXPECT 000000000000000000000000000000c1");
        assert!(solo.contains("Yes") && solo.contains("c1)"), "{solo}");
        let reordered = says("RAFT.SOLO expect 000000000000000000000000000000c1 force");
        assert_eq!(solo, reordered);
    }

    #[test]
    fn nodes_may_be_written_as_on_the_command_line() {
        let attach = says("RAFT.ATTACH 4 db4:7104 5 db5:7105 LEARNER");
        for typed in [
            "RAFT.ATTACH 4=db4:7104,5=db5:7105 LEARNER",
            "RAFT.ATTACH 4=db4:7104, 5=db5:7105 LEARNER",
            "RAFT.ATTACH node-4 tcp://db4:7104/ node-5 db5:7105 LEARNER",
        ] {
            assert_eq!(says(typed), attach, "{typed}");
        }
        assert_eq!(says("RAFT.MOVE 3=db7:7103"), says("RAFT.MOVE 3 db7:7103"));
        for name in ["RAFT.DETACH", "RAFT.PROMOTE", "RAFT.DEMOTE"] {
            let said = says(&format!("{name} 4 5"));
            assert_eq!(says(&format!("{name} 4,5")), said);
            assert!(said.contains("NodeId(5)"), "{said}");
        }
    }

    #[test]
    fn invalid_requests_are_refused_with_the_expected_syntax() {
        let wrong = |request: &str| {
            let name = request.split(' ').next().unwrap();
            let said = says(request);
            let expected = format!("ERR syntax error, expected {name}");
            assert!(said.starts_with(&expected), "{request}: {said}");
        };
        wrong("RAFT.ATTACH 4");
        wrong("RAFT.ATTACH 4 db4:7104 5");
        wrong("RAFT.ATTACH 4 LEARNER");
        assert!(says("RAFT.MOVE 4 db4:0").starts_with("ERR 'db4:0' is no address: "));
        let no_node = "ERR 'x' names no node: expected the id of a node";
        assert!(says("RAFT.DETACH x").starts_with(no_node));
        wrong("RAFT.DETACH EXPECT 1.2");
        wrong("RAFT.MOVE 4=db4:7104,5=db5:7105");
        assert!(says("RAFT.ATTACH 4=db4:7104,5").contains("found '5'"));
        wrong("RAFT.INIT 1=db1:7101,2=db2:7101");
        assert!(says("RAFT.INIT 1 db1").starts_with("ERR 'db1' is no address: "));
        wrong("RAFT.PROMOTE EXPECT 1.2");
        wrong("RAFT.RESET EXPECT 1.2");
        wrong("RAFT.TRANSFER 1 2");
        check_transcript(
            "> RAFT.ATTACH
             ERR wrong number of arguments for 'raft.attach' command
             > RAFT.ATTACH 4 db4
             ERR 'db4' is no address: expected HOST:PORT with a port from 1 to 65535, for instance 10.0.0.1:7101; \
               found no port
             > RAFT.TRANSFER a b
             ERR syntax error, expected RAFT.TRANSFER [id]
             > RAFT.DETACH 2 EXPECT 1.2 EXPECT 1.3
             ERR expected one EXPECT, found '1.2' and '1.3'
             > RAFT.DETACH 2 3 2
             ERR node 2 is named twice; name each node once
             > RAFT.ATTACH 2 a:1 3 b:1 2 c:1
             ERR node 2 is named twice; name each node once",
        );
        assert!(says("RAFT.DETACH 1 EXPECT 12").contains("TERM.INDEX"));
        assert!(says("RAFT.SOLO EXPECT c1").contains("a cluster's id"));
    }
}
