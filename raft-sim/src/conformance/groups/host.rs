//! The runtime of a host as a subject: its options, and the checks of its links and pulses.

use raft_core::collections::IdMap;
use raft_core::groups::{GroupsError, GroupsInput, GroupsOptions, Packet, ReplicaId};
use raft_core::{Bytes, GroupId, NodeId, RequestId, Span, Status, Time};

use super::{Out, Runtime, Setup};
use crate::conformance::advice::{NEW_ID, TICK};
use crate::conformance::cluster::NODES;
use crate::conformance::ledger::{Ledger, of_store};
use crate::conformance::process::{Step, Subject};
use crate::conformance::server::options;
use crate::conformance::stores::Stores;
use crate::conformance::{Capability, DiskFaults};
use crate::draw::Draw;

/// As text, the first id is a prefix of the second. In 32 bits, it equals the third. The last one has no successor.
pub(super) const GROUPS: [GroupId; 4] = [
    GroupId(1),
    GroupId(10),
    GroupId(1 << 32 | 1),
    GroupId(u64::MAX),
];

pub(super) struct Host<R> {
    pub(super) runtime: R,
    setup: Setup,
    /// The results of the requests to the host.
    pub(super) done: IdMap<RequestId, Result<(), GroupsError>>,
    /// The time of its latest message of a group.
    pub(super) last_message: Time,
    /// The first pulse of each start. It has a number that follows from the seed.
    first_pulses: Vec<Packet>,
    /// Whether it has sent a pulse since its start.
    has_pulsed: bool,
}

impl<R: Runtime> Host<R> {
    pub(super) fn new(node: NodeId, runtime: R, disk_faults: DiskFaults, seed: u64) -> Self {
        let mut draw = Draw::new(seed, 2);
        let parts = [Capability::Snapshots, Capability::Compaction];
        let mut replica_options = options(&parts, &mut draw);
        let timeout = replica_options.election_timeout;
        // A request that a fault has interrupted ends in time for several repetitions.
        replica_options.request_timeout = Span(8 * timeout.0);
        replica_options.catch_up_timeout = Span(8 * timeout.0);
        let mut host_options = GroupsOptions::default();
        host_options.call_timeout = Span(16 * timeout.0);
        host_options.drain_replicas_max = draw.pick(&[2, host_options.drain_replicas_max]);
        Self {
            runtime,
            setup: Setup {
                node,
                hosts: NODES.to_vec(),
                seed: 0,
                host_options,
                replica_options,
                disk_faults,
            },
            done: IdMap::new(),
            last_message: Time(0),
            first_pulses: Vec::new(),
            has_pulsed: false,
        }
    }

    /// Returns the id of a replica that the host has.
    pub(super) fn id(&self, group: GroupId) -> ReplicaId {
        self.runtime.groups().id(group).expect("it has a status")
    }

    fn check_seed(&mut self, sent: &[Packet]) -> Result<(), String> {
        if !self.has_pulsed
            && let Some(pulse) = sent.iter().find(|packet| packet.is_pulse())
        {
            if self.first_pulses.contains(pulse) {
                let text = "repeats the random numbers of an earlier start, so a new store can get the id of a deleted one";
                return Err(format!(
                    "{text}: give `Groups::new` a new seed at every start, here `Setup::seed` {NEW_ID}"
                ));
            }
            self.first_pulses.push(pulse.clone());
            self.has_pulsed = true;
        }
        Ok(())
    }
}

impl<R: Runtime> Subject for Host<R> {
    type Message = Packet;
    const GROUPS: &[GroupId] = &GROUPS;

    fn status(&self, group: GroupId) -> Option<Status<'_>> {
        let groups = self.runtime.groups();
        Some(groups.replica(groups.id(group)?)?.status())
    }

    fn applied(&self, group: GroupId) -> Option<&[Bytes]> {
        self.runtime.applied(self.id(group))
    }

    fn next_deadline(&self, now: Time, is_idle: bool) -> Result<Time, String> {
        let found = self.runtime.next_deadline();
        let due = self.runtime.groups().next_deadline().max(now);
        // A coarse timer is no mistake.
        if is_idle && found > due + self.setup.host_options.pulse_interval {
            let advice = "tick at `Groups::next_deadline` even if all groups are idle, because pulses have to go on";
            return Err(format!("sleeps beyond its deadline: {advice} {TICK}"));
        }
        Ok(found)
    }

    fn start(&mut self, at: Time, seed: u128) -> Result<(), String> {
        self.setup.seed = seed;
        self.has_pulsed = false;
        self.runtime.start(at, &self.setup)
    }

    fn check_start(&mut self, _at: Time, _stores: &mut Stores) -> Result<(), String> {
        let has_links = self.runtime.groups().links().count() + 1 >= NODES.len();
        let advice = "call `Groups::restore_hosts` at every start";
        has_links.ok_or_else(|| format!("starts without links to the other hosts: {advice}"))
    }

    fn step(&mut self, at: Time, ledger: &mut Ledger) -> Result<Step<Packet>, String> {
        let mut out = Out::default();
        let has_worked = self.runtime.step(at, &mut out);
        self.check_seed(&out.sent)?;
        let mut sent = Vec::new();
        for packet in out.sent {
            if let Packet::Group(envelope) = &packet {
                self.last_message = at;
                let checked = ledger
                    .observations(envelope.from.cluster)
                    .sent(&envelope.body);
                checked.map_err(|text| of_store(envelope.from.group, &text))?;
            }
            sent.push((packet.to(), packet));
        }
        ledger.record(&out.acknowledged, &out.answered)?;
        self.done.extend(out.done);
        Ok(Step { has_worked, sent })
    }

    fn tick(&mut self, at: Time) {
        self.runtime.handle(at, GroupsInput::Tick);
    }

    fn receive(&mut self, at: Time, packet: Packet) {
        self.runtime.handle(at, GroupsInput::Receive(packet));
    }

    fn propose(&mut self, at: Time, group: GroupId, request: RequestId, command: Bytes) {
        self.runtime.propose(at, self.id(group), request, command);
    }

    fn read(&mut self, at: Time, group: GroupId, request: RequestId) {
        self.runtime.begin_client_read(at, self.id(group), request);
    }

    fn lose_power(&mut self, pattern: u64) {
        self.runtime.lose_power(pattern);
    }

    fn obstacle(&self) -> Option<String> {
        let (other, _) = self.runtime.groups().links().find(|(_, is_up)| !is_up)?;
        let advice = "send and receive every packet, including pulses";
        Some(format!("has no link to host {other}: {advice}"))
    }
}
