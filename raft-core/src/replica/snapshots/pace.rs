//! Limits the rate at which a snapshot is fetched.
//!
//! Invariant: the bytes requested within any election timeout do not exceed `Options::snapshot_bytes_per_timeout` plus
//! one part.

use crate::options::Options;
use crate::types::{Span, Time};

/// Spaces requests according to the bytes that they ask for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// No request is sent before this time.
    next: Time,
    /// Delay after the latest request.
    apart: Span,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self {
            next: Time(0),
            apart: Span(0),
        }
    }

    pub(super) const fn next(&self) -> Time {
        self.next
    }

    pub(super) const fn apart(&self) -> Span {
        self.apart
    }

    pub(super) fn allows(&self, now: Time) -> bool {
        now >= self.next
    }

    /// Records a request for `bytes` bytes.
    pub(super) fn took(&mut self, now: Time, bytes: u64, options: &Options) {
        self.apart = options.time_to_fetch(bytes);
        self.next = now + self.apart;
    }
}
