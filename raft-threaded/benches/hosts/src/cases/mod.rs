//! The cases, and their targets.

mod trials;

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::Result;
use crate::cases::trials::{Setup, Usage};
use crate::figures::{write_millis, write_rate, write_thousandths};
use crate::orders::{Kind, TikvOptions};
use crate::table::Row;
use crate::table::Target::{AtLeast, AtMost};

/// The number of groups in the cases with the most.
const MANY: usize = 10_000;
/// The number of clients of a light load.
const FEW_CLIENTS: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// 10,000 idle groups, beside three idle servers.
    Idle,
    /// 1,000 active groups, beside one group and beside raft with raft-engine.
    Active,
    /// 1,000 groups with only 48 clients, beside raft with raft-engine.
    Light,
    /// 64 groups, beside 64 clusters of servers.
    Servers,
    /// 48 active groups among 10,000, beside 48 alone.
    Sparse,
    /// 1,000 active groups while the state machine of another one hangs.
    Hang,
    /// A host of 10,000 replicas is killed, beside one server.
    Failover,
    /// Opening 10,000 replicas with 256 MiB of commands, beside raft-engine.
    Open,
}

/// The settings of a run.
pub(crate) struct Bench {
    pub(crate) dir: PathBuf,
    pub(crate) rounds: usize,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

impl Bench {
    pub(crate) fn run(&self, case: Case) -> Result<Vec<Row>> {
        match case {
            Case::Idle => self.idle(),
            Case::Active => self.active(),
            Case::Light => self.light(),
            Case::Servers => self.servers(),
            Case::Sparse => self.sparse(),
            Case::Hang => self.hang(),
            Case::Failover => self.failover(),
            Case::Open => self.open(),
        }
    }

    pub(crate) fn heap(&self) -> Result<Vec<Row>> {
        let [heap] = self.alternate([MANY], |groups| self.heap_trial(groups))?;
        let name = "heap per idle replica among 10,000, bytes";
        let created = each(&heap, |heap| heap.created);
        let loaded = each(&heap, |heap| heap.loaded);
        let commands = each(&heap, |heap| heap.commands);
        let empty = each(&heap, |heap| heap.empty / 1_024);
        Ok(vec![
            Row::new(name, write_count, created).target(AtMost(6 << 10)),
            Row::new("the same after load", write_count, loaded).target(AtMost(6 << 10)),
            Row::new("commands of that load per group", write_count, commands),
            Row::new("heap of a host without replicas, KiB", write_count, empty),
        ])
    }

    fn idle(&self) -> Result<Vec<Row>> {
        let sides = [(Kind::Host, MANY), (Kind::Servers, 1)];
        let trial = |(kind, groups)| self.idle_trial(kind, groups);
        let [host, servers] = self.alternate(sides, trial)?;
        let messages = each(&host, |usage| usage.counters.group_messages);
        let syncs = each(&host, |usage| usage.counters.syncs);
        let [ours, other] = [host, servers].map(|side| each(&side, |usage| usage.processor_rate));
        let time = "their processor time, ms/s; three idle servers";
        Ok(vec![
            Row::new("10,000 idle groups: messages", write_count, messages).target(AtMost(0)),
            Row::new("their syncs", write_count, syncs).target(AtMost(0)),
            (Row::new(time, write_millis, ours).beside(other)).target(AtMost(2_000)),
        ])
    }

    fn active(&self) -> Result<Vec<Row>> {
        let [many, one, tikv, slow] = self.loads([
            Setup::all_active(Kind::Host, 1_000),
            Setup::all_active(Kind::Host, 1),
            Setup::all_active(tikv(false), 1_000),
            Setup::all_active(tikv(true), 1_000),
        ])?;
        let writes = each(&many, Usage::writes_per_sync);
        let [syncs, syncs_of_one, syncs_of_tikv] =
            [&many, &one, &tikv].map(|side| each(side, |usage| usage.sync_rate));
        let sync_row = |name| Row::new(name, write_rate, syncs.clone());
        let name = "1,000 active groups: writes per sync";
        let time = each(&many, Usage::cpu_time_per_command);
        Ok(vec![
            Row::new(name, write_thousandths, writes).target(AtLeast(50_000)),
            (sync_row("their syncs/s; one group").beside(syncs_of_one)).target(AtMost(1_200)),
            sync_row("their syncs/s; `raft` with `raft-engine`").beside(syncs_of_tikv),
            rates("their commands/s; one group", &many, &one).target(AtLeast(200)),
            rates("the same; `raft` with `raft-engine`", &many, &tikv).target(AtLeast(1_500)),
            rates("the same; those with heartbeats every 2 s", &many, &slow).target(AtLeast(900)),
            Row::new("their CPU time per command, ns", write_count, time),
        ])
    }

    fn light(&self) -> Result<Vec<Row>> {
        let [host, slow] = self.loads([Kind::Host, tikv(true)].map(|kind| Setup {
            clients: FEW_CLIENTS,
            ..Setup::all_active(kind, 1_000)
        }))?;
        let name = "1,000 groups, 48 clients: commands/s; `raft` with heartbeats every 2 s";
        let messages = each(&host, Usage::messages_per_command);
        let [ours, other] = [&host, &slow].map(|side| each(side, Usage::cpu_time_per_command));
        Ok(vec![
            rates(name, &host, &slow).target(AtLeast(850)),
            Row::new("their CPU time per command, ns", write_count, ours).beside(other),
            Row::new("their messages per command", write_thousandths, messages),
        ])
    }

    fn servers(&self) -> Result<Vec<Row>> {
        let sides = [Kind::Host, Kind::Servers].map(|kind| Setup::all_active(kind, 64));
        let [host, servers] = self.loads(sides)?;
        let name = "64 groups: commands/s; 64 clusters of servers";
        Ok(vec![rates(name, &host, &servers).target(AtLeast(3_000))])
    }

    fn sparse(&self) -> Result<Vec<Row>> {
        let alone = Setup::all_active(Kind::Host, 48);
        let groups = MANY;
        let [among, alone] = self.loads([Setup { groups, ..alone }, alone])?;
        let name = "48 active groups among 10,000: commands/s; 48 alone";
        Ok(vec![rates(name, &among, &alone).target(AtLeast(900))])
    }

    fn hang(&self) -> Result<Vec<Row>> {
        let [hanging, healthy] = self.loads([true, false].map(|last_hangs| Setup {
            groups: 1_001,
            last_hangs,
            ..Setup::all_active(Kind::Host, 1_000)
        }))?;
        let name = "1,000 groups beside a machine that hangs: commands/s; none hangs";
        let elections = each(&hanging, |usage| usage.elections);
        Ok(vec![
            rates(name, &hanging, &healthy).target(AtLeast(900)),
            Row::new("elections among them", write_count, elections).target(AtMost(0)),
        ])
    }

    fn failover(&self) -> Result<Vec<Row>> {
        let [host, server] = self.alternate([Kind::Host, Kind::Servers], |kind| match kind {
            Kind::Host => self.failover_trial(kind, MANY),
            Kind::Servers | Kind::Tikv(_) => self.median_failover_of_one_group(kind),
        })?;
        let name = "a host of 10,000 replicas is killed: 99 % of its groups led, ms; one server";
        let [ours, other] = [&host, &server].map(|side| each(side, |times| times.most));
        let all = each(&host, |times| times.all);
        Ok(vec![
            (Row::new(name, write_millis, ours).beside(other)).target(AtMost(4_000)),
            Row::new("all led, ms", write_millis, all).target(AtMost(2_000_000)),
        ])
    }

    fn open(&self) -> Result<Vec<Row>> {
        let tikv = Kind::Tikv(TikvOptions {
            has_slow_timers: true,
            is_recycling: false,
        });
        let mut logs = [self.fill(Kind::Host, MANY)?, self.fill(tikv, MANY)?];
        let [host, engine] = self.alternate([0, 1], |side| logs[side].open())?;
        let name = "opening 10,000 replicas with 256 MiB, ms; `raft-engine`";
        let [ours, other] = [&host, &engine].map(|side| each(side, |times| times.opened));
        let replayed = each(&host, |times| times.checked);
        Ok(vec![
            (Row::new(name, write_millis, ours).beside(other)).target(AtMost(1_000)),
            Row::new("until all commands are applied, ms", write_millis, replayed),
        ])
    }

    fn loads<const N: usize>(&self, setups: [Setup; N]) -> Result<[Vec<Usage>; N]> {
        self.alternate(setups, |setup| self.load_trial(setup))
    }

    /// Runs a trial for each side in each round. Each round begins with the next side.
    fn alternate<S: Copy, T, const N: usize>(
        &self,
        sides: [S; N],
        mut trial: impl FnMut(S) -> Result<T>,
    ) -> Result<[Vec<T>; N]> {
        let mut results = sides.map(|_| Vec::new());
        for round in 0..self.rounds {
            for side in (round..round + N).map(|turn| turn % N) {
                results[side].push(trial(sides[side])?);
            }
        }
        Ok(results)
    }
}

/// Returns tikv's `raft` with a log that has been in service for a long time.
const fn tikv(has_slow_timers: bool) -> Kind {
    Kind::Tikv(TikvOptions {
        has_slow_timers,
        is_recycling: true,
    })
}

fn each<T>(rounds: &[T], figure: impl Fn(&T) -> u64) -> Vec<u64> {
    rounds.iter().map(figure).collect()
}

/// Compares the commands per second of two sides.
fn rates(name: &str, ours: &[Usage], other: &[Usage]) -> Row {
    let [ours, other] = [ours, other].map(|side| each(side, |usage| usage.command_rate));
    Row::new(name, write_rate, ours).beside(other)
}

fn write_count(count: u64) -> String {
    count.to_string()
}
