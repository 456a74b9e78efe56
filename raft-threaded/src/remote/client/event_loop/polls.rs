//! Follows the members of the cluster, and finds a server that has the events for a subscriber.

use std::time::Duration;

use raft_core::replica::{Position, WatchRefusal};
use raft_core::{Bytes, ClusterId, Span};

use super::Driver;
use crate::base::clock::span;
use crate::remote::calls::{Call, WAIT_MAX, encode_events, take};
use crate::remote::client::connection::Cause;
use crate::remote::client::handle::Task;
use crate::remote::protocol::Answer;
use crate::types::retry::Failure;
use crate::types::roster::Roster;

impl Driver {
    /// Polls for other members than those with this checksum, after a pause.
    pub(super) fn follow(&mut self, known: u32, pause: Span) {
        self.is_following = true;
        if !self.is_closing {
            let wait = span(self.options.patience * 5).min(WAIT_MAX);
            let task = Task::Call(Call::Roster { known, wait }, Bytes::new());
            let id = self.insert(task, ClusterId::NONE, Duration::MAX, None);
            self.set_due(id, self.now + pause);
        }
    }

    /// Turns the reply to a poll into a failed attempt if the server lacks the events, or may lack the present members.
    pub(super) fn screen(&mut self, server: usize, id: u64, answer: Answer) -> Answer {
        let (Some(ask), Answer::Reply(reply)) = (self.asks.get_mut(&id), &answer) else {
            return answer;
        };
        if ask.task.is_roster()
            && let Some(roster) = take::<Roster>(&mut reply.clone())
            && !roster.is_current
        {
            self.nodes.learn(roster);
            return Answer::Failed(Failure::NotDone, WatchRefusal::CutOff.to_string());
        }
        if matches!(ask.task, Task::Call(Call::Events { .. }, _))
            && let Some(Err(refusal)) = take::<Result<Position, WatchRefusal>>(&mut reply.clone())
        {
            let (nodes, kept) = &mut ask.gap;
            nodes.extend(self.nodes[server].id);
            // An address from the options may belong to another cluster by now.
            if kept.is_none() || matches!(refusal, WatchRefusal::Behind { .. }) {
                *kept = Some(reply.clone());
            }
            let failure = if self.nodes.are_all(nodes) {
                Failure::Refused
            } else {
                Failure::NotHere
            };
            return Answer::Failed(failure, refusal.to_string());
        }
        answer
    }

    /// Notes for the polls that wait for a server that it belongs to another cluster, for example after a restore.
    pub(super) fn note_other_cluster(&mut self, server: usize, cluster: ClusterId) {
        for id in &self.nodes[server].queue {
            if let Some(ask) = self.asks.get_mut(id).filter(|_| cluster != ClusterId::NONE)
                && let Task::Call(Call::Events { after, .. }, _) = ask.task
            {
                let start = Position { cluster, ..after };
                let refusal = WatchRefusal::OtherCluster { after, start };
                ask.gap.1.get_or_insert(encode_events(&Err(refusal)));
            }
        }
    }

    /// Learns the members from a reply, and polls again. After a refusal by all servers, the reply is empty.
    pub(super) fn roster_arrived(&mut self, mut reply: Bytes) {
        let checksum = crc32fast::hash(&reply);
        let Some(roster) = take(&mut reply) else {
            return self.follow(0, span(self.options.patience));
        };
        self.nodes.learn(roster);
        // Connections that earlier attempts have left occupy places at their servers.
        for server in 0..self.nodes.len() {
            if server != self.server && self.nodes[server].is_unused() {
                self.disconnect(server, &Cause::Silence);
            }
        }
        self.follow(checksum, Span(0));
    }
}
