//! From the words of a command to a typed request.
//!
//! Read first: `table`, which names the parser of each command.

pub(crate) mod admin;
pub(crate) mod admin_words;
#[cfg(test)]
mod computed_tests;
mod consistency;
mod keys;
mod reply_limit;
mod request;
pub(crate) mod scripts;
mod sessions;
pub(crate) mod table;

pub(crate) use self::reply_limit::ReplySize;
pub(crate) use self::request::{
    Batch, Code, Item, Local, Parsed, Reads, Routine, Script, Until, Wait,
};
