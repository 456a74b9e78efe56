//! The events of a state machine in words.

use raft_core::Bytes;
use raft_core::replica::Described;

use super::Hooks;
use super::machine::Machine;

/// Formats the keys and values of events.
pub(crate) fn events_text<S: Machine>(hooks: &Hooks<S>, events: &[(Bytes, Bytes)]) -> String {
    let texts = events.iter().map(|(key, value)| {
        let described = || Some(Described::<serde_json::Value>::decode_reply(value)?.to_string());
        let text = hooks.event_description(key, value).or_else(described);
        let text = text.unwrap_or_else(|| format!("{value:?}"));
        format!("{}: {text}", key.escape_ascii())
    });
    format!("[{}]", Vec::from_iter(texts).join(", "))
}
