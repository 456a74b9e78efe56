//! Correct machines pass, however much they differ from the built-in registers.

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, Span};
use raft_sim::{Draw, Request, Simulation, Workload};

use super::seeds_to_pass;

/// Keeps its latest command behind some ballast.
struct Buffer {
    ballast: Vec<u8>,
    latest: Vec<u8>,
}

impl StateMachine for Buffer {
    type Command = Bytes;
    type Query = ();
    type Reply = usize;
    type Image = Serde<(Vec<u8>, Vec<u8>)>;

    fn apply(&mut self, entry: Applied<Bytes>) -> usize {
        std::mem::replace(&mut self.latest, entry.command.to_vec()).len()
    }

    fn query(&self, (): &()) -> usize {
        self.latest.len()
    }

    fn image(&self) -> Self::Image {
        Serde((self.ballast.clone(), self.latest.clone()))
    }

    fn restore(&mut self, image: Self::Image) {
        (self.ballast, self.latest) = image.0;
    }

    fn encode_reply(_: &usize) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<usize> {
        None
    }
}

struct Shape {
    state_bytes: usize,
    /// The size of every command, or `None` if clients only read.
    command_bytes: Option<usize>,
}

impl Workload for Shape {
    type Machine = Buffer;

    fn machine(&self) -> Buffer {
        let (ballast, latest) = (vec![7; self.state_bytes], Vec::new());
        Buffer { ballast, latest }
    }

    fn request(&self, draw: &mut Draw) -> Request<Bytes, ()> {
        match self.command_bytes {
            Some(bytes) if draw.percent(70) => Request::Command(vec![1; bytes].into()),
            Some(_) | None => Request::Query(()),
        }
    }
}

fn simulation(state_bytes: usize, command_bytes: Option<usize>) -> Simulation<Shape> {
    let shape = Shape {
        state_bytes,
        command_bytes,
    };
    Simulation::new(shape).time(Span::from_millis(3_000))
}

fn check(state_bytes: usize, command_bytes: Option<usize>) {
    simulation(state_bytes, command_bytes).check(seeds_to_pass(6));
}

#[test]
fn a_workload_without_commands_passes() {
    check(0, None);
}

/// Some runs refuse commands of more than 1,000 bytes.
#[test]
fn a_workload_with_only_large_commands_passes() {
    check(0, Some(2_000));
}

/// Regression: a slow link lost every large batch of entries and no heartbeat, so the leader stayed and never committed.
#[test]
fn a_slow_link_carries_large_messages() {
    simulation(0, Some(2_000)).check(418..419);
}

/// Regression: V7 expected a follower to catch up, although three commands were written in the time for a snapshot of the size of one.
#[test]
fn a_follower_need_not_catch_up_with_a_log_that_outruns_its_snapshots() {
    simulation(0, Some(2_000)).check(85..86);
}

/// Some runs transfer ten bytes of a snapshot in an election timeout.
#[test]
fn a_large_state_passes() {
    check(5_000, Some(8));
}
