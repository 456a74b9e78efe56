//! The state that routines see: the store of this node, changed by what routines have written since.
//!
//! The first use of a key copies it to a scratch store. There, commands are executed by the code that replicas execute,
//! so a routine sees what its writes will do. The writes and the versions of all keys that were read become one
//! transaction: it is applied only if the keys are still as they were.
//!
//! Invariant: the replies and writes of a routine that writes depend only on keys whose versions
//! are part of the transaction, and on writes that are. Other replies come from the entry of the
//! transaction. Only a routine without writes may depend on all keys, of a state that is fresh.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_core::{Index, Span};

use super::commands::MILLISECOND;
use crate::resp::Reply;
use crate::store::excerpt::{Base, KeyState};
use crate::store::expiry::{SPAN_MAX, from_deadline};
use crate::store::{
    Expiry, KvCommand, KvQuery, KvStore, MOVED_BYTES_MAX, Step, VALUE_BYTES_MAX, Watched,
    key_versions, scan, value_too_large,
};

/// The maximum size of the transaction of one routine, as of a queued one.
const BYTES_MAX: usize = 16 << 20;
/// The size of the version and the lengths of a key that was read.
const VERSION_BYTES: usize = 16;

/// The state that routines see.
#[derive(Debug)]
pub(crate) struct Overlay<'a> {
    base: &'a dyn Base,
    /// The time by which lifetimes are measured.
    clock: Span,
    /// Whether `clock` is not behind the replicated clock, so that deadlines can be computed from it.
    is_clock_trusted: bool,
    scratch: &'a mut KvStore,
    /// The keys that are not looked up in `base` any more.
    known: BTreeMap<Bytes, Known>,
    /// Whether all keys were removed, so that nothing in `base` matters.
    flushed: bool,
    steps: Vec<Step>,
    /// The size of the transaction.
    bytes: usize,
    /// The number of bytes that `steps` copy when they are applied.
    moved: usize,
    running: Running,
}

/// The overlay's notes about a key.
#[derive(Clone, Copy, Debug)]
struct Known {
    /// The entry that had written it last; none if its value in `base` does not matter.
    version: Option<Index>,
    /// Whether more than [logged](Overlay::log) steps have used it.
    is_watched: bool,
    /// Whether a routine has changed it.
    is_written: bool,
}

/// The overlay's notes about the running routine.
#[derive(Debug, Default)]
struct Running {
    rights: Rights,
    /// The lengths before the routine.
    steps: usize,
    bytes: usize,
    moved: usize,
    /// The keys that the routine used.
    keys: BTreeSet<Bytes>,
    /// Whether it has written anything.
    has_written: bool,
    /// Whether it has read a remaining lifetime, from which it may compute others.
    has_read_lifetime: bool,
    /// The latest such lifetime, as `PTTL` has returned it, if its end is fixed.
    read_lifetime: Option<Span>,
    command: CommandUse,
    logged: Vec<Logged>,
}

/// The reads and writes of the current command of a routine. A script is one command.
#[derive(Debug, Default)]
struct CommandUse {
    has_written: bool,
    /// Whether its result depends on all keys, which no transaction can check.
    has_read_all: bool,
}

/// A reply that the entry of the transaction gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Logged {
    /// The place among the replies of the routine.
    pub(crate) place: usize,
    /// The place among the steps of the transaction.
    pub(crate) step: usize,
}

/// The reason why a routine cannot go on. Its writes are discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// It needs a fresh state, and a transaction of its own or in which it comes first.
    Fresh,
    /// It needs a key that the base lacks.
    Missing,
    /// It exceeds a limit.
    Refused(String),
    /// Its time is over.
    Slow,
    /// The worker that ran its script failed, for this reason.
    #[cfg_attr(not(feature = "scripts"), expect(dead_code, reason = "only scripts"))]
    Crashed(String),
    /// Its reply is too large for the way to the client.
    Oversized,
}

/// Returns the error for a command that reads all keys, in a transaction whose other commands write.
pub(crate) fn all_keys_beside_writes() -> Reply {
    let error = "ERR this command reads all keys, which is not atomic in a transaction that writes; \
                 the other commands were executed: send this one outside of the transaction";
    Reply::Error(error.to_string())
}

/// Refuses a script that reads all keys and writes. As a whole, because a part of its writes would
/// be a result that Redis never has.
fn all_keys_with_writes() -> Stop {
    let error = "ERR a script that writes cannot use SCAN, KEYS, DBSIZE, or RANDOMKEY without any key, \
                 because other clients may add keys before its commit; it had no effect: find the keys \
                 first and pass them to the script, or keep their number in a key";
    Stop::Refused(error.to_string())
}

/// The permissions of a routine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rights {
    /// Whether the base includes all that was acknowledged before the routine was sent.
    pub(crate) is_fresh: bool,
    pub(crate) may_write: bool,
}

#[cfg(test)]
impl Rights {
    pub(crate) const ALL: Self = Self {
        is_fresh: true,
        may_write: true,
    };
}

impl<'a> Overlay<'a> {
    /// Creates the state on an empty scratch store.
    pub(crate) fn new(base: &'a dyn Base, clock: Span, scratch: &'a mut KvStore) -> Self {
        scratch.accept(base.agreed());
        Self {
            base,
            clock,
            is_clock_trusted: false,
            scratch,
            known: BTreeMap::new(),
            flushed: false,
            steps: Vec::new(),
            bytes: 0,
            moved: 0,
            running: Running::default(),
        }
    }

    /// Notes that the clock is a leader's and is running, so that it is not behind the one by which keys will expire.
    pub(crate) const fn trust_clock(&mut self) {
        self.is_clock_trusted = true;
    }

    /// Notes that the next routine begins.
    pub(crate) fn begin(&mut self, rights: Rights) {
        self.running = Running {
            rights,
            steps: self.steps.len(),
            bytes: self.bytes,
            moved: self.moved,
            ..Running::default()
        };
    }

    /// Whether the routine has written anything.
    pub(crate) const fn has_written(&self) -> bool {
        self.running.has_written
    }

    /// Returns the writes of the routine.
    pub(crate) fn writes(&self) -> impl Iterator<Item = &KvCommand> {
        self.steps[self.running.steps..]
            .iter()
            .filter_map(Step::command)
    }

    /// Returns a key as it was before the first routine, or none if the base lacks it.
    pub(crate) fn in_base(&self, key: &[u8]) -> Option<KeyState> {
        self.base.key(key, self.clock)
    }

    /// Ends a command of a transaction. Returns whether its result depends on all keys.
    pub(crate) fn end_command(&mut self) -> bool {
        core::mem::take(&mut self.running.command).has_read_all
    }

    /// Leaves `DBSIZE` to the entry of the transaction; its reply has this place among those of the routine.
    pub(crate) fn log_size(&mut self, place: usize) {
        self.push_logged(Step::Read(KvQuery::DbSize), place);
    }

    fn push_logged(&mut self, step: Step, place: usize) {
        self.running.logged.push(Logged {
            place,
            step: self.steps.len(),
        });
        self.bytes += size_of::<Step>();
        self.steps.push(step);
    }

    /// Takes `DBSIZE` out of the transaction of a routine that has not written; returns the places of the replies.
    pub(crate) fn unlog(&mut self) -> impl Iterator<Item = usize> + use<> {
        self.discard();
        self.logged().into_iter().map(|logged| logged.place)
    }

    /// Returns the replies that the entry of the transaction gives.
    pub(crate) fn logged(&mut self) -> Vec<Logged> {
        core::mem::take(&mut self.running.logged)
    }

    /// Returns the keys that the routine used.
    pub(crate) fn keys(&mut self) -> BTreeSet<Bytes> {
        core::mem::take(&mut self.running.keys)
    }

    /// Discards the writes of the routine. They remain visible, so no other routine may follow.
    pub(crate) fn discard(&mut self) {
        self.steps.truncate(self.running.steps);
        self.bytes = self.running.bytes;
        self.moved = self.running.moved;
    }

    /// Whether there is capacity for the writes of another routine.
    pub(crate) const fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX / 16 && self.moved < MOVED_BYTES_MAX / 4
    }

    /// Whether nothing has changed a key since it had this version.
    pub(crate) fn is_unchanged(&mut self, key: &Bytes, version: Index) -> Result<bool, Stop> {
        self.touch(key, false)?;
        let known = self.known.get(key);
        let is_written = self.flushed || known.is_some_and(|known| known.is_written);
        let found = self.base.key(key, self.clock).ok_or(Stop::Missing)?;
        Ok(!is_written && key_versions::is_unchanged(found.changed, version))
    }

    /// Returns a key as the routine would see it, without making it a part of the transaction.
    #[cfg(feature = "scripts")]
    pub(crate) fn peek(&self, key: &Bytes) -> Option<KeyState> {
        if self.flushed || self.known.contains_key(key) {
            return self.scratch.key(key, self.clock);
        }
        self.base.key(key, self.clock)
    }

    /// Returns the reply to every write command if the routine may not write.
    pub(crate) fn write_refusal(&self) -> Option<Reply> {
        let error = "ERR Write commands are not allowed from read-only scripts.";
        (!self.running.rights.may_write).then(|| Reply::Error(error.to_string()))
    }

    /// Executes a command and notes it for the transaction.
    pub(crate) fn execute(&mut self, command: KvCommand) -> Result<Reply, Stop> {
        if let Some(refusal) = self.write_refusal() {
            return Ok(refusal);
        }
        let longest = command.longest_argument();
        if longest > VALUE_BYTES_MAX {
            return Ok(value_too_large(longest));
        }
        if self.running.command.has_read_all {
            return Err(all_keys_with_writes());
        }
        let is_blind = command.is_blind();
        for key in command.keys() {
            self.touch(key, is_blind)?;
        }
        let moves = self.scratch.moves(&command);
        let (reply, has_effect) = self.try_out(&command);
        if !has_effect {
            return Ok(reply);
        }
        self.moved += moves;
        let deadline = self.deadline_of(&command);
        for command in core::iter::once(command).chain(deadline) {
            self.bytes += size_of::<KvCommand>() + command.bytes();
            self.steps.push(Step::Write(command));
        }
        self.check_size()?;
        Ok(reply)
    }

    /// Executes a command on the scratch store. Returns its reply, and whether it had an effect.
    fn try_out(&mut self, command: &KvCommand) -> (Reply, bool) {
        let (reply, changed) = self.scratch.try_out(command.clone());
        let is_flush = *command == KvCommand::FlushAll;
        let has_effect = is_flush || !changed.is_empty();
        self.running.has_written |= has_effect;
        self.running.command.has_written |= has_effect;
        self.flushed |= is_flush;
        for key in &changed {
            if let Some(known) = self.known.get_mut(key) {
                known.is_written = true;
            }
        }
        (reply, has_effect)
    }

    /// Leaves a plain step with keys to the entry of the transaction; its reply has this place among
    /// those of the routine. So other writers of its keys cause no conflict, unless another routine
    /// uses these keys. Returns the reply for the case that no routine writes.
    pub(crate) fn log(&mut self, step: &Step, place: usize) -> Result<Reply, Stop> {
        // The entry drops values beyond its limit for replies, and such a value exists nowhere else.
        if let Some(command) = step.command().filter(|command| command.returns_value()) {
            return self.execute(command.clone());
        }
        let is_blind = step.command().is_some_and(KvCommand::is_blind);
        for key in step.keys() {
            self.load(key, is_blind)?;
        }
        let (reply, bytes) = match step {
            Step::Read(query) => {
                let bytes = query.keys().iter().map(Bytes::len).sum();
                (self.scratch.answer(query, self.clock), bytes)
            }
            Step::Write(command) => (self.try_out(command).0, command.bytes()),
        };
        // The value may have any size by then, and the entry must not refuse later writes.
        if matches!(step, Step::Write(KvCommand::Append { .. })) {
            self.moved += VALUE_BYTES_MAX;
        }
        self.push_logged(step.clone(), place);
        self.bytes += bytes;
        self.check_size()?;
        Ok(reply)
    }

    /// Returns the step that ties the lifetime of a command to the clock, if it may be computed from a remaining one.
    /// Otherwise it would start when the entry is applied, and grow by the time of each commit.
    fn deadline_of(&self, command: &KvCommand) -> Option<KvCommand> {
        let (KvCommand::Expire { key, after }
        | KvCommand::Set {
            key,
            expiry: Expiry::After(after),
            ..
        }) = command
        else {
            return None;
        };
        let is_copy = self.running.has_read_lifetime && *after <= SPAN_MAX;
        // An exact copy gets the deadline of its original, however far this node's clock is behind.
        let is_exact = self.running.read_lifetime == Some(*after);
        if !is_copy || !(self.is_clock_trusted || is_exact) || self.agreed() < 2 {
            return None;
        }
        // `PTTL` rounds half a millisecond up, and this rounds it down. So the errors cancel for a deadline that is a
        // whole millisecond, as each is after its first copy.
        let millis = self.clock.0.saturating_add(MILLISECOND.0 / 2 - 1) / MILLISECOND.0;
        let end = Span(after.0.saturating_add(millis * MILLISECOND.0));
        let key = key.clone();
        let after = from_deadline(end)?;
        Some(KvCommand::Expire { key, after })
    }

    /// Checks the size of the transaction.
    fn check_size(&self) -> Result<(), Stop> {
        let is_small = self.bytes <= BYTES_MAX && self.moved <= MOVED_BYTES_MAX / 2;
        if is_small {
            Ok(())
        } else if self.running.bytes > 0 {
            // There may be room without the other routines.
            Err(Stop::Fresh)
        } else {
            Err(Stop::Refused(format!(
                "ERR the names of keys and all writes, also repeated ones, exceed {BYTES_MAX} bytes, or APPEND has copied \
                 values of more than {} bytes in all; it had no effect",
                MOVED_BYTES_MAX / 2
            )))
        }
    }

    /// Answers a query.
    pub(crate) fn answer(&mut self, query: &KvQuery) -> Result<Reply, Stop> {
        match query {
            KvQuery::DbSize | KvQuery::Scan { .. } => {
                Ok(self.read_all()?.answer(query, self.clock))
            }
            KvQuery::Get(_)
            | KvQuery::MGet(_)
            | KvQuery::Exists(_)
            | KvQuery::StrLen(_)
            | KvQuery::Type(_)
            | KvQuery::Ttl(_)
            | KvQuery::PTtl(_)
            | KvQuery::Versions(_) => {
                for key in query.keys() {
                    self.touch(key, false)?;
                }
                let reply = self.scratch.answer(query, self.clock);
                let is_lifetime = matches!(query, KvQuery::Ttl(_) | KvQuery::PTtl(_));
                self.running.has_read_lifetime |=
                    is_lifetime && matches!(reply, Reply::Integer(0..));
                if let (KvQuery::PTtl(key), Reply::Integer(millis @ 0..)) = (query, &reply) {
                    self.note_read_lifetime(key, Span::from_millis(millis.unsigned_abs()));
                }
                Ok(reply)
            }
        }
    }

    /// Notes the remaining lifetime of a key, if it is that of the base, and has started there.
    fn note_read_lifetime(&mut self, key: &[u8], left: Span) {
        let has_deadline = self.base.key(key, self.clock).is_some_and(|found| {
            found.has_deadline && found.left == self.scratch.key_state(key, self.clock).left
        });
        self.running.read_lifetime = has_deadline.then_some(left);
    }

    /// Returns the version of the commands on which the members have agreed.
    pub(crate) fn agreed(&self) -> u32 {
        self.base.agreed()
    }

    /// Returns the time of day at which a key expires, in milliseconds since 1970, if a client has named it.
    pub(crate) fn time_of_day(&mut self, key: &Bytes) -> Result<Option<u64>, Stop> {
        self.touch(key, false)?;
        Ok(self.scratch.time_of_day(key))
    }

    /// Returns the whole store, for a result that depends on all keys. It lacks the writes of a
    /// transaction's other commands, so the transaction replaces the result if there are any.
    pub(crate) fn read_all(&mut self) -> Result<&'a KvStore, Stop> {
        if self.running.command.has_written {
            return Err(all_keys_with_writes());
        }
        self.running.command.has_read_all = true;
        self.whole()
    }

    /// Returns the whole store, without what this routine has written.
    fn whole(&self) -> Result<&'a KvStore, Stop> {
        let is_first = self.running.steps == 0;
        if !is_first || !self.running.rights.is_fresh {
            return Err(Stop::Fresh);
        }
        self.base.whole().ok_or(Stop::Missing)
    }

    /// Returns the first key from a point in the order of keys, which is the order of their hashes.
    pub(crate) fn key_near(&mut self, point: u64) -> Result<Option<Bytes>, Stop> {
        let store = self.whole()?;
        let found = self
            .keys_from(store, point)
            .chain(self.keys_from(store, 0))
            .find_map(|(_, key)| key)
            .map(Bytes::copy_from_slice);
        match &found {
            // Any key is a right answer for as long as it exists.
            Some(key) => self.touch(key, false)?,
            // Other clients cannot add a key between `FLUSHALL` and the rest of the transaction.
            None if self.flushed => {}
            None => drop(self.read_all()?),
        }
        Ok(found)
    }

    /// Returns the keys that the routine sees in the whole store, from a hash on.
    fn keys_from<'b>(
        &'b self,
        store: &'b KvStore,
        hash: u64,
    ) -> impl Iterator<Item = scan::Place<'b>> {
        let stored = store.keys_from(hash).take_while(|_| !self.flushed);
        let stored =
            stored.map(|(hash, key)| (hash, key.filter(|key| !self.known.contains_key(*key))));
        scan::merge(stored, self.scratch.keys_from(hash))
    }

    /// Loads a key, and makes the transaction depend on it.
    fn touch(&mut self, key: &Bytes, is_blind: bool) -> Result<(), Stop> {
        self.load(key, is_blind)?;
        if let Some(known) = self.known.get_mut(key) {
            known.is_watched = true;
        }
        Ok(())
    }

    /// Copies a key to the scratch store unless its previous value does not matter.
    fn load(&mut self, key: &Bytes, is_blind: bool) -> Result<(), Stop> {
        let is_known = self.known.contains_key(key);
        if self.running.keys.insert(key.clone()) && !is_known && !is_blind {
            self.bytes += key.len() + VERSION_BYTES;
            self.check_size()?;
        }
        if self.flushed || is_known {
            return Ok(());
        }
        let version = if is_blind {
            None
        } else {
            let found = self.base.key(key, self.clock).ok_or(Stop::Missing)?;
            self.scratch.insert(key, &found);
            Some(found.version)
        };
        let known = Known {
            version,
            is_watched: false,
            is_written: false,
        };
        self.known.insert(key.clone(), known);
        Ok(())
    }

    /// Returns the transaction of all routines, and empties the scratch store. It has no steps if
    /// nothing was changed.
    pub(crate) fn finish(mut self) -> (Watched, Vec<Step>) {
        if !self.flushed && !self.known.values().any(|known| known.is_written) {
            self.steps.clear();
        }
        let keys = (!self.flushed).then_some(self.known.keys());
        self.scratch.reset(keys);
        let watched = self.known.into_iter().filter(|(_, known)| known.is_watched);
        let watched = watched.filter_map(|(key, known)| Some((key, known.version?)));
        (Watched(watched.collect()), self.steps)
    }
}

#[cfg(feature = "scripts")]
impl Overlay<'_> {
    /// Runs a part of the routine, which may write only if the routine may, too.
    pub(crate) fn run_part<T>(&mut self, may_write: bool, run: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.running.rights.may_write;
        self.running.rights.may_write = before && may_write;
        let result = run(self);
        self.running.rights.may_write = before;
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::set;

    /// Runs one routine and returns its transaction.
    fn written(
        store: &KvStore,
        run: impl FnOnce(&mut Overlay<'_>) -> Result<Reply, Stop>,
    ) -> KvCommand {
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(store, Span(0), &mut scratch);
        state.begin(Rights::ALL);
        run(&mut state).unwrap();
        let (watched, steps) = state.finish();
        KvCommand::All { watched, steps }
    }

    #[test]
    fn a_transaction_fails_if_a_key_it_read_has_changed() {
        let mut store = KvStore::default();
        store.apply_at(1, set("a", "1"));
        let copies = |state: &mut Overlay<'_>| {
            state.answer(&KvQuery::Get("a".into()))?;
            state.execute(set("b", "1"))
        };
        let first = written(&store, copies);
        let second = written(&store, copies);
        assert!(matches!(store.apply_at(2, first).reply, Reply::Array(_)));
        store.apply_at(3, set("a", "2"));
        assert_eq!(store.apply_at(4, second).reply, Reply::NullArray);
    }

    /// Locks: clients that fail to take a lock do not disturb the one that releases it.
    #[test]
    fn commands_without_effect_or_reads_cause_no_conflict() {
        let mut store = KvStore::default();
        store.apply_at(1, set("lock", "token"));
        let release = written(&store, |state| {
            state.answer(&KvQuery::Get("lock".into()))?;
            state.execute(KvCommand::Del(vec!["lock".into()]))
        });
        let key = "lock".into();
        let value = "other".into();
        store.apply_at(2, KvCommand::SetNx { key, value });
        let removed = Reply::Array(vec![Reply::Integer(1)]);
        assert_eq!(store.apply_at(3, release).reply, removed);
        let blind = written(&store, |state| state.execute(set("c", "1")));
        let watched = Watched::default();
        let steps = vec![Step::Write(set("c", "1"))];
        assert_eq!(blind, KvCommand::All { watched, steps });
    }

    /// `EXEC` can be computed together with an earlier script, and must not fail because of it without need.
    #[test]
    fn a_removal_changes_only_the_watched_keys_that_exist() {
        let mut store = KvStore::default();
        store.apply_at(1, set("present", "1"));
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(&store, Span(0), &mut scratch);
        state.begin(Rights::ALL);
        let removal = KvCommand::Del(vec!["present".into(), "absent".into()]);
        assert_eq!(state.execute(removal), Ok(Reply::Integer(1)));
        state.begin(Rights::ALL);
        assert_eq!(state.is_unchanged(&"present".into(), Index(1)), Ok(false));
        assert_eq!(state.is_unchanged(&"absent".into(), Index(1)), Ok(true));
    }

    #[test]
    fn replies_about_all_keys_require_a_fresh_state() {
        let store = KvStore::default();
        let mut scratch = KvStore::default();
        let mut state = Overlay::new(&store, Span(0), &mut scratch);
        state.begin(Rights {
            is_fresh: false,
            may_write: true,
        });
        assert_eq!(state.answer(&KvQuery::DbSize), Err(Stop::Fresh));
        state.begin(Rights::ALL);
        assert_eq!(state.answer(&KvQuery::DbSize), Ok(Reply::Integer(0)));
        assert_eq!(state.execute(set("a", "1")), Err(all_keys_with_writes()));
        state.begin(Rights::ALL);
        state.execute(set("a", "1")).unwrap();
        state.begin(Rights::ALL);
        assert_eq!(state.answer(&KvQuery::DbSize), Err(Stop::Fresh));
    }

    /// A script could fill the memory of its node with the names of keys.
    #[test]
    fn keys_count_towards_the_limit_without_writes_and_after_a_removal_of_all() {
        for first in [set("a", "1"), KvCommand::FlushAll] {
            let store = KvStore::default();
            let mut scratch = KvStore::default();
            let mut state = Overlay::new(&store, Span(0), &mut scratch);
            state.begin(Rights::ALL);
            state.execute(first).unwrap();
            let remove = |byte| KvCommand::Del(vec![vec![byte; BYTES_MAX / 4].into()]);
            let result = (0..5).try_for_each(|byte| state.execute(remove(byte)).map(drop));
            assert!(matches!(result, Err(Stop::Refused(_))), "{result:?}");
            // Other routines may share the transaction.
            assert!(state.finish().0.encode().len() <= BYTES_MAX);
        }
    }
}
