//! Single measurements. Each starts its own cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Result;
use crate::cases::Bench;
use crate::clock::{self, micros};
use crate::cluster::{Cluster, Process};
use crate::figures::thousandths;
use crate::node::load::{CLIENTS, COMMAND_BYTES};
use crate::orders::{Counters, Kind, Load, Meters, Order, Outcome};

const NODES: usize = 3;
/// The time that a host gets to become idle. It drops the state for the clients of a replica after a second without use.
const HOST_SETTLING: Duration = Duration::from_millis(1_500);
const SERVER_SETTLING: Duration = Duration::from_millis(300);
/// The interval at which nodes are asked for the groups that they lead, during a failover.
const LED_INTERVAL: Duration = Duration::from_millis(5);
/// The failover of one group takes a random time, so a round has several.
const FAILOVERS: usize = 5;
const LOG_COMMAND_BYTES: usize = 256 << 20;

/// A cluster under load.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) kind: Kind,
    pub(super) groups: usize,
    pub(super) active: usize,
    pub(super) clients: usize,
    /// Whether the state machine of the last group hangs on all nodes. That group must not be active.
    pub(super) last_hangs: bool,
}

/// The work of all nodes together during a measurement.
pub(super) struct Usage {
    /// Acknowledged commands per second.
    pub(super) command_rate: u64,
    /// Microseconds of processor time per second.
    pub(super) processor_rate: u64,
    pub(super) sync_rate: u64,
    pub(super) message_rate: u64,
    pub(super) counters: Counters,
    /// The active groups whose term changed.
    pub(super) elections: u64,
}

/// The heap of the host that has the most, in bytes.
pub(super) struct Heap {
    /// Without replicas.
    pub(super) empty: u64,
    /// In addition for each replica, before and after a load.
    pub(super) created: u64,
    pub(super) loaded: u64,
    /// The commands of the load for each group.
    pub(super) commands: u64,
}

/// The microseconds from the death of a node until others led 99 % of its groups, and all of them.
#[derive(Clone, Copy)]
pub(super) struct Failover {
    pub(super) most: u64,
    pub(super) all: u64,
}

/// The log of a single node that was killed.
pub(super) struct Log {
    cluster: Cluster,
    outcome: Outcome,
}

/// The microseconds until a log was open, and until its commands were found again.
pub(super) struct Opening {
    pub(super) opened: u64,
    pub(super) checked: u64,
}

impl Setup {
    pub(super) fn all_active(kind: Kind, groups: usize) -> Self {
        Self {
            kind,
            groups,
            active: groups,
            clients: CLIENTS,
            last_hangs: false,
        }
    }
}

impl Usage {
    /// In thousandths of a microsecond.
    pub(super) fn cpu_time_per_command(&self) -> u64 {
        thousandths(self.processor_rate, self.command_rate)
    }

    /// In thousandths.
    pub(super) fn messages_per_command(&self) -> u64 {
        thousandths(self.message_rate, self.command_rate)
    }

    /// In thousandths.
    pub(super) fn writes_per_sync(&self) -> u64 {
        thousandths(self.counters.writes, self.counters.syncs)
    }
}

impl Bench {
    pub(super) fn idle_trial(&self, kind: Kind, groups: usize) -> Result<Usage> {
        let mut cluster = self.elected(kind, groups)?;
        settle(kind);
        self.observe(&mut cluster)
    }

    pub(super) fn load_trial(&self, setup: Setup) -> Result<Usage> {
        let mut cluster = self.elected(setup.kind, setup.groups)?;
        if setup.groups > 2 * setup.active {
            // The idle majority has only just been elected.
            settle(setup.kind);
        }
        let before: Vec<Vec<u64>> = cluster.ask(&Order::Terms)?;
        if setup.last_hangs {
            hang(&mut cluster, setup.groups - 1)?;
        }
        cluster.tell(&endless_load(setup.active, setup.clients))?;
        clock::sleep(self.warm_up);
        let usage = self.observe(&mut cluster)?;
        let outcome = cluster.finish_load()?;

        let after: Vec<Vec<u64>> = cluster.ask(&Order::Terms)?;
        let has_changed = |group: &usize| (0..NODES).any(|n| before[n][*group] != after[n][*group]);
        let elections = (0..setup.active).filter(has_changed).count() as u64;
        if elections > 0 {
            eprintln!("warning: {elections} groups had elections in {setup:?}");
        }
        if let Some(error) = outcome.first_error {
            let failed = outcome.failed;
            eprintln!("warning: {failed} clients ended early in {setup:?}: {error}");
        }
        Ok(Usage { elections, ..usage })
    }

    pub(super) fn heap_trial(&self, groups: usize) -> Result<Heap> {
        let idle_heap = |cluster: &mut Cluster| -> Result<u64> {
            settle(Kind::Host);
            let meters: Vec<Meters> = cluster.ask(&Order::Meters)?;
            Ok(meters.iter().map(|node| node.heap_bytes).fold(0, u64::max))
        };
        let mut cluster = Cluster::start(&self.dir, Kind::Host, NODES, groups)?;
        let empty = idle_heap(&mut cluster)?;
        cluster.elect()?;
        let created = idle_heap(&mut cluster)?;
        cluster.tell(&endless_load(groups, CLIENTS))?;
        clock::sleep(self.duration);
        let outcome = cluster.finish_load()?;
        if let Some(error) = &outcome.first_error {
            eprintln!("warning: {} clients ended early: {error}", outcome.failed);
        }
        let loaded = idle_heap(&mut cluster)?;
        Ok(Heap {
            empty,
            created: created.saturating_sub(empty) / groups as u64,
            loaded: loaded.saturating_sub(empty) / groups as u64,
            commands: commands(&outcome) / groups as u64,
        })
    }

    /// Kills the first node of an idle cluster.
    pub(super) fn failover_trial(&self, kind: Kind, groups: usize) -> Result<Failover> {
        let mut cluster = self.elected(kind, groups)?;
        let leader = cluster.plan.leader(0);
        let orphans = cluster.plan.led_by(leader).count();
        cluster.tell(&Order::Watch { leader })?;
        settle(kind);

        let killed_at = clock::now();
        let _killed = cluster.kill(leader)?;
        let mut led = BTreeMap::new();
        clock::wait_until("all groups have leaders again", LED_INTERVAL, || {
            let groups: Vec<Vec<usize>> = cluster.ask(&Order::Led)?;
            let time = micros(clock::now() - killed_at);
            for group in groups.into_iter().flatten() {
                led.entry(group).or_insert(time);
            }
            Ok(led.len() == orphans)
        })?;
        let mut times: Vec<u64> = led.into_values().collect();
        times.sort_unstable();
        Ok(Failover {
            most: times[(orphans * 99).div_ceil(100) - 1],
            all: times[orphans - 1],
        })
    }

    pub(super) fn median_failover_of_one_group(&self, kind: Kind) -> Result<Failover> {
        let trials = (0..FAILOVERS).map(|_| self.failover_trial(kind, 1));
        let mut trials: Vec<Failover> = trials.collect::<Result<_>>()?;
        trials.sort_unstable_by_key(|times| times.all);
        Ok(trials[FAILOVERS / 2])
    }

    /// Writes a log with the usual load. Its groups have one voter, because that is several times as fast.
    pub(super) fn fill(&self, kind: Kind, groups: usize) -> Result<Log> {
        let mut cluster = Cluster::start(&self.dir, kind, 1, groups)?;
        cluster.elect()?;
        cluster.tell(&Order::Load(Load {
            active: groups,
            clients: CLIENTS,
            commands_each: Some((LOG_COMMAND_BYTES / COMMAND_BYTES / CLIENTS) as u64),
            is_random: false,
        }))?;
        let outcome = cluster.finish_load()?;
        if let Some(error) = outcome.first_error {
            return Err(format!("cannot fill the log of {kind:?}: {error}").into());
        }
        cluster.kill_all();
        Ok(Log { cluster, outcome })
    }

    fn elected(&self, kind: Kind, groups: usize) -> Result<Cluster> {
        let mut cluster = Cluster::start(&self.dir, kind, NODES, groups)?;
        cluster.elect()?;
        Ok(cluster)
    }

    /// Measures for the duration of the run. The counters are read outside of that time, because reading them is work.
    fn observe(&self, cluster: &mut Cluster) -> Result<Usage> {
        let counters_before: Vec<Counters> = cluster.ask(&Order::Counters)?;
        let began = clock::now();
        let before: Vec<Meters> = cluster.ask(&Order::Meters)?;
        clock::sleep(self.duration);
        let after: Vec<Meters> = cluster.ask(&Order::Meters)?;
        let counters_after: Vec<Counters> = cluster.ask(&Order::Counters)?;
        let counted_for = clock::now() - began;

        let rate = |meter: fn(&Meters) -> u64| {
            let of_node = |(from, to): (&Meters, &Meters)| {
                per_second(meter(to) - meter(from), to.at - from.at)
            };
            before.iter().zip(&after).map(of_node).sum()
        };
        let growth = |counter: fn(&Counters) -> u64| {
            let nodes = counters_before.iter().zip(&counters_after);
            nodes.map(|(from, to)| counter(to) - counter(from)).sum()
        };
        let counters = Counters {
            syncs: growth(|node| node.syncs),
            writes: growth(|node| node.writes),
            group_messages: growth(|node| node.group_messages),
        };
        Ok(Usage {
            command_rate: rate(|node| node.acknowledged),
            processor_rate: rate(|node| micros(node.processor_time)),
            sync_rate: per_second(counters.syncs, counted_for),
            message_rate: per_second(counters.group_messages, counted_for),
            counters,
            elections: 0,
        })
    }
}

impl Log {
    /// Opens the log in a new process, checks that it has all commands, and kills the process.
    pub(super) fn open(&mut self) -> Result<Opening> {
        let began = clock::now();
        let opened = if self.cluster.plan.kind == Kind::Host {
            let opened = self.cluster.start_nodes()?;
            self.cluster.await_applied(&self.outcome)?;
            opened
        } else {
            let folder = self.cluster.plan.folder(0);
            let (opened, found): (_, u64) = Process::spawn()?.ask(&Order::OpenEngine { folder })?;
            // Each group also has the empty entry of its leader.
            let written = commands(&self.outcome) + self.cluster.plan.groups as u64;
            if found != written {
                return Err(format!("expected {written} entries in the log, found {found}").into());
            }
            opened
        };
        let checked = micros(clock::now() - began);
        self.cluster.kill_all();
        let opened = micros(opened);
        Ok(Opening { opened, checked })
    }
}

/// Waits until groups without requests are idle.
fn settle(kind: Kind) {
    clock::sleep(match kind {
        Kind::Host => HOST_SETTLING,
        Kind::Servers | Kind::Tikv(_) => SERVER_SETTLING,
    });
}

/// Makes the state machine of a group hang on all nodes.
fn hang(cluster: &mut Cluster, group: usize) -> Result<()> {
    cluster.tell(&Order::Trap { group })?;
    let leader = cluster.plan.leader(group);
    cluster.node(leader).ask::<()>(&Order::Send { group })?;
    let interval = Duration::from_millis(10);
    clock::wait_until("the state machines hang", interval, || {
        Ok(cluster.ask::<bool>(&Order::Hangs { group })? == [true; NODES])
    })
}

fn endless_load(active: usize, clients: usize) -> Order {
    Order::Load(Load {
        active,
        clients,
        commands_each: None,
        is_random: true,
    })
}

fn commands(outcome: &Outcome) -> u64 {
    outcome.acknowledged.iter().map(|group| group.count).sum()
}

fn per_second(count: u64, time: Duration) -> u64 {
    count * 1_000_000 / micros(time)
}
