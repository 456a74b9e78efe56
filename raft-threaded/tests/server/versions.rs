//! The versions with which clusters of servers begin, and those that they enable by themselves.

use std::path::Path;
use std::thread;
use std::time::Duration;

use raft_threaded::raft_core::replica::{Applied, RequestError, Serde, StateMachine};
use raft_threaded::raft_core::{ClusterId, EntryId, GroupId, NodeId, PeerList};
use raft_threaded::{
    ClientError, Host, HostOptions, ImportOptions, InitialMember, Server, import, init, init_host,
    init_if_empty, restore_backup,
};

use crate::support::{elect, eventually, free_port, server_options};

const WAIT: Duration = Duration::from_secs(60);

/// A command is the version that it needs. The reply is the version that is enabled.
#[derive(Clone, Copy, Default)]
struct Program {
    known: u32,
    automatic: u32,
    holds: bool,
    enabled: u32,
}

impl StateMachine for Program {
    type Command = Serde<u32>;
    type Query = ();
    type Reply = u32;
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<Serde<u32>>) -> u32 {
        self.enabled
    }
    fn query(&self, (): &()) -> u32 {
        self.enabled
    }
    fn image(&self) -> Serde<()> {
        Serde(())
    }
    fn restore(&mut self, _: Serde<()>) {}
    fn commands_version(&self) -> u32 {
        self.known
    }
    fn automatic_version(&self) -> u32 {
        self.automatic
    }
    fn version_of(&self, command: &Serde<u32>) -> u32 {
        command.0
    }
    fn version_agreed(&mut self, _: EntryId, version: u32) {
        self.enabled = version;
    }

    fn encode_reply(_: &u32) -> Option<raft_core::Bytes> {
        None
    }

    fn decode_reply(_: &raft_core::Bytes) -> Option<u32> {
        None
    }
}

fn knowing(known: u32) -> Program {
    Program {
        known,
        ..Program::default()
    }
}

fn automatic(known: u32) -> Program {
    Program {
        automatic: known,
        ..knowing(known)
    }
}

fn holding(program: Program) -> Program {
    Program {
        holds: true,
        ..program
    }
}

fn members(folder: &Path, count: u64) -> Vec<InitialMember> {
    let member = |node| InitialMember {
        node: NodeId(node),
        data: folder.join(format!("node-{node}")),
        address: format!("127.0.0.1:{}", free_port()),
    };
    (1..=count).map(member).collect()
}

fn start(member: &InitialMember, program: Program) -> Server<Program> {
    let mut options = server_options(&member.data, member.address.parse().unwrap());
    options.node.holds_versions = program.holds;
    Server::start(options, program).unwrap()
}

fn enabled(server: &Server<Program>) -> u32 {
    server.client().with_timeout(WAIT).query(()).unwrap()
}

/// A new program refused its own commands until somebody called `agree_version`.
#[test]
fn a_new_cluster_takes_its_latest_commands_at_once_while_a_member_is_silent() {
    let folder = tempfile::tempdir().unwrap();
    let members = members(folder.path(), 3);
    init(&members).unwrap();
    let servers = [0, 1].map(|place| start(&members[place], knowing(2)));
    // This command is sent before the first election.
    let early = servers[1].client().to_async().propose(Serde(2));
    elect(&servers[0]);
    let early = early.wait();
    let is_refused = matches!(
        early,
        Err(ClientError::Request(RequestError::VersionNotAgreed { .. }))
    );
    assert!(!is_refused, "{early:?}");
    for server in &servers {
        assert_eq!(server.client().with_timeout(WAIT).propose(Serde(2)), Ok(2));
    }
}

#[test]
fn a_new_cluster_begins_with_what_its_voters_know_and_allow() {
    for (second, expected) in [(knowing(1), 1), (holding(knowing(2)), 0)] {
        let folder = tempfile::tempdir().unwrap();
        let members = members(folder.path(), 2);
        init(&members).unwrap();
        let first = start(&members[0], knowing(2));
        let second = start(&members[1], second);
        elect(&first);
        assert_eq!(enabled(&second), expected);
    }
}

#[test]
fn a_cluster_from_a_list_begins_with_what_all_listed_nodes_know_and_allow() {
    for (third, expected) in [(knowing(2), 2), (knowing(1), 1), (holding(knowing(2)), 0)] {
        let folder = tempfile::tempdir().unwrap();
        let members = members(folder.path(), 3);
        let listed = members.iter().map(|member| (member.node, &*member.address));
        let list = PeerList::new(listed).form_cluster();
        let mut servers = Vec::new();
        for (member, program) in members.iter().zip([knowing(2), knowing(2), third]) {
            init_if_empty(member.node, &member.data).unwrap();
            let server = start(member, program);
            server.set_peers(list.clone()).unwrap();
            servers.push(server);
        }
        elect(&servers[0]);
        assert_eq!(enabled(&servers[2]), expected);
    }
}

#[test]
fn an_import_begins_with_the_version_of_its_program() {
    for (version_max, expected) in [(None, 2), (Some(1), 1)] {
        let folder = tempfile::tempdir().unwrap();
        let member = members(folder.path(), 1).remove(0);
        let mut options = ImportOptions::default();
        options.version_max = version_max;
        let node = (member.node, member.address.as_str());
        import(&member.data, node, &knowing(2), &options).unwrap();
        let server = start(&member, knowing(2));
        elect(&server);
        assert_eq!(enabled(&server), expected);
    }
}

#[test]
fn a_restore_keeps_the_version_of_the_program_and_enables_an_automatic_one() {
    let folder = tempfile::tempdir().unwrap();
    let members = members(folder.path(), 4);
    init(&members[..1]).unwrap();
    let server = start(&members[0], knowing(1));
    elect(&server);
    let backup = folder.path().join("backup");
    server.client().backup(&backup).unwrap();

    let cases = [
        (knowing(2), 1),
        (automatic(2), 2),
        (holding(automatic(2)), 1),
    ];
    for (member, (program, expected)) in members[1..].iter().zip(cases) {
        restore_backup(&backup, (member.node, &member.address), &member.data).unwrap();
        let restored = start(member, program);
        elect(&restored);
        assert_eq!(enabled(&restored), expected);
    }
}

#[test]
fn a_running_cluster_enables_a_version_by_itself_once_no_member_holds_it() {
    let folder = tempfile::tempdir().unwrap();
    let members = members(folder.path(), 2);
    init(&members).unwrap();
    let old = [0, 1].map(|place| start(&members[place], knowing(1)));
    elect(&old[0]);
    assert_eq!(enabled(&old[1]), 1);
    drop(old);

    let leader = start(&members[0], automatic(2));
    let held = start(&members[1], holding(automatic(2)));
    elect(&leader);
    assert_eq!(enabled(&held), 1);
    let refusal = leader.client().agree_version(2).unwrap_err().to_string();
    assert!(refusal.contains("node 2 did not confirm"), "{refusal}");
    assert_eq!(enabled(&leader), 1);

    drop(held);
    let released = start(&members[1], automatic(2));
    elect(&leader);
    eventually("the agreement", || (enabled(&released) == 2).then_some(()));
}

/// Regression: the import took the versions before its host had heard the other one.
#[test]
fn an_import_right_after_a_start_obeys_the_hold_of_another_host() {
    let folder = tempfile::tempdir().unwrap();
    let members = members(folder.path(), 2);
    let start_host = |member: &InitialMember, program: Program| {
        init_host(member.node, ClusterId(1), &member.data).unwrap();
        let hosts = members.iter().map(|host| (host.node, host.address.clone()));
        let listen = member.address.parse().unwrap();
        let mut options = HostOptions::new(member.data.clone(), listen, hosts);
        options.log.segment_bytes = 1 << 20;
        options.node.holds_versions = program.holds;
        Host::start(options, move |_| Some(program)).unwrap()
    };

    let (group, program) = (GroupId(1), automatic(2));
    let first = start_host(&members[0], program);
    let _holder = thread::scope(|scope| {
        let import = scope.spawn(|| first.import(group, program, &ImportOptions::default()));
        let holder = start_host(&members[1], holding(program));
        import.join().unwrap().unwrap();
        holder
    });
    let client = || first.client(group).unwrap().with_timeout(WAIT);
    assert_eq!(client().propose(Serde(0)), Ok(0));
}
