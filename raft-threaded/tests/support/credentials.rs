//! Checks of files with passwords, keys and certificates.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use raft_core::NodeId;
use raft_threaded::{Password, Server, ServerOptions, TlsOptions, init_joiner};

use super::{Counter, eventually};

/// Reads a password from a file with this text.
pub fn password_in(text: impl AsRef<[u8]>) -> Result<Password, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    Password::from_file(file.path()).map_err(|error| error.to_string())
}

/// Starts a node. Returns why it does not start, or why its peers would refuse it.
pub fn start_with_tls(tls: &TlsOptions) -> Result<(), String> {
    let data = tempfile::tempdir().unwrap();
    init_joiner(NodeId(1), data.path()).unwrap();
    let mut options = ServerOptions::new(data.path(), (Ipv4Addr::LOCALHOST, 0).into());
    options.log.segment_bytes = 64 << 10;
    options.tls = Some(tls.clone());
    let server = Server::start(options, Counter::default()).map_err(|error| error.to_string())?;
    let certificate = eventually("the status", || server.status()?.certificates);
    certificate.refusal.map_or(Ok(()), Err)
}

/// Runs a script in a folder, and returns whether it succeeded. `$PACKAGE` is the tested package.
pub fn shell(folder: &Path, script: &str) -> bool {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(folder);
    command.env("PACKAGE", env!("CARGO_MANIFEST_DIR"));
    let ran = command.output().unwrap();
    eprintln!("{}", String::from_utf8_lossy(&ran.stderr));
    ran.status.success()
}
