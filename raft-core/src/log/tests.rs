//! The log compared with a plain list.

use super::*;
use crate::entry::Payload;
use alloc::vec;
use bytes::Bytes;

fn entry(term: u64, index: u64, bytes: u8) -> Entry {
    Entry {
        id: EntryId::of(term, index),
        payload: Payload::Command(Bytes::from(vec![0; bytes.into()])),
    }
}

properties! {
    /// Compared with a plain list: entries are appended, truncated, made durable, evicted and compacted in any order,
    /// or replaced by a snapshot, and unused memory is freed in between.
    fn the_log_agrees_with_a_plain_list(steps: Vec<(u8, u8)>) -> bool {
        let mut log = Log::new(TermRuns::new(EntryId::ZERO), vec![]);
        let (mut list, mut durable, mut committed, mut term): (Vec<Entry>, u64, u64, u64) =
            (vec![], 0, 0, 1);
        let mut base = 0;
        for (kind, amount) in steps {
            let last = list.len() as u64;
            match kind % 10 {
                0 | 1 => {
                    let entry = entry(term, last + 1, amount);
                    list.push(entry.clone());
                    log.append(entry);
                }
                8 => {
                    let run = (0..amount % 8).map(|n| entry(term, last + 1 + u64::from(n), n * 40));
                    let run: Arc<[Entry]> = run.collect();
                    list.extend(run.iter().cloned());
                    log.append_run(run.clone());
                    // A slice of exactly these entries shares their memory.
                    assert!(run.is_empty()
                        || Arc::ptr_eq(&log.slice(Index(last + 1), Index(u64::MAX), u64::MAX).0, &run));
                }
                2 if last > committed => {
                    let from = committed + 1 + u64::from(amount) % (last - committed);
                    list.truncate(from as usize - 1);
                    log.truncate(Index(from));
                    durable = durable.min(from - 1);
                    term += 1;
                }
                3 => {
                    durable += u64::from(amount) % (last - durable + 1);
                    log.set_durable(Index(durable));
                }
                4 if durable.min(committed) > base => {
                    base += u64::from(amount) % (durable.min(committed) - base + 1);
                    log.compact(Index(base));
                }
                5 if kind % 3 == 0 => {
                    term += 1;
                    base = committed + 1 + u64::from(amount) % 9;
                    list.truncate(committed as usize);
                    list.extend((committed + 1..=base).map(|index| entry(term, index, 0)));
                    log.install(list[base as usize - 1].id, Index(committed));
                    // The mark is durable immediately.
                    log.set_durable(Index(base));
                    durable = base;
                    committed = base;
                }
                9 => log.shrink_to_fit(),
                _ => {
                    committed += u64::from(amount) % (last - committed + 1);
                    let held = log.tail_bytes();
                    let oldest = (1..=last).find(|index| log.in_memory(Index(*index)));
                    log.evict(Index(committed), 300);
                    let next = (1..=last).find(|index| log.in_memory(Index(*index)));
                    let gone = oldest.unwrap_or(0)..next.unwrap_or(last + 1);
                    // No more entries are evicted than necessary, the oldest first.
                    assert!(log.tail_bytes() <= 300 || next > Some(durable.min(committed)));
                    if let Some(evicted) = gone.clone().next_back().filter(|_| oldest.is_some()) {
                        assert!(held > 300 && evicted <= durable.min(committed));
                        assert!(log.tail_bytes() + list[evicted as usize - 1].memory_bytes() > 300);
                    }
                }
            }
            let waiting = list[durable as usize..].iter().map(Entry::memory_bytes);
            let mut kept_terms = list.iter().skip(base as usize);
            assert!(kept_terms.all(|e| log.term(e.id.index) == Some(e.id.term)));
            let held = (1..=list.len() as u64).filter(|index| log.in_memory(Index(*index)));
            let held: Vec<u64> = held.collect();
            let needed = durable.min(committed);
            assert!((needed + 1..=list.len() as u64).all(|index| held.contains(&index)));
            assert!(held.first().is_none_or(|first| *first > base));
            let in_memory = held.iter().map(|index| list[*index as usize - 1].memory_bytes());
            let skipped = usize::from(amount) % held.len().max(1);
            let part = &held[skipped..held.len().min(skipped + usize::from(kind) % 32)];
            let counted = part.iter().map(|index| list[*index as usize - 1].memory_bytes());
            let (from, to) = part.first().zip(part.last()).unwrap_or((&1, &0));
            assert_eq!(log.tail_bytes(), in_memory.sum::<u64>());
            assert_eq!(log.bytes(Index(*from), Index(*to)), counted.sum::<u64>());
            // Request only one slice, and not always: entries that were not requested must be evicted correctly, too.
            if let Some(from) = held.get(skipped).filter(|_| kind < 128) {
                let to = from + u64::from(amount % 16);
                let (slice, bytes) = log.slice(Index(*from), Index(to), 200);
                let rest = &list[*from as usize - 1..];
                let sum: u64 = slice.iter().map(Entry::memory_bytes).sum();
                let next = rest.get(slice.len()).filter(|next| next.id.index.0 <= to);
                assert_eq!((&slice[..], bytes), (&rest[..slice.len()], sum));
                assert!((1..=to + 1 - from).contains(&(slice.len() as u64)));
                assert!(bytes <= 200 || slice.len() == 1);
                assert!(next.is_none_or(|next| bytes + next.memory_bytes() > 200));
            }
            assert_eq!(log.undurable_bytes(), waiting.sum::<u64>());
        }
        true
    }
}

/// Size of each entry in the logs below.
const SIZE: u64 = 100;

/// Returns a log with a run of `together` entries, and `alone` more entries that were not requested yet.
fn log_of(together: u64, alone: u64) -> Log {
    let mut log = Log::new(TermRuns::new(EntryId::ZERO), vec![]);
    let overhead = entry(1, 1, 0).memory_bytes();
    let entry = |index| entry(1, index, (SIZE - overhead) as u8);
    log.append_run((1..=together).map(entry).collect());
    for index in together + 1..=together + alone {
        log.append(entry(index));
    }
    log
}

/// Returns the length of a slice if two requests for it share memory, as two peers, the disk and the state machine do.
fn shared(log: &mut Log, from: u64, to: u64, bytes_max: u64) -> Option<usize> {
    let mut slice = || log.slice(Index(from), Index(to), bytes_max).0;
    let one = slice();
    let other = slice();
    Arc::ptr_eq(&one, &other).then_some(one.len())
}

#[test]
fn singly_appended_entries_are_shared_between_slices() {
    assert_eq!(shared(&mut log_of(0, 10), 1, 10, u64::MAX), Some(10));
    assert_eq!(shared(&mut log_of(0, 10), 4, 6, u64::MAX), Some(3));
    assert_eq!(shared(&mut log_of(0, 10), 1, 10, 3 * SIZE), Some(3));
    let mut log = log_of(2, 3);
    // This does not request the entries after the run.
    log.slice(Index(1), Index(1), u64::MAX);
    assert_eq!(shared(&mut log, 3, 5, u64::MAX), Some(3));
}

#[test]
fn a_run_is_shared_if_the_next_entry_exceeds_the_limit() {
    let mut log = log_of(2, 0);
    log.append_run([3, 4].map(|index| entry(1, index, 50)).into());
    assert_eq!(shared(&mut log, 1, 4, 2 * SIZE), Some(2));
    assert_eq!(shared(&mut log, 1, 4, 3 * SIZE + 50), None);
}

#[test]
fn eviction_removes_no_more_entries_than_necessary() {
    for (together, alone) in [(10, 0), (0, 10), (5, 5)] {
        let mut log = log_of(together, alone);
        log.set_durable(Index(10));
        log.evict(Index(10), 3 * SIZE);
        assert_eq!(log.tail_bytes(), 3 * SIZE);
        assert!(!log.in_memory(Index(7)) && log.in_memory(Index(8)));
    }
}

#[test]
#[should_panic(expected = "only entries in memory are sliced")]
fn slicing_a_partly_evicted_run_panics() {
    let mut log = log_of(10, 0);
    log.set_durable(Index(10));
    log.evict(Index(10), 3 * SIZE);
    log.slice(Index(1), Index(10), u64::MAX);
}

/// A process may have many idle groups, and most of their logs are short.
#[test]
fn a_log_releases_capacity_that_it_no_longer_needs() {
    let mut log = log_of(1, 0);
    assert_eq!(log.runs.capacity(), 1);
    (2..=8).for_each(|index| log.append_run([entry(1, index, 0)].into()));
    log.set_durable(Index(8));
    // Memory that is in constant use is kept, because it would have to be allocated again each time.
    let full = log.runs.capacity();
    for compacted in [3, 4] {
        log.compact(Index(compacted));
        log.shrink_to_fit();
        assert_eq!(log.runs.capacity(), full);
    }
    log.compact(Index(5));
    log.shrink_to_fit();
    assert_eq!(log.runs.capacity(), 3);
}

/// Entries that fit exactly are sent together, whether or not they are in a run.
#[test]
fn a_slice_includes_entries_that_fit_exactly() {
    for from in 1..=6 {
        for to in from..=8 {
            let (_, exactly) = log_of(5, 3).slice(Index(from), Index(to), u64::MAX);
            let (entries, found) = log_of(5, 3).slice(Index(from), Index(8), exactly);
            assert_eq!(
                (entries.len() as u64, found),
                (to - from + 1, exactly),
                "{from} to {to}"
            );
        }
    }
}
