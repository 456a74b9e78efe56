//! Passes the hosts that this one knows to the transport, and keeps them in the data folder.
//!
//! This code runs on the driving thread, apart from the start. A pool writes the file.
//!
//! Invariant: each change of the roster or of an address is written, however often that fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::collections::map_of;
use raft_core::{Configuration, NodeId, Span};
use tracing::warn;

use super::{Replicas, Step};
use crate::runtime::group::SendMachine;
use crate::runtime::main_loop::io::Io;
use crate::storage::folder::hosts_file::StoredHosts;
use crate::transport::handshake::host_member;

/// The pause after a write of the file has failed.
const RETRY_AFTER: Span = Span::from_millis(10_000);

impl<S: SendMachine> Replicas<S> {
    /// Gives a host that starts its stored hosts, and those in its options. An address in the options
    /// replaces the stored one.
    pub(crate) fn restore_hosts(
        &mut self,
        io: &mut Io,
        stored: StoredHosts,
        listed: BTreeMap<NodeId, String>,
    ) {
        let ids = Vec::from_iter(listed.keys().copied());
        self.groups.restore_hosts(&stored.roster, &ids);
        for host in ids {
            if self.groups.roster().has_forgotten(host) {
                warn!(
                    host = host.0,
                    "the options list a forgotten host, which only `set_hosts` adds again"
                );
            }
        }

        self.addresses.of_peers = stored.addresses;
        self.addresses.of_peers.extend(listed);
        self.follow_hosts(io);
    }

    /// Replaces the list of hosts and their addresses.
    pub(crate) fn set_hosts(&mut self, io: &mut Io, hosts: BTreeMap<NodeId, String>) {
        self.groups
            .set_hosts(&Vec::from_iter(hosts.keys().copied()));
        self.addresses.of_peers = hosts;
        self.follow_hosts(io);
    }

    /// Passes the present hosts to the client ports, the transport and the data folder.
    pub(super) fn follow_hosts(&mut self, io: &mut Io) {
        let own = io.transport.identity().member;
        let roster = self.groups.roster();
        // A forgotten host that still runs has to tell the others where to answer.
        let is_kept = |host: NodeId| host == own.node || !roster.has_forgotten(host);
        self.addresses.of_peers.retain(|host, _| is_kept(*host));
        let hosts = self.addresses.of_peers.clone();

        // The addresses of client ports may take their names from those of the hosts.
        self.publish_addresses();

        // The transport connects the members of a configuration, so each host appears there as one voter.
        let as_member = |(node, address): (&NodeId, &String)| (host_member(*node), address.clone());
        let addresses = map_of(hosts.iter().map(as_member));
        let mut peers = Configuration::of_voters(addresses.keys().copied().chain([own]));
        peers.addresses = addresses;
        io.transport.set_members(&peers, io.now);

        self.hosts_file.set(StoredHosts::new(roster.clone(), hosts));
        self.write_hosts(io);
    }

    /// Has a pool write the file. A failure sets `hosts_due` to the time of the next attempt.
    pub(super) fn write_hosts(&mut self, io: &Io) {
        self.hosts_due = None;
        let file = Arc::clone(&self.hosts_file);
        self.removal_pool.push(io.now, move || -> Step<S> {
            let result = file.flush();
            Box::new(move |replicas, io| {
                if let Err(error) = result {
                    warn!(%error, "cannot store the list of hosts; trying again");
                    replicas.hosts_due = Some(io.now + RETRY_AFTER);
                }
            })
        });
    }
}
