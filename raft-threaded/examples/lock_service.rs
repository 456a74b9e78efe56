//! A lock service: each lock has at most one holder, even if a worker crashes or sleeps past its lease.
//!
//! `cargo run -p raft-threaded --example lock_service`
//!
//! Three mechanisms make this safe:
//!
//! - Time is replicated, so all nodes agree when a lock expires.
//! - Workers use sessions. If a reply is lost, the retry returns the same lock.
//! - Each lock has a fencing token that is greater than all earlier ones. The protected resource rejects lower
//!   tokens, because no clock can stop a worker that wrongly believes it still holds the lock.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Deadlines, Described, StateMachine};
use raft_core::{Bytes, EntryId, NodeId, Span};
use raft_threaded::{Client, Network, NetworkOptions};
use serde::{Deserialize, Serialize};

/// A lock with its holder.
#[derive(Clone, Serialize, Deserialize)]
struct Held {
    by: String,
    token: EntryId,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks {
    held: BTreeMap<String, Held>,
    /// When each lock expires.
    deadlines: Deadlines<String>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Acquire {
        lock: String,
        by: String,
        lasts: Span,
    },
    Release {
        lock: String,
        token: EntryId,
    },
}

/// The token of the lock, or the name of its holder.
type Reply = Result<EntryId, String>;

impl StateMachine for Locks {
    type Command = Described<Command>;
    type Query = String;
    type Reply = Reply;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Reply {
        match entry.command.0 {
            Command::Acquire { lock, by, lasts } => {
                if let Some(held) = self.held.get(&lock) {
                    return Err(held.by.clone());
                }
                // Ids are ordered by term first, so they also increase across the restore of a
                // backup. The index alone would go back.
                let token = entry.id;
                self.deadlines.set(lock.clone(), lasts);
                self.held.insert(lock, Held { by, token });
                Ok(token)
            }
            Command::Release { lock, token } => {
                let held = self.held.get(&lock);
                if held.is_none_or(|held| held.token != token) {
                    // The lock had already expired.
                    return Err(held.map_or("nobody".to_string(), |held| held.by.clone()));
                }
                self.deadlines.remove(&lock);
                self.held.remove(&lock);
                Ok(token)
            }
        }
    }

    fn query(&self, lock: &String) -> Reply {
        let held = self.held.get(lock);
        held.map_or(Ok(EntryId::ZERO), |held| Err(held.by.clone()))
    }

    fn next_deadline(&self) -> Option<Span> {
        self.deadlines.next_deadline()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        for lock in self.deadlines.elapsed(clock) {
            self.held.remove(&lock);
        }
    }

    fn encode_reply(reply: &Reply) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<Reply> {
        Described::decode_reply(bytes)
    }

    type Image = Described<Self>;

    fn image(&self) -> Self::Image {
        Described(self.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        *self = image.0;
    }
}

/// The resource that the lock protects, for example a file on another machine. It remembers the highest token.
#[derive(Default)]
struct Printer(Mutex<EntryId>);

impl Printer {
    fn print(&self, token: EntryId, text: &str) {
        // Check the token and print under one mutex, so that no newer holder can print in between.
        let mut newest = self
            .0
            .lock()
            .expect("no thread panics while it holds the mutex");
        if token < *newest {
            println!("  rejected, because there is a newer token: {text}");
            return;
        }
        *newest = token;
        println!("  printed: {text}");
    }
}

/// Retries until the lock is free.
fn acquire(client: &Client<Locks>, by: &str) -> Result<EntryId, Box<dyn Error>> {
    let command = || Command::Acquire {
        lock: "printer".to_string(),
        by: by.to_string(),
        lasts: Span::from_millis(300),
    };
    let mut told = false;
    loop {
        match client.propose(command())? {
            Ok(token) => {
                println!("{by} holds the lock for the printer, with token {token}");
                return Ok(token);
            }
            Err(other) if !told => println!("{by} waits for {other}"),
            Err(_) => {}
        }
        told = true;
        thread::park_timeout(Duration::from_millis(20));
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let network = Network::new()?;
    let mut servers = Vec::new();
    for disk in Network::init(&[1, 2, 3].map(NodeId))? {
        servers.push(network.start(NetworkOptions::default(), disk, Locks::default())?);
    }
    let printer = Printer::default();

    let old = acquire(&servers[0].client(), "ann")?;
    printer.print(old, "ann's first page");
    println!("ann falls asleep");

    // The server that ann used stops, too. The others know about her lock.
    servers.remove(0).shutdown()?;
    let bob = servers[0].client();
    let token = acquire(&bob, "bob")?;
    printer.print(token, "bob's page");

    println!("ann wakes up and does not know that her lock has expired");
    printer.print(old, "ann's second page");

    let lock = "printer".to_string();
    match bob.propose(Command::Release { lock, token })? {
        Ok(_) => println!("bob releases the lock"),
        Err(other) => println!("bob's lock had expired, and {other} holds it"),
    }
    let free = servers[1].client().query("printer")?;
    assert_eq!(free, Ok(EntryId::ZERO), "the lock is free again");
    Ok(())
}
