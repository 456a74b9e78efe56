//! The polls of clients for events and members, which wait at the port until there is news.
//!
//! Invariant: events are read only when their connection has room for them, so a slow client has no queue here. A poll without
//! room waits for it, and is never told that there is no news.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Shared;
use super::connection::{Connection, Stage};
use super::interface::{Absence, Backend};
use super::replies::Turn;
use super::work::{Content, Response};
use crate::remote::format::calls::{Roster, WAIT_MAX, encode, encode_events};
use crate::remote::format::messages::Answer;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::{Batch, EventLog, Filter, Position, WatchRefusal};
use crate::{GroupId, Span, Time};

/// The memory that counts for a poll besides its filter.
const POLL_BYTES: usize = 256;
/// The size of a batch for a subscriber.
const BATCH_BYTES: usize = 1 << 20;
/// The output from which polls wait. Their events stay in the log, so more would only take memory. The throughput is no limit
/// here: the buffers of a socket take many megabytes for a client that never reads.
pub(super) const POLL_OUTPUT_MAX: usize = 2 * BATCH_BYTES;
/// The time for which the port follows a replica after its last poll. The next one usually comes at once.
const LINGER: Span = Span::from_millis(2_000);

/// The subject of a poll.
#[derive(Debug)]
pub(super) enum Wanted {
    Events(Position, Filter),
    /// A roster with another checksum.
    Roster(u32),
}

#[derive(Debug)]
pub(super) struct Poll {
    pub(super) link: LinkId,
    pub(super) id: u64,
    pub(super) group: Option<GroupId>,
    wanted: Wanted,
    due: Time,
    /// Whether its position has passed events that the filter leaves out.
    has_advanced: bool,
    /// Whether the cluster is known to have reached its position.
    is_checked: bool,
    /// Keeps its replica followed while it waits for room or for a check.
    interest: Option<Arc<()>>,
}

/// The result of a look at a poll.
enum Step {
    Answer(Answer),
    Wait,
    /// Find out whether the cluster has reached the position.
    Check,
}

/// The replicas that the port follows.
#[derive(Debug, Default)]
pub(super) struct Topics {
    all: BTreeMap<Option<GroupId>, Topic>,
    timers: BTreeSet<(Time, Option<GroupId>)>,
}

/// The polls for one replica.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) roster: Result<Option<Roster>, Absence>,
    /// The checksum of the roster's encoding.
    checksum: u32,
    /// Polls without news, oldest first.
    parked: Vec<Poll>,
    /// When to look at them again.
    look_at: Time,
    used: Time,
    /// Shared with all its polls, parked or not.
    interest: Arc<()>,
}

impl Poll {
    pub(super) fn new(
        link: LinkId,
        id: u64,
        group: Option<GroupId>,
        wanted: Wanted,
        wait: Span,
        now: Time,
    ) -> Self {
        // Polls end together, and up to a quarter early, so that all are looked at only a few times in one wait.
        let wait = wait.min(WAIT_MAX);
        let end = (now + wait).0;
        let step = (wait.0 / 8).next_power_of_two();
        Self {
            link,
            id,
            group,
            wanted,
            due: Time(end - end % step),
            has_advanced: false,
            is_checked: false,
            interest: None,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        match &self.wanted {
            Wanted::Events(_, Filter::Key(key) | Filter::Prefix(key)) => POLL_BYTES + key.len(),
            Wanted::Roster(_) => POLL_BYTES,
        }
    }

    fn step(&mut self, topic: &Topic, now: Time, backend: &impl Backend) -> Step {
        let is_over = self.due <= now;
        let roster = match &topic.roster {
            Ok(Some(roster)) => roster,
            Ok(None) if !is_over => return Step::Wait,
            Ok(None) => return Step::Answer(events(&Err(WatchRefusal::CutOff))),
            Err(absence) => {
                return Step::Answer(
                    self.progress_or(Answer::Failed(absence.failure(), absence.to_string())),
                );
            }
        };
        let (after, filter) = match &mut self.wanted {
            Wanted::Roster(known) if *known == topic.checksum && !is_over => return Step::Wait,
            Wanted::Roster(_) => {
                return Step::Answer(Answer::reply(encode(roster, &[]), Failure::Refused));
            }
            Wanted::Events(after, filter) => (after, filter),
        };
        let mut is_ahead = false;
        let read = backend.with_events(self.group, |log: &EventLog| {
            is_ahead = log.ends_before(*after);
            log.read(*after, filter, BATCH_BYTES, roster.is_current)
        });
        match read.flatten() {
            Ok(_) if is_ahead && !self.is_checked => Step::Check,
            Ok(batch)
                if batch.events.is_empty() && !batch.has_more && !is_over && roster.is_current =>
            {
                self.has_advanced |= core::mem::replace(after, batch.end) != batch.end;
                Step::Wait
            }
            batch @ Ok(_) => Step::Answer(events(&batch)),
            refusal @ Err(_) => Step::Answer(self.progress_or(events(&refusal))),
        }
    }

    /// Another server may not have the events that this one has passed, so the client learns of them before a refusal.
    fn progress_or(&self, refusal: Answer) -> Answer {
        match self.wanted {
            Wanted::Events(end, _) if self.has_advanced => events(&Ok(Batch {
                events: Vec::new(),
                end,
                has_more: false,
            })),
            Wanted::Events(..) | Wanted::Roster(_) => refusal,
        }
    }
}

/// Returns the answer to a poll for events.
fn events(batch: &Result<Batch, WatchRefusal>) -> Answer {
    match batch {
        Err(why @ (WatchRefusal::CutOff | WatchRefusal::WrongState)) => {
            Answer::Failed(Failure::NotDone, why.to_string())
        }
        // A server with a later program may emit events.
        Err(why @ WatchRefusal::NoEvents) => Answer::Failed(Failure::NotHere, why.to_string()),
        Ok(_) | Err(WatchRefusal::Behind { .. } | WatchRefusal::OtherCluster { .. }) => {
            Answer::reply(encode_events(batch), Failure::Refused)
        }
    }
}

impl Topic {
    fn update(&mut self, roster: Result<Option<Roster>, Absence>, now: Time) {
        if roster == self.roster {
            return;
        }
        if let Ok(Some(roster)) = &roster {
            self.checksum = crc32fast::hash(&encode(roster, &[]));
        }
        self.roster = roster;
        // Subscribers learn their progress now: a new member has no events before its snapshot, and this one may go.
        self.parked.iter_mut().for_each(|poll| poll.due = now);
    }
}

impl Topics {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub(super) fn changed(&mut self, group: Option<GroupId>) {
        self.look_by(group, Time(0));
    }

    /// Drops the polls of a connection.
    pub(super) fn forget(&mut self, link: LinkId) {
        for topic in self.all.values_mut() {
            topic.parked.retain(|poll| poll.link != link);
        }
    }

    fn park(&mut self, poll: Poll) {
        self.look_by(poll.group, poll.due);
        if let Some(topic) = self.all.get_mut(&poll.group) {
            topic.parked.push(poll);
        }
    }

    fn look_by(&mut self, group: Option<GroupId>, due: Time) {
        if let Some(topic) = self.all.get_mut(&group).filter(|topic| due < topic.look_at) {
            self.timers.remove(&(topic.look_at, group));
            self.timers.insert((due, group));
            topic.look_at = due;
        }
    }
}

impl Shared {
    /// Returns the state of a replica, and follows it for some time.
    pub(super) fn topic(&mut self, group: Option<GroupId>, backend: &mut impl Backend) -> &Topic {
        let now = self.now;
        let topic = self.topics.all.entry(group).or_insert_with(|| {
            self.topics.timers.insert((now, group));
            Topic {
                roster: Err(Absence::Stopping),
                checksum: 0,
                parked: Vec::new(),
                look_at: now,
                used: now,
                interest: Arc::default(),
            }
        });
        // Nothing reports the change when an absent replica appears.
        if topic.roster.is_err() {
            topic.update(backend.roster(group), now);
        }
        topic.used = now;
        topic
    }

    /// Removes the polls that may have an answer now, and stops following replicas without any.
    pub(super) fn take_due_polls(&mut self, backend: &mut impl Backend) -> Vec<Poll> {
        let mut polls = Vec::new();
        while self
            .topics
            .next_deadline()
            .is_some_and(|due| due <= self.now)
            && let Some((_, group)) = self.topics.timers.pop_first()
            && let Some(topic) = self.topics.all.get_mut(&group)
        {
            let has_polls = Arc::strong_count(&topic.interest) > 1;
            if !has_polls && (topic.roster.is_err() || topic.used + LINGER <= self.now) {
                self.topics.all.remove(&group);
                backend.release(group);
                continue;
            }
            topic.update(backend.roster(group), self.now);
            polls.append(&mut topic.parked);
            topic.look_at = self.now + LINGER;
            self.topics.timers.insert((topic.look_at, group));
        }
        polls
    }
}

impl Connection {
    /// Looks at a poll that is new or may have news, as soon as it is its turn.
    pub(super) fn resume_poll(
        &mut self,
        mut poll: Poll,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) {
        if self.stage != Stage::Client {
            return;
        }
        poll.interest
            .get_or_insert_with(|| Arc::clone(&shared.topic(poll.group, backend).interest));
        if self.turns.is_empty() && self.has_room(shared) && self.output.len() <= POLL_OUTPUT_MAX {
            self.look(poll, shared, backend);
        } else {
            self.turns.push_back(Turn::Poll(poll));
        }
    }

    /// Answers a poll, for which the output has room, unless it has no news.
    pub(super) fn look(&mut self, mut poll: Poll, shared: &mut Shared, backend: &mut impl Backend) {
        let now = shared.now;
        match poll.step(shared.topic(poll.group, backend), now, backend) {
            Step::Answer(answer) => {
                self.end_poll(&poll, &answer);
                self.count(shared);
            }
            Step::Wait => shared.topics.park(poll),
            Step::Check => self.begin_check(poll, shared),
        }
    }

    /// Continues with a poll whose position lay after the events of this node.
    pub(super) fn end_check(&mut self, mut poll: Poll, response: Response) {
        let (Content::Position(present), Wanted::Events(after, _)) = (&response.0, &poll.wanted)
        else {
            return self.end_poll(&poll, &response.into_answer());
        };
        if let Err(gap) = after.check_reached(*present) {
            return self.end_poll(&poll, &events(&Err(gap)));
        }
        poll.is_checked = true;
        self.turns.push_back(Turn::Poll(poll));
    }

    fn end_poll(&mut self, poll: &Poll, answer: &Answer) {
        self.poll_bytes -= poll.bytes();
        self.answer(poll.id, answer);
    }
}
