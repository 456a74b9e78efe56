//! Procedures on the groups of all hosts: moving, removing, draining, replacing, balancing and stopping.
//!
//! Read first: [`placement`]. The host that runs a procedure collects an [`inventory`], decides from it, and sends orders, which
//! the other hosts carry out in [`orders`]. It treats itself like any other host.
//!
//! A parameter `call` is the random number that an answer repeats. A `Claim` takes work from older procedures, and has nothing
//! to do with the claims on links. A *relocation* is the work on one group, and a *pass* is one inventory with the transfers
//! that follow from it.
//!
//! Invariant: each procedure ends in one `Ended`, unless the host stops. It keeps no state that a repetition would need.

mod automatic;
mod balance;
mod context;
mod disk_probe;
mod exchange;
mod inventory;
mod leadership;
mod orders;
mod placement;
mod relocation;
mod relocations;
mod targets;
mod transfers;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::collections::{IdMap, set_of, sort_by_key};
use crate::message::Body;
use crate::primitives::{GroupId, NodeId, RequestId, Span, Time};
use crate::replica::StateMachine;

use self::automatic::Automatic;
use self::context::{Context, Message};
use self::disk_probe::ProbeWrite;
use self::exchange::Exchange;
use self::inventory::{Collector, Inventory};
use self::leadership::{Passes, Purpose};
use self::placement::Goal;
use self::relocation::Relocation;
use self::relocations::Relocations;
use self::targets::Targets;
use super::interface::procedures::{GroupHosts, Procedure, ProcedureError, Report};
use super::protocol::messages::{Answer, Claim, Page};
use super::protocol::packet::{NoStore, Packet};
use super::{Groups, GroupsOutput};

/// The most procedures at one host. Each answer is offered to all of them.
const RUNNING_MAX: usize = 64;
/// Link timeouts after a hand-over in which the host takes no leadership, because it is about to stop.
const LEAVING_TIMEOUTS: u64 = 8;

/// The procedures that run at one host, and the state of the host that only procedures use.
#[derive(Debug)]
pub(super) struct Procedures {
    running: Vec<Running>,
    /// When one of them has to go on.
    pub(super) due: Time,
    automatic: Automatic,
    /// Until when this host counts as stopping.
    leaves_until: Time,
    /// The last report of the driver: see [`Groups::set_disk_full`].
    is_disk_full: bool,
    probe_write: Option<ProbeWrite>,
}

/// A procedure in progress.
#[derive(Debug)]
struct Running {
    /// `None` for an automatic balancing.
    request: Option<RequestId>,
    begun: Time,
    /// Whether it is a [`Procedure::HandOver`].
    hands_over: bool,
    /// The state of a drain or a replacement, which outlasts its stages.
    exchange: Option<Exchange>,
    report: Report,
    stage: Stage,
}

/// The present work of a procedure. Each begins as `New`. An exchange alternates between `Planning`
/// and `Relocating`, and other procedures have one further stage.
#[derive(Debug)]
enum Stage {
    /// Its arguments have not been checked yet.
    New(Procedure),
    /// Takes the inventory for a list.
    Listing(Collector),
    /// Looks for the groups of a drain or a replacement.
    Planning(Collector),
    /// Moves or removes groups.
    Relocating(Relocations),
    /// Balances or hands over leadership, or checks a stop.
    Passes(Passes),
}

/// A procedure that has ended, and whose result has to be reported.
struct Ended {
    request: Option<RequestId>,
    result: Result<Report, ProcedureError>,
}

impl Default for Procedures {
    fn default() -> Self {
        Self {
            running: Vec::new(),
            due: Time::NEVER,
            automatic: Automatic::default(),
            leaves_until: Time(0),
            is_disk_full: false,
            probe_write: None,
        }
    }
}

impl Procedures {
    /// Returns whether probes of other procedures wait for a write of this host.
    pub(super) const fn is_probing_disk(&self) -> bool {
        self.probe_write.is_some()
    }

    /// Has the procedures continued in the next drain, if any runs.
    pub(super) const fn resume(&mut self, now: Time) {
        if !self.running.is_empty() {
            self.due = now;
        }
    }

    /// Returns the group for which a call still needs a new store on a host. That host asks before it creates the store, and
    /// creates none if nothing needs it.
    pub(super) fn wanted_store(&mut self, host: NodeId, call: u64) -> Option<GroupId> {
        let relocation = self.relocation(call)?;
        relocation.wants_store_on(host).then_some(relocation.group)
    }

    /// Passes on the answer of a host that was asked for a store, if a procedure has asked for it.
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

    /// Passes the answer to an order on to the procedure that waits for it, and has the procedures continued in the next drain.
    pub(super) fn on_answer(&mut self, now: Time, host: NodeId, answer: Answer) {
        self.due = now;
        match answer {
            Answer::Page(page) => self.on_page(now, host, page),
            Answer::PageOfClosedHost(page) => {
                let is_closed = true;
                self.on_page(now, host, Page { is_closed, ..page });
            }
            Answer::Ended { call, result } => match self.relocation(call) {
                Some(relocation) => relocation.on_reconfigured(now, result),
                // Transfers and probes have the same kind of answer.
                None => self.on_ended(host, call),
            },
        }
    }

    /// Adds a page to the inventory that has asked for it. A page of an inventory that has ended is dropped.
    fn on_page(&mut self, now: Time, host: NodeId, page: Page) {
        if let Some(relocation) = self.relocation(page.call) {
            relocation.on_page(now, host, page);
            return;
        }
        for running in &mut self.running {
            if let Some(collector) = running.stage.collector_mut()
                && collector.call() == page.call
            {
                collector.add(now, host, page);
                return;
            }
        }
    }

    /// Tells all procedures about leadership that a transfer or a probe has ended. Each knows its own calls.
    fn on_ended(&mut self, host: NodeId, call: u64) {
        for running in &mut self.running {
            if let Stage::Passes(passes) = &mut running.stage {
                passes.on_ended(host, call);
            }
        }
    }

    /// Returns the relocation, of any procedure, to which an answer with this number belongs.
    fn relocation(&mut self, call: u64) -> Option<&mut Relocation> {
        for running in &mut self.running {
            if let Stage::Relocating(relocations) = &mut running.stage
                && let Some(relocation) = relocations.owner_of(call)
            {
                return Some(relocation);
            }
        }
        None
    }

    /// Takes the claimed work from the procedures that are older than the one which claims it. That procedure has run for `age`, and
    /// its inventory has the number `call`.
    ///
    /// A procedure succeeds only if all hosts have answered its inventory. So no copy of it, which a crashed caller may have
    /// left running, outlives its success and undoes the caller's next step. A late claim looks younger than it is, which costs
    /// only a repetition.
    fn supersede(&mut self, now: Time, call: u64, claim: Claim, age: Span) {
        for running in &mut self.running {
            let is_older = running.begun + age < now;
            // A procedure also gets its own claims, which look younger than it if they are late.
            if running.stage.owns(call) {
                continue;
            }
            if let (Some(exchange), Claim::Group(group)) = (&mut running.exchange, claim) {
                exchange.shared.insert(group);
            }
            if !is_older {
                continue;
            }
            if let Some(exchange) = &mut running.exchange {
                exchange.claims.insert(claim);
            }
            if let Stage::Relocating(relocations) = &mut running.stage {
                relocations.give_up(claim, &mut running.report);
                self.due = now;
            }
        }
    }
}

impl Running {
    /// Goes on as far as possible, and returns whether it has ended. The result is then in `report`.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<bool, ProcedureError> {
        let report = &mut self.report;
        context.begun = self.begun;
        loop {
            context.lost = self.exchange.as_ref().and_then(|exchange| exchange.lost);
            match &mut self.stage {
                Stage::New(procedure) => {
                    self.stage = first_stage(context, procedure, &mut self.exchange, report)?;
                }
                Stage::Listing(collector) => {
                    let Some(inventory) = collector.poll(context) else {
                        return Ok(false);
                    };
                    *report = list(inventory);
                    return Ok(true);
                }
                Stage::Planning(collector) => {
                    let Some(inventory) = collector.poll(context) else {
                        return Ok(false);
                    };
                    let exchange = self.exchange.as_mut();
                    match exchange.and_then(|exchange| exchange.plan(&inventory, report)) {
                        Some(relocations) => self.stage = Stage::Relocating(relocations),
                        None => return Ok(true),
                    }
                }
                Stage::Relocating(relocations) => {
                    if !relocations.poll(context, report) {
                        return Ok(false);
                    }
                    match &self.exchange {
                        Some(exchange) => {
                            self.stage = Stage::Planning(exchange.begin_round(context)?)
                        }
                        None => return Ok(true),
                    }
                }
                Stage::Passes(passes) => return passes.poll(context, report),
            }
        }
    }
}

impl Stage {
    /// Returns whether an inventory or an order with this number belongs to this stage.
    fn owns(&mut self, call: u64) -> bool {
        if let Self::Relocating(relocations) = self {
            return relocations.owner_of(call).is_some();
        }
        self.collector_mut()
            .is_some_and(|collector| collector.call() == call)
    }

    /// Returns the inventory that the whole procedure waits for. Relocations have one each, and are not meant here.
    const fn collector_mut(&mut self) -> Option<&mut Collector> {
        match self {
            Self::Listing(collector) | Self::Planning(collector) => Some(collector),
            Self::Passes(passes) => passes.collector_mut(),
            Self::New(_) | Self::Relocating(_) => None,
        }
    }
}

/// Checks the arguments of a procedure, and begins it. A drain or a replacement sets `exchange`.
fn first_stage(
    context: &mut Context<'_>,
    procedure: &Procedure,
    exchange: &mut Option<Exchange>,
    report: &mut Report,
) -> Result<Stage, ProcedureError> {
    // An outdated host would look like a dead one, for which the advice is to replace or forget it.
    // Only a hand-over needs no other host.
    let outdated = context.links.iter().find(|(_, link)| link.is_outdated());
    if let Some((host, _)) = outdated
        && !matches!(procedure, Procedure::HandOver(_))
    {
        return Err(ProcedureError::Outdated(*host));
    }

    let now = context.now;
    let passes = |purpose| Stage::Passes(Passes::new(now, purpose));
    match procedure {
        Procedure::List(groups) => {
            // One round could miss a group that is moving.
            let collector = Collector::of_all_hosts(context, groups.clone()).twice();
            Ok(Stage::Listing(collector))
        }
        Procedure::SetHosts(wanted) => {
            let goals = goals_of(context, wanted)?;
            Ok(Stage::Relocating(Relocations::new(
                goals,
                Targets::default(),
                report,
            )))
        }
        Procedure::Remove(groups) => {
            let goals = groups.iter().map(|group| (*group, Goal::Removed)).collect();
            Ok(Stage::Relocating(Relocations::new(
                goals,
                Targets::default(),
                report,
            )))
        }
        Procedure::Drain { from, to } => {
            let exchange = exchange.insert(Exchange::drain(context, *from, to)?);
            Ok(Stage::Planning(exchange.begin_round(context)?))
        }
        Procedure::Replace { old, new, wanted } => {
            let goals = goals_of(context, wanted)?;
            let exchange = exchange.insert(Exchange::replacement(*old, *new, goals));
            Ok(Stage::Planning(exchange.begin_round(context)?))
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

/// Turns the wanted hosts of each group into its goal. Fails if any list is not valid, or names a host without a link.
fn goals_of(
    context: &Context<'_>,
    wanted: &BTreeMap<GroupId, GroupHosts>,
) -> Result<IdMap<GroupId, Goal>, ProcedureError> {
    let mut goals = IdMap::new();
    for (group, hosts) in wanted {
        if !hosts.is_valid() {
            return Err(ProcedureError::InvalidHosts);
        }
        for host in hosts.iter() {
            context.check_known(host)?;
        }
        goals.insert(*group, Goal::Hosts(hosts.clone()));
    }
    Ok(goals)
}

/// Returns the result of a [`Procedure::List`].
fn list(inventory: Inventory) -> Report {
    let mut unfinished = Vec::new();
    for (group, stores) in &inventory.groups {
        if let Some((first, second)) = stores.twins() {
            unfinished.push((*group, ProcedureError::Twins(first, second)));
        }
    }
    let groups = inventory.groups.iter();
    Report {
        total: inventory.groups.len(),
        finished: inventory.groups.len() - unfinished.len(),
        unfinished,
        groups: groups.map(|(group, stores)| stores.info(*group)).collect(),
        answered: set_of(inventory.answered.keys().copied()),
        silent: inventory.silent,
        cut_off: None,
    }
}

/// Names this host in a failure that may be due to its own links: it reaches no majority of the hosts.
fn note_cut_off(context: &Context<'_>, result: &mut Result<Report, ProcedureError>) {
    if !context.is_minority(|host| context.reaches(host)) {
        return;
    }
    // Of two hosts, either may have failed.
    let misses_several = context
        .hosts()
        .filter(|host| !context.reaches(*host))
        .count()
        > 1;
    match result {
        Ok(report) if !report.is_complete() && misses_several => {
            report.cut_off = Some(context.node)
        }
        Err(error @ ProcedureError::NoAnswer(_)) if misses_several => {
            *error = ProcedureError::CutOff(context.node)
        }
        Ok(_) | Err(_) => {}
    }
}

/// Returns whether an output is the request of a replica for the leadership of its group.
fn asks_for_leadership<S: StateMachine>(output: &GroupsOutput<S>) -> bool {
    let GroupsOutput::Send(Packet::Group(envelope)) = output else {
        return false;
    };
    matches!(envelope.body, Body::RequestLeadership { .. })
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

    /// Accepts a procedure, which begins in the next drain, or ends it as busy. An automatic balancing has no `request`.
    pub(super) fn begin_procedure(&mut self, request: Option<RequestId>, procedure: Procedure) {
        // A full table must not keep a host from stopping.
        let hands_over = matches!(procedure, Procedure::HandOver(_));
        if !hands_over && self.procedures.running.len() >= RUNNING_MAX {
            self.end_procedure(request, Err(ProcedureError::Busy));
            return;
        }

        self.procedures.running.push(Running {
            request,
            begun: self.now,
            hands_over,
            exchange: None,
            report: Report::default(),
            stage: Stage::New(procedure),
        });
        self.procedures.due = self.now;
    }

    /// Returns whether this host hands its leadership over, or has just done so.
    pub(super) fn is_leaving(&self) -> bool {
        self.now < self.procedures.leaves_until
    }

    /// Keeps replicas of a high priority from taking their leadership back before the host stops. It is called at the end of
    /// each drain while `is_leaving`.
    #[cold]
    pub(super) fn drop_requests_for_leadership(&mut self) {
        self.outbox.retain(|output| !asks_for_leadership(output));
    }

    /// Ends a procedure as cancelled, if it still runs. The orders that it has sent may still take effect.
    pub(super) fn cancel_procedure(&mut self, request: RequestId) {
        let mut running = self.procedures.running.iter();
        if let Some(position) = running.position(|running| running.request == Some(request)) {
            self.procedures.running.remove(position);
            self.end_procedure(Some(request), Err(ProcedureError::Cancelled));
        }
    }

    /// Lets each procedure go on as far as possible. Then it sends their messages, and reports those that have ended. A drain
    /// calls it once `Procedures::due` has come.
    #[cold]
    pub(super) fn continue_procedures(&mut self) {
        let mut context = Context {
            node: self.node,
            now: self.now,
            begun: self.now,
            lost: None,
            options: &self.options,
            links: &self.links,
            random: &mut self.random,
            sent: Vec::new(),
            due: Time::NEVER,
        };

        let mut ended = Vec::new();
        self.procedures.running.retain_mut(|running| {
            if running.hands_over {
                // A hand-over is continued several times within this span, so the host counts as stopping throughout.
                let span = context.link_timeouts(LEAVING_TIMEOUTS);
                self.procedures.leaves_until = context.now + span;
            }
            let mut result = match running.poll(&mut context) {
                // It has not ended, so it stays in the list.
                Ok(false) => return true,
                Ok(true) => Ok(core::mem::take(&mut running.report)),
                Err(obstacle) => Err(obstacle),
            };
            note_cut_off(&context, &mut result);
            let request = running.request;
            ended.push(Ended { request, result });
            false
        });

        self.procedures.due = context.due;
        for Message { to, content } in context.sent {
            self.send(to, content);
        }
        for Ended { request, result } in ended {
            self.end_procedure(request, result);
        }
    }

    /// Reports the result of a procedure to the driver. That of an automatic balancing only sets the time of the next one.
    fn end_procedure(
        &mut self,
        request: Option<RequestId>,
        mut result: Result<Report, ProcedureError>,
    ) {
        let Some(request) = request else {
            let is_balanced = result.is_ok_and(|report| report.unfinished.is_empty());
            self.end_balancing(is_balanced);
            return;
        };

        if let Ok(report) = &mut result {
            sort_by_key(&mut report.unfinished, |(group, _)| *group);
        }
        let result = Box::new(result);
        self.outbox.push(GroupsOutput::Ended { request, result });
    }
}
