//! Clients that each use one node and send every kind of write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use crate::support::{Client, Value, eventually, shown};

/// Commands of the writer `{w}` in its round `{n}`, with their replies. A round may be repeated from the beginning with
/// the same replies: `ONCE` is replaced by `RAFT.ONCE` with a session and a sequence.
const ROUND: &str = r#"
    ONCE SET {w}:text {n} -> OK
    ONCE GETSET {w}:text later -> "{n}"
    ONCE SET {w}:text {n} XX GET KEEPTTL -> "later"
    ONCE MSET {w}:one {n} {w}:two {n} -> OK
    ONCE DEL {w}:one {w}:none -> (integer) 1
    ONCE INCR {w}:count -> (integer) {n}
    ONCE APPEND {w}:long . -> (integer) {n}
    ONCE SETNX {w}:new {n} -> (integer) 1
    ONCE EXPIRE {w}:new 1000 -> (integer) 1
    ONCE PERSIST {w}:new -> (integer) 1
    ONCE GETDEL {w}:new -> "{n}"
    ONCE SETEX {w}:ends 1000 {n} -> OK
    ONCE PSETEX {w}:gone 1 {n} -> OK
    WATCH {w}:count -> OK
    MULTI -> OK
    SET {w}:both {n} -> QUEUED
    MGET {w}:both {w}:count -> QUEUED
    EXEC -> [OK ["{n}" "{n}"]]
    GET {w}:both -> "{n}"
    RAFT.READS LEASE -> OK
    MGET {w}:count {w}:new {w}:two -> ["{n}" (nil) "{n}"]
    STRLEN {w}:long -> (integer) {n}
"#;

/// Sends all lines to a node and checks the replies. Returns `None` if it is interrupted.
fn converse(port: u16, lines: &str) -> Option<()> {
    let mut client = Client::connect(port).ok()?;
    for line in lines.lines() {
        let (command, expected) = line.split_once(" -> ").unwrap();
        let reply = client.typed(command).ok()?;
        // A key that shares the version of the watched key was written, which aborts the transaction.
        let is_written = command == "EXEC" && shown(&reply) == "(nil)";
        if reply.says_again() || is_written {
            return None;
        }
        assert_eq!(shown(&reply), expected, "{command}, at port {port}");
    }
    Some(())
}

/// A running client.
pub(crate) struct Writer {
    port: u16,
    rounds: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<String>,
}

impl Writer {
    pub(crate) fn start(port: u16) -> Self {
        let session = eventually("a session", || {
            let reply = Client::connect(port).ok()?.typed("RAFT.SESSION").ok()?;
            (!reply.says_again()).then(|| shown(&reply).replace('"', ""))
        });
        let (rounds, stop) = (
            Arc::new(AtomicU64::new(0)),
            Arc::new(AtomicBool::new(false)),
        );
        let (done, stopped) = (Arc::clone(&rounds), Arc::clone(&stop));
        let work = move || {
            loop {
                let round = done.load(Ordering::Relaxed) + 1;
                let lines = lines(port, round, &session);
                eventually("a round of writes", || converse(port, &lines));
                done.store(round, Ordering::Relaxed);
                if stopped.load(Ordering::Relaxed) {
                    return lines;
                }
            }
        };
        let thread = thread::Builder::new().spawn(work).unwrap();
        Self {
            port,
            rounds,
            stop,
            thread,
        }
    }

    /// Returns the number of finished rounds.
    pub(crate) fn rounds(&self) -> u64 {
        let failed = self.thread.is_finished();
        assert!(!failed, "the writer at port {} has failed", self.port);
        self.rounds.load(Ordering::Relaxed)
    }

    /// Stops the client, and checks that all nodes give the same replies to its last round.
    pub(crate) fn stop(self, ports: &[u16]) {
        self.stop.store(true, Ordering::Relaxed);
        let lines = self.thread.join().expect("no writer fails");
        for port in ports {
            eventually("the same answers", || converse(*port, &lines));
        }
        // Keys expire through an entry of the log, on all nodes.
        let gone = format!("EXISTS {}:gone", self.port);
        eventually("a key to end", || {
            let reply = Client::connect(ports[0]).ok()?.typed(&gone).ok()?;
            (reply == Value::Integer(0)).then_some(())
        });
    }
}

fn lines(writer: u16, round: u64, session: &str) -> String {
    let writes = ROUND.matches("ONCE").count() as u64;
    let lowest = round * writes;
    let lines = ROUND.trim().lines().zip(lowest..).map(|(line, sequence)| {
        let once = format!("RAFT.ONCE {session} {sequence} LOWEST {lowest}");
        let line = line.trim().replace("ONCE", &once);
        let line = line.replace("{w}", &writer.to_string());
        line.replace("{n}", &round.to_string())
    });
    lines.collect::<Vec<_>>().join("\n")
}
