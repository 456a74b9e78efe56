//! The link to one other host: pulses tell whether it works in both directions, and replicate the claims of its replicas.
//!
//! Each pulse has a stamp, and echoes the last one received. A link is up while new echoes arrive. Whenever it goes down,
//! this end forgets all claims and begins a new session, as a restarted host does. A link that is up is bound to one
//! session of the other end, so that end goes down too, and both begin with empty sets.
//!
//! The host sends `next_pulse` once in each `pulse_interval`, and calls `reset` when `deadline` has passed (`hosts/claims.rs`). A
//! claim replaces the heartbeats of an idle group.
//!
//! Invariant: once a pulse is echoed, the other end has applied its changes and all earlier ones of this session.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::groups::options::REPLICAS_MAX;
use crate::membership::versions::Versions;
use crate::primitives::{Boot, GroupId, Span, StorageId, Term, Time};

/// The most changes in one pulse, which then has less than 60 kB.
const CHANGES_MAX: usize = 900;
/// More claims than a correct host makes: a leader has two peers on a host while one replaces the other.
const CLAIMS_MAX: u64 = 2 * REPLICAS_MAX;

/// The version of the messages between hosts.
const VERSION: u64 = 4;
/// The version from which hosts exchange their rosters.
const ROSTERS_VERSION: u64 = 4;
/// The lowest version that another host may have: that of the last release.
const VERSION_MIN: u64 = 3;

/// The receiver of a claim: its group and its store.
pub(in crate::groups) type Receiver = (GroupId, StorageId);

/// A new claim on a receiver, or with `None` the withdrawal of the present one.
type ClaimChange = (Receiver, Option<Claim>);

/// The statement that a store leads or follows the receiver in a term. The receiver's own role tells which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::groups) struct Claim {
    pub(in crate::groups) store: StorageId,
    pub(in crate::groups) boot: Boot,
    pub(in crate::groups) term: Term,
}

/// The identity of a pulse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    /// A random number, which the sender draws again whenever its link goes down.
    session: u64,
    /// The position of the pulse in its session, from 1 on.
    number: u64,
}

/// What a host says about the versions of commands and records. The last release says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) struct HostVersions {
    /// Those that it offers for new agreements; `None` if it holds its versions.
    pub(in crate::groups) offer: Option<Versions>,
    /// The latest that one of its groups has enabled; `None` if it has no group, or if every release
    /// knows these and it has no hold.
    pub(in crate::groups) enabled: Option<Versions>,
}

/// The message that a host sends to each linked host at every `pulse_interval`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WirePulse", into = "WirePulse")]
pub(in crate::groups) struct Pulse {
    /// The sender's version of the messages between hosts.
    version: u64,
    versions: HostVersions,
    stamp: Stamp,
    /// The stamp of the last pulse that the sender has accepted from the receiver.
    echo: Option<Stamp>,
    /// Whether the sender knows the receiver, and has not forgotten it.
    pub(in crate::groups) is_listed: bool,
    /// New claims and withdrawn ones.
    changes: Vec<ClaimChange>,
}

/// The encoding of a [`Pulse`], which has no field for the version.
///
/// The last change withdraws a claim on [`WirePulse::VERSION_STORE`], with the version in place of
/// the group. A pulse without that change has version 0. The offer comes before it in the same way,
/// with [`WirePulse::OFFER_STORE`], and the enabled versions before that.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Pulse")]
struct WirePulse {
    stamp: Stamp,
    echo: Option<Stamp>,
    is_listed: bool,
    changes: Vec<ClaimChange>,
}

impl WirePulse {
    const VERSION_STORE: StorageId = StorageId(u128::MAX);
    const OFFER_STORE: StorageId = StorageId(u128::MAX - 1);
    const ENABLED_STORE: StorageId = StorageId(u128::MAX - 2);
}

impl From<Pulse> for WirePulse {
    fn from(pulse: Pulse) -> Self {
        let mut changes = pulse.changes;
        let mut put = |store, versions: Option<Versions>| {
            let number = versions.map(|versions| u64::from_le_bytes(versions.to_bytes()));
            changes.extend(number.map(|number| ((GroupId(number), store), None)));
        };
        put(Self::ENABLED_STORE, pulse.versions.enabled);
        put(Self::OFFER_STORE, pulse.versions.offer);
        if pulse.version > 0 {
            changes.push(((GroupId(pulse.version), Self::VERSION_STORE), None));
        }
        Self {
            stamp: pulse.stamp,
            echo: pulse.echo,
            is_listed: pulse.is_listed,
            changes,
        }
    }
}

impl From<WirePulse> for Pulse {
    fn from(wire: WirePulse) -> Self {
        let mut changes = wire.changes;
        let version = match changes.last() {
            Some(&((GroupId(version), WirePulse::VERSION_STORE), None)) => version,
            Some(_) | None => 0,
        };
        // With group 0 it stays a change, because a packet has to encode to the same bytes again.
        if version > 0 {
            changes.pop();
        }
        let mut take = |wanted| {
            let ((GroupId(number), _), _) =
                changes.pop_if(|((_, store), claim)| *store == wanted && claim.is_none())?;
            Some(Versions::from_bytes(number.to_le_bytes()))
        };
        let offer = take(WirePulse::OFFER_STORE);
        let enabled = take(WirePulse::ENABLED_STORE);
        Self {
            version,
            versions: HostVersions { offer, enabled },
            stamp: wire.stamp,
            echo: wire.echo,
            is_listed: wire.is_listed,
            changes,
        }
    }
}

/// The version of the other end of a link, as its latest pulse has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) enum PeerVersion {
    /// No pulse has arrived yet, or an outdated host has fallen silent.
    Unknown,
    /// It is too old. Its link does not come up, and all of its packets are dropped.
    Outdated,
    Current,
}

/// This host's end of the link to one other host.
#[derive(Debug)]
pub(in crate::groups) struct Link {
    pub(in crate::groups) created: Time,
    pub(in crate::groups) peer_version: PeerVersion,
    /// The versions in the latest pulse of the other end.
    pub(in crate::groups) versions: HostVersions,
    /// The arrival of the last pulse with an outdated version.
    outdated_at: Time,
    /// Whether the other end decodes notes of rosters.
    pub(in crate::groups) knows_rosters: bool,
    /// The digest in the latest such note of the other end.
    pub(in crate::groups) roster_digest: Option<u32>,
    /// The address of the other end's client port.
    pub(in crate::groups) address: Option<String>,
    /// Whether the other end has confirmed the address of this host's client port.
    pub(in crate::groups) knows_our_address: bool,
    /// The stamp of the last pulse sent.
    sent: Stamp,
    /// The stamp to echo. While the link is up, its session does not change.
    echo: Option<Stamp>,
    /// The arrival of the newest echo.
    pub(in crate::groups) heard: Time,
    /// The arrival of the newest pulse, with or without a new echo.
    received: Option<Time>,
    /// When the link last came up.
    pub(in crate::groups) up_since: Time,
    /// When the link is removed: never for a known host. The link to a forgotten one lasts while its peer lists this host.
    pub(in crate::groups) ends: Time,
    /// `None` while the link is down.
    up: Option<Up>,
}

/// The state of a link that is up.
#[derive(Debug, Default)]
struct Up {
    /// The number of the newest echo.
    echoed: u64,
    /// The claims of the other host's replicas on the replicas here.
    received: BTreeMap<Receiver, Claim>,
    /// The changes of this host's claims that are in no batch yet. Only the latest one for each receiver counts.
    unsent: BTreeMap<Receiver, Option<Claim>>,
    /// The changes that each pulse from the number `batch_since` on repeats, until one of them is echoed.
    batch: Vec<ClaimChange>,
    batch_since: u64,
    /// The end of the last batch. The next one begins there, so that busy groups do not starve others.
    cursor: Receiver,
}

impl Link {
    /// Creates a link that is down.
    pub(in crate::groups) const fn new(created: Time, session: u64, ends: Time) -> Self {
        Self {
            created,
            peer_version: PeerVersion::Unknown,
            versions: HostVersions {
                offer: None,
                enabled: None,
            },
            outdated_at: Time(0),
            knows_rosters: false,
            roster_digest: None,
            address: None,
            knows_our_address: false,
            sent: Stamp { session, number: 0 },
            echo: None,
            heard: Time(0),
            received: None,
            up_since: Time(0),
            ends,
            up: None,
        }
    }

    /// Returns whether the other host is in the list of this one.
    pub(in crate::groups) fn is_listed(&self) -> bool {
        self.ends == Time::NEVER
    }

    pub(in crate::groups) const fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// Returns whether the other host is gone for good: the operator has taken it off the list, and
    /// it does not answer.
    pub(in crate::groups) fn has_left(&self) -> bool {
        !self.is_listed() && !self.is_up()
    }

    /// Returns the round trip, measured by the pulses that have no echo yet. It is 0 while the link
    /// is down.
    pub(in crate::groups) fn round_trip(&self, pulse_interval: Span) -> Span {
        let under_way = self.up.as_ref().map(|up| self.sent.number - up.echoed);
        pulse_interval.times(under_way.unwrap_or(0))
    }

    /// Notes that the process of the other host has ended, so that no late pulse is expected.
    pub(in crate::groups) const fn note_ended(&mut self) {
        self.received = None;
    }

    /// Returns whether the link is down, and no pulse has arrived for a timeout. A link that is
    /// congested goes down, too, but its pulses keep arriving.
    pub(in crate::groups) fn is_silent(&self, now: Time, timeout: Span) -> bool {
        !self.is_up()
            && self
                .received
                .is_none_or(|received| now >= received + timeout)
    }

    pub(in crate::groups) fn is_outdated(&self) -> bool {
        self.peer_version == PeerVersion::Outdated
    }

    /// Lets an outdated host that has been silent for a timeout count as any other silent one, so
    /// that it can be replaced.
    pub(in crate::groups) fn expire_version(&mut self, now: Time, timeout: Span) {
        if self.is_outdated() && now >= self.outdated_at + timeout {
            self.peer_version = PeerVersion::Unknown;
        }
    }

    /// Returns when the link goes down or ends, unless pulses arrive.
    pub(in crate::groups) fn deadline(&self, timeout: Span) -> Time {
        if self.is_up() {
            self.ends.min(self.heard + timeout)
        } else {
            self.ends
        }
    }

    /// Takes the link down: forgets the claims of both ends, and begins a new session.
    pub(in crate::groups) fn reset(&mut self, session: u64) {
        self.sent = Stamp { session, number: 0 };
        self.up = None;
        self.knows_our_address = false;
    }

    /// Returns the claim of the other host on a replica here. A link that is down has none.
    pub(in crate::groups) fn claim_on(&self, receiver: Receiver) -> Option<Claim> {
        self.up.as_ref()?.received.get(&receiver).copied()
    }

    /// Makes or withdraws a claim. Without effect while the link is down: all claims are made again when it comes up.
    pub(in crate::groups) fn set_claim(&mut self, receiver: Receiver, claim: Option<Claim>) {
        if let Some(up) = &mut self.up {
            up.unsent.insert(receiver, claim);
        }
    }

    /// Returns the next pulse to send. It carries changes of claims only while the link is up.
    pub(in crate::groups) fn next_pulse(&mut self, versions: HostVersions) -> Pulse {
        self.sent.number += 1;
        let changes = match &mut self.up {
            Some(up) => up.changes_for_pulse(self.sent.number),
            None => Vec::new(),
        };
        Pulse {
            version: VERSION,
            versions,
            stamp: self.sent,
            echo: self.echo,
            is_listed: self.is_listed(),
            changes,
        }
    }

    /// Handles a pulse, which may take the link up or down.
    ///
    /// Calls `next_session` if the link goes down, and `claim_changed` for each group that has another claim now.
    pub(in crate::groups) fn receive(
        &mut self,
        now: Time,
        pulse: &Pulse,
        next_session: impl FnOnce() -> u64,
        claim_changed: impl FnMut(GroupId),
    ) {
        self.knows_rosters = pulse.version >= ROSTERS_VERSION;
        if pulse.version < VERSION_MIN {
            self.peer_version = PeerVersion::Outdated;
            self.outdated_at = now;
            return;
        }
        self.peer_version = PeerVersion::Current;
        // A host that has restarted knows what its groups have enabled only after their elections.
        self.versions.enabled = pulse.versions.enabled.or(self.versions.enabled);
        self.versions.offer = pulse.versions.offer;
        self.received = Some(now);
        let echoed = self.echoed_number(pulse);

        // A link that is up accepts only the later pulses of one session of the other end.
        if let Some(up) = &self.up
            && let Some(last) = self.echo
        {
            let has_new_echo = echoed.is_some_and(|echoed| echoed > up.echoed);
            if last.session != pulse.stamp.session && has_new_echo {
                // The other end has begun a new session, and has forgotten all claims. So this end does the same. A late pulse
                // of an earlier session has no new echo.
                self.reset(next_session());
                self.echo = Some(pulse.stamp);
            }
            let is_next = last.session == pulse.stamp.session && last.number < pulse.stamp.number;
            if !is_next || echoed.is_none() {
                return;
            }
        }

        self.echo = Some(pulse.stamp);

        // Only an echo shows that the link works in both directions. The first one takes it up.
        let Some(echoed) = echoed else {
            return;
        };
        if !self.is_up() {
            self.up_since = now;
        }
        let up = self.up.get_or_insert_default();
        // A repeated echo does not keep the link up: the other end may no longer hear this one.
        if echoed > up.echoed {
            up.echoed = echoed;
            self.heard = now;
        }
        // The echoed pulse carried the present batch, so the other end has applied it.
        if echoed >= up.batch_since {
            up.batch = Vec::new();
        }
        up.apply_changes(&pulse.changes, claim_changed);
    }

    /// Returns the number that a pulse echoes, if this end has sent that number in its present session.
    fn echoed_number(&self, pulse: &Pulse) -> Option<u64> {
        let echo = pulse.echo?;
        let sent = self.sent;
        let is_own = echo.session == sent.session && echo.number <= sent.number;
        is_own.then_some(echo.number)
    }
}

impl Up {
    /// Applies the changes in a pulse to the received claims. Calls `claim_changed` for each group whose claim differs from the
    /// stored one, so the repetition of a batch wakes no replica.
    fn apply_changes(&mut self, changes: &[ClaimChange], mut claim_changed: impl FnMut(GroupId)) {
        for &(receiver, claim) in changes {
            let previous = self.received.remove(&receiver);
            // The limit keeps a faulty host from filling the memory of this one.
            let has_room = (self.received.len() as u64) < CLAIMS_MAX;
            if let Some(claim) = claim
                && has_room
            {
                self.received.insert(receiver, claim);
            }

            if previous != claim {
                let (group, _store) = receiver;
                claim_changed(group);
            }
        }
    }

    /// Returns the changes for the pulse with this number: the batch that has no echo yet, or else a new one.
    fn changes_for_pulse(&mut self, number: u64) -> Vec<ClaimChange> {
        if self.batch.is_empty() {
            self.begin_batch(number);
        }
        self.batch.clone()
    }

    /// Moves up to [`CHANGES_MAX`] unsent changes into the batch, which the pulse with this number carries first.
    fn begin_batch(&mut self, number: u64) {
        // Begin at the cursor, and wrap around.
        let from_cursor = self.unsent.range(self.cursor..);
        let before_cursor = self.unsent.range(..self.cursor);
        let chosen = from_cursor.chain(before_cursor).take(CHANGES_MAX);
        self.batch = chosen
            .map(|(receiver, claim)| (*receiver, *claim))
            .collect();
        self.batch_since = number;

        for (receiver, _) in &self.batch {
            self.unsent.remove(receiver);
            self.cursor = *receiver;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_value, value_bytes};

    #[test]
    fn the_versions_of_a_pulse_are_encoded_as_the_changes_before_its_own() {
        let with = |commands| {
            Some(Versions {
                commands,
                records: 3,
            })
        };
        let pulse = Link::new(Time(0), 4, Time::NEVER).next_pulse(HostVersions {
            offer: with(7),
            enabled: with(6),
        });
        let offer = [
            &[253, 6, 0, 0, 0, 3, 0, 0, 0, 254, 253][..],
            &[255; 15],
            &[0],
            &[253, 7, 0, 0, 0, 3, 0, 0, 0, 254, 254],
            &[255; 15],
            &[0],
        ]
        .concat();
        let bytes = value_bytes(&pulse);
        assert!(bytes[5..].starts_with(&offer), "{bytes:?}");
        assert_eq!(decode_value(&bytes), Ok(pulse));
    }

    #[test]
    fn the_version_of_a_pulse_is_encoded_as_its_last_change() {
        /// Checks a pulse against its bytes, from the number of changes on.
        fn check(version: u64, changes: &[ClaimChange], expected: &[&[u8]]) {
            let pulse = Pulse {
                version,
                versions: HostVersions::default(),
                stamp: Stamp {
                    session: 4,
                    number: 5,
                },
                echo: None,
                is_listed: true,
                changes: changes.to_vec(),
            };
            let bytes = [&[4, 5, 0, 1], &expected.concat()[..]].concat();
            assert_eq!(value_bytes(&pulse), bytes);
            assert_eq!(decode_value(&bytes), Ok(pulse));
        }
        let withdrawal = ((GroupId(8), StorageId(9)), None);
        check(0, &[], &[&[0]]);
        check(0, &[withdrawal], &[&[1, 8, 9, 0]]);
        check(1, &[], &[&[1, 1, 254], &[255; 16], &[0]]);
        check(2, &[withdrawal], &[&[2, 8, 9, 0, 2, 254], &[255; 16], &[0]]);

        let no_version = ((GroupId(0), WirePulse::VERSION_STORE), None);
        check(0, &[no_version], &[&[1, 0, 254], &[255; 16], &[0]]);
    }
}
