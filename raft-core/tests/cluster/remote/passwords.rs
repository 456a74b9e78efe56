//! Who gets the password of a client, when another cluster takes over an address.

use std::cell::Cell;

use raft_core::remote::{
    Absence, Access, AdminRequest, Backend, Client, ClientInput, ClientOptions, ClientOutput,
    LinkError, MemberList, Port, PortInput, PortOptions, PortOutput, Response, Task,
};
use raft_core::replica::{EventLog, Position, WatchRefusal};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Span, Time};

use super::network::position;
use super::script::{OTHER, OWN};

const PASSWORD: &[u8] = b"sesame";
const STEP: Span = Span::from_millis(20);
const TIMEOUT: Span = Span::from_millis(1_000);
/// The place of the minor version in the frame of a hello or welcome.
const MINOR_AT: usize = 18;

/// The server or host at the client's only address.
#[derive(Clone, Copy)]
struct Node {
    cluster: ClusterId,
    /// Whether it speaks format 1.5, and so takes a question for a hello.
    is_old: bool,
    /// Whether only administrators need a password.
    is_open: bool,
    is_starting: bool,
}

/// What a node has seen of one request.
#[derive(Debug, Default, PartialEq, Eq)]
struct Visit {
    connections: u32,
    questions: u32,
    has_password: bool,
}

struct Checks {
    node: Node,
    has_password: Cell<bool>,
}

struct User {
    client: Client,
    group: Option<GroupId>,
    now: Time,
}

impl Node {
    const fn of(cluster: ClusterId) -> Self {
        Self {
            cluster,
            is_old: false,
            is_open: false,
            is_starting: false,
        }
    }

    const fn old(cluster: ClusterId) -> Self {
        Self {
            is_old: true,
            ..Self::of(cluster)
        }
    }
}

impl Backend for Checks {
    fn access(&self, password: &[u8]) -> Access {
        if password == PASSWORD {
            self.has_password.set(true);
            Access::Admin
        } else if self.node.is_open {
            Access::Open
        } else {
            Access::Denied
        }
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        let mut roster = MemberList::default();
        roster.cluster = self.node.cluster;
        Ok((!self.node.is_starting).then_some(roster))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        _: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Err(WatchRefusal::CutOff)
    }
}

/// Returns the place of the last byte of a question, if these bytes are one.
fn question_in(bytes: &[u8]) -> Option<usize> {
    let has_no_password = bytes.get(MINOR_AT + 2..MINOR_AT + 4)? == [0, 0];
    (bytes[8..].starts_with(b"raft-cli") && has_no_password).then(|| bytes.len() - 1)
}

/// Sets a byte in the first frame, and corrects its checksum.
fn patch(bytes: &mut [u8], place: usize, value: u8) {
    bytes[place] = value;
    let length = u32::from_le_bytes(*bytes.first_chunk().unwrap()) as usize;
    let checksum = crc32fast::hash(&bytes[8..8 + length]);
    bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
}

impl User {
    /// Returns a client of servers, and one of hosts.
    fn both() -> [Self; 2] {
        [None, Some(GroupId(1))].map(|group| {
            let mut options = ClientOptions::new(["db1"]);
            options.follows_members = false;
            Self {
                client: Client::new(options, 0).unwrap(),
                group,
                now: Time(0),
            }
        })
    }

    /// Makes a request, and then cuts the connection. Returns the text of the error, if any.
    fn visit(&mut self, node: Node) -> (Option<String>, Visit) {
        self.visit_for(node, Task::position())
    }

    fn visit_for(&mut self, node: Node, task: Task) -> (Option<String>, Visit) {
        let mut options = PortOptions::new(NodeId(1));
        options.host_cluster = self.group.map(|_| node.cluster);
        let mut port = Port::new(options);
        let mut checks = Checks {
            node,
            has_password: Cell::new(false),
        };
        let mut visit = Visit::default();
        let mut link = None;
        let client = &mut self.client;
        client.ask(self.now, self.group, task, TIMEOUT);
        loop {
            self.now = self.now + STEP;
            let now = self.now;
            let mut outputs = Vec::new();
            client.handle(now, ClientInput::Tick);
            client.drain(&mut outputs);
            for output in outputs {
                if let ClientOutput::Connect(near, _) = output {
                    visit.connections += 1;
                    link = Some((near, port.accept(now)));
                    client.handle(now, ClientInput::Connected(near, Bytes::from(PASSWORD)));
                } else if let ClientOutput::Done(_, result) = output {
                    let (near, _) = link.unwrap();
                    client.handle(now, ClientInput::Closed(near, LinkError::Ended));
                    visit.has_password = checks.has_password.get();
                    return (result.err().map(|error| error.to_string()), visit);
                }
            }

            let (near, far) = link.unwrap();
            let mut sent = client.unsent(near).to_vec();
            client.handle(now, ClientInput::Written(near, sent.len()));
            if let Some(flag) = question_in(&sent) {
                visit.questions += 1;
                patch(&mut sent, flag, u8::from(!node.is_old));
            }
            port.handle(now, PortInput::Received(far, &sent));
            answer_work(&mut port, &mut checks, now);
            let mut answer = port.unsent(far).to_vec();
            port.handle(now, PortInput::Written(far, answer.len()));
            if node.is_old && answer.get(8..16) == Some(b"raft-cli") {
                patch(&mut answer, MINOR_AT, 5);
            }
            client.handle(now, ClientInput::Received(near, &answer));
        }
    }

    #[track_caller]
    fn check_served(&mut self, node: Node, connections: u32, questions: u32) {
        let expected = Visit {
            connections,
            questions,
            has_password: true,
        };
        assert_eq!(self.visit(node), (None, expected), "{:?}", self.group);
    }

    #[track_caller]
    fn check_withholds(&mut self, node: Node, cause: &str) {
        let (error, visit) = self.visit(node);
        assert!(!visit.has_password, "{:?}", self.group);
        let error = error.unwrap();
        assert!(error.contains(cause), "{error}");
    }
}

/// Answers each request with a position.
fn answer_work(port: &mut Port, checks: &mut Checks, now: Time) {
    let position = Position {
        cluster: checks.node.cluster,
        ..position(1)
    };
    let mut outputs = Vec::new();
    port.drain(checks, &mut outputs);
    for output in outputs {
        if let PortOutput::Work(work) = output {
            let response = Response::value(&position, &[]);
            port.handle(now, PortInput::Done(work.id(), response));
        }
    }
}

/// Regression: the client noticed the other cluster only after that had got its password.
#[test]
fn another_cluster_gets_no_password_and_the_first_connection_needs_no_question() {
    for mut user in User::both() {
        user.check_served(Node::of(OWN), 1, 0);
        user.check_withholds(Node::of(OTHER), &format!("found one of cluster {OTHER}"));
        user.check_served(Node::of(OWN), 1, 1);
    }
}

#[test]
fn a_server_that_cannot_name_its_cluster_yet_gets_no_password() {
    let [mut user, _] = User::both();
    user.check_served(Node::of(OWN), 1, 0);
    let starting = Node {
        is_starting: true,
        ..Node::of(OTHER)
    };
    user.check_withholds(starting, "the server is starting");
}

/// An administrator has to reach a node that waits to be attached.
#[test]
fn a_server_without_a_cluster_gets_the_password_only_for_an_admin_request() {
    let [mut user, _] = User::both();
    user.check_served(Node::of(OWN), 1, 0);
    let empty = Node::of(ClusterId::NONE);
    user.check_withholds(empty, "the node is in no cluster yet");
    let status = Task::order(None, AdminRequest::Status);
    assert!(user.visit_for(empty, status).1.has_password);
}

/// Such a node counts each question as a refused client, which raises an alert.
#[test]
fn a_node_of_the_last_release_is_used_and_not_asked_again() {
    for is_open in [false, true] {
        let old = Node {
            is_open,
            ..Node::old(OWN)
        };
        for mut user in User::both() {
            user.check_served(Node::of(OWN), 1, 0);
            user.check_served(old, 2, 1);
            user.check_served(old, 1, 0);
            user.check_served(Node::of(OWN), 1, 0);
            user.check_served(Node::of(OWN), 1, 1);
        }
    }
}

#[test]
fn an_open_node_of_the_last_release_in_another_cluster_gets_no_password() {
    let other = Node {
        is_open: true,
        ..Node::old(OTHER)
    };
    for mut user in User::both() {
        user.check_served(Node::of(OWN), 1, 0);
        user.check_withholds(other, &format!("found one of cluster {OTHER}"));
    }
}
