//! No answer reaches another request, and no request another term.

use raft_core::{Body, Bytes, Input, Outcome, Rejection, Term};

use super::net::{Fate, Net, member, ms};

/// Node 2 forwards a read twice, because the first reply is late. That reply answers it, and the leader's process ends.
/// Node 2 is then elected by node 3, whose further replies are slow: they are in `Net::waiting`. It has led for 60 ms.
fn elected_after_a_repeated_read() -> Net {
    let mut net = Net::led(3);
    net.rule = Box::new(|_, _, body| match body {
        Body::ForwardReadReply { .. } => Fate::Waits,
        _ => Fate::Arrives,
    });
    let read = net.read(2);
    while net.waiting.len() < 2 {
        net.pass(ms(10));
    }
    net.waiting.truncate(1);
    net.deliver_waiting();
    assert!(matches!(net.outcome(read), Outcome::ReadReady(_)));
    net.stop(1);
    net.isolate(3);
    net.input(2, Input::PeerDown { peer: member(1) });
    net.pass(ms(600));
    net.rule = Box::new(|_, _, body| match body {
        Body::AppendReply(_) | Body::HeartbeatReply { .. } => Fate::Waits,
        _ => Fate::Arrives,
    });
    net.input(2, Input::Campaign);
    assert_eq!(net.leader(), Some(2));
    net.pass(ms(60));
    net
}

/// Regression: a closed ticket stayed in the leader's queue, and a later read got its number and its stale index.
#[test]
fn a_read_is_not_confirmed_by_a_round_that_began_before_it() {
    let mut net = elected_after_a_repeated_read();
    // Node 2 is paused and cut off, with the replies of node 3 in its socket. The others go on.
    let paused = net.nodes.remove(&2).unwrap();
    net.isolate(2);
    net.start(1);
    net.pass(ms(3_000));
    let written = net.write(net.leader().unwrap());
    // It resumes: a client asks it, and it reads its socket.
    net.nodes.insert(2, paused);
    let read = net.read(2);
    net.deliver_waiting();
    let outcome = net.outcome(read);
    let is_stale = matches!(outcome, Outcome::ReadReady(index) if index < written.index);
    assert!(
        !is_stale,
        "entry {} was acknowledged before the read, which ends as {outcome:?}",
        written.index
    );
}

fn propose_in_term(net: &mut Net, node: u64, term: u64) -> Outcome {
    let (term, command) = (Term(term), Bytes::from_static(b"x"));
    let request = net.ask(node, |request| Input::ProposeInTerm {
        request,
        term,
        command,
    });
    net.outcome(request)
}

#[test]
fn a_proposal_for_a_term_is_appended_in_that_term_or_not_at_all() {
    let mut net = Net::led(3);
    let outcome = propose_in_term(&mut net, 1, 1);
    assert!(matches!(outcome, Outcome::Committed(id) if id.term == Term(1)));
    let outcome = propose_in_term(&mut net, 2, 1);
    assert!(matches!(
        outcome,
        Outcome::Rejected(Rejection::NotLeader { .. })
    ));
    let last = net.status(1).last.index;
    net.latency = ms(10);
    net.transfer(1, Some(2));
    assert_eq!(
        propose_in_term(&mut net, 1, 1),
        Outcome::Rejected(Rejection::Transferring)
    );
    net.pass(ms(200));
    let (expected, found) = (Term(1), Term(2));
    for node in [1, 2] {
        assert_eq!(
            propose_in_term(&mut net, node, 1),
            Outcome::Rejected(Rejection::OtherTerm { expected, found })
        );
    }
    assert_eq!(
        net.status(2).last.index,
        last.next(),
        "only the no-op was appended"
    );
}
