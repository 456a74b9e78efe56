//! A complete runtime on tokio, with its log and snapshots in a redb database, and its conformance test.
//!
//! `cargo run -p raft-sim --example tokio_redb [SEEDS]`
//!
//! The runtime consists of `store`, `driver` and `server`. `check` connects the first two to the conformance test.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "actions may be added, and the replica handles some itself"
)]

mod check;
mod driver;
mod server;
mod store;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use raft_core::{
    ClusterId, Configuration, GroupId, Identity, Member, MemberChange, MembershipChange, NodeId,
    StorageId, StoreState,
};
use raft_sim::conformance;
use tokio::sync::{mpsc, oneshot};

use self::server::{Message, Network, Request, serve};
use self::store::{Result, Store};

fn member(node: u64) -> Member {
    // A real store draws its id at random.
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// Nodes 1 to 3 form the cluster, and node 4 has none.
fn new_store(node: u64) -> StoreState {
    let (cluster, configuration) = match node {
        1..=3 => (
            ClusterId(0xc1),
            Configuration::of_voters((1..=3).map(member)),
        ),
        _ => (ClusterId::NONE, Configuration::default()),
    };
    let (group, member) = (GroupId(0), member(node));
    StoreState::new(
        Identity {
            group,
            cluster,
            member,
        },
        configuration,
    )
}

/// Repeats a request until it is answered. A command may therefore be applied twice; client sessions prevent that.
async fn ask(network: &Network, node: u64, request: Request) -> Result<usize> {
    for _ in 0..500 {
        let (client, answer) = oneshot::channel();
        let message = Message::Request(request.clone(), client);
        network[&NodeId(node)].send(message).await?;
        if let Ok(answer) = answer.await {
            return Ok(answer);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(format!("node {node} does not answer").into())
}

async fn run_cluster(folder: &Path) -> Result<()> {
    let (senders, inboxes): (Vec<_>, Vec<_>) = (1..=4).map(|_| mpsc::channel(1_024)).unzip();
    let network = Network::new((1..=4).map(NodeId).zip(senders).collect());
    let path = |node: u64| folder.join(format!("{node}.redb"));
    (1..=4).try_for_each(|node| store::create_file(&path(node), new_store(node)))?;
    let start = |node: u64, mut inbox| {
        let (path, network) = (path(node), network.clone());
        tokio::spawn(async move {
            let driver = serve(store::open_file(&path)?, network, &mut inbox).await?;
            Result::Ok((driver.replica.status().snapshot, inbox))
        })
    };
    let tasks = (1..=4)
        .zip(inboxes)
        .map(|(node, inbox)| (node, start(node, inbox)));
    let mut tasks: BTreeMap<_, _> = tasks.collect();
    let mut length = 0;
    for number in 0..20 {
        length = ask(
            &network,
            1,
            Request::Append(format!("command {number}").into()),
        )
        .await?;
    }
    let (member, address) = (member(4), String::new());
    let change = MembershipChange::new([MemberChange::AddVoter { member, address }]);
    ask(&network, 1, Request::Change(change)).await?;
    assert!(ask(&network, 4, Request::Length).await? >= length);

    network[&member.node].send(Message::Stop).await?;
    let (snapshot, inbox) = tasks.remove(&4).ok_or("node 4 runs")?.await??;
    println!(
        "node 4 has joined, with the snapshot {:?}",
        snapshot.ok_or("no snapshot")?
    );
    tasks.insert(4, start(4, inbox));
    assert!(ask(&network, 4, Request::Append("after a restart".into())).await? > length);
    println!("node 4 has restarted with all {length} commands");
    for (node, task) in tasks {
        network[&NodeId(node)].send(Message::Stop).await?;
        task.await??;
    }

    // A node whose file is lost or empty must not return as the same voter.
    assert!(store::create_file(&path(1), new_store(1)).is_err());
    std::fs::remove_file(path(1))?;
    assert!(store::open_file(&path(1)).is_err());
    assert!(Store::open(redb::Database::create(path(1))?, 0).is_err());
    println!("node 1 does not start without its store");
    Ok(())
}

fn main() -> Result<()> {
    let folder = tempfile::tempdir()?;
    tokio::runtime::Runtime::new()?.block_on(run_cluster(folder.path()))?;

    let seeds = std::env::args()
        .nth(1)
        .map_or(Ok(1), |seeds| seeds.parse())?;
    let untested = conformance::untested(0..seeds, |_| check::Tested::default())?;
    assert_eq!(untested, []);
    println!("seeds 0..{seeds} have tested all parts of the contract without a mistake");
    Ok(())
}
