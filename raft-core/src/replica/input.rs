//! The inputs of a replica besides the events of its node: finished work, and measurements.

use alloc::string::String;

use super::{Done, Replica, Setting, SnapshotDone, StateMachine};
use crate::action::Refusal;
use crate::event::{Event, Input};
use crate::membership::versions::Versions;
use crate::primitives::{EntryId, Member, Span, Time};
use crate::wal::LaneEvent;

/// The result of work that a replica has handed out. Each of its contents converts into it.
#[derive(Debug)]
pub enum Completion<S: StateMachine> {
    /// An event of the [`LogLane`](crate::wal::LogLane). With another log, pass the `Input`s that
    /// answer its actions to [`Replica::handle`].
    Log(LaneEvent),
    /// The result of an [`Output::Job`](super::Output::Job).
    Job(SnapshotDone<S::Image>),
    /// The result of an [`Output::Call`](super::Output::Call).
    Call(Done<S>),
}

impl<S: StateMachine> From<LaneEvent> for Completion<S> {
    fn from(event: LaneEvent) -> Self {
        Self::Log(event)
    }
}

impl<S: StateMachine> From<SnapshotDone<S::Image>> for Completion<S> {
    fn from(done: SnapshotDone<S::Image>) -> Self {
        Self::Job(done)
    }
}

impl<S: StateMachine> From<Done<S>> for Completion<S> {
    fn from(done: Done<S>) -> Self {
        Self::Call(done)
    }
}

/// A fact that only the driver knows. A plain driver needs none of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaInput {
    /// The program of a node that is to become a member has these [versions](Replica::known_versions).
    ///
    /// If the state machine has versions, report this before each `Input::ChangeMembership` that adds
    /// a node. Otherwise the change is refused, because that node might not be able to apply the log.
    Introduced(Member, Versions),
    /// This node serves clients at this address. The members tell each other theirs, and each gets
    /// [`Notice::DirectoryChanged`](super::Notice::DirectoryChanged). The address can have any form,
    /// and the [length](crate::ADDRESS_BYTES_MAX) of an address for peers.
    ClientAddress(String),
    /// The driver has refused a message, for example because it came from another cluster.
    MessageRefused(Refusal),
    /// The free space on the disk; report it about once a second. The distance between snapshots
    /// [grows](super::ReplicaOptions::snapshot_distance_factor) only while three times the largest
    /// possible size of the next snapshot stays free.
    FreeDiskBytes(u64),
    /// The image of the snapshot in progress has written nothing for this long, although the disk is
    /// ready. After an election timeout, its host lets another replica take a snapshot beside it.
    /// After the request timeout, it counts as hanging. The snapshot may still succeed.
    ImagePaused(Span),
    /// The job that takes this snapshot has ended without a result, for example in a panic. The
    /// replica tries again later.
    SnapshotAborted(EntryId),
    /// The file of this snapshot is damaged or missing. If it is the latest one, the replica takes
    /// another: otherwise no node could receive it, and this one could not start again. The failure
    /// of a job needs no such report.
    SnapshotDamaged(EntryId),
    /// The program has changed a setting.
    Set(Setting),
}

impl<S: StateMachine> Replica<S> {
    /// Takes the result of a job, of calls of the state machine, or of the log. The next
    /// [`Replica::drain`] returns what follows from it.
    ///
    /// # Panics
    ///
    /// If calls belong to another replica, so that this one still has its own state machine.
    #[inline]
    pub fn complete(&mut self, at: Time, completion: impl Into<Completion<S>>) {
        match completion.into() {
            Completion::Log(event) => self.on_lane_event(at, event),
            Completion::Job(done) => self.on_job_done(at, done),
            Completion::Call(done) => self.put_back(at, done),
        }
    }

    /// Takes a measurement, a setting or another fact from the driver.
    pub fn report(&mut self, at: Time, input: ReplicaInput) {
        match input {
            ReplicaInput::Introduced(member, versions) => self.node.introduce(member, versions),
            ReplicaInput::ClientAddress(address) => self.advertise(at, address),
            ReplicaInput::MessageRefused(refusal) => self.node.count_refused(refusal),
            ReplicaInput::FreeDiskBytes(bytes) => self.set_free_disk_bytes(bytes),
            ReplicaInput::ImagePaused(pause) => self.set_image_pause(pause),
            ReplicaInput::SnapshotAborted(id) => self.snapshot_failed(at, id),
            ReplicaInput::SnapshotDamaged(id) => self.snapshot_damaged(at, id),
            ReplicaInput::Set(setting) => self.change(setting),
        }
    }

    fn on_lane_event(&mut self, at: Time, event: LaneEvent) {
        match event {
            LaneEvent::Input(input) => self.handle(Event { at, input }),
            LaneEvent::RunningOut => self.make_room(at),
            LaneEvent::Full(bytes) => self.on_log_space(at, Some(bytes)),
            LaneEvent::Available => {
                self.snapshots.retry_with_space();
                self.on_log_space(at, None);
            }
            LaneEvent::Warning(_) => {}
            LaneEvent::Failed(_) => {
                let input = Input::StorageFailed;
                self.handle(Event { at, input });
            }
        }
    }
}
