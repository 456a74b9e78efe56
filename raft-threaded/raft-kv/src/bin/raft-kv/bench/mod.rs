//! `raft-kv bench`: measures throughput and latency of any server that speaks RESP, or of etcd.

mod connection;
#[cfg(feature = "etcd")]
mod etcd;
mod load;
#[cfg(test)]
mod load_tests;
mod meter;
mod page;
mod progress;
mod replies;
mod report;
mod requests;
mod schedule;
mod tally;
mod timeline;
mod timer;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use raft_threaded::{List, list_of};

#[cfg(feature = "etcd")]
use self::etcd::run as load_etcd;
use self::load::Load;
use self::meter::Meter;
use self::report::Report;
use self::requests::Mix;
use self::schedule::{End, Schedule};
use super::args;
use super::args::environment::variable;
use super::failure::Failure;
#[cfg(not(feature = "etcd"))]
use super::failure::not_understood;
use super::request::TLS_CA;
use super::stream::{as_file, is_standard_output};

/// The longest load, in seconds: a day.
const SECONDS_MAX: u64 = 86_400;
const SECOND: u64 = 1_000_000_000;

/// Arguments of `bench`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The load is SET, with --reads percent of GET, for raft-kv, Redis or any other server that speaks RESP. IT OVERWRITES
KEYS: key:000000000000 and the following.

Without --rate, each client sends its next request when one is answered, so a slow server receives fewer requests. With
--rate, requests are due at a fixed rate, and latency counts from the time when a request was due: a server that stalls
for a second shows a latency of a second, as its users would see it. Requests without an answer 10 s after the end of
the load (with --requests: 10 s after the last answer) are `unanswered`, and count with their latency so far.

With --etcd, the load uses etcd's own protocol (v3): PUT, and linearizable GET. As is usual for etcd's clients, they
share connections: one for each four clients, 1 to 8 in total. --pipeline is the number of concurrent requests of each
client.

Error replies are counted by their first word, and the load continues. A closed connection is reopened after 50 ms to
1 s; the requests on it are `lost`: they may or may not have been carried out. The exit code is 1 if no request was
answered, and does not depend on errors and lost requests: scripts find their numbers with --json.

Examples:
  raft-kv bench --to 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
  raft-kv bench --to db1:6379 --clients 200 --pipeline 16 --reads 90 --warmup 5 --seconds 60
  raft-kv bench --to db1:6379 --rate 5000 --seconds 60 --html load.html
  raft-kv bench --to db1:6379 --requests 100000 --json
  raft-kv bench --etcd --to db1:2379 --clients 64")]
pub(super) struct Arguments {
    /// The client addresses of the servers, whose keys are overwritten; clients are distributed
    /// over them.
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_parser = list_of(args::endpoint),
        required = true
    )]
    to: Vec<List<String>>,
    /// Load etcd servers; requires a raft-kv built with `--features etcd`.
    #[arg(long)]
    etcd: bool,
    /// The number of clients, each with a connection.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = args::number(1..=10_000_usize))]
    clients: usize,
    /// The maximum number of requests without an answer on each connection.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = args::number(1..=10_000_usize))]
    pipeline: usize,
    /// The duration of the load.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 10,
        value_parser = args::seconds(1..=SECONDS_MAX)
    )]
    seconds: u64,
    /// Send this many requests instead of a load of fixed duration; ends early if answers stop.
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "seconds",
        value_parser = args::number(1..=1_000_000_000_000_u64)
    )]
    requests: Option<u64>,
    /// Send requests for this long before the measurement starts.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 0,
        value_parser = args::seconds(0..=SECONDS_MAX)
    )]
    warmup: u64,
    /// The number of requests per second, on all connections together [default: as fast as answers arrive].
    #[arg(long, value_name = "N", value_parser = args::number(1..=10_000_000_u64))]
    rate: Option<u64>,
    #[command(flatten)]
    mix: Mix,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// Write an HTML page with plots of latency and throughput over time; - is standard output.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl Arguments {
    fn servers(&self) -> Vec<String> {
        self.to.concat()
    }

    fn schedule(&self) -> Schedule {
        let warm_up = self.warmup * SECOND;
        let at = End::At(warm_up + self.seconds * SECOND);
        Schedule::new(self.rate, warm_up, self.requests.map_or(at, End::After))
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    if variable(TLS_CA).is_some() {
        return Err(format!(
            "bench does not support encryption, but {TLS_CA} is set: unset it, and load an unencrypted port"
        )
        .into());
    }
    if let Some(unused) = arguments.servers().get(arguments.clients) {
        eprintln!(
            "raft-kv: warning: there are fewer --clients than servers, so those from {unused} on get no load"
        );
    }
    // Fail before the load runs if the page cannot be written.
    let html = match &arguments.html {
        None => None,
        Some(path) if is_standard_output(path) => Some((path, as_file(io::stdout())?)),
        Some(path) => Some((path, File::create(path).map_err(|e| unwritable(path, &e))?)),
    };
    let meter = Meter::new(arguments.schedule(), io::stderr().is_terminal());
    let (tally, elapsed) = if arguments.etcd {
        load_etcd(arguments, meter)?
    } else {
        Load::connect(arguments, meter)?.run()?
    };
    let report = Report {
        arguments,
        tally,
        elapsed,
    };
    if let Some((path, mut file)) = html {
        let page = page::page(&report);
        file.write_all(page.as_bytes())
            .map_err(|e| unwritable(path, &e))?;
    }
    let summary = if arguments.json {
        format!("{:#}", report.json())
    } else {
        let rows = report.rows().into_iter();
        let lines: Vec<_> = rows
            .map(|(name, value)| format!("{name:<14} {value}"))
            .collect();
        lines.join("\n")
    };
    if arguments.html.as_deref().is_some_and(is_standard_output) {
        eprintln!("{summary}");
    } else {
        println!("{summary}");
    }
    if report.tally.answered() == 0 {
        return Err("no request was answered".into());
    }
    Ok(())
}

/// Reports that this build cannot load etcd.
#[cfg(not(feature = "etcd"))]
fn load_etcd(_: &Arguments, _: Meter) -> meter::Measured {
    Err(not_understood(
        "--etcd: this raft-kv was built without etcd support; build one with `cargo build --release -p raft-kv \
         --features etcd`, which needs protoc (Debian: protobuf-compiler)",
    ))
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write the page to {}: {error}", path.display())
}
