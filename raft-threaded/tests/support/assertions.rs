//! Assertions, and the explanation of their failure.

use std::fmt::{Debug, Display};
use std::thread;

/// A guarantee to users, printed if any check of its test fails.
#[derive(Debug)]
pub struct Promise(pub String);

impl Drop for Promise {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("\nBroken promise: {}\n", self.0);
        }
    }
}

/// Checks that a result is an error that names the own cluster of a client, and the other one.
#[track_caller]
pub fn check_names_both<T: Debug>(
    result: Result<T, impl Display>,
    own: impl Display,
    other: impl Display,
) {
    let error = result.map_err(|error| error.to_string()).unwrap_err();
    let cause = format!("cluster {own}, found one of cluster {other}");
    assert!(error.contains(&cause), "{error}");
}
