//! The transaction of a connection: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The commands between `MULTI` and `EXEC` are queued on the connection and become one entry of the log, so no other
//! command uses the data in between. `WATCH` reads the indexes of the entries that last wrote some keys. If one of the keys is
//! written before the transaction is applied, nothing is executed, and `EXEC` returns null.
//!
//! A transaction with commands that the log does not know, such as scripts, is a [`Routine`] itself.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_core::Index;

use super::joining;
use crate::parse::{Batch, Item, Local, Parsed, Routine};
use crate::resp::Reply;
use crate::store::{KvQuery, Step, Watched};

/// The transaction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The commands since `MULTI`.
    queued: Option<Queued>,
    /// The keys of a `WATCH` that is in progress.
    asked: Vec<Bytes>,
    /// The watched keys.
    watched: Watched,
    /// Their total length.
    watched_bytes: usize,
    /// Whether a `WATCH` failed, so that `EXEC` must fail, too.
    blind: bool,
}

#[derive(Debug, Default)]
struct Queued {
    items: Vec<Item>,
    bytes: usize,
    /// The memory of their words beyond the contents. It does not count for `QUEUED_BYTES_MAX`.
    overhead: usize,
    /// Whether a command was refused, so that `EXEC` must not execute any.
    failed: bool,
}

impl Queued {
    fn take_routine(&mut self) -> Routine {
        // An earlier `WATCH` may still be in progress: `watched` follows when the routine begins.
        Routine::Batch(Batch {
            items: core::mem::take(&mut self.items),
            queued_bytes: core::mem::take(&mut self.bytes) + self.overhead,
            ..Batch::default()
        })
    }
}

/// The maximum size of the queued commands.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of watched keys.
const WATCHED_MAX: usize = 1_024;
/// The maximum total size of the watched keys.
const WATCHED_BYTES_MAX: usize = 1 << 20;

/// Copies a word that is kept for as long as its client wants. Otherwise it would keep the whole buffer in which it arrived.
pub(crate) fn unshared(word: &Bytes) -> Bytes {
    Bytes::copy_from_slice(word)
}

impl Transaction {
    pub(crate) const fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    /// Returns the number of commands since `MULTI`, if a transaction is open.
    pub(crate) fn queued_commands(&self) -> Option<usize> {
        self.queued.as_ref().map(|queued| queued.items.len())
    }

    /// Returns the memory of the queued commands and the watched keys.
    pub(crate) fn bytes(&self) -> usize {
        let queued = self
            .queued
            .as_ref()
            .filter(|queued| !queued.items.is_empty());
        let spare_items = |queued: &Queued| queued.items.capacity() - queued.items.len();
        let queued = queued.map_or(0, |queued| {
            queued.bytes + queued.overhead + spare_items(queued) * size_of::<Item>()
        });
        queued + self.watched_bytes + self.watched.0.len() * size_of::<(Bytes, Index)>()
    }

    /// Whether a request is queued for `EXEC` instead of being executed.
    pub(crate) const fn takes(&self, parsed: &Parsed) -> bool {
        let at_once = matches!(
            parsed,
            Parsed::Exec
                | Parsed::Local(Local::Multi | Local::Discard | Local::Quit | Local::Reset)
        );
        self.is_open() && !at_once
    }

    /// Executes `MULTI`.
    pub(crate) fn begin(&mut self) -> Reply {
        if self.is_open() {
            return Reply::Error("ERR MULTI calls can not be nested".to_string());
        }
        self.queued = Some(Queued::default());
        Reply::OK
    }

    /// Executes `DISCARD`.
    pub(crate) fn discard(&mut self) -> Reply {
        if !self.is_open() {
            return Reply::Error("ERR DISCARD without MULTI".to_string());
        }
        *self = Self::default();
        Reply::OK
    }

    /// Executes `UNWATCH`.
    pub(crate) fn forget_watched(&mut self) -> Reply {
        self.watched = Watched::default();
        self.watched_bytes = 0;
        self.blind = false;
        Reply::OK
    }

    /// Starts `WATCH`: returns the query for the entries that wrote these keys last.
    pub(crate) fn ask(&mut self, mut keys: Vec<Bytes>) -> Result<KvQuery, Reply> {
        // A key counts once, however often it is named.
        let mut named = BTreeSet::new();
        keys.retain(|key| named.len() <= WATCHED_MAX && named.insert(key.clone()));
        for (watched, _) in &self.watched.0 {
            named.remove(watched);
        }
        let bytes = self.watched_bytes + named.iter().map(Bytes::len).sum::<usize>();
        if keys.len() > WATCHED_MAX || bytes > WATCHED_BYTES_MAX {
            return Err(self.watch_too_much());
        }
        self.asked = keys.iter().map(unshared).collect();
        Ok(KvQuery::Versions(keys))
    }

    /// Refuses a `WATCH` that exceeds a limit.
    fn watch_too_much(&mut self) -> Reply {
        self.forget_watched();
        self.fail_watch();
        Reply::Error(format!(
            "ERR more than {WATCHED_MAX} keys, or {WATCHED_BYTES_MAX} bytes of them, are watched"
        ))
    }

    /// Completes `WATCH` with the result of its query; returns the reply.
    pub(crate) fn found(&mut self, versions: Reply) -> Reply {
        let keys = core::mem::take(&mut self.asked);
        let Reply::Array(versions) = versions else {
            self.fail_watch();
            return versions;
        };
        for (key, version) in keys.into_iter().zip(versions) {
            let Reply::Integer(version) = version else {
                unreachable!("a version is a number");
            };
            // If a key is watched twice, the first version counts.
            if !self.watched.0.iter().any(|(watched, _)| *watched == key) {
                self.watched_bytes += key.len();
                self.watched.0.push((key, Index(version.unsigned_abs())));
            }
        }
        if self.watched.0.len() > WATCHED_MAX {
            return self.watch_too_much();
        }
        Reply::OK
    }

    /// Returns the watched keys, so that their versions can be renewed.
    pub(crate) fn watched_mut(&mut self) -> &mut [(Bytes, Index)] {
        &mut self.watched.0
    }

    /// Notes that a command was refused before it could be queued.
    pub(crate) fn fail(&mut self) {
        if let Some(queued) = &mut self.queued {
            queued.failed = true;
        }
    }

    /// Notes that a `WATCH` has failed. `EXEC` will fail, too, because not every client checks the reply to `WATCH`.
    pub(crate) const fn fail_watch(&mut self) {
        self.blind = true;
    }

    /// Queues a request for `EXEC`.
    pub(crate) fn queue(&mut self, parsed: Parsed, overhead: usize) -> Reply {
        let queued = self.queued.get_or_insert_default();
        if let Parsed::Watch(_) = parsed {
            // As in Redis, this does not affect the transaction.
            return Reply::Error("ERR WATCH inside MULTI is not allowed".to_string());
        }
        let error = match Item::of(parsed) {
            Ok(item) => {
                queued.bytes += item.bytes();
                queued.overhead += overhead;
                queued.items.push(item);
                if queued.bytes <= QUEUED_BYTES_MAX {
                    return Reply::Simple("QUEUED");
                }
                queued.items = Vec::new();
                format!(
                    "ERR a transaction exceeds the limit of {QUEUED_BYTES_MAX} bytes, \
                     which includes {} bytes for each command",
                    size_of::<Item>()
                )
            }
            Err(why) => format!("ERR this cannot be part of a transaction: {why}"),
        };
        queued.failed = true;
        Reply::Error(error)
    }

    /// Converts `EXEC` to a routine if the log does not know all queued commands; returns any other request unchanged.
    #[inline]
    pub(crate) fn compile(&mut self, parsed: Parsed) -> Parsed {
        let is_plain = |item: &Item| matches!(item, Item::Step(_));
        match &mut self.queued {
            Some(queued)
                if parsed == Parsed::Exec
                    && !queued.failed
                    && !queued.items.iter().all(is_plain) =>
            {
                Parsed::Routine(queued.take_routine())
            }
            _ => parsed,
        }
    }

    /// Converts `EXEC` of plain commands to a routine, if they can join other routines.
    pub(super) fn take_joining(&mut self) -> Option<Routine> {
        let queued = self.queued.as_mut()?;
        let steps = queued.items.iter().filter_map(Item::step);
        let can_join = !queued.failed
            && queued.bytes + self.watched_bytes <= joining::BYTES_MAX
            && steps.clone().count() == queued.items.len()
            && joining::all_fit(steps);
        can_join.then(|| queued.take_routine())
    }

    /// Executes `EXEC`: returns the whole transaction as one command. After [`Self::compile`], it has no steps.
    pub(crate) fn exec(&mut self) -> Result<(Watched, Vec<Step>), String> {
        let Some(queued) = self.queued.take() else {
            // The keys stay watched, as in Redis: the next transaction may rely on them.
            return Err("ERR EXEC without MULTI".to_string());
        };
        let ended = core::mem::take(self);
        if ended.blind {
            return Err("EXECABORT Transaction discarded because WATCH had failed.".to_string());
        }
        if queued.failed {
            return Err("EXECABORT Transaction discarded because of previous errors.".to_string());
        }
        let steps = queued.items.into_iter().filter_map(|item| {
            if let Item::Step(step) = item {
                Some(step)
            } else {
                None
            }
        });
        Ok((ended.watched, steps.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::table::parse;

    #[test]
    fn a_watched_key_counts_once_until_it_is_forgotten() {
        let mut transaction = Transaction::default();
        for _ in 0..2 {
            transaction.ask(vec!["key".into()]).unwrap();
            transaction.found(Reply::Array(vec![Reply::Integer(1)]));
            assert_eq!(transaction.bytes(), 3 + size_of::<(Bytes, Index)>());
        }
        transaction.forget_watched();
        assert_eq!(transaction.bytes(), 0);
    }

    /// Commands that the node answers alone were not counted, so a client could occupy any amount of memory.
    #[test]
    fn all_queued_commands_count_towards_the_limit() {
        let long = Bytes::from(vec![b'x'; QUEUED_BYTES_MAX / 2]);
        for words in [
            &["ECHO"][..],
            &["SET", "a"],
            &["INFO"],
            &["SCAN", "0", "MATCH"],
            &["EVAL", "return 1", "0"],
        ] {
            let words = words.iter().map(|word| Bytes::from(*word));
            let mut words: Vec<Bytes> = words.chain([long.clone()]).collect();
            let Ok(parsed) = parse(&mut words) else {
                continue; // It is a script, and the server was built without them.
            };
            let parsed = parsed.with_words(&words, true);
            let mut transaction = Transaction::default();
            transaction.begin();
            let queued = Reply::Simple("QUEUED");
            assert_eq!(transaction.queue(parsed.clone(), 0), queued);
            let refused = transaction.queue(parsed, 0);
            assert!(matches!(refused, Reply::Error(_)), "{refused:?}");
        }
    }
}
