//! A client that was given the addresses of two clusters.

use std::collections::BTreeMap;

use raft_core::remote::{
    Absence, Access, Backend, Client, ClientInput, ClientOptions, ClientOutput, Failure, LinkId,
    Port, PortInput, PortOptions, PortOutput, Response, Roster, Task,
};
use raft_core::replica::{EventLog, Position, Serde, WatchRefusal};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Span, Time};

use super::network::position;

const STEP: Span = Span::from_millis(10);

/// The replica of a cluster of one.
struct Member {
    roster: Roster,
    /// Whether the port knows the roster.
    is_known: bool,
}

impl Backend for Member {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<Roster>, Absence> {
        Ok(self.is_known.then(|| self.roster.clone()))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        _: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Err(WatchRefusal::NoEvents)
    }
}

/// A server that answers reads if it has a leader, and refuses all writes for the moment.
struct Server {
    port: Port,
    member: Member,
    hellos: u32,
    writes: u32,
}

impl Server {
    fn new(number: u64, has_leader: bool, is_known: bool) -> Self {
        let mut roster = Roster::default();
        roster.cluster = ClusterId(number.into());
        roster.is_current = has_leader;
        roster.members = vec![(NodeId(number), None)];
        Self {
            port: Port::new(PortOptions::new(NodeId(number))),
            member: Member { roster, is_known },
            hellos: 0,
            writes: 0,
        }
    }

    fn step(&mut self, now: Time) {
        let mut outputs = Vec::new();
        self.port.handle(now, PortInput::Tick);
        self.port.drain(&mut self.member, &mut outputs);
        for output in outputs {
            let PortOutput::Work(work) = output else {
                continue;
            };
            self.writes += u32::from(work.is_write());
            let Roster {
                cluster,
                is_current,
                ..
            } = self.member.roster;
            let response = if is_current && !work.is_write() {
                let position = Position {
                    cluster,
                    ..position(1)
                };
                Response::value(&position, &[])
            } else {
                Response::failed(Failure::NotDone, "not now")
            };
            self.port.handle(now, PortInput::Done(work.id(), response));
        }
    }
}

/// Sends a command for ten seconds. The client's own cluster has no leader. Returns the server of the other cluster, whose port
/// learns its roster after its first welcome if `learns_roster`, and otherwise never.
fn other_server_after_a_command(learns_roster: bool) -> Server {
    let mut servers = [Server::new(1, false, true), Server::new(2, true, false)];
    let mut client = Client::new(ClientOptions::new(["0", "1"].map(String::from)), 0).unwrap();
    let mut links: BTreeMap<LinkId, (usize, LinkId)> = BTreeMap::new();
    let mut now = Time(0);
    client.ask(now, None, Task::command(&Serde(1)), STEP.times(1_000));

    for _ in 0..1_000 {
        now = now + STEP;
        let mut outputs = Vec::new();
        client.handle(now, ClientInput::Tick);
        client.drain(&mut outputs);
        for output in outputs {
            if let ClientOutput::Connect(near, address) = output {
                let place: usize = address.parse().unwrap();
                links.insert(near, (place, servers[place].port.accept(now)));
                servers[place].hellos += 1;
                client.handle(now, ClientInput::Connected(near, Bytes::new()));
            } else if let ClientOutput::Close(near) = output {
                let (place, far) = links.remove(&near).unwrap();
                servers[place].port.handle(now, PortInput::Closed(far));
            }
        }
        for (&near, &(place, far)) in &links {
            let server = &mut servers[place];
            let sent = client.unsent(near).to_vec();
            client.handle(now, ClientInput::Written(near, sent.len()));
            if !sent.is_empty() {
                server.port.handle(now, PortInput::Received(far, &sent));
            }
            server.step(now);
            let answer = server.port.unsent(far).to_vec();
            if !answer.is_empty() {
                server
                    .port
                    .handle(now, PortInput::Written(far, answer.len()));
                client.handle(now, ClientInput::Received(near, &answer));
                server.member.is_known |= learns_roster;
            }
        }
    }
    let [_, other] = servers;
    other
}

/// A port that was just opened names no cluster in its welcome. The client accepted it, and wrote to the other cluster although a
/// member of its own still answered.
#[test]
fn a_cluster_that_is_named_after_the_welcome_gets_no_command() {
    for learns_roster in [false, true] {
        let other = other_server_after_a_command(learns_roster);
        assert!(
            other.hellos > 0,
            "the client has not tried the other server"
        );
        assert_eq!(other.writes, 0, "learns its roster: {learns_roster}");
    }
}
