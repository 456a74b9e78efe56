//! Remote clients that share a port, on slow links and in virtual time.

use raft_core::remote::{
    Absence, Access, Backend, Client, ClientInput, ClientOptions, ClientOutput, LinkId, MemberList,
    Port, PortInput, PortOptions, PortOutput, Reply, Response, Subscriber, Task,
};
use raft_core::replica::{Emitted, EventLog, Filter, Position, WatchRefusal};
use raft_core::{Bytes, ClusterId, Consistency, GroupId, Index, NodeId, RequestId, Span, Time};

const REPLY_BYTES: usize = 200 << 10;
const MEMORY_BYTES: usize = 4 << 20;
/// A link carries this much to its client in each step.
const STEP_BYTES: usize = 50 << 10;
const STEP: Span = Span::from_millis(5);
const START: Position = Position {
    cluster: ClusterId(1),
    group: GroupId(0),
    index: Index(1),
    events: u32::MAX,
};

struct Events(EventLog);

impl Backend for Events {
    fn access(&self, _: &[u8]) -> Access {
        Access::Open
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        let mut roster = MemberList::default();
        roster.cluster = START.cluster;
        roster.is_current = true;
        Ok(Some(roster))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Ok(read(&self.0))
    }
}

/// A port that answers each query with a large reply.
struct Server {
    port: Port,
    events: Events,
    now: Time,
}

struct Reader {
    client: Client,
    /// The ids of its link at the client and at the port.
    link: Option<(LinkId, LinkId)>,
}

impl Reader {
    fn with_queries(count: usize, now: Time) -> Self {
        let client = Client::new(ClientOptions::new(["db1:7200"]), 1).expect("valid options");
        let mut reader = Self { client, link: None };
        (0..count).for_each(|_| reader.query(now));
        reader
    }

    fn query(&mut self, now: Time) {
        self.ask(now, Task::query(Consistency::Linearizable, &()));
    }

    fn ask(&mut self, now: Time, task: Task) -> RequestId {
        self.client.ask(now, None, task, Span::from_millis(60_000))
    }
}

impl Server {
    fn new() -> Self {
        let mut options = PortOptions::new(NodeId(1));
        options.request_bytes_max = 1 << 10;
        options.memory_bytes_max = MEMORY_BYTES;
        Self {
            port: Port::new(options),
            events: Events(EventLog::new(START)),
            now: Time(0),
        }
    }

    /// Serves a reader for one step, and returns its replies.
    fn step(&mut self, reader: &mut Reader) -> Vec<(RequestId, Reply)> {
        self.now = self.now + STEP;
        let mut outputs = Vec::new();
        let mut replies = Vec::new();
        reader.client.drain(&mut outputs);
        for output in outputs {
            if let ClientOutput::Connect(near, _) = output {
                assert!(reader.link.is_none(), "the link has ended");
                reader.link = Some((near, self.port.accept(self.now)));
                reader
                    .client
                    .handle(self.now, ClientInput::Connected(near, Bytes::new()));
            } else if let ClientOutput::Done(request, result) = output {
                replies.push((request, result.expect("no request fails")));
            }
        }
        let (near, far) = reader.link.expect("a client with requests connects");
        self.exchange(&mut reader.client, near, far);
        replies
    }

    fn exchange(&mut self, client: &mut Client, near: LinkId, far: LinkId) {
        let now = self.now;
        let port = &mut self.port;
        let count = client.unsent(near).len().min(port.readable(far));
        port.handle(now, PortInput::Received(far, &client.unsent(near)[..count]));
        client.handle(now, ClientInput::Written(near, count));
        let mut outputs = Vec::new();
        port.drain(&mut self.events, &mut outputs);
        for output in outputs {
            if let PortOutput::Work(work) = output {
                let response = Response::value(&(), &vec![0; REPLY_BYTES]);
                port.handle(now, PortInput::Done(work.id(), response));
            }
        }
        let unsent = port.unsent(far).len();
        assert!(unsent <= MEMORY_BYTES, "{unsent} bytes wait for one client");
        let count = unsent.min(STEP_BYTES);
        client.handle(now, ClientInput::Received(near, &port.unsent(far)[..count]));
        port.handle(now, PortInput::Written(far, count));
    }
}

/// The first burst of a client's reads took 187 MiB of 16, and the port served no other client meanwhile.
#[test]
fn a_burst_of_reads_leaves_memory_for_other_clients() {
    let mut server = Server::new();
    let mut greedy = Reader::with_queries(1_000, server.now);
    let replies: usize = (0..50).map(|_| server.step(&mut greedy).len()).sum();
    assert!(replies >= 10, "{replies} replies");
    let mut other = Reader::with_queries(1, server.now);
    assert!((0..10).any(|_| !server.step(&mut other).is_empty()));
}

/// The subscriber was told that there is no news for as long as its client read large replies.
#[test]
fn events_arrive_beside_large_replies() {
    const QUERIES: usize = 28;
    let mut server = Server::new();
    let mut reader = Reader::with_queries(QUERIES, server.now);
    let mut subscriber = Subscriber::new(START, Filter::ALL);
    let poll = reader.ask(server.now, subscriber.poll());
    for step in 0..2 * QUERIES * REPLY_BYTES / STEP_BYTES {
        if step == 50 {
            let position = Position {
                index: Index(2),
                ..START
            };
            let event = Emitted {
                position,
                key: "lock".into(),
                value: "free".into(),
            };
            server.events.0.extend([event], position);
            server.port.handle(server.now, PortInput::Changed(None));
        }
        for (request, reply) in server.step(&mut reader) {
            if request == poll {
                let batch = subscriber.advance(reply).unwrap().unwrap();
                return assert_eq!(batch.events.len(), 1);
            }
            reader.query(server.now);
        }
    }
    panic!("later queries were answered before the poll");
}
