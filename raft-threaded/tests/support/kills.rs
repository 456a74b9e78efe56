//! Stops that hand no leadership over and finish no request, as in a crash.

use raft_threaded::{Host, Server};

use super::SendMachine;

pub fn kill<S: SendMachine>(server: Server<S>) {
    assert!(!server.is_stopped(), "{:?}", server.wait());
    drop(server);
}

pub fn kill_host<S: SendMachine>(host: Host<S>) {
    assert!(!host.is_stopped(), "{:?}", host.wait());
    drop(host);
}
