//! A bank with a store, an upgrade, a group for each branch, and clients that move money between them.

use std::collections::BTreeSet;

use raft_core::remote::ClusterClient;
use raft_core::replica::{Applied, Durable, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::wal::{Disk, DiskError};
use raft_core::{Bytes, EntryId, GroupId, NodeId, Span};
use raft_sim::client::{ClientSimulation, Environment, RemoteCluster};
use raft_sim::{Coverage, Draw, MemoryDisk, NodeContext, Request, Simulation, Upgrade, Workload};
use serde::{Deserialize, Serialize};

use super::{SEEDS_TO_FIND_SCALED, panic_of, seeds_to_pass};

const TRANSFERS: u64 = 8;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Order {
    /// Takes one unit out of the branch, once for each id.
    Send { id: u64 },
    /// Adds the unit that a branch has sent, once for each id.
    Receive { from: u64, id: u64 },
    /// Needs version 1.
    Audit,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Books {
    balance: i64,
    sent: BTreeSet<u64>,
    received: BTreeSet<(u64, u64)>,
}

/// A program of a branch, and its workload.
#[derive(Clone, Copy, Debug)]
struct Program {
    version: u32,
    branch: u64,
    has_store: bool,
    /// When it converts the store of the old program, it drops the receipts from other branches.
    has_bug: bool,
}

struct Branch {
    program: Program,
    books: Books,
    store: Option<(MemoryDisk, Durable)>,
}

impl Program {
    const fn upgrade(self) -> Upgrade<Self, Self> {
        Upgrade::new(Self { version: 0, ..self }, self)
    }

    fn open(self, disk: MemoryDisk) -> Branch {
        let stored = disk
            .file("books")
            .map(|bytes| decode_reply(&bytes.into()).unwrap());
        let (version, mut books, applied, sessions): (u32, Books, _, _) =
            stored.unwrap_or_default();
        if self.has_bug && version < self.version {
            books.received.retain(|(from, _)| *from == self.branch);
        }
        let store = self
            .has_store
            .then_some((disk, Durable { applied, sessions }));
        Branch {
            program: self,
            books,
            store,
        }
    }
}

fn replace(disk: &mut MemoryDisk, bytes: &[u8]) -> Result<(), DiskError> {
    let file = disk.create("next")?;
    disk.write_at(&file, 0, bytes)?;
    disk.sync(&file)?;
    disk.rename("next", "books")?;
    disk.sync_directory()
}

impl StateMachine for Branch {
    type Command = Serde<Order>;
    /// Asks for the number of the branch.
    type Query = ();
    type Reply = i64;
    type Image = Serde<Books>;

    fn apply(&mut self, entry: Applied<Serde<Order>>) -> i64 {
        let books = &mut self.books;
        match entry.command.0 {
            Order::Send { id } => books.balance -= i64::from(books.sent.insert(id)),
            Order::Receive { from, id } => {
                books.balance += i64::from(books.received.insert((from, id)))
            }
            Order::Audit => {}
        }
        books.balance
    }

    fn query(&self, (): &()) -> i64 {
        self.program.branch.cast_signed()
    }

    fn commands_version(&self) -> u32 {
        self.program.version
    }

    fn version_of(&self, command: &Serde<Order>) -> u32 {
        matches!(command.0, Order::Audit).into()
    }

    fn encode_reply(reply: &i64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<i64> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<Books> {
        Serde(self.books.clone())
    }

    fn restore(&mut self, image: Serde<Books>) {
        self.books = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        self.store.as_ref().map(|(_, durable)| durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        let (disk, stored) = self.store.as_mut().unwrap();
        let contents: (_, _, EntryId, _) = (
            self.program.version,
            &self.books,
            durable.applied,
            &durable.sessions,
        );
        replace(disk, &encode_reply(&contents)).unwrap();
        *stored = durable.clone();
    }
}

impl Workload for Program {
    type Machine = Branch;

    fn machine(&self) -> Branch {
        self.open(MemoryDisk::new())
    }

    fn machine_on(&self, context: &NodeContext) -> Branch {
        self.open(context.disk.clone())
    }

    fn for_group(&self, group: GroupId) -> Option<Self> {
        Some(Self {
            branch: group.0,
            ..*self
        })
    }

    /// Only clients move money between branches.
    fn request(&self, draw: &mut Draw) -> Request<Serde<Order>, ()> {
        let id = draw.below(20);
        Request::Command(Serde(match draw.below(6) {
            0 => return Request::Query(()),
            1 if self.version > 0 => Order::Audit,
            1..=3 => Order::Send { id },
            _ => Order::Receive {
                from: self.branch,
                id,
            },
        }))
    }
}

async fn insist(client: &impl ClusterClient<Branch>, order: Order) -> i64 {
    loop {
        match client.propose(&Serde(order)).await {
            Ok(balance) => return balance,
            Err(_) => client.sleep(Span::from_millis(100)).await,
        }
    }
}

/// Moves money from branch 0 to another. After a crash, it repeats all transfers.
async fn transfer(client: &impl ClusterClient<Branch>, to: u64) {
    for id in 0..TRANSFERS {
        insist(&client.group(GroupId(0)), Order::Send { id }).await;
        insist(&client.group(GroupId(to)), Order::Receive { from: 0, id }).await;
    }
}

/// Runs a client of each program. Then audits the branches, which needs the agreement of each.
fn clients(
    environment: &Environment,
    groups: u64,
    old: &RemoteCluster<Branch>,
    new: &RemoteCluster<Branch>,
) -> Result<(), String> {
    let payer = old.spawn_client(async move |client| {
        transfer(&client, groups - 1).await;
        Ok(())
    });
    let auditor = new.client();
    environment.block_on(async {
        payer.await;
        let mut sum = 0;
        for group in 0..groups {
            let branch = auditor.group(GroupId(group));
            sum += insist(&branch, Order::Audit).await;
            assert!(
                branch
                    .query(&())
                    .await
                    .ok()
                    .is_none_or(|own| own == group.cast_signed())
            );
        }
        if sum == 0 {
            Ok(())
        } else {
            Err(format!("the branches add up to {sum}"))
        }
    })
}

fn check_clients(program: Program, groups: u64, upgrades: bool, seeds: std::ops::Range<u64>) {
    let simulation = ClientSimulation::new(|environment: &Environment| {
        if upgrades {
            let hosts = environment.remote_hosts_of(groups, program.upgrade());
            clients(
                environment,
                groups,
                &hosts.for_old_program(),
                &hosts.for_new_program(),
            )
        } else {
            let hosts = environment.remote_hosts_of(groups, program);
            clients(environment, groups, &hosts, &hosts)
        }
    });
    simulation.check(seeds);
}

const CORRECT: Program = Program {
    version: 1,
    branch: 0,
    has_store: true,
    has_bug: false,
};
const FAULTY: Program = Program {
    has_bug: true,
    ..CORRECT
};

fn hosts(program: Program) -> Simulation<Upgrade<Program, Program>> {
    Simulation::new(program.upgrade())
        .groups(2..=2)
        .time(Span::from_millis(2_000))
}

#[test]
fn a_bug_that_needs_a_store_an_upgrade_two_groups_and_clients_is_found() {
    let story = panic_of(|| check_clients(FAULTY, 2, true, 0..SEEDS_TO_FIND_SCALED));
    println!("{story}");
    assert!(
        story.contains("Receive { from: 0") && story.contains("in group 1"),
        "{story}"
    );

    // Without any one of the four, the seed of that failure passes, as do the others.
    let found: u64 = story
        .lines()
        .next()
        .unwrap()
        .strip_prefix("seed ")
        .unwrap()
        .parse()
        .unwrap();
    let seeds = 0..seeds_to_pass(found + 1).end.min(200);
    check_clients(
        Program {
            has_store: false,
            ..FAULTY
        },
        2,
        true,
        seeds.clone(),
    );
    check_clients(FAULTY, 2, false, seeds.clone());
    check_clients(FAULTY, 1, true, seeds.clone());
    hosts(FAULTY).check(seeds);
}

#[test]
fn the_correct_bank_passes_with_all_four() {
    check_clients(CORRECT, 2, true, seeds_to_pass(8));
}

/// All hosts had the new program from the start.
#[test]
fn hosts_run_the_old_program_before_the_new_one() {
    for simulation in [hosts(CORRECT), hosts(CORRECT).shared_log().procedures()] {
        let mut coverage = Coverage::default();
        for seed in seeds_to_pass(3) {
            let (report, covered) = simulation.cover(seed);
            report.assert_clean();
            assert!(report.hits.contains_key("upgrade"), "{report:?}");
            coverage.merge(&covered);
        }
        assert!(
            !coverage.to_string().contains("ran on no node"),
            "{coverage}"
        );
    }
}

#[test]
fn a_connection_sees_the_upgrade_of_its_servers() {
    let client = |environment: &Environment| {
        let cluster = environment.cluster_with(CORRECT.upgrade());
        let timeout = Span::from_millis(1_000);
        let mut refusals = 0;
        while cluster
            .for_new_program()
            .propose(NodeId(1), Serde(Order::Audit), timeout)
            .is_err()
        {
            refusals += 1;
            let _ = cluster.for_old_program().query(NodeId(2), (), timeout);
            environment.sleep(Span::from_millis(20));
        }
        if refusals > 0 {
            Ok(())
        } else {
            Err("the old program has accepted a new command".into())
        }
    };
    ClientSimulation::new(client).check(0..seeds_to_pass(2).end.min(100));
}
