//! Brings one group to its goal: takes an inventory, sends the orders of the next step, and begins again.
//!
//! Read first: [`placement`](super::placement), which decides the steps.
//!
//! `relocations.rs` polls it after each answer and at the times that it has scheduled in the `Context`. Each inventory carries
//! a *claim*, which takes the group from older procedures. An *exchange* is the goal of a drain or a replacement: one host
//! gives its place to one of several others.
//!
//! Invariant: it ends after `call_timeout` without progress. Only a catch-up, which the leader
//! limits, and the change to another target of an exchange count as progress.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::groups::interface::procedures::{GroupHosts, ProcedureError};
use crate::groups::protocol::messages::{Claim, Order, Page};
use crate::groups::protocol::packet::NoStore;
use crate::membership::change::ChangeRefusal;
use crate::primitives::{ClusterId, EntryId, GroupId, NodeId, Span, Time};

use super::context::Context;
use super::inventory::{Collector, Inventory, Stores, hosts_of};
use super::placement::{Goal, Learner, PassedOver, Step, Unwanted, await_new_learners};
use super::targets::Targets;

/// The configurations after which it gives up. An undisturbed change has four, and each new attempt adds as many.
const CONFIGURATIONS_MAX: u32 = 32;
/// The first pause between two inventories is this part of the pulse interval. A deletion takes only a sync.
const FIRST_PAUSE_DIVISOR: u64 = 4;
/// Link timeouts for which it waits for a creation or a deletion that may never end. One that goes
/// on usually ends sooner.
const STORE_TIMEOUTS: u64 = 4;

/// The work on one group.
#[derive(Debug)]
pub(super) struct Relocation {
    pub(super) group: GroupId,
    pub(super) goal: Goal,
    /// The number in its orders, apart from those of inventories.
    call: u64,
    pub(super) begun: Time,
    /// When it gives up, unless a catch-up moves this time.
    deadline: Time,
    /// The inventory in progress; `None` during the pause between two.
    collector: Option<Collector>,
    /// Whether all hosts have answered the last inventory, so that none runs an older procedure on this group.
    has_claimed_all: bool,
    /// The time of the next inventory.
    resume_at: Time,
    /// The latest pause between two inventories. It doubles until an answer shows progress.
    pause: Span,
    /// The hosts that the last step has asked for a store, and that have not answered.
    creating: Vec<NodeId>,
    /// The hosts that had no space in the last inventory.
    full_disks: Vec<NodeId>,
    /// The latest configuration that it has seen at a leader.
    configured: EntryId,
    /// The number of such configurations.
    configurations: u32,
    /// An answer that ends it with the next poll, unless an exchange has another target.
    refusal: Option<ProcedureError>,
    /// The error for the case that an exchange passes over all of its hosts.
    passed_over: Option<ProcedureError>,
    /// The members in the first inventory that has shown any.
    first_members: Option<GroupHosts>,
    /// The hosts of those, unless an earlier call had left a replica to delete: any of them may be
    /// its successor then.
    former_hosts: Vec<NodeId>,
    /// The voters in the latest one.
    voters: Vec<NodeId>,
    /// Whether the member that an exchange replaces was a learner when it was last seen.
    replaces_learner: bool,
    /// Whether an exchange has sorted its hosts since it last passed one over.
    has_chosen: bool,
    /// Until when it waits for the hosts that it has passed over, once all else is done.
    cleanup_ends: Option<Time>,
    /// The host at which it has reserved a replica.
    reserved: Option<NodeId>,
}

/// The hosts that were silent in the last inventory of a relocation that has succeeded.
pub(super) type Silent = BTreeSet<NodeId>;

/// The state of a relocation after a step that has not failed.
enum AfterStep {
    Done,
    /// Another inventory has to follow.
    Pending {
        /// The error for the case that the step has no effect in time.
        error_at_deadline: ProcedureError,
    },
}

impl Relocation {
    /// Begins the work on a group. The first [`Relocation::poll`] asks the hosts.
    pub(super) fn new(context: &mut Context<'_>, group: GroupId, mut goal: Goal) -> Self {
        // A further attempt may try all hosts again.
        if let Goal::Exchange { passed_over, .. } = &mut goal {
            passed_over.clear();
        }
        Self {
            group,
            goal,
            call: context.new_call(),
            begun: context.now,
            deadline: context.now + context.options.call_timeout,
            collector: None,
            has_claimed_all: false,
            resume_at: context.now,
            pause: Span(0),
            creating: Vec::new(),
            full_disks: Vec::new(),
            configured: EntryId::ZERO,
            configurations: 0,
            refusal: None,
            passed_over: None,
            first_members: None,
            former_hosts: Vec::new(),
            voters: Vec::new(),
            replaces_learner: false,
            has_chosen: false,
            cleanup_ends: None,
            reserved: None,
        }
    }

    /// Returns whether an answer with this number belongs to its orders, or to its present inventory.
    pub(super) fn owns(&self, call: u64) -> bool {
        self.call == call || self.collector.as_ref().map(Collector::call) == Some(call)
    }

    /// Returns whether it still waits for a new store on a host. That host asks before it creates the store.
    pub(super) fn wants_store_on(&self, host: NodeId) -> bool {
        self.creating.contains(&host)
    }

    /// Adds a page to the inventory in progress.
    pub(super) fn on_page(&mut self, now: Time, host: NodeId, page: Page) {
        if let Some(collector) = &mut self.collector {
            collector.add(now, host, page);
        }
    }

    /// Handles the answer of a host that was asked for a store. `Full` means `replicas_max`, and `NoSpace` a full disk.
    pub(super) fn on_prepared(&mut self, now: Time, host: NodeId, result: Result<(), NoStore>) {
        // The answer is late or repeated.
        if !self.wants_store_on(host) {
            return;
        }
        self.creating.retain(|other| *other != host);
        match result {
            // The next step needs the stores of all hosts.
            Ok(()) if self.creating.is_empty() => self.end_pause(now),
            Ok(()) => {}
            Err(NoStore::Refused) => self.refusal = Some(ProcedureError::Refused(host)),
            Err(NoStore::Full) => self.refusal = Some(ProcedureError::Full(host)),
            Err(NoStore::NoSpace) => self.refusal = Some(ProcedureError::NoSpace(host)),
            Err(NoStore::Closed) => self.refusal = Some(ProcedureError::Closed(host)),
        }
    }

    /// Handles the leader's answer to a change of members. An error without a refusal is one that may pass by itself.
    pub(super) fn on_reconfigured(&mut self, now: Time, result: Result<(), Option<ChangeRefusal>>) {
        use ChangeRefusal::{InProgress, NotCaughtUp, Stale, TooEarly};
        match result {
            Ok(()) => self.end_pause(now),
            // The next inventory shows what has happened instead.
            Err(None | Some(InProgress | TooEarly | Stale { .. })) => {}
            // The full disk explains why the new replica has not caught up.
            Err(Some(NotCaughtUp(host))) if self.full_disks.contains(&host) => {
                self.refusal = Some(ProcedureError::NoSpace(host));
            }
            Err(Some(refusal)) => self.refusal = Some(ProcedureError::Change(refusal)),
        }
    }

    /// Goes on as far as possible. Returns `None` while it has to wait, and the silent hosts once the goal is reached.
    ///
    /// # Errors
    ///
    /// If it gives the group up.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        targets: &mut Targets,
    ) -> Result<Option<Silent>, ProcedureError> {
        loop {
            let obstacle = match self.advance(context, targets) {
                Ok(None) => return Ok(None),
                Ok(Some(silent)) => {
                    if let Some(host) = self.reserved {
                        targets.note_success(host);
                    }
                    return Ok(Some(silent));
                }
                Err(obstacle) => obstacle,
            };
            if let Some(host) = self.reserved.take() {
                targets.release(host);
            }
            self.pass_over(context, targets, obstacle)?;
        }
    }

    /// Does the work of [`Relocation::poll`] with the present target.
    fn advance(
        &mut self,
        context: &mut Context<'_>,
        targets: &mut Targets,
    ) -> Result<Option<Silent>, ProcedureError> {
        if let Some(refusal) = self.refusal.take() {
            return Err(refusal);
        }
        let Some(mut inventory) = self.poll_inventory(context) else {
            return Ok(None);
        };

        let step = self.decide(context, targets, &mut inventory);
        match self.take_step(context, step)? {
            AfterStep::Done => Ok(Some(inventory.silent)),
            AfterStep::Pending { error_at_deadline } => {
                if context.now >= self.deadline {
                    return Err(error_at_deadline);
                }
                self.begin_pause(context);
                Ok(None)
            }
        }
    }

    /// Lets an exchange go on without the target that has caused an error.
    ///
    /// # Errors
    ///
    /// That error, if no target has caused it.
    fn pass_over(
        &mut self,
        context: &Context<'_>,
        targets: &mut Targets,
        obstacle: ProcedureError,
    ) -> Result<(), ProcedureError> {
        let Goal::Exchange {
            to, passed_over, ..
        } = &mut self.goal
        else {
            return Err(obstacle);
        };
        // A host that has a voter stays in the group, whichever other host takes the replica.
        let is_target = |host: &NodeId| {
            let is_passed_over = passed_over.iter().any(|failed| failed.host == *host);
            to.contains(host) && !is_passed_over && !self.voters.contains(host)
        };
        let host = blamed_host(obstacle).filter(is_target).ok_or(obstacle)?;

        let learner = match &self.first_members {
            Some(first) if first.iter().any(|member| member == host) => Learner::Stays,
            Some(_) if self.replaces_learner => Learner::IsExchanged,
            Some(_) | None => Learner::IsRemoved,
        };
        passed_over.push(PassedOver { host, learner });
        // A program may refuse some groups and take others.
        if obstacle != ProcedureError::Refused(host) {
            targets.note_failure(host);
        }

        // A slow host may only have waited for its turn, which earns the group another attempt.
        if self.passed_over.and_then(slow_host).is_none() {
            self.passed_over = Some(obstacle);
        }
        self.has_chosen = false;
        self.creating.clear();
        self.deadline = context.now + context.options.call_timeout;
        self.end_pause(context.now);
        Ok(())
    }

    /// Sorts the hosts of an exchange, and reserves a replica at the one that will probably get it.
    fn choose_target(&mut self, targets: &mut Targets, stores: &Stores, inventory: &Inventory) {
        let Some(latest) = stores.latest().filter(|view| view.cluster().is_some()) else {
            return;
        };
        let members = hosts_of(&latest.configuration);
        self.voters.clone_from(&members.voters);
        if self.first_members.is_none() {
            let is_member = |host: NodeId| members.iter().any(|member| member == host);
            let mut replicas = stores.iter().filter(|(_, view)| view.cluster().is_some());
            if replicas.all(|(host, _)| is_member(host)) {
                self.former_hosts = members.iter().collect();
            }
            self.first_members = Some(members.clone());
        }

        let Goal::Exchange {
            from,
            to,
            passed_over,
        } = &mut self.goal
        else {
            return;
        };
        if members.iter().any(|member| member == *from) {
            self.replaces_learner = members.learners.contains(from);
        }
        if core::mem::replace(&mut self.has_chosen, true) {
            return;
        }
        targets.sort(to, stores, inventory);

        let is_member = |host: NodeId| members.iter().any(|member| member == host);
        let is_free = |host: &NodeId| {
            !is_member(*host) && passed_over.iter().all(|failed| failed.host != *host)
        };
        if is_member(*from)
            && let Some(successor) = to.iter().copied().find(is_free)
            && stores.at(successor).is_none()
        {
            targets.reserve(successor);
            self.reserved = Some(successor);
        }
    }

    /// Begins an inventory of the group once the pause is over, and returns it when it is complete.
    fn poll_inventory(&mut self, context: &mut Context<'_>) -> Option<Inventory> {
        if self.collector.is_none() && context.is_due_or_schedule(self.resume_at) {
            let mut collector = Collector::claiming(context, Claim::Group(self.group));
            if !self.has_claimed_all {
                // An older procedure may move the group until the claim reaches it. Only a second round sees the result.
                collector = collector.twice();
            }
            self.collector = Some(collector);
        }
        let inventory = self.collector.as_mut()?.poll(context)?;

        self.collector = None;
        self.has_claimed_all = inventory.silent.is_empty();
        Some(inventory)
    }

    /// Schedules the next inventory, after twice the last pause and at most a link timeout.
    fn begin_pause(&mut self, context: &mut Context<'_>) {
        let pulse_interval = context.options.pulse_interval;
        let shortest = Span(pulse_interval.0.div_ceil(FIRST_PAUSE_DIVISOR));
        let longest = context.link_timeouts(1);
        self.pause = self.pause.times(2).clamp(shortest, longest);
        self.resume_at = context.now + self.pause;
        context.schedule(self.resume_at);
    }

    /// Lets the next inventory begin at once, and the pauses start again from the shortest.
    const fn end_pause(&mut self, now: Time) {
        self.resume_at = now;
        self.pause = Span(0);
    }

    /// Takes the stores of the group out of an inventory, and returns the next step for them.
    fn decide(
        &mut self,
        context: &Context<'_>,
        targets: &mut Targets,
        inventory: &mut Inventory,
    ) -> Step {
        let stores = inventory.groups.remove(&self.group).unwrap_or_default();
        self.note_full_disks(&stores, inventory);
        self.choose_target(targets, &stores, inventory);

        if let Some(leader) = stores.leader()
            && leader.view.configured() > self.configured
        {
            self.configured = leader.view.configured();
            self.configurations += 1;
        }
        // Each catch-up moves the deadline. Without this limit, two calls that want different hosts could go on forever.
        if self.configurations > CONFIGURATIONS_MAX {
            return Step::Fail(ProcedureError::Contended);
        }

        // No change waits for a learner, so only this notices that a new one has failed.
        if let Some(successor) = self.reserved
            && self.replaces_learner
            && !inventory.has_answered(successor)
        {
            return Step::Fail(ProcedureError::NoAnswer(successor));
        }

        let step = self.goal.next_step(&stores, inventory);
        if self.gives_up_a_copy(&step)
            && let Some(instead) = await_new_learners(&stores, inventory, &self.former_hosts)
        {
            return instead;
        }
        // A host that was passed over gets a moment to delete its store, but may never do so.
        if step == Step::Done
            && let Some((host, _)) = stores.iter().find(|(_, view)| view.store.is_none())
        {
            let wait = context.link_timeouts(STORE_TIMEOUTS);
            if context.now < *self.cleanup_ends.get_or_insert(context.now + wait) {
                self.deadline = self.deadline.max(context.now + wait);
                return Step::Wait(ProcedureError::Slow(host));
            }
        }
        let may_be_created = stores.iter().next().is_some()
            && context.now < self.begun + context.link_timeouts(STORE_TIMEOUTS);
        if step == Step::Fail(ProcedureError::NoGroup) && may_be_created {
            return Step::Wait(ProcedureError::NoGroup);
        }
        step
    }

    /// Returns whether a step deletes a usable replica of a group that stays.
    fn gives_up_a_copy(&self, step: &Step) -> bool {
        let Step::Discard(stores) = step else {
            return false;
        };
        let is_usable = |Unwanted { store, .. }: &Unwanted| {
            store.is_running && store.cluster != ClusterId::NONE
        };
        self.goal != Goal::Removed && stores.iter().any(is_usable)
    }

    /// Remembers the hosts whose disks are full, according to their replicas of the group or to their drivers.
    fn note_full_disks(&mut self, stores: &Stores, inventory: &Inventory) {
        let noticed = stores.iter().filter(|(_, view)| view.is_disk_full);
        self.full_disks = noticed.map(|(host, _)| host).collect();
        self.full_disks.extend(&inventory.full);
    }

    /// Sends the orders of a step. Fails if the step is to give up.
    fn take_step(
        &mut self,
        context: &mut Context<'_>,
        step: Step,
    ) -> Result<AfterStep, ProcedureError> {
        // The requests of the step before are no longer wanted.
        self.creating.clear();

        let error_at_deadline = match step {
            Step::Done => return Ok(AfterStep::Done),
            // If a host was passed over, its reason tells the operator more.
            Step::Fail(ProcedureError::NoSuccessor) => {
                return Err(self.passed_over.unwrap_or(ProcedureError::NoSuccessor));
            }
            Step::Fail(obstacle) => return Err(obstacle),
            Step::Wait(obstacle) => obstacle,
            Step::WaitForCatchUp => {
                // The leader limits the time for a catch-up.
                self.deadline = context.now + context.options.call_timeout;
                ProcedureError::NoLeader
            }
            Step::CreateStores(hosts) => return self.create_stores(context, hosts),
            Step::Reconfigure {
                leader,
                change,
                newcomers,
            } => {
                let order = Order::Reconfigure {
                    call: self.call,
                    group: self.group,
                    leader: leader.store,
                    change,
                    newcomers,
                };
                context.send(leader.node, order);
                ProcedureError::NoLeader
            }
            Step::Discard(stores) => return Ok(self.discard_stores(context, &stores)),
        };
        Ok(AfterStep::Pending { error_at_deadline })
    }

    /// Asks each host for a blank store. If one of them has a full disk, it asks none, and fails.
    fn create_stores(
        &mut self,
        context: &mut Context<'_>,
        hosts: Vec<NodeId>,
    ) -> Result<AfterStep, ProcedureError> {
        if let Some(&full) = hosts.iter().find(|host| self.full_disks.contains(host)) {
            return Err(ProcedureError::NoSpace(full));
        }

        for host in &hosts {
            context.ask_for_store(*host, self.call, self.group);
        }
        self.creating = hosts;
        Ok(AfterStep::waiting_for(self.creating.first().copied()))
    }

    /// Orders the deletion of stores. The hosts do not answer, so only the next inventory shows the result.
    fn discard_stores(&self, context: &mut Context<'_>, stores: &[Unwanted]) -> AfterStep {
        let group = self.group;
        for &Unwanted { host, store } in stores {
            context.send(host, Order::Discard { group, store });
        }
        AfterStep::waiting_for(stores.first().map(|unwanted| unwanted.host))
    }
}

/// Returns the host that has not created, filled or deleted a store in time, if that is the obstacle.
pub(super) const fn slow_host(obstacle: ProcedureError) -> Option<NodeId> {
    if let ProcedureError::Change(ChangeRefusal::NotCaughtUp(host)) | ProcedureError::Slow(host) =
        obstacle
    {
        Some(host)
    } else {
        None
    }
}

/// Returns the host whose failure an error reports.
const fn blamed_host(obstacle: ProcedureError) -> Option<NodeId> {
    use ProcedureError::{
        Change, Closed, Full, Halted, NoAnswer, NoSpace, Refused, Slow, Unfit, Unsound,
    };
    if let NoAnswer(host)
    | Halted(host)
    | Refused(host)
    | Full(host)
    | NoSpace(host)
    | Closed(host)
    | Slow(host)
    | Unsound(host)
    | Unfit(host)
    | Change(ChangeRefusal::NotCaughtUp(host)) = obstacle
    {
        Some(host)
    } else {
        None
    }
}

impl AfterStep {
    /// Returns the state after orders for stores. The first host that got one is named if they take too long.
    const fn waiting_for(first_host: Option<NodeId>) -> Self {
        match first_host {
            Some(host) => Self::Pending {
                error_at_deadline: ProcedureError::Slow(host),
            },
            None => Self::Done,
        }
    }
}
