//! Opens and closes the links of a client.
//!
//! The first group that needs a host names itself in the hello. All groups share that link.
//!
//! A `key` names a group of hosts, or with `None` a cluster of servers. `link.terms` is set when the welcome is accepted. A link is
//! *silent* once a ping has had no answer for half the patience. `Client::failed` fails one attempt, and usually leads to another.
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
use super::polls::NO_CHECKSUM;
use super::ranking::Reachability;
use super::servers::Reach;
use super::{Client, group_of};
use crate::remote::format::calls::MemberList;
use crate::remote::format::frame::take_frame;
use crate::remote::format::messages::{HELLO_BYTES_MAX, Terms, Welcome};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::{ClusterId, Connectivity, GroupId, NodeId, RequestId, Span};

/// The number of silent links to one server that are kept for late replies.
const SILENT_MAX: usize = 4;
/// The longest text at the start of a stream that says nothing: the length of a welcome that was cut short may look like letters.
const ACCIDENTAL_TEXT_BYTES_MAX: usize = 2;

/// The state of one host, which all groups share.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) address: String,
    /// The id in its last welcome, unless a connection has failed since.
    pub(super) id: Option<NodeId>,
    /// The id under which other hosts have last named its address.
    pub(super) named_as: Option<NodeId>,
    /// The ports that it has last named.
    pub(super) named: Vec<NamedPort>,
    /// Whether it was learned, and no host names it any more.
    pub(super) is_forgotten: bool,
    /// The link that all groups use.
    pub(super) shared: Option<LinkId>,
    /// Whether it could not be reached, and has answered no hello since.
    pub(super) is_silent: bool,
    /// Its last report of its links, while the shared link lasts.
    pub(super) connectivity: Option<Connectivity>,
    pub(super) reachability: Reachability,
    /// The number of hosts that it misses, as reported, or as estimated from the reports of others.
    pub(super) missed: usize,
}

/// An entry in a host's list of the client ports of all hosts.
#[derive(Debug)]
pub(super) struct NamedPort {
    pub(super) node: NodeId,
    pub(super) address: String,
}

impl Host {
    pub(super) fn at(address: String) -> Self {
        Self {
            address,
            ..Self::default()
        }
    }

    /// Returns its id, as far as it is known.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.id.or(self.named_as)
    }

    /// Returns whether it says that it is cut off.
    pub(super) fn is_cut_off(&self) -> bool {
        self.connectivity
            .as_ref()
            .is_some_and(Connectivity::is_cut_off)
    }

    /// Returns whether the groups share a link to this host. That link may still be connecting.
    pub(super) const fn has_link(&self) -> bool {
        self.shared.is_some()
    }
}

impl Client {
    /// Queues a request for a server, and returns the link. Opens one if necessary.
    pub(super) fn enqueue(
        &mut self,
        request: RequestId,
        key: Option<GroupId>,
        server: usize,
    ) -> LinkId {
        // The group uses the link that it has to this server, or else the link that the groups of a host share.
        let shared = if key.is_some() {
            self.hosts[server].shared
        } else {
            None
        };
        let known = group_of(&mut self.groups, key).servers[server].link;
        let id = known.or(shared).unwrap_or_else(|| self.open(key, server));
        let link = self.links.get_mut(&id).expect("a server's link exists");
        if known.is_none() {
            let server = &mut group_of(&mut self.groups, key).servers[server];
            server.link = Some(id);
            // Another group has reached the host.
            if link.terms.is_some() {
                server.is_unreachable = false;
            }
        }

        link.channels.entry(key).or_default().queue.insert(request);
        link.give_turn(key);
        self.sending.insert(id);
        id
    }

    /// Begins the greeting on a link that the driver has opened, and restarts the deadline for the welcome.
    pub(super) fn connected(&mut self, id: LinkId, password: Bytes) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let was_opening = self.opening.remove(link.opens_by, id);
        if !was_opening {
            return;
        }
        link.opens_by = self.now + self.options.patience;
        self.opening.insert(link.opens_by, id);

        self.greet(id, password);
    }

    /// Handles the first message of a server, if it has arrived. An error means that the link cannot be used, and has to be closed.
    pub(super) fn take_welcome(&mut self, id: LinkId) -> Result<(), Failed> {
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };
        let body = match take_frame(&mut link.input, HELLO_BYTES_MAX) {
            Ok(Some(body)) => body,
            Ok(None) => return Ok(()),
            Err(_) => return Err(foreign(&link.input)),
        };
        let knows_question = Welcome::knows_question(body.clone());
        let welcome = Welcome::decode(body);
        let welcome = welcome.map_err(|refusal| Failed::refusal(Failure::NotHere, refusal))?;
        if link.withheld.is_some() && !knows_question {
            return self.reopen_without_question(id, &welcome);
        }
        match welcome {
            Welcome::Cluster(found) => self.send_password(id, found),
            Welcome::Accepted(terms) => {
                if link.group.is_some() {
                    self.bind_host(terms.host_cluster)?;
                }
                self.note_sign_of_life(id);
                self.accepted(id, terms)?;
                self.may_ask_cluster = knows_question;
                Ok(())
            }
            Welcome::Refused { failure, why } => {
                self.note_sign_of_life(id);
                Err(Failed::new(failure, Cause::Refusal(why)))
            }
        }
    }

    /// Notes that a hello was answered, if the link leads to a host.
    fn note_sign_of_life(&mut self, id: LinkId) {
        let link = &self.links[&id];
        if link.group.is_some() {
            self.hosts[link.server].is_silent = false;
            self.rate_hosts();
        }
    }

    /// Handles the end of a link that the driver reports, and fails the requests on it.
    pub(super) fn closed(&mut self, id: LinkId, error: LinkError) {
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let failed = match error {
            // Another kind of server may have sent an error in its own protocol before it closed the connection.
            LinkError::Ended if link.terms.is_none() => foreign(&link.input),
            LinkError::Ended => Failed::broken("the connection was closed".into()),
            LinkError::TimedOut => Failed::NOT_SENT,
            LinkError::Failed(why) => Failed::broken(why),
            LinkError::Refused(why) => Failed::new(Failure::NotHere, Cause::Refusal(why)),
        };
        self.disconnect(id, &failed);
    }

    /// Closes a link. The attempts on it fail with an unknown outcome, and the requests in its queues with `failed`. Both may be retried.
    pub(super) fn disconnect(&mut self, id: LinkId, failed: &Failed) {
        self.leave(id, failed);
        self.remove_link(id);
    }

    /// Stops using a link, but keeps it for late replies: the server may only be slow, and sends a large reply once. Closes it instead
    /// if [`SILENT_MAX`] links to the same target are kept already.
    pub(super) fn leave_silent(&mut self, id: LinkId) {
        self.leave(id, &Failed::NOT_SENT);
        let kept = self
            .silent
            .iter()
            .filter(|other| self.have_same_target(id, **other));
        if kept.count() < SILENT_MAX {
            self.silent.push(id);
        } else {
            self.remove_link(id);
        }
    }

    /// Returns whether two links exist, and lead to the same address.
    fn have_same_target(&self, first: LinkId, second: LinkId) -> bool {
        let (Some(first), Some(second)) = (self.links.get(&first), self.links.get(&second)) else {
            return false;
        };
        first.address == second.address
    }

    /// Closes the silent links for which no request waits. Runs at the end of each drain.
    pub(super) fn close_unneeded_links(&mut self) {
        for id in core::mem::take(&mut self.silent) {
            if self.is_awaited(id) {
                self.silent.push(id);
            } else {
                self.remove_link(id);
            }
        }
    }

    /// Returns whether a link has an attempt at a request that has not ended.
    fn is_awaited(&self, id: LinkId) -> bool {
        let Some(link) = self.links.get(&id) else {
            return false;
        };
        // The latest attempts are the most likely ones.
        let mut attempts = link.attempts.values().rev();
        attempts.any(|attempt| self.asks.contains_key(&attempt.request))
    }

    /// Adds a link to a server of a group, and asks the driver to connect it.
    pub(super) fn open(&mut self, group: Option<GroupId>, server: usize) -> LinkId {
        self.last_link += 1;
        let id = LinkId(self.last_link);
        let servers = &group_of(&mut self.groups, group).servers;
        let link = Link {
            address: servers[server].address.clone(),
            server,
            group,
            may_ask_cluster: self.may_ask_cluster,
            opens_by: self.now + self.options.patience,
            ..Link::default()
        };
        self.outputs
            .push(ClientOutput::Connect(id, link.address.clone()));
        self.opening.insert(link.opens_by, id);
        self.links.insert(id, Box::new(link));

        // Other groups queue on this link even before its welcome.
        if group.is_some() {
            self.hosts[server].shared = Some(id);
        }
        id
    }

    /// Opens a link for requests after its welcome, and learns the server's id, cluster and members. Returns an error if the server
    /// belongs to a cluster that the client must not use.
    fn accepted(&mut self, id: LinkId, terms: Terms) -> Result<(), Failed> {
        let Some(link) = self.links.get(&id) else {
            return Ok(());
        };
        let cluster = terms.roster.cluster;
        // The channel without a group is that for a cluster of servers. The welcome of a host has an empty roster.
        let is_server = link.channels.contains_key(&None);
        if is_server {
            self.check_server(id, cluster)?;
        }

        let link = self.links.get_mut(&id).expect("a check closes no link");
        for (key, channel) in &mut link.channels {
            let servers = &mut group_of(&mut self.groups, *key).servers;
            servers.note_attempt(link.server, Reach::Connected);
            servers[link.server].id = Some(terms.node);
            channel.cluster = cluster;
        }
        if link.group.is_some() {
            self.hosts[link.server].id = Some(terms.node);
        }
        let roster = terms.roster.clone();
        link.terms = Some(terms);
        link.named_cluster = cluster;
        self.opening.remove(link.opens_by, id);

        if is_server && self.options.follows_members {
            self.learn_from_welcome(roster);
        }
        Ok(())
    }

    /// Checks the cluster that a server names in or before its welcome.
    pub(super) fn check_server(&mut self, id: LinkId, found: ClusterId) -> Result<(), Failed> {
        self.homes.meet(None, found);
        self.homes.check(None, found)?;
        let servers = &mut group_of(&mut self.groups, None).servers;
        let checked = servers.check(self.links[&id].server, found);
        checked.inspect_err(|_| self.note_other_cluster(id, found))
    }

    /// Checks the cluster that a server names after its welcome, in a roster or a position. If the client must not use that
    /// cluster, closes the link and returns an error.
    pub(super) fn check_cluster(&mut self, id: LinkId, found: ClusterId) -> Result<(), Failed> {
        // The link to a host serves many groups, so each request is checked instead.
        let Some(link) = self.links.get_mut(&id).filter(|link| link.group.is_none()) else {
            return Ok(());
        };
        let servers = &mut group_of(&mut self.groups, None).servers;
        let before = core::mem::replace(&mut link.named_cluster, found);
        if found == ClusterId::NONE {
            // The link stays, because an administrator may ask the node for its status or make it a cluster.
            servers.note_no_member(link.server);
            return Ok(());
        }
        // The client knows a new cluster only from a current roster. Until then, a second check would take the first one back.
        if found == before {
            return Ok(());
        }

        self.homes.meet(None, found);
        let checked = self.homes.check(None, found);
        if let Err(failed) = checked.and_then(|()| servers.check(link.server, found)) {
            servers.note_attempt(link.server, Reach::Failed);
            self.disconnect(id, &failed);
            return Err(failed);
        }
        servers.note_attempt(link.server, Reach::Connected);
        Ok(())
    }

    /// Learns the members in a server's welcome. The first welcome also starts the poll that follows them.
    fn learn_from_welcome(&mut self, mut roster: MemberList) {
        // It may be incomplete, or older than the reply to the last poll. So it must not remove any member.
        roster.is_current = false;
        let group = group_of(&mut self.groups, None);
        group.servers.learn(roster);
        if !group.is_following {
            group.is_following = true;
            self.follow(NO_CHECKSUM, Span(0));
        }
    }

    /// Takes all groups off a link, and returns their queued requests. The caller has to fail these.
    pub(super) fn detach(&mut self, id: LinkId) -> Vec<RequestId> {
        let mut queued = Vec::new();
        let Some(link) = self.links.get_mut(&id) else {
            return queued;
        };
        for (key, channel) in &mut link.channels {
            let server = &mut group_of(&mut self.groups, *key).servers[link.server];
            if server.link == Some(id) {
                server.link = None;
            }
            queued.extend(core::mem::take(&mut channel.queue));
        }
        // A channel stays while answers may arrive for it.
        link.channels.retain(|_, channel| channel.attempts > 0);
        queued
    }

    /// Stops using a link without closing it. Its queued requests fail with `failed`, and its sent ones with an unknown outcome.
    fn leave(&mut self, id: LinkId, failed: &Failed) {
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let was_welcomed = link.terms.is_some();
        if !was_welcomed {
            for key in link.channels.keys() {
                let servers = &mut group_of(&mut self.groups, *key).servers;
                servers.note_attempt(link.server, Reach::Failed);
            }
        }
        let sent: Vec<_> = link
            .attempts
            .iter()
            .map(|(number, attempt)| (attempt.request, *number))
            .collect();

        if link.group.is_some() {
            let host = &mut self.hosts[link.server];
            if host.shared == Some(id) {
                host.shared = None;
                host.connectivity = None;
            }
            // A host that refuses a client, or closes a connection that has worked, may well be alive.
            let cannot_connect =
                !was_welcomed && matches!(failed.cause, Cause::Broken(_) | Cause::Foreign(_));
            // A probe may fail for another reason, and then has to be repeated, too.
            if failed.cause == Cause::Silence || cannot_connect || host.is_silent {
                let index = link.server;
                self.note_silent(index);
                self.look_elsewhere(index);
            }
            self.rate_hosts();
        }

        let queued = self.detach(id);
        for (request, number) in sent {
            // A request that has ended, or has gone on to another server, is not affected.
            if self.latest(request, number).is_some() {
                self.failed(request, Failed::new(Failure::Unknown, failed.cause.clone()));
            }
        }
        for request in queued {
            self.failed(request, failed.clone());
        }
    }

    /// Asks the driver to close a link that no group uses any more. The attempts on it will get no answer.
    pub(super) fn remove_link(&mut self, id: LinkId) {
        let Some(link) = self.links.remove(&id) else {
            return;
        };
        self.opening.remove(link.opens_by, id);
        self.outputs.push(ClientOutput::Close(id));
        for attempt in link.attempts.values() {
            self.attempt_over(attempt.request);
        }
    }
}

/// Returns the failure of a server that has sent these bytes instead of a welcome. If they begin with a line of text, it is another
/// kind of server. Otherwise only the connection has failed.
fn foreign(answer: &[u8]) -> Failed {
    let line = answer
        .split(u8::is_ascii_control)
        .next()
        .unwrap_or_default();
    if line.len() <= ACCIDENTAL_TEXT_BYTES_MAX {
        let why = "the connection was closed without an answer".to_string();
        return Failed::broken(why);
    }
    let line = String::from_utf8_lossy(line);
    let why = format!("this is not a port for `RemoteClient`: it answered '{line:.200}'");
    Failed::new(Failure::NotHere, Cause::Refusal(why))
}
