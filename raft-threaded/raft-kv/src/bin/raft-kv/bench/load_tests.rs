//! Tests of latencies under a late load. Its start is in the past, so that no test has to wait.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use super::SECOND;
use super::load::Load;
use super::meter::Meter;
use super::report::tests::arguments;
use super::schedule::{End, Schedule};
use super::tally::Tally;

/// Starts a load whose requests are due in the first tenth of a second, on one connection.
fn late_load(listener: &TcpListener, seconds_late: u64, end: End) -> Load {
    let to = listener.local_addr().unwrap();
    let plan = arguments(&format!("--to {to} --clients 1 --reads 100"));
    let mut meter = Meter::new(Schedule::new(Some(1_000), 0, end), false);
    let late = Duration::from_secs(seconds_late);
    meter.began = meter.began.checked_sub(late).unwrap();
    Load::connect(&plan, meter).unwrap()
}

fn latency_min(tally: &Tally) -> u64 {
    tally.latencies.value_at_quantile(0.0)
}

/// Answers every request, one at a time, until the connection closes.
fn answer_all(mut stream: TcpStream) {
    let mut request = [0; 256];
    while stream.read(&mut request).is_ok_and(|bytes| bytes > 0) {
        stream.write_all(b"$-1\r\n").unwrap();
    }
}

#[test]
fn latency_counts_from_the_time_a_request_was_due() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let load = late_load(&listener, 5, End::At(SECOND / 10));
    let (tally, elapsed) = thread::scope(|scope| {
        scope.spawn(|| answer_all(listener.accept().unwrap().0));
        load.go_on().unwrap()
    });
    assert_eq!(tally.answered() + tally.unanswered, 100);
    let least = 4 * SECOND + SECOND * 8 / 10;
    assert!(latency_min(&tally) >= least, "{}", latency_min(&tally));
    // Answers after the end of the load count towards its duration.
    assert!(elapsed >= least, "{elapsed}");
}

#[test]
fn requests_that_were_never_sent_count_as_unanswered() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    for end in [End::At(SECOND / 10), End::After(100)] {
        // Longer than the time limit for answers after the end.
        let load = late_load(&listener, 20, end);
        // The connection exists, but no request on it is read.
        let (tally, _) = load.go_on().unwrap();
        assert_eq!((tally.answered(), tally.unanswered), (0, 100), "{end:?}");
        let least = latency_min(&tally);
        assert!(least >= 19 * SECOND, "{least}");
    }
}
