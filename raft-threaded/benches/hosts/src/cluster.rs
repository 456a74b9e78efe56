//! The processes of a cluster, as the measuring process sees them.
//!
//! Invariant: no process outlives its cluster. A node also ends when its input does.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{self, Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;
use std::{env, io};

use raft_core::ClusterId;
use raft_threaded::{InitialMember, init, init_host};
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::orders::{Kind, Order, Outcome, Plan, Tally, node_id};
use crate::{Result, clock};

pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    /// The nodes that run. They end before the folder is removed.
    nodes: Vec<Process>,
    _folder: TempDir,
}

/// A process that obeys orders.
pub(crate) struct Process {
    child: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Cluster {
    /// Starts nodes in new folders. Hosts have no groups yet.
    pub(crate) fn start(dir: &Path, kind: Kind, nodes: usize, groups: usize) -> Result<Self> {
        let folder = tempfile::tempdir_in(dir)?;
        let listeners = if kind == Kind::Servers { groups } else { 1 };
        let plan = Plan {
            kind,
            nodes,
            groups,
            dir: folder.path().to_owned(),
            addresses: free_addresses(nodes * listeners)?,
        };
        create_folders(&plan)?;
        let mut cluster = Self {
            plan,
            nodes: Vec::new(),
            _folder: folder,
        };
        cluster.start_nodes()?;
        Ok(cluster)
    }

    /// Starts all nodes, and returns the time that the slowest took in its process.
    pub(crate) fn start_nodes(&mut self) -> Result<Duration> {
        for node in 0..self.plan.nodes {
            let (mut process, plan) = (Process::spawn()?, self.plan.clone());
            process.send(&Order::Start { plan, node })?;
            self.nodes.push(process);
        }
        Ok(self.answers()?.into_iter().max().unwrap_or_default())
    }

    /// Creates the groups, and waits until all nodes know that each has the leader of the plan.
    pub(crate) fn elect(&mut self) -> Result<()> {
        self.tell(&Order::Create)?;
        let interval = Duration::from_millis(50);
        clock::wait_until("the leaders are spread evenly", interval, || {
            let wrong: Vec<usize> = self.ask(&Order::Balance)?;
            Ok(wrong.iter().all(|wrong| *wrong == 0))
        })
    }

    /// Gives all nodes an order at the same time, and returns their answers.
    pub(crate) fn ask<T: DeserializeOwned>(&mut self, order: &Order) -> Result<Vec<T>> {
        for node in &mut self.nodes {
            node.send(order)?;
        }
        self.answers()
    }

    pub(crate) fn tell(&mut self, order: &Order) -> Result<()> {
        self.ask::<()>(order).map(drop)
    }

    pub(crate) fn node(&mut self, node: usize) -> &mut Process {
        &mut self.nodes[node]
    }

    /// Ends the load, and checks that all state machines hold the acknowledged commands. Returns the outcome of all nodes.
    pub(crate) fn finish_load(&mut self) -> Result<Outcome> {
        let shares: Vec<Outcome> = self.ask(&Order::Finish)?;
        let acknowledged = |group| shares[self.plan.leader(group)].acknowledged[group];
        let outcome = Outcome {
            acknowledged: (0..self.plan.groups).map(acknowledged).collect(),
            failed: shares.iter().map(|share| share.failed).sum(),
            first_error: shares.into_iter().find_map(|share| share.first_error),
        };
        self.await_applied(&outcome)?;
        Ok(outcome)
    }

    /// Waits until each state machine holds the acknowledged commands. It may hold more only if some failed.
    pub(crate) fn await_applied(&mut self, outcome: &Outcome) -> Result<()> {
        let holds = |(applied, acknowledged): (&Tally, &Tally)| {
            let more = applied.count.checked_sub(acknowledged.count);
            applied == acknowledged || more.is_some_and(|more| (1..=outcome.failed).contains(&more))
        };
        let condition = "all state machines hold exactly the acknowledged commands";
        clock::wait_until(condition, Duration::from_millis(50), || {
            let nodes: Vec<Vec<Tally>> = self.ask(&Order::Applied)?;
            let is_complete = |node: &Vec<Tally>| node.iter().zip(&outcome.acknowledged).all(holds);
            Ok(nodes.iter().all(is_complete))
        })
    }

    /// Sends SIGKILL to a node; those after it move up. Returns its process, because waiting for its end would take time.
    pub(crate) fn kill(&mut self, node: usize) -> Result<Process> {
        let mut process = self.nodes.remove(node);
        process.child.kill()?;
        Ok(process)
    }

    pub(crate) fn kill_all(&mut self) {
        self.nodes.clear();
    }

    fn answers<T: DeserializeOwned>(&mut self) -> Result<Vec<T>> {
        self.nodes.iter_mut().map(Process::answer).collect()
    }
}

impl Process {
    pub(crate) fn spawn() -> Result<Self> {
        let mut child = Command::new(env::current_exe()?)
            .arg("--node")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self {
            orders: child.stdin.take().expect("the input is a pipe"),
            answers: BufReader::new(child.stdout.take().expect("the output is a pipe")),
            child,
        })
    }

    pub(crate) fn ask<T: DeserializeOwned>(&mut self, order: &Order) -> Result<T> {
        self.send(order)?;
        self.answer()
    }

    fn send(&mut self, order: &Order) -> Result<()> {
        let line = serde_json::to_string(order)? + "\n";
        Ok(self.orders.write_all(line.as_bytes())?)
    }

    fn answer<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        if self.answers.read_line(&mut line)? == 0 {
            return Err(format!("a node has ended: {}", self.child.wait()?).into());
        }
        Ok(serde_json::from_str(&line)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Finds free ports on a loopback address that only this program uses, so that no other socket takes them meanwhile.
fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let [low, middle, high, _] = process::id().to_le_bytes();
    let address = Ipv4Addr::new(127, high | 0x80, middle, low);
    let listen = |_| TcpListener::bind((address, 0));
    let listeners: Vec<_> = (0..count).map(listen).collect::<io::Result<_>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}

fn create_folders(plan: &Plan) -> Result<()> {
    match plan.kind {
        Kind::Host => {
            for node in 0..plan.nodes {
                init_host(node_id(node), ClusterId(1), &plan.folder(node))?;
            }
        }
        Kind::Servers => {
            for group in 0..plan.groups {
                let seat = |node| {
                    let (data, address) = plan.server(node, group);
                    InitialMember {
                        node: node_id(node),
                        data,
                        address: address.to_string(),
                    }
                };
                init(&Vec::from_iter((0..plan.nodes).map(seat)))?;
            }
        }
        // The engine creates its folder.
        Kind::Tikv(_) => {}
    }
    Ok(())
}
