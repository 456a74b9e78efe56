//! A proxy to a node's peer port that delays messages.

use std::io::{self, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use super::{HEADER_BYTES, Node, PREFIX_BYTES, eventually, first_frame};

/// Length of a request for the node's identity: its kind and the situation of the dialer. A peer sends more, because it
/// identifies itself.
const QUESTION_BYTES: usize = PREFIX_BYTES + 4;

/// Messages that are held back until the gate is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// All messages of peers. Requests for the identity are answered.
    Peers,
    /// Replies to requests for the identity. They arrive late, with the state at the time of the request.
    Answers,
}

#[derive(Debug, Default)]
struct State {
    open: bool,
    answered: bool,
}

/// A proxy that listens on `port` and holds messages back until it is opened.
#[derive(Debug)]
pub struct Gate {
    pub port: u16,
    state: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    opened: Condvar,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn wait(&self) {
        let closed = self.state();
        drop(self.opened.wait_while(closed, |state| !state.open).unwrap());
    }
}

impl Gate {
    pub fn before(node: &Node, held: Held) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(Shared::default());
        let (shared, peer) = (Arc::clone(&state), node.peer);
        spawn(move || {
            for from in listener.incoming() {
                let shared = Arc::clone(&shared);
                spawn(move || let_through(from?, peer, held, &shared));
            }
            Ok(())
        });
        Self { port, state }
    }

    pub fn open(&self) {
        self.state.state().open = true;
        self.state.opened.notify_all();
    }

    /// Waits until the node has answered a request for its identity, even if the gate holds the reply back.
    pub fn wait_until_answered(&self) {
        eventually("a request for the identity", || {
            self.state.state().answered.then_some(())
        });
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a gate has a thread for each connection"
)]
fn spawn(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        // Errors are expected: either side may close the connection at any time.
        let _ = work();
    })
}

fn let_through(mut from: TcpStream, peer: u16, held: Held, gate: &Shared) -> io::Result<()> {
    let first = first_frame(&mut from)?;
    let asks = first.len() == HEADER_BYTES + QUESTION_BYTES;
    if held == Held::Peers && !asks {
        gate.wait();
    }
    let mut to = TcpStream::connect((Ipv4Addr::LOCALHOST, peer))?;
    to.write_all(&first)?;
    if asks {
        let answer = first_frame(&mut to)?;
        gate.state().answered = true;
        if held == Held::Answers {
            gate.wait();
        }
        return from.write_all(&answer);
    }
    pass(from, to)
}

/// Forwards data in both directions until both sides are closed.
fn pass(from: TcpStream, to: TcpStream) -> io::Result<()> {
    let (mut there, mut back) = (to.try_clone()?, from.try_clone()?);
    let answers = spawn(move || {
        io::copy(&mut &to, &mut back)?;
        back.shutdown(Shutdown::Write)
    });
    io::copy(&mut &from, &mut there)?;
    there.shutdown(Shutdown::Write)?;
    drop(answers.join());
    Ok(())
}
