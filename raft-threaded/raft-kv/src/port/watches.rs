//! Renews the versions of watched keys, so that a transaction fails only for a real conflict.

use raft_core::Index;
use raft_core::record::Kind;
use raft_threaded::front::Request;
use tracing::info;

use super::Requests;
use super::clients::Clients;
use crate::store::{KvCommand, KvStore};

/// The most watched keys whose versions are renewed regularly. That takes a few milliseconds.
const RENEWED_MAX: usize = 32_768;

/// The changes of the store after which open watches were last renewed.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// The last entry that removed all keys.
    removed_all: Index,
    renewal_round: u64,
    /// The end of the log at the start. Entries up to it are replayed.
    replayed: Option<Index>,
}

impl Watches {
    /// Renews the open watches if the store asks for that, and logs a removal of all keys.
    pub(super) fn settled(&mut self, store: &KvStore, last: Index, clients: &mut Clients) {
        let replayed = *self.replayed.get_or_insert(last);
        let removed_all = store.removed_all();
        if core::mem::replace(&mut self.removed_all, removed_all) != removed_all {
            if removed_all > replayed {
                let Index(entry) = removed_all;
                info!(entry, "FLUSHALL or FLUSHDB removed all keys");
                let text = format!("FLUSHALL or FLUSHDB removed all keys, as entry {entry}");
                clients.notes.add(clients.due.now, (Kind::Erased, text));
            }
            // This has changed all versions, but keys that did not exist are unchanged.
            renew_open(store, clients, usize::MAX);
        }
        let round = store.renewal_round();
        if core::mem::replace(&mut self.renewal_round, round) != round {
            renew_open(store, clients, RENEWED_MAX);
        }
    }
}

/// Renews the versions in transactions, so that only the writes still in the log can conflict.
pub(super) fn renew_in_transactions(requests: &mut Requests, store: &KvStore) {
    for (_, request) in requests {
        if let Request::Propose(KvCommand::All { watched, .. }) = request {
            store.renew(&mut watched.0);
        }
    }
}

/// Renews the versions of up to `keys_max` keys that connections watch.
fn renew_open(store: &KvStore, clients: &mut Clients, keys_max: usize) {
    let connections = clients.connections.values_mut();
    let watched = connections.flat_map(|connection| connection.transaction.watched_mut());
    store.renew(watched.take(keys_max));
}
