//! A host for the checks in `.ci/scripts`, which send it commands in RESP. `execute` lists them.
//!
//! `.ci/scripts/build-host` builds it, also with the latest release, so it uses only the API of that release. It is a
//! bench target because CI lints those without linking them.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use raft_core::replica::{Applied, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId};
use raft_threaded::{Host, HostOptions, init_host};

const USAGE: &str =
    "usage: driven_host ID DATA CLIENT_ADDRESS PEER_1,PEER_2,PEER_3 [LOG_BYTES_MAX]";
const HOSTS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

type Fallible<T> = Result<T, Box<dyn Error>>;
type Counters = Host<Simple<Counter>>;

/// Counts its commands, whose text only fills the log.
struct Counter(u64);

impl SimpleMachine for Counter {
    type Command = String;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, _: Applied<String>) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, data, address, peers, rest @ ..] = arguments.as_slice() else {
        // No error, because `cargo bench` runs all bench targets.
        println!("{USAGE}");
        return Ok(());
    };
    let id = NodeId(id.parse()?);
    let data = Path::new(data);
    if !data.exists() {
        init_host(id, ClusterId(1), data)?;
    }
    let peers = peers.split(',').map(String::from);
    let hosts: BTreeMap<NodeId, String> = HOSTS.into_iter().zip(peers).collect();
    let listen = hosts.get(&id).ok_or(USAGE)?.parse()?;
    let mut options = HostOptions::new(data, listen, hosts);
    if let Some(bytes) = rest.first() {
        options.log.log_bytes_max = bytes.parse()?;
        options.log.segment_bytes = options.log.log_bytes_max / 16;
    }
    let host = &Host::start(options, |_| Some(Simple(Counter(0))))?;
    let listener = TcpListener::bind(address)?;
    thread::scope(|scope| {
        loop {
            let (stream, _) = listener.accept()?;
            scope.spawn(move || drop(serve(host, &stream)));
        }
    })
}

/// Answers one command at a time, until the connection ends.
fn serve(host: &Counters, mut stream: &TcpStream) -> Fallible<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    loop {
        let words = read_command(&mut input)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let reply = match execute(host, &words) {
            Ok(bytes) => [format!("${}\r\n", bytes.len()).as_bytes(), &bytes, b"\r\n"].concat(),
            Err(error) => format!("-ERR {error}\r\n").into_bytes(),
        };
        stream.write_all(&reply)?;
    }
}

/// Reads a command whose words have no line breaks.
fn read_command(input: &mut impl BufRead) -> Fallible<Vec<String>> {
    let mut lines = input.lines();
    let head = lines.next().ok_or("the connection has ended")??;
    let mut words = Vec::new();
    for _ in 0..head.trim_start_matches('*').parse::<usize>()? {
        // The line before each word has its length.
        words.push(lines.nth(1).ok_or("the command is incomplete")??);
    }
    Ok(words)
}

fn execute(host: &Counters, words: &[&str]) -> Fallible<Vec<u8>> {
    match words {
        ["LEADERS"] => return Ok(leaders(host)),
        ["INFO"] => return Ok(info(host)?.into_bytes()),
        ["CREATE", first, end] => {
            let groups = first.parse::<u64>()?..end.parse()?;
            host.create_all(groups.map(|group| (GroupId(group), HOSTS.to_vec())))?;
        }
        ["CAMPAIGN", groups @ ..] => campaign(host, groups)?,
        ["SET", group, text] => {
            let client = host.client(GroupId(group.parse()?))?;
            client.without_retries().propose(text.to_string())?;
        }
        ["GET", group] => {
            let client = host.client(GroupId(group.parse()?))?;
            client.without_retries().query(())?;
        }
        _ => return Err("unknown command".into()),
    }
    Ok(Vec::new())
}

/// Returns the group, term and leader of each replica, as 8 bytes each. The leader is 0 if none is known.
fn leaders(host: &Counters) -> Vec<u8> {
    let mut bytes = Vec::new();
    for status in host.groups() {
        let leader = status.leader.map_or(0, |leader| leader.0);
        for number in [status.group.0, status.term.0, leader] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }
    bytes
}

/// Returns lines of names and values, as `INFO` of `raft-kv` does.
fn info(host: &Counters) -> Fallible<String> {
    let status = host.status().ok_or("the host has stopped")?;
    let mut troubles = BTreeMap::new();
    for trouble in host.groups().filter_map(|group| group.trouble) {
        *troubles.entry(format!("{trouble:?}")).or_insert(0) += 1;
    }
    let links = status.links.iter().filter(|link| link.is_up).count();
    Ok(format!(
        "links:{links}\nleads:{}\nmessages:{}\nsyncs:{}\nlog_file_bytes:{}\ntroubles:{troubles:?}",
        status.leaders, status.group_messages, status.log_syncs, status.log_file_bytes
    ))
}

/// Campaigns in all of these groups at once.
fn campaign(host: &Counters, groups: &[&str]) -> Fallible<()> {
    let mut campaigns = Vec::new();
    for group in groups {
        campaigns.push(host.client(GroupId(group.parse()?))?.to_async().campaign());
    }
    for campaign in campaigns {
        campaign.wait()?;
    }
    Ok(())
}
