//! Brings one group to its goal: takes an inventory, sends the orders of the next step, and begins again.
//!
//! Read first: [`placement`](super::placement), which decides the steps.
//!
//! Invariant: it ends after `call_timeout` without progress. Only a catch-up, which the leader limits, counts as progress.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::groups::packet::{Content, NoStore};
use crate::membership::change::ChangeRefusal;
use crate::types::{EntryId, GroupId, NodeId, Span, Time};

use super::context::Context;
use super::interface::Obstacle;
use super::inventory::{Collector, Inventory};
use super::messages::{Claim, Order, Page};
use super::placement::{Goal, Step};

/// The configurations after which it gives up. An undisturbed change has four, and each new attempt adds as many.
const CONFIGURATIONS_MAX: u32 = 32;
/// The first pause between two inventories is this part of the pulse interval. A deletion takes only a sync.
const FIRST_PAUSE_DIVISOR: u64 = 4;

#[derive(Debug)]
pub(super) struct Relocation {
    pub(super) group: GroupId,
    pub(super) goal: Goal,
    /// The number in its orders, apart from those of inventories.
    call: u64,
    pub(super) begun: Time,
    deadline: Time,
    collector: Option<Collector>,
    /// Whether all hosts have answered the last inventory, so that none runs an older procedure on this group.
    has_claimed_all: bool,
    /// The time of the next inventory, and the pause before the one after it.
    resume_at: Time,
    pause: Span,
    /// The hosts that the last step has asked for a store.
    creating: Vec<NodeId>,
    /// The hosts that had no space in the last inventory.
    full_disks: Vec<NodeId>,
    /// The latest configuration that it has seen, and their number.
    configured: EntryId,
    configurations: u32,
    refusal: Option<Obstacle>,
    /// The reason why an exchange has last passed over one of its hosts.
    passed_over: Option<Obstacle>,
}

/// The hosts that were silent in the last inventory of a relocation that has succeeded.
pub(super) type Silent = BTreeSet<NodeId>;

impl Relocation {
    pub(super) fn new(context: &mut Context<'_>, group: GroupId, goal: Goal) -> Self {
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
        }
    }

    pub(super) fn owns(&self, call: u64) -> bool {
        self.call == call || self.collector.as_ref().map(Collector::call) == Some(call)
    }

    pub(super) fn wants_store_on(&self, host: NodeId) -> bool {
        self.creating.contains(&host)
    }

    pub(super) fn on_page(&mut self, now: Time, host: NodeId, page: Page) {
        if let Some(collector) = &mut self.collector {
            collector.add(now, host, page);
        }
    }

    pub(super) fn on_prepared(&mut self, now: Time, host: NodeId, result: Result<(), NoStore>) {
        if !self.wants_store_on(host) {
            return;
        }
        self.creating.retain(|other| *other != host);
        match result {
            Ok(()) if self.creating.is_empty() => self.resume(now),
            Ok(()) => {}
            Err(NoStore::Refused) => self.on_no_room(now, host, Obstacle::Refused(host)),
            Err(NoStore::Full) => self.on_no_room(now, host, Obstacle::Full(host)),
            Err(NoStore::NoSpace) => self.on_no_room(now, host, Obstacle::NoSpace(host)),
        }
    }

    pub(super) fn on_reconfigured(&mut self, now: Time, result: Result<(), Option<ChangeRefusal>>) {
        match result {
            Ok(()) => self.resume(now),
            // The next inventory shows what has happened instead.
            Err(
                None
                | Some(
                    ChangeRefusal::InProgress
                    | ChangeRefusal::TooEarly
                    | ChangeRefusal::Stale { .. },
                ),
            ) => {}
            Err(Some(ChangeRefusal::NotCaughtUp(host))) if self.full_disks.contains(&host) => {
                self.on_no_room(now, host, Obstacle::NoSpace(host));
            }
            Err(Some(refusal)) => self.refusal = Some(Obstacle::Change(refusal)),
        }
    }

    /// Lets an exchange try its next host. Any other goal needs this one.
    fn on_no_room(&mut self, now: Time, host: NodeId, obstacle: Obstacle) {
        match &mut self.goal {
            Goal::Exchange { to, .. } if to.len() > 1 && to.contains(&host) => {
                to.retain(|other| *other != host);
                self.passed_over = Some(obstacle);
                self.resume(now);
            }
            Goal::Exchange { .. } | Goal::Hosts(_) | Goal::Removed => self.refusal = Some(obstacle),
        }
    }

    /// Goes on as far as possible, and returns the result once there is one.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Result<Option<Silent>, Obstacle> {
        if let Some(refusal) = self.refusal {
            return Err(refusal);
        }
        if self.collector.is_none() && context.has_reached(self.resume_at) {
            let collector = Collector::claiming(context, Claim::Group(self.group));
            self.collector = Some(if self.has_claimed_all {
                collector
            } else {
                collector.twice()
            });
        }
        let Some(collector) = &mut self.collector else {
            return Ok(None);
        };
        let Some(mut inventory) = collector.poll(context)? else {
            return Ok(None);
        };
        self.collector = None;
        self.has_claimed_all = inventory.silent.is_empty();
        let step = self.decide(&mut inventory);
        let Some(obstacle) = self.take_step(context, step)? else {
            return Ok(Some(inventory.silent));
        };
        if context.now >= self.deadline {
            return Err(obstacle);
        }
        let shortest = Span(
            context
                .options
                .pulse_interval
                .0
                .div_ceil(FIRST_PAUSE_DIVISOR),
        );
        self.pause = self.pause.times(2).clamp(shortest, context.timeouts(1));
        self.resume_at = context.now + self.pause;
        context.has_reached(self.resume_at);
        Ok(None)
    }

    const fn resume(&mut self, now: Time) {
        self.resume_at = now;
        self.pause = Span(0);
    }

    fn decide(&mut self, inventory: &mut Inventory) -> Step {
        let stores = inventory.groups.remove(&self.group).unwrap_or_default();
        let full = stores.iter().filter(|(_, view)| view.is_disk_full);
        self.full_disks = full
            .map(|(host, _)| host)
            .chain(inventory.full.iter().copied())
            .collect();
        if let Some(leader) = stores.leader()
            && leader.view.configured() > self.configured
        {
            self.configured = leader.view.configured();
            self.configurations += 1;
        }
        if self.configurations > CONFIGURATIONS_MAX {
            return Step::Fail(Obstacle::Contended);
        }
        self.goal.next_step(&stores, inventory)
    }

    /// Sends the orders of a step. Returns the error for the case that they have no effect, or `None` if the goal is reached.
    fn take_step(
        &mut self,
        context: &mut Context<'_>,
        step: Step,
    ) -> Result<Option<Obstacle>, Obstacle> {
        let call = self.call;
        let group = self.group;
        self.creating.clear();
        Ok(match step {
            Step::Done => None,
            Step::Fail(Obstacle::NoSuccessor) => {
                return Err(self.passed_over.unwrap_or(Obstacle::NoSuccessor));
            }
            Step::Fail(obstacle) => return Err(obstacle),
            Step::Wait(obstacle) => Some(obstacle),
            Step::WaitForCatchUp => {
                self.deadline = context.now + context.options.call_timeout;
                Some(Obstacle::NoLeader)
            }
            Step::CreateStores(hosts) => {
                if let Some(&host) = hosts.iter().find(|host| self.full_disks.contains(host)) {
                    self.on_no_room(context.now, host, Obstacle::NoSpace(host));
                    return Ok(Some(Obstacle::NoSpace(host)));
                }
                for host in &hosts {
                    context.sent.push((*host, Content::Prepare { call, group }));
                }
                self.creating = hosts;
                self.creating.first().copied().map(Obstacle::Slow)
            }
            Step::Reconfigure {
                leader,
                change,
                newcomers,
            } => {
                let order = Order::Reconfigure {
                    call,
                    group,
                    leader: leader.store,
                    change,
                    newcomers,
                };
                context.send(leader.node, order);
                Some(Obstacle::NoLeader)
            }
            Step::Discard(stores) => {
                for &(host, store) in &stores {
                    context.send(host, Order::Discard { group, store });
                }
                stores.first().map(|(host, _)| Obstacle::Slow(*host))
            }
        })
    }
}
