//! Data of `raft-kv`: a cluster that has grown and shrunk, with sessions, transactions and keys that end.

use std::path::Path;
use std::thread;

use raft_core::NodeId;
use raft_kv::{Access, KvOptions, KvServer};
use raft_threaded::{ServerOptions, init_joiner};

use super::support::{Client, eventually, free_port, shown};
use super::{begin, bytes, options, verify};

/// What is in the snapshot.
const EARLIER: &str = r#"
    SET forgotten 1 -> OK
    FLUSHALL -> OK
    SET plain value -> OK
    APPEND plain s -> (integer) 6
    SET empty '' -> OK
    MSET many 1 more größer -> OK
    SETNX new 1 -> (integer) 1
    INCRBY number -42 -> (integer) -42
    SET ends 1 EX 1000000000 -> OK
    SETEX stays 1000000000 1 -> OK
    PERSIST stays -> (integer) 1
    GETDEL many -> "1"
    MULTI -> OK
    SET both 1 -> QUEUED
    INCR number -> QUEUED
    GET both -> QUEUED
    EXEC -> [OK (integer) -41 "1"]
    RAFT.ONCE SESSION 1 LOWEST 1 INCR visits -> (integer) 1
    RAFT.ONCE SESSION 2 LOWEST 1 SET plain other GET -> "values"
    RAFT.ONCE SESSION 3 LOWEST 1 SET plain third NX -> (nil)
    RAFT.ONCE SESSION 4 LOWEST 1 INCR plain -> (error) ERR value is not an integer or out of range
    RAFT.ONCE SESSION 5 LOWEST 1 MSET a 1 b 2 -> OK
"#;

/// What is in the log after it: every kind of command. The last transaction has no effect.
const LATER: &str = r#"
    SET plain last XX -> OK
    SET ends 2 KEEPTTL -> OK
    SETNX later 1 -> (integer) 1
    MSET later 2 more größer -> OK
    EXPIRE more 1000000000 -> (integer) 1
    EXPIRE later 1000000000 -> (integer) 1
    PERSIST later -> (integer) 1
    DEL a nothing -> (integer) 1
    WATCH b -> OK
    MULTI -> OK
    APPEND b 2 -> QUEUED
    PEXPIRE b 1000000000000 -> QUEUED
    EXEC -> [(integer) 2 (integer) 1]
    RAFT.ONCE SESSION 1 LOWEST 1 DECR visits -> (integer) 0
    RAFT.ONCE SESSION 2 LOWEST 1 GETDEL new -> "1"
    RAFT.ONCE SESSION 3 LOWEST 1 APPEND empty full -> (integer) 4
    WATCH plain -> OK
    SET plain last -> OK
    MULTI -> OK
    FLUSHALL -> QUEUED
    GET a -> QUEUED
    MGET a b -> QUEUED
    EXISTS a b -> QUEUED
    STRLEN a -> QUEUED
    TYPE a -> QUEUED
    DBSIZE -> QUEUED
    TTL a -> QUEUED
    PTTL a -> QUEUED
    EXEC -> (nil)
"#;

/// Every key that exists after both.
const KEYS: &str = "b both empty ends later more number plain stays visits";

/// Queries and commands of sessions, with the replies of the version that wrote the data.
const ANSWERS: &str = "answers.txt";

/// Voters, outgoing ones and learners.
type Members = [Vec<u64>; 3];

/// After everything that was ordered.
fn two_voters() -> Members {
    [vec![1, 2], vec![], vec![4]]
}

/// While the second one is taken out.
fn half_way() -> Members {
    [vec![1], vec![1, 2], vec![4]]
}

fn members(server: &KvServer) -> Members {
    let status = server.status().expect("it runs");
    [status.voters, status.outgoing, status.learners]
}

pub(super) fn start(server: ServerOptions) -> (KvServer, Client) {
    start_at(server, free_port())
}

/// Starts a server with a given port for clients.
pub(super) fn start_at(server: ServerOptions, port: u16) -> (KvServer, Client) {
    let server = KvServer::start(KvOptions {
        server,
        clients: ([127, 0, 0, 1], port).into(),
        clients_max: 16,
        access: Access::default(),
    });
    (server.unwrap(), Client::connect(port).unwrap())
}

/// Asks until there is a leader who has time for it.
pub(super) fn ask(client: &mut Client, line: &str) -> String {
    let answer = || client.typed(line).ok().filter(|reply| !reply.says_again());
    shown(&eventually(line, answer))
}

/// Carries out a script in a new session, and returns the commands of that session with their answers.
pub(super) fn carry_out(client: &mut Client, script: &str) -> String {
    let session = ask(client, "RAFT.SESSION").replace('"', "");
    let mut once = String::new();
    for line in script.trim().lines() {
        let line = line.trim().replace("SESSION", &session);
        let (command, expected) = line.split_once(" -> ").unwrap();
        let reply = client.typed(command).unwrap();
        assert_eq!(shown(&reply), expected, "{command}");
        if command.starts_with("RAFT.ONCE") {
            once.push_str(&format!("{line}\n"));
        }
    }
    once
}

fn answers(client: &mut Client) -> String {
    let keys = KEYS.split(' ');
    let questions = keys.flat_map(|key| [format!("GET {key}"), format!("TTL {key}")]);
    let questions = questions.chain(["DBSIZE".to_string()]);
    let answered = questions.map(|line| format!("{line} -> {}\n", ask(client, &line)));
    answered.collect()
}

pub(super) fn write(folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    let (one, mut client) = start(begin(folder.join("node-1")));
    let earlier = carry_out(&mut client, EARLIER);
    ask(&mut client, "RAFT.SNAPSHOT");
    let joiner = |node: u64| {
        let (data, port) = (folder.join(format!("node-{node}")), free_port());
        init_joiner(NodeId(node), &data).unwrap();
        (options(&data, port), format!("{node} 127.0.0.1:{port}"))
    };
    let joiners = [2, 3, 4].map(joiner);
    let [(two, _), (three, _), (four, _)] = joiners.clone().map(|(options, _)| start(options));
    let [(second, second_place), (_, third_place), (_, fourth_place)] = joiners;
    ask(
        &mut client,
        &format!("RAFT.ATTACH {second_place} {third_place}"),
    );
    ask(&mut client, &format!("RAFT.ATTACH {fourth_place} LEARNER"));
    let later = carry_out(&mut client, LATER);
    ask(&mut client, "RAFT.DETACH 3");
    std::fs::write(
        folder.join(ANSWERS),
        answers(&mut client) + &earlier + &later,
    )
    .unwrap();
    drop(three);
    eventually("the learner to know", || {
        (members(&four) == two_voters()).then_some(())
    });
    drop(four);
    drop(two);
    // Nobody is left to agree, so that the log ends within this change; unless it came too late, and nobody leads any more.
    eventually("a change that does not end", || {
        client.typed("RAFT.DETACH 2").unwrap();
        let is_begun = members(&one) == half_way();
        if !is_begun {
            let _two = start(second.clone());
            ask(&mut client, "DBSIZE");
        }
        is_begun.then_some(())
    });
    drop(one);
    // It has been told nothing since it was removed.
    std::fs::remove_dir_all(folder.join("node-3")).unwrap();
}

pub(super) fn check(folder: &Path) {
    bytes::check(folder);
    let answers = std::fs::read_to_string(folder.join(ANSWERS)).unwrap();
    let check = |node: u64, expected: Members| {
        let data = folder.join(format!("node-{node}"));
        let segments = verify(&data);
        assert!(segments > 1 || node > 1, "a log of several segments");
        let (server, mut client) = start(options(&data, free_port()));
        assert_eq!(
            members(&server),
            expected,
            "members, as node {node} knows them"
        );
        ask(&mut client, "RAFT.SOLO FORCE");
        // Twice: a command that is sent again must not take effect again.
        for line in answers.lines().chain(answers.lines()) {
            let (command, expected) = line.split_once(" -> ").unwrap();
            let found = ask(&mut client, command);
            let is_so =
                found == expected || command.starts_with("TTL") && is_about(expected, &found);
            assert!(is_so, "{line}, found {found} at node {node}");
        }
    };
    thread::scope(|scope| {
        for (node, expected) in [(1, half_way()), (2, two_voters()), (4, two_voters())] {
            scope.spawn(move || check(node, expected));
        }
    });
}

/// Time goes on while somebody leads, and the last of it is lost with a leader.
pub(super) fn is_about(before: &str, now: &str) -> bool {
    let seconds = |shown: &str| shown.trim_start_matches("(integer) ").parse::<u64>().ok();
    let both = seconds(before).zip(seconds(now));
    both.is_some_and(|(before, now)| before.abs_diff(now) < 1_000)
}
