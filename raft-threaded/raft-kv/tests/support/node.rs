//! One process of `raft-kv`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use raft_core::Span;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::client::{Client, Value};
use super::short::{is_short, short_segment_bytes};
use super::{LONG_ELECTION_TIMEOUT, RAFT_KV, SMALL_PAGES, eventually, free_port};

/// One node, running or not.
#[derive(Debug)]
pub struct Node {
    pub id: u64,
    pub data: PathBuf,
    pub peer: u16,
    pub client: u16,
    /// The IP address of both ports. Tests always connect to 127.0.0.1.
    pub listens_on: &'static str,
    /// `None` stands for the default of `raft-kv`. A flag takes precedence.
    pub election_timeout: Option<Span>,
    /// `None` stands for the default of `raft-kv`.
    pub segment_bytes: Option<u64>,
    /// Additional flags of `serve`.
    pub flags: Vec<String>,
    /// An environment variable for the process, and its value.
    pub variable: Option<(&'static str, &'static str)>,
    /// The `raft-kv` to run: the one under test by default.
    pub program: PathBuf,
    /// A command that gets the program and its flags as further arguments, and becomes it.
    pub launcher: Vec<String>,
    child: Option<Child>,
}

impl Node {
    pub fn new(folder: &Path, id: u64) -> Self {
        Self {
            id,
            data: folder.join(format!("node-{id}")),
            peer: free_port(),
            client: free_port(),
            listens_on: "127.0.0.1",
            election_timeout: Some(LONG_ELECTION_TIMEOUT),
            segment_bytes: short_segment_bytes(),
            flags: Vec::new(),
            variable: is_short().then_some(SMALL_PAGES),
            program: RAFT_KV.into(),
            launcher: Vec::new(),
            child: None,
        }
    }

    /// Returns its id and peer address, in the format of `attach`.
    pub fn place(&self) -> String {
        format!("{}=127.0.0.1:{}", self.id, self.peer)
    }

    /// Returns its client address, in the format of `--to`.
    pub fn to(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    /// Limits the process from its next start on, with these arguments of `ulimit`.
    pub fn limit(&mut self, arguments: &str) {
        let script = format!(r#"ulimit {arguments}; exec "$0" "$@""#);
        self.launcher = vec!["sh".to_string(), "-c".to_string(), script];
    }

    fn command(&self) -> Command {
        let Some((launcher, arguments)) = self.launcher.split_first() else {
            return Command::new(&self.program);
        };
        let mut command = Command::new(launcher);
        command.args(arguments).arg(&self.program);
        command
    }

    /// Starts the process. With `--join`, a node without a data folder creates one and waits to be attached.
    pub fn start(&mut self) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.data.with_extension("log"))
            .unwrap();
        let millis = self
            .election_timeout
            .map(|timeout| timeout.0 / Span::from_millis(1).0);
        let child = self
            .command()
            .args(["serve", "--join", "--log=info", "--stop-with-stdin"])
            .arg(format!("--id={}", self.id))
            .arg(format!("--data={}", self.data.display()))
            .arg(format!("--peer-addr={}:{}", self.listens_on, self.peer))
            .arg(format!("--client-addr={}:{}", self.listens_on, self.client))
            .args(millis.map(|millis| format!("--election-timeout-ms={millis}")))
            .args(
                self.segment_bytes
                    .map(|bytes| format!("--segment-bytes={bytes}")),
            )
            .args(&self.flags)
            .envs(self.variable)
            .stdin(Stdio::piped())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
    }

    /// Waits until the node answers clients. It listens earlier, while it still opens its log.
    pub fn wait_until_it_answers(&self) {
        eventually(&format!("an answer of node {}", self.id), || {
            self.status("id")
        });
    }

    /// Asks the node to campaign. If that fails, an election follows after the timeout.
    pub fn campaign(&self) {
        let _ = Client::connect(self.client).and_then(|mut client| client.call(&["RAFT.CAMPAIGN"]));
    }

    /// Returns its log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.data.with_extension("log")).unwrap_or_default()
    }

    /// Kills the process with SIGKILL, if it runs, and does not wait for its end.
    pub fn begin_to_kill(&mut self) {
        if let Some(child) = &mut self.child {
            child.kill().unwrap();
        }
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Stops the process regularly, by closing its standard input.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.stdin.take());
            assert!(child.wait().unwrap().success());
        }
    }

    /// Waits until the process ends without being stopped.
    pub fn end(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it runs");
        eventually("the process to end", || child.try_wait().unwrap())
    }

    /// Returns whether the process has ended without being stopped.
    pub fn has_ended(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_some_and(|child| child.try_wait().unwrap().is_some())
    }

    /// Returns the process id.
    pub fn process(&self) -> u32 {
        self.child.as_ref().expect("it runs").id()
    }

    /// Pauses the process with SIGSTOP. The kernel still accepts data for it.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        // The signal reaches the threads one by one, and the others could still answer a request.
        let process = WaitId::Pid(self.pid());
        waitid(
            process,
            WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::EXITED,
        )
        .unwrap();
    }

    /// Continues the process after [`pause`](Self::pause).
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.process()).unwrap()).unwrap()
    }

    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns a field of its status as text, or `None` if it does not answer.
    pub fn status(&self, field: &str) -> Option<String> {
        let Value::Bulk(Some(json)) = Client::connect(self.client)
            .ok()?
            .call(&["RAFT.STATUS"])
            .ok()?
        else {
            return None;
        };
        let status: serde_json::Value = serde_json::from_slice(&json).unwrap();
        Some(status[field].to_string().replace('"', ""))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
