//! Tests of fetching from slow, lossy, restarted and malicious sources.

#![expect(
    clippy::cast_possible_truncation,
    reason = "the files of these tests are short"
)]

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Fetch, Receiving, Taken};
use crate::message::Body;
use crate::options::Options;
use crate::primitives::{EntryId, Member, SnapshotTicket, Span, Time};
use crate::replica::requests::tests::Counter;
use crate::replica::{Output, SnapshotJob};

fn id(index: u64) -> EntryId {
    EntryId::of(1, index)
}

fn options() -> Options {
    Options {
        election_timeout: Span(100),
        heartbeat_interval: Span(10),
        snapshot_chunk_bytes: 10,
        snapshot_chunks_max: 4,
        ..Options::default()
    }
}

/// Returns a fetch over a fast link.
fn fetch() -> Fetch {
    let mut fetch = Fetch::new(Time(0), SnapshotTicket(1), id(5), Member::of(2));
    fetch.flow.window = 40;
    fetch
}

fn file(length: u64) -> Bytes {
    (0..length).map(|place| (place % 251) as u8).collect()
}

/// Handles the reply of a source that has `file` and sends parts of `stride` bytes, at the time `now`.
fn reply(fetch: &mut Fetch, now: u64, file: &Bytes, stride: u64, offset: u64) -> Taken {
    let total = file.len() as u64;
    let part = file.slice(offset as usize..(offset + stride).min(total) as usize);
    fetch.take((Time(now), &options()), id(5), offset, total, part)
}

/// Handles a part of `length` zeros at time 1.
fn zeros(fetch: &mut Fetch, id: EntryId, offset: u64, total: u64, length: u64) -> Taken {
    let part = Bytes::from(vec![0; length as usize]);
    fetch.take((Time(1), &options()), id, offset, total, part)
}

/// Returns the snapshot and the offset of the next request.
fn ask(fetch: &mut Fetch, now: u64, options: &Options) -> Option<(Option<EntryId>, u64)> {
    let (_, Body::FetchSnapshot { id, offset, .. }) = fetch.question(Time(now), options)? else {
        panic!("a question is a request for a part");
    };
    Some((id, offset))
}

/// Sends the first request and handles its reply.
fn begin(options: &Options, file: &Bytes, stride: u64, has: u64) -> Fetch {
    let mut fetch = fetch();
    assert_eq!(ask(&mut fetch, 0, options), Some((None, 0)));
    let total = file.len() as u64;
    let taken = reply(&mut fetch, 0, file, stride, 0);
    assert_eq!(taken, Taken::Begins { id: id(5), total });
    fetch.begun(Time(0), id(5), has);
    fetch
}

/// Returns a file, and a fetch of it in parts of 10 bytes that has sent its requests for the next ones.
fn requested(length: u64, has: u64, expected: &[u64]) -> (Bytes, Fetch) {
    let file = file(length);
    let mut fetch = begin(&options(), &file, 10, has);
    assert_eq!(questions(&mut fetch, 0), expected);
    (file, fetch)
}

/// The same if the store has nothing yet.
fn begun(length: u64) -> (Bytes, Fetch) {
    requested(length, 0, &[10, 20, 30])
}

/// Returns a file of 1,000 bytes and its fetch, limited to so many bytes per timeout.
fn limited(snapshot_bytes_per_timeout: u64) -> (Options, Bytes, Fetch) {
    let options = Options {
        snapshot_bytes_per_timeout,
        ..options()
    };
    let fetch = begin(&options, &file(1_000), 10, 0);
    (options, file(1_000), fetch)
}

fn questions(fetch: &mut Fetch, now: u64) -> Vec<u64> {
    let asked = core::iter::from_fn(|| ask(fetch, now, &options()));
    asked.map(|(_, offset)| offset).collect()
}

#[test]
fn receiving_reports_the_bytes_written_until_the_fetch_fails() {
    assert_eq!(fetch().receiving(), None);
    let id = id(5);
    let total = 25;
    let mut fetch = begin(&options(), &file(total), 10, 0);
    let arrived = |written| Some(Receiving { id, written, total });
    assert!(
        fetch.write::<Counter>().is_some(),
        "the first part came with the length"
    );
    assert_eq!(fetch.receiving(), arrived(0));
    fetch.written(id, 10);
    assert_eq!(fetch.receiving(), arrived(10));
    fetch.fail();
    assert_eq!(fetch.receiving(), None);
}

properties! {
    /// Even if replies are lost, the parts are written in order and form the file, and the window never exceeds its
    /// limit.
    fn a_file_arrives_complete_despite_lost_replies(length: u16, stride: u8, has: u16, luck: Vec<bool>) -> bool {
        let length = u64::from(length % 2_000) + 1;
        let stride = u64::from(stride) % options().snapshot_chunk_bytes + 1;
        let has = u64::from(has) % (length + 1);
        let file = file(length);
        let mut fetch = begin(&options(), &file, stride, has);
        let mut stored = file[..has as usize].to_vec();
        let mut luck = luck.into_iter();
        let mut now = 0;
        loop {
            while let Some(write) = fetch.write::<Counter>() {
                let Output::Job(SnapshotJob::Receive(_, offset, bytes)) = write else {
                    assert!(matches!(write, Output::Job(SnapshotJob::FinishReceive(finished)) if finished == id(5)));
                    return stored == file;
                };
                assert_eq!(offset, stored.len() as u64, "parts are written in order");
                stored.extend_from_slice(&bytes);
                fetch.written(id(5), stored.len() as u64);
            }
            let asked = questions(&mut fetch, now);
            for offset in asked {
                assert!(offset < stored.len() as u64 + 4 * stride, "at most four parts are asked for");
                if luck.next().unwrap_or(true) {
                    reply(&mut fetch, now, &file, stride, offset);
                }
            }
            now += 50;
            assert!(now < 10_000_000, "it arrives in the end");
        }
    }

    /// A part that was not requested changes nothing and causes no panic.
    fn unrequested_parts_are_refused(parts: Vec<(u8, u64, u64, u8)>) -> bool {
        let (_, mut fetch) = begun(1_000);
        parts.into_iter().all(|(index, offset, total, length)| {
            let bytes = Bytes::from(vec![7; length.into()]);
            let at = offset;
            let of = total;
            let taken = fetch.take((Time(1), &options()), id(index.into()), at, of, bytes.clone());
            let taken_of_this = fetch.take((Time(1), &options()), id(5), at, 1_000, bytes);
            let asked = [10, 20, 30].contains(&offset);
            taken != Taken::Yes && (asked || taken_of_this != Taken::Yes)
        })
    }
}

#[test]
fn a_silent_source_is_asked_again_and_then_given_up() {
    let mut fetch = fetch();
    let mut asked = 0;
    for now in 0..400 {
        assert!(!fetch.is_given_up(Time(now), &options()));
        asked += questions(&mut fetch, now).len();
    }
    assert_eq!(asked, 4);
    assert!(fetch.is_given_up(Time(400), &options()));
    assert_eq!(fetch.fail(), Some(SnapshotTicket(1)));
    assert_eq!(questions(&mut fetch, 401), [0; 0]);
    assert_eq!(fetch.next_deadline(&options()), None);
}

#[test]
fn unwritten_parts_hold_back_further_requests() {
    let (file, mut fetch) = begun(1_000);
    for offset in [10, 20, 30] {
        reply(&mut fetch, 1, &file, 10, offset);
    }
    let handed = core::iter::from_fn(|| fetch.write::<Counter>()).count();
    assert_eq!(handed, 4);
    assert_eq!(questions(&mut fetch, 2), [0; 0]);
    // The source has nothing left to send, so it does not count as silent.
    assert!(!fetch.is_given_up(Time(100_000), &options()));
    fetch.written(id(5), 20);
    assert_eq!(questions(&mut fetch, 100_000), [40, 50]);
}

#[test]
fn a_new_ticket_reuses_received_parts_that_are_recent_enough() {
    let (_, mut fetch) = requested(100, 40, &[40, 50, 60, 70]);
    fetch.retarget(Time(1), SnapshotTicket(2), id(5), Member::of(3));
    assert_eq!(questions(&mut fetch, 1), [40], "its link is not known");
    assert_eq!(fetch.source, Member::of(3));
    fetch.retarget(Time(2), SnapshotTicket(3), id(6), Member::of(3));
    assert_eq!(fetch.id(), None);
    assert_eq!(ask(&mut fetch, 2, &options()), Some((None, 0)));
}

#[test]
fn a_changed_file_length_restarts_the_transfer() {
    let (_, mut fetch) = begun(100);
    assert_eq!(zeros(&mut fetch, id(5), 10, 101, 10), Taken::No);
    assert_eq!(fetch.id(), None);
}

#[test]
fn a_snapshot_that_is_too_old_is_refused() {
    let mut fetch = fetch();
    questions(&mut fetch, 0);
    assert_eq!(zeros(&mut fetch, id(4), 0, 100, 10), Taken::Malformed);
}

#[test]
fn a_fetch_starts_again_if_the_source_lost_its_snapshot() {
    let (_, mut fetch) = begun(100);
    assert!(fetch.missing(Time(1)));
    assert_eq!(ask(&mut fetch, 1, &options()), Some((None, 0)));
    assert!(!fetch.missing(Time(2)), "and it has none at all");
}

#[test]
fn requests_per_timeout_exceed_the_rate_by_at_most_one_part() {
    let (options, file, mut fetch) = limited(50);
    let mut asked = Vec::new();
    for now in 0..2_000 {
        while let Some((_, offset)) = ask(&mut fetch, now, &options) {
            asked.push(now);
            reply(&mut fetch, now, &file, 10, offset);
        }
        while let Some(Output::Job(SnapshotJob::Receive(_, offset, bytes))) =
            fetch.write::<Counter>()
        {
            fetch.written(id(5), offset + bytes.len() as u64);
        }
    }
    assert_eq!(asked.len(), 99, "all of it was asked for");
    for now in 0..2_000 {
        let within = asked.iter().filter(|at| (now..now + 100).contains(*at));
        assert!(within.count() <= 6);
    }
}

#[test]
fn first_parts_need_offset_zero_and_a_valid_length() {
    let longest = super::PART_BYTES_MAX;
    let malformed = [
        (0, 100, 0),
        (0, 9, 10),
        (u64::MAX, u64::MAX, 1),
        (0, u64::MAX, longest + 1),
    ];
    let malformed = malformed.map(|part| (part, Taken::Malformed));
    let total = longest;
    let begins = ((0, total, longest), Taken::Begins { id: id(5), total });
    let late = ((10, 100, 10), Taken::No);
    for ((offset, total, length), expected) in malformed.into_iter().chain([begins, late]) {
        let mut fetch = fetch();
        questions(&mut fetch, 0);
        let taken = zeros(&mut fetch, id(5), offset, total, length);
        assert_eq!(taken, expected, "{length} bytes at {offset} of {total}");
    }
}

#[test]
fn parts_of_another_snapshot_are_ignored() {
    let (file, mut fetch) = begun(100);
    assert_eq!(zeros(&mut fetch, id(6), 10, 100, 10), Taken::No);
    assert_eq!(reply(&mut fetch, 1, &file, 10, 10), Taken::Yes);
}

#[test]
fn a_source_that_sends_no_requested_part_is_given_up() {
    let (file, mut fetch) = begun(100);
    assert_eq!(reply(&mut fetch, 300, &file, 10, 10), Taken::Yes);
    assert_eq!(reply(&mut fetch, 600, &file, 10, 90), Taken::No);
    // Repeating a request does not count as a sign of life from the source.
    assert_eq!(questions(&mut fetch, 699), [20]);
    // The first part took three timeouts, so the next ones may take longer.
    assert!(!fetch.is_given_up(Time(2_699), &options()));
    assert!(fetch.is_given_up(Time(2_700), &options()));
}

#[test]
fn silence_counts_from_the_first_request_after_a_pause() {
    let (file, mut fetch) = begun(1_000);
    for offset in [10, 20, 30] {
        reply(&mut fetch, 1, &file, 10, offset);
    }
    while fetch.write::<Counter>().is_some() {}
    // The store is slow.
    fetch.written(id(5), 40);
    assert_eq!(questions(&mut fetch, 5_000), [40, 50, 60, 70]);
    assert!(!fetch.is_given_up(Time(5_399), &options()));
    assert!(fetch.is_given_up(Time(5_400), &options()));
}

#[test]
fn shorter_parts_than_expected_cause_requests_for_the_gaps() {
    let (file, mut fetch) = requested(100, 40, &[40, 50, 60, 70]);
    assert_eq!(reply(&mut fetch, 1, &file, 4, 40), Taken::Yes);
    assert_eq!(questions(&mut fetch, 1), [44, 48, 52]);
}

#[test]
fn the_reply_to_a_request_that_was_replaced_is_recognized() {
    let (file, mut fetch) = requested(100, 40, &[40, 50, 60, 70]);
    assert_eq!(reply(&mut fetch, 1, &file, 5, 40), Taken::Yes);
    assert_eq!(questions(&mut fetch, 1), [45, 50, 55]);
    assert!(fetch.has_asked_again(50, 10) && !fetch.has_asked_again(50, 5));
    assert_eq!(reply(&mut fetch, 1, &file, 10, 50), Taken::No);
}

/// The last part is shorter than the others, which must not reduce the length of later requests.
#[test]
fn a_short_last_part_does_not_shorten_later_requests() {
    let (file, mut fetch) = begun(35);
    assert_eq!(reply(&mut fetch, 1, &file, 10, 30), Taken::Yes);
    fetch.retarget(Time(2), SnapshotTicket(2), id(5), Member::of(3));
    fetch.flow.window = 40;
    assert_eq!(questions(&mut fetch, 2), [0, 10, 20, 30]);
}

#[test]
fn following_the_deadlines_repeats_requests_and_gives_up_in_time() {
    let mut fetch = fetch();
    let mut asked = Vec::new();
    while let Some(deadline) = fetch.next_deadline(&options()) {
        if fetch.is_given_up(deadline, &options()) {
            fetch.fail();
            asked.push((deadline, "given up"));
        } else {
            assert_eq!(questions(&mut fetch, deadline.0), [0]);
            asked.push((deadline, "asked"));
        }
    }
    let times = [0, 100, 200, 300].map(|time| (Time(time), "asked"));
    assert_eq!(asked[..4], times);
    assert_eq!(asked[4..], [(Time(400), "given up")]);
}

#[test]
fn missing_parts_are_requested_again_at_the_next_deadline() {
    let (_, mut fetch) = begun(100);
    assert_eq!(fetch.next_deadline(&options()), Some(Time(100)));
    assert_eq!(questions(&mut fetch, 99), [0; 0]);
    assert_eq!(questions(&mut fetch, 100), [10]);
    // The others may be on their way behind it.
    reply(&mut fetch, 101, &file(100), 10, 10);
    assert_eq!(questions(&mut fetch, 101), [20]);
}

#[test]
fn a_low_rate_shortens_parts_and_delays_requests_and_giving_up() {
    // Eight heartbeat intervals are four timeouts, so one part of eight bytes takes as long.
    let options = Options {
        heartbeat_interval: Span(50),
        snapshot_bytes_per_timeout: 2,
        ..options()
    };
    let mut fetch = begin(&options, &file(1_000), 8, 0);
    assert_eq!(fetch.next_deadline(&options), Some(Time(400)));
    assert!(fetch.question(Time(399), &options).is_none());
    let request = fetch.question(Time(400), &options);
    assert_eq!(request.map(|(session, _)| session.part_length()), Some(8));
    // Each request is delayed by the rate limit, so four of them take 16 timeouts.
    assert!(!fetch.is_given_up(Time(1_999), &options));
    assert!(fetch.is_given_up(Time(2_000), &options));
}

/// Regression: a request kept the long timer from a late part. A prompt part then shortened the
/// patience, and the source was given up before that request was repeated.
#[test]
fn a_request_is_repeated_before_its_source_is_given_up() {
    let (file, mut fetch) = begun(1_000);
    for offset in [10, 20, 30] {
        reply(&mut fetch, 390, &file, 10, offset);
    }
    while fetch.write::<Counter>().is_some() {}
    fetch.written(id(5), 40);
    fetch.flow.window = 20;
    assert_eq!(questions(&mut fetch, 390), [40, 50]);
    reply(&mut fetch, 391, &file, 10, 40);
    let repeats = (391..791).filter(|now| questions(&mut fetch, *now).contains(&50));
    assert_eq!(repeats.count(), 3);
}

#[test]
fn a_store_counts_as_hanging_three_timeouts_after_its_oldest_write_began() {
    let due_at = |fetch: &mut Fetch, now| {
        fetch.follow_store(Time(now));
        fetch.store_due(&options())
    };
    let due_since = |since| Some(Time(since) + options().request_timeout.times(3));
    let (file, mut fetch) = begun(100);
    assert!(fetch.write::<Counter>().is_some());
    assert_eq!(due_at(&mut fetch, 1), due_since(1));

    // A further write does not extend the time of the first one.
    reply(&mut fetch, 2, &file, 10, 10);
    assert!(fetch.write::<Counter>().is_some());
    assert_eq!(due_at(&mut fetch, 2), due_since(1));

    fetch.written(id(5), 10);
    assert_eq!(due_at(&mut fetch, 3), due_since(3));
    fetch.written(id(5), 20);
    assert_eq!(due_at(&mut fetch, 4), None, "it waits only for the source");
}
