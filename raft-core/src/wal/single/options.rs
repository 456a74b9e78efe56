//! Options of the log of one store.

use crate::error::OptionsError;

/// The size of a segment is a multiple of this, the usual size of a block.
const SEGMENT_UNIT_BYTES: u64 = 4 << 10;
/// The largest legal `segment_bytes`. A start reads the newest segment into memory as a whole.
const SEGMENT_BYTES_MAX: u64 = 4 << 30;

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
        let value = self.segment_bytes;
        let is_in_range = SEGMENT_UNIT_BYTES <= value && value <= SEGMENT_BYTES_MAX;
        if !is_in_range || !value.is_multiple_of(SEGMENT_UNIT_BYTES) {
            return Err(OptionsError {
                option: "segment_bytes (a multiple of 4096)",
                value,
                low: SEGMENT_UNIT_BYTES,
                high: SEGMENT_BYTES_MAX,
            });
        }
        Ok(())
    }
}
