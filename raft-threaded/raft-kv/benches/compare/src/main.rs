//! Compares raft-kv with Redis and etcd on the same machine under the same load.

mod case;
mod clock;
mod failover;
mod figures;
mod floors;
mod growth;
mod install;
mod load;
mod machine;
mod memory;
mod mixed;
mod programs;
mod recovery;
mod relay;
mod resp;
mod rounds;
mod stage;
mod systems;
mod table;
#[cfg(feature = "watch")]
mod watch;
mod writer;
mod writes;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::programs::Build;
use crate::rounds::{Plan, Rounds};
use crate::stage::Stage;
use crate::systems::{Scene, System};

/// Any error; `main` prints it.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Measure throughput and latency of raft-kv, Redis and etcd, and print Markdown tables.
///
/// The systems are three processes of raft-kv, one Redis that syncs every write, and three processes of etcd. They run
/// in turn on this machine, under the same loads, in new folders that are removed at the end.
#[derive(Debug, Parser)]
#[command(
    name = "compare",
    args_conflicts_with_subcommands = true,
    after_help = "\
Requires redis-server, redis-benchmark, etcd and protoc; on Debian: apt-get install redis-server redis-tools
etcd-server protobuf-compiler. raft-kv is built from this repository. Ctrl-C stops all processes and removes their data.

Examples:
  compare
  compare --quick --only ours,redis
  compare --rounds 9 --dir /mnt/disk
  compare --delay-ms 1 --only ours,etcd --baseline /usr/local/bin/raft-kv
  compare mixed --delay-ms 15
  compare failover --etcd
  compare memory
  compare recovery --entries 1000000 --snapshot-mib 256
  compare growth --gigabytes 2"
)]
struct Arguments {
    /// Number of rounds; each starts every system once.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Seconds per load, without its warm-up.
    #[arg(long, value_name = "S", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Run one round with one second per load, as a quick test.
    #[arg(long, conflicts_with_all = ["rounds", "seconds"])]
    quick: bool,
    /// Systems to measure.
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', default_values = ["ours", "redis", "etcd"])]
    only: Vec<System>,
    /// Measure this other build of raft-kv in the same rounds, such as an earlier version.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Delay all data between the nodes by this time in each direction. Redis has no such data, and clients are not delayed.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=20))]
    delay_ms: u64,
    #[command(flatten)]
    place: Place,
    #[command(subcommand)]
    other: Option<Other>,
}

#[derive(Debug, clap::Args)]
struct Place {
    /// Folder for the data, on a disk [default: the target folder of Cargo].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Other measurements.
#[derive(Debug, Subcommand)]
enum Other {
    /// Measure mixed pipelines, scripts, requests at followers, large values and WATCH, beside Redis.
    Mixed {
        /// Number of rounds; each starts both systems once.
        #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
        rounds: u64,
        /// Seconds per load, without its warm-up.
        #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=3_600))]
        seconds: u64,
        /// Delay all data between the nodes of raft-kv by this time in each direction.
        #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=20))]
        delay_ms: u64,
        /// Measure this build of raft-kv instead of building one.
        #[arg(long, value_name = "PROGRAM")]
        program: Option<PathBuf>,
        #[command(flatten)]
        place: Place,
    },
    /// Measure how long writes stop when the leader is killed or transfers leadership.
    ///
    /// One client writes in a loop. It gives each node 250 ms to answer, then tries the next. The result is the longest
    /// time between two acknowledged writes. etcd gets the timeouts of raft-kv.
    Failover {
        /// Number of trials of each kind.
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1_000))]
        trials: u64,
        /// Measure etcd as well.
        #[arg(long)]
        etcd: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Measure the peak memory of each process under overload.
    ///
    /// 256 clients write values of 4 KiB, 64 pipelined. 64 more clients send requests but never read the replies, and
    /// one follower is stopped for a third of the time.
    Memory {
        /// Duration of the load in seconds.
        #[arg(long, value_name = "S", default_value_t = 15, value_parser = clap::value_parser!(u64).range(3..=3_600))]
        seconds: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Measure restarts with a long log, and the transfer of a snapshot.
    ///
    /// The log is written once, without snapshots. Then one follower is killed and restarted, with its log in the page
    /// cache and without, and then all three nodes. A node can vote when it returns its status; with three nodes, the
    /// time ends when one of them leads. The replay rate covers the entries that are applied after that. Finally, an
    /// empty node is attached to a cluster with a snapshot. The baselines are a file of the same size, written and
    /// synced, and the same number of bytes over local TCP.
    Recovery {
        /// Number of entries in the log, with values of 128 B.
        #[arg(long, value_name = "N", default_value_t = recovery::ENTRIES,
              value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
        entries: u64,
        /// Size of the snapshot in MiB, with values of 4 KiB.
        #[arg(long, value_name = "MIB", default_value_t = 1_024,
              value_parser = clap::value_parser!(u64).range(1..=65_536))]
        snapshot_mib: u64,
        /// Number of trials of each kind.
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
        trials: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Measure throughput and the size of the data folders while the log grows.
    ///
    /// 50 clients write, 16 pipelined, in slices of equal size. All settings have their defaults. After each slice, a
    /// new cluster runs a tenth of the load, to tell a slower machine from a slower cluster.
    Growth {
        /// GB to write to the log of each node.
        #[arg(long, value_name = "GB", default_value_t = 50,
              value_parser = clap::value_parser!(u64).range(1..=100_000))]
        gigabytes: u64,
        /// Number of slices.
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(2..=1_000))]
        slices: u64,
        /// Number of keys.
        #[arg(long, value_name = "N", default_value_t = 20_000,
              value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
        keys: u64,
        /// Length of values in bytes.
        #[arg(long, value_name = "N", default_value_t = 1_024,
              value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        value_bytes: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Measure the delay from a write to its notification, and events per second, beside etcd's watch.
    ///
    /// Each system runs as three processes with default settings, and has 1 or 1,000 subscribers. Writes go to the
    /// leader: one at a time for the delay, then 256 at a time. Every subscriber checks count and order of its events.
    #[cfg(feature = "watch")]
    Watch {
        /// Number of rounds; each starts every system once.
        #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=100))]
        rounds: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Measure writes and linearizable reads of `RemoteClient` beside etcd's client.
    ///
    /// Each system runs as three processes with default settings. All requests share one connection to the leader.
    #[cfg(feature = "watch")]
    Clients {
        /// Number of rounds; each starts every system once.
        #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=100))]
        rounds: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Run one of our servers for `watch` and `clients`, until standard input closes.
    #[cfg(feature = "watch")]
    #[command(hide = true)]
    WatchServer(watch::ours::Node),
}

impl Arguments {
    fn plan<'a>(&self, systems: &'a [System]) -> Plan<'a> {
        let (rounds, seconds) = if self.quick {
            (1, 1)
        } else {
            (self.rounds, self.seconds)
        };
        Plan {
            rounds: usize::try_from(rounds).unwrap_or(usize::MAX),
            seconds,
            systems,
        }
    }
}

impl Place {
    /// Creates the folder for all data. Builds raft-kv, unless `program` is one.
    fn scene_with(&self, program: Option<&Path>) -> Result<Scene, Failure> {
        let Some(program) = program else {
            return self.scene(&[Build::Default]);
        };
        Ok(Scene {
            raft_kv: std::path::absolute(program)?,
            ..self.scene(&[])?
        })
    }

    /// Builds raft-kv, unless `builds` is empty, and creates the folder for all data.
    fn scene(&self, builds: &[Build]) -> Result<Scene, Failure> {
        let stage = Stage::watched()?;
        let dir = match &self.dir {
            Some(dir) => dir.clone(),
            None => programs::target_dir(&stage)?,
        };
        std::fs::create_dir_all(&dir)?;
        machine::require_disk(&dir)?;
        let folder = tempfile::Builder::new()
            .prefix("compare-")
            .tempdir_in(&dir)?;
        let with_etcd = builds.contains(&Build::WithEtcd);
        let raft_kv = if builds.is_empty() {
            PathBuf::new()
        } else {
            programs::raft_kv(&stage, Build::Default, folder.path())?
        };
        let etcd_load =
            with_etcd.then(|| programs::raft_kv(&stage, Build::WithEtcd, folder.path()));
        Ok(Scene {
            etcd_load: etcd_load.transpose()?,
            stage,
            folder,
            raft_kv,
            baseline: PathBuf::new(),
            delay: Duration::ZERO,
        })
    }
}

fn compare(arguments: &Arguments) -> Result<(), Failure> {
    let mut systems = arguments.only.clone();
    if let Some(program) = &arguments.baseline {
        if !program.is_file() {
            return Err(format!(
                "expected a raft-kv program, found no file {}",
                program.display()
            )
            .into());
        }
        systems.push(System::Baseline);
    }
    let plan = arguments.plan(&systems);
    let is_measured = |system| plan.systems.contains(&system);
    let with_etcd = is_measured(System::Etcd);
    let needed = [
        (
            "redis-benchmark",
            systems.iter().any(|system| *system != System::Etcd),
        ),
        ("redis-server", is_measured(System::Redis)),
        ("etcd", with_etcd),
        ("protoc", with_etcd),
    ];
    let needed = needed.iter().filter(|(_, needed)| *needed);
    let needed: Vec<&str> = needed.map(|(name, _)| *name).collect();
    programs::require(&needed)?;
    let builds: &[Build] = if with_etcd {
        &[Build::Default, Build::WithEtcd]
    } else {
        &[Build::Default]
    };
    let scene = Scene {
        baseline: arguments
            .baseline
            .as_deref()
            .map(std::path::absolute)
            .transpose()?
            .unwrap_or_default(),
        delay: Duration::from_millis(arguments.delay_ms),
        ..arguments.place.scene(builds)?
    };
    let rounds = Rounds::run(&scene, plan)?;
    machine::print(&scene, plan, &rounds)?;
    table::print(&rounds, &systems);
    Ok(())
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    match &arguments.other {
        None => compare(arguments),
        Some(Other::Mixed {
            rounds,
            seconds,
            delay_ms,
            program,
            place,
        }) => {
            programs::require(&["redis-server"])?;
            let scene = Scene {
                delay: Duration::from_millis(*delay_ms),
                ..place.scene_with(program.as_deref())?
            };
            mixed::run(&scene, *rounds, Duration::from_secs(*seconds))
        }
        Some(Other::Failover {
            trials,
            etcd,
            place,
        }) => {
            programs::require(if *etcd { &["etcd"] } else { &[] })?;
            failover::run(&place.scene(&[Build::Default])?, *trials, *etcd)
        }
        Some(Other::Memory { seconds, place }) => {
            memory::run(&place.scene(&[Build::Default])?, *seconds)
        }
        Some(Other::Recovery {
            entries,
            snapshot_mib,
            trials,
            place,
        }) => {
            let plan = recovery::Plan {
                entries: *entries,
                snapshot_mib: *snapshot_mib,
                trials: *trials,
            };
            recovery::run(&place.scene(&[Build::Default])?, plan)
        }
        Some(Other::Growth {
            gigabytes,
            slices,
            keys,
            value_bytes,
            place,
        }) => {
            let plan = growth::Plan {
                gigabytes: *gigabytes,
                slices: *slices,
                keys: *keys,
                value_bytes: *value_bytes,
            };
            growth::run(&place.scene(&[Build::Default])?, plan)
        }
        #[cfg(feature = "watch")]
        Some(Other::Watch { rounds, place }) => {
            programs::require(&["etcd"])?;
            watch::run(&place.scene(&[])?, usize::try_from(*rounds)?)
        }
        #[cfg(feature = "watch")]
        Some(Other::Clients { rounds, place }) => {
            programs::require(&["etcd"])?;
            watch::clients::run(&place.scene(&[])?, usize::try_from(*rounds)?)
        }
        #[cfg(feature = "watch")]
        Some(Other::WatchServer(node)) => node.serve(),
    }
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare: {error}");
            ExitCode::FAILURE
        }
    }
}
