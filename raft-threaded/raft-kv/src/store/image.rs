//! The format of the store in snapshots.

use raft_core::Span;
use raft_core::replica::{
    Command, Image, ImageError, Serde, Sink, Source, read_exact, read_part, write_part,
};

use super::calendar::Calendar;
use super::key_versions::Versions;
use super::map::Shards;
use super::{expiry, hash};

/// The bytes that are skipped at a time. In a foreign image, a length can be any number.
const SKIPPED_BYTES: usize = 16 << 10;
/// The flag of the clock that says that a calendar follows it.
const HAS_CALENDAR: u64 = 1 << 63;
/// The limit of a calendar's size, far above that for the most members.
const CALENDAR_BYTES_MAX: u64 = 1 << 20;

/// A frozen copy of the store, which shares its data until the store changes it.
#[derive(Clone, Debug)]
pub struct KvImage {
    pub(super) values: Shards,
    /// The expiry of keys, and the latest time of the clock.
    pub(super) expiries: (Shards, Span),
    pub(super) versions: Box<Versions>,
    pub(super) calendar: Option<Box<Calendar>>,
}

impl Image for KvImage {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        write_pairs(&self.values, sink)?;
        self.versions.write(sink)?;
        let (expiries, clock) = &self.expiries;
        if let Some(calendar) = &self.calendar {
            sink.write(&(clock.0 | HAS_CALENDAR).to_le_bytes())?;
            write_part(sink, &Serde(calendar.clone()).encode())?;
        } else {
            sink.write(&clock.0.to_le_bytes())?;
        }
        write_pairs(expiries, sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let values = read_pairs(source)?;
        let versions = Box::new(Versions::read(source)?);
        let (clock, calendar) = read_clock(source)?;
        Ok(Self {
            values,
            expiries: (read_pairs(source)?, clock),
            versions,
            calendar,
        })
    }

    fn content_hash(&self) -> Option<u64> {
        self.values.is_empty().then_some(0)
    }
}

fn read_clock(source: &mut dyn Source) -> Result<(Span, Option<Box<Calendar>>), ImageError> {
    let clock = read_number(source)?;
    if clock & HAS_CALENDAR == 0 {
        return Ok((Span(clock), None));
    }
    let length = read_number(source)?;
    if length > CALENDAR_BYTES_MAX {
        return Err(ImageError::Malformed(format!(
            "the calendar has {length} bytes, expected at most {CALENDAR_BYTES_MAX}"
        )));
    }
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    read_exact(source, &mut bytes)?;
    let decoded = Serde::decode(&bytes.into());
    let Serde(calendar) = decoded.map_err(|error| ImageError::Malformed(error.to_string()))?;
    Ok((Span(clock & !HAS_CALENDAR), Some(calendar)))
}

/// A source that copies the bytes that are read from it.
struct Copying<'a> {
    source: &'a mut dyn Source,
    sink: &'a mut dyn Sink,
    /// Whether the copy differs from the original.
    is_changed: bool,
}

impl Source for Copying<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ImageError> {
        let count = self.source.read(buffer)?;
        self.sink.write(&buffer[..count])?;
        Ok(count)
    }
}

/// Decodes an image without keeping its keys and values. Returns the number of keys.
pub(crate) fn count_keys(source: &mut dyn Source) -> Result<u64, ImageError> {
    let (keys, _) = skip_to_expiries(source)?;
    skip_pairs(source)?;
    Ok(keys)
}

/// Copies an image, and lets the keys with a time of day expire as if the replicated clock had gone
/// on since it showed `clock`. Returns the number of those whose time has passed.
///
/// With the image of another state machine, it stops early and leaves the rest to the caller. It
/// fails only if it has changed such an image by then.
pub(crate) fn copy_with_present_lifetimes(
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    clock: Span,
    now_millis: u64,
) -> Result<u64, ImageError> {
    let mut copying = Copying {
        source,
        sink,
        is_changed: false,
    };
    match catch_up(&mut copying, clock, now_millis) {
        Err(ImageError::Malformed(_) | ImageError::Truncated { .. }) if !copying.is_changed => {
            Ok(0)
        }
        copied => copied,
    }
}

fn catch_up(copying: &mut Copying<'_>, clock: Span, now_millis: u64) -> Result<u64, ImageError> {
    let (_, calendar) = skip_to_expiries(copying)?;
    let clock = calendar
        .as_ref()
        .map_or(clock, |calendar| calendar.clock_at(clock));
    let counts_itself = calendar.as_deref().is_some_and(Calendar::has_anchors);
    let defers_lifetimes = calendar.as_deref().is_some_and(Calendar::defers_lifetimes);
    let mut buffer = [0; SKIPPED_BYTES];
    let mut expired = 0;
    for _ in 0..read_number(copying)? {
        skip_part(copying, &mut buffer)?;
        let length = read_number(copying)?;
        let count = copying.source.read(limited(&mut buffer, length))?;
        let mut value = buffer[..count].to_vec();
        let has_expired = expiry::catch_up(&mut value, clock, now_millis);
        expired += u64::from(has_expired);
        // The new cluster will count the time since the backup, which must not count twice.
        let is_deferred = defers_lifetimes && !expiry::has_started(&value);
        if counts_itself && !is_deferred && !has_expired {
            value.copy_from_slice(&buffer[..count]);
        }
        copying.is_changed |= value != buffer[..count];
        copying.sink.write(&value)?;
        skip(copying, length - count as u64, &mut buffer)?;
    }
    if copying.read(&mut [0])? > 0 {
        return Err(ImageError::Malformed(
            "bytes are left over after the store".to_string(),
        ));
    }
    Ok(expired)
}

/// Reads the values, their versions and the clock. Returns the number of keys, and the calendar.
fn skip_to_expiries(source: &mut dyn Source) -> Result<(u64, Option<Box<Calendar>>), ImageError> {
    let keys = skip_pairs(source)?;
    Versions::read(source)?;
    let (_, calendar) = read_clock(source)?;
    Ok((keys, calendar))
}

/// Reads pairs, and returns their number.
fn skip_pairs(source: &mut dyn Source) -> Result<u64, ImageError> {
    let mut buffer = [0; SKIPPED_BYTES];
    let count = read_number(source)?;
    for _ in 0..count {
        skip_part(source, &mut buffer)?;
        skip_part(source, &mut buffer)?;
    }
    Ok(count)
}

fn skip_part(source: &mut dyn Source, buffer: &mut [u8]) -> Result<(), ImageError> {
    let length = read_number(source)?;
    skip(source, length, buffer)
}

fn skip(source: &mut dyn Source, mut bytes: u64, buffer: &mut [u8]) -> Result<(), ImageError> {
    while bytes > 0 {
        let piece = limited(buffer, bytes);
        read_exact(source, piece)?;
        bytes -= piece.len() as u64;
    }
    Ok(())
}

fn limited(buffer: &mut [u8], bytes_max: u64) -> &mut [u8] {
    let length = buffer
        .len()
        .min(usize::try_from(bytes_max).unwrap_or(usize::MAX));
    &mut buffer[..length]
}

fn read_number(source: &mut dyn Source) -> Result<u64, ImageError> {
    read_array(source).map(u64::from_le_bytes)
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
