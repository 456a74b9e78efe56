//! Commands and queries of the key-value store, and their encoding.

use bytes::Bytes;
use raft_core::Span;
use raft_core::replica::{Command, CommandError, Serde};

use super::calendar::CalendarReport;
use super::expiry::{to_deadline, to_time_of_day};
use super::{Step, Watched};

/// The condition under which a `Set` takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    Always,
    /// Only if the key has no value (`NX`).
    Absent,
    /// Only if the key has a value (`XX`).
    Present,
}

impl Condition {
    pub(super) const fn holds(self, is_present: bool) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => !is_present,
            Self::Present => is_present,
        }
    }
}

/// The expiry of a key after its value is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key does not expire.
    Never,
    /// The key keeps its previous expiry (`KEEPTTL`).
    Kept,
    /// The key expires after this lifetime (`EX`, `PX`).
    After(Span),
}

/// A write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KvCommand {
    /// Sets a value; returns whether it did, or the previous value.
    Set {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition.
        condition: Condition,
        /// Whether to return the previous value (`GET`).
        get: bool,
        /// The expiry.
        expiry: Expiry,
    },
    /// Sets a value if there is none; returns 1 or 0.
    SetNx {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Sets several values.
    MSet(Vec<(Bytes, Bytes)>),
    /// Removes a value and returns it.
    GetDel(Bytes),
    /// Removes values and returns how many existed.
    Del(Vec<Bytes>),
    /// Adds to a number and returns the sum.
    IncrBy {
        /// The key.
        key: Bytes,
        /// The number to add.
        by: i64,
    },
    /// Appends to a value and returns its length.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Removes all keys.
    FlushAll,
    /// Sets the lifetime of a key; returns 1, or 0 if it has no value.
    Expire {
        /// The key.
        key: Bytes,
        /// The lifetime. If it is 2^63 plus a number of milliseconds below 2^53, the command keeps the lifetime of the key,
        /// and notes this time of day since 1970 for `EXPIRETIME`. The members have to agree on version 1 of the commands
        /// first. If it is 2^63 + 2^62 plus a time of the replicated clock below 2^61, a key that has a lifetime expires at
        /// that time instead. This needs version 2.
        after: Span,
    },
    /// Removes the expiry of a key; returns 1, or 0 if it had none.
    Persist(Bytes),
    /// Executes several steps atomically, if the watched keys were not written in the meantime; returns the reply of
    /// each step, or null (`MULTI`, `EXEC`).
    All {
        /// The watched keys, with the entries that wrote them last.
        watched: Watched,
        /// The steps, in order.
        steps: Vec<Step>,
    },
    /// Reports the calendar of a node, so that keys also expire while there is no leader. This needs version 4.
    Calendar(Box<CalendarReport>),
}

/// A read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KvQuery {
    /// Returns a value.
    Get(Bytes),
    /// Returns several values.
    MGet(Vec<Bytes>),
    /// Returns how many of these keys have a value; a key that is named twice counts twice.
    Exists(Vec<Bytes>),
    /// Returns the length of a value.
    StrLen(Bytes),
    /// Returns the type of a value.
    Type(Bytes),
    /// Returns some of the keys, and the cursor for the next call.
    Scan {
        /// The cursor; 0 starts a scan.
        cursor: u64,
        /// The pattern that keys must match.
        pattern: Option<Bytes>,
        /// The approximate number of keys to examine.
        count: u64,
        /// The type that values must have.
        kind: Option<Bytes>,
    },
    /// Returns the number of keys.
    DbSize,
    /// Returns the remaining lifetime of a key, in seconds.
    Ttl(Bytes),
    /// Returns the remaining lifetime of a key, in milliseconds.
    PTtl(Bytes),
    /// Returns the entries that wrote these keys last (`WATCH`).
    Versions(Vec<Bytes>),
}

impl KvQuery {
    /// Returns the keys that the query names.
    pub(crate) fn keys(&self) -> &[Bytes] {
        match self {
            Self::Get(key)
            | Self::StrLen(key)
            | Self::Type(key)
            | Self::Ttl(key)
            | Self::PTtl(key) => core::slice::from_ref(key),
            Self::MGet(keys) | Self::Exists(keys) | Self::Versions(keys) => keys,
            Self::Scan { .. } | Self::DbSize => &[],
        }
    }
}

/// The size of the length before each argument.
const LENGTH_BYTES: usize = 4;

/// The first byte of an encoded command. The numbers are part of the log format and must not change.
mod op {
    pub(super) const SET: u8 = 1;
    pub(super) const SET_NX: u8 = 2;
    pub(super) const M_SET: u8 = 3;
    pub(super) const GET_DEL: u8 = 4;
    pub(super) const DEL: u8 = 5;
    pub(super) const INCR_BY: u8 = 6;
    pub(super) const APPEND: u8 = 7;
    pub(super) const FLUSH_ALL: u8 = 8;
    pub(super) const EXPIRE: u8 = 9;
    pub(super) const PERSIST: u8 = 10;
    pub(super) const ALL: u8 = 11;
    pub(super) const CALENDAR: u8 = 12;
}

/// The flags of an encoded `SET`, besides its condition.
mod flag {
    pub(crate) const GET: u8 = 4;
    /// A third argument is the lifetime.
    pub(super) const EXPIRES: u8 = 8;
    pub(super) const KEEP_TTL: u8 = 16;
}

impl KvCommand {
    /// Returns a checksum of the encoded command, computed without a copy.
    pub(crate) fn digest(&self) -> u32 {
        self.in_parts(|op, flags, arguments| {
            let mut digest = crc32fast::Hasher::new();
            digest.update(&[op, flags]);
            for argument in arguments {
                digest.update(&length(argument));
                digest.update(argument);
            }
            digest.finalize()
        })
    }

    /// Returns the size of the encoded command.
    pub(crate) fn bytes(&self) -> usize {
        self.in_parts(|_, _, arguments| arguments.iter().map(|a| a.len() + LENGTH_BYTES).sum())
    }

    /// Returns the size of the longest key or value.
    pub(crate) fn longest_argument(&self) -> usize {
        self.in_parts(|_, _, arguments| arguments.iter().map(|a| a.len()).max().unwrap_or(0))
    }

    /// Returns the keys that the command names.
    pub(crate) fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Set { key, .. }
            | Self::SetNx { key, .. }
            | Self::GetDel(key)
            | Self::IncrBy { key, .. }
            | Self::Append { key, .. }
            | Self::Expire { key, .. }
            | Self::Persist(key) => vec![key],
            Self::MSet(pairs) => pairs.iter().map(|(key, _)| key).collect(),
            Self::Del(keys) => keys.iter().collect(),
            Self::FlushAll | Self::Calendar(_) => Vec::new(),
            Self::All { steps, .. } => steps.iter().flat_map(Step::keys).collect(),
        }
    }

    /// Whether effect and reply are the same for every previous value.
    pub(crate) fn is_blind(&self) -> bool {
        if let Self::Set {
            condition,
            get,
            expiry,
            ..
        } = self
        {
            return *condition == Condition::Always && !get && *expiry != Expiry::Kept;
        }
        matches!(self, Self::MSet(_) | Self::FlushAll)
    }

    /// Whether its reply is a value that it replaces or removes.
    pub(crate) const fn returns_value(&self) -> bool {
        matches!(self, Self::GetDel(_) | Self::Set { get: true, .. })
    }

    /// Whether it may give a key a lifetime.
    pub(crate) fn sets_lifetime(&self) -> bool {
        if let Self::All { steps, .. } = self {
            return steps
                .iter()
                .filter_map(Step::command)
                .any(Self::sets_lifetime);
        }
        matches!(
            self,
            Self::Expire { .. }
                | Self::Set {
                    expiry: Expiry::After(_),
                    ..
                }
        )
    }

    /// Returns the version of the commands that this one needs.
    pub(super) fn version(&self) -> u32 {
        match self {
            Self::Calendar(_) => 4,
            Self::Expire { after, .. } => version_of_lifetime(*after),
            Self::All { steps, .. } => steps.iter().fold(0, |version, step| {
                // Not by recursion: a transaction contains no other.
                let Step::Write(Self::Expire { after, .. }) = step else {
                    return version;
                };
                version.max(version_of_lifetime(*after))
            }),
            Self::Set { .. }
            | Self::SetNx { .. }
            | Self::MSet(_)
            | Self::GetDel(_)
            | Self::Del(_)
            | Self::IncrBy { .. }
            | Self::Append { .. }
            | Self::FlushAll
            | Self::Persist(_) => 0,
        }
    }

    /// Whether an encoded command is a transaction.
    pub(crate) fn is_several(encoded: &[u8]) -> bool {
        encoded.first() == Some(&op::ALL)
    }

    /// Returns the first key of an encoded command, if it has one.
    pub(super) fn first_key(encoded: &[u8]) -> Option<&[u8]> {
        Some(split_argument(encoded.get(2..)?)?.0)
    }

    /// Returns key and value of an encoded `SET` without conditions, expiry or `GET`.
    #[inline]
    pub(super) fn plain_set(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
        let ([op::SET, 0], rest) = encoded.split_first_chunk()? else {
            return None;
        };
        let (key, rest) = split_argument(rest)?;
        let (value, rest) = split_argument(rest)?;
        rest.is_empty().then_some((key, value))
    }

    /// Passes the operation, the flags and the arguments to `take`, without copying them.
    fn in_parts<T>(&self, take: impl FnOnce(u8, u8, &[&[u8]]) -> T) -> T {
        match self {
            Self::Set {
                key,
                value,
                condition,
                get,
                expiry,
            } => {
                let condition = match condition {
                    Condition::Always => 0,
                    Condition::Absent => 1,
                    Condition::Present => 2,
                };
                let flags = condition | if *get { flag::GET } else { 0 };
                match expiry {
                    Expiry::Never => take(op::SET, flags, &[key, value]),
                    Expiry::Kept => take(op::SET, flags | flag::KEEP_TTL, &[key, value]),
                    Expiry::After(span) => {
                        let span = span.0.to_le_bytes();
                        take(op::SET, flags | flag::EXPIRES, &[key, value, &span])
                    }
                }
            }
            Self::SetNx { key, value } => take(op::SET_NX, 0, &[key, value]),
            Self::MSet(pairs) => {
                let pairs = pairs.iter();
                let pairs = pairs.flat_map(|(key, value)| [&key[..], &value[..]]);
                take(op::M_SET, 0, &pairs.collect::<Vec<_>>())
            }
            Self::GetDel(key) => take(op::GET_DEL, 0, &[key]),
            Self::Del(keys) => {
                let keys = keys.iter().map(|key| &key[..]);
                take(op::DEL, 0, &keys.collect::<Vec<_>>())
            }
            Self::IncrBy { key, by } => take(op::INCR_BY, 0, &[key, &by.to_le_bytes()]),
            Self::Append { key, value } => take(op::APPEND, 0, &[key, value]),
            Self::FlushAll => take(op::FLUSH_ALL, 0, &[]),
            Self::Expire { key, after } => take(op::EXPIRE, 0, &[key, &after.0.to_le_bytes()]),
            Self::Persist(key) => take(op::PERSIST, 0, &[key]),
            Self::Calendar(report) => take(op::CALENDAR, 0, &[&Serde(report.clone()).encode()]),
            Self::All { watched, steps } => {
                let watched = watched.encode();
                let steps = steps.iter().map(Step::encode);
                let parts: Vec<Vec<u8>> = core::iter::once(watched).chain(steps).collect();
                let parts: Vec<&[u8]> = parts.iter().map(|part| &part[..]).collect();
                take(op::ALL, 0, &parts)
            }
        }
    }
}

impl Command for KvCommand {
    fn is_upkeep(&self) -> bool {
        matches!(self, Self::Calendar(_))
    }

    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        Bytes::from(out)
    }

    /// Encodes the operation, the flags, and each argument after its length.
    fn encode_into(&self, out: &mut Vec<u8>) {
        self.in_parts(|op, flags, arguments| {
            let size: usize = arguments.iter().map(|a| a.len() + 4).sum();
            out.reserve(2 + size);
            out.extend_from_slice(&[op, flags]);
            for argument in arguments {
                put_argument(argument, out);
            }
        });
    }

    /// Accepts all commands except transactions that no client can send: nested ones, and those with a `SCAN` or
    /// `Versions` query.
    fn is_readable(&self, _encoded: &Bytes) -> bool {
        if let Self::All { steps, .. } = self {
            steps.iter().all(Step::is_possible)
        } else {
            true
        }
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let Some([op, flags]) = bytes.first_chunk() else {
            return Err(CommandError("it ends too early".to_string()));
        };
        let op = *op;
        let flags = *flags;
        let mut arguments = Arguments { bytes, at: 2 };
        let command = match op {
            op::SET => Self::Set {
                key: arguments.expect(op)?,
                value: arguments.expect(op)?,
                condition: match flags & 3 {
                    0 => Condition::Always,
                    1 => Condition::Absent,
                    2 => Condition::Present,
                    _ => return Err(wrong(op)),
                },
                get: flags & flag::GET != 0,
                expiry: match flags & !(3 | flag::GET) {
                    0 => Expiry::Never,
                    flag::KEEP_TTL => Expiry::Kept,
                    flag::EXPIRES => Expiry::After(Span(arguments.expect_number(op)?)),
                    _ => return Err(wrong(op)),
                },
            },
            op::SET_NX => Self::SetNx {
                key: arguments.expect(op)?,
                value: arguments.expect(op)?,
            },
            op::M_SET => {
                let mut pairs = Vec::new();
                while let Some(key) = arguments.next()? {
                    pairs.push((key, arguments.expect(op)?));
                }
                Self::MSet(pairs)
            }
            op::GET_DEL => Self::GetDel(arguments.expect(op)?),
            op::DEL => Self::Del(arguments.rest()?),
            op::INCR_BY => Self::IncrBy {
                key: arguments.expect(op)?,
                by: arguments.expect_number(op)?.cast_signed(),
            },
            op::APPEND => Self::Append {
                key: arguments.expect(op)?,
                value: arguments.expect(op)?,
            },
            op::FLUSH_ALL => Self::FlushAll,
            op::EXPIRE => Self::Expire {
                key: arguments.expect(op)?,
                after: Span(arguments.expect_number(op)?),
            },
            op::PERSIST => Self::Persist(arguments.expect(op)?),
            op::CALENDAR => Self::Calendar(Serde::decode(&arguments.expect(op)?)?.0),
            op::ALL => {
                let watched = Watched::decode(&arguments.expect(op)?)?;
                let mut steps = Vec::new();
                while let Some(step) = arguments.next()? {
                    steps.push(Step::decode(&step)?);
                }
                Self::All { watched, steps }
            }
            _ => return Err(CommandError(format!("operation {op} is not known"))),
        };
        if arguments.next()?.is_some() {
            return Err(wrong(op));
        }
        Ok(command)
    }
}

fn version_of_lifetime(after: Span) -> u32 {
    if to_deadline(after).is_some() {
        2
    } else {
        u32::from(to_time_of_day(after).is_some())
    }
}

/// Appends an argument after its length.
pub(super) fn put_argument(argument: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&length(argument));
    out.extend_from_slice(argument);
}

/// An iterator over the arguments of an encoded command.
pub(super) struct Arguments<'a> {
    pub(super) bytes: &'a Bytes,
    pub(super) at: usize,
}

impl Arguments<'_> {
    /// Returns the next argument, if there is one.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, CommandError> {
        let rest = &self.bytes[self.at..];
        if rest.is_empty() {
            return Ok(None);
        }
        let early = || CommandError("an argument ends too early".to_string());
        let (argument, _) = split_argument(rest).ok_or_else(early)?;
        let start = self.at + LENGTH_BYTES;
        self.at = start + argument.len();
        Ok(Some(self.bytes.slice(start..self.at)))
    }

    /// Returns all remaining arguments.
    pub(super) fn rest(&mut self) -> Result<Vec<Bytes>, CommandError> {
        core::iter::from_fn(|| self.next().transpose()).collect()
    }

    /// Returns the next argument, or an error if there is none.
    pub(super) fn expect(&mut self, op: u8) -> Result<Bytes, CommandError> {
        self.next()?.ok_or_else(|| wrong(op))
    }

    /// Returns the next argument as a number, or an error.
    pub(super) fn expect_number(&mut self, op: u8) -> Result<u64, CommandError> {
        let number = self.expect(op)?;
        let number = number[..].try_into().map_err(|_| wrong(op))?;
        Ok(u64::from_le_bytes(number))
    }
}

/// Splits an encoded argument from the rest.
fn split_argument(encoded: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = encoded.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

fn length(argument: &[u8]) -> [u8; 4] {
    let length = u32::try_from(argument.len()).unwrap_or(u32::MAX);
    length.to_le_bytes()
}

pub(super) fn wrong(op: u8) -> CommandError {
    CommandError(format!("operation {op} has other arguments"))
}

#[cfg(test)]
mod tests {
    use raft_core::Index;

    use super::*;

    #[test]
    fn every_command_decodes_to_itself() {
        let b = |text: &'static str| Bytes::from_static(text.as_bytes());
        let set = |value, condition, get, expiry| KvCommand::Set {
            key: b("k"),
            value: b(value),
            condition,
            get,
            expiry,
        };
        let commands = [
            set("", Condition::Present, true, Expiry::Kept),
            set("v", Condition::Always, false, Expiry::Never),
            set("v", Condition::Always, true, Expiry::Never),
            set("v", Condition::Always, false, Expiry::After(Span(7))),
            KvCommand::SetNx {
                key: b("k"),
                value: b("v"),
            },
            KvCommand::MSet(vec![(b("a"), b("1")), (b("b"), b("2"))]),
            KvCommand::GetDel(b("k")),
            KvCommand::Del(vec![b("a"), b("b")]),
            KvCommand::IncrBy {
                key: b("n"),
                by: i64::MIN,
            },
            KvCommand::Append {
                key: b("k"),
                value: b("v"),
            },
            KvCommand::FlushAll,
            KvCommand::Expire {
                key: b("k"),
                after: Span(u64::MAX),
            },
            KvCommand::Persist(b("k")),
            KvCommand::All {
                watched: Watched(vec![(b("a"), Index(7)), (b("b"), Index(0))]),
                steps: vec![
                    Step::Write(KvCommand::FlushAll),
                    Step::Read(KvQuery::MGet(vec![b("a"), b("b")])),
                ],
            },
        ];
        for command in commands {
            let bytes = command.encode();
            assert_eq!(command.digest(), crc32fast::hash(&bytes));
            assert_eq!(KvCommand::decode(&bytes).as_ref(), Ok(&command));
            let is_plain = command == set("v", Condition::Always, false, Expiry::Never);
            let plain = is_plain.then_some((&b"k"[..], &b"v"[..]));
            assert_eq!(KvCommand::plain_set(&bytes), plain);
        }
    }

    properties! {
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) -> bool {
            let bytes = Bytes::from(bytes);
            let decoded = KvCommand::decode(&bytes);
            assert!(decoded.is_ok() || KvCommand::plain_set(&bytes).is_none());
            decoded.is_err() || bytes.len() >= 2
        }
    }
}
