//! The steps and the watched keys of a transaction, and their encoding in the log.

use bytes::Bytes;
use raft_core::Index;
use raft_core::replica::{Command, CommandError};

use super::command::{Arguments, put_argument, wrong};
use super::{KvCommand, KvQuery};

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
    pub(super) const WRITE: u8 = 0;
    pub(super) const GET: u8 = 1;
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
    /// Returns its command, if it is a write.
    pub(crate) const fn command(&self) -> Option<&KvCommand> {
        match self {
            Self::Write(command) => Some(command),
            Self::Read(_) => None,
        }
    }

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
            Self::Write(KvCommand::All { .. } | KvCommand::Calendar(_))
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
            let step = Self::Write(KvCommand::decode(&command)?);
            return step.is_possible().then_some(step).ok_or_else(|| wrong(tag));
        }
        let mut arguments = Arguments { bytes, at: 1 };
        let query = match tag {
            tag::GET => KvQuery::Get(arguments.expect(tag)?),
            tag::STR_LEN => KvQuery::StrLen(arguments.expect(tag)?),
            tag::TYPE => KvQuery::Type(arguments.expect(tag)?),
            tag::DB_SIZE => KvQuery::DbSize,
            tag::TTL => KvQuery::Ttl(arguments.expect(tag)?),
            tag::P_TTL => KvQuery::PTtl(arguments.expect(tag)?),
            tag::M_GET => KvQuery::MGet(arguments.rest()?),
            tag::EXISTS => KvQuery::Exists(arguments.rest()?),
            _ => return Err(CommandError(format!("query {tag} is not known"))),
        };
        match arguments.next()? {
            None => Ok(Self::Read(query)),
            Some(_) => Err(wrong(tag)),
        }
    }
}
