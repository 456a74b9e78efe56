//! The [outages](crate::client::outage) of remote clients.

use raft_core::{GroupId, NodeId, Span, Time};

use super::call::Call;
use super::site::RemoteSite;
use crate::client::fault::{OutageKind, RemoteFault};
use crate::client::outage::Aim;
use crate::draw::Draw;
use crate::simulation::{FaultKind, MILLI};

/// The time in which a new deadline gets its time on the replicated clock. An outage lasts so long before its length is known.
const SETTING_TIME: Span = Span::from_millis(200);
/// The time after the start of a call at which its request is sent, but can still be lost.
const ON_THE_WAY: Span = Span(1);
/// The longest timeout that an outage outlasts with running nodes. All nodes are down for a longer one, which takes no events.
const RUNNING_MAX: Span = Span::from_millis(60_000);

impl RemoteFault {
    pub(super) fn draw_outage(draw: &mut Draw, aim: Aim, may_crash: bool) -> Self {
        use OutageKind::{Crash, NoMajority, Pause, Unreachable};

        let kinds: &[OutageKind] = match (aim, may_crash) {
            (Aim::Timeouts, false) => &[Unreachable, NoMajority],
            (Aim::Timeouts, true) => &[Unreachable, Unreachable, NoMajority, NoMajority, Pause],
            (Aim::Deadlines, false) => &[Unreachable],
            (Aim::Deadlines, true) => &[Pause, Pause, Pause, Pause, Pause, Crash, Unreachable],
        };
        let kind = draw.pick(kinds);
        match aim {
            Aim::Deadlines => Self::Overdue(kind),
            Aim::Timeouts => Self::Outage {
                kind,
                after: match draw.below(3) {
                    0 => Span(0),
                    1 => ON_THE_WAY,
                    _ => Span(draw.below(3 * MILLI)),
                },
                // A program may give up only after some attempts.
                timeouts: draw.pick(&[1, 1, 3]),
            },
        }
    }
}

impl RemoteSite {
    /// Begins the outage of a call, if the run can afford it.
    pub(super) fn outlast_timeouts(&mut self, number: usize, kind: OutageKind, timeouts: u64) {
        let Call { began, timeout, .. } = self.calls[&number];
        let now = self.now();
        if let Some(lasts) = self.outages.begin(now, &[timeout.times(timeouts), timeout]) {
            let kind = if timeout > RUNNING_MAX {
                OutageKind::NoNodes
            } else {
                kind
            };
            self.impose(number, kind, now + lasts, now <= began + ON_THE_WAY);
            self.note_outage(number, kind, now, now + lasts);
        }
    }

    /// Notes whether a call that has ended has set a deadline. If its client has, as the holder of a lease does, begins
    /// the outage of the call. The client's code has not seen the result yet.
    pub(super) fn strike_holder(&mut self, number: usize) {
        let call = &self.calls[&number];
        let client = call.client;
        let machines = &self.group(call.group).judge.machines;
        if call
            .applied
            .is_some_and(|index| machines.has_set_deadline(index))
        {
            self.clients[client].deadline_group = Some(call.group.unwrap_or(GroupId(0)));
        }
        if let Some(RemoteFault::Overdue(kind)) = call.fault
            && !call.is_abandoned
            && self.pending_deadlines(client).is_some()
        {
            let until = self.now() + SETTING_TIME;
            self.impose(number, kind, until, true);
            self.faults.due.insert((until, number));
        }
    }

    /// Extends that outage beyond the deadlines, if the run can afford it.
    pub(super) fn outlast_deadlines(&mut self, number: usize, kind: OutageKind) {
        let now = self.now();
        let deadlines = self
            .pending_deadlines(self.calls[&number].client)
            .unwrap_or_default();
        let lasts = self.outages.begin(now, &deadlines);
        if let Some(lasts) = lasts {
            self.faults.has_outlasted_deadlines |= lasts > deadlines[0];
            self.impose(number, kind, now + lasts, true);
        }
        let since = Time(now.0 - SETTING_TIME.0);
        self.note_outage(number, kind, since, now + lasts.unwrap_or_default());
    }

    /// Returns the distances of the deadlines in the group in which a client has set one, unless none is left there.
    fn pending_deadlines(&self, client: usize) -> Option<Vec<Span>> {
        let group = self.key(self.clients[client].deadline_group?);
        let machines = &self.group(group).judge.machines;
        machines
            .next_deadline()
            .map(|_| machines.deadline_distances())
    }

    /// Lets an outage strike the client of a call. Unless it `resets` the links, the bytes on them arrive afterwards.
    fn impose(&mut self, number: usize, kind: OutageKind, until: Time, resets: bool) {
        let client = self.calls[&number].client;
        let lasts = until - self.now();
        self.hinder_all();
        self.faults.quiet_at = self.faults.quiet_at.max(until);
        match kind {
            OutageKind::Unreachable => self.disconnect(client, until, resets),
            OutageKind::NoMajority => self.stop_nodes(Some(self.clients[client].node), lasts),
            OutageKind::NoNodes => self.stop_nodes(None, lasts),
            OutageKind::Pause => self.stop_until(client, until),
            OutageKind::Crash => {
                self.crash(client, lasts);
                self.stop_until(client, until);
            }
        }
    }

    fn note_outage(&mut self, number: usize, kind: OutageKind, since: Time, until: Time) {
        self.calls
            .entry(number)
            .and_modify(|call| call.disturbs_until = Some(until));
        let what = match kind {
            OutageKind::Unreachable => "reaches no node",
            OutageKind::Pause => "pauses",
            OutageKind::Crash => "is down",
            // The faults of the nodes have their own lines.
            OutageKind::NoMajority | OutageKind::NoNodes => return,
        };
        let client = self.calls[&number].client + 1;
        let millis = (until - since).0 / MILLI;
        self.notes
            .push((since, format!("client {client} {what} for {millis} ms")));
    }

    pub(super) fn stop_until(&mut self, client: usize, until: Time) {
        let stopped_until = &mut self.clients[client].stopped_until;
        *stopped_until = until.max(*stopped_until);
    }

    fn disconnect(&mut self, client: usize, until: Time, resets: bool) {
        for node in self.run.cluster.nodes() {
            if resets {
                self.reset(client, node);
            }
            self.stall_links(client, node, false, until);
            self.block(client, node, until);
        }
    }

    fn stop_nodes(&mut self, spared: Option<NodeId>, lasts: Span) {
        for node in self.run.cluster.nodes() {
            if Some(node) != spared {
                self.fault(node, GroupId(0), FaultKind::Crash { actions: None }, lasts);
            }
        }
    }
}
