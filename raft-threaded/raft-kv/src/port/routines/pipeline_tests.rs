//! Pipelines that mix kinds of commands: their replies, and the commits that they take.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use mio::{Events, Poll};
use raft_core::replica::{Stale, StateMachine};
use raft_threaded::front::{Front, TOKEN_MAX};
use raft_threaded::os::clock;

use super::tests::Network;
use super::*;
use crate::fixtures::member;
use crate::port::connection::access::Access;
use crate::port::tests::{TEST_TIMEOUT, listen, no_status, serve};
use crate::port::timekeeper::Timekeeper;
use crate::port::{ClientLimits, RespFront};
use crate::resp::{read_reply, write_request};
use crate::sizes::sized;

/// Kinds of commands that share commits in any order. All use one key, so their order shows.
const SHARING: &[&str] = &[
    "SET k 5",
    "INCR k",
    "DEL k",
    "SET k 3 NX",
    "GETDEL k",
    "GET k",
    "MULTI;INCR k;GET k;EXEC",
    "EXPIRE k 600 NX",
    "INCRBYFLOAT k 2",
    "GETEX k PERSIST",
    "GETRANGE k 0 9",
    "MULTI;INCRBYFLOAT k 3;GET k;EXEC",
    "PING",
    #[cfg(feature = "scripts")]
    "EVAL return(redis.call('incrby',KEYS[1],7)) 1 k",
    #[cfg(feature = "scripts")]
    "EVAL return(redis.call('incrbyfloat','k',9)) 0",
    #[cfg(feature = "scripts")]
    "EVAL_RO return(redis.call('get',KEYS[1])) 1 k",
];
/// Kinds that wait for routines before them, as the manual says.
const WAITING: &[&str] = &["DBSIZE", "KEYS *", "FLUSHALL", "WATCH k;MULTI;INCR k;EXEC"];
/// The number of times that a pipeline has its pair. A cliff takes at least as many round trips.
const PAIRS: usize = 12;
const ROUND_TRIPS_MAX: usize = 5;

/// A port with one client, at a leader whose log the test carries out.
struct Leader {
    front: RespFront,
    poll: Poll,
    ids: RequestIds,
    store: KvStore,
    applied: u64,
    client: BufReader<TcpStream>,
    /// The error for all writes.
    refusal: Option<ClientError>,
    /// The error for the next write only.
    single_refusal: Option<ClientError>,
    /// The write of another client, which precedes each entry.
    rival: Option<KvCommand>,
    /// The write of another client, which follows each query.
    rival_of_reads: Option<KvCommand>,
}

impl Leader {
    fn new() -> Self {
        let listener = listen();
        let address = listener.local_addr().unwrap();
        let limits = ClientLimits::default();
        let (front, poll) = serve(listener, Access::default(), 1, &limits);
        let client = TcpStream::connect(address).unwrap();
        client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        client.set_nodelay(true).unwrap();
        Self {
            front,
            poll,
            ids: RequestIds::default(),
            store: KvStore::default(),
            applied: 0,
            client: BufReader::new(client),
            refusal: None,
            single_refusal: None,
            rival: None,
            rival_of_reads: None,
        }
    }

    fn poll(&mut self, timeout: Duration) {
        let mut events = Events::with_capacity(8);
        self.poll.poll(&mut events, Some(timeout)).unwrap();
        for event in &events {
            if event.token().0 <= TOKEN_MAX {
                self.front.on_ready(event, self.poll.registry());
            }
        }
    }

    /// Works until the port waits for its replica or its client. Returns its requests.
    fn requests(&mut self) -> Requests {
        let mut requests = Vec::new();
        loop {
            let store = Some(&self.store);
            self.front
                .take_requests(&mut self.ids, store, &no_status, &mut requests);
            let view = View {
                lag: None,
                now: clock::now(),
                store: &self.store,
                applied: Index(self.applied),
                clock: Span(0),
                age: None,
                is_wrong: false,
                own: member(1),
                leader: Some(member(1)),
                is_up_to_date: false,
                hands_over: false,
                is_disk_full: false,
                room: None,
                configuration: &Configuration::of_voters([member(1)]),
            };
            self.front.routines.settled(&view, &mut Network::default());
            self.front.complete_routines();
            self.front.flush(self.poll.registry());
            if self.front.has_work() {
                continue;
            }
            let lanes = &self.front.routines.lanes;
            if lanes.iter().all(|lane| lane.queue().is_none()) {
                return requests;
            }
            self.poll(TEST_TIMEOUT);
        }
    }

    fn apply(&mut self, command: KvCommand) -> KvReply {
        self.applied += 1;
        self.store.apply_at(self.applied, command)
    }

    fn carry_out(&mut self, mut requests: Requests) {
        // These need no round trip.
        requests.sort_by_key(|(_, request)| {
            !matches!(
                request,
                Request::QueryStale(_) | Request::Query(Consistency::Lease, _)
            )
        });
        for (id, request) in requests {
            let is_write = matches!(request, Request::Propose(_));
            let refusal = self.single_refusal.take_if(|_| is_write);
            let result = match (request, refusal.or_else(|| self.refusal.clone())) {
                (Request::Propose(_), Some(error)) => Err(error),
                (Request::Propose(command), None) => {
                    self.rival.clone().map(|rival| self.apply(rival));
                    Ok(Answer::Reply(self.apply(command)))
                }
                (Request::Query(_, query), _) => {
                    let reply = self.store.query(&query);
                    self.rival_of_reads.clone().map(|rival| self.apply(rival));
                    Ok(Answer::Reply(reply))
                }
                (Request::QueryStale(query), _) => {
                    let reply = self.store.query(&query);
                    self.rival_of_reads.clone().map(|rival| self.apply(rival));
                    Ok(Answer::Stale(Stale { reply, age: None }))
                }
                other => panic!("{other:?} is not expected"),
            };
            self.front.answer(id, result);
        }
    }

    /// Sends commands with semicolons between them.
    fn send(&mut self, commands: &str) {
        let mut bytes = Vec::new();
        for command in commands.split(';') {
            write_request(&Vec::from_iter(command.split(' ')), &mut bytes);
        }
        self.client.get_mut().write_all(&bytes).unwrap();
    }

    /// Sends commands, and returns their requests up to the first command that has to wait.
    fn requests_for(&mut self, commands: &str) -> Requests {
        let all_parsed = self.front.intake.commands + commands.split(';').count() as u64;
        self.send(commands);
        let mut requests = self.requests();
        while self.front.intake.commands < all_parsed
            && self
                .front
                .clients
                .connections
                .values()
                .all(|own| own.held.is_none())
        {
            self.poll(TEST_TIMEOUT);
            requests.extend(self.requests());
        }
        requests
    }

    /// Carries out these requests, and all that follow from them.
    fn finish(&mut self, mut requests: Requests) {
        while !requests.is_empty() {
            self.carry_out(requests);
            requests = self.requests();
        }
    }

    fn replies(&mut self, count: usize) -> Vec<Reply> {
        let reply = |_| read_reply(&mut self.client).unwrap();
        (0..count).map(reply).collect()
    }

    /// Sends commands, and returns their replies and the round trips.
    fn pipeline(&mut self, commands: &str) -> (Vec<Reply>, usize) {
        let count = commands.split(';').count();
        let all_parsed = self.front.intake.commands + count as u64;
        self.send(commands);
        let mut round_trips = 0;
        loop {
            let requests = self.requests();
            if !requests.is_empty() {
                round_trips += 1;
                self.carry_out(requests);
            } else if self.front.intake.commands < all_parsed {
                self.poll(TEST_TIMEOUT);
            } else {
                break;
            }
        }
        (self.replies(count), round_trips)
    }
}

#[test]
fn each_pair_of_kinds_keeps_its_order_and_shares_its_commits() {
    let mut leader = Leader::new();
    leader.front.routines.fixed_job_time = Some(Span::from(TEST_TIMEOUT));
    let kinds = [SHARING, WAITING].concat();
    // At the short size, each kind is followed by every fifth one.
    let stride = sized(5, 1);
    for (place, first) in kinds.iter().enumerate() {
        for second in kinds.iter().skip(place % stride).step_by(stride) {
            let pair = format!("{first};{second}");
            let commands = [&pair[..]; PAIRS].join(";");
            leader.pipeline("SET k 1");
            let one_by_one = commands.split(';').flat_map(|one| leader.pipeline(one).0);
            let expected = Vec::from_iter(one_by_one);
            let shares = SHARING.contains(first) && SHARING.contains(second);
            // On a busy machine, a script can count as long, which only adds round trips.
            let mut attempts = (0..20).map(|_| {
                leader.pipeline("SET k 1");
                let (replies, round_trips) = leader.pipeline(&commands);
                assert_eq!(replies, expected, "{pair}");
                round_trips
            });
            let is_quick = attempts.any(|round_trips| !shares || round_trips <= ROUND_TRIPS_MAX);
            assert!(is_quick, "{pair} waits for commits one by one");
        }
    }
}

/// Returns the last number in the replies to a command, which may be a transaction.
fn last_number(reply: &Reply) -> Option<i64> {
    if let Reply::Array(parts) = reply {
        return parts.iter().rev().find_map(last_number);
    }
    if let Reply::Integer(number) = reply {
        return Some(*number);
    }
    let text = reply.clone().into_bytes()?;
    str::from_utf8(&text).ok()?.parse().ok()
}

/// Regression: `GETRANGE` and then `GET` returned 17 and then 16, while another client counted up.
#[test]
fn no_command_sees_an_older_state_than_the_one_before_it() {
    let kinds = [
        "GET k",
        "MGET other k",
        "GETRANGE k 0 9",
        "INCR k",
        "MULTI;GET k;EXEC",
        "MULTI;GETRANGE k 0 9;EXEC",
        "INCRBYFLOAT k 0",
        "GETEX k",
        "RAFT.STALE GET k",
        "RAFT.STALE GETRANGE k 0 9",
        "READONLY;GET k;READWRITE",
        "READONLY;GETRANGE k 0 9;READWRITE",
        "RAFT.READS LEASE;GET k;READWRITE",
        #[cfg(feature = "scripts")]
        "EVAL_RO return(redis.call('get',KEYS[1])) 1 k",
        #[cfg(feature = "scripts")]
        "EVAL return(redis.call('get','k')) 0",
    ];
    let mut leader = Leader::new();
    leader.pipeline("SET k 1");
    let key = "k".into();
    leader.rival_of_reads = Some(KvCommand::IncrBy { key, by: 1 });
    let mut check = |start: &str, refusal: Option<ClientError>, pair: &str| {
        leader.refusal = refusal;
        let (replies, _) = leader.pipeline(&format!("{start};{pair};{pair}"));
        let numbers = Vec::from_iter(replies.iter().filter_map(last_number));
        assert!(numbers.is_sorted(), "{start};{pair}: {numbers:?}");
        numbers.len()
    };
    for first in kinds {
        for second in kinds {
            assert_eq!(check("PING", None, &format!("{first};{second}")), 4);
        }
    }
    // These reads join a write, and are repeated after its refusal.
    for pair in ["GET k;GETRANGE k 0 9", "GETRANGE k 0 9;GET k"] {
        let refusal = Some(Rejection::StorageFull.into());
        assert_eq!(check("INCRBYFLOAT other 1", refusal, pair), 4);
    }
}

/// Regression: a follower repeats a read whose message was lost. A later read had its reply by
/// then, from an older state.
#[test]
fn a_read_that_overtakes_a_delayed_one_is_repeated() {
    let kinds = [
        "GET k",
        "GETRANGE k 0 9",
        "GETRANGE k 0 9;GET k",
        "GET k;PING;GETRANGE k 0 9",
        #[cfg(feature = "scripts")]
        "EVAL_RO return(redis.call('get',KEYS[1])) 1 k",
    ];
    let mut leader = Leader::new();
    for later in kinds {
        leader.pipeline("SET k 1");
        let delayed = leader.requests_for("GET k");
        let requests = leader.requests_for(later);
        assert!(!requests.is_empty(), "{later} need not wait");
        leader.finish(requests);
        let key = "k".into();
        leader.apply(KvCommand::IncrBy { key, by: 1 });
        leader.finish(delayed);
        let replies = leader.replies(1 + later.split(';').count());
        assert!(outcomes(&replies).split(' ').all(|outcome| outcome == "ok"));
        let mut numbers = replies.iter().filter_map(last_number);
        assert!(numbers.all(|number| number == 2), "{later}: {replies:?}");
    }
}

/// Regression: the repetition took the consistency that a later `READONLY` had set.
#[test]
fn a_repeated_read_confirms_its_state() {
    let mut leader = Leader::new();
    leader.pipeline("SET k 1");
    leader.refusal = Some(Rejection::StorageFull.into());
    let key = "k".into();
    leader.rival_of_reads = Some(KvCommand::IncrBy { key, by: 1 });
    let (replies, _) = leader.pipeline("INCRBYFLOAT other 1;GETRANGE k 0 9;READONLY");
    // Only a query lets the rival write.
    assert!(last_number(&replies[1]) > Some(1), "{replies:?}");
}

/// Regression: the first read was repeated, and returned a newer value than the second.
#[test]
fn a_failed_read_is_not_repeated_after_a_later_one_has_succeeded() {
    let mut leader = Leader::new();
    leader.pipeline("SET k 1");
    let mut requests = leader.requests_for("SET other 1;GET k;GET k");
    let last = requests.split_off(2);
    leader.refusal = Some(Rejection::NoQuorum.into());
    leader.carry_out(requests);
    leader.refusal = None;
    leader.carry_out(last);
    assert!(leader.requests().is_empty());
    let numbers = [(); 3].map(|()| last_number(&read_reply(&mut leader.client).unwrap()));
    assert_eq!(numbers, [None, None, Some(1)]);
}

#[test]
fn a_rate_limiter_takes_one_commit_and_a_long_run_of_writes_returns_to_the_log() {
    let mut leader = Leader::new();
    let limiter = ["INCR k;EXPIRE k 600 NX"; 4].join(";");
    assert!((0..20).any(|_| leader.pipeline(&limiter).1 == 1));
    let before = leader.applied;
    leader.pipeline(&format!("INCRBYFLOAT k 1;{}", ["INCR k"; 400].join(";")));
    assert!(leader.applied - before > 100, "an entry for each");
    let appends = ["APPEND log x"; 100].join(";");
    let around = format!("INCRBYFLOAT k 1;{appends};INCRBYFLOAT k 1");
    assert!((0..20).any(|_| leader.pipeline(&around).1 <= ROUND_TRIPS_MAX));
}

/// Reads between routines are part of their transaction, but must not share its fate.
#[test]
fn reads_between_refused_routines_are_repeated() {
    let mut leader = Leader::new();
    leader.pipeline("SET k 1");
    let shown = |leader: &mut Leader| {
        let (replies, _) = leader.pipeline("INCRBYFLOAT k 1;GET k;GETRANGE k 0 9;INCR k;GET k");
        let shown = |reply: Reply| {
            if let Reply::Error(_) = reply {
                return "error".into();
            }
            reply.into_bytes().unwrap()
        };
        Vec::from_iter(replies.into_iter().map(shown))
    };
    leader.refusal = Some(Rejection::StorageFull.into());
    assert_eq!(shown(&mut leader), ["error", "1", "1", "error", "1"]);
    // The second write may have taken effect, so the reads before it cannot be repeated.
    leader.refusal = Some(RequestError::Unknown.into());
    assert_eq!(
        shown(&mut leader),
        ["error", "error", "error", "error", "1"]
    );
}

#[test]
fn a_plain_command_on_a_hot_key_causes_no_conflict_and_sees_the_rival() {
    let mut leader = Leader::new();
    let key = "hot".into();
    leader.rival = Some(KvCommand::IncrBy { key, by: 100 });
    let (replies, round_trips) = leader.pipeline("INCRBYFLOAT k 1;INCR hot;GET hot");
    assert!(round_trips <= 3);
    let Reply::Integer(incremented) = replies[1] else {
        panic!("{replies:?}");
    };
    assert!(incremented > 100 && incremented % 100 == 1, "{replies:?}");
    let stored = leader.store.get(b"hot").unwrap();
    assert_eq!(replies[2], Reply::Bulk(Bytes::copy_from_slice(stored)));
}

#[test]
fn a_transaction_after_a_routine_may_copy_as_much_as_alone() {
    let mut leader = Leader::new();
    let large = || KvCommand::MSet(vec![("large".into(), vec![b'x'; 4 << 20].into())]);
    let transaction = format!("MULTI;{};EXEC", ["APPEND large y"; 40].join(";"));
    leader.apply(large());
    let (alone, _) = leader.pipeline(&transaction);
    leader.apply(large());
    let (after, _) = leader.pipeline(&format!("INCRBYFLOAT k 1;{transaction}"));
    assert_eq!(after.last(), alone.last());
}

/// Returns the first word of each error, and `ok` for other replies.
fn outcomes(replies: &[Reply]) -> String {
    let outcome = |reply: &Reply| {
        let Reply::Error(error) = reply else {
            return "ok".to_string();
        };
        error.split(' ').next().unwrap().to_string()
    };
    Vec::from_iter(replies.iter().map(outcome)).join(" ")
}

/// Regression: the cluster recovered in the middle of a pipeline, which then had a gap.
#[test]
fn no_write_of_a_pipeline_overtakes_a_failed_one() {
    let writes = [
        "SET k 1",
        "INCRBYFLOAT k 1",
        "MULTI;INCR k;EXEC",
        "WATCH k;MULTI;INCRBYFLOAT k 1;EXEC",
        #[cfg(feature = "scripts")]
        "EVAL return(redis.call('incr',KEYS[1])) 1 k",
    ];
    let failures: [(ClientError, &str); 3] = [
        (Rejection::NoQuorum.into(), "CLUSTERDOWN"),
        (Rejection::Transferring.into(), "BUSY"),
        (RequestError::Unknown.into(), "CLUSTERDOWN"),
    ];
    for (error, expected) in failures {
        for first in writes {
            for second in writes {
                let mut leader = Leader::new();
                leader.single_refusal = Some(error.clone());
                // `SCAN` keeps the second write from being proposed together with the first.
                let commands = format!("{first};SCAN 0;{second};GET k");
                let (replies, _) = leader.pipeline(&commands);
                let found = outcomes(&replies);
                assert!(
                    found.ends_with(&format!("{expected} ok")),
                    "{commands}: {found}"
                );
                assert_eq!(replies.last(), Some(&Reply::Null), "{commands}");
            }
        }
    }
}

#[test]
fn proposed_writes_keep_their_outcome_and_a_full_disk_stops_no_others() {
    let mut leader = Leader::new();
    leader.single_refusal = Some(Rejection::StorageFull.into());
    let (replies, _) = leader.pipeline("SET a 1;SCAN 0;DEL b");
    assert_eq!(outcomes(&replies), "MISCONF ok ok");
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    let (replies, _) = leader.pipeline("SET a 1;SET b 1;SCAN 0;SET c 1");
    assert_eq!(outcomes(&replies), "CLUSTERDOWN ok ok CLUSTERDOWN");
}

#[test]
fn writes_that_wait_for_the_quota_do_not_overtake_a_failed_one() {
    let mut leader = Leader::new();
    let mut requests = leader.requests_for("SET a 1;SET b 1");
    leader.front.quota.waiting = requests.split_off(1);
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    leader.carry_out(requests);
    assert!(leader.requests().is_empty());
    assert_eq!(outcomes(&leader.replies(2)), "CLUSTERDOWN CLUSTERDOWN");
}

#[test]
fn writes_that_wait_for_a_leader_do_not_overtake_a_failed_one() {
    let mut leader = Leader::new();
    let first = leader.requests_for("SET a 1");
    // A new one knows no leader.
    leader.front.timekeeper = Some(Timekeeper::new(Span::from_millis(3_600_000)));
    assert!(leader.requests_for("SET b 1").is_empty());
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    leader.carry_out(first);
    assert!(leader.requests().is_empty());
    assert_eq!(outcomes(&leader.replies(2)), "CLUSTERDOWN CLUSTERDOWN");
}

#[test]
fn an_idle_connection_can_write_again_and_a_pipeline_only_after_a_while() {
    let mut leader = Leader::new();
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    assert_eq!(outcomes(&leader.pipeline("SET k 1").0), "CLUSTERDOWN");
    assert_eq!(outcomes(&leader.pipeline("SET k 1").0), "ok");

    let start = clock::now();
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    leader.pipeline("SET k 1;SET k 2");
    // The client never pauses, which must not prolong the refusals.
    while outcomes(&leader.pipeline("SET k 1;SET k 2").0) != "ok ok" {
        assert!(clock::now() < start + Span::from(TEST_TIMEOUT));
    }
    assert!(clock::now() >= start + Span::from_millis(100));
}

/// A connection that many tasks share always has a pending read.
#[test]
fn pending_reads_do_not_prolong_the_refusals() {
    let mut leader = Leader::new();
    leader.single_refusal = Some(Rejection::NoQuorum.into());
    leader.pipeline("SET k 1;SET other 1");
    let start = clock::now();
    let mut pending = leader.requests_for("GET k");
    loop {
        assert!(clock::now() < start + Span::from(TEST_TIMEOUT));
        let next = leader.requests_for("SET k 2;GET k");
        // Only a write that is not refused waits for the read before it.
        if next.is_empty() {
            break;
        }
        leader.finish(core::mem::replace(&mut pending, next));
        assert_eq!(outcomes(&leader.replies(2)), "ok CLUSTERDOWN");
    }
    leader.finish(pending);
    assert_eq!(outcomes(&leader.replies(3)), "ok ok ok");
}
