//! Checks that idle groups on three hosts send nothing, and do not make the requests of others more expensive.

use raft_core::Bytes;

use crate::callgrind::{instructions, profile_with};
use crate::hosts::{Blob, Hosts, Ours, Setup};

const FEW: u64 = 10;
const MANY: u64 = 10_000;
/// Each round has one request in each of `FEW` groups.
const ROUNDS: u64 = 20;
const COMMAND_BYTES: u64 = 128;

const fn leader(group: usize) -> usize {
    group % 3
}

fn hosts(groups: u64) -> Hosts<Ours> {
    let setup = Setup {
        groups: usize::try_from(groups).expect("few enough groups"),
        ..Setup::default()
    };
    Hosts::idle(&setup, leader)
}

/// Returns the number of messages that groups send in ten seconds, apart from pulses.
fn messages_while_idle(hosts: &mut Hosts<Ours>) -> u64 {
    let before = hosts.messages();
    hosts.pass(10_000);
    hosts.messages() - before
}

/// Wakes groups from the whole range of ids with one command each, and lets them become idle and free their memory.
fn requests(hosts: &mut Hosts<Ours>, groups: u64, rounds: u64) {
    let command = Blob(Bytes::from_iter((0..COMMAND_BYTES).map(|_| 7)));
    for round in 0..rounds {
        for number in 0..FEW {
            let group = (number * rounds + round) * groups / (FEW * rounds);
            let (group, now) = (usize::try_from(group).expect("a group"), hosts.now);
            hosts.hosts[leader(group)]
                .ask(group, 1, |replica, id| replica.propose(now, id, &command));
        }
        hosts.pass(500);
    }
}

/// Callgrind counts only this function.
#[inline(never)]
fn counted_requests(hosts: &mut Hosts<Ours>, groups: u64, rounds: u64) {
    requests(hosts, groups, rounds);
}

/// The run under callgrind.
pub(crate) fn run(groups: u64, rounds: u64) {
    let mut hosts = hosts(groups);
    // At the next allocations, glibc merges and sorts the memory that the elections have freed. It does so once.
    requests(&mut hosts, groups, rounds);
    counted_requests(&mut hosts, groups, rounds);
    let replied: u64 = hosts.hosts.iter().map(|host| host.replied).sum();
    assert_eq!(replied, 2 * rounds * FEW * COMMAND_BYTES);
    assert_eq!(messages_while_idle(&mut hosts), 0, "groups are idle again");
    // Freeing them would take long under callgrind.
    std::mem::forget(hosts);
}

pub(crate) fn check() -> Result<(), String> {
    let messages = messages_while_idle(&mut hosts(MANY));
    let found = format!("messages of 10,000 idle groups in 10 s: {messages}");
    if messages > 0 {
        return Err(format!("{found}; expected none"));
    }
    println!("{found}");
    let count = |groups: u64| {
        let only = ["--toggle-collect=*::counted_requests"];
        let profile = profile_with(&only, &[groups, ROUNDS].map(|number| number.to_string()))?;
        instructions(&profile).map(|all| all / (ROUNDS * FEW))
    };
    let (few, many) = (count(FEW)?, count(MANY)?);
    let found = format!(
        "instructions per request to an idle group: {few} among 10 groups, {many} among 10,000"
    );
    if few == 0 || few.abs_diff(many) > few / 10 {
        return Err(format!(
            "{found}; expected them to differ by at most a tenth"
        ));
    }
    println!("{found}");
    Ok(())
}
