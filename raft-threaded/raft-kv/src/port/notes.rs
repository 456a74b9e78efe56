//! Notes for the history of the node: the errors that clients receive, and the removals of all keys.
//!
//! Invariant: no note contains data of a client.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raft_core::Time;
use raft_core::record::{Kind, Note};

/// The errors that the history counts, by their first word, each with its meaning. Others are faults of single commands.
const CODES: [(&str, Kind, &str); 11] = [
    (
        "CLUSTERDOWN",
        Kind::Failed,
        "there is no leader or no majority",
    ),
    ("BUSY", Kind::Failed, "the node is overloaded"),
    ("MISCONF", Kind::Failed, "there is no room on a disk"),
    (
        "OOM",
        Kind::Failed,
        "the data has reached its quota or the memory limit",
    ),
    ("UNKNOWN", Kind::Failed, "the outcome is not known"),
    (
        "NOTMEMBER",
        Kind::Failed,
        "the node is not a member of a cluster",
    ),
    (
        "STALE",
        Kind::Failed,
        "the state of the node is older than the client allows",
    ),
    (
        "NOSESSION",
        Kind::Refused,
        "the session of a client has ended",
    ),
    ("NOAUTH", Kind::Refused, "a client has given no password"),
    (
        "WRONGPASS",
        Kind::Refused,
        "a client has given a wrong password",
    ),
    (
        "DENIED",
        Kind::Refused,
        "a client on another machine needs a password, and the node has none",
    ),
];

/// The kind of command to which a reply belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Subject {
    /// A request to the replica, whose errors have the words of this node.
    Request,
    /// An administrative request, whose failure the server notes itself.
    Admin,
    /// A script that has run. It can return any error, so its errors make no outage.
    Script,
    /// Another routine, or a command that the port answers. Its errors may quote the client.
    #[default]
    Other,
}

/// An event that waits for its time and its count.
pub(super) type Event = (Kind, String);

/// Returns the event for an error that a client receives, if the history counts it.
#[cold]
pub(super) fn of_error(error: &str, subject: Subject) -> Option<Event> {
    let first_word = error.split(' ').next()?;
    let (code, kind, meaning) = CODES.iter().find(|(code, ..)| *code == first_word)?;
    let text = match subject {
        Subject::Admin => return None,
        Subject::Script => return Some((Kind::Refused, format!("{code}, in reply to a script"))),
        // These name an age or a session, so that no two would count as repetitions.
        Subject::Request if *kind == Kind::Failed && *code != "STALE" => {
            let (cause, _advice) = error.split_once("; ").unwrap_or((error, ""));
            cause.to_string()
        }
        Subject::Request | Subject::Other => format!("{code} {meaning}"),
    };
    Some((*kind, text))
}

/// The notes that the history has not taken yet, with their repetitions counted.
#[derive(Debug, Default)]
pub(super) struct Notes(BTreeMap<Event, Note>);

impl Notes {
    #[cold]
    pub(super) fn add(&mut self, now: Time, event: Event) {
        match self.0.entry(event) {
            Entry::Occupied(mut first) => {
                let again = Note::new(now, first.key().0, "");
                first.get_mut().add_repetitions(&again);
            }
            Entry::Vacant(place) => {
                let (kind, text) = place.key().clone();
                place.insert(Note::new(now, kind, text));
            }
        }
    }

    /// Adds the events of a connection, and empties their list.
    pub(super) fn collect(&mut self, now: Time, events: &mut Vec<Event>) {
        if !events.is_empty() {
            for event in core::mem::take(events) {
                self.add(now, event);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self) -> Vec<Note> {
        core::mem::take(&mut self.0).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_noted_without_the_words_of_clients() {
        let text = |error, subject| of_error(error, subject).map(|(_, text)| text);
        let unknown = "UNKNOWN no answer came; send it again with sequence 5";
        assert_eq!(
            text(unknown, Subject::Request).unwrap(),
            "UNKNOWN no answer came"
        );
        assert_eq!(text(unknown, Subject::Admin), None);
        assert_eq!(
            text("OOM card 4111", Subject::Other).unwrap(),
            "OOM the data has reached its quota or the memory limit"
        );
        assert_eq!(text("ERR unknown command 'card'", Subject::Other), None);
        let of_script = (Kind::Refused, "BUSY, in reply to a script".to_string());
        assert_eq!(of_error("BUSY card", Subject::Script), Some(of_script));
        assert_eq!(text("BUSYKEY card", Subject::Other), None);
    }
}
