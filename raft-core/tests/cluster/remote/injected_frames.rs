//! Runs a port and a client on arbitrary frames. The fuzz target `client_frames` compiles this file, too.

use bytes::{BufMut, Bytes, BytesMut};
use raft_core::remote::internal::frame;
use raft_core::remote::{
    Absence, Access, Backend, Client, ClientInput, ClientOptions, ClientOutput, Failure, LinkId,
    MemberList, Port, PortInput, PortOptions, PortOutput, Response, Subscriber, Task, WorkId,
};
use raft_core::replica::{EventLog, Filter, Position, WatchRefusal};
use raft_core::{ClusterId, Consistency, GroupId, Index, NodeId, Span, Time};

const TIMEOUT: Span = Span::from_millis(5_000);
const GROUP: GroupId = GroupId(0);
const START: Position = Position {
    cluster: ClusterId(1),
    group: GROUP,
    index: Index(1),
    events: u32::MAX,
};

/// A backend that accepts any password, and has neither members nor events.
struct Idle;

impl Backend for Idle {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        let mut list = MemberList::default();
        list.cluster = START.cluster;
        list.is_current = true;
        Ok(Some(list))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Ok(read(&EventLog::new(START)))
    }
}

/// A client and a port, with the ends of their latest link.
struct Pair {
    now: Time,
    client: Client,
    port: Port,
    /// The client's end of the link.
    near: LinkId,
    /// The port's end of the link.
    far: LinkId,
    /// The work for which the port has no response yet.
    works: Vec<WorkId>,
    /// The number of the client's requests that have not ended.
    open_requests: usize,
}

/// Injects frames made of the bytes between a client and a port.
///
/// # Panics
///
/// If either panics, a request does not end exactly once, or the port keeps memory without clients.
pub(crate) fn inject(bytes: &[u8]) {
    for group in [None, Some(GROUP)] {
        let mut pair = Pair::new(group);
        let mut rest = bytes;
        // Each step takes three bytes, and a body of up to 63 bytes for its frame.
        while let [action, id, length, more @ ..] = rest {
            let length = more.len().min(usize::from(length % 64));
            let body = &more[..length];
            rest = &more[length..];
            // Small ids and kinds meet those of real requests.
            let injected = frame(|out| {
                out.put_u64_le((id % 16).into());
                out.put_u8(id / 16 % 10);
                out.put_slice(body);
            });
            pair.exchange();
            pair.act(*action, &injected);
        }

        pair.now = pair.now + TIMEOUT.times(2);
        pair.exchange();
        assert_eq!(pair.open_requests, 0, "each request ends by its timeout");
        pair.port.handle(pair.now, PortInput::Closed(pair.far));
        assert_eq!((pair.port.clients(), pair.port.memory_bytes()), (0, 0));
    }
}

impl Pair {
    /// Creates a port, and a client that has begun a command, two queries and two polls. With a group, the port is that of a host.
    fn new(group: Option<GroupId>) -> Self {
        let mut options = PortOptions::new(NodeId(1));
        options.host_cluster = group.map(|_| ClusterId(1));
        let mut client =
            Client::new(ClientOptions::new(["a:1"]), 0).expect("the default options are valid");
        let ahead = Position {
            index: Index(2),
            ..START
        };
        let tasks = [
            Task::command(&Bytes::new()),
            Task::query(Consistency::Lease, &()),
            Task::query_stale(&()),
            Subscriber::new(START, Filter::ALL).poll(),
            Subscriber::new(ahead, Filter::ALL).poll(),
        ];
        let open_requests = tasks.len();
        for task in tasks {
            client.ask(Time(0), group, task, TIMEOUT);
        }
        let port = Port::new(options);
        Self {
            now: Time(0),
            client,
            port,
            near: LinkId(0),
            far: LinkId(0),
            works: Vec::new(),
            open_requests,
        }
    }

    /// Takes the step that `action` chooses: either end receives the frame, time passes, or the latest work ends.
    fn act(&mut self, action: u8, injected: &BytesMut) {
        let now = self.now;
        match action % 6 {
            0 => self
                .port
                .handle(now, PortInput::Received(self.far, injected)),
            1 => self
                .client
                .handle(now, ClientInput::Received(self.near, injected)),
            2 => self.now = now + Span::from_millis(8 * u64::from(action)),
            3 => self.end_work(Response::value(&START, &[])),
            4 => self.end_work(Response::failed(Failure::Unknown, "no answer")),
            _ => self.end_work(Response::other_cluster()),
        }
    }

    /// Gives the port the response to its latest work, if it has any.
    fn end_work(&mut self, response: Response) {
        if let Some(work) = self.works.pop() {
            self.port.handle(self.now, PortInput::Done(work, response));
        }
    }

    /// Drains the client and passes its bytes to the port, and then the other way round. A new link replaces the previous one.
    ///
    /// The port needs no tick: each input sets its clock, even one for an unknown link, and the drain runs its timers.
    fn exchange(&mut self) {
        let mut outputs = Vec::new();
        self.client.handle(self.now, ClientInput::Tick);
        self.client.drain(&mut outputs);
        for output in outputs {
            if let ClientOutput::Connect(link, _) = output {
                self.port.handle(self.now, PortInput::Closed(self.far));
                self.near = link;
                self.far = self.port.accept(self.now);
                // `Idle` accepts any password. With one, the client first asks for the cluster.
                let password = Bytes::from_static(b"any");
                self.client
                    .handle(self.now, ClientInput::Connected(link, password));
            }
            if matches!(output, ClientOutput::Done(..)) {
                self.open_requests -= 1;
            }
        }
        let count = self.client.unsent(self.near).len();
        self.port.handle(
            self.now,
            PortInput::Received(self.far, self.client.unsent(self.near)),
        );
        self.client
            .handle(self.now, ClientInput::Written(self.near, count));

        let mut outputs = Vec::new();
        self.port.drain(&mut Idle, &mut outputs);
        for output in outputs {
            if let PortOutput::Work(work) = output {
                self.works.push(work.id());
            }
        }
        let count = self.port.unsent(self.far).len();
        self.client.handle(
            self.now,
            ClientInput::Received(self.near, self.port.unsent(self.far)),
        );
        self.port
            .handle(self.now, PortInput::Written(self.far, count));
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::{Arbitrary, Gen};

    use super::*;

    const SEEDS: u64 = 500;

    #[test]
    fn injected_frames_end_each_request_once_and_leak_no_memory() {
        for seed in 0..SEEDS {
            let choices = &mut Gen::from_size_and_seed(1_500, seed);
            inject(&Vec::<u8>::arbitrary(choices));
        }
    }

    /// Otherwise, the fuzzer would test only the handling of failures.
    #[test]
    fn a_step_can_complete_a_request() {
        let mut pair = Pair::new(None);
        (0..3).for_each(|_| pair.exchange());
        let open_before = pair.open_requests;
        let respond_with_a_value = 3;
        pair.act(respond_with_a_value, &BytesMut::new());
        (0..3).for_each(|_| pair.exchange());
        assert_eq!(pair.open_requests, open_before - 1);
    }
}
