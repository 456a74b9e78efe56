//! One `RemoteHosts` of the current version, which keeps its sessions while the hosts change their versions.

use raft_core::GroupId;
use raft_core::replica::{Described, Filter, Interface, Simple};
use raft_threaded::{RemoteClient, RemoteError, RemoteHosts, RemoteOptions, WatchError};
use serde_json::{Value, json};

use super::program::{Machine, PATIENCE};
use crate::support::eventually;

/// A counter that no other client raises.
const COUNTER: u64 = u64::MAX;
/// A group that no host has.
const UNKNOWN: GroupId = GroupId(u64::MAX);

pub(super) struct AllGroups {
    hosts: RemoteHosts,
    /// The value of [`COUNTER`] in every group.
    value: u64,
}

impl AllGroups {
    pub(super) fn new(machines: &[Machine]) -> Self {
        let mut options =
            RemoteOptions::new(machines.iter().map(|machine| machine.clients.to_string()));
        options.timeout = PATIENCE;
        Self {
            hosts: RemoteHosts::new(options).unwrap(),
            value: 0,
        }
    }

    /// Writes, reads and watches in these groups.
    pub(super) fn check(&mut self, groups: &[GroupId]) {
        // This request may open the connection that the other groups share. Its refusal must not affect them.
        let unknown = self.client(UNKNOWN).to_async().position();
        eventually("a round without a gap", || self.round(groups).then_some(()));
        let error = unknown.wait().unwrap_err();
        assert!(
            matches!(&error, RemoteError::Refused(why) if why.contains("no replica")),
            "{error}"
        );
    }

    fn client(&self, group: GroupId) -> RemoteClient<Simple<Interface<Value, u64, u64>>> {
        self.hosts.group(group)
    }

    /// Raises the counter in all groups at once. Returns whether every subscriber has got its event.
    fn round(&mut self, groups: &[GroupId]) -> bool {
        let clients = Vec::from_iter(groups.iter().map(|group| self.client(*group).to_async()));
        let reads = Vec::from_iter(
            clients
                .iter()
                .map(|client| client.query_with_position(&Described(COUNTER))),
        );
        let raise = Described(json!({ "counter": COUNTER, "padding": "" }));
        let mut writes = Vec::new();
        for (client, read) in clients.iter().zip(reads) {
            let (found, position) = read.wait().unwrap();
            assert_eq!(found, self.value, "the query in group {}", position.group);
            let events =
                client.watch::<Described<u64>>(position, Filter::prefix(COUNTER.to_string()));
            writes.push((client.propose(&raise), events));
        }
        self.value += 1;
        let mut is_complete = true;
        for (group, (write, mut events)) in groups.iter().zip(writes) {
            assert_eq!(write.wait(), Ok(self.value), "the command in group {group}");
            match events.wait() {
                Ok(event) => {
                    assert_eq!((event.position.group, event.value.0), (*group, self.value))
                }
                // Replicas lack the events from before a snapshot that they have received.
                Err(WatchError::Gap(_)) => is_complete = false,
                Err(error) => panic!("the subscriber of group {group} has failed: {error}"),
            }
        }
        is_complete
    }
}
