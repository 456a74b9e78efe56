//! Mistakes in a `Front`. The example `line_protocol` and `raft-kv` are correct ones.

use std::io;
use std::task::Waker;

use raft_core::replica::Serde;
use raft_core::{NodeId, RequestId};
use raft_threaded::front::mio::Registry;
use raft_threaded::front::mio::event::Event;
use raft_threaded::front::{Answer, Front, Request, RequestIds};
use raft_threaded::net::{Acceptor, Endpoint};
use raft_threaded::{
    ClientError, InitialMember, Password, Server, ServerOptions, ServerStatus, StartError,
    StopError, init,
};
use tempfile::TempDir;

use crate::support::{Counter, eventually};

/// A front without sockets.
#[derive(Default)]
struct Stub {
    password: Option<Password>,
    /// The id with which it sends one command, instead of one from the server.
    invented_id: Option<RequestId>,
    never_ends_writing: bool,
}

impl Front<Counter> for Stub {
    fn password(&self) -> Option<&Password> {
        self.password.as_ref()
    }

    fn start(&mut self, _: &Registry, _: Acceptor, _: &Waker) -> io::Result<()> {
        Ok(())
    }

    fn on_ready(&mut self, _: &Event, _: &Registry) {}

    fn take_requests(
        &mut self,
        _: &mut RequestIds,
        _: Option<&Counter>,
        _: &dyn Fn() -> ServerStatus,
        requests: &mut Vec<(RequestId, Request<Counter>)>,
    ) {
        if let Some(id) = self.invented_id.take() {
            requests.push((id, Request::Propose(Serde(1))));
        }
    }

    fn answer(&mut self, _: RequestId, _: Result<Answer<(u64, u64)>, ClientError>) {}

    fn flush(&mut self, _: &Registry) -> bool {
        self.never_ends_writing
    }
}

fn options(folder: &TempDir) -> ServerOptions {
    let data = folder.path().join("node-1");
    let any_port = "127.0.0.1:0";
    init(&[InitialMember {
        node: NodeId(1),
        data: data.clone(),
        address: any_port.into(),
    }])
    .unwrap();
    ServerOptions::new(data, any_port.parse().unwrap())
}

/// Regression: a front that counted its own ids got the replies of clients in the process.
#[test]
fn an_id_that_the_server_has_not_issued_stops_it() {
    let folder = tempfile::tempdir().unwrap();
    let front = Stub {
        invented_id: Some(RequestId(1)),
        ..Stub::default()
    };
    let server = Server::start_with_front(options(&folder), Counter::default(), front).unwrap();
    eventually("the stop", || server.is_stopped().then_some(()));
    assert!(matches!(server.wait(), Err(StopError::Panicked { .. })));
}

/// Regression: `shutdown` never returned.
#[test]
fn a_front_that_always_has_more_to_write_does_not_prevent_a_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let front = Stub {
        never_ends_writing: true,
        ..Stub::default()
    };
    let server = Server::start_with_front(options(&folder), Counter::default(), front).unwrap();
    server.shutdown().unwrap();
}

#[cfg(feature = "tls")]
#[test]
fn a_front_whose_password_is_the_secret_is_refused() {
    use crate::support::SECRETS;

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    std::fs::write(&file, SECRETS[0]).unwrap();
    let mut options = options(&folder);
    options.secret = Some(raft_threaded::Secret::from_file(&file).unwrap());
    let front = Stub {
        password: Some(Password::from_secret(SECRETS[0]).unwrap()),
        ..Stub::default()
    };
    let started = Server::start_with_front(options, Counter::default(), front);
    assert!(matches!(started, Err(StartError::SecretIsPassword)));
}

#[test]
fn an_endpoint_beyond_loopback_needs_a_password() {
    let bound = Endpoint::new("0.0.0.0:0".parse().unwrap()).listen();
    assert!(matches!(bound, Err(StartError::OpenClientPort { .. })));
}
