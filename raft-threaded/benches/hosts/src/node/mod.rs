//! A process that runs one node of a system, and obeys orders until its input ends.

mod host;
pub(crate) mod load;
mod machine;
mod servers;
mod tikv;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use raft_core::Bytes;
use raft_threaded::LeadershipEvents;
use serde::Serialize;

use crate::node::load::{COMMAND_BYTES, Entrance, Generator};
use crate::node::machine::State;
use crate::orders::{Counters, Kind, Meters, Order, Plan};
use crate::{HeapBytes, Result, clock};

/// The replicas of all groups on one node.
trait System {
    /// Creates groups on all nodes, unless they exist from the start.
    fn create(&self, groups: &[usize]) -> Result<()>;
    /// Returns the standing of each group.
    fn standings(&self) -> Result<Vec<Standing>>;
    /// Tries to make this node the leader of some groups.
    fn campaign(&self, groups: &[usize]) -> Result<()>;
    fn entrance(&self, group: usize) -> Result<Entrance>;
    fn leadership(&self, group: usize) -> Result<LeadershipEvents>;
    fn counters(&self) -> Result<Counters>;
}

/// A group as one node sees it.
#[derive(Clone, Copy, Debug, Default)]
struct Standing {
    term: u64,
    leader: Option<usize>,
}

struct Node {
    plan: Plan,
    position: usize,
    system: Box<dyn System>,
    states: &'static [State],
    heap: Option<HeapBytes>,
    generator: Option<Arc<Generator>>,
    /// The watched groups that this node has not led yet.
    watched: Vec<(usize, LeadershipEvents)>,
}

pub(crate) fn serve(heap: Option<HeapBytes>) -> Result<()> {
    let mut node: Option<Node> = None;
    for line in io::stdin().lines() {
        match (serde_json::from_str(&line?)?, &mut node) {
            (Order::Start { plan, node: place }, None) => {
                node = Some(Node::start(plan, place, heap)?);
            }
            (Order::OpenEngine { folder }, None) => answer(tikv::time_opening(&folder)?)?,
            (order, Some(node)) => node.obey(order)?,
            (order, None) => return Err(format!("{order:?} came before the start").into()),
        }
    }
    // A clean shutdown would wait for a state machine that hangs.
    std::mem::forget(node);
    Ok(())
}

impl Node {
    fn start(plan: Plan, position: usize, heap: Option<HeapBytes>) -> Result<Self> {
        let states = Vec::leak((0..plan.groups).map(|_| State::default()).collect());
        let began = clock::now();
        let system: Box<dyn System> = match plan.kind {
            Kind::Host => Box::new(host::OneHost::start(&plan, position, states)?),
            Kind::Servers => Box::new(servers::Servers::start(&plan, position, states)?),
            Kind::Tikv(options) => Box::new(tikv::start(&plan, position, states, options)?),
        };
        answer(clock::now() - began)?;
        Ok(Self {
            plan,
            position,
            system,
            states,
            heap,
            generator: None,
            watched: Vec::new(),
        })
    }

    fn obey(&mut self, order: Order) -> Result<()> {
        let Self { plan, system, .. } = &*self;
        match order {
            Order::Start { .. } | Order::OpenEngine { .. } => Err("started already".into()),
            Order::Create => answer(system.create(&Vec::from_iter(plan.led_by(self.position)))?),
            Order::Balance => answer(self.balance()?),
            Order::Load(load) => {
                self.generator = Some(Generator::start(&**system, plan, self.position, load)?);
                answer(())
            }
            Order::Finish => {
                let generator = self.generator.take().ok_or("no load runs")?;
                answer(generator.finish(self.plan.groups)?)
            }
            Order::Applied => {
                let applied = self.states.iter().map(|state| state.applied.get());
                answer(Vec::from_iter(applied))
            }
            Order::Trap { group } => {
                self.states[group].is_trapped.store(true, Relaxed);
                answer(())
            }
            Order::Send { group } => {
                let command = Bytes::from_static(&[0; COMMAND_BYTES]);
                answer(system.entrance(group)?.submit(command, drop)?)
            }
            Order::Hangs { group } => answer(self.states[group].hangs.load(Relaxed)),
            Order::Watch { leader } => answer(self.watch(leader)?),
            Order::Led => answer(self.led()),
            Order::Meters => answer(self.meters()),
            Order::Counters => answer(system.counters()?),
            Order::Terms => {
                let terms = system.standings()?.into_iter().map(|group| group.term);
                answer(Vec::from_iter(terms))
            }
        }
    }

    fn balance(&self) -> Result<usize> {
        let standings = self.system.standings()?;
        let is_wrong = |group: &usize| standings[*group].leader != Some(self.plan.leader(*group));
        let missing: Vec<usize> = self.plan.led_by(self.position).filter(is_wrong).collect();
        self.system.campaign(&missing)?;
        Ok((0..self.plan.groups).filter(is_wrong).count())
    }

    fn watch(&mut self, leader: usize) -> Result<()> {
        for group in self.plan.led_by(leader) {
            self.watched.push((group, self.system.leadership(group)?));
        }
        for (_, events) in &mut self.watched {
            events.wait().ok_or("a watched replica has stopped")?;
        }
        Ok(())
    }

    /// A node has a token once it has applied an entry of its own term.
    fn led(&mut self) -> Vec<usize> {
        let leads = |(_, events): &mut (usize, LeadershipEvents)| events.token().is_some();
        let led = self.watched.extract_if(.., leads);
        led.map(|(group, _)| group).collect()
    }

    fn meters(&self) -> Meters {
        Meters {
            at: clock::now(),
            processor_time: clock::processor_time(),
            acknowledged: self.generator.as_deref().map_or(0, Generator::acknowledged),
            heap_bytes: self.heap.map_or(0, |heap| heap() as u64),
        }
    }
}

fn answer(answer: impl Serialize) -> Result<()> {
    let line = serde_json::to_string(&answer)? + "\n";
    Ok(io::stdout().write_all(line.as_bytes())?)
}
