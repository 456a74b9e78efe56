//! `RemoteClient` of one version with the servers of another.

mod program;

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use super::released;
use crate::support::{Authority, Promise, free_port};

/// Runs a check without and with encryption, each time with a new folder and a free address.
fn with_and_without_tls(check: impl Fn(&Path, SocketAddr)) {
    let _promise = Promise(
        "`RemoteClient` of a released version works with the servers of this one, and the other way round. New kinds of \
         requests and answers need a new minor version of the protocol."
            .to_string(),
    );
    for is_encrypted in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        if is_encrypted {
            let (data, names) = (folder.path().join("node-1"), ["raft-node-1", "127.0.0.1"]);
            Authority::new(folder.path(), "ca").certify(&data, &names);
        }
        check(folder.path(), ([127, 0, 0, 1], free_port()).into());
    }
}

fn command(program: &Path, verb: &str, folder: &Path, address: SocketAddr) -> Command {
    let mut command = Command::new(program);
    command.arg(verb).arg(folder).arg(address.to_string());
    command
}

/// Without a released program, this checks that [`program`] itself works.
#[test]
fn remote_clients_work_with_the_servers_of_the_other_version() {
    let Some(released) = released().map(|folder| folder.join("remote")) else {
        return with_and_without_tls(|folder, address| {
            let _server = program::serve(folder, address);
            program::check(folder, address);
        });
    };
    with_and_without_tls(|folder, address| {
        let _server = program::serve(folder, address);
        let status = command(&released, "check", folder, address).status();
        assert!(status.unwrap().success(), "the released client has failed");
    });
    with_and_without_tls(|folder, address| {
        let mut server = command(&released, "serve", folder, address);
        let mut server = server.stdin(Stdio::piped()).spawn().unwrap();
        program::check(folder, address);
        // This closes its standard input.
        assert!(server.wait().unwrap().success());
    });
}
