//! Randomness from the operating system, for the ids of clusters and stores.

use crate::types::error::StartError;

/// Returns 128 random bits.
pub(crate) fn random() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    match getrandom::fill(&mut bytes) {
        Ok(()) => Ok(u128::from_le_bytes(bytes)),
        Err(error) => Err(StartError::System {
            what: "the operating system provides no random numbers",
            error: std::io::Error::other(error),
        }),
    }
}
