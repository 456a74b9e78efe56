//! Administration from another process.

use std::time::Duration;

use raft_core::record::Archive;
use raft_core::replica::Described;
use raft_core::{MemberChange, MembershipChange, NodeId, RoleKind};
use raft_threaded::{
    ClientPort, MemberKind, Network, Password, RemoteAdmin, RemoteError, StorageError, load_backup,
};

use crate::ledgers::Ledgers;
use crate::support::{append, eventually};

fn refusal<T: std::fmt::Debug>(result: Result<T, RemoteError>) -> String {
    match result {
        Err(RemoteError::Refused(why)) => why,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn administration_is_off_by_default_and_has_its_own_password() {
    let off = Ledgers::with(1, |_| ());
    let why = refusal(off.admin(1).members());
    assert!(why.contains("remote administration is off"), "{why}");

    let on = Ledgers::with(1, |port| {
        (port.password, port.admin_password) = (
            Some(Password::from_secret("client").unwrap()),
            Some(Password::from_secret("admin").unwrap()),
        )
    });
    for (password, expected) in [
        ("client", "not the one for administration"),
        ("other", "the password is wrong"),
        ("", "a password is required"),
    ] {
        let mut options = on.options(1);
        options.password = Password::from_secret(password).ok();
        let why = refusal(RemoteAdmin::new(options).unwrap().detach(&[NodeId(1)]));
        assert!(why.contains(expected), "{why}");
    }
    assert_eq!(on.admin(1).members().unwrap().len(), 1);

    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    (port.password, port.admin_password) = (
        Some(Password::from_secret("same").unwrap()),
        Some(Password::from_secret("same").unwrap()),
    );
    let error = on.servers[&1].serve_clients(port).unwrap_err().to_string();
    assert!(error.contains("must differ"), "{error}");
    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    port.advertise = Some("0.0.0.0:7200".to_string());
    let error = on.servers[&1].serve_clients(port).unwrap_err().to_string();
    assert!(error.contains("expected a host"), "{error}");
}

#[test]
fn a_cluster_is_created_and_changed_from_another_process() {
    let mut cluster = Ledgers::start(1);
    let [_, second, third] = [11, 12, 13].map(|node| cluster.joiner(node));
    let (admin, first) = (cluster.admin(11), NodeId(11));
    eventually("the advice to create a cluster", || {
        let error = admin
            .with_timeout(Duration::from_millis(100))
            .members()
            .unwrap_err();
        error.to_string().contains("is in no cluster").then_some(())
    });
    assert_eq!(admin.init(first, Network::address(first)), Ok(true));
    assert_eq!(admin.init(first, Network::address(first)), Ok(false));
    admin.attach(vec![second, third]).unwrap();
    admin.agree_version(0).unwrap();
    admin.transfer_leadership(Some(NodeId(12))).unwrap();
    // The administrator was given only the first node.
    let status = eventually("the new leader", || {
        admin
            .status(NodeId(12))
            .ok()
            .filter(|status| status.role == RoleKind::Leader)
    });
    assert_eq!((status.id, status.leader), (NodeId(12), Some(NodeId(12))));
    assert!(
        status.json.contains(r#""failures_tolerated":"#),
        "{}",
        status.json
    );

    let demote = MemberChange::Demote { node: NodeId(13) };
    admin
        .change_membership(MembershipChange::new([demote]))
        .unwrap();
    admin.detach(&[first]).unwrap();
    let expected = [(12, MemberKind::Voter), (13, MemberKind::Learner)]
        .map(|(id, role)| (id, role, cluster.addresses.get(&id).cloned()));
    eventually("the remaining members", || {
        let members = admin.members().unwrap().into_iter();
        members
            .map(|member| (member.id.0, member.role, member.client_address))
            .eq(expected.clone())
            .then_some(())
    });
}

#[test]
fn a_refused_order_fails_at_once_with_the_reason() {
    let cluster = Ledgers::start(3);
    let admin = cluster.admin(1).with_timeout(Duration::MAX);
    let why = refusal(admin.detach(&[NodeId(9)]));
    assert!(why.contains("node 9 is not a member"), "{why}");
    let why = refusal(admin.transfer_leadership(Some(NodeId(9))));
    assert!(why.contains("node 9 is not a voter"), "{why}");
    let why = refusal(admin.status(NodeId(9)));
    assert!(why.contains("cannot reach node 9"), "{why}");
    for node in 1..=3 {
        let why = refusal(
            RemoteAdmin::new(cluster.options(1))
                .unwrap()
                .status(NodeId(node)),
        );
        assert!(why.contains("not the one for administration"), "{why}");
    }
}

#[test]
fn a_backup_has_all_acknowledged_writes_unless_it_may_be_stale() {
    let (cluster, folder) = (Ledgers::start(3), tempfile::tempdir().unwrap());
    let (client, admin) = (cluster.remote(1), cluster.admin(1));
    let numbers_in = |name| {
        load_backup::<Described<Vec<u64>>>(&folder.path().join(name))
            .unwrap()
            .1
            .machine()
            .0
            .clone()
    };
    client.propose(&append("", 1)).unwrap();
    admin
        .backup(NodeId(3), &folder.path().join("first"))
        .unwrap();
    assert_eq!(numbers_in("first"), [1]);

    cluster.network.cut_off(NodeId(3));
    client.propose(&append("", 2)).unwrap();
    let hasty = admin.with_timeout(Duration::from_millis(500));
    let refused = hasty.backup(NodeId(3), &folder.path().join("second"));
    assert!(
        matches!(
            refused,
            Err(StorageError::Remote(RemoteError::NotDone { .. }))
        ),
        "{refused:?}"
    );
    admin
        .backup_stale(NodeId(3), &folder.path().join("second"))
        .unwrap();
    assert_eq!(numbers_in("second"), [1]);
    let exists = admin.backup(NodeId(2), &folder.path().join("first"));
    assert!(
        matches!(exists, Err(StorageError::File { .. })),
        "{exists:?}"
    );
}

#[test]
fn a_recording_is_saved_from_another_process() {
    let (cluster, folder) = (Ledgers::start(3), tempfile::tempdir().unwrap());
    let file = folder.path().join("recording");
    cluster.admin(1).record(NodeId(2), &file).unwrap();
    let mut archive = Archive::default();
    archive
        .add("", &std::fs::read(file).unwrap().into())
        .unwrap();
    assert_eq!(archive.recordings.len(), 1);
}

/// Two refusals by one server counted as those of two, so a request failed for good while its server restarted.
#[test]
fn a_request_is_not_refused_while_a_server_is_down() {
    let mut cluster = Ledgers::start(3);
    cluster.servers.remove(&3);
    let mut options = cluster.options(3);
    options.nodes.push(cluster.addresses[&1].clone());
    (options.password, options.timeout) = (
        Some(Password::from_secret("admin").unwrap()),
        Duration::from_secs(1),
    );
    let result = RemoteAdmin::new(options).unwrap().status(NodeId(3));
    assert!(
        matches!(result, Err(RemoteError::NotDone { .. })),
        "{result:?}"
    );
}

/// An administrator stays connected, and must lose its rights with its password.
#[test]
fn a_removed_password_ends_the_rights_of_an_open_connection() {
    let (cluster, folder) = (Ledgers::start(1), tempfile::tempdir().unwrap());
    let file = folder.path().join("password");
    std::fs::write(&file, "former").unwrap();
    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    port.admin_password = Some(Password::from_file(&file).unwrap());
    let mut options = cluster.options(1);
    options.nodes = vec![cluster.servers[&1].serve_clients(port).unwrap().to_string()];
    (options.password, options.follows_members) =
        (Some(Password::from_secret("former").unwrap()), false);
    let admin = RemoteAdmin::new(options).unwrap();
    admin.members().unwrap();
    std::fs::write(&file, "the present one").unwrap();
    let why = refusal(eventually("a refusal", || {
        Some(admin.members()).filter(Result::is_err)
    }));
    assert!(why.contains("not the one for administration"), "{why}");
}
