//! Fencing tokens in clusters that continue an earlier one.

use raft_core::{NodeId, Span};
use raft_threaded::{
    ClientError, Force, ImportOptions, InitialMember, Joiner, MemberRole, Retry, Server, import,
    init, init_joiner, restore_backup, salvage, solo_stopped,
};

use crate::support::{Counter, add, eventually, free_port, server_options, sum};

fn start(seat: &InitialMember) -> Server<Counter> {
    let mut options = server_options(&seat.data, seat.address.parse().unwrap());
    // A slow disk causes no unknown outcomes.
    options.node.request_timeout = Span::from_millis(60_000);
    Server::start(options, Counter::default()).unwrap()
}

fn token(server: &Server<Counter>) -> u64 {
    let mut events = server.leadership();
    eventually("a token", || events.token()).0
}

/// Tokens went back after a restore, so receivers accepted the old leader and rejected the new one.
#[test]
fn tokens_grow_across_a_restore_and_solo() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new, joiner] = [1, 2, 3].map(|node| InitialMember {
        node: NodeId(node),
        data: folder.path().join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    });
    init(std::slice::from_ref(&old)).unwrap();
    let (server, backup) = (start(&old), folder.path().join("backup"));
    add(&server.client(), 1);
    server.client().backup(&backup).unwrap();
    drop(server);
    let highest = (0..3).map(|_| token(&start(&old))).max().unwrap();

    restore_backup(&backup, (new.node, &new.address), &new.data).unwrap();
    let server = start(&new);
    let restored = token(&server);
    assert!(restored > highest, "{restored} after {highest}");

    // A new node accepts the large term, and is accepted without versions of commands.
    init_joiner(joiner.node, &joiner.data).unwrap();
    let joined = start(&joiner);
    let (node, address, part) = (joiner.node, joiner.address.clone(), MemberRole::Voter);
    let added = Joiner {
        node,
        address,
        part,
    };
    // With two voters, a pause of either ends the leadership, and the outcome may be unknown.
    eventually("the attachment", || {
        let result = server.client().attach(vec![added.clone()]);
        let may_repeat = |error: &ClientError| assert_ne!(error.retry(), Retry::Never, "{error}");
        result.inspect_err(may_repeat).ok()
    });
    assert_eq!(sum(&joined.client()), (1, 1));
    drop((server, joined));

    // The other node continues alone first, and has leaders that this one does not know.
    solo_stopped(&new.data, None, Force::Yes).unwrap();
    let highest = (0..3).map(|_| token(&start(&new))).max().unwrap();
    assert!(highest > restored, "{highest} after {restored}");
    solo_stopped(&joiner.data, None, Force::Yes).unwrap();
    let alone = token(&start(&joiner));
    assert!(alone > highest, "{alone} after {highest}");
}

/// Each recovery began at the term of its data, so one from older data lowered the tokens.
#[test]
fn tokens_grow_across_recoveries_from_the_same_data() {
    let folder = tempfile::tempdir().unwrap();
    let seat = |name: &str| InitialMember {
        node: NodeId(1),
        data: folder.path().join(name),
        address: format!("127.0.0.1:{}", free_port()),
    };
    let (old, backup) = (seat("old"), folder.path().join("backup"));
    init(std::slice::from_ref(&old)).unwrap();
    let survivor = start(&old);
    add(&survivor.client(), 1);
    survivor.client().backup(&backup).unwrap();
    let mut tokens = vec![token(&survivor)];

    for round in 0..2 {
        let new = seat(&format!("restored-{round}"));
        restore_backup(&backup, (new.node, &new.address), &new.data).unwrap();
        tokens.push(token(&start(&new)));

        let new = seat(&format!("imported-{round}"));
        let (machine, options) = (Counter::default(), ImportOptions::default());
        import(&new.data, (new.node, &new.address), &machine, &options).unwrap();
        tokens.push(token(&start(&new)));
    }

    let cluster = survivor.identity().cluster;
    survivor.client().solo(cluster, Force::No).unwrap();
    add(&survivor.client(), 1);
    tokens.push(token(&survivor));
    drop(survivor);

    for round in 0..2 {
        let new = seat(&format!("salvaged-{round}"));
        salvage(std::slice::from_ref(&old.data), new.node, &new.data).unwrap();
        solo_stopped(&new.data, None, Force::Yes).unwrap();
        tokens.push(token(&start(&new)));
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}
