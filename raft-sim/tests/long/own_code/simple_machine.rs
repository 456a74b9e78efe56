//! A `SimpleMachine` with only its required methods runs in the simulator.

use raft_core::Span;
use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_sim::{Draw, Request, Simulation, Workload};

struct Sum(u64);

impl SimpleMachine for Sum {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 += entry.command;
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

struct Additions;

impl Workload for Additions {
    type Machine = Simple<Sum>;

    fn machine(&self) -> Simple<Sum> {
        Simple(Sum(0))
    }

    fn request(&self, draw: &mut Draw) -> Request<Described<u64>, Described<()>> {
        if draw.percent(30) {
            return Request::Query(Described(()));
        }
        Request::Command(Described(draw.below(1_000)))
    }
}

#[test]
fn a_simple_machine_passes_under_faults() {
    let simulation = Simulation::new(Additions).time(Span::from_millis(5_000));
    simulation.run(1).assert_clean();
}
