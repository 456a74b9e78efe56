//! Follows the members of the cluster, and finds a server that has a leader, or the events for a subscriber.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use super::error::{Cause, Failed};
use super::servers::Servers;
use super::task::{Kind, Task};
use super::{Ask, Client, Owner, Stage, group_of};
use crate::remote::format::calls::{Call, Roster, WAIT_MAX, encode_events, take};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::{Position, WatchRefusal};
use crate::{ClusterId, NodeId, RequestId, Span, Time};

/// The multiple of the patience for which a server keeps a poll for the members, and which a search may take.
const POLL_FACTOR: u64 = 5;

/// The refusals of servers that lack the events for a poll.
#[derive(Debug)]
pub(super) struct Gap {
    nodes: BTreeSet<NodeId>,
    /// The result of the poll, unless another node has the events.
    pub(super) reply: Bytes,
    /// The first refusal by a server that the client uses.
    since: Time,
}

impl Client {
    /// Polls for other members than those with this checksum, after a pause.
    pub(super) fn follow(&mut self, known: u32, pause: Span) {
        if !self.is_closing {
            let wait = self.options.patience.times(POLL_FACTOR).min(WAIT_MAX);
            let id = self.insert(
                None,
                roster_task(known, wait),
                Span(u64::MAX),
                Owner::Members,
            );
            self.set_stage(id, Stage::Paused, self.now + pause);
        }
    }

    /// Learns from a reply. It counts as a failed attempt if the server lacks the events, or may lack the present members.
    pub(super) fn screen(
        &mut self,
        server: usize,
        id: RequestId,
        reply: &Bytes,
    ) -> Result<(), Failed> {
        let half = self.half_patience();
        let Some(ask) = self
            .asks
            .get_mut(&id)
            .filter(|ask| matches!(ask.kind, Kind::Call(..)))
        else {
            return Ok(());
        };
        let group = group_of(&mut self.groups, ask.group);
        let mut value = reply.clone();
        if ask.kind.is_roster()
            && let Some(roster) = take::<Roster>(&mut value)
        {
            if !roster.is_current {
                if ask.owner == Owner::Members {
                    group.servers.learn(roster);
                }
                return Err(Failed(
                    Failure::NotDone,
                    Cause::Refusal(WatchRefusal::CutOff.to_string()),
                ));
            } else if ask.owner == Owner::Search {
                group.server = server;
            }
        } else if let Kind::Call(Call::Events { .. }, _) = ask.kind
            && let Some(Err(refusal)) = take::<Result<Position, _>>(&mut value)
        {
            let failure = ask.note_gap(&group.servers, server, refusal, self.now);
            return Err(Failed(failure, Cause::Refusal(refusal.to_string())));
        } else if let Kind::Call(Call::Stale, _) = ask.kind
            && let Some(age) = take::<Option<Span>>(&mut value)
        {
            // The state of an idle group may be old, too. So its server is asked first, and keeps the reads if it has a leader.
            let is_old = age.is_none_or(|age| age > self.options.patience);
            if is_old && group.search_at <= self.now && group.servers.len() > 1 {
                group.search_at = Time::NEVER;
                let key = ask.group;
                self.begin(
                    key,
                    roster_task(0, half.min(WAIT_MAX)),
                    self.options.patience.times(POLL_FACTOR),
                    Owner::Search,
                );
            }
        }
        Ok(())
    }

    /// Notes for the polls that wait for a link that its server belongs to another cluster, for example after a restore.
    pub(super) fn note_other_cluster(&mut self, link: LinkId, cluster: ClusterId) {
        for id in self.links[&link]
            .channels
            .values()
            .flat_map(|channel| &channel.queue)
        {
            if let Some(ask) = self.asks.get_mut(id).filter(|_| cluster != ClusterId::NONE)
                && let Kind::Call(Call::Events { after, .. }, _) = ask.kind
            {
                let start = Position { cluster, ..after };
                ask.gap_with(WatchRefusal::OtherCluster { after, start });
            }
        }
    }

    /// Learns the members from a reply, and polls again. After a refusal by all servers, the reply is empty.
    pub(super) fn roster_arrived(&mut self, mut reply: Bytes) {
        let checksum = crc32fast::hash(&reply);
        let Some(roster) = take(&mut reply) else {
            return self.follow(0, self.options.patience);
        };
        let group = group_of(&mut self.groups, None);
        group.servers.learn(roster);
        // Connections that earlier attempts have left occupy places at their servers.
        let kept = group.servers[group.server].link;
        let links = group.servers.iter().filter_map(|server| server.link);
        for link in
            Vec::from_iter(links.filter(|link| Some(*link) != kept && self.links[link].is_unused()))
        {
            self.disconnect(link, &Failed(Failure::NotDone, Cause::Silence));
        }
        self.follow(checksum, Span(0));
    }
}

impl Ask {
    /// Returns whether a round of attempts has ended, and the other members have had their time to fill the gap of a poll. Reading
    /// the state again costs less than waiting for a dead one, which would have few events after its start.
    pub(super) fn has_lasting_gap(&self, patience: Span, now: Time) -> bool {
        self.tried.is_empty()
            && self
                .gap
                .as_ref()
                .is_some_and(|gap| gap.since + patience <= now)
    }

    fn gap_with(&mut self, refusal: WatchRefusal) -> &mut Gap {
        let new = || {
            Box::new(Gap {
                nodes: BTreeSet::new(),
                reply: encode_events(&Err(refusal)),
                since: Time::NEVER,
            })
        };
        self.gap.get_or_insert_with(new)
    }

    /// Records a server's refusal of a poll, and returns what it means for the next attempt.
    fn note_gap(
        &mut self,
        servers: &Servers,
        server: usize,
        refusal: WatchRefusal,
        now: Time,
    ) -> Failure {
        let gap = self.gap_with(refusal);
        gap.nodes.extend(servers[server].id);
        gap.since = gap.since.min(now);
        // An address from the options may belong to another cluster by now, so this refusal says more.
        if let WatchRefusal::Behind { after, start } = refusal {
            gap.reply = encode_events(&Err(refusal));
            if after > start {
                // The cluster has lost the position. The next server may have passed it with other events.
                return Failure::Refused;
            }
        }
        if servers.are_all(&gap.nodes) {
            Failure::Refused
        } else {
            Failure::NotHere
        }
    }
}

const fn roster_task(known: u32, wait: Span) -> Task {
    Task::new(Kind::Call(Call::Roster { known, wait }, Bytes::new()))
}
