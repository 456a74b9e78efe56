//! The first check: a run with a faulty node against one in which that node is silently dead.
//!
//! Invariant: both runs are the same until the gray failure begins, and are compared over the same period.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use raft_core::collections::sort;
use raft_core::{DiskHealth, GroupId, NodeId, Span, Time};

use super::case::{GrayFailure, Role, Shape};
use super::clients::{Asked, share};
use super::report::Times;
use super::testbed::{
    Checked, FOLLOWER, FOREVER, LAGGARD, LEADER, Population, Subject, Testbed, is_voter,
};
use crate::events::order::AdminCommand;
use crate::workload::machine::Machine;
use crate::world::Loss;

/// The election timeouts from the detection of a gray failure to the start of the observation.
pub(super) const GRACE_TIMEOUTS: u64 = 10;
/// The election timeouts for a change of leader, after the last command that its detection needs.
const HANDOVER_TIMEOUTS: u64 = 4;
/// The lost commands of a follower that lead to three reports. Those that follow each other closely share one.
const REPORTED_COMMANDS: usize = 5;
/// The commands from which a leader notices slow syncs, if they are too rare to share them.
const SLOW_COMMANDS: usize = 24;
/// The median latency after such a leader has handed over, as a multiple of the dead run's.
const LATENCY_FACTOR: u64 = 2;
/// The shortest observation, in election timeouts.
const OBSERVED_TIMEOUTS: u64 = 40;
/// The longest wait for logs to fill up, in election timeouts. It suffices if one request of twenty is a command.
pub(super) const FILLING_TIMEOUTS: u64 = 1_000;
/// The percentage points by which a group may stay below the dead run.
const TOLERANCE: u64 = 2;
/// The bytes that healthy nodes may send, as a multiple of the dead run's. A third healthy voter doubles them.
const TRAFFIC_FACTOR: u64 = 3;
/// The election timeouts in which groups become idle, and for which their messages are then counted.
const IDLE_TIMEOUTS: u64 = 16;

/// Everything that determines a run, apart from the fate of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scene {
    shape: Shape,
    role: Role,
    is_idle: bool,
    /// Whether the leader has to read its log for the laggard.
    reads_log: bool,
}

/// The dead runs of one seed. Many gray failures are compared with each, and it goes on as far as they need.
pub(super) type DeadRuns<S> = BTreeMap<Scene, DeadRun<S>>;

pub(super) struct DeadRun<S: Machine + 'static> {
    testbed: Testbed<S>,
    outage: Span,
    /// The bytes that the healthy nodes send in an election timeout.
    sent_bytes: u64,
}

impl Scene {
    pub(super) fn new(gray_failure: GrayFailure, shape: Shape, role: Role, is_idle: bool) -> Self {
        let reads_log = gray_failure == GrayFailure::Unreadable && !shape.is_hosted;
        Self {
            shape,
            role,
            is_idle,
            reads_log,
        }
    }

    const fn victim(self) -> NodeId {
        match self.role {
            Role::Leader => LEADER,
            Role::Follower | Role::Source => FOLLOWER,
            Role::Learner => NodeId(self.shape.voters + 2),
        }
    }

    fn has_laggard(self) -> bool {
        self.reads_log || self.role == Role::Source
    }

    /// Runs until the first request after `strike` has hit the victim.
    fn stage<S: Machine>(
        self,
        subject: &Subject<S>,
        strike: impl FnOnce(&mut Testbed<S>),
    ) -> Checked<Testbed<S>> {
        let victim = self.victim();
        let spares = 1 + u64::from(self.role == Role::Learner);
        let mut testbed = Testbed::start(subject, self.shape, Population::Few, spares)?;
        if self.role == Role::Learner {
            testbed.attach(victim)?;
            testbed.order_all(AdminCommand::Demote { node: victim }, |leader| {
                !is_voter(leader, victim)
            })?;
        }
        testbed.clients.nodes.retain(|node| *node != victim);
        testbed.begin_load()?;
        if self.has_laggard() {
            testbed.leave_behind()?;
        }
        if self.role == Role::Source {
            testbed.compact()?;
            // The group without clients has an old record again.
            if self.shape.is_hosted {
                testbed.write(GroupId(testbed.clients.groups), LEADER);
                testbed.run_for(1)?;
            }
        }
        if self.is_idle {
            testbed.clients.next = None;
            testbed.run_for(4)?;
        }
        let phase = Span(testbed.draw.below(testbed.timeouts(1).0));
        let silence = Span(testbed.draw.below(testbed.timeouts(4).0));
        testbed.run_to(testbed.now() + phase)?;
        if self.reads_log {
            testbed.cluster.release_memory(victim);
        }
        strike(&mut testbed);
        if self.has_laggard() {
            testbed.start_node(LAGGARD)?;
        }
        if self.is_idle {
            testbed.run_to(testbed.now() + silence)?;
            testbed.clients.next = Some(testbed.now());
        }
        Ok(testbed)
    }

    fn dead_run<S: Machine>(self, subject: &Subject<S>) -> Checked<DeadRun<S>> {
        let mut testbed = self.stage(subject, |testbed| testbed.cluster.kill(self.victim()))?;
        let begin = testbed.now();
        let healthy = testbed.clients.nodes.clone();
        testbed.run_for(GRACE_TIMEOUTS)?;
        let grace = begin..testbed.now();
        testbed.take_traffic(&healthy);
        testbed.run_for(OBSERVED_TIMEOUTS)?;
        Ok(DeadRun {
            outage: testbed.clients.outage(&grace),
            sent_bytes: testbed.take_traffic(&healthy).sent_bytes / OBSERVED_TIMEOUTS,
            testbed,
        })
    }
}

pub(super) fn check<S: Machine>(
    subject: &Subject<S>,
    gray_failure: GrayFailure,
    scene: Scene,
    dead_runs: &mut DeadRuns<S>,
) -> Checked<Times> {
    let in_dead_run = |error| format!("with a dead node: {error}");
    let dead = match dead_runs.entry(scene) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(scene.dead_run(subject).map_err(in_dead_run)?),
    };
    let victim = scene.victim();
    let mut faulty = scene.stage(subject, |testbed| afflict(testbed, victim, gray_failure))?;
    let effect = "an effect of the sickness";
    faulty.wait_at_most(faulty.timeouts(FILLING_TIMEOUTS), effect, |testbed| {
        has_effect(testbed, victim, gray_failure)
    })?;
    let onset = faulty.now();
    let mut allowed =
        Span(gray_failure.detection(&faulty.options).0 + faulty.timeouts(GRACE_TIMEOUTS).0);
    if scene.role == Role::Leader {
        allowed = allowed.max(wait_for_commands(&mut faulty, gray_failure)? - onset);
    }
    faulty.run_to(onset + allowed)?;
    let period = observe(&mut faulty, dead.sent_bytes)?;
    dead.testbed.run_to(faulty.now()).map_err(in_dead_run)?;
    for group in (0..faulty.clients.groups).map(GroupId) {
        compare(group, &period, &faulty, &dead.testbed)?;
    }
    if let GrayFailure::SlowSyncs(_) = gray_failure {
        compare_latencies(&period, &faulty, &dead.testbed)?;
    }
    if gray_failure == GrayFailure::Unreadable && scene.shape.is_hosted {
        check_containment(&mut faulty, victim)?;
    }
    // The group without clients learns of the gray failure only from requests.
    if scene.shape.is_hosted {
        faulty.clients.groups += 1;

        let begin = faulty.now();
        let noticed = if scene.role == Role::Leader {
            wait_for_commands(&mut faulty, gray_failure)?
        } else {
            begin
        };
        faulty.run_to(noticed.max(begin + allowed))?;
        check_silence(&mut faulty)?;
    }
    faulty.attach(NodeId(scene.shape.voters + 1))?;
    Ok(Times {
        outage: faulty.clients.outage(&(onset..period.start)),
        allowed,
        dead_outage: dead.outage,
    })
}

/// Runs until each group has had the commands from which it notices a faulty leader, because queries may not be affected. Returns
/// the time by which it has another leader then. With rare commands, that is later than the usual limit.
fn wait_for_commands<S: Machine>(
    testbed: &mut Testbed<S>,
    gray_failure: GrayFailure,
) -> Checked<Time> {
    let begin = testbed.now();
    let needs_reports = gray_failure == GrayFailure::Inbound(Loss::Large);
    let is_slow = matches!(gray_failure, GrayFailure::SlowSyncs(_));
    let commands_min = if is_slow { SLOW_COMMANDS } else { 1 };
    testbed.wait_at_most(
        testbed.timeouts(FILLING_TIMEOUTS),
        "commands of the workload in each group",
        |testbed| {
            let clients = &testbed.clients;
            let requests = clients.during(&(begin..testbed.now()));
            (0..clients.groups).map(GroupId).all(|group| {
                let commands = || {
                    requests
                        .iter()
                        .filter(|asked| asked.is_command && asked.group == group)
                };
                let has_reported = |node: &NodeId| {
                    commands().filter(|asked| asked.node == Some(*node)).count()
                        >= REPORTED_COMMANDS
                };
                if needs_reports {
                    clients.nodes.iter().all(has_reported)
                } else {
                    commands().count() >= commands_min
                }
            })
        },
    )?;
    let detection = if needs_reports || is_slow {
        Span(0)
    } else {
        gray_failure.detection(&testbed.options)
    };
    Ok(testbed.now() + detection + testbed.timeouts(HANDOVER_TIMEOUTS))
}

fn afflict<S: Machine>(testbed: &mut Testbed<S>, node: NodeId, gray_failure: GrayFailure) {
    // From a node that almost keeps up to one that hardly moves.
    let slowdown = testbed.draw.pick(&[4, 8, 16, 64, 256]);
    let lag = Span(testbed.options.disk_stall_timeout.0 / 100 * testbed.draw.between(10, 95));
    let heartbeat = testbed.options.heartbeat_interval;
    testbed.take_traffic(&[node]);
    let cluster = &mut testbed.cluster;
    cluster.world.counts.full = 0;
    match gray_failure {
        GrayFailure::Paused => cluster.pause(node, FOREVER),
        GrayFailure::DiskFull => cluster.share_space(node, Some(0)),
        GrayFailure::Inbound(loss) => cluster.capacity(node).inbound_loss = Some(loss),
        GrayFailure::Outbound(loss) => {
            cluster.capacity(node).outbound_loss = Some(loss);
            // A follower sends large packets only for its own clients.
            testbed.write(GroupId(0), node);
        }
        GrayFailure::DiskStalls => cluster.stall_disk(node, FOREVER),
        GrayFailure::MachineHangs => cluster.hangs(node).calls = FOREVER,
        GrayFailure::SnapshotsHang => cluster.hangs(node).snapshots = FOREVER,
        GrayFailure::Unreadable => cluster.log_disk(node).make_unreadable(),
        GrayFailure::SlowDisk => cluster.set_disk_lag(node, lag),
        GrayFailure::SlowSyncs(heartbeats) => {
            cluster.set_disk_lag(node, heartbeat.times(heartbeats))
        }
        GrayFailure::SlowLink => {
            let capacity = cluster.capacity(node);
            capacity.uplink_time = capacity.uplink_time.times(4 * slowdown);
            capacity.downlink_time = capacity.uplink_time;
        }
        GrayFailure::SlowProcessor => {
            let capacity = cluster.capacity(node);
            capacity.input_time = capacity.input_time.times(slowdown);
        }
    }
}

/// Returns whether a gray failure has touched any work of its node.
fn has_effect<S: Machine>(
    testbed: &mut Testbed<S>,
    node: NodeId,
    gray_failure: GrayFailure,
) -> bool {
    let cluster = &mut testbed.cluster;
    match gray_failure {
        GrayFailure::Paused | GrayFailure::DiskStalls | GrayFailure::MachineHangs => {
            cluster.hangs(node).postponed > 0
        }
        GrayFailure::SnapshotsHang => {
            cluster.snapshot(node);
            cluster.hangs(node).postponed > 0
        }
        GrayFailure::DiskFull => {
            // The other program also takes what a compaction frees.
            cluster.share_space(node, Some(0));
            cluster.world.counts.full > 0
        }
        GrayFailure::Inbound(_) | GrayFailure::Outbound(_) => cluster.capacity(node).lost > 0,
        GrayFailure::Unreadable => cluster.log_disk(node).failed_reads() > 0,
        GrayFailure::SlowDisk | GrayFailure::SlowSyncs(_) => {
            cluster.status(node).durable < cluster.commit_index()
        }
        GrayFailure::SlowLink | GrayFailure::SlowProcessor => {
            cluster.capacity(node).traffic.inputs > 0
        }
    }
}

/// Runs the observation, checks terms, memory and traffic, and returns its period. On hosts, the commands in it would fill the
/// shared log three times, so the healthy ones have to take snapshots.
fn observe<S: Machine>(testbed: &mut Testbed<S>, dead_bytes: u64) -> Checked<Range<Time>> {
    let healthy = testbed.clients.nodes.clone();
    let terms = testbed.terms();
    let log = testbed.cluster.world.shared_options();
    let commands_min = log.map_or(0, |log| 3 * log.log_bytes_max / testbed.command_bytes);
    testbed.take_traffic(&healthy);
    let mut period = testbed.now()..testbed.now();
    let mut timeouts = 0;
    let mut commands = 0;
    while timeouts < OBSERVED_TIMEOUTS || commands < commands_min {
        if timeouts == FILLING_TIMEOUTS {
            return Err(format!(
                "expected {commands_min} commands of the workload in {timeouts} T, found {commands}"
            ));
        }
        testbed.run_for(1)?;
        healthy
            .iter()
            .try_for_each(|node| testbed.check_memory(*node))?;
        let latest = testbed.clients.during(&(period.end..testbed.now()));
        commands += latest.iter().filter(|asked| asked.is_command).count() as u64;
        timeouts += 1;
        period.end = testbed.now();
    }
    testbed.check_terms(&terms)?;
    let sent_bytes = testbed.take_traffic(&healthy).sent_bytes / timeouts;
    if sent_bytes > TRAFFIC_FACTOR * dead_bytes {
        return Err(format!(
            "the healthy nodes send {sent_bytes} bytes in each T, and {dead_bytes} beside a dead one"
        ));
    }
    // The last requests get their time.
    testbed.run_for(1)?;
    Ok(period)
}

fn compare<S: Machine>(
    group: GroupId,
    period: &Range<Time>,
    faulty: &Testbed<S>,
    dead: &Testbed<S>,
) -> Checked {
    let requests = |testbed: &Testbed<S>| -> Vec<Asked> {
        let all = testbed.clients.during(period).iter().copied();
        all.filter(|asked| asked.group == group).collect()
    };
    let expected = share(&requests(dead));
    if expected < 99 {
        return Err(format!(
            "with a dead node: only {expected} % of the requests of group {group} succeed within T"
        ));
    }
    let requests = requests(faulty);
    let found = share(&requests);
    if found + TOLERANCE < expected {
        return Err(format!(
            "{found} % of the requests of group {group} succeed within T, and {expected} % beside a dead node"
        ));
    }
    let mut successes = Vec::from_iter(requests.iter().filter_map(|asked| asked.succeeded));
    sort(&mut successes);
    if successes
        .windows(2)
        .any(|pair| pair[1] - pair[0] > faulty.timeouts(1))
    {
        return Err(format!(
            "no request of group {group} succeeds for more than T"
        ));
    }
    Ok(())
}

/// Checks the median latency. A failed request counts as slower than all others.
fn compare_latencies<S: Machine>(
    period: &Range<Time>,
    faulty: &Testbed<S>,
    dead: &Testbed<S>,
) -> Checked {
    let median = |testbed: &Testbed<S>| {
        let latency = |asked: &Asked| asked.succeeded.unwrap_or(FOREVER) - asked.at;
        let mut latencies = Vec::from_iter(testbed.clients.during(period).iter().map(latency));
        sort(&mut latencies);
        latencies[latencies.len() / 2].0
    };
    let found = median(faulty);
    let expected = median(dead);
    if found > expected.saturating_mul(LATENCY_FACTOR) {
        return Err(format!(
            "the median latency is {found} ns, and {expected} ns beside a dead node"
        ));
    }
    Ok(())
}

/// Checks that old records which a host cannot read do not hold up its log for the groups that no longer need them.
fn check_containment<S: Machine>(testbed: &mut Testbed<S>, node: NodeId) -> Checked {
    let disk = testbed.cluster.log_disk(node);
    let failed_reads = disk.failed_reads();
    testbed.run_for(GRACE_TIMEOUTS)?;
    let is_healthy = testbed
        .cluster
        .world
        .status(node)
        .is_some_and(|status| status.disk == DiskHealth::Healthy);
    if !is_healthy || disk.failed_reads() > failed_reads {
        return Err(format!(
            "host {node} has stopped, or still tries its unreadable records"
        ));
    }
    Ok(())
}

/// Checks that groups without requests become almost silent. Beside a dead host they cost nothing, and there may be thousands.
fn check_silence<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    testbed.clients.next = None;
    // These groups keep their heartbeats beside a dead host, too.
    if testbed.options.lease_promise > Span(0) {
        return Ok(());
    }
    let healthy = testbed.clients.nodes.clone();
    testbed.run_for(IDLE_TIMEOUTS)?;
    let committed = testbed.commit_indexes();
    testbed.take_traffic(&healthy);
    testbed.run_for(IDLE_TIMEOUTS)?;
    let messages = testbed.take_traffic(&healthy).inputs;
    let heartbeats = testbed.timeouts(IDLE_TIMEOUTS).0 / testbed.options.heartbeat_interval.0;
    // An active replica gets a message or more for each heartbeat.
    let active = heartbeats * testbed.clients.groups * healthy.len() as u64;
    // A state machine with deadlines replicates the time.
    let is_idle = testbed
        .commit_indexes()
        .iter()
        .all(|index| committed.contains(index));
    if is_idle && messages > active * 3 / 4 {
        return Err(format!(
            "idle groups cost the healthy hosts {messages} messages in {IDLE_TIMEOUTS} T"
        ));
    }
    Ok(())
}
