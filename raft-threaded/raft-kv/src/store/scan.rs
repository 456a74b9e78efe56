//! Finding keys: `KEYS` and `SCAN`.
//!
//! Invariant: a scan finds every key that exists from its begin to its end. The keys are in the order of their hashes, and a
//! cursor is the first part of the next hash.

use bytes::Bytes;

use super::{KvStore, REPLY_BYTES_MAX, glob};
use crate::resp::Reply;

/// The maximum number of keys that a `SCAN` examines.
const SCAN_KEYS_MAX: u64 = 10_000;
/// The size of the found keys from which a page of `SCAN` ends.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The steps of pattern matching that each call may take. A page of `SCAN` ends after them.
const BASE_STEPS: u64 = 10_000_000;
/// The further steps for each byte of the first key of a page, so that a scan gets past a long key.
const SCAN_STEPS_PER_BYTE: u64 = 4;
/// The further steps of `KEYS` for each byte of the keys. Unlike `SCAN`, it always runs on an
/// executor, where it delays no heartbeat.
const KEYS_STEPS_PER_BYTE: u64 = 64;
const KEYS_STEPS_MAX: u64 = 1_000_000_000;
/// The number of keys up to which `KEYS` answers, because other computed commands wait meanwhile.
const KEYS_MAX: usize = 100_000;
/// The number of hash bits that a cursor of `SCAN` omits. The rest has 53 bits, which JavaScript's numbers can hold.
const CURSOR_SHIFT: u32 = 10;

/// The pattern and the type that the keys of a page must have.
type Filter<'a> = (Option<&'a Bytes>, Option<&'a Bytes>);

/// The hash of a stored key, and the key unless it counts as absent. A scan pays for absent keys, too, so its work is limited.
pub(crate) type Place<'a> = (u64, Option<&'a [u8]>);

/// Merges two sequences that are in the order of their hashes.
pub(crate) fn merge<'a>(
    one: impl Iterator<Item = Place<'a>>,
    other: impl Iterator<Item = Place<'a>>,
) -> impl Iterator<Item = Place<'a>> {
    let mut one = one.peekable();
    let mut other = other.peekable();
    core::iter::from_fn(move || {
        let first = one.next_if(|place| other.peek().is_none_or(|next| place.0 <= next.0));
        first.or_else(|| other.next())
    })
}

/// Returns all keys that match a pattern, if they can be found in one step.
pub(crate) fn keys(store: &KvStore, pattern: &[u8]) -> Reply {
    if store.len() > KEYS_MAX {
        return Reply::Error(format!(
            "ERR KEYS looks at {KEYS_MAX} keys at most, and there are {}: use SCAN",
            store.len()
        ));
    }
    let all = || store.keys_from(0).filter_map(|(_, key)| key);
    let all_bytes: u64 = all().map(|key| key.len() as u64).sum();
    let steps = KEYS_STEPS_MAX.min(BASE_STEPS + KEYS_STEPS_PER_BYTE * all_bytes);
    let mut budget = steps;
    let mut found = Vec::new();
    for key in all() {
        if glob::matches(pattern, key, &mut budget) {
            found.push(key);
        }
        if budget == 0 {
            return Reply::Error(format!(
                "ERR the pattern takes more than {steps} steps for {all_bytes} bytes of keys: \
                 shorten it after its first star, or use SCAN"
            ));
        }
    }
    let bytes: usize = found.iter().map(|key| key.len()).sum();
    if bytes > REPLY_BYTES_MAX {
        return Reply::Error(format!(
            "ERR a reply of {bytes} bytes exceeds the limit of {REPLY_BYTES_MAX} bytes: use SCAN"
        ));
    }
    let found = found.into_iter().map(Bytes::copy_from_slice);
    Reply::Array(found.map(Reply::Bulk).collect())
}

/// Answers `SCAN`: the next cursor, and some keys from `cursor` on that match the pattern and the kind.
pub(crate) fn page<'a, Keys: Iterator<Item = Place<'a>>>(
    keys_from: impl FnOnce(u64) -> Keys,
    cursor: u64,
    count: u64,
    filter: Filter<'_>,
) -> Reply {
    let (pattern, kind) = filter;
    // One call must not block the node: the count is a hint, the number of steps a limit.
    let count = count.clamp(1, SCAN_KEYS_MAX);
    let mut budget = BASE_STEPS;
    let strings = kind.is_none_or(|kind| kind.eq_ignore_ascii_case(b"string"));
    let mut found = Vec::new();
    let mut last = 0;
    let mut found_bytes = 0;
    // The number of keys that were found before the cursor `last`, unless the page begins there.
    let mut found_before = None;
    for (looked_at, (hash, key)) in (0_u64..).zip(keys_from(cursor << CURSOR_SHIFT)) {
        // Return keys with the same cursor together. So a later page never has the cursor 0, which ends the scan.
        let next = hash >> CURSOR_SHIFT;
        if (looked_at >= count || found_bytes >= PAGE_BYTES_MAX) && next != last {
            return reply(next, found);
        }
        let key_bytes = key.map_or(0, <[u8]>::len);
        if looked_at == 0 {
            budget += SCAN_STEPS_PER_BYTE * key_bytes as u64;
        } else if next != last {
            found_before = Some(found.len());
        }
        last = next;
        if let Some(key) = key
            && strings
            && pattern.is_none_or(|pattern| glob::matches(pattern, key, &mut budget))
        {
            found_bytes += key.len();
            found.push(Reply::Bulk(Bytes::copy_from_slice(key)));
        }
        if budget == 0 {
            let Some(found_before) = found_before else {
                return Reply::Error(format!(
                    "ERR the pattern takes too many steps for a key of {key_bytes} bytes: \
                     shorten it after its first star"
                ));
            };
            // The next page begins with the key that is undecided.
            found.truncate(found_before);
            return reply(last, found);
        }
    }
    reply(0, found)
}

fn reply(cursor: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::with;

    /// Returns the next cursor and the keys of one page.
    fn next_page(values: &KvStore, cursor: u64, count: u64) -> (u64, Vec<Reply>) {
        let page = page(|hash| values.keys_from(hash), cursor, count, (None, None));
        let [next, keys] = page.into_parts().expect("a scan answers a cursor and keys");
        let next = next.into_bytes().expect("a cursor is a text");
        let next = core::str::from_utf8(&next).unwrap().parse().unwrap();
        (next, keys.into_array().expect("the keys are an array"))
    }

    /// Returns every key that a scan with this count finds, in order. Checks that the cursors grow, and have 53 bits.
    fn scanned(values: &KvStore, count: u64) -> Vec<Reply> {
        let mut cursor = 0;
        let mut found = Vec::new();
        loop {
            let (next, keys) = next_page(values, cursor, count);
            found.extend(keys);
            if next == 0 {
                return found;
            }
            assert!(next > cursor && next < 1 << 53, "{next} after {cursor}");
            cursor = next;
        }
    }

    /// Clients in JavaScript rounded larger cursors, and missed keys.
    #[test]
    fn scan_cursors_fit_into_a_javascript_number() {
        let values = with(0..2_000);
        scanned(&values, 1);
    }

    #[test]
    fn a_scan_visits_every_shard_in_order() {
        let values = with(0..10_000);
        let at_once = scanned(&values, 10_000);
        assert_eq!(at_once.len(), 10_000);
        assert_eq!(scanned(&values, 7), at_once);
    }
}
