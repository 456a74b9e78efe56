//! Randomness from the operating system, for seeds and the ids of clusters and stores.

/// The operating system provides no random numbers.
#[derive(Debug)]
pub(crate) struct NoRandomness(pub(crate) getrandom::Error);

/// Returns 128 random bits.
pub(crate) fn random() -> Result<u128, NoRandomness> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(NoRandomness)?;
    Ok(u128::from_le_bytes(bytes))
}
