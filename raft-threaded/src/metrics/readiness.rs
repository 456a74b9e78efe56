//! Whether clients should use a node: it serves reads now, and has caught up.
//!
//! Its troubles are most reasons against it. A linearizable read proves the rest: the node answers it from its own state,
//! after it has applied all entries that were committed when the read began. So a node that answers within [`READ_MAX`]
//! is behind by no more than that. The limit is a time, not a number of entries: a busy node may lag by many entries,
//! which it applies in milliseconds.
//!
//! Invariant: however many probes there are, at most one read begins per [`READ_INTERVAL`]. It is repeated once if it fails.

use std::task::Poll;

use raft_core::{ClusterId, NodeId, Span, Time};

use crate::error::{ClientError, StartError};
use crate::runtime::report::diagnosis::list;
use crate::status::ServerStatus;
use crate::status::health::HealthIssue;
use crate::threads::channel::{Receiver, Sender, bounded};
use crate::threads::spawn;

/// The minimum time between two reads. A result is valid for as long.
const READ_INTERVAL: Span = Span::from_millis(1_000);
/// The maximum duration of a read. It usually takes a few milliseconds.
const READ_MAX: Span = Span::from_millis(1_000);

const REFUSES_CLIENTS: &str = "the node refuses new clients, because all places are taken: close unused connections, or allow \
                               the process more open files";

/// Returns the reason why clients should use another node, as far as its troubles show it. `reads` tells whether a read will
/// prove the rest.
pub(crate) fn why_not_ready(
    status: &ServerStatus,
    troubles: &[HealthIssue],
    reads: bool,
) -> Option<String> {
    // While writes fail everywhere, a node with a full disk is as good as the others if it answers reads.
    let may_be_full = reads && status.writes_fail.is_some();
    let is_excused = |trouble: &HealthIssue| {
        // Without the entry the read fails, and that failure names the likely cause.
        let fails_read = reads && matches!(trouble, HealthIssue::MissingEntry(_));
        fails_read || (may_be_full && *trouble == HealthIssue::DiskFull)
    };
    let mut reasons = troubles.iter().filter(|trouble| trouble.prevents_service());
    let reason = reasons.find(|trouble| !is_excused(trouble))?;
    Some(explain(reason, status))
}

/// Returns the most serious trouble that the clients of a ready node notice.
pub(crate) fn caveat(troubles: &[HealthIssue]) -> Option<&HealthIssue> {
    troubles.iter().find(|trouble| match trouble {
        HealthIssue::OtherCluster(_)
        | HealthIssue::AwaitsVoters(_)
        | HealthIssue::WritesFail(_)
        | HealthIssue::StatesDiffer(_) => true,
        // Scripts wait for a plain `ok`, and these are a matter for metrics.
        HealthIssue::SnapshotsFail(_)
        | HealthIssue::DiskAlmostFull
        | HealthIssue::CannotRestart(_)
        | HealthIssue::SlowLinks
        | HealthIssue::SlowMachine(_)
        | HealthIssue::Lagging(_) => false,
        // It is ready with a full disk only while writes fail, which says more.
        HealthIssue::DiskFull => false,
        // It is not ready with these.
        HealthIssue::Halted(_)
        | HealthIssue::WrongState
        | HealthIssue::Twin(_)
        | HealthIssue::MachineHangs
        | HealthIssue::DiskStalled
        | HealthIssue::Joining
        | HealthIssue::Removed
        | HealthIssue::Isolated(_)
        | HealthIssue::CertificateRefused(_)
        | HealthIssue::NoLeader
        | HealthIssue::Recovering(_)
        | HealthIssue::ReceivingSnapshot
        | HealthIssue::LessRoom(_)
        | HealthIssue::MissingEntry(_)
        | HealthIssue::Loading
        | HealthIssue::RestoreFails(_)
        | HealthIssue::NotVotingYet
        | HealthIssue::SplitOff(_)
        | HealthIssue::RefusesClients => false,
    })
}

/// Describes a trouble with the details that the status has.
fn explain(trouble: &HealthIssue, status: &ServerStatus) -> String {
    match trouble {
        HealthIssue::Halted(why) => why.clone(),
        HealthIssue::WrongState => match &status.divergence {
            Some(divergence) => format!("the node returns wrong data: {}", divergence.text),
            None => "the node returns wrong data".to_string(),
        },
        HealthIssue::DiskFull => why_full(status),
        HealthIssue::DiskStalled => "a write to the disk takes too long".to_string(),
        HealthIssue::Joining => why_receiving(status).unwrap_or_else(|| why_new(status)),
        HealthIssue::Removed => "the node is not a member of its cluster".to_string(),
        HealthIssue::NoLeader => match &status.no_leader {
            Some(why) => format!("no leader: {why}"),
            None => "no leader".to_string(),
        },
        HealthIssue::Recovering(index) => format!(
            "the disk lost acknowledged entries; the leader is sending entries up to {index} again"
        ),
        HealthIssue::ReceivingSnapshot => {
            why_receiving(status).unwrap_or_else(|| trouble.to_string())
        }
        // No entry is applied while the snapshot to load still arrives.
        HealthIssue::Loading => why_receiving(status).unwrap_or_else(|| {
            format!(
                "the node is loading its state: it has applied entry {} of {}",
                status.applied_index, status.commit_index
            )
        }),
        // The cause may be in the words of the state machine, and contain user data.
        HealthIssue::RestoreFails(_) => {
            "it cannot restore its snapshot, and tries again; its status has the cause".to_string()
        }
        HealthIssue::RefusesClients => REFUSES_CLIENTS.to_string(),
        HealthIssue::LessRoom(why) => format!(
            "the node has less room than the others, so give no other node its limits: its data has {} bytes, and its limit is {}; {why}",
            status.data_bytes.unwrap_or(0),
            status.data_limit_bytes.unwrap_or(0)
        ),
        HealthIssue::Twin(_)
        | HealthIssue::NotVotingYet
        | HealthIssue::SplitOff(_)
        | HealthIssue::AwaitsVoters(_)
        | HealthIssue::OtherCluster(_)
        | HealthIssue::MissingEntry(_)
        | HealthIssue::MachineHangs
        | HealthIssue::Isolated(_)
        | HealthIssue::CertificateRefused(_)
        | HealthIssue::WritesFail(_)
        | HealthIssue::StatesDiffer(_)
        | HealthIssue::SnapshotsFail(_)
        | HealthIssue::DiskAlmostFull
        | HealthIssue::CannotRestart(_)
        | HealthIssue::SlowLinks
        | HealthIssue::SlowMachine(_)
        | HealthIssue::Lagging(_) => trouble.to_string(),
    }
}

fn why_new(status: &ServerStatus) -> String {
    if status.node.waiting_for.is_some()
        && let Some(wait) = &status.no_leader
    {
        return format!("the node has no cluster yet: {wait}");
    }
    if status.node.identity.cluster == ClusterId::NONE {
        return "the node waits to be attached to a cluster".to_string();
    }
    let applied = status.applied_index;
    let awaited = status.awaited_index;
    let awaited = awaited.unwrap_or(applied);
    format!("the node is being attached, and receives the log: entry {applied} of {awaited}")
}

/// Returns the reason why reads fail, after the state of the disk if that may be the cause. The likely cause follows: why
/// writes fail, because a leader that cannot write may answer no reads; the members that this node cannot exchange messages
/// with, because the leader is often among them; or how far the node is behind.
pub(crate) fn why_no_read(
    failure: String,
    status: &ServerStatus,
    troubles: &[HealthIssue],
) -> String {
    // A node with a stalled disk performs no read.
    let disk = troubles
        .contains(&HealthIssue::DiskFull)
        .then(|| why_full(status));
    let members = status.members.iter();
    let unreachable =
        members.filter_map(|member| Some((NodeId(member.id), member.trouble.as_deref()?)));
    let writes = status.writes_fail.as_ref();
    let writes = writes.map(|why| format!("writes fail: {why}"));
    let behind = status.awaited_index.map(|index| {
        let applied = status.applied_index;
        format!("the node has applied entry {applied} of {index}")
    });
    let trouble = writes.or_else(|| list(unreachable)).or(behind);
    let parts = [disk, Some(failure), trouble];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn why_receiving(status: &ServerStatus) -> Option<String> {
    let snapshot = status.receiving.as_ref()?;
    let received = snapshot.received_bytes;
    let total = snapshot.total_bytes;
    Some(format!(
        "the node is receiving a snapshot: {received} of {total} bytes"
    ))
}

fn why_full(status: &ServerStatus) -> String {
    if let Some(limit) = &status.node.disk_limit {
        return format!("the disk is full: {limit}");
    }
    let missing = status.space.map_or(0, |space| space.missing_bytes);
    match missing.div_ceil(1 << 20) {
        0 => "the disk is full".to_string(),
        missing => format!("the disk is full: free up to {missing} MiB"),
    }
}

/// Linearizable reads on behalf of probes, in a thread of their own, because a read can take long.
#[derive(Debug)]
pub(crate) struct Reads {
    asked: Sender<()>,
    answers: Receiver<Result<(), ClientError>>,
    latest: Latest,
}

/// The latest read.
#[derive(Clone, Debug)]
enum Latest {
    None,
    /// It began at this time.
    Running(Time),
    /// It began at this time, and ended in time, perhaps with an error.
    Ended(Time, Option<String>),
}

impl Reads {
    pub(crate) fn start(
        read: impl Fn() -> Result<(), ClientError> + Send + 'static,
    ) -> Result<Self, StartError> {
        let (asked, asks) = bounded(1);
        let (answer, answers) = bounded(1);
        // A change of leader can interrupt a read, but not the next one.
        let read = move || read().or_else(|_| read());
        let work = move || while asks.recv().is_ok() && answer.send(read()).is_ok() {};
        let system = StartError::system("cannot start the thread for probes");
        spawn("raft-probe", work).map_err(system)?;
        Ok(Self {
            asked,
            answers,
            latest: Latest::None,
        })
    }

    /// Returns the reason why reads fail, if they do. It is pending for [`READ_MAX`] at most.
    pub(crate) fn why_not(&mut self, now: Time) -> Poll<Option<String>> {
        match &self.latest {
            Latest::Ended(begun, failure) if now < *begun + READ_INTERVAL => {
                return Poll::Ready(failure.clone());
            }
            &Latest::Running(begun) => match (self.answers.try_recv(), now < begun + READ_MAX) {
                (Err(_), true) => return Poll::Pending,
                (Err(_), false) => return Poll::Ready(Some(late())),
                (Ok(outcome), true) => {
                    let failure = outcome
                        .err()
                        .map(|error| format!("a read failed: {}", error.redacted()));
                    self.latest = Latest::Ended(begun, failure);
                    // The status of this round may be from before the entries that the read awaited.
                    return Poll::Pending;
                }
                // It took too long, and says nothing about the present.
                (Ok(_), false) => {}
            },
            Latest::Ended(..) | Latest::None => {}
        }
        // Never full, because the previous read has ended.
        let _ = self.asked.try_send(());
        self.latest = Latest::Running(now);
        Poll::Pending
    }
}

fn late() -> String {
    let limit = READ_MAX.0 / 1_000_000;
    format!("a read takes longer than {limit} ms")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::channel;

    const SECOND: u64 = 1_000_000_000;

    /// Probes at one time until there is a result.
    fn result(probe: &mut Reads, now: Time) -> Option<String> {
        loop {
            match probe.why_not(now) {
                Poll::Ready(why) => return why,
                Poll::Pending => std::thread::yield_now(),
            }
        }
    }

    #[test]
    fn frequent_probes_cause_one_read_per_second() {
        let (read, reads) = channel::unbounded();
        let count = move || read.send(()).map_err(|_| ClientError::Stopped);
        let mut probe = Reads::start(count).unwrap();
        for at in 0..3_000 {
            result(&mut probe, Time(SECOND + at * SECOND / 1_000));
        }
        assert_eq!(reads.len(), 3);
    }

    /// Regression: a node whose disk had lost its last writes answered no command, and was ready.
    #[test]
    fn a_node_is_not_ready_while_its_reads_hang() {
        let (hold, held) = bounded::<()>(0);
        let mut probe = Reads::start(move || {
            let _ = held.recv();
            Ok(())
        })
        .unwrap();
        assert!(probe.why_not(Time(0)).is_pending());
        for at in 1..100 {
            let why = "a read takes longer than 1000 ms".to_string();
            assert_eq!(probe.why_not(Time(at * SECOND)), Poll::Ready(Some(why)));
        }
        drop(hold);
        while result(&mut probe, Time(100 * SECOND)).is_some() {}
    }

    #[test]
    fn a_failed_read_is_reported_as_the_reason() {
        let mut probe = Reads::start(|| Err(ClientError::Overloaded)).unwrap();
        let expected = "a read failed: too many requests wait for the server";
        assert_eq!(result(&mut probe, Time(0)).as_deref(), Some(expected));
    }
}
