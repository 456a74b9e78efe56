//! The scripts that a node has seen, for `EVALSHA` and `SCRIPT`.
//!
//! Each node has its own, so `EVALSHA` may fail with `NOSCRIPT` at another one; clients then send `EVAL`. A digest is
//! replaced by its text when the command arrives, so neither the leader nor a worker has to know it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::lua::{NOT_COMPILED, sha1};
use crate::parse::{Code, Item, Routine, Script, scripts};
use crate::resp::Reply;

/// The maximum number of scripts that only `EVAL` has sent.
const EVALUATED_MAX: usize = 1_000;
/// The maximum memory of all scripts.
const BYTES_MAX: usize = 64 << 20;
/// The memory of a script besides its text.
const OVERHEAD_BYTES: usize = 256;
/// The length of a SHA-1 digest in hexadecimal digits.
const DIGEST_BYTES: usize = 40;

/// The order of removal: scripts of `SCRIPT LOAD` last, and otherwise by the number of the last use.
type Rank = (bool, u64);

#[derive(Debug, Default)]
pub(crate) struct ScriptCache {
    /// The texts by their digest.
    texts: BTreeMap<Bytes, (Bytes, Rank)>,
    digests: BTreeMap<Rank, Bytes>,
    /// The number of scripts that only `EVAL` has sent.
    evaluated: usize,
    bytes: usize,
    uses: u64,
}

impl ScriptCache {
    pub(crate) fn len(&self) -> usize {
        self.texts.len()
    }

    /// Keeps the text of a request, or gives it the text of its digest. Returns the reply if there is nothing to run.
    pub(crate) fn resolve(&mut self, script: &mut Script) -> Option<Reply> {
        let is_loaded = matches!(script, Script::Load(_));
        match script {
            Script::Load(text)
            | Script::Run {
                code: Code::Text(text),
                ..
            } => {
                if let Err(error) = scripts::may_write(text) {
                    return Some(Reply::Error(error));
                }
                let digest = sha1(text);
                // A copy, because the text may share the memory of a larger request.
                let new = || (Bytes::copy_from_slice(text), false);
                let (kept, was_loaded) = self.remove(&digest).unwrap_or_else(new);
                self.insert(digest, kept, is_loaded || was_loaded);
                None
            }
            Script::Run {
                code: code @ Code::Digest(_),
                ..
            } => {
                let (Code::Text(digest) | Code::Digest(digest)) = code.clone();
                if let Some((text, (_, used))) = self.texts.get(&digest)
                    && *used == self.uses
                {
                    // It is the latest one already.
                    *code = Code::Text(text.clone());
                    return None;
                }
                let Some((text, was_loaded)) = self.remove(&digest) else {
                    let unknown = "NOSCRIPT No matching script. Please use EVAL.";
                    return Some(Reply::Error(unknown.to_string()));
                };
                *code = Code::Text(text.clone());
                self.insert(digest, text, was_loaded);
                None
            }
            Script::Exists(digests) => {
                let reply = |digest: &Bytes| Reply::Integer(self.contains(digest).into());
                Some(Reply::Array(digests.iter().map(reply).collect()))
            }
            Script::Flush => {
                *self = Self::default();
                Some(Reply::OK)
            }
        }
    }

    /// Forgets the scripts of a routine that could not be compiled. It ends with false at one that is forgotten already,
    /// because a transaction can name a long text very often, and each digest takes time.
    pub(crate) fn note_reply(&mut self, routine: &Routine, reply: &Reply) -> bool {
        match (routine, reply) {
            (Routine::Script(script), Reply::Error(error)) if error.starts_with(NOT_COMPILED) => {
                let text = script.text();
                text.is_none_or(|text| self.remove(&sha1(text)).is_some())
            }
            (Routine::Batch(batch), Reply::Array(replies)) => {
                batch.items.iter().zip(replies).all(|pair| match pair {
                    (Item::Routine(routine), reply) => self.note_reply(routine, reply),
                    _ => true,
                })
            }
            _ => true,
        }
    }

    /// Whether a digest is known, in any case. It allocates nothing: a command can have very many.
    fn contains(&self, digest: &[u8]) -> bool {
        <[u8; DIGEST_BYTES]>::try_from(digest).is_ok_and(|mut digest| {
            digest.make_ascii_lowercase();
            self.texts.contains_key(&digest[..])
        })
    }

    fn insert(&mut self, digest: Bytes, text: Bytes, is_loaded: bool) {
        self.bytes += text.len() + OVERHEAD_BYTES;
        self.evaluated += usize::from(!is_loaded);
        while (self.evaluated > EVALUATED_MAX || self.bytes > BYTES_MAX)
            && let Some(first) = self.digests.values().next().cloned()
        {
            self.remove(&first);
        }
        self.uses += 1;
        self.digests.insert((is_loaded, self.uses), digest.clone());
        self.texts.insert(digest, (text, (is_loaded, self.uses)));
    }

    /// Removes a script; returns its text, and whether it was loaded.
    fn remove(&mut self, digest: &Bytes) -> Option<(Bytes, bool)> {
        let (text, rank @ (is_loaded, _)) = self.texts.remove(digest)?;
        self.digests.remove(&rank);
        self.bytes -= text.len() + OVERHEAD_BYTES;
        self.evaluated -= usize::from(!is_loaded);
        Some((text, is_loaded))
    }
}
