//! Runs routines at the leader, because a follower learns of writes too late to win against them.
//!
//! A follower sends the waiting routines of a connection in one message, once, and no others until all are answered. So
//! they keep their order, and a lost message or answer means `UNKNOWN`. A routine that cannot be sent, or that the leader
//! declines, runs at the follower.
//!
//! Invariant: a follower passes on a reply only after it has applied the entry, so that its stale reads see the writes.

use bytes::Bytes;
use mio::Token;
use raft_core::{Member, Span, Time};
use raft_threaded::front::Peers;

use super::client::{Claim, Forwarded, Origin, Stage, Task};
use super::message::{self, Content};
use super::outcome::Outcome;
use super::{Routines, View};
use crate::execute::Scripts;
use crate::parse::{Item, Routine, Script};
use crate::port::connection::Slot;
use crate::resp::Reply;

/// The maximum size of the routines in a message, and of a reply. Heartbeats wait behind them.
pub(super) const FORWARDED_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the reply to a long routine, for which there may be no time to run again.
pub(super) const LONG_REPLY_BYTES_MAX: usize = 9 << 20;
/// The maximum number of routines in a message.
const FORWARDED_MAX: usize = 1_024;
/// The time for which a follower still waits for the answers of a node that no longer leads.
const FORMER_LEADER_TIME: Span = Span::from_millis(500);

/// Returns the memory that the steps of a transaction take beyond their encoding, in which a key
/// and its value have only a few bytes of overhead.
fn decoded_steps_bytes(routine: &Routine) -> usize {
    let Routine::Batch(batch) = routine else {
        return 0;
    };
    let steps = batch.items.iter().filter_map(Item::step);
    let keys: usize = steps.map(|step| step.keys().len()).sum();
    (keys + batch.watched.0.len()) * size_of::<(Bytes, Bytes)>()
}

impl Routines {
    /// Sends the first routines of a client to the leader; returns whether it did.
    pub(super) fn forward(
        &mut self,
        origin: Origin,
        view: &View<'_>,
        peers: &mut dyn Peers,
    ) -> bool {
        // A node without room could not apply the entries, or has to refuse those that add data.
        let lacks_room = view.room.is_some_and(|room| room.shortage.is_some());
        // A node that still joins would get no reply in time. It refuses the routine instead.
        let is_member = view.configuration.contains(view.own);
        let stays = view.leads() || view.is_disk_full || lacks_room || !is_member;
        let (Origin::Connection(token), Some(leader), false) = (origin, view.leader, stays) else {
            return false;
        };
        let deadline = self.clients[&origin].tasks[0].deadline;
        let mut routines = Vec::new();
        let mut bytes = 0;
        let takes = |task: &Task| {
            let is_own =
                task.reads.is_some() || matches!(*task.routine, Routine::Script(Script::Load(_)));
            if is_own || task.declined_by == Some(leader) || routines.len() == FORWARDED_MAX {
                return false;
            }
            let encoded = message::of_routine(&task.routine).filter(|encoded| {
                bytes += encoded.bytes();
                bytes <= FORWARDED_BYTES_MAX
            });
            encoded.map(|encoded| routines.push(encoded)).is_some()
        };
        let Claim { number, .. } = self.claim(origin, Stage::Forwarded(leader), takes);
        if let Some(client) = self.clients.get_mut(&origin) {
            client.answered = 0;
        }
        // The leader's answer needs time for its way.
        let time = deadline - (view.now + self.part_of_timeout(25));
        let is_any = !routines.is_empty();
        let run = Content::Run {
            time,
            takes_types: true,
            routines,
        };
        is_any && peers.send(leader, &run.encode(token.0 as u64, number))
    }

    /// Handles a message of a peer. One of a later version is ignored, like a lost one.
    pub(crate) fn receive(&mut self, peer: Member, bytes: &[u8], now: Time) {
        let Some((token, number, content)) = Content::decode(bytes) else {
            return;
        };
        let (place, answer) = match content {
            Content::Run {
                time,
                takes_types,
                routines,
            } => {
                let origin = Origin::Peer(Forwarded {
                    peer,
                    token,
                    number,
                    takes_types,
                });
                return self.receive_routines(origin, routines, now + time.min(self.timeout));
            }
            Content::Answer(place, index, reply) => (place, Some((index, Outcome::decode(reply)))),
            Content::Declined(place) => (place, None),
        };
        let Ok(token) = usize::try_from(token) else {
            return;
        };
        let origin = Origin::Connection(Token(token));
        let Some(client) = self.claimed(Claim { origin, number }) else {
            return;
        };
        // After a lost answer, the others are of no use.
        let is_next = client.stage == Stage::Forwarded(peer) && place == client.answered;
        if !is_next || client.answers.len() >= client.claimed {
            return;
        }
        if let Some(answer) = answer {
            client.answers.push_back(answer);
            client.answered += 1;
        } else {
            client.claimed = client.answers.len();
            client.tasks[client.claimed].declined_by = Some(peer);
        }
        self.catching_up.insert(origin);
    }

    /// Starts the routines of a peer, or declines all of them.
    fn receive_routines(&mut self, origin: Origin, encoded: Vec<Reply>, deadline: Time) {
        let has_scripts = cfg!(feature = "scripts") && self.scripts != Scripts::Off;
        let read = |encoded: Reply| {
            let bytes = encoded.bytes() + encoded.values() * size_of::<Bytes>();
            let routine = message::to_routine(encoded, has_scripts)?;
            Some((bytes + decoded_steps_bytes(&routine), routine))
        };
        let routines: Option<Vec<_>> = encoded.into_iter().map(read).collect();
        // Each follower admits what fits its own memory, which together is more than fits here.
        let routines = routines.filter(|routines| {
            let bytes = routines.iter().map(|(bytes, _)| bytes).sum();
            self.admission.admits(bytes)
        });
        let Some(routines) = routines else {
            return self.peer_replies.push((origin, 0, None));
        };
        for (bytes, routine) in routines {
            self.add(origin, (Slot::default(), routine, None), bytes, deadline);
        }
    }

    /// Passes on the answers whose entries are applied, and shortens the wait for those of a former leader.
    pub(super) fn follow_leader(&mut self, view: &View<'_>) {
        for origin in self.catching_up.clone() {
            while let Some(client) = self.clients.get_mut(&origin)
                && let Some((index, _)) = client.answers.front()
                && *index <= view.applied
                && let Some((_, outcome)) = client.answers.pop_front()
            {
                self.answer(origin, outcome);
            }
            match self.clients.get_mut(&origin) {
                Some(client) if client.claimed > 0 => client.renew(view.now + self.timeout),
                Some(_) | None => self.release(origin),
            }
        }
        if core::mem::replace(&mut self.leader, view.leader) == view.leader {
            return;
        }
        let due = view.now + FORMER_LEADER_TIME;
        for client in self.clients.values_mut() {
            if let Stage::Forwarded(leader) = client.stage {
                client.give_up = (Some(leader) != view.leader).then_some(due);
            }
        }
        self.expire_by(due);
    }

    /// Gives back the routines that wait to run, once this node no longer serves their peers.
    pub(super) fn return_waiting(&mut self, view: &View<'_>) {
        if view.leads() && !view.hands_over {
            return;
        }
        let unserved = self
            .ready
            .iter()
            .filter(|(_, origin)| !view.serves(**origin));
        for (place, origin) in Vec::from_iter(unserved.map(|(place, origin)| (*place, *origin))) {
            self.ready.remove(&place);
            self.decline(origin);
        }
    }

    /// Gives the remaining routines of a peer back to it. None of them had an effect.
    pub(super) fn decline(&mut self, origin: Origin) {
        if let Some(client) = self.clients.remove(&origin) {
            for task in &client.tasks {
                self.admission.release(task.counted_bytes);
            }
            self.peer_replies.push((origin, client.answered, None));
        }
    }

    pub(super) fn answer_peers(&mut self, view: &View<'_>, peers: &mut dyn Peers) {
        for (origin, place, reply) in self.peer_replies.drain(..) {
            let Origin::Peer(from) = origin else {
                unreachable!("connections get their replies from the port");
            };
            let reply = if from.takes_types {
                reply
            } else {
                reply.map(Reply::untyped)
            };
            let answer = |reply| Content::Answer(place, view.applied, reply);
            let content = reply.map_or(Content::Declined(place), answer);
            if peers.send(from.peer, &content.encode(from.token, from.number)) {
                peers.share_commit(from.peer);
            }
        }
    }
}
