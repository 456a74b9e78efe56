//! A service registry. Instances register with a lifetime, and a watcher in another process learns of each change at once.
//!
//! `cargo run -p raft-threaded --example service_registry` starts three servers and one watcher. More watchers start with
//! `-- watch SERVICE ADDRESS...`.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use raft_core::replica::{
    Applied, Deadlines, Described, Filter, Interface, Outbox, Simple, SimpleMachine,
};
use raft_core::{EntryId, NodeId, Span};
use raft_threaded::{ClientPort, Network, NetworkOptions, RemoteClient, RemoteOptions, WatchError};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Instances have names such as `web/1`.
#[derive(Serialize, Deserialize)]
enum Request {
    /// Adds an instance with its address, or extends its lifetime.
    Register(String, String, Span),
    Deregister(String),
}

/// An event, whose key is the name of the instance.
#[derive(Debug, Serialize, Deserialize)]
enum Change {
    Up(String),
    Down,
    Expired,
}

/// The addresses of instances, by name.
type Instances = BTreeMap<String, String>;

/// A client needs only these types. A query is a prefix of names.
type Client = RemoteClient<Simple<Interface<Request, String, Instances>>>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Registry {
    instances: Instances,
    lifetimes: Deadlines<String>,
    #[serde(skip)]
    outbox: Outbox,
}

impl Registry {
    fn remove(&mut self, name: &str, change: Change) {
        self.lifetimes.remove(name);
        if self.instances.remove(name).is_some() {
            self.outbox.emit(name, &Described(change));
        }
    }
}

impl SimpleMachine for Registry {
    type Command = Request;
    type Query = String;
    type Reply = Instances;
    type Image = Self;

    fn apply(&mut self, entry: Applied<Request>) -> Instances {
        match entry.command {
            Request::Register(name, address, lifetime) => {
                self.lifetimes.set(name.clone(), lifetime);
                // A renewal changes nothing that watchers care about.
                if self.instances.get(&name) != Some(&address) {
                    self.instances.insert(name.clone(), address.clone());
                    self.outbox.emit(name, &Described(Change::Up(address)));
                }
            }
            Request::Deregister(name) => self.remove(&name, Change::Down),
        }
        Instances::new()
    }

    fn next_deadline(&self) -> Option<Span> {
        self.lifetimes.next_deadline()
    }

    fn elapsed(&mut self, _: EntryId, clock: Span) {
        for name in self.lifetimes.elapsed(clock) {
            self.remove(&name, Change::Expired);
        }
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn query(&self, prefix: &String) -> Instances {
        let mut found = self.instances.clone();
        found.retain(|name, _| name.starts_with(prefix));
        found
    }

    fn image(&self) -> Self {
        self.clone()
    }

    fn restore(&mut self, image: Self) {
        *self = image;
    }
}

/// Prints the instances of a service, and then each change.
fn watch(service: &str, servers: &[String]) -> Result<()> {
    let client = Client::new(RemoteOptions::new(servers))?;
    let prefix = format!("{service}/");
    loop {
        let (instances, position) = client.query_with_position(&Described(prefix.clone()))?;
        println!("instances: {instances:?}");
        let mut changes = client.watch::<Described<Change>>(position, Filter::prefix(&prefix));
        loop {
            match changes.wait() {
                Ok(event) => println!("{}: {:?}", event.key.escape_ascii(), event.value.0),
                // The servers no longer have the changes since then, so read everything again.
                Err(WatchError::Gap(_)) => break,
                Err(error @ WatchError::Unavailable(_)) => eprintln!("{error}"),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn demonstrate() -> Result<()> {
    let network = Network::new()?;
    let (mut servers, mut addresses) = (Vec::new(), Vec::new());
    for disk in Network::init(&[1, 2, 3].map(NodeId))? {
        let server = network.start(NetworkOptions::default(), disk, Simple(Registry::default()))?;
        addresses.push(
            server
                .serve_clients(ClientPort::new("127.0.0.1:0".parse()?))?
                .to_string(),
        );
        servers.push(server);
    }
    let client = Client::new(RemoteOptions::new(&addresses))?;
    let register = |name: &str, address: &str, millis| {
        let lifetime = Span::from_millis(millis);
        client.propose(&Described(Request::Register(
            name.into(),
            address.into(),
            lifetime,
        )))
    };
    register("web/1", "10.0.0.1:80", 600_000)?;

    let mut watcher = Command::new(std::env::current_exe()?);
    let watcher = watcher.args(["watch", "web"]).args(&addresses);
    let mut watcher = watcher.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(watcher.stdout.take().ok_or("expected a pipe")?).lines();
    let mut expect = |expected: &str| -> Result<()> {
        let line = lines.next().ok_or("the watcher has ended")??;
        println!("the watcher prints {line}");
        (line == expected)
            .then_some(())
            .ok_or(format!("expected {expected}").into())
    };
    let result = (|| {
        expect(r#"instances: {"web/1": "10.0.0.1:80"}"#)?;
        register("mail/1", "10.0.0.9:25", 600_000)?;
        register("web/2", "10.0.0.2:80", 500)?;
        expect(r#"web/2: Up("10.0.0.2:80")"#)?;
        println!("the watcher's server stops, and web/2 does not renew its registration");
        servers.remove(0).shutdown()?;
        expect("web/2: Expired")?;
        client.propose(&Described(Request::Deregister("web/1".into())))?;
        expect("web/1: Down")
    })();
    watcher.kill()?;
    watcher.wait()?;
    result
}

fn main() -> Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => demonstrate(),
        [verb, service, servers @ ..] if verb == "watch" => watch(service, servers),
        _ => Err("expected no arguments, or: watch SERVICE ADDRESS...".into()),
    }
}
