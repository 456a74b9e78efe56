//! The plan of a seed, and its faults and requests.

use raft_core::replica::Serde;
use raft_core::{MemberChange, MembershipChange, NodeId, RequestId, RoleKind, Span};

use super::seconds;
use super::world::{Machine, World};
use crate::base::draw::Draw;

/// The faults of a seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    node_count: u64,
    /// The node that never loses its disk. All lists include it.
    pub(super) keeper: NodeId,
    /// The node that has a cluster from the start. All lists include it, and it keeps its disk
    /// until the keeper knows of that cluster.
    pub(super) importer: Option<NodeId>,
    pub(super) replaces_lost: bool,
    pub(super) has_different_lists: bool,
    /// Whether a disk is lost only while all nodes say that they are ready.
    pub(super) waits_for_ready: bool,
    /// Whether an operator has yet to call `init` at a wrong moment.
    pub(super) has_stray_init: bool,
    /// Whether an operator removes nodes from the complete cluster, and adds them again.
    pub(super) scales: bool,
    /// The probability of a fault right at a step of the formation.
    strike_percent: u64,
    /// The share of the faults of a machine that destroy its disk.
    disk_percent: u64,
    pub(super) loss_percent: u64,
    /// The share of the questions and answers that are late.
    pub(super) late_percent: u64,
    duration: Span,
}

impl Plan {
    pub(super) fn draw(draw: &mut Draw) -> Self {
        let node_count = draw.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        Self {
            node_count,
            keeper: NodeId(draw.between(1, node_count)),
            importer: {
                let node = NodeId(draw.between(1, node_count));
                draw.percent(25).then_some(node)
            },
            replaces_lost: draw.percent(75),
            has_different_lists: draw.percent(25),
            waits_for_ready: draw.percent(40),
            has_stray_init: draw.percent(40),
            scales: draw.percent(50),
            strike_percent: draw.pick(&[0, 5, 15, 40]),
            disk_percent: draw.pick(&[10, 30, 60]),
            loss_percent: draw.pick(&[0, 0, 2, 10]),
            late_percent: draw.pick(&[0, 10, 40]),
            duration: seconds(draw.pick(&[3, 10, 20, 40])),
        }
    }

    pub(super) fn nodes(self) -> impl Iterator<Item = NodeId> {
        (1..=self.node_count).map(NodeId)
    }
}

impl World {
    pub(super) fn run_with_faults(&mut self) {
        let until = self.now + self.plan.duration;
        while self.now < until && !self.checker.has_failed() {
            self.step();
            self.mount_late();
            let at = self.draw_machine();
            // Each of these numbers comes about every 50 s.
            match self.draw.below(1_000) {
                0..8 => self.strike(at),
                8..14 => self.cut_off(at),
                14 => self.change_all_addresses(),
                15..19 => self.detach(at),
                19..40 => self.take_snapshot(at),
                40..140 => self.write(at),
                // Most other disks are lost before the cluster exists.
                140..200 if self.are_all_ready() && self.may_lose_disk(at) => self.wipe(at),
                200..220 => self.init_by_mistake(at),
                _ => {}
            }
        }
    }

    /// Returns the nodes of a list for this node.
    pub(super) fn draw_list(&mut self, own: NodeId) -> Vec<NodeId> {
        let differs = self.has_faults && self.plan.has_different_lists && self.draw.percent(60);
        let needed = [Some(own), Some(self.plan.keeper), self.plan.importer];
        let is_listed =
            |node: &NodeId| !differs || needed.contains(&Some(*node)) || self.draw.percent(50);
        let deployed = self.plan.nodes().take(self.list_length);
        deployed.filter(is_listed).collect()
    }

    /// May strike a node that has just taken a step, or another one that relies on the step.
    pub(super) fn strike_at_step(&mut self, at: usize) {
        while self.has_faults && self.draw.percent(self.plan.strike_percent) {
            let victim = if self.draw.percent(60) {
                at
            } else {
                self.draw_machine()
            };
            self.strike(victim);
        }
    }

    /// May strike a node whose answer is on its way, which makes the answer stale.
    pub(super) fn strike_after_answer(&mut self, at: usize) {
        self.init_by_mistake(at);
        if self.draw.percent(10) {
            self.strike_at_step(at);
        }
    }

    /// May destroy the imported data at the first moment at which no second cluster may follow.
    pub(super) fn strike_importer(&mut self) {
        let is_importer = |machine: &Machine| Some(machine.member.node) == self.plan.importer;
        if let Some(at) = self.machines.iter().position(is_importer)
            && self.has_faults
            && self.may_lose_disk(at)
            && self.draw.percent(50)
        {
            self.lose_disk(at);
        }
    }

    pub(super) fn crash(&mut self, at: usize) {
        let longest = self.draw.pick(&[100, 1_000, 8_000]);
        let downtime = Span::from_millis(self.draw.below(longest));
        let listed = self.draw_list(self.machines[at].member.node);
        let machine = &mut self.machines[at];
        machine.server = None;
        machine.disk.lose_power(self.draw.number());
        machine.start_at = self.now + downtime;
        machine.listed = listed;
        self.tell(at, "crashes");
    }

    pub(super) fn write(&mut self, at: usize) {
        let number = self.next_id();
        if let Some(server) = &mut self.machines[at].server {
            server
                .replica
                .propose(self.now, RequestId(number), &Serde(number));
        }
    }

    pub(super) fn draw_machine(&mut self) -> usize {
        usize::try_from(self.draw.below(self.plan.node_count)).expect("there are few machines")
    }

    fn strike(&mut self, at: usize) {
        if self.draw.percent(self.plan.disk_percent) && self.may_lose_disk(at) {
            self.lose_disk(at);
        } else if self.draw.percent(50) && self.machines[at].server.is_some() {
            // The power fails in the middle of one of the next writes.
            let disk = &self.machines[at].disk;
            disk.turn_off_after(disk.operations() + self.draw.below(5));
        } else {
            self.crash(at);
        }
    }

    pub(super) fn lose_disk(&mut self, at: usize) {
        self.crash(at);
        // A volume that came back now would cost a second voter its disk.
        for machine in &mut self.machines {
            machine.unmounted = None;
        }
        let (member, disk) = self.new_store(self.machines[at].member.node, None);
        self.machines[at].member = member;
        self.machines[at].disk = disk;
        self.lost_disks += 1;
        self.tell(at, "loses its disk");
    }

    fn may_lose_disk(&self, at: usize) -> bool {
        let is_spared = self.plan.waits_for_ready && !self.are_all_ready();
        let node = self.machines[at].member.node;
        let is_only_evidence = Some(node) == self.plan.importer && !self.keeper_knows_cluster;
        node != self.plan.keeper && !is_spared && !is_only_evidence
    }

    fn cut_off(&mut self, at: usize) {
        let millis = self.draw.below(8_000);
        self.machines[at].cut_until = self.now + Span::from_millis(millis);
        self.tell(at, format!("is cut off for {millis} ms"));
    }

    /// Restarts all nodes in another network, or each at the address of the next one.
    fn change_all_addresses(&mut self) {
        let network = self.next_id();
        let mut addresses: Vec<String> = self
            .machines
            .iter()
            .map(|old| old.address.clone())
            .collect();
        if self.draw.percent(50) {
            addresses.rotate_left(1);
        } else {
            addresses = self
                .plan
                .nodes()
                .map(|node| format!("net{network}-{node}"))
                .collect();
        }
        for (at, address) in addresses.into_iter().enumerate() {
            self.crash(at);
            self.tell(at, format!("moves to {address}"));
            self.machines[at].address = address;
        }
    }

    /// Detaches one voter in a run, at the leader. A list that omits the node would forget it.
    fn detach(&mut self, victim: usize) {
        let node = self.machines[victim].member.node;
        if self.detaching.is_some() || self.plan.has_different_lists || node == self.plan.keeper {
            return;
        }
        for at in 0..self.machines.len() {
            let Some(status) = self.machines[at]
                .server
                .as_ref()
                .map(|server| server.replica.status())
            else {
                continue;
            };
            let present = status.configuration.member_of(node);
            if status.role == RoleKind::Leader
                && present.is_some_and(|old| status.configuration.is_voter(old))
            {
                let mut change = MembershipChange::new([MemberChange::Remove { node }]);
                change.expect = Some(status.configured);
                self.tell(at, format!("is asked to detach node {node}"));
                self.detaching = Some((self.request_change(at, change), node));
                return;
            }
        }
    }

    /// Compacts the log, so that old configurations are forgotten.
    fn take_snapshot(&mut self, at: usize) {
        let request = RequestId(self.next_id());
        if let Some(server) = &mut self.machines[at].server {
            server.replica.snapshot(self.now, request);
        }
    }
}
