//! Agreements on a version of the commands, in clusters with released nodes. The oldest ones do not know agreements.

use std::path::Path;
use std::process::Command;

use raft_core::replica::{Applied, RequestError, Serde, StateMachine};
use raft_core::{Bytes, ChangeRefusal, NodeId, Rejection};
use raft_threaded::{ClientError, Server, ServerOptions};

use super::{ask, let_lead, programs, replace, write};
use crate::support::{Client, Cluster, LONG_ELECTION_TIMEOUT, RAFT_KV, Value, eventually, run};

/// Accepts every command, and has a version that no `raft-kv` knows.
struct Opaque;

const VERSION: u32 = 1_000;

impl StateMachine for Opaque {
    type Command = Bytes;
    type Query = ();
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, _entry: Applied<Bytes>) {}

    fn commands_version(&self) -> u32 {
        VERSION
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _image: Serde<()>) {}
}

#[test]
fn released_nodes_ignore_a_version_agreement_and_continue() {
    let mut cluster = Cluster::new(3);
    for node in &mut cluster.nodes[1..] {
        node.program.clone_from(&programs()[0]);
        node.start();
    }
    let address = ([127, 0, 0, 1], cluster.nodes[0].peer).into();
    let mut options = ServerOptions::new(&cluster.nodes[0].data, address);
    options.node.election_timeout = LONG_ELECTION_TIMEOUT;
    let server = Server::start(options, Opaque).unwrap();
    let client = server.client();
    eventually("this node to lead", || client.campaign().ok());
    write(&cluster, 1, &["SET", "before", ""]);
    let lacking = eventually("a refusal", || match client.agree_version(VERSION) {
        Err(ClientError::Request(RequestError::Rejected(Rejection::Change(
            ChangeRefusal::MembersOutdated(lacking),
        )))) => Some(lacking),
        Ok(_) => panic!("nodes agree on a version that they do not know"),
        Err(_) => None,
    });
    assert_eq!(lacking.first(), [NodeId(2), NodeId(3)]);
    for node in 1..3 {
        write(&cluster, node, &["SET", "after", ""]);
        assert!(!cluster.nodes[node].has_ended());
    }
    assert!(server.status().is_some_and(|status| status.is_leader()));
}

/// Returns the number of lines in the list of features that `agree` enables, which grows with each version of the commands
/// or of the records.
fn features(program: &Path) -> usize {
    let help = Command::new(program).args(["agree", "--help"]).output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    let list = help
        .lines()
        .skip_while(|line| !line.starts_with("It enables"));
    list.skip(1).take_while(|line| !line.is_empty()).count()
}

/// The operator's command fails as long as one node does not know the new features.
#[test]
fn released_nodes_take_part_until_the_operator_enables_new_features() {
    const TIME: &str = "4102444800123";
    let mut cluster = Cluster::new(3);
    let released = &programs()[0];
    let known = features(Path::new(RAFT_KV));
    assert!(known > 0, "the help of `agree` has no list of features");
    let is_outdated = features(released) < known;
    for (place, node) in cluster.nodes.iter_mut().enumerate() {
        if place > 0 {
            node.program.clone_from(released);
        }
        node.start();
    }
    let agree = ["agree", "--to", &cluster.nodes[0].to()].map(str::to_string);
    let agree = agree.each_ref().map(String::as_str);
    if is_outdated {
        // A leader of the released version would not answer.
        let_lead(&cluster, 0, 0);
        let refused = eventually("a refusal", || {
            let ran = run(&agree);
            assert!(!ran.success, "{}", ran.out);
            // A release that knows all commands lacks only records, of which the members do not name the laggards.
            let causes = ["nodes 2 and 3", "a member runs an earlier release"];
            let is_refusal = causes.iter().any(|cause| ran.err.contains(cause));
            is_refusal.then_some(ran.err)
        });
        println!("{refused}");
    }
    // Every node still applies what this version writes, and `FLUSHALL` keeps their versions equal.
    let mut client = eventually("a connection", || {
        Client::connect(cluster.nodes[0].client).ok()
    });
    for words in [
        &["SET", "a", "1", "PXAT", TIME][..],
        &["WATCH", "absent"],
        &["FLUSHALL"],
        &["MULTI"],
        &["SET", "a", "2", "PXAT", TIME],
    ] {
        eventually("an answer", || {
            let reply = client.call(words).unwrap();
            (!reply.says_again()).then_some(())
        });
    }
    let done = client.call(&["EXEC"]).unwrap();
    assert_eq!(done, Value::Array(vec![Value::ok()]));
    for node in 0..3 {
        write(&cluster, node, &["SET", "after", ""]);
        assert!(!cluster.nodes[node].has_ended());
    }
    if is_outdated {
        for place in 1..3 {
            replace(&mut cluster, place, Path::new(RAFT_KV));
        }
    }
    eventually("the agreement", || run(&agree).success.then_some(()));
    write(&cluster, 0, &["SET", "a", "3", "PXAT", TIME]);
    let knows_the_time = |cluster: &Cluster, node| {
        ask(cluster, node, &["PEXPIRETIME", "a"], |reply| {
            (reply == Value::Integer(TIME.parse().unwrap())).then_some(())
        });
    };
    (0..3).for_each(|node| knows_the_time(&cluster, node));
    if is_outdated {
        // It is too late to go back, but nothing is lost.
        let node = &mut cluster.nodes[2];
        node.stop();
        node.program.clone_from(released);
        node.start();
        assert!(!node.end().success());
        node.program = RAFT_KV.into();
        node.start();
        ask(&cluster, 2, &["GET", "a"], |reply| {
            (reply == Value::bulk("3")).then_some(())
        });
    } else {
        // Each version opens the data folder that the other wrote after the agreement.
        for (node, program) in [(0, released.as_path()), (1, Path::new(RAFT_KV))] {
            replace(&mut cluster, node, program);
            knows_the_time(&cluster, node);
        }
    }
}
