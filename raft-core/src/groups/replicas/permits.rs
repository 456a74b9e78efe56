//! The permits to take and to receive snapshots.
//!
//! A host has one set of [`Permits`] for each of the two. Taking a snapshot has two steps: the state machine produces an *image*,
//! and a job of the driver writes it.
//!
//! An image *pauses* while its job has written nothing for an election timeout, and a fetch while
//! its store hangs. A call of a state machine is *slow* once it has
//! lasted as long, unless it takes the image. An *offer* is the leader's `InstallSnapshot`, which names the member to fetch the
//! snapshot from.
//!
//! Invariant: a hanging state machine, a hanging store or a silent source keeps a permit only for a
//! bounded time. Slow state machines leave one permit to the others, unless there is only one.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::event::Input;
use crate::groups::{Groups, GroupsOutput};
use crate::message::{Body, Envelope};
use crate::primitives::{Member, NodeId, Time};
use crate::replica::{SnapshotJob, StateMachine};

use super::slot::{Slot, SlotIndex};

/// The most holders for each permit to take a snapshot, including those whose images pause. A pause
/// may be the computation of a large image, so without a limit, a busy processor would cause more
/// and more of them.
const TAKERS_PER_PERMIT: usize = 4;
/// The same for each permit to receive one. On a disk that stalls, all fetches pause, and each keeps
/// its parts in memory and a thread of the driver.
const RECEIVERS_PER_PERMIT: usize = 8;

/// Link timeouts without a pulse after which a source counts as silent. On a slow link, a pulse waits
/// behind the parts that the kernel has already taken.
const SILENCE_TIMEOUTS: u64 = 4;

/// A limited number of permits. Replicas get them in the order of their requests, but first those whose source has none.
#[derive(Debug)]
pub(in crate::groups) struct Permits {
    /// The number of permits, which limits the holders that do not pause.
    working_max: usize,
    /// The most holders, including those that pause.
    holders_max: usize,
    held: Vec<Request>,
    /// The oldest request comes first.
    waiting: VecDeque<Request>,
}

/// The wish of one replica for a permit.
#[derive(Clone, Copy, Debug)]
struct Request {
    slot_index: SlotIndex,
    /// The host that the snapshot comes from. That is this host for a snapshot that is taken here.
    source: NodeId,
    pace: Pace,
    /// Whether its image or its fetch pauses. Another replica may use the permit meanwhile.
    is_paused: bool,
}

/// Whether the state machine of a replica has slow calls, for which its snapshot may have to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Quick,
    Slow,
}

/// The permits that a replica needs at present.
#[derive(Clone, Copy, Debug)]
pub(in crate::groups) struct SnapshotNeeds {
    /// Whether it takes a snapshot, or waits until it may.
    pub(in crate::groups) takes: bool,
    /// The member whose snapshot it fetches, or waits to fetch.
    pub(in crate::groups) source: Option<Member>,
}

impl SnapshotNeeds {
    pub(in crate::groups) const NONE: Self = Self {
        takes: false,
        source: None,
    };
}

impl Permits {
    pub(in crate::groups) const fn for_taking(permits: u32) -> Self {
        Self::new(permits, TAKERS_PER_PERMIT)
    }

    pub(in crate::groups) const fn for_receiving(permits: u32) -> Self {
        Self::new(permits, RECEIVERS_PER_PERMIT)
    }

    const fn new(permits: u32, holders_per_permit: usize) -> Self {
        Self {
            working_max: permits as usize,
            holders_max: (permits as usize).saturating_mul(holders_per_permit),
            held: Vec::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Returns whether a replica has a permit.
    pub(in crate::groups) fn is_held(&self, slot_index: SlotIndex) -> bool {
        self.holders().any(|holder| holder == slot_index)
    }

    /// Returns the replicas that have a permit, including those whose images pause.
    pub(in crate::groups) fn holders(&self) -> impl Iterator<Item = SlotIndex> {
        self.held.iter().map(|request| request.slot_index)
    }

    /// Queues the request of a replica. Returns the replica that gets a permit now, if any does.
    fn request(&mut self, slot_index: SlotIndex, source: NodeId, pace: Pace) -> Option<SlotIndex> {
        self.waiting.push_back(Request {
            slot_index,
            source,
            pace,
            is_paused: false,
        });
        self.grant_next()
    }

    /// Ends the permit of a replica, or its wait for one. Returns the replica that gets a permit now, if any does.
    fn release(&mut self, slot_index: SlotIndex) -> Option<SlotIndex> {
        if self.is_held(slot_index) {
            self.held.retain(|other| other.slot_index != slot_index);
        } else {
            self.waiting.retain(|other| other.slot_index != slot_index);
        }
        self.grant_next()
    }

    /// Records whether a holder pauses. Returns the replica that gets a permit because a pause has begun.
    fn set_paused(&mut self, slot_index: SlotIndex, is_paused: bool) -> Option<SlotIndex> {
        let holder = self
            .held
            .iter_mut()
            .find(|held| held.slot_index == slot_index)?;
        let was_paused = core::mem::replace(&mut holder.is_paused, is_paused);
        if is_paused && !was_paused {
            self.grant_next()
        } else {
            None
        }
    }

    /// Gives a free permit to the next waiting replica, and returns that replica. Grants at most one.
    fn grant_next(&mut self) -> Option<SlotIndex> {
        if self.working().count() >= self.working_max || self.held.len() >= self.holders_max {
            return None;
        }

        let position = self.choose_next()?;
        let next = self.waiting.remove(position)?;
        self.held.push(next);
        Some(next.slot_index)
    }

    /// Returns the position in `waiting` of the request that gets the next permit, or `None` if none may have it.
    fn choose_next(&self) -> Option<usize> {
        // Slow state machines leave one permit to the others. The first slow one is always allowed: there may be only one permit.
        let slow_holders = self
            .working()
            .filter(|held| held.pace == Pace::Slow)
            .count();
        let has_room_for_slow = slow_holders == 0 || slow_holders + 1 < self.working_max;
        let is_allowed = |request: &Request| request.pace == Pace::Quick || has_room_for_slow;

        // The fetches from a slow source last longest, so it would soon have all permits. A source without one comes first.
        let has_permit = |source: NodeId| self.held.iter().any(|held| held.source == source);
        let is_preferred = |request: &Request| is_allowed(request) && !has_permit(request.source);

        let preferred = self.waiting.iter().position(is_preferred);
        preferred.or_else(|| self.waiting.iter().position(is_allowed))
    }

    /// Returns the holders whose images do not pause.
    fn working(&self) -> impl Iterator<Item = &Request> {
        self.held.iter().filter(|held| !held.is_paused)
    }

    /// Returns whether a replica has a permit that it requested while its state machine counted as quick.
    fn is_held_as_quick(&self, slot_index: SlotIndex) -> bool {
        self.held
            .iter()
            .any(|held| held.slot_index == slot_index && held.pace == Pace::Quick)
    }
}

impl<S: StateMachine> Slot<S> {
    /// Keeps the leader's offer of a snapshot until there is a permit. It replaces the kept one, unless that has a better source.
    ///
    /// The leader names itself and others in turn, but only it is known to reach this host. So its own snapshot is preferred,
    /// unless the last fetch from it has failed.
    pub(in crate::groups) fn keep_offer(&mut self, offer: Box<Envelope>) {
        let leader = offer.from.member;
        let has_leader_failed =
            self.replica.node().snapshots().failed_source() == Some(leader.node);
        let is_preferred = |offer: &Envelope| {
            let names_leader = source_of(offer) == Some(leader);
            if has_leader_failed {
                !names_leader
            } else {
                names_leader
            }
        };

        // An offer from another session of the leader is always replaced.
        let is_kept_offer_better = self.offer.as_deref().is_some_and(|kept| {
            kept.session == offer.session && is_preferred(kept) && !is_preferred(&offer)
        });
        if !is_kept_offer_better {
            self.offer = Some(offer);
        }
    }

    /// Returns the member whose snapshot the replica fetches, or waits to fetch.
    #[inline]
    pub(in crate::groups) fn snapshot_source(&self) -> Option<Member> {
        let offered = self.offer.as_deref().and_then(source_of);
        offered.or_else(|| self.replica.fetch_source())
    }
}

/// Returns the member from which an offer tells the replica to fetch the snapshot. Other messages name none.
const fn source_of(offer: &Envelope) -> Option<Member> {
    if let Body::InstallSnapshot { source, .. } = offer.body {
        Some(source)
    } else {
        None
    }
}

impl<S: StateMachine> Groups<S> {
    /// Requests the permits that a replica has begun to need, and releases those that it no longer needs. It is called after
    /// each full turn (`turns/serve.rs`), and when the replica is removed.
    #[inline(always)]
    pub(in crate::groups) fn update_permits(
        &mut self,
        slot_index: SlotIndex,
        needs: SnapshotNeeds,
    ) {
        let slot = &mut self.slots[slot_index];
        let wanted_to_take = core::mem::replace(&mut slot.wants_to_take, needs.takes);
        let wanted_to_receive =
            core::mem::replace(&mut slot.wants_to_receive, needs.source.is_some());

        if needs.takes && !wanted_to_take {
            self.request_taking(slot_index);
        } else if !needs.takes && wanted_to_take {
            self.release_taking(slot_index);
        }

        let granted = match needs.source {
            Some(source) if !wanted_to_receive => {
                let granted = self.receiving.request(slot_index, source.node, Pace::Quick);
                let replica = &mut self.slots[slot_index].replica;
                // A replica whose restore keeps failing fetches without an offer. It asks again
                // after its next attempt.
                if replica.fetch_source().is_some() && !self.receiving.is_held(slot_index) {
                    replica.fail_fetch();
                    self.schedule.mark_ready(slot_index);
                }
                granted
            }
            None if wanted_to_receive => self.receiving.release(slot_index),
            Some(_) | None => None,
        };
        // The new holder begins its fetch in its next turn.
        if let Some(granted) = granted {
            self.schedule.mark_ready(granted);
        }
    }

    /// Lets a state machine count as slow for a `request_timeout`, because one of its calls is. If its replica has a permit as a
    /// quick one, it returns the permit and waits again, among the slow ones.
    #[cold]
    pub(in crate::groups) fn note_slow_call(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.slow_until = self.now + slot.replica.node().options().request_timeout;
        if self.taking.is_held_as_quick(slot_index) {
            self.release_taking(slot_index);
            self.request_taking(slot_index);
        }
    }

    /// Queues a replica for the permit to take a snapshot. It may get one at once.
    #[cold]
    fn request_taking(&mut self, slot_index: SlotIndex) {
        self.forbid_snapshot(slot_index);
        let is_slow = self.now < self.slots[slot_index].slow_until;
        let pace = if is_slow { Pace::Slow } else { Pace::Quick };
        if let Some(granted) = self.taking.request(slot_index, self.node, pace) {
            self.allow_snapshot(granted);
        }
    }

    /// Ends a replica's permit to take a snapshot, or its wait for one. The next replica may get the permit.
    #[cold]
    fn release_taking(&mut self, slot_index: SlotIndex) {
        self.forbid_snapshot(slot_index);
        if let Some(granted) = self.taking.release(slot_index) {
            self.allow_snapshot(granted);
        }
    }

    /// Records whether the image of a replica pauses. Another replica may take a snapshot meanwhile.
    #[cold]
    pub(in crate::groups) fn follow_image(&mut self, slot_index: SlotIndex) {
        let is_paused = self.slots[slot_index].replica.is_image_paused();
        if let Some(granted) = self.taking.set_paused(slot_index, is_paused) {
            self.allow_snapshot(granted);
        }
    }

    /// Records whether the store of a fetch hangs. Another replica may receive a snapshot meanwhile.
    #[cold]
    pub(in crate::groups) fn follow_fetch(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.is_fetch_paused = slot.replica.fetch_store_due() <= self.now;
        slot.deadline = slot.next_deadline();
        if let Some(granted) = self.receiving.set_paused(slot_index, slot.is_fetch_paused) {
            self.schedule.mark_ready(granted);
        }
    }

    /// Queues the replicas that receive snapshots if others wait and a link is down, so that they
    /// check their sources. It is called once in each `pulse_interval`.
    pub(in crate::groups) fn check_snapshot_sources(&mut self) {
        if !self.receiving.waiting.is_empty() && self.links.values().any(|link| !link.is_up()) {
            for slot_index in self.receiving.holders() {
                self.schedule.mark_ready(slot_index);
            }
        }
    }

    /// Keeps a replica from beginning a snapshot, and stops the timer of its permit.
    fn forbid_snapshot(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.replica.bar_snapshots(true);
        slot.permit_ends = Time::NEVER;
    }

    /// Lets a replica that has got a permit begin its snapshot in its next turn. Its state machine may hang, so it has only a
    /// `request_timeout` to produce the image.
    fn allow_snapshot(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.replica.bar_snapshots(false);
        slot.permit_ends = self.now + slot.replica.node().options().request_timeout;
        self.schedule.mark_ready(slot_index);
    }

    /// Passes the job that writes an image to the driver. An image whose task has outlasted its permit waits for a new one.
    /// Each full turn of its replica then tries again.
    #[cold]
    pub(in crate::groups) fn write_image(
        &mut self,
        slot_index: SlotIndex,
        job: SnapshotJob<S::Image>,
    ) {
        let slot = &mut self.slots[slot_index];
        // A replica that no longer takes its snapshot has halted. The driver gets its image at once: dropping it here would run
        // the program's code.
        if self.taking.is_held(slot_index) || !slot.replica.is_taking() {
            // The time limit was only for the state machine, which has produced the image.
            slot.permit_ends = Time::NEVER;
            self.outbox.push(GroupsOutput::Snapshot(slot.id, job));
        } else {
            slot.late_image = Some(Box::new(job));
        }
    }

    /// Gives a replica with a permit the offer that was kept for it, so that it fetches the snapshot. It is called before each
    /// drain of a replica that has or awaits that permit.
    ///
    /// If its source is silent and other replicas wait, it gives the source up instead, which frees
    /// the permit. A source behind a congested link is kept: each new fetch would add to the queue.
    #[cold]
    pub(in crate::groups) fn use_receiving_permit(&mut self, slot_index: SlotIndex) {
        if !self.receiving.is_held(slot_index) {
            return;
        }

        let slot = &mut self.slots[slot_index];
        let source = slot.snapshot_source();
        let offer = slot.offer.take();
        // While nobody waits, the fetch may as well stay: its source may soon go on.
        let silence = self.options.link_timeout.times(SILENCE_TIMEOUTS);
        let others_wait = !self.receiving.waiting.is_empty();
        if others_wait
            && let Some(source) = source
            && self
                .links
                .get(&source.node)
                .is_some_and(|link| link.is_silent(self.now, silence))
        {
            slot.replica.lose_source(source);
        } else if let Some(offer) = offer {
            slot.give(self.now, Input::Receive(offer));
        }
    }
}
