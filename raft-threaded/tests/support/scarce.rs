//! A disk in memory that can be full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use raft_core::replica::Serde;
use raft_core::wal::{Disk, DiskError};
use raft_core::{DiskHealth, NodeId, Span};
use raft_threaded::{MemoryDisk, MemoryFile, Network, Server};

use super::{Counter, LONG_ELECTION_TIMEOUT, add, elect, eventually, leader, network_options};

/// A disk on which no file can be created while it is full. Counts the failed attempts.
#[derive(Clone)]
pub struct Scarce {
    disk: MemoryDisk,
    pub full: Arc<AtomicBool>,
    pub in_vain: Arc<AtomicUsize>,
}

impl Scarce {
    pub fn new(disk: MemoryDisk) -> Self {
        Self {
            disk,
            full: Arc::default(),
            in_vain: Arc::default(),
        }
    }

    /// Fills the disk, and writes until the server notices.
    pub fn fill(&self, server: &Server<Counter>) {
        self.full.store(true, Ordering::SeqCst);
        let mut queue = server.client().queue();
        eventually("a full disk", || {
            for token in 0..500 {
                queue.submit(token, Serde(0)).unwrap();
            }
            while queue.wait().is_some() {}
            (server.status()?.disk == DiskHealth::Full).then_some(())
        });
    }
}

impl Disk for Scarce {
    type File = MemoryFile;

    fn open(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        self.disk.open(name)
    }

    fn create(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        if self.full.load(Ordering::SeqCst) {
            self.in_vain.fetch_add(1, Ordering::SeqCst);
            let name = name.to_string();
            return Err(DiskError::Full { name });
        }
        self.disk.create(name)
    }

    fn length(&mut self, file: &MemoryFile) -> Result<u64, DiskError> {
        self.disk.length(file)
    }

    fn read_at(&mut self, file: &MemoryFile, at: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read_at(file, at, into)
    }

    fn write_at(&mut self, file: &MemoryFile, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.write_at(file, at, bytes)
    }

    fn sync(&mut self, file: &MemoryFile) -> Result<(), DiskError> {
        self.disk.sync(file)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.disk.sync_directory()
    }
}

/// Starts nodes 1 to 3 on disks that can be filled. Returns the disks, the servers and the place of the leader.
pub fn scarce_cluster(network: &Network) -> (Vec<Scarce>, Vec<Server<Counter>>, usize) {
    let mut options = network_options();
    // Few writes need another segment, and writes that no majority can store end soon.
    options.log.segment_bytes = 64 << 10;
    options.node.request_timeout = LONG_ELECTION_TIMEOUT;
    let disks = Network::init(&[1, 2, 3].map(NodeId)).unwrap().into_iter();
    let disks: Vec<Scarce> = disks.map(Scarce::new).collect();
    let servers = disks.iter().map(|disk| {
        let started = network.start(options, disk.clone(), Counter::default());
        started.unwrap()
    });
    let servers: Vec<Server<Counter>> = servers.collect();
    elect(&servers[0]);
    add(&servers[0].client(), 1);
    let leader = leader(&servers);
    (disks, servers, leader)
}

/// Cuts off one follower, so that the leader transfers its leadership to nobody when its disk is full. Returns the place of
/// the other follower.
pub fn lose_follower(network: &Network, servers: &[Server<Counter>], leader: usize) -> usize {
    let silent = servers[(leader + 1) % 3].identity().member.node;
    network.cut_off(silent);
    eventually("the leader to miss the other node", || {
        let status = servers[leader].status()?;
        let member = status.members.iter().find(|member| member.id == silent.0)?;
        let silence = Span::from_millis(member.replication?.silent_ms);
        (silence > LONG_ELECTION_TIMEOUT.times(3)).then_some(())
    });
    (leader + 2) % 3
}
