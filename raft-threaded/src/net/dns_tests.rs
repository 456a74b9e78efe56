//! Tests of names whose lookup or addresses fail.

use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::fixtures::{assert_contains, listener};

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(60);

/// Names whose first lookup returns these addresses. Later lookups wait until the sender is dropped, like those of a
/// silent name server.
fn silent_after(first: Vec<SocketAddr>) -> (Names, Sender<()>) {
    let (sender, silence) = unbounded::<()>();
    let first = Mutex::new(Some(first));
    let names = Names::new(move |_| match first.lock().unwrap().take() {
        Some(addresses) => Ok(addresses),
        None => {
            let _ = silence.recv();
            Err(LookupError::Failed("cannot resolve it".to_string()))
        }
    });
    (names, sender)
}

fn addresses<const N: usize>(texts: [&str; N]) -> Vec<SocketAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn connect(names: &Names, timeout: Duration) -> io::Result<SocketAddr> {
    let connected = names.reach(
        "db1:6379",
        TimeLimit::strict(timeout),
        |address, timeout| TcpStream::connect_timeout(&address, timeout),
    );
    connected?.peer_addr()
}

/// Regression: clients waited for the name server for 10 s, although they had just used the address.
#[test]
fn a_silent_name_server_does_not_block_known_addresses() {
    let (_listener, address) = listener();
    let (names, _silence) = silent_after(vec![address]);
    for _ in 0..3 {
        assert_eq!(connect(&names, LONG).unwrap(), address);
    }
}

/// Regression: a client sent its password to the new owner of the address of a removed name.
#[test]
fn the_addresses_of_a_name_outlast_a_failing_resolver_but_not_the_name() {
    let found = addresses(["192.0.2.1:1"]);
    let failed = Err(LookupError::Failed("SERVFAIL".to_string()));
    let removed = Err(LookupError::NoSuchName("NXDOMAIN".to_string()));
    let (answer, answers) = unbounded();
    let names = Names::new(move |_| answers.recv().unwrap());
    for (result, is_reached) in [
        (Ok(found.clone()), true),
        (failed.clone(), true),
        (removed, false),
        (failed, false),
        (Ok(found), true),
    ] {
        // Addresses that are not recent wait for the lookup, however slow this machine is.
        if let Some(entry) = lock(&names.0.entries).get_mut("db1:6379") {
            entry.found = Time(0);
        }
        answer.send(result.clone()).unwrap();
        // No connection is made: the function stands for one.
        let attempt = |address, _| io::Result::Ok(address);
        let reached = names.reach("db1:6379", TimeLimit::strict(LONG), attempt);
        assert_eq!(reached.is_ok(), is_reached, "{result:?}");
    }
}

#[test]
fn an_unknown_name_fails_within_the_callers_time_limit() {
    let (names, silence) = silent_after(Vec::new());
    let error = |timeout| connect(&names, timeout).unwrap_err().to_string();
    assert_eq!(error(LONG), "cannot resolve db1:6379: it has no address");
    let short = Duration::from_millis(5);
    assert_eq!(error(short), "the name server does not answer");
    drop(silence);
    assert_contains(&error(LONG), "cannot resolve");
}

#[test]
fn a_refusing_address_does_not_end_the_attempt() {
    let (refusing, closed) = listener();
    let (_listener, open) = listener();
    drop(refusing);
    let names = Names::new(move |_| Ok(vec![closed, open]));
    assert_eq!(connect(&names, LONG).unwrap(), open);
}

#[test]
fn a_silent_address_delays_the_next_one_only_once() {
    let found = addresses(["192.0.2.1:1", "192.0.2.2:1"]);
    let silent = found[0];
    let answering = found[1];
    let names = Names::new(move |_| Ok(found.clone()));
    let (sender, silence) = unbounded::<()>();
    let calls = Arc::new(AtomicUsize::new(0));
    for _ in 0..3 {
        let silence = silence.clone();
        let calls = Arc::clone(&calls);
        // No connection is made: the function stands for one.
        let reached = names.reach("db1:6379", TimeLimit::strict(LONG), move |address, _| {
            if address == silent {
                calls.fetch_add(1, Ordering::SeqCst);
                let _ = silence.recv();
            }
            io::Result::Ok(address)
        });
        assert_eq!(reached.unwrap(), answering);
    }
    drop(sender);
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[test]
fn concurrent_requests_share_one_lookup() {
    let (sender, silence) = unbounded::<()>();
    let lookups = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&lookups);
    let names = Names::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        let _ = silence.recv();
        Ok(addresses(["192.0.2.1:1"]))
    });
    let (answer, answers) = unbounded();
    for _ in 0..3 {
        let answer = answer.clone();
        let asked = names.look_up("db1:7101", move |found| answer.send(found).unwrap());
        asked.unwrap();
    }
    drop((sender, answer));
    let found: Vec<Found> = answers.iter().collect();
    assert_eq!(found, vec![Ok(addresses(["192.0.2.1:1"])); 3]);
    assert_eq!(lookups.load(Ordering::SeqCst), 1);
}
