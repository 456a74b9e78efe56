//! One process of Redis that syncs each write before it replies.

use std::process::Command;

use super::{ANSWER_PATIENCE, Scene, eventually, free_port};
use crate::Failure;
use crate::resp::Client;
use crate::stage::Process;

/// A server with its own data folder.
#[derive(Debug)]
pub(crate) struct Server {
    _process: Process,
    port: u16,
    /// Declared after the process, which writes to the folder, so that it is dropped later.
    _folder: tempfile::TempDir,
}

impl Server {
    /// Starts the server and waits until it replies.
    ///
    /// # Errors
    ///
    /// The process ends, or does not reply for a minute.
    pub(crate) fn start(scene: &Scene) -> Result<Self, Failure> {
        let folder = scene.fresh_folder("redis-")?;
        let port = free_port();
        let mut serve = Command::new("redis-server");
        serve
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args([
                "--appendonly",
                "yes",
                "--appendfsync",
                "always",
                "--save",
                "",
            ])
            .arg("--dir")
            .arg(folder.path());
        let log = folder.path().join("redis.log");
        let mut process = scene.stage.start(&mut serve, log)?;
        eventually(&scene.stage, "an answer of redis-server", || {
            process.check()?;
            let client = Client::connect(port, ANSWER_PATIENCE);
            let answer = client.and_then(|mut client| client.call(&[b"PING"]));
            Ok(answer.ok().filter(|answer| answer == "PONG"))
        })?;
        Ok(Self {
            _process: process,
            port,
            _folder: folder,
        })
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}
