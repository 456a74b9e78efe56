//! Drives a port by its contract, and keeps its outputs for the tests.

use raft_core::remote::{
    Absence, Access, Backend, LinkId, MemberList, Port, PortInput, PortOptions, PortOutput,
    Response, Work,
};
use raft_core::replica::{EventLog, Position, WatchRefusal};
use raft_core::{Bytes, GroupId, NodeId, Span, Time};

use super::super::network::position;
use super::wire::{self, Answer};

/// The position of all replicas, which have no events.
pub(super) const START: Position = position(0);

pub(super) struct Driver {
    pub(super) port: Port,
    pub(super) replicas: Replicas,
    pub(super) now: Time,
    /// All outputs but work.
    pub(super) outputs: Vec<PortOutput>,
    works: Vec<Work>,
}

pub(super) struct Replicas {
    pub(super) roster: MemberList,
}

impl Backend for Replicas {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        Ok(Some(self.roster.clone()))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Ok(read(&EventLog::new(START)))
    }
}

impl Driver {
    /// Creates the port of a server, unless the function changes that option.
    pub(super) fn new(change: impl FnOnce(&mut PortOptions)) -> Self {
        let mut options = PortOptions::new(NodeId(1));
        change(&mut options);
        let mut roster = MemberList::default();
        roster.is_current = true;
        Self {
            port: Port::new(options),
            replicas: Replicas { roster },
            now: Time(0),
            outputs: Vec::new(),
            works: Vec::new(),
        }
    }

    /// Connects a client, which reads its welcome.
    pub(super) fn connect(&mut self) -> LinkId {
        let link = self.port.accept(self.now);
        let group = self.port.options().host_cluster.map(|_| 0);
        self.upload(link, &wire::hello(group));
        self.read(link);
        link
    }

    /// Sends a request, which the port has to read completely.
    pub(super) fn send(&mut self, link: LinkId, id: u64, fields: &[u8]) {
        let frame = wire::request(id, fields);
        let left = self.upload(link, &frame).len();
        assert_eq!(left, 0, "the port does not read all of request {id}");
    }

    /// Sends bytes for as long as the port reads them. Returns the rest.
    pub(super) fn upload<'a>(&mut self, link: LinkId, mut bytes: &'a [u8]) -> &'a [u8] {
        loop {
            let count = bytes.len().min(self.port.readable(link));
            if count == 0 {
                return bytes;
            }
            self.handle(PortInput::Received(link, &bytes[..count]));
            bytes = &bytes[count..];
        }
    }

    /// Lets a client read all that waits for it.
    pub(super) fn read(&mut self, link: LinkId) -> Vec<Answer> {
        let stream = Bytes::copy_from_slice(self.port.unsent(link));
        self.handle(PortInput::Written(link, stream.len()));
        wire::answers(stream)
    }

    /// Returns the work that has begun since the last call.
    pub(super) fn take_works(&mut self) -> Vec<Work> {
        std::mem::take(&mut self.works)
    }

    /// Does the same, and expects exactly one.
    pub(super) fn take_work(&mut self) -> Work {
        assert_eq!(self.works.len(), 1, "the number of new works");
        self.works.remove(0)
    }

    /// Ends a work with a reply of this size.
    pub(super) fn reply(&mut self, work: &Work, bytes: usize) {
        let response = Response::value(&(), &vec![0; bytes]);
        self.handle(PortInput::Done(work.id(), response));
    }

    /// Lets time pass. The port gets a tick only at its deadlines.
    pub(super) fn run_for(&mut self, millis: u64) {
        let end = self.now + Span::from_millis(millis);
        while let Some(due) = self.port.next_deadline()
            && due <= end
        {
            self.now = self.now.max(due);
            self.handle(PortInput::Tick);
        }
        self.now = end;
    }

    pub(super) fn handle(&mut self, input: PortInput<'_>) {
        self.port.handle(self.now, input);
        let mut outputs = Vec::new();
        self.port.drain(&mut self.replicas, &mut outputs);
        for output in outputs {
            if let PortOutput::Work(work) = output {
                self.works.push(work);
            } else {
                self.outputs.push(output);
            }
        }
    }
}
