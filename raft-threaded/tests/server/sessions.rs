//! Sessions of embedded servers, which repeat commands until they are answered.

use std::thread;
use std::time::Duration;

use crate::support::{Counter, leader, sum};
use raft_core::NodeId;
use raft_core::replica::Serde;
use raft_threaded::{ClientError, Network, NetworkOptions, Server};

fn started(network: &Network) -> Vec<Server<Counter>> {
    let disks = Network::init(&[NodeId(1), NodeId(2), NodeId(3)]).unwrap();
    let start = |disk| network.start(NetworkOptions::default(), disk, Counter::default());
    disks.into_iter().map(|disk| start(disk).unwrap()).collect()
}

#[test]
fn session_commands_take_effect_once_across_leader_changes() {
    let network = Network::new().unwrap();
    let servers = started(&network);
    let (client, mut added) = (servers[0].client(), 0);
    thread::scope(|scope| {
        let adding = scope.spawn(|| {
            // There is no leader yet.
            let mut session = client.session(Duration::from_secs(60));
            for times in 1..=300 {
                let (_, done) = session.propose(&Serde(1)).unwrap();
                assert_eq!(done, times, "each command takes effect once, in order");
            }
            300
        });
        let mut calm = Duration::from_millis(100);
        while !adding.is_finished() {
            let led = servers[leader(&servers)].identity().member.node;
            network.cut_off(led);
            thread::park_timeout(Duration::from_millis(400));
            network.reconnect(led);
            thread::park_timeout(calm);
            // A busy machine needs longer to make progress between two faults.
            calm += Duration::from_millis(20);
        }
        added = adding.join().unwrap();
    });
    assert_eq!(sum(&client), (added, added));
}

#[test]
fn a_command_not_accepted_in_time_has_no_effect() {
    let network = Network::new().unwrap();
    let servers = started(&network);
    leader(&servers);
    for other in [2, 3] {
        network.cut_off(NodeId(other));
    }
    let mut session = servers[0].client().session(Duration::from_millis(50));
    let error = session.propose(&Serde(1)).unwrap_err();
    assert!(matches!(error, ClientError::Request(_)), "{error}");
    for other in [2, 3] {
        network.reconnect(NodeId(other));
    }
    let mut session = servers[0].client().session(Duration::from_secs(60));
    session.propose(&Serde(1)).unwrap();
    assert_eq!(sum(&servers[1].client()), (1, 1));
}
