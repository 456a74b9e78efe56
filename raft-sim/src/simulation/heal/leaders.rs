//! Checks the procedures that move leaders or only look, on settled groups (G7).

use raft_core::collections::{IdMap, set_of};
use raft_core::groups::Procedure;
use raft_core::{GroupId, NodeId};

use super::procedures::{Committed, hosts_of};
use crate::draw::Draw;
use crate::simulation::run::Run;
use crate::workload::machine::Machine;

impl<S: Machine + 'static> Run<S> {
    /// Returns the host that leads each group that has a leader.
    fn leaders_of_groups(&mut self) -> IdMap<GroupId, NodeId> {
        let groups = self.cluster.groups();
        let leaders = groups
            .filter_map(|group| Some((group, self.in_group(group, |run| run.cluster.leader())?)));
        leaders.collect()
    }

    /// Checks that afterwards no transfer between two willing voters would make the numbers of leaders more even.
    pub(super) fn balance(&mut self, draw: &mut Draw) {
        let before = self.leaders_of_groups();
        let report = self.call(self.plan.draw_host(draw), &Procedure::Balance);
        self.require_true(
            report.is_complete(),
            &format!("a balancing fails: {report}"),
        );
        let leaders = self.leaders_of_groups();
        let led_by = |host| leaders.values().filter(|leader| **leader == host).count();
        for (group, Committed { configuration, .. }) in self.configurations() {
            let (Some(&old), Some(&leader)) = (before.get(&group), leaders.get(&group)) else {
                return self.require_true(false, "a group has no leader after a balancing");
            };
            let priority = self.priority_of(leader);
            let text = format!("a balancing has given group {group} to a host of lower priority");
            self.require_true(priority >= self.priority_of(old), &text);
            for host in hosts_of(&configuration).voters {
                // A balancing gives no group to a host of priority 0, or of a lower priority than its leader has.
                let is_willing = self.priority_of(host) >= priority.max(1);
                let text = format!(
                    "host {host} could relieve host {leader} of group {group}: {leaders:?}"
                );
                self.require_true(!is_willing || led_by(leader) <= led_by(host) + 1, &text);
            }
        }
    }

    /// Checks that a host then leads only the groups that have no other voter.
    pub(super) fn hand_over(&mut self, draw: &mut Draw) {
        let host = self.plan.draw_host(draw);
        let report = self.call(host, &Procedure::HandOver(self.call_timeout()));
        self.require_true(
            report.is_complete(),
            &format!("a hand-over fails: {report}"),
        );
        let leaders = self.leaders_of_groups();
        for (group, Committed { configuration, .. }) in self.configurations() {
            let leads = leaders.get(&group) == Some(&host);
            let text = format!("host {host} still leads group {group} after its hand-over");
            self.require_true(!leads || configuration.voters.len() == 1, &text);
        }
        // A hand-over prepares a stop, so the host restarts.
        self.cluster.kill(host);
        self.start(host);
    }

    /// Stops a host in half of the runs, and returns the ones that run.
    fn stop_some_host(&mut self, draw: &mut Draw) -> Vec<NodeId> {
        let is_stopped = self.plan.nodes > 1 && draw.percent(50);
        let stopped = is_stopped.then(|| self.plan.draw_host(draw));
        if let Some(host) = stopped {
            self.cluster.kill(host);
        }
        self.hosts_but(stopped)
    }

    /// Starts the hosts that are down.
    fn start_all_hosts(&mut self) {
        for host in self.cluster.nodes() {
            self.start(host);
        }
    }

    /// Checks that a host is needed for exactly the groups in which it votes, and which have no majority without it.
    pub(super) fn ask_to_stop(&mut self, draw: &mut Draw) {
        let running = self.stop_some_host(draw);
        let host = draw.pick(&running);
        let report = self.call(draw.pick(&running), &Procedure::CheckStop(host));
        let named = set_of(report.unfinished.iter().map(|(group, _)| *group));
        for (group, Committed { configuration, .. }) in self.configurations() {
            let voters = hosts_of(&configuration).voters;
            let left = voters
                .iter()
                .filter(|voter| **voter != host && running.contains(voter));
            let is_needed = voters.contains(&host) && 2 * left.count() <= voters.len();
            let text = format!(
                "with the hosts {running:?}, group {group} of {configuration} may lose host {host}: {report}"
            );
            self.require_true(is_needed == named.contains(&group), &text);
        }
        self.start_all_hosts();
    }

    /// Checks that a list names the silent hosts, and the members of each group of which a host runs.
    pub(super) fn list_groups(&mut self, draw: &mut Draw) {
        let running = self.stop_some_host(draw);
        let report = self.call(
            draw.pick(&running),
            &Procedure::List(GroupId(0)..=GroupId(u64::MAX)),
        );
        let mut stopped = self.cluster.nodes();
        stopped.retain(|host| !running.contains(host));
        let configurations = self.configurations().into_iter();
        let expected = configurations
            .map(|(group, Committed { configuration, .. })| (group, hosts_of(&configuration)))
            .filter(|(_, hosts)| hosts.iter().any(|host| running.contains(&host)));
        let listed = report
            .groups
            .iter()
            .map(|info| (info.group, info.hosts.clone()));
        let is_true = listed.eq(expected) && report.silent.iter().eq(&stopped);
        self.require_true(is_true, &format!("a list is not true: {report:?}"));
        if let Some(host) = stopped.first() {
            self.list_after_restart(&running, *host);
        }
        self.start_all_hosts();
    }

    /// Restarts the running hosts with a list that lacks the stopped one. Checks that an inventory
    /// still names it: a backup would otherwise succeed without its groups.
    fn list_after_restart(&mut self, running: &[NodeId], stopped: NodeId) {
        self.cluster.unlisted = Some(stopped);
        for host in running {
            self.cluster.kill(*host);
        }
        for host in running {
            self.start(*host);
        }
        self.cluster.unlisted = None;

        let all = Procedure::List(GroupId(0)..=GroupId(u64::MAX));
        let report = self.call(running[0], &all);
        let text = format!("after a restart, a list omits host {stopped}: {report:?}");
        self.require_true(report.silent.contains(&stopped), &text);
    }
}
