//! The link to one other host: pulses tell whether it works in both directions, and replicate the claims of its replicas.
//!
//! Each pulse has a stamp, and echoes the last one received. A link is up while new echoes arrive. Whenever it goes down,
//! this end forgets all claims and begins a new session, as a restarted host does. A link that is up is bound to one
//! session of the other end, so that end goes down too, and both begin with empty sets.
//!
//! Invariant: once a pulse is echoed, the other end has applied its changes and all earlier ones of this session.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{Boot, GroupId, Span, StorageId, Term, Time};

use super::options::REPLICAS_MAX;

/// The most changes in one pulse, which then has less than 60 kB.
const CHANGES_MAX: usize = 900;
/// More claims than a correct host makes: a leader has two peers on a host while one replaces the other.
const CLAIMS_MAX: u64 = 2 * REPLICAS_MAX;

/// The version of the messages between hosts.
const VERSION: u64 = 2;
/// The version from which hosts carry out the orders of procedures, and tell each other their client ports.
const PROCEDURES_VERSION: u64 = 2;
/// The last change of each pulse withdraws a claim on this store, with the version in place of a group. Pulses have no field
/// for it, and hosts of version 0 find no such claim.
const VERSION_STORE: StorageId = StorageId(u128::MAX);

/// The receiver of a claim: its group and its store.
pub(super) type Receiver = (GroupId, StorageId);

/// The statement that a store leads or follows the receiver in a term. The receiver's own role tells which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) store: StorageId,
    pub(super) boot: Boot,
    pub(super) term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    /// A random number.
    session: u64,
    number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pulse {
    stamp: Stamp,
    echo: Option<Stamp>,
    /// Whether the receiver is in the sender's list of hosts.
    pub(super) is_listed: bool,
    /// New claims and withdrawn ones.
    changes: Vec<(Receiver, Option<Claim>)>,
}

impl Pulse {
    fn version(&self) -> u64 {
        match self.changes.last() {
            Some(((GroupId(version), VERSION_STORE), None)) => *version,
            Some(_) | None => 0,
        }
    }
}

/// The kinds of messages that the other end of a link knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    /// No pulse has arrived yet.
    Unheard,
    /// It has version 0, so it neither confirms calls nor names its clusters.
    Older,
    Current,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) created: Time,
    pub(super) peer: Peer,
    /// The version in the other end's last pulse.
    version: u64,
    /// The address of the other end's client port, and whether that end has confirmed the address of this one.
    pub(super) address: Option<String>,
    pub(super) knows_address: bool,
    /// The stamp of the last pulse sent.
    sent: Stamp,
    /// The stamp to echo. While the link is up, its session does not change.
    echo: Option<Stamp>,
    /// The arrival of the newest echo.
    pub(super) heard: Time,
    /// Never for a listed host. The link to any other one lasts while its peer lists this host.
    pub(super) ends: Time,
    up: Option<Up>,
}

/// The state of a link that is up.
#[derive(Debug, Default)]
struct Up {
    /// The number of the newest echo.
    echoed: u64,
    received: BTreeMap<Receiver, Claim>,
    unsent: BTreeMap<Receiver, Option<Claim>>,
    /// The changes that each pulse from the number `batch_since` on repeats, until one of them is echoed.
    batch: Vec<(Receiver, Option<Claim>)>,
    batch_since: u64,
    /// The end of the last batch. The next one begins there, so that busy groups do not starve others.
    cursor: Receiver,
}

impl Link {
    /// Creates a link that is down.
    pub(super) const fn new(created: Time, session: u64, ends: Time) -> Self {
        Self {
            created,
            peer: Peer::Unheard,
            version: 0,
            address: None,
            knows_address: false,
            sent: Stamp { session, number: 0 },
            echo: None,
            heard: Time(0),
            ends,
            up: None,
        }
    }

    /// Returns whether the other host is in the list of this one.
    pub(super) fn is_listed(&self) -> bool {
        self.ends == Time::NEVER
    }

    pub(super) const fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// Returns whether the other host can answer questions. One of version 0 would take them for requests to create a store.
    pub(super) fn can_answer(&self) -> bool {
        self.is_up() && self.peer == Peer::Current
    }

    pub(super) const fn has_procedures(&self) -> bool {
        self.version >= PROCEDURES_VERSION
    }

    /// Returns when the link goes down or ends, unless pulses arrive.
    pub(super) fn deadline(&self, timeout: Span) -> Time {
        let down = self.is_up().then(|| self.heard + timeout);
        down.unwrap_or(Time::NEVER).min(self.ends)
    }

    /// Takes the link down.
    pub(super) fn reset(&mut self, session: u64) {
        self.sent = Stamp { session, number: 0 };
        self.up = None;
        self.knows_address = false;
    }

    pub(super) fn claim_on(&self, receiver: Receiver) -> Option<Claim> {
        self.up.as_ref()?.received.get(&receiver).copied()
    }

    /// Makes or withdraws a claim. Without effect while the link is down: all claims are made again when it comes up.
    pub(super) fn set_claim(&mut self, receiver: Receiver, claim: Option<Claim>) {
        if let Some(up) = &mut self.up {
            up.unsent.insert(receiver, claim);
        }
    }

    pub(super) fn next_pulse(&mut self) -> Pulse {
        self.sent.number += 1;
        let number = self.sent.number;
        let mut changes = self.up.as_mut().map_or(Vec::new(), |up| up.batch(number));
        changes.push(((GroupId(VERSION), VERSION_STORE), None));
        Pulse {
            stamp: self.sent,
            echo: self.echo,
            is_listed: self.is_listed(),
            changes,
        }
    }

    /// Handles a pulse, which may take the link up or down. Calls `changed` for each group that has another claim now.
    pub(super) fn receive(
        &mut self,
        now: Time,
        pulse: &Pulse,
        next_session: impl FnOnce() -> u64,
        mut changed: impl FnMut(GroupId),
    ) {
        let sent = self.sent;
        let is_own = |echo: &Stamp| echo.session == sent.session && echo.number <= sent.number;
        let echoed = pulse.echo.filter(is_own).map(|echo| echo.number);
        if let (Some(up), Some(last)) = (&self.up, self.echo) {
            if last.session != pulse.stamp.session && echoed > Some(up.echoed) {
                // The other end has begun a new session. A late pulse of an earlier one has no new echo.
                self.reset(next_session());
                self.echo = Some(pulse.stamp);
            }
            let is_next = last.session == pulse.stamp.session && last.number < pulse.stamp.number;
            if !is_next || echoed.is_none() {
                return;
            }
        }
        self.echo = Some(pulse.stamp);
        self.version = pulse.version();
        self.peer = match self.version {
            0 => Peer::Older,
            _ => Peer::Current,
        };
        let Some(echoed) = echoed else {
            return;
        };
        let up = self.up.get_or_insert_default();
        if echoed > up.echoed {
            (up.echoed, self.heard) = (echoed, now);
        }
        if echoed >= up.batch_since {
            up.batch = Vec::new();
        }
        for (receiver, claim) in &pulse.changes {
            let before = up.received.remove(receiver);
            let has_room = (up.received.len() as u64) < CLAIMS_MAX;
            up.received
                .extend(claim.filter(|_| has_room).map(|it| (*receiver, it)));
            if before != *claim {
                changed(receiver.0);
            }
        }
    }
}

impl Up {
    /// Returns the changes for the pulse with this number.
    fn batch(&mut self, number: u64) -> Vec<(Receiver, Option<Claim>)> {
        if self.batch.is_empty() {
            let (later, earlier) = (self.cursor.., ..self.cursor);
            let next = self.unsent.range(later).chain(self.unsent.range(earlier));
            self.batch = next.take(CHANGES_MAX).map(|(to, it)| (*to, *it)).collect();
            self.batch_since = number;
            for (receiver, _) in &self.batch {
                self.unsent.remove(receiver);
                self.cursor = *receiver;
            }
        }
        self.batch.clone()
    }
}
