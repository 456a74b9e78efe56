//! A cluster with its ports, its remote clients and the links between them.
//!
//! Invariant: time passes only when no client, port or link has anything to do.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::collections::{IdMap, set_of};
use raft_core::{ClusterId, GroupId, Index, Span, Time};

use super::call::{Call, QueryCodec, Value};
use super::clients::ClientProcess;
use super::faults::{FaultState, SESSIONS_MAX};
use super::link::{FarEnd, Link};
use super::ports::Server;
use super::safety::CommitProgress;
use crate::analysis::story;
use crate::client::fault::NODES;
use crate::client::outage::Outages;
use crate::client::site::AnySite;
use crate::client::story::Story;
use crate::draw::Draw;
use crate::hash::mix;
use crate::judge::{Invariant, Violation};
use crate::simulation::{Keep, Run, Runner};
use crate::workload::coverage::Coverage;
use crate::workload::erased::ErasedMachine;
use crate::world::Group;

/// The random streams of the settings, and of the links.
const SETTINGS: u64 = 1 << 50;
const LINKS: u64 = SETTINGS + 1;
/// The most rounds of clients and ports at one instant. More would keep a real processor busy.
const ROUNDS_MAX: u32 = 10_000;

/// The number of calls above which a story has only the one that fails a check, and the errors of its client.
const STORY_CALLS_MAX: usize = 30;

pub(super) struct RemoteSite {
    pub(super) run: Run<ErasedMachine>,
    /// Starts a cluster at a time.
    pub(super) launch: Box<dyn Fn(Time) -> Run<ErasedMachine>>,
    pub(super) queries: QueryCodec,
    pub(super) servers: Vec<Server>,
    pub(super) clients: Vec<ClientProcess>,
    pub(super) links: Vec<Link>,
    pub(super) calls: BTreeMap<usize, Call>,
    /// The calls without a result.
    pub(super) open: BTreeSet<usize>,
    /// Calls that send their next request at a time.
    pub(super) paused: BTreeSet<(Time, usize)>,
    pub(super) faults: FaultState,
    pub(super) outages: Outages,
    pub(super) commit_progress: IdMap<Option<GroupId>, CommitProgress>,
    /// Whether a task was woken since time began to pass.
    pub(super) has_woken: bool,
    /// The rounds of clients and ports so far.
    rounds: u64,
    /// When to look at the calls without a result again.
    pub(super) progress_due: Time,
    pub(super) settings: Draw,
    pub(super) draw: Draw,
    /// Lines of the story besides the calls and the present cluster.
    pub(super) notes: Vec<(Time, String)>,
}

impl RemoteSite {
    pub(super) fn new(
        seed: u64,
        keep: Keep,
        runner: Runner,
        queries: QueryCodec,
        outages: Outages,
    ) -> Self {
        let launch = move |now: Time| launch(&runner, mix(seed, now.0), keep, now);
        let run = launch(Time(1));
        let mut settings = Draw::new(seed, SETTINGS);
        let is_hosted = run.cluster.world.is_hosted();
        let servers = run
            .cluster
            .world
            .nodes()
            .map(|node| Server::new(node, is_hosted, &mut settings));
        Self {
            servers: servers.collect(),
            run,
            launch: Box::new(launch),
            queries,
            clients: Vec::new(),
            links: Vec::new(),
            calls: BTreeMap::new(),
            open: BTreeSet::new(),
            paused: BTreeSet::new(),
            faults: FaultState::default(),
            outages,
            commit_progress: IdMap::new(),
            has_woken: false,
            rounds: 0,
            progress_due: Time(0),
            settings,
            draw: Draw::new(seed, LINKS),
            notes: Vec::new(),
        }
    }

    pub(super) const fn now(&self) -> Time {
        self.run.cluster.now()
    }

    /// Returns what clients and ports call a group.
    pub(super) fn key(&self, group: GroupId) -> Option<GroupId> {
        self.run.cluster.world.is_hosted().then_some(group)
    }

    pub(super) fn has_group(&self, group: Option<GroupId>) -> bool {
        self.run
            .cluster
            .groups()
            .any(|known| self.key(known) == group)
    }

    pub(super) fn group(&self, group: Option<GroupId>) -> &Group<ErasedMachine> {
        self.run.cluster.group(group)
    }

    pub(super) fn is_created(&self) -> bool {
        self.run
            .cluster
            .world
            .groups()
            .all(|group| group.judge.commit_index() > Index(0))
    }

    /// Takes the next step of an upgrade, if it is due after so many new calls.
    pub(super) fn continue_upgrade(&mut self, calls: u64) {
        if let Some(node) = self.run.upgrade_beside_clients(calls) {
            self.hinder_all();
            self.faults.impair(node, self.now());
        }
    }

    pub(super) fn note(&mut self, text: String) {
        self.notes.push((self.now(), text));
    }

    pub(super) fn report(&mut self, invariant: Invariant, text: String) {
        self.run
            .cluster
            .world
            .group
            .judge
            .report(None, invariant, text);
    }

    /// Runs until a time, or until a call has ended. Returns the time then.
    pub(super) fn run_until_done(&mut self, end: Time, call: usize) -> Time {
        self.run_until(end, |site| !site.open.contains(&call))
    }

    /// Runs until a time, or until a condition holds or a check fails. Returns the time then.
    fn run_until(&mut self, end: Time, holds: impl Fn(&Self) -> bool) -> Time {
        while self.run.cluster.violation().is_none() {
            self.exchange();
            if self.now() >= end || holds(self) {
                return self.now();
            }
            let until = self.next_event().min(end);
            let servers = &self.servers;
            self.run.watch(|run| {
                run.run_until(until, |run| {
                    servers.iter().any(|server| server.has_news(&run.cluster))
                });
            });
        }
        self.now()
    }

    /// Returns the lines of the present cluster's story. Groups repeat what happens to their hosts.
    pub(super) fn cluster_story(&self) -> BTreeSet<(Time, String)> {
        let traces = self
            .run
            .cluster
            .world
            .groups()
            .filter_map(|group| group.trace.as_ref());
        set_of(traces.flat_map(|trace| story::lines(trace, |_| false)))
    }

    /// Does all that clients, ports and links can do now.
    fn exchange(&mut self) {
        self.continue_upgrade(0);
        self.check_progress();
        for _ in 0..ROUNDS_MAX {
            self.rounds += 1;
            self.check_commits();
            self.strike_due();
            self.resume_calls();
            let mut has_worked = false;
            for node in self.run.cluster.nodes() {
                has_worked |= self.drive_port(node);
            }
            for client in 0..self.clients.len() {
                has_worked |= self.drive_client(client);
            }
            self.links
                .retain(|link| link.near.is_some() || matches!(link.far, FarEnd::Open(_)));
            if !has_worked {
                return;
            }
        }
        self.report(
            Invariant::BoundedMemory,
            format!("clients and ports take {ROUNDS_MAX} turns while no time passes"),
        );
    }

    fn next_event(&self) -> Time {
        let now = self.now();
        let links = self.links.iter().map(|link| link.next_event(now));
        let ports = self
            .servers
            .iter()
            .map(|server| server.next_event(&self.run.cluster));
        let clients = self.clients.iter().filter_map(ClientProcess::next_deadline);
        let calls = [self.paused.first(), self.faults.due.first()]
            .into_iter()
            .flatten()
            .map(|(at, _)| *at);
        // The checks look at least once a second.
        links
            .chain(ports)
            .chain(clients)
            .chain(calls)
            .fold(now + Span::from_millis(1_000), Time::min)
    }
}

impl AnySite for RemoteSite {
    fn advance(&mut self, end: Time) -> Option<Violation> {
        self.run_until(end, |_| false);
        let mut violation = self.run.cluster.violation()?.clone();
        let cluster = &self.run.cluster;
        if cluster.world.is_hosted() && violation.invariant.concerns_machine() {
            let group = cluster.broken.unwrap_or(cluster.world.group.id);
            violation.text = format!("group {group}: {}", violation.text);
        }
        for call in self.calls.values() {
            violation.text = violation
                .text
                .replace(&call.op().to_string(), &call.number.to_string());
        }
        Some(violation)
    }

    fn run_until_woken(&mut self, end: Time) -> Time {
        self.has_woken = false;
        self.run_until(end, |site| site.has_woken)
    }

    fn settle(&mut self) -> Time {
        self.faults.quiet_at
    }

    fn events(&self) -> u64 {
        self.run.cluster.events() + self.rounds
    }

    fn coverage(&self) -> Coverage {
        let mut coverage = self.run.cluster.coverage();
        self.note_outcomes(&mut coverage);
        coverage
    }

    fn story(&self) -> Story {
        let mut calls = Vec::from_iter(self.calls.values());
        let named = self.run.cluster.violation().and_then(|violation| {
            let mut calls = self.calls.values();
            calls.find(|call| violation.text.starts_with(&call.to_string()))
        });
        if let Some(named) = named.filter(|_| calls.len() > STORY_CALLS_MAX) {
            let has_failed = |call: &Call| {
                call.client == named.client && matches!(call.outcome, Some((_, Err(_))))
            };
            calls.retain(|call| call.number == named.number || has_failed(call));
            calls.dedup_by_key(|call| (call.began, call.number == named.number));
        }
        calls.retain(|call| !matches!(&call.outcome, Some((_, Ok(Value::Events(Ok(batch))))) if batch.events.is_empty()));
        let told = |call: &Call| {
            let is_named = named.is_some_and(|named| named.number == call.number);
            call.story(&self.group(call.group).hooks, is_named)
        };
        Story {
            calls: calls.into_iter().map(told).collect(),
            others: self
                .notes
                .iter()
                .cloned()
                .chain(self.cluster_story())
                .collect(),
        }
    }
}

/// Starts a cluster whose id and options follow from a seed.
fn launch(runner: &Runner, seed: u64, keep: Keep, now: Time) -> Run<ErasedMachine> {
    let mut plan = runner.settings.plain_plan(seed, NODES);
    plan.options.sessions_max = plan.options.sessions_max.min(SESSIONS_MAX);
    if runner.settings.options.is_none() && Draw::new(seed, SETTINGS).percent(25) {
        plan.options.session_timeout = plan.options.request_timeout;
    }
    let mut setup = runner.setup(&plan);
    setup.cluster = ClusterId(u128::from(seed) + 1);
    // As on servers, a node goes on while its state machine executes a slow query.
    setup.slow_calls = Span::from_millis(1);
    let mut run = Run::new(runner.source(&plan), setup, plan, keep);
    run.cluster.world.now = now;
    for group in run.cluster.groups() {
        run.cluster.in_group(group, |cluster| {
            cluster.world.group.judge.commands = Some(Vec::new())
        });
    }
    run.watch(Run::launch);
    run
}
