//! Remote subscribers of servers in processes of their own.
//!
//! Each server is this test program again, with the variable `RAFT_WATCH_NODE`. `RAFT_WATCH_ROUNDS` repeats the faults.

// The memory of a process is read from `/proc`.
#![cfg(target_os = "linux")]

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_core::replica::{Described, Filter, Simple, WatchRefusal};
use raft_core::{NodeId, Span};
use raft_threaded::{
    ClientPort, Joiner, MemberKind, MemberRole, Password, RemoteAdmin, RemoteOptions, Server,
    ServerOptions, WatchError, init_joiner,
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::proxies::{Link, Links};
use crate::support::{
    Ledger, LedgerClient, Numbers, append, eventually, free_port, next_number, padded,
};

const NODE: &str = "RAFT_WATCH_NODE";
/// The id of all clients in [`Links`].
const CLIENTS: u64 = 0;
const EVENT_BYTES_MAX: usize = 16 << 20;

/// Runs a server until its input ends, if this process is one. Returns whether it was.
fn serve() -> bool {
    let Ok(words) = std::env::var(NODE) else {
        return false;
    };
    let [election, peers, clients, advertised, data] = words.splitn(5, ' ').collect::<Vec<_>>()[..]
    else {
        panic!("expected five words, found {words}");
    };
    let mut options = ServerOptions::new(data, peers.parse().unwrap());
    options.node.election_timeout = Span::from_millis(election.parse().unwrap());
    // Restarted and new nodes begin with a snapshot, and lack the events before it.
    (
        options.node.snapshot_log_bytes,
        options.node.compact_keep_bytes,
    ) = (64 << 10, 0);
    options.event_bytes_max = EVENT_BYTES_MAX;
    let server = Server::start(options, Simple(Ledger::default())).unwrap();
    let mut port = ClientPort::new(clients.parse().unwrap());
    port.advertise = Some(advertised.to_string());
    port.admin_password = Some(Password::from_secret("admin").unwrap());
    server.serve_clients(port).unwrap();
    std::io::read_to_string(std::io::stdin()).unwrap();
    true
}

struct Process {
    words: String,
    /// The addresses of the proxies before its ports.
    peers: String,
    clients: String,
    child: Child,
}

impl Process {
    fn spawn(words: &str) -> Child {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", thread::current().name().unwrap()])
            .env(NODE, words)
            // After a stall, another thread drives the node. With an arena for each thread, glibc would keep the freed events of the
            // former one, and the peak would count them twice.
            .env("MALLOC_ARENA_MAX", "1");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Returns the most memory that the process has had, in bytes.
    fn peak_bytes(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .unwrap();
        peak.trim()
            .trim_end_matches(" kB")
            .parse::<usize>()
            .unwrap()
            << 10
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Servers whose peers and clients reach them through proxies.
struct Cluster {
    nodes: BTreeMap<u64, Process>,
    links: Links,
    folder: TempDir,
    election_millis: u64,
    /// The addresses of the first three nodes, which are all that any client is given.
    options: RemoteOptions,
}

impl Cluster {
    fn start(election_millis: u64) -> (Self, RemoteAdmin) {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            links: Links::default(),
            folder: tempfile::tempdir().unwrap(),
            election_millis,
            options: RemoteOptions::new([""; 0]),
        };
        let [first, second, third] = [1, 2, 3].map(|node| cluster.joiner(node));
        cluster.options.nodes = cluster
            .nodes
            .values()
            .map(|node| node.clients.clone())
            .collect();
        cluster.options.timeout = Duration::from_secs(120);
        let mut options = cluster.options.clone();
        options.password = Some(Password::from_secret("admin").unwrap());
        let admin = RemoteAdmin::new(options).unwrap();
        admin.init(first.node, first.address).unwrap();
        for joiner in [second, third] {
            admin.status(joiner.node).unwrap();
            admin.attach(vec![joiner]).unwrap();
        }
        (cluster, admin)
    }

    fn joiner(&mut self, id: u64) -> Joiner {
        let (node, data) = (NodeId(id), self.folder.path().join(id.to_string()));
        init_joiner(node, &data).unwrap();
        let ports = [free_port(), free_port()];
        let [peers, clients] = ports.map(|port| format!("127.0.0.1:{}", self.links.door(id, port)));
        let [peer_port, client_port] = ports;
        let (election, data) = (self.election_millis, data.display());
        let words =
            format!("{election} 127.0.0.1:{peer_port} 127.0.0.1:{client_port} {clients} {data}");
        let child = Process::spawn(&words);
        eventually("the node to listen", || {
            std::net::TcpStream::connect(("127.0.0.1", client_port)).ok()
        });
        let process = Process {
            words,
            peers,
            clients,
            child,
        };
        let (address, part) = (process.peers.clone(), MemberRole::Voter);
        self.nodes.insert(id, process);
        Joiner {
            node,
            address,
            part,
        }
    }

    /// Returns a client that begins at one of the first nodes.
    fn client(&self, number: usize) -> LedgerClient {
        let mut options = self.options.clone();
        options.nodes.rotate_left(number % 3);
        LedgerClient::new(options).unwrap()
    }

    /// Has each fault once, and replaces each server. `progress` is called during each fault, and after it.
    fn suffer(&mut self, admin: &RemoteAdmin, progress: &impl Fn()) {
        let members: Vec<u64> = self.nodes.keys().copied().collect();
        let [first, second, third] = members[..] else {
            panic!("expected three members, found {members:?}");
        };
        let recover = |node| {
            let applied = admin.status(NodeId(node)).unwrap().applied_index;
            eventually("the node to follow", || {
                (admin.status(NodeId(node)).ok()?.applied_index > applied).then_some(())
            });
            progress();
        };
        let leader = eventually("a leader", || {
            admin
                .members()
                .ok()?
                .into_iter()
                .find(|member| member.leader)
        })
        .id
        .0;
        let killed = self.nodes.get_mut(&leader).unwrap();
        killed.kill();
        progress();
        killed.child = Process::spawn(&killed.words);
        recover(leader);

        self.nodes[&first].signal(Signal::STOP);
        progress();
        self.nodes[&first].signal(Signal::CONT);
        recover(first);

        // A node receives nothing from its peers, one sends them nothing, and one sends nothing to its clients.
        for (node, cut) in [
            (second, vec![(first, second), (third, second)]),
            (third, vec![(third, first), (third, second)]),
            (first, vec![(first, CLIENTS)]),
        ] {
            cut.into_iter()
                .for_each(|(from, to)| self.links.set(from, to, Link::Silent));
            progress();
            self.links.heal();
            recover(node);
        }

        for old in members {
            // An election may leave the outcome of an order unknown.
            let joiner = self.joiner(old + 3);
            let role_of = |node| {
                admin
                    .members()
                    .unwrap()
                    .into_iter()
                    .find(|member| member.id.0 == node)
                    .map(|member| member.role)
            };
            eventually("a new voter", || {
                (admin.attach(vec![joiner.clone()]).is_ok()
                    || role_of(old + 3).is_some_and(|role| role == MemberKind::Voter))
                .then_some(())
            });
            progress();
            eventually("a removal", || {
                (admin.detach(&[NodeId(old)]).is_ok() || role_of(old).is_none()).then_some(())
            });
            self.nodes.remove(&old);
            progress();
        }
    }
}

/// Sets a flag when it is dropped, so that threads end after a panic, too.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Every fifth subscriber selects only the even numbers.
const fn selects(subscriber: usize, number: u64) -> bool {
    !subscriber.is_multiple_of(5) || number.is_multiple_of(2)
}

#[test]
fn a_hundred_subscribers_see_every_change_once_despite_faults_and_new_servers() {
    if serve() {
        return;
    }
    let _processor = crate::processor::share();
    let rounds = std::env::var("RAFT_WATCH_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    let (mut cluster, admin) = Cluster::start(250);
    let clients: Vec<_> = (0..10).map(|number| cluster.client(number)).collect();
    let start = clients[0].position().unwrap();
    let seen: Vec<Mutex<Vec<u64>>> = (0..100).map(|_| Mutex::default()).collect();
    let (acknowledged, next) = (Mutex::new(BTreeSet::new()), AtomicU64::new(0));
    let write = |client: &LedgerClient| {
        let number = next.fetch_add(1, Ordering::SeqCst);
        client
            .propose(&append(
                ["even", "odd"][usize::from(number % 2 == 1)],
                number,
            ))
            .unwrap();
        acknowledged.lock().unwrap().insert(number);
    };
    // Waits until each subscriber has an event that is written from now on.
    let progress = || {
        let now = next.load(Ordering::SeqCst);
        for seen in &seen {
            eventually("a new event", || {
                (seen.lock().unwrap().last() >= Some(&now)).then_some(())
            });
        }
    };
    let (has_ended, has_written) = (AtomicBool::new(false), AtomicBool::new(false));
    let all = thread::scope(|scope| {
        let (_ending, writing) = (Ending(&has_ended), Ending(&has_written));
        for (subscriber, seen) in seen.iter().enumerate() {
            let filter = Filter::prefix(if selects(subscriber, 1) { "" } else { "even" });
            let (mut numbers, has_ended): (Numbers, _) =
                (clients[subscriber / 10].watch(start, filter), &has_ended);
            scope.spawn(move || {
                while !has_ended.load(Ordering::SeqCst) {
                    let event = numbers.wait_timeout(Duration::from_millis(200)).unwrap();
                    seen.lock()
                        .unwrap()
                        .extend(event.map(|event| event.value.0));
                }
            });
        }
        let writers = [0, 1].map(|writer| {
            let (client, has_written, write) = (&clients[writer], &has_written, &write);
            scope.spawn(move || {
                while !has_written.load(Ordering::SeqCst) {
                    write(client);
                    // The test shares the machine with others.
                    thread::park_timeout(Duration::from_millis(20));
                }
            })
        });
        (0..rounds).for_each(|_| cluster.suffer(&admin, &progress));
        drop(writing);
        writers
            .into_iter()
            .for_each(|writer| writer.join().unwrap());
        let all = clients[0].query(&Described(())).unwrap();
        for (subscriber, seen) in seen.iter().enumerate() {
            let expected: Vec<u64> = all
                .iter()
                .copied()
                .filter(|value| selects(subscriber, *value))
                .collect();
            eventually("the last event", || {
                (seen.lock().unwrap().len() >= expected.len()).then_some(())
            });
            assert_eq!(*seen.lock().unwrap(), expected, "subscriber {subscriber}");
        }
        all
    });
    let acknowledged = acknowledged.into_inner().unwrap();
    assert_eq!(
        (all.len(), BTreeSet::from_iter(all)),
        (acknowledged.len(), acknowledged)
    );
    assert!(cluster.nodes.keys().all(|node| *node > 3));
}

/// One subscriber is never asked again, and the connection of another takes no more data.
#[test]
fn subscribers_that_never_read_cost_neither_memory_nor_the_leadership() {
    const EVENT_BYTES: usize = 256 << 10;
    if serve() {
        return;
    }
    let _processor = crate::processor::share();
    let (cluster, admin) = Cluster::start(2_000);
    let clients: Vec<_> = (0..10).map(|number| cluster.client(number)).collect();
    let start = clients[0].position().unwrap();
    let subscribers = clients
        .iter()
        .cycle()
        .map(|client| client.watch(start, Filter::key("tick")));
    let mut subscribers: Vec<Numbers> = subscribers.take(999).collect();
    let mut idle: Numbers = clients[0].watch(start, Filter::ALL);
    assert_eq!(idle.wait_timeout(Duration::ZERO), Ok(None));
    let (blocked_links, port) = (
        Links::default(),
        cluster.nodes[&1].clients.rsplit_once(':').unwrap().1,
    );
    let mut options = RemoteOptions::new([format!(
        "127.0.0.1:{}",
        blocked_links.door(1, port.parse().unwrap())
    )]);
    (options.follows_members, options.patience) = (false, Duration::from_secs(600));
    let blocked = LedgerClient::new(options).unwrap();
    blocked.position().unwrap();
    blocked_links.set(1, CLIENTS, Link::Silent);
    let mut unread: Vec<Numbers> = (0..500)
        .map(|_| blocked.watch(start, Filter::ALL))
        .collect();
    unread
        .iter_mut()
        .for_each(|numbers| assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None)));

    let terms = || [1, 2, 3].map(|node| admin.status(NodeId(node)).unwrap().term);
    let peaks = || {
        cluster
            .nodes
            .values()
            .map(Process::peak_bytes)
            .collect::<Vec<_>>()
    };
    let (terms_before, peaks_before) = (terms(), peaks());
    // Eight times the events that a node keeps.
    for round in 0..32 {
        for _ in 0..EVENT_BYTES_MAX / 4 / EVENT_BYTES {
            clients[0].propose(&padded("bulk", 0, EVENT_BYTES)).unwrap();
        }
        clients[0].propose(&append("tick", round)).unwrap();
        assert!(
            subscribers
                .iter_mut()
                .all(|numbers| next_number(numbers) == round)
        );
    }
    assert_eq!(terms(), terms_before);
    for (before, after) in peaks_before.into_iter().zip(peaks()) {
        assert!(
            after - before < 2 * EVENT_BYTES_MAX,
            "from {before} to {after} bytes"
        );
    }
    let error = std::iter::repeat_with(|| idle.wait()).find_map(Result::err);
    assert!(
        matches!(error, Some(WatchError::Gap(WatchRefusal::Behind { .. }))),
        "{error:?}"
    );
}
