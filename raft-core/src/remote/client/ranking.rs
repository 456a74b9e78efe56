//! Ranks the hosts for a request, by what the client and the hosts know of their health.
//!
//! Each host tells its clients which other hosts it reaches. A *call* is a job of an administrator,
//! which needs a host that reaches all others. A request to a group only needs one that is not cut
//! off. A *probe* is a connection without a request, which finds out whether a host answers.
//!
//! Invariant: each host that may serve a request gets an attempt or a probe in each round.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::error::{Cause, Failed};
use super::links::Host;
use super::{Client, Stage, group_of};
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::{Connectivity, GroupId, NodeId, RequestId, Time};

/// The multiple of the patience between two probes of a silent host.
const PROBE_FACTOR: u64 = 5;
/// The multiple of the patience that a request has to have left to try a better host first.
const DETOUR_FACTOR: u64 = 2;

/// How likely a host is to serve a request, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reachability {
    #[default]
    Good,
    /// It says that it is cut off; or it has said nothing, and another host does not reach it.
    Doubtful,
    /// The client could not reach it, and no probe has since.
    Silent,
}

/// The needs of a request, by which hosts are ranked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Route {
    /// The host to ask first.
    pub(super) node: Option<NodeId>,
    /// Whether no other host may serve it.
    pub(super) is_exclusive: bool,
    pub(super) is_call: bool,
}

/// The place of a host in the order of a request's attempts, the lowest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_other_node: bool,
    reachability: Reachability,
    /// For a call: the number of hosts that it misses, of the longest list that any host has.
    missed: usize,
}

impl Route {
    pub(super) fn rank(self, host: &Host) -> Rank {
        Rank {
            is_other_node: self.node.is_some() && host.node() != self.node,
            reachability: host.reachability,
            missed: if self.is_call { host.missed } else { 0 },
        }
    }

    /// Returns the index of the best host. Among equals, that is `present` or the next after it.
    fn best(self, hosts: &[Host], present: usize) -> usize {
        let circle = (present..hosts.len()).chain(0..present);
        let in_use = circle.filter(|index| !hosts[*index].is_forgotten);
        let best = in_use.min_by_key(|index| self.rank(&hosts[*index]));
        best.unwrap_or(present)
    }
}

impl Client {
    /// Moves the new requests of a group on from a host that is silent or has left. Until the group
    /// has had a reply, it also avoids doubtful hosts. Afterwards it stays: a host that reaches few
    /// others may still have its majority.
    pub(super) fn choose_host(&mut self, key: Option<GroupId>) {
        let group = group_of(&mut self.groups, key);
        let present = &self.hosts[group.server];
        let stays = match present.reachability {
            Reachability::Good => true,
            Reachability::Doubtful => group.has_reply,
            Reachability::Silent => false,
        };
        if present.is_forgotten || !stays {
            group.server = Route::default().best(&self.hosts, group.server);
        }
    }

    /// Returns the index of the server for the first attempt at a request.
    pub(super) fn first_server(&self, key: Option<GroupId>, route: Route) -> usize {
        let present = self.groups[&key].server;
        let has_needs = route.is_call || route.node.is_some();
        if key.is_some() && has_needs {
            route.best(&self.hosts, present)
        } else {
            present
        }
    }

    /// Returns whether a call that has failed on a host may succeed on another one. A host of which
    /// nothing is known counts only if this one is cut off.
    pub(super) fn has_better_host(&self, index: usize) -> bool {
        let route = Route {
            is_call: true,
            ..Route::default()
        };
        let own = &self.hosts[index];
        self.hosts.iter().any(|other| {
            let counts = other.connectivity.is_some() || own.reachability != Reachability::Good;
            counts && !other.is_forgotten && route.rank(other) < route.rank(own)
        })
    }

    /// Returns a host that may serve a request, and whose client port neither this host nor the client
    /// knows yet.
    pub(super) fn unnamed_host(&self, index: usize, route: Route) -> Option<NodeId> {
        let connectivity = self.hosts[index].connectivity.as_ref()?;
        let may_serve = |node: &NodeId| !route.is_exclusive || route.node == Some(*node);
        let is_known = |node| self.hosts.iter().any(|host| host.node() == Some(node));
        let mut unnamed = connectivity.unnamed.iter().copied().filter(may_serve);
        unnamed.find(|node| self.options.follows_members && !is_known(*node))
    }

    /// Notes that a host could not be reached. Requests avoid it until it has answered a hello.
    pub(super) fn note_silent(&mut self, index: usize) {
        self.hosts[index].is_silent = true;
        let due = self.now + self.options.patience.times(PROBE_FACTOR);
        self.probe_at = self.probe_at.min(due);
    }

    /// Probes the silent hosts if that is due. It runs before each request, so an idle client opens
    /// no connections. The hellos name the group of that request.
    pub(super) fn probe_silent_hosts(&mut self, key: Option<GroupId>) {
        if self.now >= self.probe_at {
            // A probe that fails sets the time of the next ones.
            self.probe_at = Time::NEVER;
            self.probe(key, |host| host.is_silent);
        }
    }

    /// Returns why a request skips its next host in this round, if it does.
    ///
    /// A silent host is not worth the patience if another one may serve the request soon, as after an
    /// election. A probe takes the place of the attempt.
    pub(super) fn skip_silent_host(&mut self, id: RequestId) -> Option<Failed> {
        let ask = &self.asks[&id];
        let (key, index) = (ask.group, ask.server);
        let host = self
            .hosts
            .get(index)
            .filter(|host| key.is_some() && host.is_silent)?;
        // Waiting for the welcome would only show again that it is another host.
        if let Some(node) = ask.route.node
            && ask.route.is_exclusive
            && host.node().is_some_and(|other| other != node)
        {
            return Some(Failed::new(Failure::NotHere, Cause::OtherNode(node)));
        }
        let is_any_alive = self
            .hosts
            .iter()
            .any(|host| !host.is_silent && !host.is_forgotten);
        if !is_any_alive || ask.tried.is_empty() || !ask.may_succeed || ask.route.node.is_some() {
            return None;
        }

        if !host.has_link() {
            self.open(key, index);
        }
        // The error of its last attempt says more than "no answer".
        let last = self.groups[&key].servers[index].failed.as_ref();
        let cause = last.map_or(Cause::Silence, |failed| failed.cause.clone());
        Some(Failed::new(Failure::NotDone, cause))
    }

    /// Connects to the chosen hosts, unless they have a link.
    fn probe(&mut self, key: Option<GroupId>, is_chosen: fn(&Host) -> bool) {
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            if is_chosen(host) && !host.is_forgotten && !host.has_link() {
                self.open(key, index);
            }
        }
    }

    /// Updates the reachability of all hosts, after news of any.
    pub(super) fn rate_hosts(&mut self) {
        let reports = self
            .hosts
            .iter()
            .filter_map(|host| host.connectivity.as_ref());
        let trusted = Vec::from_iter(reports.filter(|report| !report.is_cut_off()));
        let mut suspects = BTreeSet::new();
        for report in &trusted {
            suspects.extend(report.unreached.iter().copied());
        }
        // A host of which nothing is known probably misses those that are down. One report alone does
        // not tell a dead host from a broken link.
        let is_down = |node: &&NodeId| {
            let is_missed_by_all = trusted.iter().all(|report| report.unreached.contains(node));
            let mut hosts = self.hosts.iter().filter(|host| host.node() == Some(**node));
            (trusted.len() > 1 && is_missed_by_all)
                || hosts.any(|host| host.is_silent || host.is_cut_off())
        };
        let listed = |report: &&Connectivity| report.reached.saturating_add(report.unreached.len());
        let listed_max = trusted.iter().map(listed).max().unwrap_or(0);
        let missed = |report: &Connectivity| listed_max.saturating_sub(report.reached);
        // While the lists differ, no host may reach all of the longest one.
        let expected = if trusted.iter().all(|report| listed(report) == listed_max) {
            suspects.iter().filter(is_down).count()
        } else {
            trusted.iter().copied().map(missed).min().unwrap_or(0)
        };

        for host in &mut self.hosts {
            let is_doubtful = match &host.connectivity {
                Some(report) => report.is_cut_off(),
                None => host.node().is_some_and(|node| suspects.contains(&node)),
            };
            host.reachability = if host.is_silent {
                Reachability::Silent
            } else if is_doubtful {
                Reachability::Doubtful
            } else {
                Reachability::Good
            };
            host.missed = host.connectivity.as_ref().map_or(expected, missed);
        }
    }

    /// Takes a host's report of its links. The requests that have waited for its welcome go to a
    /// better host instead, if there is one.
    pub(super) fn learn_connectivity(&mut self, link: LinkId, report: Connectivity) {
        let index = self.links[&link].server;
        // Only the shared link keeps a report up to date.
        if self.hosts[index].shared != Some(link) {
            return;
        }
        self.hosts[index].connectivity = Some(report);
        self.rate_hosts();

        let channels = self.links[&link].channels.values();
        for id in Vec::from_iter(channels.flat_map(|channel| &channel.queue).copied()) {
            self.reroute(id, link);
        }
    }

    /// Moves a call, or the first request of a group, from the queue of a link to a better host.
    fn reroute(&mut self, id: RequestId, link: LinkId) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let key = ask.group;
        let group = group_of(&mut self.groups, key);
        let present = ask.server;
        // The better host may turn out to be silent.
        let has_time = self.now + self.options.patience.times(DETOUR_FACTOR) < ask.attempts.until();
        let may_move = ask.route.node.is_none() && (ask.route.is_call || !group.has_reply);
        if !may_move || !has_time || ask.stage != Stage::Queued(link) {
            return;
        }
        let best = ask.route.best(&self.hosts, present);
        if best == present || ask.tried.contains(&best) {
            return;
        }

        ask.server = best;
        if group.server == present {
            group.server = best;
        }
        self.dequeue(id);
        self.advance(id);
        // Most hosts may be dead. Probing all at once costs the patience only once.
        if self.hosts[present].reachability != Reachability::Good {
            self.probe(key, |host| !host.is_silent);
        }
    }
}
