//! From the words of a command to a typed request.

pub(crate) mod admin;
pub(crate) mod admin_words;
mod keys;
pub(crate) mod table;
