//! Whether clients should use a node: it serves reads now, and has caught up.
//!
//! The status shows most reasons against it. A linearizable read proves the rest: the node answers it from its own state,
//! after it has applied all entries that were committed when the read began. So a node that answers within [`READ_MAX`]
//! is behind by no more than that. The limit is a time, not a number of entries: a busy node may lag by many entries,
//! which it applies in milliseconds.
//!
//! Invariant: however many probes there are, at most one read begins per [`READ_INTERVAL`]. It is repeated once if it fails.

use std::task::Poll;

use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::{NodeId, Span, Time};

use crate::base::threads::spawn;
use crate::runtime::report::diagnosis::list;
use crate::runtime::resources::ISOLATED;
use crate::types::error::{ClientError, StartError};
use crate::types::status::ServerStatus;

/// The minimum time between two reads. A result is valid for as long.
const READ_INTERVAL: Span = Span::from_millis(1_000);
/// The maximum duration of a read. It usually takes a few milliseconds.
const READ_MAX: Span = Span::from_millis(1_000);

/// Returns the reason why clients should use another node, as far as the status shows it. `reads` tells whether a read will
/// prove the rest.
pub(crate) fn why_not_ready(status: &ServerStatus, reads: bool) -> Option<String> {
    match (status.standing, &status.halted) {
        (_, Some(why)) => return Some(why.clone()),
        ("waiting" | "joining", None) => {
            let why = why_disk(status).or_else(|| why_receiving(status));
            return Some(why.unwrap_or_else(|| why_new(status)));
        }
        ("removed", None) => return Some("the node is not a member of its cluster".to_string()),
        (_, None) => {}
    }
    // While writes fail everywhere, a node with a full disk is as good as the others if it answers reads.
    let may_read = reads && status.disk == "full" && status.writes_fail.is_some();
    let why_disk = |status: &ServerStatus| why_disk(status).filter(|_| !may_read);
    // While the disk is full, a snapshot makes no progress.
    why_distrusted(status)
        .or_else(|| why_without_leader(status))
        .or_else(|| why_recovering(status))
        .or_else(|| why_disk(status))
        .or_else(|| why_receiving(status))
        .or_else(|| why_wrong(status))
        .or_else(|| why_refusing(status))
}

fn why_new(status: &ServerStatus) -> String {
    if status.standing == "waiting" {
        return "the node waits to be attached to a cluster".to_string();
    }
    let (applied, awaited) = (status.applied_index, status.awaited_index);
    let awaited = awaited.unwrap_or(applied);
    format!("the node is being attached, and receives the log: entry {applied} of {awaited}")
}

fn why_refusing(status: &ServerStatus) -> Option<String> {
    let why = "the node refuses new clients, because all places are taken: close unused connections, or allow the process \
               more open files";
    status.refuses_clients.then(|| why.to_string())
}

fn why_distrusted(status: &ServerStatus) -> Option<String> {
    let certificates = status.certificates.as_ref()?;
    // The only node of a cluster needs a certificate for its clients alone.
    let has_peers = status.members.len() > 1;
    if let Some(why) = certificates.isolation.as_ref().filter(|_| has_peers) {
        return Some(format!("{ISOLATED}: {why}"));
    }
    let refusal = certificates.refusal.as_ref()?;
    let matters = certificates.expired || has_peers;
    matters.then(|| format!("the certificate of this node is refused: {refusal}"))
}

fn why_without_leader(status: &ServerStatus) -> Option<String> {
    let why = status.no_leader.as_ref()?;
    Some(format!("no leader: {why}"))
}

/// Returns the reason why reads fail, after the state of the disk if that may be the cause. The likely cause follows: why
/// writes fail, because a leader that cannot write may answer no reads; the members that this node cannot exchange messages
/// with, because the leader is often among them; or how far the node is behind.
pub(crate) fn why_no_read(failure: String, status: &ServerStatus) -> String {
    let members = status.members.iter();
    let troubles =
        members.filter_map(|member| Some((NodeId(member.id), member.trouble.as_deref()?)));
    let writes = status.writes_fail.as_ref();
    let writes = writes.map(|why| format!("writes fail: {why}"));
    let behind = status.awaited_index.map(|index| {
        let applied = status.applied_index;
        format!("the node has applied entry {applied} of {index}")
    });
    let trouble = writes.or_else(|| list(troubles)).or(behind);
    let parts = [why_disk(status), Some(failure), trouble];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn why_recovering(status: &ServerStatus) -> Option<String> {
    let index = status.recovering?;
    Some(format!(
        "the disk lost acknowledged entries; the leader is sending entries up to {index} again"
    ))
}

fn why_receiving(status: &ServerStatus) -> Option<String> {
    let snapshot = status.receiving.as_ref()?;
    let (received, total) = (snapshot.received_bytes, snapshot.total_bytes);
    Some(format!(
        "the node is receiving a snapshot: {received} of {total} bytes"
    ))
}

/// Returns the difference if the majority of the members has another state than this node.
fn why_wrong(status: &ServerStatus) -> Option<String> {
    let divergence = status.divergence.as_ref()?;
    let is_wrong = divergence.is_wrong(status.id);
    is_wrong.then(|| format!("the node returns wrong data: {}", divergence.text))
}

fn why_disk(status: &ServerStatus) -> Option<String> {
    match status.disk {
        "full" => {
            let missing = status.space.map_or(0, |space| space.missing_bytes);
            Some(match missing.div_ceil(1 << 20) {
                0 => "the disk is full".to_string(),
                missing => format!("the disk is full: free up to {missing} MiB"),
            })
        }
        "stalled" => Some("a write to the disk takes too long".to_string()),
        _ => None,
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
                    let failure = outcome.err().map(|error| format!("a read failed: {error}"));
                    self.latest = Latest::Ended(begun, failure.clone());
                    return Poll::Ready(failure);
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
        let (read, reads) = crossbeam_channel::unbounded();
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
