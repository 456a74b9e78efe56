//! `raft-sim play`: an interactive simulated cluster.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use raft_sim::Timeline;
use raft_sim::scenario::{Playground, ScenarioError};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, Helper};

use crate::text::{self, number};
use crate::{Ending, Failure};

/// Drive a simulated cluster interactively
///
/// Time passes and messages arrive only on command, and each command can be undone. `help` lists the commands. A
/// session can be drawn as a page, or saved as a scenario for `raft-sim scenario` and for tests.
///
/// Examples:
///   raft-sim play
///   raft-sim play --nodes 5
///   raft-sim play raft-sim/scenarios/figure-8.txt   continue after the end of a scenario
///   raft-sim play < commands.txt                    stop at the first command that fails
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Scenario to continue.
    file: Option<PathBuf>,
    /// Number of voters [1 to 64].
    #[arg(long, default_value_t = 3, conflicts_with = "file", value_parser = number::<u64>(1..=64))]
    nodes: u64,
    /// Number of additional servers that are not members yet [0 to 64].
    #[arg(long, default_value_t = 0, conflicts_with = "file", value_parser = number::<u64>(0..=64))]
    spares: u64,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

const HELP: &str = "\
nodes               campaign 1            start an election (repeat it if an old term is refused)
                    kill 1, start 1       kill the process, start it again
                    lose-power 1          kill it, and lose writes that were not synced
                    wait 100ms            let time pass; timers may expire
messages            (empty line)          deliver the oldest waiting message
                    deliver 1>2           deliver the oldest from 1 to 2; \"deliver all\" delivers all that wait
                    drop 1>2              lose the oldest from 1 to 2
                    release, hold *>*     deliver messages automatically, or hold them
network             partition 1 | 2,3     cut 1>2     heal
clients             propose 1 x=5         read 2 x
operators           order 1 remove 3      add 4, transfer 2, step-down, solo, reset … (--spares 1 provides a node 4)
session             back, forward         undo, redo
                    show logs             include logs from here on; also \"show members\"
                    save FILE             save the commands and the current states as a scenario
                    draw FILE             draw the timeline as an HTML page
                    quit
";

/// The words that can begin a line, for completion.
const WORDS: &str = "back block campaign cluster cut deliver draw drop forward heal help hold kill log lose-power order \
                     partition propose quit read release save show start wait ----";

/// Completes the first word of a line.
struct Words;

impl Completer for Words {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        end: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let begun = line.get(..end).unwrap_or(line);
        let fitting = WORDS.split(' ').filter(|word| word.starts_with(begun));
        Ok((0, fitting.map(|word| format!("{word} ")).collect()))
    }
}

impl Hinter for Words {
    type Hint = String;
}

impl Highlighter for Words {}
impl Validator for Words {}
impl Helper for Words {}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    let nodes = arguments.nodes;
    let spares = arguments.spares;
    let beginning = match &arguments.file {
        Some(path) => crate::read(path)?,
        // `wait` starts the nodes.
        None => format!("cluster {nodes} spares={spares}\nhold *>*\nwait 0ms\n"),
    };
    let mut playground = Playground::new(&beginning).map_err(|error| told(&error))?;
    let is_dialogue = std::io::stdin().is_terminal();
    if is_dialogue {
        crate::print(
            "Time and messages wait for your commands. Try \"campaign 1\", or \"help\" for a list.\n",
        );
    }
    crate::print(&view(&playground));
    let own = |error| Failure::Own(format!("cannot read the input: {error}"));
    let editor = Editor::with_history(rustyline::Config::default(), MemHistory::new());
    let mut editor: Editor<Words, MemHistory> = editor.map_err(own)?;
    editor.set_helper(Some(Words));
    loop {
        let line = match editor.readline("> ") {
            Ok(line) => line,
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => break,
            Err(error) => return Err(own(error)),
        };
        let line = text::trimmed(&line);
        if line == "quit" {
            break;
        }
        // A failure only means that the line is missing in the history.
        let _ = editor.add_history_entry(line);
        match obey(&mut playground, line) {
            Ok(text) => crate::print(&text),
            Err(failure) if !is_dialogue => return Err(failure),
            Err(Failure::Usage(text) | Failure::Own(text)) => crate::print(&format!("{text}\n")),
        }
    }
    Ok(Ending::of(playground.violation().is_none()))
}

/// Executes a line and returns the text to print.
fn obey(playground: &mut Playground, line: &str) -> Result<String, Failure> {
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let line = match verb {
        "help" => return Ok(HELP.to_string()),
        "save" => return save(rest, &playground.scenario(), "raft-sim scenario runs it"),
        "draw" => return save(rest, &page(playground), "open it in a browser"),
        "back" => return moved(verb, playground.back(), playground),
        "forward" => return moved(verb, playground.forward(), playground),
        "" if playground.held().next().is_none() => return Ok("no message held\n".to_string()),
        "" => "deliver *>*",
        _ => line,
    };
    match playground.command(line) {
        // `view` shows the violation.
        Ok(()) | Err(ScenarioError::Violation { .. }) => Ok(view(playground)),
        Err(error) => Err(told(&error)),
    }
}

/// Reports the command that `back` or `forward` has passed, if there was one.
fn moved(verb: &str, command: Option<String>, playground: &Playground) -> Result<String, Failure> {
    let command = command.ok_or_else(|| Failure::Usage(format!("cannot go {verb} any further")))?;
    Ok(format!("{verb}: {command}\n{}", present(playground)))
}

/// Formats the events that followed from the last command, and the current states.
fn view(playground: &Playground) -> String {
    let events = playground.events().iter().map(|event| &event.what);
    crate::lines("    ", events) + &present(playground)
}

/// Formats the waiting messages and the current states.
fn present(playground: &Playground) -> String {
    let mut text = crate::lines("  waits: ", playground.held()) + playground.states();
    if let Some(violation) = playground.violation() {
        text += &format!("{violation}\nonly \"back\" can continue from here\n");
    }
    text
}

fn page(playground: &Playground) -> String {
    let Some(trace) = playground.trace() else {
        return String::new();
    };
    let page = Timeline {
        title: "interactive session",
        subtitle: "each command and each message takes a millisecond; `wait` takes no time",
        nodes: playground.nodes(),
        trace,
        violation: playground.violation(),
    };
    page.html()
}

fn save(path: &str, text: &str, purpose: &str) -> Result<String, Failure> {
    let path = path.trim();
    if path.is_empty() {
        return Err(Failure::Usage("expected a file name".to_string()));
    }
    crate::write(Path::new(path), text)?;
    Ok(format!("{path}: {purpose}\n"))
}

/// Converts an error without its line number, which means nothing in a dialogue.
fn told(error: &ScenarioError) -> Failure {
    Failure::Usage(match error {
        ScenarioError::Command { error, .. } => error.to_string(),
        ScenarioError::Differs { .. } | ScenarioError::Violation { .. } => error.to_string(),
    })
}
