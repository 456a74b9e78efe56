//! One host under test: its starts, steps and losses of power, and the checks after each.
//!
//! Invariant: every call of the runtime is recorded first, so that a panic or a mistake can be attributed to it.

use raft_core::groups::{Groups, GroupsInput, Packet, ReplicaId};
use raft_core::{GroupId, NodeId, RequestId, Status, Time};

use super::ledger::{APART, Ledger};
use super::stores::{DELETE, Stores};
use super::{Out, Runtime, Setup};
use crate::conformance::advice;
use crate::conformance::cluster::ENDLESS;
use crate::conformance::seat::LastCall;

pub(super) struct Host<R> {
    runtime: R,
    last_call: LastCall,
    setup: Setup,
    pub(super) stores: Stores,
    /// The time at which the host starts again; `None` while it runs.
    pub(super) down_until: Option<Time>,
    pub(super) starts: usize,
    /// The number of steps since the host was idle, plus one; 0 while it is idle.
    pub(super) busy: u64,
    /// The number of steps after which the power fails.
    pub(super) fuse: Option<u64>,
    /// The pending request to delete a replica.
    deletion: Option<(RequestId, ReplicaId)>,
    /// The first pulse of each start. It has a number that follows from the seed.
    first_pulses: Vec<Packet>,
    /// Whether it has sent a pulse since its start.
    has_pulsed: bool,
    /// The commands that it has acknowledged since the latest check.
    acknowledged: Vec<RequestId>,
}

/// The result of a step.
pub(super) struct Step {
    pub(super) sent: Vec<Packet>,
    /// The chance, in percent, with which the power should fail in the next steps.
    pub(super) chance: u64,
}

impl<R: Runtime> Host<R> {
    pub(super) fn new(runtime: R, setup: Setup, last_call: &LastCall) -> Self {
        Self {
            runtime,
            last_call: last_call.clone(),
            setup,
            stores: Stores::default(),
            down_until: Some(Time(1)),
            starts: 0,
            busy: 0,
            fuse: None,
            deletion: None,
            first_pulses: Vec::new(),
            has_pulsed: false,
            acknowledged: Vec::new(),
        }
    }

    pub(super) const fn node(&self) -> NodeId {
        self.setup.node
    }

    pub(super) const fn runs(&self) -> bool {
        self.down_until.is_none()
    }

    /// Returns the runtime for a call that only reads.
    pub(super) fn ask(&self, method: &'static str) -> &R {
        self.last_call.set((self.node(), method));
        &self.runtime
    }

    /// Attributes the description of a mistake to this host.
    pub(super) fn accuse(&self, text: String) -> String {
        self.ask("step");
        text
    }

    /// Makes a call that may cause work, if the host runs.
    pub(super) fn tell(&mut self, method: &'static str, call: impl FnOnce(&mut R)) {
        if self.runs() {
            self.ask(method);
            self.busy = self.busy.max(1);
            call(&mut self.runtime);
        }
    }

    pub(super) fn hear(&mut self, at: Time, input: GroupsInput<R::Machine>) {
        if let GroupsInput::Delete { request, id, .. } = input
            && let Some(replica) = self.runtime.groups().replica(id)
        {
            self.stores.begin_deletion(&replica.status());
            self.deletion = Some((request, id));
        }
        self.tell("handle", |runtime| runtime.handle(at, input));
    }

    /// Returns the replicas, if the host runs.
    pub(super) fn groups(&self) -> Option<&Groups<R::Machine>> {
        self.runs().then(|| self.ask("groups").groups())
    }

    pub(super) fn replica(&self, group: GroupId) -> Option<(ReplicaId, Status<'_>)> {
        let groups = self.groups()?;
        let id = groups.id(group)?;
        Some((id, groups.replica(id)?.status()))
    }

    /// Returns the time of the next tick or start.
    pub(super) fn next_deadline(&self, now: Time) -> Result<Time, String> {
        if let Some(start) = self.down_until {
            return Ok(start);
        }
        let found = self.ask("next_deadline").next_deadline();
        let due = self.runtime.groups().next_deadline().max(now);
        // A coarse timer is no mistake.
        if self.busy == 0 && found > due + self.setup.host_options.pulse_interval {
            let advice = "tick at `Groups::next_deadline` even if all groups are idle, because pulses have to go on";
            return Err(format!("sleeps beyond its deadline: {advice}"));
        }
        Ok(found)
    }

    pub(super) fn lose_power(&mut self, pattern: u64, until: Time) {
        if !self.runs() {
            return;
        }
        self.ask("groups");
        for (_, status) in replicas(&self.runtime) {
            self.stores.lose_power(&status);
        }
        self.tell("lose_power", |runtime| runtime.lose_power(pattern));
        self.down_until = Some(until);
        self.busy = 0;
        self.fuse = None;
        self.deletion = None;
    }

    /// Starts the host, and compares its replicas with what it must have stored.
    pub(super) fn start(
        &mut self,
        at: Time,
        seed: u128,
        ledger: &mut Ledger,
    ) -> Result<(), String> {
        self.setup.seed = seed;
        self.ask("start");
        let started = self.runtime.start(at, &self.setup);
        started.map_err(|error| self.failed_start(&error))?;
        self.down_until = None;
        self.busy = 1;
        self.starts += 1;
        self.has_pulsed = false;
        if self.ask("groups").groups().links().count() + 1 < self.setup.hosts.len() {
            return Err(
                "starts without links to the other hosts: call `Groups::restore_hosts` at every start"
                    .into(),
            );
        }
        let found: Vec<_> = replicas(&self.runtime).map(|(_, status)| status).collect();
        self.stores.start(&found, ledger)
    }

    /// Does one step, and checks its effects.
    pub(super) fn step(&mut self, at: Time, ledger: &mut Ledger) -> Result<Step, String> {
        let mut out = Out::default();
        self.ask("step");
        let has_worked = self.runtime.step(at, &mut out);
        self.busy = if has_worked { self.busy + 1 } else { 0 };
        if self.busy > ENDLESS {
            return Err(advice::ALWAYS_BUSY.into());
        }
        self.acknowledged.extend(ledger.record(&out)?);
        self.check_seed(&out.sent)?;
        if let Some((request, id)) = self.deletion
            && out.done.contains(&(request, Ok(())))
        {
            self.stores.end_deletion(id);
        }
        let mut chance = 0;
        self.ask("applied");
        for (id, status) in replicas(&self.runtime) {
            let applied = self.runtime.applied(id);
            chance = chance.max(self.stores.observe(&status, applied, ledger)?);
        }
        Ok(Step {
            sent: out.sent,
            chance,
        })
    }

    /// Checks that all commands that the host has acknowledged were applied.
    pub(super) fn find_acknowledged(&mut self, ledger: &Ledger) -> Result<(), String> {
        let found = self
            .acknowledged
            .drain(..)
            .try_for_each(|request| ledger.find_acknowledged(request));
        found.map_err(|text| self.accuse(text))
    }

    fn failed_start(&self, error: &str) -> String {
        if self.starts == 0 {
            return advice::failed_start(error, false);
        }
        let text = advice::failed_start(error, true);
        if self.stores.is_deleting() {
            format!("{text}. The power failed during a deletion: {DELETE}. {APART}")
        } else {
            format!("{text}. {APART}")
        }
    }

    fn check_seed(&mut self, sent: &[Packet]) -> Result<(), String> {
        if !self.has_pulsed
            && let Some(pulse) = sent.iter().find(|packet| packet.is_pulse())
        {
            if self.first_pulses.contains(pulse) {
                let text = "repeats the random numbers of an earlier start, so a new store can get the id of a deleted one";
                return Err(format!(
                    "{text}: give `Groups::new` a new seed at every start, here `Setup::seed`"
                ));
            }
            self.first_pulses.push(pulse.clone());
            self.has_pulsed = true;
        }
        Ok(())
    }
}

/// Describes a panic of a runtime, with advice.
pub(super) fn panicked(method: &str, text: &str) -> String {
    if !text.contains("restored") {
        advice::panicked(method, text)
    } else if method == "start" {
        format!("{}. {APART}", advice::panicked(method, text))
    } else {
        // A running host opens only new stores.
        format!("in `{method}` {text}; a new store is not empty: {DELETE}. {APART}")
    }
}

fn replicas<R: Runtime>(runtime: &R) -> impl Iterator<Item = (ReplicaId, Status<'_>)> {
    let groups = runtime.groups();
    groups
        .ids()
        .filter_map(|id| Some((id, groups.replica(id)?.status())))
}
