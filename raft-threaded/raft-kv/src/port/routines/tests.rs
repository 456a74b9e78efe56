//! Routines of several clients at nodes whose log and network the test carries out.

use bytes::Bytes;
use mio::{Events, Poll};
use raft_core::replica::StateMachine;

use super::*;
use crate::fixtures::{assert_matches, entry_id, member};
use crate::parse::{Batch, Parsed, table};
use crate::store::Step;
use crate::store::tests::set;

const TIMEOUT: Span = Span::from_millis(5_000);
const BUDGET_BYTES: usize = 8 << 20;

/// The messages that a node has sent.
#[derive(Default)]
pub(crate) struct Network {
    sent: Vec<Bytes>,
    is_old: bool,
}

impl Peers for Network {
    fn reaches(&self, _: Member) -> bool {
        true
    }

    fn send(&mut self, _: Member, message: &[u8]) -> bool {
        self.sent
            .extend((!self.is_old).then(|| Bytes::copy_from_slice(message)));
        !self.is_old
    }

    fn share_commit(&mut self, _: Member) {}
}

struct Node {
    routines: Routines,
    ids: RequestIds,
    store: KvStore,
    applied: u64,
    /// The own number and that of the leader.
    nodes: (u64, u64),
    hands_over: bool,
    now: Time,
    network: Network,
    poll: Poll,
}

impl Node {
    fn new(own: u64, leader: u64) -> Self {
        let poll = Poll::new().unwrap();
        let waker = crate::port::tests::waker(&poll, Token(0));
        let mut routines = Routines::new(Scripts::Thread, TIMEOUT, BUDGET_BYTES);
        routines.start(&waker).unwrap();
        Self {
            routines,
            ids: RequestIds::default(),
            store: KvStore::default(),
            applied: 0,
            nodes: (own, leader),
            hands_over: false,
            now: Time(0),
            network: Network::default(),
            poll,
        }
    }

    /// A follower whose leader takes no routines.
    fn alone() -> Self {
        let mut node = Self::new(2, 1);
        node.network.is_old = true;
        node
    }

    /// Receives a command of a client. In its words, `~` stands for a space.
    fn receive(&mut self, client: usize, text: &str) {
        self.receive_with(client, text, Reads::default());
    }

    fn receive_with(&mut self, client: usize, text: &str, reads: Reads) {
        let words = text.split(' ').map(|word| word.replace('~', " ").into());
        let mut words: Vec<Bytes> = words.collect();
        let parsed = table::parse(&mut words).unwrap();
        let Parsed::Routine(routine) = parsed.with_words(&words, false) else {
            panic!("{text} is no routine");
        };
        let from = (Token(client), Slot::default());
        let bytes = routine.bytes();
        self.routines.begin(from, routine, bytes, reads, self.now);
    }

    fn apply(&mut self, command: KvCommand) -> KvReply {
        self.applied += 1;
        self.store.apply_at(self.applied, command)
    }

    fn settle(&mut self) {
        let view = View {
            lag: None,
            now: self.now,
            store: &self.store,
            applied: Index(self.applied),
            clock: Span(0),
            age: None,
            is_wrong: false,
            own: member(self.nodes.0),
            leader: Some(member(self.nodes.1)),
            is_up_to_date: false,
            hands_over: self.hands_over,
            is_disk_full: false,
            room: None,
            configuration: &Configuration::of_voters([member(1), member(2)]),
        };
        self.routines.settled(&view, &mut self.network);
    }

    /// Runs routines until no executor has a job. Returns what goes to the replica, if connections send `requests`.
    fn requests_with(&mut self, mut requests: Requests) -> Requests {
        loop {
            self.settle();
            let routines = &mut self.routines;
            if routines.lanes.iter().all(|lane| lane.queue().is_none()) {
                routines.take_requests(&mut self.ids, &mut requests, self.now);
                return requests;
            }
            self.poll.poll(&mut Events::with_capacity(1), None).unwrap();
        }
    }

    fn requests(&mut self) -> Requests {
        self.requests_with(Vec::new())
    }

    fn carry_out(&mut self, requests: Requests) {
        for request in requests {
            let (id, reply) = match request {
                (id, Request::Propose(command)) => (id, self.apply(command)),
                (id, Request::Query(_, query)) => (id, self.store.query(&query)),
                other => panic!("{other:?} is not expected"),
            };
            self.routines.reply(id, Ok(Answer::Reply(reply)));
        }
    }

    /// Carries out requests until there are none; returns the replies.
    fn finish(&mut self) -> Vec<String> {
        while let requests = self.requests()
            && !requests.is_empty()
        {
            self.carry_out(requests);
        }
        self.replies()
    }

    /// Returns the replies since the last call, each after its client; of errors, only the kind.
    fn replies(&mut self) -> Vec<String> {
        let shown = |(token, _, reply): (Token, Slot, Reply)| {
            let mut text = Vec::new();
            reply.encode(crate::resp::Protocol::Resp2, &mut text);
            let text = String::from_utf8(text).unwrap();
            let word = usize::from(matches!(reply, Reply::Bulk(_)));
            let word = text.split_whitespace().nth(word).unwrap();
            format!("{}: {word:.20}", token.0)
        };
        let replies = self.routines.take_replies();
        replies.into_iter().map(shown).collect()
    }

    fn deliver_to(&mut self, other: &mut Self) {
        let from = member(self.nodes.0);
        for message in self.network.sent.drain(..) {
            other.routines.receive(from, &message, other.now);
        }
    }
}

#[test]
fn waiting_routines_share_transactions_and_keep_their_order() {
    let mut node = Node::alone();
    node.receive(1, "incrbyfloat n 1");
    let first = node.requests();
    for client in (2..12).flat_map(|client| [client; 2]) {
        node.receive(client, "incrbyfloat n 1");
    }
    assert_eq!((first.len(), node.requests().len()), (1, 0));
    node.carry_out(first);
    let expected = (1..=21).map(|sum| format!("{}: {sum}", sum / 2 + 1));
    assert_eq!(node.finish(), expected.collect::<Vec<_>>());
    assert!(node.applied < 21 && node.routines.is_idle());
}

#[test]
fn a_routine_is_retried_after_conflicts_without_delaying_others() {
    let mut node = Node::alone();
    node.receive(1, "incrbyfloat contended 1");
    node.receive(2, "incrbyfloat other 1");
    for round in 0..3 {
        let requests = node.requests();
        node.apply(set("contended", round));
        node.carry_out(requests);
    }
    assert_eq!(node.replies(), ["2: 1"]);
    node.now = Time(TIMEOUT.0 - 1);
    assert_eq!(node.finish(), ["1: -BUSY"]);
    assert_eq!(node.store.get(b"contended"), Some(&b"2"[..]));
}

/// A limiter never completed while other clients wrote its key with plain commands.
#[test]
fn at_the_leader_a_routine_wins_against_continuous_writes() {
    let mut node = Node::new(1, 1);
    node.receive(1, "incrbyfloat hot 0.5");
    // A write precedes each transaction, unless it is held.
    for round in 0..4 {
        let write = (node.ids.next(), Request::Propose(set("hot", round)));
        let requests = node.requests_with(vec![write]);
        assert_eq!(node.routines.holds_writes(), round == 1);
        node.carry_out(requests);
    }
    assert_eq!(node.replies(), ["1: 1.5"]);
    assert_eq!(node.store.get(b"hot"), Some(&b"3"[..]));
}

/// The state of this node may be behind others.
#[test]
fn a_result_without_writes_is_confirmed_by_a_read() {
    let mut node = Node::alone();
    node.apply(set("a", 1));
    node.receive(1, "msetnx a 2 b 2");
    let requests = node.requests();
    assert_matches!(requests[..], [(_, Request::Query(..))]);
    // The entry that removes the key was committed before, and arrives only now.
    node.apply(KvCommand::FlushAll);
    node.carry_out(requests);
    assert_eq!(node.finish(), ["1: :1"]);
}

#[test]
fn every_routine_is_answered_within_the_timeout() {
    let mut node = Node::alone();
    node.receive(1, "incrbyfloat a 1");
    node.receive(2, "getrange a 0 1");
    let lost = node.requests();
    node.receive(3, "msetnx b 1 a 1");
    node.now = Time(TIMEOUT.0 * 101 / 100);
    let expected = ["1: -UNKNOWN", "2: -CLUSTERDOWN", "3: -BUSY"];
    assert_eq!(node.finish(), expected);
    // Late results do not reach later routines.
    node.routines.take_failures();
    node.receive(1, "incrbyfloat a 1");
    node.carry_out(lost);
    assert_eq!(node.finish(), ["1: 2"]);
    assert_eq!(node.store.get(b"b"), None);
}

/// A long pipeline lost its tail, although the node was idle otherwise.
#[test]
fn each_success_gives_the_rest_of_a_pipeline_its_time_again() {
    let mut node = Node::alone();
    for _ in 0..3 {
        node.receive(1, "incrbyfloat n 1");
        node.receive(1, "setrange large 2000000 x");
    }
    while let requests = node.requests()
        && !requests.is_empty()
    {
        node.now = node.now + Span(TIMEOUT.0 / 2);
        node.carry_out(requests);
    }
    assert_eq!(node.store.get(b"n"), Some(&b"3"[..]));
}

#[test]
fn an_error_of_the_cluster_reaches_the_client() {
    let mut node = Node::alone();
    node.receive(1, "incrbyfloat a 1");
    let (id, _) = node.requests()[0];
    assert!(node.routines.reply(id, Err(ClientError::Stopped)).is_none());
    assert_eq!(node.replies(), ["1: -UNKNOWN"]);
}

#[test]
fn a_follower_answers_with_the_result_of_the_leader_once_it_has_applied_it() {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    leader.apply(set("n", 5));
    follower.receive(1, "incrbyfloat n 1");
    follower.receive(1, "rename n m");
    assert!(follower.requests().is_empty());
    follower.deliver_to(&mut leader);
    assert!(leader.finish().is_empty());
    leader.deliver_to(&mut follower);
    assert!(follower.finish().is_empty());
    follower.applied = leader.applied;
    assert_eq!(follower.finish(), ["1: 6", "1: +OK"]);
    assert!(follower.routines.is_idle() && leader.routines.is_idle());
}

#[test]
fn a_forwarded_routine_is_never_sent_again() {
    let mut follower = Node::new(2, 1);
    follower.receive(1, "incrbyfloat n 1");
    follower.finish();
    follower.nodes.1 = 3;
    follower.finish();
    follower.now = Time(TIMEOUT.0 / 5);
    assert_eq!(follower.finish(), ["1: -UNKNOWN"]);
    assert_eq!((follower.network.sent.len(), follower.applied), (1, 0));
}

#[test]
fn a_routine_that_the_leader_declines_runs_at_the_follower() {
    // It no longer leads, or the reply is too large.
    for leader in [3, 1] {
        let mut leader = Node::new(1, leader);
        let mut follower = Node::new(2, 1);
        leader.apply(set("a", "x".repeat(2 << 20)));
        follower.apply(set("a", "own"));
        follower.receive(1, "getex a ex 9");
        follower.finish();
        follower.deliver_to(&mut leader);
        leader.finish();
        leader.deliver_to(&mut follower);
        assert_eq!(follower.finish(), ["1: own"]);
        assert_eq!(leader.applied, 1);
    }
}

/// Regression: the leader executed them, and the clients of a node that received its first
/// snapshot got `UNKNOWN`. The replica of such a node refuses the node's own proposals.
#[test]
fn a_node_that_is_no_member_yet_forwards_no_routine() {
    let mut joining = Node::new(3, 1);
    joining.receive(1, "incrbyfloat n 1");
    assert_eq!(joining.requests().len(), 1);
    assert!(joining.network.sent.is_empty());
}

/// They ended as unknown, because the leader stopped before the next one had committed them.
#[test]
fn a_leader_that_hands_over_returns_the_routines_that_run_or_wait() {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    for client in [1, 2] {
        follower.receive(client, "incrbyfloat n 1");
        follower.finish();
        follower.deliver_to(&mut leader);
        // A job for the first one may end here, and the second one then waits for its commit.
        leader.settle();
    }
    leader.hands_over = true;
    let proposed = leader.requests();
    leader.deliver_to(&mut follower);
    assert_eq!(proposed.len() + follower.finish().len(), 2);
}

/// The later routines ran at the follower, too, and lost against a hot key until their timeout.
#[test]
fn after_a_conflict_only_the_declined_routine_stays_at_the_follower() {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    leader.apply(set("a", "x".repeat(2 << 20)));
    follower.apply(set("a", "own"));
    follower.receive(1, "getex a ex 9");
    follower.receive(1, "incrbyfloat hot 1");
    follower.finish();
    follower.deliver_to(&mut leader);
    leader.finish();
    leader.deliver_to(&mut follower);
    for hot in 0..3 {
        let requests = follower.requests();
        follower.apply(set("hot", hot));
        follower.carry_out(requests);
    }
    assert_eq!(follower.finish(), ["1: own"]);
    assert_eq!(follower.network.sent.len(), 1);
}

#[test]
fn one_conflict_does_not_make_a_follower_commit_its_routines_one_by_one() {
    let mut node = Node::alone();
    (0..50).for_each(|_| node.receive(1, "incrbyfloat n 1"));
    let requests = node.requests();
    node.apply(set("n", 0));
    node.carry_out(requests);
    assert_eq!(node.finish().len(), 50);
    assert!(node.applied < 25, "{} entries", node.applied);
}

/// The replies of joined commands come from the entry, so the job does not know their size.
#[test]
fn values_that_grow_before_the_entry_neither_hide_a_write_nor_block_a_link() {
    let key = "n".into();
    let increment = KvCommand::IncrBy { key, by: 1 };
    assert_eq!(reply_behind_grown_values(increment), Reply::Integer(8));
    let take = KvCommand::GetDel("n".into());
    assert_eq!(reply_behind_grown_values(take), Reply::Bulk("7".into()));
}

/// Returns the reply to a write at a follower, while `n` is 7. It follows reads of a value that
/// grows meanwhile.
fn reply_behind_grown_values(write: KvCommand) -> Reply {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    leader.apply(set("n", 7));
    let get = Step::Read(KvQuery::Get("large".into()));
    let steps = core::iter::repeat_n(get, 9).chain([Step::Write(write)]);
    let routine = Routine::Batch(Batch {
        items: steps.map(Item::Step).collect(),
        ..Batch::default()
    });
    let from = (Token(1), Slot::default());
    let routines = &mut follower.routines;
    routines.begin(from, routine, 0, Reads::default(), follower.now);
    follower.finish();
    follower.deliver_to(&mut leader);
    let requests = leader.requests();
    leader.apply(set("large", "x".repeat(8 << 20)));
    leader.carry_out(requests);
    leader.finish();
    assert!(leader.network.sent.iter().all(|sent| sent.len() < 4 << 10));
    leader.deliver_to(&mut follower);
    follower.applied = leader.applied;
    follower.requests();
    let (_, _, reply) = follower.routines.take_replies().remove(0);
    reply.into_array().unwrap().pop().unwrap()
}

#[cfg(feature = "scripts")]
#[test]
fn a_long_script_delays_no_others_and_is_repeated_after_a_conflict() {
    // The script grows until it is too long for a short routine on this machine.
    let long = (20..30).find_map(|doublings| {
        let mut node = Node::alone();
        let script = format!("for~i=1,2^{doublings}~do~end~return~redis.call('incr','n')");
        node.receive(1, &format!("eval {script} 0"));
        node.receive(1, "incrbyfloat n 1");
        let requests = node.requests();
        matches!(requests[..], [(_, Request::Query(..))]).then_some((node, requests))
    });
    let (mut node, fresh) = long.expect("a long script asks for a fresh state");
    node.receive(2, "incrbyfloat other 1");
    assert_eq!(node.finish(), ["2: 1"]);
    node.carry_out(fresh);
    let first = node.requests();
    node.apply(set("n", 5));
    node.carry_out(first);
    assert_eq!(node.finish(), ["1: :6", "1: 7"]);
}

/// A node that was cut off refused a script because of data that were out of date.
#[cfg(feature = "scripts")]
#[test]
fn a_refusal_is_confirmed_by_a_read() {
    let mut node = Node::alone();
    node.apply(set("k", "old"));
    let script = "if~redis.call('get',KEYS[1])~then~for~i=1,3~do~redis.call('setrange',i,7e6,'x')~end~end~return~7";
    node.receive(1, &format!("eval {script} 1 k"));
    let requests = node.requests();
    node.apply(KvCommand::FlushAll);
    node.carry_out(requests);
    assert_eq!(node.finish(), ["1: :7"]);
}

/// A node that was cut off refused all scripts with `STALE`. Its history took that for their own errors, and showed no outage.
#[cfg(feature = "scripts")]
#[test]
fn a_script_on_a_stale_state_is_a_failure_and_its_own_error_is_none() {
    let mut node = Node::alone();
    let script = "eval_ro return~redis.error_reply('STALE~own') 0";
    let age_max = std::time::Duration::from_secs(1);
    node.receive_with(1, script, Reads::Stale(Some(age_max)));
    node.receive_with(2, script, Reads::Stale(None));
    assert_eq!(node.finish(), ["1: -STALE", "2: -STALE"]);
    assert_eq!(node.routines.take_failures(), [(Token(1), Slot::default())]);
}

/// A script of `SCRIPT LOAD` was forgotten after a thousand others.
#[cfg(feature = "scripts")]
#[test]
fn loaded_scripts_outlast_others_and_invalid_ones_are_not_kept() {
    let mut node = Node::alone();
    node.receive(1, "script load return~1");
    for number in 2..1_100 {
        node.receive(1, &format!("eval return~{number} 0"));
    }
    node.receive(1, "script load invalid");
    node.finish();
    let digest = crate::lua::sha1(b"return 1");
    node.receive(1, &format!("evalsha {} 0", digest.escape_ascii()));
    assert_eq!(node.finish(), ["1: :1"]);
    assert_eq!(node.routines.scripts(), 1_001);
}

/// After one delay of the machine, a routine stayed among the long ones, which hold no writes back.
#[test]
fn a_routine_that_was_long_only_once_wins_against_continuous_writes() {
    let mut node = Node::new(1, 1);
    node.receive(1, "incrbyfloat hot 0.5");
    for client in node.routines.clients.values_mut() {
        client.tasks[0].is_long = true;
    }
    for round in 0..6 {
        let write = (node.ids.next(), Request::Propose(set("hot", round)));
        let requests = node.requests_with(vec![write]);
        node.carry_out(requests);
    }
    assert_eq!(node.replies(), ["1: 2.5"]);
}

#[test]
fn a_follower_goes_on_waiting_for_a_leader_that_returns() {
    let mut follower = Node::new(2, 1);
    follower.receive(1, "incrbyfloat n 1");
    for leader in [1, 3, 1] {
        follower.nodes.1 = leader;
        follower.finish();
    }
    follower.now = Time(TIMEOUT.0 / 5);
    assert!(follower.finish().is_empty());
}

/// Each command of a few bytes made the driving thread read the whole text. Then this test takes hours.
#[cfg(feature = "scripts")]
#[test]
fn the_work_for_a_digest_does_not_depend_on_the_length_of_its_script() {
    use crate::parse::{Batch, Code, Script};

    let routine = Routine::Script(Script::Run {
        code: Code::Text(vec![b'!'; 8 << 20].into()),
        keys: Vec::new(),
        arguments: Vec::new(),
        may_write: true,
    });
    let mut slow = SlowScripts::default();
    slow.note(&routine, true);
    assert!((0..1_000_000).all(|_| slow.contains(&routine)));
    let failed = vec![Reply::Error(crate::lua::NOT_COMPILED.to_string()); 100_000];
    let batch = Routine::Batch(Batch {
        items: vec![Item::Routine(routine); failed.len()],
        ..Batch::default()
    });
    ScriptCache::default().note_reply(&batch, &Reply::Array(failed));
}

/// Regression: clients that sent one large script each, or that disconnected, could occupy any amount of memory.
#[test]
fn routines_are_refused_while_those_of_all_clients_take_too_much_memory() {
    let mut node = Node::alone();
    let is_admitted = |node: &mut Node, client, bytes| {
        let routine = Routine::Command(table::split("incrbyfloat n 1"));
        let from = (Token(client), Slot::default());
        node.routines
            .begin(from, routine, bytes, Reads::default(), node.now);
        node.routines.take_failures();
        let replies = node.replies();
        assert!(replies.iter().all(|reply| reply.ends_with("-BUSY")));
        replies.is_empty()
    };
    // Both a timeout and a success release the memory.
    for times_out in [true, false, false] {
        let large = (0..50).filter(|client| is_admitted(&mut node, *client, 1 << 20));
        assert_eq!(large.count(), 40);
        let small = (50..5_000).filter(|client| is_admitted(&mut node, *client, 8 << 10));
        assert_eq!(small.count(), 4_096);
        if times_out {
            node.now = node.now + TIMEOUT;
            node.routines.expire(node.now);
        }
        assert_eq!(node.finish().len(), 4_136);
        node.routines.take_failures();
    }
    node.receive(1, "incrbyfloat n 0");
    assert_eq!(node.finish(), ["1: 8272"]);
}

/// The worker runs many scripts at once. Each has to see all that precedes it, also where the node
/// has computed a command, or has ended the job.
#[cfg(feature = "scripts")]
#[test]
fn scripts_of_a_series_see_the_writes_before_them() {
    let increments = [
        "eval return~redis.call('incr',KEYS[1]) 1 n",
        "eval redis.call('set',KEYS[1],redis.call('get',KEYS[1])+1)~return~redis.call('incrby',KEYS[1],0) 1 n",
        "eval return~redis.call('incr','n') 0",
        "eval return~tonumber(redis.call('incrbyfloat',KEYS[1],1)) 1 n",
    ];
    let refused = "eval redis.call('incr',KEYS[1])~return~('x'):rep(2^10):rep(2^17) 1 n";
    let mut node = Node::alone();
    node.apply(set("n", 0));
    let mut expected = Vec::new();
    let mut count = 0;
    for number in 0..120_usize {
        if number % 50 == 49 {
            node.receive(1, refused);
            expected.push("1: -ERR".to_string());
        } else {
            node.receive(
                1,
                increments[[0, 1, 0, 1, 1, 0, 2, 0, 1, 0, 3][number % 11]],
            );
            count += 1;
            expected.push(format!("1: :{count}"));
        }
    }
    assert_eq!(node.finish(), expected);
    assert_eq!(node.store.get(b"n"), Some(count.to_string().as_bytes()));
}

/// Scripts fell to a fifth of their rate beside writes of other keys, which failed their entries.
#[test]
fn writes_of_other_keys_do_not_repeat_a_routine() {
    let mut node = Node::alone();
    node.store.version_agreed(entry_id(1, 1), 3);
    for key in 0..200 {
        node.receive(1, &format!("incrbyfloat own:{key} 1"));
    }
    let mut transactions = 0;
    while let requests = node.requests()
        && !requests.is_empty()
    {
        let others = (0..5_000).map(|key| (format!("other:{key}").into(), Bytes::new()));
        node.apply(KvCommand::MSet(others.collect()));
        node.carry_out(requests);
        assert!(node.routines.failed.is_empty());
        transactions += 1;
    }
    assert!(transactions > 0);
    assert_eq!(node.replies(), ["1: 1"; 200]);
}

/// Regression: a script closed a queue because `SCAN` found no job, while another client added one.
#[cfg(feature = "scripts")]
#[test]
fn a_script_that_reads_all_keys_and_writes_is_refused_without_effect() {
    let write = "redis.pcall('set','closed',1)";
    for words in ["'scan',0", "'keys','*'", "'dbsize'"] {
        let read = format!("redis.pcall({words})");
        for script in [format!("{read}{write}"), format!("{write}{read}")] {
            let mut node = Node::alone();
            node.receive(1, &format!("eval {script} 0"));
            node.receive(1, &format!("eval {read}return~1 0"));
            assert_eq!(node.finish(), ["1: -ERR", "1: :1"], "{script}");
            assert!(node.store.is_empty(), "{script}");
        }
    }
    let mut node = Node::alone();
    node.receive(1, &format!("eval redis.call('randomkey'){write} 0"));
    assert_eq!(node.finish(), ["1: -ERR"]);
    assert!(node.store.is_empty());
}

/// Another client writes between the run and the commit. The script has to see that write.
#[cfg(feature = "scripts")]
#[test]
fn whatever_a_script_has_read_is_checked_at_its_commit() {
    let cases = [
        ("'get','absent'", "set absent 1", "1: 1"),
        ("'exists','absent'", "set absent 1", "1: :1"),
        ("'strlen','absent'", "set absent 1", "1: :1"),
        ("'type','absent'", "set absent 1", "1: +string"),
        ("'ttl','absent'", "set absent 1", "1: :-1"),
        ("'del','absent'", "set absent 1", "1: :1"),
        ("'expire','absent',9", "set absent 1", "1: :1"),
        ("'renamenx','k','absent'", "set absent 1", "1: :0"),
        ("'ttl','k'", "expire k 9", "1: :9"),
        ("'persist','k'", "expire k 9", "1: :1"),
        ("'setnx','k',2", "del k", "1: :1"),
        ("'exists','k'", "flushall", "1: :0"),
        ("'randomkey'", "flushall", "1: -ERR"),
    ];
    for (words, rival, expected) in cases {
        let mut node = Node::alone();
        node.apply(set("k", 1));
        let script = format!("local~seen=redis.call({words})redis.call('set','out',1)return~seen");
        node.receive(1, &format!("eval {script} 0"));
        let mut requests = node.requests();
        while let [(_, Request::Query(..))] = requests[..] {
            node.carry_out(requests);
            requests = node.requests();
        }
        assert_matches!(requests[..], [(_, Request::Propose(_))]);
        let Ok(Parsed::Write(write)) = table::parse_text(rival) else {
            panic!("{rival} is no write");
        };
        node.apply(write);
        node.carry_out(requests);
        assert_eq!(node.finish(), [expected], "{words} against {rival}");
    }
}

/// Regression: the leader took all that its followers had admitted, and ran out of memory.
#[test]
fn the_leader_returns_the_routines_that_exceed_its_own_memory() {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    follower.receive(1, &format!("msetnx a {}", "x".repeat(1_000_000)));
    follower.finish();
    let message = follower.network.sent.remove(0);
    // Both a transfer and a timeout release the memory.
    for hands_over in [true, false, false] {
        for peer in 2..100 {
            leader.routines.receive(member(peer), &message, leader.now);
        }
        assert_eq!(leader.routines.clients.len(), 42);
        if !hands_over {
            leader.now = leader.now + TIMEOUT;
            leader.routines.expire(leader.now);
        }
        leader.hands_over = hands_over;
        leader.finish();
    }
    // The first answers are those to the routines that did not fit.
    leader.network.sent.truncate(1);
    leader.deliver_to(&mut follower);
    assert_eq!(follower.finish(), ["1: :1"]);
}

/// Regression: any client of an embedded server could occupy its threads for ever.
#[cfg(feature = "scripts")]
#[test]
fn scripts_are_refused_until_the_program_chooses_where_they_run() {
    let mut node = Node::alone();
    node.routines.scripts = crate::port::ClientLimits::default().scripts;
    node.receive(1, "eval return~1 0");
    assert_eq!(node.finish(), ["1: -ERR"]);
}

#[test]
fn no_waiting_routine_overtakes_a_failed_one_here_or_at_the_leader() {
    let mut leader = Node::new(1, 1);
    let mut follower = Node::new(2, 1);
    // The first one fills its transaction, and the last one does not fit into the same message.
    follower.receive(1, "setrange large 2000000 x");
    follower.receive(1, "incrbyfloat n 1");
    follower.receive(1, &format!("msetnx a {}", "x".repeat(2 << 20)));
    follower.finish();
    follower.deliver_to(&mut leader);
    let (id, _) = leader.requests()[0];
    leader.routines.reply(id, Err(Rejection::NoQuorum.into()));
    leader.finish();
    leader.deliver_to(&mut follower);
    assert_eq!(follower.finish(), ["1: -CLUSTERDOWN"; 3]);
    assert_eq!((leader.applied, follower.applied), (0, 0));
    // The connection has not taken over these failures yet.
    follower.receive(1, "incrbyfloat n 1");
    assert_eq!(follower.finish(), ["1: -CLUSTERDOWN"]);
}

/// A follower of release 0.1.2 would ignore the answer, and its client would get `UNKNOWN`.
#[cfg(feature = "scripts")]
#[test]
fn only_a_follower_that_asks_for_them_gets_the_further_types_of_replies() {
    use super::message::Content;

    for (takes_types, expected) in [(true, "1: +FINE"), (false, "1: FINE")] {
        let mut leader = Node::new(1, 1);
        let mut follower = Node::new(2, 1);
        follower.receive(1, "eval return{ok='FINE'} 0");
        follower.finish();
        let sent = &mut follower.network.sent[0];
        let (token, number, mut content) = Content::decode(sent).unwrap();
        if let Content::Run {
            takes_types: asks, ..
        } = &mut content
        {
            *asks &= takes_types;
        }
        *sent = content.encode(token, number).into();
        follower.deliver_to(&mut leader);
        leader.finish();
        leader.deliver_to(&mut follower);
        assert_eq!(follower.finish(), [expected]);
    }
}
