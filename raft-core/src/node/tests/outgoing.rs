//! Proposals that wait for a leader, and messages without a reply.

use alloc::vec;

use super::*;
use crate::node::tests::session_of;

fn unsent(number: u64, bytes: usize) -> Unsent {
    Unsent {
        ticket: Ticket::of(number),
        command: Bytes::from(vec![0; bytes]),
    }
}

properties! {
    /// In any order of operations, the counted bytes are those of the queued proposals.
    fn queued_bytes_equal_those_of_the_queued_proposals(steps: Vec<(u8, u8)>) -> bool {
        let mut outgoing = Outgoing::new();
        for (number, (kind, bytes)) in (1..).zip(steps) {
            let unsent = unsent(number, bytes.into());
            match kind % 6 {
                0 | 1 => outgoing.push(unsent),
                2 => drop(outgoing.pop()),
                3 => drop(outgoing.pop_beyond(u64::from(bytes) * 8)),
                4 => outgoing.retain(|ticket| !ticket.number().is_multiple_of(3)),
                _ => outgoing.put_back(number, vec![unsent]),
            }
            let bytes: u64 = outgoing.proposals.iter().map(Unsent::bytes).sum();
            assert_eq!(outgoing.proposals_bytes, bytes);
            assert!(outgoing.returned <= outgoing.proposals.len());
        }
        true
    }
}

#[test]
fn only_proposals_of_later_messages_can_be_queued_again() {
    let mut outgoing = Outgoing::new();
    assert!(outgoing.takes_back(1));
    outgoing.put_back(5, vec![unsent(1, 1)]);
    let taken = [4, 5, 6].map(|message| outgoing.takes_back(message));
    assert_eq!(taken, [false, false, true]);
}

/// Returns a message to the leader of `term`, with one command of 100 bytes.
fn sent(term: u64) -> Sent {
    Sent {
        leader: Member::of(term),
        term: Term(term),
        tickets: vec![Ticket::of(term)],
        commands: vec![Bytes::from_static(&[0; 100])],
        after: Index(0),
        control: None,
    }
}

/// Returns messages to the leaders of terms 1 to 3.
fn three() -> (Outgoing, [Session; 3]) {
    let mut outgoing = Outgoing::new();
    let sessions = [1, 2, 3].map(|term| {
        outgoing.send(Kind::Proposals, term, sent(term));
        Session {
            counter: term,
            ..session_of(term)
        }
    });
    (outgoing, sessions)
}

fn numbers(tickets: &[Ticket]) -> Vec<u64> {
    tickets.iter().map(|ticket| ticket.number()).collect()
}

#[test]
fn a_reply_must_match_its_forwarded_request() {
    let (mut outgoing, [_, second, _]) = three();
    let other_term = Session {
        term: Term(3),
        ..second
    };
    let kind = Kind::Proposals;
    for (kind, from, session, count) in [
        (kind, 3, second, 1),
        (kind, 2, other_term, 1),
        (kind, 2, second, 2),
        (Kind::Reads, 2, second, 1),
    ] {
        let answered = outgoing.answered(kind, Member::of(from), session, |sent| sent == count);
        assert!(answered.is_none(), "{kind:?} {from} {session:?} {count}");
    }
    let answered = outgoing.answered(kind, Member::of(2), second, |sent| sent == 1);
    assert_eq!(answered.map(|sent| numbers(&sent.tickets)), Some(vec![2]));
    let again = outgoing.answered(kind, Member::of(2), second, |_| true);
    assert!(again.is_none());
}

#[test]
fn commands_awaiting_a_reply_count_towards_the_kept_bytes() {
    // The size of an entry that contains the command.
    let each = 164;
    assert_eq!(bytes_of(&sent(1).commands), each);
    let (mut outgoing, [first, ..]) = three();
    assert_eq!(outgoing.kept_bytes, 3 * each);
    outgoing.answered(Kind::Proposals, Member::of(1), first, |_| true);
    assert_eq!(outgoing.kept_bytes, 2 * each);
    assert_eq!(numbers(&outgoing.take(Kind::Proposals, Term(3))), [2]);
    assert_eq!(outgoing.kept_bytes, each);
    outgoing.retain(|_| false);
    assert_eq!(outgoing.kept_bytes, 0);
}

/// If a request was lost, it would otherwise get no reply before its deadline.
#[test]
fn control_requests_are_repeated_only_to_the_same_leader() {
    let mut outgoing = Outgoing::new();
    let asked = Sent {
        control: Some((Control::StepDown, Time(10))),
        ..sent(2)
    };
    outgoing.send(Kind::Control, 7, asked);
    assert_eq!(outgoing.next_repetition(), Some(Time(10)));
    let mut due = |leader, now| {
        let due = outgoing.repetitions((leader, Term(2)), Time(now), Time(now + 10));
        due.len()
    };
    assert_eq!(due(Some(Member::of(2)), 9), 0);
    assert_eq!(due(Some(Member::of(2)), 10), 1);
    assert_eq!(due(Some(Member::of(2)), 19), 0);
    assert_eq!(due(Some(Member::of(3)), 20), 0, "another node leads");
    assert_eq!(due(None, 30), 0);
}
