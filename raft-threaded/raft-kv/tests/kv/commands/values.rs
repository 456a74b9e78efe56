//! Replies of Redis 7 to commands on strings, ranges, numbers, keys and expiry, with their errors.
//!
//! Redis 7.0.15 gives each of these replies.

use super::{check, one_node};

#[test]
fn parts_of_strings_are_read_and_written_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        SET a Hello_World -> OK
        GETRANGE a 0 3 -> "Hell"
        GETRANGE a -5 -1 -> "World"
        GETRANGE a 5 3 -> ""
        GETRANGE a 6 5000 -> "World"
        GETRANGE a -5000 1 -> "He"
        GETRANGE a -100 -100 -> "H"
        GETRANGE nothing 0 -1 -> ""
        SUBSTR a 0 0 -> "H"
        SETRANGE a 6 Redis -> (integer) 11
        GET a -> "Hello_Redis"
        SETRANGE a 13 ! -> (integer) 14
        STRLEN a -> (integer) 14
        SETRANGE new 2 x -> (integer) 3
        GET new -> "\0\0x"
        SETRANGE nothing 0 '' -> (integer) 0
        EXISTS nothing -> (integer) 0
        SETRANGE a -1 x -> (error) ERR offset is out of range
        MSETNX x 1 y 2 x 3 -> (integer) 1
        MGET x y -> ["3" "2"]
        MSETNX z 1 y 3 -> (integer) 0
        EXISTS z -> (integer) 0
        MSETNX z -> (error) ERR wrong number of arguments for 'msetnx' command
        MSETNX z 1 y -> (error) ERR wrong number of arguments for 'msetnx' command
        "#,
    );
}

#[test]
fn decimal_fractions_are_added_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        INCRBYFLOAT a 10.5 -> "10.5"
        INCRBYFLOAT a 0.1 -> "10.6"
        INCRBYFLOAT a -5e0 -> "5.6"
        SET a 3 -> OK
        INCRBYFLOAT a 1.0e2 -> "103"
        INCRBYFLOAT a 17179869184 -> "17179869287"
        SET b abc -> OK
        INCRBYFLOAT b 1 -> (error) ERR value is not a valid float
        INCRBYFLOAT a x -> (error) ERR value is not a valid float
        INCR a -> (integer) 17179869288
        SET b 11 -> OK
        INCRBYFLOAT b -1.5 -> "9.5"
        INCR b -> (error) ERR value is not an integer or out of range
        "#,
    );
}

#[test]
fn keys_are_renamed_copied_and_found_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        RANDOMKEY -> (nil)
        SET a 1 EX 100 -> OK
        RENAME a b -> OK
        TTL b -> (integer) 100
        RENAME a b -> (error) ERR no such key
        SET a 2 -> OK
        RENAMENX a b -> (integer) 0
        RENAME a b -> OK
        TTL b -> (integer) -1
        RANDOMKEY -> "b"
        COPY b c -> (integer) 1
        COPY b c -> (integer) 0
        COPY b c REPLACE -> (integer) 1
        COPY nothing c -> (integer) 0
        MGET b c -> ["2" "2"]
        TOUCH b c nothing -> (integer) 2
        KEYS c* -> ["c"]
        KEYS [^a-b] -> ["c"]
        UNLINK b nothing -> (integer) 1
        FLUSHDB -> OK
        KEYS * -> []
        "#,
    );
}

#[test]
fn lifetimes_are_changed_under_conditions_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        SET a 1 -> OK
        EXPIRE a 100 XX -> (integer) 0
        EXPIRE a 100 GT -> (integer) 0
        EXPIRE a 100 LT -> (integer) 1
        EXPIRE a 50 GT -> (integer) 0
        EXPIRE a 200 LT -> (integer) 0
        EXPIRE a 200 GT -> (integer) 1
        EXPIRE a 300 NX -> (integer) 0
        EXPIRE a 300 XX LT -> (integer) 0
        TTL a -> (integer) 200
        EXPIRE a 1 LT GT -> (error) ERR GT and LT options at the same time are not compatible
        EXPIRE a 1 NX XX -> (error) ERR NX and XX, GT or LT options at the same time are not compatible
        EXPIRE a 1 AB -> (error) ERR Unsupported option AB
        EXPIRE a 9223372036854776 -> (error) ERR invalid expire time in 'expire' command
        EXPIRE a x -> (error) ERR value is not an integer or out of range
        EXPIRETIME nothing -> (integer) -2
        EXPIREAT a 4102444800 -> (integer) 1
        GETEX a PERSIST -> "1"
        EXPIRETIME a -> (integer) -1
        GETEX a EX 100 -> "1"
        TTL a -> (integer) 100
        GETEX a -> "1"
        TTL a -> (integer) 100
        GETEX a EX 0 -> (error) ERR invalid expire time in 'getex' command
        GETEX a EX 1 PERSIST -> (error) ERR syntax error
        GETEX nothing EX 5 -> (nil)
        EXPIRE a 9999999999 -> (integer) 1
        TTL a -> (integer) 4611686018
        SET a 1 EXAT 9999999999999 -> OK
        TTL a -> (integer) 4611686018
        SET a 1 EXAT 4102444800 -> OK
        PEXPIREAT a 1000 -> (integer) 1
        EXISTS a -> (integer) 0
        "#,
    );
}

/// `RANDOMKEY` ignored the writes before it.
#[test]
fn a_random_key_is_one_that_its_transaction_has_left() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        MSET a 1 b 1 -> OK
        MULTI -> OK
        DEL a -> QUEUED
        SET b 2 -> QUEUED
        RANDOMKEY -> QUEUED
        EXEC -> [(integer) 1 OK "b"]
        MULTI -> OK
        FLUSHALL -> QUEUED
        RANDOMKEY -> QUEUED
        SET d 1 -> QUEUED
        RANDOMKEY -> QUEUED
        EXEC -> [OK (nil) OK "d"]
        "#,
    );
}

#[test]
#[cfg(feature = "scripts")]
fn writes_of_scripts_beyond_the_limits_or_their_rights_are_refused() {
    let (_cluster, mut client) = one_node();
    let large =
        "local half = string.rep('x', 2^22) return redis.pcall('set', 'a', half .. half .. 'x')";
    let copy = "return redis.pcall('copy', 'missing', 'a')";
    for (command, script, expected) in [
        ("EVAL", large, "a value of 8388609 bytes exceeds the limit"),
        ("EVAL_RO", copy, "Write commands are not allowed"),
    ] {
        let reply = crate::support::shown(&client.call(&[command, script, "0"]).unwrap());
        assert!(reply.contains(expected), "{reply}");
    }
}

#[test]
fn repeated_options_and_invalid_times_are_handled_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        "
        GETEX a EX 0 -> (nil)
        SET a 1 NX NX EX 0 EX 900 -> OK
        GETEX a EX 0 -> (error) ERR invalid expire time in 'getex' command
        PERSIST a -> (integer) 1
        SET a 1 EX 9 PX 9 -> (error) ERR syntax error
        SET a 1 KEEPTTL KEEPTTL -> OK
        ",
    );
}
