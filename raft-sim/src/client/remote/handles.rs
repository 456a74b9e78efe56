//! The calls of your code to remote clients.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use raft_core::remote::TaskError;
use raft_core::replica::{Batch, Filter, Position, Stale, WatchRefusal};
use raft_core::{EntryId, GroupId, NodeId, Span, Time};

use super::call::{Kind, QueryCodec, Read, Value};
use super::site::RemoteSite;
use crate::client::conversions::Conversions;
use crate::client::environment::Environment;
use crate::client::fault::{CallFault, RemoteFault};
use crate::client::shared_site::SharedSite;
use crate::client::site::WAY;
use crate::client::tasks::TaskHandle;
use crate::draw::Draw;
use crate::simulation::{READY, Runner, Simulation, TURN};
use crate::workload::upgrade::VersionedMachine;
use crate::workload::{Idle, RemoteMachine, Workload};

/// Three servers or hosts, each with a [`Port`](raft_core::remote::Port). Commands may have up to 256 KiB.
///
/// The seed determines the limits of the ports, and the rate of the links. It also gives calls
/// their call faults: a link is slow, stalls or is reset, a node fails or restarts, sessions expire, a query takes long, or commands and
/// replies are large.
///
/// From seed 7 on, eight seeds in ten also have outages: a client reaches no node, a majority is down, or a process pauses or
/// stays down. They outlast the timeout of a call (up to 3 hours), or the deadlines that the state machine has set (up to 100
/// minutes). Other calls may be slow meanwhile.
///
/// A run fails unless all of this holds:
///
/// 1. An acknowledged command was applied once, in the answering cluster, with that reply. After `NotDone` or `Refused`, it is never
///    applied. Calls are linearizable, and events are those of the log.
/// 2. The log has the bytes that the client has sent.
/// 3. No query executes on two nodes at once while its client can reach the first one.
/// 4. A backup has all writes that were acknowledged before.
/// 5. A port exceeds its memory by at most one reply for each connection, besides the replies to commands.
/// 6. A call ends within 12 s of a healthy majority, whatever other clients and groups do. An error before its timeout has a cause.
///    No subscriber is told that there is no news while an event is 5 s old. Both times grow with the timeouts in your options.
///
/// ```
/// use raft_core::remote::TaskError;
/// use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
/// use raft_sim::client::{ClientSimulation, Environment};
///
/// # #[derive(Default)]
/// # struct Sum(u64);
/// # impl SimpleMachine for Sum {
/// #     type Command = u64;
/// #     type Query = ();
/// #     type Reply = u64;
/// #     type Image = u64;
/// #     fn apply(&mut self, entry: Applied<u64>) -> u64 { self.0 += entry.command; self.0 }
/// #     fn query(&self, _: &()) -> u64 { self.0 }
/// #     fn image(&self) -> u64 { self.0 }
/// #     fn restore(&mut self, image: u64) { self.0 = image }
/// # }
/// fn client(environment: &Environment) -> Result<(), String> {
///     let client = environment.remote_cluster(|| Simple(Sum::default())).client();
///     for expected in 1..=10 {
///         match client.propose(&Described(1)).wait() {
///             Ok(sum) => assert_eq!(sum, expected),
///             // An outage has outlasted the timeout, or the session has expired.
///             Err(TaskError::NotDone(_) | TaskError::Unknown(_)) => break,
///             Err(error) => return Err(error.to_string()),
///         }
///     }
///     Ok(())
/// }
///
/// ClientSimulation::new(client).check(0..10);
/// ```
pub struct RemoteCluster<S: RemoteMachine> {
    environment: Environment,
    site: SharedSite<RemoteSite>,
    conversions: Conversions<S>,
}

/// The [`Client`](raft_core::remote::Client) that `raft_threaded::RemoteClient` runs. Clones share its connections and sessions.
///
/// Each call begins at once, so calls overlap until you wait for them. Code that takes it as a
/// [`ClusterClient`](raft_core::remote::ClusterClient) also runs with `raft_threaded::AsyncRemoteClient`.
pub struct RemoteClient<S: RemoteMachine> {
    cluster: RemoteCluster<S>,
    client: usize,
    group: Option<GroupId>,
    timeout: Span,
}

/// A call that has begun. A task awaits it, and other code [waits](Pending::wait). It goes on if this is dropped.
#[must_use = "only its result tells whether the call has succeeded"]
pub struct Pending<S: RemoteMachine, T> {
    cluster: RemoteCluster<S>,
    progress: Progress,
    select: Select<S, T>,
}

#[derive(Clone, Copy, Debug)]
enum Progress {
    /// The number of a call that its client executes.
    Call(usize),
    /// No host has the group. The refusal arrives at this time of the environment.
    NoGroup(Time),
}

/// Returns the part of a result that a call has asked for, unless the client cannot read it.
type Select<S, T> = fn(Value, Conversions<S>) -> Option<T>;

impl Environment {
    /// Starts three servers with ports for remote clients. Their state machines come from `machine`.
    pub fn remote_cluster<S: RemoteMachine>(
        &self,
        machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> RemoteCluster<S> {
        self.start_remote(Simulation::new(Idle(machine)))
    }

    /// Does the same with the machine, the store, the model and the checks of a workload. It sends none of its requests.
    /// For an upgrade, see [`RemoteCluster::for_new_program`].
    pub fn remote_cluster_of<W: Workload<Machine: RemoteMachine> + Send + Sync + 'static>(
        &self,
        workload: W,
    ) -> RemoteCluster<W::Machine> {
        self.start_remote(Simulation::new(workload))
    }

    /// Starts three hosts with ports for remote clients, and creates the groups from 0 on. Each has one to three replicas.
    ///
    /// # Panics
    ///
    /// If the number of groups is not from 1 to 100.
    pub fn remote_hosts<S: RemoteMachine>(
        &self,
        groups: u64,
        machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> RemoteCluster<S> {
        self.remote_hosts_of(groups, Idle(machine))
    }

    /// Does the same with the machine, the store, the model and the checks of a workload, which may
    /// [depend on the group](Workload::for_group). It sends none of its requests.
    ///
    /// # Panics
    ///
    /// If the number of groups is not from 1 to 100.
    pub fn remote_hosts_of<W: Workload<Machine: RemoteMachine> + Send + Sync + 'static>(
        &self,
        groups: u64,
        workload: W,
    ) -> RemoteCluster<W::Machine> {
        self.start_remote(Simulation::new(workload).groups(groups..=groups))
    }

    fn start_remote<S: RemoteMachine>(
        &self,
        simulation: Simulation<impl Workload<Machine = S> + Send + Sync + 'static>,
    ) -> RemoteCluster<S> {
        RemoteCluster {
            environment: self.clone(),
            site: self.add_remote_site(simulation.erased(), QueryCodec::of::<S>()),
            conversions: Conversions::plain(),
        }
    }

    fn add_remote_site(&self, mut runner: Runner, queries: QueryCodec) -> SharedSite<RemoteSite> {
        runner.settings.options = self.options();
        let outages = self.outages();
        let site = self.add_site(runner.workload.machine_type, |seed, keep| {
            RemoteSite::new(seed, keep, runner, queries, outages)
        });
        while !site.borrow().is_created() || !site.borrow().run.has_agreed_early() {
            self.sleep(TURN);
        }
        site
    }
}

impl<Old: RemoteMachine, New: RemoteMachine> RemoteCluster<VersionedMachine<Old, New>> {
    /// Returns the cluster of an [`Upgrade`](crate::Upgrade) for clients with the types of the new program.
    ///
    /// The nodes begin with the old program. The calls of all clients set the pace of the upgrade: it takes 4 to 70 of them,
    /// and a step at least every 5 s. Until its end, commands that need the new version are refused, and old nodes refuse new
    /// queries.
    #[must_use]
    pub fn for_new_program(&self) -> RemoteCluster<New> {
        self.converting(Conversions::of_new_client::<Old>())
    }

    /// Returns the same cluster for clients with the types of the old program. These cannot [inspect](RemoteClient::inspect) it.
    #[must_use]
    pub fn for_old_program(&self) -> RemoteCluster<Old> {
        self.converting(Conversions::of_old_client::<New>())
    }
}

impl<S: RemoteMachine> RemoteCluster<S> {
    /// Allows a further call fault: an empty cluster takes the addresses of this one, whose data is lost.
    /// The calls of clients that have met this one then fail.
    #[must_use]
    pub fn replaceable(self) -> Self {
        self.site.borrow_mut().faults.allows_replacement = true;
        self
    }

    /// Gives all later clients [`follows_recovery`](raft_core::remote::ClientOptions::follows_recovery),
    /// so that they move on to a [replacement](Self::replaceable).
    #[must_use]
    pub fn following_recovery(self) -> Self {
        self.site.borrow_mut().faults.clients_follow_recovery = true;
        self
    }

    /// Adds a [task](Environment::spawn) that stands for a process with its own client.
    ///
    /// During any call, the process may pause, or lose its session. It may also crash: its future is dropped, and `process` is called again
    /// later, with a new client. So what the closure captures survives a crash, like a file. Any other task that awaits a call of the
    /// crashed client stops there for good.
    pub fn spawn_client<T: 'static>(
        &self,
        mut process: impl AsyncFnMut(RemoteClient<S>) -> Result<T, String> + 'static,
    ) -> TaskHandle<T> {
        let cluster = self.clone();
        // Its number in a story follows the order of these calls.
        let mut client = cluster.client();
        self.environment.spawn(async move {
            loop {
                let number = client.client;
                if let Some(result) = cluster.until_crash(number, process(client)).await {
                    return result;
                }
                poll_fn(|context| cluster.poll_resumed(number, context)).await;
                client = cluster.client();
                cluster.environment.note(format_args!(
                    "client {} starts again as {client:?}",
                    number + 1
                ));
            }
        })
    }

    fn converting<T: RemoteMachine>(&self, conversions: Conversions<T>) -> RemoteCluster<T> {
        RemoteCluster {
            environment: self.environment.clone(),
            site: self.site.clone(),
            conversions,
        }
    }

    /// Runs the code of a client, except while that is paused. Returns `None` if it crashes.
    async fn until_crash<T>(&self, client: usize, code: impl Future<Output = T>) -> Option<T> {
        let mut code = pin!(code);
        self.site.borrow_mut().clients[client].may_crash = true;
        let result = poll_fn(|context| {
            if self.site.borrow().clients[client].has_crashed {
                return Poll::Ready(None);
            }
            self.site.borrow_mut().clients[client].task = Some(context.waker().clone());
            std::task::ready!(self.poll_resumed(client, context));
            code.as_mut().poll(context).map(Some)
        })
        .await;
        self.site.borrow_mut().clients[client].task = None;
        result
    }

    fn poll_resumed(&self, client: usize, context: &Context<'_>) -> Poll<()> {
        let site = self.site.borrow();
        let until = site.clients[client].stopped_until;
        if until <= site.now() {
            return Poll::Ready(());
        }
        self.environment
            .tasks()
            .wake_at(Time((until - READY).0), context.waker());
        Poll::Pending
    }

    /// Starts another client, with a timeout of 30 s. On hosts, its calls go to group 0.
    #[must_use]
    pub fn client(&self) -> RemoteClient<S> {
        let mut site = self.site.borrow_mut();
        RemoteClient {
            cluster: self.clone(),
            client: site.add_client(),
            group: site.key(GroupId(0)),
            timeout: Span::from_millis(30_000),
        }
    }
}

impl<S: RemoteMachine> RemoteClient<S> {
    /// Returns a clone whose calls go to this group of the hosts.
    ///
    /// # Panics
    ///
    /// If there is no such group.
    #[must_use]
    #[track_caller]
    pub fn group(&self, group: GroupId) -> Self {
        let groups = self.cluster.site.borrow().run.cluster.groups().count() as u64;
        assert!(
            group.0 < groups,
            "expected a group below {groups}, found {group}"
        );
        self.any_group(group)
    }

    /// Does the same for any group. Calls to a missing one are refused, as by real hosts.
    pub(super) fn any_group(&self, group: GroupId) -> Self {
        let key = self.cluster.site.borrow().key(group);
        Self {
            group: key.or(Some(group).filter(|group| group.0 > 0)),
            ..self.clone()
        }
    }

    /// Returns a clone with another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Span) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Proposes a command, which takes effect at most once.
    pub fn propose(&self, command: &S::Command) -> Pending<S, S::Reply> {
        let encoded = (self.cluster.conversions.encoded_command)(command);
        self.call(Kind::Command(encoded), reply_of)
    }

    /// Sends a linearizable query.
    pub fn query(&self, query: &S::Query) -> Pending<S, S::Reply> {
        self.read(Read::Linearizable, query, reply_of)
    }

    /// Queries the state of one node, which may be behind.
    pub fn query_stale(&self, query: &S::Query) -> Pending<S, S::Reply> {
        self.read(Read::Stale, query, reply_of)
    }

    /// Sends a linearizable query, and also asks for the position of the state that it reads.
    pub fn query_with_position(&self, query: &S::Query) -> Pending<S, (S::Reply, Position)> {
        self.read(Read::WithPosition, query, |value, conversions| {
            let Value::Reply(_, position) = value else {
                return None;
            };
            reply_of(value, conversions).zip(position)
        })
    }

    /// Asks for a position at or after all acknowledged commands.
    pub fn position(&self) -> Pending<S, Position> {
        self.call(Kind::Position, |value, _| {
            let Value::Position(position) = value else {
                return None;
            };
            Some(position)
        })
    }

    /// Asks for the next events after a position, or the gap that no node can fill. Without news, the batch is empty after a
    /// second. Go on from its end.
    pub fn events(
        &self,
        after: Position,
        filter: Filter,
    ) -> Pending<S, Result<Batch, WatchRefusal>> {
        self.call(Kind::Events(after, filter), |value, _| {
            let Value::Events(batch) = value else {
                return None;
            };
            Some(batch)
        })
    }

    /// Lets a node take the snapshot for a backup. The result is its last entry.
    pub fn backup(&self, node: NodeId) -> Pending<S, EntryId> {
        self.call(Kind::Backup(node, None), |value, _| {
            let Value::Snapshot(last) = value else {
                return None;
            };
            Some(last)
        })
    }

    /// Ends the client's calls for events at once, and its sessions after its other calls.
    pub fn close(self) {
        self.cluster.site.borrow_mut().close_client(self.client);
    }

    /// Looks at the state after all committed commands, like [`Connection::inspect`](crate::client::Connection::inspect).
    pub fn inspect<T>(&self, inspect: impl FnOnce(&S) -> T) -> T {
        let site = self.cluster.site.borrow();
        let original = site.group(self.group).judge.machines.original();
        inspect(self.cluster.conversions.machine(original))
    }

    pub(super) const fn environment(&self) -> &Environment {
        &self.cluster.environment
    }

    pub(super) fn query_with_age(&self, query: &S::Query) -> Pending<S, Stale<S::Reply>> {
        self.read(Read::Stale, query, |value, conversions| {
            let Value::Stale(_, age) = value else {
                return None;
            };
            reply_of(value, conversions).map(|reply| Stale { reply, age })
        })
    }

    fn read<T>(&self, read: Read, query: &S::Query, select: Select<S, T>) -> Pending<S, T> {
        let query = (self.cluster.conversions.query)(query.clone());
        self.call(Kind::Query(read, query), select)
    }

    fn call<T>(&self, kind: Kind, select: Select<S, T>) -> Pending<S, T> {
        let exists = self.cluster.site.borrow().has_group(self.group);
        let progress = if exists {
            Progress::Call(self.begin(kind))
        } else {
            Progress::NoGroup(self.environment().now() + WAY.times(2))
        };
        Pending {
            cluster: self.cluster.clone(),
            progress,
            select,
        }
    }

    /// Begins a call with the fault that it draws, and returns its number.
    fn begin(&self, kind: Kind) -> usize {
        let may_crash = self.cluster.site.borrow().clients[self.client]
            .task
            .is_some();
        let percents = if may_crash { [10, 25, 50] } else { [3, 10, 30] };
        let draw = |draw: &mut Draw, percent| {
            RemoteFault::draw(draw, percent, may_crash).map(CallFault::Remote)
        };
        let draw_outage = |draw: &mut Draw, aim| {
            Some(CallFault::Remote(RemoteFault::draw_outage(
                draw, aim, may_crash,
            )))
        };
        let (number, fault) = self
            .environment()
            .next_request(percents, &draw, &draw_outage);
        let fault = if let Some(CallFault::Remote(fault)) = fault {
            Some(fault)
        } else {
            None
        };
        self.cluster.site.borrow_mut().begin_call(
            number,
            self.client,
            self.group,
            kind,
            self.timeout,
            fault,
        );
        number
    }
}

impl<S: RemoteMachine, T> Pending<S, T> {
    /// Lets time pass until the call has ended.
    ///
    /// # Errors
    ///
    /// If it has no reply. The variant tells what is known of its effect.
    pub fn wait(self) -> Result<T, TaskError> {
        let RemoteCluster {
            environment, site, ..
        } = &self.cluster;
        loop {
            match self.progress {
                Progress::Call(number) => {
                    let end = environment.deadline(Span(u64::MAX));
                    let now = site.borrow_mut().run_until_done(end, number);
                    environment.advance(now);
                }
                Progress::NoGroup(end) => environment.sleep(end - environment.now().min(end)),
            }
            if let Some(result) = self.result() {
                return result;
            }
            if environment.violation().is_some() {
                // The client is unwinding, and has made this call in `Drop`.
                return Err(TaskError::Unknown("the run has ended".into()));
            }
        }
    }

    /// Returns whether the call has ended.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.result().is_some()
    }

    fn result(&self) -> Option<Result<T, TaskError>> {
        let (_, result) = match self.progress {
            Progress::Call(number) => self.cluster.site.borrow().calls[&number].outcome.clone()?,
            Progress::NoGroup(end) if self.cluster.environment.now() < end => return None,
            Progress::NoGroup(end) => {
                (end, Err(TaskError::Refused("no host has the group".into())))
            }
        };
        let unreadable = || TaskError::ReplyLost("the client cannot read the reply".into());
        let select = |value| (self.select)(value, self.cluster.conversions).ok_or_else(unreadable);
        Some(result.and_then(select))
    }
}

impl<S: RemoteMachine, T> Future for Pending<S, T> {
    type Output = Result<T, TaskError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.progress {
            Progress::Call(number) => {
                let mut site = self.cluster.site.borrow_mut();
                if site.clients[site.calls[&number].client].has_crashed {
                    // The task belongs to the process that has crashed, so it must not see an error and go on.
                    return Poll::Pending;
                }
                let waker = Some(context.waker().clone());
                site.calls
                    .entry(number)
                    .and_modify(|call| call.waker = waker);
            }
            Progress::NoGroup(end) => self
                .cluster
                .environment
                .tasks()
                .wake_at(end, context.waker()),
        }
        self.result().map_or(Poll::Pending, Poll::Ready)
    }
}

fn reply_of<S: RemoteMachine>(value: Value, conversions: Conversions<S>) -> Option<S::Reply> {
    let (Value::Reply(witnessed, _) | Value::Stale(witnessed, _)) = value else {
        return None;
    };
    (conversions.reply)(&witnessed.reply)
}

impl<S: RemoteMachine> Clone for RemoteCluster<S> {
    fn clone(&self) -> Self {
        self.converting(self.conversions)
    }
}

impl<S: RemoteMachine> Clone for RemoteClient<S> {
    fn clone(&self) -> Self {
        Self {
            cluster: self.cluster.clone(),
            ..*self
        }
    }
}

impl<S: RemoteMachine> fmt::Debug for RemoteCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.site.borrow().run.cluster.fmt(f)
    }
}

impl<S: RemoteMachine> fmt::Debug for RemoteClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}", self.client + 1)
    }
}

impl<S: RemoteMachine, T> fmt::Debug for Pending<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.progress {
            Progress::Call(number) => write!(f, "call {number}"),
            Progress::NoGroup(_) => f.write_str("a call to a missing group"),
        }
    }
}
