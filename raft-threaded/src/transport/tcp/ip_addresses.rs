//! The IP addresses behind a peer's names, and the results of connecting to them.
//!
//! Invariant: the addresses of a name are kept until a lookup finds others or denies the name, so a
//! failing name server disconnects no one.

use std::io;
use std::net::{IpAddr, SocketAddr};

use raft_core::collections::VecMap;
use rustix::io::Errno;

use crate::net::dns::{Found, renew};
use crate::net::resolver::LookupError;

/// The IP addresses of all endpoints of one peer.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// By endpoint: `host:port`.
    hosts: VecMap<String, Host>,
    /// Results of the latest connections. Addresses without a result are absent.
    signs: VecMap<SocketAddr, Outcome>,
}

/// One endpoint of a peer.
#[derive(Debug, Default)]
struct Host {
    addresses: Vec<SocketAddr>,
    /// The index of the current address.
    at: usize,
    /// Whether a lookup is in progress.
    looking: bool,
}

/// The result of the latest connection to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The machine refuses connections: no process listens there.
    Refused,
    /// This machine cannot send to the address, and never reached it: for example, one without IPv6 to an IPv6 address.
    NoRoute,
    /// The machine can be reached.
    Reached,
}

impl Addresses {
    /// Returns the current address of an endpoint, if any is known.
    pub(super) fn now(&mut self, endpoint: &str) -> Option<SocketAddr> {
        let host = self.host(endpoint);
        host.addresses.get(host.at).copied()
    }

    /// Returns whether an endpoint has this IP address, as far as it is known.
    pub(super) fn has(&self, endpoint: &str, ip: IpAddr) -> bool {
        let addresses = self.hosts.get(endpoint).map(|host| &host.addresses);
        let mut addresses = addresses.into_iter().flatten();
        addresses.any(|address| address.ip().to_canonical() == ip.to_canonical())
    }

    /// Returns how many addresses an endpoint has.
    pub(super) fn count(&self, endpoint: &str) -> usize {
        self.hosts
            .get(endpoint)
            .map_or(0, |host| host.addresses.len())
    }

    fn host(&mut self, endpoint: &str) -> &mut Host {
        self.hosts
            .get_or_insert_with(endpoint.to_string(), || Host {
                addresses: endpoint.parse().into_iter().collect(),
                ..Host::default()
            })
    }

    /// Moves on to the next address of an endpoint. Returns false after the last one.
    pub(super) fn next(&mut self, endpoint: &str) -> bool {
        let host = self.host(endpoint);
        host.at += 1;
        if host.at >= host.addresses.len() {
            host.at = 0;
        }
        host.at > 0
    }

    /// Returns whether a lookup has to be started, because the endpoint is a name and none is in progress.
    pub(super) fn begin_lookup(&mut self, endpoint: &str) -> bool {
        let is_name = endpoint.parse::<SocketAddr>().is_err();
        is_name && !core::mem::replace(&mut self.host(endpoint).looking, true)
    }

    /// Records the result of a lookup. Returns whether the current address has changed, because there was none or the
    /// name no longer has it.
    pub(super) fn end_lookup(&mut self, endpoint: &str, found: &Found) -> bool {
        let Some(host) = self.hosts.get_mut(endpoint) else {
            // The peer has moved in the meantime.
            return false;
        };
        host.looking = false;
        let found: &[SocketAddr] = match found {
            Ok(found) => found,
            Err(LookupError::NoSuchName(_)) => &[],
            Err(LookupError::Failed(_)) => return false,
        };
        let now = host.addresses.get(host.at).copied();
        let is_new = |address: &&SocketAddr| !host.addresses.contains(address);
        let next = now.filter(|now| found.contains(now));
        let next = next.or_else(|| found.iter().find(is_new).copied());
        renew(&mut host.addresses, found);
        let at = host
            .addresses
            .iter()
            .position(|address| Some(*address) == next);
        host.at = at.unwrap_or(0);
        host.addresses.get(host.at).copied() != now
    }

    /// Forgets endpoints where the peer is no longer looked for.
    pub(super) fn keep(&mut self, endpoints: &[String]) {
        self.hosts
            .retain(|endpoint, _| endpoints.contains(endpoint));
        let hosts = &self.hosts;
        let is_known =
            |address: &SocketAddr| hosts.values().any(|host| host.addresses.contains(address));
        self.signs.retain(|address, _| is_known(address));
    }

    /// Records that an address accepted a connection. Earlier refusals of others are outdated.
    pub(super) fn accepted(&mut self, address: SocketAddr) {
        self.signs.clear();
        self.signs.insert(address, Outcome::Reached);
    }

    /// Records that a connection to an address failed or ended.
    pub(super) fn failed(&mut self, address: SocketAddr, error: &io::Error) {
        let before = self.signs.get(&address);
        let was_reached = matches!(before, Some(Outcome::Reached | Outcome::Refused));
        // A rejection by the peer itself has no system error code.
        let sign = match Errno::from_io_error(error) {
            Some(Errno::CONNREFUSED) => Some(Outcome::Refused),
            // Otherwise the network has failed.
            _ if was_reached => Some(Outcome::Reached),
            Some(Errno::NETUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => {
                Some(Outcome::NoRoute)
            }
            _ => None,
        };
        match sign {
            Some(sign) => self.signs.insert(address, sign),
            None => self.signs.remove(&address),
        };
    }

    /// Returns whether the peer's process has ended: all addresses of these endpoints refuse connections, apart from those
    /// that do not exist for this machine.
    pub(super) fn all_refuse(&self, endpoints: &[String]) -> bool {
        let host = |endpoint| self.hosts.get(endpoint);
        let hosts = endpoints.iter().filter_map(host);
        let addresses = hosts.flat_map(|host| &host.addresses);
        let mut signs = addresses.map(|address| self.signs.get(address));
        endpoints.iter().all(|endpoint| self.count(endpoint) > 0)
            && signs.clone().any(|sign| sign == Some(&Outcome::Refused))
            && signs.all(|sign| matches!(sign, Some(Outcome::Refused | Outcome::NoRoute)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn system_error(errno: Errno) -> io::Error {
        errno.into()
    }

    /// A name with an IPv4 and an IPv6 address, of which none was tried.
    fn subject() -> (Addresses, [SocketAddr; 2], [String; 1]) {
        let mut addresses = Addresses::default();
        let name = "db1:7101".to_string();
        let found = [address("192.0.2.1:7101"), address("[2001:db8::1]:7101")];
        assert!(addresses.begin_lookup(&name));
        assert!(addresses.end_lookup(&name, &Ok(found.to_vec())));
        (addresses, found, [name])
    }

    #[test]
    fn a_process_has_ended_if_every_address_refuses() {
        let (mut addresses, [one, other], endpoints) = subject();
        addresses.failed(one, &system_error(Errno::CONNREFUSED));
        assert!(!addresses.all_refuse(&endpoints));
        addresses.failed(
            other,
            &io::Error::new(io::ErrorKind::ConnectionRefused, "said by a peer"),
        );
        assert!(!addresses.all_refuse(&endpoints), "a process has answered");
        addresses.failed(other, &system_error(Errno::CONNREFUSED));
        assert!(addresses.all_refuse(&endpoints));
        addresses.accepted(one);
        addresses.failed(one, &system_error(Errno::CONNREFUSED));
        assert!(
            !addresses.all_refuse(&endpoints),
            "the other refusal is outdated"
        );
    }

    /// Many machines have no IPv6, and many names have an IPv6 address.
    #[test]
    fn an_address_without_a_route_is_ignored() {
        let (mut addresses, [one, other], endpoints) = subject();
        addresses.failed(other, &system_error(Errno::NETUNREACH));
        assert!(!addresses.all_refuse(&endpoints));
        addresses.failed(one, &system_error(Errno::CONNREFUSED));
        assert!(addresses.all_refuse(&endpoints));
    }

    #[test]
    fn network_errors_do_not_show_that_the_process_ended() {
        let (mut addresses, [one, other], endpoints) = subject();
        addresses.accepted(one);
        addresses.failed(other, &system_error(Errno::CONNREFUSED));
        for errno in [Errno::TIMEDOUT, Errno::NETUNREACH] {
            addresses.failed(one, &system_error(errno));
            assert!(!addresses.all_refuse(&endpoints), "{errno}");
        }
    }

    #[test]
    fn a_name_keeps_its_address_until_a_lookup_replaces_it() {
        let (mut addresses, [one, other], [name]) = subject();
        assert!(addresses.begin_lookup(&name) && !addresses.begin_lookup(&name));
        assert!(!addresses.end_lookup(&name, &Err(LookupError::Failed("no answer".to_string()))));
        assert_eq!(addresses.now(&name), Some(one));
        assert!(addresses.next(&name));
        assert_eq!(addresses.now(&name), Some(other));
        let moved = address("192.0.2.9:7101");
        assert!(!addresses.end_lookup(&name, &Ok(vec![moved, other])));
        assert_eq!(addresses.now(&name), Some(other));
        assert!(addresses.end_lookup(&name, &Ok(vec![moved])));
        assert_eq!(addresses.now(&name), Some(moved));
    }

    #[test]
    fn an_ip_address_needs_no_lookup() {
        let mut addresses = Addresses::default();
        assert!(!addresses.begin_lookup("[::1]:7101"));
        assert_eq!(addresses.now("[::1]:7101"), Some(address("[::1]:7101")));
        assert!(!addresses.next("[::1]:7101"));
    }
}
