//! Runs [`Retries`] against the real table of sessions, behind a link that loses, repeats, delays and
//! reorders requests.

use alloc::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::*;
use crate::replica::{SESSION_WINDOW, Sessions};
use crate::state::sessions::table::{SerialRefusal, Turn};
use crate::{EntryId, Index};

const IDLE_AFTER: Span = Span::from_millis(1_000);
const MILLISECOND: Span = Span::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Done,
    NotDone,
    InDoubt,
}

#[derive(Clone, Copy, Debug)]
enum Message {
    /// An attempt at the command with this number. Nobody waits for one without a call.
    Command(Option<CallId>, Serial, usize),
    Open,
    End(SessionId),
}

struct Command {
    deadline: Time,
    executions: u32,
    ending: Option<Ending>,
}

struct World {
    now: Time,
    random: ChaCha8Rng,
    /// The chance of each fault, in percent.
    faults: u64,
    sessions_max: u32,
    retries: Retries<usize>,
    commands: Vec<Command>,
    /// By the time of arrival, and the order of sending.
    link: BTreeMap<(Time, u64), Message>,
    sent: u64,
    table: Sessions,
    index: u64,
    executed: Vec<usize>,
    most_sessions: usize,
}

impl World {
    fn new(seed: u64, faults: u64, sessions_max: u32) -> Self {
        Self {
            now: Time(0),
            random: ChaCha8Rng::seed_from_u64(seed),
            faults,
            sessions_max,
            retries: Retries::new(IDLE_AFTER),
            commands: Vec::new(),
            link: BTreeMap::new(),
            sent: 0,
            table: Sessions::default(),
            index: 0,
            executed: Vec::new(),
            most_sessions: 0,
        }
    }

    fn has_fault(&mut self) -> bool {
        self.random.next_u64() % 100 < self.faults
    }

    fn propose(&mut self, timeout: Span) {
        let deadline = self.now + timeout;
        let begun = self.retries.begin(self.commands.len(), true, deadline);
        assert_eq!(begun, Ok(()));
        self.commands.push(Command {
            deadline,
            executions: 0,
            ending: None,
        });
    }

    fn send(&mut self, message: Message) {
        let millis = match self.has_fault() {
            true => 1 + self.random.next_u64() % 300,
            false => 1,
        };
        self.sent += 1;
        let arrival = self.now + Span::from_millis(millis);
        self.link.insert((arrival, self.sent), message);
    }

    fn end(&mut self, number: usize, ending: Ending) {
        let command = &mut self.commands[number];
        assert!(self.now <= command.deadline, "{number} has ended late");
        assert_eq!(command.ending.replace(ending), None);
    }

    /// Lets a millisecond pass. It asks for steps only if they are announced.
    fn tick(&mut self) {
        while let Some(first) = self.link.first_entry()
            && first.key().0 <= self.now
        {
            let message = first.remove();
            self.receive(message);
        }
        while self
            .retries
            .next_deadline()
            .is_some_and(|due| due <= self.now)
            && let Some(step) = self.retries.next_step(self.now)
        {
            match step {
                RetryStep::Attempt(call, serial) => {
                    let number = *self.retries.data_mut(call).unwrap();
                    self.send(Message::Command(Some(call), serial.unwrap(), number));
                }
                RetryStep::OpenSession => self.send(Message::Open),
                RetryStep::EndSession(session) => self.send(Message::End(session)),
                RetryStep::GiveUp { data, is_in_doubt } => match is_in_doubt {
                    true => self.end(data, Ending::InDoubt),
                    false => self.end(data, Ending::NotDone),
                },
            }
        }
        self.now = self.now + MILLISECOND;
    }

    fn receive(&mut self, message: Message) {
        self.index += 1;
        let id = EntryId::of(1, self.index);
        let random = self.random.next_u64();
        let is_refused = self.has_fault();
        let is_late = self.has_fault();
        let failure = match message {
            Message::Open if is_refused => {
                return self
                    .retries
                    .not_opened(self.now, Failure::Unknown, random, |_| {});
            }
            Message::Open => {
                self.table.register(id, self.sessions_max, 0);
                self.most_sessions = self.most_sessions.max(self.table.len());
                return self.retries.opened(self.now, SessionId(id));
            }
            Message::End(session) => return self.table.end(session),
            Message::Command(..) if is_refused => Some(Failure::NotDone),
            Message::Command(Some(_), serial, number) if is_late => {
                self.send(Message::Command(None, serial, number));
                Some(Failure::Unknown)
            }
            Message::Command(_, serial, number) => self.execute(id, serial, number),
        };
        let Message::Command(Some(call), ..) = message else {
            return;
        };
        match failure {
            Some(failure) => self.retries.failed(self.now, call, failure, random),
            None => {
                if let Some(number) = self.retries.succeeded(call) {
                    self.end(number, Ending::Done);
                }
            }
        }
    }

    fn execute(&mut self, id: EntryId, serial: Serial, number: usize) -> Option<Failure> {
        assert!(serial.sequence.0 - serial.lowest.0 < SESSION_WINDOW);
        match self.table.turn(Index(self.index), serial) {
            Ok(Turn::First) => {
                self.commands[number].executions += 1;
                self.executed.push(number);
                self.table.keep(serial, id, None);
                None
            }
            Ok(Turn::Again(_)) => None,
            Err(SerialRefusal::SessionExpired) => Some(Failure::SessionEnded),
            Err(SerialRefusal::SequencePassed { .. }) => Some(Failure::Refused),
        }
    }

    fn run_until_unused(&mut self) {
        while !self.retries.is_unused() || !self.link.is_empty() {
            assert!(self.now < Time(0) + Span::from_secs(60), "it never rests");
            self.tick();
        }
    }

    fn count(&self, ending: Ending) -> usize {
        let has_ending = |command: &&Command| command.ending == Some(ending);
        self.commands.iter().filter(has_ending).count()
    }
}

#[test]
fn each_command_ends_in_time_with_a_true_outcome() {
    let mut endings = [0; 3];
    for seed in 0..40 {
        let sessions_max = [1, 3, 1_000][seed % 3];
        let mut world = World::new(seed as u64, [5, 30][seed % 2], sessions_max);
        for _ in 0..20 {
            for _ in 0..world.random.next_u64() % 40 {
                let timeout = Span::from_millis(world.random.next_u64() % 1_000);
                world.propose(timeout);
            }
            for _ in 0..world.random.next_u64() % 200 {
                world.tick();
            }
        }
        world.run_until_unused();

        for command in &world.commands {
            let allowed = match command.ending.unwrap() {
                Ending::Done => 1..=1,
                Ending::NotDone => 0..=0,
                Ending::InDoubt => 0..=1,
            };
            assert!(allowed.contains(&command.executions), "seed {seed}");
        }
        assert!(world.table.is_empty(), "seed {seed}: idle sessions end");
        let kinds = [Ending::Done, Ending::NotDone, Ending::InDoubt];
        for (count, ending) in endings.iter_mut().zip(kinds) {
            *count += world.count(ending);
        }
    }
    assert!(endings.iter().all(|count| *count > 100), "{endings:?}");
}

#[test]
fn commands_with_enough_time_succeed_despite_faults() {
    for seed in 0..10 {
        let mut world = World::new(seed, 20, 1_000);
        (0..300).for_each(|_| world.propose(Span::from_secs(30)));
        world.run_until_unused();
        assert_eq!(world.count(Ending::Done), 300, "seed {seed}");
    }
}

#[test]
fn a_burst_keeps_its_order_in_a_limited_number_of_sessions() {
    const COMMANDS: usize = 40_000;
    let mut world = World::new(0, 0, 1_000);
    (0..COMMANDS).for_each(|_| world.propose(Span::from_secs(30)));
    world.run_until_unused();
    assert!(world.executed.iter().copied().eq(0..COMMANDS));
    assert_eq!(world.most_sessions, SESSIONS_MAX);
}

#[test]
fn a_light_load_after_a_burst_keeps_one_session() {
    let mut world = World::new(0, 0, 1_000);
    (0..500).for_each(|_| world.propose(Span::from_secs(30)));
    for _ in 0..30 {
        (0..100).for_each(|_| world.tick());
        world.propose(Span::from_secs(30));
    }
    assert!(world.most_sessions > 1);
    assert_eq!(world.table.len(), 1);
}

/// Regression: after a burst, a command tried each evicted session in turn, with growing pauses.
#[test]
fn a_command_does_not_try_each_ended_session() {
    let mut world = World::new(0, 0, 1_000);
    (0..5_000).for_each(|_| world.propose(Span::from_secs(30)));
    (0..200).for_each(|_| world.tick());
    assert!(world.table.len() > 20);
    world.table = Sessions::default();

    world.propose(Span::from_millis(20));
    world.run_until_unused();
    assert_eq!(world.count(Ending::Done), 5_001);
}

#[test]
fn a_read_needs_no_session_and_is_never_in_doubt() {
    let mut retries = Retries::new(IDLE_AFTER);
    retries.begin("read", false, Time(10)).unwrap();
    let step = retries.next_step(Time(0));
    assert!(
        matches!(step, Some(RetryStep::Attempt(_, None))),
        "{step:?}"
    );
    assert!(retries.next_step(Time(9)).is_none());
    let Some(RetryStep::GiveUp { is_in_doubt, .. }) = retries.next_step(Time(10)) else {
        panic!("expected the end of the read");
    };
    assert!(!is_in_doubt && retries.is_unused());
}

/// Regression: the deadline came in the middle of an attempt, so the outcome was unknown.
#[test]
fn a_command_that_is_always_held_and_refused_is_known_to_have_no_effect() {
    const HELD: Span = Span::from_millis(250);
    for seed in 0..100 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut now = Time(0);
        let deadline = now + Span::from_millis(300 + 50 * seed);
        let mut retries = Retries::new(IDLE_AFTER);
        retries.opened(now, SessionId(EntryId::of(1, 1)));
        retries.begin((), true, deadline).unwrap();
        let mut held = None;
        let is_in_doubt = loop {
            if let Some((call, _)) = held.take_if(|(_, until)| *until <= now) {
                retries.failed(now, call, Failure::NotDone, random.next_u64());
            }
            match retries.next_step(now) {
                Some(RetryStep::Attempt(call, _)) => held = Some((call, now + HELD)),
                Some(RetryStep::GiveUp { is_in_doubt, .. }) => break is_in_doubt,
                step => assert!(step.is_none(), "{step:?}"),
            }
            now = now + MILLISECOND;
        };
        assert!(!is_in_doubt && now <= deadline, "seed {seed}");
        assert!(deadline - now <= Span::from_secs(1), "seed {seed}");
    }
}

#[test]
fn a_closed_table_ends_its_calls_and_then_its_sessions() {
    let session = SessionId(EntryId::of(1, 1));
    let mut retries = Retries::new(IDLE_AFTER);
    retries.opened(Time(0), session);
    retries.begin((), true, Time::NEVER).unwrap();
    let Some(RetryStep::Attempt(call, _)) = retries.next_step(Time(0)) else {
        panic!("expected an attempt");
    };
    retries.failed(Time(0), call, Failure::NotDone, 0);
    retries.close(Time(10));
    assert!(retries.next_step(Time(9)).is_none());
    assert_eq!(retries.next_deadline(), Some(Time(10)));
    let step = retries.next_step(Time(10));
    assert!(
        matches!(
            step,
            Some(RetryStep::GiveUp {
                is_in_doubt: false,
                ..
            })
        ),
        "{step:?}"
    );
    let step = retries.next_step(Time(10));
    assert!(
        matches!(step, Some(RetryStep::EndSession(id)) if id == session),
        "{step:?}"
    );
    assert!(retries.is_unused() && retries.next_deadline().is_none());
}

#[test]
fn calls_beyond_the_limit_are_returned() {
    let mut retries = Retries::new(IDLE_AFTER);
    for number in 0..CALLS_MAX {
        assert_eq!(retries.begin(number, true, Time(10)), Ok(()));
    }
    assert_eq!(retries.begin(7, false, Time(10)), Err(7));
}
