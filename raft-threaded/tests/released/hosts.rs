//! Data of two hosts: shared logs that have been cleaned, snapshots, a deleted group, and the backup of a group.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use raft_core::replica::{
    Applied, Command, Described, ReplicatedRequest, Sequence, Serial, SessionId, Simple,
    SimpleMachine,
};
use raft_core::wal::InspectedFile;
use raft_core::{ClusterId, EntryId, GroupId, Index, NodeId, Payload, Term};
use raft_threaded::{AdminError, Client, Force, Host, HostOptions, init_host, inspect_host};
use serde::{Deserialize, Serialize};

use super::support::{eventually, free_port};

pub(super) const HOSTS: [NodeId; 2] = [NodeId(1), NodeId(2)];
pub(super) const CLUSTER: ClusterId = ClusterId(7);
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const BACKUP: &str = "group.backup";

/// It has no snapshot, so its entries survive only because cleaning has copied them.
const COPIED: GroupId = GroupId(1);
/// It fills the log. It has a snapshot, entries after it, an agreement, and sessions.
const BUSY: GroupId = GroupId(2);
/// It was deleted, and its records are still in the log.
const DELETED: GroupId = GroupId(3);
/// The second host has received it as a snapshot, and is a learner.
const ATTACHED: GroupId = GroupId(4);
/// It was deleted and created again. The records of both lives are in the log.
const REUSED: GroupId = GroupId(u64::MAX);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Edit {
    Add(String),
    /// Takes space in the log, and changes nothing.
    Fill {
        padding: String,
    },
}

/// A list of texts. Commands and queries return all of them.
#[derive(Default)]
pub(super) struct Texts(Vec<String>);

impl SimpleMachine for Texts {
    type Command = Edit;
    type Query = ();
    type Reply = Vec<String>;
    type Image = Vec<String>;

    fn apply(&mut self, entry: Applied<Edit>) -> Vec<String> {
        if let Edit::Add(text) = entry.command {
            self.0.push(text);
        }
        self.0.clone()
    }

    fn query(&self, (): &()) -> Vec<String> {
        self.0.clone()
    }

    fn image(&self) -> Vec<String> {
        self.0.clone()
    }

    fn restore(&mut self, image: Vec<String>) {
        self.0 = image;
    }
}

pub(super) type TextHost = Host<Simple<Texts>>;
type TextClient = Client<Simple<Texts>>;

/// Creates the data folders of both hosts.
pub(super) fn init(folder: &Path, cluster: ClusterId) {
    for host in HOSTS {
        init_host(host, cluster, &folder.join(format!("host-{host}"))).unwrap();
    }
}

/// Starts both hosts with small logs. `adjust` can change the options of each.
pub(super) fn start(folder: &Path, adjust: impl Fn(NodeId, &mut HostOptions)) -> [TextHost; 2] {
    let addresses = HOSTS.map(|host| (host, format!("127.0.0.1:{}", free_port())));
    addresses.clone().map(|(host, address)| {
        let data = folder.join(format!("host-{host}"));
        let mut options = HostOptions::new(data, address.parse().unwrap(), addresses.clone());
        options.log.segment_bytes = 32 << 10;
        options.log.log_bytes_max = 256 << 10;
        options.node.compact_keep_bytes = 0;
        adjust(host, &mut options);
        Host::start(options, |_| Some(Simple(Texts::default()))).unwrap()
    })
}

/// Creates a group, and returns its client at the first host.
pub(super) fn create(hosts: &[TextHost; 2], group: GroupId, members: &[NodeId]) -> TextClient {
    eventually("a new group", || hosts[0].create(group, members).ok());
    hosts[0].client(group).unwrap()
}

fn edit(client: &TextClient, edit: Edit) {
    client
        .with_timeout(PATIENCE)
        .propose(Described(edit))
        .unwrap();
}

pub(super) fn add(client: &TextClient, text: &str) {
    edit(client, Edit::Add(text.to_string()));
}

/// Returns the texts of a replica, with all acknowledged writes.
pub(super) fn texts(host: &TextHost, group: GroupId) -> Vec<String> {
    let client = host.client(group).unwrap();
    eventually("a leader", || client.query(Described(())).ok())
}

/// Adds a text in a session, or returns the reply that the session has kept.
fn add_once(client: &TextClient, session: SessionId, sequence: u64, text: &str) -> Vec<String> {
    let serial = Serial {
        session,
        sequence: Sequence(sequence),
        lowest: Sequence(1),
    };
    let command = Described(Edit::Add(text.to_string()));
    eventually("a reply", || {
        client.propose_in(serial, command.clone()).ok()
    })
}

fn snapshot_all(hosts: &[TextHost; 2], group: GroupId) {
    for host in hosts {
        texts(host, group);
        let client = host.client(group).unwrap();
        eventually("a snapshot", || client.snapshot().ok());
    }
}

fn delete_all(hosts: &[TextHost; 2], group: GroupId) {
    for host in hosts {
        host.delete(group, Force::Yes).unwrap();
    }
}

/// Writes to a group until both hosts have copied entries and removed segments.
fn fill_until_cleaned(hosts: &[TextHost; 2], client: &TextClient) {
    eventually("both logs to be cleaned", || {
        let padding = " ".repeat(2_000);
        edit(client, Edit::Fill { padding });
        snapshot_all(hosts, BUSY);
        let has_copied = |host: &TextHost| host.status().unwrap().log_copied_bytes > 0;
        hosts.iter().all(has_copied).then_some(())
    });
}

pub(super) fn write(folder: &Path) {
    init(folder, CLUSTER);
    let hosts = start(folder, |_, _| {});
    let copied = create(&hosts, COPIED, &HOSTS);
    add(&copied, "größer");

    let attached = create(&hosts, ATTACHED, &HOSTS[..1]);
    add(&attached, "in the snapshot");
    attached.snapshot().unwrap();
    eventually("the attachment", || {
        hosts[0].attach(ATTACHED, HOSTS[1]).ok()
    });
    eventually("a learner", || attached.demote(HOSTS[1]).ok());

    let busy = create(&hosts, BUSY, &HOSTS);
    eventually("the agreement", || busy.agree_version(0).ok());
    let session = eventually("a session", || busy.register().ok());
    let SessionId(EntryId { term, index }) = session;
    add(&busy, &format!("{} {}", term.0, index.0));
    add_once(&busy, session, 1, "in the snapshot");
    let deleted = create(&hosts, DELETED, &HOSTS);
    let reused = create(&hosts, REUSED, &HOSTS);
    fill_until_cleaned(&hosts, &busy);
    busy.backup(&folder.join(BACKUP)).unwrap();

    // Everything from here on is still in the log at the end.
    add_once(&busy, session, 2, "in the log");
    add(&attached, "in the log");
    add(&copied, "after the copy");
    add(&deleted, "deleted");
    snapshot_all(&hosts, DELETED);
    delete_all(&hosts, DELETED);
    add(&reused, "first life");
    delete_all(&hosts, REUSED);
    add(&create(&hosts, REUSED, &HOSTS), "second life");
    for group in [COPIED, BUSY, ATTACHED, REUSED] {
        texts(&hosts[1], group);
    }
    for host in hosts {
        host.shutdown().unwrap();
    }
}

/// Checks that a command is written again with the same bytes, because a released host may have to read them.
fn check_bytes(payload: &Payload) {
    if let Payload::Command(request) = payload
        && let Ok(ReplicatedRequest::InSession { command, .. }) = ReplicatedRequest::decode(request)
    {
        let edit = Described::<Edit>::decode(&command).expect("a command");
        assert_eq!(edit.encode(), command, "the bytes of {edit:?}");
    }
}

/// Compares everything in a host's folder with its checksums, and checks that it has what this test is about.
fn verify(data: &Path) {
    let mut segments = Vec::new();
    let mut records = BTreeSet::new();
    let mut snapshots = BTreeSet::new();
    inspect_host(data, |inspected| match inspected.file {
        InspectedFile::Segment(segment) => {
            assert_eq!(segment.damage, None, "{}", segment.file);
            for (record, group) in segment.records.iter().zip(inspected.groups) {
                records.insert((record.kind, group));
                for entry in &record.entries {
                    check_bytes(&entry.payload);
                }
            }
            segments.push(segment.file);
        }
        InspectedFile::Snapshot(snapshot) => {
            assert_eq!(snapshot.damage, None, "{}", snapshot.id);
            snapshots.extend(inspected.groups.into_iter().flatten());
        }
    })
    .unwrap();
    assert!(segments.len() > 1, "expected several segments");
    for record in [
        ("switch", Some(COPIED)),
        ("delete", Some(DELETED)),
        ("open", Some(REUSED)),
    ] {
        assert!(records.contains(&record), "no {record:?} in {records:?}");
    }
    assert_eq!(snapshots, BTreeSet::from([BUSY, ATTACHED]));
}

fn check_members(host: &TextHost) {
    let members = host
        .groups()
        .map(|status| (status.group, status.voters, status.learners));
    let expected = [
        (COPIED, HOSTS.to_vec(), vec![]),
        (BUSY, HOSTS.to_vec(), vec![]),
        (ATTACHED, vec![HOSTS[0]], vec![HOSTS[1]]),
        (REUSED, HOSTS.to_vec(), vec![]),
    ];
    assert_eq!(Vec::from_iter(members), expected, "host {}", host.id());
    assert!(matches!(
        host.client(DELETED),
        Err(AdminError::NoReplica(_))
    ));
}

/// Checks the texts of the busy group, and that its session repeats its replies without executing the commands again.
fn check_session(host: &TextHost) {
    let all = texts(host, BUSY);
    assert_eq!(all[1..], ["in the snapshot", "in the log"]);
    let (term, index) = all[0].split_once(' ').unwrap();
    let session = SessionId(EntryId {
        term: Term(term.parse().unwrap()),
        index: Index(index.parse().unwrap()),
    });
    let client = host.client(BUSY).unwrap();
    assert_eq!(add_once(&client, session, 1, &all[1]), all[..2]);
    assert_eq!(add_once(&client, session, 2, &all[2]), all);
    assert_eq!(texts(host, BUSY), all);
}

fn check_contents(host: &TextHost) {
    check_members(host);
    assert_eq!(texts(host, COPIED), ["größer", "after the copy"]);
    assert_eq!(texts(host, ATTACHED), ["in the snapshot", "in the log"]);
    assert_eq!(texts(host, REUSED), ["second life"]);
    check_session(host);
}

pub(super) fn check(folder: &Path) {
    for host in HOSTS {
        verify(&folder.join(format!("host-{host}")));
    }
    let hosts = start(folder, |_, _| {});
    hosts.iter().for_each(check_contents);

    // This version cleans the segments that it has found, and the next start has only its copies.
    fill_until_cleaned(&hosts, &hosts[0].client(BUSY).unwrap());
    drop(hosts);
    let hosts = start(folder, |_, _| {});
    hosts.iter().for_each(check_contents);

    hosts[0].restore(DELETED, &folder.join(BACKUP)).unwrap();
    assert_eq!(texts(&hosts[0], DELETED), texts(&hosts[0], BUSY)[..2]);
}
