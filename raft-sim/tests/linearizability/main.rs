//! The linearizability checker, and the formats of its histories.

#[macro_use]
#[path = "../seeded/mod.rs"]
mod seeded;

mod check;
mod format;
