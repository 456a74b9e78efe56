//! Runs the queue while servers and a worker are killed, the leader is paused, all servers are upgraded, and a backup is
//! made. Checks that each job is finished once, and that a second worker begins one only after its time has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::Described;
use raft_threaded::{RemoteClient, Server, ServerOptions, init, restore_backup};
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::{JOB_LASTS, Jobs, Request, client, members};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The number of jobs that are added during each fault.
const JOBS: usize = 100;
/// The time in which they must be finished.
const PATIENCE_MILLIS: u64 = 120_000;

/// Returns a time that processes on this machine can compare.
pub(super) fn millis() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec * 1_000 + now.tv_nsec / 1_000_000).unwrap_or_default()
}

/// A process of this program, which is killed when this value is dropped.
struct Process {
    child: Child,
    input: Option<ChildStdin>,
    output: Option<BufReader<ChildStdout>>,
}

impl Process {
    fn start(program: &Path, words: &[&str], output: Stdio) -> Result<Self> {
        let mut command = Command::new(program);
        let command = command.args(words).stdin(Stdio::piped()).stdout(output);
        let mut child = command.spawn()?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let output = output.map(BufReader::new);
        Ok(Self {
            child,
            input,
            output,
        })
    }

    fn order(&mut self, line: &str) -> Result<()> {
        let input = self.input.as_mut().ok_or("expected a server")?;
        Ok(writeln!(input, "{line}")?)
    }

    fn ask(&mut self, line: &str) -> Result<String> {
        self.order(line)?;
        let output = self.output.as_mut().ok_or("expected a server")?;
        let mut said = String::new();
        output.read_line(&mut said)?;
        Ok(said.trim_end().to_string())
    }

    /// Ends the process as `kill -9` does, and waits until its ports are free.
    fn kill(&mut self) {
        // This fails if the process has ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let process = Pid::from_raw(self.child.id().try_into()?);
        Ok(kill_process(process.ok_or("expected a process")?, signal)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

struct Story {
    program: PathBuf,
    folder: PathBuf,
    port: u16,
    servers: Vec<Process>,
    workers: Vec<Process>,
    /// The files with the output of all workers.
    reports: Vec<PathBuf>,
    client: RemoteClient<Jobs>,
    added: BTreeSet<u64>,
    finished: Vec<u64>,
    /// For each job, when a worker asked for it and when it got the job.
    begun: BTreeMap<u64, Vec<[u64; 2]>>,
}

/// Runs the queue through all faults, several times.
pub(super) fn run(rounds: usize) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let port = free_ports()?;
    init(&members(folder.path(), port))?;
    let mut story = Story {
        program: std::env::current_exe()?,
        folder: folder.path().to_path_buf(),
        port,
        servers: Vec::new(),
        workers: Vec::new(),
        reports: Vec::new(),
        client: client(port)?.with_timeout(Duration::from_millis(PATIENCE_MILLIS)),
        added: BTreeSet::new(),
        finished: Vec::new(),
        begun: BTreeMap::new(),
    };
    for place in 0..3 {
        let server = story.start_server(place)?;
        story.servers.push(server);
        story.start_worker()?;
    }
    for round in 0..rounds {
        story.all_faults(round)?;
    }
    story.check()
}

/// Returns a port whose successors for servers and clients were free a moment ago, below those of outgoing connections.
fn free_ports() -> Result<u16> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let are_free =
        |port: &u16| (1..=3).all(|node| is_free(port + node) && is_free(port + node + 10));
    let skipped = std::process::id() % 1_000;
    let mut ports = (10_000..32_000).step_by(20).skip(skipped.try_into()?);
    Ok(ports.find(are_free).ok_or("expected free ports")?)
}

impl Story {
    fn start_server(&self, place: usize) -> Result<Process> {
        let (number, port) = ((place + 1).to_string(), self.port.to_string());
        let folder = self.folder.to_str().ok_or("expected a folder in UTF-8")?;
        let words = ["server", &number, folder, &port];
        Process::start(&self.program, &words, Stdio::piped())
    }

    fn start_worker(&mut self) -> Result<()> {
        let name = ["ann", "bob", "cyd", "dan"][self.reports.len() % 4];
        let report = self.folder.join(format!("report-{}", self.reports.len()));
        let words = ["work", name, &self.port.to_string()];
        let output = File::create(&report)?.into();
        self.workers
            .push(Process::start(&self.program, &words, output)?);
        self.reports.push(report);
        Ok(())
    }

    fn all_faults(&mut self, round: usize) -> Result<()> {
        for place in 0..3 {
            self.during(&format!("server {} is killed", place + 1), |story| {
                story.servers[place].kill();
                story.servers[place] = story.start_server(place)?;
                Ok(())
            })?;
        }
        self.during("two workers end, one of them with a job", |story| {
            drop(story.workers.remove(0));
            story.start_worker()?;
            // This process is the other one.
            let asked = millis();
            let take = Request::Take { lasts: JOB_LASTS };
            for job in story.client.propose(&Described(take))? {
                let begun = story.begun.entry(job.number).or_default();
                begun.push([asked, millis()]);
            }
            Ok(())
        })?;
        let leader = self.leader()?;
        self.during("the leader is paused", |story| {
            story.servers[leader].signal(Signal::STOP)
        })?;
        self.servers[leader].signal(Signal::CONT)?;
        let program = self.folder.join(format!("job_queue-{}", round + 2));
        fs::copy(&self.program, &program)?;
        self.program = program;
        for place in 0..3 {
            self.during(&format!("server {} is upgraded", place + 1), |story| {
                story.servers[place].order("stop")?;
                story.servers[place].child.wait()?;
                story.servers[place] = story.start_server(place)?;
                Ok(())
            })?;
        }
        let backup = self.folder.join(format!("backup-{round}"));
        let mut expected = BTreeSet::new();
        self.during("a backup is made", |story| {
            expected.clone_from(&story.added);
            let said = story.servers[0].ask(&format!("backup {}", backup.display()))?;
            println!("{said}");
            Ok(())
        })?;
        check_backup(&backup, expected)
    }

    fn leader(&mut self) -> Result<usize> {
        for _ in 0..PATIENCE_MILLIS / 20 {
            for (place, server) in self.servers.iter_mut().enumerate() {
                if server.ask("role")? == "leader" {
                    return Ok(place);
                }
            }
            thread::park_timeout(Duration::from_millis(20));
        }
        Err("there is no leader".into())
    }

    /// Adds jobs, lets a fault happen while some of them are under way, and waits until all are finished.
    fn during(&mut self, what: &str, fault: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        println!("{what}");
        let (replies, replied) = mpsc::channel();
        for page in 1..=JOBS {
            let replies = replies.clone();
            let add = Described(Request::Add(format!("print page {page}")));
            // The receiver is gone if the story has failed.
            self.client
                .submit(&add, move |reply| drop(replies.send(reply)))?;
        }
        let mut added = replied.iter().take(JOBS);
        for reply in added.by_ref().take(JOBS / 4) {
            self.added.extend(reply?.iter().map(|job| job.number));
        }
        fault(self)?;
        for reply in added {
            self.added.extend(reply?.iter().map(|job| job.number));
        }
        let start = millis();
        while self.finished.len() < self.added.len() {
            if millis() - start > PATIENCE_MILLIS {
                return Err("the jobs are not finished".into());
            }
            thread::park_timeout(Duration::from_millis(20));
            let more = self.client.query(&self.finished.len())?;
            self.finished.extend(more.iter().map(|job| job.number));
        }
        Ok(())
    }

    fn check(mut self) -> Result<()> {
        let finished: BTreeSet<u64> = self.finished.iter().copied().collect();
        assert_eq!(
            finished, self.added,
            "the finished jobs are those that were added"
        );
        assert_eq!(
            finished.len(),
            self.finished.len(),
            "none is finished twice"
        );
        for report in &self.reports {
            for line in fs::read_to_string(report)?.lines() {
                let numbers = line.split(|letter: char| !letter.is_ascii_digit());
                let mut numbers = numbers.filter_map(|number| number.parse().ok());
                let [asked, got, job] = [(); 3].map(|()| numbers.next().unwrap_or_default());
                let begun = self.begun.entry(job).or_default();
                begun.push([asked, got]);
            }
        }
        let mut again = 0;
        for (job, mut times) in self.begun {
            times.sort_unstable();
            for pair in times.windows(2) {
                let (asked, got) = (pair[0][0], pair[1][1]);
                let lasted = got - asked;
                assert!(
                    lasted >= JOB_LASTS.0 / 1_000_000,
                    "job {job} was done again after {lasted} ms"
                );
                again += 1;
            }
        }
        println!(
            "each of {} jobs was finished once; {again} were begun again after their time",
            finished.len()
        );
        Ok(())
    }
}

/// Starts a new cluster from a backup, and checks that it has all jobs that were added before.
fn check_backup(backup: &Path, mut expected: BTreeSet<u64>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("restored");
    restore_backup(backup, (NodeId(4), "127.0.0.1:7434"), &data)?;
    let server = Server::start(
        ServerOptions::new(&data, "127.0.0.1:0".parse()?),
        Jobs::default(),
    )?;
    let client = server.client().with_timeout(Duration::from_secs(60));
    for job in client.query(0_usize)? {
        expected.remove(&job.number);
    }
    let start = millis();
    while !expected.is_empty() {
        assert!(
            millis() - start < PATIENCE_MILLIS,
            "the backup lacks {expected:?}"
        );
        // Jobs of the old cluster's workers are open again after their time.
        let take = Request::Take { lasts: JOB_LASTS };
        for job in client.propose(Described(take))? {
            expected.remove(&job.number);
        }
    }
    Ok(())
}
