//! A state machine that changes its state with the members, and reads images with a context.

use raft_core::replica::{
    Applied, Image, ImageContext, ImageError, Outbox, Serde, Sink, Source, StateMachine, Verified,
};
use raft_core::{Bytes, Configuration, EntryId, Span};
use raft_sim::{Draw, Profile, Request, Simulation, Workload};

use crate::sizes::sized;

/// The present members, and the entries at which they have changed.
type State = (String, Vec<u64>);

/// Answers every request with its whole state.
#[derive(Default)]
struct History {
    state: State,
    outbox: Outbox,
    /// The planted bug: it takes a repeated call for a change.
    counts_repetitions: bool,
}

struct InContext(Serde<State>);

impl Image for InContext {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.0.write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        ImageContext::of::<u8>(source)?;
        Serde::read(source).map(Self)
    }
}

impl StateMachine for History {
    type Command = Serde<()>;
    type Query = ();
    type Reply = State;
    type Image = Verified<InContext>;

    fn apply(&mut self, _: Applied<Serde<()>>) -> State {
        self.state.clone()
    }

    fn members_changed(&mut self, id: EntryId, configuration: &Configuration) {
        let members = configuration.to_string();
        if members != self.state.0 || self.counts_repetitions {
            self.outbox.emit("members", &Serde(members.clone()));
            self.state.0 = members;
            self.state.1.push(id.index.0);
        }
    }

    fn query(&self, (): &()) -> State {
        self.state.clone()
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn image(&self) -> Self::Image {
        Verified(InContext(Serde(self.state.clone())))
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new(1_u8))
    }

    fn canonical_image(&self) -> Option<u32> {
        Some(1)
    }

    fn restore(&mut self, Verified(InContext(Serde(state))): Self::Image) {
        self.state = state;
    }

    fn encode_reply(_: &State) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<State> {
        None
    }
}

struct Histories {
    counts_repetitions: bool,
}

impl Workload for Histories {
    type Machine = History;

    fn machine(&self) -> History {
        History {
            counts_repetitions: self.counts_repetitions,
            ..History::default()
        }
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<()>, ()> {
        if draw.percent(50) {
            return Request::Query(());
        }
        Request::Command(Serde(()))
    }

    fn sometimes(
        &self,
        machine: &History,
        _: Option<(&Serde<()>, &State)>,
    ) -> Vec<(&'static str, bool)> {
        vec![("the members change twice", machine.state.1.len() > 2)]
    }
}

fn simulation(counts_repetitions: bool) -> Simulation<Histories> {
    let simulation = Simulation::new(Histories { counts_repetitions });
    simulation
        .profile(Profile::Tolerated)
        .time(Span::from_secs(5))
}

#[test]
fn a_machine_that_follows_the_members_is_deterministic_through_faults() {
    simulation(false).check(0..sized(4, 16));
}

#[test]
fn it_is_deterministic_on_hosts_too() {
    let simulation = simulation(false).groups(2..=2);
    for seed in 0..sized(1, 4) {
        assert_eq!(simulation.run(seed).violation, None, "seed {seed}");
    }
}

#[test]
fn a_machine_that_changes_at_a_repeated_call_is_found() {
    let violation = simulation(true).run(0).violation.unwrap().to_string();
    assert!(violation.contains("`members_changed`"), "{violation}");
}
