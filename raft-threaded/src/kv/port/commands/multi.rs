//! Transactions: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The commands between `MULTI` and `EXEC` are queued on the connection and become one entry of the log, so no other
//! command runs in between. `WATCH` reads the indexes of the entries that last wrote some keys. If one of the keys is
//! written before the transaction is applied, nothing is executed, and `EXEC` returns null.
//!
//! A transaction with commands that the log does not know, such as scripts, is a [`Program`] itself.

use bytes::Bytes;
use raft_core::Index;
use raft_core::replica::{Command, CommandError};

use crate::kv::resp::Reply;

use crate::kv::compute::overlay::{Overlay, Stop, not_counted};
use crate::kv::parse::table::{Local, Parsed};
use crate::kv::port::optimistic::Program;
use crate::kv::store::command::{Arguments, KvCommand, KvQuery, put_argument, wrong};
use crate::kv::store::{KvStore, REPLY_BYTES_MAX, replies_too_large};

/// Watched keys, with the index of the entry that had written each last when `WATCH` read it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watched(pub Vec<(Bytes, Index)>);

/// One command of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A write, but not a transaction.
    Write(KvCommand),
    /// A read.
    Read(KvQuery),
}

/// The first byte of an encoded step. The numbers are part of the log format and must not change.
mod tag {
    pub(crate) const WRITE: u8 = 0;
    pub(crate) const GET: u8 = 1;
    pub(super) const M_GET: u8 = 2;
    pub(super) const EXISTS: u8 = 3;
    pub(super) const STR_LEN: u8 = 4;
    pub(super) const TYPE: u8 = 5;
    pub(super) const DB_SIZE: u8 = 6;
    pub(super) const TTL: u8 = 7;
    pub(super) const P_TTL: u8 = 8;
    /// Marks queries that cannot be part of a transaction; never decoded.
    pub(super) const NONE: u8 = u8::MAX;
}

impl Watched {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (key, version) in &self.0 {
            put_argument(key, &mut out);
            put_argument(&version.0.to_le_bytes(), &mut out);
        }
        out
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let mut arguments = Arguments { bytes, at: 0 };
        let mut watched = Vec::new();
        while let Some(key) = arguments.next()? {
            watched.push((key, Index(arguments.expect_number(tag::WRITE)?)));
        }
        Ok(Self(watched))
    }
}

impl Step {
    /// Returns the keys that the step names.
    pub(crate) fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Write(command) => command.keys(),
            Self::Read(query) => query.keys().iter().collect(),
        }
    }

    /// Whether a transaction may contain this step.
    pub(crate) const fn is_possible(&self) -> bool {
        !matches!(
            self,
            Self::Write(KvCommand::All { .. })
                | Self::Read(KvQuery::Scan { .. } | KvQuery::Versions(_))
        )
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (tag, keys) = match self {
            Self::Write(command) => {
                let mut out = vec![tag::WRITE];
                command.encode_into(&mut out);
                return out;
            }
            Self::Read(query) => match query {
                KvQuery::Get(key) => (tag::GET, core::slice::from_ref(key)),
                KvQuery::MGet(keys) => (tag::M_GET, &keys[..]),
                KvQuery::Exists(keys) => (tag::EXISTS, &keys[..]),
                KvQuery::StrLen(key) => (tag::STR_LEN, core::slice::from_ref(key)),
                KvQuery::Type(key) => (tag::TYPE, core::slice::from_ref(key)),
                KvQuery::DbSize => (tag::DB_SIZE, &[][..]),
                KvQuery::Ttl(key) => (tag::TTL, core::slice::from_ref(key)),
                KvQuery::PTtl(key) => (tag::P_TTL, core::slice::from_ref(key)),
                KvQuery::Scan { .. } | KvQuery::Versions(_) => (tag::NONE, &[][..]),
            },
        };
        let mut out = vec![tag];
        for key in keys {
            put_argument(key, &mut out);
        }
        out
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let tag = bytes.first().copied().ok_or_else(|| wrong(tag::WRITE))?;
        if tag == tag::WRITE {
            let command = bytes.slice(1..);
            // Checked before the nested command is decoded, so that an entry cannot cause deep recursion.
            if KvCommand::is_several(&command) {
                return Err(CommandError(
                    "a transaction contains another one".to_string(),
                ));
            }
            return KvCommand::decode(&command).map(Self::Write);
        }
        let mut arguments = Arguments { bytes, at: 1 };
        let query = match tag {
            tag::GET => KvQuery::Get(arguments.expect(tag)?),
            tag::STR_LEN => KvQuery::StrLen(arguments.expect(tag)?),
            tag::TYPE => KvQuery::Type(arguments.expect(tag)?),
            tag::DB_SIZE => KvQuery::DbSize,
            tag::TTL => KvQuery::Ttl(arguments.expect(tag)?),
            tag::P_TTL => KvQuery::PTtl(arguments.expect(tag)?),
            tag::M_GET | tag::EXISTS => {
                let mut keys = Vec::new();
                while let Some(key) = arguments.next()? {
                    keys.push(key);
                }
                if tag == tag::M_GET {
                    KvQuery::MGet(keys)
                } else {
                    KvQuery::Exists(keys)
                }
            }
            _ => return Err(CommandError(format!("query {tag} is not known"))),
        };
        match arguments.next()? {
            None => Ok(Self::Read(query)),
            Some(_) => Err(wrong(tag)),
        }
    }
}

/// A queued command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A command that the log knows.
    Step(Step),
    /// A `SCAN`, which the log does not know.
    Scan(KvQuery),
    Program(Program),
    /// A command that this node answers at `EXEC`.
    Local(Local),
    /// The answer to such a command.
    Known(Reply),
}

impl Item {
    /// Converts a request, or returns the reason why it cannot be part of a transaction.
    fn of(parsed: Parsed) -> Result<Self, &'static str> {
        match parsed {
            Parsed::Write(command) => Ok(Self::Step(Step::Write(command))),
            Parsed::Read(query @ KvQuery::Scan { .. }) => Ok(Self::Scan(query)),
            Parsed::Read(query) => Ok(Self::Step(Step::Read(query))),
            Parsed::Program(program) if !matches!(program, Program::Stale(_)) => {
                Ok(Self::Program(program))
            }
            Parsed::Local(
                local @ (Local::Ping(_)
                | Local::Echo(_)
                | Local::Select(_)
                | Local::Client(_)
                | Local::Command(_)
                | Local::Config(_)
                | Local::SlowLog(_)
                | Local::Info(_)
                | Local::Role
                | Local::Time
                | Local::Function(_)
                | Local::Invalid(_)
                | Local::Unwatch),
            ) => Ok(Self::Local(local)),
            Parsed::Session
            | Parsed::Once(..)
            | Parsed::StaleRead(_)
            | Parsed::Program(_)
            | Parsed::Watch(_)
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => Err("the command does not read or write the store"),
        }
    }

    /// Returns the approximate size in memory.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Step(step) => step.encode().len(),
                Self::Program(program) => program.bytes(),
                Self::Local(local) => local.bytes(),
                Self::Scan(KvQuery::Scan { pattern, kind, .. }) => {
                    [pattern, kind].into_iter().flatten().map(Bytes::len).sum()
                }
                Self::Scan(_) | Self::Known(_) => 0,
            }
    }
}

/// A transaction that this node computes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) watched: Watched,
    pub(super) items: Vec<Item>,
}

impl Batch {
    /// Answers the commands that this node answers alone.
    pub(crate) fn answer(&mut self, mut answer: impl FnMut(&Local) -> Reply) {
        for item in &mut self.items {
            if let Item::Local(local) = item {
                *item = Item::Known(answer(local));
            }
        }
    }

    /// Executes the commands; `execute` executes programs.
    pub(crate) fn run<'a>(
        &self,
        state: &mut Overlay<'a>,
        mut execute: impl FnMut(&Program, &mut Overlay<'a>) -> Result<Reply, Stop>,
    ) -> Result<Reply, Stop> {
        for (key, version) in &self.watched.0 {
            if !state.is_unchanged(key, *version) {
                return Ok(Reply::NullArray);
            }
        }
        let (mut replies, mut bytes) = (Vec::with_capacity(self.items.len()), 0);
        // The places of replies that depend on all keys.
        let mut counts = Vec::new();
        for item in &self.items {
            let mut reply = match item {
                Item::Step(Step::Read(_)) | Item::Scan(_) if bytes > REPLY_BYTES_MAX => {
                    replies_too_large()
                }
                Item::Step(Step::Read(KvQuery::DbSize)) => {
                    state.log_size(replies.len());
                    Reply::Null
                }
                Item::Step(Step::Write(command)) => state.execute(command.clone())?,
                Item::Step(Step::Read(query)) | Item::Scan(query) => state.answer(query)?,
                Item::Program(program) => execute(program, state)?,
                Item::Known(reply) => reply.clone(),
                Item::Local(_) => unreachable!("local commands are answered before"),
            };
            bytes += reply.bytes();
            if bytes > REPLY_BYTES_MAX {
                // The command is executed, as in a transaction that is not computed.
                reply = replies_too_large();
            }
            if state.take_counted() {
                counts.push(replies.len());
            }
            replies.push(reply);
        }
        if state.has_written() {
            for place in counts {
                replies[place] = not_counted();
            }
        } else {
            // There will be no entry that gives these replies.
            for place in state.unlog() {
                replies[place] = state.answer(&KvQuery::DbSize)?;
            }
        }
        Ok(Reply::Array(replies))
    }
}

/// The transaction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The commands since `MULTI`.
    queued: Option<Queued>,
    /// The keys of a `WATCH` that is in progress.
    asked: Vec<Bytes>,
    /// The watched keys.
    watched: Watched,
    /// Whether a `WATCH` failed, so that `EXEC` must fail, too.
    blind: bool,
}

#[derive(Debug, Default)]
struct Queued {
    items: Vec<Item>,
    bytes: usize,
    /// Whether a command was refused, so that `EXEC` must not execute any.
    failed: bool,
}

/// The maximum size of the queued commands.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of watched keys.
const WATCHED_MAX: usize = 1_024;
/// The maximum total size of the watched keys.
const WATCHED_BYTES_MAX: usize = 1 << 20;

impl Transaction {
    pub(crate) const fn is_open(&self) -> bool {
        self.queued.is_some()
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
    pub(super) fn forget_watched(&mut self) -> Reply {
        (self.watched, self.blind) = (Watched::default(), false);
        Reply::OK
    }

    /// Starts `WATCH`: returns the query for the entries that wrote these keys last.
    pub(crate) fn ask(&mut self, keys: Vec<Bytes>) -> Result<KvQuery, Reply> {
        let watched = self.watched.0.iter().map(|(key, _)| key.len());
        let bytes: usize = watched.chain(keys.iter().map(Bytes::len)).sum();
        if keys.len() > WATCHED_MAX || bytes > WATCHED_BYTES_MAX {
            return Err(self.watch_too_much());
        }
        self.asked.clone_from(&keys);
        Ok(KvQuery::Versions(keys))
    }

    /// Refuses a `WATCH` that exceeds a limit. `EXEC` will fail, too, because not every client checks the reply to
    /// `WATCH`.
    fn watch_too_much(&mut self) -> Reply {
        (self.watched, self.blind) = (Watched::default(), true);
        Reply::Error(format!(
            "ERR more than {WATCHED_MAX} keys, or {WATCHED_BYTES_MAX} bytes of them, are watched"
        ))
    }

    /// Completes `WATCH` with the result of its query; returns the reply.
    pub(crate) fn found(&mut self, versions: Reply) -> Reply {
        let keys = core::mem::take(&mut self.asked);
        let Reply::Array(versions) = versions else {
            // Let `EXEC` fail, too: not every client checks the reply to `WATCH`.
            self.blind = true;
            return versions;
        };
        for (key, version) in keys.into_iter().zip(versions) {
            let Reply::Integer(version) = version else {
                unreachable!("a version is a number");
            };
            // If a key is watched twice, the first version counts.
            if !self.watched.0.iter().any(|(watched, _)| *watched == key) {
                self.watched.0.push((key, Index(version.unsigned_abs())));
            }
        }
        if self.watched.0.len() > WATCHED_MAX {
            return self.watch_too_much();
        }
        Reply::OK
    }

    /// Follows a removal of all keys, which changes the versions of all keys: those that did not exist stay unchanged for
    /// the client.
    pub(crate) fn keys_removed(&mut self, store: &KvStore) {
        for (key, version) in &mut self.watched.0 {
            if store.is_unchanged(key, *version) {
                // This replica may be behind the one that answered the `WATCH`.
                *version = store.version(key).max(*version);
            }
        }
    }

    /// Notes that a command was refused before it could be queued.
    pub(crate) fn fail(&mut self) {
        if let Some(queued) = &mut self.queued {
            queued.failed = true;
        }
    }

    /// Queues a request for `EXEC`.
    pub(crate) fn queue(&mut self, parsed: Parsed) -> Reply {
        let queued = self.queued.get_or_insert_default();
        if let Parsed::Watch(_) = parsed {
            // As in Redis, this does not affect the transaction.
            return Reply::Error("ERR WATCH inside MULTI is not allowed".to_string());
        }
        let error = match Item::of(parsed) {
            Ok(item) => {
                queued.bytes += item.bytes();
                queued.items.push(item);
                if queued.bytes <= QUEUED_BYTES_MAX {
                    return Reply::Simple("QUEUED");
                }
                queued.items.clear();
                format!("ERR a transaction exceeds the limit of {QUEUED_BYTES_MAX} bytes")
            }
            Err(why) => format!("ERR this cannot be part of a transaction: {why}"),
        };
        queued.failed = true;
        Reply::Error(error)
    }

    /// Converts `EXEC` to a program if the log does not know all queued commands; returns any other request unchanged.
    pub(crate) fn compile(&mut self, parsed: Parsed) -> Parsed {
        let is_plain = |item: &Item| matches!(item, Item::Step(_));
        match &mut self.queued {
            Some(Queued {
                items,
                failed: false,
                ..
            }) if parsed == Parsed::Exec && !items.iter().all(is_plain) => {
                let items = core::mem::take(items);
                // An earlier `WATCH` may still be in progress: `watched` follows when the program begins.
                let watched = Watched::default();
                Parsed::Program(Program::Batch(Batch { watched, items }))
            }
            _ => parsed,
        }
    }

    /// Executes `EXEC`: returns the whole transaction as one command. After [`Self::compile`], it has no steps.
    pub(crate) fn exec(&mut self) -> Result<(Watched, Vec<Step>), String> {
        let Self {
            queued,
            watched,
            blind,
            ..
        } = core::mem::take(self);
        match queued {
            Some(_) if blind => {
                Err("EXECABORT Transaction discarded because WATCH had failed.".to_string())
            }
            None => Err("ERR EXEC without MULTI".to_string()),
            Some(Queued { failed: true, .. }) => {
                Err("EXECABORT Transaction discarded because of previous errors.".to_string())
            }
            Some(Queued { items, .. }) => {
                let steps = items.into_iter().filter_map(|item| {
                    if let Item::Step(step) = item {
                        Some(step)
                    } else {
                        None
                    }
                });
                Ok((watched, steps.collect()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::parse::table::parse;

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
            let mut transaction = Transaction::default();
            transaction.begin();
            let queued = Reply::Simple("QUEUED");
            assert_eq!(transaction.queue(parsed.clone()), queued);
            let refused = transaction.queue(parsed);
            assert!(matches!(refused, Reply::Error(_)), "{refused:?}");
        }
    }
}
