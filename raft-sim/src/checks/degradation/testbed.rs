//! A cluster with its clients, and the steps that all cases share.
//!
//! Invariant: speeds follow from the measured load, so a case is equally hard for every workload and every set of options.

use raft_core::groups::GroupsOptions;
use raft_core::replica::Command;
use raft_core::wal::SharedWalOptions;
use raft_core::{GroupId, Index, NodeId, Options, Span, Status, Term, Time};

use super::case::Shape;
use super::clients::{Clients, PADDING_BYTES};
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::workload::Hooks;
use crate::workload::machine::Machine;
use crate::workload::requests::RequestSource;
use crate::world::{Cluster, Hosting, Network, Setup, Traffic, World};

/// The result of a step. The error says which demand was not met.
pub(super) type Checked<T = ()> = Result<T, String>;

/// The first leader of all groups, unless there are many.
pub(super) const LEADER: NodeId = NodeId(1);
pub(super) const FOLLOWER: NodeId = NodeId(2);
/// The voter that falls behind in some cases.
pub(super) const LAGGARD: NodeId = NodeId(3);

/// A time that no run reaches.
pub(super) const FOREVER: Time = Time(1 << 62);

/// The longest queue of a link or a processor, in election timeouts.
const QUEUE_TIMEOUTS: u64 = 8;
/// The election timeouts for which the load is measured.
const CALIBRATION_TIMEOUTS: u64 = 8;
/// The election timeouts for a step that a healthy majority completes in a few.
const PATIENCE_TIMEOUTS: u64 = 80;
/// The speed of an uplink as a multiple of its load. The processor is the scarcer resource, with a factor of two.
pub(super) const UPLINK_FACTOR: u64 = 10;
/// The requests of the workload from which the size of its commands is estimated.
const SAMPLED_REQUESTS: u64 = 200;
/// The stream of random numbers for speeds and severities. Those of requests have other numbers.
const SEVERITY: u64 = 1 << 50;

/// The program under test, and the seed of a run.
pub(super) struct Subject<S: Machine + 'static> {
    pub(super) source: RequestSource,
    pub(super) hooks: Hooks<S>,
    pub(super) options: Options,
}

/// The groups of hosts, and their load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Population {
    /// Four busy groups and one without clients, with small budgets.
    Few,
    /// So many mostly idle groups that the hosts cannot hold all of their elections at once.
    Many,
}

pub(super) struct Testbed<S: Machine + 'static> {
    pub(super) cluster: Cluster<S>,
    pub(super) clients: Clients,
    pub(super) shape: Shape,
    pub(super) options: Options,
    pub(super) draw: Draw,
    /// The mean size of a command with its padding.
    pub(super) command_bytes: u64,
}

impl<S: Machine + 'static> Subject<S> {
    fn command_bytes(&self) -> Checked<u64> {
        let requester = self.hooks.clone().requester();
        let requests = (0..SAMPLED_REQUESTS).map(|op| self.source.request(op, &*requester));
        let commands = requests.filter_map(|request| request.command());
        let sizes = Vec::from_iter(commands.map(|command| command.encode().len() as u64));
        let mean = sizes.iter().sum::<u64>().checked_div(sizes.len() as u64);
        let mean = mean.ok_or(format!(
            "expected a workload with commands, found only queries in {SAMPLED_REQUESTS} requests"
        ))?;
        Ok(mean + PADDING_BYTES)
    }
}

impl Population {
    fn hosting(self, replica: &Options, command_bytes: u64) -> Hosting {
        let mut options = GroupsOptions::default();
        options.pulse_interval = replica.heartbeat_interval;
        options.link_timeout = replica.election_timeout;
        options.call_timeout = replica.election_timeout.times(PATIENCE_TIMEOUTS);
        options.snapshots_received_max = 1;
        let mut log = SharedWalOptions::default();
        log.segment_bytes = (28 * command_bytes).next_multiple_of(4 << 10);
        let groups = match self {
            Self::Few => {
                options.tail_bytes_max = 24 * command_bytes;
                options.undurable_bytes_max = options.tail_bytes_max;
                log.log_bytes_max = 8 * log.segment_bytes;
                5
            }
            Self::Many => {
                log.segment_bytes *= 4;
                96
            }
        };
        Hosting {
            groups,
            options,
            log: Some(log),
        }
    }
}

impl<S: Machine + 'static> Testbed<S> {
    /// Starts the voters and some spare machines, and waits until all groups have leaders. Nothing takes processor time yet.
    pub(super) fn start(
        subject: &Subject<S>,
        shape: Shape,
        population: Population,
        spares: u64,
    ) -> Checked<Self> {
        let options = subject.options;
        let timeout = options.election_timeout;
        let command_bytes = subject.command_bytes()?;
        let mut setup = Setup::with_hooks(shape.voters, spares, options, subject.hooks.clone());
        setup.seed = subject.source.seed;
        setup.slow_calls = Span(timeout.0 / 100);
        setup.wal_options.segment_bytes = (28 * command_bytes).next_multiple_of(4 << 10);
        setup.hosting = shape
            .is_hosted
            .then(|| population.hosting(&options, command_bytes));
        let (groups, requests_per_timeout) = match (setup.hosting, population) {
            (None, Population::Few) => (1, 6),
            (None, Population::Many) => (1, 24),
            (Some(hosting), Population::Few) => (hosting.groups - 1, 16),
            (Some(hosting), Population::Many) => (hosting.groups, 8),
        };
        let interval = Span(timeout.0 / requests_per_timeout);
        let mut draw = Draw::new(setup.seed, SEVERITY);
        let network = Network {
            delay_min: timeout.0 / draw.between(100, 1_000),
            sync_max: timeout.0 / draw.between(50, 1_000),
            ..Network::default()
        };
        let mut cluster = Cluster::stopped(setup, network);
        cluster.limit_capacities(timeout.times(QUEUE_TIMEOUTS));
        let clients = Clients::new(subject.source.clone(), timeout, groups, interval);
        let mut testbed = Self {
            cluster,
            clients,
            shape,
            options,
            draw,
            command_bytes,
        };
        testbed.clients.nodes = testbed.voters();
        testbed.form_groups()?;
        if population == Population::Few {
            testbed.gather_leaders()?;
        }
        Ok(testbed)
    }

    fn form_groups(&mut self) -> Checked {
        for node in self.cluster.nodes() {
            self.start_node(node)?;
        }
        if self.shape.is_hosted {
            self.run_for(1)?;
            for group in self.cluster.groups() {
                let voters = self.voters();
                self.cluster
                    .in_group(group, |cluster| cluster.create_group(LEADER, voters));
            }
        }
        self.wait_for_leaders()?;
        self.agree_on_versions()?;
        self.run_for(2)
    }

    /// Lets each group agree on the version of its state machine. Until then, nodes refuse the commands that need it.
    fn agree_on_versions(&mut self) -> Checked {
        self.wait_for("an agreement on the version in each group", |testbed| {
            let mut have_all_agreed = true;
            for group in testbed.cluster.groups() {
                testbed.cluster.in_group(group, |cluster| {
                    let machines = &cluster.world.group.judge.machines;
                    let version = machines.original().commands_version();
                    if machines.agreed_version() < version {
                        have_all_agreed = false;
                        pursue(cluster, AdminCommand::Agree { version }, |_| false);
                    }
                });
            }
            have_all_agreed
        })
    }

    pub(super) fn start_node(&mut self, node: NodeId) -> Checked {
        let started = match self.shape.is_hosted {
            true => self.cluster.start_host(node),
            false => self.cluster.start(node),
        };
        started.map_err(|error| format!("node {node} does not start: {error}"))
    }

    pub(super) fn voters(&self) -> Vec<NodeId> {
        (1..=self.shape.voters).map(NodeId).collect()
    }

    pub(super) const fn now(&self) -> Time {
        self.cluster.now()
    }

    /// Returns the duration of so many election timeouts.
    pub(super) const fn timeouts(&self, count: u64) -> Span {
        self.options.election_timeout.times(count)
    }

    /// Starts the clients, and sets all speeds so that their load takes half of the busiest processor.
    pub(super) fn begin_load(&mut self) -> Checked {
        self.clients.next = Some(self.now());
        let nodes = self.cluster.nodes();
        self.take_traffic(&nodes);
        self.run_for(CALIBRATION_TIMEOUTS)?;
        let mut inputs = 1;
        let mut sent_bytes = 1;
        for node in &nodes {
            let traffic = self.take_traffic(&[*node]);
            inputs = traffic.inputs.max(inputs);
            sent_bytes = traffic.sent_bytes.max(sent_bytes);
        }
        let period = self.timeouts(CALIBRATION_TIMEOUTS).0;
        for node in nodes {
            let capacity = self.cluster.capacity(node);
            capacity.input_time = Span(period / (2 * inputs));
            capacity.uplink_time = Span(period * 1_024 / (UPLINK_FACTOR * sent_bytes));
        }
        Ok(())
    }

    /// Returns the traffic of these nodes since the last call.
    pub(super) fn take_traffic(&mut self, nodes: &[NodeId]) -> Traffic {
        let mut sum = Traffic::default();
        for node in nodes {
            let traffic = std::mem::take(&mut self.cluster.capacity(*node).traffic);
            sum.inputs += traffic.inputs;
            sum.sent_bytes += traffic.sent_bytes;
        }
        sum
    }

    /// Runs for so many election timeouts.
    pub(super) fn run_for(&mut self, timeouts: u64) -> Checked {
        self.run_to(self.now() + self.timeouts(timeouts))
    }

    /// Runs the cluster and its clients up to a time, or to the violation of an invariant.
    pub(super) fn run_to(&mut self, end: Time) -> Checked {
        loop {
            let event = self.cluster.next_event().unwrap_or(FOREVER);
            let request = self.clients.next_deadline().unwrap_or(FOREVER);
            if event.min(request) > end {
                self.cluster.world.now = end.max(self.now());
                return Ok(());
            }
            if event <= request {
                self.cluster.step();
            } else {
                self.cluster.world.now = request;
                self.clients.act(&mut self.cluster);
            }
            self.clients.listen(&mut self.cluster);
            if let Some(violation) = self.cluster.violation() {
                return Err(violation.to_string());
            }
        }
    }

    /// Runs until a condition holds, which is tested four times in an election timeout.
    pub(super) fn wait_for(&mut self, what: &str, holds: impl FnMut(&mut Self) -> bool) -> Checked {
        self.wait_at_most(self.timeouts(PATIENCE_TIMEOUTS), what, holds)
    }

    pub(super) fn wait_at_most(
        &mut self,
        patience: Span,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Checked {
        let timeout = self.timeouts(1).0;
        let end = self.now() + patience;
        while !holds(self) {
            if self.now() >= end {
                return Err(format!("expected {what} within {} T", patience.0 / timeout));
            }
            self.run_to(self.now() + Span(timeout / 4))?;
        }
        Ok(())
    }

    /// Gives an order to the leader of each group, again and again, until its status shows the committed result.
    pub(super) fn order_all(
        &mut self,
        order: AdminCommand,
        is_done: impl Fn(&Status<'_>) -> bool,
    ) -> Checked {
        let patience =
            Span(self.timeouts(PATIENCE_TIMEOUTS).0 + self.options.disk_stall_timeout.times(4).0);
        self.wait_at_most(
            patience,
            &format!("`{order}` to succeed in each group"),
            |testbed| {
                let mut are_all_done = true;
                for group in testbed.cluster.groups() {
                    testbed.cluster.in_group(group, |cluster| {
                        are_all_done &= pursue(cluster, order, &is_done);
                    });
                }
                are_all_done
            },
        )
    }

    /// Makes one node the leader of all groups.
    pub(super) fn gather_leaders(&mut self) -> Checked {
        let transfer = AdminCommand::Transfer { to: Some(LEADER) };
        self.order_all(transfer, |leader| leader.identity.member.node == LEADER)?;
        // The groups become idle.
        self.run_for(2)
    }

    /// Makes a spare machine a voter of all groups.
    pub(super) fn attach(&mut self, node: NodeId) -> Checked {
        self.order_all(AdminCommand::Attach { node }, |leader| {
            is_voter(leader, node)
        })
    }

    /// Sends a command to a group at a node, apart from the load.
    pub(super) fn write(&mut self, group: GroupId, node: NodeId) {
        // Queries that the workload draws on the way do no harm.
        _ = (0..SAMPLED_REQUESTS)
            .any(|_| self.clients.send(&mut self.cluster, group, node).is_command);
    }

    /// Stops the laggard, and commits a command in each group without it.
    pub(super) fn leave_behind(&mut self) -> Checked {
        self.cluster.kill(LAGGARD);
        // Leaders keep their logs for a member that was silent for four election timeouts or less.
        self.run_for(5)?;
        self.wait_for_leaders()?;
        for group in self.cluster.groups() {
            self.write(group, LEADER);
            self.run_to(self.now() + self.clients.interval.times(2))?;
        }
        self.run_for(1)
    }

    /// Lets the running nodes replace their logs by snapshots.
    pub(super) fn compact(&mut self) -> Checked {
        let goals = self.commit_indexes();
        for group in self.cluster.groups() {
            for node in self.cluster.nodes() {
                self.cluster
                    .in_group(group, |cluster| cluster.make_room(node));
            }
        }
        self.wait_for("a snapshot of each group", |testbed| {
            testbed.has_reached(LEADER, &goals, |status| {
                status.snapshot.map_or(Index(0), |_| status.commit_index)
            })
        })?;
        self.run_for(1)
    }

    /// Returns a fact about each group, in the order of the groups.
    pub(super) fn of_groups<T>(&mut self, fact: impl Fn(&World<S>) -> T) -> Vec<T> {
        let mut facts = Vec::new();
        for group in self.cluster.groups() {
            self.cluster
                .in_group(group, |cluster| facts.push(fact(&cluster.world)));
        }
        facts
    }

    fn wait_for_leaders(&mut self) -> Checked {
        self.wait_for("a leader in each group", |testbed| {
            !testbed.of_groups(World::leader).contains(&None)
        })
    }

    /// Returns the commit index of each group.
    pub(super) fn commit_indexes(&mut self) -> Vec<(GroupId, Index)> {
        self.of_groups(|world| (world.group.id, world.commit_index()))
    }

    /// Returns whether an index in the status of a node has reached its goal in each of these groups.
    pub(super) fn has_reached(
        &mut self,
        node: NodeId,
        goals: &[(GroupId, Index)],
        index: impl Fn(&Status<'_>) -> Index,
    ) -> bool {
        let lags = self.of_groups(|world| {
            let reached = world.status(node).map(|status| index(&status));
            goals
                .iter()
                .any(|(group, goal)| *group == world.group.id && reached < Some(*goal))
        });
        !lags.contains(&true)
    }

    /// Returns the highest term of each group with clients, at the nodes that have them.
    pub(super) fn terms(&mut self) -> Vec<(GroupId, Option<Term>)> {
        let nodes = self.clients.nodes.clone();
        let mut terms = self.of_groups(|world| {
            let statuses = nodes.iter().filter_map(|node| world.status(*node));
            (world.group.id, statuses.map(|status| status.term).max())
        });
        terms.retain(|(group, _)| group.0 < self.clients.groups);
        terms
    }

    /// Checks that no group has begun a term since these.
    pub(super) fn check_terms(&mut self, before: &[(GroupId, Option<Term>)]) -> Checked {
        match self.terms().iter().find(|term| !before.contains(term)) {
            Some((group, _)) => Err(format!(
                "expected no change of leader during the observation, but group {group} began a new term"
            )),
            None => Ok(()),
        }
    }

    /// Checks the entries in the memory of a host. Committed and uncommitted ones each have `tail_bytes_max`.
    pub(super) fn check_memory(&self, node: NodeId) -> Checked {
        let world = &self.cluster.world;
        let (Some(host), Some(hosting)) = (world.host(node), world.setup.hosting) else {
            return Ok(());
        };
        let found = host.status().tail_bytes;
        let budget = hosting.options.tail_bytes_max;
        if found > 2 * budget {
            return Err(format!(
                "host {node} keeps {found} bytes of entries in memory, with a budget of {budget}"
            ));
        }
        Ok(())
    }
}

/// Returns whether an order is carried out in the selected group. If not, gives it to the leader, unless one is pending.
fn pursue<S: Machine>(
    cluster: &mut Cluster<S>,
    order: AdminCommand,
    is_done: impl Fn(&Status<'_>) -> bool,
) -> bool {
    let Some(leader) = cluster.leader() else {
        return false;
    };
    let status = cluster.status(leader);
    let is_final =
        status.configured.index <= status.commit_index && !status.configuration.is_joint();
    if is_final && is_done(&status) {
        return true;
    }
    if !cluster
        .world
        .group
        .orders
        .values()
        .any(|(node, ..)| *node == leader)
    {
        cluster.order(leader, order);
    }
    false
}

pub(super) fn is_voter(status: &Status<'_>, node: NodeId) -> bool {
    status
        .configuration
        .voters
        .iter()
        .any(|voter| voter.node == node)
}
