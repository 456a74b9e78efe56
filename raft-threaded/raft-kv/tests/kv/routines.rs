//! Commands that a single node computes: scripts, transactions that contain them, and locks, against real nodes.

#![cfg(feature = "scripts")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use crate::sizes::sized;
use crate::support::{Client, Cluster, Promise, Value, eventually, request, shown};

/// Releases a lock if it is still the caller's, as the clients of Redis do.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
/// Counts in two steps, which loses updates unless the script is atomic.
const COUNT: &str =
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";

/// Runs commands, one per line, each with `->` and the reply in the format of redis-cli.
fn check(client: &mut Client, script: &str) {
    let lines = script.lines().map(str::trim);
    for line in lines.filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" -> ").unwrap();
        let reply = client.call(&words(command)).unwrap();
        assert_eq!(shown(&reply), expected, "{command}");
    }
}

/// Splits a line into words; quotes keep spaces.
fn words(line: &str) -> Vec<&str> {
    let parts = line.split('"').enumerate();
    let words = parts.flat_map(|(place, part)| {
        let is_quoted = place % 2 == 1;
        let separator = if is_quoted { '"' } else { ' ' };
        part.split(separator)
            .filter(move |word| is_quoted || !word.is_empty())
    });
    words.collect()
}

#[test]
fn shebang_lines_and_limits_are_obeyed_and_only_limits_undo_writes() {
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let memory = "redis.call('set', 'b', 1) local t = {} \
                  for i = 1, 200 do t[i] = ('x'):rep(1e3):rep(1e3) .. i end";
    let writes =
        "redis.call('set', 'b', 1) for i = 1, 3 do redis.call('setrange', i, 7e6, 'x') end";
    let value = "redis.call('set', 'b', ('x'):rep(9e6))";
    for (script, expected) in [
        ("return (", "ERR Error compiling script"),
        (
            "#!python\n",
            "ERR Unexpected engine in script shebang: python",
        ),
        ("#!lua a=b\n", "ERR Unknown lua shebang option: a=b"),
        (
            "#!lua flags=a\n",
            "ERR Unexpected flag in script shebang: a",
        ),
        (
            "#!lua flags=no-writes\nredis.call('set', 'b', 1)",
            "ERR Write commands are not allowed",
        ),
        (
            "#!lua flags=no-writes\nredis.call('getex', 'b')",
            "ERR Write commands are not allowed",
        ),
        (
            "redis.call('get')",
            "ERR Wrong number of args calling Redis command from script",
        ),
        (
            "redis.call('multi')",
            "ERR This Redis command is not allowed from script",
        ),
        ("redis.call('set', 'a', 1) error('late')", "late"),
        (memory, "it had no effect"),
        (writes, "it had no effect"),
        (value, "exceeds the limit"),
    ] {
        let reply = shown(&client.call(&["EVAL", script, "1", "b"]).unwrap());
        assert!(
            reply.starts_with("(error) ") && reply.contains(expected),
            "{script}: {reply}"
        );
    }
    check(&mut client, r#"KEYS * -> ["a"]"#);
}

/// The worker predicts replies only for declared keys, and only for some time.
#[test]
fn a_script_sees_its_writes_with_and_without_declared_keys() {
    // With this key, 62 commands fill the memory for predictions. A short one would need thousands of round trips to the
    // node, which a busy machine does not finish within the time limit of a script.
    const SCRIPT: &str = "local a = ('a'):rep(4096) for i = 1, 100 do redis.call('incr', a) \
        if i == tonumber(ARGV[1]) then redis.call('incrbyfloat', a, 1) end end return redis.call('getdel', a)";
    let key = "a".repeat(4096);
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let script = format!(
        r#"
        EVAL "{SCRIPT}" 1 {key} 0 -> "100"
        EVAL "{SCRIPT}" 1 {key} 7 -> "101"
        EVAL "{SCRIPT}" 0 7 -> "101"
        "#
    );
    check(&mut client, &script);
}

/// They were refused above 100 ms.
#[test]
fn long_scripts_work_like_short_ones() {
    // It takes 30 ms of CPU time on any machine, and a short script may take 20.
    const LONG: &str = "local t = os.clock() while os.clock() < t + 0.03 do end return redis.call(ARGV[1], KEYS[1])";
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let script = format!(
        r#"
        EVAL "{LONG}" 1 n incr -> (integer) 1
        EVAL_RO "{LONG}" 1 n get -> "1"
        RAFT.READS STALE -> OK
        EVAL_RO "{LONG}" 1 n get -> "1"
        READWRITE -> OK
        EVAL "{LONG}" 1 n lpush -> (error) ERR Unknown Redis command called from script script: 64cf608c61ba666d53c4f188d2e652efab3eb95c, on @user_script:1.
        WATCH n -> OK
        MULTI -> OK
        INCR n -> QUEUED
        EVAL "{LONG}" 1 n incr -> QUEUED
        GET n -> QUEUED
        EXEC -> [(integer) 2 (integer) 3 "3"]
        GET n -> "3"
        "#
    );
    check(&mut client, &script);
}

/// A worker runs the scripts of a pipeline ahead of its node, which then discards some of the runs.
#[test]
fn a_script_that_ends_its_series_leaves_the_others_in_order() {
    let counted = |script: &str| format!("redis.call('incr', KEYS[1]) {script} return 0");
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let count = request(&["EVAL", COUNT, "1", "n"]);
    for (script, has_effect) in [
        ("redis.call('incr', 'undeclared')", true),
        (
            "local t = os.clock() while os.clock() < t + 0.03 do end",
            true,
        ),
        ("error('late')", true),
        (
            "local t = {} for i = 1, 200 do t[i] = ('x'):rep(1e3):rep(1e3) .. i end",
            false,
        ),
    ] {
        client.call(&["SET", "n", "0"]).unwrap();
        let odd = request(&["EVAL", &counted(script), "1", "n"]);
        let after = [request(&["INCR", "n"]), count.clone()].concat();
        client
            .send(&[count.repeat(2), odd, after].concat())
            .unwrap();
        let replies = [(); 5].map(|()| shown(&client.receive().unwrap()));
        let next = 3 + u8::from(has_effect);
        let expected = [1, 2, next, next + 1].map(|number| format!("(integer) {number}"));
        assert_eq!(
            [&replies[..2], &replies[3..]].concat(),
            expected,
            "{script}"
        );
    }
}

#[test]
fn transactions_may_contain_scripts_and_connection_commands() {
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    check(
        &mut client,
        r#"
        SET a 1 -> OK
        WATCH a -> OK
        MULTI -> OK
        PING -> QUEUED
        ECHO hi -> QUEUED
        WATCH b -> (error) ERR WATCH inside MULTI is not allowed
        UNWATCH -> QUEUED
        SELECT 0 -> QUEUED
        CLIENT SETNAME me -> QUEUED
        INCR a -> QUEUED
        EVAL "return redis.call('incr', KEYS[1]) + 10" 1 a -> QUEUED
        EXPIRE a 100 XX -> QUEUED
        RANDOMKEY -> QUEUED
        GET a -> QUEUED
        EXEC -> [PONG "hi" OK OK OK (integer) 2 (integer) 13 (integer) 0 "a" "3"]
        CLIENT GETNAME -> "me"
        WATCH a -> OK
        SET a 5 -> OK
        MULTI -> OK
        EVAL "return redis.call('incr', KEYS[1])" 1 a -> QUEUED
        EXEC -> (nil)
        GET a -> "5"
        MULTI -> OK
        PING -> QUEUED
        NOPE -> (error) ERR unknown command 'NOPE', with args beginning with: 
        EXEC -> (error) EXECABORT Transaction discarded because of previous errors.
        EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 -> (error) NOSCRIPT No matching script. Please use EVAL.
        SCRIPT LOAD "return 1" -> "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
        EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0 -> (integer) 1
        EVAL_RO "return redis.pcall('set', KEYS[1], 1).err" 1 a -> "ERR Write commands are not allowed from read-only scripts."
        EVAL_RO "return redis.call('dbsize')" 0 -> (integer) 1
        KEYS * -> ["a"]
        SCRIPT FLUSH -> OK
        SCRIPT LOAD "return 1" -> "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
        "#,
    );
    let memory = shown(&client.call(&["INFO", "memory"]).unwrap());
    assert!(memory.contains("number_of_cached_scripts:1\\r"), "{memory}");
}

/// `EXEC` failed as a whole if one script did not compile, and a read-only script wrote.
#[test]
fn a_failed_command_of_a_transaction_does_not_affect_the_others() {
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    check(
        &mut client,
        r#"
        SET a 1 -> OK
        MULTI -> OK
        INCR a -> QUEUED
        INCRBY a -> (error) ERR wrong number of arguments for 'incrby' command
        EXEC -> (error) EXECABORT Transaction discarded because of previous errors.
        MULTI -> OK
        "#,
    );
    // It restricts no later command.
    let reads = "#!lua flags=no-writes\nreturn redis.pcall('set', KEYS[1], 9).err";
    let queued = client.call(&["EVAL", reads, "1", "a"]).unwrap();
    assert_eq!(shown(&queued), "QUEUED");
    let refused = r#""ERR Write commands are not allowed from read-only scripts.""#;
    let invalid = "(error) ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'";
    let no_number = "(error) ERR value is not an integer or out of range";
    check(
        &mut client,
        &format!(
            r#"
            EVAL_RO "return redis.pcall('set', KEYS[1], 9).err" 1 a -> QUEUED
            INCR a -> QUEUED
            INCRBY a x -> QUEUED
            SELECT x -> QUEUED
            EVAL "return (" 0 -> QUEUED
            SCRIPT LOAD "return (" -> QUEUED
            GET a -> QUEUED
            EXEC -> [{refused} {refused} (integer) 2 {no_number} {no_number} {invalid} {invalid} "2"]
            "#
        ),
    );
}

/// Other clients may add keys before the writes of a computed transaction are applied.
#[test]
fn keys_are_counted_by_the_entry_of_a_transaction_and_listed_only_without_writes() {
    let cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let refused = "(error) ERR this command reads all keys, which is not atomic in a transaction that writes; \
                   the other commands were executed: send this one outside of the transaction";
    check(
        &mut client,
        &format!(
            r#"
            SET a 1 -> OK
            MULTI -> OK
            DBSIZE -> QUEUED
            KEYS * -> QUEUED
            EXEC -> [(integer) 1 ["a"]]
            MULTI -> OK
            DBSIZE -> QUEUED
            KEYS * -> QUEUED
            INCRBYFLOAT b 1 -> QUEUED
            DBSIZE -> QUEUED
            KEYS * -> QUEUED
            EVAL "return redis.call('dbsize')" 0 -> QUEUED
            SCAN 0 -> QUEUED
            SET c 1 -> QUEUED
            DBSIZE -> QUEUED
            EXEC -> [(integer) 1 {refused} "1" (integer) 2 {refused} {refused} {refused} OK (integer) 3]
            "#
        ),
    );
}

/// Replies of one connection come in the order of its commands, and each command sees the effects of those before it.
#[test]
fn routines_of_a_pipeline_are_executed_in_order() {
    let cluster = Cluster::started(3);
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let mut client = Client::connect(cluster.nodes[follower].client).unwrap();
    let mut pipeline = Vec::new();
    for _ in 0..20 {
        pipeline.extend(request(&["EVAL", COUNT, "1", "n"]));
        pipeline.extend(request(&["INCRBYFLOAT", "n", "0.5"]));
        pipeline.extend(request(&["INCRBYFLOAT", "n", "-0.5"]));
        pipeline.extend(request(&["GETRANGE", "n", "0", "-1"]));
        pipeline.extend(request(&["INCR", "n"]));
    }
    client.send(&pipeline).unwrap();
    for round in 0..20 {
        let number = 2 * round + 1;
        assert_eq!(client.receive().unwrap(), Value::Integer(number));
        let expected = [
            format!("{number}.5"),
            number.to_string(),
            number.to_string(),
        ];
        for text in expected {
            assert_eq!(client.receive().unwrap(), Value::bulk(&text));
        }
        assert_eq!(client.receive().unwrap(), Value::Integer(number + 1));
    }
}

#[test]
fn concurrent_scripts_at_different_nodes_lose_no_update() {
    let cluster = Cluster::started(3);
    cluster.wait_for_leader();
    thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(|| {
                let mut client = Client::connect(node.client).unwrap();
                for _ in 0..50 {
                    let reply = client.call(&["EVAL", COUNT, "1", "n"]).unwrap();
                    assert!(matches!(reply, Value::Integer(_)), "{reply:?}");
                }
            });
        }
    });
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    assert_eq!(client.call(&["GET", "n"]).unwrap(), Value::bulk("150"));
}

/// Sends a command that can be repeated until it has a definite reply.
fn certain(client: &mut Client, words: &[&str]) -> Value {
    eventually("a definite reply", || {
        let reply = client.call(words).unwrap();
        (!reply.says_again()).then_some(reply)
    })
}

#[test]
fn a_lock_has_one_holder_across_nodes_and_leader_changes() {
    let _promise = Promise("clients at different nodes never hold a lock together".to_string());
    let cluster = Cluster::started(3);
    cluster.wait_for_leader();
    let rounds = sized(3, 10);
    let (holders, held) = (AtomicU32::new(0), AtomicU32::new(0));
    thread::scope(|scope| {
        for number in 0..6 {
            let (holders, held, node) = (&holders, &held, &cluster.nodes[number % 3]);
            scope.spawn(move || {
                let mut client = Client::connect(node.client).unwrap();
                for round in 0..rounds {
                    let token = format!("{number}-{round}");
                    eventually("the lock", || {
                        // After an unknown outcome, the lock may already be ours.
                        client
                            .call(&["SET", "lock", &token, "NX", "PX", "600000"])
                            .unwrap();
                        (certain(&mut client, &["GET", "lock"]) == Value::bulk(&token))
                            .then_some(())
                    });
                    assert_eq!(
                        holders.fetch_add(1, Ordering::SeqCst),
                        0,
                        "the lock has one holder"
                    );
                    held.fetch_add(1, Ordering::SeqCst);
                    assert_eq!(
                        holders.fetch_sub(1, Ordering::SeqCst),
                        1,
                        "the lock has one holder"
                    );
                    certain(&mut client, &["EVAL", RELEASE, "1", "lock", &token]);
                }
            });
        }
        for count in [rounds, 3 * rounds] {
            eventually("some locks", || {
                (held.load(Ordering::SeqCst) >= count).then_some(())
            });
            let leader = cluster.wait_for_leader();
            let mut client = Client::connect(cluster.nodes[leader].client).unwrap();
            client.call(&["RAFT.STEPDOWN"]).unwrap();
        }
    });
    assert_eq!(held.into_inner(), 6 * rounds);
}
