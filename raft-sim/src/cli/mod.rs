//! The subcommands that run seeds, for `raft-sim` and for the workload of any program.
//!
//! Only [`Simulation::main`](crate::Simulation::main) is part of the API. The rest is public for the binary `raft-sim`.

mod app;
pub mod files;
pub mod merge;
mod own_workload;
pub mod replay;
pub mod run;
pub mod scope;
pub mod shrink;
pub mod text;
pub mod view;

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::ExitCode;

pub use self::app::App;
pub use self::files::{print, write};

/// The exit code for an argument or an input that cannot be used.
pub const USAGE: u8 = 2;

/// Result of a subcommand that ran to its end, with its exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Held = 0,
    Broken = 100,
    Undecided = 3,
    NothingProved = 4,
}

impl Ending {
    pub const fn of(has_held: bool) -> Self {
        if has_held { Self::Held } else { Self::Broken }
    }
}

/// Reason why a subcommand failed.
#[derive(Debug)]
pub enum Failure {
    /// An invalid argument or input file.
    Usage(String),
    /// An internal error, or an I/O error while writing.
    Own(String),
}

impl Failure {
    pub fn usage(error: impl Display) -> Self {
        Self::Usage(error.to_string())
    }

    pub fn own(error: impl Display) -> Self {
        Self::Own(error.to_string())
    }

    pub fn invalid(path: &Path, error: &dyn Display) -> Self {
        Self::Usage(format!("{}: {error}", path.display()))
    }

    pub fn reading(path: &Path, error: &dyn Display) -> Self {
        Self::Usage(format!("cannot read {}: {error}", path.display()))
    }

    pub fn writing(path: &Path, error: &std::io::Error) -> Self {
        Self::Own(format!("cannot write {}: {error}", path.display()))
    }
}

pub fn read(path: &Path) -> Result<String, Failure> {
    text::read(path).map_err(|error| Failure::reading(path, &error))
}

/// Writes an HTML page, and says so.
pub fn write_page(path: &Path, page: String) -> Result<(), Failure> {
    write(path, page)?;
    print(&format!("{}: open it in a browser\n", path.display()));
    Ok(())
}

/// Formats each item as a line that begins with `prefix`.
pub fn lines(prefix: &str, items: impl IntoIterator<Item = impl Display>) -> String {
    let line = |item| format!("{prefix}{item}\n");
    items.into_iter().map(line).collect()
}

/// Runs a subcommand, prints its error, and returns its exit code.
pub fn execute(app: &App, work: &dyn Fn() -> Result<Ending, Failure>) -> ExitCode {
    // Print no panic messages: panics inside a run are caught and reported as violations.
    std::panic::set_hook(Box::new(|_| {}));
    let work = || {
        let ending = work()?;
        // The other exit codes tell more than that of lost output.
        if ending == Ending::Held {
            files::check_printed()?;
        }
        Ok(ending)
    };
    let (code, text) = match std::panic::catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(ending)) => return ExitCode::from(ending as u8),
        Ok(Err(Failure::Usage(text))) => (USAGE, text),
        Ok(Err(Failure::Own(text))) => (1, text),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no message");
            let cause = if app.is_builtin {
                "internal error (please report it)"
            } else {
                "a panic outside of a run"
            };
            (1, format!("{cause}: {text}"))
        }
    };
    eprintln!("{}: {text}", app.name);
    ExitCode::from(code)
}
