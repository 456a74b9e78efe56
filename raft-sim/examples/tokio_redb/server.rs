//! Runs a driver on tokio. Channels stand for the network; `raft_core::codec` encodes messages for sockets.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{Bytes, Event, Input, MembershipChange, NodeId, Options, RequestId, Span, Time};
use redb::Database;
use tokio::sync::{mpsc, oneshot};
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout_at};

use crate::driver::{Driver, Step};
use crate::store::Result;

/// The inbox of each node.
pub(crate) type Network = Arc<BTreeMap<NodeId, mpsc::Sender<Message>>>;

pub(crate) enum Message {
    Input(Input),
    Request(Request, oneshot::Sender<usize>),
    Stop,
}

#[derive(Clone)]
pub(crate) enum Request {
    Append(Bytes),
    Length,
    Change(MembershipChange),
}

/// Runs a node until it is stopped, and returns its driver.
pub(crate) async fn serve(
    database: Database,
    network: Network,
    inbox: &mut mpsc::Receiver<Message>,
) -> Result<Driver> {
    let begun = Instant::now();
    let now = || Time(0) + Span::from(begun.elapsed());
    let options = Options {
        // Small limits, so that this short run compacts its log.
        snapshot_log_bytes: 1_000,
        compact_keep_bytes: 0,
        ..Options::default()
    };
    let seed = RandomState::new().hash_one(()).into(); // a new random number at each start
    let mut driver = block_in_place(|| Driver::start(now(), options, database, seed))?;
    let (mut clients, mut requests) = (BTreeMap::<_, oneshot::Sender<usize>>::new(), 0);
    loop {
        // The database blocks, so other tasks move to another thread meanwhile.
        match block_in_place(|| driver.step(now()))? {
            Step::Worked => {}
            Step::Halted(reason) => return Err(reason.into()),
            // A message may be lost, for example if an inbox is full.
            Step::Send(envelope) => {
                if let Some(peer) = network.get(&envelope.to.node) {
                    peer.try_send(Message::Input(Input::Receive(envelope.into())))
                        .ok();
                }
            }
            Step::Answer(request, answer) => {
                if let Some((client, answer)) = clients.remove(&request).zip(answer) {
                    client.send(answer).ok();
                }
            }
            Step::Idle => {
                let deadline = driver
                    .replica
                    .next_deadline()
                    .ok_or("the node has halted")?;
                let deadline = begun + Duration::from_nanos(deadline.0);
                // All messages that have arrived are handled together, so that they share one write.
                let mut messages = Vec::new();
                timeout_at(deadline, inbox.recv_many(&mut messages, 256))
                    .await
                    .ok();
                for message in messages.into_iter().chain([Message::Input(Input::Tick)]) {
                    match message {
                        Message::Input(input) => driver.replica.handle(Event { at: now(), input }),
                        Message::Request(request, client) => {
                            requests += 1;
                            clients.insert(RequestId(requests), client);
                            submit(&mut driver, now(), RequestId(requests), request);
                        }
                        Message::Stop => return Ok(driver),
                    }
                }
            }
        }
    }
}

fn submit(driver: &mut Driver, at: Time, request: RequestId, body: Request) {
    match body {
        Request::Append(command) => driver.replica.propose(at, request, &command),
        Request::Length => driver.replica.query(at, request, ()),
        Request::Change(change) => {
            let input = Input::ChangeMembership { request, change };
            driver.replica.handle(Event { at, input });
        }
    }
}
