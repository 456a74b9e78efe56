//! A follower with a real log lane on a disk that fills up.

use raft_core::wal::{LaneEvent, LogLane, LogTask, Wal, WalOptions};
use raft_core::{
    Action, Body, Bytes, ClusterId, Configuration, DiskHealth, Entry, Envelope, Index, Input,
    Options, Payload, RequestId, RoleKind, Round, Span, StorageId,
};
use raft_sim::MemoryDisk;

use super::group::identity;
use super::membership::configuration_entry;
use super::subject::{
    Subject, append, applied, bodies, heartbeat, id, latest_round, log, member, outcomes,
    pre_vote_reply, request_vote, sent, session, vote_reply,
};

const MIB: u64 = 1 << 20;

struct Rig {
    subject: Subject,
    lane: LogLane<MemoryDisk>,
    disk: MemoryDisk,
    segment_bytes: u64,
    /// The commit index that the start has found on the disk.
    stored_commit: Index,
}

impl Rig {
    fn new(segment_bytes: u64, capacity: Option<u64>) -> Self {
        let mut disk = MemoryDisk::new();
        disk.set_block_bytes(4 << 10);
        disk.set_capacity(capacity);
        let voters = Configuration::of_voters((1..=3).map(member));
        Wal::create(&mut disk, identity(1), &voters).unwrap();
        Self::start(disk, segment_bytes)
    }

    fn start(disk: MemoryDisk, segment_bytes: u64) -> Self {
        let options = WalOptions {
            segment_bytes,
            ..WalOptions::default()
        };
        let (wal, restored) = Wal::recover(disk.clone(), options).unwrap();
        let mut rig = Self {
            stored_commit: restored.hard_state.commit,
            subject: Subject::from_store(3, restored, Options::default()),
            lane: LogLane::new(wal),
            disk,
            segment_bytes,
        };
        rig.run(Vec::new());
        rig
    }

    fn restart(mut self) -> Self {
        self.lane.wal_mut().rest().unwrap();
        Self::start(self.disk, self.segment_bytes)
    }

    /// Performs actions as a server does, and returns them with all that follow.
    fn run(&mut self, mut actions: Vec<Action>) -> Vec<Action> {
        let mut all = Vec::new();
        // Some rounds without actions stand for the retries of a server.
        let mut quiet = 0;
        while quiet < 3 {
            quiet += u32::from(actions.is_empty());
            let mut inputs = Vec::new();
            for action in &actions {
                match action {
                    Action::Persist(write) => self.lane.push(LogTask::Persist(write.clone())),
                    Action::Apply { entries } => {
                        let index = entries.last().unwrap().id.index;
                        inputs.push(Input::Applied { index });
                    }
                    _ => {}
                }
            }
            all.append(&mut actions);
            let mut events = Vec::new();
            self.lane.sync(&mut events).unwrap();
            self.lane.maintain(&mut events).unwrap();
            while !self.lane.is_prepared() && !self.lane.is_delayed() {
                self.lane.maintain(&mut events).unwrap();
            }
            for event in events {
                match event {
                    LaneEvent::Input(input) => inputs.push(input),
                    LaneEvent::Full(_) => {
                        inputs.extend([Input::StorageFull, Input::ApplyFromMemory]);
                    }
                    LaneEvent::Available => inputs.push(Input::StorageAvailable),
                    _ => {}
                }
            }
            for input in inputs {
                actions.extend(self.subject.step(input));
            }
            quiet = if actions.is_empty() { quiet } else { 0 };
        }
        all
    }

    fn receive(&mut self, from: u64, term: u64, body: Body) -> Vec<Action> {
        let actions = self.subject.receive(from, term, session(term), body);
        self.run(actions)
    }

    /// Returns an append of entries with these terms, which commits all earlier ones.
    fn next(&self, entries: Vec<(u64, Payload)>) -> Body {
        let last = self.subject.last();
        let numbered = entries.into_iter().zip(last.index.0 + 1..);
        let entries = numbered.map(|((term, payload), index)| Entry {
            id: id(term, index),
            payload,
        });
        append(last, last.index.0, entries.collect())
    }

    /// Receives a command from node 2, the leader of term 1.
    fn write(&mut self, bytes: u64) {
        self.receive(2, 1, self.next(vec![(1, command(bytes))]));
    }

    /// Receives commands until one waits for space.
    fn fill(&mut self) {
        self.disk.set_capacity(Some(self.disk.used()));
        while self.subject.node.status().disk != DiskHealth::Full {
            self.write(20_000);
        }
    }

    /// Returns whether the node votes for node 3 after a long silence.
    fn votes(&mut self, term: u64) -> bool {
        self.subject.now = self.subject.now + Span::from_millis(60_000);
        let actions = self.receive(3, term, request_vote(self.subject.last()));
        bodies(&actions).contains(&vote_reply(true))
    }

    /// Lets timers expire until the node asks for pre-votes, and returns a request.
    fn ask_for_pre_votes(&mut self) -> Envelope {
        let request = (0..100).find_map(|_| {
            let actions = self.subject.time_out();
            let is_request =
                |envelope: &&Envelope| matches!(envelope.body, Body::RequestPreVote { .. });
            sent(&self.run(actions)).find(is_request).cloned()
        });
        request.unwrap()
    }

    fn durable(&self) -> u64 {
        self.subject.node.status().durable.0
    }
}

fn command(bytes: u64) -> Payload {
    Payload::Command(Bytes::from(vec![7; usize::try_from(bytes).unwrap()]))
}

#[test]
fn a_dropped_entry_is_not_committed_by_the_mark_of_a_loss() {
    let mut rig = Rig::new(256 << 10, None);
    // The disk went back in time, and the deposed leader 2 sends an entry that was never committed.
    rig.fill();
    let stale = rig.subject.last().index.0;
    // The true leader has other entries from there on, which this node had acknowledged.
    rig.receive(3, 2, heartbeat(stale + 5, 1));
    // A node drops its entries at a timeout if they fill its memory.
    rig.subject.step(Input::Throttle { is_throttled: true });
    while rig.subject.last().index.0 == stale {
        let actions = rig.subject.time_out();
        rig.run(actions);
    }
    rig.disk.set_capacity(None);
    rig.run(Vec::new());
    assert_eq!(rig.subject.commit(), stale - 1);

    let mut rig = rig.restart();
    let actions = rig.subject.step(Input::Tick);
    let applied = applied(&rig.run(actions));
    assert!(
        rig.subject.commit() < stale,
        "entry {stale} of the deposed leader counts as committed; applied: {applied:?}"
    );
}

#[test]
fn the_mark_of_a_loss_is_on_the_disk_once_its_write_is_reported() {
    for is_one_batch in [false, true] {
        let mut rig = Rig::new(256 << 10, None);
        rig.fill();
        let lost = rig.subject.last().index.0 + 5;
        let mut actions = rig.subject.receive(2, 1, session(1), heartbeat(lost, 1));
        if !is_one_batch {
            rig.run(std::mem::take(&mut actions));
        }
        let body = rig.next(vec![(1, command(10))]);
        actions.extend(rig.subject.receive(2, 1, session(1), body));
        rig.run(actions);
        rig.disk.set_capacity(None);
        rig.run(Vec::new());
        assert_eq!(rig.durable(), rig.subject.last().index.0);
        let found = rig.restart().stored_commit;
        assert_eq!(found, Index(lost), "in one batch: {is_one_batch}");
    }
}

/// Regression: the mark waited behind the commands. After a restart, the node elected a leader without the lost entries.
#[test]
fn a_restart_on_a_full_disk_does_not_forget_a_loss() {
    let mut rig = Rig::new(256 << 10, None);
    rig.fill();
    let lost = rig.subject.last().index.0 + 5;
    rig.receive(2, 1, heartbeat(lost, 1));
    let mut rig = rig.restart();
    assert!(!rig.votes(2));
    assert_eq!(rig.stored_commit, Index(lost));
}

#[test]
fn a_full_follower_stores_a_first_entry_after_many_small_commands() {
    for commands in [10, 100] {
        let mut rig = Rig::new(256 << 10, None);
        rig.fill();
        for _ in 0..commands {
            rig.write(10);
        }
        assert!(rig.votes(2));
        rig.receive(3, 2, rig.next(vec![(2, Payload::Noop)]));
        assert_eq!(rig.subject.last().term.0, 2);
        let last = rig.subject.last().index.0;
        assert_eq!(rig.durable(), last, "after {commands} commands");
    }
}

/// Returns a node with a complete reserve, a well-filled segment, no spare, and about this much free space.
fn nearly_full(free: u64) -> Rig {
    let mut rig = Rig::new(8 * MIB, Some(10 * MIB + free));
    for _ in 0..7 {
        rig.write(MIB);
    }
    assert_eq!(rig.durable(), 7);
    rig
}

#[test]
fn a_large_first_command_after_a_start_holds_up_no_vote() {
    for has_small_one_first in [true, false] {
        let mut rig = nearly_full(600 << 10).restart();
        if has_small_one_first {
            rig.write(10);
        }
        rig.write(MIB);
        assert_eq!(rig.subject.node.status().disk, DiskHealth::Full);
        assert!(rig.votes(2), "a small one first: {has_small_one_first}");
    }
}

#[test]
fn large_commands_before_a_first_entry_hold_up_no_vote_after_a_start_from_the_reserve() {
    let mut rig = nearly_full(100 << 10);
    assert!(rig.votes(2));
    let mut rig = rig.restart();
    rig.receive(3, 2, rig.next(vec![(1, command(MIB)), (2, Payload::Noop)]));
    assert_eq!(rig.subject.node.status().disk, DiskHealth::Full);
    assert!(rig.votes(3));
}

#[test]
fn commands_that_do_not_fit_before_a_first_entry_leave_the_free_space_to_snapshots() {
    let mut rig = nearly_full(4 * MIB + (100 << 10));
    let (before, last) = (rig.disk.used(), rig.subject.last());
    let entries = vec![(1, command(6 * MIB)), (2, Payload::Noop)];
    rig.receive(3, 2, rig.next(entries));
    assert_eq!(rig.durable(), last.index.0);
    // A leader with a shorter log replaces them, so nothing waits any more.
    let first = Entry {
        id: id(3, last.index.0 + 1),
        payload: Payload::Noop,
    };
    rig.receive(2, 3, append(last, 0, vec![first]));
    assert_eq!(rig.durable(), last.index.0 + 1);
    let (taken, spare) = (rig.disk.used() - before, rig.disk.file("spare"));
    let spare = spare.map(|bytes| bytes.len());
    assert!(taken < MIB, "{taken} bytes are gone; spare: {spare:?}");
}

impl Rig {
    /// Receives a command of term 1 from node 3, the leader of term 2.
    fn catch_up(&mut self, bytes: u64) {
        self.receive(3, 2, self.next(vec![(1, command(bytes))]));
    }
}

#[test]
fn a_follower_that_fills_up_while_it_catches_up_stores_the_first_entry() {
    for commands in [10, 100] {
        let mut rig = Rig::new(256 << 10, None);
        assert!(rig.votes(2));
        rig.disk.set_capacity(Some(rig.disk.used()));
        while rig.subject.node.status().disk != DiskHealth::Full {
            rig.catch_up(20_000);
        }
        (0..commands).for_each(|_| rig.catch_up(10));
        rig.receive(3, 2, rig.next(vec![(2, Payload::Noop)]));
        assert_eq!(rig.subject.last().term.0, 2);
        let last = rig.subject.last().index.0;
        assert_eq!(rig.durable(), last, "after {commands} commands");
    }
}

#[test]
fn the_writes_up_to_a_first_entry_leave_room_for_the_next_vote() {
    let votes_after = |large: &u64| {
        let mut rig = Rig::new(256 << 10, None);
        rig.fill();
        assert!(rig.votes(2));
        // The reserve has space for the command that waits, but not for this one.
        rig.catch_up(MIB);
        (0..100).for_each(|_| rig.catch_up(10));
        (0..*large).for_each(|_| rig.catch_up(MIB));
        rig.receive(3, 2, rig.next(vec![(2, Payload::Noop)]));
        (3..6).any(|term| rig.votes(term))
    };
    let silent: Vec<u64> = (0..5).filter(|large| !votes_after(large)).collect();
    assert!(silent.is_empty(), "no vote after {silent:?} large commands");
}

/// Returns a node with 3 MiB of free space, on which a command waits that is larger than a segment.
fn with_oversized_command() -> Rig {
    let mut rig = Rig::new(256 << 10, None);
    rig.write(10);
    rig.disk.set_capacity(Some(rig.disk.used() + 3 * MIB));
    rig.write(4 * MIB);
    assert_eq!(rig.subject.node.status().disk, DiskHealth::Full);
    rig
}

#[test]
fn votes_take_no_segment_each_while_an_oversized_command_waits() {
    let mut rig = with_oversized_command();
    let before = rig.disk.used();
    (2..12).for_each(|term| assert!(rig.votes(term)));
    let taken = rig.disk.used() - before;
    assert!(taken < MIB, "ten votes took {taken} bytes");
}

#[test]
fn the_reported_space_is_enough_for_an_oversized_command() {
    let mut rig = with_oversized_command();
    let needed = rig.lane.wal_mut().needed_bytes().unwrap();
    rig.disk.set_capacity(Some(rig.disk.used() + needed));
    rig.run(Vec::new());
    assert_eq!(rig.durable(), 2, "with {needed} free bytes");
}

#[test]
fn the_reserve_survives_a_power_failure() {
    let rig = Rig::new(256 << 10, None);
    rig.disk.lose_power_where(|| false);
    let names = rig.disk.names();
    let files = names.iter().filter(|name| name.starts_with("reserve-"));
    assert_eq!(files.count(), 8, "{names:?}");
}

/// Regression: a follower that had fallen behind copied all waiting entries at once, and ran out of memory.
#[test]
fn one_sync_takes_a_bounded_part_of_the_waiting_writes() {
    let mut rig = Rig::new(64 * MIB, None);
    for _ in 0..12 {
        let body = rig.next(vec![(1, command(MIB))]);
        for action in rig.subject.receive(2, 1, session(1), body) {
            if let Action::Persist(write) = action {
                rig.lane.push(LogTask::Persist(write));
            }
        }
    }
    rig.lane.sync(&mut Vec::new()).unwrap();
    assert!(rig.lane.has_work() && rig.lane.wal().stats().bytes < 9 * MIB);
    rig.run(Vec::new());
    assert_eq!(rig.durable(), 12);
}

/// Regression: each election timeout dropped them. The others had committed and compacted them, and a snapshot had no space.
#[test]
fn entries_without_space_stay_until_a_log_without_them_gets_the_vote() {
    let mut rig = Rig::new(256 << 10, None);
    rig.fill();
    let in_memory = rig.subject.last();
    let stored = id(1, rig.durable());
    assert!(stored < in_memory);
    rig.ask_for_pre_votes();
    for (last, granted) in [(stored, true), (id(1, rig.durable() - 1), false)] {
        let replies = bodies(
            &rig.subject
                .receive(3, 1, session(2), Body::RequestPreVote { last }),
        );
        assert!(replies.contains(&pre_vote_reply(granted)));
    }
    assert!(rig.votes(2));
    assert_eq!(rig.subject.last(), in_memory);

    let replies = bodies(&rig.receive(3, 3, request_vote(stored)));
    assert!(replies.contains(&vote_reply(true)));
    assert_eq!(rig.subject.last(), stored);
}

#[test]
fn a_full_node_campaigns_without_the_entries_that_have_no_space() {
    let mut rig = Rig::new(256 << 10, None);
    rig.fill();
    let last = id(1, rig.durable());
    let request = rig.ask_for_pre_votes();
    assert_eq!(request.body, Body::RequestPreVote { last });
    let actions = rig
        .subject
        .receive(3, 1, request.session, pre_vote_reply(true));
    assert!(bodies(&rig.run(actions)).contains(&request_vote(last)));
    assert_eq!(rig.subject.last(), last);
}

#[test]
fn solo_after_a_timeout_is_not_held_up_by_a_command_without_space() {
    let mut rig = with_oversized_command();
    rig.ask_for_pre_votes();
    let actions = rig.subject.step(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(900),
        term_min: raft_core::Term(0),
    });
    let mut all = rig.run(actions);
    for _ in 0..10 {
        let actions = rig.subject.time_out();
        all.extend(rig.run(actions));
    }
    let outcomes = outcomes(&all);
    assert_eq!(
        rig.subject.commit(),
        rig.subject.last().index.0,
        "{:?} {outcomes:?}",
        rig.subject.role()
    );
}

#[test]
fn a_voter_keeps_the_entries_that_the_candidate_has() {
    let mut rig = Rig::new(256 << 10, None);
    rig.fill();
    let shared = rig.subject.last();
    let entry = Entry {
        id: id(1, shared.index.0 + 1),
        payload: command(10),
    };
    rig.receive(2, 1, append(shared, 0, vec![entry]));
    rig.ask_for_pre_votes();
    let replies = bodies(&rig.receive(3, 2, request_vote(shared)));
    assert!(replies.contains(&vote_reply(true)));
    assert_eq!(rig.subject.last(), shared);
}

#[test]
fn a_candidate_asks_for_votes_with_the_log_that_won_the_pre_vote() {
    let mut subject = Subject::new(3);
    let first = subject.receive(2, 1, session(1), heartbeat(0, 1));
    subject.persisted(&first);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    let request = sent(&subject.time_out()).next().unwrap().clone();
    assert_eq!(request.body, Body::RequestPreVote { last: id(1, 1) });
    subject.step(Input::StorageFull);
    subject.receive(3, 1, request.session, pre_vote_reply(true));
    assert_eq!(subject.last(), id(1, 1));
}

/// Lets a node lead until it makes way, or for ten election timeouts. The followers from node 2 on have these disks. Only
/// those with space have its first entry.
fn lead_with(mut subject: Subject, disks: &[DiskHealth]) -> Subject {
    subject.elect();
    let term = subject.term();
    let first_entry = subject.last().index;
    let end = subject.now + Options::default().election_timeout.times(10);
    while subject.role() == RoleKind::Leader && subject.now < end {
        let Some(round) = latest_round(&subject.time_out()) else {
            continue;
        };
        for (peer, &disk) in (2..).zip(disks) {
            let stored = if disk == DiskHealth::Full {
                Index(0)
            } else {
                first_entry
            };
            let reply = Body::HeartbeatReply {
                round: Round(round),
                received: stored,
                matched: stored,
                promised: Span(0),
                disk,
            };
            subject.receive(peer, term, session(term), reply);
        }
    }
    subject
}

/// Two of four voters cannot elect a shorter log. Without a leader, the group would stay down for long after space returns.
#[test]
fn a_leader_makes_way_only_if_a_majority_lacks_its_log() {
    use DiskHealth::{Full, Healthy};
    let of_four = lead_with(Subject::new(4), &[Healthy, Full, Full]);
    assert_eq!(of_four.role(), RoleKind::Leader);
    let of_five = lead_with(Subject::new(5), &[Healthy, Full, Full, Full]);
    assert_eq!(of_five.role(), RoleKind::Follower);
}

#[test]
fn a_leader_makes_way_for_a_majority_of_the_configuration_before_its_change() {
    use DiskHealth::{Full, Healthy};
    let joint = Configuration {
        outgoing: [1, 2, 3].map(member).into(),
        ..Configuration::of_voters([1, 2, 4].map(member))
    };
    let mut subject = Subject::new(3);
    let entries = vec![configuration_entry(1, 1, joint)];
    let write = subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    subject.persisted(&write);
    let subject = lead_with(subject, &[Full, Full, Healthy]);
    assert_eq!(subject.role(), RoleKind::Follower);
}

/// Returns a node that has made way in term 1, and follows node 2 in term 2.
fn having_made_way() -> Subject {
    let mut subject = lead_with(Subject::new(3), &[DiskHealth::Full; 2]);
    assert_eq!(subject.role(), RoleKind::Follower);
    let term = subject.receive(2, 2, session(2), heartbeat(0, 1));
    subject.persisted(&term);
    subject
}

/// Returns whether a node asks for pre-votes within 20 election timeouts.
fn campaigns_soon(subject: &mut Subject) -> bool {
    let end = subject.now + Options::default().election_timeout.times(20);
    while subject.now < end {
        let sent = bodies(&subject.time_out());
        if (sent.iter()).any(|body| matches!(body, Body::RequestPreVote { .. })) {
            return true;
        }
    }
    false
}

#[test]
fn a_node_that_made_way_does_not_campaign_with_the_same_log() {
    let mut subject = having_made_way();
    let entries = vec![
        Entry {
            id: id(1, 2),
            payload: command(10),
        },
        Entry {
            id: id(2, 3),
            payload: Payload::Noop,
        },
    ];
    subject.receive(2, 2, session(2), append(id(1, 1), 0, entries));
    subject.step(Input::StorageFull);
    assert!(!campaigns_soon(&mut subject));
}

/// Regression: two of five voters had the long log. The first entry of each ended the pause of the other, so they took turns.
#[test]
fn a_node_that_made_way_campaigns_once_its_log_is_committed_or_replaced() {
    let campaigns_after = |previous, first_entry, commit| {
        let mut subject = having_made_way();
        let entries = vec![Entry {
            id: first_entry,
            payload: Payload::Noop,
        }];
        let write = subject.receive(2, 2, session(2), append(previous, commit, entries));
        subject.persisted(&write);
        campaigns_soon(&mut subject)
    };
    assert!(!campaigns_after(id(1, 1), id(2, 2), 0));
    assert!(campaigns_after(id(1, 1), id(2, 2), 2));
    assert!(campaigns_after(id(0, 0), id(2, 1), 0));
}

#[test]
fn a_node_that_made_way_campaigns_once_it_has_dropped_entries_for_a_candidate() {
    let mut subject = having_made_way();
    let entries = vec![Entry {
        id: id(1, 2),
        payload: command(10),
    }];
    subject.receive(2, 2, session(2), append(id(1, 1), 0, entries));
    subject.step(Input::StorageFull);
    subject.now = subject.now + Options::default().election_timeout.times(2);
    let vote = subject.receive(3, 3, session(3), request_vote(id(1, 1)));
    subject.persisted(&vote);
    assert_eq!(subject.last(), id(1, 1));
    assert!(campaigns_soon(&mut subject));
}

/// The footer lists each term, so it takes several blocks after this many.
const MANY_TERMS: u64 = 3_000;

/// Returns a node whose segment has a large footer, on a disk that has no free block and reports that late.
fn with_large_footer() -> Rig {
    let mut rig = Rig::new(256 << 10, None);
    rig.disk.set_late(true);
    let entries = (1..=MANY_TERMS).map(|term| (term, Payload::Noop)).collect();
    rig.receive(2, MANY_TERMS, rig.next(entries));
    rig.disk.set_capacity(Some(rig.disk.used()));
    rig
}

fn check_vote_and_start_when_full(mut rig: Rig) {
    while rig.subject.node.status().disk != DiskHealth::Full {
        rig.receive(2, MANY_TERMS, rig.next(vec![(MANY_TERMS, command(10))]));
    }
    assert!(rig.votes(MANY_TERMS + 1));
    let durable = rig.durable();
    let crashed = rig.disk.image();
    crashed.lose_power(0);
    assert_eq!(Rig::start(crashed, rig.segment_bytes).durable(), durable);
    assert_eq!(rig.restart().durable(), durable);
}

/// Regression: the footer extended its segment, and each sync failed from then on, although the reserve was complete.
#[test]
fn a_footer_without_space_holds_up_no_vote_on_a_disk_that_reports_late() {
    check_vote_and_start_when_full(with_large_footer());
}

/// Regression: the footer was written because the disk reported no lack of space, and no vote passed its failed sync.
#[test]
fn a_footer_beyond_a_quota_holds_up_no_vote() {
    for reported in [None, Some(1 << 40)] {
        let rig = with_large_footer();
        rig.disk.set_reported_free(reported);
        check_vote_and_start_when_full(rig);
    }
}
