//! Programs of several clients against one store.

use raft_core::replica::StateMachine;

use super::*;
use crate::base::fixtures::assert_matches;
use crate::kv::parse::Parsed;
use crate::kv::parse::table::parse_text;

/// A node with clients, whose log contains what the test appends.
#[derive(Default)]
struct Node {
    programs: OptimisticRuns,
    ids: RequestIds,
    store: KvStore,
    applied: u64,
    slots: BTreeMap<usize, Slot>,
}

impl Node {
    /// Receives a command of a client.
    fn receive(&mut self, client: usize, text: &str) {
        let Ok(Parsed::Program(program)) = parse_text(text) else {
            panic!("{text} is no program");
        };
        let slot = *self.slots.entry(client).or_default();
        self.programs
            .begin(Token(client), slot, program, Reads::default());
    }

    fn apply(&mut self, command: KvCommand) -> KvReply {
        self.applied += 1;
        self.store.apply_at(self.applied, command)
    }

    /// Sets a key at another node.
    fn set(&mut self, key: &'static str, value: String) {
        let pairs = vec![(key.into(), value.into())];
        self.apply(KvCommand::MSet(pairs));
    }

    /// Runs programs, and returns the requests that they send.
    fn requests(&mut self) -> Vec<(RequestId, Request<KvStore>)> {
        self.programs.end_long();
        self.programs.run(&self.store, Span(0), clock::now());
        self.programs.begin_long(&self.store, Span(0), &|| None);
        let mut requests = Vec::new();
        self.programs.take_requests(&mut self.ids, &mut requests);
        requests
    }

    /// Carries out requests.
    fn carry_out(&mut self, requests: Vec<(RequestId, Request<KvStore>)>) {
        for request in requests {
            let (id, reply) = match request {
                (id, Request::Propose(command)) => (id, self.apply(command)),
                (id, Request::Query(_, query)) => (id, self.store.query(&query)),
                other => panic!("{other:?} is not expected"),
            };
            assert!(self.programs.reply(id, Ok(Answer::Reply(reply))).is_none());
        }
    }

    /// Returns the replies since the last call, each with its client.
    fn replies(&mut self) -> Vec<(usize, Reply)> {
        let replies = core::mem::take(&mut self.programs.replies);
        let replies = replies.into_iter();
        replies.map(|(token, _, reply)| (token.0, reply)).collect()
    }
}

#[test]
fn waiting_programs_form_the_next_transaction() {
    let mut node = Node::default();
    node.receive(1, "incrbyfloat n 1");
    let first = node.requests();
    assert_eq!(first.len(), 1);
    for client in 1..=3 {
        node.receive(client, "incrbyfloat n 1");
        node.receive(client, "incrbyfloat n 1");
    }
    assert_eq!(node.requests().len(), 0);
    node.carry_out(first);
    assert_eq!(node.replies(), [(1, Reply::text("1"))]);
    let next = node.requests();
    assert_eq!(next.len(), 1, "{next:?}");
    node.carry_out(next);
    // The client whose program was complete comes last, and the programs of each client are in their order.
    let expected = [2, 2, 3, 3, 1, 1].into_iter().zip(2..);
    let expected = expected.map(|(client, sum)| (client, Reply::text(sum.to_string())));
    assert_eq!(node.replies(), expected.collect::<Vec<_>>());
    assert!(!node.programs.has_work() && node.programs.clients.is_empty());
}

#[test]
fn a_program_is_retried_after_conflicts_without_delaying_others() {
    let mut node = Node::default();
    node.receive(1, "incrbyfloat contended 1");
    node.receive(2, "incrbyfloat other 1");
    for round in 0..u64::from(RUNS_MAX) {
        let requests = node.requests();
        node.set("contended", round.to_string());
        node.carry_out(requests);
        if round == 1 {
            assert_eq!(node.replies(), [(2, Reply::text("1"))]);
        }
    }
    assert!(node.requests().is_empty());
    let replies = node.replies();
    assert_matches!(replies[..], [(1, Reply::Error(error))] if error.starts_with("BUSY "));
    assert_eq!(node.store.get(b"contended"), Some(&b"99"[..]));
    node.receive(1, "incrbyfloat contended 1");
    let requests = node.requests();
    node.carry_out(requests);
    assert_eq!(node.replies(), [(1, Reply::text("100"))]);
}

/// Such scripts were refused, because nothing else runs on the replica's thread in the meantime.
#[cfg(feature = "scripts")]
#[test]
fn a_long_script_delays_no_others_and_is_repeated_after_a_conflict() {
    fn later(node: &mut Node) -> Vec<(RequestId, Request<KvStore>)> {
        loop {
            let requests = node.requests();
            if !requests.is_empty() {
                return requests;
            }
            assert!(node.programs.next_deadline().is_some());
            std::thread::yield_now();
        }
    }
    let mut node = Node::default();
    node.receive(
        1,
        "eval for\ni=1,10500000\ndo\nend\nreturn\nredis.call('incr','n') 0",
    );
    node.receive(1, "incrbyfloat n 1");
    let fresh = node.requests();
    assert!(matches!(fresh[..], [(_, Request::Query(..))]), "{fresh:?}");
    node.carry_out(fresh);
    assert!(node.requests().is_empty());
    node.receive(2, "incrbyfloat other 1");
    let other = node.requests();
    node.carry_out(other);
    assert_eq!(node.replies(), [(2, Reply::text("1"))]);
    let first = later(&mut node);
    node.set("n", "5".to_string());
    node.carry_out(first);
    assert_eq!(node.replies(), []);
    for _ in 0..2 {
        let requests = later(&mut node);
        node.carry_out(requests);
    }
    assert_eq!(
        node.replies(),
        [(1, Reply::Integer(6)), (1, Reply::text("7"))]
    );
    assert!(!node.programs.has_work() && node.programs.clients.is_empty());
    assert_eq!(node.programs.next_deadline(), None);
}

/// The state of this node may be behind others.
#[test]
fn a_result_without_writes_is_confirmed_by_a_read() {
    let mut node = Node::default();
    node.set("a", "1".to_string());
    node.receive(1, "msetnx a 2 b 2");
    let requests = node.requests();
    assert_matches!(requests[..], [(_, Request::Query(..))]);
    assert_eq!(node.replies(), []);
    // The entry that removes the key was committed before, and arrives only now.
    node.apply(KvCommand::FlushAll);
    node.carry_out(requests);
    let requests = node.requests();
    node.carry_out(requests);
    assert_eq!(node.replies(), [(1, Reply::Integer(1))]);
}

#[test]
fn an_error_of_the_cluster_reaches_all_clients_of_a_transaction() {
    let mut node = Node::default();
    node.receive(1, "incrbyfloat a 1");
    node.receive(2, "incrbyfloat b 1");
    let requests = node.requests();
    let [(id, Request::Propose(_))] = &requests[..] else {
        panic!("expected one transaction, found {requests:?}");
    };
    let passed_on = node.programs.reply(*id, Err(ClientError::Stopped));
    assert!(passed_on.is_none());
    let replies = node.replies();
    assert_eq!(replies.len(), 2);
    for (_, reply) in replies {
        assert_matches!(reply, Reply::Error(error) if error.starts_with("UNKNOWN "));
    }
}
