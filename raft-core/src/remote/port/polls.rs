//! The polls of clients for events and members, which wait at the port until there is news.
//!
//! A roster is a node's list of the members, and is *current* if the node has contact with a leader. The backend is the driver's access
//! to the replicas. The group is `None` on a server. A *gap* means that the node lacks the events after the position of a poll.
//!
//! Invariant: events are read only when their connection has room for them, so a slow client has no queue here. A poll without
//! room waits for it, and is never told that there is no news.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Shared;
use super::connection::{Connection, Stage};
use super::interface::{Absence, Backend};
use super::replies::Turn;
use super::work::{Content, Response};
use crate::remote::format::calls::{MemberList, WAIT_MAX, encode, encode_events};
use crate::remote::format::messages::Answer;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::remote::timers::Timers;
use crate::replica::{Batch, EventLog, Filter, Position, WatchRefusal};
use crate::{ClusterId, GroupId, Span, Time};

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
    /// The events after a position that a filter selects.
    Events(Position, Filter),
    /// A roster with another checksum.
    Roster(u32),
}

/// A request that waits for news.
#[derive(Debug)]
pub(super) struct Poll {
    pub(super) link: LinkId,
    pub(super) id: u64,
    pub(super) group: Option<GroupId>,
    wanted: Wanted,
    /// When it is answered even without news.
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
    /// Park the poll until there may be news, or until it is due.
    Wait,
    /// Find out whether the cluster has reached the position.
    Check,
}

/// The replicas that the port follows.
#[derive(Debug, Default)]
pub(super) struct Topics {
    all: BTreeMap<Option<GroupId>, Topic>,
    /// One timer for each topic, at its `look_at`.
    timers: Timers<Option<GroupId>>,
}

/// The polls for one replica.
#[derive(Debug)]
pub(super) struct Topic {
    /// The backend's last answer: `Ok(None)` while the replica does not know its roster yet.
    pub(super) roster: Result<Option<MemberList>, Absence>,
    /// The checksum of the roster's encoding.
    checksum: u32,
    /// Polls without news, oldest first.
    parked: Vec<Poll>,
    /// When to look at them again.
    look_at: Time,
    /// When a poll or a request last needed it.
    used: Time,
    /// Shared with all its polls, parked or not, so its count of references tells whether it has any.
    interest: Arc<()>,
}

impl Poll {
    /// Creates a poll that is due after about `wait`, at most [`WAIT_MAX`].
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
        // The end is rounded down to a multiple of `step`, which is a power of two between an eighth and a quarter of the wait.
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

    /// Returns the memory that counts for this poll.
    pub(super) const fn bytes(&self) -> usize {
        match &self.wanted {
            Wanted::Events(_, Filter::Key(key) | Filter::Prefix(key)) => POLL_BYTES + key.len(),
            Wanted::Roster(_) => POLL_BYTES,
        }
    }

    /// Decides whether the poll gets an answer now. A poll for events that waits on advances past those that its filter leaves out.
    fn step(&mut self, topic: &Topic, now: Time, backend: &impl Backend) -> Step {
        let is_over = self.due <= now;
        let roster = match &topic.roster {
            Ok(Some(roster)) => roster,
            Ok(None) if is_over => return Step::Answer(events(&Err(WatchRefusal::CutOff))),
            Ok(None) => return Step::Wait,
            Err(absence) => {
                let refusal = Answer::Failed(absence.failure(), absence.to_string());
                return Step::Answer(self.progress_or(refusal));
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
        let batch = match read.flatten() {
            Ok(batch) => batch,
            Err(refusal) => return Step::Answer(self.progress_or(events(&Err(refusal)))),
        };

        // The position lies after this node's log. Either the node lags, or the cluster has lost the position.
        if is_ahead && !self.is_checked {
            return Step::Check;
        }
        // A node without a leader keeps no poll: news may never reach it.
        let has_news = !batch.events.is_empty() || batch.has_more;
        if has_news || is_over || !roster.is_current {
            return Step::Answer(events(&Ok(batch)));
        }
        if *after != batch.end {
            *after = batch.end;
            self.has_advanced = true;
        }
        Step::Wait
    }

    /// Returns an empty batch with the poll's new position if it has advanced, and otherwise the refusal. Another server may not have the
    /// events that this one has passed, so the client learns its progress first. Its next poll gets the refusal.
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
        // These may pass, and another server may serve the poll.
        Err(why @ (WatchRefusal::CutOff | WatchRefusal::WrongState)) => {
            Answer::Failed(Failure::NotDone, why.to_string())
        }
        // A server with a later program may emit events.
        Err(why @ WatchRefusal::NoEvents) => Answer::Failed(Failure::NotHere, why.to_string()),
        // A gap is a reply, because the client needs its positions.
        Ok(_) | Err(WatchRefusal::Behind { .. } | WatchRefusal::OtherCluster { .. }) => {
            Answer::reply(encode_events(batch), Failure::Refused)
        }
    }
}

impl Topic {
    /// Takes the backend's latest answer about the roster. If it has changed, all parked polls become due.
    fn update(&mut self, roster: Result<Option<MemberList>, Absence>, now: Time) {
        if roster == self.roster {
            return;
        }
        if let Ok(Some(roster)) = &roster {
            self.checksum = crc32fast::hash(&encode(roster, &[]));
        }
        self.roster = roster;
        // Subscribers learn their progress now: a new member has no events before its snapshot, and this one may go.
        for poll in &mut self.parked {
            poll.due = now;
        }
    }
}

impl Topics {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.timers.next_deadline()
    }

    /// Lets the next drain look at the polls of a replica, whose events or roster may have changed.
    pub(super) fn changed(&mut self, group: Option<GroupId>) {
        self.look_by(group, Time(0));
    }

    /// Drops the parked polls of a connection.
    pub(super) fn forget(&mut self, link: LinkId) {
        for topic in self.all.values_mut() {
            topic.parked.retain(|poll| poll.link != link);
        }
    }

    /// Keeps a poll without news until its replica changes, or until it is due.
    fn park(&mut self, poll: Poll) {
        self.look_by(poll.group, poll.due);
        if let Some(topic) = self.all.get_mut(&poll.group) {
            topic.parked.push(poll);
        }
    }

    /// Moves the next look at the polls of a replica forward to `due`, unless it is that early already or the replica is not followed.
    fn look_by(&mut self, group: Option<GroupId>, due: Time) {
        if let Some(topic) = self.all.get_mut(&group)
            && due < topic.look_at
        {
            self.timers.remove(topic.look_at, group);
            self.timers.insert(due, group);
            topic.look_at = due;
        }
    }
}

impl Shared {
    /// Returns the state of a replica, and follows it for some time.
    pub(super) fn topic(&mut self, group: Option<GroupId>, backend: &mut impl Backend) -> &Topic {
        let now = self.now;
        let topic = self.topics.all.entry(group).or_insert_with(|| {
            self.topics.timers.insert(now, group);
            Topic {
                // It counts as absent until the backend is asked below.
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
    /// Runs at each drain, which passes the polls to `resume_poll`.
    pub(super) fn take_due_polls(&mut self, backend: &mut impl Backend) -> Vec<Poll> {
        let mut polls = Vec::new();
        while let Some(group) = self.topics.timers.pop_due(self.now)
            && let Some(topic) = self.topics.all.get_mut(&group)
        {
            let has_polls = Arc::strong_count(&topic.interest) > 1;
            // An absent replica is asked for again at each use, so there is no reason to keep its topic.
            let may_drop = topic.roster.is_err() || topic.used + LINGER <= self.now;
            if !has_polls && may_drop {
                self.topics.all.remove(&group);
                backend.release(group);
                continue;
            }

            topic.update(backend.roster(group), self.now);
            polls.append(&mut topic.parked);
            // A poll that is parked again moves this look forward to its own time.
            topic.look_at = self.now + LINGER;
            self.topics.timers.insert(topic.look_at, group);
        }
        polls
    }
}

impl Connection {
    /// Looks at a poll that is new or may have news, as soon as it is its turn. Drops it if the client has been refused.
    pub(super) fn resume_poll(
        &mut self,
        mut poll: Poll,
        shared: &mut Shared,
        backend: &mut impl Backend,
    ) {
        if self.stage != Stage::Client {
            return;
        }
        if poll.interest.is_none() {
            let topic = shared.topic(poll.group, backend);
            poll.interest = Some(Arc::clone(&topic.interest));
        }

        // A poll overtakes no query or poll that waits for room in the output.
        let is_first = self.turns.is_empty();
        if is_first && self.has_room(shared) && self.output.len() <= POLL_OUTPUT_MAX {
            self.look(poll, shared, backend);
        } else {
            self.turns.push_back(Turn::Poll(poll));
        }
    }

    /// Looks at a poll for which the output has room: answers it, parks it if it has no news, or begins to check its position.
    pub(super) fn look(&mut self, mut poll: Poll, shared: &mut Shared, backend: &mut impl Backend) {
        let now = shared.now;
        let topic = shared.topic(poll.group, backend);
        match poll.step(topic, now, backend) {
            Step::Answer(answer) => {
                self.bind_to_roster(&poll, topic);
                self.end_poll(&poll, &answer);
                self.count(shared);
            }
            Step::Wait => shared.topics.park(poll),
            Step::Check => self.begin_check(poll, shared),
        }
    }

    /// Continues with a poll whose position lay after the events of this node. `response` has the present position of the cluster. The
    /// poll ends if that request has failed or the cluster has not reached the poll's position. Otherwise this node only lags.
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

    /// Binds a connection without a cluster to that of the roster with which a server answers this poll. The client checks that
    /// cluster and then relies on it, so its later requests must reach no other one.
    fn bind_to_roster(&mut self, poll: &Poll, topic: &Topic) {
        if let Wanted::Roster(_) = poll.wanted
            && poll.group.is_none()
            && self.cluster == ClusterId::NONE
            && let Ok(Some(roster)) = &topic.roster
        {
            self.cluster = roster.cluster;
        }
    }

    /// Sends the answer to a poll, and releases its memory.
    fn end_poll(&mut self, poll: &Poll, answer: &Answer) {
        self.poll_bytes -= poll.bytes();
        self.answer(poll.id, answer);
    }
}
