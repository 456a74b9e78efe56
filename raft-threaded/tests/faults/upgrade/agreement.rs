//! The agreement on new features, in a cluster with nodes of the last release.

use std::path::Path;

use super::{ask, programs, replace, write};
use crate::support::{Cluster, RAFT_KV, Value, eventually, run};

/// Both versions know the same features, so an agreement leaves the way back open.
#[test]
fn each_version_opens_the_data_that_the_other_wrote_after_an_agreement() {
    const TIME: &str = "4102444800123";
    let mut cluster = Cluster::new(3);
    let released = &programs()[0];
    for node in &mut cluster.nodes[1..] {
        node.program.clone_from(released);
    }
    cluster.start_all();
    let to = cluster.nodes[0].to();
    eventually("the agreement", || {
        run(&["agree", "--to", &to]).success.then_some(())
    });

    // Only after the agreement is this time stored exactly.
    write(&cluster, 0, &["SET", "a", "1", "PXAT", TIME]);
    let check_time = |cluster: &Cluster, node| {
        ask(cluster, node, &["PEXPIRETIME", "a"], |reply| {
            (reply == Value::Integer(TIME.parse().unwrap())).then_some(())
        });
    };
    (0..3).for_each(|node| check_time(&cluster, node));
    for (node, program) in [(0, released.as_path()), (1, Path::new(RAFT_KV))] {
        replace(&mut cluster, node, program);
        check_time(&cluster, node);
    }
}
