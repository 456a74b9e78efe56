//! Arguments of administrative commands.

use std::collections::BTreeSet;
use std::str::FromStr;

use bytes::Bytes;
use raft_core::{EntryId, Index, NodeId, Term};
use raft_threaded::{
    Force, InvalidNode, parse_member_address, parse_node_id, parse_nodes, split_list, text,
};

use super::table::{is, shown};

/// The arguments after a command's name: operands, then options in any order.
pub(crate) struct Words<'a> {
    /// The syntax of the command, for errors.
    usage: &'a str,
    pub(crate) rest: &'a [Bytes],
    pub(crate) expect: Option<&'a Bytes>,
    pub(super) learner: bool,
    pub(super) force: Force,
}

impl<'a> Words<'a> {
    /// Splits off the options that a command supports.
    pub(crate) fn new(
        arguments: &'a [Bytes],
        options: &[&str],
        usage: &'a str,
    ) -> Result<Self, String> {
        let mut words = Self {
            usage,
            rest: &arguments[1..],
            expect: None,
            learner: false,
            force: Force::No,
        };
        let takes = |word: &Bytes, option| options.contains(&option) && is(word, option);
        loop {
            match words.rest {
                [rest @ .., word, value] if takes(word, "EXPECT") => {
                    if let Some(later) = words.expect.filter(|later| *later != value) {
                        let first = shown(value);
                        let later = shown(later);
                        return Err(format!(
                            "ERR expected one EXPECT, found '{first}' and '{later}'"
                        ));
                    }
                    words.expect = Some(value);
                    words.rest = rest;
                }
                [rest @ .., word] if takes(word, "LEARNER") => {
                    words.learner = true;
                    words.rest = rest;
                }
                [rest @ .., word] if takes(word, "FORCE") => {
                    words.force = Force::Yes;
                    words.rest = rest;
                }
                _ => return Ok(words),
            }
        }
    }

    /// Parses the id of the expected configuration.
    pub(crate) fn expected(&self) -> Result<Option<EntryId>, String> {
        let wrong =
            "ERR EXPECT takes TERM.INDEX, as RAFT.STATUS shows it for the current configuration";
        let parse = |word| entry_id(word).ok_or_else(|| wrong.to_string());
        self.expect.map(parse).transpose()
    }

    pub(super) fn one_address(&self) -> Result<(NodeId, String), String> {
        let nodes = node_addresses(self.rest)?.unwrap_or_default();
        let [node] = <[_; 1]>::try_from(nodes).map_err(|_| self.wrong())?;
        Ok(node)
    }

    pub(super) fn nothing_more(&self) -> Result<(), String> {
        let nothing = self.rest.is_empty().then_some(());
        nothing.ok_or_else(|| self.wrong())
    }

    pub(super) fn wrong(&self) -> String {
        format!("ERR syntax error, expected {}", self.usage)
    }
}

/// Refuses a list that names a node twice.
pub(super) fn each_once(nodes: impl IntoIterator<Item = NodeId>) -> Result<(), String> {
    let mut named = BTreeSet::new();
    let mut nodes = nodes.into_iter();
    match nodes.find(|node| !named.insert(*node)) {
        None => Ok(()),
        Some(node) => Err(format!(
            "ERR node {node} is named twice; name each node once"
        )),
    }
}

pub(crate) fn number<N: FromStr>(word: &[u8]) -> Option<N> {
    text::number(core::str::from_utf8(word).ok()?)
}

pub(super) fn node_id(word: &Bytes) -> Result<NodeId, String> {
    // Invalid UTF-8 is not a number either; the parser reports an empty text.
    let text = core::str::from_utf8(word).unwrap_or_default();
    parse_node_id(text).map_err(|error| format!("ERR '{}' names no node: {error}", shown(word)))
}

/// Parses `TERM.INDEX`.
pub(crate) fn entry_id(word: &Bytes) -> Option<EntryId> {
    let dot = word.iter().position(|byte| *byte == b'.')?;
    Some(EntryId {
        term: Term(number(&word[..dot])?),
        index: Index(number(&word[dot + 1..])?),
    })
}

/// Parses the ids of nodes, with spaces or commas between them.
pub(super) fn node_ids(words: &[Bytes]) -> Result<Vec<NodeId>, String> {
    let text = words.join(&b' ');
    let ids = split_list(&String::from_utf8_lossy(&text));
    ids.into_iter().map(|id| node_id(&id.into())).collect()
}

/// Parses nodes and their addresses: `id host:port …`, or `id=host:port …` as in `raft-kv attach`. Returns `None` if an
/// address is missing.
pub(crate) fn node_addresses(words: &[Bytes]) -> Result<Option<Vec<(NodeId, String)>>, String> {
    if words.iter().any(|word| word.contains(&b'=')) {
        let text = words.join(&b' ');
        let nodes = parse_nodes(&String::from_utf8_lossy(&text));
        return nodes.map(Some).map_err(|error| refusal(&error));
    }
    let (pairs, rest) = words.as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Ok(None);
    }
    let nodes = pairs.iter();
    let nodes = nodes.map(|[node, place]| Ok((node_id(node)?, address(place)?)));
    nodes.collect::<Result<Vec<_>, String>>().map(Some)
}

fn address(word: &Bytes) -> Result<String, String> {
    let text = String::from_utf8_lossy(word);
    parse_member_address(&text).map_err(|error| {
        let found = shown(word).into_owned();
        refusal(&InvalidNode::Address { found, error })
    })
}

/// Returns the error for an invalid node. The text in it may be long.
fn refusal(error: &InvalidNode) -> String {
    format!("ERR {error}").chars().take(REFUSAL_MAX).collect()
}

/// The maximum length of an error that contains arguments, in characters.
const REFUSAL_MAX: usize = 512;
