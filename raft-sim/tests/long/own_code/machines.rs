//! Bugs in a state machine are found early, named, and told in a short story.

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Span};
use raft_sim::{Answers, Draw, Request, Simulation, Workload};

use super::shop::{Bug, simulation};
use super::{SEEDS_TO_FIND, panic_of, seeds_to_pass};

/// The lines of a small terminal.
const SCREEN_LINES: usize = 24;

/// Checks that the message of `check` has the words, and fits on a screen. Returns it.
#[track_caller]
fn check(bug: Bug, words: &[&str]) -> String {
    let message = panic_of(|| simulation(Some(bug)).check(0..SEEDS_TO_FIND));
    println!("{message}");
    let (_, story) = message.split_once("A smaller run that fails:").unwrap();
    for word in words {
        assert!(story.contains(word), "expected \"{word}\" in:\n{message}");
    }
    assert!(message.lines().count() <= SCREEN_LINES, "{message}");
    message
}

const LOSES: &str = "`image` or `restore` loses a part of the state";
const OUTSIDE: &str = "depends on something outside the log";

#[test]
fn a_correct_machine_with_a_hash_map_passes() {
    simulation(None).check(seeds_to_pass(12));
}

#[test]
fn a_field_that_is_missing_in_the_image_is_named_with_both_replies_and_states() {
    let words = [
        LOSES,
        "#   the original: stock",
        "#   a new machine that restored an image: stock",
        "}) -> ",
    ];
    check(Bug::ImageLacksField, &words);
}

#[test]
fn a_missing_field_that_only_queries_show_is_found() {
    check(
        Bug::ImageLacksFieldOfQuery,
        &[LOSES, "replies 0 to the query Visits, and the original 1"],
    );
}

#[test]
fn missing_deadlines_are_found() {
    check(
        Bug::ImageLacksDeadlines,
        &[LOSES, "Spoil", "the replicated clock reads"],
    );
}

#[test]
fn a_derived_field_that_restore_forgets_is_found() {
    check(Bug::RestoreForgetsTotal, &[LOSES, "the query Total"]);
}

#[test]
fn a_restore_that_merges_is_found() {
    check(
        Bug::RestoreMerges,
        &["`restore` keeps a part of the earlier state"],
    );
}

#[test]
fn an_image_that_shares_data_with_the_machine_is_found() {
    check(Bug::ImageSharesData, &["must not share data"]);
}

#[test]
fn an_image_that_cannot_be_read_is_found() {
    check(Bug::ImageIsUnreadable, &["cannot be read back", "stock {}"]);
}

#[test]
fn a_false_promise_of_canonical_images_is_found() {
    check(
        Bug::ImageIsNotCanonical,
        &["`canonical_image` promises", OUTSIDE],
    );
}

#[test]
fn a_dependence_on_the_order_of_a_hash_map_is_named() {
    check(Bug::UsesHashOrder, &[OUTSIDE]);
}

#[test]
fn a_dependence_on_the_wall_clock_is_named() {
    check(Bug::UsesWallClock, &[OUTSIDE]);
}

#[test]
fn a_deadline_that_never_moves_is_named() {
    check(
        Bug::IgnoresElapsed,
        &["`next_deadline` still returns", "Spoil"],
    );
}

#[test]
fn a_command_that_no_version_allows_is_found() {
    check(
        Bug::CommandNeedsUnknownVersion,
        &["above the `commands_version` 0"],
    );
}

#[test]
fn a_panic_is_named_with_its_command_and_its_place() {
    check(
        Bug::SellsWhatItLacks,
        &[
            "the item is in stock",
            "shop.rs",
            "`apply_encoded` of entry 2: Serde(Sell",
        ],
    );
}

#[test]
fn a_broken_invariant_is_shown_with_the_state() {
    check(
        Bug::KeepsEmptyShelf,
        &[
            "own: a shelf is empty",
            "the state: stock {",
            "Stock",
            "Sell",
        ],
    );
}

#[test]
fn a_fast_path_with_another_effect_is_found() {
    check(
        Bug::ApplyEncodedDiffers,
        &["`apply_encoded` has another effect than `apply`"],
    );
}

#[test]
fn an_encoding_that_changes_replies_is_found() {
    check(
        Bug::ReplyIsTruncated,
        &["`encode_reply` and `decode_reply` turn the reply"],
    );
}

#[test]
fn an_encoding_that_changes_commands_is_found() {
    check(
        Bug::CommandLosesField,
        &["after `encode` and `decode`", "StockLossy"],
    );
}

#[test]
fn a_command_that_cannot_be_decoded_is_found() {
    check(
        Bug::CommandIsUnreadable,
        &["`decode` cannot read what `encode` writes for Serde(Label { text: None })"],
    );
}

/// Regression: these bugs failed 9 and 3 of 50 seeds, because only snapshots of nodes showed them.
#[test]
fn nearly_every_seed_finds_a_bug_of_snapshots() {
    for bug in [Bug::ImageLacksField, Bug::RestoreMerges] {
        let simulation = simulation(Some(bug));
        let fails = |seed: &u64| {
            simulation
                .run_plan(&simulation.plan(*seed))
                .violation
                .is_some()
        };
        let failed = (0..SEEDS_TO_FIND).filter(fails).count();
        assert!(failed >= 19, "{bug:?} fails {failed} seeds");
    }
}

#[test]
fn the_picture_of_a_shrunk_run_has_the_commands_and_their_replies() {
    let simulation = simulation(Some(Bug::KeepsEmptyShelf));
    let shrunk = (0..SEEDS_TO_FIND)
        .find_map(|seed| simulation.shrink(seed))
        .unwrap();
    let (story, picture) = (simulation.story(&shrunk), simulation.picture(&shrunk));
    let entries = story.lines().filter(|line| line.starts_with("entry "));
    let commands: Vec<&str> = entries
        .map(|line| line.split_once(": ").unwrap().1)
        .collect();
    assert!(commands.len() >= 2, "{story}");
    assert!(
        commands.iter().all(|command| picture.contains(command)),
        "{story}"
    );
    assert_eq!(
        simulation.run_plan(&shrunk.plan).violation,
        Some(shrunk.violation)
    );
}

#[derive(Default)]
struct Count(u64);

impl StateMachine for Count {
    type Command = Serde<()>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, _: Applied<Serde<()>>) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

struct UpToFour;

impl Workload for UpToFour {
    type Machine = Count;

    fn machine(&self) -> Count {
        Count(0)
    }

    fn request(&self, _: &mut Draw) -> Request<Serde<()>, ()> {
        Request::Command(Serde(()))
    }

    fn check(&self, count: &Count) -> Result<(), String> {
        (count.0 < 5)
            .then_some(())
            .ok_or_else(|| "five".to_string())
    }
}

/// Regression: the commands that a run added after its faults were missing, so many stories had none.
#[test]
fn a_story_has_every_command_that_was_applied() {
    let simulation = Simulation::new(UpToFour).time(Span::from_millis(10_000));
    let commands = (1..=5).map(|count| format!("entry {}: Serde(()) -> {count}\n", count + 1));
    let expected = format!("# own: five\n{}", commands.collect::<String>());
    let shrunk: Vec<_> = (0..5).filter_map(|seed| simulation.shrink(seed)).collect();
    assert_eq!(shrunk.len(), 5);
    for shrunk in shrunk {
        assert_eq!(simulation.story(&shrunk), expected);
    }
}

/// A count that a run without requests reaches only in its extension.
const LATE: u64 = 60;

/// Adds its commands, and stops showing that in queries at a limit. A command of 0 needs an unknown version.
struct Capped {
    sum: u64,
    limit: u64,
}

impl StateMachine for Capped {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.sum += entry.command.0;
        0
    }

    fn version_of(&self, command: &Serde<u64>) -> u32 {
        (command.0 == 0).into()
    }

    fn query(&self, (): &()) -> u64 {
        self.sum.min(self.limit)
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.sum = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// Sends commands and queries, and a command of 0 once a query has shown more than `LATE`.
struct Late {
    limit: u64,
}

impl Workload for Late {
    type Machine = Capped;

    fn machine(&self) -> Capped {
        let limit = self.limit;
        Capped { sum: 0, limit }
    }

    fn model(&self) -> Box<dyn StateMachine<Command = Serde<u64>, Query = (), Reply = u64>> {
        Box::new(Self { limit: u64::MAX }.machine())
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<u64>, ()> {
        match draw.below(2) {
            0 => Request::Query(()),
            _ => Request::Command(Serde(1)),
        }
    }

    fn request_after(&self, draw: &mut Draw, answers: &Answers<Capped>) -> Request<Serde<u64>, ()> {
        if answers.latest().any(|(_, sum)| *sum > LATE) {
            return Request::Command(Serde(0));
        }
        self.request(draw)
    }
}

/// Regression: the extension of a run skipped unacceptable commands, and compared no query with the model.
#[test]
fn the_extension_of_a_run_checks_its_commands_and_queries() {
    for (limit, expected) in [
        (LATE, "the model answers"),
        (u64::MAX, "above the `commands_version`"),
    ] {
        let simulation = Simulation::new(Late { limit });
        let mut plan = simulation.plan(0);
        plan.keep(&[], &[]);
        let report = simulation.run_plan(&plan);
        assert!(report.acknowledged < LATE, "{report}");
        let text = report.violation.unwrap().text;
        assert!(text.contains(expected), "{text}");
    }
}
