//! Nodes near their quota.

use super::{Client, Cluster, set, shown};

/// Returns the reply to a command, as redis-cli shows it.
pub fn says(client: &mut Client, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    shown(&client.call(&words).unwrap())
}

/// Gives a node a default quota of 28 MiB, with an allowance of 8 MiB.
pub fn limit_memory(cluster: &mut Cluster, place: usize) {
    cluster.nodes[place].limit("-d 262144");
}

pub fn with_little_memory() -> (Cluster, Client) {
    let mut cluster = Cluster::new(1);
    limit_memory(&mut cluster, 0);
    cluster.start_all();
    set(&cluster, 0, "ready");
    let client = Client::connect(cluster.nodes[0].client).unwrap();
    (cluster, client)
}
