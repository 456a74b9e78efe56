//! The key-value store as a state machine, and its formats in the log and in snapshots.
//!
//! This folder holds all code whose change can make replicas differ. Other folders only decide what is proposed.
//!
//! Invariant: the same commands in the same order produce the same replies and the same contents on every replica. The
//! texts of errors are part of the replies.

pub(crate) mod calendar;
#[cfg(test)]
mod calendar_tests;
mod command;
mod conflicts;
pub(crate) mod excerpt;
pub(crate) mod expiry;
pub(crate) mod freeing;
pub(crate) mod glob;
pub(crate) mod image;
pub(crate) mod key_versions;
mod map;
pub(crate) mod projection;
mod recent_writes;
mod reply_codec;
pub(crate) mod scan;
pub(crate) mod size;
mod transaction;

use std::mem::replace;
use std::sync::LazyLock;

use bytes::Bytes;
use crc32fast::Hasher;
use raft_core::replica::{Applied, StateMachine};
use raft_core::{Configuration, EntryId, Index, Span, Term};

use self::calendar::Calendar;
pub use self::calendar::CalendarReport;
pub use self::command::{Condition, Expiry, KvCommand, KvQuery};
use self::expiry::Expiries;
pub use self::image::KvImage;
use self::key_versions::Versions;
use self::map::Shards;
use self::map::pair::Pair;
use self::size::Size;
pub use self::transaction::{Step, Watched};
use crate::resp::Reply;

/// The reply to a command or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvReply {
    /// The reply as Redis would send it.
    pub reply: Reply,
    /// The digest of the command that caused it; none for a query, or if it was not kept.
    pub(super) of: Option<u32>,
}

/// The maximum length of a value, the same as that of an argument.
pub(crate) const VALUE_BYTES_MAX: usize = 8 << 20;

/// The maximum size of the values in one reply.
pub(super) const REPLY_BYTES_MAX: usize = 64 << 20;
/// The size of the values in one reply above which they are not copied.
const COPIED_REPLY_BYTES_MAX: usize = 256 << 10;
/// The maximum number of bytes that appends in a transaction may copy, because nothing else runs meanwhile.
pub(super) const MOVED_BYTES_MAX: usize = 256 << 20;
/// The cost of `FLUSHALL`, in copied bytes.
const FLUSH_BYTES: usize = 1 << 20;
/// The number of keys up to which a removal of all keys changes the version of each. Replies depend on it: all members need
/// the same limit.
const FLUSHED_KEYS_MAX: usize = 100_000;
/// The most keys and bytes that are freed while requests wait. Either takes about a millisecond.
const FREED_KEYS_MAX: usize = 5_000;
const FREED_BYTES_MAX: usize = 16 << 20;
/// The latest version of the commands.
///
/// | version | changes |
/// | --- | --- |
/// | 1 | [`KvCommand::Expire`] with a time of day |
/// | 2 | [`KvCommand::Expire`] with a time of the clock; overdue keys are absent |
/// | 3 | writes of other keys do not fail [`KvCommand::All`]; images have the recent writes |
/// | 4 | [`KvCommand::Calendar`]; time without a leader counts; images have the calendar |
pub(super) const COMMANDS_VERSION: u32 = 4;

/// The keys and values.
///
/// Keys are ordered by a hash, whose first bits are the cursor of `SCAN`. A scan therefore finds every key that exists
/// throughout the scan, even if other keys are added or removed.
#[derive(Debug, Default)]
pub struct KvStore {
    values: Shards,
    expiries: Expiries,
    /// Boxed, because each output of a replica has the size of its state machine.
    versions: Box<Versions>,
    /// The index of the entry that is being applied.
    at: Index,
    /// The version of the commands on which the members have agreed.
    agreed: u32,
    /// Present from version 4 of the commands on.
    calendar: Option<Box<Calendar>>,
    /// The latest committed members. The replica repeats them after a restore, so images omit them.
    configuration: Box<Configuration>,
}

/// A new hasher for each command would detect the features of the processor each time.
static EMPTY_DIGEST: LazyLock<Hasher> = LazyLock::new(Hasher::new);

/// Hashes a key: FNV-1a, then mixed. The result has 63 bits. All replicas must order keys in the same way.
pub(super) fn hash(key: &[u8]) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in key {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash ^= hash >> 32;
    (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1).max(1)
}

impl KvStore {
    /// Returns the number of keys, including expired ones that wait for their removal.
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether the store is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(super) const fn size(&self) -> Size {
        Size::of(&self.values, self.expiries.by_key())
    }

    /// Returns an upper bound for the memory that removed data has left between the present data.
    pub(super) fn hole_bytes(&self) -> u64 {
        // The queue of deadlines has had another copy of each key that expired.
        self.values.hole_bytes() + 2 * self.expiries.by_key().hole_bytes()
    }

    /// Returns the number of keys that expire.
    pub(super) fn expiring(&self) -> usize {
        self.expiries.len()
    }

    /// Returns the time of the keys' clock at which the next started lifetime ends.
    pub(super) fn next_expiry(&self) -> Option<Span> {
        self.expiries.next_end()
    }

    pub(super) fn calendar(&self) -> Option<&Calendar> {
        self.calendar.as_deref()
    }

    pub(super) const fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Returns the clock by which keys expire, at a time of the replicated clock.
    pub(super) fn clock_at(&self, replicated: Span) -> Span {
        self.calendar()
            .map_or(replicated, |calendar| calendar.clock_at(replicated))
    }

    /// Whether the clock will not make up for time before this term.
    pub(super) fn has_caught_up(&self, term: Term) -> bool {
        self.calendar()
            .is_none_or(|calendar| calendar.has_caught_up(term, &self.configuration))
    }

    /// Begins to apply an entry.
    #[inline]
    fn begin_entry(&mut self, id: EntryId) {
        self.at = id.index;
        if let Some(calendar) = &mut self.calendar
            && calendar.term() != id.term
            && let Some(delay) = calendar.begin_term(id.term)
        {
            // The former leader may have acknowledged a write, and failed before it started the
            // lifetime. That has to start before the gap.
            for key in self.expiries.start_late(calendar.clock(), delay) {
                self.take(&key);
            }
        }
    }

    fn note_lifetime(&mut self) {
        if let Some(calendar) = &mut self.calendar {
            calendar.note_lifetime(&self.configuration);
        }
    }

    /// Returns the current value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pair(key).map(Pair::value)
    }

    fn pair(&self, key: &[u8]) -> Option<&Pair> {
        let pair = self.values.get(hash(key), key);
        pair.filter(|_| !self.is_overdue(key))
    }

    /// Whether some keys may be absent although they are stored.
    const fn hides_keys(&self) -> bool {
        self.expiries.has_backlog() && self.agreed >= 2
    }

    /// Whether a key is absent because it has expired, although it still waits for its removal.
    fn is_overdue(&self, key: &[u8]) -> bool {
        self.hides_keys() && self.expiries.is_overdue(key)
    }

    /// Marks the version of a key if it is overdue, so that it differs from all that the key had while it was alive.
    fn marked(&self, key: &[u8], version: Index) -> Index {
        if self.is_overdue(key) {
            Index(version.0 | key_versions::OVERDUE)
        } else {
            version
        }
    }

    /// Returns the entry that wrote a key last, or another key that shares its version.
    pub(super) fn version(&self, key: &[u8]) -> Index {
        self.marked(key, self.versions.get(hash(key)))
    }

    /// Returns the last entry that may have changed a key, as far as this replica knows.
    fn changed(&self, key: &[u8]) -> Index {
        self.marked(key, self.versions.changed(hash(key)))
    }

    /// Whether this replica knows that nothing has changed a key since an entry, or since the version that it had then.
    ///
    /// The version may be later if all keys were removed while this one did not exist.
    fn is_unchanged(&self, key: &[u8], since: Index) -> bool {
        key_versions::is_unchanged(self.changed(key), since)
    }

    /// Returns the last entry that removed all keys.
    pub(super) const fn removed_all(&self) -> Index {
        self.versions.removed_all()
    }

    /// Returns the time of day at which a key expires, in milliseconds since 1970, if a client has named it.
    pub(super) fn time_of_day(&self, key: &[u8]) -> Option<u64> {
        self.expiries.time_of_day(key)
    }

    /// Accepts commands up to a version. For stores that only serve computations.
    pub(super) const fn accept(&mut self, version: u32) {
        self.agreed = version;
    }

    /// Removes these keys, or all if there are none given. For stores that only serve computations.
    pub(super) fn reset<'a>(&mut self, keys: Option<impl Iterator<Item = &'a Bytes>>) {
        match keys {
            Some(keys) => keys.for_each(|key| drop(self.take(key))),
            None => drop(self.execute(KvCommand::FlushAll)),
        }
        self.versions.forget_recent();
    }

    /// Executes a command in a store that only serves computations; returns which of the keys that it names it changed.
    pub(super) fn try_out(&mut self, command: KvCommand) -> (Reply, Vec<Bytes>) {
        // No other command has this index, so a key with this version was written by this one.
        self.at = Index(self.at.0 + 1);
        let mut keys: Vec<Bytes> = command.keys().into_iter().cloned().collect();
        let reply = self.execute(command);
        keys.retain(|key| self.version(key) == self.at);
        (reply, keys)
    }

    /// Returns the keys with this hash or a higher one, in order.
    pub(super) fn keys_from(&self, hash: u64) -> impl Iterator<Item = scan::Place<'_>> {
        let keys = self.values.keys_from(hash);
        keys.map(|(hash, key)| (hash, Some(key).filter(|key| !self.is_overdue(key))))
    }

    /// Sets a value, and keeps the expiry of the key.
    #[inline]
    fn put(&mut self, key: &[u8], value: &[u8]) {
        let hash = hash(key);
        self.versions.set(hash, self.at);
        self.values.set(hash, key, &[value]);
    }

    /// Sets a value, and removes the expiry of the key.
    fn replace(&mut self, key: &[u8], value: &[u8]) {
        self.expiries.forget(key);
        self.put(key, value);
    }

    fn take(&mut self, key: &[u8]) -> Option<Pair> {
        let hash = hash(key);
        let taken = self.values.remove(hash, key)?;
        self.versions.set(hash, self.at);
        self.expiries.forget(key);
        Some(taken)
    }

    /// Answers `GET`, after `earlier_bytes` of the same reply.
    fn get_one(&self, key: &[u8], earlier_bytes: usize) -> Reply {
        Reply::optional(
            self.pair(key)
                .map(|pair| value_for_reply(pair, earlier_bytes)),
        )
    }

    /// Answers `MGET`, after `earlier_bytes` of the same reply.
    fn get_many(&self, keys: &[Bytes], earlier_bytes: usize) -> Reply {
        let pairs: Vec<Option<&Pair>> = keys.iter().map(|key| self.pair(key)).collect();
        let bytes: usize = pairs.iter().flatten().map(|pair| pair.value().len()).sum();
        if bytes > REPLY_BYTES_MAX {
            return Reply::Error(format!(
                "ERR a reply of {bytes} bytes exceeds the limit of {REPLY_BYTES_MAX} bytes"
            ));
        }
        let to_bytes = |pair: &Pair| value_for_reply(pair, earlier_bytes + bytes);
        let reply = |pair: Option<&Pair>| Reply::optional(pair.map(to_bytes));
        Reply::Array(pairs.into_iter().map(reply).collect())
    }

    fn set(
        &mut self,
        (key, value): (&[u8], &[u8]),
        condition: Condition,
        get: bool,
        expiry: Expiry,
    ) -> Reply {
        if condition == Condition::Always && !get && expiry == Expiry::Never {
            // Fast path: no need to look up the previous value.
            self.replace(key, value);
            return Reply::OK;
        }
        let before = self.pair(key).cloned();
        let takes_effect = condition.holds(before.is_some());
        if takes_effect {
            self.put(key, value);
            match expiry {
                Expiry::Never => drop(self.expiries.forget(key)),
                Expiry::Kept => {}
                Expiry::After(span) => {
                    self.expiries.set(key, span);
                    self.note_lifetime();
                }
            }
        }
        match (get, takes_effect) {
            (true, _) => Reply::optional(before.as_ref().map(Pair::to_bytes)),
            (false, true) => Reply::OK,
            (false, false) => Reply::Null,
        }
    }

    fn increment(&mut self, key: &[u8], by: i64) -> Reply {
        let Some(number) = self.get(key).map_or(Some(0), parse_number) else {
            return Reply::Error("ERR value is not an integer or out of range".to_string());
        };
        let Some(sum) = number.checked_add(by) else {
            return Reply::Error("ERR increment or decrement would overflow".to_string());
        };
        self.put(key, sum.to_string().as_bytes());
        Reply::Integer(sum)
    }

    fn append(&mut self, key: &[u8], value: &[u8]) -> Reply {
        let before = self.pair(key).cloned();
        let before = before.as_ref().map(Pair::value).unwrap_or_default();
        let length = before.len() + value.len();
        if length > VALUE_BYTES_MAX {
            return value_too_large(length);
        }
        let hash = hash(key);
        self.versions.set(hash, self.at);
        self.values.set(hash, key, &[before, value]);
        Reply::number(length)
    }

    fn remove(&mut self, keys: &[Bytes]) -> Reply {
        let removed = keys.iter().filter(|key| self.take(key).is_some());
        let removed = removed.count();
        Reply::number(removed)
    }

    fn expire(&mut self, key: &[u8], after: Span) -> Reply {
        // Before the agreement, all replicas take every number for a lifetime, as those of earlier programs do.
        let time_of_day = expiry::to_time_of_day(after).filter(|_| self.agreed > 0);
        let changes = if let Some(millis) = time_of_day {
            self.expiries.set_time_of_day(key, millis)
        } else if let Some(end) = expiry::to_deadline(after).filter(|_| self.agreed >= 2) {
            self.expiries.set_deadline(key, end)
        } else {
            let present = self.get(key).is_some();
            if present {
                self.expiries.set(key, after);
            }
            present
        };
        if changes {
            self.note_lifetime();
        }
        self.expiry_changed(key, changes)
    }

    /// Gives a key a new version if its expiry has changed. Returns the reply.
    fn expiry_changed(&mut self, key: &[u8], changes: bool) -> Reply {
        if changes {
            self.versions.set(hash(key), self.at);
        }
        Reply::Integer(i64::from(changes))
    }

    fn remove_all(&mut self) {
        // With more keys, hardly a version would stay unchanged.
        let are_few = self.len() <= FLUSHED_KEYS_MAX;
        let removed = are_few.then(|| self.values.keys_from(0).map(|(hash, _)| hash));
        self.versions.set_all(self.at, removed);
        self.replace_all(Shards::default(), Expiries::default());
    }

    /// Replaces all keys. Many or large ones are freed in the background.
    fn replace_all(&mut self, values: Shards, expiries: Expiries) {
        let is_large = self.len() > FREED_KEYS_MAX || self.values.bytes() > FREED_BYTES_MAX;
        let old = (
            replace(&mut self.values, values),
            replace(&mut self.expiries, expiries),
        );
        if is_large {
            freeing::free_in_background(old);
        }
    }

    fn do_all(&mut self, watched: &Watched, steps: Vec<Step>) -> Reply {
        if self.has_conflict(watched) {
            return Reply::NullArray;
        }
        let mut bytes = 0;
        let mut moved = 0;
        let replies = steps.into_iter().map(|step| {
            let reply = match step {
                // Refuse all following writes, too, so that the executed steps are a prefix.
                Step::Write(_) if moved > MOVED_BYTES_MAX => {
                    Reply::Error(format!(
                        "ERR a transaction that appends to large values moves {MOVED_BYTES_MAX} bytes at most; what \
                         was written before this step is done, and nothing after it"
                    ))
                }
                // The write is executed even if its reply is too large, because the other steps are.
                Step::Write(command) => {
                    moved += self.moves(&command);
                    self.execute(command)
                }
                Step::Read(_) if bytes > REPLY_BYTES_MAX => replies_too_large(),
                Step::Read(KvQuery::Get(key)) => self.get_one(&key, bytes),
                Step::Read(KvQuery::MGet(keys)) => self.get_many(&keys, bytes),
                Step::Read(query) => self.answer(&query, self.expiries.clock()),
            };
            bytes += reply.bytes();
            // The steps may be those of several clients, and each has to learn what it has written.
            if bytes > REPLY_BYTES_MAX && reply.has_values() {
                replies_too_large()
            } else {
                reply
            }
        });
        Reply::Array(replies.collect())
    }

    /// Returns the number of bytes that a command copies, besides its own.
    pub(super) fn moves(&self, command: &KvCommand) -> usize {
        if let KvCommand::Append { key, .. } = command {
            self.get(key).map_or(0, <[u8]>::len)
        } else if let KvCommand::FlushAll = command {
            FLUSH_BYTES
        } else {
            0
        }
    }

    fn execute(&mut self, command: KvCommand) -> Reply {
        // Writes must not find an overdue key. A transaction compares its versions first, and its steps come here.
        if self.hides_keys() && !matches!(command, KvCommand::All { .. }) {
            for key in command.keys() {
                if self.is_overdue(key) {
                    self.take(key);
                }
            }
        }
        match command {
            KvCommand::Set {
                key,
                value,
                condition,
                get,
                expiry,
            } => self.set((&key, &value), condition, get, expiry),
            KvCommand::SetNx { key, value } => {
                let absent = self.get(&key).is_none();
                if absent {
                    self.put(&key, &value);
                }
                Reply::Integer(i64::from(absent))
            }
            KvCommand::MSet(pairs) => {
                for (key, value) in &pairs {
                    self.replace(key, value);
                }
                Reply::OK
            }
            KvCommand::GetDel(key) => Reply::optional(self.take(&key).as_ref().map(Pair::to_bytes)),
            KvCommand::Del(keys) => self.remove(&keys),
            KvCommand::IncrBy { key, by } => self.increment(&key, by),
            KvCommand::Append { key, value } => self.append(&key, &value),
            KvCommand::FlushAll => {
                self.remove_all();
                Reply::OK
            }
            KvCommand::Expire { key, after } => self.expire(&key, after),
            KvCommand::Persist(key) => {
                let ended = self.expiries.forget(&key);
                self.expiry_changed(&key, ended)
            }
            KvCommand::All { watched, steps } => self.do_all(&watched, steps),
            KvCommand::Calendar(report) => {
                if let Some(calendar) = &mut self.calendar {
                    calendar.report(&report, &self.configuration);
                }
                Reply::OK
            }
        }
    }

    /// Returns the remaining lifetime of a key in this unit; -1 without an expiry, -2 without a value, as in Redis.
    fn left(&self, key: &[u8], clock: Span, unit: Span) -> Reply {
        if self.get(key).is_none() {
            return Reply::Integer(-2);
        }
        let left = self.expiries.left(key, clock);
        left.map_or(Reply::Integer(-1), |left| {
            Reply::number((left.0 + unit.0 / 2) / unit.0)
        })
    }

    pub(super) fn answer(&self, query: &KvQuery, clock: Span) -> Reply {
        match query {
            KvQuery::Get(key) => self.get_one(key, 0),
            KvQuery::MGet(keys) => self.get_many(keys, 0),
            KvQuery::Exists(keys) => {
                Reply::number(keys.iter().filter(|key| self.get(key).is_some()).count())
            }
            KvQuery::StrLen(key) => Reply::number(self.get(key).map_or(0, <[u8]>::len)),
            KvQuery::Type(key) => Reply::Simple(match self.get(key) {
                Some(_) => "string",
                None => "none",
            }),
            KvQuery::Scan {
                cursor,
                pattern,
                count,
                kind,
            } => {
                let filter = (pattern.as_ref(), kind.as_ref());
                scan::page(|hash| self.keys_from(hash), *cursor, *count, filter)
            }
            KvQuery::DbSize => Reply::number(self.values.len()),
            KvQuery::Ttl(key) => self.left(key, clock, Span::from_millis(1_000)),
            KvQuery::PTtl(key) => self.left(key, clock, Span::from_millis(1)),
            KvQuery::Versions(keys) => {
                let versions = keys.iter().map(|key| self.version(key));
                Reply::Array(versions.map(|version| Reply::number(version.0)).collect())
            }
        }
    }
}

/// Returns a value for a reply of at least this size. A large reply shares its values with the store, because the requests of many
/// clients are answered before the first reply counts as their memory.
fn value_for_reply(pair: &Pair, reply_bytes: usize) -> Bytes {
    if reply_bytes > COPIED_REPLY_BYTES_MAX {
        pair.to_shared_bytes()
    } else {
        pair.to_bytes()
    }
}

/// The length of the longest number, including its sign.
const NUMBER_BYTES_MAX: usize = 20;

/// Returns the reply in place of one that exceeds the limit of a transaction.
pub(super) fn replies_too_large() -> Reply {
    Reply::Error(format!(
        "ERR the replies of a transaction exceed the limit of {REPLY_BYTES_MAX} bytes"
    ))
}

/// Returns the reply to a write of a value that exceeds the limit.
pub(super) fn value_too_large(length: usize) -> Reply {
    Reply::Error(format!(
        "ERR a value of {length} bytes exceeds the limit of {VALUE_BYTES_MAX} bytes"
    ))
}

/// Parses a number as Redis stores it: decimal, without spaces, plus sign or leading zeros.
pub(crate) fn parse_number(text: &[u8]) -> Option<i64> {
    if text.len() > NUMBER_BYTES_MAX {
        return None;
    }
    let number: i64 = core::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

impl StateMachine for KvStore {
    type Command = KvCommand;
    type Query = KvQuery;
    type Reply = KvReply;

    fn commands_version(&self) -> u32 {
        COMMANDS_VERSION
    }

    fn automatic_version(&self) -> u32 {
        COMMANDS_VERSION
    }

    fn version_of(&self, command: &KvCommand) -> u32 {
        command.version()
    }

    fn version_agreed(&mut self, _id: EntryId, version: u32) {
        self.agreed = version;
        if version >= 3 {
            self.versions.replicate_recent();
        }
        if version >= 4 {
            self.calendar.get_or_insert_default();
        }
    }

    fn members_changed(&mut self, _id: EntryId, configuration: &Configuration) {
        configuration.clone_into(&mut self.configuration);
    }

    fn apply(&mut self, entry: Applied<KvCommand>) -> KvReply {
        // The digest lets a session detect another command with the same sequence. A state machine does not know
        // whether there is a session, so it always computes the digest, which costs no more than a copy of the command.
        self.begin_entry(entry.id);
        let of = Some(entry.command.digest());
        let reply = self.execute(entry.command);
        KvReply { reply, of }
    }

    fn apply_encoded(&mut self, id: EntryId, command: &[u8]) -> Option<KvReply> {
        self.begin_entry(id);
        // An overdue key is removed first, which the recent writes show.
        let (key, value) = KvCommand::plain_set(command).filter(|_| !self.hides_keys())?;
        self.replace(key, value);
        let mut digest = EMPTY_DIGEST.clone();
        digest.update(command);
        let reply = Reply::OK;
        let of = Some(digest.finalize());
        Some(KvReply { reply, of })
    }

    fn prepare<'a>(&self, commands: impl Iterator<Item = &'a [u8]>) {
        let keys = commands.filter_map(KvCommand::first_key);
        self.values.look_at(keys.map(hash));
    }

    fn query(&self, query: &KvQuery) -> KvReply {
        self.query_at(query, Span(0))
    }

    fn query_at(&self, query: &KvQuery, clock: Span) -> KvReply {
        let reply = self.answer(query, self.clock_at(clock));
        let of = None;
        KvReply { reply, of }
    }

    fn next_deadline(&self) -> Option<Span> {
        let of_keys = self.expiries.next_deadline();
        self.calendar()
            .map_or(of_keys, |calendar| calendar.next_deadline(of_keys))
    }

    fn elapsed(&mut self, id: EntryId, clock: Span) {
        self.begin_entry(id);
        let clock = match &mut self.calendar {
            Some(calendar) => calendar.elapsed(clock, &self.configuration),
            None => clock,
        };
        let expired = if self.calendar().is_some_and(Calendar::defers_lifetimes) {
            self.expiries.start_none(clock)
        } else {
            self.expiries.elapsed(clock)
        };
        for key in expired {
            self.take(&key);
        }
        if let Some(calendar) = &mut self.calendar {
            calendar.follow_need(id, self.expiries.len() > 0);
        }
    }

    fn encode_reply(reply: &KvReply) -> Option<Bytes> {
        reply_codec::encode(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<KvReply> {
        reply_codec::decode(bytes)
    }

    type Image = KvImage;

    fn image(&self) -> KvImage {
        KvImage {
            values: self.values.clone(),
            expiries: self.expiries.freeze(),
            versions: self.versions.clone(),
            calendar: self.calendar.clone(),
        }
    }

    /// Pairs are in the order of their hashes, and versions and lifetimes result from the entries alone.
    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, image: KvImage) {
        let (expiries, clock) = image.expiries;
        self.replace_all(image.values, Expiries::restored(expiries, clock));
        self.versions = image.versions;
        self.calendar = image.calendar;
        // The replica reports the agreement that belongs to the image, if there is one.
        self.agreed = 0;
    }
}

#[cfg(test)]
pub(crate) mod tests;
