//! A host with many groups for arbitrary packets. It creates every store that it is asked for, and writes at once.

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, Packet};
use raft_core::replica::{Output, Processors, Replica};
use raft_core::{Action, Configuration, NodeId, Options, Restored, Span, Time};

type Machine = Processors<()>;

/// The most drains after one input.
const DRAINS_MAX: usize = 100;

pub(crate) struct Host {
    groups: Groups<Machine>,
    now: Time,
}

impl Host {
    /// Creates a host. The saved inputs echo the random numbers that its seed gives.
    pub(crate) fn new(node: NodeId) -> Self {
        let mut options = GroupsOptions::default();
        options.replicas_max = 3;
        let now = Time(0);
        let mut groups = Groups::new(now, node, options, 1).expect("the options are legal");
        groups.set_hosts(&[NodeId(1), NodeId(2)]);
        Self { groups, now }
    }

    /// Handles an input 10 ms after the last one, and returns the packets that the host sends.
    pub(crate) fn step(&mut self, input: GroupsInput<Machine>) -> Vec<Packet> {
        self.now = self.now + Span::from_millis(10);
        self.groups.handle(self.now, input);
        let (mut outputs, mut sent) = (Vec::new(), Vec::new());
        for _ in 0..DRAINS_MAX {
            self.groups.drain(&mut outputs);
            sent.extend(
                outputs
                    .drain(..)
                    .filter_map(|output| self.carry_out(output)),
            );
            if self.groups.next_deadline() > self.now {
                return sent;
            }
        }
        panic!("the host is still busy after {DRAINS_MAX} drains");
    }

    fn carry_out(&mut self, output: GroupsOutput<Machine>) -> Option<Packet> {
        match output {
            GroupsOutput::Send(packet) => return Some(packet),
            GroupsOutput::CreateStore(identity) => {
                let restored = Restored::new(identity, Configuration::default());
                let options = Options {
                    check_invariants: true,
                    ..Options::default()
                };
                let replica = Replica::new(self.now, options, restored, Processors::new(()), 0);
                let inserted = self.groups.insert(self.now, replica.expect("it is blank"));
                inserted.expect("the host has asked for it");
            }
            GroupsOutput::Replica(id, Output::Action(Action::Persist(write))) => {
                let input = GroupsInput::Replica(id, write.persisted());
                self.groups.handle(self.now, input);
            }
            _ => {}
        }
        None
    }
}
