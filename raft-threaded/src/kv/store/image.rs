//! The format of the store in snapshots.

use raft_core::Span;
use raft_core::replica::{Image, ImageError, Sink, Source, read_exact, read_part, write_part};

use super::key_versions::Versions;
use super::map::Shards;
use super::{expiry, hash};

/// A frozen copy of the store, which shares its data until the store changes it.
#[derive(Clone, Debug)]
pub struct KvImage {
    pub(super) values: Shards,
    /// The expiry of keys, and the latest time of the clock.
    pub(super) expiries: (Shards, Span),
    pub(super) versions: Versions,
}

impl Image for KvImage {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        write_pairs(&self.values, sink)?;
        self.versions.write(sink)?;
        let (expiries, clock) = &self.expiries;
        sink.write(&clock.0.to_le_bytes())?;
        write_pairs(expiries, sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let values = read_pairs(source)?;
        let versions = Versions::read(source)?;
        let clock = Span(u64::from_le_bytes(read_array(source)?));
        Ok(Self {
            values,
            expiries: (read_pairs(source)?, clock),
            versions,
        })
    }
}

/// Copies an image, one pair at a time, and lets the keys with a time of day expire as if the replicated clock had gone on since
/// it showed `clock`. Returns the number of those whose time has passed.
pub(crate) fn copy_with_present_lifetimes(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    clock: Span,
    now_millis: u64,
) -> Result<u64, ImageError> {
    copy_pairs(source, sink, |_| {})?;
    Versions::read(source)?.write(sink)?;
    sink.write(&read_array::<8>(source)?)?;
    let mut expired = 0;
    copy_pairs(source, sink, |value| {
        expired += u64::from(expiry::catch_up(value, clock, now_millis));
    })?;
    if source.read(&mut [0])? > 0 {
        return Err(ImageError::Malformed(
            "bytes are left over after the store".to_string(),
        ));
    }
    Ok(expired)
}

fn copy_pairs(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    mut change: impl FnMut(&mut [u8]),
) -> Result<(), ImageError> {
    let count = read_array(source)?;
    sink.write(&count)?;
    for _ in 0..u64::from_le_bytes(count) {
        write_part(sink, &read_part(source)?)?;
        let mut value = read_part(source)?;
        change(&mut value);
        write_part(sink, &value)?;
    }
    Ok(())
}

/// Writes the number of pairs, then each key and its value.
fn write_pairs(pairs: &Shards, sink: &mut dyn Sink) -> Result<(), ImageError> {
    sink.write(&(pairs.len() as u64).to_le_bytes())?;
    for pair in pairs.iter() {
        write_part(sink, pair.key())?;
        write_part(sink, pair.value())?;
    }
    Ok(())
}

fn read_pairs(source: &mut dyn Source) -> Result<Shards, ImageError> {
    let mut pairs = Shards::default();
    for _ in 0..u64::from_le_bytes(read_array(source)?) {
        let key = read_part(source)?;
        let value = read_part(source)?;
        pairs.set(hash(&key), &key, &[&value]);
    }
    Ok(pairs)
}

pub(super) fn read_array<const N: usize>(source: &mut dyn Source) -> Result<[u8; N], ImageError> {
    let mut bytes = [0; N];
    read_exact(source, &mut bytes).map(|()| bytes)
}
