//! Caught panics: their messages, and silence for those that are expected.

use std::any::Any;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::excerpts::one_line;

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    /// The place in the source code of the last panic that was not printed.
    static LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

/// Returns the message of a caught panic.
pub(crate) fn text(panic: &(dyn Any + Send)) -> String {
    format!("panics: {}", one_line(&message(panic)))
}

/// Runs `work`. If it panics, returns the message.
pub(crate) fn caught<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|panic| text(&*panic))
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    let text = text.unwrap_or("without a message");
    match LOCATION.take() {
        Some(location) => format!("{text} (at {location})"),
        None => text.to_string(),
    }
}

/// Returns the place in the source code that the message of a quiet panic names.
pub(crate) fn place(text: &str) -> Option<&str> {
    text.rsplit_once(" (at ")?.1.split(')').next()
}

/// Makes a call of the user's code. If it panics, the panic goes on with a message that names the call.
pub(crate) fn naming<T>(name: impl FnOnce() -> String, call: impl FnOnce() -> T) -> T {
    panic::catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        panic::resume_unwind(Box::new(format!("{}, in {}", message(&*panic), name())))
    })
}

/// Runs `work` without the panic hook of the program, on this thread only. Shrinking repeats a panic hundreds of times,
/// and the hook of libFuzzer would abort the process before the failure is explained.
pub(crate) fn quietly<T>(work: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let own = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if IS_QUIET.get() {
                LOCATION.set(panic.location().map(ToString::to_string));
            } else {
                own(panic);
            }
        }));
    });
    let before = IS_QUIET.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_QUIET.set(before);
    // Nothing has printed a panic that comes this far.
    result.unwrap_or_else(|panic| panic!("{}", message(&*panic)))
}
