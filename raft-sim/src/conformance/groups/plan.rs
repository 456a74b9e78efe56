//! The course of a run: episodes from the creation of groups to their deletion, with random faults.
//!
//! Invariant: between two episodes, every host has a voter of every group.

use raft_core::groups::ReplicaId;
use raft_core::{ClusterId, GroupId, Identity, RoleKind, Span};

use super::Runtime;
use super::cluster::{Cluster, GROUPS, HOSTS};
use super::host::Host;
use super::requests::{Change, Request};

/// The number of times that clients write to all groups during random faults.
const ROUNDS: u64 = 12;

impl<R: Runtime> Cluster<R> {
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
        (0..HOSTS.len()).for_each(|place| self.lose_power(place));
        self.agree()?;
        let place = self.pick();
        self.write_to_all(place)?;
        self.agree()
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
                for _ in 0..self.draw.below(200) {
                    self.happen()?;
                }
                let place = self.pick();
                self.light_fuse(place, 15);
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
            others
                .into_iter()
                .try_for_each(|other| self.compact(other))?;
        }
        self.cut_off = None;
        for history in self.ledger.histories.values_mut() {
            history.reads.reconnect();
        }
        self.allow_faults();
        self.read_from_all(place)?;
        self.agree()?;
        self.lose_power(place);
        self.agree()
    }

    /// Removes a host from a group, deletes its replica, and adds it again with a new store.
    fn replace_replica(&mut self, group: GroupId) -> Result<(), String> {
        let place = self.pick();
        let member = (place + 1) % 3;
        self.complete([Request::new(member, group, Change::Detach(HOSTS[place]))])?;
        self.delete(place, group)?;
        self.write_to_all(member)?;
        // A late copy of the request to detach must not remove the successor.
        self.wait(1)?;
        self.complete([Request::new(member, group, Change::Attach(HOSTS[place]))])?;
        self.read_from_all(place)?;
        self.agree()
    }

    /// Deletes a group, and creates another one with its id.
    fn create_again(&mut self, group: GroupId) -> Result<(), String> {
        (0..HOSTS.len()).try_for_each(|place| self.delete(place, group))?;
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
        for _ in 0..self.draw.below(8) {
            self.happen()?;
        }
        let mut request = Request::new(place, group, Change::Delete);
        // A deletion takes so few steps that a random loss of power would rarely hit each of them.
        if self.draw.percent(50) {
            request.fuses = 0..8;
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
        let is_silent =
            |cluster: &Self| cluster.now >= cluster.last_message + Span(3 * cluster.timeout.0);
        let goal = "idle groups to be silent: give their replicas no requests at intervals, and use the options of `Setup`";
        self.reach(goal, is_silent, |_| {})
    }

    fn wait(&mut self, timeouts: u64) -> Result<(), String> {
        let end = self.after(timeouts);
        self.reach("time to pass", |cluster| cluster.now >= end, |_| {})
    }

    /// Takes snapshots until a host has none of its present applied entries.
    fn compact(&mut self, place: usize) -> Result<(), String> {
        let goal = "a compaction: implement `Runtime::take_snapshot`, run every `GroupsOutput::Snapshot`, and use the options of `Setup`";
        for group in GROUPS {
            let applied = self.hosts[place]
                .replica(group)
                .map(|(_, status)| status.last_applied);
            let is_done = |cluster: &Self| {
                cluster.hosts[place]
                    .replica(group)
                    .map(|(_, status)| status.first)
                    > applied
            };
            self.reach(goal, is_done, |cluster| {
                cluster.take_snapshot(place, group);
                // An idle leader notices only at its next input that it need not wait for a silent peer any longer.
                cluster.read(place, group);
            })?;
        }
        Ok(())
    }

    fn write_to_all(&mut self, place: usize) -> Result<(), String> {
        let before = self.ledger.new_request();
        let is_done = |cluster: &Self| {
            GROUPS
                .iter()
                .all(|group| cluster.ledger.acknowledged.get(group) > Some(&before))
        };
        let write = |cluster: &mut Self| {
            GROUPS
                .into_iter()
                .for_each(|group| cluster.propose(place, group))
        };
        self.reach(
            "a call of `Out::acknowledge` for a command of each group",
            is_done,
            write,
        )
    }

    fn read_from_all(&mut self, place: usize) -> Result<(), String> {
        let before = self.ledger.new_request();
        let is_done = |cluster: &Self| {
            GROUPS
                .iter()
                .all(|group| cluster.ledger.answered.get(group) > Some(&before))
        };
        let read = |cluster: &mut Self| {
            GROUPS
                .into_iter()
                .for_each(|group| cluster.read(place, group))
        };
        self.reach(
            "a call of `Out::answer` for a read of each group",
            is_done,
            read,
        )
    }

    /// Waits until all groups agree, and checks that they have applied all acknowledged commands.
    fn agree(&mut self) -> Result<(), String> {
        let agrees = |cluster: &Self| GROUPS.into_iter().all(|group| cluster.agrees(group));
        let goal = "all replicas of a group to apply the same commands: carry out every output, and pass on all packets unchanged";
        self.reach(goal, agrees, |_| {})?;
        self.hosts
            .iter_mut()
            .try_for_each(|host| host.find_acknowledged(&self.ledger))
    }

    /// Returns whether a group has a leader, and all hosts have applied its whole log.
    fn agrees(&self, group: GroupId) -> bool {
        let mut replicas = self.hosts.iter().filter_map(|host| host.replica(group));
        let Some((_, leader)) = replicas.find(|(_, status)| status.role == RoleKind::Leader) else {
            return false;
        };
        let history = self.ledger.histories.get(&leader.identity.cluster);
        let journal = history.map(|history| history.journal.as_slice());
        self.hosts.iter().all(|host| {
            host.replica(group).is_some_and(|(id, own)| {
                own.last == leader.last
                    && own.last_applied == leader.last.index
                    && host.ask("applied").applied(id) == journal
            })
        })
    }

    fn propose(&mut self, place: usize, group: GroupId) {
        if let Some((id, identity)) = joined(&self.hosts[place], group) {
            let (request, command) = self.ledger.new_command(identity);
            self.hosts[place].tell("propose", |runtime| {
                runtime.propose(self.now, id, request, command)
            });
        }
    }

    fn read(&mut self, place: usize, group: GroupId) {
        if let Some((id, identity)) = joined(&self.hosts[place], group) {
            let request = self.ledger.new_read(identity, self.cut_off == Some(place));
            self.hosts[place].tell("begin_client_read", |runtime| {
                runtime.begin_client_read(self.now, id, request)
            });
        }
    }

    fn take_snapshot(&mut self, place: usize, group: GroupId) {
        if let Some((id, _)) = joined(&self.hosts[place], group) {
            let request = self.ledger.new_request();
            self.hosts[place].tell("take_snapshot", |runtime| {
                runtime.take_snapshot(self.now, id, request)
            });
        }
    }
}

/// Returns a host's replica of a group, if it runs and belongs to a cluster.
fn joined<R: Runtime>(host: &Host<R>, group: GroupId) -> Option<(ReplicaId, Identity)> {
    let (id, status) = host.replica(group)?;
    (status.identity.cluster != ClusterId::NONE).then_some((id, status.identity))
}
