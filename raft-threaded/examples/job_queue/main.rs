//! A job queue: three servers, and workers in other processes. Any of them may be killed at any time. No job is lost,
//! and a second worker gets a job only if the first one has not finished it in time.
//!
//! `cargo run -p raft-threaded --example job_queue` starts all processes, and lets them fail in many ways (`faults.rs`). To
//! start them yourself, use three servers, and any number of workers:
//!
//! ```text
//! cargo run -p raft-threaded --example job_queue -- server 1
//! cargo run -p raft-threaded --example job_queue -- work ann
//! cargo run -p raft-threaded --example job_queue -- add 'resize cat.png'
//! ```
//!
//! A server obeys the lines `role`, `backup FILE` and `stop`.

mod faults;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use raft_core::replica::{Applied, Deadlines, Described, StateMachine};
use raft_core::{Bytes, EntryId, NodeId, Span};
use raft_threaded::{
    ClientPort, InitialMember, RemoteClient, RemoteOptions, Server, ServerOptions, init,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Job {
    number: u64,
    text: String,
    /// Distinguishes the worker that has the job from earlier ones; `None` if nobody has it.
    token: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    last: u64,
    open: BTreeMap<u64, Job>,
    /// When another worker may take a job.
    deadlines: Deadlines<u64>,
    finished: Vec<Job>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Request {
    Add(String),
    Take { lasts: Span },
    Finish { number: u64, token: u64 },
}

impl StateMachine for Jobs {
    type Command = Described<Request>;
    /// The number of finished jobs to skip.
    type Query = usize;
    /// The job that was added, taken or finished, if any. A query returns the finished jobs.
    type Reply = Vec<Job>;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Vec<Job> {
        let job = match entry.command.0 {
            Request::Add(text) => {
                self.last += 1;
                let (number, token) = (self.last, None);
                let job = Job {
                    number,
                    text,
                    token,
                };
                self.open.insert(number, job.clone());
                Some(job)
            }
            Request::Take { lasts } => {
                let job = self.open.values_mut().find(|job| job.token.is_none());
                job.map(|job| {
                    // Log indexes only increase, so the index of the entry can serve as the token.
                    job.token = Some(entry.id.index.0);
                    self.deadlines.set(job.number, lasts);
                    job.clone()
                })
            }
            Request::Finish { number, token } => {
                let job = self.open.get(&number);
                let is_in_time = job.is_some_and(|job| job.token == Some(token));
                let job = is_in_time.then(|| self.open.remove(&number)).flatten();
                if job.is_some() {
                    self.deadlines.remove(&number);
                }
                self.finished.extend(job.clone());
                job
            }
        };
        job.into_iter().collect()
    }

    fn query(&self, skipped: &usize) -> Vec<Job> {
        self.finished.iter().skip(*skipped).cloned().collect()
    }

    fn next_deadline(&self) -> Option<Span> {
        self.deadlines.next_deadline()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        for number in self.deadlines.elapsed(clock) {
            if let Some(job) = self.open.get_mut(&number) {
                job.token = None;
            }
        }
    }

    fn encode_reply(reply: &Vec<Job>) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<Vec<Job>> {
        Described::decode_reply(bytes)
    }

    type Image = Described<Self>;

    fn image(&self) -> Described<Self> {
        Described(self.clone())
    }

    fn restore(&mut self, image: Described<Self>) {
        *self = image.0;
    }
}

/// The time after which another worker gets a job.
const JOB_LASTS: Span = Span::from_millis(2_000);
/// The servers listen on this port plus their number, and for clients on the port ten above.
const PORT: u16 = 7430;

/// The folders and addresses of the three servers, all on this machine.
fn members(folder: &Path, port: u16) -> Vec<InitialMember> {
    let member = |node: u16| InitialMember {
        node: NodeId(node.into()),
        data: folder.join(format!("node-{node}")),
        address: format!("127.0.0.1:{}", port + node),
    };
    (1..=3).map(member).collect()
}

fn serve(number: &str, folder: &Path, port: u16) -> Result<(), Box<dyn Error>> {
    let members = members(folder, port);
    let place = members
        .iter()
        .position(|member| member.node.to_string() == number);
    let place = place.ok_or("expected 1, 2 or 3")?;
    let member = &members[place];
    // The first process creates the folders of all three nodes, because each call of `init` creates a separate cluster.
    if !member.data.exists() {
        init(&members)?;
    }
    let options = ServerOptions::new(&member.data, member.address.parse()?);
    let server = Server::start(options, Jobs::default())?;
    let mut clients: SocketAddr = member.address.parse()?;
    clients.set_port(clients.port() + 10);
    server.serve_clients(ClientPort::new(clients))?;
    let client = server.client();
    for line in std::io::stdin().lines() {
        let line = line?;
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("role", _) => println!("{}", server.status().ok_or("stopped")?.role),
            ("backup", file) => {
                let last = client.backup(Path::new(file))?;
                println!("{file} has everything up to entry {last}");
            }
            ("stop", _) => {
                // A leader transfers leadership first.
                server.shutdown()?;
                break;
            }
            _ => println!("expected role, backup FILE or stop"),
        }
    }
    server.wait()?;
    Ok(())
}

fn client(port: u16) -> Result<RemoteClient<Jobs>, Box<dyn Error>> {
    let servers = (11..=13).map(|place| format!("127.0.0.1:{}", port + place));
    Ok(RemoteClient::new(RemoteOptions::new(servers))?)
}

fn work(name: &str, port: u16) -> Result<(), Box<dyn Error>> {
    let client = client(port)?;
    loop {
        let asked = faults::millis();
        let take = Request::Take { lasts: JOB_LASTS };
        let Some(job) = client.propose(&Described(take))?.pop() else {
            thread::park_timeout(Duration::from_millis(20));
            continue;
        };
        let (number, got) = (job.number, faults::millis());
        println!("{asked}-{got} ms: {name} does job {number}: {}", job.text);
        thread::park_timeout(Duration::from_millis(5));
        let token = job.token.ok_or("expected a taken job")?;
        let finish = Request::Finish { number, token };
        if client.propose(&Described(finish))?.is_empty() {
            eprintln!("{name} was too late with job {number}, so another worker does it again");
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [] => faults::run(1),
        ["faults", rounds] => faults::run(rounds.parse()?),
        ["server", number] => serve(number, &std::env::temp_dir().join("raft-job-queue"), PORT),
        ["server", number, folder, port] => serve(number, Path::new(folder), port.parse()?),
        ["work", name] => work(name, PORT),
        ["work", name, port] => work(name, port.parse()?),
        ["add", text] => {
            let added = client(PORT)?.propose(&Described(Request::Add(text.to_string())))?;
            println!("added {added:?}");
            Ok(())
        }
        _ => Err("expected server 1, server 2, server 3, work NAME, or add TEXT".into()),
    }
}
