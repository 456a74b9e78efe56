//! An upgrade of one node at a time, under load, to a program with a new command and a new field in its state.
//!
//! The stock of a warehouse is replicated on three nodes. The old program can add and remove goods, the new one can also
//! reserve them. The new command is refused until all nodes run the new program and the members agree on it. Until then,
//! each node can return to the old program, even from a snapshot that the new one wrote.
//!
//! ```text
//! cargo run -p raft-threaded --example rolling_upgrade
//! ```

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{Applied, RequestError, Simple, SimpleMachine};
use raft_threaded::{Client, ClientError, MemoryDisk, Network, NetworkOptions, Server};
use serde::{Deserialize, Serialize};

/// The old program.
mod old {
    use super::*;

    #[derive(Clone, Serialize, Deserialize)]
    pub(super) enum Command {
        Add(u64),
        Remove(u64),
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(super) struct Stock {
        goods: u64,
    }

    impl SimpleMachine for Stock {
        type Command = Command;
        type Query = ();
        type Reply = u64;
        type Image = Self;

        fn apply(&mut self, entry: Applied<Command>) -> u64 {
            match entry.command {
                Command::Add(goods) => self.goods += goods,
                Command::Remove(goods) => self.goods = self.goods.saturating_sub(goods),
            }
            self.goods
        }

        fn query(&self, (): &()) -> u64 {
            self.goods
        }

        fn image(&self) -> Self {
            self.clone()
        }

        fn restore(&mut self, image: Self) {
            *self = image;
        }
    }
}

/// The new program. It reads the commands and images of the old one.
mod new {
    use super::*;

    #[derive(Clone, Serialize, Deserialize)]
    pub(super) enum Command {
        Add(u64),
        /// New in version 1. Variants are found by name, so it may stand anywhere.
        Reserve(u64),
        Remove(u64),
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(super) struct Stock {
        /// New in version 1. `default` reads old images. Only `Reserve` fills it, so it is empty until the members agree.
        /// `skip_serializing_if` omits it until then, because the old program refuses an unknown field.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        reservations: Vec<u64>,
        goods: u64,
    }

    impl SimpleMachine for Stock {
        type Command = Command;
        type Query = ();
        type Reply = u64;
        type Image = Self;

        fn commands_version(&self) -> u32 {
            1
        }

        fn version_of(&self, command: &Command) -> u32 {
            match command {
                Command::Add(_) | Command::Remove(_) => 0,
                Command::Reserve(_) => 1,
            }
        }

        fn apply(&mut self, entry: Applied<Command>) -> u64 {
            match entry.command {
                Command::Add(goods) => self.goods += goods,
                Command::Reserve(goods) => self.reservations.push(goods),
                Command::Remove(goods) => self.goods = self.goods.saturating_sub(goods),
            }
            self.query(&())
        }

        /// Returns the goods that are not reserved.
        fn query(&self, (): &()) -> u64 {
            self.goods.saturating_sub(self.reservations.iter().sum())
        }

        fn image(&self) -> Self {
            self.clone()
        }

        fn restore(&mut self, image: Self) {
            *self = image;
        }
    }
}

type Old = Simple<old::Stock>;
type New = Simple<new::Stock>;
type Outcome<T> = Result<T, Box<dyn Error>>;

/// Starts a node, and waits until it has caught up.
fn start<M>(network: &Network, disk: &MemoryDisk) -> Outcome<Server<Simple<M>>>
where
    M: SimpleMachine<Command: Send, Query = (), Reply = u64> + Default + Send + 'static,
{
    let server = network.start(NetworkOptions::default(), disk.clone(), Simple::default())?;
    server.client().query(())?;
    Ok(server)
}

/// Runs `step` while a client sends `commands` again and again. Returns the result and the number of rounds.
fn under_load<M, T>(
    client: Client<Simple<M>>,
    commands: [M::Command; 2],
    step: impl FnOnce() -> Outcome<T>,
) -> Outcome<(T, u64)>
where
    M: SimpleMachine<Command: Clone + Send, Query = (), Reply = u64> + Send + 'static,
{
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(move || {
            let mut rounds = 0;
            while rounds == 0 || !is_done.load(Ordering::Relaxed) {
                for command in &commands {
                    client.propose(command.clone())?;
                }
                rounds += 1;
            }
            Ok::<u64, ClientError>(rounds)
        });
        let result = step();
        is_done.store(true, Ordering::Relaxed);
        let rounds = load.join().map_err(|_| "the client panicked")??;
        Ok((result?, rounds))
    })
}

/// Replaces the program of a node. The new program starts from a snapshot of the previous one.
fn replace<A, B>(
    server: Server<Simple<A>>,
    network: &Network,
    disk: &MemoryDisk,
) -> Outcome<Server<Simple<B>>>
where
    A: SimpleMachine<Command: Send, Query = (), Reply = u64> + Send + 'static,
    B: SimpleMachine<Command: Send, Query = (), Reply = u64> + Default + Send + 'static,
{
    server.client().snapshot()?;
    server.shutdown()?;
    start(network, disk)
}

fn main() -> Outcome<()> {
    let network = Network::new()?;
    let disks = Network::init(&[NodeId(1), NodeId(2), NodeId(3)])?;
    let start_old =
        |disk: &MemoryDisk| network.start(NetworkOptions::default(), disk.clone(), Old::default());
    let (first, second, third) = (
        start_old(&disks[0])?,
        start_old(&disks[1])?,
        start_old(&disks[2])?,
    );
    for server in [&first, &second, &third] {
        server.client().propose(old::Command::Add(10))?;
    }
    println!("all nodes run the old program");

    // Each round of the load adds one to the stock. Its client uses a node that keeps running.
    let load = [old::Command::Add(3), old::Command::Remove(2)];
    let ((first, second), old_rounds) = under_load(third.client(), load, || {
        let first: Server<New> = replace(first, &network, &disks[0])?;
        println!("node 1 runs the new program");
        match first.client().propose(new::Command::Reserve(4)) {
            Err(error @ ClientError::Request(RequestError::VersionNotAgreed { .. })) => {
                println!("  reserving goods: {error}");
            }
            found => return Err(format!("expected a refusal, found {found:?}").into()),
        }
        let refusal = first.client().agree_version(1).err();
        println!("  agreeing: {}", refusal.ok_or("agreed too early")?);

        let first: Server<Old> = replace(first, &network, &disks[0])?;
        println!("node 1 has returned to the old program");
        let first: Server<New> = replace(first, &network, &disks[0])?;
        let second: Server<New> = replace(second, &network, &disks[1])?;
        println!("nodes 1 and 2 run the new program");
        Ok((first, second))
    })?;

    let load = [new::Command::Add(3), new::Command::Remove(2)];
    let (third, new_rounds) = under_load(first.client(), load, || {
        let third: Server<New> = replace(third, &network, &disks[2])?;
        println!("all nodes run the new program");
        while let Err(error) = first.client().agree_version(1) {
            // The leader may be new.
            println!("  agreeing: {error}");
            thread::park_timeout(Duration::from_millis(100));
        }
        first.client().propose(new::Command::Reserve(4))?;
        println!("all members agree on the new command, and 4 goods are reserved");
        Ok(third)
    })?;

    // The new field is in the snapshots now.
    let second: Server<New> = replace(second, &network, &disks[1])?;
    let rounds = old_rounds + new_rounds;
    for server in [&first, &second, &third] {
        let free = server.client().query(())?;
        assert_eq!(free, 30 + rounds - 4, "every command took effect once");
    }
    println!("all nodes have the same stock after {rounds} rounds of load");
    Ok(())
}
