//! The limit on the replies of a transaction that a single node computes.

use crate::resp::Reply;
use crate::store::{REPLY_BYTES_MAX, replies_too_large};

/// The maximum number of values in the replies of a transaction, which the driving thread has to encode.
const VALUES_MAX: usize = 1_000_000;

/// The total size of the replies so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplySize {
    pub(super) bytes: usize,
    values: usize,
}

impl ReplySize {
    /// Returns the size of a reply with so many values, without their contents.
    pub(crate) const fn of_values(values: usize) -> Self {
        Self { bytes: 0, values }
    }

    pub(crate) fn add(&mut self, reply: &Reply) {
        self.bytes += reply.bytes();
        self.values += reply.values();
    }

    /// Returns the error that replaces the last reply and all later ones, if a limit is exceeded.
    pub(crate) fn refusal(self) -> Option<Reply> {
        if self.bytes > REPLY_BYTES_MAX {
            Some(replies_too_large())
        } else if self.values > VALUES_MAX {
            Some(Reply::Error(format!(
                "ERR the replies of a transaction exceed the limit of {VALUES_MAX} values"
            )))
        } else {
            None
        }
    }
}
