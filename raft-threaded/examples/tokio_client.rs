//! A remote client on tokio: one task drives `raft_core::remote::Client`, and one task serves each of its connections.
//!
//! `cargo run -p raft-threaded --example tokio_client` starts three servers, and stops their leader while ten tasks write.
//!
//! Copy the module `driver`. It needs only `raft-core` and tokio, and starts no thread.

use std::error::Error;
use std::path::Path;

use raft_core::remote::{ClientOptions, Task, TaskError};
use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{Consistency, NodeId};
use raft_threaded::{ClientPort, InitialMember, Server, ServerOptions, init};
use tokio::task::JoinSet;

mod driver {
    use std::collections::BTreeMap;
    use std::hash::{BuildHasher, RandomState};
    use std::io;
    use std::time::Duration;

    use raft_core::remote::{
        Client, ClientInput, ClientOptions, ClientOutput, LinkError, LinkId, Reply, Task, TaskError,
    };
    use raft_core::{Bytes, RequestId, Span, Time};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::{mpsc, oneshot};
    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep_until};

    /// The time for a request, with all its retries.
    const TIMEOUT: Span = Span::from_millis(30_000);
    /// The size of one read or write.
    const CHUNK_BYTES: usize = 64 << 10;
    const QUEUE_LENGTH: usize = 64;

    type Caller = oneshot::Sender<Result<Reply, TaskError>>;

    /// Passes requests to the driver. Any number of tasks can use its clones.
    #[derive(Clone)]
    pub(crate) struct Handle(mpsc::Sender<(Task, Caller)>);

    struct Driver {
        client: Client,
        start: Instant,
        callers: BTreeMap<RequestId, Caller>,
        links: BTreeMap<LinkId, Link>,
        to_events: mpsc::Sender<(LinkId, Event)>,
    }

    /// The driver's end of a connection, which closes when this is dropped.
    struct Link {
        /// Holds at most one chunk: the next follows after [`Event::Written`].
        chunks: mpsc::UnboundedSender<Vec<u8>>,
        task: JoinHandle<()>,
    }

    /// A report from the task of a connection.
    enum Event {
        Connected,
        Received(Vec<u8>),
        Written(usize),
        Closed(LinkError),
    }

    /// Starts a client. After the last handle is dropped, its task closes the sessions and ends.
    pub(crate) fn start(options: ClientOptions) -> Result<(Handle, JoinHandle<()>), TaskError> {
        let seed = RandomState::new().hash_one(());
        let (to_requests, requests) = mpsc::channel(QUEUE_LENGTH);
        let (to_events, events) = mpsc::channel(QUEUE_LENGTH);
        let driver = Driver {
            client: Client::new(options, seed)?,
            start: Instant::now(),
            callers: BTreeMap::new(),
            links: BTreeMap::new(),
            to_events,
        };
        let task = tokio::spawn(driver.run(requests, events));
        Ok((Handle(to_requests), task))
    }

    impl Handle {
        pub(crate) async fn ask(&self, task: Task) -> Result<Reply, TaskError> {
            const ENDED: &str = "the task of the client has ended";
            let (caller, result) = oneshot::channel();
            let sent = self.0.send((task, caller)).await;
            sent.map_err(|_| TaskError::NotDone(ENDED.into()))?;
            result.await.map_err(|_| TaskError::Unknown(ENDED.into()))?
        }
    }

    impl Driver {
        async fn run(
            mut self,
            mut requests: mpsc::Receiver<(Task, Caller)>,
            mut events: mpsc::Receiver<(LinkId, Event)>,
        ) {
            let mut has_handles = true;
            let mut outputs = Vec::new();
            while !self.client.is_closed() {
                let due = self.client.next_deadline();
                let wake_at = self.start + Duration::from_nanos(due.map_or(0, |due| due.0));
                tokio::select! {
                    request = requests.recv(), if has_handles => match request {
                        Some((task, caller)) => {
                            // For hosts, name a group instead of `None`.
                            let id = self.client.ask(self.now(), None, task, TIMEOUT);
                            self.callers.insert(id, caller);
                        }
                        None => {
                            has_handles = false;
                            self.client.close();
                        }
                    },
                    Some((link, event)) = events.recv() => self.handle(link, event),
                    () = sleep_until(wake_at), if due.is_some() => {}
                }
                // An answer that has arrived must not count as overdue.
                while let Ok((link, event)) = events.try_recv() {
                    self.handle(link, event);
                }
                self.client.handle(self.now(), ClientInput::Tick);
                self.client.drain(&mut outputs);
                outputs.drain(..).for_each(|output| self.carry_out(output));
            }
        }

        fn now(&self) -> Time {
            Time(0) + Span::from(self.start.elapsed())
        }

        fn handle(&mut self, link: LinkId, event: Event) {
            let now = self.now();
            match event {
                Event::Connected => {
                    let password = Bytes::new();
                    self.client
                        .handle(now, ClientInput::Connected(link, password));
                }
                Event::Received(bytes) => {
                    self.client.handle(now, ClientInput::Received(link, &bytes))
                }
                Event::Written(count) => {
                    self.client.handle(now, ClientInput::Written(link, count));
                    self.write(link);
                }
                Event::Closed(error) => self.client.handle(now, ClientInput::Closed(link, error)),
            }
        }

        fn carry_out(&mut self, output: ClientOutput) {
            match output {
                ClientOutput::Connect(link, address) => {
                    self.links
                        .insert(link, Link::open(link, address, self.to_events.clone()));
                }
                ClientOutput::Write(link) => self.write(link),
                ClientOutput::Close(link) => drop(self.links.remove(&link)),
                ClientOutput::Done(id, result) => {
                    let caller = self.callers.remove(&id).expect("each request ends once");
                    // The caller may have given up.
                    let _ = caller.send(result);
                }
                _ => {}
            }
        }

        fn write(&self, link: LinkId) {
            if let Some(chunk) = self.client.unsent(link).chunks(CHUNK_BYTES).next() {
                // If the connection has ended, `Event::Closed` follows.
                let _ = self.links[&link].chunks.send(chunk.to_vec());
            }
        }
    }

    impl Link {
        fn open(link: LinkId, address: String, events: mpsc::Sender<(LinkId, Event)>) -> Self {
            let (chunks, unwritten) = mpsc::unbounded_channel();
            let task = tokio::spawn(async move {
                let error = match exchange(link, &address, unwritten, &events).await {
                    Ok(()) => LinkError::Ended,
                    Err(error) => LinkError::Failed(error.to_string()),
                };
                // The driver may have ended.
                let _ = events.send((link, Event::Closed(error))).await;
            });
            Self { chunks, task }
        }
    }

    impl Drop for Link {
        fn drop(&mut self) {
            self.task.abort();
        }
    }

    /// Connects, then reads and writes at the same time: a server stops reading while its answers are unread.
    async fn exchange(
        link: LinkId,
        address: &str,
        mut chunks: mpsc::UnboundedReceiver<Vec<u8>>,
        events: &mpsc::Sender<(LinkId, Event)>,
    ) -> io::Result<()> {
        let report =
            |event| async move { events.send((link, event)).await.map_err(io::Error::other) };
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        report(Event::Connected).await?;
        let (mut reader, mut writer) = stream.split();
        let read = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                match reader.read(&mut buffer).await? {
                    0 => return Ok(()),
                    count => report(Event::Received(buffer[..count].to_vec())).await?,
                }
            }
        };
        let write = async {
            while let Some(chunk) = chunks.recv().await {
                writer.write_all(&chunk).await?;
                report(Event::Written(chunk.len())).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = read => result,
            result = write => result,
        }
    }
}

const WRITERS: u64 = 10;
const WRITES_EACH: u64 = 100;

/// The replicated state.
struct Counter(u64);

impl SimpleMachine for Counter {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 = self.0.wrapping_add(entry.command);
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

async fn count_up(client: driver::Handle) -> Result<(), TaskError> {
    for _ in 0..WRITES_EACH {
        client.ask(Task::command(&Described(1_u64))).await?;
    }
    Ok(())
}

async fn sum(client: &driver::Handle) -> Result<u64, TaskError> {
    let query = Task::query(Consistency::Linearizable, &Described(()));
    client.ask(query).await?.decode::<Simple<Counter>>()
}

/// Starts three servers, and returns them with the leader first.
fn start_servers(folder: &Path) -> Result<Vec<Server<Simple<Counter>>>, Box<dyn Error>> {
    let members = [1, 2, 3].map(|node| InitialMember {
        node: NodeId(node),
        data: folder.join(format!("node-{node}")),
        address: format!("127.0.0.1:753{node}"),
    });
    init(&members)?;
    let mut servers = Vec::new();
    for member in members {
        let options = ServerOptions::new(member.data, member.address.parse()?);
        let server = Server::start(options, Simple(Counter(0)))?;
        servers.push(server);
    }
    // This waits for the election.
    servers[0].client().query(())?;
    let leads = |server: &Server<_>| server.status().is_some_and(|status| status.is_leader());
    let leader = servers.iter().position(leads).unwrap_or(0);
    servers.swap(0, leader);
    Ok(servers)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let mut servers = start_servers(folder.path())?;
    let mut addresses = Vec::new();
    for server in &servers {
        let port = ClientPort::new("127.0.0.1:0".parse()?);
        addresses.push(server.serve_clients(port)?.to_string());
    }

    // The client connects to the first address, which is that of the leader.
    let (client, driver) = driver::start(ClientOptions::new(addresses))?;
    let writers = JoinSet::from_iter((0..WRITERS).map(|_| count_up(client.clone())));
    let mut so_far = 0;
    while so_far == 0 {
        so_far = sum(&client).await?;
    }
    println!("the sum is {so_far}; stopping the leader");
    servers.remove(0).stop().await?;

    for result in writers.join_all().await {
        result?;
    }
    let total = sum(&client).await?;
    assert_eq!(total, WRITERS * WRITES_EACH);
    println!("the sum is {total}: each command took effect once");
    drop(client);
    Ok(driver.await?)
}
