//! A remote call while the cluster lives: one host is faulty, a group comes or goes, and the operator
//! looks at the status of hosts. Its result is checked (G7).
//!
//! The faulty host is drawn apart from the call, so it has any role: it is the client's first host,
//! the one that is drained or stopped, a target, or a bystander.
//!
//! Invariant: each group has three voters, so it keeps a healthy majority. Only the *changing*
//! group, which is removed and created again, may fail for other reasons.

use std::collections::BTreeMap;

use raft_core::collections::{IdMap, map_of, set_of};
use raft_core::groups::{GroupHosts, Procedure, ProcedureError, Report};
use raft_core::{ChangeRefusal, GroupId, NodeId, Span, Time};

use super::procedures::{TOLERANT, hosts_of, same_hosts};
use super::remote_operator::{Job, RemoteOperator};
use crate::draw::Draw;
use crate::judge::Invariant;
use crate::simulation::plan::{FAULTY_HOSTS, MILLI};
use crate::simulation::run::Run;
use crate::workload::machine::Machine;
use crate::world::Ending;

const LIST: Procedure = Procedure::List(GroupId(0)..=GroupId(u64::MAX));
/// The most looks at the status during a call.
const LOOKS_MAX: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GrayFailure {
    Healthy,
    /// It reaches no other host, but serves its clients.
    CutOff,
    /// It reaches nobody, and its port does not answer.
    Silent,
    /// Its writes never complete.
    StalledDisk,
}

/// The change of the changing group during the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Creation(GroupId),
    /// It is created again afterwards.
    Removal(GroupId),
}

/// The circumstances of the call.
#[derive(Debug)]
struct Scene {
    faulty: NodeId,
    gray_failure: GrayFailure,
    change: Option<Change>,
    /// A host that takes no new replicas.
    closed: Option<NodeId>,
    /// The voters of all groups but the changing one, before the call.
    steady: IdMap<GroupId, GroupHosts>,
}

/// The observations of a call.
struct Course {
    result: Result<Option<Ending>, String>,
    beginnings: u32,
    /// Whether the drained host was without any store at some moment.
    was_empty: bool,
}

impl Scene {
    fn is_healthy(&self, host: NodeId) -> bool {
        host != self.faulty || self.gray_failure == GrayFailure::Healthy
    }

    /// Returns whether a host answers the other hosts.
    fn answers(&self, host: NodeId) -> bool {
        self.is_healthy(host) || self.gray_failure == GrayFailure::StalledDisk
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Makes one remote call beside a faulty host, checks its result, and restores the cluster.
    pub(super) fn operate_beside_faulty_host(&mut self) {
        let draw = &mut Draw::new(self.plan.seed, FAULTY_HOSTS);
        if self.plan.nodes < TOLERANT || self.is_over() {
            return;
        }
        let placed = map_of(
            self.cluster
                .groups()
                .map(|group| (group, self.draw_three_voters(draw))),
        );
        self.complete_procedure(draw, &Procedure::SetHosts(placed.clone()));
        self.settle_groups();

        let scene = self.draw_scene(draw, &placed);
        let procedure = self.draw_remote_call(draw, &scene);
        self.note(&format!(
            "an operator calls {procedure:?} remotely: {scene:?}"
        ));
        let mut operator = self.set_up(draw, &scene);
        let course = self.follow_call(draw, &mut operator, &scene, &procedure);
        if !self.is_over() {
            self.hit("remote-procedure");
            self.check_remote_call(&scene, &procedure, &course);
            self.check_advice(&scene);
        }

        self.cluster.heal();
        self.close(scene.closed, false);
        self.end_procedures();
        self.await_changing_group(&scene);
        self.settle_groups();
        // The call may have left learners and blank stores.
        self.complete_procedure(draw, &Procedure::SetHosts(placed));
        self.settle_groups();
    }

    fn draw_three_voters(&self, draw: &mut Draw) -> GroupHosts {
        let drawn = self.plan.draw_hosts(draw, TOLERANT);
        GroupHosts::of_voters(drawn.voters.into_iter().take(3))
    }

    fn draw_scene(&self, draw: &mut Draw, placed: &BTreeMap<GroupId, GroupHosts>) -> Scene {
        use GrayFailure::{CutOff, Healthy, Silent, StalledDisk};
        // The sessions of clients would go on in the successor of group 0.
        let changing = self
            .cluster
            .groups()
            .last()
            .filter(|group| group.0 > 0 && draw.percent(60));
        let change =
            changing.map(|group| draw.pick(&[Change::Creation(group), Change::Removal(group)]));
        // A closed host would keep the changing group from being created.
        let has_closed = change.is_none() && draw.percent(30);
        let steady = placed.iter().filter(|(group, _)| Some(**group) != changing);
        Scene {
            faulty: self.plan.draw_host(draw),
            gray_failure: draw.pick(&[Healthy, CutOff, Silent, StalledDisk, StalledDisk]),
            change,
            closed: has_closed.then(|| self.plan.draw_host(draw)),
            steady: steady
                .map(|(group, hosts)| (*group, hosts.clone()))
                .collect(),
        }
    }

    fn draw_remote_call(&self, draw: &mut Draw, scene: &Scene) -> Procedure {
        let host = match scene.change {
            // The new group then arrives on the host that is being emptied.
            Some(Change::Creation(group)) => draw.pick(&self.first_hosts(group)),
            Some(Change::Removal(_)) | None => self.plan.draw_host(draw),
        };
        match draw.below(8) {
            0 => LIST,
            1 | 2 => Procedure::CheckStop(host),
            3 => Procedure::SetHosts(map_of(
                scene
                    .steady
                    .keys()
                    .map(|group| (*group, self.draw_three_voters(draw))),
            )),
            4 if host != scene.faulty => Procedure::Replace {
                old: scene.faulty,
                new: host,
                wanted: BTreeMap::new(),
            },
            _ => Procedure::Drain {
                from: host,
                to: self.hosts_but(Some(host)),
            },
        }
    }

    /// Creates the operator, removes a group that is to be created, and makes the host faulty.
    fn set_up(&mut self, draw: &mut Draw, scene: &Scene) -> RemoteOperator {
        let mut given = self.cluster.nodes();
        let first = if draw.percent(50) {
            scene.faulty
        } else {
            self.plan.draw_host(draw)
        };
        given.retain(|host| *host != first);
        given.insert(0, first);
        // The other ports are learned from the first, unless that is silent.
        if scene.gray_failure != GrayFailure::Silent && draw.percent(50) {
            given.truncate(1);
        }
        let mut operator = RemoteOperator::new(&mut self.cluster, &given, draw.number());
        if let Some(Change::Creation(group)) = scene.change {
            self.complete_procedure(draw, &Procedure::Remove(set_of([group])));
        }
        // The hosts tell each other their ports, and the groups become idle.
        self.wait(4, |_| false);
        if draw.percent(50) {
            let call = operator.begin(self.cluster.now(), None, Job::Status);
            let end = self.cluster.now() + self.patience();
            while operator.call(call).result().is_none()
                && self.cluster.now() < end
                && !self.is_over()
            {
                self.step_operator(&mut operator, None, |_| {});
            }
        }

        self.close(scene.closed, true);
        if matches!(
            scene.gray_failure,
            GrayFailure::CutOff | GrayFailure::Silent
        ) {
            self.cluster
                .partition(&[scene.faulty], &self.hosts_but(Some(scene.faulty)));
            self.wait(draw.pick(&[0, 3]), |_| false);
        }
        operator.silent = (scene.gray_failure == GrayFailure::Silent).then_some(scene.faulty);
        operator
    }

    fn close(&mut self, host: Option<NodeId>, is_closed: bool) {
        if let Some(groups) = host.and_then(|host| self.cluster.world.host_mut(host)) {
            groups.set_closed(is_closed);
        }
    }

    /// Runs the call to its end, with the looks at the status and the change of a group.
    fn follow_call(
        &mut self,
        draw: &mut Draw,
        operator: &mut RemoteOperator,
        scene: &Scene,
        procedure: &Procedure,
    ) -> Course {
        let begun = self.cluster.now();
        let call = operator.begin(begun, None, Job::Run(procedure.clone()));
        // The delays span several orders of magnitude, so that they meet both early and late steps.
        let longest = draw.pick(&[5 * MILLI, 20 * MILLI, 200 * MILLI]);
        let mut change = scene
            .change
            .map(|change| (begun + Span(draw.below(longest)), change));
        let mut looks = draw.pick(&[0, LOOKS_MAX]);
        let mut was_empty = false;
        // A call may run at a host that is cut off first, and try each target for each group.
        let end = begun + self.procedure_timeout().times(self.plan.nodes);

        while operator.call(call).result().is_none() && self.cluster.now() < end && !self.is_over()
        {
            let now = self.cluster.now();
            if scene.gray_failure == GrayFailure::StalledDisk {
                // A stall cannot be cut short, so it is prolonged in steps.
                self.cluster
                    .stall_disk(scene.faulty, now + self.plan.options.election_timeout);
            }
            if let Some((_, change)) = change.take_if(|(at, _)| *at <= now) {
                self.change_group(draw, scene, change);
            }
            if looks > 0 && draw.percent(50) {
                looks -= 1;
                operator.begin(now, Some(self.plan.draw_host(draw)), Job::Status);
            }
            let until = change.map(|(at, _)| at);
            self.step_operator(operator, until, |run| {
                if let Procedure::Drain { from, .. } = procedure {
                    was_empty |= !run.cluster.world.has_any_store(*from);
                }
            });
        }
        if let Some((_, change @ Change::Creation(_))) = change {
            self.change_group(draw, scene, change);
        }

        let call = operator.call(call);
        Course {
            result: call
                .result()
                .cloned()
                .unwrap_or_else(|| Err("it does not end".to_string())),
            beginnings: call.beginnings,
            was_empty,
        }
    }

    /// Lets the operator work, and then runs the hosts until it has work again, at most until
    /// `until`. `observe` sees each state of the hosts.
    fn step_operator(
        &mut self,
        operator: &mut RemoteOperator,
        until: Option<Time>,
        mut observe: impl FnMut(&Self),
    ) {
        operator.exchange(&mut self.cluster);
        let latest = self.cluster.now() + self.plan.options.heartbeat_interval;
        let deadlines = operator.next_deadline().into_iter().chain(until);
        self.run_until(deadlines.fold(latest, Time::min), |run| {
            observe(run);
            false
        });
    }

    fn change_group(&mut self, draw: &mut Draw, scene: &Scene, change: Change) {
        match change {
            Change::Creation(group) => self.in_group(group, Self::recreate),
            Change::Removal(group) => {
                let caller = draw.pick(&self.hosts_but(Some(scene.faulty)));
                self.begin_procedure(caller, &Procedure::Remove(set_of([group])));
            }
        }
    }

    /// Waits until the changing group exists again.
    fn await_changing_group(&mut self, scene: &Scene) {
        if let Some(Change::Creation(group) | Change::Removal(group)) = scene.change {
            // A creation that was asked of the faulty host ends first.
            self.run_until(self.cluster.now() + self.call_timeout(), |_| false);
            self.in_group(group, Self::await_convergence);
        }
    }

    /// Checks that the faulty host has not captured the call, and that a success is true.
    fn check_remote_call(&mut self, scene: &Scene, procedure: &Procedure, course: &Course) {
        let text = |fault: &str| {
            format!(
                "{fault}: {procedure:?} in {scene:?} gives {:?}",
                course.result
            )
        };
        // Only a host that has failed gives a reason to begin again.
        let beginnings_max = if scene.answers(scene.faulty) { 1 } else { 3 };
        self.require_true(
            course.beginnings <= beginnings_max,
            &text("a call was begun too often"),
        );

        let report = match &course.result {
            Ok(Some(Ok(report))) => report,
            // A check needs the host that is to stop.
            Ok(Some(Err(ProcedureError::NoAnswer(host)))) if !scene.answers(*host) => return,
            Ok(Some(Err(_)) | None) | Err(_) => {
                return self.require(
                    false,
                    Invariant::MembershipChanges,
                    &text("a remote call fails"),
                );
            }
        };
        let blames_healthy =
            report.cut_off.is_some() || report.silent.iter().any(|host| scene.answers(*host));
        self.require_true(!blames_healthy, &text("a call ran on the sick host"));
        self.require_true(
            has_causes(scene, procedure, report),
            &text("a group is left unfinished without a cause"),
        );
        self.require_true(
            has_passed_over(scene, procedure, report),
            &text("a drain stays with a failed target"),
        );
        self.require_true(
            self.is_true(scene, procedure, course, report),
            &text("a success is false"),
        );

        for (group, before) in &scene.steady {
            let has_got_store = |host| {
                !before.voters.contains(&host) && self.cluster.has_store_in(Some(*group), host)
            };
            self.require_true(
                !scene.closed.is_some_and(has_got_store),
                &text("a closed host has got a store"),
            );
        }
    }

    /// Returns whether the state of the hosts bears out what a report claims.
    fn is_true(
        &self,
        scene: &Scene,
        procedure: &Procedure,
        course: &Course,
        report: &Report,
    ) -> bool {
        let configurations = self.configurations();
        let is_done = |group: GroupId| {
            report
                .unfinished
                .iter()
                .all(|(unfinished, _)| *unfinished != group)
        };
        let all_done = |holds: &dyn Fn(GroupId, &GroupHosts) -> bool| {
            let mut done = scene.steady.keys().filter(|group| is_done(**group));
            done.all(|group| holds(*group, &hosts_of(&configurations[group].configuration)))
        };
        let lacks = |host: NodeId| all_done(&|_, hosts| hosts.iter().all(|member| member != host));
        match procedure {
            Procedure::Drain { from, .. } => {
                lacks(*from) && (course.was_empty || !report.is_complete())
            }
            Procedure::Replace { old, .. } => lacks(*old),
            Procedure::SetHosts(wanted) => all_done(&|group, _| {
                same_hosts(&configurations[&group].configuration, &wanted[&group])
            }),
            Procedure::CheckStop(host) => all_done(&|_, hosts| {
                let others_are_healthy = hosts
                    .iter()
                    .all(|voter| voter == *host || scene.is_healthy(voter));
                others_are_healthy || !hosts.voters.contains(host)
            }),
            Procedure::List(_) => {
                all_done(&|group, _| report.groups.iter().any(|info| info.group == group))
            }
            Procedure::Remove(_) | Procedure::Balance | Procedure::HandOver(_) | _ => {
                unreachable!("it is not drawn")
            }
        }
    }

    /// Checks that a host which is cut off says so, and does not advise to force a group that serves.
    fn check_advice(&mut self, scene: &Scene) {
        if scene.gray_failure != GrayFailure::CutOff {
            return;
        }
        // Its replicas no longer know their leaders by then.
        self.wait(3, |_| false);
        let unchanged = scene
            .steady
            .iter()
            .map(|(group, hosts)| (*group, hosts.clone()));
        let report = self.call(scene.faulty, &Procedure::SetHosts(map_of(unchanged)));
        let advises_solo = report
            .unfinished
            .iter()
            .any(|(_, error)| *error == ProcedureError::NoMajority);
        let text = format!("host {} is cut off, and reports: {report}", scene.faulty);
        self.require_true(report.cut_off == Some(scene.faulty) && !advises_solo, &text);
    }
}

/// Returns whether each steady group that a call has not finished has a true cause: the faulty host,
/// the closed one, or the lack of a free host.
fn has_causes(scene: &Scene, procedure: &Procedure, report: &Report) -> bool {
    use ProcedureError::{Change, Closed, NoAnswer, NoSuccessor, Slow, Unfit};
    report.unfinished.iter().all(|(group, error)| {
        let Some(before) = scene.steady.get(group) else {
            return true;
        };
        let votes = |host: &NodeId| before.voters.contains(host);
        match (error, procedure) {
            (
                NoAnswer(host)
                | Slow(host)
                | Unfit(host)
                | Change(ChangeRefusal::NotCaughtUp(host)),
                _,
            ) => !scene.is_healthy(*host),
            (Closed(host), _) => scene.closed == Some(*host),
            (NoSuccessor, Procedure::Drain { to, .. }) => to.iter().all(votes),
            (NoSuccessor, Procedure::Replace { new, .. }) => votes(new),
            _ => false,
        }
    })
}

/// Returns false if a drain has given up a healthy group because of a faulty or closed host, although
/// another one was free.
fn has_passed_over(scene: &Scene, procedure: &Procedure, report: &Report) -> bool {
    use ProcedureError::{Change, Closed, NoAnswer, Slow};
    let Procedure::Drain { to, .. } = procedure else {
        return true;
    };
    let is_usable = |host: NodeId| scene.is_healthy(host) && scene.closed != Some(host);
    report.unfinished.iter().all(|(group, error)| {
        let (
            Some(before),
            NoAnswer(host) | Slow(host) | Closed(host) | Change(ChangeRefusal::NotCaughtUp(host)),
        ) = (scene.steady.get(group), error)
        else {
            return true;
        };
        let is_group_healthy = before.iter().all(|voter| scene.is_healthy(voter));
        let has_free_host = to
            .iter()
            .any(|host| is_usable(*host) && !before.voters.contains(host));
        is_usable(*host) || !is_group_healthy || !has_free_host
    })
}
