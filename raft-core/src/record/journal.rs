//! Finds the notable events of a node in its status, and merges repetitions.
//!
//! An *outage* is a period in which a member has no leader or its writes fail. An *incident* is an unplanned change of leader
//! or a lasting outage; a driver can save a recording of it. A *series* is an event with its repetitions.
//!
//! Invariant: the first of equal events is reported at once. Repetitions follow as one note, less and less often.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::history::{Kind, Note};
use crate::collections::VecMap;
use crate::primitives::{ClusterId, EntryId, Index, NodeId, Span, Time};
use crate::{DiskHealth, HandOverReason, LeaderChange, LeaderChangeReason, Status, TransferCause};

/// The time for which the repetitions of a new event are only counted. It doubles with each note about them.
const INTERVAL_MIN: Span = Span::from_millis(1_000);
/// The longest time for which repetitions are only counted, and between two causes of one outage.
const INTERVAL_MAX: Span = Span::from_millis(600_000);
/// The time without a repetition that ends a series of failed requests or of outages. It is short, because the note of a series
/// would make distant short outages look like a long one.
const QUIET_AFTER_FAILURES: Span = Span::from_millis(2_000);
/// The same for other events, whose periods do not matter.
const QUIET_AFTER_OTHERS: Span = Span::from_millis(60_000);
/// The maximum number of series of one kind, so that a flood of different texts takes bounded memory. Its further texts form one.
const SERIES_MAX: usize = 32;
/// The time after which a failure counts as lasting. An ordinary election or commit takes less.
const LASTING: Span = Span::from_millis(1_000);
/// The number of notes after which the members are noted again. A driver drops its oldest notes, and with them the start.
const MEMBERS_AGAIN_AFTER: usize = 1_000;

/// Produces the [`Note`]s of one node. A driver calls [`Journal::observe`] after each [`Action::Observed`](crate::Action) and a
/// few times a second, adds what only it knows, and stores what [`Journal::take`] returns.
#[derive(Debug, Default)]
pub struct Journal {
    /// The notes that the driver has not taken yet.
    notes: Vec<Note>,
    series: VecMap<SeriesKey, Series>,
    /// The latest change of leader; `None` if there was none since the start.
    change: Option<SeenChange>,
    /// Whether the node has known a leader since its start.
    knew_leader: bool,
    members: MembersId,
    /// The number of notes that were taken since the last one about the members.
    since_members: usize,
    disk: DiskHealth,
    uncommitted: Option<CommitWait>,
    outage: Option<Outage>,
    /// The start, or the end of the last outage.
    served_at: Time,
    /// The next result of [`Journal::take_incident`]: the beginning and the cause of an incident.
    incident: Option<(Time, String)>,
}

/// Events with the same kind and text are repetitions of each other.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesKey {
    kind: Kind,
    text: String,
}

/// An event that was reported, and its repetitions that were not.
#[derive(Debug)]
struct Series {
    /// One note for all repetitions since the last report.
    repeated: Option<Note>,
    /// The end of the latest event.
    last: Time,
    /// When the repetitions are reported.
    due: Time,
    /// The time from the last report to `due`.
    interval: Span,
}

/// A change of leader that the journal has seen.
#[derive(Clone, Copy, Debug)]
struct SeenChange {
    began: Time,
    /// `None` while the new leader is not known.
    new_leader: Option<NodeId>,
}

/// Identifies a configuration, so that a new one is noticed without a copy of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MembersId {
    cluster: ClusterId,
    configured: EntryId,
}

/// Entries that wait for the commit index to grow.
#[derive(Clone, Copy, Debug)]
struct CommitWait {
    commit_index: Index,
    since: Time,
}

/// A period in which the node has no leader, or its writes fail.
#[derive(Debug)]
struct Outage {
    since: Time,
    /// When this node noticed it.
    noticed: Time,
    /// How the leader was lost, if it was.
    loss: Option<String>,
    /// The latest trouble that the driver knew of. It may end shortly before the outage does.
    trouble: Option<String>,
    /// The latest description: the failure, followed by `loss` and `trouble`.
    cause: String,
    /// The cause that was reported, if any.
    told: Option<String>,
    /// No other cause is reported before this time.
    quiet_until: Time,
}

/// The way in which a member fails its clients.
#[derive(Clone, Copy, Debug)]
enum Failure {
    NoLeader,
    /// The driver knows why writes fail.
    WritesFail,
    /// Entries are not committed, and the driver knows no reason.
    Uncommitted,
}

impl Failure {
    const fn as_str(self) -> &'static str {
        match self {
            Self::NoLeader => "no leader",
            Self::WritesFail => "writes fail",
            Self::Uncommitted => "writes fail: entries are not committed",
        }
    }
}

/// The meaning of the reason for a change of leader.
struct Meaning {
    /// The time for which the leader had already failed when the change began.
    unnoticed: Span,
    /// Whether the change counts as an incident.
    is_incident: bool,
    /// [`Kind::Leader`] if this node knows the cause, and otherwise [`Kind::LeaderHeard`].
    kind: Kind,
}

impl Meaning {
    const ORDINARY: Self = Self {
        unnoticed: Span(0),
        is_incident: false,
        kind: Kind::Leader,
    };
    const INCIDENT: Self = Self {
        is_incident: true,
        ..Self::ORDINARY
    };
    const UNKNOWN: Self = Self {
        kind: Kind::LeaderHeard,
        ..Self::ORDINARY
    };

    const fn of(reason: &LeaderChangeReason) -> Self {
        use {LeaderChangeReason as Reason, TransferCause as Cause};
        match *reason {
            Reason::Silence(unnoticed) | Reason::Delayed(unnoticed) => Self {
                unnoticed,
                ..Self::INCIDENT
            },
            // The operator has chosen the priorities. Any other hand-over is due to a disk.
            Reason::Transferred(Cause::HandOver(HandOverReason::Priority)) => Self::ORDINARY,
            Reason::LeaderDown
            | Reason::NoMajority { .. }
            | Reason::Transferred(
                Cause::HandOver(_)
                | Cause::WrongState
                | Cause::MachineHangs
                | Cause::LostMessages
                | Cause::Loading
                | Cause::SlowDisk,
            ) => Self::INCIDENT,
            Reason::LaterTerm(_) | Reason::Transferred(Cause::Unknown) => Self::UNKNOWN,
            Reason::Transferred(Cause::Requested(_) | Cause::StepDown(_) | Cause::Removed)
            | Reason::Campaign
            | Reason::Left => Self::ORDINARY,
        }
    }
}

impl SeenChange {
    /// Returns whether `change` is a later one, or the same one with another new leader.
    fn is_outdated_by(self, change: &LeaderChange) -> bool {
        change.at > self.began || (change.at == self.began && change.to != self.new_leader)
    }
}

impl MembersId {
    const fn of(status: &Status<'_>) -> Self {
        Self {
            cluster: status.identity.cluster,
            configured: status.configured,
        }
    }
}

impl Outage {
    /// Describes the outage again, from the present failure and the `trouble` that the driver knows of.
    fn update_cause(&mut self, failure: Failure, trouble: Option<&str>, now: Time) {
        // While this may be an ordinary election, the loss of the leader explains it, and `trouble` is ignored. That counts once the
        // outage has been known for `LASTING`.
        let may_be_election = self.loss.is_some() && now < self.noticed + LASTING;
        if let Some(trouble) = trouble
            && !may_be_election
        {
            self.trouble = Some(trouble.to_string());
        }

        let failure = failure.as_str();
        self.cause = match (&self.loss, &self.trouble) {
            (None, None) => failure.to_string(),
            (Some(reason), None) | (None, Some(reason)) => format!("{failure}: {reason}"),
            (Some(loss), Some(trouble)) => format!("{failure}: {loss}; {trouble}"),
        };
    }
}

impl Journal {
    /// Begins the journal of a node that starts.
    #[must_use]
    pub fn new(status: &Status<'_>, now: Time) -> Self {
        let text = format!("started in term {}", status.term);
        let started = Note::new(now, Kind::Started, text);
        // A reader needs the members to know whose histories it lacks.
        let members = Note::new(now, Kind::Members, describe_members(status));
        Self {
            notes: Vec::from([started, members]),
            members: MembersId::of(status),
            served_at: now,
            knew_leader: status.leader.is_some(),
            ..Self::default()
        }
    }

    /// Looks at the node. The driver may know more than it: the `reason` of its last change of leader, and the `trouble`
    /// for which it has no leader or its writes fail.
    pub fn observe(
        &mut self,
        status: &Status<'_>,
        now: Time,
        reason: Option<&str>,
        trouble: Option<&str>,
    ) {
        self.observe_leader(status, now, reason);
        self.observe_members(status, now);
        self.observe_disk(status, now);
        self.observe_commits(status, now);
        self.observe_outage(status, now, trouble);
    }

    /// Adds an event that the status does not show. The text must not contain data of clients.
    pub fn note(&mut self, now: Time, kind: Kind, text: impl Into<String>) {
        self.add(Note::new(now, kind, text));
    }

    /// Does the same for events that the driver has already counted.
    pub fn add(&mut self, mut note: Note) {
        let is_other_text = |key: &&SeriesKey| key.kind == note.kind && key.text != note.text;
        if self.series.keys().filter(is_other_text).count() > SERIES_MAX {
            note.text = "further events of this kind".to_string();
        }

        let end = note.at + note.length;
        let key = SeriesKey {
            kind: note.kind,
            text: note.text.clone(),
        };
        if let Some(series) = self.series.get_mut(&key) {
            // A repetition is only counted, until `take` finds its series due.
            series.last = end;
            match &mut series.repeated {
                Some(first) => first.add_repetitions(&note),
                None => series.repeated = Some(note),
            }
        } else {
            // The first event of a series is reported at once.
            let series = Series {
                repeated: None,
                last: end,
                due: end + INTERVAL_MIN,
                interval: INTERVAL_MIN,
            };
            self.series.insert(key, series);
            self.notes.push(note);
        }
    }

    /// Returns the new notes. With `all`, repetitions do not wait for further ones.
    pub fn take(&mut self, now: Time, all: bool) -> Vec<Note> {
        self.series.retain(|key, series| {
            let is_over = now >= series.last + quiet_time(key.kind);
            let is_due = all || is_over || now >= series.due;
            if is_due && let Some(note) = series.repeated.take() {
                // The longer a series lasts, the fewer notes it takes.
                series.interval = series.interval.times(2).min(INTERVAL_MAX);
                series.due = now + series.interval;
                self.notes.push(note);
            }
            !is_over
        });

        self.since_members += self.notes.len();
        core::mem::take(&mut self.notes)
    }

    /// Whether there are notes or repetitions, so that [`Journal::take`] has to be called even if the node is idle.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        !self.notes.is_empty() || self.series.values().any(|series| series.repeated.is_some())
    }

    /// Returns the beginning and the cause of an unplanned change of leader or of a lasting outage, once.
    pub const fn take_incident(&mut self) -> Option<(Time, String)> {
        self.incident.take()
    }

    /// Notes a new change of leader, and the first leader after the start. `reason` replaces the node's own explanation. The
    /// status keeps showing the latest change, so `self.change` tells whether it is new.
    fn observe_leader(&mut self, status: &Status<'_>, now: Time, reason: Option<&str>) {
        if let Some(change) = status.leader_change
            && self.change.is_none_or(|seen| seen.is_outdated_by(change))
        {
            let reason = match reason {
                Some(reason) => reason.to_string(),
                None => change.explain(status.identity.member.node),
            };
            self.leader_changed(change, reason, now);
        }

        if let Some(leader) = status.leader
            && !self.knew_leader
        {
            self.knew_leader = true;
            // The note of a change already names the leader.
            if self.change.is_none() {
                let text = format!(
                    "node {}, term {}: the first that a node knew after its start",
                    leader.node, status.term
                );
                self.notes.push(Note::new(now, Kind::LeaderHeard, text));
            }
        }
    }

    /// Notes the members if they have changed, or if the last note about them is old.
    fn observe_members(&mut self, status: &Status<'_>, now: Time) {
        let members = MembersId::of(status);
        if members != self.members || self.since_members >= MEMBERS_AGAIN_AFTER {
            self.members = members;
            self.since_members = 0;
            self.note(now, Kind::Members, describe_members(status));
        }
    }

    /// Notes the health of the disk if it has changed.
    fn observe_disk(&mut self, status: &Status<'_>, now: Time) {
        if status.disk != self.disk {
            self.disk = status.disk;
            let text = format!("its disk is {}", status.disk.as_str());
            self.note(now, Kind::Disk, text);
        }
    }

    /// Tracks since when entries of the current term have waited while nothing was committed.
    fn observe_commits(&mut self, status: &Status<'_>, now: Time) {
        let commit_index = status.commit_index;
        let entries_wait = status.last.index > commit_index && status.last.term == status.term;
        self.uncommitted = match self.uncommitted {
            _ if !entries_wait => None,
            Some(wait) if wait.commit_index == commit_index => Some(wait),
            // A busy node always has uncommitted entries, so each commit restarts the wait.
            Some(_) | None => Some(CommitWait {
                commit_index,
                since: now,
            }),
        };
    }

    /// Begins or continues an outage if the node fails its clients now, and otherwise ends it.
    fn observe_outage(&mut self, status: &Status<'_>, now: Time, trouble: Option<&str>) {
        let waits_since = self.uncommitted.map(|wait| wait.since);
        let stuck_since = waits_since.filter(|since| now >= *since + LASTING);

        if !status.configuration.contains(status.identity.member) {
            // A node that is no member has no clients to fail.
            self.recover(now);
        } else if status.leader.is_none() {
            self.go_on_failing(Failure::NoLeader, now, trouble, now);
        } else if trouble.is_some() {
            let since = stuck_since.unwrap_or(now);
            self.go_on_failing(Failure::WritesFail, since, trouble, now);
        } else if let Some(since) = stuck_since {
            self.go_on_failing(Failure::Uncommitted, since, trouble, now);
        } else {
            self.recover(now);
        }
    }

    /// Records a change of leader: as a note once the new leader is known, as an incident if it is unplanned, and as an outage
    /// in any case. This is called for the loss of the leader, and again when its successor is known.
    fn leader_changed(&mut self, change: &LeaderChange, reason: String, now: Time) {
        self.change = Some(SeenChange {
            began: change.at,
            new_leader: change.to,
        });
        let meaning = Meaning::of(&change.reason);
        let since = Time(change.at.0.saturating_sub(meaning.unnoticed.0));

        if let Some(to) = change.to {
            let text = format!(
                "node {} to node {to}, term {}: {reason}",
                change.from, change.term
            );
            self.notes.push(Note::new(now, meaning.kind, text));
        }
        if meaning.is_incident {
            self.note_incident(since, &reason);
        }

        // An outage that has begun earlier keeps its cause, and its first loss of a leader.
        let begins_outage = self.outage.is_none();
        let outage = self.outage_since(since, now);
        if begins_outage {
            outage.cause = format!("{}: {reason}", Failure::NoLeader.as_str());
        }
        outage.loss.get_or_insert(reason);
    }

    /// Keeps an incident for the driver, unless an earlier one still waits.
    fn note_incident(&mut self, since: Time, cause: &str) {
        if self.incident.is_none() {
            self.incident = Some((since, cause.to_string()));
        }
    }

    /// Returns the present outage. If there is none, it begins one at `since`, whose cause the caller has to set.
    fn outage_since(&mut self, since: Time, noticed: Time) -> &mut Outage {
        // Outages do not overlap, and none begins before the start.
        let since = since.max(self.served_at);
        self.outage.get_or_insert(Outage {
            since,
            noticed,
            loss: None,
            trouble: None,
            cause: String::new(),
            told: None,
            quiet_until: since + LASTING,
        })
    }

    /// Reports an outage once it lasts, so that it is known even if the process is killed, and again with each new cause.
    /// `since` is its beginning, unless one is under way already.
    fn go_on_failing(&mut self, failure: Failure, since: Time, trouble: Option<&str>, now: Time) {
        let is_start = match failure {
            // Each node starts without a leader, which is no incident.
            Failure::NoLeader => self.change.is_none(),
            Failure::WritesFail | Failure::Uncommitted => false,
        };
        let outage = self.outage_since(since, now);
        outage.update_cause(failure, trouble, now);
        let is_told = outage.told.as_ref() == Some(&outage.cause);
        if is_told || now < outage.quiet_until {
            return;
        }

        let is_first_report = outage.told.is_none();
        let began = outage.since;
        let cause = outage.cause.clone();
        outage.told = Some(cause.clone());
        // The pause grows with the outage, so that a cause that keeps changing does not flood the history.
        let half_of_outage = Span((now - began).0 / 2);
        outage.quiet_until = now + half_of_outage.min(INTERVAL_MAX);

        if is_first_report && !is_start {
            self.note_incident(began, &cause);
        }
        self.notes.push(Note::new(began, Kind::Outage, cause));
    }

    /// Ends the outage, if there is one, and notes its period.
    fn recover(&mut self, now: Time) {
        let Some(outage) = self.outage.take() else {
            return;
        };
        self.served_at = now;

        let recovered = |text| Note {
            length: now - outage.since,
            ..Note::new(outage.since, Kind::Recovered, text)
        };
        if let Some(told) = outage.told {
            // The cause shortly before the end may only describe the recovery.
            self.notes.push(recovered(told));
        } else if outage.loss.is_some() || self.change.is_some() {
            // Short outages may come in series. Those before the first change of leader, as at each start, get no note.
            self.add(recovered(outage.cause));
        }
    }
}

/// Returns the time without a repetition that ends a series of this kind.
const fn quiet_time(kind: Kind) -> Span {
    if matches!(kind, Kind::Failed | Kind::Recovered) {
        QUIET_AFTER_FAILURES
    } else {
        QUIET_AFTER_OTHERS
    }
}

/// Returns the text of a note about the members. It is the same at all nodes that have the same configuration.
fn describe_members(status: &Status<'_>) -> String {
    let configuration = status.configuration;
    if configuration.voters.is_empty() {
        return "a node knows no members".to_string();
    }
    let cluster = status.identity.cluster.to_string();
    let entry = status.configured;
    format!("cluster {cluster:.8} has {configuration} since entry {entry}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::Term;

    /// A leader gave way because its state machine hung or its messages were lost. No recording of that was saved.
    #[test]
    fn a_transfer_is_an_incident_unless_an_operator_wanted_it() {
        for (cause, is_incident) in [
            (TransferCause::MachineHangs, true),
            (TransferCause::LostMessages, true),
            (TransferCause::SlowDisk, true),
            (TransferCause::WrongState, true),
            (TransferCause::Requested(NodeId(1)), false),
            (TransferCause::HandOver(HandOverReason::Priority), false),
        ] {
            let change = LeaderChange {
                at: Time(1),
                from: NodeId(1),
                to: Some(NodeId(2)),
                term: Term(2),
                reason: LeaderChangeReason::Transferred(cause),
            };
            let mut journal = Journal::default();
            journal.leader_changed(&change, String::new(), Time(2));
            assert_eq!(journal.take_incident().is_some(), is_incident, "{cause:?}");
        }
    }
}
