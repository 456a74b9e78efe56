//! Procedures on the groups of all hosts: moving, removing, draining, replacing, balancing and stopping.
//!
//! Read first: [`placement`]. The host that runs a procedure collects an [`inventory`], decides from it, and sends orders, which
//! the other hosts carry out in [`orders`]. It treats itself like any other host.
//!
//! Invariant: each procedure ends in one `Ended`, unless the host stops. It keeps no state that a repetition would need.

mod automatic;
mod balance;
mod context;
pub(super) mod interface;
mod inventory;
mod leadership;
pub(super) mod messages;
mod orders;
mod placement;
mod relocation;
mod relocations;
mod transfers;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::message::Body;
use crate::replica::StateMachine;
use crate::types::{GroupId, NodeId, RequestId, Span, Time};

use self::automatic::Automatic;
use self::context::Context;
use self::interface::{GroupHosts, Obstacle, Procedure, Report};
use self::inventory::{Collector, Inventory};
use self::leadership::{Passes, Purpose};
use self::messages::{Answer, Claim, Page};
use self::placement::Goal;
use self::relocation::Relocation;
use self::relocations::{Relocations, exchanges};
use super::packet::{NoStore, Packet};
use super::{Groups, GroupsOutput};

/// The most procedures at one host. Each answer is offered to all of them.
const RUNNING_MAX: usize = 64;
/// Link timeouts after a hand-over in which the host takes no leadership, because it is about to stop.
const LEAVING_TIMEOUTS: u64 = 8;

#[derive(Debug)]
pub(super) struct Procedures {
    running: Vec<Running>,
    /// When one of them has to go on.
    pub(super) due: Time,
    automatic: Automatic,
    /// Until when this host counts as stopping.
    leaves_until: Time,
    is_disk_full: bool,
}

#[derive(Debug)]
struct Running {
    /// `None` for an automatic balancing.
    request: Option<RequestId>,
    begun: Time,
    hands_over: bool,
    report: Report,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    New(Procedure),
    Listing(Collector),
    /// Looks for the groups of a drain or a replacement.
    Planning(Collector, Exchange),
    Relocating(Relocations),
    Passes(Passes),
}

#[derive(Debug)]
struct Exchange {
    from: NodeId,
    to: Vec<NodeId>,
    lost: Option<NodeId>,
    wanted: BTreeMap<GroupId, Goal>,
    /// The claims of later procedures that arrive before this one knows its groups.
    claims: BTreeSet<Claim>,
}

impl Default for Procedures {
    fn default() -> Self {
        Self {
            running: Vec::new(),
            due: Time::NEVER,
            automatic: Automatic::default(),
            leaves_until: Time(0),
            is_disk_full: false,
        }
    }
}

impl Procedures {
    fn relocation(&mut self, call: u64) -> Option<&mut Relocation> {
        let mut stages = self.running.iter_mut().map(|running| &mut running.stage);
        stages.find_map(|stage| match stage {
            Stage::Relocating(relocations) => relocations.owner_of(call),
            Stage::New(_) | Stage::Listing(_) | Stage::Planning(..) | Stage::Passes(_) => None,
        })
    }

    /// Returns the group for which a call still needs a new store on a host.
    pub(super) fn wanted_store(&mut self, host: NodeId, call: u64) -> Option<GroupId> {
        let relocation = self.relocation(call)?;
        relocation.wants_store_on(host).then_some(relocation.group)
    }

    /// Takes work from the procedures that are older than one which claims it.
    ///
    /// A call succeeds only if all hosts have answered its inventory. So no copy of it, which a crashed caller may have left
    /// running, outlives its success and undoes the caller's next step. A late claim looks younger than it is, which costs only a repetition.
    fn supersede(&mut self, now: Time, call: u64, claim: Claim, age: Span) {
        for running in self
            .running
            .iter_mut()
            .filter(|running| running.begun + age < now)
        {
            match &mut running.stage {
                Stage::Planning(collector, exchange) if collector.call() != call => {
                    exchange.claims.insert(claim);
                }
                Stage::Relocating(relocations) => {
                    if relocations.owner_of(call).is_none() {
                        relocations.give_up(claim, &mut running.report);
                        self.due = now;
                    }
                }
                Stage::New(_) | Stage::Listing(_) | Stage::Planning(..) | Stage::Passes(_) => {}
            }
        }
    }

    pub(super) fn on_prepared(
        &mut self,
        now: Time,
        host: NodeId,
        call: u64,
        result: Result<(), NoStore>,
    ) {
        if let Some(relocation) = self.relocation(call) {
            relocation.on_prepared(now, host, result);
            self.due = now;
        }
    }

    pub(super) fn on_answer(&mut self, now: Time, host: NodeId, answer: Answer) {
        self.due = now;
        match answer {
            Answer::Page(page) => self.on_page(now, host, page),
            Answer::Ended { call, result } => {
                if let Some(relocation) = self.relocation(call) {
                    return relocation.on_reconfigured(now, result);
                }
                for running in &mut self.running {
                    if let Stage::Passes(passes) = &mut running.stage {
                        passes.on_transferred(call);
                    }
                }
            }
        }
    }

    fn on_page(&mut self, now: Time, host: NodeId, page: Page) {
        if let Some(relocation) = self.relocation(page.call) {
            return relocation.on_page(now, host, page);
        }
        for running in &mut self.running {
            match &mut running.stage {
                Stage::Listing(collector) | Stage::Planning(collector, _)
                    if collector.call() == page.call =>
                {
                    return collector.add(now, host, page);
                }
                Stage::Passes(passes) if passes.collector() == Some(page.call) => {
                    return passes.on_page(now, host, page);
                }
                Stage::New(_)
                | Stage::Listing(_)
                | Stage::Planning(..)
                | Stage::Relocating(_)
                | Stage::Passes(_) => {}
            }
        }
    }
}

impl Running {
    /// Goes on as far as possible, and returns whether it has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<bool, Obstacle> {
        let report = &mut self.report;
        context.begun = self.begun;
        loop {
            self.stage = match &mut self.stage {
                Stage::New(procedure) => first_stage(context, procedure, report)?,
                Stage::Listing(collector) => {
                    let inventory = collector.poll(context)?;
                    return Ok(inventory
                        .map(|inventory| *report = list(inventory))
                        .is_some());
                }
                Stage::Planning(collector, exchange) => {
                    let Some(inventory) = collector.poll(context)? else {
                        return Ok(false);
                    };
                    let mut goals = exchanges(&inventory, exchange.from, &exchange.to);
                    goals.append(&mut exchange.wanted);
                    report.silent = inventory.silent;
                    report.silent.retain(|host| Some(*host) != exchange.lost);
                    let mut relocations = Relocations::new(goals, exchange.lost, report);
                    for claim in &exchange.claims {
                        relocations.give_up(*claim, report);
                    }
                    Stage::Relocating(relocations)
                }
                Stage::Relocating(relocations) => return Ok(relocations.poll(context, report)),
                Stage::Passes(passes) => return passes.poll(context, report),
            };
        }
    }
}

/// Checks the arguments of a procedure, and begins it.
fn first_stage(
    context: &mut Context<'_>,
    procedure: &Procedure,
    report: &mut Report,
) -> Result<Stage, Obstacle> {
    if !matches!(procedure, Procedure::HandOver(_)) {
        context
            .hosts()
            .try_for_each(|host| context.check_version(host))?;
    }
    let now = context.now;
    let passes = |purpose| Stage::Passes(Passes::new(now, purpose));
    let plan = |context: &mut Context<'_>, exchange: Exchange| {
        exchange
            .to
            .iter()
            .try_for_each(|host| context.check_known(*host))?;
        Ok(Stage::Planning(
            Collector::claiming(context, Claim::Host(exchange.from)).twice(),
            exchange,
        ))
    };
    match procedure {
        Procedure::List(groups) => Ok(Stage::Listing(
            Collector::of_all_hosts(context, groups.clone()).twice(),
        )),
        Procedure::SetHosts(wanted) => {
            let goals = goals_of(context, wanted)?;
            Ok(Stage::Relocating(Relocations::new(goals, None, report)))
        }
        Procedure::Remove(groups) => {
            let goals = groups.iter().map(|group| (*group, Goal::Removed)).collect();
            Ok(Stage::Relocating(Relocations::new(goals, None, report)))
        }
        Procedure::Drain { from, to } => {
            context.check_known(*from)?;
            let others = BTreeSet::from_iter(to.iter().copied().filter(|host| host != from));
            if others.is_empty() {
                return Err(Obstacle::InvalidHosts);
            }
            let exchange = Exchange {
                from: *from,
                to: others.into_iter().collect(),
                lost: None,
                wanted: BTreeMap::new(),
                claims: BTreeSet::new(),
            };
            plan(context, exchange)
        }
        Procedure::Replace { old, new, wanted } => {
            let exchange = Exchange {
                from: *old,
                to: Vec::from([*new]),
                lost: Some(*old).filter(|old| old != new),
                wanted: goals_of(context, wanted)?,
                claims: BTreeSet::new(),
            };
            plan(context, exchange)
        }
        Procedure::Balance => Ok(passes(Purpose::Balance)),
        Procedure::CheckStop(host) => {
            context.check_known(*host)?;
            Ok(passes(Purpose::CheckStop {
                host: *host,
                safe: BTreeSet::new(),
            }))
        }
        Procedure::HandOver(limit) => Ok(passes(Purpose::HandOver {
            deadline: now + *limit,
        })),
    }
}

fn goals_of(
    context: &Context<'_>,
    wanted: &BTreeMap<GroupId, GroupHosts>,
) -> Result<BTreeMap<GroupId, Goal>, Obstacle> {
    let mut goals = BTreeMap::new();
    for (group, hosts) in wanted {
        if !hosts.is_valid() {
            return Err(Obstacle::InvalidHosts);
        }
        hosts
            .iter()
            .try_for_each(|host| context.check_known(host))?;
        goals.insert(*group, Goal::Hosts(hosts.clone()));
    }
    Ok(goals)
}

fn list(inventory: Inventory) -> Report {
    let groups = inventory.groups.iter();
    Report {
        total: groups.len(),
        finished: groups.len(),
        unfinished: Vec::new(),
        groups: groups.map(|(group, stores)| stores.info(*group)).collect(),
        answered: inventory.answered.into_keys().collect(),
        silent: inventory.silent,
    }
}

impl<S: StateMachine> Groups<S> {
    /// Returns the progress of a [procedure](super::GroupsInput::Run), until it has ended.
    #[must_use]
    pub fn progress(&self, request: RequestId) -> Option<&Report> {
        let mut running = self.procedures.running.iter();
        let found = running.find(|running| running.request == Some(request));
        found.map(|running| &running.report)
    }

    /// Reports whether the disk is too full for the log to go on. Procedures then give this host no replica and no leadership, and
    /// do not count on its votes. No driver has to report this, but an idle replica notices a full disk only when a write fails.
    pub const fn set_disk_full(&mut self, is_full: bool) {
        self.procedures.is_disk_full = is_full;
    }

    pub(super) fn begin_procedure(&mut self, request: Option<RequestId>, procedure: Procedure) {
        // A full table must not keep a host from stopping.
        let hands_over = matches!(procedure, Procedure::HandOver(_));
        if !hands_over && self.procedures.running.len() >= RUNNING_MAX {
            return self.end_procedure(request, Err(Obstacle::Busy));
        }
        self.procedures.running.push(Running {
            request,
            begun: self.now,
            hands_over,
            report: Report::default(),
            stage: Stage::New(procedure),
        });
        self.procedures.due = self.now;
    }

    /// Returns whether this host hands its leadership over, or has just done so.
    pub(super) fn is_leaving(&self) -> bool {
        self.now < self.procedures.leaves_until
    }

    /// Keeps replicas of a high priority from taking their leadership back before the host stops.
    #[cold]
    pub(super) fn drop_requests_for_leadership(&mut self) {
        self.outbox.retain(|output| {
            !matches!(output, GroupsOutput::Send(Packet::Group(envelope)) if matches!(envelope.body, Body::RequestLeadership { .. }))
        });
    }

    pub(super) fn cancel_procedure(&mut self, request: RequestId) {
        let mut running = self.procedures.running.iter();
        if let Some(position) = running.position(|running| running.request == Some(request)) {
            self.procedures.running.remove(position);
            self.end_procedure(Some(request), Err(Obstacle::Cancelled));
        }
    }

    /// Begins a balancing if the option asks for one. It is called with each pulse.
    pub(super) fn balance_if_due(&mut self) {
        if self.is_balancing_due() {
            self.begin_procedure(None, Procedure::Balance);
        }
    }

    #[cold]
    pub(super) fn continue_procedures(&mut self) {
        let mut context = Context {
            node: self.node,
            now: self.now,
            begun: self.now,
            options: &self.options,
            links: &self.links,
            random: &mut self.random,
            sent: Vec::new(),
            due: Time::NEVER,
        };
        let mut ended = Vec::new();
        self.procedures.running.retain_mut(|running| {
            if running.hands_over {
                // It is continued several times within this span.
                self.procedures.leaves_until = context.now + context.timeouts(LEAVING_TIMEOUTS);
            }
            let result = match running.poll(&mut context) {
                Ok(false) => return true,
                Ok(true) => Ok(core::mem::take(&mut running.report)),
                Err(obstacle) => Err(obstacle),
            };
            ended.push((running.request, result));
            false
        });
        self.procedures.due = context.due;
        for (host, content) in context.sent {
            self.send(host, content);
        }
        for (request, result) in ended {
            self.end_procedure(request, result);
        }
    }

    fn end_procedure(&mut self, request: Option<RequestId>, mut result: Result<Report, Obstacle>) {
        let Some(request) = request else {
            return self.end_balancing(result.is_ok_and(|report| report.unfinished.is_empty()));
        };
        if let Ok(report) = &mut result {
            report.unfinished.sort_by_key(|(group, _)| *group);
        }
        let result = Box::new(result);
        self.outbox.push(GroupsOutput::Ended { request, result });
    }
}
