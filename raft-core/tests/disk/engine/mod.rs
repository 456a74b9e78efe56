//! Engines with their storage and their endpoints: starts, requests of operators, and mistakes of drivers.

mod database;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::engine::{
    AdminError, AdminRequest, Endpoint, Engine, EngineOptions, Force, Joiner, LogJob, LogWork,
    LogWorker, MemberRole, Notice, OpenError, Output, Storage,
};
use raft_core::wal::{Disk, SnapshotStore, WalOptions};
use raft_core::{
    Bytes, ClusterId, Event, HaltReason, Identity, Index, Input, NodeId, Outcome, PeerList,
    Rejection, RequestId, Span, Time,
};
use raft_sim::MemoryDisk;
use raft_sim::conformance::engine::Commands;

const STEP: Span = Span::from_millis(10);

struct Member {
    engine: Engine<Commands>,
    log: LogWorker,
    endpoint: Endpoint,
    /// The outputs for clients and operators.
    rest: Vec<Output<Commands>>,
}

fn open(node: u64, disk: &MemoryDisk, start: u128) -> Result<Member, OpenError> {
    let small_segments = WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    };
    let storage = Storage::files(disk.clone(), small_segments);
    Member::open(EngineOptions::new(NodeId(node), None), storage, start)
}

impl Member {
    fn open(
        options: EngineOptions,
        storage: Storage<Commands>,
        start: u128,
    ) -> Result<Self, OpenError> {
        let (engine, log) =
            Engine::open(Time(0), options, storage, Commands::default(), start << 64)?;
        Ok(Self {
            engine,
            log,
            endpoint: Endpoint::default(),
            rest: Vec::new(),
        })
    }

    fn identity(&self) -> Identity {
        self.engine.replica().identity()
    }

    fn work(&mut self, at: Time) {
        let input = Input::Tick;
        self.engine.handle(Event { at, input });
        let (mut outputs, mut results) = (Vec::new(), Vec::new());
        self.engine.drain(&mut outputs);
        for output in outputs {
            if let Output::Peer(output) = output {
                self.endpoint.send(output);
            } else if let Output::Log(job) = output {
                self.log.push(job);
            } else if let Output::Job(job) = output {
                self.engine.complete(at, job.run());
            } else {
                self.rest.push(output);
            }
        }
        while self.log.step(at, &mut results) {}
        for result in results {
            self.engine.complete(at, result);
        }
    }
}

/// Members by their addresses.
struct Cluster {
    members: BTreeMap<&'static str, Member>,
    now: Time,
}

impl Cluster {
    /// Node 1 at `a` has this disk, and a cluster with one command. Node 2 at `b` is empty.
    fn new(disk: &MemoryDisk) -> Self {
        let member = |node, disk| open(node, disk, 1).expect("an empty disk opens");
        let empty = MemoryDisk::new();
        let mut cluster = Self {
            members: BTreeMap::from([("a", member(1, disk)), ("b", member(2, &empty))]),
            now: Time(0),
        };
        let address = "a".to_string();
        let created = cluster.admin("a", AdminRequest::Init { address });
        created.expect("an empty node creates a cluster");
        cluster.run(100);
        let (now, command) = (cluster.now, Bytes::from_static(b"x"));
        let replica = cluster.at("a").engine.replica_mut();
        replica.propose(now, RequestId(1), &command);
        cluster.run(10);
        cluster
    }

    fn at(&mut self, address: &str) -> &mut Member {
        self.members.get_mut(address).expect("a node runs there")
    }

    fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            self.now = self.now + STEP;
            let mut messages = Vec::new();
            for member in self.members.values_mut() {
                member.work(self.now);
                messages.extend(std::iter::from_fn(|| member.endpoint.poll_transmit()));
            }
            for (address, message) in messages {
                if let Some(to) = self.members.get_mut(address.as_str()) {
                    let received = to.endpoint.receive(self.now, message, &mut to.engine);
                    received.expect("the message is whole");
                }
            }
        }
    }

    fn admin(&mut self, address: &str, order: AdminRequest) -> Result<Outcome, AdminError> {
        let now = self.now;
        self.at(address).engine.admin(now, RequestId(now.0), order);
        for _ in 0..6_000 {
            self.run(1);
            let rest = &mut self.at(address).rest;
            let is_result = |output: &mut _| matches!(output, Output::Admin { .. });
            if let Some(Output::Admin { result, .. }) = rest.extract_if(.., is_result).next() {
                return result.map_err(|error| *error);
            }
        }
        panic!("the request has no result after a minute")
    }

    fn attach(&mut self, node: u64, address: &str) -> Result<Outcome, AdminError> {
        let joiners = vec![Joiner {
            node: NodeId(node),
            address: address.to_string(),
            part: MemberRole::Learner,
        }];
        let expect = None;
        self.admin("a", AdminRequest::Attach { joiners, expect })
    }

    fn commands(&mut self, address: &str) -> usize {
        let replica = self.at(address).engine.replica();
        replica.unchecked_machine().0.len()
    }
}

#[test]
fn a_start_refuses_a_repeated_seed_and_the_storage_of_another_node() {
    let disk = MemoryDisk::new();
    assert_eq!(open(1, &disk, 0).err(), Some(OpenError::Seed));
    assert_eq!(disk.names(), [""; 0]);

    let first = open(1, &disk, 1).unwrap().identity();
    assert_eq!(open(1, &disk, 1).err(), Some(OpenError::Seed));
    let (expected, found) = (NodeId(2), NodeId(1));
    let other = OpenError::OtherNode { expected, found };
    assert_eq!(open(2, &disk, 2).err(), Some(other));
    assert_eq!(open(1, &disk, 2).unwrap().identity(), first);

    let after_loss = open(1, &MemoryDisk::new(), 3).unwrap().identity();
    assert_ne!(after_loss.member.store, first.member.store);
}

#[test]
#[should_panic(expected = "duty 3")]
fn a_lost_job_of_the_log_stops_the_driver_at_the_next_one() {
    let mut cluster = Cluster::new(&MemoryDisk::new());
    let now = cluster.now;
    for request in [2, 3].map(RequestId) {
        let engine = &mut cluster.at("a").engine;
        engine.replica_mut().propose(now, request, &Bytes::new());
        if request == RequestId(2) {
            engine.drain(&mut Vec::new());
        }
    }
    cluster.run(1);
}

#[test]
fn a_node_is_attached_moved_and_replaced_only_where_it_answers() {
    let mut cluster = Cluster::new(&MemoryDisk::new());
    let refused = cluster.attach(3, "b");
    assert!(matches!(refused, Err(AdminError::Unexpected { .. })));
    cluster.attach(2, "b").unwrap();
    cluster.run(100);
    assert_eq!(cluster.commands("b"), 1);

    let (node, expect) = (NodeId(2), None);
    let move_to = |address: &str| AdminRequest::Move {
        node,
        address: address.to_string(),
        expect,
    };
    let silent = cluster.admin("a", move_to("c"));
    assert!(matches!(silent, Err(AdminError::Unanswered { .. })));
    let empty = open(2, &MemoryDisk::new(), 2).unwrap();
    cluster.members.insert("c", empty);
    let other_store = cluster.admin("a", move_to("c"));
    assert!(matches!(other_store, Err(AdminError::Unexpected { .. })));

    cluster.members.remove("b");
    let address = "c".to_string();
    let replace = AdminRequest::Replace {
        node,
        address,
        expect,
    };
    cluster.admin("a", replace).unwrap();
    cluster.run(100);
    assert_eq!(cluster.commands("c"), 1);
}

#[test]
fn solo_and_a_reset_give_new_ids_even_with_the_seed_of_init() {
    let disk = MemoryDisk::new();
    let mut cluster = Cluster::new(&disk);
    cluster.members.insert("a", open(1, &disk, 1).unwrap());
    cluster.run(100);
    let before = cluster.at("a").identity();
    let solo = AdminRequest::Solo {
        expect: Some(before.cluster),
        force: Force::No,
        calendar: Duration::from_secs(1_800_000_000),
    };
    cluster.admin("a", solo).unwrap();
    assert_ne!(cluster.at("a").identity().cluster, before.cluster);
    assert_eq!(cluster.commands("a"), 1);

    cluster.admin("a", AdminRequest::Reset(Force::Yes)).unwrap();
    cluster.run(1);
    let member = cluster.at("a");
    let halted = member.engine.replica().status().halted;
    assert_eq!(halted, Some(HaltReason::Emptied));
    let after = open(1, &disk, 2).unwrap().identity();
    assert_eq!(after.cluster, ClusterId::NONE);
    assert_ne!(after.member.store, before.member.store);
}

#[test]
fn a_deleted_snapshot_is_reported_and_replaced() {
    let mut disk = MemoryDisk::new();
    let mut cluster = Cluster::new(&disk);
    let now = cluster.now;
    let replica = cluster.at("a").engine.replica_mut();
    replica.snapshot(now, RequestId(2));
    cluster.run(20);
    let mut names = disk.names().into_iter();
    let file = names.find(|name| name.contains("snap")).unwrap();
    disk.remove(&file).unwrap();

    cluster.run(300);
    let is_report = |output: &Output<_>| matches!(output, Output::Notice(notice) if matches!(**notice, Notice::Snapshot(_)));
    assert!(cluster.at("a").rest.iter().any(is_report));
    cluster.members.insert("a", open(1, &disk, 2).unwrap());
    cluster.run(100);
    assert_eq!(cluster.commands("a"), 1);
}

#[test]
fn a_verdict_that_waits_is_stored_when_the_log_closes() {
    let disk = MemoryDisk::new();
    let mut member = open(1, &disk, 1).unwrap();
    let (store, verdict) = (member.identity().member.store, Some(Index(2)));
    member
        .log
        .push(LogJob::unnumbered(LogWork::Verdict(store, verdict)));
    member.log.close().unwrap();
    disk.lose_power(0);
    let mut folder = SnapshotStore::open(disk).unwrap();
    assert_eq!(folder.stored_verdict(store), Ok(verdict));
}

#[test]
fn a_part_of_a_store_is_refused_unchanged() {
    for part in [
        "newest-00000000000000000002",
        "unfinished-import",
        "salvaging",
    ] {
        let disk = MemoryDisk::new();
        disk.set_file(part, Vec::new());
        let found = part.to_string();
        assert_eq!(
            open(1, &disk, 1).err(),
            Some(OpenError::Incomplete { found })
        );
        assert_eq!(disk.names(), [part]);
    }
}

#[test]
fn open_requests_end_before_the_halt() {
    let mut cluster = Cluster::new(&MemoryDisk::new());
    let at = cluster.now;
    let member = cluster.at("a");
    let order = AdminRequest::Replace {
        node: NodeId(2),
        address: "nowhere".to_string(),
        expect: None,
    };
    member.engine.admin(at, RequestId(2), order);
    let input = Input::StorageFailed;
    member.engine.handle(Event { at, input });
    member.work(at);
    let rest = &member.rest;
    assert!(
        matches!(rest[..], [.., Output::Admin { .. }, Output::Halt(_)]),
        "{rest:?}"
    );
}

#[test]
fn a_change_is_refused_while_the_leader_is_out_of_reach() {
    let mut cluster = Cluster::new(&MemoryDisk::new());
    cluster.attach(2, "b").unwrap();
    cluster
        .members
        .insert("c", open(3, &MemoryDisk::new(), 1).unwrap());
    cluster.run(100);
    cluster.at("b").engine.report_reach(|_| false);
    let joiners = vec![Joiner {
        node: NodeId(3),
        address: "c".to_string(),
        part: MemberRole::Learner,
    }];
    let expect = None;
    let result = cluster.admin("b", AdminRequest::Attach { joiners, expect });
    let leader = Some(NodeId(1));
    assert_eq!(result, Err(Rejection::NotLeader { leader }.into()));
}

/// Regression: the answer went to the wrong address that the request was to correct.
#[test]
fn a_lone_node_corrects_its_own_address() {
    let mut cluster = Cluster::new(&MemoryDisk::new());
    let member = cluster.members.remove("a").unwrap();
    cluster.members.insert("c", member);
    let order = AdminRequest::Move {
        node: NodeId(1),
        address: "c".to_string(),
        expect: None,
    };
    cluster.admin("c", order).unwrap();
}

/// Regression: an answer that was cut counted as one of a node without a list of peers.
#[test]
fn an_endpoint_refuses_a_part_of_a_message_and_more_than_one() {
    let peers = PeerList::new([(NodeId(1), "a"), (NodeId(2), "b")]).form_cluster();
    let [mut asker, mut asked] = [1, 2].map(|node| {
        let storage = Storage::files(MemoryDisk::new(), WalOptions::default());
        let options = EngineOptions::new(NodeId(node), peers.clone());
        let mut member = Member::open(options, storage, 1).unwrap();
        member.work(Time(1));
        member
    });
    let last_for = |from: &mut Member, to: &str| {
        let sent = std::iter::from_fn(|| from.endpoint.poll_transmit());
        sent.filter(|(address, _)| address == to).last().unwrap().1
    };
    let receive = |to: &mut Member, bytes| to.endpoint.receive(Time(1), bytes, &mut to.engine);

    let question = last_for(&mut asker, "b");
    assert!(receive(&mut asked, question.repeat(2).into()).is_err());
    receive(&mut asked, question).unwrap();
    let answer = last_for(&mut asked, "a");
    assert!(receive(&mut asker, answer.slice(..answer.len() - 1)).is_err());
    receive(&mut asker, answer).unwrap();
}
