//! The rare results of a replica: notices for the log, exports, and the jobs of comparisons.
//!
//! Invariant: a drain returns them before a task takes the executor, which holds most of them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::{MachineCall, MachineFailure, Output, Replica, SnapshotJob, StateMachine};
use crate::primitives::{Member, RequestId};

/// Information for the log of a driver, or for its clients. Ignoring it harms no replica.
#[derive(Clone, Debug)]
pub enum Notice {
    /// The cause of a [`RequestError::Panicked`](super::RequestError::Panicked). It precedes that reply.
    RequestPanicked(RequestId, Box<MachineFailure>),
    /// A panic of [`StateMachine::image`] or of the image has failed a snapshot or a comparison. It precedes the
    /// result of a request for that snapshot.
    ImagePanicked(Box<MachineFailure>),
    /// This many calls of [`StateMachine::elapsed`] have left the
    /// [deadline](StateMachine::next_deadline) due, so the leader has slowed them down. It is repeated
    /// about every ten minutes.
    OverdueCalls(u64),
    /// A [measured](super::ReplicaOptions::clock) call of the state machine has taken more than half
    /// an election timeout. Calls in a row count as one.
    SlowCall(MachineCall),
    /// The members or their [addresses for clients](super::ReplicaInput::ClientAddress) have changed.
    /// Tell the clients, so that they find the other members.
    DirectoryChanged(Vec<(Member, Option<String>)>),
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RequestPanicked(request, panic) => write!(f, "request {request} failed: {panic}"),
            Self::ImagePanicked(panic) => write!(f, "cannot take a snapshot: {panic}"),
            Self::OverdueCalls(calls) => write!(
                f,
                "`next_deadline` of the state machine is still due after {calls} calls of `elapsed`, \
                 so further calls are slowed down: implement `elapsed`, and let it move or remove the \
                 deadline"
            ),
            Self::SlowCall(call) => write!(f, "a call of the state machine was slow: {call:?}"),
            Self::DirectoryChanged(_) => f.write_str("the addresses for clients have changed"),
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether [`Replica::push_reports`] may have any outputs.
    #[inline]
    pub(super) fn has_reports(&self) -> bool {
        let of_executor = self.executor.as_ref().is_some_and(|executor| {
            executor.exported.is_some()
                || executor.failures.image.is_some()
                || !executor.failures.requests.is_empty()
                || (self.comparison.is_some() && executor.freezer.frozen.is_some())
                || (self.uses_clock && executor.elapsed.is_stuck())
        });
        of_executor
            || self.slow_call().is_some()
            || !self.failures.requests.is_empty()
            || self.is_stored_wrong != Some(self.is_wrong)
            || self.has_compaction_changed()
            || self.has_directory_changed()
    }

    /// Adds the reports to the outputs of a drain, which begin at `first`.
    #[cold]
    pub(super) fn push_reports(&mut self, outputs: &mut Vec<Output<S>>, first: usize) {
        // A cause precedes the failed request, so that the driver can add it to the reply.
        let executor = self.executor.as_mut();
        let of_image = executor.and_then(|executor| executor.failures.image.take());
        let of_requests = core::iter::from_fn(|| self.take_request_panic());
        let panics = of_requests.map(|(request, cause)| Notice::RequestPanicked(request, cause));
        let panics = panics.chain(of_image.map(Notice::ImagePanicked));
        outputs.splice(first..first, panics.map(Output::Notice));

        if self.is_stored_wrong != Some(self.is_wrong) {
            self.is_stored_wrong = Some(self.is_wrong);
            let store = self.identity().member.store;
            // Another job of this drain may take long, or hang in the program's code.
            let job = SnapshotJob::StoreVerdict(store, self.verdict());
            outputs.insert(first, Output::Job(job));
        }
        outputs.extend(self.take_frozen().map(SnapshotJob::Hash).map(Output::Job));
        outputs.extend(self.take_export().map(Output::Exported));
        outputs.extend(self.take_compaction_change().map(Output::CanCompact));

        let directory = self.take_directory().map(Notice::DirectoryChanged);
        outputs.extend(directory.map(Output::Notice));
        let slow_call = self.slow_call();
        let Some(executor) = &mut self.executor else {
            return;
        };
        executor.stopwatch.longest = None;
        let notices = [
            executor
                .elapsed
                .take_overdue_calls()
                .map(Notice::OverdueCalls),
            slow_call.map(Notice::SlowCall),
        ];
        outputs.extend(notices.into_iter().flatten().map(Output::Notice));
    }

    /// Returns the longest call since the last report, if it is slow.
    #[inline]
    fn slow_call(&self) -> Option<MachineCall> {
        let longest = self.executor.as_ref()?.stopwatch.longest?;
        (longest.took.0 > self.options.election_timeout.0 / 2).then_some(longest)
    }
}
