//! Follows the members of the cluster, and finds a server that has a leader, or the events for a subscriber.
//!
//! A poll is a request that a server keeps until it has news. A roster is one node's list of the members, and is *current* if that node
//! has contact with a leader. Only a client of servers follows the members; its group has the key `None`. A *gap* means that a server
//! lacks the events after the position of a poll. The subscriber gets it as a reply, not as an error.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use super::error::Failed;
use super::servers::Servers;
use super::task::{Kind, Task};
use super::{Ask, Client, Group, Owner, Stage, group_of};
use crate::remote::format::calls::{AdminRequest, Call, MemberList, WAIT_MAX, encode_events, take};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::{Position, WatchRefusal};
use crate::{ClusterId, GroupId, NodeId, RequestId, Span, Time};

/// The multiple of the patience for which a server keeps a poll for the members, and which a search may take.
const POLL_FACTOR: u64 = 5;
/// The checksum in a poll of a client that knows no roster. The server answers at once, because its own checksum differs.
pub(super) const NO_CHECKSUM: u32 = 0;

/// The refusals of servers that lack the events for a poll.
#[derive(Debug)]
pub(super) struct Gap {
    /// The nodes that have refused.
    nodes: BTreeSet<NodeId>,
    /// The result of the poll, unless another node has the events.
    pub(super) reply: Bytes,
    /// The first refusal by a server that the client uses.
    since: Time,
}

impl Client {
    /// Starts a poll for the members after a pause, unless the client is closing. The server answers when the checksum of its roster
    /// differs from `known`, or when the poll's time is over. The poll is retried without a deadline.
    pub(super) fn follow(&mut self, known: u32, pause: Span) {
        if self.is_closing {
            return;
        }
        let wait = self.options.patience.times(POLL_FACTOR).min(WAIT_MAX);
        let id = self.insert(
            None,
            roster_task(known, wait),
            Span(u64::MAX),
            Owner::Members,
        );
        self.set_stage(id, Stage::Paused, self.now + pause);
    }

    /// Learns from the reply to a call, before it becomes the result. Returns an error if the reply counts as a failed attempt: the
    /// server belongs to another cluster, lacks the events, or may lack the present members.
    pub(super) fn screen(
        &mut self,
        server: usize,
        id: RequestId,
        reply: &Bytes,
    ) -> Result<(), Failed> {
        let Some(ask) = self.asks.get_mut(&id) else {
            return Ok(());
        };
        let Kind::Call(call, _) = &ask.kind else {
            return Ok(());
        };
        let group = group_of(&mut self.groups, ask.group);
        // A reply that cannot be decoded passes. Its receiver decodes it again, and handles the error.
        let mut value = reply.clone();
        match call {
            Call::Roster { .. } => {
                if let Some(roster) = take::<MemberList>(&mut value) {
                    return group.screen_roster(server, ask.owner, roster);
                }
            }
            Call::Events { .. } => match take::<Result<Position, WatchRefusal>>(&mut value) {
                Some(Ok(end)) => {
                    self.homes.meet(ask.group, end.cluster);
                    return self.homes.check(ask.group, end.cluster);
                }
                Some(Err(refusal)) => {
                    // A foreign server says nothing about the events of the client's own cluster.
                    if let WatchRefusal::OtherCluster { start, .. } = refusal {
                        self.homes.check(ask.group, start.cluster)?;
                    }
                    let failure = ask.note_gap(&group.servers, server, refusal, self.now);
                    return Err(Failed::refusal(failure, refusal));
                }
                None => {}
            },
            // A server tells its status even if it has left the cluster of the request.
            Call::Order(_, AdminRequest::Status) => {
                if let Some(roster) = take::<MemberList>(&mut value) {
                    return ask.check_cluster(&self.homes, roster.cluster);
                }
            }
            Call::Stale => {
                // A server whose state is old, or of unknown age, may be cut off from its leader.
                if let Some(age) = take::<Option<Span>>(&mut value)
                    && age.is_none_or(|age| age > self.options.patience)
                {
                    let key = ask.group;
                    self.search_for_leader(key);
                }
            }
            Call::Read | Call::Position | Call::Order(..) => {}
        }
        Ok(())
    }

    /// Starts a search for a server that has a leader, which then gets the new requests of the group. Does nothing if a search is
    /// under way or has just ended, or if there is no other server.
    ///
    /// The state of an idle group may be old, too. So its server is asked first, and keeps the reads if it has a leader.
    fn search_for_leader(&mut self, key: Option<GroupId>) {
        let group = group_of(&mut self.groups, key);
        if self.now < group.search_at || group.servers.len() <= 1 {
            return;
        }
        // The end of the search sets the time of the next one.
        group.search_at = Time::NEVER;
        let task = roster_task(NO_CHECKSUM, self.half_patience().min(WAIT_MAX));
        let timeout = self.options.patience.times(POLL_FACTOR);
        self.begin(key, task, timeout, Owner::Search);
    }

    /// Notes for the polls that wait for a link that its server belongs to another cluster, for example after a restore. That gap is
    /// their result unless another server serves them.
    /// Called when a client with `follows_recovery` rejects the welcome on that link.
    pub(super) fn note_other_cluster(&mut self, link: LinkId, cluster: ClusterId) {
        // A server that names no cluster says nothing about the events.
        if cluster == ClusterId::NONE {
            return;
        }
        for channel in self.links[&link].channels.values() {
            for id in &channel.queue {
                if let Some(ask) = self.asks.get_mut(id)
                    && let Kind::Call(Call::Events { after, .. }, _) = ask.kind
                {
                    let start = Position { cluster, ..after };
                    ask.open_gap(WatchRefusal::OtherCluster { after, start });
                }
            }
        }
    }

    /// Learns the members from the reply to a poll, closes idle links, and polls again. After a refusal by all servers, the reply is
    /// empty, and the next poll follows after the patience.
    pub(super) fn roster_arrived(&mut self, mut reply: Bytes) {
        let checksum = crc32fast::hash(&reply);
        let Some(roster) = take(&mut reply) else {
            self.follow(NO_CHECKSUM, self.options.patience);
            return;
        };
        let group = group_of(&mut self.groups, None);
        group.servers.learn(roster);

        // Connections that earlier attempts have left occupy places at their servers. Only the link for new requests stays.
        let kept = group.servers[group.server].link;
        let links = group.servers.iter().filter_map(|server| server.link);
        let unused: Vec<_> = links
            .filter(|link| Some(*link) != kept && self.links[link].is_unused())
            .collect();
        for link in unused {
            self.disconnect(link, &Failed::NOT_SENT);
        }

        self.follow(checksum, Span(0));
    }
}

impl Group {
    /// Checks the roster with which a server has answered a poll of `owner`. Returns an error if the server has no leader, so that the
    /// poll goes on to the next one.
    fn screen_roster(
        &mut self,
        server: usize,
        owner: Owner,
        roster: MemberList,
    ) -> Result<(), Failed> {
        if !roster.is_current {
            // It may still name members that the client does not know, and that have a leader.
            if owner == Owner::Members {
                self.servers.learn(roster);
            }
            return Err(Failed::refusal(Failure::NotDone, WatchRefusal::CutOff));
        }
        if owner == Owner::Search {
            self.server = server;
        }
        Ok(())
    }
}

impl Ask {
    /// Returns whether a round of attempts has ended, and the other members have had their time to fill the gap of a poll. Reading
    /// the state again costs less than waiting for a dead one, which would have few events after its start.
    /// The caller then ends the poll with its gap.
    pub(super) fn has_lasting_gap(&self, patience: Span, now: Time) -> bool {
        let Some(gap) = &self.gap else {
            return false;
        };
        let has_round_ended = self.tried.is_empty();
        has_round_ended && gap.since + patience <= now
    }

    /// Returns the gap of this poll. If it has none yet, it gets one with this refusal as the reply.
    fn open_gap(&mut self, refusal: WatchRefusal) -> &mut Gap {
        let new = || {
            Box::new(Gap {
                nodes: BTreeSet::new(),
                reply: encode_events(&Err(refusal)),
                since: Time::NEVER,
            })
        };
        self.gap.get_or_insert_with(new)
    }

    /// Records a server's refusal of a poll. Returns [`Failure::NotHere`] if another server may have the events, and
    /// [`Failure::Refused`] if the gap is final.
    fn note_gap(
        &mut self,
        servers: &Servers,
        server: usize,
        refusal: WatchRefusal,
        now: Time,
    ) -> Failure {
        let gap = self.open_gap(refusal);
        if let Some(node) = servers[server].id {
            gap.nodes.insert(node);
        }
        gap.since = gap.since.min(now);

        // An address from the options may belong to another cluster by now. So a refusal by the poll's own cluster says more, and
        // replaces an earlier one.
        if let WatchRefusal::Behind { after, start } = refusal {
            gap.reply = encode_events(&Err(refusal));
            // Usually `start` is the later position: the server no longer keeps the events.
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

/// Returns a poll that a server answers when the checksum of its roster differs from `known`, or after `wait`.
const fn roster_task(known: u32, wait: Span) -> Task {
    Task::new(Kind::Call(Call::Roster { known, wait }, Bytes::new()))
}
