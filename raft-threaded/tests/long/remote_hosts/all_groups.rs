//! One client of all groups: `RemoteHosts`.

use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use raft_core::GroupId;
use raft_core::replica::{Described, Filter, Simple};
use raft_threaded::{Pending, RemoteError, RemoteHosts, RemoteOptions};

use super::fixture::{Hosts, List, Lists, PATIENCE, many_groups, push};
use crate::support::{Numbers, eventually, next_number};

/// Writes to all of [`many_groups`] at once, and then reads. Each must hold its own id once for each round so far.
fn push_to_all(remote: &RemoteHosts, round: usize) {
    let client = |group| remote.group::<Simple<List>>(group).to_async();
    let check = |replies: Vec<Pending<Vec<u64>, RemoteError>>| {
        for (group, reply) in many_groups().zip(replies) {
            assert_eq!(reply.wait(), Ok(vec![group.0; round]));
        }
    };
    check(
        many_groups()
            .map(|group| client(group).propose(&Described(group.0)))
            .collect(),
    );
    check(
        many_groups()
            .map(|group| client(group).query(&Described(())))
            .collect(),
    );
}

/// Returns a subscriber for each of [`many_groups`], with a poll under way.
fn watch_all(remote: &RemoteHosts) -> Vec<Numbers> {
    let clients =
        Vec::from_iter(many_groups().map(|group| remote.group::<Simple<List>>(group).to_async()));
    let positions = Vec::from_iter(clients.iter().map(|client| client.position()));
    let subscribers = clients
        .iter()
        .zip(positions)
        .map(|(client, position)| client.watch(position.wait().unwrap(), Filter::ALL));
    let mut subscribers = Vec::from_iter(subscribers);
    poll_all(&mut subscribers);
    subscribers
}

/// Renews the polls of subscribers that have no events.
fn poll_all(subscribers: &mut [Numbers]) {
    for numbers in subscribers {
        let polled = numbers.poll_next(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "{polled:?}");
    }
}

fn check_next_events(subscribers: &mut [Numbers]) {
    for (group, numbers) in many_groups().zip(subscribers) {
        assert_eq!(next_number(numbers), group.0);
    }
}

/// Returns the numbers of threads, sockets and other descriptors of this process.
#[cfg(target_os = "linux")]
fn resources() -> [usize; 3] {
    use std::fs::{read_dir, read_link};
    let threads = read_dir("/proc/self/task").unwrap().count();
    let descriptors = read_dir("/proc/self/fd").unwrap();
    let targets =
        Vec::from_iter(descriptors.filter_map(|entry| read_link(entry.ok()?.path()).ok()));
    let sockets = targets
        .iter()
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count();
    [threads, sockets, targets.len() - sockets]
}

/// The client runs in a process of its own, in which nothing else starts a thread or opens a socket.
#[cfg(target_os = "linux")]
#[test]
fn one_client_uses_all_groups_with_one_thread_and_three_connections() {
    const ADDRESSES: &str = "RAFT_REMOTE_ADDRESSES";
    const COUNTED: &str = "the resources were counted";
    if let Ok(addresses) = std::env::var(ADDRESSES) {
        let [threads, sockets, others] = resources();
        let mut options = RemoteOptions::new(addresses.split(','));
        options.timeout = PATIENCE;
        let remote = RemoteHosts::new(options).unwrap();
        let mut subscribers = watch_all(&remote);
        push_to_all(&remote, 1);
        check_next_events(&mut subscribers);
        // The threads that have connected may still be ending. The other descriptors are the poller and its waker.
        eventually("one thread", || {
            (resources()[0] == threads + 1).then_some(())
        });
        assert_eq!(resources(), [threads + 1, sockets + 3, others + 2]);
        drop((subscribers, remote));
        eventually("the end of the client", || {
            (resources() == [threads, sockets, others]).then_some(())
        });
        return println!("{COUNTED}");
    }
    let hosts = Hosts::start(3, false);
    hosts.create_many(&[1, 2, 3]);
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--nocapture", "--exact", thread::current().name().unwrap()])
        .env(ADDRESSES, hosts.options.nodes.join(","))
        .output()
        .unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains(COUNTED),
        "{output:?}"
    );
}

#[test]
fn one_client_serves_other_groups_while_it_retries_a_group_without_a_leader() {
    const COMMANDS: u64 = 50;
    const QUERIES: usize = 3_000;
    let mut hosts = Hosts::start(2, false);
    hosts.create(1, &[1, 2]);
    hosts.create_many(&[1]);
    let mut options = hosts.options.clone();
    options.nodes.truncate(1);
    options.requests_max = usize::try_from(COMMANDS).unwrap() + QUERIES;
    let remote = RemoteHosts::new(options).unwrap();
    let stuck: Lists = remote.group(GroupId(1)).with_timeout(10 * PATIENCE);
    push(&stuck, 0);
    push_to_all(&remote, 1);

    hosts.stop_last();
    let commands =
        Vec::from_iter((1..=COMMANDS).map(|number| stuck.to_async().propose(&Described(number))));
    let queries = Vec::from_iter((0..QUERIES).map(|_| stuck.to_async().query(&Described(()))));
    eventually("the loss of the leader", || {
        (hosts.hosts[0].status()?.leaderless == 1).then_some(())
    });
    let mut subscribers = watch_all(&remote);
    for round in 2..=4 {
        push_to_all(&remote, round);
        check_next_events(&mut subscribers);
    }
    // None of the requests has ended, so the group still has no place for another.
    let error = stuck.position().unwrap_err();
    assert!(error.to_string().contains("wait already"), "{error}");

    hosts.start_last();
    for request in commands.into_iter().chain(queries) {
        request.wait().unwrap();
    }
    let mut numbers = stuck.query(&Described(())).unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..=COMMANDS));
}

#[test]
fn one_client_keeps_no_group_awake_with_its_sessions_and_subscribers() {
    let hosts = Hosts::start(3, false);
    hosts.create_many(&[1, 2, 3]);
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    push_to_all(&remote, 1);
    // A stalled machine causes elections, so the whole sequence may be repeated.
    eventually("silence while subscribers leave", || {
        let mut subscribers = watch_all(&remote);
        eventually("silence while subscribers wait", || {
            let before = hosts.work();
            let is_silent = (0..4).all(|_| {
                poll_all(&mut subscribers);
                hosts.stays_at(&before, Duration::from_millis(500))
            });
            is_silent.then_some(())
        });
        let before = hosts.work();
        drop(subscribers);
        // In this time, the last polls end and the ports release the replicas.
        hosts
            .stays_at(&before, Duration::from_secs(5))
            .then_some(())
    });
    push_to_all(&remote, 2);
}

#[test]
fn one_client_goes_on_through_the_restart_of_a_host_and_returns_to_it() {
    let mut hosts = Hosts::start(3, true);
    hosts.create_many(&[1, 2, 3]);
    hosts.create(1, &[3]);
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let only_on_last: Lists = remote.group(GroupId(1)).with_timeout(3 * PATIENCE);
    assert_eq!(push(&only_on_last, 1), [1]);
    let mut subscribers = watch_all(&remote);
    push_to_all(&remote, 1);
    check_next_events(&mut subscribers);

    thread::scope(|scope| {
        scope.spawn(|| hosts.stop_last());
        push_to_all(&remote, 2);
    });
    check_next_events(&mut subscribers);
    push_to_all(&remote, 3);
    check_next_events(&mut subscribers);

    let waiting = only_on_last.to_async().propose(&Described(2));
    hosts.start_last();
    assert_eq!(waiting.wait().unwrap(), [1, 2]);
    push_to_all(&remote, 4);
    check_next_events(&mut subscribers);
}
