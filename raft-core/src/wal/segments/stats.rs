//! The counters that both kinds of log report.

/// Counters of a log since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Writes appended.
    pub persists: u64,
    /// Syncs that made them durable; several writes may share one.
    pub syncs: u64,
    /// Bytes of records.
    pub bytes: u64,
    /// Segments started.
    pub segments: u64,
}
