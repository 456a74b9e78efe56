//! Plans: everything that happens to a cluster in a run, drawn from a seed before the run starts.

pub(super) mod fault;
mod operator;
mod procedures;
pub(super) mod profile;
mod state_size;
pub(super) mod user_options;

use std::fmt;

use raft_core::wal::WalOptions;
use raft_core::{NodeId, Options, Span, Time};

use crate::disk::DiskTraits;
use crate::draw::Draw;
use crate::workload::machine::{Methods, uses};
use crate::world::{Network, WAL_OPTIONS};

use self::fault::{CLOCK_DRIFT_PER_MILLE, Fault, FaultKind, kinds};
use self::profile::Profile;

/// The node that a fault or request concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The present leader, or node 1 if there is none.
    Leader,
    /// A fixed node.
    Node(NodeId),
}

/// A request of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The time of the request.
    pub at: Time,
    /// The node that receives it.
    pub target: Target,
    /// The number of the request. The workload draws its content from it.
    pub op: u64,
}

/// The plan of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed that it was drawn from.
    pub seed: u64,
    /// The initial number of voters.
    pub nodes: u64,
    /// The number of additional servers, which can be added as members.
    pub spares: u64,
    /// The profile that the faults were drawn from.
    pub profile: Profile,
    /// The options of the nodes.
    pub options: Options,
    /// The election priority of each server, if they differ from the options.
    pub priorities: Vec<u32>,
    /// The options of the logs.
    pub wal_options: WalOptions,
    /// Delays and faults of the network.
    pub network: Network,
    /// The duration of the faulty part, after which everything heals.
    pub time: Span,
    /// The faults, in order.
    #[doc(hidden)]
    pub faults: Vec<Fault>,
    /// The number of clients that have sessions and repeat unanswered commands.
    pub clients: u64,
    /// The requests of clients, in order.
    #[doc(hidden)]
    pub requests: Vec<Asked>,
    /// The nodes that heal first. Others are added if membership changes make them necessary. If a plan of the
    /// profile `Reference` has one node and none here, its requests go straight to the state machine.
    pub core: Vec<NodeId>,
    /// Links that stay cut while only the core is healed, in these directions.
    pub cut: Vec<(NodeId, NodeId)>,
}

/// Settings that several runs share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    /// The number of voters, or `None` for a random number from 1 to 12.
    pub(crate) nodes: Option<u64>,
    /// The duration of the faulty part.
    pub(crate) time: Span,
    /// The profile of faults.
    pub(crate) profile: Profile,
}

/// Random streams that each decide about one aspect, so that a new aspect does not change the rest of a plan. They
/// count down from the last stream, because requests use the streams from 1 on.
const LEASES: u64 = u64::MAX;
const SNAPSHOTS: u64 = u64::MAX - 1;
const SESSIONS: u64 = u64::MAX - 2;
pub(super) const LEADING: u64 = u64::MAX - 3;
pub(super) const REPLACING: u64 = u64::MAX - 4;
pub(super) const SOLO: u64 = u64::MAX - 5;
const TOLD: u64 = u64::MAX - 6;
pub(super) const LEAVING: u64 = u64::MAX - 7;
pub(super) const STOPPED: u64 = u64::MAX - 8;
const LONG: u64 = u64::MAX - 9;
const MANY: u64 = u64::MAX - 10;
const REST: u64 = u64::MAX - 11;
const STORES: u64 = u64::MAX - 12;
const AIMS: u64 = u64::MAX - 13;
const DISKS: u64 = u64::MAX - 14;
const CALLS: u64 = u64::MAX - 15;
pub(super) const UPGRADE: u64 = u64::MAX - 16;
pub(super) const PATTERNS: u64 = u64::MAX - 17;
pub(super) const IDLE: u64 = u64::MAX - 18;
pub(super) const IMAGES: u64 = u64::MAX - 19;
pub(super) const MOVES: u64 = u64::MAX - 20;
pub(super) const HOSTS: u64 = u64::MAX - 21;
pub(super) const GROUPS: u64 = u64::MAX - 22;
pub(super) const OUTAGE: u64 = u64::MAX - 23;
pub(super) const FULL_DISKS: u64 = u64::MAX - 24;
pub(super) const PROCEDURES: u64 = u64::MAX - 25;
pub(super) const OPERATION: u64 = u64::MAX - 26;
pub(super) const STATE_SIZE: u64 = u64::MAX - 27;
pub(super) const LARGE_STATE: u64 = u64::MAX - 28;
pub(super) const FAULTY_HOSTS: u64 = u64::MAX - 29;
pub(super) const FORMATION: u64 = u64::MAX - 30;

/// The time by which the cluster of a plain plan has a leader, and has agreed on the version of its commands.
pub(crate) const READY: Time = Time(1_100 * MILLI);
/// The time in which that cluster answers a request.
pub(crate) const TURN: Span = Span(5 * MILLI);

/// The longest drawn request timeout, in election timeouts.
const REQUEST_TIMEOUTS_MAX: u64 = 20;
/// The size of segments in very short runs. Each start writes several files of that size.
pub(crate) const SMALL_SEGMENT_BYTES: u64 = 4 << 10;

pub(crate) const MILLI: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1_000 * MILLI;

impl Target {
    /// Whether it is the leader, or one of the first `nodes` servers.
    pub(super) const fn is_among(self, nodes: u64) -> bool {
        match self {
            Self::Leader => true,
            Self::Node(node) => node.0 <= nodes,
        }
    }

    /// Returns the leader if `at_leader`, and otherwise this node.
    pub(crate) const fn leader_or(node: NodeId, at_leader: bool) -> Self {
        if at_leader {
            Self::Leader
        } else {
            Self::Node(node)
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("(leader)"),
            Self::Node(node) => node.fmt(f),
        }
    }
}

impl Plan {
    /// Returns the number of servers, members or not.
    #[must_use]
    pub const fn servers(&self) -> u64 {
        self.nodes + self.spares
    }

    /// Draws the plan of a seed.
    pub(crate) fn draw(seed: u64, scope: &Scope) -> Self {
        let mut draw = Draw::new(seed, 0);
        let nodes = draw.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 6, 7]);
        let nodes = scope.nodes.unwrap_or_else(|| draw_many(seed, nodes));
        let mut plan = Self {
            seed,
            nodes,
            spares: 0,
            profile: scope.profile,
            options: Options::default(),
            priorities: Vec::new(),
            wal_options: WAL_OPTIONS,
            network: Network::default(),
            time: scope.time,
            faults: Vec::new(),
            clients: 0,
            requests: Vec::new(),
            core: Vec::new(),
            cut: Vec::new(),
        };
        match scope.profile {
            Profile::Quiet => {}
            Profile::Reference => plan.network = reference_network(),
            Profile::Tolerated | Profile::Detected | Profile::Outside => {
                draw_options(&mut draw, &mut plan.options);
                draw_leases(seed, &mut plan.options);
                draw_snapshots(seed, &mut plan.options);
                draw_long_transfers(seed, &mut plan.options);
                draw_rest(seed, &mut plan.options, &mut plan.wal_options);
                plan.clients = draw_sessions(seed, &mut plan.options);
                match uses(plan.methods(), Methods::ENCODE_REPLY) {
                    Some(true) => plan.clients = plan.clients.max(1),
                    Some(false) => plan.options.session_reply_bytes_max = 0,
                    None => {}
                }
                plan.network = draw_network(&mut draw);
                draw_told(&mut plan.network, seed);
                let segments = [4 << 10, 8 << 10, 16 << 10, 64 << 10];
                plan.wal_options.segment_bytes = draw.pick(&segments);
            }
        }
        plan.draw_core(&mut draw);
        plan.draw_faults(&mut draw);
        plan.draw_cut(&mut draw);
        plan.draw_requests(&mut draw);
        plan.draw_orders(&mut draw);
        plan.draw_newcomer();
        plan.draw_leading();
        plan.draw_solo();
        plan.draw_upgrades();
        plan.draw_idleness();
        if plan
            .faults
            .iter()
            .any(|fault| fault.kind == FaultKind::Clone)
        {
            plan.spares = plan.spares.max(1);
        }
        plan
    }

    /// Returns a plan without faults and requests, on a reliable network, with frequent snapshots.
    pub(crate) fn plain(seed: u64, nodes: u64) -> Self {
        let scope = Scope {
            nodes: Some(nodes),
            time: Span(0),
            // Runs of this profile end with their plan, and add no requests of their own.
            profile: Profile::Reference,
        };
        let mut plan = Self::draw(seed, &scope);
        plan.network = Network::default();
        plan.options.snapshot_log_bytes = 2_000;
        plan.options.compact_keep_bytes = 500;
        plan
    }

    /// Returns the time by which the cluster of a plain plan is [`READY`] with its options.
    pub(crate) fn ready_at(&self) -> Time {
        let default = Options::default().election_timeout.0;
        Time(READY.0 * self.options.election_timeout.0.div_ceil(default))
    }

    /// Whether a snapshot transfer takes longer than any timeout.
    pub(super) const fn has_long_transfers(&self) -> bool {
        matches!(self.options.snapshot_bytes_per_timeout, 1..=40)
    }

    /// Returns the optional methods of the state machine that this run combines: a durable store, comparisons of canonical
    /// images, slow calls, versions, replies in sessions, deadlines, `apply_encoded` and `prepare`.
    ///
    /// Every seventh seed with tolerated faults has such a combination, and any 1,792 consecutive seeds have all 256.
    #[doc(hidden)]
    pub fn methods(&self) -> Option<Methods> {
        let seed = self.seed;
        // An odd factor reaches every value, and changes most bits from one run to the next.
        let bits = !(seed / 7).to_le_bytes()[0].wrapping_mul(157);
        (self.profile == Profile::Tolerated && seed % 7 == 6).then_some(Methods(bits))
    }

    /// Returns the interval at which replicas compare their states, given the one that the user has set.
    pub(super) fn compare_interval(&self, set: Span) -> Span {
        if set == Span(0) && uses(self.methods(), Methods::COMPARISONS) == Some(true) {
            return self.options.election_timeout;
        }
        set
    }

    /// Whether state machines have their own durable stores. Only with tolerated faults: such a store may contain
    /// entries that a damaged log has lost, and the node then cannot continue.
    pub(crate) fn keeps_state(&self) -> bool {
        let drawn = Draw::new(self.seed, STORES).percent(15);
        self.profile == Profile::Tolerated
            && uses(self.methods(), Methods::DURABLE).unwrap_or(drawn)
    }

    /// Returns the longest duration of a call of a state machine while its node goes on, or zero if calls take no time.
    pub(crate) fn slow_calls(&self) -> Span {
        let mut draw = Draw::new(self.seed, CALLS);
        let drawn = self.profile.is_swarm() && !draw.percent(75);
        let is_used = uses(self.methods(), Methods::SLOW_CALLS);
        if !is_used.unwrap_or(drawn) {
            // A replay takes time only if the node goes on during calls.
            let replays = is_used.is_none() && self.state_costs().is_some();
            return Span(replays.into());
        }
        // Up to twice as long as requests wait.
        let parts = draw.pick(&[1, 2, 20, 200]);
        let longest_drawn = self.options.election_timeout.times(REQUEST_TIMEOUTS_MAX);
        Span((self.options.request_timeout.min(longest_drawn).0 * parts).div_ceil(100))
    }

    /// Returns the behaviour of disks, file systems and machines that is independent of faults.
    pub(crate) fn disk_traits(&self) -> DiskTraits {
        let mut draw = Draw::new(self.seed, DISKS);
        if !self.profile.is_swarm() || draw.percent(60) {
            return DiskTraits::default();
        }
        DiskTraits {
            // With large blocks, a smaller segment would hold only a single write.
            large_blocks: draw.percent(50) && self.wal_options.segment_bytes >= 16 << 10,
            late: draw.percent(50),
            refusing: draw.percent(50).then(|| draw.below(12)),
            guarded: draw.percent(50),
            syncs_writes: draw.percent(50),
            has_quota: draw.percent(30),
        }
    }

    /// Whether requests and slow writes are aimed at changes of leadership.
    pub(super) fn aims(&self) -> bool {
        self.profile.is_swarm() && Draw::new(self.seed, AIMS).percent(30)
    }

    /// Keeps only the faults and requests at these positions.
    pub fn keep(&mut self, faults: &[usize], requests: &[usize]) {
        let mut place = 0..;
        self.faults
            .retain(|_| place.next().is_some_and(|place| faults.contains(&place)));
        let mut place = 0..;
        self.requests
            .retain(|_| place.next().is_some_and(|place| requests.contains(&place)));
    }

    /// Draws the majority that heals first.
    fn draw_core(&mut self, draw: &mut Draw) {
        let mut left: Vec<NodeId> = (1..=self.nodes).map(NodeId).collect();
        let majority = self.nodes / 2 + 1;
        let size = draw.between(majority, self.nodes);
        while (left.len() as u64) > size {
            let place = draw.below(left.len() as u64);
            left.remove(usize::try_from(place).unwrap_or(0));
        }
        self.core = left;
    }

    /// Draws the links outside the core that stay cut.
    fn draw_cut(&mut self, draw: &mut Draw) {
        let share = draw.pick(&[0, 30, 70]);
        for from in (1..=self.nodes).map(NodeId) {
            for to in (1..=self.nodes).map(NodeId) {
                let within = self.core.contains(&from) && self.core.contains(&to);
                if from != to && !within && draw.percent(share) {
                    self.cut.push((from, to));
                }
            }
        }
    }

    fn draw_faults(&mut self, draw: &mut Draw) {
        let mut kinds = kinds(self.profile);
        if self.profile != Profile::Reference {
            // Swarm testing: each run omits some kinds of faults, and so explores the others more deeply.
            kinds.retain(|_| draw.percent(45));
        }
        if kinds.is_empty() {
            return;
        }
        let gap = match self.profile {
            Profile::Reference => 10 * SECOND,
            Profile::Quiet | Profile::Tolerated | Profile::Detected | Profile::Outside => {
                draw.pick(&[300 * MILLI, SECOND, 3 * SECOND, 10 * SECOND])
            }
        };
        let longest = draw.pick(&[200 * MILLI, 2 * SECOND, 10 * SECOND]);
        // Only a minority may lose its store permanently.
        let mut enders = (self.nodes - 1) / 2;
        let mut ended = Vec::new();
        let at_leader = draw.pick(&[0, 30, 80]);
        let mut at = draw.below(2 * gap);
        while at < self.time.0 {
            let node = NodeId(draw.between(1, self.nodes));
            let kind = draw.pick(&kinds)(draw, self.nodes);
            let target = Target::leader_or(node, draw.percent(at_leader) && !kind.ends_a_store());
            let lasts = Span(draw.between(MILLI, longest));
            let at_now = Time(at);
            at += draw.below(2 * gap) + 1;
            // Leases require that clocks do not drift apart faster than their bound.
            let leases = self.options.lease_promise > Span(0);
            if leases && matches!(kind, FaultKind::ClockJump { .. }) {
                continue;
            }
            if kind.ends_a_store() {
                if enders == 0 || ended.contains(&node) {
                    continue;
                }
                enders -= 1;
                ended.push(node);
            }
            self.faults.push(Fault::new(at_now, target, kind, lasts));
        }
        // Lost stores cannot be part of the core.
        if !ended.is_empty() {
            let whole = (1..=self.nodes).map(NodeId);
            self.core = whole.filter(|node| !ended.contains(node)).collect();
        }
    }

    fn draw_requests(&mut self, draw: &mut Draw) {
        let mean = match self.profile {
            Profile::Reference => 50 * MILLI,
            Profile::Quiet | Profile::Tolerated | Profile::Detected | Profile::Outside => {
                draw.pick(&[5 * MILLI, 20 * MILLI, 50 * MILLI, 200 * MILLI, SECOND])
            }
        };
        let at_leader = draw.pick(&[0, 50, 90]);
        let burst = if draw.percent(20) { 20 } else { 1 };
        let mut at = draw.below(2 * mean);
        let mut op = 0;
        while at < self.time.0 {
            for _ in 0..draw.between(1, burst) {
                op += 1;
                let node = NodeId(draw.between(1, self.nodes));
                let target = Target::leader_or(node, draw.percent(at_leader));
                let at = Time(at);
                self.requests.push(Asked { at, target, op });
            }
            at += draw.below(2 * mean * burst) + 1;
        }
    }
}

/// Picks one of the values in a percentage of all cases.
fn sometimes<T: Copy>(draw: &mut Draw, percent: u64, values: &[T]) -> Option<T> {
    draw.percent(percent).then(|| draw.pick(values))
}

fn reference_network() -> Network {
    Network {
        delay_min: 200_000,
        delay_max: 2 * MILLI,
        lost_per_mille: 1,
        repeated_per_mille: 1,
        sync_max: 500_000,
        ..Network::default()
    }
}

fn draw_network(draw: &mut Draw) -> Network {
    let mut network = Network {
        delay_min: draw.pick(&[10_000, 200_000, 2 * MILLI]),
        sync_max: draw.pick(&[50_000, 500_000, 5 * MILLI, 20 * MILLI]),
        ..Network::default()
    };
    let spread = draw.pick(&[0, 500_000, 5 * MILLI, 60 * MILLI, 400 * MILLI]);
    network.delay_max = network.delay_min + spread;
    let mut maybe = |values: &[u64]| sometimes(draw, 40, values).unwrap_or(0);
    network.lost_per_mille = maybe(&[1, 20, 100, 250]);
    network.repeated_per_mille = maybe(&[1, 20, 200]);
    network.old_per_mille = maybe(&[1, 10, 50]);
    network.flipped_per_mille = maybe(&[1, 10]);
    network.stray_per_mille = maybe(&[1, 10]);
    network.nanos_per_byte = maybe(&[10, 1_000, 10_000]);
    network.batch_max = maybe(&[50_000, MILLI, 5 * MILLI]);
    network
}

/// In half of all runs, the transport uses connections, and reports when one is closed.
fn draw_told(network: &mut Network, seed: u64) {
    let mut draw = Draw::new(seed, TOLD);
    if draw.percent(50) {
        network.told_per_mille = draw.pick(&[10, 200, 1_000]);
    }
}

/// Draws lease options for some runs.
fn draw_leases(seed: u64, options: &mut Options) {
    let mut draw = Draw::new(seed, LEASES);
    if draw.percent(30) {
        let election = options.election_timeout.0;
        options.lease_promise = Span(election / draw.pick(&[1, 2, 4]));
        options.clock_drift_per_mille = CLOCK_DRIFT_PER_MILLE;
    }
}

/// In a few runs, uses more nodes than the data structures of the core hold without allocation.
fn draw_many(seed: u64, nodes: u64) -> u64 {
    sometimes(&mut Draw::new(seed, MANY), 2, &[8, 9, 12]).unwrap_or(nodes)
}

/// Draws the remaining options.
fn draw_rest(seed: u64, options: &mut Options, wal_options: &mut WalOptions) {
    let mut draw = Draw::new(seed, REST);
    if draw.percent(25) {
        options.command_bytes_max = 1_000;
        options.session_reply_bytes_max = draw.pick(&[0, 1, 4]);
        wal_options.tail_bytes_max = draw.pick(&[0, 1_000]);
    }
}

fn draw_options(draw: &mut Draw, options: &mut Options) {
    fn maybe<T: Copy>(draw: &mut Draw, value: &mut T, values: &[T]) {
        *value = sometimes(draw, 25, values).unwrap_or(*value);
    }
    let election = draw.pick(&[150 * MILLI, 250 * MILLI, SECOND]);
    options.election_timeout = Span(election);
    options.heartbeat_interval = Span(election / draw.between(3, 8));
    options.request_timeout = Span(election * draw.between(2, REQUEST_TIMEOUTS_MAX));
    maybe(draw, &mut options.append_bytes_max, &[1, 200, 4_096]);
    maybe(draw, &mut options.inflight_bytes_max, &[1, 1_000]);
    maybe(draw, &mut options.uncommitted_bytes_max, &[1, 2_000]);
    maybe(draw, &mut options.undurable_bytes_max, &[1, 2_000]);
    maybe(draw, &mut options.tail_bytes_max, &[0, 500, 5_000]);
    maybe(draw, &mut options.apply_bytes_max, &[1, 300]);
    maybe(draw, &mut options.inflight_appends_max, &[1, 2, 8]);
    maybe(draw, &mut options.inflight_persists_max, &[1, 2]);
    maybe(draw, &mut options.requests_max, &[1, 8, 100]);
}

/// In some runs, snapshots are taken constantly, and each transfer takes longer than any timeout.
fn draw_long_transfers(seed: u64, options: &mut Options) {
    let mut draw = Draw::new(seed, LONG);
    if !draw.percent(10) {
        return;
    }
    options.snapshot_log_bytes = 200;
    options.compact_keep_bytes = 0;
    options.compact_wait_bytes_max = draw.pick(&[0, 300]);
    options.snapshot_chunk_bytes = 64;
    options.snapshot_chunks_max = 1;
    options.snapshot_bytes_per_timeout = draw.pick(&[10, 40]);
}

/// Draws the number of clients with sessions. Sessions end if there are too many, or if a client is idle for long.
fn draw_sessions(seed: u64, options: &mut Options) -> u64 {
    let mut draw = Draw::new(seed, SESSIONS);
    if draw.percent(60) {
        return 0;
    }
    options.sessions_max = draw.pick(&[1, 2, 8]);
    options.session_timeout = Span(options.request_timeout.0 * draw.pick(&[1, 3, 20]));
    draw.between(1, 4)
}

/// Draws snapshot options. Half of all runs take snapshots constantly.
fn draw_snapshots(seed: u64, options: &mut Options) {
    let mut draw = Draw::new(seed, SNAPSHOTS);
    if draw.percent(50) {
        return;
    }
    options.snapshot_log_bytes = draw.pick(&[200, 1_000, 5_000, 20_000]);
    options.compact_keep_bytes = draw.pick(&[0, 500, 5_000]);
    let wait = draw.pick(&[0, 1_000, 20_000]);
    options.compact_wait_bytes_max = options.compact_keep_bytes + wait;
    options.snapshot_chunk_bytes = draw.pick(&[64, 500, 4_096]);
    options.snapshot_chunks_max = draw.pick(&[1, 2, 4]);
    options.snapshot_bytes_per_timeout = draw.pick(&[0, 0, 5_000, 50_000]);
}
