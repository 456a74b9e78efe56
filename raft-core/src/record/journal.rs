//! Finds the notable events of a node in its status, and merges repetitions.
//!
//! Invariant: the first of equal events is reported at once. Repetitions follow as one note, less and less often.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::history::{Kind, Note};
use crate::types::{ClusterId, EntryId, Index, NodeId, Span, Time};
use crate::{DiskHealth, HandOverReason, LeaderChange, LeaderChangeReason, Status, TransferCause};

const SECOND: Span = Span::from_millis(1_000);
/// The longest time for which repetitions are only counted.
const INTERVAL_MAX: Span = Span::from_millis(600_000);
/// The time without a repetition that ends a series: of failed requests and outages, whose periods matter, and of other events.
const QUIET: [Span; 2] = [Span::from_millis(2_000), Span::from_millis(60_000)];
/// The maximum number of series of one kind. Its further texts form one.
const SERIES_MAX: usize = 32;
/// The number of notes after which the members are noted again. A driver drops its oldest notes, and with them the start.
const MEMBERS_AGAIN_AFTER: usize = 1_000;

/// Produces the [`Note`]s of one node. A driver calls [`Journal::observe`] after each [`Action::Observed`](crate::Action) and a
/// few times a second, adds what only it knows, and stores what [`Journal::take`] returns.
#[derive(Debug, Default)]
pub struct Journal {
    notes: Vec<Note>,
    series: BTreeMap<(Kind, String), Series>,
    /// The latest change of leader: when it began, and its new leader.
    change: Option<(Time, Option<NodeId>)>,
    knew_leader: bool,
    members: (ClusterId, EntryId),
    /// The number of notes that were taken since the last one about the members.
    since_members: usize,
    disk: DiskHealth,
    /// The commit index, and since when later entries wait for it to grow.
    uncommitted: Option<(Index, Time)>,
    outage: Option<Outage>,
    /// The start, or the end of the last outage.
    served_at: Time,
    incident: Option<(Time, String)>,
}

/// An event that was reported, and its repetitions that were not.
#[derive(Debug)]
struct Series {
    repeated: Option<Note>,
    last: Time,
    due: Time,
    interval: Span,
}

#[derive(Debug)]
struct Outage {
    since: Time,
    /// When this node noticed it.
    noticed: Time,
    /// How the leader was lost, if it was.
    loss: Option<String>,
    /// The latest trouble that the driver knew of. It may end shortly before the outage does.
    trouble: Option<String>,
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

fn describe_members(status: &Status<'_>) -> String {
    let configuration = status.configuration;
    if configuration.voters.is_empty() {
        return "a node knows no members".to_string();
    }
    let cluster = status.identity.cluster.to_string();
    let entry = status.configured;
    format!("cluster {cluster:.8} has {configuration} since entry {entry}")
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
            members: (status.identity.cluster, status.configured),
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
        let own = status.identity.member;
        let is_news = |change: &&LeaderChange| {
            self.change
                .is_none_or(|(at, to)| change.at > at || change.at == at && change.to != to)
        };
        if let Some(change) = status.leader_change.filter(is_news) {
            let reason = reason.map_or_else(|| change.explain(own.node), str::to_string);
            self.leader_changed(change, reason, now);
        }
        if let Some(leader) = status.leader
            && !core::mem::replace(&mut self.knew_leader, true)
            && self.change.is_none()
        {
            let text = format!(
                "node {}, term {}: the first that a node knew after its start",
                leader.node, status.term
            );
            self.notes.push(Note::new(now, Kind::LeaderHeard, text));
        }
        let members = (status.identity.cluster, status.configured);
        if core::mem::replace(&mut self.members, members) != members
            || self.since_members >= MEMBERS_AGAIN_AFTER
        {
            self.since_members = 0;
            self.note(now, Kind::Members, describe_members(status));
        }
        if core::mem::replace(&mut self.disk, status.disk) != status.disk {
            let text = format!("its disk is {}", status.disk.as_str());
            self.note(now, Kind::Disk, text);
        }
        let waits = status.last.index > status.commit_index && status.last.term == status.term;
        let commit = status.commit_index;
        let before = self.uncommitted.filter(|(index, _)| *index == commit);
        self.uncommitted = waits.then(|| before.unwrap_or((commit, now)));
        let waits_since = self.uncommitted.map(|(_, since)| since);
        let stuck = waits_since.filter(|since| now >= *since + SECOND);
        let failure = if !status.configuration.contains(own) {
            // It has no clients to fail.
            None
        } else if status.leader.is_none() {
            Some((Failure::NoLeader, now))
        } else if trouble.is_some() {
            Some((Failure::WritesFail, stuck.unwrap_or(now)))
        } else {
            stuck.map(|since| (Failure::Uncommitted, since))
        };
        match failure {
            Some((failure, since)) => self.go_on_failing(failure, since, trouble, now),
            None => self.recover(now),
        }
    }

    fn leader_changed(&mut self, change: &LeaderChange, reason: String, now: Time) {
        use {LeaderChangeReason as Reason, TransferCause as Cause};
        self.change = Some((change.at, change.to));
        let (unnoticed, is_unplanned, kind) = match change.reason {
            Reason::Silence(span) | Reason::Delayed(span) => (span, true, Kind::Leader),
            Reason::Transferred(Cause::HandOver(why)) => {
                (Span(0), why != HandOverReason::Priority, Kind::Leader)
            }
            Reason::LeaderDown
            | Reason::NoMajority { .. }
            | Reason::Transferred(Cause::WrongState) => (Span(0), true, Kind::Leader),
            Reason::LaterTerm(_) | Reason::Transferred(Cause::Unknown) => {
                (Span(0), false, Kind::LeaderHeard)
            }
            Reason::Transferred(_) | Reason::Campaign | Reason::Left => {
                (Span(0), false, Kind::Leader)
            }
        };
        let since = Time(change.at.0.saturating_sub(unnoticed.0));
        if let Some(to) = change.to {
            let (from, term) = (change.from, change.term);
            let text = format!("node {from} to node {to}, term {term}: {reason}");
            self.notes.push(Note::new(now, kind, text));
        }
        if is_unplanned {
            self.incident.get_or_insert_with(|| (since, reason.clone()));
        }
        let outage = self.outage_since(since, now);
        if outage.loss.is_none() && outage.cause.is_empty() {
            outage.cause = format!("no leader: {reason}");
        }
        outage.loss.get_or_insert(reason);
    }

    fn outage_since(&mut self, since: Time, noticed: Time) -> &mut Outage {
        let since = since.max(self.served_at);
        self.outage.get_or_insert(Outage {
            since,
            noticed,
            loss: None,
            trouble: None,
            cause: String::new(),
            told: None,
            quiet_until: since + SECOND,
        })
    }

    /// Reports an outage once it lasts, so that it is known even if the process is killed, and again with each new cause.
    fn go_on_failing(&mut self, failure: Failure, since: Time, trouble: Option<&str>, now: Time) {
        let is_start = match failure {
            // Each node starts without a leader, which is no incident.
            Failure::NoLeader => self.change.is_none(),
            Failure::WritesFail | Failure::Uncommitted => false,
        };
        let state = failure.as_str();
        let outage = self.outage_since(since, now);
        // During an election, the driver has nothing to add to the loss of the leader.
        let trouble = trouble.filter(|_| outage.loss.is_none() || now >= outage.noticed + SECOND);
        outage.trouble = trouble.map(str::to_string).or(outage.trouble.take());
        let reasons = outage.loss.iter().chain(&outage.trouble);
        let reasons: Vec<&str> = reasons.map(String::as_str).collect();
        outage.cause = if reasons.is_empty() {
            state.to_string()
        } else {
            format!("{state}: {}", reasons.join("; "))
        };
        if now < outage.quiet_until || outage.told.as_ref() == Some(&outage.cause) {
            return;
        }
        let is_first = outage.told.is_none();
        let since = outage.since;
        let cause = outage.cause.clone();
        let pause = Span((now - since).0 / 2).min(INTERVAL_MAX);
        outage.told = Some(cause.clone());
        outage.quiet_until = now + pause;
        if is_first && !is_start {
            self.incident.get_or_insert_with(|| (since, cause.clone()));
        }
        self.notes.push(Note::new(since, Kind::Outage, cause));
    }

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
            self.add(recovered(outage.cause));
        }
    }

    /// Adds an event that the status does not show. The text must not contain data of clients.
    pub fn note(&mut self, now: Time, kind: Kind, text: impl Into<String>) {
        self.add(Note::new(now, kind, text));
    }

    /// Does the same for events that the driver has already counted.
    pub fn add(&mut self, mut note: Note) {
        let end = note.at + note.length;
        let others = |(kind, text): &&(Kind, String)| *kind == note.kind && *text != note.text;
        if self.series.keys().filter(others).count() > SERIES_MAX {
            note.text = "further events of this kind".to_string();
        }
        let key = (note.kind, note.text.clone());
        let Some(series) = self.series.get_mut(&key) else {
            let series = Series {
                repeated: None,
                last: end,
                due: end + SECOND,
                interval: SECOND,
            };
            self.series.insert(key, series);
            return self.notes.push(note);
        };
        series.last = end;
        match &mut series.repeated {
            Some(first) => first.add_repetitions(&note),
            None => series.repeated = Some(note),
        }
    }

    /// Returns the new notes. With `all`, repetitions do not wait for further ones.
    pub fn take(&mut self, now: Time, all: bool) -> Vec<Note> {
        self.series.retain(|(kind, _), series| {
            let quiet = QUIET[usize::from(!matches!(kind, Kind::Failed | Kind::Recovered))];
            let is_over = now >= series.last + quiet;
            let is_due = all || is_over || now >= series.due;
            if let Some(note) = series.repeated.take_if(|_| is_due) {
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
}
