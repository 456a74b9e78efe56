//! Drives one client against servers whose messages a test writes by hand.

use std::collections::BTreeMap;

use bytes::{Buf, BytesMut};
use raft_core::remote::internal::take_frame;
use raft_core::remote::{
    Client, ClientInput, ClientOptions, ClientOutput, LinkError, LinkId, MemberList, Reply, Task,
    TaskError,
};
use raft_core::replica::Position;
use raft_core::{Bytes, ClusterId, GroupId, NodeId, RequestId, Span, Time};
use serde::Serialize;

use super::network::position;

pub(super) const TIMEOUT: Span = Span::from_millis(10_000);
pub(super) const OWN: ClusterId = ClusterId(1);
pub(super) const OTHER: ClusterId = ClusterId(2);

/// The kinds of answers.
pub(super) const REPLY: u8 = 0;
pub(super) const REGISTERED: u8 = 1;
pub(super) const NOT_DONE: u8 = 2;
pub(super) const NOT_HERE: u8 = 3;

/// The kind of a request that names its group, and the length of that group and its cluster.
const IN_GROUP: u8 = 6;
const GROUP_BYTES: usize = 24;

/// The address of node `n` is `dbn`.
pub(super) struct Script {
    pub(super) client: Client,
    /// The address of each link that the client has asked for, in order.
    pub(super) dialed: Vec<String>,
    /// The links that the client has closed.
    closed: Vec<LinkId>,
    pub(super) results: BTreeMap<RequestId, Result<Reply, TaskError>>,
    /// The limit in the welcomes for requests without an answer.
    pub(super) requests_max: u32,
    /// The cluster with which hosts answer the client's questions for that of a group. Without one,
    /// the test gets these questions.
    pub(super) group_cluster: Option<ClusterId>,
    /// The latest link to each address.
    links: BTreeMap<String, LinkId>,
    now: Time,
    /// Whether received bytes are followed by more before the next drain.
    is_batching: bool,
}

/// A request as its server receives it.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) kind: Kind,
    is_for_group: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Register,
    Command,
    Query,
    End,
    Position,
    Events,
    Roster,
    Order,
    /// A withdrawal, or with the id 0 a ping.
    Withdraw,
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).expect("it has an encoding")
}

fn address(node: u64) -> String {
    format!("db{node}")
}

/// Returns the members of a cluster that has a leader and the nodes 1 and 2.
pub(super) fn roster(cluster: ClusterId) -> MemberList {
    let mut roster = MemberList::default();
    roster.cluster = cluster;
    roster.is_current = true;
    for member in [1, 2] {
        roster.members.push((NodeId(member), Some(address(member))));
    }
    roster
}

impl Request {
    fn decode(mut body: Bytes) -> Self {
        let id = body.get_u64_le();
        let is_for_group = body[0] == IN_GROUP;
        if is_for_group {
            body.advance(1 + GROUP_BYTES);
        }
        let kind = match body[..] {
            [0] => Kind::Register,
            [1, ..] => Kind::Command,
            [2, ..] | [4, 0, ..] => Kind::Query,
            [3, ..] => Kind::End,
            [4, 2] => Kind::Position,
            [4, 3, ..] => Kind::Events,
            [4, 4, ..] => Kind::Roster,
            [4, 5, ..] => Kind::Order,
            [5, ..] => Kind::Withdraw,
            _ => panic!("no test expects the request {body:?}"),
        };
        Self {
            id,
            kind,
            is_for_group,
        }
    }
}

impl Script {
    /// Creates a client that is given the addresses of the first `given` nodes.
    pub(super) fn new(given: u64) -> Self {
        Self::with(given, |_| {})
    }

    pub(super) fn with(given: u64, adjust: impl FnOnce(&mut ClientOptions)) -> Self {
        let mut options = ClientOptions::new((1..=given).map(address));
        adjust(&mut options);
        Self {
            client: Client::new(options, 0).expect("the options are valid"),
            dialed: Vec::new(),
            closed: Vec::new(),
            results: BTreeMap::new(),
            requests_max: 100,
            group_cluster: Some(OWN),
            links: BTreeMap::new(),
            now: Time(0),
            is_batching: false,
        }
    }

    pub(super) fn ask(&mut self, group: Option<u64>, task: Task) -> RequestId {
        let request = self.client.ask(self.now, group.map(GroupId), task, TIMEOUT);
        self.drain();
        request
    }

    /// Lets this time pass in one step.
    pub(super) fn pass(&mut self, span: Span) {
        self.now = self.now + span;
        self.handle(ClientInput::Tick);
    }

    pub(super) fn close(&mut self) {
        self.client.close();
        self.drain();
    }

    /// Accepts the link to a host, whose hello names this group.
    pub(super) fn welcome_to_host(&mut self, node: u64, group: u64) {
        self.welcome(
            node,
            node,
            &MemberList::default(),
            Some(GroupId(group)),
            Some(OWN),
        );
    }

    /// Lets the host `id` accept the link to the address of `node`, whose hello names group 0.
    pub(super) fn welcome_as(&mut self, node: u64, id: u64, cluster: Option<ClusterId>) {
        self.welcome(node, id, &MemberList::default(), Some(GroupId(0)), cluster);
    }

    /// Accepts the link to a server, whose cluster has a leader and the nodes 1 and 2.
    pub(super) fn welcome_to_server(&mut self, node: u64, cluster: ClusterId) {
        self.welcome(node, node, &roster(cluster), None, None);
    }

    /// Lets a host send the client ports of these hosts.
    pub(super) fn name_hosts(&mut self, node: u64, hosts: &[u64]) {
        let ports = Vec::from_iter(hosts.iter().map(|host| (NodeId(*host), address(*host))));
        self.answer(node, 0, REPLY, &encode(&ports));
    }

    /// Lets a host accept the link whose hello names group 0, and tell in the same bytes of the
    /// `hosts`: it does not reach the `unreached`, and lacks the ports of the `unnamed`.
    pub(super) fn welcome_with_links(
        &mut self,
        node: u64,
        hosts: &[u64],
        unreached: &[u64],
        unnamed: &[u64],
    ) {
        self.is_batching = true;
        self.welcome_as(node, node, Some(OWN));
        self.is_batching = false;
        self.report_links(node, hosts, unreached, unnamed);
    }

    /// Lets a host tell of its links, as after [`Script::welcome_with_links`].
    pub(super) fn report_links(
        &mut self,
        node: u64,
        hosts: &[u64],
        unreached: &[u64],
        unnamed: &[u64],
    ) {
        let named = hosts.iter().filter(|host| !unnamed.contains(host));
        let ports = Vec::from_iter(named.map(|host| (*host, address(*host))));
        let reached = hosts.len() - 1 - unreached.len();
        self.answer(
            node,
            0,
            REPLY,
            &encode(&(ports, reached, unreached, unnamed)),
        );
    }

    /// Fails the link to a node, whether it is open or not.
    pub(super) fn fail(&mut self, node: u64) {
        let error = LinkError::Failed("down".into());
        self.handle(ClientInput::Closed(self.link(node), error));
    }

    /// Returns whether the client has closed its latest link to a node.
    pub(super) fn has_closed(&self, node: u64) -> bool {
        self.closed.contains(&self.link(node))
    }

    /// Takes the output for a node, and returns its requests apart from the polls for the members.
    pub(super) fn requests(&mut self, node: u64) -> Vec<Request> {
        let mut requests = self.requests_and_polls(node);
        requests.retain(|request| request.kind != Kind::Roster);
        requests
    }

    /// Takes the output for a node, and returns all of its requests.
    pub(super) fn requests_and_polls(&mut self, node: u64) -> Vec<Request> {
        let mut output = self.take_output(node);
        let mut requests = Vec::new();
        let mut has_answered = false;
        while let Some(body) = take_frame(&mut output, u64::MAX).expect("the frame is valid") {
            let request = Request::decode(body);
            if let Some(reply) = self.reply_to_question(&request) {
                self.answer(node, request.id, REPLY, &reply);
                has_answered = true;
            } else {
                requests.push(request);
            }
        }
        if has_answered {
            requests.extend(self.requests_and_polls(node));
        }
        requests
    }

    /// Returns the reply to a request if that asks for the cluster of a group.
    fn reply_to_question(&self, request: &Request) -> Option<Vec<u8>> {
        let cluster = self.group_cluster.filter(|_| request.is_for_group)?;
        if request.kind == Kind::Roster {
            return Some(encode(&roster(cluster)));
        }
        let found = Position {
            cluster,
            ..position(1)
        };
        (request.kind == Kind::Position).then(|| encode(&found))
    }

    /// Checks that a node gets exactly one request, of this kind, and returns its id.
    #[track_caller]
    pub(super) fn receive(&mut self, node: u64, kind: Kind) -> u64 {
        let requests = self.requests(node);
        let kinds = Vec::from_iter(requests.iter().map(|request| request.kind));
        assert_eq!(kinds, [kind]);
        requests[0].id
    }

    pub(super) fn answer(&mut self, node: u64, id: u64, kind: u8, fields: &[u8]) {
        self.send(node, &[&id.to_le_bytes()[..], &[kind], fields].concat());
    }

    fn welcome(
        &mut self,
        node: u64,
        id: u64,
        roster: &MemberList,
        group: Option<GroupId>,
        host_cluster: Option<ClusterId>,
    ) {
        self.handle(ClientInput::Connected(self.link(node), Bytes::new()));
        assert!(!self.take_output(node).is_empty(), "there is no hello");

        // The magic, the version, and the code for an accepted client.
        let mut body = b"raft-cli".to_vec();
        body.extend([1, 0, 5, 0, 0]);
        let bytes_max = u64::MAX;
        body.extend(bytes_max.to_le_bytes());
        body.extend(self.requests_max.to_le_bytes());
        body.extend(encode(&(NodeId(id), roster, group, bytes_max)));
        body.extend(host_cluster.iter().flat_map(encode));
        self.send(node, &body);
    }

    fn link(&self, node: u64) -> LinkId {
        let link = self.links.get(&address(node));
        *link.expect("the client has asked for a link to this node")
    }

    fn take_output(&mut self, node: u64) -> BytesMut {
        let link = self.link(node);
        let output = BytesMut::from(self.client.unsent(link));
        self.handle(ClientInput::Written(link, output.len()));
        output
    }

    fn send(&mut self, node: u64, body: &[u8]) {
        let length = u32::try_from(body.len()).expect("the body is short");
        let mut frame = length.to_le_bytes().to_vec();
        frame.extend(crc32fast::hash(body).to_le_bytes());
        frame.extend(body);
        self.handle(ClientInput::Received(self.link(node), &frame));
    }

    fn handle(&mut self, input: ClientInput<'_>) {
        let is_batched = self.is_batching && matches!(input, ClientInput::Received(..));
        self.client.handle(self.now, input);
        if !is_batched {
            self.drain();
        }
    }

    fn drain(&mut self) {
        let mut outputs = Vec::new();
        self.client.drain(&mut outputs);
        for output in outputs {
            if let ClientOutput::Connect(link, address) = output {
                self.dialed.push(address.clone());
                self.links.insert(address, link);
            } else if let ClientOutput::Done(request, result) = output {
                self.results.insert(request, result);
            } else if let ClientOutput::Close(link) = output {
                self.closed.push(link);
            }
        }
    }
}
