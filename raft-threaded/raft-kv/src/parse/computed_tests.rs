//! Commands from their words to their replies, executed on an overlay.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

use bytes::Bytes;
use raft_core::replica::StateMachine;
use raft_core::{Index, Span};

use super::table::{check_transcript, parse_text};
use super::{Parsed, Routine};
use crate::compute::overlay::{Overlay, Rights};
use crate::fixtures::entry_id;
use crate::resp::Reply;
use crate::store::{KvCommand, KvQuery, KvStore};

/// Returns one of a few commands on a few keys, so that they affect each other.
fn command(kind: u8, key: u8, value: u8) -> Parsed {
    let key = key % 4;
    let other = value % 4;
    let text = match kind % 24 {
        0 | 1 => format!("set {key} {value}"),
        2 => format!("set {key} {value} nx get"),
        3 => format!("set {key} {value} xx keepttl"),
        4 => format!("set {key} {value} px 1{value}"),
        5 => format!("setnx {key} x"),
        6 => format!("mset {key} {value} {other} x"),
        7 => format!("getdel {key}"),
        8 => format!("del {key} {other}"),
        9 => format!("incrby {key} {value}"),
        10 => format!("append {key} {value}"),
        11 => format!("pexpire {key} {value}"),
        12 => format!("persist {key}"),
        13 if value < 10 => "flushall".to_string(),
        14 => format!("strlen {key}"),
        15 => format!("exists {key} {other} {key}"),
        16 => format!("pttl {key}"),
        17 => format!("type {key}"),
        _ => format!("mget {key} {other}"),
    };
    parse_text(&text).unwrap()
}

properties! {
    /// Routines that run one after the other, and whose writes are applied as one transaction, are as good as the
    /// same commands executed directly.
    fn routines_have_the_same_effect_as_their_commands(before: Vec<(u8, u8, u8)>, routines: Vec<Vec<(u8, u8, u8)>>) -> bool {
        let mut direct = KvStore::default();
        let mut store = KvStore::default();
        for (index, (kind, key, value)) in before.into_iter().enumerate() {
            if let Parsed::Write(command) = command(kind, key, value) {
                direct.apply_at(index as u64 + 1, command.clone());
                store.apply_at(index as u64 + 1, command);
            }
        }
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(&store, Span(0), &mut scratch);
        for routine in routines.into_iter().take(8) {
            state.begin(Rights::ALL);
            for (kind, key, value) in routine.into_iter().take(16) {
                let (expected, found) = match command(kind, key, value) {
                    Parsed::Write(command) => {
                        (direct.apply_at(1_000, command.clone()).reply, state.execute(command))
                    }
                    Parsed::Read(query) => (direct.query(&query).reply, state.answer(&query)),
                    other => panic!("{other:?} is neither a read nor a write"),
                };
                assert_eq!(found, Ok(expected));
            }
        }
        let (watched, steps) = state.finish();
        assert!(scratch.is_empty());
        let reply = store.apply_at(1_000, KvCommand::All { watched, steps }).reply;
        assert!(matches!(reply, Reply::Array(_)), "{reply:?}");
        (0..4_u8).all(|key| {
            let key = key.to_string();
            let left = KvQuery::PTtl(Bytes::from(key.clone()));
            store.get(key.as_bytes()) == direct.get(key.as_bytes()) && store.query(&left) == direct.query(&left)
        })
    }
}

/// Executes commands one after the other, after an agreement on a version of them; returns the last reply, or the
/// error.
fn says_at(agreed: u32, commands: &str) -> Reply {
    let mut store = KvStore::default();
    let mut scratch = KvStore::default();
    store.accept(agreed);
    let mut state = Overlay::new(&store, Span(0), &mut scratch);
    state.begin(Rights::ALL);
    run(&mut state, commands)
}

/// Executes commands as a part of the running routine; returns the last reply, or the error.
fn run(state: &mut Overlay<'_>, commands: &str) -> Reply {
    let mut last = Reply::Null;
    for command in commands.split("; ") {
        last = match parse_text(command) {
            Ok(Parsed::Write(command)) => state.execute(command).unwrap(),
            Ok(Parsed::Read(query)) => state.answer(&query).unwrap(),
            Ok(Parsed::Routine(Routine::Computed(computed))) => computed.run(state).unwrap(),
            Ok(other) => panic!("{other:?} is not expected"),
            Err(error) => Reply::Error(error),
        };
    }
    last
}

/// Checks lines of the form `commands => last reply`, each on a store of its own.
fn check(cases: &str) {
    for case in cases.lines() {
        let (commands, expected) = case.trim().split_once(" => ").unwrap();
        let found = format!("{:?}", says_at(0, commands));
        assert_eq!(found, expected, "{commands}");
    }
}

#[test]
fn expiries_are_set_only_under_their_conditions() {
    check(
        r#"expire a 10 NX => Integer(0)
           set a 1; expire a 10 NX => Integer(1)
           set a 1 EX 5; expire a 10 NX => Integer(0)
           set a 1; expire a 10 XX => Integer(0)
           set a 1 EX 5; expire a 10 XX => Integer(1)
           set a 1; expire a 10 GT => Integer(0)
           set a 1 EX 5; expire a 5 GT => Integer(0)
           set a 1 EX 5; expire a 10 GT => Integer(1)
           set a 1; expire a 10 LT => Integer(1)
           set a 1 EX 5; expire a 10 LT => Integer(0)
           set a 1; expire a 10 XX LT => Integer(0)
           set a 1; expire a -1 NX; exists a => Integer(0)
           set a 1; pexpireat a 1; exists a => Integer(0)
           set a 1 EXAT 1; exists a => Integer(0)
           set a 1; getex a PXAT 1; exists a => Integer(0)
           set a 1; getex a EX 10; ttl a => Integer(10)
           set a 1 EX 10; getex a PERSIST; ttl a => Integer(-1)
           set a 1 EX 10; getex a => Bulk(b"1")
           expiretime a => Integer(-2)
           set a 1; pexpiretime a => Integer(-1)
           set a 1 EXAT 4102444800; expiretime a => Integer(4102444800)"#,
    );
    check_transcript(
        "> expire a 1 NX GT
         ERR NX and XX, GT or LT options at the same time are not compatible
         > expire a 1 GT LT
         ERR GT and LT options at the same time are not compatible
         > expire a 1 AB
         ERR Unsupported option AB
         > expire a 9223372036854775807
         ERR invalid expire time in 'expire' command
         > set a 1 EXAT 0
         ERR invalid expire time in 'set' command
         > getex a EX 1 PERSIST
         ERR syntax error",
    );
}

/// The reply was later than the time that the client had set, by the duration of the command.
#[test]
fn the_time_of_an_expiry_is_returned_exactly_after_the_agreement() {
    // So late that the lifetime is shortened: a time that is computed from it is another one.
    const TIME: i64 = 4_503_599_627_370_123;
    let exact = |commands: &str, expected: i64| {
        let commands = commands.replace("TIME", &TIME.to_string());
        let reply = Reply::Integer(expected);
        assert_eq!(says_at(1, &commands), reply, "{commands}");
        if expected > 0 {
            assert_ne!(says_at(0, &commands), reply, "{commands}");
        }
    };
    for set in [
        "set a 1 PXAT TIME",
        "set a 1 PXAT TIME NX GET",
        "set a 1; pexpireat a TIME",
        "set a 1; pexpireat a TIME NX",
        "set a 1; getex a PXAT TIME",
        "set a 1 PXAT TIME; set a 2 KEEPTTL",
        "set a 1 PXAT TIME; incr a",
        "set a 1 PXAT TIME; set a 2 PX 5 NX",
        "set b 1 PXAT TIME; rename b a",
        "set b 1 PXAT TIME; copy b a",
    ] {
        exact(&format!("{set}; pexpiretime a"), TIME);
        exact(&format!("{set}; expiretime a"), TIME / 1_000);
    }
    let in_seconds = "set a 1 EXAT 4503599627370; pexpiretime a";
    exact(in_seconds, 4_503_599_627_370_000);
    exact("set a 1 PXAT TIME; persist a; pexpiretime a", -1);
    exact("set a 1; set a 2 PXAT TIME NX; pexpiretime a", -1);
    exact("set a 1 PXAT TIME XX; pexpiretime a", -2);
    exact("set a 1 PXAT TIME; set a 2; pexpiretime a", -1);
    exact("set a 1 PXAT TIME; set a 2 PXAT 1; pexpiretime a", -2);
    for (condition, expected) in [("123 LT", 0), ("123 GT", 0), ("122 LT", 1), ("124 GT", 1)] {
        let seconds = TIME / 1_000;
        let commands = format!("set a 1 PXAT {TIME}; pexpireat a {seconds}{condition}");
        assert_eq!(says_at(1, &commands), Reply::Integer(expected));
    }
    let commands = format!("set a 1 PXAT {TIME}; expire a 10; pexpiretime a");
    let later = says_at(1, &commands);
    assert!(matches!(later, Reply::Integer(1..TIME)), "{later:?}");
}

/// Each copy added the time of its commit, so the window of a busy rate limiter never ended.
#[test]
fn copied_lifetimes_do_not_grow_after_the_agreement() {
    /// Runs a routine at a leader and applies it; returns the version that it needs.
    fn commit(store: &mut KvStore, clock: Span, commands: &str) -> u32 {
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(store, clock, &mut scratch);
        state.trust_clock();
        state.begin(Rights::ALL);
        run(&mut state, commands);
        let (watched, steps) = state.finish();
        let command = KvCommand::All { watched, steps };
        let version = store.version_of(&command);
        store.apply_at(1, command);
        version
    }
    let mut store = KvStore::default();
    let id = entry_id(1, 1);
    store.accept(1);
    assert_eq!(commit(&mut store, Span(0), "set b 1 px 500; rename b a"), 0);
    store.elapsed(id, Span(0));
    store.accept(2);
    for clock in (0..400).map(|turn| Span(turn * 125_000)) {
        assert_eq!(commit(&mut store, clock, "rename a b; rename b a"), 2);
        store.elapsed(id, clock);
        assert_eq!(store.next_deadline(), Some(Span::from_millis(500)));
    }
    commit(&mut store, Span(0), "set t 1 pxat 4102444800000; copy t u");
    assert_eq!(store.time_of_day(b"u"), Some(4_102_444_800_000));
    // This deadline passes before the commit. The step after it must not create a key without an expiry.
    commit(&mut store, Span(0), "pttl a; set c 1 px 5; incr c");
    assert_eq!(store.get(b"c"), Some(&b"2"[..]));
    store.elapsed(id, Span::from_millis(50));
    assert_eq!(store.get(b"c"), None);
}

/// A copy that waited for the next leader outlived its original by that wait.
#[test]
fn only_an_exact_copy_gets_a_deadline_from_a_clock_that_may_be_behind() {
    let second = Span::from_millis(1_000);
    for (commands, expected) in [
        ("rename a b", 60),
        ("copy a b; del a", 60),
        ("pttl a; del a; set b 1 px 10000", 14),
        ("set a 1 px 10000; rename a b", 14),
    ] {
        let mut store = KvStore::default();
        let mut scratch = KvStore::default();
        store.accept(2);
        store.apply_at(1, KvCommand::MSet(vec![("a".into(), "1".into())]));
        let key = "a".into();
        let after = second.times(60);
        store.apply_at(2, KvCommand::Expire { key, after });
        store.elapsed(entry_id(1, 3), Span(0));

        let mut state = Overlay::new(&store, second, &mut scratch);
        state.begin(Rights::ALL);
        run(&mut state, commands);
        let (watched, steps) = state.finish();
        store.apply_at(4, KvCommand::All { watched, steps });
        store.elapsed(entry_id(1, 5), second.times(4));
        assert_eq!(
            store.next_deadline(),
            Some(second.times(expected)),
            "{commands}"
        );
    }
}

#[test]
fn routines_do_not_find_overdue_keys() {
    let mut store = KvStore::default();
    let mut scratch = KvStore::default();
    store.accept(2);
    store.apply_at(1, KvCommand::MSet(vec![("a".into(), "1".into())]));
    let key = "a".into();
    let after = Span(0);
    store.apply_at(2, KvCommand::Expire { key, after });
    store.elapsed(entry_id(1, 3), Span(5));
    let frozen = store.frozen();
    let mut state = Overlay::new(&frozen, Span(5), &mut scratch);
    state.begin(Rights::ALL);
    assert_eq!((frozen.len(), run(&mut state, "get a")), (1, Reply::Null));
    assert_eq!(run(&mut state, "keys *"), Reply::Array(Vec::new()));
    assert_eq!(state.is_unchanged(&"a".into(), Index(2)), Ok(false));
}

#[test]
fn ranges_of_values_accept_negative_offsets() {
    check(
        r#"set a Hello; getrange a 0 -1 => Bulk(b"Hello")
           set a Hello; getrange a 1 3 => Bulk(b"ell")
           set a Hello; substr a -3 -2 => Bulk(b"ll")
           set a Hello; getrange a -100 0 => Bulk(b"H")
           set a Hello; getrange a -100 -100 => Bulk(b"H")
           set a Hello; getrange a 0 -100 => Bulk(b"H")
           set a Hello; getrange a -99 -100 => Bulk(b"")
           set a Hello; getrange a 1 -100 => Bulk(b"")
           getrange a -100 -100 => Bulk(b"")
           set a Hello; getrange a 3 100 => Bulk(b"lo")
           set a Hello; getrange a 3 1 => Bulk(b"")
           getrange a 0 -1 => Bulk(b"")
           setrange a 2 x; get a => Bulk(b"\0\0x")
           set a Hello EX 9; setrange a 1 ipp; ttl a => Integer(9)
           set a Hello; setrange a 1 ipp; get a => Bulk(b"Hippo")
           setrange a -1 x => Error("ERR offset is out of range")
           setrange a 8388608 x => Error("ERR string exceeds maximum allowed size: 8388609 bytes, and 8388608 are possible")"#,
    );
}

#[test]
fn keys_are_renamed_and_copied_with_their_expiry() {
    check(
        r#"rename a b => Error("ERR no such key")
           set a 1 EX 9; rename a b; ttl b => Integer(9)
           set a 1; rename a b; exists a => Integer(0)
           set a 1; rename a a => Simple("OK")
           set a 1; set b 2; renamenx a b => Integer(0)
           set a 1; renamenx a b => Integer(1)
           copy a b => Integer(0)
           set a 1 EX 9; copy a b DB 0; ttl b => Integer(9)
           set a 1; set b 2; copy a b => Integer(0)
           set a 1; set b 2; copy a b REPLACE; get b => Bulk(b"1")
           msetnx a 1 b 2; msetnx b 3 c 3 => Integer(0)
           msetnx a 1 b 2; mget a b => Array([Bulk(b"1"), Bulk(b"2")])
           set n abc; incrbyfloat n 1 => Error("ERR value is not a valid float")
           set n 3.0e3 EX 9; incrbyfloat n 200 => Bulk(b"3200")
           set n 1 EX 9; incrbyfloat n 2; ttl n => Integer(9)"#,
    );
}
