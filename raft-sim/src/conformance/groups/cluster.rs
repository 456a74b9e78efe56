//! Three hosts in virtual time: the order of their steps, the network, and losses of power.
//!
//! Invariant: every wait ends. Faults stop after a while, and time, steps and ticks have limits.

use raft_core::groups::{GroupsInput, GroupsOptions, Packet};
use raft_core::{GroupId, NodeId, PendingAction, Span, Time};

use super::host::{Host, Step};
use super::ledger::{Ledger, in_group};
use super::{Runtime, Setup};
use crate::base::draw::Draw;
use crate::conformance::Capability;
use crate::conformance::cluster::{ENDLESS, PATIENCE, STEPS_SHARED_MAX, loss_pattern, options};
use crate::conformance::network::Network;
use crate::conformance::seat::LastCall;

pub(super) const HOSTS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// As text, the first id is a prefix of the second. In 32 bits, it equals the third. The last one has no successor.
pub(super) const GROUPS: [GroupId; 4] = [
    GroupId(1),
    GroupId(10),
    GroupId(1 << 32 | 1),
    GroupId(u64::MAX),
];

pub(super) struct Cluster<R> {
    pub(super) draw: Draw,
    pub(super) now: Time,
    pub(super) timeout: Span,
    pub(super) hosts: [Host<R>; 3],
    pub(super) ledger: Ledger,
    /// The host that neither sends nor receives packets.
    pub(super) cut_off: Option<usize>,
    /// The time of the latest message of a group.
    pub(super) last_message: Time,
    /// The time until which packets are lost or very late.
    lossy_until: Time,
    /// The number of losses of power that may still happen in the middle of some work.
    fuses: u64,
    network: Network<Packet>,
    /// The number of ticks since the time has advanced.
    ticks: u64,
}

impl<R: Runtime> Cluster<R> {
    pub(super) fn new(seed: u64, mut new: impl FnMut(NodeId) -> R, last_call: &LastCall) -> Self {
        let mut draw = Draw::new(seed, 0);
        let mut replica_options =
            options(&[Capability::Snapshots, Capability::Compaction], &mut draw);
        let timeout = replica_options.election_timeout;
        // A request that a fault has interrupted ends in time for several repetitions.
        replica_options.request_timeout = Span(8 * timeout.0);
        replica_options.catch_up_timeout = Span(8 * timeout.0);
        let mut host_options = GroupsOptions::default();
        host_options.call_timeout = Span(16 * timeout.0);
        host_options.drain_replicas_max = draw.pick(&[2, host_options.drain_replicas_max]);
        let hosts = HOSTS.map(|node| {
            let setup = Setup {
                node,
                hosts: HOSTS.to_vec(),
                seed: 0,
                host_options,
                replica_options,
            };
            last_call.set((node, "new"));
            Host::new(new(node), setup, last_call)
        });
        Self {
            draw,
            now: Time(1),
            timeout,
            hosts,
            ledger: Ledger::default(),
            cut_off: None,
            last_message: Time(0),
            lossy_until: Time(0),
            fuses: 0,
            network: Network::new(),
            ticks: 0,
        }
    }

    pub(super) fn pick(&mut self) -> usize {
        self.draw.pick(&[0, 1, 2])
    }

    /// Returns the time after a number of election timeouts.
    pub(super) fn after(&self, timeouts: u64) -> Time {
        self.now + Span(timeouts * self.timeout.0)
    }

    pub(super) fn allow_faults(&mut self) {
        self.lossy_until = self.after(4);
        self.fuses = 2;
    }

    pub(super) fn end_faults(&mut self) {
        self.lossy_until = self.now;
        self.fuses = 0;
        for host in &mut self.hosts {
            host.fuse = None;
        }
    }

    pub(super) fn lose_power(&mut self, place: usize) {
        let until = self.now + Span(self.draw.below(2 * self.timeout.0));
        self.hosts[place].lose_power(loss_pattern(&mut self.draw), until);
    }

    /// Lets the power fail within the next steps of a host, with a chance in percent.
    pub(super) fn light_fuse(&mut self, place: usize, chance: u64) {
        if self.fuses > 0 && self.hosts[place].fuse.is_none() && self.draw.percent(chance) {
            self.fuses -= 1;
            let steps = self.draw.pick(&[2, 6, 16]);
            self.hosts[place].fuse = Some(self.draw.below(steps));
        }
    }

    /// Lets events happen until the goal is reached. Requests can fail, so `request` is repeated.
    pub(super) fn reach(
        &mut self,
        goal: &str,
        is_reached: impl Fn(&Self) -> bool,
        request: impl Fn(&mut Self),
    ) -> Result<(), String> {
        let end = self.after(PATIENCE);
        let mut again = self.now;
        while !(self.is_idle() && is_reached(self)) {
            if self.now >= end && self.is_idle() {
                return Err(self.stuck(goal));
            }
            if self.now >= again {
                again = self.after(1);
                request(self);
            }
            self.happen()?;
        }
        Ok(())
    }

    /// Does one step of a busy host; if there is none, and sometimes before, continues with the next packet, tick or start.
    pub(super) fn happen(&mut self) -> Result<(), String> {
        let first = self.pick();
        let mut places = (first..HOSTS.len()).chain(0..first);
        match places.find(|place| self.hosts[*place].busy > 0) {
            Some(place) if self.hosts[place].busy > STEPS_SHARED_MAX || !self.draw.percent(10) => {
                self.work(place)
            }
            Some(_) | None => self.advance(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.hosts.iter().all(|host| host.busy == 0)
    }

    /// Describes a lack of progress, with its most likely cause.
    pub(super) fn stuck(&self, goal: &str) -> String {
        let cause = self.missing_completion().or_else(|| self.missing_link());
        let cause = cause.unwrap_or_else(|| "is stuck, or another host is".into());
        format!("{cause}. No progress in {PATIENCE} election timeouts; expected {goal}")
    }

    fn missing_completion(&self) -> Option<String> {
        let replicas = self
            .hosts
            .iter()
            .flat_map(|host| GROUPS.map(|group| (host, group)));
        let waiting = replicas.filter_map(|(host, group)| {
            let (_, status) = host.replica(group)?;
            Some((status.pending_actions().next()?, host, group))
        });
        let (action, host, group) = waiting.min_by_key(|(action, ..)| *action)?;
        let text = if matches!(action, PendingAction::Persist | PendingAction::ReadLog) {
            format!(
                "waits for {action}: report the completions of every replica, each with the `ReplicaId` of its output"
            )
        } else if action == PendingAction::Apply {
            "waits for its state machine: run every `GroupsOutput::Task`, and report `TaskDone`"
                .into()
        } else {
            "waits for a snapshot: run every `GroupsOutput::Snapshot` on the store of its replica, and report `SnapshotDone`".into()
        };
        Some(host.accuse(in_group(group, &text)))
    }

    fn missing_link(&self) -> Option<String> {
        let mut hosts = self.hosts.iter().filter(|_| self.cut_off.is_none());
        hosts.find_map(|host| {
            let (other, _) = host.groups()?.links().find(|(_, is_up)| !is_up)?;
            Some(format!(
                "has no link to host {other}: send and receive every packet, including pulses"
            ))
        })
    }

    fn work(&mut self, place: usize) -> Result<(), String> {
        let Step { sent, chance } = self.hosts[place].step(self.now, &mut self.ledger)?;
        for packet in &sent {
            self.send(place, packet);
        }
        self.light_fuse(place, chance);
        match &mut self.hosts[place].fuse {
            Some(0) => self.lose_power(place),
            Some(steps) => *steps -= 1,
            None => {}
        }
        Ok(())
    }

    fn send(&mut self, from: usize, packet: &Packet) {
        if matches!(packet, Packet::Group(_)) {
            self.last_message = self.now;
        }
        let is_lossy = self.now < self.lossy_until;
        if self.cut_off == Some(from) || (is_lossy && self.draw.percent(10)) {
            return;
        }
        // Without faults, no delay takes a link down.
        let delay_max = Span(self.timeout.0 / if is_lossy { 1 } else { 5 });
        self.network
            .send(self.now, delay_max, packet, &mut self.draw);
    }

    /// Continues with the next packet, tick or start.
    fn advance(&mut self) -> Result<(), String> {
        let mut next = (Time(u64::MAX), 0);
        for (place, host) in self.hosts.iter().enumerate() {
            next = next.min((host.next_deadline(self.now)?, place));
        }
        let (due, place) = next;
        if let Some((at, packet)) = self.network.next_until(due) {
            self.now = self.now.max(at);
            let place = HOSTS.iter().position(|node| *node == packet.to());
            if let Some(place) = place.filter(|place| self.cut_off != Some(*place)) {
                self.hosts[place].hear(self.now, GroupsInput::Receive(packet));
            }
            return Ok(());
        }
        if due == Time(u64::MAX) {
            // All hosts are busy, and set their timers afterwards.
            return Ok(());
        }
        self.ticks = if due > self.now { 0 } else { self.ticks + 1 };
        self.now = self.now.max(due);
        let host = &mut self.hosts[place];
        if !host.runs() {
            return host.start(self.now, self.draw.number().into(), &mut self.ledger);
        }
        host.hear(self.now, GroupsInput::Tick);
        if self.ticks > ENDLESS {
            let advice =
                "pass each `GroupsInput::Tick` to the host with its time, and drain afterwards";
            return Err(format!("has a deadline that never advances: {advice}"));
        }
        Ok(())
    }
}
