//! The course of a run: episodes from the creation of groups to their deletion, with random faults.
//!
//! Invariant: between two episodes, every host has a voter of every group.

use raft_core::{GroupId, Span};

use super::Runtime;
use super::host::{GROUPS, Host};
use super::requests::{Change, Request};
use crate::conformance::cluster::{Cluster, NODES};

/// The number of times that clients write to all groups during random faults.
const ROUNDS: u64 = 12;

impl<R: Runtime> Cluster<Host<R>> {
    pub(super) fn run(&mut self) -> Result<(), String> {
        let creations = GROUPS.map(|group| Request::new(self.pick(), group, Change::Create));
        self.complete(creations)?;
        self.agree()?;
        self.isolate(false)?;
        let group = self.draw.pick(&GROUPS);
        self.create_again(group)?;
        self.churn()?;
        self.isolate(true)?;
        let group = self.draw.pick(&GROUPS);
        self.replace_replica(group)?;
        self.restart(0..=2)?;
        self.commit_more()
    }

    /// Writes, reads, takes snapshots and cuts the power, all at random hosts.
    fn churn(&mut self) -> Result<(), String> {
        for _ in 0..ROUNDS {
            self.allow_faults();
            for group in GROUPS {
                let [writer, reader] = [self.pick(), self.pick()];
                self.propose(writer, group);
                self.read(reader, group);
                if self.draw.percent(15) {
                    self.take_snapshot(reader, group);
                }
            }
            for _ in 0..2 {
                self.let_some_happen(200)?;
                let place = self.pick();
                self.plan_power_loss(place, 15);
            }
        }
        self.agree()
    }

    /// Cuts a host off from idle groups. It catches up from the logs, or from snapshots if `compacts`.
    fn isolate(&mut self, compacts: bool) -> Result<(), String> {
        self.rest()?;
        let place = self.pick();
        let others = [(place + 1) % 3, (place + 2) % 3];
        self.cut_off = Some(place);
        for group in GROUPS {
            self.propose(place, group);
            self.read(place, group);
        }
        self.write_to_all(others[0])?;
        // Idle replicas drop their entries from memory, and compactions stop waiting for the silent host.
        self.wait(4)?;
        if compacts {
            self.compact(others[0])?;
            self.compact(others[1])?;
        }
        self.reconnect();
        self.allow_faults();
        self.read_from_all(place)?;
        self.restart(place..=place)
    }

    /// Removes a host from a group, deletes its replica, and adds it again with a new store.
    fn replace_replica(&mut self, group: GroupId) -> Result<(), String> {
        let place = self.pick();
        let member = (place + 1) % 3;
        self.complete([Request::new(member, group, Change::Detach(NODES[place]))])?;
        self.delete(place, group)?;
        self.write_to_all(member)?;
        // A late copy of the request to detach must not remove the successor.
        self.wait(1)?;
        self.complete([Request::new(member, group, Change::Attach(NODES[place]))])?;
        self.read_from_all(place)?;
        self.agree()
    }

    /// Deletes a group, and creates another one with its id.
    fn create_again(&mut self, group: GroupId) -> Result<(), String> {
        (0..NODES.len()).try_for_each(|place| self.delete(place, group))?;
        let place = self.pick();
        self.complete([Request::new(place, group, Change::Create)])?;
        self.agree()
    }

    /// Deletes a replica that may have work to do.
    fn delete(&mut self, place: usize, group: GroupId) -> Result<(), String> {
        if self.draw.percent(50) {
            self.propose(place, group);
        }
        if self.draw.percent(30) {
            self.take_snapshot(place, group);
        }
        self.let_some_happen(8)?;
        let mut request = Request::new(place, group, Change::Delete);
        // A deletion takes so few steps that a random loss of power would rarely hit each of them.
        if self.draw.percent(50) {
            request.power_loss_steps = 0..8;
        }
        self.complete([request])?;
        if self.draw.percent(60) {
            self.lose_power(place);
        }
        Ok(())
    }

    /// Waits until the hosts send nothing but pulses.
    fn rest(&mut self) -> Result<(), String> {
        self.end_faults();
        let is_silent = |run: &Self| {
            let last = run.servers.iter().map(|host| host.subject.last_message);
            last.map(|at| at + Span(3 * run.timeout.0)).max() <= Some(run.now)
        };
        let goal = "idle groups to be silent: give their replicas no requests at intervals, and use the options of `Setup`";
        self.reach(goal, is_silent, |_| {})
    }

    /// Takes snapshots until a host has none of its present applied entries.
    fn compact(&mut self, place: usize) -> Result<(), String> {
        let goal = "a compaction: implement `Runtime::take_snapshot`, run every `GroupsOutput::Snapshot`, and use the options of `Setup`";
        for group in GROUPS {
            let status = self.servers[place].status(group);
            let applied = status.map(|status| status.last_applied);
            let is_done =
                |run: &Self| run.servers[place].status(group).map(|own| own.first) > applied;
            self.reach(goal, is_done, |cluster| {
                cluster.take_snapshot(place, group);
                // An idle leader notices only at its next input that it need not wait for a silent peer any longer.
                cluster.read(place, group);
            })?;
        }
        Ok(())
    }

    fn take_snapshot(&mut self, place: usize, group: GroupId) {
        if self.joined(place, group).is_some() {
            let request = self.ledger.new_request();
            self.servers[place].tell("take_snapshot", |host| {
                let id = host.id(group);
                host.runtime.take_snapshot(self.now, id, request)
            });
        }
    }
}
