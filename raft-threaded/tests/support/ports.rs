//! Ports that no other test uses, in this process or in another one.
//!
//! A test chooses a port before its server listens, and keeps it while the server is down. So a
//! process claims blocks of TCP ports, by binding the UDP port with the first number of each. That
//! works across users and checkouts, and the claims end with the process.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{LazyLock, Mutex};

use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};

/// All ports lie below the ephemeral ones, so that no outgoing connection takes them.
const FIRST: u16 = 10_000;
const BLOCKS: u16 = 220;
const BLOCK_PORTS: u16 = 100;
const PORTS: u16 = BLOCKS * BLOCK_PORTS;

struct Ports {
    /// The distance of the next candidate from [`FIRST`].
    next: u16,
    /// The claims of this process, by the first port of their block.
    claims: BTreeMap<u16, UdpSocket>,
}

/// Returns a port that was free a moment ago.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of so many consecutive ports that were free a moment ago.
pub fn free_ports(count: u16) -> u16 {
    static OWN: LazyLock<Mutex<Ports>> = LazyLock::new(|| Mutex::new(Ports::new()));
    let mut own = OWN.lock().unwrap();
    let found = (0..PORTS).find_map(|_| own.take(count));
    found.expect("no ports are free")
}

impl Ports {
    fn new() -> Self {
        allow_many_sockets();
        // The servers of a run that has just ended may still dial their peers, so begin elsewhere.
        let block = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
        Self {
            next: block * BLOCK_PORTS,
            claims: BTreeMap::new(),
        }
    }

    /// Passes the next candidates. Returns the first one if all of them can be used.
    fn take(&mut self, count: u16) -> Option<u16> {
        let first = FIRST + self.next;
        self.next = (self.next + count) % PORTS;
        let are_usable = (first..first + count).all(|port| self.claim(port) && is_free(port));
        are_usable.then_some(first)
    }

    /// Claims the block of a port. Returns false if another process has it.
    fn claim(&mut self, port: u16) -> bool {
        let block = port - port % BLOCK_PORTS;
        if let Entry::Vacant(entry) = self.claims.entry(block) {
            let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, block)) else {
                return false;
            };
            entry.insert(socket);
        }
        true
    }
}

/// Raises the soft limit of open files, if the system allows it. It is often 1,024, and several
/// tests open hundreds of connections each.
fn allow_many_sockets() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Returns whether a server can listen on a port.
///
/// The socket of this check never listens. A process that another test starts at the same moment keeps a copy of it until
/// its `exec`, and a copy that listens would make the port busy.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    socket.bind(&address.into()).is_ok()
}
