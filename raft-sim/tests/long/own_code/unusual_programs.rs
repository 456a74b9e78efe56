//! Stores, models, upgrades and clients that failed although they were correct, or passed although they were wrong.

use raft_core::replica::{Applied, Durable, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::wal::Disk;
use raft_core::{Bytes, EntryId, Span};
use raft_sim::client::{ClientSimulation, Environment};
use raft_sim::{Draw, MemoryDisk, NodeContext, Request, Simulation, Upgrade, Workload};
use serde::{Deserialize, Serialize};

use super::{SEEDS_TO_FIND, panic_of, seeds_to_pass};

const HOUR: u64 = Span::from_millis(3_600_000).0;
const TICK: u64 = Span::from_millis(100).0;

/// The variants of a parking meter. A coin starts its period, unless one runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Plain,
    Stored,
    /// A bug: reads see only the transactions that `settle` has committed.
    ReadsCommitted,
    /// Asks for an immediate `elapsed` with its last clock value. Its model does so with zero.
    AsksWithClock,
    /// Also works off each tick that has passed.
    Ticks,
    /// The same, but its first tick comes after an hour.
    TicksLater,
    /// A bug: it has no deadline between the opening of its store and the next `elapsed`.
    OpensWithoutDeadline,
    /// A bug: it writes its file again in place whenever it is opened.
    RewritesAtStart,
    /// A bug: its position lags behind its state. A coin replaces the one before, so only the replies of a replay differ.
    StoresEarlierPosition,
    /// A bug: it asks for the time every second, and the end of the period keeps the coins.
    TicksAndKeepsCoins,
    /// A bug after `Plain`: a known coin needs version 1.
    GuardsOldCommand,
    /// A bug after `Plain`: the period is longer, whatever the members have agreed on.
    LongerPeriod,
}

impl Program {
    fn first_tick(self) -> Option<u64> {
        (self == Self::Ticks)
            .then_some(0)
            .or((self == Self::TicksLater).then_some(HOUR))
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct State {
    coins: u64,
    is_starting: bool,
    end: Option<u64>,
    clock: u64,
    next_tick: u64,
}

struct Meter {
    program: Program,
    state: State,
    committed: State,
    knows_end: bool,
    disk: MemoryDisk,
    durable: Durable,
}

impl Meter {
    fn open(program: Program, mut disk: MemoryDisk) -> Self {
        if let Some(bytes) = disk
            .file("meter")
            .filter(|_| program == Program::RewritesAtStart)
        {
            let file = disk.create("meter").unwrap();
            disk.write_at(&file, 0, &bytes).unwrap();
            disk.sync(&file).unwrap();
            disk.sync_directory().unwrap();
        }
        let (state, applied, sessions) = disk
            .file("meter")
            .filter(|_| program != Program::Plain)
            .map(|bytes| decode_reply(&bytes.into()).unwrap())
            .unwrap_or_default();
        Self {
            program,
            state,
            committed: state,
            knows_end: program != Program::OpensWithoutDeadline,
            disk,
            durable: Durable { applied, sessions },
        }
    }

    fn visible(&self) -> State {
        if self.program == Program::ReadsCommitted {
            self.committed
        } else {
            self.state
        }
    }
}

impl StateMachine for Meter {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<State>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        if self.program == Program::StoresEarlierPosition {
            return std::mem::replace(&mut self.state.coins, entry.command.0);
        }
        self.state.coins += entry.command.0;
        self.state.is_starting = self.state.end.is_none();
        self.state.coins
    }

    fn query(&self, (): &()) -> u64 {
        self.visible().coins
    }

    fn commands_version(&self) -> u32 {
        matches!(
            self.program,
            Program::GuardsOldCommand | Program::LongerPeriod
        )
        .into()
    }

    fn version_of(&self, command: &Serde<u64>) -> u32 {
        (self.program == Program::GuardsOldCommand && command.0 == 2).into()
    }

    fn next_deadline(&self) -> Option<Span> {
        let state = self.state;
        if state.is_starting {
            return Some(Span(if self.program == Program::AsksWithClock {
                state.clock
            } else {
                0
            }));
        }
        if let Some(first) = self.program.first_tick() {
            return Some(Span(first + state.next_tick));
        }
        let tick = (self.program == Program::TicksAndKeepsCoins).then_some(state.clock + 10 * TICK);
        state
            .end
            .filter(|_| self.knows_end)
            .into_iter()
            .chain(tick)
            .min()
            .map(Span)
    }

    fn elapsed(&mut self, _: EntryId, Span(clock): Span) {
        let state = &mut self.state;
        self.knows_end = true;
        state.clock = clock;
        if state.end.take_if(|end| *end <= clock).is_some()
            && self.program != Program::TicksAndKeepsCoins
        {
            state.coins = 0;
        }
        if std::mem::take(&mut state.is_starting) {
            let hours = if self.program == Program::LongerPeriod {
                2
            } else {
                1
            };
            state.end = Some(clock + hours * HOUR);
        }
        let mut ticks = 0;
        while self
            .program
            .first_tick()
            .is_some_and(|first| first + state.next_tick <= clock)
        {
            state.next_tick += TICK;
            ticks += 1;
        }
        // This stands for the limits of a fuzzer on time and memory.
        assert!(ticks < 100_000, "one call works off {ticks} ticks");
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<State> {
        Serde(self.visible())
    }

    fn restore(&mut self, image: Serde<State>) {
        self.state = image.0;
        self.knows_end = true;
    }

    fn durable(&self) -> Option<Durable> {
        matches!(
            self.program,
            Program::Stored
                | Program::ReadsCommitted
                | Program::OpensWithoutDeadline
                | Program::RewritesAtStart
                | Program::StoresEarlierPosition
        )
        .then(|| self.durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        let position = if self.program == Program::StoresEarlierPosition {
            &self.durable
        } else {
            durable
        };
        let bytes = encode_reply(&(self.state, position.applied, &position.sessions));
        let file = self.disk.create("next").unwrap();
        self.disk.write_at(&file, 0, &bytes).unwrap();
        self.disk.sync(&file).unwrap();
        self.disk.rename("next", "meter").unwrap();
        self.disk.sync_directory().unwrap();
        self.committed = self.state;
        self.durable = durable.clone();
    }
}

impl Workload for Program {
    type Machine = Meter;

    fn machine(&self) -> Meter {
        // A program may have its store only on nodes.
        let program = if *self == Self::Stored {
            Self::Plain
        } else {
            *self
        };
        Meter::open(program, MemoryDisk::new())
    }

    fn machine_on(&self, context: &NodeContext) -> Meter {
        Meter::open(*self, context.disk.clone())
    }

    fn model(&self) -> Box<dyn StateMachine<Command = Serde<u64>, Query = (), Reply = u64>> {
        let program = if matches!(self, Self::AsksWithClock | Self::TicksAndKeepsCoins) {
            Self::Plain
        } else {
            *self
        };
        Box::new(program.machine())
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<u64>, ()> {
        match draw.below(3) {
            0 => Request::Query(()),
            coin => Request::Command(Serde(coin)),
        }
    }
}

fn simulation<W: Workload + Send + Sync + 'static>(workload: W) -> Simulation<W> {
    Simulation::new(workload).time(Span::from_millis(2_000))
}

#[track_caller]
fn assert_passes<W: Workload + Send + Sync + 'static>(workload: W) {
    let simulation = simulation(workload);
    (0..4).for_each(|seed| simulation.run(seed).assert_clean());
}

#[track_caller]
fn assert_found<W: Workload + Send + Sync + 'static>(workload: W, says: &str) {
    let story = panic_of(|| simulation(workload).check(0..SEEDS_TO_FIND));
    assert!(story.contains(says), "{story}");
}

/// A replica answers queries in the middle of a batch, so such a store returns stale data.
#[test]
fn a_store_whose_reads_see_only_settled_entries_is_found() {
    assert_found(Program::ReadsCommitted, "the model answers");
}

#[test]
fn an_upgrade_that_adds_a_store_passes() {
    assert_passes(Upgrade::new(Program::Plain, Program::Stored));
    let (_, coverage) = simulation(Upgrade::new(Program::Plain, Program::Stored)).cover(0);
    assert!(!coverage.uncalled_methods().contains(&"settle"));
}

#[test]
fn a_start_that_does_not_survive_a_power_failure_is_found() {
    assert_found(Program::RewritesAtStart, "again while it started");
}

#[test]
fn a_replay_with_other_replies_and_the_same_state_is_found() {
    assert_found(Program::StoresEarlierPosition, "M1");
}

#[test]
fn a_deadline_behind_thousands_of_periods_is_reached() {
    assert_found(Program::TicksAndKeepsCoins, "model");
    let (report, coverage) = simulation(Program::Ticks).cover(0);
    report.assert_clean();
    assert!(
        coverage.to_string().contains("some thousand periods"),
        "{coverage}"
    );
}

/// Both asked for a call at once, but the machine was reported as late.
#[test]
fn a_deadline_that_is_due_is_not_later_than_that_of_the_model() {
    assert_passes(Program::AsksWithClock);
}

/// Two bytes of a fuzzer's input made each machine work off 21 million ticks in one call.
#[test]
fn a_long_pause_skips_a_limited_number_of_periods() {
    // Some requests come before the entry with the time.
    for program in [Program::Ticks, Program::TicksLater] {
        simulation(program).fuzz_machine([[14, 31, 0, 1]; 16].as_flattened());
    }
}

/// The checker told it the time whenever the original asked. As a leader, it would never have ended the period.
#[test]
fn a_store_that_opens_without_its_deadline_is_found() {
    assert_found(Program::OpensWithoutDeadline, "None from `next_deadline`");
}

/// Old clients were refused by every upgraded node until the agreement, and all runs passed.
#[test]
fn a_new_program_that_refuses_an_old_command_is_found() {
    assert_found(
        Upgrade::new(Program::Plain, Program::GuardsOldCommand),
        "the new program refuses Serde(2)",
    );
}

/// Time jumped only after the agreement, and only to the deadlines of the new program, at which both periods had ended.
#[test]
fn an_unguarded_change_of_a_long_period_is_found() {
    assert_found(
        Upgrade::new(Program::Plain, Program::LongerPeriod),
        "no version guards a change",
    );
}

/// The calls of a crashed client failed at once. A task of that process repeated them without end, while time stood still.
#[test]
fn a_task_stops_with_the_process_whose_client_it_uses() {
    let clients = |environment: &Environment| {
        let cluster = environment.remote_cluster_of(Program::Plain);
        let spawner = environment.clone();
        let mut starts = 0;
        environment.block_on(cluster.spawn_client(async move |client| {
            starts += 1;
            spawner.sometimes("a crash", starts > 1);
            let reader = spawner.spawn(async move {
                let mut failures = 0;
                for _ in 0..5 {
                    while client.query(&()).await.is_err() {
                        failures += 1;
                        assert!(failures < 100, "the task spins");
                    }
                }
                Ok(())
            });
            reader.await;
            Ok(())
        }));
        Ok(())
    };
    ClientSimulation::new(clients).check(0..10);
}

#[test]
fn a_stale_query_can_miss_the_write_of_its_own_client() {
    let clients = |environment: &Environment| {
        let cluster = environment.remote_cluster_of(Program::Plain);
        let own = environment.clone();
        let mut rounds = 0..10;
        environment.block_on(cluster.spawn_client(async move |client| {
            for _ in &mut rounds {
                if let Ok(written) = client.propose(&Serde(1)).await
                    && let Ok(read) = client.query_stale(&()).await
                {
                    own.sometimes("a write is missed", read < written);
                }
            }
            Ok(())
        }));
        environment.sometimes("a write is missed", false);
        Ok(())
    };
    ClientSimulation::new(clients).check(seeds_to_pass(SEEDS_TO_FIND));
}
