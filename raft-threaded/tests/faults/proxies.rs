//! Proxies between the nodes, which can cut or delay each direction of a connection.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use raft_core::Identity;
use serde::Deserialize;

use crate::support::{HEADER_BYTES, PREFIX_BYTES, first_frame};

/// The start of the first message on a connection between peers.
#[derive(Deserialize)]
enum Opening {
    Peer { from: Identity },
    WhoAreYou,
}

/// A fault of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// Data arrives with a delay.
    Late(Duration),
    /// Data is lost without an error, as with an unplugged cable.
    Silent,
    /// Connections are closed, and new ones fail.
    Broken,
}

/// Faults of links, by the ids of sender and receiver.
#[derive(Debug, Default)]
struct Troubled {
    links: Mutex<BTreeMap<(u64, u64), Link>>,
    changed: Condvar,
}

impl Troubled {
    fn links(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), Link>> {
        self.links.lock().unwrap()
    }

    /// Waits until data may pass a link. Returns false if the link is broken.
    fn let_pass(&self, link: (u64, u64)) -> bool {
        let silent = |links: &mut BTreeMap<_, _>| links.get(&link) == Some(&Link::Silent);
        let links = self.changed.wait_while(self.links(), silent).unwrap();
        match links.get(&link) {
            Some(Link::Late(late)) => {
                let late = *late;
                drop(links);
                thread::park_timeout(late);
                true
            }
            Some(Link::Broken) => false,
            Some(Link::Silent) | None => true,
        }
    }
}

/// The links of a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links(Arc<Troubled>);

impl Links {
    /// Starts a proxy to a node that listens on `peer`, and returns its port. Clients have the id 0.
    pub(crate) fn door(&self, node: u64, peer: u16) -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let links = self.clone();
        spawn(move || {
            for from in listener.incoming() {
                let links = links.clone();
                spawn(move || links.pass(from?, node, peer));
            }
            Ok(())
        });
        port
    }

    pub(crate) fn set(&self, from: u64, to: u64, link: Link) {
        self.0.links().insert((from, to), link);
        self.0.changed.notify_all();
    }

    pub(crate) fn heal(&self) {
        self.0.links().clear();
        self.0.changed.notify_all();
    }

    fn pass(&self, mut from: TcpStream, node: u64, peer: u16) -> io::Result<()> {
        let first = first_frame(&mut from)?;
        let words = &first[HEADER_BYTES + PREFIX_BYTES..];
        let opening = bincode::serde::decode_from_slice(words, bincode::config::standard());
        let dialer = match opening {
            Ok((Opening::Peer { from }, _)) => from.member.node.0,
            Ok((Opening::WhoAreYou, _)) | Err(_) => 0,
        };
        if !self.0.let_pass((dialer, node)) {
            return Ok(());
        }
        let mut to = TcpStream::connect((Ipv4Addr::LOCALHOST, peer))?;
        to.write_all(&first)?;
        let (answers, asks) = (to.try_clone()?, from.try_clone()?);
        let links = self.clone();
        // Peers only write on connections that they opened. The other side sends only a refusal or its identity.
        spawn(move || links.hand_on(&answers, &asks, (node, dialer)));
        self.hand_on(&from, &to, (dialer, node))
    }

    /// Forwards data in one direction. When it ends, closes both connections.
    fn hand_on(&self, from: &TcpStream, to: &TcpStream, link: (u64, u64)) -> io::Result<()> {
        let ended = self.hand_on_until_end(from, to, link);
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
        ended
    }

    fn hand_on_until_end(
        &self,
        mut from: &TcpStream,
        mut to: &TcpStream,
        link: (u64, u64),
    ) -> io::Result<()> {
        let mut chunk = vec![0; 64 << 10];
        loop {
            let count = from.read(&mut chunk)?;
            if count == 0 || !self.0.let_pass(link) {
                return Ok(());
            }
            to.write_all(&chunk[..count])?;
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a link has a thread for each connection"
)]
fn spawn(work: impl FnOnce() -> io::Result<()> + Send + 'static) {
    // Errors are expected: either side may close the connection at any time.
    thread::spawn(move || drop(work()));
}
