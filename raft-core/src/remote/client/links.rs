//! Opens and closes the links of a client.
//!
//! The first group that needs a host names itself in the hello. If the welcome has format 1.4, all groups share that link.
//! Otherwise each opens its own.
//!
//! Invariant: a group's server has a link exactly if that link has a channel for the group, and is not silent.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::error::{Cause, Failed};
use super::interface::{ClientOutput, LinkError};
use super::link::Link;
use super::{Client, group_of};
use crate::remote::format::frame::{put_frame, take_frame};
use crate::remote::format::messages::{
    HELLO_BYTES_MAX, Hello, Refusal, Terms, WITHDRAW_MINOR, Welcome, minor_for,
};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::{GroupId, NodeId, RequestId, Span, Time};

/// The number of silent links of a group to one server that are kept for late replies.
const SILENT_MAX: usize = 4;
/// The multiple of the patience for which new requests avoid a host that could not be reached.
const AVOIDED_FOR: u64 = 15;

/// The state of one host, which all groups share.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) address: String,
    /// The id in its last welcome, unless a connection has failed since.
    pub(super) id: Option<NodeId>,
    /// The ports that it has last named.
    pub(super) named: Vec<(NodeId, String)>,
    /// Whether it was learned, and no host names it any more.
    pub(super) is_forgotten: bool,
    shared: Option<LinkId>,
    /// Whether its last answer to a hello had a format before 1.4.
    is_old: bool,
    avoided_until: Time,
}

impl Host {
    pub(super) fn at(address: String) -> Self {
        Self {
            address,
            ..Self::default()
        }
    }

    pub(super) const fn has_link(&self) -> bool {
        self.shared.is_some()
    }
}

impl Client {
    /// Skips the hosts that any group has found dead, and those that have left.
    pub(super) fn avoid_dead_host(&mut self, key: Option<GroupId>) {
        if key.is_some() {
            let group = group_of(&mut self.groups, key);
            let mut hosts = (group.server..self.hosts.len()).chain(0..group.server);
            group.server = hosts
                .find(|host| {
                    !self.hosts[*host].is_forgotten && self.hosts[*host].avoided_until <= self.now
                })
                .unwrap_or(group.server);
        }
    }

    /// Queues a request for a server, and returns the link. Opens one if necessary.
    pub(super) fn enqueue(
        &mut self,
        request: RequestId,
        key: Option<GroupId>,
        server: usize,
    ) -> LinkId {
        let shared = key.and_then(|_| self.hosts[server].shared);
        let known = group_of(&mut self.groups, key).servers[server].link;
        let id = known.or(shared).unwrap_or_else(|| self.open(key, server));
        let link = self.links.get_mut(&id).expect("a server's link exists");
        if known.is_none() {
            let server = &mut group_of(&mut self.groups, key).servers[server];
            server.link = Some(id);
            server.is_unreachable &= link.terms.is_none();
        }
        link.channels.entry(key).or_default().queue.insert(request);
        link.give_turn(key);
        self.sending.insert(id);
        id
    }

    pub(super) fn connected(&mut self, id: LinkId, password: Bytes) {
        if let Some(link) = self.links.get_mut(&id)
            && self.opening.remove(&(link.opens_by, id))
        {
            link.opens_by = self.now + self.options.patience;
            self.opening.insert((link.opens_by, id));
            let hello = Hello {
                minor: minor_for(self.options.minor, link.group),
                password,
                group: link.group,
            };
            put_frame(&mut link.output.bytes, |out| hello.put(out));
            self.sending.insert(id);
        }
    }

    /// Handles the first message of a server, if it has arrived.
    pub(super) fn take_welcome(&mut self, id: LinkId) -> Result<(), Failed> {
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };
        let Some(body) =
            take_frame(&mut link.input, HELLO_BYTES_MAX).map_err(|_| foreign(&link.input))?
        else {
            return Ok(());
        };
        let unfit =
            |refusal: Refusal| Failed(Failure::NotHere, Cause::Refusal(refusal.to_string()));
        match Welcome::decode(body).map_err(unfit)? {
            // An older server ignores the group, and would apply the commands to its own state.
            Welcome::Accepted(terms) if terms.group() != link.group => Err(unfit(Refusal::NoHost)),
            Welcome::Accepted(terms) => {
                self.note_format(id, terms.minor);
                self.accepted(id, terms)
            }
            Welcome::Refused {
                minor,
                failure,
                why,
            } => {
                self.note_format(id, minor);
                Err(Failed(failure, Cause::Refusal(why)))
            }
        }
    }

    pub(super) fn closed(&mut self, id: LinkId, error: LinkError) {
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let failed = match error {
            LinkError::Ended if link.terms.is_none() => foreign(&link.input),
            LinkError::Ended => Failed(
                Failure::NotDone,
                Cause::Broken("the connection was closed".into()),
            ),
            LinkError::TimedOut => Failed(Failure::NotDone, Cause::Silence),
            LinkError::Failed(why) => Failed(Failure::NotDone, Cause::Broken(why)),
            LinkError::Refused(why) => Failed(Failure::NotHere, Cause::Refusal(why)),
        };
        self.disconnect(id, &failed);
    }

    /// Closes a link. The outcome of the requests on it is unknown, and those in its queues fail.
    pub(super) fn disconnect(&mut self, id: LinkId, failed: &Failed) {
        self.leave(id, failed);
        self.remove_link(id);
    }

    /// Leaves a link, but keeps it for late replies: the server may only be slow, and sends a large reply once.
    pub(super) fn leave_silent(&mut self, id: LinkId) {
        self.leave(id, &Failed(Failure::NotDone, Cause::Silence));
        let target = |id| {
            self.links
                .get(id)
                .map(|link| (&link.address, link.group.filter(|_| !link.is_recent())))
        };
        if self
            .silent
            .iter()
            .filter(|other| target(other) == target(&id))
            .count()
            < SILENT_MAX
        {
            self.silent.push(id);
        } else {
            self.remove_link(id);
        }
    }

    /// Closes the silent links for which no request waits.
    pub(super) fn close_unneeded_links(&mut self) {
        for id in core::mem::take(&mut self.silent) {
            let mut attempts = self
                .links
                .get(&id)
                .into_iter()
                .flat_map(|link| link.attempts.values().rev());
            if attempts.any(|attempt| self.asks.contains_key(&attempt.request)) {
                self.silent.push(id);
            } else {
                self.remove_link(id);
            }
        }
    }

    fn open(&mut self, group: Option<GroupId>, server: usize) -> LinkId {
        let id = LinkId(self.next_number());
        let address = group_of(&mut self.groups, group).servers[server]
            .address
            .clone();
        let opens_by = self.now + self.options.patience;
        self.outputs
            .push(ClientOutput::Connect(id, address.clone()));
        self.opening.insert((opens_by, id));
        self.links.insert(
            id,
            Box::new(Link {
                address,
                server,
                group,
                opens_by,
                ..Link::default()
            }),
        );
        if group.is_some() && !self.hosts[server].is_old {
            self.hosts[server].shared = Some(id);
        }
        id
    }

    /// Notes the format of a host, and moves the groups that a new link does not serve to other links.
    fn note_format(&mut self, id: LinkId, minor: u16) {
        let Some(link) = self.links.get(&id).filter(|link| link.group.is_some()) else {
            return;
        };
        let own = link.group;
        let host = &mut self.hosts[link.server];
        host.is_old = minor < WITHDRAW_MINOR;
        host.avoided_until = Time(0);
        let mut moved = Vec::new();
        if host.is_old {
            host.shared.take_if(|shared| *shared == id);
            moved = self.detach(id, |group| group != own);
        } else if *host.shared.get_or_insert(id) != id {
            // The host was upgraded, and another group has found that out first.
            moved = self.detach(id, |_| true);
            self.remove_link(id);
        }
        moved.into_iter().for_each(|request| self.advance(request));
    }

    fn accepted(&mut self, id: LinkId, terms: Terms) -> Result<(), Failed> {
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };
        let cluster = terms.cluster();
        if link.channels.contains_key(&None)
            && let Err(failed) = group_of(&mut self.groups, None)
                .servers
                .check(link.server, cluster)
        {
            self.note_other_cluster(id, cluster);
            return Err(failed);
        }
        for (key, channel) in &mut link.channels {
            let servers = &mut group_of(&mut self.groups, *key).servers;
            servers.note_attempt(link.server, false);
            servers[link.server].id = terms.node();
            channel.cluster = cluster;
        }
        if link.group.is_some() {
            self.hosts[link.server].id = terms.node();
        }
        let follows = link.channels.contains_key(&None) && self.options.follows_members;
        let member = terms.member.clone().filter(|_| follows);
        link.terms = Some(terms);
        self.opening.remove(&(link.opens_by, id));
        if let Some((_, mut roster, _)) = member {
            // It may be incomplete, or older than the reply to the last poll.
            roster.is_current = false;
            let group = group_of(&mut self.groups, None);
            group.servers.learn(roster);
            if !core::mem::replace(&mut group.is_following, true) {
                self.follow(0, Span(0));
            }
        }
        Ok(())
    }

    /// Takes groups off a link, and returns their queued requests.
    fn detach(
        &mut self,
        id: LinkId,
        is_chosen: impl Fn(Option<GroupId>) -> bool,
    ) -> Vec<RequestId> {
        let mut queued = Vec::new();
        if let Some(link) = self.links.get_mut(&id) {
            for (key, channel) in link.channels.iter_mut().filter(|(key, _)| is_chosen(**key)) {
                group_of(&mut self.groups, *key).servers[link.server]
                    .link
                    .take_if(|known| *known == id);
                queued.extend(core::mem::take(&mut channel.queue));
            }
            link.channels
                .retain(|key, channel| !is_chosen(*key) || channel.attempts > 0);
        }
        queued
    }

    /// Stops using a link.
    fn leave(&mut self, id: LinkId, failed: &Failed) {
        let Some(link) = self.links.get(&id) else {
            return;
        };
        if link.terms.is_none() {
            for key in link.channels.keys() {
                group_of(&mut self.groups, *key)
                    .servers
                    .note_attempt(link.server, true);
            }
        }
        let attempts = Vec::from_iter(
            link.attempts
                .iter()
                .map(|(number, attempt)| (attempt.request, *number)),
        );
        if link.group.is_some() {
            let host = &mut self.hosts[link.server];
            host.shared.take_if(|shared| *shared == id);
            if failed.1 == Cause::Silence
                || (link.terms.is_none() && matches!(failed.1, Cause::Broken(_)))
            {
                host.avoided_until = self.now + self.options.patience.times(AVOIDED_FOR);
                self.look_elsewhere(link.server);
            }
        }
        let queued = self.detach(id, |_| true);
        for (request, number) in attempts {
            if self.latest(request, number).is_some() {
                self.failed(request, Failed(Failure::Unknown, failed.1.clone()));
            }
        }
        for request in queued {
            self.failed(request, failed.clone());
        }
    }

    fn remove_link(&mut self, id: LinkId) {
        if let Some(link) = self.links.remove(&id) {
            self.opening.remove(&(link.opens_by, id));
            self.outputs.push(ClientOutput::Close(id));
            link.attempts
                .values()
                .for_each(|attempt| self.attempt_over(attempt.request));
        }
    }
}

/// Describes a server that does not answer like a client port.
fn foreign(answer: &[u8]) -> Failed {
    let line = answer
        .split(u8::is_ascii_control)
        .next()
        .unwrap_or_default();
    // The length of a welcome that was cut short may look like a letter.
    if line.len() <= 2 {
        let why = "the connection was closed without an answer".to_string();
        return Failed(Failure::NotDone, Cause::Broken(why));
    }
    let line = String::from_utf8_lossy(line);
    let why = format!("this is not a port for `RemoteClient`: it answered '{line:.200}'");
    Failed(Failure::NotHere, Cause::Refusal(why))
}
