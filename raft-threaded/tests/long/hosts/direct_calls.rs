//! State machines that the driving thread calls itself, and that then do not return.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, mpsc};
use std::thread;

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, GroupId, Quota, Rejection, Span};
use raft_threaded::{Force, HealthIssue, Host, StopError};

use super::{ALL, Hosts, PATIENCE};
use crate::support::eventually;

/// The command that waits for the gate, if it is applied outside of the pool.
const HANG: Serde<bool> = Serde(true);
const COUNT: Serde<bool> = Serde(false);

#[derive(Default)]
struct Shared {
    gate: RwLock<()>,
    has_hung: AtomicBool,
    next_group: AtomicU64,
}

/// Counts its commands.
struct Counter {
    count: u64,
    shared: Arc<Shared>,
}

impl StateMachine for Counter {
    type Command = Serde<bool>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<bool>>) -> u64 {
        if entry.command == HANG && thread::current().name() != Some("raft-machines") {
            self.shared.has_hung.store(true, Ordering::SeqCst);
            drop(self.shared.gate.read());
        }
        self.count += 1;
        self.count
    }

    fn query(&self, (): &()) -> u64 {
        self.count
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.count)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.count = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

fn start(hosts: &Hosts, shared: &Arc<Shared>) -> Host<Counter> {
    let mut options = hosts.options[&1].clone();
    options.node.request_timeout = Span::from_millis(1_000);
    let shared = Arc::clone(shared);
    Host::start(options, move |_| {
        Some(Counter {
            count: 0,
            shared: Arc::clone(&shared),
        })
    })
    .unwrap()
}

/// Makes a new group hang on the driving thread, between two others of its batch, and returns it. Both others have to reply. A
/// busy machine may send the call to the pool, so there can be several attempts.
fn hang(host: &Host<Counter>, shared: &Shared) -> GroupId {
    eventually("a call on the driving thread", || {
        let groups = [(); 3].map(|()| GroupId(shared.next_group.fetch_add(1, Ordering::SeqCst)));
        host.create_all(groups.map(|group| (group, ALL[..1].to_vec())))
            .unwrap();
        let clients = groups.map(|group| host.client(group).unwrap());
        for client in &clients {
            eventually("a leader", || {
                client.campaign().and_then(|_| client.query(())).ok()
            });
        }
        let (replies, replied) = mpsc::channel();
        let first = clients[0].clone();
        // A callback submits all commands within one turn.
        let submit_all = move |_| {
            for (client, command) in clients.iter().zip([COUNT, HANG, COUNT]) {
                let replies = replies.clone();
                client
                    .submit(command, move |_| _ = replies.send(command))
                    .unwrap();
            }
        };
        first.submit(COUNT, submit_all).unwrap();
        let mut commands = Vec::new();
        while commands.iter().filter(|command| **command == COUNT).count() < 2 {
            commands.push(replied.recv_timeout(PATIENCE).unwrap());
        }
        let has_hung = eventually("the call", || {
            commands.extend(replied.try_recv());
            let has_hung = shared.has_hung.swap(false, Ordering::SeqCst);
            (has_hung || commands.contains(&HANG)).then_some(has_hung)
        });
        has_hung.then_some(groups[1])
    })
}

#[test]
fn stale_reads_behind_a_hanging_call_are_refused() {
    let hosts = Hosts::new(1);
    let shared = Arc::<Shared>::default();
    let host = start(&hosts, &shared);
    let _gate = shared.gate.write().unwrap();
    let client = host.client(hang(&host, &shared)).unwrap();
    // The first read waits for the request timeout, and the second comes after it.
    for _ in 0..2 {
        assert_eq!(
            client.query_stale(()),
            Err(Rejection::Busy(Quota::StateMachine).into())
        );
    }
}

#[test]
fn each_call_that_hangs_on_the_driving_thread_holds_only_its_own_group() {
    let hosts = Hosts::new(1);
    let shared = Arc::default();
    let host = start(&hosts, &shared);
    let gate = shared.gate.write().unwrap();
    // The later ones need new standby threads.
    let hanging = [(); 3].map(|()| hang(&host, &shared));
    eventually("the reports", || {
        let reported = host
            .groups()
            .filter(|status| status.trouble == Some(HealthIssue::MachineHangs));
        reported
            .map(|status| status.group)
            .eq(hanging)
            .then_some(())
    });
    host.delete(hanging[0], Force::Yes).unwrap();
    host.create(hanging[0], &ALL[..1]).unwrap();
    drop(gate);
    let count = |group| eventually("a count", || host.client(group).unwrap().query(()).ok());
    assert_eq!(
        hanging.map(count),
        [0, 1, 1],
        "a late result does not reach a successor"
    );
    host.shutdown().unwrap();
}

#[test]
fn a_shutdown_reports_a_call_that_hangs_on_a_former_driving_thread() {
    let hosts = Hosts::new(1);
    let shared = Arc::default();
    let host = start(&hosts, &shared);
    let _gate = shared.gate.write().unwrap();
    hang(&host, &shared);
    assert!(matches!(host.shutdown(), Err(StopError::MachineHangs)));
    let second = Host::start(hosts.options[&1].clone(), |_| None::<Counter>);
    assert!(second.is_err(), "the folder stays locked during the call");
}
