//! Whether a connection counts for the limit of clients, or has a place that is reserved for operators.

use raft_core::Time;

use crate::parse::Local::{Auth, Client, Hello, Quit, RaftCluster, RaftMembers, RaftStatus};
use crate::parse::Parsed;
use crate::parse::table::is;
use crate::store::KvQuery;

/// The kind of place that a connection occupies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Regular,
    /// A reserved place, since this time. The connection has sent no operator's command yet.
    Stranger(Time),
    Operator,
}

impl Place {
    /// Returns the place of a connection after a command; none if the command needs a regular place.
    pub(crate) fn after(self, parsed: &Parsed) -> Option<Self> {
        let is_operators = if let Parsed::Local(Client(words)) = parsed {
            (words.first()).is_some_and(|word| is(word, "LIST") || is(word, "KILL"))
        } else if let Parsed::Read(KvQuery::Exists(keys)) = parsed {
            // `raft-kv` asks for the empty key to find out whether a node is up to date.
            *keys == [""]
        } else {
            matches!(
                parsed,
                Parsed::Admin(_) | Parsed::Local(RaftStatus | RaftMembers)
            )
        };
        // Libraries begin each connection with these.
        let is_greeting = matches!(
            parsed,
            Parsed::Local(Auth(_) | Hello(_) | Client(_) | Quit | RaftCluster)
        );
        match self {
            Self::Regular => Some(self),
            Self::Stranger(_) | Self::Operator if is_operators => Some(Self::Operator),
            Self::Stranger(_) | Self::Operator => is_greeting.then_some(self),
        }
    }
}
