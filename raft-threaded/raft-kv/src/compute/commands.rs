//! Commands that a single node computes from its own state, because the log has no entry of their kind.
//!
//! Each reads and writes through an [`Overlay`], by commands that replicas know. Absolute times are converted with the
//! wall clock of this node: the cluster agrees on elapsed time, not on the time of day.

use bytes::Bytes;
use raft_core::Span;
use raft_threaded::os::clock::since_1970;

use super::decimal::{Decimal, NotDecimal};
use super::overlay::{Overlay, Stop};
use crate::resp::Reply;
use crate::store::expiry::from_time_of_day;
use crate::store::{Condition, Expiry, KvCommand, KvQuery, VALUE_BYTES_MAX, scan};

pub(crate) const SECOND: Span = Span::from_millis(1_000);
pub(crate) const MILLISECOND: Span = Span::from_millis(1);

/// A computed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Computed {
    /// A `SET` whose lifetime was computed with the wall clock, from this time in milliseconds since 1970.
    Set(KvCommand, u64),
    /// Sets the expiry under a condition; without a lifetime, the key expires immediately.
    Expire {
        key: Bytes,
        after: Option<Span>,
        time_of_day: Option<u64>,
        only: Only,
    },
    /// Returns a value and changes its expiry.
    GetEx {
        key: Bytes,
        /// An invalid time is an error only if the key exists, as in Redis.
        expiry: Result<Expiry, String>,
        time_of_day: Option<u64>,
    },
    /// Sets several values if none of the keys has one.
    MSetNx(Vec<(Bytes, Bytes)>),
    AddDecimal {
        key: Bytes,
        by: Decimal,
    },
    /// Overwrites part of a value.
    SetRange {
        key: Bytes,
        offset: usize,
        part: Bytes,
    },
    Rename {
        from: Bytes,
        to: Bytes,
        only_new: bool,
    },
    Copy {
        from: Bytes,
        to: Bytes,
        replace: bool,
    },
    /// Returns part of a value.
    GetRange {
        key: Bytes,
        first: i64,
        last: i64,
    },
    /// Returns the time at which a key expires, in this unit.
    ExpireTime {
        key: Bytes,
        unit: Span,
    },
    Keys(Bytes),
    RandomKey,
    /// A plain read that has to stay behind the computed reads of its connection.
    Query(KvQuery),
}

/// The conditions of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Only {
    /// The key has no expiry (`NX`).
    pub(crate) new: bool,
    /// The key has an expiry (`XX`).
    pub(crate) old: bool,
    /// The key would expire later (`GT`). A key without an expiry never does.
    pub(crate) later: bool,
    /// The key would expire earlier (`LT`).
    pub(crate) earlier: bool,
}

impl Only {
    /// Whether the conditions allow a lifetime for a key with this remaining one.
    fn allows(self, left: Option<u64>, after: u64) -> bool {
        !(self.new && left.is_some()
            || self.old && left.is_none()
            || self.later && left.is_none_or(|left| after <= left)
            || self.earlier && left.is_some_and(|left| after >= left))
    }
}

impl Computed {
    /// Whether the command never writes.
    pub(crate) const fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::GetRange { .. }
                | Self::ExpireTime { .. }
                | Self::Keys(_)
                | Self::RandomKey
                | Self::Query(_)
        )
    }

    /// Returns the keys of a command that only reads those.
    pub(crate) fn keys_read(&self) -> &[Bytes] {
        if let Self::GetRange { key, .. } | Self::ExpireTime { key, .. } = self {
            core::slice::from_ref(key)
        } else if let Self::Query(query) = self {
            query.keys()
        } else {
            &[]
        }
    }

    /// Returns the approximate size of its arguments.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Set(command, _) => command.bytes(),
            Self::MSetNx(pairs) => pairs
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum(),
            Self::SetRange { key, part, .. } => key.len() + part.len(),
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => from.len() + to.len(),
            Self::Expire { key, .. }
            | Self::GetEx { key, .. }
            | Self::AddDecimal { key, .. }
            | Self::GetRange { key, .. }
            | Self::ExpireTime { key, .. }
            | Self::Keys(key) => key.len(),
            Self::RandomKey => 0,
            Self::Query(query) => query.keys().iter().map(Bytes::len).sum(),
        }
    }

    /// Executes the command.
    pub(crate) fn run(&self, state: &mut Overlay<'_>) -> Result<Reply, Stop> {
        // A write command is refused even if it would change nothing.
        if !self.only_reads()
            && let Some(refusal) = state.write_refusal()
        {
            return Ok(refusal);
        }
        match self {
            Self::Set(command, time_of_day) => set(state, command, *time_of_day),
            Self::Expire {
                key,
                after,
                time_of_day,
                only,
            } => expire_if(state, key, (*after, *time_of_day), *only),
            Self::GetEx {
                key,
                expiry,
                time_of_day,
            } => get_ex(state, key, expiry.clone(), *time_of_day),
            Self::MSetNx(pairs) => {
                let keys = pairs.iter().map(|(key, _)| key.clone()).collect();
                if state.answer(&KvQuery::Exists(keys))? != Reply::Integer(0) {
                    return Ok(Reply::Integer(0));
                }
                let set = state.execute(KvCommand::MSet(pairs.clone()))?;
                Ok(written(Reply::Integer(1), set))
            }
            Self::AddDecimal { key, by } => add_decimal(state, key, *by),
            Self::SetRange { key, offset, part } => set_range(state, key, *offset, part),
            Self::Rename { from, to, only_new } => rename(state, from, to, *only_new),
            Self::Copy { from, to, replace } => copy(state, from, to, *replace),
            Self::GetRange { key, first, last } => {
                let value = get(state, key)?.unwrap_or_default();
                Ok(Reply::Bulk(range(&value, *first, *last)))
            }
            Self::ExpireTime { key, unit } => {
                let left = state.answer(&KvQuery::PTtl(key.clone()))?;
                let Reply::Integer(left @ 0..) = left else {
                    return Ok(left);
                };
                let end = match state.time_of_day(key)? {
                    Some(named) => i64::try_from(named).unwrap_or(i64::MAX),
                    None => left.saturating_add(unix_millis()),
                };
                let unit = i64::try_from(unit.0 / MILLISECOND.0).unwrap_or(1);
                Ok(Reply::Integer(end.saturating_add(unit / 2) / unit))
            }
            Self::Query(query) => state.answer(query),
            Self::Keys(pattern) => Ok(scan::keys(state.read_all()?, pattern)),
            Self::RandomKey => {
                let point = getrandom::u64().map_or(0, |draw| draw >> 1);
                state.key_near(point).map(Reply::optional)
            }
        }
    }
}

/// Returns the reply of a command after its write, or the error of the write.
fn written(reply: Reply, write: Reply) -> Reply {
    if let Reply::Error(_) = write {
        write
    } else {
        reply
    }
}

fn get(state: &mut Overlay<'_>, key: &Bytes) -> Result<Option<Bytes>, Stop> {
    let Reply::Bulk(value) = state.answer(&KvQuery::Get(key.clone()))? else {
        return Ok(None);
    };
    Ok(Some(value))
}

/// Returns the remaining lifetime of a key in milliseconds, if it has one.
fn left(state: &mut Overlay<'_>, key: &Bytes) -> Result<Option<u64>, Stop> {
    let Reply::Integer(left) = state.answer(&KvQuery::PTtl(key.clone()))? else {
        return Ok(None);
    };
    Ok(u64::try_from(left).ok())
}

/// Notes the time of day at which a key expires, for `EXPIRETIME`, if all members of the cluster can.
fn note(state: &mut Overlay<'_>, key: &Bytes, time_of_day: Option<u64>) -> Result<(), Stop> {
    if state.agreed() > 0
        && let Some(after) = time_of_day.and_then(from_time_of_day)
    {
        let key = key.clone();
        state.execute(KvCommand::Expire { key, after })?;
    }
    Ok(())
}

fn set(state: &mut Overlay<'_>, command: &KvCommand, time_of_day: u64) -> Result<Reply, Stop> {
    let KvCommand::Set { key, condition, .. } = command else {
        unreachable!("only `SET` is computed like this");
    };
    let takes_effect = match condition {
        Condition::Always => true,
        Condition::Absent => get(state, key)?.is_none(),
        Condition::Present => get(state, key)?.is_some(),
    };
    let reply = state.execute(command.clone())?;
    if !takes_effect || matches!(reply, Reply::Error(_)) {
        return Ok(reply);
    }
    if left(state, key)? == Some(0) {
        // Its time was over before it was set.
        state.execute(KvCommand::Del(vec![key.clone()]))?;
    }
    note(state, key, Some(time_of_day))?;
    Ok(reply)
}

fn get_ex(
    state: &mut Overlay<'_>,
    key: &Bytes,
    expiry: Result<Expiry, String>,
    time_of_day: Option<u64>,
) -> Result<Reply, Stop> {
    let value = state.answer(&KvQuery::Get(key.clone()))?;
    let named = key.clone();
    let change = match expiry {
        Ok(Expiry::Never) => KvCommand::Persist(named),
        Ok(Expiry::After(Span(0))) => KvCommand::Del(vec![named]),
        Ok(Expiry::After(after)) => KvCommand::Expire { key: named, after },
        Err(error) if value != Reply::Null => return Ok(Reply::Error(error)),
        Ok(Expiry::Kept) | Err(_) => return Ok(value),
    };
    let change = state.execute(change)?;
    note(state, key, time_of_day)?;
    Ok(written(value, change))
}

fn expire_if(
    state: &mut Overlay<'_>,
    key: &Bytes,
    (after, time_of_day): (Option<Span>, Option<u64>),
    only: Only,
) -> Result<Reply, Stop> {
    let millis = after.map_or(0, |after| after.0 / MILLISECOND.0);
    if only != Only::default() {
        // Equal times of day give different lifetimes, because they were converted at different moments.
        let is_allowed = match state.time_of_day(key)?.zip(time_of_day) {
            Some((old, new)) => only.allows(Some(old), new),
            None => only.allows(left(state, key)?, millis),
        };
        if !is_allowed {
            return Ok(Reply::Integer(0));
        }
    }
    let named = key.clone();
    let reply = state.execute(match after {
        Some(after) => KvCommand::Expire { key: named, after },
        None => KvCommand::Del(vec![named]),
    })?;
    note(state, key, time_of_day)?;
    Ok(reply)
}

fn add_decimal(state: &mut Overlay<'_>, key: &Bytes, by: Decimal) -> Result<Reply, Stop> {
    let number = get(state, key)?.map_or(Ok(Decimal::ZERO), |value| Decimal::parse(&value));
    let sum = match number.and_then(|number| number.checked_add(by).ok_or(NotDecimal::TooLarge)) {
        Ok(sum) => Bytes::from(sum.to_string()),
        Err(error) => return Ok(Reply::Error(not_decimal(error))),
    };
    let set = state.execute(put(key, sum.clone(), Expiry::Kept))?;
    Ok(written(Reply::Bulk(sum), set))
}

pub(crate) fn not_decimal(error: NotDecimal) -> String {
    match error {
        NotDecimal::Malformed => "ERR value is not a valid float",
        NotDecimal::TooLarge => "ERR increment would produce Infinity or a number above 10^21",
    }
    .to_string()
}

/// Returns a `SET` without a condition.
pub(crate) fn put(key: &Bytes, value: Bytes, expiry: Expiry) -> KvCommand {
    KvCommand::Set {
        key: key.clone(),
        value,
        condition: Condition::Always,
        get: false,
        expiry,
    }
}

fn set_range(
    state: &mut Overlay<'_>,
    key: &Bytes,
    offset: usize,
    part: &Bytes,
) -> Result<Reply, Stop> {
    let mut value = get(state, key)?.unwrap_or_default().to_vec();
    if part.is_empty() {
        return Ok(Reply::number(value.len()));
    }
    let end = offset.saturating_add(part.len());
    if end > VALUE_BYTES_MAX {
        return Ok(Reply::Error(format!(
            "ERR string exceeds maximum allowed size: {end} bytes, and {VALUE_BYTES_MAX} are possible"
        )));
    }
    value.resize(value.len().max(end), 0);
    value[offset..end].copy_from_slice(part);
    let length = Reply::number(value.len());
    let set = state.execute(put(key, value.into(), Expiry::Kept))?;
    Ok(written(length, set))
}

fn rename(
    state: &mut Overlay<'_>,
    from: &Bytes,
    to: &Bytes,
    only_new: bool,
) -> Result<Reply, Stop> {
    if get(state, from)?.is_none() {
        return Ok(Reply::Error("ERR no such key".to_string()));
    }
    let reply = |count| if only_new { count } else { Reply::OK };
    if from == to {
        return Ok(reply(Reply::Integer(0)));
    }
    let copied = copy(state, from, to, !only_new)?;
    if copied != Reply::Integer(1) {
        return Ok(copied);
    }
    let removed = state.execute(KvCommand::Del(vec![from.clone()]))?;
    Ok(written(reply(copied), removed))
}

/// Copies a key with its expiry; returns 1, or 0 if there is nothing to copy or another value is in the way.
fn copy(state: &mut Overlay<'_>, from: &Bytes, to: &Bytes, replace: bool) -> Result<Reply, Stop> {
    let Some(value) = get(state, from)? else {
        return Ok(Reply::Integer(0));
    };
    if !replace && get(state, to)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    let left = left(state, from)?;
    let expiry = left.map_or(Expiry::Never, |left| Expiry::After(Span::from_millis(left)));
    let time_of_day = state.time_of_day(from)?;
    let set = state.execute(put(to, value, expiry))?;
    if set != Reply::OK {
        return Ok(set);
    }
    note(state, to, time_of_day)?;
    Ok(Reply::Integer(1))
}

/// Returns part of a value by its first and last position, which count from the end if they are negative.
fn range(value: &Bytes, first: i64, last: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    if first < 0 && last < first {
        return Bytes::new();
    }
    // Positions before the start are those of the first byte.
    let place = |at: i64| if at < 0 { (at + length).max(0) } else { at };
    let first = place(first);
    let end = place(last).min(length - 1) + 1;
    let places = usize::try_from(first).ok().zip(usize::try_from(end).ok());
    match places {
        Some((first, end)) if first < end => value.slice(first..end),
        _ => Bytes::new(),
    }
}

pub(crate) fn unix_millis() -> i64 {
    i64::try_from(since_1970().as_millis()).unwrap_or(i64::MAX)
}

/// Returns the reply to `TIME`: the seconds since 1970, and the microseconds within the second.
pub(crate) fn time() -> Reply {
    let now = since_1970();
    let parts = [now.as_secs(), now.subsec_micros().into()];
    Reply::Array(parts.map(|part| Reply::text(part.to_string())).into())
}
