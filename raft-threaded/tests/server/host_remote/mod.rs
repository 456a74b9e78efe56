//! Clients of hosts in other processes: `Host::serve_clients`, `RemoteOptions::group` and `RemoteHosts`.

#![cfg(feature = "tls")]

mod all_groups;
mod cluster_client;
pub(crate) mod fixture;
mod known_hosts;
mod operating;
mod other_clusters;

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use raft_core::replica::{Described, Filter};
use raft_core::{GroupId, NodeId, RoleKind};
use raft_threaded::{
    ClientError, ClientPort, Force, Host, Network, NetworkOptions, Password, RemoteAdmin,
    RemoteError, RemoteOptions, WatchError,
};

use self::fixture::{Hosts, Lists, PATIENCE, POISON, any_port, push, watch};
use crate::support::{Counter, Numbers, eventually, next_number};

/// Checks that a command is refused with this cause. A client that kept trying would report another error.
#[track_caller]
fn check_refused(options: RemoteOptions, cause: &str) {
    let result = Lists::new(options).unwrap().propose(&Described(1));
    let is_refused = matches!(&result, Err(RemoteError::Refused(why)) if why.contains(cause));
    assert!(is_refused, "expected '{cause}', got {result:?}");
}

#[test]
fn one_protected_port_keeps_the_commands_and_events_of_groups_apart() {
    let hosts = Hosts::start(3, true);
    // The first host has no replica of the last group.
    let groups = [(1, &[1, 2, 3][..]), (2, &[1]), (u64::MAX, &[2, 3])];
    let clients = groups.map(|(group, nodes)| {
        hosts.create(group, nodes);
        let client = hosts.client(group);
        (group, watch(&client), client)
    });
    for (group, _, client) in &clients {
        assert_eq!(push(client, *group), [*group]);
        assert_eq!(push(client, 0), [*group, 0]);
    }
    for (group, mut numbers, client) in clients {
        assert_eq!(client.query(&Described(())).unwrap(), [group, 0]);
        assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [group, 0]);
    }
    // Without the password, a client does not learn which groups exist.
    for group in [1, 9] {
        let mut options = hosts.options(group);
        options.password = Some(Password::from_secret("wrong").unwrap());
        check_refused(options, "the password is wrong");
    }
}

#[test]
fn an_administrator_acts_on_one_group() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2]);
    hosts.create(2, &[2, 3]);
    push(&hosts.client(1), 10);
    push(&hosts.client(2), 20);
    let mut options = hosts.options(2);
    let refused = RemoteAdmin::new(options.clone()).unwrap().members();
    assert!(refused.unwrap_err().to_string().contains("administration"));
    options.password = Some(Password::from_secret("admin").unwrap());
    let admin = RemoteAdmin::new(options).unwrap();
    let members = admin.members().unwrap();
    assert_eq!(
        Vec::from_iter(members.iter().map(|member| member.id.0)),
        [2, 3]
    );

    let follower = members.iter().find(|member| !member.leader).unwrap().id;
    let term = admin.transfer_leadership(Some(follower)).unwrap();
    let leads = || {
        admin
            .status(follower)
            .ok()
            .filter(|status| status.role == RoleKind::Leader)
    };
    let status = eventually("the new leader", leads);
    assert!(status.id == follower && status.term >= term, "{status:?}");

    let file = hosts.folder.path().join("backup");
    admin.backup(NodeId(3), &file).unwrap();
    hosts.hosts[0].restore(GroupId(3), &file).unwrap();
    assert_eq!(push(&hosts.client(3), 30), [20, 30]);
}

/// Each restore began at the same term, so the second one repeated the fencing tokens of the first.
#[test]
fn each_restore_of_a_group_has_greater_terms() {
    let hosts = Hosts::start(1, false);
    let (host, group) = (&hosts.hosts[0], GroupId(1));
    let file = hosts.folder.path().join("backup");
    hosts.create(1, &[1]);
    push(&hosts.client(1), 0);
    host.client(group).unwrap().backup(&file).unwrap();
    let terms = [1, 2].map(|number| {
        host.delete(group, Force::Yes).unwrap();
        host.restore(group, &file).unwrap();
        push(&hosts.client(1), number);
        host.client(group).unwrap().status().unwrap().term
    });
    assert!(terms[0] + 100 < terms[1], "{terms:?}");
}

/// The welcome of a host names no cluster. The old client's write got the reply to another client, and was never applied.
#[test]
fn no_handle_reaches_a_group_that_was_restored_again() {
    let hosts = Hosts::start(1, false);
    let (host, group) = (&hosts.hosts[0], GroupId(1));
    let file = hosts.folder.path().join("backup");
    hosts.create(1, &[1]);
    push(&hosts.client(1), 0);
    host.client(group).unwrap().backup(&file).unwrap();
    let restore = || {
        host.delete(group, Force::Yes).unwrap();
        host.restore(group, &file).unwrap();
        let mut options = hosts.options(1);
        options.follows_recovery = true;
        Lists::new(options).unwrap()
    };
    let old = restore();
    let start = old.position().unwrap();
    assert_eq!(push(&old, 1), [0, 1]);
    let local = host.client(group).unwrap().with_timeout(PATIENCE);
    local.propose(Described(2)).unwrap();

    let new = restore();
    assert_eq!(push(&new, 10), [0, 10]);
    assert_eq!(push(&new, 20), [0, 10, 20]);
    // A command on the closed connection would have an unknown outcome.
    eventually("the new group", || old.query(&Described(())).ok());
    assert_eq!(push(&old, 3), [0, 10, 20, 3]);
    assert_eq!(local.propose(Described(4)), Err(ClientError::Stopped));
    let mut numbers: Numbers = old.watch(start, Filter::ALL);
    let gap = numbers.wait();
    assert!(matches!(gap, Err(WatchError::Gap(_))), "{gap:?}");
}

#[test]
fn a_client_with_the_wrong_kind_of_port_or_an_unknown_group_is_told_so() {
    let hosts = Hosts::start(2, false);
    hosts.create(0, &[1]);
    check_refused(hosts.options.clone(), "name one in `RemoteOptions::group`");
    check_refused(hosts.options(9), "group 9");
    assert_eq!(hosts.client(0).query(&Described(())).unwrap(), [0; 0]);

    let (network, node) = (Network::new().unwrap(), NodeId(1));
    let disk = Network::init(&[node]).unwrap().remove(0);
    let server = network
        .start(NetworkOptions::default(), disk, Counter::default())
        .unwrap();
    let address = server.serve_clients(ClientPort::new(any_port())).unwrap();
    let mut options = hosts.options(0);
    options.nodes = vec![address.to_string()];
    check_refused(options, "unset `RemoteOptions::group`");
    assert_eq!(server.status().unwrap().refused_clients, Some(1));
}

/// An outdated server may ignore the end of the hello, and would apply the commands to its own state.
#[test]
fn a_client_sends_no_request_to_an_outdated_server() {
    let frame = |body: &[u8]| {
        let header = [u32::try_from(body.len()).unwrap(), crc32fast::hash(body)];
        [header.map(u32::to_le_bytes).as_flattened(), body].concat()
    };
    let limits = b"\0\0\0\0\x01\0\0\0\0\0\x04\0\0";
    for minor in 0..5 {
        let welcome = frame(&[&b"raft-cli\x01\0"[..], &[minor, 0], limits].concat());
        let listener = TcpListener::bind(any_port()).unwrap();
        let mut options = RemoteOptions::new([listener.local_addr().unwrap().to_string()]);
        (options.group, options.patience) = (Some(GroupId(5)), PATIENCE);
        let serve = move || {
            let (mut stream, mut received) = (listener.accept().unwrap().0, Vec::new());
            stream.write_all(&welcome).unwrap();
            stream.read_to_end(&mut received).unwrap();
            received
        };
        let server = thread::Builder::new().spawn(serve).unwrap();
        check_refused(options, "upgrade all nodes and clients to 0.1.2 first");
        let hello = frame(b"raft-cli\x01\0\x06\0\0\0\x01\x05");
        assert_eq!(server.join().unwrap(), hello);
    }
}

#[test]
fn clients_follow_a_replica_that_moves_away_and_back() {
    let hosts = Hosts::start(3, false);
    let (group, [first, second]) = (GroupId(1), [&hosts.hosts[0], &hosts.hosts[1]]);
    let relocate = |from: &Host<_>, to: &Host<_>| {
        eventually("a new member", || from.attach(group, to.id()).ok());
        eventually("a removal", || to.detach(group, from.id()).ok());
        from.delete(group, Force::Yes).unwrap();
    };
    // The replica on host 3 stays, and has the events that new ones lack.
    hosts.create(1, &[1, 3]);
    let (client, narrow) = (hosts.client(1), hosts.client_of_first(1));
    // It is connected to the first replica, and sends nothing until there is another one.
    let idle = hosts.client_of_first(1);
    let mut numbers = watch(&client);
    assert_eq!(push(&narrow, 1), [1]);
    assert_eq!(idle.query(&Described(())).unwrap(), [1]);
    assert_eq!(next_number(&mut numbers), 1);

    relocate(first, second);
    assert_eq!(push(&client, 2), [1, 2]);
    assert_eq!(next_number(&mut numbers), 2);
    let error = narrow.query(&Described(())).unwrap_err();
    assert!(matches!(error, RemoteError::Refused(_)), "{error}");

    relocate(second, first);
    assert_eq!(push(&client, 3), [1, 2, 3]);
    assert_eq!(push(&narrow, 4), [1, 2, 3, 4]);
    assert_eq!(push(&idle, 5), [1, 2, 3, 4, 5]);
    assert_eq!([(); 3].map(|()| next_number(&mut numbers)), [3, 4, 5]);
}

#[test]
fn a_halted_replica_sends_only_its_own_clients_to_the_next_host() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2, 3]);
    hosts.create(2, &[1]);
    let (client, other) = (hosts.client(1), hosts.client_of_first(2));
    let mut numbers = watch(&client);
    assert_eq!(push(&other, 1), [1]);
    let retries = other.retries();

    assert_eq!(push(&client, POISON), [POISON]);
    assert_eq!(push(&client, 2), [POISON, 2]);
    assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [POISON, 2]);
    let narrow = hosts.client_of_first(1);
    let cause = eventually("a halt", || narrow.query(&Described(())).err());
    assert!(cause.to_string().contains("halted"), "{cause}");
    assert_eq!(push(&other, 2), [1, 2]);
    assert_eq!(other.retries(), retries);
}

#[test]
fn a_group_with_idle_clients_and_subscribers_becomes_silent() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2, 3]);
    let client = hosts.client(1);
    let mut numbers = watch(&client);
    push(&client, 1);
    assert_eq!(next_number(&mut numbers), 1);
    eventually("two seconds of silence", || {
        let before = hosts.work();
        assert_eq!(numbers.wait_timeout(Duration::from_secs(2)), Ok(None));
        (hosts.work() == before).then_some(())
    });
    push(&client, 2);
    assert_eq!(next_number(&mut numbers), 2);
}

/// Reports the thread that wakes it. That thread keeps the channel open until it ends.
struct Witness(Sender<ThreadId>);

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        thread_local!(static KEPT: RefCell<Option<Sender<ThreadId>>> = const { RefCell::new(None) });
        KEPT.set(Some(self.0.clone()));
        self.0.send(thread::current().id()).unwrap();
    }
}

#[test]
fn the_subscribers_of_all_groups_share_a_thread_that_ends_with_the_last() {
    let hosts = Hosts::start(1, false);
    let (sender, threads) = unbounded();
    let waker = Waker::from(Arc::new(Witness(sender)));
    let subscribers = [1, 2, 3].map(|group| {
        hosts.create(group, &[1]);
        let (remote, local) = (
            hosts.client(group),
            hosts.hosts[0].client(GroupId(group)).unwrap(),
        );
        let start = remote.position().unwrap();
        let mut numbers: Numbers = local.watch(start, Filter::ALL);
        assert!(
            numbers
                .poll_next(&mut Context::from_waker(&waker))
                .is_pending()
        );
        push(&remote, group);
        (
            start,
            threads.recv_timeout(PATIENCE).unwrap(),
            remote,
            numbers,
        )
    });
    let [(start, first, ..), (_, second, ..), (_, third, ..)] = subscribers;
    assert_eq!([second, third], [first; 2]);
    drop((subscribers, waker));
    assert_eq!(
        threads.recv_timeout(PATIENCE),
        Err(RecvTimeoutError::Disconnected)
    );

    // A later subscriber also gets the events of the time in which there was none.
    let local = hosts.hosts[0].client(GroupId(1)).unwrap();
    local.propose(Described(4)).unwrap();
    let mut numbers: Numbers = hosts.client(1).watch(start, Filter::ALL);
    assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [1, 4]);
}
