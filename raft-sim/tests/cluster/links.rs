//! Scenarios for the link between two hosts, which random runs rarely contain. The planted bugs use them, too.

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput, Packet};
use raft_core::{NodeId, Span, Time};
use raft_sim::Registers;

pub(crate) type Scenario = fn() -> Result<(), &'static str>;

pub(crate) const SCENARIOS: [(&str, Scenario); 2] = [
    ("pulse-across-a-restart", pulse_across_a_restart),
    ("old-echoes", old_echoes),
];

/// Two hosts without replicas.
struct Pair {
    hosts: [Groups<Registers>; 2],
    now: Time,
}

fn start(now: Time, host: u64, seed: u128) -> Groups<Registers> {
    let groups = Groups::new(now, NodeId(host), GroupsOptions::default(), seed);
    let mut groups = groups.expect("the default options are legal");
    groups.set_hosts(&[NodeId(0), NodeId(1)]);
    groups
}

impl Pair {
    fn linked() -> Self {
        let now = Time(0);
        let hosts = [start(now, 0, 1), start(now, 1, 2)];
        let mut pair = Self { hosts, now };
        for _ in 0..4 {
            pair.exchange([true, true]);
        }
        assert!(pair.is_up(0) && pair.is_up(1));
        pair
    }

    /// Lets a pulse interval pass, and delivers the pulses of the hosts that are heard. Returns the pulses.
    fn exchange(&mut self, is_heard: [bool; 2]) -> [Packet; 2] {
        self.now = self.now + Span::from_millis(50);
        let pulses = self.hosts.each_mut().map(|host| {
            let mut outputs = Vec::new();
            host.handle(self.now, GroupsInput::Tick);
            host.drain(&mut outputs);
            let Some(GroupsOutput::Send(pulse)) = outputs.pop() else {
                panic!("a host sends a pulse in each interval");
            };
            pulse
        });
        for from in [0, 1].into_iter().filter(|from| is_heard[*from]) {
            self.deliver(1 - from, &pulses[from]);
        }
        pulses
    }

    fn deliver(&mut self, to: usize, pulse: &Packet) {
        self.hosts[to].handle(self.now, GroupsInput::Receive(pulse.clone()));
    }

    fn is_up(&self, host: usize) -> bool {
        self.hosts[host].links().all(|(_, is_up)| is_up)
    }
}

/// A pulse was meant for the earlier process of a host. Its claims are changes to a set that the new one never had.
fn pulse_across_a_restart() -> Result<(), &'static str> {
    let mut pair = Pair::linked();
    let [late, _] = pair.exchange([false, true]);
    pair.hosts[1] = start(pair.now, 1, 3);
    // The new process reaches the numbers that the pulse echoes.
    for _ in 0..10 {
        pair.exchange([false, false]);
    }
    pair.deliver(1, &late);
    if pair.is_up(1) {
        return Err("a pulse for an earlier process takes the link up");
    }
    for _ in 0..3 {
        pair.exchange([true, true]);
    }
    let are_up = pair.is_up(0) && pair.is_up(1);
    are_up.then_some(()).ok_or("the link stays down")
}

/// Host 1 hears nothing any more, so all of its pulses have the same echo.
fn old_echoes() -> Result<(), &'static str> {
    let mut pair = Pair::linked();
    // The timeout is five intervals, and the first pulse still has a new echo.
    for _ in 0..7 {
        pair.exchange([false, true]);
    }
    let is_down = !pair.is_up(0);
    is_down.then_some(()).ok_or("old echoes keep the link up")
}

#[test]
fn links_are_up_only_while_both_present_processes_hear_each_other() {
    for (name, scenario) in SCENARIOS {
        assert_eq!(scenario(), Ok(()), "{name}");
    }
}
