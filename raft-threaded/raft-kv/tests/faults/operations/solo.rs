//! Clients and operators of a node that continues alone.

use crate::support::{Cluster, check, done, refused, set};
use raft_core::{EntryId, Index, Term};
use raft_kv::resp::Reply;
use raft_kv::{KvClient, KvClientOptions};

/// After its node failed, the client read and wrote at the next address, in another cluster.
#[test]
fn a_kv_client_changes_to_another_cluster_only_by_choice_and_if_its_own_is_gone() {
    let mut ours = Cluster::started(3);
    let other = Cluster::started(1);
    let mut addresses = Vec::from_iter(ours.nodes.iter().map(|node| node.to()));
    addresses.insert(1, other.nodes[0].to());
    let mut options = KvClientOptions::new(addresses);
    // A slow member must not count as gone.
    options.patience = options.timeout;
    set(&ours, 0, "before");
    let mut reader = KvClient::new(options.clone());
    options.follows_recovery = true;
    let mut writer = KvClient::new(options);
    assert_eq!(writer.call(&["INCR", "n"]), Ok(Reply::Integer(1)));
    assert_eq!(reader.call(&["GET", "n"]), Ok(Reply::text("1")));

    ours.nodes[0].stop();
    assert_eq!(reader.call(&["GET", "n"]), Ok(Reply::text("1")));
    assert_eq!(writer.call(&["INCR", "n"]), Ok(Reply::Integer(2)));

    ours.nodes[1].kill();
    ours.nodes[2].kill();
    assert_eq!(writer.call(&["EXISTS", "n"]), Ok(Reply::Integer(0)));
    assert_eq!(writer.call(&["INCR", "n"]), Ok(Reply::Integer(1)));
}

/// The guide chose the survivor with the highest index, which a deposed leader can have. The status
/// lacked the term of the last entry, by which an election chooses.
#[test]
fn the_last_term_shows_the_survivor_that_salvage_chooses() {
    let mut cluster = Cluster::started(3);
    set(&cluster, 0, "before");
    let deposed = cluster.wait_for_leader();
    let later = (deposed + 1) % 3;
    for node in &mut cluster.nodes {
        node.kill();
    }
    let others = [later, (deposed + 2) % 3];
    for node in others {
        cluster.nodes[node].start();
    }
    set(&cluster, later, "after");
    check(&cluster, later, "after");
    for node in others {
        cluster.nodes[node].stop();
    }

    // Each runs alone, so that no election changes its log.
    let [old, new] = [deposed, later].map(|node| {
        let node = &mut cluster.nodes[node];
        node.start();
        node.wait_until_it_answers();
        let [term, index] = ["last_term", "last_index"]
            .map(|field| node.status(field).unwrap().parse::<u64>().unwrap());
        let table = done(&["status", "--to", &node.to()]);
        assert!(
            table.contains(&format!("last term      {term}\n")),
            "{table}"
        );
        let advice = refused(&["solo", "--to", &node.to()]);
        assert!(advice.contains("highest last term"), "{advice}");
        node.stop();
        EntryId {
            term: Term(term),
            index: Index(index),
        }
    });
    assert!(old.term < new.term, "{old}, {new}");

    let [first, second] =
        [deposed, later].map(|node| cluster.nodes[node].data.display().to_string());
    let to = format!("{first}-salvaged");
    let said = done(&["wal", "salvage", "--id", "1", "--to", &to, &first, &second]);
    assert!(said.contains(&format!("up to entry {new},")), "{said}");
}
