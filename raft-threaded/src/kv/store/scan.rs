//! Finding keys: `KEYS` and `SCAN`.
//!
//! Invariant: a scan finds every key that exists from its begin to its end. The keys are in the order of their hashes, and a
//! cursor is the first part of the next hash.

use bytes::Bytes;

use super::glob;
use super::map::Shards;
use crate::kv::resp::Reply;

/// The maximum number of keys that a `SCAN` examines.
const SCAN_KEYS_MAX: u64 = 10_000;
/// The maximum number of steps that a `SCAN` spends on pattern matching.
const SCAN_STEPS_MAX: u64 = 10_000_000;
const TOO_MANY_STEPS: &str =
    "ERR the pattern takes too many steps: use fewer stars, or a smaller COUNT";
/// The number of keys up to which `KEYS` answers, because nothing else runs meanwhile.
const KEYS_MAX: usize = 100_000;
/// The number of hash bits that a cursor of `SCAN` omits. The rest has 53 bits, which JavaScript's numbers can hold.
const CURSOR_SHIFT: u32 = 10;

/// The pattern and the type that the keys of a page must have.
type Filter<'a> = (Option<&'a Bytes>, Option<&'a Bytes>);

/// Returns all keys that match a pattern, if they can be found in one step.
pub(crate) fn keys(values: &Shards, pattern: &[u8]) -> Reply {
    if values.len() > KEYS_MAX {
        return Reply::Error(format!(
            "ERR KEYS looks at {KEYS_MAX} keys at most, and there are {}: use SCAN",
            values.len()
        ));
    }
    let (mut found, mut budget) = (Vec::new(), SCAN_STEPS_MAX);
    for (_, key) in values.keys_from(0) {
        if glob::matches(pattern, key, &mut budget) {
            found.push(Reply::Bulk(Bytes::copy_from_slice(key)));
        }
        if budget == 0 {
            return Reply::Error(TOO_MANY_STEPS.to_string());
        }
    }
    Reply::Array(found)
}

/// Answers `SCAN`: the next cursor, and some keys from `cursor` on that match the pattern and the kind.
pub(crate) fn page(values: &Shards, cursor: u64, count: u64, filter: Filter<'_>) -> Reply {
    let (pattern, kind) = filter;
    // One call must not block the node: the count is a hint, the number of steps a limit.
    let (count, mut budget) = (count.clamp(1, SCAN_KEYS_MAX), SCAN_STEPS_MAX);
    let strings = kind.is_none_or(|kind| kind.eq_ignore_ascii_case(b"string"));
    let (mut found, mut looked_at, mut last) = (Vec::new(), 0, 0);
    for (hash, key) in values.keys_from(first_hash(cursor)) {
        // Return keys with the same cursor together. So a later page never has the cursor 0, which ends the scan.
        let next = hash >> CURSOR_SHIFT;
        if looked_at >= count && next != last {
            return reply(next, found);
        }
        (last, looked_at) = (next, looked_at + 1);
        if strings && pattern.is_none_or(|pattern| glob::matches(pattern, key, &mut budget)) {
            found.push(Reply::Bulk(Bytes::copy_from_slice(key)));
        }
        if budget == 0 {
            return Reply::Error(TOO_MANY_STEPS.to_string());
        }
    }
    reply(0, found)
}

/// Returns the hash at which a scan continues.
const fn first_hash(cursor: u64) -> u64 {
    if cursor >> (u64::BITS - 1 - CURSOR_SHIFT) == 0 {
        cursor << CURSOR_SHIFT
    } else {
        // A node with an earlier version returned a whole hash: let its scans continue after an upgrade.
        cursor
    }
}

fn reply(cursor: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::store::{hash, tests};

    fn with(keys: core::ops::Range<u32>) -> Shards {
        tests::with(keys).values
    }

    /// Returns the next cursor and the keys of one page.
    fn next_page(values: &Shards, cursor: u64, count: u64) -> (u64, Vec<Reply>) {
        let Reply::Array(parts) = page(values, cursor, count, (None, None)) else {
            panic!("a scan answers an array");
        };
        let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else {
            panic!("a scan answers a cursor and keys");
        };
        let next = core::str::from_utf8(next).unwrap().parse().unwrap();
        (next, keys.clone())
    }

    /// Returns every key that a scan with this count finds, in order.
    fn scanned(values: &Shards, count: u64) -> Vec<Reply> {
        let (mut cursor, mut found) = (0, Vec::new());
        loop {
            let (next, keys) = next_page(values, cursor, count);
            found.extend(keys);
            cursor = next;
            if cursor == 0 {
                return found;
            }
        }
    }

    /// Clients in JavaScript rounded larger cursors, and missed keys.
    #[test]
    fn scan_cursors_fit_into_a_javascript_number() {
        let values = with(0..2_000);
        let mut cursor = 0;
        loop {
            let (next, _) = next_page(&values, cursor, 1);
            if next == 0 {
                break;
            }
            assert!(next > cursor && next < 1 << 53, "{next} after {cursor}");
            cursor = next;
        }
        // A cursor of an earlier version is a whole hash.
        let all = scanned(&values, 10_000);
        let Reply::Bulk(key) = &all[1_000] else {
            panic!("a key is a text");
        };
        assert_eq!(next_page(&values, hash(key), 10_000).1, all[1_000..]);
    }

    #[test]
    fn a_scan_visits_every_shard_in_order() {
        let values = with(0..10_000);
        let at_once = scanned(&values, 10_000);
        assert_eq!(at_once.len(), 10_000);
        assert_eq!(scanned(&values, 7), at_once);
    }
}
