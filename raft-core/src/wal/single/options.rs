//! Options of the log of one store.

use crate::error::OptionsError;

/// Options of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Size of a segment. A larger record gets a segment of its own.
    ///
    /// Default 32 MiB; legal 4 KiB to 4 GiB, in multiples of 4 KiB.
    pub segment_bytes: u64,
    /// Limit for the latest entries that a start loads into memory for the node.
    ///
    /// Default 16 MiB; any value.
    pub tail_bytes_max: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            tail_bytes_max: 16 << 20,
        }
    }
}

impl WalOptions {
    /// Checks every field against its legal range.
    ///
    /// # Errors
    ///
    /// The field out of range, with its value and the range.
    pub const fn validate(&self) -> Result<(), OptionsError> {
        let (value, low, high) = (self.segment_bytes, 4 << 10, 4 << 30);
        if value < low || value > high || !value.is_multiple_of(4 << 10) {
            return Err(OptionsError {
                option: "segment_bytes (a multiple of 4096)",
                value,
                low,
                high,
            });
        }
        Ok(())
    }
}
