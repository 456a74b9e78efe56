//! The results of a replica that are not [`Output`](super::Output)s, behind one method.
//!
//! Invariant: each result is returned once, so a loop over them ends.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::{
    Export, FrozenState, MachineCall, MachineFailure, Replica, SnapshotRefusal, StateMachine, Task,
};
use crate::types::{Index, Member, RequestId};
use crate::wal::SharedTask;

/// A result of an optional feature, from [`Replica::poll_notification`].
///
/// A driver may ignore the variants of features that it does not use, including those of later
/// versions.
#[non_exhaustive]
#[must_use = "each notification is returned only once"]
pub enum Notification<S: StateMachine> {
    /// Run these [deferred](Replica::defer_calls) calls on any thread, and pass the result to
    /// [`Replica::put_back`]. The task owns the state machine: nothing is applied until then.
    RunTask(Task<S>),
    /// Hash this state on any thread, and pass the result to [`Replica::hashed`]. Otherwise this
    /// replica is not [compared](Replica::compare_states).
    HashState(FrozenState<S::Image>),
    /// The [verdict](Replica::verdict) has begun or ended. Store it, and repeat a write that fails.
    /// Otherwise a restart forgets that the state is wrong.
    VerdictChanged(Option<Index>),
    /// The result of [`Replica::export`]. Write the backup.
    Exported(Result<Export<S::Image>, SnapshotRefusal>),
    /// Pass this task to the [`SharedWal`](crate::wal::SharedWal), if the replica uses one.
    /// Otherwise state machines that hang can fill the log for all groups.
    LogNotice(SharedTask),
    /// The members or their [advertised](Replica::advertise) addresses have changed. Tell the
    /// clients, so that they find the other members.
    DirectoryChanged(Vec<(Member, Option<String>)>),
    /// The cause of a [`RequestError::Panicked`](super::RequestError::Panicked). Log it.
    RequestPanicked(RequestId, Box<MachineFailure>),
    /// A [contained](Replica::contain_panics) panic of [`StateMachine::image`] has failed a
    /// snapshot or a comparison. Log it.
    ImagePanicked(Box<MachineFailure>),
    /// This many calls of [`StateMachine::elapsed`] have left the
    /// [deadline](StateMachine::next_deadline) due, so the leader has slowed them down. Log it.
    OverdueCalls(u64),
    /// The longest [measured](Replica::time_calls) call of the state machine since the last such
    /// notification. Log it if it is long.
    LongestCall(MachineCall),
}

// A derived implementation would need `Debug` for the state machine and its image.
impl<S: StateMachine> fmt::Debug for Notification<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RunTask(task) => write!(f, "RunTask({task:?})"),
            Self::HashState(state) => write!(f, "HashState({state:?})"),
            Self::VerdictChanged(verdict) => write!(f, "VerdictChanged({verdict:?})"),
            Self::Exported(result) => write!(f, "Exported({result:?})"),
            Self::LogNotice(task) => write!(f, "LogNotice({task:?})"),
            Self::DirectoryChanged(members) => write!(f, "DirectoryChanged({members:?})"),
            Self::RequestPanicked(request, cause) => {
                write!(f, "RequestPanicked({request:?}, {cause:?})")
            }
            Self::ImagePanicked(cause) => write!(f, "ImagePanicked({cause:?})"),
            Self::OverdueCalls(calls) => write!(f, "OverdueCalls({calls:?})"),
            Self::LongestCall(call) => write!(f, "LongestCall({call:?})"),
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the next result of an optional feature. After each [`Replica::drain`], call it until
    /// it returns `None`, as in [this loop](Replica#results-beside-output).
    ///
    /// For a replica of a host, call
    /// [`Groups::poll_notification`](crate::groups::Groups::poll_notification) instead.
    pub fn poll_notification(&mut self) -> Option<Notification<S>> {
        if let Some(report) = self.poll_report() {
            return Some(report);
        }
        if let Some(state) = self.take_frozen() {
            return Some(Notification::HashState(state));
        }
        // The task comes last: it takes the executor away, which holds most of the other results.
        if self.has_calls() {
            return self.take_task().map(Notification::RunTask);
        }
        None
    }

    /// Returns the next notification to which the replica expects no response.
    pub(crate) fn poll_report(&mut self) -> Option<Notification<S>> {
        if self.is_reported_wrong != self.is_wrong {
            self.is_reported_wrong = self.is_wrong;
            return Some(Notification::VerdictChanged(self.verdict()));
        }
        if let Some((request, cause)) = self.take_any_panic() {
            return Some(Notification::RequestPanicked(request, cause));
        }
        self.take_image_panic()
            .map(Notification::ImagePanicked)
            .or_else(|| self.take_export().map(Notification::Exported))
            .or_else(|| self.take_log_notice().map(Notification::LogNotice))
            .or_else(|| self.take_directory().map(Notification::DirectoryChanged))
            .or_else(|| self.take_overdue_calls().map(Notification::OverdueCalls))
            .or_else(|| self.take_longest_call().map(Notification::LongestCall))
    }
}
