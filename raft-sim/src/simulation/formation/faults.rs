//! The start of a formation, and the faults that are aimed at it.

use raft_core::engine::AdminRequest;
use raft_core::{ClusterId, Index, NodeId, PeerList, RoleKind, Span, Term};

use super::Formation;
use crate::events::order::AdminCommand;
use crate::events::step::Step;
use crate::simulation::agenda::Act;
use crate::simulation::plan::Target;
use crate::simulation::plan::fault::{Fault, FaultKind, pattern};
use crate::simulation::run::Run;
use crate::workload::registers::Registers;
use crate::world::{Listing, Sign, Volume, World};

/// The operator acts, and readiness is checked, this often in an election timeout.
const STEPS_PER_TIMEOUT: u64 = 5;

/// Whether a node runs, and knows a term.
fn has_heard_leader(world: &World<Registers>, node: NodeId) -> bool {
    let status = world.status(node);
    status.is_some_and(|status| status.term > Term(0))
}

impl Formation {
    /// Starts the nodes one after the other, and schedules the faults of the main plan.
    pub(super) fn launch(&mut self) {
        for node in self.plan.nodes() {
            self.draw_list(node);
        }
        if let Some(node) = self.plan.importer.filter(|_| self.plan.imports) {
            self.run.cluster.world.import(node, &self.addresses[&node]);
            self.checker.first_voters = vec![self.member(node)];
            if !self.plan.has_different_lists && self.list_length > 1 {
                self.checker.awaited_voters = self.list_length / 2 + 1;
            }
        } else if let Some(node) = self.plan.importer {
            self.create_alone(node);
        }
        if self.plan.has_stray_init && self.plan.has_slow_keeper {
            // It then learns of the other cluster while it still writes its record.
            let lag = self.timeouts(2);
            self.run.cluster.set_disk_lag(self.plan.keeper, lag);
        }
        self.run.schedule_plan();
        for node in self.plan.nodes() {
            let delay = self.draw.below(self.timeouts(6).0);
            self.run.after(Span(delay), Act::Restart(node));
        }
    }

    pub(super) fn run_with_faults(&mut self) {
        self.run.cluster.late_letters_percent = self.plan.late_percent;
        let until = self.run.cluster.now() + self.run.plan.time;
        while self.run.cluster.now() < until && !self.run.is_over() {
            self.step();
            self.mount_late();
            let node = self.draw_node();
            // Each of these numbers comes about every 200 election timeouts.
            match self.draw.below(1_000) {
                0..8 => self.strike(node),
                8..14 => self.cut_off(node),
                14 => self.change_all_addresses(),
                15..19 => self.detach(node),
                // Compaction lets a node forget old configurations.
                19..40 if self.is_awake(node) => drop(self.run.cluster.snapshot(node)),
                40..80 => self.write(node),
                // Most other disks are lost before the cluster exists.
                140..200 if self.are_all_ready() && self.may_lose_disk(node) => self.wipe(node),
                200..220 => self.init_by_mistake(node),
                _ => {}
            }
        }
    }

    /// Lets a short time pass, and reacts to the events of the formation when they happen.
    pub(super) fn step(&mut self) {
        let end = self.run.cluster.now() + Span(self.timeouts(1).0 / STEPS_PER_TIMEOUT);
        loop {
            let late_founder = self.late_founder;
            let has_news = |run: &mut Run<_>| {
                let world = &run.cluster.world;
                let has_heard = |node| has_heard_leader(world, node);
                !world.group.effects.signs.is_empty() || late_founder.is_some_and(has_heard)
            };
            if !self.run.run_until(end, has_news) {
                break;
            }
            let signs = std::mem::take(&mut self.run.cluster.world.group.effects.signs);
            // All checks come before the faults that change what they look at.
            let steps: Vec<_> = signs
                .iter()
                .filter(|(node, sign)| self.check(*node, sign))
                .collect();
            for (node, sign) in steps {
                self.strike_at(*node, sign);
            }
            self.follow_keeper();
            self.follow_late_founder();
        }
        for node in self.plan.nodes() {
            if self.run.cluster.disk(node).is_off() {
                self.crash(node);
            }
        }
        self.follow_keeper();
        self.check_writes_wait();
        self.check_readiness();
    }

    /// Draws the list with which a node starts from now on.
    pub(super) fn draw_list(&mut self, own: NodeId) {
        let differs = self.has_faults && self.plan.has_different_lists && self.draw.percent(60);
        let needed = [Some(own), Some(self.plan.keeper), self.plan.importer];
        let is_listed =
            |node: &NodeId| !differs || needed.contains(&Some(*node)) || self.draw.percent(50);
        let deployed = self
            .plan
            .nodes()
            .filter(|node| node.0 <= self.list_length as u64 || *node == own);
        let nodes: Vec<NodeId> = deployed.filter(is_listed).collect();
        let mut peers = PeerList::new(nodes.iter().map(|node| (*node, &self.addresses[node])));
        peers = peers.form_cluster();
        if self.plan.replaces_lost {
            peers = peers.replace_lost();
        }
        let address = self.addresses[&own].clone();
        self.run.cluster.world.server_mut(own).listing = Some(Listing { address, peers });
        let ids: Vec<u64> = nodes.iter().map(|node| node.0).collect();
        self.tell(own, format!("gets the list {ids:?}"));
        self.checker.lists.insert((own, nodes));
    }

    /// Cuts the power of a node, and starts it later with a new list.
    pub(super) fn crash(&mut self, node: NodeId) {
        let longest = self.draw.pick(&[1, 4, 32]);
        let downtime = Span(self.draw.below(self.timeouts(longest).0));
        self.tell(node, "loses power");
        self.run
            .cluster
            .lose_power_with(node, pattern(&mut self.draw));
        self.draw_list(node);
        self.run.after(downtime, Act::Restart(node));
    }

    /// Gives a node an empty disk. The old one is lost, unless the caller keeps it.
    pub(super) fn lose_disk(&mut self, node: NodeId) -> Volume {
        self.crash(node);
        // A volume that came back now would cost a second voter its disk.
        self.unmounted = None;
        self.lost_disks += 1;
        self.tell(node, "loses its disk");
        self.run.cluster.world.replace_disk(node)
    }

    pub(super) fn draw_node(&mut self) -> NodeId {
        NodeId(self.draw.between(1, self.plan.nodes().count() as u64))
    }

    /// Whether a node takes requests now.
    pub(super) fn is_awake(&self, node: NodeId) -> bool {
        self.run.cluster.is_running(node) && !self.run.cluster.is_paused(node)
    }

    /// Lets `init` create a cluster on a node before any other one runs, and before it has its list.
    fn create_alone(&mut self, node: NodeId) {
        let server = self.run.cluster.world.server_mut(node);
        let listing = server.listing.take().expect("it has a list");
        let address = listing.address.clone();
        server.listing = Some(Listing {
            address: address.clone(),
            peers: PeerList::new([(node, &address)]),
        });
        self.run.start(node);
        self.run
            .cluster
            .administer(node, AdminRequest::Init { address });
        self.run
            .patiently(|run| run.cluster.world.formed().is_some());
        self.run.cluster.kill(node);
        self.run.cluster.world.server_mut(node).listing = Some(listing);
    }

    /// Checks an event. Returns whether it is a step that a fault may follow.
    fn check(&mut self, node: NodeId, sign: &Sign) -> bool {
        match sign {
            Sign::Configured(id, configuration) => {
                self.tell(node, format!("has {configuration} at {}", id.index));
                self.check_configuration(*id, configuration);
                return id.index == Index(1);
            }
            Sign::Changing(old, change) => {
                self.tell(node, format!("requests {:?}", change.changes));
                self.check_removals(old, change);
            }
            Sign::Created(member) => {
                self.tell(node, "has created a cluster");
                self.plan.has_stray_init = false;
                // Like an import, it has the only evidence of its cluster.
                self.plan.importer = Some(node);
                self.checker.first_voters = vec![*member];
            }
            Sign::Answered(request) => {
                self.initializing.take_if(|(init, ..)| init == request);
                return false;
            }
            Sign::Stored | Sign::Asked => {}
        }
        true
    }

    /// May strike a node that has just taken a step, or another one that relies on the step.
    fn strike_at(&mut self, node: NodeId, sign: &Sign) {
        if let Sign::Asked = sign {
            // Either makes the answer stale that is on its way.
            self.init_by_mistake(node);
            if !self.draw.percent(10) {
                return;
            }
        }
        if let Sign::Configured(..) = sign {
            self.delay_founder();
        }
        while self.has_faults && self.draw.percent(self.plan.strike_percent) {
            let victim = if self.draw.percent(60) {
                node
            } else {
                self.draw_node()
            };
            self.strike(victim);
        }
    }

    /// Crashes a first voter that has not begun the cluster yet, once in a run that plans this.
    fn delay_founder(&mut self) {
        if !self.has_faults || !self.plan.delays_founder {
            return;
        }
        let is_blank = |node: &NodeId| {
            let status = self.status(*node);
            status.is_some_and(|status| status.identity.cluster == ClusterId::NONE)
        };
        let mut founders = self.checker.first_voters.iter().map(|voter| voter.node);
        if let Some(node) = founders.find(is_blank) {
            self.plan.delays_founder = false;
            self.late_founder = Some(node);
            self.crash(node);
        }
    }

    /// Destroys the disk of the first leader when the late founder has heard it, but has none of its
    /// data. The others then need the vote of a blank store.
    fn follow_late_founder(&mut self) {
        let world = &self.run.cluster.world;
        let has_heard = |node: &mut NodeId| has_heard_leader(world, *node);
        if self.late_founder.take_if(has_heard).is_some()
            && let Some(leader) = self.run.cluster.leader()
            && self.has_faults
            && self.may_lose_disk(leader)
        {
            self.lose_disk(leader);
        }
    }

    /// May destroy the first data at the first moment at which no second cluster may follow.
    fn follow_keeper(&mut self) {
        let world = self.world();
        if self.keeper_knows_cluster
            || world.formed().is_none()
            || !world.knows_cluster(self.plan.keeper)
        {
            return;
        }
        self.keeper_knows_cluster = true;
        self.run.cluster.set_disk_lag(self.plan.keeper, Span(0));
        if let Some(importer) = self.plan.importer
            && self.has_faults
            && self.may_lose_disk(importer)
            && self.draw.percent(50)
        {
            self.lose_disk(importer);
        }
    }

    fn write(&mut self, node: NodeId) {
        let op = self.run.next_command();
        self.run.ask(node, op);
    }

    fn strike(&mut self, node: NodeId) {
        // A later limit would turn the disk on again.
        let is_off = self.run.cluster.disk(node).is_off();
        if self.draw.percent(self.plan.disk_percent) && self.may_lose_disk(node) {
            self.lose_disk(node);
        } else if self.draw.percent(50) && self.run.cluster.is_running(node) && !is_off {
            // The power fails in the middle of one of the next writes.
            let operations = self.draw.below(5);
            self.run
                .cluster
                .perform(&Step::TurnOff { node, operations });
        } else {
            self.crash(node);
        }
    }

    fn may_lose_disk(&self, node: NodeId) -> bool {
        let is_spared = self.plan.waits_for_ready && !self.are_all_ready();
        let is_first = Some(node) == self.plan.importer || self.world().is_leaving(node);
        let is_only_evidence = is_first && !self.keeper_knows_cluster;
        node != self.plan.keeper && !is_spared && !is_only_evidence
    }

    fn cut_off(&mut self, node: NodeId) {
        let lasts = Span(self.draw.below(self.timeouts(32).0));
        let kind = FaultKind::Isolate {
            inbound: true,
            outbound: true,
        };
        let now = self.run.cluster.now();
        self.run
            .add_fault(Fault::new(now, Target::Node(node), kind, lasts));
    }

    /// Restarts all nodes in another network, or each at the address of the next one.
    fn change_all_addresses(&mut self) {
        let mut addresses: Vec<String> = self.addresses.values().cloned().collect();
        if self.draw.percent(50) {
            addresses.rotate_left(1);
        } else {
            let network = self.run.cluster.now().0;
            addresses = self
                .plan
                .nodes()
                .map(|node| format!("net{network}-{node}"))
                .collect();
        }
        self.addresses = self.plan.nodes().zip(addresses).collect();
        for node in self.plan.nodes() {
            self.tell(node, format!("moves to {}", self.addresses[&node]));
            self.crash(node);
        }
    }

    /// Detaches one voter in a run, at the leader. A list that omits the node would forget it.
    fn detach(&mut self, node: NodeId) {
        if self.detaching.is_some() || self.plan.has_different_lists || node == self.plan.keeper {
            return;
        }
        let leads_it = |leader: &NodeId| {
            self.status(*leader).is_some_and(|status| {
                let present = status.configuration.member_of(node);
                status.role == RoleKind::Leader
                    && present.is_some_and(|old| status.configuration.is_voter(old))
            })
        };
        if let Some(leader) = self
            .plan
            .nodes()
            .find(leads_it)
            .filter(|leader| self.is_awake(*leader))
        {
            self.tell(leader, format!("is asked to detach node {node}"));
            let request = self
                .run
                .cluster
                .order(leader, AdminCommand::Remove { node });
            self.detaching = Some((request, node));
        }
    }
}
