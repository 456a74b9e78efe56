//! A host made of tikv's `raft` and `raft-engine`, which have no such layer themselves.
//!
//! One thread owns the sockets and all groups, and applies commands (`driver`). A second writes the log, and a third purges
//! it (`log`). Where there is a choice, this takes the one that is faster for these libraries. There are no snapshots,
//! changes of membership, reconnections or restarts, because no case needs them.

mod driver;
mod group;
mod link;
mod log;
mod store;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, fence};
use std::time::Duration;
use std::{process, thread};

use crossbeam_channel::{Sender, bounded, unbounded};
use mio::{Poll, Token, Waker};
use raft::Config;
use raft_core::{Bytes, Options};
use raft_threaded::LeadershipEvents;

pub(super) use self::log::time_opening;
use crate::Result;
use crate::node::load::Entrance;
use crate::node::machine::{Machine, State};
use crate::node::tikv::driver::Driver;
use crate::node::tikv::group::Group;
use crate::node::tikv::store::Store;
use crate::node::{Standing, System};
use crate::orders::{Counters, Plan, TikvOptions, node_id};

/// The tokens of links are the positions of their peers.
const WAKER: Token = Token(usize::MAX);

type Callback = Box<dyn FnOnce(Result<u64>) + Send>;

/// An input of the driver from another thread, or from a callback.
enum Call {
    Propose(usize, Bytes, Callback),
    /// The writes of all rounds up to a number are durable. The counters are those of the log.
    Persisted(u64, Counters),
    /// The log asks these groups to drop old entries.
    Compact(Vec<u64>),
    Campaign(Vec<usize>),
    Report(Sender<(Vec<Standing>, Counters)>),
}

/// The way to the driver.
#[derive(Clone)]
pub(super) struct Handle {
    calls: Sender<Call>,
    wakeup: Arc<Wakeup>,
}

/// Wakes the driver, with a system call only if it sleeps.
struct Wakeup {
    is_asleep: AtomicBool,
    waker: Waker,
}

pub(super) fn start(
    plan: &Plan,
    node: usize,
    states: &'static [State],
    options: TikvOptions,
) -> Result<Handle> {
    let engine = Arc::new(log::create(&plan.folder(node), options.is_recycling)?);
    let (config, tick) = config(node, options);
    let group = |(group, state)| {
        let store = Store::new(Arc::clone(&engine), group as u64 + 1, plan.nodes);
        Group::new(&config, store, Machine(state))
    };
    let groups: Result<_> = states.iter().enumerate().map(group).collect();

    let poll = Poll::new()?;
    let links = link::connect(&plan.addresses, node, poll.registry())?;
    let wakeup = Arc::new(Wakeup {
        is_asleep: AtomicBool::new(false),
        waker: Waker::new(poll.registry(), WAKER)?,
    });
    let ((calls, inbox), (rounds, to_write)) = (unbounded(), unbounded());
    let driver = Driver::new(groups?, links, rounds, tick);
    let handle = Handle { calls, wakeup };

    let wakeup = Arc::clone(&handle.wakeup);
    spawn("tikv-driver", move || driver.run(poll, &inbox, &wakeup))?;
    let (written, to_driver) = (Arc::clone(&engine), handle.clone());
    spawn("tikv-log", move || {
        log::write(&written, &to_write, &to_driver)
    })?;
    let to_driver = handle.clone();
    spawn("tikv-purge", move || log::purge(&engine, &to_driver))?;
    Ok(handle)
}

impl Handle {
    pub(super) fn propose(&self, group: usize, command: Bytes, done: Callback) -> Result<()> {
        self.call(Call::Propose(group, command, done))
    }

    fn call(&self, call: Call) -> Result<()> {
        self.calls.send(call).or(Err("the driver has stopped"))?;
        // Pairs with the fence of the driver: it sees the call, or this thread sees that it sleeps.
        fence(SeqCst);
        let Wakeup { is_asleep, waker } = &*self.wakeup;
        if is_asleep.load(SeqCst) && is_asleep.swap(false, SeqCst) {
            waker.wake()?;
        }
        Ok(())
    }

    fn report(&self) -> Result<(Vec<Standing>, Counters)> {
        let (report, reported) = bounded(1);
        self.call(Call::Report(report))?;
        Ok(reported.recv()?)
    }
}

impl System for Handle {
    fn create(&self, _: &[usize]) -> Result<()> {
        Ok(())
    }

    fn standings(&self) -> Result<Vec<Standing>> {
        Ok(self.report()?.0)
    }

    fn campaign(&self, groups: &[usize]) -> Result<()> {
        self.call(Call::Campaign(groups.to_vec()))
    }

    fn entrance(&self, group: usize) -> Result<Entrance> {
        Ok(Entrance::Tikv(self.clone(), group))
    }

    fn leadership(&self, _: usize) -> Result<LeadershipEvents> {
        Err("the baseline does not report leadership".into())
    }

    fn counters(&self) -> Result<Counters> {
        Ok(self.report()?.1)
    }
}

/// Returns the options of all groups, and the interval of their ticks.
fn config(node: usize, options: TikvOptions) -> (Config, Duration) {
    let ours = Options::default();
    let (tick, heartbeat_tick, election_tick) = if options.has_slow_timers {
        (Duration::from_secs(1), 2, 10)
    } else {
        let ticks = ours.election_timeout.0 / ours.heartbeat_interval.0;
        let ticks = usize::try_from(ticks).expect("a few heartbeats");
        (Duration::from_nanos(ours.heartbeat_interval.0), 1, ticks)
    };
    let config = Config {
        heartbeat_tick,
        election_tick,
        max_size_per_msg: ours.append_bytes_max,
        max_inflight_msgs: ours.inflight_appends_max as usize,
        check_quorum: true,
        pre_vote: true,
        // Followers learn of a commit with the next append or heartbeat, as in our core.
        skip_bcast_commit: true,
        ..Config::new(node_id(node).0)
    };
    (config, tick)
}

/// Starts a thread whose failure ends the process.
fn spawn(name: &'static str, run: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    thread::Builder::new().name(name.into()).spawn(move || {
        if let Err(error) = run() {
            eprintln!("error: {name}: {error}");
            process::exit(1);
        }
    })?;
    Ok(())
}
