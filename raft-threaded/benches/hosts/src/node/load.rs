//! The load generator of all systems.
//!
//! A client sends its next command from the callback of the last one, so the generator has no thread of its own.
//!
//! Invariant: a command counts only when its reply has arrived and is correct.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_core::Bytes;
use raft_threaded::Client;

use crate::node::machine::{Machine, SharedTally, digest};
use crate::node::{System, tikv};
use crate::orders::{Load, Outcome, Plan};
use crate::{Result, clock};

pub(crate) const COMMAND_BYTES: usize = 128;
/// The usual number of clients on all nodes together.
pub(crate) const CLIENTS: usize = 1_024;

/// The way into one group.
pub(super) enum Entrance {
    Ours(Client<Machine>),
    Tikv(tikv::Handle, usize),
}

impl Entrance {
    /// Sends a command. Calls `done` unless it returns an error.
    pub(super) fn submit(
        &self,
        command: Bytes,
        done: impl FnOnce(Result<u64>) + Send + 'static,
    ) -> Result<()> {
        match self {
            Self::Ours(client) => {
                Ok(client.submit(command, |reply| done(reply.map_err(Into::into)))?)
            }
            Self::Tikv(handle, group) => handle.propose(*group, command, Box::new(done)),
        }
    }
}

/// The clients of one node, which use the active groups that it leads.
pub(super) struct Generator {
    load: Load,
    targets: Vec<Target>,
    clients: usize,
    running: AtomicUsize,
    is_stopped: AtomicBool,
    acknowledged: AtomicU64,
    failed: AtomicU64,
    first_error: OnceLock<String>,
}

struct Target {
    group: usize,
    entrance: Entrance,
    acknowledged: SharedTally,
}

/// A client. It stays with one target, or takes turns among several if there are more targets than clients.
struct Caller {
    generator: Arc<Generator>,
    first_target: usize,
    target: usize,
    commands_left: u64,
    /// The state of a xorshift generator.
    random: u64,
}

impl Generator {
    pub(super) fn start(
        system: &dyn System,
        plan: &Plan,
        node: usize,
        load: Load,
    ) -> Result<Arc<Self>> {
        let target = |group| {
            Ok(Target {
                group,
                entrance: system.entrance(group)?,
                acknowledged: SharedTally::default(),
            })
        };
        let groups = plan.led_by(node).filter(|group| *group < load.active);
        let is_here = |client: &usize| plan.leader(client % load.active) == node;
        let clients: Vec<usize> = (0..load.clients).filter(is_here).collect();
        let generator = Arc::new(Self {
            load,
            targets: groups.map(target).collect::<Result<_>>()?,
            clients: clients.len(),
            running: AtomicUsize::new(clients.len()),
            is_stopped: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            first_error: OnceLock::new(),
        });
        for (place, client) in clients.into_iter().enumerate() {
            let target = place % generator.targets.len();
            let caller = Caller {
                generator: Arc::clone(&generator),
                first_target: target,
                target,
                commands_left: load.commands_each.unwrap_or(u64::MAX),
                random: (client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
            };
            caller.send();
        }
        Ok(generator)
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }

    pub(super) fn finish(&self, groups: usize) -> Result<Outcome> {
        let is_endless = self.load.commands_each.is_none();
        self.is_stopped.store(is_endless, Relaxed);
        let have_ended = || Ok(self.running.load(Acquire) == 0);
        let interval = Duration::from_millis(5);
        clock::wait_until("all commands are answered", interval, have_ended)?;
        let mut acknowledged = vec![Default::default(); groups];
        for target in &self.targets {
            acknowledged[target.group] = target.acknowledged.get();
        }
        Ok(Outcome {
            acknowledged,
            failed: self.failed.load(Relaxed),
            first_error: self.first_error.get().cloned(),
        })
    }

    /// Ends a client whose command failed.
    fn fail(&self, error: String) {
        self.first_error.get_or_init(|| error);
        self.failed.fetch_add(1, Relaxed);
        self.running.fetch_sub(1, Release);
    }
}

impl Caller {
    fn send(mut self) {
        let command = self.command();
        let (generator, target) = (Arc::clone(&self.generator), self.target);
        let expected = digest(&command);
        let done = move |reply| self.replied(expected, reply);
        if let Err(error) = generator.targets[target].entrance.submit(command, done) {
            generator.fail(error.to_string());
        }
    }

    fn replied(mut self, expected: u64, reply: Result<u64>) {
        let generator = &self.generator;
        match reply {
            Ok(digest) => assert_eq!(digest, expected, "the reply is that of another command"),
            Err(error) => return generator.fail(error.to_string()),
        }
        generator.targets[self.target].acknowledged.add(expected);
        generator.acknowledged.fetch_add(1, Relaxed);
        self.commands_left -= 1;
        if self.commands_left == 0 || generator.is_stopped.load(Relaxed) {
            generator.running.fetch_sub(1, Release);
            return;
        }
        self.target = self.next_target();
        self.send();
    }

    fn next_target(&self) -> usize {
        let targets = self.generator.targets.len();
        if self.generator.load.is_random {
            return (self.random >> 32) as usize % targets;
        }
        let next = self.target + self.generator.clients;
        if next < targets {
            next
        } else {
            self.first_target
        }
    }

    /// Returns random bytes, which no system can compress.
    fn command(&mut self) -> Bytes {
        let mut command = vec![0; COMMAND_BYTES];
        for word in command.as_chunks_mut().0 {
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            *word = self.random.to_le_bytes();
        }
        command.into()
    }
}
